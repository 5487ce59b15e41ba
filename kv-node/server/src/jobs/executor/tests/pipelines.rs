//! Pipelines that mix scripts and plain commands, on the connections of a follower.

use std::future::pending;

use kv_repl::unstable::{Receipt, ReplicaExt};
use tokio::io::DuplexStream;

use super::*;
use crate::jobs::{Passenger, wire};
use crate::pubsub::subscription_start::COMMIT_WAIT_MAX;

/// The first byte of a call with passengers.
const WITH_PASSENGERS: u8 = 32;
const SCRIPT: &str = "EVAL \"return redis.call('incr', 'n')\" 0";

struct Piped(BufReader<DuplexStream>);

impl Piped {
    async fn to(node: &Arc<Node>) -> Piped {
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(session::serve(far, Client::new(1, Arc::clone(node)), CancellationToken::new()));
        let mut piped = Piped(BufReader::new(near));
        // This proves the login.
        assert_eq!(piped.ask(&["EXISTS n"]).await, [":0"]);
        piped
    }

    /// Each reply must have one line.
    async fn ask(&mut self, requests: &[&str]) -> Vec<String> {
        self.0.write_all((requests.join("\r\n") + "\r\n").as_bytes()).await.expect("the session reads");
        let mut replies = Vec::new();
        for _ in requests {
            let mut reply = String::new();
            self.0.read_line(&mut reply).await.expect("the session replies");
            replies.push(reply.trim_end().to_owned());
        }
        replies
    }

    /// Returns all that arrives up to the reply to an `ECHO` behind these requests.
    async fn ask_until_echo(&mut self, requests: &str) -> String {
        self.0.write_all(format!("{requests}\r\nECHO end\r\n").as_bytes()).await.expect("the session reads");
        let mut received = String::new();
        while !received.ends_with("\nend\r\n") {
            assert_ne!(self.0.read_line(&mut received).await.expect("the session replies"), 0, "{received}");
        }
        received
    }
}

/// Returns a cluster that has all features, its leader, and a connection to a follower.
async fn start() -> (Cluster, usize, Piped) {
    let cluster = Cluster::start_steady().await;
    until(|| cluster.nodes.iter().all(|node| node.backend.level() == Store::LEVEL_MAX)).await;
    let leader = cluster.leader().await;
    let client = Piped::to(&cluster.nodes[(leader + 1) % 3]).await;
    (cluster, leader, client)
}

/// kv-repl's simulator counts the round trips of such a call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_pipeline_goes_to_the_leader_in_one_call() {
    let (cluster, leader, mut client) = start().await;
    let (calls, mut received) = tokio::sync::mpsc::unbounded_channel();
    let node = Arc::clone(&cluster.nodes[leader]);
    cluster.replicas[leader].calls().serve(move |_, request: Bytes| {
        calls.send(request.clone()).expect("the test listens");
        let node = Arc::clone(&node);
        Box::pin(async move { node.jobs.answer_jobs(request).await })
    });

    let requests = ["EXISTS n", SCRIPT, "INCR n"].repeat(5);
    assert_eq!(client.ask(&requests).await[12..], [":1", ":9", ":10"]);
    let (jobs, _) = wire::decode_jobs(received.try_recv().expect("it has called")).expect("the call has jobs");
    assert_eq!(jobs.len(), requests.len());
    cluster.stop().await;
}

/// Returns how many jobs each call of a follower has for a pipeline. The keys `small` and `large`
/// have values that do and do not fit into a receipt.
async fn calls_for(pipeline: &[&str]) -> Vec<usize> {
    let (cluster, leader, mut client) = start().await;
    client.ask(&["SETRANGE small 400 x", "SETRANGE large 600 x"]).await;
    let calls = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let (node, counts) = (Arc::clone(&cluster.nodes[leader]), Arc::clone(&calls));
    cluster.replicas[leader].calls().serve(move |_, request: Bytes| {
        counts.lock().extend(wire::decode_jobs(request.clone()).map(|(jobs, _)| jobs.len()));
        let node = Arc::clone(&node);
        Box::pin(async move { node.jobs.answer_jobs(request).await })
    });

    client.ask_until_echo(&pipeline.join("\r\n")).await;
    cluster.stop().await;
    calls.lock().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_travel_with_scripts_and_a_large_one_stays_or_is_returned() {
    let small = ["GET small", "GET small", SCRIPT].repeat(20);
    let pipeline = [&["GET large", SCRIPT, "GETRANGE large 0 -1"], &small[..]].concat();
    assert_eq!(calls_for(&pipeline).await, [62, 58]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_jobs_behind_large_replies_are_sent_only_a_few_times() {
    let pipeline = ["EVAL_RO \"return redis.call('get', 'large')\" 0", SCRIPT].repeat(100);
    let calls = calls_for(&pipeline).await;
    assert!(calls.len() >= 100 && calls.iter().sum::<usize>() <= 12 * pipeline.len(), "{calls:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_commands_run_once_beside_scripts_that_the_leader_does_not_understand() {
    const REFUSED: &str = "-ERR the leader does not know this request; nothing was written";

    let (cluster, leader, mut client) = start().await;
    cluster.replicas[leader].calls().serve(|_, _| Box::pin(async { Bytes::new() }));

    assert_eq!(client.ask(&["EXISTS n", "INCR n", SCRIPT, "INCR n"]).await, [":0", ":1", REFUSED, ":2"]);
    assert_eq!(client.ask(&[SCRIPT, "INCR n", SCRIPT, "EXISTS n"]).await, [REFUSED, ":3", REFUSED, ":1"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_have_all_replies_of_a_batch_whose_leader_never_answers() {
    let (cluster, leader, mut client) = start().await;
    let has_run = Arc::new(AtomicBool::new(false));
    let (node, flag) = (Arc::clone(&cluster.nodes[leader]), Arc::clone(&has_run));
    cluster.replicas[leader].calls().serve(move |_, request: Bytes| {
        let (node, flag) = (Arc::clone(&node), Arc::clone(&flag));
        Box::pin(async move {
            let has_passengers = request[0] == WITH_PASSENGERS;
            let answer = node.jobs.answer_jobs(request).await;
            if has_passengers {
                flag.store(true, Relaxed);
                pending::<()>().await;
            }
            answer
        })
    });

    let failover = async {
        until(|| has_run.load(Relaxed)).await;
        let next = cluster.replicas[(leader + 2) % 3].status().me.id;
        while cluster.leader().await == leader {
            // It may have to catch up first.
            let _ = cluster.replicas[leader].members().transfer_leadership(next).await;
        }
    };
    let requests = ["EXISTS n", "INCR n", SCRIPT, "EXISTS n", "INCR n", "DEL absent", "EXISTS n"];
    let (replies, ()) = tokio::join!(client.ask(&requests), failover);
    assert_eq!(replies, [":0", ":1", ":2", ":1", ":3", ":0", ":1"]);
    assert_eq!(client.ask(&["INCR n"]).await, [":4"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_receipt_has_the_replies_to_the_reads_behind_its_command() {
    let (cluster, leader, _) = start().await;
    let mut read = job(&["EXISTS", "n"]);
    read.work.passenger = Some(Passenger::Read);
    let jobs = [job(&["EVAL", INCREMENT, "0"]), read];

    // On a busy machine, a round may end before the read.
    let mut counts = Vec::new();
    while counts.last() != Some(&2) {
        assert!(counts.len() < 100, "{counts:?}");
        let mut receipts = cluster.replicas[(leader + 1) % 3].expect_receipts().expect("it has a leader");
        cluster.nodes[leader].jobs.answer_jobs(wire::encode_jobs(&jobs, receipts.id())).await;
        let Receipt::Executed(mut note) = receipts.next().await else { panic!("the term has ended") };
        counts.push(wire::decode_replies(&mut note).expect("a note has replies").len());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_and_stale_reads_cover_the_writes_that_the_leader_has_run() {
    let (cluster, leader, mut client) = start().await;
    let follower = &cluster.replicas[(leader + 1) % 3];
    for length in 1..=10 {
        let append = "EVAL \"return redis.call('append', 'waited', 'x')\" 0";
        client.ask(&[append, "WAIT 1 0"]).await;
        assert_eq!(follower.local(|store, _| store.get(b"waited").map(|stored| stored.value.len())), Some(length));

        client.ask(&[SCRIPT, "APPEND read x"]).await;
        assert_eq!(client.ask(&["READONLY", "STRLEN read", "READWRITE"]).await[1], format!(":{length}"));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_travels_with_a_script_keeps_its_place_among_subscriptions() {
    let (cluster, leader, mut client) = start().await;
    client.ask_until_echo("HELLO 3").await;

    // A busy leader that grants nothing may answer before it tells the follower of the commit.
    cluster.isolate((leader + 2) % 3, true);
    let rounds = async {
        for _ in 0..100 {
            let early = client.ask_until_echo(&format!("{SCRIPT}\r\nPUBLISH c early\r\nSUBSCRIBE c")).await;
            let late = client.ask_until_echo(&format!("{SCRIPT}\r\nPUBLISH c late\r\nUNSUBSCRIBE c")).await;
            let received = early + &late;
            assert!(received.contains("late") && !received.contains("early"), "{received}");
        }
    };
    tokio::select! {
        () = rounds => {}
        never = cluster.keep_writing(leader, "other") => never,
    }
    cluster.stop().await;
}

/// Otherwise a client that subscribes and then reads could miss both a write and its message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_gets_an_uncommitted_message_or_waits_for_its_commit() {
    let members = [(1, "1"), (2, "2"), (3, "3"), (4, "4")];
    let cluster = Cluster::configured(&members, NodeOptions::default(), make_steady).await;
    until(|| cluster.nodes.iter().all(|node| node.backend.level() == Store::LEVEL_MAX)).await;
    let leader = cluster.leader().await;
    let [follower, away @ ..] = [1, 2, 3].map(|step| (leader + step) % 4);
    let mut on_leader = Piped::to(&cluster.nodes[leader]).await;
    let mut on_follower = Piped::to(&cluster.nodes[follower]).await;
    // The first write of a node opens its session, with an entry of its own.
    on_leader.ask_until_echo("HELLO 3\r\nPUBLISH other first").await;
    on_follower.ask_until_echo("HELLO 3").await;

    for node in away {
        cluster.network.cut(members[leader].1, members[node].1);
    }
    let last = cluster.replicas[leader].status().last;
    let subscribing = async {
        let has_entry = |node: usize| cluster.replicas[node].status().durable > last;
        until(|| has_entry(leader) && has_entry(follower)).await;
        on_leader.ask_until_echo("SUBSCRIBE news").await;

        let began = std::time::Instant::now();
        on_follower.ask_until_echo("SUBSCRIBE news").await;
        assert!(began.elapsed() >= COMMIT_WAIT_MAX);
        for node in away {
            cluster.network.heal(members[leader].1, members[node].1);
        }
    };
    let message = Op::Publish { channel: b"news", text: b"uncommitted", is_sharded: false }.encode().unwrap();
    let ((), published) = tokio::join!(subscribing, cluster.replicas[leader].write(message.into()));
    published.expect("it is committed");

    let received = on_leader.ask_until_echo("UNSUBSCRIBE").await;
    assert!(received.contains("uncommitted"), "{received}");
    cluster.stop().await;
}
