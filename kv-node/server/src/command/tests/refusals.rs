//! What a refusal means for the requests behind it.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use kv_repl::unstable::{HealthExt, ReplicaExt};
use kv_repl::{ReadError, WriteError};
use tokio::time::sleep;

use super::{Connected, converse, node, talk_to, talk_with, until, until_blocked};
use crate::node::options::NodeOptions;
use crate::replication::backend::Backend;
use crate::replication::backend::testing::TestBackend;

fn refusing_once(call: usize, write: WriteError, read: ReadError) -> Arc<TestBackend> {
    let backend = TestBackend::new();
    backend.refuse_once(call, write, read);
    Arc::new(backend)
}

fn disconnecting() -> NodeOptions {
    NodeOptions { disconnects_when_unavailable: true, ..NodeOptions::default() }
}

/// Each kind of write adds to `n`, and replies with a line that begins with `:`. `KEYS` cannot
/// be logged, so it ends a call.
const PIPELINE: &str = "WATCH w\r\nMULTI\r\nINCR n\r\nEXEC\r\nEXISTS w\r\n\
    EVAL \"return redis.call('incr','n')\" 0\r\nKEYS h\r\n\
    INCR n\r\nKEYS h\r\nRPUSH q a\r\nBLPOP q 0\r\nINCR n\r\nKEYS h\r\nMULTI\r\nINCR n\r\nEXEC\r\nQUIT\r\n";

/// The replies if the call with this number is refused, and the value of `n` afterwards.
fn refused_at(call: usize, options: NodeOptions, write: WriteError, read: ReadError) -> (String, String) {
    let backend = refusing_once(call, write, read);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let replies = runtime.block_on(async {
        let mut client = Connected::to(&node(Arc::clone(&backend), options), 1);
        client.send(PIPELINE).await;
        client.read_to_end().await
    });
    let count = talk_to(backend, b"HGETALL h\r\nINCRBY n 0\r\nINCRBY n 0\r\n");
    (replies, count.lines().last().expect("a reply").to_owned())
}

#[test]
fn no_write_runs_behind_a_refusal_at_any_position() {
    let errors = [
        (WriteError::NoLeader, ReadError::NoLeader),
        (WriteError::Stopped, ReadError::Stopped),
        (WriteError::Diverged, ReadError::Diverged),
    ];
    for (call, (write, read)) in (0..8).zip(errors.into_iter().cycle()) {
        let (replies, count) = refused_at(call, NodeOptions::default(), write, read);
        let (before, behind) = replies.split_once("-CLUSTERDOWN").unwrap_or_else(|| panic!("call {call}: {replies}"));
        assert!(behind.ends_with("+OK\r\n"), "every request has a reply: {replies}");
        let confirmed = before.lines().filter(|line| line.starts_with(':')).max().unwrap_or(":0");
        assert_eq!(count, confirmed, "call {call}: {replies}");

        // A client would send the whole pipeline again, so it is cut only before its writes.
        let (cut, count) = refused_at(call, disconnecting(), write, read);
        let expected = if confirmed == ":0" { before } else { &replies };
        assert_eq!((&*cut, &*count), (expected, confirmed), "call {call}");
    }
}

#[test]
fn a_node_that_disconnects_answers_a_write_that_may_have_run() {
    let unknown = "-UNKNOWN not acknowledged in time: the write may or may not have been applied\r\n";
    let refused = "-CLUSTERDOWN an earlier write of this pipeline was not acknowledged; nothing was written\r\n";
    for (sent, expected) in [
        ("INCR n|", unknown.to_owned()),
        // The read is submitted with the write.
        ("GET a|INCR n|", unknown.repeat(2)),
        ("MULTI|INCR n|EXEC|", format!("+OK\r\n+QUEUED\r\n{unknown}")),
        ("INCR n|KEYS h|INCR n|PING|", format!("{unknown}*0\r\n{refused}+PONG\r\n")),
    ] {
        let backend = refusing_once(0, WriteError::Unknown, ReadError::NoLeader);
        assert_eq!(talk_with(backend, disconnecting(), sent.replace('|', "\r\n").as_bytes()), expected, "{sent}");
    }
}

#[tokio::test]
async fn no_later_batch_of_a_pipeline_with_an_unknown_write_closes_the_connection() {
    let node = node(Arc::new(TestBackend::refusing(WriteError::Unknown, ReadError::NoLeader)), disconnecting());
    let sent = format!("INCR n\r\n{}", "GET a\r\n".repeat(10_000));
    let replies = String::from_utf8(converse(node, sent.as_bytes()).await).unwrap();
    assert_eq!(replies.lines().count(), 10_001);
}

#[tokio::test]
async fn a_refusal_behind_the_written_part_of_a_long_pipeline_keeps_the_connection() {
    let node = node(refusing_once(2, WriteError::NoLeader, ReadError::NoLeader), disconnecting());
    let sent = format!("{}{}", "SET a 1\r\n".repeat(4096), "GET a\r\n".repeat(10_000));
    let replies = String::from_utf8(converse(node, sent.as_bytes()).await).unwrap();
    assert!(replies.starts_with("+OK") && replies.contains("-CLUSTERDOWN"), "the connection was closed");
}

/// Its element returns to the queue, whatever has become of it.
#[tokio::test]
async fn a_pop_with_an_unknown_outcome_may_be_repeated() {
    let backend = Arc::new(TestBackend::new());
    let mut client = Connected::to(&node(Arc::clone(&backend), disconnecting()), 1);
    client.check("RPUSH q a b", ":2\r\n").await;
    backend.refuse_once(backend.calls().len(), WriteError::Unknown, ReadError::NoLeader);
    client
        .check(
            "BLMOVE q r LEFT LEFT 0",
            "-UNKNOWN not acknowledged in time: the write may or may not have been applied\r\n",
        )
        .await;
    client.check("LLEN q", ":2\r\n").await;
    backend.refuse_once(backend.calls().len(), WriteError::Unknown, ReadError::NoLeader);
    client.send("BLPOP q 0").await;
    client.expect_end().await;
}

#[test]
fn a_node_that_disconnects_still_says_why() {
    let mut backend = TestBackend::refusing(WriteError::NoLeader, ReadError::NoLeader);
    backend.edit_status = |status| status.leader = None;
    let options = NodeOptions { has_strict_ping: true, ..disconnecting() };
    let replies = talk_with(Arc::new(backend), options, b"PING\r\nECHO a\r\nGET a\r\nECHO b\r\n");
    assert_eq!(replies, "-LOADING this node has no known leader\r\n$1\r\na\r\n");
}

#[test]
fn the_errors_of_a_script_are_not_refusals() {
    let backend = Arc::new(TestBackend::new());
    for text in [
        "CLUSTERDOWN mine",
        "UNKNOWN job",
        "UNKNOWN order; nothing was charged",
        "UNKNOWN not acknowledged in time: the write may or may not have been applied",
        "CLUSTERDOWN this node is shutting down; nothing was written",
        "TRYAGAIN the slot is being moved; nothing was written",
    ] {
        let sent = format!(
            "EVAL \"redis.call('set','n',0) return redis.error_reply('{text}')\" 0\r\n\
             EVAL \"return redis.call('incr','n')\" 0\r\nINCR n\r\n"
        );
        for options in [NodeOptions::default(), disconnecting()] {
            assert_eq!(talk_with(Arc::clone(&backend), options, sent.as_bytes()), format!("-{text}\r\n:1\r\n:2\r\n"));
        }
    }
}

#[tokio::test]
async fn a_refusal_covers_a_pipeline_of_many_batches_and_not_the_retry() {
    let node = node(refusing_once(0, WriteError::NoLeader, ReadError::NoLeader), NodeOptions::default());
    let refusal = "-CLUSTERDOWN no leader: could not reach a quorum in time; nothing was written\r\n";
    let mut client = Connected::to(&node, 1);
    client.check(&["INCR n"; 20_000].join("\r\n"), &refusal.repeat(20_000)).await;
    client.check("INCR n", ":1\r\n").await;
}

#[tokio::test]
async fn a_pipeline_that_goes_on_and_on_behind_a_refusal_is_cut() {
    let node = node(refusing_once(0, WriteError::NoLeader, ReadError::NoLeader), NodeOptions::default());
    let mut client = Connected::to(&node, 1);
    client.send("INCR n").await;
    sleep(Duration::from_millis(5)).await;

    // A machine that stalls does not end the pipeline.
    std::thread::sleep(Duration::from_millis(300));
    for _ in 0..100 {
        if node.connections.all().is_empty() {
            break;
        }
        client.send("INCR n").await;
        sleep(Duration::from_millis(5)).await;
    }

    let replies = client.read_to_end().await;
    assert!(replies.lines().count() > 30 && replies.lines().all(|line| line.starts_with("-CLUSTERDOWN")), "{replies}");
    Connected::to(&node, 2).check("GET n", "$-1\r\n").await;
}

/// Without a log to lock, each script is submitted by itself.
#[test]
fn no_script_runs_behind_one_that_was_refused() {
    let backend = Arc::new(TestBackend::without_replica());
    backend.refuse_once(2, WriteError::Stopped, ReadError::Stopped);
    let sent = "EVAL \"return redis.call('incr','n')\" 0\r\n".repeat(2) + "GET n\r\n";
    let refusal = "-CLUSTERDOWN this node is shutting down; nothing was written\r\n";
    assert_eq!(talk_to(Arc::clone(&backend), sent.as_bytes()), refusal.repeat(2) + "$-1\r\n");
    assert_eq!(backend.calls(), [0, 0, 1, 0], "the write of the first script was refused");
}

#[tokio::test]
async fn a_poisoned_state_is_not_served() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("a failure within apply");
        }
    }

    let backend = TestBackend::new();
    let replica = Arc::new(backend.replica().unwrap().for_background());
    let node = node(Arc::clone(&replica), NodeOptions::default());
    let mut client = Connected::to(&node, 1);
    client.check("SET a whole", "+OK\r\n").await;
    // Later reads with this bound need no barrier.
    client.check("READONLY 3600000\r\nGET a\r\nREADWRITE", "+OK\r\n$5\r\nwhole\r\n+OK\r\n").await;

    // A watch is woken while the state is being changed.
    let mut watch = replica.watch_prefix(b"a").unwrap();
    let mut change = pin!(watch.next());
    assert!(change.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::new(Panics)))).is_pending());
    client.send("SET a torn").await;
    until(|| replica.health().is_poisoned()).await;
    client.expect("-UNKNOWN").await;

    let script = "EVAL_RO \"return redis.call('get','a')\" 0";
    for mode in ["READWRITE", "READONLY 3600000"] {
        for request in ["GET a", "KEYS *", "SET b 1", "MULTI\r\nGET a\r\nEXEC", script] {
            let replies = converse(Arc::clone(&node), format!("{mode}\r\n{request}\r\n").as_bytes()).await;
            let replies = String::from_utf8(replies).unwrap();
            assert!(replies.lines().last().unwrap().starts_with("-CLUSTERDOWN"), "{mode}, {request}: {replies}");
        }
    }
}

#[tokio::test]
async fn a_transaction_behind_a_failed_watch_aborts() {
    let node = node(refusing_once(0, WriteError::NoLeader, ReadError::NoLeader), NodeOptions::default());
    let mut client = Connected::to(&node, 1);
    client.check("WATCH n", "-CLUSTERDOWN no leader: could not reach a quorum in time; nothing was read\r\n").await;
    let aborted = "+OK\r\n+QUEUED\r\n-EXECABORT Transaction discarded because a WATCH before it has failed.\r\n";
    client.check("MULTI\r\nINCR n\r\nEXEC", aborted).await;
    client.check("MULTI\r\nINCR n\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n").await;
}

#[tokio::test]
async fn a_wait_that_is_cut_short_gets_no_reply_and_nothing_runs_behind_it() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let waits = ["BLPOP a 0", "BLMOVE a b LEFT LEFT 3600", "BZMPOP 0 1 a MIN", "XREAD BLOCK 0 STREAMS a $"];
    for (id, wait) in (1..).zip(waits) {
        let mut client = Connected::to(&node, id);
        client.check(&format!("PING\r\n{wait}\r\nINCR n"), "+PONG\r\n").await;
        until_blocked(&node, id).await;
        node.connections.end(id);
        client.expect_end().await;
    }
    assert_eq!(converse(Arc::clone(&node), b"BLPOP a 0\r\nINCR n\r\n").await, b"", "its input has ended");
    Connected::to(&node, 9).check("GET n", "$-1\r\n").await;
}

#[test]
fn a_node_can_pass_for_a_standalone_redis() {
    let options = NodeOptions { hides_cluster: true, ..NodeOptions::default() };
    let replies = talk_with(Arc::new(TestBackend::new()), options, b"CLUSTER INFO\r\ncluster slots\r\nREADONLY\r\n");
    assert_eq!(replies, "-ERR This instance has cluster support disabled\r\n".repeat(2) + "+OK\r\n");
}
