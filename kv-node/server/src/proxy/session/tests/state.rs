//! What a client keeps when the leader changes, and what a made-up state cannot gain.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};
use kv_node_proxy::frame::{ClientHello, Hello, ToNode, ToProxy, put_bytes};
use kv_repl::Role;
use kv_store::Space;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::world::{self, Fault, Moment, World, connect, until};
use crate::clients::connections::Connection;
use crate::node::Node;
use crate::node::calls;
use crate::proxy::attachment::Attachment;
use crate::proxy::session::token::Token;
use crate::pubsub::subscriptions::Kind;
use crate::replication::backend::testing::PATIENCE;

pub(super) fn leader(world: &World) -> Option<&Arc<Node>> {
    world.cluster.nodes.iter().find(|node| node.backend.role() == Role::Leader)
}

/// Waits until the leader has a client of the proxy that is like this.
pub(super) async fn until_attached(world: &World, is_so: impl Fn(&Connection) -> bool) {
    let has = |node: &Arc<Node>| node.connections.all().iter().any(|one| one.attachment.is_some() && is_so(one));
    until(|| leader(world).is_some_and(has)).await;
}

#[tokio::test]
async fn a_client_keeps_its_user_its_id_and_its_settings() {
    let world = World::start().await;
    world.direct().ask("ACL SETUSER ada on >secret ~ada:* &* +@all").await;
    let mut client = world.proxied();
    client
        .ask("HELLO 3 AUTH ada secret SETNAME worker; SELECT 2; CLIENT SETINFO LIB-NAME test; CLIENT NO-TOUCH ON")
        .await;
    let look = "ACL WHOAMI; CLIENT ID; CLIENT GETNAME; GET ada:n; GET other; CLIENT INFO";
    let lasting = |replies: String| {
        let is_passing = |word: &&str| ["age=", "idle=", "="].iter().any(|start| word.starts_with(start));
        replies.split(' ').filter(|word| !is_passing(word)).collect::<Vec<_>>().join(" ")
    };
    let before = lasting(client.ask(look).await);
    assert!(["ada", "_ -NOPERM", "db=2", "lib-name=test"].iter().all(|part| before.contains(part)), "{before}");

    world.cluster.change_leader().await;
    until_attached(&world, |_| true).await;
    assert_eq!(lasting(client.ask(look).await), before);

    world.direct().ask("ACL SETUSER ada resetpass >other").await;
    world.cluster.change_leader().await;
    assert_eq!(client.read_to("(never)").await, "(closed)");
    world.stop().await;
}

#[tokio::test]
async fn a_cache_is_emptied_and_then_tracked_again() {
    let world = World::start().await;
    let [mut own, mut source, mut target] = [(); 3].map(|()| world.proxied());
    own.ask("HELLO 3; CLIENT TRACKING ON; GET key").await;
    let id = target.ask("CLIENT ID").await;
    target.send("SUBSCRIBE __redis__:invalidate").await;
    target.read_to(":1").await;
    assert_eq!(source.ask(&format!("CLIENT TRACKING ON REDIRECT {} BCAST PREFIX k", &id[1..])).await, "+OK");

    world.cluster.change_leader().await;
    assert_eq!(own.read_to("_").await, ">2 $10 invalidate _ ");
    assert!(target.read_to("$-1").await.contains("__redis__:invalidate"));

    own.ask("GET key").await;
    source.ask("").await;
    world.direct().ask("SET key 1").await;
    assert!(own.read_to("key").await.ends_with("invalidate *1 $3 key "));
    assert!(target.read_to("key").await.ends_with("*1 $3 key "));
    world.stop().await;
}

#[tokio::test]
async fn a_subscriber_is_not_counted_on_its_former_leader() {
    let world = World::start().await;
    let mut subscriber = world.proxied();
    subscriber.send("SUBSCRIBE news; PSUBSCRIBE n*").await;
    subscriber.read_to(":2").await;
    let counts = |node: &Node| {
        (node.pubsub.receivers_count(Kind::Channel, b"news"), node.pubsub.subscribers_count(Kind::Pattern, b"n*"))
    };
    let former = leader(&world).expect("it has served the client");
    assert_eq!(counts(former), (2, 1));

    // A leader that has died never says that its subscribers are gone.
    let mut silent = Vec::new();
    former.presence.visit(b"", |topic, _| silent.push(topic.clone()));
    let _silent: Vec<_> = silent.into_iter().map(|topic| former.presence.add(topic)).collect();
    world.cluster.change_leader().await;
    until(|| world.cluster.nodes.iter().all(|node| counts(node) == (2, 1))).await;
    until_attached(&world, |_| true).await;
    assert_eq!(subscriber.ask("UNSUBSCRIBE; PUNSUBSCRIBE").await.matches("unsubscribe").count(), 2);
    until(|| world.cluster.nodes.iter().all(|node| counts(node) == (0, 0))).await;
    world.stop().await;
}

/// Celery sends such requests for each task, and does not wait for their replies.
#[tokio::test]
async fn subscriptions_wait_neither_for_the_proxy_nor_for_other_nodes() {
    let world = World::start().await;
    let node = leader(&world).expect("it is ready");
    let mut link = world::Connection::link(node, 1, false).await;
    until_attached(&world, |_| true).await;

    // When another node hears of the first subscription, the leader must have the last one.
    let (counts, mut heard) = tokio::sync::mpsc::unbounded_channel();
    for other in world.cluster.nodes.iter().filter(|other| !Arc::ptr_eq(other, node)) {
        let (presence, pubsub, counts) = (other.presence.clone(), Arc::clone(&node.pubsub), counts.clone());
        other.backend.serve_calls(Box::new(move |call| {
            if call.windows(5).any(|name| name == b"first") {
                let _ = counts.send(pubsub.subscribers_count(Kind::Channel, b"last"));
            }
            Box::pin(std::future::ready(presence.answer_call(&call[1..])))
        }));
    }

    link.send_input(1, "SUBSCRIBE first\r\nPING\r\nSUBSCRIBE last\r\n").await;
    assert_eq!(timeout(PATIENCE, heard.recv()).await, Ok(Some(1)));
    world.stop().await;
}

/// The number of each client's present link.
fn attempts(world: &World) -> Vec<u64> {
    let all = world.cluster.nodes.iter().flat_map(|node| node.connections.all());
    all.filter_map(|one| Some(one.attachment.as_ref()?.attempt)).collect()
}

#[tokio::test]
async fn a_write_behind_a_large_read_needs_no_new_link() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("HELLO 3; SETRANGE large 70000 x; CLIENT TRACKING ON").await;
    let before = attempts(&world);

    client.send("SET other 2; GET large; SET other 3; ECHO last").await;
    let replies = client.read_to("last").await.replace('\0', "");
    assert_eq!(replies, "+OK $70001 x >2 $10 invalidate _ +OK $4 last ", "the reply to a write has an invalidation");
    assert_eq!(attempts(&world), before);
    world.stop().await;
}

/// Requests and replies are both longer than the pipes and the window of the link together.
#[tokio::test]
async fn a_client_can_send_a_long_pipeline_of_large_reads_and_writes_before_it_reads() {
    let world = World::start().await;
    let mut client = world.proxied();
    let value = |number: usize| format!("{number:030000}");
    client.ask(&format!("SET page {}", value(0))).await;
    let before = attempts(&world);

    let requests: Vec<_> = (1..=200).map(|number| format!("GET page; SET page {}", value(number))).collect();
    let replies = timeout(PATIENCE, client.ask(&requests.join("; "))).await.expect("no write waits for a timer");
    let expected: Vec<_> = (0..200).map(|number| format!("$30000 {} +OK", value(number))).collect();
    assert!(replies == expected.join(" "), "each read sees the write before it");
    assert_eq!(attempts(&world), before);
    world.stop().await;
}

#[tokio::test]
async fn writes_between_selections_and_refusals_need_no_new_link() {
    let world = World::start().await;
    world.direct().ask("ACL SETUSER ada on nopass ~ada +@all").await;
    let mut client = world.proxied();
    client.ask("AUTH ada any").await;
    let before = attempts(&world);

    let round = "MULTI; SELECT 1; INCR ada; EXEC; GET other; INCR ada; MULTI; SELECT 0; INCR ada; EXEC";
    let replies = client.ask(&[round; 40].join("; ")).await;
    assert!(replies.ends_with(":80 +OK +QUEUED +QUEUED *2 +OK :40"), "{replies}");
    assert_eq!(attempts(&world), before);
    world.stop().await;
}

#[tokio::test]
async fn a_pipeline_goes_on_at_the_next_leader_although_its_replies_are_unread() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("SETRANGE large 2000000 x").await;
    client.send("GET large; INCR first").await;
    let mut other = world.direct();
    while other.ask("EXISTS first").await != ":1" {}

    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
    client.send("INCR second").await;
    let awaited = async { while other.ask("EXISTS second").await != ":1" {} };
    timeout(PATIENCE, awaited).await.expect("it runs before the client reads");
    world.stop().await;
}

#[tokio::test]
async fn a_node_reads_little_beyond_the_requests_that_it_runs() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("").await;
    // Each is a batch of its own, which waits for the acknowledgment of the one before.
    let name = "x".repeat(20_000);
    let requests = format!("CLIENT SETNAME {name}; ").repeat(400);
    let ahead_bytes = || {
        let all = leader(&world).into_iter().flat_map(|node| node.connections.all());
        let ahead = |one: &Attachment| one.input_limit.load(Relaxed).saturating_sub(one.first_request() * 20_000);
        all.filter_map(|one| one.attachment.as_deref().map(ahead)).max().unwrap_or(0)
    };
    let watching = async {
        loop {
            assert!(ahead_bytes() < 3 << 20);
            tokio::task::yield_now().await;
        }
    };
    let replies = tokio::select! { replies = client.ask(&requests) => replies, never = watching => never };
    assert_eq!(replies.matches("+OK").count(), 400);
    world.stop().await;
}

#[tokio::test]
async fn all_links_together_may_send_little_ahead_also_after_a_move() {
    const CLIENTS_COUNT: u64 = 40;

    let world = World::start().await;
    // Each request is a batch of its own, and has this length.
    let name = "x".repeat(10_000 - "CLIENT SETNAME \r\n".len());
    let requests = format!("CLIENT SETNAME {name}; ").repeat(10);
    let mut clients: Vec<_> = (0..CLIENTS_COUNT).map(|_| world.proxied()).collect();
    for round in 1..=2 {
        for replies in futures::future::join_all(clients.iter_mut().map(|client| client.ask(&requests))).await {
            assert_eq!(replies.matches("+OK").count(), 10);
        }

        let links = leader(&world).expect("a node leads").connections.all();
        let limits = links.iter().filter_map(|one| Some(one.attachment.as_ref()?.input_limit.load(Relaxed)));
        let ahead_bytes: u64 = limits.map(|limit| limit - round * 100_000).sum();
        assert!(ahead_bytes < 17 << 20, "the proxy may send {ahead_bytes} bytes");
        world.cluster.change_leader().await;
    }
    world.stop().await;
}

#[tokio::test]
async fn a_reader_of_new_entries_misses_none_during_a_move() {
    let world = World::start().await;
    world.direct().ask("XADD stream 1-1 job old").await;
    let mut client = world.proxied();
    client.ask("").await;

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    client.send("XREAD BLOCK 0 STREAMS stream $").await;
    until_attached(&world, Connection::is_blocked).await;
    world.direct().ask("XADD stream 2-1 job new").await;
    assert!(client.read_to("new").await.contains("2-1"));
    world.stop().await;
}

#[tokio::test]
async fn a_fresh_leader_gets_notifications_and_shard_messages_from_another_member() {
    let world = World::start().await;
    world.direct().ask("CONFIG SET notify-keyspace-events KA").await;
    let mut client = world.proxied();
    client.ask("HELLO 3; SUBSCRIBE __keyspace@0__:list; SSUBSCRIBE news").await;

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::FreshLeader)];
    world.direct().ask("MULTI; RPUSH list 1; SET other 1; PUBLISH news plain; SPUBLISH news last; EXEC").await;
    let expected = ">3 $7 message $19 __keyspace@0__:list $5 rpush >3 $8 smessage $4 news $4 last ";
    assert_eq!(client.read_to("last").await, expected);
    assert_eq!(client.ask("").await, "");
    world.stop().await;
}

#[tokio::test]
async fn a_client_waits_for_a_member_that_cannot_tell_its_reply_at_first() {
    let world = World::start().await;
    for node in &world.cluster.nodes {
        let replication = Arc::clone(&node.replication);
        let has_refused = AtomicBool::new(false);
        node.backend.serve_calls(Box::new(move |call| {
            let answers = call[0] == calls::KEPT_NOTES && has_refused.swap(true, Relaxed);
            let replication = Arc::clone(&replication);
            Box::pin(
                async move { if answers { replication.answer_about_notes(&call[1..]).await } else { Bytes::new() } },
            )
        }));
    }
    let mut client = world.proxied();
    client.ask("").await;

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::FreshLeader)];
    assert_eq!(client.ask("INCR n").await, ":1");
    world.stop().await;
}

#[tokio::test]
async fn a_client_is_closed_if_no_member_has_its_reply_or_its_messages() {
    let world = World::start().await;
    for (first, own, others) in [("", "INCR n", ""), ("HELLO 3; SUBSCRIBE news", "", "PUBLISH news lost")] {
        let mut client = world.proxied();
        client.ask(first).await;

        *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::AllFresh)];
        client.send(own).await;
        world.direct().ask(others).await;
        assert_eq!(client.read_to("(never)").await, "(closed)");
    }
    assert_eq!(world.direct().ask("GET n").await, "$1 1");
    world.stop().await;
}

#[tokio::test]
async fn an_error_in_a_discarded_transaction_before_an_executed_write_closes_nothing() {
    let world = World::start().await;
    let mut client = world.proxied();
    client.ask("").await;

    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    client.send("MULTI; GET; DISCARD; INCR n").await;
    let replies = client.read_to(":1").await;
    assert_eq!(replies, "+OK -ERR wrong number of arguments for 'get' command +OK :1 ");
    world.stop().await;
}

#[tokio::test]
async fn a_request_without_a_receipt_is_never_sent_again() {
    let world = World::start().await;
    for requests in ["CONFIG SET maxmemory-policy noeviction", "MULTI; CLIENT SETNAME ada; INCR n; EXEC"] {
        let mut client = world.proxied();
        client.ask(requests).await;
        // It can be resumed again afterwards.
        world.cluster.change_leader().await;
        until_attached(&world, |_| true).await;
        assert_eq!(client.ask("PING").await, "+PONG");

        let mut last = requests;
        if let Some(queued) = requests.strip_suffix("; EXEC") {
            client.send(queued).await;
            assert_eq!(client.read_to("+QUEUED\r\n+QUEUED").await, "+OK +QUEUED +QUEUED ");
            last = "EXEC";
        }
        *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::Lost)];
        client.send(last).await;
        assert_eq!(client.read_to("(never)").await, "(closed)");
        world.await_wires().await;
        assert!(world.cluster.faults.lock().is_empty(), "the lost reply has closed it");
    }

    let mut monitor = world.proxied();
    monitor.send("MONITOR").await;
    monitor.read_to("+OK").await;
    world.cluster.change_leader().await;
    *world.cluster.faults.lock() = vec![(Moment::After(0), Fault::Lost)];
    assert!(monitor.read_to("(never)").await.ends_with("(closed)"));
    assert_eq!(world.direct().ask("GET n").await, "$1 2");
    world.stop().await;
}

#[tokio::test]
async fn a_client_that_was_killed_or_has_left_is_not_resumed() {
    let world = World::start().await;
    let mut client = world.proxied();
    let id = client.ask("CLIENT ID").await;
    assert_eq!(world.proxied().ask(&format!("CLIENT KILL ID {}", &id[1..])).await, ":1");
    assert_eq!(client.read_to("(never)").await, "(closed)");

    let mut client = world.proxied();
    client.ask("").await;
    *world.cluster.faults.lock() = vec![(Moment::NextInput, Fault::NewTerm)];
    client.send("INCR n").await;
    client.0.shutdown().await.unwrap();
    assert_eq!(client.read_to("(never)").await, "(closed)");
    world.await_wires().await;
    assert_eq!(world.direct().ask("GET n").await, "$-1");
    world.stop().await;
}

/// The answer of the leader to a client that claims to be logged in, and to have these items.
async fn answer_to(node: &Arc<Node>, change: fn(&mut Token), items: &[(&[u8], Vec<u8>)]) -> String {
    let now = node.backend.replica().unwrap().summary();
    let cluster = *node.attachments.cluster(&*node.backend).unwrap();
    let mut token =
        Token { cluster, floor: now.applied, position: now.applied, is_logged_in: true, ..Token::default() };
    change(&mut token);
    let mut encoded = Vec::new();
    token.encode(&mut encoded);

    let mut stream = connect(node);
    let hello =
        Hello::Client(ClientHello { id: fastrand::u64(..), attempt: 1, resumes: true, ..ClientHello::default() });
    stream.write_all(&hello.to_request()).await.unwrap();
    let mut first = [0; 5];
    stream.read_exact(&mut first).await.unwrap();
    if let Some((ToProxy::Move, _)) = ToProxy::decode(&first, usize::MAX).unwrap() {
        return "Move".to_owned();
    }
    let mut frames = BytesMut::new();
    ToNode::Resume { offset: 0, silence_ms: 0, items_count: items.len() as u64, has_sent_more: true, token: &encoded }
        .encode(&mut frames);
    items.iter().for_each(|(key, value)| ToNode::Item { key, value }.encode(&mut frames));
    stream.write_all(&frames).await.unwrap();

    let mut answer = Vec::new();
    loop {
        assert!(stream.read_buf(&mut answer).await.unwrap() > 0);
        if let Some((frame, _)) = ToProxy::decode(&answer, usize::MAX).unwrap() {
            return format!("{frame:?}");
        }
    }
}

fn words(words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    words.iter().for_each(|word| put_bytes(&mut out, word));
    out
}

#[tokio::test]
async fn a_made_up_state_gains_nothing() {
    let world = World::start().await;
    let rules = "ACL SETUSER ada on >secret ~ada &ada +subscribe +watch; ACL SETUSER default >private";
    world.direct().ask(&format!("{rules}; AUTH private")).await;
    let login = |password: &str| (&b"a"[..], [&words(&[b"ada"]), password.as_bytes()].concat());
    let setting = |request: &[&[u8]]| (&b"b"[..], words(&[&words(request)]));
    let watch = |key: &[u8]| (&b"w"[..], [&[0; 32][..], &words(&[key])].concat());
    let same: fn(&mut Token) = |_| {};

    for (change, items, expected) in [
        (same, vec![login("secret"), (b"c\0ada", Vec::new()), watch(b"ada")], "Attached"),
        (same, vec![], "its login is no longer valid"),
        (same, vec![login("wrong")], "its login is no longer valid"),
        (same, vec![(b"b", vec![0; 100_000])], "does not understand"),
        (same, vec![login("secret"), (b"x", Vec::new())], "does not understand"),
        (same, vec![login("secret"), (b"c\0other", Vec::new())], "may no longer have its subscriptions"),
        (same, vec![login("secret"), watch(b"other")], "may no longer watch"),
        (same, vec![login("secret"), setting(&[b"SELECT", b"1"])], "refuses its database"),
        (same, vec![login("secret"), setting(&[b"FLUSHALL"])], "refuses its database"),
        (|token| token.is_logged_in = false, vec![(b"c\0ada", Vec::new())], "its login is no longer valid"),
        (|token| (token.answered, token.database) = (1, Space::new(1)), vec![login("secret")], "select its database"),
        (
            |token| (token.is_logged_in, token.answered, token.database) = (false, 1, Space::new(1)),
            vec![],
            "select its database",
        ),
        (|token| token.cluster[0] ^= 1, vec![login("secret")], "restored"),
        (|token| token.position = Default::default(), vec![login("secret"), (b"c\0ada", Vec::new())], "all messages"),
    ] {
        // An election may come in between.
        let mut answer = "Move".to_owned();
        while answer == "Move" {
            until(|| leader(&world).is_some()).await;
            answer = answer_to(leader(&world).unwrap(), change, &items).await;
        }
        assert!(answer.contains(expected), "{answer} instead of {expected}");
    }
    world.stop().await;
}
