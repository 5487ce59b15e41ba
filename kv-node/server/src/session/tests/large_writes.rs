//! Large writes of several clients, at the bound of what a node has in flight.

use futures::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::clients::reservations::RESERVED_BYTES_MAX;

/// One such value fits into the bound, and two do not.
const LONG_BYTES: usize = RESERVED_BYTES_MAX / 2 + 1;
/// The clock is paused, so this is longer than anything takes that does not wait.
const LONG_TIME: Duration = Duration::from_secs(5);

fn node_with_reviews(backend: &Arc<TestBackend>) -> Arc<Node> {
    let node = node(Arc::clone(backend), NodeOptions::default());
    let reservations = Arc::clone(&node.buffers.reservations);
    tokio::spawn(async move { reservations.run().await });
    node
}

fn request(words: &[&str]) -> String {
    let arguments: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{arguments}", words.len())
}

#[tokio::test]
async fn at_the_bound_a_large_write_is_not_read_but_other_requests_are() {
    let backend = Arc::new(TestBackend::unconfirmed());
    let node = node_with_reviews(&backend);
    let [mut first, mut second] = [1, 2].map(|id| Talk::of(id, Arc::clone(&node)));
    first.send(set('a', LONG_BYTES).0.as_bytes()).await;

    let (write, _) = set('b', LONG_BYTES);
    let mut unsent = write.as_bytes();
    timeout(LONG_TIME, second.near.write_all_buf(&mut unsent)).await.expect_err("it waits");
    assert!(write.len() - unsent.len() <= READ_BUFFER_BYTES + SOCKET_BYTES);

    node.connections.end_idle(Duration::ZERO);
    let mut other = Talk::of(3, Arc::clone(&node));
    let key = "k".repeat(1000);
    other.send(request(&[&["EXISTS"], &[key.as_str(); 200][..]].concat()).as_bytes()).await;
    other.expect(":0\r\n").await;
    other.send(request(&["EXISTS", &key]).repeat(200).as_bytes()).await;
    other.expect(&":0\r\n".repeat(200)).await;

    backend.confirm();
    second.send(unsent).await;
    first.expect("+OK\r\n").await;
    second.expect("+OK\r\n").await;
}

#[tokio::test]
async fn transactions_and_requests_that_together_exceed_the_bound_all_finish() {
    let node = node_with_reviews(&Arc::new(TestBackend::new()));
    let value = "v".repeat(RESERVED_BYTES_MAX / 6);
    let transaction = format!("MULTI\r\n{}EXEC\r\n", request(&["SET", "k", &value]).repeat(3));
    let executed = format!("+OK\r\n{}*3\r\n{}", "+QUEUED\r\n".repeat(3), "+OK\r\n".repeat(3));
    let several = request(&["MSET", "a", &value, "b", &value, "c", &value]);

    let cases = [(transaction.as_str(), executed.as_str()), (several.as_str(), "+OK\r\n")];
    let clients = (1..=6).zip(cases.into_iter().cycle()).map(|(id, (sent, replies))| {
        let mut talk = Talk::of(id, Arc::clone(&node));
        async move {
            talk.send(sent.as_bytes()).await;
            talk.expect(replies).await;
        }
    });
    join_all(clients).await;
}

/// The pipeline always has the start of its next write in the node, and ends only when the other
/// request has its reply. That one needs more than the bound, so nothing else may be in flight.
#[tokio::test]
async fn a_pipeline_without_end_lets_other_writers_in() {
    let node = node_with_reviews(&Arc::new(TestBackend::new()));
    let (near, far) = tokio::io::duplex(1 << 20);
    tokio::spawn(crate::session::serve(far, Client::new(1, Arc::clone(&node)), CancellationToken::new()));
    let (mut replies, mut requests) = split(near);
    let pipeline = async {
        let (write, _) = set('a', 100_000);
        for _ in 0..2000 {
            requests.write_all(write.as_bytes()).await.expect("it listens");
        }
    };

    let other = async {
        replies.read_u8().await.expect("the pipeline has begun");
        let value = "v".repeat(RESERVED_BYTES_MAX / 2 + 1);
        let mut talk = Talk::of(2, Arc::clone(&node));
        talk.send(request(&["MSET", "b", &value, "c", &value]).as_bytes()).await;
        talk.near.read_u8().await.expect("it is answered");
    };
    tokio::select! {
        () = pipeline => panic!("the other writer has waited for all of the pipeline"),
        () = other => {}
    }
}

#[tokio::test]
async fn clients_that_hold_a_large_write_and_do_nothing_hold_up_no_other() {
    let node = node_with_reviews(&Arc::new(TestBackend::new()));
    let (write, _) = set('a', LONG_BYTES);
    let (start, rest) = write.split_at(100_000);
    let [mut sender, mut queueing, mut blocked, mut writer] = [1, 2, 3, 4].map(|id| Talk::of(id, Arc::clone(&node)));

    sender.send(start.as_bytes()).await;
    queueing.send(format!("MULTI\r\n{write}").as_bytes()).await;
    blocked.send(request(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]).as_bytes()).await;
    blocked.send(write.as_bytes()).await;
    sleep(LONG_TIME).await;
    writer.send(write.as_bytes()).await;
    writer.expect("+OK\r\n").await;

    sender.send(rest.as_bytes()).await;
    sender.expect("+OK\r\n").await;
    queueing.send(b"EXEC\r\n").await;
    queueing.expect("+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n").await;
    assert_eq!(node.buffers.evicted_count.load(Relaxed), 0);
}
