//! The cost of ops is proportional to their bytes or to what they write, or has a limit.

use super::*;
use crate::base::work::{built_bytes, copied_nodes, hashed_bytes};
use crate::checkpoint::{self, CheckpointMeta};
use crate::keyspace::applying::OUTCOME_HEADER_BYTES_MAX;
use crate::op::condition::Failure;
use crate::outcome::item_bytes;

const LARGE: usize = 100_000;

/// Keys `a` to `h` with large values.
fn large() -> Replica {
    let mut replica = Replica::new();
    for key in b'a'..=b'h' {
        replica.set(&[key], &[key; LARGE]);
    }
    replica
}

/// Skips the checks of [`Replica::run`], which hash everything.
fn apply(replica: &mut Replica, op: Op<'_>) -> Outcome {
    replica.index += 1;
    replica.store.apply(Index::new(replica.index), replica.clock_ms, &op.encode().unwrap())
}

#[test]
fn a_transaction_on_few_keys_copies_no_node() {
    let mut replica = Replica::new();
    (0..200).for_each(|key| drop(replica.put_until(&[key], b"1", Expiry::At(5000))));
    let mut copied = |keys: &[u8]| {
        let expire = |key| Op::ExpireIn { key, after_ms: 9, condition: ExpiryCondition::Always, want_value: false };
        let then = keys.chunks(1).flat_map(|key| [Op::Increment { key, by: 1 }, expire(key)]).collect();
        let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
        copied_nodes(|| assert!(!apply(&mut replica, op).is_failure()))
    };
    assert_eq!(copied(&[0, 50, 100, 0, 50, 150]), 0);
    assert!(copied(&[1, 51, 101, 151, 199]) > 0, "the undo log is full");
}

#[test]
fn a_rollback_hashes_no_large_value() {
    let mut replica = Replica::new();
    // At this level values are not chunked.
    replica.store.set_level(3);
    replica.set(b"a", &[0; LARGE]);
    let fails = Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false };
    let then = vec![Op::Delete { keys: vec![b"a"] }, fails];
    let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
    assert_eq!(hashed_bytes(|| assert!(apply(&mut replica, op).is_failure())), 0);
    assert_eq!(replica.value(b"a").map(<[u8]>::len), Some(LARGE));
}

#[test]
fn a_range_delete_hashes_only_what_it_removes() {
    let mut replica = large();
    let hashed = hashed_bytes(|| {
        let op = Op::DeleteRange { from: b"dd", to: Some(b"de") };
        assert_eq!(apply(&mut replica, op), Outcome::Count(0));
    });
    assert_eq!(hashed, 0);
}

/// Leaves that are split, refilled and merged keep the contributions of their large keys. So do
/// leaves that were read from a checkpoint.
#[test]
fn small_writes_hash_no_large_neighbours() {
    let small = |replica: &mut Replica| {
        for number in 0..40u8 {
            apply(replica, put(&[b'c', number], b"small", Condition::Always));
        }
        for number in 0..40u8 {
            apply(replica, Op::Delete { keys: vec![&[b'c', number]] });
        }
    };
    let mut replica = large();
    let hashed = hashed_bytes(|| small(&mut replica));
    assert!(hashed < LARGE as u64, "{hashed}");
    let mut bytes = Vec::new();
    checkpoint::write(&replica.store, &CheckpointMeta::default(), &mut bytes).unwrap();
    replica.store = checkpoint::read(&mut &bytes[..]).unwrap().0;
    let hashed = hashed_bytes(|| small(&mut replica));
    assert!(hashed < LARGE as u64, "{hashed}");
    // Removing a large key does not hash it again either.
    let hashed = hashed_bytes(|| drop(apply(&mut replica, put(b"a", b"", Condition::Always))));
    assert!(hashed < 10, "{hashed}");
    replica.store.invariants();
}

/// A short op can ask for a value of 16 MiB.
#[test]
fn a_refused_value_is_never_built() {
    let mut replica = large();
    replica.run(Op::SetMemoryLimit { bytes: Some(replica.store.memory_bytes() + 10) });
    for op in [
        Op::SetRange { key: b"new", offset: VALUE_BYTES_MAX as u64 - 1, value: b"x" },
        Op::SetRange { key: b"a", offset: LARGE as u64 + 10, value: b"x" },
        Op::Append { key: b"a", value: b"more than ten" },
        Op::Copy { from: b"a", to: b"new", if_absent: false, remove_source: false },
    ] {
        let built = built_bytes(|| assert_eq!(apply(&mut replica, op.clone()), Outcome::OutOfMemory));
        assert_eq!(built, 0, "{op:?}");
    }
    assert_eq!(apply(&mut replica, Op::Append { key: b"a", value: b"up to ten" }), Outcome::Length(LARGE as u64 + 9));
}

/// A transaction may have many of these ops, each for another large value.
#[test]
fn a_value_is_not_copied_to_let_it_expire_at_once() {
    let mut replica = large();
    let (condition, want_value) = (ExpiryCondition::Always, false);
    for op in [
        Op::SetDeadline { key: b"a", deadline: Some(replica.clock_ms), condition, want_value },
        Op::ExpireIn { key: b"b", after_ms: -1, condition, want_value },
    ] {
        let built = built_bytes(|| assert_eq!(apply(&mut replica, op.clone()), Outcome::Done));
        assert_eq!(built, 0, "{op:?}");
    }
    assert_eq!(replica.store.len(), 6);
}

/// An entry that writes more than 64 keys also removes more than 64.
#[test]
fn expired_pairs_do_not_accumulate() {
    let mut replica = Replica::new();
    let many = 5 * crate::keyspace::store::EXPIRED_REMOVED_MAX as u64;
    for entry in 0..20 {
        let keys: Vec<_> = (0..many).map(|number| (entry * many + number).to_be_bytes()).collect();
        let deadline = Expiry::At(replica.clock_ms + 1);
        let put = |key| Op::Put { key, value: b"", condition: Condition::Always, deadline, want_previous: false };
        let then = keys.iter().map(|key| put(key)).collect();
        apply(&mut replica, Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo });
        assert!(replica.store.len() <= many, "{} after {entry}", replica.store.len());
        replica.clock_ms += 1;
    }
    replica.store.invariants();
}

/// Otherwise replicas would have to agree on how far an undone transaction came.
#[test]
#[ignore = "builds many or large states"]
fn undone_changes_remove_no_expired_pairs() {
    let mut replica = Replica::new();
    for number in 0..300u64 {
        replica.put_until(&number.to_be_bytes(), b"", Expiry::At(2000));
    }
    replica.clock_ms = 2000;
    let then = vec![
        put_many(&[(b"a", b""), (b"b", b""), (b"c", b"")], PutManyCondition::Always),
        Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false },
    ];
    replica.run(Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo });
    assert_eq!(replica.store.len() as usize, 300 - crate::keyspace::store::EXPIRED_REMOVED_MAX);
    replica.run(put_many(&[(b"a", b""), (b"b", b""), (b"c", b"")], PutManyCondition::Always));
    assert_eq!(replica.store.len() as usize, 300 - 2 * crate::keyspace::store::EXPIRED_REMOVED_MAX - 3 + 3);
}

#[test]
#[ignore = "handles many megabytes"]
fn the_scans_of_one_entry_share_a_limit_on_bytes() {
    let mut replica = Replica::new();
    for key in [b"x", b"y", b"z"] {
        replica.set(key, &vec![0; VALUE_BYTES_MAX - 100]);
    }
    replica.set(b"a", b"small");
    let scan = |from, limit| Op::Scan { from, to: None, limit };
    let then = vec![scan(b"a", 1), scan(b"x", 3), scan(b"a", 1)];
    let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::GoOn };
    let Outcome::Transaction { outcomes, .. } = replica.run(op) else { panic!("it goes on") };
    assert!(matches!(&outcomes[..], [Outcome::Pairs(_), Outcome::TooLarge, Outcome::TooLarge]), "{outcomes:?}");
}

/// To the byte: two keys that fill an outcome, without room for its header.
#[test]
#[ignore = "handles many megabytes"]
fn the_longest_scan_is_within_its_limit() {
    let mut replica = Replica::new();
    replica.set(b"x", &vec![0; VALUE_BYTES_MAX - 5]);
    let of_one = item_bytes(b"x", &replica.store.get(b"x").unwrap());
    let rest = OUTCOME_BYTES_MAX - of_one - (of_one - (VALUE_BYTES_MAX - 5));
    for (value_bytes, fits) in [(rest, false), (rest - OUTCOME_HEADER_BYTES_MAX, true)] {
        replica.set(b"y", &vec![0; value_bytes]);
        let outcome = replica.run(Op::Scan { from: b"", to: None, limit: 9 });
        assert!(outcome.encoded_bytes() <= OUTCOME_BYTES_MAX, "{}", outcome.encoded_bytes());
        assert_eq!(!outcome.is_failure(), fits);
    }
}
