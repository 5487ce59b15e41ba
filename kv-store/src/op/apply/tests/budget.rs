//! No entry takes more memory than its budget, and a cache makes room for writes.

use super::*;
use crate::keyspace::eviction::EvictionPolicy;
use crate::op::condition::Failure;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;

const MIB: u64 = 1 << 20;

impl Replica {
    /// With a value of 1 MiB under the key `big`.
    fn limited(level: u16, policy: EvictionPolicy) -> Replica {
        let mut replica = Replica::new();
        replica.store.set_level(level);
        replica.set(b"big", &vec![7; MIB as usize]);
        replica.set_policy(policy);
        replica.run(Op::SetMemoryLimit { bytes: Some(4 * MIB) });
        replica
    }

    /// Copies `big` so many times in a `MULTI`, and deletes the copies if they are `temporary`.
    fn copy_in_transaction(&mut self, count: u32, are_temporary: bool) -> Outcome {
        let keys: Vec<_> = (0..count).map(u32::to_be_bytes).collect();
        let mut then: Vec<_> = keys.iter().map(|key| copy(key)).collect();
        then.extend(are_temporary.then(|| Op::Delete { keys: keys.iter().map(|key| &key[..]).collect() }));
        self.run(Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::GoOnWithinLimits })
    }
}

fn copy(to: &[u8]) -> Op<'_> {
    Op::Copy { from: b"big", to, if_absent: false, remove_source: false }
}

#[test]
fn a_transaction_may_exceed_the_limit_briefly_and_by_little() {
    for (level, count, is_done) in [(5, 50, true), (5, 100, false), (4, 100, true)] {
        let mut replica = Replica::limited(level, EvictionPolicy::NoEviction);
        let before_bytes = replica.store.memory_bytes();
        let outcome = replica.copy_in_transaction(count, true);
        assert_eq!(outcome != Outcome::OutOfMemory, is_done, "level {level}, {count} copies");
        assert_eq!((replica.keys(), replica.store.memory_bytes()), (vec![&b"big"[..]], before_bytes));
    }
}

#[test]
fn a_stored_result_is_refused_and_the_old_one_stays() {
    let members: Vec<_> = (0..3000u32).map(|member| member.to_be_bytes().repeat(100)).collect();
    let mut replica = Replica::new();
    replica.run(SetOp::Add { members: members.iter().map(|member| &member[..]).collect() }.on(b"set"));
    replica.set(b"result", b"old");
    replica.run(Op::SetMemoryLimit { bytes: Some(replica.store.memory_bytes() + MIB / 2) });
    let union = SetOp::Combine { operator: SetOperator::Union, sources: vec![b"set"] }.on(b"result");
    assert!(replica.store.fork().prepare(&union.encode().unwrap()).is_empty());
    assert_eq!(replica.run(union), Outcome::OutOfMemory);
    assert_eq!(replica.value(b"result"), Some(&b"old"[..]));
}

#[test]
#[ignore = "handles many megabytes"]
fn writes_to_a_cache_evict_the_same_keys_on_every_replica() {
    let [mut one, mut other] = [(); 2].map(|()| Replica::limited(5, EvictionPolicy::AllKeysLru));
    let (value, ceiling_bytes) = (vec![1; MIB as usize / 2], one.store.memory_ceiling_bytes().unwrap());
    for key in (0..100u32).map(u32::to_be_bytes) {
        for replica in [&mut one, &mut other] {
            replica.set(&key, &value);
            assert!(replica.store.memory_bytes() <= ceiling_bytes && replica.value(&key).is_some());
        }
        if key[3] == 80 {
            other.restart();
        }
    }
    assert!(one.store.evicted_count() > 20);
    assert_eq!(one.store.digest(), other.store.digest());
}

#[test]
#[ignore = "handles many megabytes"]
fn a_cache_of_level_4_refuses_writes_at_its_ceiling() {
    let mut replica = Replica::limited(4, EvictionPolicy::AllKeysLru);
    let outcomes: Vec<_> = (0..40u32).map(|key| replica.run(copy(&key.to_be_bytes()))).collect();
    assert_eq!((outcomes.last(), replica.store.evicted_count()), (Some(&Outcome::OutOfMemory), 0));
}

#[test]
#[ignore = "handles many megabytes"]
fn a_cache_that_runs_out_of_keys_to_evict_stays_within_one_budget() {
    let mut replica = Replica::limited(5, EvictionPolicy::VolatileLru);
    let budget_bytes = 4 * MIB + 32 * MIB + 64 * MIB;
    for round in 0..5u8 {
        replica.put_until(&[round], b"", Expiry::In(1000));
        let keys: Vec<_> = (0..60).map(|number| [round, number]).collect();
        let then = keys.iter().map(|key| copy(key)).collect();
        replica.run(Op::Transaction {
            conditions: vec![],
            then,
            otherwise: vec![],
            failure: Failure::GoOnWithinLimits,
        });
        assert!(replica.store.memory_bytes() <= budget_bytes, "round {round}");
    }
}

#[test]
fn the_writes_of_a_script_are_never_refused() {
    let mut replica = Replica::limited(5, EvictionPolicy::NoEviction);
    let keys: Vec<_> = (0..100u32).map(u32::to_be_bytes).collect();
    let (then, failure) = (keys.iter().map(|key| copy(key)).collect(), Failure::UndoWithoutMemoryLimit);
    assert!(!replica.run(Op::Transaction { conditions: vec![], then, otherwise: vec![], failure }).is_failure());
    assert_eq!(replica.store.len(), 101);
}
