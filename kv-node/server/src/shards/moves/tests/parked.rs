//! A move of a queue whose popped job is parked for a node or a proxy that does not come back.

use std::sync::Arc;
use std::time::Duration;

use kv_store::Kind;
use kv_store::unstable::ReadViewExt;
use kv_store::values::list::{ListOp, ListRef};
use kv_store::values::{End, ParkOp};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::node::Node;
use super::world::World;
use super::{calm_source, number, order_move, settle, simulate};
use crate::blocking::parking::PROXIED_TIME_MAX;
use crate::clients::tickets::{AT_MOST_ONCE, THROUGH_PROXY};
use crate::shards::host::Host;
use crate::shards::ownership::Ownership;

/// Parks the first of two elements under this name, and orders the move of their key.
async fn begin_move(world: &Arc<World>, name: &[u8]) -> (Node, Vec<u8>) {
    let (source, key) = calm_source(world).await;
    let push = ListOp::Push { end: End::Back, values: vec![b"first", b"second"], if_present: false };
    let pop = ParkOp::Pop { name, kind: Kind::List, end: End::Front, count: 1, others: Vec::new() };
    for op in [push.on(&key), pop.on(&key)] {
        assert!(matches!(write(world, &key, op).await, Answer::Known(_)));
    }
    order_move(&source, &key).await;
    (source, key)
}

async fn move_a_queue(world: &Arc<World>) {
    let (source, key) = begin_move(world, &[AT_MOST_ONCE, b"of a node that is down"].concat()).await;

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
#[ignore = "simulates three shards"]
fn a_move_waits_for_a_parked_pop_and_then_rolls_back() {
    simulate(number("KV_SEED").unwrap_or(1), move_a_queue).unwrap_or_else(|failure| panic!("{failure}"));
}

async fn outwait_a_proxy(world: &Arc<World>) {
    let name = [THROUGH_PROXY, b"of a proxy that has died"].concat();
    let (_, key) = begin_move(world, &name).await;

    sleep(PROXIED_TIME_MAX + Duration::from_secs(5)).await;
    assert!(matches!(write(world, &key, ParkOp::Return { name: &name }.on(&key)).await, Answer::Known(_)));
    settle(world).await;

    let mut states = (2..=3).map(|shard| world.leader(shard).expect("it has a leader").local());
    let state = states.find(|state| state.owns(&key)).expect("the slot has moved");
    let queue = ListRef::of(state.get(&key)).expect("a list");
    assert_eq!([queue.get(0), queue.get(1)], [Some(&b"first"[..]), Some(b"second")]);
}

#[test]
#[ignore = "simulates three shards"]
fn a_move_outwaits_the_pop_of_a_dead_proxy_and_takes_its_element_along() {
    simulate(number("KV_SEED").unwrap_or(1), outwait_a_proxy).unwrap_or_else(|failure| panic!("{failure}"));
}
