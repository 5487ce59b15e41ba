//! The formulas of the memory limit, and compaction.

use super::*;
use crate::Space;
use crate::keyspace::formula::{MEMORY_FORMULA_SETTING, MemoryFormula};

const SECOND_FORMULA: Op<'_> = Op::SetSetting { name: MEMORY_FORMULA_SETTING, value: Some(b"2"), is_rule: false };

fn surcharge_bytes(store: &Store) -> u64 {
    store.memory_bytes_by(MemoryFormula::V2) - store.memory_bytes_by(MemoryFormula::V1)
}

/// Golden numbers: replicas of different releases must agree on them.
#[test]
fn the_second_formula_adds_indexes_and_large_collections() {
    for (kind, each_bytes) in [(Kind::Hash, 12), (Kind::List, 0), (Kind::Set, 12), (Kind::SortedSet, 24)] {
        let mut replica = Replica::with(kind, 100);
        assert_eq!(surcharge_bytes(&replica.store), 0, "{kind:?}");
        replica.run(&add(kind, b"k", slices(&numbers(600)[100..])));
        assert_eq!(surcharge_bytes(&replica.store), 600 * each_bytes, "{kind:?}");
        // It is flat now.
        shrink(&mut replica, kind, 599);
        replica.run(&expire_at(b"k", 5));
        replica.run(&Op::SwapSpaces { a: Space::ZERO, b: Space::new(3) });
        assert_eq!(surcharge_bytes(&replica.store), each_bytes + 1 + 16, "{kind:?}");
        assert_eq!(surcharge_bytes(&from_checkpoint(&replica.store)), each_bytes + 1 + 16, "{kind:?}");
        replica.store.advance_clock(5);
        assert_eq!(replica.store.memory_bytes_by(MemoryFormula::V2), 0);
    }
    let mut replica = Replica::with(Kind::Hash, 3);
    let (fields, condition) = (vec![&b"0"[..]], ExpiryCondition::Always);
    replica.run(&HashOp::Expire { fields, deadline: Expiry::At(5), condition }.on(b"k"));
    assert_eq!(surcharge_bytes(&replica.store), 2 * 12 + 24 + 1 + 16);
}

#[test]
fn a_formula_is_in_force_from_its_setting_and_level_on() {
    let mut replica = Replica::with(Kind::Set, 200);
    let before = replica.store.memory_bytes();
    replica.store.set_level(4);
    assert_eq!(replica.run(&SECOND_FORMULA), Outcome::Done);
    assert_eq!(replica.store.memory_bytes(), before);
    replica.store.set_level(5);
    assert_eq!(replica.store.memory_bytes(), before + 200 * 12);
    assert_eq!(from_checkpoint(&replica.store).memory_bytes(), before + 200 * 12);

    replica.run(&Op::SetMemoryLimit { bytes: Some(before + 200 * 12) });
    assert_eq!(replica.run(&add(Kind::Set, b"k", vec![b"one more"])), Outcome::OutOfMemory);
}

#[test]
fn compaction_moves_everything_and_changes_nothing() {
    let (mut replica, names) = (Replica::new(), numbers(700));
    for (number, key) in names[..60].iter().enumerate() {
        let (kind, space) = (KINDS[number % 4], Space::new(number as u32 % 3));
        replica.run(&add(kind, key, slices(&names[..=number * 11])).in_space(space));
        replica.run(&expire_at(key, 9).in_space(space));
        replica.run(&Op::Append { key: &[b's', number as u8], value: &vec![7; number * 50] });
    }
    let addresses = |store: &Store| -> Vec<*const u8> {
        let list = crate::types::list::ListRef::of(store.get(b"57")).unwrap().range(0..u64::MAX);
        store.prefix(b"s").map(|(key, _)| key).chain(list).map(<[u8]>::as_ptr).collect()
    };
    let pass = |store: &mut Store, bytes| std::iter::successors(Some(0), |at| store.compact(*at, bytes)).count();
    let digest = replica.store.digest();
    for step_bytes in [100, 5000, u32::MAX] {
        let (before, view) = (addresses(&replica.store), replica.store.view());
        pass(&mut replica.store, step_bytes);
        assert_eq!(addresses(&replica.store), before, "what a view shares is not copied");
        drop(view);
        pass(&mut replica.store, step_bytes);
        let stayed_count = addresses(&replica.store).iter().zip(&before).filter(|(now, before)| now == before).count();
        assert_eq!((stayed_count, replica.store.digest()), (0, digest), "steps of {step_bytes}");
        check_copies(&replica.store);
    }
}
