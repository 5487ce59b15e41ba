//! Spaces keep limits of their own, and only those that may evict lose keys.

use proptest::prelude::*;

use super::*;
use crate::Space;
use crate::base::ranks::End;
use crate::keyspace::eviction::EvictionPolicy;
use crate::keyspace::removals::Removals;
use crate::keyspace::reservation::{Rates, Reservation};
use crate::keyspace::space_limits::SPACE_LIMITS_SETTING;
use crate::types::list::op::ListOp;
use crate::types::set::op::SetOp;

const MIB: u64 = 1 << 20;
const MARGIN: u64 = 32 * MIB;
const QUEUE: Space = Space::ZERO;
const CACHE: Space = Space::new(1);
const OTHER: Space = Space::new(2);

impl Replica {
    fn with_limits(limits: &str) -> Replica {
        let mut replica = Replica::new();
        replica.set_limits(limits);
        replica
    }

    fn set_limits(&mut self, limits: &str) {
        let name = SPACE_LIMITS_SETTING.as_bytes();
        self.run(Op::SetSetting { name, value: Some(limits.as_bytes()), is_rule: false });
    }

    /// Writes a new key that counts so many bytes. It skips the invariants, which hash all data.
    fn fill(&mut self, space: Space, bytes: u64) -> Outcome {
        self.index += 1;
        let key = self.index.to_be_bytes();
        let value = vec![0; bytes as usize - 8 - 64];
        let op = put(&key, &value, Condition::Always).in_space(space);
        self.store.apply(Index::new(self.index), self.clock_ms, &op.encode().unwrap())
    }

    fn sizes(&self) -> [u64; 3] {
        [QUEUE, CACHE, OTHER].map(|space| self.store.memory_bytes_in(space))
    }
}

fn transaction(then: Vec<Op<'_>>, failure: Failure) -> Op<'_> {
    Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }
}

fn copy_to(space: Space, key: &[u8], remove_source: bool) -> Op<'_> {
    Op::CopyToSpace { from: key, space, to: key, if_absent: false, remove_source }
}

#[test]
fn a_full_space_refuses_only_its_own_writes_and_is_named() {
    let mut replica = Replica::with_limits("0=5000,2=1000");
    assert_eq!(replica.fill(OTHER, 1000), Outcome::Done);
    for op in [
        put(b"k", b"", Condition::Always),
        put_many(&[(b"a", b""), (b"b", b"")], PutManyCondition::Always),
        Op::Increment { key: b"k", by: 1 },
        Op::SetRange { key: b"k", offset: 9, value: b"v" },
        SetOp::Add { members: vec![b"m"] }.on(b"k"),
        ListOp::Push { end: End::Back, values: vec![b"v"], if_present: false }.on(b"k"),
    ] {
        assert_eq!(replica.run(op.clone().in_space(OTHER)), Outcome::SpaceFull(OTHER), "{op:?}");
        assert!(!replica.run(op.in_space(CACHE)).is_failure());
        replica.run(Op::Clear.in_space(CACHE));
    }

    // The limit with less room is named, although space 0 is the one that is selected outside.
    replica.fill(QUEUE, 5000);
    replica.run(Op::SetMemoryLimit { bytes: Some(6050) });
    assert_eq!([CACHE, QUEUE].map(|space| replica.fill(space, 100)), [Outcome::OutOfMemory, Outcome::SpaceFull(QUEUE)]);
    assert_eq!(replica.sizes(), [5000, 0, 1000]);
}

#[test]
fn limits_take_effect_only_at_their_level_and_outlast_a_restart() {
    let mut replica = Replica::with_limits("2=1000");
    replica.restart();
    assert_eq!(replica.fill(OTHER, 2000), Outcome::SpaceFull(OTHER));
    replica.store.set_level(8);
    assert_eq!(replica.fill(OTHER, 2000), Outcome::Done);
}

#[test]
fn a_move_and_a_copy_count_against_their_target() {
    let mut replica = Replica::with_limits("0=1000,2=1000");
    replica.set(b"k", &[0; 900]);
    replica.fill(OTHER, 500);
    for removes in [false, true] {
        assert_eq!(replica.run(copy_to(OTHER, b"k", removes)), Outcome::SpaceFull(OTHER));
    }
    assert_eq!(replica.run(Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: true }), Outcome::Done);
    let copy = Op::Copy { from: b"l", to: b"m", if_absent: false, remove_source: false };
    assert_eq!(replica.run(copy), Outcome::SpaceFull(QUEUE));
    assert_eq!(replica.run(copy_to(CACHE, b"l", false)), Outcome::Done);
}

#[test]
fn a_swap_leaves_the_limits_and_evicts_no_key_that_was_safe() {
    let mut replica = Replica::with_limits("1=1000:allkeys-lru,2=5000:allkeys-lru");
    replica.fill(QUEUE, 2000);
    let swap = |a, b| Op::SwapSpaces { a, b };
    assert_eq!(replica.run(swap(QUEUE, CACHE)), Outcome::SpaceFull(CACHE));
    let in_transaction =
        transaction(vec![put(b"k", b"", Condition::Always), swap(CACHE, QUEUE)], Failure::GoOnWithinLimits);
    assert_eq!(replica.run(in_transaction), Outcome::SpaceFull(CACHE));
    assert_eq!(replica.sizes(), [2000, 0, 0]);

    assert_eq!(replica.run(swap(QUEUE, OTHER)), Outcome::Done);
    assert_eq!(replica.run(swap(OTHER, CACHE)), Outcome::Done, "both are caches");
    assert_eq!(replica.store.excess_bytes_in(CACHE), 1000);
}

#[test]
fn a_transaction_over_several_spaces_is_whole_or_absent() {
    let mut replica = Replica::with_limits("2=1000");
    replica.run(put(b"old", &[0; 900], Condition::Always).in_space(OTHER));
    let before = replica.sizes();
    let writes = || vec![put(b"a", b"", Condition::Always), put(b"new", &[0; 900], Condition::Always).in_space(OTHER)];

    assert_eq!(replica.run(transaction(writes(), Failure::GoOnWithinLimits)), Outcome::SpaceFull(OTHER));
    let failed = Outcome::Failed { op: 1, outcome: Box::new(Outcome::SpaceFull(OTHER)) };
    assert_eq!(replica.run(transaction(writes(), Failure::Undo)), failed);
    assert_eq!(replica.sizes(), before);

    // Only the end counts.
    let replacing = [writes(), vec![Op::Delete { keys: vec![b"old"] }.in_space(OTHER)]].concat();
    assert!(!replica.run(transaction(replacing, Failure::GoOnWithinLimits)).is_failure());
}

#[test]
fn reserved_memory_counts_for_space_0() {
    let mut replica = Replica::with_limits("0=3000");
    let rates = Rates { base_bytes: 0, key_bytes: 2000, factor: 0, scaled_bytes_max: 0 };
    let schema = Reservation { prefixes: vec!["doc:".into()], rates }.encode();
    replica.run(put(b"schema:docs", &schema, Condition::Always).in_space(Space::SYSTEM));
    [&b"doc:1"[..], b"plain"].into_iter().for_each(|key| replica.set(key, b""));
    assert_eq!(replica.sizes()[0], 2 * (5 + 64) + 2000);

    let rename = Op::Copy { from: b"plain", to: b"doc:2", if_absent: false, remove_source: true };
    assert_eq!(replica.run(rename), Outcome::SpaceFull(QUEUE));
}

#[test]
fn caches_share_one_margin_and_evict_only_above_their_own_limits() {
    let mut replica = Replica::with_limits(&format!("0={0}:allkeys-lru,1={0}:allkeys-lru,2={0}:allkeys-lfu", 4 * MIB));
    (0..4).for_each(|_| drop(replica.fill(QUEUE, MIB)));
    for space in [CACHE, OTHER].repeat(40) {
        assert_eq!(replica.fill(space, MIB), Outcome::Done);
    }
    let [first, second, third] = replica.sizes();
    assert_eq!((first, second + third), (4 * MIB, 8 * MIB + MARGIN));

    let mut evicted: Vec<_> =
        Removals::by_space(&replica.store).map(|(space, all)| (space, all.evicted_count)).collect();
    evicted.sort_unstable();
    assert_eq!(evicted, [(CACHE, 40 - second / MIB), (OTHER, 40 - third / MIB)]);
}

#[test]
fn a_tiny_cache_makes_room_for_a_queue_before_the_cluster_s_policy_does() {
    let mut replica = Replica::with_limits("0=noeviction,1=allkeys-lru");
    replica.set_policy(EvictionPolicy::AllKeysRandom);
    for (space, count, bytes) in [(QUEUE, 20_000, 100), (OTHER, 32, MIB), (CACHE, 2, MIB)] {
        (0..count).for_each(|_| drop(replica.fill(space, bytes)));
    }
    replica.run(Op::SetMemoryLimit { bytes: Some(replica.store.memory_bytes() - MARGIN) });

    for (cache_mib, other_mib) in [(1, 32), (0, 32), (0, 31)] {
        assert_eq!(replica.fill(QUEUE, MIB), Outcome::Done);
        assert_eq!(replica.sizes()[1..], [cache_mib * MIB, other_mib * MIB]);
    }
    replica.run(Op::Clear.in_space(OTHER));
    assert_eq!(replica.fill(QUEUE, MIB), Outcome::OutOfMemory, "there is no margin without victims");
    assert_eq!(replica.store.len(), 20_003);
}

#[test]
fn a_key_with_a_ttl_does_not_let_a_volatile_space_grow_for_ever() {
    let mut replica = Replica::with_limits("1=1000:volatile-lru");
    replica.run(put(b"victim", b"", Condition::Always).in_space(CACHE));
    let value = vec![0; 8 << 20];
    for key in 0..10_u8 {
        let key = [key];
        let ttl = Op::ExpireIn { key: b"victim", after_ms: 9, condition: ExpiryCondition::Always, want_value: false };
        let ops = [put(b"victim", b"", Condition::Always), ttl, put(&key, &value, Condition::Always)];
        let op = transaction(ops.map(|op| op.in_space(CACHE)).into(), Failure::GoOn).encode().unwrap();
        replica.store.apply(Index::new(100 + u64::from(key[0])), replica.clock_ms, &op);
    }
    assert!(replica.sizes()[1] < MARGIN + 9 * MIB, "{:?}", replica.sizes());
}

#[test]
fn an_eviction_obeys_the_policy_and_the_limit_of_its_space() {
    for (limits, evicted_count) in
        [("1=1:allkeys-lru", 1), ("1=1:volatile-lru", 0), ("1=1", 0), ("1=999:allkeys-lru", 0)]
    {
        let mut replica = Replica::new();
        replica.run(put(b"k", b"", Condition::Always).in_space(CACHE));
        replica.set_limits(limits);
        replica.store.take_evictions();

        let version = replica.store.get_in(CACHE, b"k").unwrap().version;
        assert_eq!(
            replica.run(Op::Evict { keys: vec![(b"k", version)] }.in_space(CACHE)),
            Outcome::Count(evicted_count)
        );
        assert_eq!(replica.store.take_evictions(), vec![(CACHE, Bytes::from("k")); evicted_count as usize]);
    }
}

proptest! {
    #[test]
    fn the_spaces_and_their_keys_add_up_to_the_store(
        writes in proptest::collection::vec((0..3u32, 0..9u8, 0..400usize, any::<bool>()), 1..40),
    ) {
        let mut replica = Replica::new();
        replica.run(Op::SetSetting { name: b"maxmemory-formula", value: Some(b"2"), is_rule: false });
        let members: Vec<String> = (0..400).map(|number| format!("member {number}")).collect();
        for (space, key, count, expires) in writes {
            let (space, key) = (Space::new(space), &[key][..]);
            replica.run(SetOp::Add { members: members[..=count].iter().map(String::as_bytes).collect() }.on(key).in_space(space));
            let deadline = expires.then_some(9_000);
            replica.run(Op::SetDeadline { key, deadline, condition: ExpiryCondition::Always, want_value: false }.in_space(space));
        }

        let of_keys = |space| {
            let view = replica.store.space(space);
            view.iter().map(|(key, stored)| view.memory_bytes_of(key, &stored)).sum::<u64>()
        };
        prop_assert_eq!([QUEUE, CACHE, OTHER].map(of_keys), replica.sizes());
        prop_assert_eq!(replica.sizes().iter().sum::<u64>(), replica.store.memory_bytes());
    }
}
