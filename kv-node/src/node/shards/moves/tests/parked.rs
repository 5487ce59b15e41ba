//! A move of a queue whose popped job is parked for a node that does not come back.

use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::Cluster;
use kv_store::{End, Kind, ListOp, ListRef, ParkOp, slot_of};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::world::{SHARDS_COUNT, World};
use super::{key, number, settle, simulate};
use crate::node::clients::lease::AT_MOST_ONCE;
use crate::node::ownership::Ownership;
use crate::node::shards::moves::host::Host;
use crate::node::shards::moves::orders;

async fn move_a_queue(world: &Arc<World>) {
    (1..=SHARDS_COUNT).for_each(|shard| world.with_cluster(shard, Cluster::end_faults));
    settle(world).await;
    let source = world.leader(1).expect("it has a leader");
    let key = (0..).map(key).map(String::into_bytes).find(|key| source.local().owns(key)).expect("it has slots");
    let name = [AT_MOST_ONCE, b"of a node that is down"].concat();
    let push = ListOp::Push { end: End::Back, values: vec![b"first", b"second"], if_present: false };
    let pop = ParkOp::Pop { name: &name, kind: Kind::List, end: End::Front, count: 1, others: Vec::new() };
    for op in [push.on(&key), pop.on(&key)] {
        assert!(matches!(write(world, &key, op).await, Answer::Known(_)));
    }
    let slots = [slot_of(&key)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(&source, &slots, 2, None)).await, Some(Ok(())));

    sleep(Duration::from_secs(30)).await;
    let waiting = Ownership::of(&source.local()).expect("it is founded");
    assert!(waiting.outgoing.is_some() && waiting.paused().is_none(), "it waits, and serves the slot meanwhile");
    settle(world).await;
    let state = world.leader(1).expect("it has a leader").local();
    let failure = Ownership::of(&state).and_then(|own| own.failure).expect("the move was rolled back");
    assert!(failure.contains("undelivered pop"), "{failure}");
    assert!(state.owns(&key));
    assert_eq!(ListRef::of(state.get(&key)).expect("a list").get(0), Some(&b"second"[..]));
}

#[test]
fn heavy_a_move_waits_for_a_parked_pop_and_then_rolls_back() {
    simulate(number("KV_SEED").unwrap_or(1), move_a_queue).unwrap_or_else(|failure| panic!("{failure}"));
}
