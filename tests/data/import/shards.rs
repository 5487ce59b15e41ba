//! Imports into a sharded cluster.

use rustix::process::Signal;

use super::data::fill;
use super::import;
use super::importer::Importer;
use super::server::Redis;
use super::{connect, one_node};
use crate::cluster::resp::{several, words};
use crate::cluster::{Cluster, Setup, eventually};
use crate::shards::Sharded;

/// Waits until `b` and `a`, which are in the first and the second shard, have this value.
fn await_value(cluster: &Sharded, value: &str) {
    eventually(value, || {
        let found = [cluster.ask(0, 0, "GET b"), cluster.ask(1, 0, "GET a")];
        if found == [value; 2] { Ok(()) } else { Err(found.join(" ")) }
    });
}

#[test]
fn the_keys_of_one_redis_are_divided_among_the_shards() {
    let (redis, cluster) = (Redis::start(""), Sharded::start(&[1, 1]));
    let (address, mut source, url) = (cluster.address(1, 0), redis.connect(), redis.url());
    fill(&mut source, 7);
    import(&address, &["--from", &url, "--dry-run"], 1, "the cluster has only 1");
    source.ask_all(&several("SELECT 0; FLUSHDB; SWAPDB 0 2; SELECT 14; FLUSHDB; SELECT 0; MSET a 0 b 0"));
    import(&address, &[&redis.save()], 0, "imported");
    import(&address, &["--from", &url, "--compare"], 0, "both sides are equal");

    let mut importer = Importer::start(&address, &["--from", &url, "--flush"]);
    importer.await_text("following");
    source.ask_all(&several("DEL a b; MSET a 1 b 1; SET {b}lock 1 EX 9000"));
    await_value(&cluster, "1");
    assert!(cluster.try_command("shard move 0 --to 2").is_err_and(|refusal| refusal.contains("import")));
    import(&address, &["--from", &url, "--cut-over"], 0, "both sides are equal");
    assert!(cluster.try_command("shard move 0 --to 2").is_ok());

    source.ask("CLIENT UNPAUSE");
    let mut importer = Importer::start(&address, &["--from", &url, "--flush"]);
    importer.await_text("following");
    source.ask("RENAME a b");
    importer.await_text("its keys are in several slots");
}

#[test]
fn an_import_follows_the_leader_of_nodes_that_all_report_as_primary() {
    let source = Cluster::start_with(Setup { arguments: vec!["--report-as-primary".into()], ..Setup::default() });
    let cluster = Sharded::start(&[1, 1]);
    let leader = source.leader();
    let [of_follower, of_leader] = [leader % 3 + 1, leader].map(|id| format!("redis://{}", source.address(id)));
    let mut importer = Importer::start(&cluster.address(0, 0), &["--from", &of_follower, "--from", &of_leader]);
    importer.await_text("following");
    let info = connect(&source, leader).ask("INFO replication").text().expect("a text");
    assert!(info.contains("redis_replicas:1"), "{info}");
    connect(&source, leader).ask("MSET a kv b kv");
    await_value(&cluster, "kv");
}

#[test]
fn a_redis_cluster_and_an_unsharded_cluster_move_in() {
    let (shards, unsharded, cluster) = (Redis::cluster(), one_node(), Sharded::start(&[1, 1]));
    for (shard, key) in [(0, "b"), (2, "a")] {
        shards[shard].connect().ask(&format!("SET {key} redis"));
    }
    connect(&unsharded, 1).ask("MSET a kv b kv");
    let (address, url) = (cluster.address(0, 0), format!("redis://{}", unsharded.address(1)));
    import(&address, &["--from", &shards[0].url(), "--cut-over"], 0, "both sides are equal");
    await_value(&cluster, "redis");

    import(&address, &["--from", &format!("redis://{}", cluster.address(1, 0)), "--flush"], 1, "is a kv-node");
    import(&address, &["--from", &url, "--flush", "--cut-over"], 1, "stop its clients");
    let mut importer = Importer::start(&address, &["--from", &url, "--flush"]);
    importer.await_text("following");
    connect(&unsharded, 1).ask("MSET a later b later");
    await_value(&cluster, "later");
    import(&address, &["--from", &url, "--compare"], 0, "both sides are equal");
    drop(importer);
    import(&address, &["--finish"], 0, "the import has ended");
}

#[test]
fn an_import_from_kv_shows_its_lag_and_what_it_leaves_behind() {
    let (unsharded, cluster) = (one_node(), Sharded::start(&[1]));
    let (address, url) = (cluster.address(0, 0), format!("redis://{}", unsharded.address(1)));
    let mut source = connect(&unsharded, 1);
    source.ask_all(&several("CONFIG SET maxmemory-policy allkeys-lru; CONFIG SET timeout 900; ACL SETUSER ada"));
    assert_eq!(cluster.ask(0, 0, "CONFIG SET timeout 900"), "+OK");
    let printed = import(&address, &["--from", &url, "--dry-run"], 0, "CONFIG SET maxmemory-policy \"allkeys-lru\"");
    assert!(printed.contains("lacks the users \"ada\":") && !printed.contains("timeout"), "{printed}");

    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following: lag 0 bytes, 0 commands applied, 0 log entries behind");
    // The import applies about 1 MiB between two looks at its lag, which are a second apart. So it
    // is stopped until one is due, and has more than that to apply then.
    importer.signal(Signal::STOP);
    let value = "x".repeat(100_000);
    source.ask_all(&vec![words(&format!("SET a {value}")); 40]);
    eventually("a silent replica", || {
        let info = source.ask("INFO replication").text().expect("a text");
        if info.contains(",lag=0,") || info.contains(",lag=1,") { Err(info) } else { Ok(()) }
    });
    importer.signal(Signal::CONT);
    importer.await_text("lag 0 bytes, 40 commands applied, 0 log entries behind");
    let printed = importer.printed();
    let is_behind = |line: &str| line.starts_with("following") && !line.contains("lag 0 ") && !line.contains(", 0 log");
    let mut after_first = printed.lines().skip_while(|line| !line.contains(", 0 log entries behind"));
    assert!(after_first.any(is_behind), "{printed}");
}
