//! From level 4 on, the cost of a change follows its size, not that of the value.

use super::*;
use crate::base::space::Space;
use crate::base::work::{built_bytes, hashed_bytes};
use crate::op::condition::Failure;
use crate::storage::corruption::Corruption;
use crate::types::string::bit_field::{BitField, BitStep, FieldChange, FieldOverflow};

const LARGE: usize = 1 << 20;

/// Skips the checks of [`Replica::run`], which hash everything.
fn apply(replica: &mut Replica, op: &Op<'_>) -> Outcome {
    replica.index += 1;
    replica.store.apply(Index::new(replica.index), replica.clock_ms, &op.encode().unwrap())
}

fn set_bit(key: &[u8], offset: u32) -> Op<'_> {
    let field = BitField { offset, bits: 1, is_signed: false };
    Op::ChangeBits { key, steps: vec![BitStep { field, change: FieldChange::Set(1), overflow: FieldOverflow::Wrap }] }
}

fn transaction(then: Vec<Op<'_>>, failure: Failure) -> Op<'_> {
    Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }
}

fn large() -> Replica {
    let mut replica = Replica::new();
    replica.set(b"k", &vec![0; LARGE]);
    replica
}

#[test]
fn a_small_change_neither_hashes_nor_copies_the_value() {
    for records in [false, true] {
        let mut replica = large();
        if records {
            replica.store.record_events(1 << 20, [(Space::ZERO, "other".into())].into());
        }
        let condition = ExpiryCondition::Always;
        for op in [
            set_bit(b"k", 77_777),
            Op::ExpireIn { key: b"k", after_ms: 9000, condition, want_value: false },
            Op::Append { key: b"k", value: b"more" },
            Op::SetRange { key: b"k", offset: 4095, value: b"ab" },
            Op::CopyToSpace { from: b"k", space: Space::new(1), to: b"l", if_absent: false, remove_source: true },
        ] {
            let mut built = 0;
            let hashed = hashed_bytes(|| built = built_bytes(|| assert!(!apply(&mut replica, &op).is_failure())));
            assert!(hashed < 20_000 && built == 0, "{op:?}: {hashed} hashed, {built} built");
        }
        replica.store.invariants();
    }
}

#[test]
fn a_transaction_copies_a_value_once_also_if_it_is_watched() {
    let mut replica = large();
    replica.store.record_events(LARGE, [(Space::ZERO, Bytes::new())].into());
    let op = transaction((0..200).map(|bit| set_bit(b"k", bit)).collect(), Failure::GoOnWithinLimits);
    assert_eq!(built_bytes(|| assert!(!apply(&mut replica, &op).is_failure())), LARGE as u64);
    assert_eq!(replica.store.events_mut().unwrap().large_bytes(), 2 * LARGE);
}

/// The logs of earlier releases have transactions that these limits have refused.
#[test]
fn only_transactions_of_level_4_count_what_is_copied() {
    let changes: Vec<_> = (0..70).map(|_| Op::Append { key: b"k", value: b"x" }).collect();
    let reads = vec![Op::Get { key: b"k" }; 70];
    let copies = vec![Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: false }; 1025];
    for (ops, fits) in [(changes, true), (reads, true), (copies, false)] {
        assert_eq!(apply(&mut large(), &transaction(ops.clone(), Failure::GoOn)), Outcome::TooLarge);
        assert_eq!(apply(&mut large(), &transaction(ops, Failure::GoOnWithinLimits)) != Outcome::TooLarge, fits);
    }
}

#[test]
fn a_value_of_an_earlier_level_keeps_its_hash_until_it_is_written() {
    let mut replica = Replica::new();
    replica.store.set_level(3);
    replica.set(b"k", &vec![0; LARGE]);
    assert!(!replica.store.is_extended, "earlier releases can read its checkpoints");
    let digest = replica.store.digest();
    replica.store.set_level(4);
    assert_eq!(replica.store.audited_digest(), digest);
    replica.run(set_bit(b"k", 0));
    assert!(hashed_bytes(|| drop(apply(&mut replica, &set_bit(b"k", 1)))) < 20_000);
}

#[test]
fn a_flipped_bit_is_found_also_after_its_chunk_was_written() {
    let mut replica = large();
    replica.store.state.tree.unguarded().flip_bit(b"k", 0);
    assert_eq!(replica.store.audit_slice(b"", 1), Err(Corruption::Pairs));
    apply(&mut replica, &Op::SetRange { key: b"k", offset: LARGE as u64 - 1, value: b"x" });
    assert_eq!(replica.store.audit_slice(b"", 1), Err(Corruption::Pairs));
}

#[test]
fn many_steps_hash_each_chunk_once() {
    let mut replica = large();
    let steps = (0..1000).flat_map(|byte| match set_bit(b"k", 16 * byte) {
        Op::ChangeBits { steps, .. } => steps,
        _ => unreachable!("it sets a bit"),
    });
    assert!(hashed_bytes(|| drop(apply(&mut replica, &Op::ChangeBits { key: b"k", steps: steps.collect() }))) < 20_000);
    assert_eq!(replica.store.get(b"k").unwrap().value[1996..2002], [128, 0, 128, 0, 0, 0]);
}
