//! A producer's retry of `XADD IDMP` adds nothing after its stream has moved, by any way.

use std::fs;
use std::path::Path;

use super::importer::Importer;
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, eventually, missing, run_kv_node};
use crate::redis::differential::redis_server;
use crate::shards::Sharded;

const REDIS_8: &str = "/usr/local/lib/redis-8.8/bin/redis-server";
/// The entry of the last one is deleted.
const ADDITIONS: [&str; 4] = [
    "XADD # IDMP shop order-17 * to ada",
    "XADD # MAXLEN ~ 9 IDMPAUTO shop * to bob urgent 1",
    "XADD # IDMP other order-17 * to eve",
    "XADD # IDMPAUTO shop * to nobody",
];

fn redis_8(options: &str) -> Redis {
    if !Path::new(REDIS_8).exists() {
        missing(REDIS_8);
    }
    Redis::start_program(REDIS_8, options)
}

/// A stream, and the ids that its producers have got.
struct Jobs {
    key: &'static str,
    ids: Vec<Reply>,
}

impl Jobs {
    /// Sends each addition twice.
    fn add(server: &mut Connection, key: &'static str) -> Jobs {
        let mut ask = |request: &str| {
            let reply = server.ask(&request.replace('#', key));
            assert!(!reply.is_error(), "{request}: {reply:?}");
            reply
        };
        ask("XGROUP CREATE # workers 0 MKSTREAM");
        ask("XCFGSET # IDMP-DURATION 5000 IDMP-MAXSIZE 7");
        let ids: Vec<Reply> = ADDITIONS.map(&mut ask).into();
        ask(&format!("XDEL # {}", ids[3].text().expect("an id")));
        assert_eq!(ADDITIONS.map(&mut ask), ids[..]);
        ask("XREADGROUP GROUP workers first COUNT 1 STREAMS # >");
        ask("XGROUP CREATECONSUMER # workers idle");
        Jobs { key, ids }
    }

    #[track_caller]
    fn expect_all(&self, server: &mut Connection) {
        self.expect_first(ADDITIONS.len(), server);
    }

    /// Expects the settings, and that so many of the additions are recognized.
    #[track_caller]
    fn expect_first(&self, count: usize, server: &mut Connection) {
        for (request, id) in ADDITIONS.iter().zip(&self.ids).take(count) {
            assert_eq!(server.ask(&request.replace('#', self.key)), *id, "{request} on {}", self.key);
        }
        let info = server.ask(&format!("XINFO STREAM {}", self.key));
        let field = |name| info.items().chunks(2).find(|pair| pair[0].text().as_deref() == Some(name))?[1].integer();
        assert_eq!(["length", "idmp-duration", "idmp-maxsize"].map(field), [3, 5000, 7].map(Some), "{}", self.key);
    }
}

fn restore(payload: Reply, key: &str) -> Vec<Vec<u8>> {
    let Reply::Bulk(_, payload) = payload else { panic!("no payload: {payload:?}") };
    [words(&format!("RESTORE {key} 0")), vec![payload, "REPLACE".into()]].concat()
}

#[track_caller]
fn run(arguments: &[&str]) {
    let output = run_kv_node(arguments);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn files_scans_and_payloads_of_redis_have_the_ids() {
    let (redis, cluster) = (redis_8("--appendonly yes --aof-use-rdb-preamble no"), Cluster::start());
    let follower = cluster.leader() % 3 + 1;
    let (mut source, mut node, address) = (redis.connect(), connect(&cluster, follower), cluster.address(follower));
    let (jobs, url) = (Jobs::add(&mut source, "jobs"), redis.url());
    let log = redis.path("appendonlydir").display().to_string();
    for input in [&[&log[..]][..], &[&redis.save()], &["--from", &url, "--scan", "--cut-over"]] {
        import(&address, &[input, &["--flush"]].concat(), 0, "");
        jobs.expect_all(&mut node);
    }
    source.ask("CLIENT UNPAUSE");

    let request = restore(source.ask("DUMP jobs"), "jobs");
    let in_script = [words("EVAL return(redis.call(unpack(ARGV))) 0"), request.clone()].concat();
    for requests in [vec![request.clone()], vec![words("MULTI"), request, words("EXEC")], vec![in_script]] {
        node.ask("DEL jobs");
        node.ask_all(&requests);
        jobs.expect_all(&mut node);
    }

    let compare = |code, text| import(&address, &["--from", &url, "--compare"], code, text);
    compare(0, "both sides are equal");
    node.ask("XCFGSET jobs IDMP-MAXSIZE 8");
    compare(1, "has other settings of XCFGSET");
    node.ask("XCFGSET jobs IDMP-MAXSIZE 7");
    compare(1, "lacks ids of XADD IDMP");

    // Redis leaves the ids of deleted entries out of a rewritten AOF.
    source.ask("BGREWRITEAOF");
    redis.await_info("persistence", &["aof_rewrites:1", "aof_rewrite_in_progress:0"]);
    import(&address, &[&log, "--flush"], 0, "imported");
    jobs.expect_first(3, &mut node);
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_live_import_into_shards_and_a_move_of_slots_keep_the_ids() {
    let (redis, cluster) = (redis_8(""), Sharded::start(&[1, 1]));
    let (mut source, address, url) = (redis.connect(), cluster.address(0, 0), redis.url());
    let shard = |number| Connection::open(&cluster.address(number, 0)).expect("the node listens");
    let before = Jobs::add(&mut source, "a");
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    let during = Jobs::add(&mut source, "b");
    // The clock of the cluster stands still, so it remembers what Redis forgets.
    source.ask_all(&several("XGROUP CREATE {b}brief g 0 MKSTREAM; XCFGSET {b}brief IDMP-DURATION 1"));
    let first = source.ask("XADD {b}brief IDMP p m * f v");
    eventually(
        "its expiry",
        || if source.ask("XADD {b}brief IDMP p m * f v") == first { Err("not yet") } else { Ok(()) },
    );
    import(&address, &["--from", &url, "--cut-over"], 0, "both sides are equal");
    before.expect_all(&mut shard(1));
    during.expect_all(&mut shard(0));
    assert_eq!(shard(0).ask("XLEN {b}brief").integer(), Some(2));

    cluster.try_command("shard move 3300 --to 2").expect("the slot of b moves");
    during.expect_all(&mut shard(1));
}

#[test]
fn the_ids_move_from_one_cluster_to_another() {
    let (unsharded, cluster) = (one_node(), Sharded::start(&[1, 1]));
    let (mut source, address) = (connect(&unsharded, 1), cluster.address(0, 0));
    let (mut shard, url) =
        (Connection::open(&address).expect("it listens"), format!("redis://{}", unsharded.address(1)));
    let before = Jobs::add(&mut source, "{b}before");
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    let during = Jobs::add(&mut source, "{b}during");
    source.ask("SET b last");
    eventually("the last write", || shard.ask("GET b").text().filter(|text| text == "last").ok_or("not yet"));
    import(&address, &["--from", &url, "--compare"], 0, "both sides are equal");
    drop(importer);
    import(&address, &["--finish"], 0, "the import has ended");
    [&before, &during].into_iter().for_each(|jobs| jobs.expect_all(&mut shard));

    import(&address, &["--from", &url, "--scan", "--flush"], 0, "copied 3 keys");
    import(&address, &["--finish"], 0, "the import has ended");
    before.expect_all(&mut shard);

    shard.ask("DEL {b}before");
    let migrate = format!("MIGRATE {} {{b}}before 0 30000 COPY", address.replace(':', " "));
    assert_eq!(source.ask(&migrate).text().as_deref(), Some("OK"));
    before.expect_all(&mut shard);

    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup").display().to_string();
    run(&["backup", "--addr", &unsharded.address(1), "--to", &backup]);
    source.ask("FLUSHALL");
    run(&["restore", &backup, "--into", &unsharded.address(1), "--prefix", "{b}"]);
    before.expect_all(&mut source);

    source.ask_all(&several("ACL SETUSER ada on nopass ~* +@all -xadd -dump -xidmprecord; AUTH ada any"));
    let denied = source.ask_all(&several("KV.XADD s IDMPAUTO p 1-1 f v; KV.DUMP s; KV.XIDMPRECORD s p m 1-1"));
    assert!(denied.iter().all(|reply| format!("{reply:?}").starts_with("-NOPERM")), "{denied:?}");
}

#[test]
fn redis_8_gets_the_ids_and_redis_7_still_reads_everything() {
    let (cluster, strict) = (one_node(), "--propagation-error-behavior panic --sanitize-dump-payload yes");
    let (new, old) = (redis_8(strict), Redis::start_program(redis_server(), strict));
    let (mut node, address) = (connect(&cluster, 1), cluster.address(1));
    let ask_both = |request: &str| [&new, &old].map(|redis| redis.connect().ask(request));
    let before = Jobs::add(&mut node, "before");
    ask_both(&format!("REPLICAOF {}", address.replace(':', " ")));
    assert_eq!(node.ask("KV.WAITREDIS 2 30000").integer(), Some(2));
    let during = Jobs::add(&mut node, "during");
    let restored = Jobs { key: "restored", ids: before.ids.clone() };
    let request = restore(node.ask("KV.DUMP before"), "restored");
    node.ask_all(&[request]);
    assert_eq!(node.ask("KV.WAITREDIS 2 30000").integer(), Some(2));
    assert_eq!(cluster.log(1).matches("sending the data to a Redis replica").count(), 2);
    ask_both("REPLICAOF NO ONE");
    assert_eq!(ask_both("XLEN during").map(|length| length.integer()), [Some(3); 2]);
    during.expect_all(&mut new.connect());
    // No command of Redis records the id of a deleted entry.
    [&before, &restored].into_iter().for_each(|jobs| jobs.expect_first(3, &mut new.connect()));

    ask_both("FLUSHALL");
    for redis in [&new, &old] {
        let reply = node.ask(&format!("MIGRATE 127.0.0.1 {}  0 30000 COPY KEYS before during", redis.port));
        assert_eq!(reply.text().as_deref(), Some("OK"));
    }
    before.expect_all(&mut new.connect());
    assert_eq!(old.connect().ask("EXISTS before during").integer(), Some(2));
    assert!(!old.connect().ask_all(&[restore(node.ask("DUMP before"), "dumped")])[0].is_error());

    let [plain, with_ids] = ["rdb", "redis8-rdb"].map(|format| {
        let file = new.path(format).display().to_string();
        run(&["backup", "--addr", &address, "--format", format, "--to", &file]);
        file
    });
    assert!(fs::read(plain).expect("read").starts_with(b"REDIS0010"));
    let load = "--enable-debug-command yes --sanitize-dump-payload yes";
    let loading = redis_8(load);
    fs::copy(with_ids, loading.path("dump.rdb")).expect("copied");
    assert!(!loading.connect().ask("DEBUG RELOAD NOSAVE").is_error());
    before.expect_all(&mut loading.connect());
}

#[test]
fn the_ids_are_kept_if_a_batch_is_under_way_when_the_first_is_read() {
    let cluster = one_node();
    let address = cluster.address(1);
    let mut node = connect(&cluster, 1);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("dump.rdb").display().to_string();
    // The file has its keys in order, and the first batch is small.
    node.ask(&format!("RPUSH before {}", "x".repeat(10_000)));
    let jobs = Jobs::add(&mut node, "jobs");
    run(&["backup", "--addr", &address, "--format", "redis8-rdb", "--to", &file]);
    let printed = import(&address, &[&file, "--flush"], 0, "imported 2 keys");
    assert!(!printed.contains("left out"), "{printed}");
    jobs.expect_all(&mut node);
}

#[test]
fn hash_templates_are_imported_and_an_unknown_version_names_the_way_around() {
    let (cluster, dir) = (one_node(), tempfile::tempdir().expect("a directory"));
    let (address, file) = (cluster.address(1), dir.path().join("appendonly.aof").display().to_string());
    let records = b"\xf2\x00\x02\x03age\x04name\x20\x03ada\x00\xc0\x24\x03Ada\xff\0\0\0\0\0\0\0\0";
    // This is how Redis 8.10 logs `HIMPORT SET`: the payload has no checksum.
    let logged =
        b"*5\r\n$7\r\nRESTORE\r\n$3\r\nbob\r\n$1\r\n0\r\n$22\r\n\x1f\x01\x01\x04name\x03Bob\x0f\0\0\0\0\0\0\0\0\0\r\n\
        $7\r\nREPLACE\r\n";
    fs::write(&file, [&b"REDIS0016"[..], records].concat()).expect("written");
    import(&address, &[&file], 1, "--scan");
    fs::write(&file, [&b"REDIS0015"[..], records, logged].concat()).expect("written");
    import(&address, &[&file], 0, "imported 1 keys, 1 commands");
    let values = connect(&cluster, 1).ask_all(&several("HGET ada age; HGET ada name; HGET bob name"));
    assert_eq!(values.iter().filter_map(Reply::text).collect::<Vec<_>>(), ["36", "Ada", "Bob"]);
}
