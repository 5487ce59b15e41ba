//! Random changes of random documents, beside a plain model on `serde_json`.
//!
//! Its maps are sorted, so the model puts a serial number before each name: see [`Model::put`].

use proptest::prelude::*;
use proptest::test_runner::TestRng;
use serde_json::{Map, Value, json};

use super::*;
use crate::checkpoint::{self, CheckpointMeta};
use crate::description::{Extent, describe};
use crate::storage::elements::Elements;
use crate::types::json::read::Form;

const SERIAL_DIGITS: usize = 6;

struct Model {
    root: Value,
    serial: u64,
    random: TestRng,
}

/// The text of a value of the model, without the serial numbers.
fn text_of(value: &Value) -> String {
    let joined = |all: Vec<String>| all.join(",");
    match value {
        Value::Array(items) => format!("[{}]", joined(items.iter().map(text_of).collect())),
        Value::Object(members) => {
            let member = |(key, value): (&String, _)| format!("{}:{}", json!(key[SERIAL_DIGITS..]), text_of(value));
            format!("{{{}}}", joined(members.iter().map(member).collect()))
        }
        other => other.to_string(),
    }
}

fn key_of(members: &Map<String, Value>, name: &str) -> Option<String> {
    members.keys().find(|key| key[SERIAL_DIGITS..] == *name).cloned()
}

impl Model {
    fn below(&mut self, end: usize) -> usize {
        self.random.next_u32() as usize % end
    }

    fn name(&mut self) -> String {
        let number = self.below(12);
        if number == 0 { "long name ".repeat(7) } else { format!("n{number}") }
    }

    /// A member that is present keeps its place.
    fn put(serial: &mut u64, members: &mut Map<String, Value>, name: &str, value: Value) {
        *serial += 1;
        members.insert(key_of(members, name).unwrap_or_else(|| format!("{serial:0SERIAL_DIGITS$}{name}")), value);
    }

    fn value(&mut self, depth: usize) -> Value {
        let count = [0, 1, 3, 12, 70][self.below(3 + usize::from(depth > 0) + usize::from(depth == 1))];
        match self.below(if depth == 0 { 5 } else { 10 }) {
            0 => Value::Null,
            1 => json!(self.below(2) == 0),
            2 => json!(self.below(300) as i64 - 100),
            3 => json!(self.below(64) as f64 / 4.0),
            4 => json!("é\"x".repeat([0, 1, 9, 80][self.below(4)])),
            5..8 => (0..count).map(|_| self.value(depth - 1)).collect(),
            _ => {
                let mut members = Map::new();
                for _ in 0..count {
                    let name = self.name();
                    let value = self.value(depth - 1);
                    Model::put(&mut self.serial, &mut members, &name, value);
                }
                Value::Object(members)
            }
        }
    }

    /// A path that exists, and its JSON pointer in the model.
    fn path(&mut self) -> (Path, String) {
        let mut path = Path::default();
        let mut pointer = String::new();
        while self.below(3) > 0 {
            let choice = self.below(1000);
            match self.root.pointer(&pointer).unwrap() {
                Value::Array(items) if !items.is_empty() => {
                    let rank = choice % items.len();
                    path.push(Step::Item(rank as i64 - if choice < 500 { 0 } else { items.len() as i64 }));
                    pointer += &format!("/{rank}");
                }
                Value::Object(members) if !members.is_empty() => {
                    let key = members.keys().nth(choice % members.len()).unwrap();
                    path.push(Step::Member(&key.as_bytes()[SERIAL_DIGITS..]));
                    pointer += &format!("/{key}");
                }
                _ => break,
            }
        }
        (path, pointer)
    }

    /// RFC 7396.
    fn merge(serial: &mut u64, target: &mut Value, patch: &Value) {
        let Value::Object(patch) = patch else { return *target = patch.clone() };
        if !target.is_object() {
            *target = json!({});
        }
        let members = target.as_object_mut().unwrap();
        for (key, value) in patch {
            let name = &key[SERIAL_DIGITS..];
            let mut member = key_of(members, name).map_or(Value::Null, |key| members[&key].clone());
            Model::merge(serial, &mut member, value);
            Model::put(serial, members, name, member);
            if value.is_null() {
                members.remove(&key_of(members, name).unwrap());
            }
        }
    }

    /// Makes a random change in the model and in the replica. Returns the result that it must have.
    fn change(&mut self, replica: &mut Replica) -> (Outcome, Option<Value>) {
        let (mut path, pointer) = self.path();
        let depth = self.below(3);
        let new = self.value(depth);
        let encoded = binary(&text_of(&new));
        let name = self.name();
        let [choice, a, b] = [8, 1000, 1000].map(|end| self.below(end));
        let target = self.root.pointer_mut(&pointer).unwrap();
        let mut result = None;
        let change = match (target, &new, choice) {
            (_, _, 0) if !pointer.is_empty() => {
                let (above, last) = pointer.rsplit_once('/').unwrap();
                match self.root.pointer_mut(above).unwrap() {
                    Value::Array(items) => drop(items.remove(last.parse().unwrap())),
                    parent => drop(parent.as_object_mut().unwrap().remove(last)),
                }
                JsonChange::Remove
            }
            (target, _, 1) => {
                Model::merge(&mut self.serial, target, &new);
                JsonChange::Merge(encoded.as_ref())
            }
            (Value::Array(items), Value::Array(more), 2..7) => {
                let rank = if choice < 4 { items.len() } else { a % (items.len() + 1) };
                items.splice(rank..rank, more.clone());
                result = Some(json!(items.len()));
                JsonChange::Insert { index: (choice > 2).then_some(rank as i64), items: encoded.as_ref() }
            }
            (Value::Array(items), _, 2..6) if !items.is_empty() => {
                let rank = a % items.len();
                result = Some(json!([items.remove(rank)]));
                JsonChange::Pop(rank as i64)
            }
            (Value::Array(items), _, 6) if !items.is_empty() => {
                let [first, last] = [a % items.len().div_ceil(2), b % items.len()];
                *items = items.get(first..=last).unwrap_or_default().to_vec();
                result = Some(json!(items.len()));
                JsonChange::Trim { first: first as i64, last: last as i64 }
            }
            (Value::Object(members), _, 2..7) => {
                Model::put(&mut self.serial, members, &name, new);
                path.push(Step::Member(name.as_bytes()));
                JsonChange::set(encoded.as_ref())
            }
            (Value::String(text), _, 2..7) => {
                text.push_str(&name);
                result = Some(json!(text.len()));
                JsonChange::Append(&name)
            }
            (target @ Value::Number(_), _, 2..7) => {
                *target = target.as_i64().map_or_else(|| json!(target.as_f64().unwrap() + 3.0), |old| json!(old + 3));
                result = Some(target.clone());
                JsonChange::Add(3.into())
            }
            (target, _, _) => {
                *target = new;
                JsonChange::set(encoded.as_ref())
            }
        };
        let op = JsonOp::At { path: path.as_ref(), change };
        let tried = op.try_on(KEY, &|key| replica.store.get(key));
        let outcome = replica.run(&op.on(KEY));
        assert_eq!(tried, outcome);
        (outcome, result)
    }
}

/// The number of elements of a value and of its descendants.
fn reachable_count(value: JsonRef<'_>) -> usize {
    let Form::Node(node) = value.0 else { return 0 };
    1 + node.reachable_content_count() + value.children().map(|(_, child)| reachable_count(child)).sum::<usize>()
}

fn check_copies(replica: &Replica) {
    let stored = replica.store.get(KEY).unwrap();
    if let Some(Elements::Large(elements)) = stored.elements() {
        assert_eq!(reachable_count(JsonRef::of(stored).unwrap()) as u64, elements.len(), "an element is left over");
    }
    let mut copy = Replica::new();
    let mut run = |op: Op<'_>| if copy.run(&op).is_failure() { Err(()) } else { Ok(()) };
    describe(stored, Extent::Whole, &mut |piece| piece.for_each_op(KEY, Store::LEVEL_MAX, 0, &mut run)).unwrap();
    assert_eq!(copy.text(), replica.text());

    let mut bytes = Vec::new();
    checkpoint::write(&replica.store, &CheckpointMeta::default(), &mut bytes).unwrap();
    let (loaded, _) = checkpoint::read(&mut &bytes[..]).unwrap();
    assert_eq!((loaded.digest(), loaded.memory_bytes()), (replica.store.digest(), replica.store.memory_bytes()));
    replica.store.invariants();
}

fn run(random: TestRng) {
    let mut model = Model { root: Value::Null, serial: 0, random };
    let mut replica = Replica::new();
    replica.store.record_mutations(true);
    let mut follower = Replica::new();
    for round in 0..80 {
        if replica.text().is_none() {
            model.root = model.value(3);
            replica.set("", &text_of(&model.root));
        }
        let (outcome, result) = model.change(&mut replica);
        match (outcome, result) {
            (Outcome::Popped { elements, .. }, Some(result)) => assert_eq!(elements, [binary(&text_of(&result)).0]),
            (outcome, None) => assert!(matches!(outcome, Outcome::Done | Outcome::Count(1)), "{outcome:?}"),
            (outcome, result) => panic!("{outcome:?} for {result:?}"),
        }
        for mutation in replica.store.take_mutations() {
            mutation.for_each_op(0, &mut |op| if follower.run(&op).is_failure() { Err(()) } else { Ok(()) }).unwrap();
        }
        assert_eq!(follower.text(), replica.text());
        match replica.text() {
            Some(text) => assert_eq!(text, text_of(&model.root)),
            None => assert!(model.root == json!([]) || model.root == json!({}), "{}", model.root),
        }
        if round % 16 == 15 && replica.text().is_some() {
            check_copies(&replica);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(8)))]

    #[test]
    fn random_changes_agree_with_the_model_and_with_all_copies(random in Just(()).prop_perturb(|(), random| random)) {
        run(random);
    }
}

#[test]
fn changes_at_many_paths_do_not_move_each_other() {
    let at_each = |replica: &mut Replica, texts: &[&str], change| {
        let paths: Vec<Path> = texts.iter().map(|text| path(text)).collect();
        replica.run(&JsonOp::AtEach { paths: paths.iter().map(Path::as_ref).collect(), change }.on(KEY))
    };
    let mut replica = Replica::with(&format!("[[1,[2]],{}", &numbers(300)[1..]));
    let results = ["[[]]", "null", "[2]"].map(|text| binary(text).0.into()).into();
    let popped = at_each(&mut replica, &["0", "1", "none", "0/1"], JsonChange::Pop(-1));
    assert_eq!(popped, Outcome::Popped { key: 0, elements: results, scores: Vec::new() });
    let removed = ["0/0", "0", "2", "257", "256", "2", "300"];
    assert_eq!(at_each(&mut replica, &removed, JsonChange::Remove), Outcome::Count(5));
    let left: Vec<usize> = (0..299).filter(|number| ![1, 255, 256].contains(number)).collect();
    assert_eq!(replica.text(), Some(format!("{left:?}").replace(' ', "")));
}
