//! A subscriber's position stays recent, so that nodes can restart in quick succession.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_proxy::frame::ToProxy;
use tokio::io::AsyncReadExt;

use super::state::leader;
use super::world::{Connection, Fault, Moment, World, until};
use crate::node::calls;
use crate::proxy::session::token::Token;
use crate::pubsub::subscriptions::Kind;

#[tokio::test]
async fn a_resumed_subscriber_needs_its_earlier_leader_no_longer() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("HELLO 3; SUBSCRIBE news").await;

    // From the second fault on, the members answer as if they had restarted.
    for node in &world.cluster.nodes {
        let pubsub = Arc::clone(&node.pubsub);
        let replication = Arc::clone(&node.replication);
        let cluster = Arc::downgrade(&world.cluster);
        node.backend.serve_calls(Box::new(move |call| {
            let has_restarted = cluster.upgrade().is_none_or(|cluster| cluster.faults.lock().is_empty());
            let pubsub = Arc::clone(&pubsub);
            let replication = Arc::clone(&replication);
            Box::pin(async move {
                match &call[..] {
                    [calls::KEPT_MESSAGES, ..] if has_restarted => Bytes::from_static(&[0]),
                    [calls::KEPT_MESSAGES, call @ ..] => pubsub.answer_about_messages(call).await,
                    [calls::KEPT_NOTES, call @ ..] => replication.answer_about_notes(call).await,
                    _ => Bytes::new(),
                }
            })
        }));
    }
    *world.cluster.meanwhile.lock() = "INCR n";
    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::FreshLeader), (Moment::NextInput, Fault::Lost)];
    assert_eq!(client.ask("PING").await, "+PONG");
    world.stop().await;
}

#[tokio::test]
async fn a_node_that_stops_gives_its_subscribers_a_last_position() {
    let world = World::start().await;
    let node = leader(&world).expect("it is ready");
    let mut link = Connection::link(node, 1, false).await;
    link.skip_frames(2).await;
    link.send_input(1, "SUBSCRIBE news\r\n").await;
    until(|| node.pubsub.subscribers_count(Kind::Channel, b"news") == 1).await;
    world.direct().ask("INCR n").await;
    node.backend.barrier().await.expect("it has a quorum");
    let applied = node.backend.replica().expect("it is ready").summary().applied;

    node.is_stopping.store(true, Relaxed);
    node.connections.all().iter().for_each(|connection| connection.signal.stop());
    let mut frames = Vec::new();
    link.0.read_to_end(&mut frames).await.expect("the link ends");

    let mut rest = &frames[..];
    let mut position = None;
    while let Some((ToProxy::Output(output), length)) = ToProxy::decode(rest, usize::MAX).expect("a frame") {
        position = Some(Token::decode(output.token).expect("a token").position);
        rest = &rest[length + output.following_bytes as usize..];
    }
    assert!(position >= Some(applied), "{position:?} is before {applied:?}");
    world.stop().await;
}
