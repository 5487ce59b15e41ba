//! The reply to an op is made again from its outcome, on any node, and for no other request.

use std::collections::BTreeSet;

use bytes::BytesMut;
use kv_node_proxy::frame::{ToNode, put_bytes};
use kv_repl::types::kind;
use kv_repl::unstable::ReplicaExt;
use tokio::io::AsyncWriteExt;

use super::state::leader;
use super::world::{Connection, Fault, Moment, World, until};
use crate::command::catalog;
use crate::command::spec::{Flags, Group, Resuming};
use crate::planted::{Mistake, PLANTED};
use crate::proxy::session::token::Token;
use crate::pubsub::subscriptions::Kind;
use crate::replication::backend::Backend;

/// Each line is a pipeline that ends with a write, so that its reads are logged.
const PIPELINES: &str = include_str!("testdata/ops.txt");
/// The writes on keys that are no ops, or only within a transaction or script.
const JOBS: &str = "sort geosearchstore georadius georadiusbymember json.numpowby";

fn pipelines() -> impl Iterator<Item = &'static str> {
    PIPELINES.lines().filter(|line| !line.starts_with('#'))
}

#[test]
fn the_pipelines_have_every_plain_write() {
    let name_of = |request: &str| request.split(' ').next().unwrap_or_default().to_lowercase();
    let requests = pipelines().flat_map(|line| line.split("; "));
    let used: BTreeSet<String> = requests.chain(JOBS.split(' ')).map(name_of).collect();
    let missing: Vec<_> = catalog()
        .by_number()
        .iter()
        .filter(|command| command.flags.contains(Flags::WRITE) && Resuming::of_command(command) == Resuming::Plain)
        .filter(|command| !matches!(command.group, Group::Search | Group::Scripting))
        .map(|command| command.name.split('|').next().unwrap_or_default())
        .filter(|name| !used.contains(*name))
        .collect();
    assert_eq!(missing, [""; 0]);
}

#[tokio::test]
async fn every_op_gets_its_reply_from_the_outcome_on_another_node() {
    let world = World::start().await;
    let mut direct = world.direct();
    let mut expected = Vec::new();
    for pipeline in pipelines() {
        expected.push(direct.ask(pipeline).await);
    }
    direct.ask("FLUSHALL").await;

    let replica = world.cluster.nodes[0].backend.replica().expect("it has a log");
    let before = Backend::barrier(replica).await.expect("it has a quorum");
    let mut client = world.proxied();
    client.ask("").await;
    for (pipeline, expected) in pipelines().zip(expected) {
        assert!(!expected.contains("-ERR") && !expected.contains("-WRONG"), "{pipeline}: {expected}");
        *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::FreshLeader)];
        assert_eq!(client.ask(pipeline).await, expected, "{pipeline}");
    }

    let last = Backend::barrier(replica).await.expect("it has a quorum");
    let entries = || replica.applied_entries(before.next(), usize::MAX).expect("the log has them");
    until(|| entries().last().is_some_and(|entry| entry.index() >= last)).await;
    assert!(entries().iter().all(|entry| entry.kind() != kind::RECEIPT), "a write was a job");
    world.stop().await;
}

async fn count_of_lost_publish(mistake: Option<Mistake>) -> String {
    PLANTED.set(mistake);
    let world = World::start().await;
    let mut subscriber = world.direct();
    subscriber.send("SUBSCRIBE news").await;
    until(|| world.cluster.nodes.iter().all(|node| node.pubsub.receivers_count(Kind::Channel, b"news") == 1)).await;
    let mut client = world.proxied();
    client.ask("").await;

    *world.cluster.meanwhile.lock() = "CLIENT KILL TYPE pubsub";
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    let reply = client.ask("PUBLISH news text").await;
    world.stop().await;
    reply
}

#[tokio::test]
async fn a_message_keeps_the_number_of_its_receivers() {
    assert_eq!(count_of_lost_publish(None).await, ":1");
    assert_eq!(count_of_lost_publish(Some(Mistake::ReceiversCountedAgain)).await, ":0");
}

/// Resumes with this token as a user, and sends requests of which the last one gets the reply 1.
async fn send_as_proxy(world: &World, attempt: u64, token: &Token, user: &str, requests: &str) -> String {
    let mut link = Connection::link(leader(world).expect("it is ready"), attempt, true).await;
    link.skip_frames(1).await;

    let mut frames = BytesMut::new();
    let mut encoded = Vec::new();
    token.encode(&mut encoded);
    ToNode::Resume { offset: 0, silence_ms: 0, items_count: 1, has_sent_more: true, token: &encoded }
        .encode(&mut frames);
    let mut login = Vec::new();
    put_bytes(&mut login, user.as_bytes());
    ToNode::Item { key: b"a", value: &[&login[..], b"any"].concat() }.encode(&mut frames);
    link.0.write_all(&frames).await.expect("the node reads");
    link.skip_frames(2).await;

    link.send_input(u64::MAX, &format!("{requests}; ").replace("; ", "\r\n")).await;
    link.read_to(":1").await
}

/// A cluster with two users, and the token of a client that is logged in and has no reply.
async fn start_forging() -> (World, Token) {
    let world = World::start().await;
    let users = "ACL SETUSER ada on nopass ~* +hexists +incr +eval +@transaction; ACL SETUSER bob on nopass ~n +incr";
    world.direct().ask(&format!("HSET hash field secret; {users}")).await;
    let node = leader(&world).expect("it is ready");
    let floor = node.backend.barrier().await.expect("it has a quorum");
    let cluster = *node.attachments.cluster(&*node.backend).expect("it is ready");
    (world, Token { cluster, floor, is_logged_in: true, ..Token::default() })
}

/// What a client gets that has run `HEXISTS`, and resumes with another request or as another user.
async fn forge(mistake: Option<Mistake>, user: &str, request: &str) -> String {
    PLANTED.set(mistake);
    let (world, token) = start_forging().await;
    assert!(send_as_proxy(&world, 1, &token, "ada", "HEXISTS hash field; INCR n").await.ends_with(":1 :1 "));
    let output = send_as_proxy(&world, 2, &token, user, &format!("{request}; INCR n")).await;
    world.stop().await;
    output
}

/// The client claims that the command was queued. A receipt under the next number makes that
/// plausible, and the last link asks for the outcome of the transaction.
#[tokio::test]
async fn a_forged_transaction_never_runs_a_denied_command() {
    for (denied, secret) in [("CONFIG GET maxmemory", "maxmemory"), ("HGETALL hash", "secret")] {
        let (world, token) = start_forging().await;
        let script = "EVAL \"redis.call('incr', 'other')\" 0; HEXISTS hash field";
        send_as_proxy(&world, 1, &Token { first: 2, answered: 2, ..token.clone() }, "ada", script).await;

        for (attempt, answered) in [(2, 2), (3, 3)] {
            let requests = format!("MULTI; {denied}; HEXISTS hash field; INCR other; EXEC; HEXISTS hash field");
            let output = send_as_proxy(&world, attempt, &Token { answered, ..token.clone() }, "ada", &requests).await;
            assert!(!output.contains(secret), "{output}");
        }
        world.stop().await;
    }
}

/// A debug build hashes these keys for seconds. On the only thread, that would stop the heartbeats,
/// and a client with so many watches does not outlast an election.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_transaction_that_watches_more_than_an_op_can_hold_is_a_job() {
    let world = World::start().await;
    let keys: Vec<_> = (0..300).map(|number| format!("{number:060000}")).collect();
    let [sets, watches] =
        ["INCR", "WATCH"].map(|name| keys.iter().map(|key| format!("{name} {key}")).collect::<Vec<_>>());
    let mut client = world.proxied();
    client.ask(&sets.join("; ")).await;
    client.ask(&watches.join("; ")).await;
    assert_eq!(client.ask("MULTI; INCR n; EXEC").await, "+OK +QUEUED *1 :1");
    world.stop().await;
}

#[tokio::test]
async fn an_outcome_is_given_only_to_its_user_and_for_its_request() {
    assert!(forge(None, "ada", "HEXISTS hash field").await.ends_with(":1 :1 "));
    for (user, request) in [("ada", "HGETALL hash"), ("bob", "HEXISTS hash field")] {
        let output = forge(None, user, request).await;
        assert!(output.ends_with("executed under its number(closed)"), "{output}");
    }
    assert!(forge(Some(Mistake::OutcomeForOtherRequest), "ada", "HGETALL hash").await.contains("secret"));
}
