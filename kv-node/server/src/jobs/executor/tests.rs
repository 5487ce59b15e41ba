//! Jobs on three replicas in one process, and the commands that jobs become.

mod pipelines;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use kv_node_resp::{Frame, FrameExt, Protocol};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Levels;
use kv_repl::{COMMAND_BYTES_MAX, Replica, ReplicaConfig, Role};
use kv_store::limits::TRANSACTION_OPS_MAX;
use kv_store::{Condition, Expiry, ExpiryCondition, Index, Op, Outcome, Space, Store, StoredValueRef};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio_util::sync::CancellationToken;

use super::draft::Draft;
use super::plan::Guard;
use super::tip::Tip;
use crate::jobs::{Job, Work};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{About, NodeOptions};
use crate::session;
use crate::users::acl::DEFAULT_USER;

const ADDRESSES: [(u64, &str); 3] = [(1, "1"), (2, "2"), (3, "3")];
/// Increments a key without `INCR`, so that only isolation makes it right.
const INCREMENT: &str = "local n = (redis.call('get', 'n') or 0) + 1 redis.call('set', 'n', n) return n";

/// The first node is elected at once, and no timeout ends its term within a test.
fn make_steady(config: &mut ReplicaConfig) {
    config.raft.campaigns_at_start = config.id.get() == 1;
    config.raft.election_timeout_min = Duration::from_secs(60);
    config.raft.election_timeout_max = Duration::from_secs(61);
    config.write_timeout = Duration::from_secs(60);
}

struct Cluster {
    network: MemoryNetwork,
    replicas: Vec<Replica<Store>>,
    nodes: Vec<Arc<Node>>,
    _dir: TempDir,
}

impl Cluster {
    async fn start(options: NodeOptions) -> Cluster {
        Cluster::with_timeout(options, Duration::from_secs(60)).await
    }

    async fn with_timeout(options: NodeOptions, write_timeout: Duration) -> Cluster {
        Cluster::of(&ADDRESSES, options, write_timeout).await
    }

    /// Its leader changes only by a transfer.
    async fn start_steady() -> Cluster {
        Cluster::configured(&ADDRESSES, NodeOptions::default(), make_steady).await
    }

    async fn of(members: &[(u64, &str)], options: NodeOptions, write_timeout: Duration) -> Cluster {
        Cluster::configured(members, options, |config| config.write_timeout = write_timeout).await
    }

    async fn configured(
        members: &[(u64, &str)],
        options: NodeOptions,
        configure: impl Fn(&mut ReplicaConfig),
    ) -> Cluster {
        let (dir, network) = (tempfile::tempdir().expect("a directory"), MemoryNetwork::new());
        let replicas = join_all(members.iter().map(|&(id, address)| {
            let mut config = ReplicaConfig::new(id, dir.path().join(address), members.iter().copied());
            // The switch would lock the log at a moment that no test controls.
            config.uses_fast_hash = false;
            config.raft.fast_failover = false;
            config.log_segment_bytes = 1 << 20;
            configure(&mut config);
            config.read_timeout = config.write_timeout;
            Replica::<Store>::open(config, network.transport(address))
        }));
        let replicas: Vec<_> = replicas.await.into_iter().map(|replica| replica.expect("it starts")).collect();
        let about = || About { client_address: "1".into(), peer_address: "1".into(), dir: dir.path().into() };
        let node = |replica: &Replica<Store>| Node::with_options(Arc::new(replica.clone()), about(), options.clone());
        let nodes = replicas.iter().map(node).collect();
        for replica in &replicas {
            until(|| replica.status().configuration.levels().replication == Levels::REPLICATION_MAX).await;
            replica.wait_ready(Duration::from_secs(60)).await.expect("it gets ready");
        }
        Cluster { network, replicas, nodes, _dir: dir }
    }

    async fn leader(&self) -> usize {
        let leader = || self.replicas.iter().position(|replica| replica.summary().role == Role::Leader);
        loop {
            match leader() {
                Some(leader) => return leader,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Cuts a node off from the others, or ends that.
    fn isolate(&self, node: usize, is_isolated: bool) {
        for (_, other) in ADDRESSES.iter().filter(|(_, other)| *other != ADDRESSES[node].1) {
            match is_isolated {
                true => self.network.cut(ADDRESSES[node].1, other),
                false => self.network.heal(ADDRESSES[node].1, other),
            }
        }
    }

    /// The replies to requests that are sent together.
    async fn run(&self, node: usize, requests: &[&[&str]]) -> Vec<String> {
        let replies = execute(&self.nodes[node], &requests.iter().map(|words| job(words)).collect::<Vec<_>>()).await;
        let text = |reply: &Frame| String::from_utf8_lossy(&reply.to_bytes(Protocol::Resp3)).trim_end().to_owned();
        replies.iter().map(text).collect()
    }

    async fn eval(&self, node: usize, script: &str) -> String {
        self.run(node, &[&["EVAL", script, "0"]]).await.remove(0)
    }

    /// Increments a key by plain writes, for ever.
    async fn keep_writing(&self, node: usize, key: &str) -> ! {
        let op = Bytes::from(Op::Increment { key: key.as_bytes(), by: 1 }.encode().expect("short"));
        loop {
            self.replicas[node].write(op.clone()).await.expect("no script makes a write fail");
        }
    }

    async fn stop(self) {
        join_all(self.replicas.iter().map(Replica::shutdown)).await;
    }
}

/// Returns a reply for each job.
async fn execute(node: &Node, jobs: &[Job]) -> Vec<Frame> {
    let mut replies = Vec::new();
    while replies.len() < jobs.len() {
        replies.extend(node.jobs.execute_some(&jobs[replies.len()..].into()).await);
    }
    replies
}

fn job(words: &[&str]) -> Job {
    let work = Work::one(Space::ZERO, words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect());
    Job { work, protocol: Protocol::Resp3, user: Bytes::from_static(DEFAULT_USER), user_since: Index::ZERO }
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_job_runs_behind_a_refusal_but_all_run_behind_a_script_with_its_words() {
    let cluster = Cluster::start(NodeOptions::default()).await;
    let text = "TRYAGAIN the import is at another position; nothing was written";
    let imitation = format!("return {{err='{text}'}}");
    let increment = job(&["EVAL", INCREMENT, "0"]);
    let jobs = [job(&["EVAL", &imitation, "0"]), increment.clone(), job(&["KV.IMPORT", "a", "b"]), increment];

    for (count, node) in (1..).zip(&cluster.nodes) {
        let replies = execute(node, &jobs).await;
        let are_refusals: Vec<bool> = replies.iter().map(|reply| reply.refusal().is_some()).collect();
        assert_eq!(are_refusals, [false, false, true, true], "{replies:?}");
        let expected = format!("-{text}\r\n:{count}\r\n-{text}\r\n-{text}\r\n");
        assert_eq!(Frame::Several(replies).to_bytes(Protocol::Resp3), expected);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_logs_the_ops_of_a_script_without_conditions() {
    let cluster = Cluster::start(NodeOptions::default()).await;
    let follower = (cluster.leader().await + 1) % 3;
    let mut changes = cluster.replicas[follower].changes(cluster.replicas[follower].summary().applied.next());
    let script = "redis.call('dbsize') redis.call('append', 'a', 'x') return redis.call('append', 'a', 'y')";
    let reply = tokio::select! {
        biased;
        change = changes.next() => panic!("{change:?} before the script"),
        () = std::future::ready(()) => cluster.eval(follower, script).await,
    };
    assert_eq!(reply, ":2");
    let change = changes.next().await.expect("it goes on").expect("nothing is lost");
    let ops = [b"x", b"y"].map(|value| Op::Append { key: b"a", value }).to_vec();
    assert_eq!(Op::decode(&change.command), Ok(Op::Part { number: 0, is_last: true, ops }));

    let forwarded = || cluster.nodes[follower].counters.jobs_forwarded.load(Relaxed);
    assert_eq!(forwarded(), 1);
    let read = "return redis.call('strlen', 'a')";
    let flagged = format!("#!lua flags=no-writes\n{read}");
    assert_eq!(cluster.run(follower, &[&["EVAL_RO", read, "0"], &["EVAL", &flagged, "0"]]).await, [":2", ":2"]);
    assert_eq!(forwarded(), 1, "read-only scripts run on the client's node");
    cluster.stop().await;
}

/// Clients of one node send pipelines while the others take turns to lead and to be cut off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for several failovers"]
async fn scripts_run_exactly_once_through_failovers() {
    let cluster = Cluster::start(NodeOptions::default()).await;
    let (replies, is_done) = (parking_lot::Mutex::new(Vec::new()), AtomicBool::new(false));
    let client = async || {
        let (write, read) = (&["EVAL", INCREMENT, "0"][..], &["EVAL", "return redis.call('get', 'n') + 0", "0"][..]);
        while !is_done.load(Relaxed) {
            let all = cluster.run(0, &[write, read, write]).await;
            let number = |reply: &String| reply[1..].parse::<u64>().unwrap_or_else(|_| panic!("{all:?}"));
            let numbers: Vec<u64> = all.iter().map(number).collect();
            assert!(numbers[0] <= numbers[1] && numbers[1] < numbers[2], "out of order: {all:?}");
            replies.lock().extend([numbers[0], numbers[2]]);
        }
    };
    let failovers = async {
        for turn in 0..4 {
            let victim = 1 + turn % 2;
            while cluster.leader().await != victim {
                let to = cluster.replicas[victim].status().me.id;
                // It may have to catch up first.
                let _ = cluster.replicas[cluster.leader().await].members().transfer_leadership(to).await;
            }
            let count = replies.lock().len();
            until(|| replies.lock().len() > count + 50).await;
            let term = cluster.replicas[victim].summary().term;
            cluster.isolate(victim, true);
            until(|| cluster.replicas[0].summary().term > term && cluster.replicas[0].summary().leader.is_some()).await;
            cluster.isolate(victim, false);
            until(|| cluster.replicas[victim].summary().term > term).await;
        }
        is_done.store(true, Relaxed);
    };
    tokio::join!(join_all((0..8).map(|_| client())), failovers);
    let mut replies = replies.into_inner();
    replies.sort_unstable();
    assert!(replies.iter().copied().eq(1..=replies.len() as u64), "a number is missing or doubled");
    assert_eq!(cluster.eval(0, INCREMENT).await, format!(":{}", replies.len() + 1));
    cluster.stop().await;
}

/// The follower does not know which of its jobs the leader got, and the term goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_run_exactly_once_if_the_connection_to_the_leader_breaks() {
    let cluster = Cluster::start(NodeOptions { script_time_max: Duration::from_secs(60), ..Default::default() }).await;
    let (leader, follower) = (cluster.leader().await, (cluster.leader().await + 1) % 3);
    let count = || cluster.replicas[leader].local(|store, _| store.get(b"n").is_some());
    let slow = "local began = os.clock() while os.clock() - began < 0.3 do end return 0";
    let (write, slow) = (&["EVAL", INCREMENT, "0"][..], &["EVAL", slow, "0"][..]);
    let requests = [write, slow, slow, write, &["EVAL", "return 7", "0"]];
    let breaking = async {
        until(count).await;
        cluster.network.cut(ADDRESSES[leader].1, ADDRESSES[follower].1);
        until(|| cluster.replicas[follower].status().peers.iter().any(|peer| !peer.connected)).await;
        cluster.network.heal(ADDRESSES[leader].1, ADDRESSES[follower].1);
    };
    let (replies, ()) = tokio::join!(cluster.run(follower, &requests), breaking);
    assert_eq!(replies, [":1", ":0", ":0", ":2", ":7"]);
    assert_eq!(cluster.eval(leader, INCREMENT).await, ":3");
    cluster.stop().await;
}

/// The script waits on the leader, behind one that loops, while its node is cut off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs scripts or transactions up to their limits"]
async fn a_script_that_got_unknown_is_not_executed_after_the_next_read() {
    let options = NodeOptions { script_time_max: Duration::from_secs(60), ..Default::default() };
    let cluster = Cluster::with_timeout(options, Duration::from_secs(3)).await;
    let (leader, follower) = (cluster.leader().await, (cluster.leader().await + 1) % 3);
    let (near, far) = tokio::io::duplex(1 << 16);
    let client = Client::new(1, Arc::clone(&cluster.nodes[follower]));
    tokio::spawn(session::serve(far, client, CancellationToken::new()));
    let (mut connection, pause) = (BufReader::new(near), || tokio::time::sleep(Duration::from_millis(200)));
    let mut ask = async |request: &str| {
        let mut reply = String::new();
        connection.write_all(format!("{request}\r\n").as_bytes()).await.expect("the session reads");
        connection.read_line(&mut reply).await.expect("the session replies");
        reply
    };
    let has_ended = AtomicBool::new(false);
    let unknown = async {
        pause().await;
        let cut = async {
            pause().await;
            cluster.isolate(follower, true);
        };
        let request = format!("EVAL \"{INCREMENT}\" 0");
        let (reply, ()) = tokio::join!(ask(&request), cut);
        cluster.isolate(follower, false);
        cluster.replicas[follower].wait_ready(Duration::from_secs(60)).await.expect("it gets ready");
        let mut seen = ask("EXISTS n").await;
        while !has_ended.load(Relaxed) {
            cluster.nodes[leader].jobs.kill_script().await;
            pause().await;
        }
        while !seen.starts_with(':') {
            seen = ask("EXISTS n").await;
        }
        // This script runs after the first one, if that still does.
        let mut last = String::new();
        while !last.starts_with(':') {
            last = ask("EVAL \"return redis.call('exists', 'n')\" 0").await;
        }
        assert_eq!(last, seen, "the reply was {reply}");
    };
    let looping = async {
        cluster.eval(leader, "while true do end").await;
        has_ended.store(true, Relaxed);
    };
    tokio::join!(looping, unknown);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "handles many megabytes"]
async fn the_replies_of_a_pipeline_are_limited_together() {
    // One node, which stays the leader however long these values take.
    let cluster = Cluster::of(&ADDRESSES[..1], NodeOptions::default(), Duration::from_secs(60)).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.eval(leader, "return redis.call('setrange', 'k', 15 * 2^20, 'x')").await, ":15728641");
    for name in ["EVAL", "EVAL_RO"] {
        let jobs = vec![job(&[name, "return redis.call('get', 'k')", "0"]); 36];
        let replies = cluster.nodes[leader].jobs.execute_some(&jobs.into()).await;

        // The rest is refused, or runs after the client has got these.
        let values_count = replies.iter().take_while(|reply| matches!(reply, Frame::Bulk(_))).count();
        assert!((1..36).contains(&values_count), "{name}: {values_count}");
        assert!(replies[values_count..].iter().all(|reply| matches!(reply, Frame::Error(_))), "{name}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs scripts or transactions up to their limits"]
async fn slow_scripts_end_beside_writes_and_a_looping_one_delays_none() {
    let cluster = Cluster::start(NodeOptions { script_time_max: Duration::from_secs(2), ..Default::default() }).await;
    let (leader, follower) = (cluster.leader().await, (cluster.leader().await + 1) % 3);
    let pause = "local began = os.clock() while os.clock() - began < 0.1 do end";
    let scripts = async {
        for (first, key) in [("redis.call('get', 'hot')", "a"), ("redis.call('keys', '*')", "b"), ("", "c")] {
            let script = format!("{first} {pause} return redis.call('incr', '{key}')");
            assert_eq!(cluster.eval(follower, &script).await, ":1", "{script}");
        }
        // What it copies is what the key has when its entry is applied.
        let copy = format!("local n = redis.call('get', 'hot') {pause} redis.call('set', 'copy', n)");
        let compare = "return redis.call('get', 'hot') - redis.call('get', 'copy') >= 0";
        assert_eq!(cluster.run(follower, &[&["EVAL", &copy, "0"], &["EVAL", compare, "0"]]).await, ["_", ":1"]);

        let written = || cluster.replicas[leader].stats().commands_executed;
        let before = written();
        let looping = cluster.eval(leader, "redis.call('set', 'hot', 'x') while true do end");
        let (reply, quick) = tokio::join!(looping, cluster.eval(follower, INCREMENT));
        assert!(reply.contains("killed"), "{reply}");
        assert_eq!(quick, ":1");
        assert!(written() > before + 5, "other writes go on meanwhile");
    };
    tokio::select! {
        () = scripts => {}
        never = cluster.keep_writing(leader, "hot") => never,
        never = cluster.keep_writing(follower, "hot") => never,
    }
    cluster.stop().await;
}

fn put(key: &[u8], deadline: Expiry) -> Op<'_> {
    Op::Put { key, value: b"1", condition: Condition::Always, deadline, want_previous: false }
}

/// A store with these ops in entry 1, at time 1000.
fn store_with(op: &Op<'_>) -> Store {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    store.apply(Index::new(1), 1000, &op.encode().expect("short"));
    store
}

fn write(draft: &mut Draft, op: &Op<'_>, keys: &[&'static str]) {
    let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes()));
    assert!(!draft.apply(op.encode().expect("within the limits").into(), Space::ZERO, || keys).is_failure());
}

#[test]
#[ignore = "handles many megabytes"]
fn ops_that_no_entry_can_hold_become_final_values_or_are_refused() {
    // Half of this is too little for the parts of two values.
    const BYTES_MAX: usize = COMMAND_BYTES_MAX * 3 / 2;

    let mut tip = Tip::new(store_with(&Op::Clear), Index::new(1), 1000);
    let value = vec![0; COMMAND_BYTES_MAX / 2];
    for (keys, is_refused) in [(&["a", "a", "a"][..], false), (&["a", "b"], true)] {
        let mut draft = tip.draft(BYTES_MAX);
        for key in keys {
            let (condition, deadline) = (Condition::Always, Expiry::None);
            let op = Op::Put { key: key.as_bytes(), value: &value, condition, deadline, want_previous: false };
            write(&mut draft, &op, &[key]);
        }
        assert_eq!(tip.add(&draft, Guard::Lock).is_err(), is_refused, "{keys:?}");
    }
    assert!(tip.state().get(b"b").is_none(), "the next job sees nothing of a refused one");

    let mut draft = tip.draft(512 << 20);
    (0..=TRANSACTION_OPS_MAX).for_each(|_| write(&mut draft, &Op::Increment { key: b"n", by: 1 }, &["n"]));
    assert!(tip.add(&draft, Guard::Lock).expect("it fits").last.len() < 100);
    assert_eq!(tip.state().get(b"n").expect("it is set").value, (TRANSACTION_OPS_MAX + 1).to_string().as_bytes());
}

#[test]
#[ignore = "handles many megabytes"]
fn ops_that_exceed_a_limit_only_together_become_final_values() {
    let mut tip = Tip::new(store_with(&Op::Clear), Index::new(1), 1000);
    let mut draft = tip.draft(512 << 20);
    let (large, removal) = (Op::SetRange { key: b"a", offset: 15 << 20, value: b"x" }, Op::Take { key: b"a" });
    write(&mut draft, &Op::Increment { key: b"n", by: 1 }, &["n"]);
    assert!(draft.is_light());
    (0..3).for_each(|_| [&large, &removal].into_iter().for_each(|op| write(&mut draft, op, &["a"])));
    assert!(!draft.is_light(), "the outcomes of one transaction cannot hold three such values");
    let mut replica = tip.state().fork();
    let command = tip.add(&draft, Guard::Lock).expect("its final values fit").last;
    assert!(!replica.apply(Index::new(2), 1000, &command).is_failure());
    assert_eq!(replica.get(b"n").expect("it is set").value, b"1");
}

/// Time stands still while a script runs, so its second op sees the key. The entry comes later.
#[test]
fn a_deadline_that_passes_before_a_late_entry_removes_what_later_ops_have_written() {
    let until = |deadline| Op::SetDeadline {
        key: b"k",
        deadline: Some(deadline),
        condition: ExpiryCondition::Always,
        want_value: false,
    };
    for (first, is_left) in [
        (put(b"k", Expiry::At(1200)), false),
        (put(b"k", Expiry::At(1400)), true),
        (until(1200), false),
        (until(1400), true),
    ] {
        let mut store = store_with(&put(b"k", Expiry::None));
        let mut tip = Tip::new(store.fork(), Index::new(1), 1000);
        let mut draft = tip.draft(512 << 20);
        write(&mut draft, &first, &["k"]);
        write(&mut draft, &Op::Increment { key: b"k", by: 1 }, &["k"]);
        store.apply(Index::new(2), 1300, &tip.add(&draft, Guard::Conditions).expect("it fits").last);
        let left = store.get(b"k").map(|stored| stored.value.to_vec());
        assert_eq!(left, is_left.then(|| b"2".to_vec()), "{first:?}");
    }
}

/// The entry comes 300 ms after the job.
#[test]
fn ttls_in_final_values_count_from_the_time_of_the_entry() {
    let mut store = store_with(&put(b"old", Expiry::At(9000)));
    let mut draft = Tip::new(store.fork(), Index::new(1), 1000).draft(512 << 20);
    write(&mut draft, &put(b"in", Expiry::In(500)), &["in"]);
    write(&mut draft, &put(b"at", Expiry::At(5000)), &["at"]);
    write(&mut draft, &Op::Increment { key: b"old", by: 1 }, &["old"]);
    write(&mut draft, &Op::Copy { from: b"in", to: b"copy", if_absent: false, remove_source: false }, &["in", "copy"]);
    let command = Tip::new(store.fork(), Index::new(1), 1300).add(&draft, Guard::LaterLock).expect("it fits").last;
    assert!(matches!(store.apply(Index::new(2), 1300, &command), Outcome::Transaction { held: true, .. }));
    let deadlines = ["in", "at", "old", "copy"].map(|key| store.get(key.as_bytes()).expect("it is set").deadline_ms);
    assert_eq!(deadlines, [Some(1800), Some(5000), Some(9000), Some(1800)]);
}

#[test]
fn a_slow_job_is_valid_until_something_that_it_has_read_changes() {
    let store = store_with(&put(b"read", Expiry::At(2000)));
    let later = |op: Op<'_>, now_ms| {
        let mut later = store.fork();
        later.apply(Index::new(2), now_ms, &op.encode().expect("short"));
        later
    };
    let mut tip = Tip::new(store.fork(), Index::new(1), 1000);
    let mut draft = tip.draft(512 << 20);
    ["read", "absent"].into_iter().for_each(|key| draft.read(Space::ZERO, key.into()));
    assert!(draft.is_valid_in(&later(put(b"other", Expiry::None), 1999)));
    assert!(!draft.is_valid_in(&later(put(b"other", Expiry::None), 2000)), "the key has expired");
    assert!(!draft.is_valid_in(&later(put(b"read", Expiry::None), 1000)));
    assert!(!draft.is_valid_in(&later(put(b"absent", Expiry::None), 1000)));
    draft.read_all(Space::ZERO);
    assert!(draft.is_valid_in(&store));
    assert!(!draft.is_valid_in(&later(put(b"other", Expiry::None), 1000)));

    // Another entry has the index that an earlier job of the round would have had.
    let mut earlier = tip.draft(512 << 20);
    write(&mut earlier, &put(b"read", Expiry::None), &["read"]);
    tip.add(&earlier, Guard::Lock).expect("it fits");
    let mut draft = tip.draft(512 << 20);
    draft.read(Space::ZERO, "read".into());
    assert!(!draft.is_valid_in(&later(Op::Append { key: b"read", value: b"x" }, 1000)));
}

/// Whatever a job does in whichever spaces, its final values lead to the same keys.
#[test]
fn final_values_follow_keys_through_swaps_and_flushes() {
    let (one, two) = (Space::new(1), Space::new(2));
    let moved = Op::CopyToSpace { from: b"a", space: two, to: b"m", if_absent: false, remove_source: true };
    let ops = [
        put(b"b", Expiry::In(500)),
        put(b"a", Expiry::None).in_space(one),
        Op::SwapSpaces { a: Space::ZERO, b: one },
        Op::Append { key: b"a", value: b"x" },
        moved,
        Op::Clear.in_space(one),
        put(b"s", Expiry::None).in_space(Space::SYSTEM),
        Op::ClearAll,
    ];
    let contents = |store: &Store| {
        let pairs = |(space, _)| {
            let stored = |(key, stored): (&[u8], StoredValueRef<'_>)| {
                (space, key.to_vec(), stored.value.to_vec(), stored.deadline_ms)
            };
            store.space(space).iter().map(stored).collect::<Vec<_>>()
        };
        store.spaces().flat_map(pairs).collect::<Vec<_>>()
    };
    for chosen in 0..1 << ops.len() {
        let mut store = store_with(&put(b"a", Expiry::At(9000)));
        let mut draft = Tip::new(store.fork(), Index::new(1), 1000).draft(512 << 20);
        for (_, op) in ops.iter().enumerate().filter(|(at, _)| chosen >> at & 1 == 1) {
            draft.apply(op.encode().expect("short").into(), Space::ZERO, || None);
        }
        let values = draft.final_values(false).expect("they fit");
        let then = values.iter().map(|op| Op::decode(op).expect("it is valid")).collect();
        let op = Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure: Default::default() };
        store.apply(Index::new(2), 1000, &op.encode().expect("short"));
        assert_eq!(contents(&store), contents(draft.state()), "{chosen:b}");
    }
}
