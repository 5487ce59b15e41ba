//! Eviction removes only what the policy and the limit allow when its op is applied.

use std::collections::BTreeSet;

use super::*;
use crate::Space;
use crate::base::version::Version;
use crate::keyspace::eviction::{EVICTION_SETTING, EvictionPolicy};
use crate::types::hash::op::HashOp;

impl Replica {
    /// `a`, `b` and `c` have an expiry time, and `keep` has none.
    fn evicting(policy: EvictionPolicy) -> Replica {
        let mut replica = Replica::new();
        [b"a", b"b", b"c"].iter().for_each(|key| drop(replica.put_until(*key, b"", Expiry::In(9))));
        replica.set(b"keep", b"");
        replica.set_policy(policy);
        replica.run(Op::SetMemoryLimit { bytes: Some(1) });
        replica
    }

    pub(super) fn set_policy(&mut self, policy: EvictionPolicy) {
        self.run(Op::SetSetting { name: EVICTION_SETTING, value: Some(policy.name().as_bytes()), is_rule: false });
    }

    fn eviction_of(&self, keys: &[&str]) -> Vec<u8> {
        let keys = keys.iter().map(|key| (key.as_bytes(), self.store.get(key.as_bytes()).unwrap().version));
        Op::Evict { keys: keys.collect() }.encode().unwrap()
    }
}

#[test]
fn an_outdated_choice_evicts_nothing_that_must_stay() {
    type Change = fn(&mut Replica);
    let changes: [(Change, &[&str]); 5] = [
        (|_| {}, &[]),
        (|replica| replica.set(b"b", b"newer"), &["b"]),
        (|replica| replica.set_policy(EvictionPolicy::VolatileLru), &["keep"]),
        (|replica| replica.set_policy(EvictionPolicy::NoEviction), &["a", "b", "c", "keep"]),
        (
            |replica| drop(replica.run(Op::SetMemoryLimit { bytes: Some(replica.store.memory_bytes() - 1) })),
            &["a", "c", "keep"],
        ),
    ];
    for (change, left) in changes {
        let mut replica = Replica::evicting(EvictionPolicy::AllKeysLru);
        let op = replica.eviction_of(&["b", "keep", "a", "c"]);
        change(&mut replica);
        assert_eq!(replica.run_bytes(&op), Outcome::Count(4 - left.len() as u64));
        assert!(replica.store.iter().map(|(key, _)| key).eq(left.iter().map(|key| key.as_bytes())), "{left:?}");
    }
}

#[test]
fn writes_exceed_the_limit_only_while_there_is_something_to_evict() {
    let mut replica = Replica::evicting(EvictionPolicy::VolatileTtl);
    assert_eq!(replica.store.memory_ceiling_bytes(), Some(1 + (32 << 20)));
    replica.set(b"more", b"");
    replica.run_bytes(&replica.eviction_of(&["a", "b", "c"]));
    assert_eq!(replica.put(b"refused", b"", Condition::Always), Outcome::OutOfMemory);

    replica.set_policy(EvictionPolicy::AllKeysRandom);
    replica.run(Op::SetMemoryLimit { bytes: Some(8 << 30) });
    assert_eq!(replica.store.memory_ceiling_bytes(), Some(9 << 30));
    // An earlier release keeps the setting, and knows no eviction.
    replica.store.set_level(3);
    assert_eq!(replica.store.memory_ceiling_bytes(), Some(8 << 30));
}

#[test]
fn a_hash_whose_fields_expire_has_no_deadline_of_its_own() {
    let mut replica = Replica::evicting(EvictionPolicy::VolatileLru);
    replica.run(HashOp::Set { fields: vec![(b"f", b"")], if_absent: false }.on(b"hash"));
    let (deadline, condition) = (Expiry::In(9), ExpiryCondition::Always);
    replica.run(HashOp::Expire { fields: vec![b"f"], deadline, condition }.on(b"hash"));
    assert_eq!(replica.run_bytes(&replica.eviction_of(&["hash", "a"])), Outcome::Count(1));
}

#[test]
fn candidates_come_from_all_spaces_but_that_of_the_system() {
    for (policy, expected) in [
        (EvictionPolicy::AllKeysLfu, &["0a", "0b", "0c", "0keep", "5k"][..]),
        (EvictionPolicy::VolatileRandom, &["0a", "0b", "0c"]),
        (EvictionPolicy::NoEviction, &[]),
    ] {
        let mut replica = Replica::evicting(EvictionPolicy::AllKeysLfu);
        for space in [Space::new(5), Space::SYSTEM] {
            assert_eq!(replica.run(put(b"k", b"", Condition::Always).in_space(space)), Outcome::Done);
        }
        replica.set_policy(policy);
        let name = |(space, key, _): (Space, &[u8], _)| format!("{}{}", space.get(), key.escape_ascii());
        let found: BTreeSet<_> = replica.store.eviction_candidates(200, 1).map(name).collect();
        assert!(found.iter().eq(expected), "{policy:?}: {found:?}");

        let keys = vec![(&b"k"[..], replica.store.get_in(Space::SYSTEM, b"k").unwrap().version)];
        assert_eq!(replica.run(Op::Evict { keys }.in_space(Space::SYSTEM)), Outcome::Count(0));
    }
}

/// A lease as every release writes it: its own key, a lock, a candidate, and a key of the program.
const LEASED: [&str; 4] = ["__kv/election/1/e/01-2", "__kv/lease/01", "__kv/mutex/1/m/01-1", "workers/7"];

impl Replica {
    fn leasing(level: u16, policy: EvictionPolicy) -> Replica {
        let mut replica = Replica::new();
        replica.store.set_level(level);
        LEASED.iter().for_each(|key| drop(replica.put_until(key.as_bytes(), b"", Expiry::In(50))));
        replica.set_policy(policy);
        replica
    }

    fn leased_count(&self) -> usize {
        LEASED.iter().filter(|key| self.store.get(key.as_bytes()).is_some()).count()
    }
}

#[test]
fn since_level_6_no_policy_chooses_or_evicts_the_keys_of_a_lease() {
    for policy in EvictionPolicy::ALL.iter().filter(|policy| **policy != EvictionPolicy::NoEviction) {
        for (level, left_count) in [(5, 0), (6, LEASED.len())] {
            let mut replica = Replica::leasing(level, *policy);
            replica.put_until(b"earlier", b"", Expiry::In(49));
            replica.put_until(b"later", b"", Expiry::In(51));
            replica.run(Op::SetMemoryLimit { bytes: Some(1) });
            let drawn: BTreeSet<_> = replica.store.eviction_candidates(200, 1).map(|(_, key, _)| key).collect();
            assert_eq!(drawn.len(), 2 + LEASED.len() - left_count, "{policy:?}, level {level}");
            replica.run_bytes(&replica.eviction_of(&[&LEASED[..], &["earlier", "later"]].concat()));
            assert_eq!((replica.leased_count(), replica.store.len()), (left_count, left_count as u64), "{policy:?}");
        }
    }
}

#[test]
fn since_level_6_writes_above_the_ceiling_leave_the_keys_of_a_lease() {
    let value = vec![0; 4 << 20];
    for (level, keeps_all) in [(5, false), (6, true)] {
        let mut replica = Replica::leasing(level, EvictionPolicy::AllKeysRandom);
        replica.set(b"big", &value);
        replica.run(Op::SetMemoryLimit { bytes: Some(1) });
        let keys: Vec<_> = (0..12u8).map(|key| [key]).collect();
        let copy = |to| Op::Copy { from: b"big", to, if_absent: false, remove_source: false };
        // It evicts older keys first, and all of them do not suffice.
        let copies = keys.iter().fold(crate::Transaction::new(), |all, key| all.op(copy(key)));
        assert!(!replica.run(copies.to_op()).is_failure());
        assert!(Some(replica.store.memory_bytes()) <= replica.store.memory_ceiling_bytes());
        assert_eq!(replica.leased_count() == LEASED.len(), keeps_all, "level {level}");
    }
}

#[test]
fn a_lease_is_no_reason_to_exceed_the_limit() {
    let mut replica = Replica::leasing(6, EvictionPolicy::VolatileLru);
    replica.put_until(b"cached", b"", Expiry::In(9));
    replica.run(Op::SetMemoryLimit { bytes: Some(1) });
    replica.set(b"accepted", b"");
    replica.run_bytes(&replica.eviction_of(&["cached"]));
    assert_eq!(replica.put(b"refused", b"", Condition::Always), Outcome::OutOfMemory);
    assert_eq!(replica.put_until(b"__kv/lease/01", b"", Expiry::In(99)), Outcome::Done, "a renewal goes on");
}

/// If this fails, replicas of different releases apply different histories.
#[test]
fn bytes_of_an_eviction() {
    let op = Op::Evict { keys: vec![(b"k", Version { index: Index::new(300), op: 2 })] };
    let bytes = b"\x02\x1f\x01\x01k\xac\x02\x02";
    assert_eq!((op.encode().unwrap(), Op::decode(bytes), Op::level_of(bytes)), (bytes.to_vec(), Ok(op), 4));
}

#[test]
fn a_sample_has_no_key_twice_and_one_of_each_range() {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    let policy = Op::SetSetting { name: EVICTION_SETTING, value: Some(b"allkeys-lru"), is_rule: false };
    store.apply(Index::new(1), 0, &policy.encode().unwrap());
    assert_eq!(store.eviction_sample(10, 0).count(), 0);
    for key in 0..100 {
        store.apply(Index::new(2 + u64::from(key)), 0, &Op::Append { key: &[key], value: b"" }.encode().unwrap());
    }

    let sample = |count, seed| store.eviction_sample(count, seed).map(|(_, key, _)| key[0]).collect::<BTreeSet<_>>();
    assert_eq!(sample(1000, 0).len(), 100);
    assert!((0..50).all(|seed| sample(10, seed).iter().map(|key| key / 10).eq(0..10)));
    assert_eq!((0..200).flat_map(|seed| sample(7, seed)).collect::<BTreeSet<_>>().len(), 100);
}
