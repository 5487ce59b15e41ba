//! A client of the proxy on one shard, whose slots move to another one while it has no link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_store::Index;
use kv_store::unstable::{Slots, slot_of};

use super::world::{Connection, Fault, Moment, World};
use crate::clients::shard_positions::ShardPosition;
use crate::node::Node;
use crate::node::options::ShardOptions;
use crate::planted::{Mistake, PLANTED};
use crate::pubsub::other_shards::Progress;
use crate::shards::ownership::{Outgoing, Ownership, Phase};

/// The reply for a key with the hash tag `a`, once its slot has left.
const MOVED: &str = "-MOVED 15495 127.0.0.1:7002";

/// Shard 1 with all slots, behind a proxy that has a port for shard 2 too.
async fn start() -> (World, Connection) {
    let peers = BTreeMap::from([(1, Vec::new())]);
    let world = World::start_as(Some(ShardOptions { shard: 1, peers, is_listed: true, starts_divided: true })).await;
    let raft = world.cluster.nodes[0].replication.cluster_id().expect("it is ready");
    world.cluster.log(vec![Ownership { is_undivided: false, ..Ownership::undivided(raft, None) }.to_op()]).await;
    world.proxy.set_ports([(1, 7001), (2, 7002)].into());

    let mut client = world.proxied();
    client.ask("").await;
    (world, client)
}

fn ownership(world: &World) -> Ownership {
    world.cluster.nodes[0].backend.with_state(Ownership::of).expect("it is a shard")
}

fn slot_of_a() -> Slots {
    slot_of(b"a").to_string().parse().expect("it is a slot")
}

/// The ops that give the slot of the hash tag `a` to each of these shards in turn.
fn moves_to(world: &World, shards: &[u64]) -> Vec<Bytes> {
    let mut own = ownership(world);
    let slots = slot_of_a();
    let mut ops = Vec::new();
    for &shard in shards {
        own.claims = own.claims.merged(&own.claims.next(&slots, shard));
        own.epoch += 1;
        if shard == 1 {
            own.slots = &own.slots | &slots;
        } else {
            own.slots = &own.slots - &slots;
            own.note_release(&slots, shard, world.cluster.nodes[0].backend.clock_ms());
        }
        ops.push(own.to_op());
    }
    ops
}

async fn freeze(world: &World) {
    let mut own = ownership(world);
    own.outgoing = Some(Outgoing {
        to: 2,
        slots: slot_of_a(),
        bytes_per_second: None,
        attempt: 1,
        phase: Phase::Frozen,
        is_sealed: false,
        announced_ms: None,
    });
    world.cluster.log(vec![own.to_op()]).await;
}

/// The link fails at this moment, and the slot moves before the client resumes.
fn move_at(world: &World, moment: Moment, fault: Fault, shards: &[u64]) {
    *world.cluster.ops_meanwhile.lock() = moves_to(world, shards);
    *world.cluster.faults.lock() = vec![(moment, fault)];
}

fn leader_of(world: &World) -> Arc<Node> {
    Arc::clone(super::state::leader(world).expect("it has served a client"))
}

fn followers(world: &World) -> Vec<Arc<Node>> {
    let leader = leader_of(world);
    world.cluster.nodes.iter().filter(|node| !Arc::ptr_eq(node, &leader)).cloned().collect()
}

/// Shard 2 tells these nodes that its messages go on after this entry.
fn report(nodes: &[Arc<Node>], index: u64, missed_age: Option<Duration>) {
    for node in nodes {
        let position = ShardPosition { log: "second".into(), index: Index::new(index), term: 2, epoch: 1 };
        node.pubsub.note_progress_of_shard(2, Progress { position, quiet_after: Some(Index::new(index)), missed_age });
    }
}

/// These nodes get a message of shard 2, whose text is the index of its entry.
fn publish(nodes: &[Arc<Node>], index: u64, channel: &'static str) {
    for node in nodes {
        node.pubsub.deliver_from_shard(2, Index::new(index), &[[channel.into(), index.to_string().into()]]);
    }
}

fn news(index: u64) -> String {
    format!(">3 $7 message $4 news $2 {index} ")
}

/// The replies to pipelines that have run just before their slot left. In each, the first requests
/// are answered before the link fails.
async fn replies_after_move(mistake: Option<Mistake>) -> Vec<String> {
    let (world, mut client) = start().await;
    PLANTED.set(mistake);
    let mut replies = Vec::new();
    for (answered, lost) in [
        ("", "INCR {a}op"),
        ("", "GET {a}pipeline; INCR {a}pipeline; INCR {b}pipeline"),
        ("", "EVAL \"return(redis.call('incr',KEYS[1]))\" 1 {a}script"),
        ("", "MULTI; INCR {a}whole; EXEC"),
        ("", "MULTI; EVAL \"return(redis.call('incr',KEYS[1]))\" 1 {a}job; EXEC"),
        ("WATCH {a}open; MULTI; INCR {a}open", "EXEC"),
        ("RPUSH {a}queue job", "BLPOP {a}queue 0"),
    ] {
        if !answered.is_empty() {
            client.send(answered).await;
            client.read_to(if answered.contains("MULTI") { "+QUEUED" } else { ":1" }).await;
        }
        move_at(&world, Moment::NextReply, Fault::NewTerm, &[2]);
        replies.push(client.ask(lost).await);
        if mistake.is_some() {
            break;
        }

        assert_eq!(client.ask("INCR {a}later; GET {b}other").await, format!("{MOVED} $-1"));
        world.cluster.log(moves_to(&world, &[1])).await;
    }
    world.stop().await;
    replies
}

#[tokio::test]
async fn a_write_that_has_run_before_its_slot_left_gets_its_reply() {
    let transaction = "+OK +QUEUED *1 :1";
    let expected = [":1", "$-1 :1 :1", ":1", transaction, transaction, "*1 :1", "*2 $8 {a}queue $3 job"];
    assert_eq!(replies_after_move(None).await, expected);
    assert_eq!(replies_after_move(Some(Mistake::SlotCheckedBeforeOutcome)).await, [MOVED]);
}

#[tokio::test]
async fn a_request_that_has_not_run_is_redirected() {
    let (world, mut client) = start().await;
    move_at(&world, Moment::NextInput, Fault::NewTerm, &[2]);
    assert_eq!(client.ask("INCR {a}n; INCR {b}n").await, format!("{MOVED} :1"));
    world.cluster.log(moves_to(&world, &[1])).await;

    client.send("MULTI; INCR {a}n").await;
    client.read_to("+QUEUED").await;
    move_at(&world, Moment::NextInput, Fault::NewTerm, &[2]);
    assert_eq!(client.ask("EXEC").await, MOVED);
    world.cluster.log(moves_to(&world, &[1])).await;

    client.send("BLPOP {a}queue 0").await;
    super::until(|| world.cluster.nodes.iter().flat_map(|node| node.connections.all()).any(|one| one.is_blocked()))
        .await;
    world.cluster.log(moves_to(&world, &[2])).await;
    assert_eq!(client.ask("").await, MOVED);
    assert_eq!(world.cluster.close_reasons.lock().len(), 0);
    world.stop().await;
}

#[tokio::test]
async fn a_frozen_slot_refuses_its_request_and_the_client_goes_on() {
    let (world, mut client) = start().await;
    freeze(&world).await;

    assert!(client.ask("INCR {a}n").await.starts_with("-TRYAGAIN the slot is being moved"));
    assert_eq!(client.ask("INCR {b}n").await, ":1");
    world.stop().await;
}

#[tokio::test]
async fn no_later_link_runs_the_writes_behind_a_refusal_that_the_client_has_got() {
    let (world, mut client) = start().await;
    freeze(&world).await;
    // The proxy has no port for this shard, so a request for its slot ends the link.
    let mut own = ownership(&world);
    let slot_of_c: Slots = [slot_of(b"c")].into_iter().collect();
    own.slots = &own.slots - &slot_of_c;
    own.note_release(&slot_of_c, 3, world.cluster.nodes[0].backend.clock_ms());
    world.cluster.log(vec![own.to_op()]).await;

    client.send("INCR {a}n; GET {c}n; INCR {b}n").await;
    assert!(client.read_to("written").await.starts_with("-TRYAGAIN"));
    world.proxy.set_ports([(1, 7001), (2, 7002), (3, 7003)].into());
    assert_eq!(client.read_to(":1").await, "(closed)");
    assert_eq!(world.direct().ask("GET {b}n").await, "$-1");
    world.stop().await;
}

#[tokio::test]
async fn an_error_of_the_slot_check_before_a_write_survives_a_failover() {
    let (world, mut client) = start().await;
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    let replies = client.ask("SORT list BY weight:*; INCR n").await;
    assert!(replies.starts_with("-ERR BY option of SORT denied") && replies.ends_with(" :1"), "{replies}");
    world.stop().await;
}

#[tokio::test]
async fn only_the_ports_that_the_proxy_has_bound_are_named() {
    let (world, mut client) = start().await;
    let map = client.ask("CLUSTER NODES; CLUSTER MYID").await;
    assert!(map.contains(" 127.0.0.1:7001@0 myself,master - 0 0 2 connected 0-16383\n"), "{map}");
    world.cluster.change_leader().await;
    assert_eq!(client.ask("CLUSTER NODES; CLUSTER MYID").await, map);

    world.cluster.log(moves_to(&world, &[3])).await;
    // As a proxy of 0.1.6 does if another program has the port.
    world.proxy.set_ports([(1, 7001), (3, 0)].into());
    assert!(client.ask("GET a").await.starts_with("-ERR kv-node proxy cannot listen on the port of shard 3"));
    world.proxy.set_ports([(1, 7001), (3, 7003)].into());
    assert_eq!(client.ask("GET a").await, "-MOVED 15495 127.0.0.1:7003");
    world.stop().await;
}

#[tokio::test]
async fn a_watch_and_a_shard_channel_notice_that_their_slot_was_elsewhere() {
    let (world, mut client) = start().await;
    for (shards, end) in [(&[][..], "*1 :1"), (&[2, 1], "a WATCH before it has failed.")] {
        client.ask("WATCH {a}absent").await;
        move_at(&world, Moment::NextInput, Fault::NewTerm, shards);
        let replies = client.ask("MULTI; INCR {b}n; EXEC").await;
        assert!(replies.ends_with(end), "{replies}");
    }

    client.send("SSUBSCRIBE {a}news; SSUBSCRIBE {b}news").await;
    client.read_to(":2").await;
    move_at(&world, Moment::NextReply, Fault::NewTerm, &[2, 1]);
    world.direct().ask("SPUBLISH {a}news last").await;
    assert_eq!(client.read_to(":1").await, "*3 $8 smessage $7 {a}news $4 last *3 $12 sunsubscribe $7 {a}news :1 ");

    // The next leader neither repeats the end of that subscription, nor loses the other one.
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    world.direct().ask("SPUBLISH {a}news unwanted; SPUBLISH {b}news next").await;
    assert_eq!(client.read_to("next").await, "*3 $8 smessage $7 {b}news $4 next ");
    world.stop().await;
}

#[tokio::test]
async fn a_subscriber_gets_each_message_of_another_shard_once() {
    let (world, mut client) = start().await;
    let all = &world.cluster.nodes;
    report(all, 10, None);
    client.ask("HELLO 3; SUBSCRIBE news").await;

    // The next leader has more than the client has got.
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    publish(&followers(&world), 11, "news");
    publish(&[leader_of(&world)], 11, "news");
    assert_eq!(client.read_to("11").await, news(11));

    // The next two leaders have less.
    let first = leader_of(&world);
    let lagging = followers(&world);
    publish(&[Arc::clone(&first)], 12, "news");
    assert_eq!(client.read_to("12").await, news(12));
    for _ in 0..2 {
        *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
        assert_eq!(client.ask("PING").await, "+PONG");
    }
    publish(&lagging, 12, "news");
    publish(all, 13, "news");
    assert_eq!(client.read_to("13").await, news(13));
    world.stop().await;
}

#[tokio::test]
async fn only_subscribers_of_keyspace_channels_resume_after_a_gap_of_another_shard() {
    let (world, mut client) = start().await;
    let all = &world.cluster.nodes;
    report(all, 10, None);
    client.ask("HELLO 3; PSUBSCRIBE __key*__:*").await;
    let mut plain = world.proxied();
    plain.ask("HELLO 3; PSUBSCRIBE __keyevent@0__:del __keyboard*").await;

    report(&followers(&world), 20, Some(Duration::ZERO));
    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
    assert_eq!(client.ask("PING").await, "+PONG");
    assert_eq!(plain.ask("PING").await, "(closed)");
    assert!(world.cluster.close_reasons.lock()[0].contains("messages of other shards"));

    // Nor does a gap of its present leader close it.
    client.ask("").await;
    report(all, 25, Some(Duration::ZERO));
    assert_eq!(client.ask("PING").await, "+PONG");

    // Clients can publish on those channels too.
    publish(all, 26, "__keyspace@0__:key");
    assert!(client.read_to("26").await.ends_with(" 26 "));
    report(&followers(&world), 30, Some(Duration::ZERO));
    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
    assert_eq!(client.ask("PING").await, "(closed)");
    world.stop().await;
}

#[tokio::test]
async fn a_resumed_subscriber_is_closed_if_a_shard_has_published_before_its_first_report() {
    let (world, mut client) = start().await;
    client.ask("HELLO 3; SUBSCRIBE news").await;
    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
    assert_eq!(client.ask("PING").await, "+PONG");

    report(&world.cluster.nodes, 10, Some(Duration::from_secs(3600)));
    assert_eq!(client.ask("PING").await, "(closed)");
    world.stop().await;
}

#[tokio::test]
async fn a_change_for_all_shards_is_not_resumed() {
    let (world, mut client) = start().await;
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    assert_eq!(client.ask("FUNCTION FLUSH").await, "(closed)");
    world.stop().await;
}
