//! Expiry times and the replicated clock.

use super::*;
use crate::base::version::Version;
use crate::keyspace::store::EXPIRED_REMOVED_MAX;
use crate::storage::value::StoredValue;

#[test]
fn the_clock_never_goes_back() {
    let mut store = Store::new([1; 32]);
    store.advance_clock(500);
    store.advance_clock(300);
    assert_eq!(store.clock_ms(), 500);
    store.apply(Index::new(1), 400, &Op::Clear.encode().unwrap());
    assert_eq!(store.clock_ms(), 500);
    store.apply(Index::new(2), 501, &Op::Clear.encode().unwrap());
    assert_eq!(store.clock_ms(), 501);
}

#[test]
fn a_pair_is_absent_from_its_deadline_on() {
    let stored =
        StoredValue { deadline_ms: Some(2000), ..StoredValue::new(Bytes::new(), Version::default(), Index::ZERO) };
    assert_eq!([1999, 2000, 2001].map(|clock_ms| stored.is_expired(clock_ms)), [false, true, true]);

    let mut replica = Replica::new();
    assert_eq!(replica.put_until(b"k", b"v", Expiry::At(2000)), Outcome::Done);
    assert_eq!(replica.store.next_expiry_ms(), Some(2000));
    replica.store.advance_clock(1999);
    assert_eq!(replica.value(b"k"), Some(&b"v"[..]));
    assert_eq!(replica.store.advance_clock(2000), 1);
    assert_eq!(replica.value(b"k"), None);
    assert!(replica.store.is_empty());
    assert_eq!(replica.store.next_expiry_ms(), None);
}

/// More keys expire at once than one entry removes. All are absent at once, and are removed in
/// order.
#[test]
fn expired_pairs_are_absent_before_they_are_removed() {
    let mut replica = Replica::new();
    let total = 2 * EXPIRED_REMOVED_MAX + 10;
    for number in (0..total as u64).rev() {
        // Two keys share each expiry time. The keys fall as the expiry times rise.
        let key = (u64::MAX - number).to_be_bytes();
        replica.put_until(&key, b"v", Expiry::At(2000 + number / 2));
    }
    replica.set(b"z", b"stays");
    let before = replica.store.view();
    replica.clock_ms = 9000;
    replica.run(Op::Get { key: b"z" });

    let left = total - EXPIRED_REMOVED_MAX;
    assert_eq!(replica.store.len() as usize, left + 1, "stored pairs");
    assert_eq!(replica.store.stored().count(), left + 1);
    assert_eq!(replica.store.range_digest(b"", None).count as usize, left + 1);
    assert_eq!(replica.keys(), [b"z"], "live pairs");
    assert_eq!(replica.store.iter().rev().count(), 1);
    assert_eq!(replica.store.next_expiry_ms(), Some(2000 + EXPIRED_REMOVED_MAX as u64 / 2));
    // Among keys with the same expiry time, the lesser key is removed first: the one with the
    // greater number.
    let first = (u64::MAX - EXPIRED_REMOVED_MAX as u64 - 1).to_be_bytes();
    assert!(replica.store.tree.get(&first).is_some());
    assert_eq!(replica.store.get(&first), None);
    assert_eq!(before.iter().count(), total + 1, "a view keeps its clock");

    assert_eq!(replica.store.advance_clock(0), EXPIRED_REMOVED_MAX);
    assert_eq!(replica.store.advance_clock(0), 10);
    assert_eq!(replica.store.advance_clock(0), 0);
    assert_eq!(replica.store.len(), 1);
    replica.store.invariants();
}

#[test]
fn removal_is_in_order_of_deadline_and_key() {
    let mut replica = Replica::new();
    for number in 0..EXPIRED_REMOVED_MAX as u8 - 1 {
        replica.put_until(&[b'x', number], b"", Expiry::At(1500));
    }
    for key in [&b"c"[..], b"a", b"b"] {
        replica.put_until(key, b"", Expiry::At(2000));
    }
    assert_eq!(replica.store.advance_clock(2000), EXPIRED_REMOVED_MAX);
    let stored: Vec<_> = replica.store.stored().map(|(key, _)| key).collect();
    assert_eq!(stored, [b"b", b"c"]);
}

/// Every op must treat an expired key as absent, even while it is still stored.
#[test]
#[ignore = "builds many or large states"]
fn an_expired_pair_is_absent_to_every_op() {
    let expired = || {
        let mut replica = Replica::new();
        // These expire first and use up what one entry removes, so `k` is still stored while the op
        // runs.
        for number in 0..EXPIRED_REMOVED_MAX as u64 {
            replica.put_until(&number.to_be_bytes(), b"", Expiry::At(1500));
        }
        replica.put_until(b"k", b"7", Expiry::At(2000));
        replica.clock_ms = 3000;
        replica
    };
    let set_expiry = |condition, want_value| Op::SetDeadline { key: b"k", deadline: None, condition, want_value };
    let (number, always) = (Decimal::parse(b"0.5").unwrap(), ExpiryCondition::Always);
    let free = PutManyCondition::IfNonePresent;
    for (op, outcome) in [
        (put(b"k", b"v", Condition::IfPresent), Outcome::NotDone),
        (put(b"k", b"v", Condition::IfAbsent), Outcome::Done),
        (put(b"k", b"v", Condition::IfValue(b"7")), Outcome::NotDone),
        (put(b"k", b"v", Condition::IfVersion(Version::default())), Outcome::Done),
        (put_many(&[(b"k", b"v")], free), Outcome::Done),
        (Op::Delete { keys: vec![b"k"] }, Outcome::Count(0)),
        (Op::Take { key: b"k" }, previous(None, false)),
        (Op::DeleteRange { from: b"k", to: None }, Outcome::Count(0)),
        (Op::Increment { key: b"k", by: 1 }, Outcome::Integer(1)),
        (Op::IncrementDecimal { key: b"k", by: number }, Outcome::Decimal(number)),
        (Op::Append { key: b"k", value: b"v" }, Outcome::Length(1)),
        (Op::SetRange { key: b"k", offset: 0, value: b"" }, Outcome::Length(0)),
        (Op::SetRange { key: b"k", offset: 1, value: b"v" }, Outcome::Length(2)),
        (set_expiry(always, false), Outcome::NotDone),
        (set_expiry(always, true), previous(None, false)),
        (Op::ExpireIn { key: b"k", after_ms: 9, condition: always, want_value: false }, Outcome::NotDone),
        (Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: true }, Outcome::NoSource),
        (Op::Get { key: b"k" }, Outcome::Value(None)),
        (Op::Scan { from: b"", to: None, limit: 9 }, Outcome::Pairs(vec![])),
    ] {
        let mut replica = expired();
        let is_write =
            matches!(outcome, Outcome::Done | Outcome::Integer(_) | Outcome::Decimal(_) | Outcome::Length(1..));
        assert_eq!(replica.run(op.clone()), outcome, "{op:?}");
        if is_write {
            assert_eq!(replica.written(b"k").2, replica.index, "{op:?} creates the key again");
            assert_eq!(replica.deadline(b"k"), None, "{op:?} does not keep the deadline");
        }
    }
    let mut replica = expired();
    replica.put_until(b"k", b"v", Expiry::Keep);
    assert_eq!(replica.deadline(b"k"), None);
    replica.run(Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: false });
    assert_eq!(replica.keys(), [b"k", b"l"]);
}

#[test]
fn a_write_with_a_past_deadline_removes_the_key() {
    let mut replica = Replica::new();
    for deadline_ms in [0, 999, 1000] {
        replica.set(b"k", b"v");
        assert_eq!(replica.put_until(b"k", b"w", Expiry::At(deadline_ms)), Outcome::Done);
        assert!(replica.store.is_empty());
        replica.set(b"k", b"v");
        let (deadline, condition) = (Some(deadline_ms), ExpiryCondition::Always);
        let op = Op::SetDeadline { key: b"k", deadline, condition, want_value: true };
        assert_eq!(replica.run(op), previous(Some(b"v"), true));
        assert!(replica.store.is_empty());
    }
    assert_eq!(replica.put_until(b"k", b"w", Expiry::At(1001)), Outcome::Done);
    assert_eq!(replica.store.len(), 1);
}

/// Which ops keep the expiry time of a key, and which remove it.
#[test]
fn ops_keep_or_remove_the_deadline() {
    let keep = Some(5000);
    for (op, deadline) in [
        (put(b"k", b"v", Condition::Always), None),
        (put_many(&[(b"k", b"v")], PutManyCondition::Always), None),
        (Op::Increment { key: b"k", by: 1 }, keep),
        (Op::IncrementDecimal { key: b"k", by: Decimal::default() }, keep),
        (Op::Append { key: b"k", value: b"1" }, keep),
        (Op::SetRange { key: b"k", offset: 0, value: b"1" }, keep),
        (Op::SetRange { key: b"k", offset: 0, value: b"" }, keep),
        (Op::Copy { from: b"forever", to: b"k", if_absent: false, remove_source: true }, None),
    ] {
        let mut replica = Replica::new();
        replica.set(b"forever", b"1");
        replica.put_until(b"k", b"7", Expiry::At(5000));
        replica.run(op.clone());
        assert_eq!(replica.deadline(b"k"), deadline, "{op:?}");
        assert_eq!(replica.store.next_expiry_ms(), deadline, "{op:?}");
    }
    let mut replica = Replica::new();
    replica.put_until(b"k", b"v", Expiry::At(5000));
    replica.put_until(b"k", b"v", Expiry::Keep);
    assert_eq!(replica.deadline(b"k"), keep);
    replica.put_until(b"k", b"v", Expiry::At(6000));
    assert_eq!(replica.deadline(b"k"), Some(6000));
}

#[test]
fn a_deadline_can_be_set_changed_and_removed() {
    let mut replica = Replica::new();
    let set = |deadline, condition, want_value| Op::SetDeadline { key: b"k", deadline, condition, want_value };
    assert_eq!(replica.run(set(Some(5000), ExpiryCondition::Always, false)), Outcome::NotDone);
    replica.set(b"k", b"v");
    assert_eq!(replica.run(set(Some(5000), ExpiryCondition::IfAny, false)), Outcome::NotDone);
    assert_eq!(replica.run(set(None, ExpiryCondition::IfAny, false)), Outcome::NotDone);
    assert_eq!(replica.run(set(Some(5000), ExpiryCondition::IfNone, false)), Outcome::Done);
    assert_eq!(replica.written(b"k"), (5, 0, 2), "a new version of the same pair");
    assert_eq!(replica.run(set(Some(4000), ExpiryCondition::IfLater, true)), previous(Some(b"v"), false));
    assert_eq!(replica.run(set(Some(4000), ExpiryCondition::IfEarlier, true)), previous(Some(b"v"), true));
    assert_eq!(replica.deadline(b"k"), Some(4000));
    assert_eq!(replica.run(set(None, ExpiryCondition::IfAny, false)), Outcome::Done);
    assert_eq!(replica.deadline(b"k"), None);
}

/// Both forms of a relative expiry time count from the time of the entry.
#[test]
fn a_deadline_can_be_relative_to_the_entry() {
    let mut replica = Replica::new();
    let expire_in = |after_ms, condition| Op::ExpireIn { key: b"k", after_ms, condition, want_value: true };
    assert_eq!(replica.run(expire_in(5, ExpiryCondition::Always)), previous(None, false));
    replica.put_until(b"k", b"v", Expiry::In(500));
    assert_eq!(replica.deadline(b"k"), Some(1500));
    replica.clock_ms = 1100;
    assert_eq!(replica.run(expire_in(400, ExpiryCondition::IfLater)), previous(Some(b"v"), false));
    assert_eq!(replica.run(expire_in(401, ExpiryCondition::IfLater)), previous(Some(b"v"), true));
    assert_eq!(replica.deadline(b"k"), Some(1501));
    replica.run(expire_in(i64::MAX, ExpiryCondition::Always));
    assert_eq!(replica.deadline(b"k"), Some(1100 + i64::MAX as u64));
    replica.put_until(b"k", b"v", Expiry::In(u64::MAX));
    assert_eq!(replica.deadline(b"k"), Some(u64::MAX));
    // A stamp that goes back does not move the clock, and so not the expiry time.
    replica.clock_ms = 50;
    replica.put_until(b"k", b"v", Expiry::In(1));
    assert_eq!(replica.deadline(b"k"), Some(1101));

    for after_ms in [0, -1, i64::MIN] {
        replica.set(b"k", b"v");
        assert_eq!(replica.run(expire_in(after_ms, ExpiryCondition::IfLater)), previous(Some(b"v"), false));
        assert_eq!(replica.run(expire_in(after_ms, ExpiryCondition::Always)), previous(Some(b"v"), true));
        assert!(replica.store.is_empty());
    }
    replica.set(b"k", b"v");
    replica.put_until(b"k", b"v", Expiry::In(0));
    assert!(replica.store.is_empty());
}

/// The sum of clock and time to live does not wrap around, and the last expiry time comes too.
#[test]
fn deadlines_end_with_the_clock() {
    let mut replica = Replica::new();
    replica.clock_ms = u64::MAX - 1;
    let deadlines = [Expiry::At(u64::MAX), Expiry::In(1), Expiry::In(u64::MAX)];
    for (key, deadline) in [b"a", b"b", b"c"].into_iter().zip(deadlines) {
        replica.put_until(key, b"v", deadline);
        assert_eq!(replica.deadline(key), Some(u64::MAX));
    }
    assert_eq!(replica.run(Op::Clock), Outcome::Integer(i64::MAX));
    replica.clock_ms = u64::MAX;
    assert_eq!(replica.run(Op::Get { key: b"a" }), Outcome::Value(None));
    assert_eq!((replica.store.memory_bytes(), replica.store.next_expiry_ms()), (0, None));
    replica.put_until(b"a", b"v", Expiry::In(u64::MAX));
    assert!(replica.store.is_empty(), "no deadline is later than this clock");
    replica.set(b"a", b"v");
    assert_eq!(replica.keys(), [b"a"]);
}

/// Two replicas that have seen different clock entries store different keys until they have seen
/// the same entries. Their clients still get the same outcomes.
#[test]
#[ignore = "builds many or large states"]
fn outcomes_do_not_depend_on_when_expired_pairs_are_removed() {
    let (mut a, mut b) = (Replica::new(), Replica::new());
    for number in 0..300u64 {
        let deadline = Expiry::At(2000 + number % 7);
        a.put_until(&number.to_be_bytes(), b"v", deadline);
        b.put_until(&number.to_be_bytes(), b"v", deadline);
    }
    (a.clock_ms, b.clock_ms) = (2003, 2003);
    while b.store.advance_clock(2003) > 0 {}
    assert_ne!(a.store.len(), b.store.len());
    for number in 0..300u64 {
        let key = number.to_be_bytes();
        let op = if number % 2 == 0 { Op::Take { key: &key } } else { Op::Increment { key: &key, by: 1 } };
        assert_eq!(a.run(op.clone()), b.run(op));
    }
}

#[test]
fn nothing_expires_while_the_clock_is_held() {
    let (mut replica, hold) = (Replica::new(), |op: Op<'static>| op.in_space(crate::Space::SYSTEM));
    replica.put_until(b"renewed", b"", Expiry::At(1500));
    replica.put_until(b"left", b"", Expiry::At(1500));
    replica.run(hold(put(crate::unstable::CLOCK_HOLD_KEY, b"", Condition::Always)));
    replica.clock_ms = 5000;
    replica.restart();
    let condition = ExpiryCondition::Always;
    replica.run(Op::ExpireIn { key: b"renewed", after_ms: 100, condition, want_value: false });
    assert_eq!((replica.deadline(b"renewed"), replica.store.next_expiry_ms()), (Some(5100), None));
    assert!(replica.store.at(9000).get(b"left").is_some());

    replica.run(hold(Op::Delete { keys: vec![crate::unstable::CLOCK_HOLD_KEY] }));
    assert_eq!(replica.store.next_expiry_ms(), Some(1500));
    replica.run(Op::Clock);
    assert_eq!(replica.keys(), [b"renewed"]);
}
