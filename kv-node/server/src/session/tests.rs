//! Clients that send many requests before they read, over a connection with tiny buffers.

mod large_writes;
mod pops;
mod shortage;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use kv_repl::changes::ChangesError;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore};
use kv_store::{Index, Store};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, split};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::input::READ_BUFFER_BYTES;
use crate::command::tests::{node, pause_clock};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{About, NodeOptions};
use crate::replication::backend::testing::{PATIENCE, TestBackend};

/// Size of the connection's buffer in each direction.
const SOCKET_BYTES: usize = 1024;

/// A client, and the session that serves it on a new node.
struct Talk {
    near: DuplexStream,
    session: tokio::task::JoinHandle<()>,
    stop: CancellationToken,
}

impl Talk {
    fn start(options: NodeOptions) -> Talk {
        Talk::with(Arc::new(TestBackend::new()), options)
    }

    fn with(backend: Arc<TestBackend>, options: NodeOptions) -> Talk {
        Talk::to(node(backend, options))
    }

    fn to(node: Arc<Node>) -> Talk {
        Talk::of(1, node)
    }

    fn of(id: u64, node: Arc<Node>) -> Talk {
        pause_clock();
        let (near, far) = tokio::io::duplex(SOCKET_BYTES);
        let stop = CancellationToken::new();
        let session = tokio::spawn(super::serve(far, Client::new(id, node), stop.clone()));
        Talk { near, session, stop }
    }

    /// Sends all of it before it reads anything.
    async fn send(&mut self, sent: &[u8]) {
        timeout(PATIENCE, self.near.write_all(sent)).await.expect("requests are taken").expect("the session listens");
    }

    /// Reads until the server ends the connection.
    async fn rest(mut self) -> String {
        let mut received = Vec::new();
        let read = timeout(PATIENCE, self.near.read_to_end(&mut received));
        read.await.expect("replies come to an end").expect("readable");
        drop(self.near);
        timeout(PATIENCE, self.session).await.expect("the session ends").expect("it does not panic");
        String::from_utf8(received).expect("text")
    }

    /// Reads as much as this text has, and compares.
    async fn expect(&mut self, text: &str) {
        let mut received = vec![0; text.len()];
        let read = timeout(PATIENCE, self.near.read_exact(&mut received));
        read.await.expect("replies come").expect("the session is there");
        assert!(received == text.as_bytes(), "another reply than {} bytes of it", text.len());
    }
}

fn limits(unread_bytes_max: usize, unread_bytes_total_max: usize) -> NodeOptions {
    NodeOptions { unread_bytes_max, unread_bytes_total_max, ..NodeOptions::default() }
}

/// A request that sets a value of this length, and the reply to a `GET` of it.
fn set(key: char, length: usize) -> (String, String) {
    let value = key.to_string().repeat(length);
    (format!("*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n${length}\r\n{value}\r\n"), format!("${length}\r\n{value}\r\n"))
}

#[tokio::test]
#[ignore = "handles many megabytes"]
async fn a_pipeline_may_be_sent_to_its_end_before_it_is_read() {
    let ((set_a, a), (set_b, b)) = (set('a', 100), set('b', 100_000));
    let mut talk = Talk::start(NodeOptions::default());
    talk.send((set_a + &set_b + &"GET a\r\nGET b\r\nMGET a b\r\n".repeat(500)).as_bytes()).await;
    talk.expect(&("+OK\r\n+OK\r\n".to_owned() + &format!("{a}{b}*2\r\n{a}{b}").repeat(500))).await;
    talk.send(b"PING\r\n").await;
    talk.expect("+PONG\r\n").await;
}

#[tokio::test]
async fn a_client_that_ends_its_side_gets_all_replies() {
    let mut talk = Talk::start(NodeOptions::default());
    talk.send("PING\r\n".repeat(20_000).as_bytes()).await;
    talk.near.shutdown().await.unwrap();
    assert!(talk.rest().await == "+PONG\r\n".repeat(20_000));
}

/// The client keeps sending after the request that ends the connection, and must still be able to
/// finish.
#[tokio::test]
async fn all_replies_before_a_disconnect_arrive() {
    for (last, reply) in [("QUIT", "+OK"), ("*1\r\n+x", "-ERR Protocol error: expected '$', got '+'")] {
        let mut talk = Talk::start(NodeOptions::default());
        let pings = "PING\r\n".repeat(20_000);
        talk.send(format!("{pings}{last}\r\n{pings}").as_bytes()).await;
        assert!(talk.rest().await == "+PONG\r\n".repeat(20_000) + reply + "\r\n", "{last}");
    }
}

/// Sends requests until the connection ends. Returns how many bytes were accepted.
async fn send_without_end(talk: &mut Talk, requests: &str) -> usize {
    let mut taken_bytes = 0;
    while timeout(PATIENCE, talk.near.write_all(requests.as_bytes())).await.expect("no standstill").is_ok() {
        taken_bytes += requests.len();
    }
    taken_bytes
}

#[tokio::test]
async fn a_client_that_never_reads_is_disconnected_at_the_limit() {
    let (set_a, _) = set('a', 1000);
    for (options, bytes_max) in [(limits(1 << 20, usize::MAX), 1 << 20), (limits(usize::MAX, 1 << 20), 4 << 20)] {
        let mut talk = Talk::start(options);
        talk.send(set_a.as_bytes()).await;
        let taken_bytes = send_without_end(&mut talk, &"GET a\r\n".repeat(10)).await;
        // Each request of 7 bytes had a reply of 1000 until the limit was reached; then requests
        // waited.
        assert!((7000..bytes_max).contains(&taken_bytes), "{taken_bytes} bytes of requests");
        timeout(PATIENCE, talk.session).await.expect("the session ends").expect("it does not panic");
    }
}

/// One reply is longer than the limits, and so are those to the requests behind it.
#[tokio::test]
async fn a_reply_above_the_limits_is_sent_completely() {
    let (set_a, a) = set('a', 1 << 20);
    let mut talk = Talk::start(limits(64 << 10, 64 << 10));
    talk.send((set_a + "MGET a a a\r\n").as_bytes()).await;
    talk.send("GET a\r\n".repeat(10).as_bytes()).await;
    talk.expect(&format!("+OK\r\n*3\r\n{}", a.repeat(13))).await;
}

/// A request that appends `count` elements of 1000 bytes to the list `l`, and the reply to a read
/// of all of them.
fn list(count: usize) -> (String, String) {
    let elements = format!("$1000\r\n{}\r\n", "e".repeat(1000)).repeat(count);
    (format!("*{}\r\n$5\r\nRPUSH\r\n$1\r\nl\r\n{elements}", count + 2), format!("*{count}\r\n{elements}"))
}

async fn until(mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, waiting).await.expect("it happens");
}

/// The requests arrive in one batch.
#[tokio::test]
async fn a_batch_goes_on_only_as_its_replies_are_read() {
    let script = "EVAL \"return redis.call('LRANGE','l',0,-1)\" 0";
    for read in ["LRANGE l 0 -1", script] {
        let ((push, all), node) = (list(1000), node(Arc::new(TestBackend::new()), limits(1 << 20, usize::MAX)));
        let [mut talk, mut other] = [1, 2].map(|id| Talk::of(id, Arc::clone(&node)));
        talk.send(push.as_bytes()).await;
        talk.expect(":1000\r\n").await;
        talk.send((format!("{read}\r\n").repeat(12) + "INCR n\r\nPING\r\n").as_bytes()).await;
        talk.expect(&all).await;
        other.send(b"GET n\r\n").await;
        other.expect("$-1\r\n").await;
        talk.expect(&(all.repeat(11) + ":1\r\n+PONG\r\n")).await;
    }
}

#[tokio::test]
async fn clients_that_do_not_read_are_evicted_at_the_total_limit() {
    let ((push, _), (set_a, _)) = (list(500), set('a', 500_000));
    // A value counts when it has waited, because the store may have replaced it.
    for (request, first) in [("LRANGE l 0 -1\r\n", "*500"), ("GET a\r\n", "$500")] {
        let node = node(Arc::new(TestBackend::new()), limits(usize::MAX, 1 << 20));
        let mut reader = Talk::to(Arc::clone(&node));
        reader.send(format!("{push}{set_a}").as_bytes()).await;
        reader.expect(":500\r\n+OK\r\n").await;
        let mut idle = Vec::new();
        for id in 2..10 {
            idle.push(Talk::of(id, Arc::clone(&node)));
            idle.last_mut().unwrap().send(request.as_bytes()).await;
            idle.last_mut().unwrap().expect(first).await;
        }
        until(|| idle.iter().filter(|talk| talk.session.is_finished()).count() >= 5).await;
        assert_eq!(node.buffers.evicted_count.load(Relaxed), 5);
        reader.send(b"LLEN l\r\n").await;
        reader.expect(":500\r\n").await;
    }
}

#[tokio::test]
async fn what_clients_send_is_limited_in_total() {
    let options = || NodeOptions { request_bytes_max: 100_000, ..limits(0, usize::MAX) };
    let padded = format!("PING\r\n{}", "*0\r\n".repeat(1000));
    let watches = (0..1000).map(|key| format!("WATCH {key}\r\n")).collect();
    for sent in [set('a', 300_000).0, format!("MULTI\r\n{}", padded.repeat(80)), watches] {
        let node = node(Arc::new(TestBackend::new()), options());
        let Talk { near, session, .. } = Talk::to(Arc::clone(&node));
        let ((mut replies, mut requests), mut nowhere) = (tokio::io::split(near), tokio::io::sink());
        let talking =
            async { tokio::join!(requests.write_all(sent.as_bytes()), tokio::io::copy(&mut replies, &mut nowhere)) };
        drop(timeout(PATIENCE, talking).await.expect("the connection is closed"));
        session.await.expect("it does not panic");
        assert_eq!((node.buffers.evicted_count.load(Relaxed), node.buffers.bytes()), (1, 0));
    }
}

#[tokio::test]
async fn an_oversized_request_gets_an_error_that_names_the_limit() {
    pause_clock();
    let (near, far) = tokio::io::duplex(1 << 20);
    let (stop, node) = (CancellationToken::new(), node(Arc::new(TestBackend::new()), NodeOptions::default()));
    let mut talk = Talk { near, session: tokio::spawn(super::serve(far, Client::new(1, node), stop.clone())), stop };
    // None of its bytes may pass for a command.
    let value = "\r\nINCR n\r\n".repeat(1_700_000);
    let request = format!("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$17000000\r\n{value}\r\n$2\r\nNX\r\n");
    let error = "-ERR string exceeds maximum allowed size: an argument has 17000000 bytes, and the limit is 16 MiB\r\n";
    talk.send(format!("INCR n\r\n{request}MULTI\r\nINCR n\r\n{request}EXEC\r\nINCR n\r\n").as_bytes()).await;
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    talk.expect(&format!(":1\r\n{error}+OK\r\n+QUEUED\r\n{error}{aborted}:2\r\n")).await;

    let argument = format!("$16000000\r\n{}\r\n", &value[..16_000_000]);
    talk.send(format!("*5\r\n$3\r\nDEL\r\n{}PING\r\n*2000000\r\n$1\r\nabc", argument.repeat(4)).as_bytes()).await;
    let expected = "-ERR the request exceeds the limit of 48 MiB\r\n+PONG\r\n\
                    -ERR the request has 2000000 arguments, and the limit is 1048576\r\n\
                    -ERR Protocol error: invalid bulk length\r\n";
    assert_eq!(talk.rest().await, expected);
}

#[tokio::test]
async fn waiting_replies_are_sent_when_the_server_stops() {
    let mut talk = Talk::start(NodeOptions::default());
    talk.send("PING\r\n".repeat(20_000).as_bytes()).await;
    talk.expect("+PONG\r\n").await;
    talk.stop.cancel();
    let rest = talk.rest().await;
    assert!(!rest.is_empty() && rest == "+PONG\r\n".repeat(rest.len() / 7), "whole replies to the end");
}

#[tokio::test]
async fn a_client_that_keeps_sending_does_not_hold_up_the_stop() {
    let backend = Arc::new(TestBackend::unconfirmed());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let mut talk = Talk::to(Arc::clone(&node));
    talk.send(b"INCR n\r\n").await;
    until(|| !backend.calls().is_empty()).await;
    talk.stop.cancel();
    until(|| node.connections.all()[0].signal.is_stopped()).await;
    talk.send(b"INCR n\r\n").await;
    backend.confirm();
    assert_eq!(talk.rest().await, ":1\r\n");
}

#[tokio::test]
async fn a_shared_connection_that_keeps_sending_does_not_hold_up_the_stop() {
    let backend = Arc::new(TestBackend::new());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let Talk { near, stop, session } = Talk::to(Arc::clone(&node));
    let (mut input, mut output) = split(near);
    tokio::spawn(async move { output.write_all("INCR n\r\n".repeat(10_000).as_bytes()).await });
    tokio::spawn(async move { tokio::io::copy(&mut input, &mut tokio::io::sink()).await });
    while backend.calls().len() < 3 {
        tokio::task::yield_now().await;
    }

    let calls_count = backend.calls().len();
    stop.cancel();
    timeout(PATIENCE, session).await.expect("the session ends").expect("it does not panic");
    assert!(backend.calls().len() <= calls_count + 1, "only a batch that was taken already runs");
    assert!(backend.calls().iter().sum::<usize>() < 10_000, "requests were left");
}

#[tokio::test]
async fn a_client_that_leaves_without_reading_ends_its_session() {
    let mut talk = Talk::start(NodeOptions::default());
    talk.send("PING\r\n".repeat(20_000).as_bytes()).await;
    drop(talk.near);
    timeout(PATIENCE, talk.session).await.expect("the session ends").expect("it does not panic");
}

/// A write may take as long as an election. Replies to earlier requests are sent meanwhile.
#[tokio::test]
async fn replies_do_not_wait_for_the_writes_behind_them() {
    let backend = Arc::new(TestBackend::unconfirmed());
    let mut talk = Talk::with(Arc::clone(&backend), NodeOptions::default());
    talk.send("PING\r\n".repeat(1000).as_bytes()).await;
    talk.send(b"SET a 1\r\n").await;
    // The requests that arrived together with the write are in the same batch.
    let batch_count = SOCKET_BYTES / "PING\r\n".len();
    talk.expect(&"+PONG\r\n".repeat(1000 - batch_count)).await;
    backend.confirm();
    talk.expect(&("+PONG\r\n".repeat(batch_count) + "+OK\r\n")).await;
}

#[tokio::test]
async fn a_client_that_reads_while_it_sends_gets_everything() {
    let (set_a, a) = set('a', 1000);
    // The limit is below the length of all replies, so that requests have to wait.
    let mut talk = Talk::start(limits(4 << 20, usize::MAX));
    talk.send(set_a.as_bytes()).await;
    talk.expect("+OK\r\n").await;
    let (mut input, mut output) = split(talk.near);
    let requests = "GET a\r\n".repeat(5000);
    let sending = output.write_all(requests.as_bytes());
    let expected = a.repeat(5000);
    let mut received = vec![0; expected.len()];
    let both = async { tokio::join!(sending, input.read_exact(&mut received)) };
    let (sent, read) = timeout(PATIENCE, both).await.expect("no standstill");
    sent.expect("the session listens");
    read.expect("every request is answered");
    assert!(received == expected.as_bytes());
}

/// A node that replicates, in a cluster of its own. It keeps so many bytes of changes.
async fn replicating(dir: &Path, watch_bytes_max: usize, options: NodeOptions) -> (Replica<Store>, Arc<Node>) {
    let mut config = ReplicaConfig::new(1, dir, [(1, "1")]);
    // The switch would lock the log at a moment that no test controls.
    config.uses_fast_hash = false;
    config.log_segment_bytes = 1 << 20;
    config.watch_bytes_max = watch_bytes_max;
    let replica = Replica::<Store>::open(config, MemoryNetwork::new().transport("1")).await.expect("it starts");
    let about = About { client_address: "1".into(), peer_address: "1".into(), dir: dir.into() };
    (replica.clone(), Node::with_options(Arc::new(replica), about, options))
}

/// A watch sends real changes, also those of other clients, and can be continued.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_sends_messages_between_replies() {
    let dir = tempfile::tempdir().expect("a directory");
    let (replica, node) = replicating(dir.path(), 1 << 20, NodeOptions::default()).await;

    let mut writer = Talk::to(node.clone());
    writer.send(b"SET b before\r\n").await;
    writer.expect("+OK\r\n").await;
    // Has the indexes of the changes, among which there may be entries of the node itself.
    let mut changes = ReplicatedStore::from(replica.clone()).watch_prefix(b"a:");
    let mut next = async || changes.next().await.expect("the node runs").expect("it is kept").index;
    writer.send(b"SET a:0 x\r\n").await;
    writer.expect("+OK\r\n").await;
    let from = next().await;

    let mut watcher = Talk::to(node.clone());
    let refused = "-ERR KV.WATCH requires RESP3: send HELLO 3 first\r\n";
    watcher.send(b"KV.WATCH a:\r\n").await;
    watcher.expect(refused).await;
    // The reply to HELLO has fields of this release.
    let request = format!("CLIENT REPLY SKIP\r\nHELLO 3\r\nKV.WATCH a: FROM {from}\r\n");
    watcher.send(request.as_bytes()).await;
    watcher.expect(&format!(":{from}\r\n")).await;

    writer.send(b"SET b x\r\nSET a:0 y\r\nSET a:0 z NX\r\nDEL a:0\r\n").await;
    writer.expect("+OK\r\n+OK\r\n$-1\r\n:1\r\n").await;
    let message =
        |index: Index, changed: &str| format!(">3\r\n$8\r\nkv.watch\r\n:{index}\r\n*1\r\n*4\r\n$3\r\na:0\r\n{changed}");
    let (put, deleted) = (next().await, next().await);
    let version = format!("{put}.0");
    watcher.expect(&message(put, &format!("$1\r\nx\r\n$1\r\ny\r\n${}\r\n{version}\r\n", version.len()))).await;
    watcher.expect(&message(deleted, "$1\r\ny\r\n_\r\n_\r\n")).await;
    watcher.send(b"PING\r\n").await;
    watcher.expect("+PONG\r\n").await;

    watcher.send(format!("KV.WATCH quiet PROGRESS 1 FROM {deleted}\r\n").as_bytes()).await;
    watcher.expect(&format!(":{deleted}\r\n>2\r\n$17\r\nkv.watch-progress\r\n:")).await;

    let mut watcher = Talk::to(node.clone());
    watcher.send(b"CLIENT REPLY SKIP\r\nHELLO 3\r\nKV.WATCH a: FROM 9999\r\n").await;
    watcher.expect(":9999\r\n>2\r\n$12\r\nkv.watch-end\r\n").await;
    replica.shutdown().await;
}

/// More changes come than the node keeps and the connection holds. The last message says so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_of_a_client_that_does_not_read_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let (replica, node) = replicating(dir.path(), 20_000, limits(10_000, 1 << 20)).await;
    let mut watcher = Talk::to(node.clone());
    watcher.send(b"CLIENT REPLY SKIP\r\nHELLO 3\r\nKV.WATCH a\r\n").await;
    watcher.expect(":").await;
    let mut writer = Talk::to(node);
    let (set, _) = set('a', 1000);
    for _ in 0..100 {
        writer.send(set.as_bytes()).await;
        writer.expect("+OK\r\n").await;
    }
    let mut received = Vec::new();
    while !received.windows(12).any(|part| part == b"kv.watch-end") {
        let read = timeout(PATIENCE, watcher.near.read_buf(&mut received)).await.expect("messages come");
        assert!(read.expect("readable") > 0, "the connection stays open");
    }
    let messages = received.windows(9).filter(|part| *part == b"kv.watch\r").count();
    assert!((1..100).contains(&messages), "{messages} of 100 changes");
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidations_come_before_the_element_that_was_pushed_after_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let (replica, node) = replicating(dir.path(), 1 << 20, NodeOptions::default()).await;
    replica.wait_ready(PATIENCE).await.expect("it leads");
    let (mut worker, mut writer) = (Talk::of(1, node.clone()), Talk::of(2, node.clone()));
    worker.send(b"CLIENT REPLY SKIP\r\nHELLO 3\r\nCLIENT TRACKING ON\r\n").await;
    worker.expect("+OK\r\n").await;
    for _ in 0..10 {
        worker.send(b"GET a\r\n").await;
        worker.expect("_\r\n").await;
        assert_eq!(node.pubsub.listeners.lock().caches.counts(), (1, 1, 0));
        worker.send(b"BLPOP q 0\r\n").await;
        writer.send(b"SET a 1\r\nDEL a\r\nRPUSH q x\r\n").await;
        writer.expect("+OK\r\n:1\r\n:1\r\n").await;
        worker.expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n*2\r\n$1\r\nq\r\n$1\r\nx\r\n").await;
        assert_eq!(node.pubsub.listeners.lock().caches.counts(), (0, 0, 0));
    }
}

/// `PROGRESS` and each request of the client drop the wait for the next update.
#[tokio::test]
async fn a_watch_from_another_cluster_ends_however_often_its_wait_is_dropped() {
    let dir = tempfile::tempdir().expect("a directory");
    let (replica, _node) = replicating(dir.path(), 1 << 20, NodeOptions::default()).await;
    let mut watch = ReplicatedStore::from(replica).watch_prefix(b"").after(Index::new(1 << 40));
    let end = async {
        loop {
            match watch.next().now_or_never() {
                Some(end) => break end,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    };
    assert!(matches!(timeout(PATIENCE, end).await, Ok(Some(Err(ChangesError::Gone { .. })))));
}

#[tokio::test]
async fn a_request_overtakes_a_crowd_that_has_just_connected() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    for greeting in ["INFO", "COMMAND INFO get", "CLIENT LIST", "CONFIG GET timeout", "SENTINEL MASTERS"] {
        let mut crowd: Vec<Talk> = (1..=60).map(|id| Talk::of(id, Arc::clone(&node))).collect();
        for talk in &mut crowd {
            talk.send(format!("{greeting}\r\n").as_bytes()).await;
        }
        let mut last = Talk::of(61, Arc::clone(&node));
        last.send(b"PING\r\n").await;
        last.expect("+PONG\r\n").await;

        crowd.retain_mut(|talk| talk.near.read_u8().now_or_never().is_none());
        assert!(crowd.len() > 30, "only {} clients still wait for {greeting}", crowd.len());
        for mut talk in crowd {
            talk.near.read_u8().await.expect("each gets its reply");
        }
    }
}
