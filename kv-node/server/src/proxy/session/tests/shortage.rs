//! The client of a proxy, whose leader is out of memory.

use std::time::Duration;

use super::world::{Fault, Moment, World};
use crate::memory::headroom::Patience;

/// Makes all nodes refuse the writes that add data.
fn exhaust_memory(world: &World) {
    for node in &world.cluster.nodes {
        node.buffers.headroom.set(0, Patience { wait_time_max: Duration::ZERO, ends_in_refusal: true });
    }
}

#[tokio::test]
async fn a_refusal_keeps_the_connection_and_the_order_of_its_pipeline_during_a_move() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("SET key old").await;
    exhaust_memory(&world);

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    let replies = client.ask("SET key new; GET key; DEL key; EXISTS key").await;
    assert!(replies.starts_with("-OOM ") && replies.ends_with(" $3 old :1 :0"), "{replies}");
    world.stop().await;
}

#[tokio::test]
async fn a_script_is_refused_only_if_its_first_write_adds_data() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("MSET lock 1 job 1").await;
    exhaust_memory(&world);

    assert_eq!(client.ask("EVAL \"return redis.call('del', 'lock')\" 0").await, ":1");
    let adding = "EVAL \"return redis.call('set', 'new', 1)\" 0";
    for requests in [adding.to_owned(), format!("MULTI; {adding}; DEL job; EXEC")] {
        let replies = client.ask(&requests).await;
        assert!(replies.contains("OOM this node is out of memory"), "{replies}");
    }
    assert_eq!(client.ask("KEYS *").await, "*1 $3 job");
    world.stop().await;
}
