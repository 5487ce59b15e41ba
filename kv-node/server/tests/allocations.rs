//! Counts the allocations of a request, from the socket to the log and back. This is a test program
//! of its own, because the counter replaces the allocator. It counts the thread of the runtime;
//! kv-wal's test of the same name covers the log's thread, which allocates nothing.
//!
//! The client runs on that thread too, so that a pipeline is sent whole before the server reads it.
//! Timers and background work can only add allocations, so the best of many rounds counts.

use std::sync::Arc;
use std::time::Duration;

use allocation_counter::{AllocationInfo, measure};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig};
use kv_server::testing::TestCluster;
use kv_server::unstable::testing::AROUND_JOB;
use kv_server::{About, Node, server};
use kv_store::Store;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const ROUNDS_COUNT: usize = 60;
const ROUND_REQUESTS_COUNT: usize = 16;
/// So large that copies of the value stand out.
const VALUE_BYTES: usize = 4000;

fn encode(words: &[&str]) -> String {
    let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{bulks}", words.len())
}

#[test]
fn a_request_allocates_and_copies_little() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (replica, address) = runtime.block_on(async {
        let config = ReplicaConfig::new(1, dir.path(), [(1, "a")]);
        let replica = Replica::<Store>::open(config, MemoryNetwork::new().transport("a")).await.unwrap();
        replica.wait_ready(Duration::from_secs(60)).await.unwrap();
        let about = About { client_address: String::new(), peer_address: String::new(), dir: dir.path().into() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(server::run(listener, Node::new(Arc::new(replica.clone()), about), CancellationToken::new()));
        (replica, address)
    });
    let value = "v".repeat(VALUE_BYTES);
    let (set, get) = (["SET", "k", &value], ["GET", "k"]);
    let found = format!("${VALUE_BYTES}\r\n{value}\r\n");
    // The request, its reply, the depth of the pipeline, and the most allocations and bytes, in
    // sizes of the value. Each batch allocates its buffers, because a client that waits has none.
    let cases: [(&[&str], &str, _, _, _); _] =
        [(&set, "+OK\r\n", 1, 26, 7), (&set, "+OK\r\n", 16, 9, 3), (&get, &found, 1, 11, 2), (&get, &found, 16, 4, 2)];
    let mut client = runtime.block_on(TcpStream::connect(address)).unwrap();
    client.set_nodelay(true).unwrap();
    for (words, reply, depth, allocations_max, copies_max) in cases {
        let (requests, expected) = (encode(words).repeat(depth), reply.repeat(depth));
        let mut replies = vec![0; expected.len()];
        let mut round = async || {
            for _ in 0..ROUND_REQUESTS_COUNT / depth {
                client.write_all(requests.as_bytes()).await.unwrap();
                client.read_exact(&mut replies).await.unwrap();
                assert_eq!(replies, expected.as_bytes());
            }
        };
        let rounds: Vec<_> = (0..ROUNDS_COUNT).map(|_| measure(|| runtime.block_on(round()))).collect();
        let is_within = |round: &AllocationInfo| {
            round.count_total as usize / ROUND_REQUESTS_COUNT <= allocations_max
                && round.bytes_total as usize / ROUND_REQUESTS_COUNT / VALUE_BYTES <= copies_max
        };
        assert!(rounds.iter().any(is_within), "{} at depth {depth}: {rounds:?}", words[0]);
    }
    runtime.block_on(replica.shutdown());
}

/// What a job queue does for one job.
const JOB: &str = "local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, name = 'mail', to = ARGV[1]}))
    local id = redis.call('INCR', KEYS[1])
    redis.call('HSET', KEYS[2], 'id', id, 'options', cjson.encode(options))
    redis.call('LPUSH', KEYS[3], id)
    redis.call('RPOP', KEYS[3])
    redis.call('ZADD', KEYS[4], id, ARGV[1])
    redis.call('XADD', KEYS[5], 'MAXLEN', '~', 10000, '*', 'event', 'added', 'id', id)
    return id";
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1])
    if n == 1 then redis.call('EXPIRE', KEYS[1], 60) end
    return n";

/// This counts the executor's thread, from a job's request to its command. The first job of a round
/// also copies the nodes of the tree that it changes.
#[test]
fn a_job_allocates_little() {
    static COUNTS: Mutex<Vec<u64>> = Mutex::new(Vec::new());
    let count = |job: &mut dyn FnMut()| {
        let counted = measure(job);
        COUNTS.lock().push(counted.count_total);
    };
    AROUND_JOB.set(count).expect("no other test sets it");
    let cluster = TestCluster::start(1);
    let mut client = redis::Client::open(cluster.url(0)).unwrap().get_connection().unwrap();

    // The name, the request, and its most allocations. The last two travel as passengers.
    let cases: [(_, &[&str], _); _] = [
        ("job", &["EVAL", JOB, "5", "id", "job:1", "waiting", "done", "events", "ada"], 180),
        ("rate limiter", &["EVAL", LIMITER, "1", "rate"], 24),
        ("SET", &["SET", "session", "ada", "EX", "600"], 14),
        ("GET", &["GET", "session"], 8),
    ];
    let mut pipeline = redis::pipe();
    for (_, words, _) in cases.iter().chain(&cases) {
        pipeline.cmd(words[0]).arg(&words[1..]);
    }

    let mut least = cases.map(|_| u64::MAX);
    for _ in 0..ROUNDS_COUNT {
        pipeline.exec(&mut client).unwrap();
        let counts = std::mem::take(&mut *COUNTS.lock());
        // Otherwise a job has run again, or the server has not read the pipeline as one batch.
        if counts.len() == 2 * cases.len() {
            for (least, count) in least.iter_mut().zip(&counts[cases.len()..]) {
                *least = (*least).min(*count);
            }
        }
    }
    let is_within = cases.iter().zip(least).all(|((.., count_max), count)| count <= *count_max);
    assert!(is_within, "{:?} take {least:?} allocations", cases.map(|(name, ..)| name));
}
