//! A write that waits is dropped only if its client has given up.

use std::time::Duration;

use kv_repl::unstable::ReplicaExt;
use tokio::io::AsyncWriteExt;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::state::leader;
use super::world::{World, until};
use crate::replication::backend::testing::PATIENCE;

/// Three clients send this write, with 1, 10 and 100 as its last argument, until the `obstacle`
/// ends.
async fn check_departures(world: &World, write: &str, obstacle: impl Future<Output = ()>) {
    let [mut leaving, mut half_closing, mut patient] = [(); 3].map(|()| world.proxied());
    for client in [&mut leaving, &mut half_closing, &mut patient] {
        assert_eq!(client.ask("EXISTS n").await, ":0");
    }

    leaving.send(&format!("{write} 100; MULTI; {write} 1000; EXEC")).await;
    patient.send(&format!("{write} 1")).await;
    half_closing.send(&format!("{write} 10")).await;
    half_closing.0.shutdown().await.unwrap();
    pass_on().await;
    sleep(Duration::from_millis(1100)).await;
    leaving.0.shutdown().await.unwrap();
    pass_on().await;
    obstacle.await;

    assert!(leaving.read_to("(never)").await.ends_with("(closed)"));
    assert!(half_closing.read_to("(never)").await.starts_with(":1"));
    assert!(patient.ask("").await.starts_with(":1"));
    assert_eq!(world.direct().ask("GET n").await, "$2 11");
}

#[tokio::test]
async fn a_script_behind_a_looping_one_is_dropped_if_its_client_has_left_and_a_plain_write_never_waits() {
    let world = World::start().await;
    let mut looping = world.direct();
    looping.send("EVAL \"while true do end\" 0").await;
    until(|| world.cluster.nodes.iter().any(|node| node.jobs.running_script() != 0)).await;
    assert_eq!(world.proxied().ask("GET a; SET a 1; MULTI; INCR a; EXEC").await, "$-1 +OK +OK +QUEUED *1 :2");

    let killing = async { assert_eq!(world.direct().ask("SCRIPT KILL").await, "+OK") };
    check_departures(&world, "EVAL \"return redis.call('incrby', 'n', ARGV[1])\" 0", killing).await;
    world.stop().await;
}

#[tokio::test]
async fn an_op_behind_a_lock_of_the_log_is_dropped_if_its_client_has_left() {
    let world = World::start().await;
    let replica = leader(&world).and_then(|node| node.backend.replica()).expect("it is ready");
    let lock = replica.lock_log(PATIENCE).await.expect("it leads");
    check_departures(&world, "INCRBY n", async { drop(lock) }).await;
    world.stop().await;
}

/// Lets the tasks of the proxy, the wire and the session take what was sent. They share one thread.
async fn pass_on() {
    for _ in 0..100 {
        yield_now().await;
    }
}
