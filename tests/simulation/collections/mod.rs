//! The clients of collections: draws their commands, and translates between
//! the [`model`] and the store.
//!
//! An object is two keys that mostly have one type. The checker may try every order of an object's
//! writes without an answer, and each order of pushes gives another list. So clients move on to a
//! new object when [`UNANSWERED_MAX`] writes have no answer. The old one is still read at the end.

pub(crate) mod model;
pub(crate) mod streams;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use kv_repl::testing::sim::{Random, Request};
use kv_store::values::End;
use kv_store::values::hash::{HashOp, HashRef};
use kv_store::values::list::{ListOp, ListRef};
use kv_store::values::set::{SetOp, SetRef};
use kv_store::values::sorted_set::{Score, ScoreCondition, SortedSetOp, SortedSetRef};
use kv_store::{Expiry, Kind, Op, Store, StoredValueRef, WrongType};

use self::model::{Action, Command, Element, Name, Side, Type, Value};
use crate::store::{FIRST_COLLECTION, Input, Output, key, put};

pub(crate) const TYPES: [Type; 5] = [Type::Hash, Type::List, Type::Set, Type::SortedSet, Type::Stream];
/// Most of them never reached a node, so only a few have an unknown outcome.
const UNANSWERED_MAX: u32 = 20;

/// Names are numbers of six digits. Clients use the first few again and again.
const FIRST_NAME: Name = 100_000;
const COMMON_NAMES: Name = 6;
/// A name with this added is padded. Two such names exceed the 2 KiB of a packed collection.
const LONG: Name = 800_000;
const LONG_BYTES: usize = 1100;
/// So many elements, or a few more, bring a collection near the 128 of the packed form, or beyond.
const MANY: u64 = 122;

/// Whether a client of any run has read a large collection, for each of [`TYPES`].
static IS_READ_LARGE: [AtomicBool; TYPES.len()] = [const { AtomicBool::new(false) }; _];

/// The types of which no client has read a collection in the large form.
pub(crate) fn never_large() -> Vec<Type> {
    TYPES.into_iter().filter(|of| !IS_READ_LARGE[*of as usize].load(Relaxed)).collect()
}

#[derive(Default)]
pub(crate) struct CollectionClients {
    /// For each of [`TYPES`].
    current: [Current; TYPES.len()],
    names_count: Name,
}

/// The object of a type that clients use now.
#[derive(Default)]
struct Current {
    generation: u64,
    unanswered: u32,
}

impl CollectionClients {
    /// Draws a request for the current object of the `nth` of [`TYPES`].
    pub(crate) fn next(&mut self, random: &mut Random, nth: usize) -> Request<Input> {
        let of = TYPES[if random.once_in(20) { random.below(TYPES.len() as u64) as usize } else { nth }];
        let command = Command { key: random.below(2) as usize, of, action: self.action(random, of) };
        let current = &mut self.current[nth];
        if current.unanswered == UNANSWERED_MAX {
            *current = Current { generation: current.generation + 1, unanswered: 0 };
        }
        current.unanswered += u32::from(!command.action.is_read());
        let object = self.object(nth);
        Request { object, command: encode(object, &command), input: Input::Collection(command) }
    }

    pub(crate) fn note_answer(&mut self, object: u64, output: &Output) {
        let is_of_read = matches!(output, Output::Values(_) | Output::Found(..) | Output::ReadOfWrongType);
        if let Some(nth) = (0..TYPES.len()).find(|nth| self.object(*nth) == object) {
            self.current[nth].unanswered -= u32::from(!is_of_read);
        }
    }

    fn object(&self, nth: usize) -> u64 {
        FIRST_COLLECTION + self.current[nth].generation * TYPES.len() as u64 + nth as u64
    }

    fn action(&mut self, random: &mut Random, of: Type) -> Action {
        let side = |random: &mut Random| if random.once_in(2) { Side::Left } else { Side::Right };
        let common = FIRST_NAME + random.below(COMMON_NAMES.into()) as Name;
        match (random.below(100), of) {
            (0..15, _) => Action::ReadAll,
            (15..25, Type::Stream) => Action::CreateGroup,
            (26..60, Type::Stream) => Action::Append(self.elements(random, of, None)[0].0),
            (60..80, Type::Stream) => Action::Deliver(1 + random.below(3) as usize),
            (80.., Type::Stream) => Action::Acknowledge(1 + random.below(8) as usize),
            (15..25, _) => Action::Find(common),
            (25..30, _) => Action::Delete,
            (30, _) => Action::Overwrite,
            (31..60, Type::List) => Action::Push(side(random), self.elements(random, of, None)),
            (31..70, Type::Hash | Type::Set | Type::SortedSet) => Action::Add(self.elements(random, of, Some(common))),
            (60..80, Type::List) => {
                Action::Move { from: side(random), target: random.below(2) as usize, to: side(random) }
            }
            (70..92, Type::Hash) => Action::Increment(common, 1 + random.below(3) as i32),
            (_, Type::List) | (70..92, Type::SortedSet) => Action::Pop(side(random), 1 + random.below(3) as usize),
            _ => Action::Remove(common),
        }
    }

    /// Elements to add. All but `common` have new names, so a read shows which write it has seen.
    fn elements(&mut self, random: &mut Random, of: Type, common: Option<Name>) -> Vec<Element> {
        let (count, padding) = match random.below(60) {
            0 => (MANY + random.below(8), 0),
            1..6 => (1, LONG),
            _ => (random.below(2) + u64::from(common.is_none()), 0),
        };
        let first = FIRST_NAME + COMMON_NAMES + self.names_count + padding;
        self.names_count += count as Name;
        let mut number = || match of {
            Type::Hash => random.below(1000) as i32,
            // Few scores, so that many are equal.
            Type::SortedSet => random.below(9) as i32 - 4,
            _ => 0,
        };
        common.into_iter().chain(first..first + count as Name).map(|name| (name, number())).collect()
    }
}

fn bytes_of(name: Name) -> Vec<u8> {
    let mut bytes = name.to_string().into_bytes();
    if name >= FIRST_NAME + LONG {
        bytes.resize(LONG_BYTES, b'.');
    }
    bytes
}

fn name_of(bytes: &[u8]) -> Name {
    let name = number_of(&bytes[..bytes.len().min(6)]) as Name;
    assert!(bytes == bytes_of(name), "no client has written the element {}", bytes.escape_ascii());
    name
}

fn number_of(bytes: &[u8]) -> i32 {
    let number = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("no client has written {}", bytes.escape_ascii()))
}

fn number_of_score(score: Score) -> i32 {
    assert!(score.get().fract() == 0.0, "no client has written the score {score:?}");
    score.get() as i32
}

/// The op of a command; `None` for a read.
fn encode(object: u64, command: &Command) -> Option<Bytes> {
    let keys = [0, 1].map(|nth| key(object, nth));
    let (key, others) = (&keys[command.key][..], vec![&keys[1 - command.key][..]]);
    let elements = match command.action {
        Action::Push(_, ref elements) | Action::Add(ref elements) => &elements[..],
        Action::Increment(name, _) | Action::Remove(name) | Action::Append(name) => &[(name, 0)],
        _ => &[],
    };
    let texts: Vec<_> = elements.iter().map(|(name, number)| (bytes_of(*name), number.to_string())).collect();
    let names: Vec<&[u8]> = texts.iter().map(|(name, _)| &name[..]).collect();
    let end = |side: &Side| if *side == Side::Left { End::Front } else { End::Back };
    let op = match (&command.action, command.of) {
        (Action::Find(_) | Action::ReadAll, _) => return None,
        (Action::Push(side, _), _) => ListOp::Push { end: end(side), values: names, if_present: false }.on(key),
        (Action::Pop(side, count), Type::List) => ListOp::Pop { end: end(side), count: *count as u64, others }.on(key),
        (Action::Pop(side, count), _) => SortedSetOp::Pop { end: end(side), count: *count as u64, others }.on(key),
        (Action::Move { from, target, to }, _) => {
            ListOp::Move { from: end(from), target: &keys[*target], to: end(to) }.on(key)
        }
        (Action::Add(_), Type::Hash) => {
            let fields = texts.iter().map(|(name, value)| (&name[..], value.as_bytes())).collect();
            HashOp::Set { fields, if_absent: false }.on(key)
        }
        (Action::Add(_), Type::Set) => SetOp::Add { members: names }.on(key),
        (Action::Add(_), _) => {
            let scores = elements.iter().map(|(_, score)| Score::new((*score).into()).expect("a number"));
            SortedSetOp::Add { members: names.into_iter().zip(scores).collect(), condition: ScoreCondition::default() }
                .on(key)
        }
        (Action::Increment(_, by), _) => HashOp::Increment { field: names[0], by: (*by).into() }.on(key),
        (Action::Remove(_), Type::Hash) => HashOp::Remove { fields: names }.on(key),
        (Action::Remove(_), Type::Set) => SetOp::Remove { members: names }.on(key),
        (Action::Remove(_), _) => SortedSetOp::Remove { members: names }.on(key),
        (Action::CreateGroup | Action::Append(_) | Action::Deliver(_) | Action::Acknowledge(_), _) => {
            streams::op(&command.action, &names).on(key)
        }
        (Action::Delete, _) => Op::Delete { keys: vec![key] },
        (Action::Overwrite, _) => put(key, b"text", Expiry::None),
    };
    Some(op.encode().expect("within all limits").into())
}

/// The answer to a pop or a move. Lists have no scores.
pub(crate) fn popped(nth: u32, names: &[Bytes], scores: &[Score]) -> Output {
    let numbers = scores.iter().copied().map(number_of_score).chain(std::iter::repeat(0));
    Output::Popped(nth as usize, names.iter().map(|name| name_of(name)).zip(numbers).collect())
}

pub(crate) fn look(store: &Store, object: u64, read: &Command) -> Output {
    let pair = |nth| store.get(&key(object, nth));
    match read.action {
        Action::Find(name) => find(pair(read.key), read.of, &bytes_of(name)).unwrap_or(Output::ReadOfWrongType),
        _ => Output::Values([0, 1].map(|nth| pair(nth).map(|pair| value_of(pair).expect("the type that it tells")))),
    }
}

fn find(pair: Option<StoredValueRef<'_>>, of: Type, name: &[u8]) -> Result<Output, WrongType> {
    let (count, number) = match of {
        Type::Hash => HashRef::of(pair).map(|hash| (hash.len(), hash.get(name).map(number_of))),
        Type::Set => SetRef::of(pair).map(|set| (set.len(), set.contains(name).then_some(0))),
        Type::SortedSet => SortedSetRef::of(pair).map(|set| (set.len(), set.score(name).map(number_of_score))),
        // Lists have no common names.
        Type::List | Type::Stream | Type::String => ListRef::of(pair).map(|list| (list.len(), None)),
    }?;
    Ok(Output::Found(count as usize, number))
}

fn value_of(pair: StoredValueRef<'_>) -> Result<Value, WrongType> {
    let (some, all) = (Some(pair), 0..u64::MAX);
    let plain = |name| (name_of(name), 0);
    let field = |(name, value)| (name_of(name), number_of(value));
    let scored = |(name, score)| (name_of(name), number_of_score(score));
    let (of, mut elements): Value = match pair.kind() {
        Kind::Hash => (Type::Hash, HashRef::of(some)?.iter().map(field).collect()),
        Kind::List => (Type::List, ListRef::of(some)?.range(all).map(plain).collect()),
        Kind::Set => (Type::Set, SetRef::of(some)?.iter().map(plain).collect()),
        Kind::SortedSet => (Type::SortedSet, SortedSetRef::of(some)?.range(all).map(scored).collect()),
        Kind::Stream => (Type::Stream, streams::elements(kv_store::values::stream::StreamRef::of(some)?)),
        _ => return Ok((Type::String, Vec::new())),
    };
    if matches!(of, Type::Hash | Type::Set) {
        elements.sort_unstable();
    }
    IS_READ_LARGE[of as usize].fetch_or(!pair.is_packed(), Relaxed);
    Ok((of, elements))
}
