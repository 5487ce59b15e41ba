//! A move of a queue whose popped job is parked for a node that does not come back.

use std::sync::Arc;
use std::time::Duration;

use kv_store::{End, Kind, ListOp, ListRef, ParkOp};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::world::World;
use super::{calm_source, number, order_move, settle, simulate};
use crate::clients::tickets::AT_MOST_ONCE;
use crate::ownership::Ownership;
use crate::shards::host::Host;

async fn move_a_queue(world: &Arc<World>) {
    let (source, key) = calm_source(world).await;
    let name = [AT_MOST_ONCE, b"of a node that is down"].concat();
    let push = ListOp::Push { end: End::Back, values: vec![b"first", b"second"], if_present: false };
    let pop = ParkOp::Pop { name: &name, kind: Kind::List, end: End::Front, count: 1, others: Vec::new() };
    for op in [push.on(&key), pop.on(&key)] {
        assert!(matches!(write(world, &key, op).await, Answer::Known(_)));
    }
    order_move(&source, &key).await;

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
