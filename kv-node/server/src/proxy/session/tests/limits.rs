//! Heavy clients and silent proxies, on nodes that keep few results.

use bytes::BytesMut;
use futures::future::join_all;
use kv_node_proxy::frame::ToNode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::state::leader;
use super::world::{Connection, Fault, Moment, World};

const KEPT_BYTES: usize = 32 << 10;

#[tokio::test]
async fn pipelines_with_more_results_than_a_node_keeps_survive_a_failover() {
    const COUNT: usize = 400;

    let world = World::start_keeping(KEPT_BYTES).await;
    let mut clients = [(); 12].map(|()| world.proxied());
    join_all(clients.iter_mut().map(|client| client.ask(""))).await;

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    let run = async |(number, client): (usize, &mut Connection)| {
        let [request, reply] = match number % 4 {
            0 => [format!("MULTI; INCR {number}; EXEC"), "+OK +QUEUED *1 :".to_owned()],
            _ => [format!("INCR {number}"), ":".to_owned()],
        };
        let expected: Vec<_> = (1..=COUNT).map(|count| format!("{reply}{count}")).collect();
        assert_eq!(client.ask(&vec![request; COUNT].join("; ")).await, expected.join(" "));
    };
    join_all(clients.iter_mut().enumerate().map(run)).await;
    world.stop().await;
}

#[tokio::test]
async fn a_pipeline_waits_for_its_proxy_sooner_if_its_results_are_large() {
    let world = World::start_keeping(KEPT_BYTES).await;
    let value = "x".repeat(2000);
    let swaps = |count| vec![format!("GETSET key {value}"); count].join("; ");
    let mut client = world.proxied();
    client.ask(&swaps(3)).await;

    // Short requests, so that all arrive together.
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    let replies = client.ask(&["COPY key copy; GETSET copy 1; DEL copy"; 40].join("; ")).await;
    assert!(replies == vec![format!(":1 $2000 {value} :1"); 40].join(" "), "{:?}", world.cluster.close_reasons);
    world.stop().await;
}

#[tokio::test]
async fn a_silent_proxy_gets_only_a_part_of_its_pipeline_and_holds_up_no_other() {
    let world = World::start_keeping(KEPT_BYTES).await;
    let mut silent = Connection::link(leader(&world).expect("it is ready"), 1, false).await;
    silent.skip_frames(2).await;
    silent.send_input(1, &"INCR n\r\n".repeat(1000)).await;
    let mut client = world.proxied();
    while client.ask("EXISTS n").await != ":1" {}

    assert!(client.ask(&["INCR other"; 300].join("; ")).await.ends_with(":300"));
    let count: usize = client.ask("INCRBY n 0").await[1..].parse().expect("a number");
    assert!(count < 100, "{count}");
    world.stop().await;
}

/// A closed socket takes the first replies, and is reset by them.
#[tokio::test]
async fn the_writes_of_a_client_that_closes_at_once_have_run_before_its_second_replies() {
    let world = World::start_keeping(KEPT_BYTES).await;
    let mut link = Connection::link(leader(&world).expect("it is ready"), 1, false).await;
    link.skip_frames(2).await;

    let mut frames = BytesMut::new();
    ToNode::Input { acknowledged: 1, bytes: "INCR n\r\n".repeat(500).as_bytes() }.encode(&mut frames);
    ToNode::End { silence_ms: 0 }.encode(&mut frames);
    link.0.write_all(&frames).await.expect("the node reads");

    let mut output = Vec::new();
    link.0.read_to_end(&mut output).await.expect("the node ends the link");
    let rest: String = (100..=500).map(|count| format!(":{count}\r\n")).collect();
    assert!(String::from_utf8_lossy(&output).contains(&rest), "a frame is among the later replies");
    world.stop().await;
}
