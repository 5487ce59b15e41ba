//! Imports from a Redis that takes writes meanwhile.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tempfile::NamedTempFile;

use super::data::{Streams, expect_equal, fill, write_randomly};
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, eventually, free_port, kv_node, say};

/// So that a slow machine sends no other random requests than a fast one.
const RANDOM_ROUNDS: u64 = 200;

/// A `kv-node import` in the background. Dropping it kills it.
struct Importer {
    child: Child,
    log: NamedTempFile,
}

impl Importer {
    fn start(address: &str, arguments: &[&str]) -> Importer {
        let log = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
        let output = || File::options().append(true).open(log.path()).expect("opened");
        let mut command = Command::new(kv_node());
        command.args(["import", "--addr", address]).args(arguments);
        Importer {
            child: command.stdin(Stdio::null()).stdout(output()).stderr(output()).spawn().expect("it runs"),
            log,
        }
    }

    fn await_text(&mut self, text: &str) {
        eventually(text, || {
            let has_ended = self.child.try_wait().expect("a child").is_some();
            let printed = fs::read_to_string(self.log.path()).expect("text");
            assert!(printed.contains(text) || !has_ended, "the import has ended without {text:?}");
            if printed.contains(text) { Ok(()) } else { Err(printed) }
        });
    }
}

impl Drop for Importer {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            say(&format!("--- the importer\n{}", fs::read_to_string(self.log.path()).unwrap_or_default()));
        }
    }
}

/// Waits until the cluster has applied more of the writes than so far.
fn await_progress(node: &mut Connection) {
    node.ask("SELECT 4");
    let before = node.ask("LLEN log");
    eventually("more writes", || if node.ask("LLEN log") == before { Err("none") } else { Ok(()) });
}

/// Ends the writer also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn a_migration_under_writes_survives_the_loss_of_the_leader_and_of_the_importer() {
    let (redis, mut cluster, is_stopped) = (Redis::start(""), Cluster::start(), AtomicBool::new(false));
    cluster.await_databases(&[1, 2, 3]);
    let (leader, url) = (cluster.leader(), redis.url());
    let (from, survivor) = (["--from", &url], leader % 3 + 1);
    let (address, mut node) = (cluster.address(survivor), connect(&cluster, survivor));
    fill(&mut redis.connect(), 5);
    let mut importer = std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| {
            let mut source = redis.connect();
            for round in (0..).take_while(|_| !is_stopped.load(Relaxed)) {
                source.ask_all(&several(&format!("SELECT 4; MULTI; INCR count; RPUSH log {round}; EXEC; SELECT 0")));
                if round < RANDOM_ROUNDS {
                    write_randomly(&mut source, round, 5);
                }
                std::thread::sleep(std::time::Duration::from_millis(25));
            }
        });
        let mut first = Importer::start(&cluster.address(leader), &from);
        first.await_text("following");
        await_progress(&mut node);
        cluster.kill(leader);
        first.await_text("retrying");
        cluster.leader();
        await_progress(&mut node);
        redis.connect().ask("CLIENT KILL TYPE replica");
        first.await_text("resuming");
        drop(first);

        let mut second = Importer::start(&address, &from);
        second.await_text("resuming");
        await_progress(&mut node);
        let mut third = Importer::start(&address, &from);
        second.await_text("another kv-node import has taken over");
        third.await_text("resuming");
        await_progress(&mut node);
        third
    });
    import(&address, &["--from", &url, "--cut-over"], 0, "both sides are equal");
    importer.child.kill().expect("a child");
    redis.await_info("stats", &["sync_full:1\r"]);
    expect_equal(&mut redis.connect(), &mut node, Streams::AsReplicated);
    assert_eq!(node.ask("KV.IMPORTPOSITION").text().as_deref(), Some(""));
}

#[test]
fn an_import_resumes_after_a_failover_of_redis() {
    let (primary, cluster) = (Redis::start("--repl-diskless-sync no"), one_node());
    let replica = Redis::start(&format!("--replicaof 127.0.0.1 {}", primary.port));
    let (address, mut node, mut source) = (cluster.address(1), connect(&cluster, 1), primary.connect());
    let urls = [primary.url(), replica.url()];
    let from = ["--from", &urls[0], "--from", &urls[1]];
    replica.await_info("replication", &["master_link_status:up"]);
    source.ask_all(&several("SELECT 5; HSET hash f 1 g 2; HEXPIRE hash 9000 FIELDS 1 f; SET a 1 EX 9000"));
    let mut importer = Importer::start(&address, &from);
    importer.await_text("following");
    let payload = match source.ask("DUMP hash") {
        Reply::Bulk(_, payload) => payload,
        other => panic!("{other:?}"),
    };
    source.ask_all(&[vec!["RESTORE".into(), "copy".into(), "9000000".into(), payload]]);
    eventually("both replicas have it", || {
        source.ask("WAIT 2 100").integer().filter(|count| *count == 2).ok_or("not yet")
    });
    drop(primary);
    let mut source = replica.connect();
    source.ask_all(&several("REPLICAOF NO ONE; SELECT 5; INCR a; SET gone 1 PX 1; HINCRBYFLOAT copy f 0.5"));
    importer.await_text(&format!("resuming from 127.0.0.1:{}", replica.port));
    let compare = [&from[..], &["--compare"]].concat();
    node.ask("SELECT 5");
    eventually("the write", || node.ask("HGET copy f").text().filter(|value| value == "1.5").ok_or("not yet"));
    assert!(node.ask("TTL a").integer() > Some(1 << 30), "the deadline is held");
    import(&address, &compare, 0, "compared 3 keys: both sides are equal");

    drop(importer);
    node.ask_all(&several("SET extra 1; HSET hash g other"));
    let printed = import(&address, &[&from[..], &["--cut-over"]].concat(), 1, "Redis takes writes again");
    assert!(printed.contains("\"extra\" in database 5 is only in the cluster"), "{printed}");
    assert!(printed.contains("\"hash\" in database 5 has another value"), "{printed}");
    node.ask("DEL extra");
    source.ask("HSET hash g 3");

    let empty = Redis::start("");
    import(&address, &["--from", &empty.url()], 1, "The cluster keeps its data");
    import(&address, &[&from[..], &["--cut-over"]].concat(), 0, "the cutover is complete");
    expect_equal(&mut source, &mut node, Streams::AsReplicated);
    import(&address, &from, 1, "the cluster has 3 keys");
    import(&address, &["--from", &format!("redis://{address}"), "--flush"], 1, "is a kv-node");
}

#[test]
fn redis_may_require_tls_and_a_password() {
    let (dir, authority) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"), Authority::new());
    let (ca, port) = (authority.write(&dir.path().join("ca.pem")), free_port());
    let [certificate, key] = authority.issue(&dir.path().join("redis.pem"), Validity::Valid);
    let redis = Redis::start(&format!(
        "--tls-port {port} --tls-cert-file {certificate} --tls-key-file {key} --tls-ca-cert-file {ca} --requirepass p@ss"
    ));
    let (cluster, mut source) = (one_node(), redis.connect());
    source.ask_all(&several("AUTH p@ss; SADD set a b"));
    let tls = ["--from-tls-authority", &ca, "--from-tls-cert", &certificate, "--from-tls-key", &key];
    let run = |login: &str, mode: &str, code, text: &str| {
        let url = format!("rediss://{login}127.0.0.1:{port}");
        import(&cluster.address(1), &[&["--from", &url, mode], &tls[..]].concat(), code, text);
    };
    run("", "--dry-run", 1, "--from-password-file");
    run(":wrong@", "--dry-run", 1, "WRONGPASS");
    run(":p%40ss@", "--dry-run", 0, "found 1 keys");
    run("default:p%40ss@", "--cut-over", 0, "the cutover is complete");
    expect_equal(&mut source, &mut connect(&cluster, 1), Streams::Exactly);
}

/// The three writes arrive together, so the middle one is refused in one batch with the others.
#[test]
fn an_import_that_stops_within_a_batch_resumes_there() {
    let (redis, cluster) = (Redis::start("--proto-max-bulk-len 32mb"), one_node());
    let (address, mut node, mut source, url) = (cluster.address(1), connect(&cluster, 1), redis.connect(), redis.url());
    let mut first = Importer::start(&address, &["--from", &url]);
    first.await_text("following");
    source.ask_all(&several("SELECT 3; MULTI; INCR count; SETRANGE k 16777216 x; INCRBY count 10; EXEC"));
    first.await_text("--skip-unsupported skips this");
    node.ask("SELECT 3");
    assert_eq!(node.ask("GET count").text().as_deref(), Some("1"));
    import(&address, &["--from", &url, "--skip-unsupported", "--cut-over", "--no-compare"], 0, "resuming");
    assert_eq!(node.ask("GET count").text().as_deref(), Some("11"));
}
