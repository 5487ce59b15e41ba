//! Sources other than one Redis that offers `PSYNC`.

use super::data::{Streams, expect_equal, fill, write_randomly};
use super::importer::Importer;
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::eventually;
use crate::cluster::resp::{Connection, Reply, several};

fn await_value(node: &mut Connection, key: &str, expected: &str) {
    eventually(key, || node.ask(&format!("GET {key}")).text().filter(|value| value == expected).ok_or("not yet"));
}

#[test]
fn a_server_that_refuses_psync_is_copied_by_scan() {
    let (redis, cluster) = (Redis::start("--rename-command PSYNC SECRETSYNC"), one_node());
    let (address, mut node, mut source, url) = (cluster.address(1), connect(&cluster, 1), redis.connect(), redis.url());
    fill(&mut source, 7);
    source.ask_all(&several("SELECT 0; XADD jobs 1 f v; XGROUP CREATE jobs g 0; XREADGROUP GROUP g c STREAMS jobs >"));
    node.ask("SET own 1");
    let refusal = import(&address, &["--from", &url, "--flush"], 1, "--psync-command");
    assert!(refusal.contains("--scan") && node.ask("DEL own").integer() == Some(1), "{refusal}");
    let renamed = ["--from", &url, "--psync-command", "SECRETSYNC", "--flush"];
    let mut importer = Importer::start(&address, &renamed);
    importer.await_text("following");
    source.ask("SET followed renamed");
    await_value(&mut node, "followed", "renamed");
    import(&address, &[&renamed[..], &["--cut-over"]].concat(), 0, "both sides are equal");
    source.ask("CLIENT UNPAUSE");
    node.ask("FLUSHALL");
    import(&address, &["--from", &url, "--scan", "--dry-run"], 0, "everything fits");
    import(&address, &["--from", &url, "--scan"], 0, "later writes are not copied");
    expect_equal(&mut source, &mut node, Streams::Exactly);

    source.ask("CONFIG SET notify-keyspace-events EA");
    let mut importer = Importer::start(&address, &["--from", &url, "--scan"]);
    importer.await_text("following notifications");
    write_randomly(&mut source, 7, 50);
    for value in ["first", "second"] {
        source.ask_all(&several(&format!("SELECT 0; SET followed {value}; CLIENT KILL TYPE pubsub")));
        node.ask("SELECT 0");
        await_value(&mut node, "followed", value);
    }
    drop(importer);
    import(&address, &["--from", &Redis::start("").url(), "--scan"], 1, "The cluster keeps its data");
    // These have no notifications.
    source.ask_all(&several("XACK jobs g 1; SELECT 1; FLUSHDB"));
    import(&address, &["--from", &url, "--scan", "--cut-over"], 0, "both sides are equal");
    expect_equal(&mut source, &mut node, Streams::AsReplicated);
}

/// Sends a request to the shard that takes it.
fn ask_owner(shards: &[Redis], request: &str) -> Reply {
    let mut replies = shards.iter().map(|shard| shard.connect().ask(request));
    replies.find(|reply| !reply.is_error()).expect("one has the slot")
}

#[test]
fn all_primaries_of_a_redis_cluster_are_followed() {
    for mode in [&[][..], &["--scan"]] {
        let (shards, cluster) = (Redis::cluster(), one_node());
        let (address, mut node, url) = (cluster.address(1), connect(&cluster, 1), shards[1].url());
        let from = [&["--from", &url], mode].concat();
        let count_up = || (0..30).for_each(|key| drop(ask_owner(&shards, &format!("INCR {key}"))));
        count_up();
        let mut importer = Importer::start(&address, &from);
        importer.await_text("following");
        count_up();
        (0..30).for_each(|key| await_value(&mut node, &key.to_string(), "2"));
        drop(importer);
        count_up();
        import(&address, &[&from[..], &["--cut-over"]].concat(), 0, "both sides are equal");
        assert!((0..30).all(|key| node.ask(&format!("GET {key}")).text().as_deref() == Some("3")));
        assert_eq!(node.ask("DBSIZE").integer(), Some(30));
    }
}

#[test]
fn an_import_outlives_the_node_that_it_was_given() {
    let (shards, cluster) = (Redis::cluster(), one_node());
    let (address, mut node) = (cluster.address(1), connect(&cluster, 1));
    let [replica, spare] = [0, 2].map(|shard| shards[shard].cluster_replica(&shards));
    let [first, second, third] = shards;
    let mut importer = Importer::start(&address, &["--from", &first.url()]);
    importer.await_text("following");
    // A replica that is behind the import cannot resume it, so the primary sends nothing more.
    let mut writer = first.connect();
    let replies = writer.ask_all(&several("CONFIG SET repl-ping-replica-period 3600; SET b before; WAIT 2 0"));
    assert_eq!(replies[2].integer(), Some(2));
    drop(first);
    assert!(!replica.connect().ask("CLUSTER FAILOVER TAKEOVER").is_error());
    for (redis, key) in [(&replica, "b"), (&third, "a")] {
        eventually("a write", || {
            Some(redis.connect().ask(&format!("SET {key} after"))).filter(|reply| !reply.is_error()).ok_or("refused")
        });
        await_value(&mut node, key, "after");
    }

    replica.await_info_of("CLUSTER NODES", &["slave"]);
    let cutover = ["--from", &replica.url(), "--cut-over"];
    let printed = import(&address, &cutover, 1, "has not paused Redis");
    let advised: Vec<&str> = printed.lines().filter(|line| line.contains("cluster-replica-no-failover")).collect();
    assert_eq!(advised, [format!("  on 127.0.0.1:{}: CONFIG SET cluster-replica-no-failover yes", spare.port)]);
    assert!(!third.connect().ask("SET a refused").is_error());
    await_value(&mut node, "a", "refused");

    import(&address, &[&cutover[..], &["--allow-failover"]].concat(), 0, "the cutover is complete");
    for primary in [&replica, &second, &third] {
        primary.connect().ask("CLIENT UNPAUSE");
    }
    spare.connect().ask("CONFIG SET cluster-replica-no-failover yes");
    import(&address, &[&cutover[..], &["--flush"]].concat(), 0, "the cutover is complete");
}

#[test]
fn an_import_stops_when_slots_move() {
    let (shards, cluster) = (Redis::cluster(), one_node());
    let (address, url) = (cluster.address(1), shards[0].url());
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    let other = shards[1].connect().ask("CLUSTER MYID").text().expect("an id");
    shards[0].connect().ask(&format!("CLUSTER SETSLOT 7 MIGRATING {other}"));
    importer.await_text("slots of the Redis Cluster are moving");
    assert_eq!(importer.await_end(), Some(1));
    assert!(cluster.ask(1).expect("it answers")["conditions"].to_string().contains("import_abandoned"));
    import(&address, &["--from", &url, "--flush", "--cut-over"], 1, "slots of the Redis Cluster are moving");
    shards[0].connect().ask("CLUSTER SETSLOT 7 STABLE");
    import(&address, &["--from", &url, "--flush", "--cut-over"], 0, "the cutover is complete");
}
