use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::base::kind::Kind;
use crate::keyspace::store::EXPIRED_REMOVED_MAX;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;

fn expire<'a>(fields: Vec<&'a [u8]>, deadline: Expiry, condition: ExpiryCondition) -> Op<'a> {
    HashOp::Expire { fields, deadline, condition }.on(b"k")
}

fn len_and_version(view: &ReadView) -> Option<(u64, crate::Version)> {
    view.get(b"k").map(|stored| (HashRef::of(Some(stored)).unwrap().len(), stored.version))
}

#[test]
fn expired_fields_are_absent_at_once_and_removed_within_the_budget() {
    let (count, names) = (EXPIRED_REMOVED_MAX + 10, numbers(EXPIRED_REMOVED_MAX + 10));
    let mut replica = Replica::with(Kind::Hash, count + 1);
    replica.run(&expire(slices(&names), Expiry::At(5), ExpiryCondition::Always));
    let (before, seen) = (len_and_version(&replica.store).unwrap(), len_and_version(&replica.store.at(5)).unwrap());
    assert!(seen.0 == 1 && seen.1 > before.1, "a transaction that watches the key must see a change");
    for removed in [EXPIRED_REMOVED_MAX, 10, 0] {
        assert_eq!(replica.store.advance_clock(5), removed);
        assert_eq!(len_and_version(&replica.store), Some(seen), "removal changes nothing that a read sees");
        let copies = [from_checkpoint(&replica.store), from_backup(replica.store.view())];
        assert_eq!(copies.each_ref().map(|copy| len_and_version(copy)), [Some(seen); 2]);
        assert_eq!((copies[0].digest(), copies[1].next_expiry_ms()), (replica.store.digest(), None));
    }
    assert_eq!(replica.store.next_expiry_ms(), None);
}

#[test]
fn a_hash_ends_with_its_last_field_in_one_step() {
    let (mut replica, names) = (Replica::with(Kind::Hash, 5000), numbers(5000));
    replica.run(&expire(slices(&names), Expiry::In(5), ExpiryCondition::Always));
    replica.store.record_events(1 << 20, Default::default());
    assert!(hashed_bytes(|| assert_eq!(replica.store.advance_clock(5), 1)) < 1000);
    let events = replica.store.events_mut().unwrap();
    assert!(matches!(events.iter().collect::<Vec<_>>()[..], [Event::Changed { new, .. }] if new.is_absent()));
    assert_eq!(replica.store.memory_bytes(), 0);
}

#[test]
fn a_rollback_restores_expired_fields_and_the_deadlines_of_others() {
    let (count, names) = (EXPIRED_REMOVED_MAX * 10, numbers(EXPIRED_REMOVED_MAX * 10));
    let mut replica = Replica::with(Kind::Hash, count + 2);
    replica.run(&expire(slices(&names), Expiry::At(5), ExpiryCondition::Always));
    replica.clock_ms = 5;
    let (last, other) = (count.to_string(), crate::Space::new(3));
    let change = || expire(vec![last.as_bytes()], Expiry::At(9), ExpiryCondition::Always);
    let moved = Op::CopyToSpace { from: b"k", space: other, to: b"k", if_absent: false, remove_source: true };
    replica.run_and_undo(vec![change(), add(Kind::Hash, b"k", vec![names[count - 1].as_slice()])]);
    replica.run_and_undo(vec![moved.clone(), change().in_space(other), add(Kind::Set, b"k", vec![b"a"])]);
    replica.run_and_undo(vec![moved, Op::Clear.in_space(other), add(Kind::List, b"k", vec![b"a"])]);
}

#[test]
fn a_pinned_op_sets_the_same_deadlines_later() {
    let mut replica = Replica::with(Kind::Hash, 2);
    replica.run(&expire(vec![b"0"], Expiry::At(100), ExpiryCondition::Always));
    let mut op = expire(vec![b"0", b"1", b"2"], Expiry::In(150), ExpiryCondition::IfEarlier);
    let outcome = replica.run(&op);
    assert_eq!(outcome, Outcome::Integers(vec![Some(0), Some(1), Some(-2)]));
    assert!(op.pin(&outcome, 0) && op.change_ttls(&mut |ms| ms + 1));
    assert_eq!(op, expire(vec![b"1"], Expiry::In(151), ExpiryCondition::Always));
}

proptest! {
    /// `view` is ahead of the store, so it has expired fields that are still stored.
    #[test]
    fn fields_expire_as_in_a_map(steps in proptest::collection::vec((0..6u8, 0..4u8, 0..6u64), 0..60)) {
        let (mut replica, mut model) = (Replica::new(), BTreeMap::<u8, (i64, Option<u64>)>::new());
        for (kind, name, ms) in steps {
            let (field, now_ms) = (&[name][..], replica.clock_ms);
            model.retain(|_, (_, deadline_ms)| deadline_ms.is_none_or(|deadline_ms| deadline_ms > now_ms));
            match kind {
                0 => {
                    let is_new = model.insert(name, (7, None)).is_none();
                    let op = HashOp::Set { fields: vec![(field, b"7")], if_absent: false };
                    prop_assert_eq!(replica.run(&op.on(b"k")), Outcome::Count(is_new.into()));
                }
                1 => {
                    model.entry(name).or_default().0 += 1;
                    prop_assert_eq!(replica.run(&HashOp::Increment { field, by: 1 }.on(b"k")), Outcome::Integer(model[&name].0));
                }
                2 => {
                    let removed = Outcome::Count(model.remove(&name).is_some().into());
                    prop_assert_eq!(replica.run(&HashOp::Remove { fields: vec![field] }.on(b"k")), removed);
                }
                3 | 4 => {
                    model.entry(name).and_modify(|(_, deadline_ms)| *deadline_ms = Some(now_ms + ms));
                    replica.run(&expire(vec![field], Expiry::In(ms), ExpiryCondition::Always));
                }
                _ => replica.clock_ms += ms,
            }
            let later_ms = replica.clock_ms + ms;
            let view = replica.store.at(later_ms);
            let hash = HashRef::of(view.get(b"k")).unwrap();
            let live = model.iter().filter(|(_, (_, deadline_ms))| deadline_ms.is_none_or(|deadline_ms| deadline_ms > later_ms));
            let expected: BTreeMap<_, _> = live.map(|(name, (number, ms))| (*name, (number.to_string().into_bytes(), *ms))).collect();
            let found = hash.iter().map(|(name, value)| (name[0], (value.to_vec(), hash.get_with_expiry(name).unwrap().1)));
            prop_assert_eq!(found.collect::<BTreeMap<_, _>>(), expected.clone());
            prop_assert_eq!((hash.scan(0, 9).0.len(), view.get(b"k").is_some()), (expected.len(), !expected.is_empty()));
            prop_assert!(hash.iter().eq((0..hash.len()).filter_map(|rank| hash.nth(rank))));
            replica.store.invariants();
        }
        check_copies(&replica.store);
    }
}
