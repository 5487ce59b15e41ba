//! The workload of simulated kv-store clients:
//!
//! | objects | what clients do |
//! |---|---|
//! | registers | set, replace, append to, delete and read a key |
//! | counters | increment and read a key |
//! | locks | set a key that expires, if it is absent; extend and release it if it is still theirs |
//! | groups | change several keys by one transaction, also under the condition that nothing that they have read has changed |
//! | [collections](crate::collections) | add, pop, move, remove and read elements; deliver and acknowledge stream entries; delete and overwrite their keys |
//! | [documents](crate::documents) | change and read values in JSON documents, which grow into the large form |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{CLOCK_BEGIN_MS, Random, Request, Workload};
use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::unstable::OpExt;
use kv_store::values::string::Decimal;
use kv_store::{Condition, Expiry as Deadline, ExpiryCondition, Op, Outcome, PutManyCondition, Store, Version};

use crate::collections::model::{Action, Collections, Command, Element, Type, Value};
use crate::collections::{self, CollectionClients, TYPES};
use crate::documents::{self, DocumentClients, FIRST_DOCUMENT, model::Document, model::Json};
use crate::keys::{Change, Expected, Expiry, Keys, Seen, SeenPair, Write};

const REGISTERS: u64 = 6;
const COUNTERS: u64 = 2;
const LOCKS: u64 = 2;
const GROUPS: u64 = 2;
/// The objects from this one to [`FIRST_DOCUMENT`] are collections.
pub(crate) const FIRST_COLLECTION: u64 = REGISTERS + COUNTERS + LOCKS + GROUPS;
const GROUP_KEYS: usize = 3;
/// The key that counts messages.
const PUBLISHED: &[u8] = b"published";
const NOISE_KEYS: u64 = 40;
/// Half of these keys expire at once, which is more than one entry removes.
const CROWD_KEYS: u64 = 400;
/// One in so many ops sets them.
const CROWD_ONCE_IN: u64 = 200;
/// One in so many ops of the first kind of noise chooses the function of the sums instead.
const REHASH_ONCE_IN: u64 = 3;
/// One in so many operations is on a document, in a run that has them.
const DOCUMENT_ONCE_IN: u64 = 7;
const DEADLINE_MS_MAX: u64 = 25_000;
/// Some locks expire while their holder still uses them, some while a leader is elected.
const LOCK_MS: [u64; 4] = [30, 300, 900, 5000];

/// Draws the operations. Each value is written only once, so a read shows which write it has seen.
#[derive(Default)]
pub(crate) struct StoreWorkload {
    written: u64,
    /// What clients have read last of each lock and group.
    last_seen: BTreeMap<u64, Seen>,
    /// The latest time that an answer has told.
    time_ms: u64,
    is_simple: bool,
    /// Whether the keys that never change were set.
    has_settled: bool,
    collections: CollectionClients,
    documents: Option<DocumentClients>,
}

/// The model of one object.
pub(crate) struct Object;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Input {
    Get,
    /// Returns the previous value.
    Put(String),
    PutIfAbsent(String),
    Append(String),
    Delete,
    Increment(i64),
    /// Reads all keys, with their deadlines.
    Look,
    Change(Change),
    Collection(Command),
    Document(documents::model::Command),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Value(Option<Bytes>),
    Done(bool),
    Number(i64),
    Seen(Seen),
    /// Whether the conditions of a transaction held, and its time if the answer tells it.
    Changed(bool, Option<u64>),
    /// A transaction was undone.
    Undone,
    /// The cluster's feature level has no such op yet.
    Refused,
    /// Which of the keys that a pop names had elements, and those that it took.
    Popped(usize, Vec<Element>),
    /// How many members of a sorted set are new, and how many others got another score.
    Scored {
        added: i64,
        changed: i64,
    },
    /// The length of a collection, and the number of the element that was looked for.
    Found(usize, Option<i32>),
    /// Both keys of a collection's object.
    Values([Option<Value>; 2]),
    /// A write has found another type.
    WrongType,
    ReadOfWrongType,
    /// The value at a path of a document.
    Part(Option<Json>),
    /// The result of a change at each path of a document that exists.
    Results(Vec<Json>),
    /// A write has found no document.
    NoDocument,
    /// An array has no such index.
    OutOfRange,
    /// An outcome that no correct store returns for these operations.
    Other(Outcome),
}

/// The model of an object whose keys have strings.
struct Strings;

impl Strings {
    fn apply(state: &Keys, input: &Input) -> (Keys, Output) {
        let before = state.value(0);
        let value = || Output::Value(before.map(|value| Bytes::copy_from_slice(value.as_bytes())));
        let set = |value: String| state.with(0, Some(value));
        match input {
            Input::Get => (state.clone(), value()),
            Input::Put(new) => (set(new.clone()), value()),
            Input::PutIfAbsent(new) => (set(before.unwrap_or(new).to_owned()), Output::Done(before.is_none())),
            Input::Append(more) => {
                let longer = before.unwrap_or_default().to_owned() + more;
                let length = longer.len() as i64;
                (set(longer), Output::Number(length))
            }
            Input::Delete => (state.with(0, None), Output::Number(i64::from(before.is_some()))),
            Input::Increment(by) => {
                let sum = before.map_or(0, |number| number.parse().expect("a number")) + by;
                (set(sum.to_string()), Output::Number(sum))
            }
            // The answers are not used: `explain` knows better.
            Input::Look => (state.clone(), Output::Done(true)),
            Input::Change(change) => (state.after_unknown(change), Output::Done(true)),
            Input::Collection(_) | Input::Document(_) => unreachable!("they have their own models"),
        }
    }

    fn explain(state: &Keys, input: &Input, output: &Output) -> Option<Keys> {
        match (input, output) {
            (Input::Look, Output::Seen(seen)) => state.after_read(seen),
            (Input::Change(change), Output::Changed(held, time_ms)) => state.after_change(change, *held, *time_ms),
            (Input::Change(change), Output::Done(held)) => state.after_change(change, *held, None),
            (Input::Change(change), Output::Undone) => state.after_undo(change),
            (Input::Change(change), Output::Refused) => state.after_refusal(change),
            (Input::Look | Input::Change(_), _) => None,
            _ => {
                let (state, answer) = Strings::apply(state, input);
                (answer == *output).then_some(state)
            }
        }
    }
}

impl Model for Object {
    type Input = Input;
    type Output = Output;
    /// Each object uses one of the three.
    type State = (Keys, Collections, Document);

    fn apply((keys, collections, document): &Self::State, input: &Input) -> (Self::State, Output) {
        let mut next = Self::State::default();
        let output;
        match input {
            Input::Collection(command) => (next.1, output) = collections.after(command),
            Input::Document(command) => (next.2, output) = document.after(command),
            _ => (next.0, output) = Strings::apply(keys, input),
        }
        (next, output)
    }

    fn explain((keys, collections, document): &Self::State, input: &Input, output: &Output) -> Option<Self::State> {
        let mut next = Self::State::default();
        match input {
            Input::Collection(command) => next.1 = collections.after_answer(command, output)?,
            Input::Document(command) => next.2 = document.after_answer(command, output)?,
            _ => next.0 = Strings::explain(keys, input, output)?,
        }
        Some(next)
    }

    fn time(output: &Output) -> Option<u64> {
        match output {
            Output::Seen(seen) => Some(seen.time_ms),
            Output::Changed(_, time_ms) => *time_ms,
            _ => None,
        }
    }

    fn is_read(input: &Input) -> bool {
        match input {
            Input::Collection(command) => command.action.is_read(),
            Input::Document(command) => command.is_read(),
            _ => matches!(input, Input::Get | Input::Look),
        }
    }
}

/// The keys of an object are neighbours: `key-10`, `key-10'`, `key-10''`.
pub(crate) fn key(object: u64, nth: usize) -> Vec<u8> {
    format!("key-{object}{}", "'".repeat(nth)).into_bytes()
}

fn keys_of(object: u64) -> usize {
    if object >= REGISTERS + COUNTERS + LOCKS { GROUP_KEYS } else { 1 }
}

fn op(key: &[u8], input: &Input) -> Option<Bytes> {
    let put = |value: &str, condition, want_previous| {
        let deadline = Deadline::None;
        Op::Put { key, value: value.as_bytes(), condition, deadline, want_previous }.encode()
    };
    let encoded = match input {
        Input::Get | Input::Look | Input::Change(_) | Input::Collection(_) | Input::Document(_) => return None,
        Input::Put(value) => put(value, Condition::Always, true),
        Input::PutIfAbsent(value) => put(value, Condition::IfAbsent, false),
        Input::Append(value) => Op::Append { key, value: value.as_bytes() }.encode(),
        Input::Delete => Op::Delete { keys: vec![key] }.encode(),
        Input::Increment(by) => Op::Increment { key, by: *by }.encode(),
    };
    Some(encoded.expect("short").into())
}

/// The change as a transaction. Its answer can also tell its time.
fn transaction(object: u64, change: &Change, tells_time: bool) -> Bytes {
    let names: Vec<Vec<u8>> = (0..keys_of(object)).map(|nth| key(object, nth)).collect();
    let fails = Op::Copy { from: b"no such key", to: &names[0], if_absent: false, remove_source: false };
    let writes = change.writes.iter().map(|(nth, write)| op_of_write(&names[*nth], write));
    let end = key(object, names.len());
    let unchanged =
        |sum| Compare { key: &names[0], target: Target::Range { to: Some(&end), sum }, relation: Relation::Equal };
    let compares = || change.conditions.iter().map(|(nth, expected)| compare(&names[*nth], expected)).collect();
    let op = Op::Transaction {
        conditions: change.range.map_or_else(compares, |sum| vec![unchanged(sum)]),
        then: writes.chain(change.fails.then_some(fails)).chain(tells_time.then_some(Op::Clock)).collect(),
        otherwise: tells_time.then_some(Op::Clock).into_iter().collect(),
        failure: Failure::Undo,
    };
    op.encode().expect("short").into()
}

fn compare<'a>(key: &'a [u8], expected: &'a Expected) -> Compare<'a> {
    let (target, relation) = match expected {
        Expected::Absent => (Target::Present, Relation::NotEqual),
        Expected::Value(value) => (Target::Value(value.as_bytes()), Relation::Equal),
        Expected::Version(version, _) => (Target::Version(*version), Relation::Equal),
    };
    Compare { key, target, relation }
}

fn op_of_write<'a>(key: &'a [u8], write: &'a Write) -> Op<'a> {
    match write {
        Write::Put(value, expiry) => put(key, value.as_bytes(), deadline_of(*expiry)),
        Write::Expire(expiry) => {
            let (condition, want_value) = (ExpiryCondition::Always, false);
            match *expiry {
                Expiry::Never => Op::SetDeadline { key, deadline: None, condition, want_value },
                Expiry::At(at_ms) => Op::SetDeadline { key, deadline: Some(at_ms), condition, want_value },
                Expiry::After(after_ms) => Op::ExpireIn { key, after_ms: after_ms as i64, condition, want_value },
            }
        }
        Write::Delete => Op::Delete { keys: vec![key] },
    }
}

fn deadline_of(expiry: Expiry) -> Deadline {
    match expiry {
        Expiry::Never => Deadline::None,
        Expiry::At(deadline_ms) => Deadline::At(deadline_ms),
        Expiry::After(after_ms) => Deadline::In(after_ms),
    }
}

pub(crate) fn put<'a>(key: &'a [u8], value: &'a [u8], deadline: Deadline) -> Op<'a> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}

/// Sets many keys that expire at once.
fn crowd(random: &mut Random) -> Bytes {
    let first = random.below(CROWD_KEYS);
    let keys: Vec<_> = (first..first + CROWD_KEYS / 2).map(|nth| format!("crowd-{}", nth % CROWD_KEYS)).collect();
    let deadline = Deadline::In(random.below(LOCK_MS[3]));
    let then = keys.iter().map(|key| put(key.as_bytes(), b"", deadline)).collect();
    let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
    op.encode().expect("short").into()
}

/// Sets keys that never change. Their values are so long that the second one is a block of its own
/// in every checkpoint, which a follower need not receive again.
fn settled() -> Bytes {
    let value = [b's'; 8 << 10];
    let pairs = vec![(&b"settled-1"[..], &value[..]), (b"settled-2", &value)];
    Op::PutMany { pairs, condition: PutManyCondition::IfNonePresent }.encode().expect("within all limits").into()
}

/// The request for a change, by this op or as a transaction.
fn request(random: &mut Random, object: u64, change: Change, op: Option<Bytes>) -> Request<Input> {
    let command = op.unwrap_or_else(|| transaction(object, &change, random.once_in(2)));
    let level = Op::level_of(&command);
    Request { object, input: Input::Change(Change { level, ..change }), command: Some(command) }
}

impl StoreWorkload {
    /// Only even seeds have documents. The odd ones in `seeds.txt` need runs without them.
    pub(crate) fn for_seed(seed: u64) -> StoreWorkload {
        StoreWorkload { documents: seed.is_multiple_of(2).then(DocumentClients::default), ..StoreWorkload::default() }
    }

    /// Only registers and counters.
    #[cfg(feature = "planted")]
    pub(crate) fn simple() -> StoreWorkload {
        StoreWorkload { is_simple: true, ..StoreWorkload::default() }
    }

    fn new_value(&mut self) -> String {
        self.written += 1;
        self.written.to_string()
    }

    /// Some clients compute the deadline themselves, as they must at the first feature level.
    fn expiry(&self, random: &mut Random) -> Expiry {
        let after_ms = LOCK_MS[random.below(4) as usize];
        if random.once_in(3) { Expiry::At(self.time_ms + after_ms) } else { Expiry::After(after_ms) }
    }

    fn next_of_lock(&mut self, random: &mut Random, object: u64) -> Request<Input> {
        let expiry = self.expiry(random);
        let holder = self.last_seen.get(&object).and_then(|seen| seen.pairs[0].as_ref()).map(|pair| pair.value.clone());
        let (expected, write) = match (random.below(8), holder) {
            (0..2, _) => return Request { object, input: Input::Look, command: None },
            (2, Some(holder)) => (Expected::Value(holder), Write::Expire(expiry)),
            (3, Some(holder)) => (Expected::Value(holder), Write::Delete),
            _ => (Expected::Absent, Write::Put(self.new_value(), expiry)),
        };
        let command = match &write {
            // The usual lock is a single op. Its answer tells no time.
            Write::Put(value, _) if random.once_in(2) => {
                let (key, value, condition) = (&key(object, 0)[..], value.as_bytes(), Condition::IfAbsent);
                let op = Op::Put { key, value, condition, deadline: deadline_of(expiry), want_previous: false };
                Some(op.encode().expect("short").into())
            }
            _ => None,
        };
        let (conditions, writes) = (vec![(0, expected)], vec![(0, write)]);
        let change = Change { conditions, range: None, writes, fails: false, level: 1 };
        request(random, object, change, command)
    }

    /// A script reads some keys, and writes others if those have not changed.
    fn next_of_group(&mut self, random: &mut Random, object: u64) -> Request<Input> {
        let seen = match self.last_seen.get(&object) {
            Some(seen) if !random.once_in(3) => seen.clone(),
            _ => return Request { object, input: Input::Look, command: None },
        };
        let range = random.once_in(4).then_some(seen.sum);
        let mut some_keys = || (0..GROUP_KEYS).filter(|_| random.once_in(2)).collect::<Vec<_>>();
        let (read, written) = (some_keys(), some_keys());
        let read = if range.is_some() { (0..GROUP_KEYS).collect() } else { read };
        let expected = |nth: usize| match &seen.pairs[nth] {
            Some(pair) => Expected::Version(pair.version, Some(pair.value.clone())),
            None => Expected::Version(Version::default(), None),
        };
        let conditions = read.into_iter().map(|nth| (nth, expected(nth))).collect();
        let mut write = |nth| {
            let expiry = if random.once_in(4) { self.expiry(random) } else { Expiry::Never };
            let value = self.new_value();
            (nth, if random.once_in(5) { Write::Delete } else { Write::Put(value, expiry) })
        };
        let writes = written.into_iter().map(&mut write).collect();
        let change = Change { conditions, range, writes, fails: random.once_in(6), level: 1 };
        request(random, object, change, None)
    }
}

impl Workload for StoreWorkload {
    type Machine = Store;
    type Model = Object;

    fn next(&mut self, random: &mut Random) -> Request<Input> {
        if let Some(documents) = &mut self.documents
            && random.once_in(DOCUMENT_ONCE_IN)
        {
            return documents.next(random);
        }
        let others = if self.is_simple { 0 } else { LOCKS + GROUPS + TYPES.len() as u64 };
        let object = random.below(REGISTERS + COUNTERS + others);
        if let Some(nth) = object.checked_sub(FIRST_COLLECTION) {
            return self.collections.next(random, nth as usize);
        }
        match object.checked_sub(REGISTERS + COUNTERS) {
            Some(0..LOCKS) => return self.next_of_lock(random, object),
            Some(_) => return self.next_of_group(random, object),
            None => {}
        }
        let value = self.new_value();
        let input = match random.below(10) {
            0..3 => Input::Get,
            _ if object >= REGISTERS => Input::Increment(1 + random.below(3) as i64),
            3..7 => Input::Put(value),
            7 => Input::PutIfAbsent(value),
            8 => Input::Append(value),
            _ => Input::Delete,
        };
        Request { object, command: op(&key(object, 0), &input), input }
    }

    fn note_answer(&mut self, object: u64, output: &Output) {
        self.time_ms = self.time_ms.max(Object::time(output).unwrap_or_default());
        self.collections.note_answer(object, output);
        if let Some(documents) = &mut self.documents {
            documents.note_answer(object, output);
        }
        if let Output::Seen(seen) = output {
            self.last_seen.insert(object, seen.clone());
        }
    }

    /// Draws an op of many kinds, on keys that clients never read. The state hashes show whether
    /// the replicas agree on the effects. Many of the values expire.
    fn noise(&mut self, random: &mut Random) -> Option<Bytes> {
        if !self.is_simple && random.once_in(CROWD_ONCE_IN) {
            return Some(crowd(random));
        }
        if !self.is_simple && !std::mem::replace(&mut self.has_settled, true) {
            return Some(settled());
        }
        let names = [random.below(NOISE_KEYS), random.below(NOISE_KEYS)].map(|number| format!("noise-{number}"));
        let [key, other] = [0, 1].map(|at| names[at].as_bytes());
        let (value, deadline_ms) = (&b"12.5"[..], CLOCK_BEGIN_MS + random.below(DEADLINE_MS_MAX));
        let op = match random.below(12) {
            // Both ways, so that checkpoints and conditions meet several switches.
            0 if !self.is_simple && deadline_ms.is_multiple_of(REHASH_ONCE_IN) => {
                let value = (key < other).then_some(HashFunction::Highway.name().as_bytes());
                Op::SetSetting { name: HASH_FUNCTION_SETTING, value, is_rule: false }
            }
            0..3 => put(key, value, Deadline::At(deadline_ms)),
            3 => put(key, value, Deadline::Keep),
            4 => Op::SetDeadline {
                key,
                deadline: Some(deadline_ms),
                condition: ExpiryCondition::IfLater,
                want_value: true,
            },
            5 => Op::IncrementDecimal { key, by: Decimal::new(75, 2).expect("a small number") },
            6 => Op::SetRange { key, offset: random.below(9), value },
            7 => Op::Copy { from: key, to: other, if_absent: false, remove_source: true },
            8 => Op::PutMany { pairs: vec![(key, value), (other, value)], condition: PutManyCondition::IfNonePresent },
            9 => Op::DeleteRange { from: key.min(other), to: Some(key.max(other)) },
            10 => Op::Delete { keys: vec![key] },
            _ => Op::Transaction {
                conditions: vec![Compare { key, target: Target::Present, relation: Relation::Equal }],
                then: vec![Op::Append { key, value }, Op::Increment { key: other, by: 1 }],
                otherwise: vec![put(key, value, Deadline::At(deadline_ms)), Op::Scan { from: b"", to: None, limit: 2 }],
                failure: if random.once_in(2) { Failure::Undo } else { Failure::GoOn },
            },
        };
        Some(op.encode().expect("short").into())
    }

    fn lease(&mut self, number: u64, ttl: Duration) -> Option<Bytes> {
        let (key, deadline) = (format!("lease-{number}"), Deadline::In(ttl.as_millis() as u64));
        (!self.is_simple).then(|| put(key.as_bytes(), b"", deadline).encode().expect("short").into())
    }

    fn has_lease(store: &Store, number: u64) -> bool {
        store.get(format!("lease-{number}").as_bytes()).is_some()
    }

    /// Every fifth transaction is undone after it has published.
    fn publish(&mut self, number: u64) -> Option<Bytes> {
        let text = number.to_string();
        let publish = Op::Publish { channel: b"numbers", text: text.as_bytes(), is_sharded: false };
        let mut then = vec![Op::Increment { key: PUBLISHED, by: 1 }, publish];
        if number.is_multiple_of(5) {
            then.push(Op::Copy { from: b"no such key", to: PUBLISHED, if_absent: false, remove_source: false });
        }
        let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
        (!self.is_simple).then(|| op.encode().expect("short").into())
    }

    fn published_count(store: &Store) -> u64 {
        store.get(PUBLISHED).map_or(0, |pair| String::from_utf8_lossy(pair.value).parse().expect("a number"))
    }

    /// The model stands in for the language: it gets the key's value, and the command stores its
    /// result, whatever the key has then.
    fn script(store: &Store, object: u64, input: &Input) -> Option<(Bytes, Output)> {
        if !matches!(input, Input::Append(_) | Input::Increment(_) | Input::PutIfAbsent(_)) {
            return None;
        }
        let key = key(object, 0);
        let value = store.get(&key).map(|pair| String::from_utf8_lossy(pair.value).into_owned());
        let (after, output) = Strings::apply(&Keys::default().with(0, value), input);
        let value = after.value(0).expect("these operations leave a value");
        Some((put(&key, value.as_bytes(), Deadline::None).encode().expect("short").into(), output))
    }

    /// Scripts of every second object span several entries, which are too long to share a message.
    /// No client may see the number in the first one, and the value is wrong if a part runs twice.
    fn script_entries(store: &Store, object: u64, command: Bytes) -> Vec<Bytes> {
        if object.is_multiple_of(2) || store.level() < (Op::Part { number: 0, is_last: true, ops: Vec::new() }).level()
        {
            return vec![command];
        }
        let Ok(Op::Put { key, value, .. }) = Op::decode(&command) else { unreachable!("a script writes one value") };
        let ops = [
            put(key, b"-1000000", Deadline::None),
            put(b"filling", &[b'f'; 1 << 10], Deadline::None),
            Op::Append { key: b"staged", value },
            Op::Copy { from: b"staged", to: key, if_absent: false, remove_source: true },
        ];
        let ops = ops.map(|op| op.encode().expect("short"));
        Op::encode_parts(&ops, 1).into_iter().map(Bytes::from).collect()
    }

    fn outcome(outcome: Outcome) -> Output {
        match outcome {
            Outcome::Previous { value, done: true } => Output::Value(value),
            Outcome::Done => Output::Done(true),
            Outcome::NotDone => Output::Done(false),
            Outcome::Length(length) => Output::Number(length as i64),
            Outcome::Count(count) => Output::Number(count as i64),
            Outcome::Integer(number) => Output::Number(number),
            Outcome::Transaction { held, outcomes } => match outcomes.last() {
                Some(Outcome::Integer(time_ms)) => Output::Changed(held, Some(*time_ms as u64)),
                _ => Output::Changed(held, None),
            },
            Outcome::Popped { elements, .. } if documents::are_results(&elements) => documents::results(&elements),
            Outcome::Popped { key, elements, scores } => collections::popped(key, &elements, &scores),
            Outcome::Integers(ref counts) => match counts[..] {
                [Some(added), Some(changed)] => Output::Scored { added, changed },
                _ => Output::Other(outcome),
            },
            Outcome::Stream(outcome) => collections::streams::output(outcome),
            Outcome::WrongType => Output::WrongType,
            Outcome::NoSource => Output::NoDocument,
            Outcome::Overflow => Output::OutOfRange,
            Outcome::Failed { .. } => Output::Undone,
            Outcome::Invalid => Output::Refused,
            other => Output::Other(other),
        }
    }

    fn look(store: &Store, object: u64, read: &Input) -> Output {
        let view = store.view();
        let of_key = |nth| {
            let pair = view.get(&key(object, nth))?.to_stored();
            let value = String::from_utf8(pair.value.to_vec()).expect("text");
            Some(SeenPair { value, deadline_ms: pair.deadline_ms, version: pair.version })
        };
        match read {
            Input::Look => {
                let pairs = (0..keys_of(object)).map(of_key).collect();
                let (first, end) = (key(object, 0), key(object, keys_of(object)));
                Output::Seen(Seen { time_ms: view.clock_ms(), pairs, sum: view.range_digest(&first, Some(&end)).sum })
            }
            Input::Collection(read) => collections::look(store, object, read),
            Input::Document(read) => documents::look(store, object, read),
            _ => Output::Value(view.get(&key(object, 0)).map(|pair| pair.value_bytes())),
        }
    }

    fn last_read(object: u64) -> Input {
        match object {
            FIRST_DOCUMENT.. => Input::Document(documents::model::Command::Read(Vec::new())),
            FIRST_COLLECTION.. => Input::Collection(Command { key: 0, of: Type::String, action: Action::ReadAll }),
            _ if object < REGISTERS + COUNTERS => Input::Get,
            _ => Input::Look,
        }
    }
}
