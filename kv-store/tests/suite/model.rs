//! Random histories on a store and on its model: compares the outcomes and the whole state after
//! each entry.

use bytes::Bytes;
use kv_store::checkpoint::CheckpointMeta;
use kv_store::unstable::StoreExt;
use kv_store::{Index, Op, Outcome, Store, checkpoint};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::commands::{Place, command, stamp_ms};
use crate::random::Random;
use crate::twin::{Twin, check, check_store};

const LEVEL: u16 = Store::LEVEL_MAX;

/// Runs a history with one entry for each seed, and calls `after` after each entry.
fn run(keys: u64, seeds: &[u64], mut after: impl FnMut(&mut Store, &mut Twin, u64)) -> (Store, Twin) {
    let (mut store, mut twin) = (Store::new([1; 32]), Twin::default());
    store.set_level(LEVEL);
    for (index, seed) in (1..).zip(seeds) {
        let mut random = Random(*seed);
        let stamp_ms = stamp_ms(&mut random, store.clock_ms());
        let (clock_ms, memory_bytes, rules) = (store.clock_ms(), store.memory_bytes(), store.rules().get());
        let command = command(&mut random, Place { index, clock_ms, keys, memory_bytes, level: LEVEL, rules });
        let outcome = store.apply(Index::new(index), stamp_ms, &command);
        assert_eq!(outcome, twin.apply(index, stamp_ms, &command), "{:?} at {index}", Op::decode(&command));
        check_bytes(&outcome);
        check_store(&store, &twin);
        after(&mut store, &mut twin, *seed);
    }
    (store, twin)
}

fn check_bytes(outcome: &Outcome) {
    let mut bytes = Vec::new();
    outcome.encode(&mut bytes);
    assert_eq!(Outcome::decode(&Bytes::from(bytes)).as_ref(), Ok(outcome));
}

fn seeds(entries: usize) -> impl Strategy<Value = Vec<u64>> {
    vec(any::<u64>(), 0..entries)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn outcomes_and_state_agree_with_the_twin(
        keys in prop_oneof![Just(4u64), Just(25), Just(300)],
        seeds in seeds(400),
    ) {
        let mut views = Vec::new();
        run(keys, &seeds, |store, twin, seed| {
            if seed % 32 == 0 {
                views.push((store.view(), twin.clone()));
            }
        });
        // Views that were taken on the way still show the state of that time.
        views.iter().for_each(|(view, twin)| check(view, twin));
    }

    /// Clock entries and restarts from a checkpoint change only what they change in the model.
    #[test]
    fn clock_entries_and_restarts_have_no_other_effects(seeds in seeds(200)) {
        run(60, &seeds, |store, twin, seed| {
            if seed % 5 == 0 {
                let stamp_ms = store.next_expiry_ms().unwrap_or(0);
                store.advance_clock(stamp_ms);
                twin.advance_clock(stamp_ms);
                check_store(store, twin);
            }
            if seed % 16 == 1 {
                let mut bytes = Vec::new();
                checkpoint::write(store, &CheckpointMeta::default(), &mut bytes).expect("memory");
                let (mut restored, _) = checkpoint::read(&mut &bytes[..]).expect("undamaged");
                restored.set_level(LEVEL);
                assert_eq!(restored.digest(), store.digest());
                *store = restored;
                check_store(store, twin);
            }
        });
    }

    #[test]
    fn the_hash_depends_only_on_the_state(seeds in seeds(100)) {
        let (mut a, _) = run(40, &seeds, |_, _, _| {});
        let (mut b, _) = run(40, &seeds, |_, _, _| {});
        prop_assert_eq!(a.digest(), b.digest());
        for store in [&mut a, &mut b] {
            store.ignore_rules();
            store.apply(Index::new(1000), 0, &Op::SetMemoryLimit { bytes: None }.encode().unwrap());
            while store.advance_clock(0) > 0 {}
        }
        // A key that was added and removed again leaves no trace in the hash. A key that stays
        // does.
        let key = b"never used otherwise";
        b.apply(Index::new(1001), 0, &Op::Append { key, value: b"v" }.encode().unwrap());
        prop_assert_ne!(a.digest(), b.digest());
        b.apply(Index::new(1002), 0, &Op::Delete { keys: vec![key] }.encode().unwrap());
        prop_assert_eq!(a.digest(), b.digest());
        b.advance_clock(b.clock_ms() + 1);
        prop_assert_ne!(a.digest(), b.digest());
    }
}

/// Checks that the histories are varied: every kind of outcome occurs, and expired pairs wait for
/// their removal.
#[test]
#[ignore = "applies a long history"]
fn the_histories_cover_every_outcome() {
    let mut kinds = std::collections::BTreeSet::new();
    let (mut waiting, mut store, mut random) = (0, Store::new([1; 32]), Random(3));
    store.set_level(LEVEL);
    for index in 1..30_000 {
        let (clock_ms, memory_bytes) = (store.clock_ms(), store.memory_bytes());
        let place = Place { index, clock_ms, keys: 500, memory_bytes, level: LEVEL, rules: store.rules().get() };
        let stamp_ms = stamp_ms(&mut random, place.clock_ms);
        let outcome = store.apply(Index::new(index), stamp_ms, &command(&mut random, place));
        let mut all = vec![outcome];
        while let Some(outcome) = all.pop() {
            let name = format!("{outcome:?}");
            kinds.insert(name.split(|c: char| !c.is_alphabetic()).next().expect("a name").to_owned());
            match outcome {
                Outcome::Transaction { outcomes, .. } => all.extend(outcomes),
                Outcome::Failed { outcome, .. } => all.push(*outcome),
                _ => {}
            }
        }
        waiting = waiting.max(store.len() - store.iter().count() as u64);
    }
    let expected = [
        "Count",
        "Decimal",
        "Done",
        "Failed",
        "Integer",
        "Invalid",
        "Length",
        "NoSource",
        "NotANumber",
        "NotAnInteger",
        "NotDone",
        "OtherRules",
        "OutOfMemory",
        "Overflow",
        "Pairs",
        "Previous",
        "TooLarge",
        "Transaction",
        "Value",
    ];
    assert!(kinds.iter().eq(&expected), "{kinds:?}");
    assert!(waiting > 20, "{waiting}");
}
