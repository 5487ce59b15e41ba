mod budget;
mod costs;
mod eviction;
mod expiry;
mod large;
mod levels;
mod memory;
mod reservations;
mod sequences;
mod settings;
mod space_limits;
mod transactions;

use bytes::Bytes;

use super::*;
use crate::base::decimal::Decimal;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::limits::{DELETE_RANGE_MAX, OUTCOME_BYTES_MAX, SCAN_KEYS_MAX, VALUE_BYTES_MAX};
use crate::keyspace::applying::Draft;
use crate::keyspace::applying::report::Report;
use crate::types::string::put::{Condition, PutManyCondition};

const MAX: &[u8] = b"9223372036854775807";

/// A store with the index of its last command and a clock.
struct Replica {
    store: Store,
    index: u64,
    clock_ms: u64,
}

impl Replica {
    fn new() -> Self {
        let mut store = Store::new([1; 32]);
        store.set_level(Store::LEVEL_MAX);
        store.advance_clock(1000);
        Replica { store, index: 0, clock_ms: 1000 }
    }

    fn run(&mut self, op: Op<'_>) -> Outcome {
        self.run_bytes(&op.encode().unwrap())
    }

    fn run_bytes(&mut self, command: &[u8]) -> Outcome {
        self.index += 1;
        let outcome = self.store.apply(Index::new(self.index), self.clock_ms, command);
        if self.store.len() < 1000 {
            self.store.invariants();
        }
        outcome
    }

    /// Goes on from a checkpoint.
    fn restart(&mut self) {
        let (mut file, level) = (Vec::new(), self.store.level());
        crate::checkpoint::write(&self.store.view(), &Default::default(), &mut file).unwrap();
        self.store = crate::checkpoint::read(&mut &file[..]).unwrap().0;
        self.store.set_level(level);
    }

    fn put(&mut self, key: &[u8], value: &[u8], condition: Condition<'_>) -> Outcome {
        self.run(put(key, value, condition))
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        assert_eq!(self.put(key, value, Condition::Always), Outcome::Done);
    }

    fn put_get(&mut self, key: &[u8], value: &[u8], condition: Condition<'_>) -> Outcome {
        self.run(Op::Put { key, value, condition, deadline: Expiry::None, want_previous: true })
    }

    fn put_until(&mut self, key: &[u8], value: &[u8], deadline: Expiry) -> Outcome {
        self.run(Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false })
    }

    fn value(&self, key: &[u8]) -> Option<&[u8]> {
        self.store.get(key).map(|stored| stored.value)
    }

    fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.store.get(key).unwrap().deadline_ms
    }

    fn keys(&self) -> Vec<&[u8]> {
        self.store.iter().map(|(key, _)| key).collect()
    }

    /// Version and creation index.
    fn written(&self, key: &[u8]) -> (u64, u32, u64) {
        let stored = self.store.get(key).unwrap();
        (stored.version.index.get(), stored.version.op, stored.created.get())
    }
}

fn put<'a>(key: &'a [u8], value: &'a [u8], condition: Condition<'a>) -> Op<'a> {
    Op::Put { key, value, condition, deadline: Expiry::None, want_previous: false }
}

fn put_many<'a>(pairs: &[(&'a [u8], &'a [u8])], condition: PutManyCondition) -> Op<'a> {
    Op::PutMany { pairs: pairs.to_vec(), condition }
}

fn previous(value: Option<&'static [u8]>, done: bool) -> Outcome {
    Outcome::Previous { value: value.map(Bytes::from_static), done }
}

#[test]
fn a_put_obeys_its_condition() {
    let mut replica = Replica::new();
    assert_eq!(replica.put(b"k", b"1", Condition::IfPresent), Outcome::NotDone);
    assert_eq!(replica.value(b"k"), None);
    assert_eq!(replica.put(b"k", b"2", Condition::IfAbsent), Outcome::Done);
    assert_eq!(replica.put(b"k", b"3", Condition::IfAbsent), Outcome::NotDone);
    assert_eq!(replica.value(b"k"), Some(&b"2"[..]));
    assert_eq!(replica.put(b"k", b"4", Condition::IfValue(b"1")), Outcome::NotDone);
    assert_eq!(replica.put(b"k", b"4", Condition::IfValue(b"2")), Outcome::Done);
    let version = replica.store.get(b"k").unwrap().version;
    assert_eq!(replica.put(b"k", b"5", Condition::IfVersion(version)), Outcome::Done);
    assert_eq!(replica.put(b"k", b"6", Condition::IfVersion(version)), Outcome::NotDone);
    assert_eq!(replica.value(b"k"), Some(&b"5"[..]));
    assert_eq!(replica.written(b"k"), (6, 0, 2));
}

#[test]
fn a_put_answers_with_the_value_before() {
    let mut replica = Replica::new();
    assert_eq!(replica.put_get(b"k", b"1", Condition::IfPresent), previous(None, false));
    assert_eq!(replica.put_get(b"k", b"2", Condition::IfAbsent), previous(None, true));
    assert_eq!(replica.put_get(b"k", b"3", Condition::IfAbsent), previous(Some(b"2"), false));
    assert_eq!(replica.put_get(b"k", b"4", Condition::Always), previous(Some(b"2"), true));
}

#[test]
fn a_key_made_again_has_a_new_creation_index() {
    let mut replica = Replica::new();
    replica.set(b"k", b"1");
    replica.run(Op::Delete { keys: vec![b"k"] });
    replica.set(b"k", b"1");
    assert_eq!(replica.written(b"k"), (3, 0, 3));
}

#[test]
fn a_delete_counts_the_keys_that_were_present() {
    let mut replica = Replica::new();
    replica.set(b"a", b"");
    replica.set(b"b", b"");
    assert_eq!(replica.run(Op::Delete { keys: vec![b"a", b"absent", b"a", b"b"] }), Outcome::Count(2));
    assert_eq!(replica.run(Op::Delete { keys: vec![] }), Outcome::Count(0));
    assert!(replica.store.is_empty());
}

#[test]
fn a_take_returns_the_removed_value() {
    let mut replica = Replica::new();
    replica.set(b"k", b"v");
    assert_eq!(replica.run(Op::Take { key: b"k" }), previous(Some(b"v"), true));
    assert_eq!(replica.run(Op::Take { key: b"k" }), previous(None, false));
    assert!(replica.store.is_empty());
}

#[test]
fn a_range_delete_removes_the_whole_range() {
    let mut replica = Replica::new();
    for number in 0..100u8 {
        replica.set(&[number], b"v");
    }
    assert_eq!(replica.run(Op::DeleteRange { from: &[10], to: Some(&[90]) }), Outcome::Count(80));
    assert_eq!(replica.run(Op::DeleteRange { from: &[10], to: Some(&[90]) }), Outcome::Count(0));
    assert_eq!(replica.run(Op::DeleteRange { from: &[95], to: Some(&[90]) }), Outcome::Count(0));
    assert_eq!(replica.run(Op::DeleteRange { from: &[95], to: None }), Outcome::Count(5));
    assert_eq!(replica.run(Op::DeleteRange { from: b"", to: None }), Outcome::Count(15));
    assert!(replica.store.is_empty());
}

/// A range above the limit is left as it is. The caller can find a smaller range by rank.
#[test]
fn a_range_above_the_limit_is_not_removed_in_part() {
    let mut store = Store::new([1; 32]);
    let mut entry = Applying::new(&mut store, Index::new(1));
    for number in 0..100u8 {
        entry.write(&[number], Draft::new(&b""[..], None), Report::of_edits(&[], Vec::new()));
    }
    entry.ranged_keys = DELETE_RANGE_MAX - 60;
    assert_eq!(entry.delete_range(b"", None), Outcome::TooLarge);
    assert_eq!(entry.store.len(), 100);
    let to = entry.store.nth(60).unwrap().0.to_vec();
    assert_eq!(entry.delete_range(b"", Some(&to)), Outcome::Count(60));
    assert_eq!(entry.delete_range(b"", Some(&[61])), Outcome::TooLarge);
    assert_eq!(entry.store.len(), 40);
}

#[test]
fn an_increment_stays_within_64_bits() {
    let mut replica = Replica::new();
    assert_eq!(replica.run(Op::Increment { key: b"n", by: -5 }), Outcome::Integer(-5));
    assert_eq!(replica.run(Op::Increment { key: b"n", by: 7 }), Outcome::Integer(2));
    assert_eq!(replica.value(b"n"), Some(&b"2"[..]));
    assert_eq!(replica.written(b"n"), (2, 0, 1));

    replica.set(b"n", MAX);
    assert_eq!(replica.run(Op::Increment { key: b"n", by: 1 }), Outcome::Overflow);
    assert_eq!(replica.value(b"n"), Some(MAX));
    assert_eq!(replica.run(Op::Increment { key: b"n", by: i64::MIN }), Outcome::Integer(-1));
    assert_eq!(replica.run(Op::Increment { key: b"n", by: i64::MIN }), Outcome::Overflow);
    replica.set(b"n", b"1 ");
    assert_eq!(replica.run(Op::Increment { key: b"n", by: 1 }), Outcome::NotAnInteger);
    assert_eq!(replica.value(b"n"), Some(&b"1 "[..]));
}

#[test]
fn a_decimal_increment_is_exact() {
    let mut replica = Replica::new();
    let by = |text: &str| Op::IncrementDecimal { key: b"n", by: Decimal::parse(text.as_bytes()).unwrap() };
    let is = |text: &str| Outcome::Decimal(Decimal::parse(text.as_bytes()).unwrap());
    assert_eq!(replica.run(by("0.1")), is("0.1"));
    assert_eq!(replica.run(by("0.2")), is("0.3"));
    assert_eq!(replica.value(b"n"), Some(&b"0.3"[..]));
    replica.set(b"n", b"5.0e3");
    assert_eq!(replica.run(by("200")), is("5200"));
    assert_eq!(replica.value(b"n"), Some(&b"5200"[..]));
    assert_eq!(replica.run(by("-5200")), is("0"));
    replica.set(b"n", b"1e-31");
    assert_eq!(replica.run(by("1")), is("1"));
    replica.set(b"n", b"1e38");
    assert_eq!(replica.run(by("1e38")), Outcome::Overflow);
    replica.store.set_level(4);
    replica.set(b"n", b"1e-31");
    assert_eq!(replica.run(by("1")), Outcome::Overflow, "as release 0.1.2 applies it");
    replica.set(b"n", b"nan");
    assert_eq!(replica.run(by("1")), Outcome::NotANumber);
    assert_eq!(replica.value(b"n"), Some(&b"nan"[..]));
}

#[test]
#[ignore = "handles many megabytes"]
fn an_append_returns_the_length_and_obeys_the_limit() {
    let mut replica = Replica::new();
    assert_eq!(replica.run(Op::Append { key: b"k", value: b"ab" }), Outcome::Length(2));
    assert_eq!(replica.run(Op::Append { key: b"k", value: b"cd" }), Outcome::Length(4));
    assert_eq!(replica.value(b"k"), Some(&b"abcd"[..]));
    assert_eq!(replica.written(b"k"), (2, 0, 1));
    assert_eq!(replica.run(Op::Append { key: b"empty", value: b"" }), Outcome::Length(0));
    assert_eq!(replica.value(b"empty"), Some(&b""[..]));

    replica.set(b"k", &vec![0; VALUE_BYTES_MAX - 1]);
    assert_eq!(replica.run(Op::Append { key: b"k", value: b"xy" }), Outcome::TooLarge);
    assert_eq!(replica.run(Op::Append { key: b"k", value: b"x" }), Outcome::Length(VALUE_BYTES_MAX as u64));
}

#[test]
fn a_set_range_overwrites_a_part_of_the_value() {
    let mut replica = Replica::new();
    let set_range = |offset, value| Op::SetRange { key: b"k", offset, value };
    assert_eq!(replica.run(set_range(9, b"")), Outcome::Length(0));
    assert_eq!(replica.value(b"k"), None, "an empty part does not create the key");
    assert_eq!(replica.run(set_range(2, b"ab")), Outcome::Length(4));
    assert_eq!(replica.value(b"k"), Some(&b"\0\0ab"[..]));
    assert_eq!(replica.run(set_range(1, b"xy")), Outcome::Length(4));
    assert_eq!(replica.run(set_range(4, b"z")), Outcome::Length(5));
    assert_eq!(replica.value(b"k"), Some(&b"\0xybz"[..]));
    assert_eq!(replica.written(b"k"), (4, 0, 2));

    assert_eq!(replica.run(set_range(u64::MAX, b"")), Outcome::Length(5), "an empty part fits at any offset");
    assert_eq!(replica.written(b"k"), (4, 0, 2));
    assert_eq!(replica.run(set_range(u64::MAX, b"z")), Outcome::TooLarge);
    assert_eq!(replica.run(set_range(VALUE_BYTES_MAX as u64, b"z")), Outcome::TooLarge);
    assert_eq!(replica.run(set_range(VALUE_BYTES_MAX as u64 - 1, b"z")), Outcome::Length(VALUE_BYTES_MAX as u64));
}

#[test]
fn a_put_of_many_keeps_the_last_value_of_a_key_and_numbers_all_writes() {
    let mut replica = Replica::new();
    let pairs: [(&[u8], &[u8]); 3] = [(b"a", b"1"), (b"b", b"2"), (b"a", b"3")];
    assert_eq!(replica.run(put_many(&pairs, PutManyCondition::Always)), Outcome::Done);
    assert_eq!(replica.value(b"a"), Some(&b"3"[..]));
    assert_eq!(replica.written(b"a"), (1, 2, 1));
    assert_eq!(replica.written(b"b"), (1, 1, 1));
}

#[test]
fn a_put_of_many_can_require_that_no_key_is_present() {
    let mut replica = Replica::new();
    replica.set(b"b", b"1");
    let pairs: [(&[u8], &[u8]); 2] = [(b"a", b"2"), (b"b", b"2")];
    assert_eq!(replica.run(put_many(&pairs, PutManyCondition::IfNonePresent)), Outcome::NotDone);
    assert_eq!(replica.keys(), [b"b"]);
    replica.run(Op::Delete { keys: vec![b"b"] });
    assert_eq!(replica.run(put_many(&pairs, PutManyCondition::IfNonePresent)), Outcome::Done);
    assert_eq!(replica.keys(), [b"a", b"b"]);
}

/// All combinations of the columns of the table in `copy.rs`.
#[test]
fn every_copy() {
    for case in 0..32 {
        let [has_source, is_same, has_target, if_absent, remove_source] = [1, 2, 4, 8, 16].map(|bit| case & bit != 0);
        let mut replica = Replica::new();
        if has_source {
            replica.put_until(b"a", b"source", Expiry::At(5000));
        }
        if has_target {
            replica.set(b"b", b"target");
        }
        let to: &[u8] = if is_same { b"a" } else { b"b" };
        let before = replica.store.digest();
        let outcome = replica.run(Op::Copy { from: b"a", to, if_absent, remove_source });
        let is_target_present = if is_same { has_source } else { has_target };
        let expected = match (has_source, if_absent && is_target_present) {
            (false, _) => Outcome::NoSource,
            (true, true) => Outcome::NotDone,
            (true, false) => Outcome::Done,
        };
        assert_eq!(outcome, expected, "case {case}");
        if outcome != Outcome::Done || is_same {
            assert_eq!(replica.store.digest(), before, "case {case}");
            continue;
        }
        assert_eq!(replica.value(b"b"), Some(&b"source"[..]), "case {case}");
        assert_eq!(replica.deadline(b"b"), Some(5000), "case {case}");
        assert_eq!(replica.value(b"a").is_some(), !remove_source, "case {case}");
        let created = if has_target { 2 } else { replica.index };
        assert_eq!(replica.written(b"b"), (replica.index, u32::from(remove_source), created), "case {case}");
    }
}

#[test]
#[ignore = "handles many megabytes"]
fn reads_return_pairs() {
    let mut replica = Replica::new();
    replica.put_until(b"a", b"1", Expiry::At(5000));
    replica.set(b"b", b"2");
    replica.set(b"c", b"3");
    let stored = |replica: &Replica, key: &[u8]| replica.store.get(key).map(|stored| stored.to_stored());
    assert_eq!(replica.run(Op::Get { key: b"a" }), Outcome::Value(stored(&replica, b"a")));
    assert_eq!(replica.run(Op::Get { key: b"x" }), Outcome::Value(None));
    let part = |replica: &mut Replica, key, first, last| match replica.run(Op::GetRange { key, first, last }) {
        Outcome::Value(stored) => stored.map(|stored| stored.value),
        other => panic!("{other:?}"),
    };
    replica.set(b"d", b"hello");
    // The replies of Redis 7.
    let parts = [(0, -1, "hello"), (1, 2, "el"), (-3, -2, "ll"), (-9, 0, "h"), (4, i64::MAX, "o"), (0, -99, "h")];
    let more = [(5, 9, ""), (3, 2, ""), (1, -99, ""), (-98, -99, ""), (-99, -98, "h"), (i64::MIN, i64::MIN, "h")];
    for (first, last, expected) in parts.into_iter().chain(more) {
        assert_eq!(part(&mut replica, b"d", first, last), Some(expected.into()), "{first} to {last}");
    }
    assert_eq!(part(&mut replica, b"x", 0, -1), None);
    replica.run(Op::Take { key: b"d" });
    let scan = |replica: &mut Replica, from, to, limit| match replica.run(Op::Scan { from, to, limit }) {
        Outcome::Pairs(pairs) => pairs.into_iter().map(|(key, _)| key).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(scan(&mut replica, b"", None, 10), ["a", "b", "c"]);
    assert_eq!(scan(&mut replica, b"", Some(b"c"), 10), ["a", "b"]);
    assert_eq!(scan(&mut replica, b"b", None, 1), ["b"]);
    assert_eq!(scan(&mut replica, b"b", None, 0), [""; 0]);

    for key in [b"x", b"y", b"z"] {
        replica.set(key, &vec![0; VALUE_BYTES_MAX - 100]);
    }
    assert_eq!(scan(&mut replica, b"x", None, 2), ["x", "y"]);
    let all = replica.run(Op::Scan { from: b"x", to: None, limit: 2 });
    assert!(all.encoded_bytes() <= OUTCOME_BYTES_MAX);
    assert_eq!(replica.run(Op::Scan { from: b"x", to: None, limit: 3 }), Outcome::TooLarge);
}

/// Expired keys count too, because a scan reads them.
#[test]
fn the_scans_of_one_entry_share_a_limit_on_pairs() {
    let mut store = Store::new([1; 32]);
    let mut entry = Applying::new(&mut store, Index::new(1));
    for number in 0..100u8 {
        let deadline_ms = (number < 50).then_some(5);
        entry.write(&[number], Draft::new(&b""[..], deadline_ms), Report::of_edits(&[], Vec::new()));
    }
    entry.store.state.clock_ms = 5;
    let count = |outcome| match outcome {
        Outcome::Pairs(pairs) => Some(pairs.len()),
        _ => None,
    };
    assert_eq!(count(entry.scan(b"", None, 10)), Some(10));
    assert_eq!(entry.scanned_keys, 60);
    assert_eq!(count(entry.scan(b"", None, 0)), Some(0));
    assert_eq!(count(entry.scan(&[90], None, 100)), Some(10));
    assert_eq!(entry.scanned_keys, 70);
    entry.scanned_keys = SCAN_KEYS_MAX - 55;
    assert_eq!(count(entry.scan(b"", None, 5)), Some(5));
    assert_eq!(entry.scan(&[90], None, 1), Outcome::TooLarge);
    assert_eq!(count(entry.scan(&[90], None, 0)), Some(0));
}

#[test]
fn clear_leaves_the_empty_state() {
    let mut replica = Replica::new();
    replica.set(b"a", b"1");
    replica.put_until(b"b", b"1", Expiry::At(5000));
    assert_eq!(replica.run(Op::Clear), Outcome::Done);
    assert_eq!(replica.store.digest(), Replica::new().store.digest());
    assert_eq!((replica.store.bytes(), replica.store.next_expiry_ms()), (0, None));
}

#[test]
fn an_invalid_command_changes_only_the_clock() {
    let mut replica = Replica::new();
    replica.set(b"a", b"1");
    let before = replica.store.digest();
    for command in [&b""[..], b"\x02", b"\x01\x06", b"\x02\x63", b"SET a 2"] {
        assert_eq!(replica.run_bytes(command), Outcome::Invalid);
    }
    assert_eq!(replica.store.digest(), before);
    replica.clock_ms += 1;
    assert_eq!(replica.run_bytes(b""), Outcome::Invalid);
    assert_eq!(replica.store.clock_ms(), 1001);
    assert_ne!(replica.store.digest(), before);
}
