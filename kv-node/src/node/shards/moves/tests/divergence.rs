//! A move from a leader whose copy of a moving key is wrong. The random fault of a wrong state
//! changes only keys that do not move.

use std::sync::Arc;

use kv_repl::testing::sim::Cluster;
use kv_store::{Condition, Expiry, Op, Outcome, slot_of};

use super::clients::{Answer, write};
use super::workload::under_rules;
use super::world::{SHARDS_COUNT, World};
use super::{key, number, settle, simulate};
use crate::node::shards::moves::host::Host;
use crate::node::shards::moves::orders;
use crate::node::shards::moves::planted::{Mistake, PLANTED};

async fn move_a_wrong_key(world: &Arc<World>) {
    (1..=SHARDS_COUNT).for_each(|shard| world.with_cluster(shard, Cluster::end_faults));
    settle(world).await;
    let source = world.leader(1).expect("it has a leader");
    let key = (0..).map(key).map(String::into_bytes).find(|key| source.local().owns(key)).expect("it has slots");
    let (condition, deadline) = (Condition::Always, Expiry::None);
    let put = |value| Op::Put { key: &key, value, condition, deadline, want_previous: false };
    assert!(matches!(write(world, &key, put(b"right")).await, Answer::Known(Outcome::Done)));
    let slots = [slot_of(&key)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(&source, &slots, 2, None)).await, Some(Ok(())));

    let wrong = under_rules(put(b"wrong").encode().expect("valid").into(), source.local().rules());
    source.with(|cluster, process| cluster.execute_alone(process, &wrong));
    settle(world).await;

    let moved = world.leader(2).expect("it has a leader").local();
    let value = moved.get(&key).map(|stored| stored.value.escape_ascii().to_string());
    if value.as_deref() != Some("right") {
        world.report(format!("the target has {value:?}"));
    }
}

#[test]
fn heavy_a_diverged_leader_does_not_hand_over_its_keys() {
    let seed = number("KV_SEED").unwrap_or(1);
    simulate(seed, move_a_wrong_key).unwrap_or_else(|failure| panic!("{failure}"));
    PLANTED.set(Some(Mistake::UnconfirmedStateReleased));
    let failure = simulate(seed, move_a_wrong_key).expect_err("the mistake is found");
    assert!(failure.contains("the target has Some(\"wrong\")"), "{failure}");
}
