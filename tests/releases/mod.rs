//! Data of earlier releases opens completely, and their flags, commands and fields still exist.
//! Each directory here is named after the commit of a release and holds its data; `README.md` says
//! how it was made.

mod data;
mod data_18e0686;
mod data_70b3a89b;
mod data_81646353;
mod examples_81646353;
mod floor;
mod interface;
mod log;
mod proxied;
mod recorded_logs;
mod shards;
#[expect(dead_code, reason = "only the upgrade tests write steps")]
#[path = "upgrade/store_replay.rs"]
mod store_replay;
mod tails;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, ReplicaConfig, ReplicatedStore, Store};
use tempfile::TempDir;

use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{Cluster, PATIENCE, Process, Serve, Setup, Timeouts, eventually, kv_node, run_kv_node};
use crate::operations::bootstrap::{OPTIONS, settings};

const COMMITS: [&str; 7] = ["31b17bd", "18e0686", "70b3a89b", "6d95db43", "afaa303f", "19b04c3e", "81646353"];
/// The lowest levels at which a node serves: of replication, and of the store.
const FLOOR: (u16, u16) = (8, 8);

/// The data is of a node that was killed with -9. It has small log segments, a checkpoint, removed
/// keys, and writes after the checkpoint.
#[test]
fn data_of_a_node_of_31b17bd_is_read_completely() {
    let sum = "33b19703fe3ce9cfbbad9c0b0f0fa71b1517427067d6c1afa00d1cbf269805d2";
    expect_digest("31b17bd", (95, 3878, sum));
    let dir = unpack("31b17bd", "node");
    for _ in 0..2 {
        let node = Node::start(&dir.path().join("node"));
        let mut client = node.client();
        let mut get = |key: &[u8]| {
            eventually("an answer", || redis::cmd("GET").arg(key).query::<Option<Vec<u8>>>(&mut client)).map(text)
        };
        assert_eq!(get(b"greeting").as_deref(), Some("hello, world"));
        assert_eq!(get(b"").as_deref(), Some("empty key"));
        let (key, value): (Vec<u8>, Vec<u8>) = ((0..=255).collect(), (0..=255).rev().collect());
        assert_eq!(get(&key), Some(text(value)));
        for number in 0..120 {
            let value = format!("value-{number}-{}", "x".repeat(number % 50));
            assert_eq!(get(format!("key-{number:03}").as_bytes()), (number % 3 != 0).then_some(value), "{number}");
        }
        assert_eq!(get(b"counter").as_deref(), Some("40"));
        assert_eq!(get(b"tail-9").as_deref(), Some("after the checkpoint"));
        assert_eq!(get(b"tail-last").as_deref(), Some("before the power went"));
        let mut client = node.client();
        expect_switched(&node, (95, 3878));
        // The node also accepts writes. This one is undone for the second start.
        redis::cmd("SET").arg("new").arg("value").exec(&mut client).expect("confirmed");
        redis::cmd("DEL").arg("new").exec(&mut client).expect("confirmed");
    }
}

#[test]
fn no_cluster_of_a_release_takes_first_settings_or_a_level_above_the_floor_that_it_holds() {
    for commit in COMMITS {
        let unpacked = unpack(commit, "node");
        let dir = unpacked.path().join("node");
        let before = settings(&Node::start_with(&dir, &["--hold-upgrade"]).address());

        // With the marker, today's release has made the directory, and was rolled back at once.
        for is_marked in [false, true] {
            if is_marked {
                std::fs::write(dir.join("checkpoints/bootstrapping"), "").expect("it is written");
            }
            let node = Node::start_with(&dir, &OPTIONS);
            assert_eq!(settings(&node.address()), before, "{commit}");
            let status: String = redis::cmd("KV.STATUS").query(&mut node.client()).expect("it answers");
            assert!(status.contains(&format!(r#""store_level":{}"#, FLOOR.1)), "{commit}: {status}");
        }
    }
}

/// The count, the bytes and the sum of the keys of database 0.
fn digest_of(node: &Node) -> (u64, u64, String) {
    let mut client = node.client();
    let mark: u64 = eventually("a mark", || redis::cmd("KV.MARK").query(&mut client));
    redis::cmd("KV.DIGEST").arg(mark).arg("").query(&mut client).expect("noted")
}

/// The data of a release's node has the digest that this release answered. The second start reads
/// a checkpoint that today's build has written.
///
/// The library opens the directory, because a server would switch to the faster state hash at once.
fn expect_digest(commit: &str, expected: (u64, u64, &str)) {
    let dir = unpack(commit, "node");
    let mut config = ReplicaConfig::new(1, dir.path().join("node"), [(1, "one")]);
    config.log_segment_bytes = 64 << 10;
    config.raises_level = false;

    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        for _ in 0..2 {
            let transport = MemoryNetwork::new().transport("one");
            let store = ReplicatedStore::open(config.clone(), transport).await.expect("it opens");
            store.wait_ready(PATIENCE).await.expect("it elects itself");
            let view = store.read(Consistency::Linearizable, Store::view).await.expect("readable");
            let pairs = view.audit();
            assert_eq!((pairs.count, pairs.bytes, pairs.sum.to_string().as_str()), expected);
            store.checkpoint().await.expect("the disk works");
            store.shutdown().await;
        }
    });
}

/// Waits until the node has switched to the faster state hash, and expects its count and bytes.
fn expect_switched(node: &Node, expected: (u64, u64)) {
    let is_switched = |sum: &str| sum.ends_with(&"0".repeat(16));
    let (count, bytes, _) =
        eventually("the switch", || Some(digest_of(node)).filter(|(.., sum)| is_switched(sum)).ok_or("none"));
    assert_eq!((count, bytes), expected);
}

/// The path of a file of a release.
fn file_of(commit: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(commit).join(name)
}

/// A temporary directory with the contents of a tar file of a release.
fn unpack(commit: &str, name: &str) -> TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = file_of(commit, &format!("{name}.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status().expect("tar runs");
    assert!(unpacked.success());
    dir
}

/// A cluster that is not started, with the three directories in a tar file of a release. Also
/// returns the directory with the other contents of that file.
fn unpack_cluster(commit: &str, name: &str) -> (Cluster, TempDir) {
    let unpacked = unpack(commit, name);
    let cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        std::fs::rename(unpacked.path().join(format!("cluster/node{id}")), cluster.dir(id)).expect("it is moved");
    }
    (cluster, unpacked)
}

/// Runs a subcommand that must succeed, and returns its JSON.
fn report(words: &[&str]) -> serde_json::Value {
    let output = run_kv_node(&[words, &["--json"]].concat());
    assert!(output.status.success(), "{words:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// A temporary data directory restored from a backup or an archive, which must end at this index.
fn restore(source: &[&str], index: u64) -> TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let restored = report(&[&["restore", "--dir", &dir.path().display().to_string()], source].concat());
    assert_eq!(restored["index"], index, "{source:?}");
    dir
}

/// Waits until a node serves, and expects the replies in a transcript of a release.
fn expect_replies(address: &str, commit: &str, name: &str) -> Connection {
    let mut client = eventually("an answer", || {
        let mut client = Connection::open(address).map_err(|error| error.to_string())?;
        match client.try_ask("DBSIZE") {
            Ok(reply) if !reply.is_error() => Ok(client),
            other => Err(format!("{other:?}")),
        }
    });
    let transcript = std::fs::read_to_string(file_of(commit, name)).expect("it is there");
    assert!(transcript.lines().count() > 20, "{name} is whole");
    expect_transcript(&mut client, transcript.lines());
    client
}

/// Each line has a request, a tab and the reply.
fn expect_transcript<'a>(client: &mut Connection, lines: impl Iterator<Item = &'a str>) {
    for line in lines {
        let (request, expected) = line.split_once('\t').expect("a tab");
        let mut reply = client.ask(request);
        if let (true, Reply::Many(_, items)) = (request.starts_with("HGETALL "), &mut reply) {
            items.as_chunks_mut::<2>().0.sort();
        }
        assert_eq!(format!("{reply:?}"), expected, "{request}");
    }
}

/// Repeats the idempotent writes to a small stream, which must add nothing. Its ids are in the year
/// 2100, so it remembers them until then.
fn expect_remembered_ids(client: &mut Connection, key: &str) {
    for (option, sequence) in [("IDMP producer m3", 5), ("IDMPAUTO auto", 6)] {
        let reply = client.ask(&format!("XADD {key} {option} * n auto"));
        assert_eq!(reply.text(), Some(format!("4102444800000-{sequence}")), "{option} in {key}: {reply:?}");
    }
}

fn text(bytes: Vec<u8>) -> String {
    bytes.into_iter().map(char::from).collect()
}

/// Dropping it kills the node, as that of the old release was killed.
struct Node {
    port: u16,
    _process: Process,
}

impl Node {
    fn start(dir: &Path) -> Node {
        Node::start_with(dir, &[])
    }

    fn start_with(dir: &Path, options: &[&str]) -> Node {
        let serve = Serve::alone(dir);
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, 1);
        command.args(serve.arguments()).args(options).arg("--log-segment-bytes=65536");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Node { port: serve.listen.port(), _process: Process::start(&mut command) }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn client(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://{}/", self.address())).expect("an address");
        eventually("a connection", || client.get_connection())
    }
}
