//! A cutover brings the settings of Redis that change what programs see, or refuses.

use super::importer::Importer;
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Setup, eventually};
use crate::shards::Sharded;

const OF_CACHE: &str = "--maxmemory 100mb --maxmemory-policy volatile-lru --notify-keyspace-events Ex --timeout 900";
const COMPLETE: &str = "the cutover is complete";
const REFUSED: &str = "has not paused Redis";

fn setting(node: &mut Connection, name: &str) -> String {
    node.ask(&format!("CONFIG GET {name}")).items()[1].text().expect("a value")
}

/// A node without a memory limit, whatever its cgroup has.
fn unlimited_node() -> Cluster {
    let cluster = one_node();
    assert!(!connect(&cluster, 1).ask("CONFIG SET maxmemory 0").is_error());
    cluster
}

#[test]
fn a_cutover_brings_the_settings_that_the_cluster_has_not_chosen() {
    for mode in [&[][..], &["--scan"]] {
        let (redis, cluster) = (Redis::start(OF_CACHE), unlimited_node());
        let printed =
            import(&cluster.address(1), &[&["--from", &redis.url(), "--cut-over"], mode].concat(), 0, COMPLETE);

        let expected = [
            ("notify-keyspace-events", "xE"),
            ("timeout", "900"),
            ("maxmemory", "104857600"),
            ("maxmemory-policy", "volatile-lru"),
        ];
        let brought =
            printed.lines().filter_map(|line| line.strip_prefix("brought a setting of Redis to the cluster: "));
        assert_eq!(Vec::from_iter(brought), expected.map(|(name, value)| format!("CONFIG SET {name} {value:?}")));
        for (name, value) in expected {
            assert_eq!(setting(&mut connect(&cluster, 1), name), value);
        }
    }
}

#[test]
fn shards_divide_the_memory_limit_of_redis() {
    let (redis, cluster) = (Redis::start(OF_CACHE), Sharded::start(&[1, 1]));
    assert_eq!(cluster.ask(0, 0, "CONFIG SET maxmemory 0"), "+OK");
    import(&cluster.address(1, 0), &["--from", &redis.url(), "--cut-over"], 0, COMPLETE);
    for shard in 0..2 {
        let mut node = Connection::open(&cluster.address(shard, 0)).expect("the node listens");
        eventually("the settings of Redis", || {
            let found = ["maxmemory", "maxmemory-policy"].map(|name| setting(&mut node, name));
            if found == ["52428800", "volatile-lru"] { Ok(()) } else { Err(found.join(" ")) }
        });
    }
}

#[test]
fn a_cutover_refuses_other_differences_and_leaves_the_import_running() {
    let arguments = ["--maxmemory-policy", "noeviction", "--max-memory", "1gb"].map(String::from).into();
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let redis = Redis::start(&format!("{OF_CACHE} --databases 32 --lua-time-limit 600000"));
    let leader = cluster.leader();
    let (address, mut node, url) = (cluster.address(leader), connect(&cluster, leader), redis.url());
    node.ask("CONFIG SET timeout 600 notify-keyspace-events Kg script-timeout-ms 50000");
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");

    let printed = import(&address, &["--from", &url, "--cut-over"], 1, REFUSED);
    let commands = [("timeout", "900"), ("notify-keyspace-events", "xE"), ("script-timeout-ms", "600000")]
        .map(|(name, value)| format!("CONFIG SET {name} {value:?}"));
    for advice in commands.iter().map(String::as_str).chain(["--databases 32", "--keep-setting maxmemory-policy"]) {
        assert!(printed.contains(advice), "no {advice} in\n{printed}");
    }
    redis.connect().ask("SET later 1");
    eventually("the write", || node.ask("GET later").text().ok_or("not yet"));

    for command in commands {
        assert!(!node.ask(&command.replace('"', "")).is_error());
    }
    let kept = ["--keep-setting", "databases", "--keep-setting", "maxmemory-policy"];
    import(&address, &[&["--from", &url, "--cut-over"], &kept[..]].concat(), 0, COMPLETE);
    assert_eq!(["maxmemory", "maxmemory-policy"].map(|name| setting(&mut node, name)), ["1073741824", "noeviction"]);
}

#[test]
fn a_cutover_brings_no_memory_limit_that_the_data_exceeds() {
    let (redis, cluster) = (Redis::start(""), unlimited_node());
    redis.connect().ask_all(&several("SETRANGE k 500000 x; CONFIG SET maxmemory 400000 maxmemory-policy volatile-lru"));
    import(&cluster.address(1), &["--from", &redis.url(), "--cut-over"], 1, "with room to grow: CONFIG SET maxmemory");
    assert_eq!(setting(&mut connect(&cluster, 1), "maxmemory-policy"), "noeviction");
}

#[test]
fn a_cutover_names_the_settings_that_redis_hides() {
    let (redis, cluster) = (Redis::start("--rename-command CONFIG SECRET"), one_node());
    let hidden = "yourself: notify-keyspace-events; timeout; lua-time-limit; databases; maxmemory; maxmemory-policy";
    import(&cluster.address(1), &["--from", &redis.url(), "--cut-over"], 0, hidden);
}

#[test]
fn the_primaries_of_a_redis_cluster_must_agree() {
    let (shards, cluster) = (Redis::cluster(), one_node());
    shards[2].connect().ask("CONFIG SET timeout 900");
    let advice = format!("on 127.0.0.1:{}, which has \"900\": CONFIG SET timeout \"0\"", shards[2].port);
    import(&cluster.address(1), &["--from", &shards[0].url(), "--cut-over"], 1, &advice);
}
