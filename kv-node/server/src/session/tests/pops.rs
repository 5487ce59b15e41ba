//! Which jobs of at-least-once pops return to their queue.

use kv_repl::{ReadError, WriteError};
use kv_store::Space;
use tokio::time::Instant;

use super::*;
use crate::clients::tickets::PROOF_TIME_MAX;

const JOB_A: &str = "*2\r\n$4\r\njobs\r\n$1\r\na\r\n";

/// A node with at-least-once pops, and a worker that has fetched the only job. Nothing deletes or
/// returns its copy yet.
async fn fetch_job(options: NodeOptions) -> (Arc<Node>, Talk) {
    fetch_job_from(Arc::new(TestBackend::new()), options).await
}

async fn fetch_job_from(backend: Arc<TestBackend>, options: NodeOptions) -> (Arc<Node>, Talk) {
    let node = node(backend, options);
    let mut worker = Talk::to(Arc::clone(&node));
    worker.send(b"RPUSH jobs a\r\nBRPOP jobs 0\r\n").await;
    worker.expect(&format!(":1\r\n{JOB_A}")).await;
    (node, worker)
}

/// Waits until the copy is gone, and says whether the job is back in its queue.
async fn has_job_returned(node: &Node) -> bool {
    let is_settled = || copies_count(node) == 0;
    assert!(!is_settled());
    tokio::select! {
        () = node.parking.run() => unreachable!("it runs for ever"),
        () = until(is_settled) => node.replication.local_view().get(b"jobs").is_some(),
    }
}

#[tokio::test]
async fn a_fetched_job_stays_gone_if_its_worker_leaves_or_is_idle() {
    let (node, mut worker) = fetch_job(NodeOptions::default()).await;
    worker.send(b"QUIT\r\n").await;
    assert_eq!(worker.rest().await, "+OK\r\n");
    let idle = Talk::of(2, Arc::clone(&node));
    until(|| {
        node.connections.end_idle(Duration::ZERO);
        idle.session.is_finished()
    })
    .await;
    assert!(!has_job_returned(&node).await);
}

#[tokio::test]
async fn a_fetched_job_returns_if_another_connection_of_its_user_meets_a_buffer_limit() {
    let (node, _worker) = fetch_job(limits(64 << 10, usize::MAX)).await;
    let mut other = Talk::of(2, Arc::clone(&node));
    other.send(set('a', 1000).0.as_bytes()).await;
    send_without_end(&mut other, &"GET a\r\n".repeat(10)).await;
    assert!(has_job_returned(&node).await);
}

/// The quorum is back in time for the deletion of the copy, but was not for the worker's write.
#[tokio::test]
async fn a_fetched_job_returns_if_a_request_has_found_no_quorum_since() {
    let (node, _worker) = fetch_job(NodeOptions::default()).await;
    node.replication.availability.note_failure();
    assert!(has_job_returned(&node).await);
}

#[tokio::test]
async fn a_fetched_job_returns_if_the_node_closes_instead_of_refusing_a_write() {
    let backend = Arc::new(TestBackend::new());
    let options = NodeOptions { disconnects_when_unavailable: true, ..NodeOptions::default() };
    let (node, _worker) = fetch_job_from(Arc::clone(&backend), options).await;
    let mut recorder = Talk::of(2, Arc::clone(&node));
    // No request has missed a quorum, as when a shard does not serve a slot.
    backend.refuse_once(backend.calls().len(), WriteError::Diverged, ReadError::Diverged);
    recorder.send(b"INCR done\r\n").await;
    assert_eq!(recorder.rest().await, "");
    assert!(has_job_returned(&node).await);
}

/// Stops the node's pops, and says whether the job is back in its queue.
async fn has_stop_returned_job(node: &Node) -> bool {
    node.parking.begin_stop().await;
    node.parking.end_stop().await;
    assert_eq!(copies_count(node), 0);
    node.replication.local_view().get(b"jobs").is_some()
}

fn copies_count(node: &Node) -> usize {
    node.replication.local_view().space(Space::SYSTEM).prefix(b"parked:").count()
}

#[tokio::test]
async fn only_a_request_on_data_after_the_reply_proves_a_job() {
    for (request, reply, has_returned) in [("PING\r\n", "+PONG\r\n", true), ("EXISTS x\r\n", ":0\r\n", false)] {
        let (node, mut worker) = fetch_job(NodeOptions::default()).await;
        worker.send(request.as_bytes()).await;
        worker.expect(reply).await;
        assert_eq!(has_stop_returned_job(&node).await, has_returned, "{request}");
    }
}

#[tokio::test]
async fn a_request_that_was_in_the_pipeline_proves_nothing() {
    // Behind the pop in its batch; in a later batch; begun before the reply and ended after it.
    for [with_pop, while_blocked, after_reply] in
        [["EXISTS x\r\n", "", ""], ["", "EXISTS x\r\n", ""], ["", "EXISTS", " x\r\n"]]
    {
        let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
        let (mut worker, mut producer) = (Talk::of(1, Arc::clone(&node)), Talk::of(2, Arc::clone(&node)));
        worker.send(format!("BRPOP jobs 0\r\n{with_pop}").as_bytes()).await;
        until(|| node.connections.get(1).is_some_and(|connection| connection.is_blocked())).await;
        worker.send(while_blocked.as_bytes()).await;

        producer.send(b"RPUSH jobs a\r\n").await;
        worker.expect(JOB_A).await;
        worker.send(after_reply.as_bytes()).await;
        worker.expect(":0\r\n").await;
        assert!(has_stop_returned_job(&node).await, "{with_pop:?} {while_blocked:?}");
    }
}

#[tokio::test]
async fn a_job_that_exceeds_the_socket_is_proven_too() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let mut worker = Talk::to(Arc::clone(&node));
    let job = "j".repeat(10 * SOCKET_BYTES);
    worker.send(format!("RPUSH jobs {job}\r\nBRPOP jobs 0\r\n").as_bytes()).await;
    worker.expect(&format!(":1\r\n*2\r\n$4\r\njobs\r\n${}\r\n{job}\r\n", job.len())).await;
    worker.send(b"EXISTS x\r\n").await;
    worker.expect(":0\r\n").await;
    assert!(!has_stop_returned_job(&node).await);
}

/// No task deletes copies here, so a crash at any time would find no more than these.
#[tokio::test]
async fn each_pop_deletes_the_copy_of_the_one_before() {
    let (node, mut worker) = fetch_job(NodeOptions::default()).await;
    for _ in 0..3 {
        worker.send(b"RPUSH jobs a\r\nBRPOP jobs 0\r\n").await;
        worker.expect(&format!(":1\r\n{JOB_A}")).await;
        assert_eq!(copies_count(&node), 1);
    }
}

#[tokio::test]
async fn a_stop_waits_a_moment_for_the_proof() {
    let (node, mut worker) = fetch_job(NodeOptions::default()).await;
    let mut stop = std::pin::pin!(has_stop_returned_job(&node));
    assert!(stop.as_mut().now_or_never().is_none());
    // The stop ends this connection. That must not return the jobs of the same user.
    let mut other = Talk::of(2, Arc::clone(&node));
    other.send(b"PING\r\n").await;
    other.expect("+PONG\r\n").await;
    node.connections.end(2);
    worker.send(b"BRPOP jobs 0\r\n").await;
    assert_eq!(worker.rest().await, "");
    assert!(!stop.await);

    let started = Instant::now();
    let (node, _silent) = fetch_job(NodeOptions::default()).await;
    assert!(has_stop_returned_job(&node).await);
    assert!(started.elapsed() >= PROOF_TIME_MAX);
}
