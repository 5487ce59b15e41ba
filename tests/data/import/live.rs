//! Imports from a Redis that takes writes meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::data::{Streams, expect_equal, fill, write_randomly};
use super::importer::{Importer, Stop};
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, eventually, free_port};

/// So that a slow machine sends no other random requests than a fast one.
const RANDOM_ROUNDS: u64 = 200;

/// Waits until the cluster has applied more of the writes than so far.
fn await_progress(node: &mut Connection) {
    node.ask("SELECT 4");
    let before = node.ask("LLEN log");
    eventually("more writes", || if node.ask("LLEN log") == before { Err("none") } else { Ok(()) });
}

#[test]
fn a_migration_under_writes_survives_the_loss_of_the_leader_and_of_the_importer() {
    let (redis, mut cluster, is_stopped) = (Redis::start(""), Cluster::start(), AtomicBool::new(false));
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
    importer.await_text("has taken over");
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
    import(&address, &compare, 0, "compared 3 keys: both sides are equal");

    drop(importer);
    node.ask_all(&several("SET extra 1; HSET hash g other"));
    let printed = import(&address, &[&from[..], &["--cut-over"]].concat(), 1, "has not paused Redis");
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
    source.ask_all(&several("SELECT 3; SETRANGE k 16777215 x; MULTI; INCR count; APPEND k x; INCRBY count 10; EXEC"));
    first.await_text("--skip-unsupported skips this");
    node.ask("SELECT 3");
    assert_eq!(node.ask("GET count").text().as_deref(), Some("1"));
    import(&address, &["--from", &url, "--skip-unsupported", "--cut-over", "--no-compare"], 0, "resuming");
    assert_eq!(node.ask("GET count").text().as_deref(), Some("11"));
}

#[test]
fn no_key_expires_until_an_import_ends_and_the_status_says_so() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (address, mut node, mut source) = (cluster.address(1), connect(&cluster, 1), redis.connect());
    let mut importer = Importer::start(&address, &["--from", &redis.url()]);
    importer.await_text("following");
    source.ask_all(&several("SET renewed 1 PX 1500; SET left 1 PX 1500"));
    eventually("the keys arrive", || node.ask("EXISTS left").integer().filter(|count| *count == 1).ok_or("not yet"));
    drop(importer);
    let is_renewed = source.ask("PERSIST renewed").integer() == Some(1);
    eventually("their time passes", || {
        source.ask("EXISTS left").integer().filter(|count| *count == 0).ok_or("not yet")
    });
    node.ask("SET time passes");
    node.ask("DEL time");
    let status = cluster.ask(1).expect("it answers");
    assert_eq!(status["import"]["state"], "following");
    assert!(status["conditions"].to_string().contains("import_running"), "{status}");

    import(&address, &["--from", &redis.url(), "--cut-over"], 0, "the cutover is complete");
    assert_eq!(node.ask("EXISTS renewed left").integer(), Some(is_renewed.into()));
    assert!(cluster.ask(1).expect("it answers")["import"].is_null());
    node.ask("SET short 1 PX 1");
    eventually("keys expire again", || node.ask("EXISTS short").integer().filter(|count| *count == 0).ok_or("not yet"));
}

#[test]
fn the_load_of_a_spooled_snapshot_is_resumed() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (address, mut node, mut source, url) = (cluster.address(1), connect(&cluster, 1), redis.connect(), redis.url());
    fill(&mut source, 6);
    let pushes: Vec<_> = (0..2000).map(|number| words(&format!("RPUSH long {number:01000}"))).collect();
    source.ask_all(&pushes);
    let spool = redis.path("spool").display().to_string();
    node.ask("CONFIG SET maxmemory 1mb");
    import(&address, &["--from", &url, "--spool", &spool], 1, "OOM");
    node.ask("CONFIG SET maxmemory 0");
    source.ask("RPUSH long later");
    import(&address, &["--from", &url], 1, "--flush starts over");
    import(&address, &["--from", &url, "--spool", &spool, "--cut-over"], 0, "resuming the load");
    redis.await_info("stats", &["sync_full:1\r"]);
    expect_equal(&mut source, &mut node, Streams::AsReplicated);
    assert_eq!(std::fs::read_dir(spool).expect("it was made").count(), 0);
}
