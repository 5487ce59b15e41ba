mod costs;
mod model;
mod text;

use kv_wal::Index;

use super::*;
use crate::keyspace::journal::message::{Message, NOTICES_SETTING};
use crate::op::condition::Failure;
use crate::{Expiry, Op, Outcome, Store};

const KEY: &[u8] = b"k";

fn binary(text: &str) -> Binary {
    Binary::parse(text.as_bytes()).unwrap()
}

/// The steps are separated by slashes.
fn path(text: &str) -> Path {
    let mut path = Path::default();
    for step in text.split('/').filter(|step| !step.is_empty()) {
        path.push(step.parse().map_or(Step::Member(step.as_bytes()), Step::Item));
    }
    path
}

struct Replica {
    store: Store,
    index: Index,
}

impl Replica {
    fn new() -> Replica {
        let mut store = Store::new([1; 32]);
        store.set_level(Store::LEVEL_MAX);
        Replica { store, index: Index::ZERO }
    }

    fn with(text: &str) -> Replica {
        let mut replica = Replica::new();
        assert_eq!(replica.set("", text), Outcome::Done);
        replica
    }

    /// Also checks that an op that fails has changed nothing.
    fn run(&mut self, op: &Op<'_>) -> Outcome {
        let command = op.encode().unwrap();
        assert_eq!(Op::decode(&command).as_ref(), Ok(op));
        let before = self.store.digest();
        self.index = self.index.next();
        let outcome = self.store.apply(self.index, 0, &command);
        assert!(!outcome.is_failure() || self.store.digest() == before, "{op:?}");
        outcome
    }

    fn change(&mut self, at: &str, change: JsonChange<'_>) -> Outcome {
        self.run(&JsonOp::At { path: path(at).as_ref(), change }.on(KEY))
    }

    fn set(&mut self, at: &str, text: &str) -> Outcome {
        self.change(at, JsonChange::set(binary(text).as_ref()))
    }

    fn text(&self) -> Option<String> {
        self.store.get(KEY).map(|stored| format!("{:?}", JsonRef::of(stored).unwrap()))
    }
}

fn numbers(count: usize) -> String {
    format!("{:?}", Vec::from_iter(0..count)).replace(' ', "")
}

/// If this fails, replicas of different releases apply different histories.
#[test]
fn bytes_of_ops() {
    let value = binary(r#"{"a":[null,true,-1,0.0,0.5,"b"]}"#);
    let value_bytes = b"\x1e\x07\x1c\x01a\x06\x18\x00\x02\x03\x01\x04\0\0\0\0\0\0\0\0\x3f\xe0\0\0\0\0\0\0\x05\x01b";
    let items = binary("[]");
    let at = path("a/300/-1");
    let path_bytes = b"\x08\x0a\x01a\x02\x01\x2c\x09\x01";
    let changes: [(_, &[&[u8]]); _] = [
        (JsonChange::Set { value: value.as_ref(), if_present: Some(true) }, &[b"\x00\x01\x01", value_bytes]),
        (JsonChange::Extend(value.as_ref()), &[b"\x01", value_bytes]),
        (JsonChange::Merge(value.as_ref()), &[b"\x02", value_bytes]),
        (JsonChange::Remove, &[b"\x03"]),
        (JsonChange::Clear, &[b"\x04"]),
        (JsonChange::Toggle, &[b"\x05"]),
        (JsonChange::Add(2.into()), &[b"\x06\x03\x04"]),
        (JsonChange::Multiply(Number::of_double(2.0).unwrap()), &[b"\x07\x40\0\0\0\0\0\0\0"]),
        (JsonChange::Append("é"), &[b"\x08\x02\xc3\xa9"]),
        (JsonChange::Insert { index: Some(-2), items: items.as_ref() }, &[b"\x09\x01\x03\x02\x06\x00"]),
        (JsonChange::Pop(1), &[b"\x0a\x02"]),
        (JsonChange::Trim { first: 1, last: -1 }, &[b"\x0b\x02\x01"]),
    ];
    let mut cases = Vec::new();
    for (change, bytes) in changes {
        cases.push((JsonOp::At { path: at.as_ref(), change }, [&[0], &bytes.concat()[..], path_bytes].concat()));
    }
    cases
        .push((JsonOp::AtEach { paths: vec![PathRef::ROOT], change: JsonChange::Clear }, b"\x01\x04\x01\x00".to_vec()));
    let many = JsonOp::SetMany { others: vec![b"l"], values: vec![(PathRef::ROOT, items.as_ref())], are_powers: true };
    cases.push((many, b"\x02\x01\x01\x01l\x01\x00\x02\x06\x00".to_vec()));
    for (op, body) in cases {
        let op = op.on(KEY);
        let bytes = [&[2, 29, 1, b'k', 9], &body[..]].concat();
        assert_eq!(op.encode().unwrap(), bytes, "{op:?}");
        assert_eq!((Op::decode(&bytes).as_ref(), op.level(), Op::level_of(&bytes)), (Ok(&op), 6, 6));
        assert!((0..bytes.len()).all(|end| Op::decode(&bytes[..end]).is_err()), "{op:?}");
    }
}

#[test]
fn only_canonical_values_and_paths_are_decoded() {
    let nan = f64::NAN.to_be_bytes();
    let values: [&[u8]; _] = [
        b"",
        b"\0\0",
        b"\x08\x01",
        b"\x09",
        b"\x04\x40\0\0\0\0\0\0\0",
        &nan,
        b"\x05\x01\xff",
        b"\x07\x02\x01a",
        b"\x06\x02\0",
    ];
    assert_eq!(values.map(BinaryRef::new), values.map(|_| None));
    let paths: [&[u8]; _] = [b"\x01\x00", b"\x09\x02", b"\x0a\x01\xff", b"\x0b", b"\x08\x80\0\0\0\0\0\0\0"];
    assert_eq!(paths.map(PathRef::new), paths.map(|_| None));
}

#[test]
fn a_store_below_level_6_refuses_the_ops() {
    let mut replica = Replica::new();
    replica.store.set_level(5);
    assert_eq!(replica.set("", "1"), Outcome::Invalid);
}

#[test]
fn a_change_keeps_the_expiry_time_and_another_type_is_refused() {
    for text in ["[1]", &numbers(500)] {
        let mut replica = Replica::with(text);
        replica.run(&Op::expiring(KEY, Expiry::At(9000)));
        replica.set("0", "2");
        replica.set("", text);
        assert_eq!(replica.store.get(KEY).unwrap().deadline_ms, Some(9000));
        assert_eq!(replica.run(&Op::Append { key: KEY, value: b"v" }), Outcome::WrongType);
    }
    let mut replica = Replica::new();
    replica.run(&Op::Append { key: KEY, value: b"v" });
    assert_eq!(replica.set("", "1"), Outcome::WrongType);
}

#[test]
fn depth_and_growth_have_limits() {
    let nested = |depth: usize| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
    let mut replica = Replica::with(&nested(DEPTH_MAX - 1));
    let deepest = "0/".repeat(DEPTH_MAX - 1);
    assert_eq!(replica.set(&deepest, "[[]]"), Outcome::TooLarge);
    assert_eq!(replica.set(&deepest, "[1]"), Outcome::Done);
    assert_eq!(replica.text(), Some(nested(DEPTH_MAX)));
    let items = binary("[[]]");
    assert_eq!(replica.change(&deepest, JsonChange::Insert { index: None, items: items.as_ref() }), Outcome::TooLarge);

    let name = "n".repeat(NAME_BYTES_MAX);
    let mut replica = Replica::with(&format!(r#"{{"{name}":{{"{name}":0}}}}"#));
    let inner = format!("{name}/{name}");
    assert_eq!(replica.set(&inner, &format!(r#"{{"{name}":{{"{name}":0}}}}"#)), Outcome::TooLarge);
    assert_eq!(replica.set(&inner, &format!(r#"{{"{name}":0}}"#)), Outcome::Done);

    let mut replica = Replica::with(&numbers(40));
    let paths: Vec<Path> = (0..40).map(|index| path(&index.to_string())).collect();
    let long = Binary::of(|out| out.string(&vec![b'x'; 1 << 20]));
    let op = JsonOp::AtEach { paths: paths.iter().map(Path::as_ref).collect(), change: JsonChange::set(long.as_ref()) };
    assert_eq!(replica.run(&op.on(KEY)), Outcome::TooLarge);
}

#[test]
fn at_the_memory_limit_only_changes_that_do_not_grow_are_made() {
    for text in [r#"{"a":"long enough"}"#, &format!(r#"{{"a":"long enough","b":{}}}"#, numbers(500))] {
        let mut replica = Replica::with(text);
        let limit_bytes = replica.store.memory_bytes();
        replica.run(&Op::SetMemoryLimit { bytes: Some(limit_bytes) });
        assert_eq!(replica.set("c", "1"), Outcome::OutOfMemory);
        assert_eq!(replica.set("a", &numbers(100_000)), Outcome::OutOfMemory);
        assert_eq!(replica.set("a", r#""short""#), Outcome::Done);
        assert_eq!(
            replica.change("a", JsonChange::Append("123456")),
            Outcome::Popped { key: 0, elements: vec![binary("11").0.into()], scores: Vec::new() }
        );
        assert_eq!(replica.store.memory_bytes(), limit_bytes);
    }
}

#[test]
fn several_keys_are_set_together_or_not_at_all() {
    let mut replica = Replica::with("{}");
    replica.run(&Op::Append { key: b"string", value: b"v" });
    let one = binary("1");
    let member = path("a");
    let missing = path("b/c");
    let set = |replica: &mut Replica, other: &[u8], second: PathRef<'_>| {
        let values = vec![(member.as_ref(), one.as_ref()), (second, one.as_ref())];
        replica.run(&JsonOp::SetMany { others: vec![other], values, are_powers: false }.on(KEY))
    };
    assert_eq!(set(&mut replica, b"string", PathRef::ROOT), Outcome::WrongType);
    assert_eq!(set(&mut replica, b"new", member.as_ref()), Outcome::NoSource);
    assert_eq!(set(&mut replica, KEY, missing.as_ref()), Outcome::NotDone);
    assert_eq!(replica.text().unwrap(), "{}");
    assert_eq!(set(&mut replica, b"new", PathRef::ROOT), Outcome::Done);
    assert_eq!(replica.text().unwrap(), r#"{"a":1}"#);
    assert_eq!(JsonRef::of(replica.store.get(b"new").unwrap()).unwrap().to_text(), b"1");
}

#[test]
fn a_transaction_that_fails_leaves_a_large_document_as_it_was() {
    let mut replica = Replica::with(&numbers(500));
    let change = |change| JsonOp::At { path: PathRef::ROOT, change }.on(KEY);
    let items = binary("[1]");
    let then = vec![change(JsonChange::Pop(7)), change(JsonChange::Insert { index: Some(900), items: items.as_ref() })];
    let outcome = replica.run(&Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo });
    assert_eq!(outcome, Outcome::Failed { op: 1, outcome: Box::new(Outcome::Overflow) });
    assert_eq!(replica.text(), Some(numbers(500)));
}

#[test]
fn only_a_change_sends_a_notice() {
    let mut replica = Replica::new();
    replica.store.record_events(1 << 20, Default::default());
    replica.run(&Op::SetSetting { name: NOTICES_SETTING, value: Some(b"KA"), is_rule: false });
    replica.set("", r#"{"a":1}"#);
    replica.change("b", JsonChange::Remove);
    replica.change("a", JsonChange::Toggle);
    replica.change("a", JsonChange::Add(1.into()));
    replica.change("a", JsonChange::Remove);
    let name = |message| if let Message::Notice { name, .. } = message { name } else { "" };
    let names: Vec<_> = replica.store.take_messages().into_iter().map(name).collect();
    assert_eq!((names, replica.text()), (vec!["new", "json.set", "json.numincrby", "json.del"], None));
}
