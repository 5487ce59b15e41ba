//! How shards get their slots, and the mistakes that must not give a slot two owners.

use super::Sharded;
use crate::cluster::run_kv_node;

#[test]
fn a_shard_waits_for_all_others_and_a_later_one_gets_no_slots() {
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    cluster.run_with(0, 0, &cluster.shard_options(0, 2));
    cluster.expect_soon(0, 0, "SET b 1", "-CLUSTERDOWN Hash slot not served");
    cluster.run_with(1, 0, &cluster.shard_options(1, 2));
    cluster.expect_soon(1, 0, "SET a 1", "+OK");
    cluster.expect_soon(0, 0, "SET b 1", "+OK");

    // All list three now, and the first two do not know their slots until they have a leader.
    (0..3).for_each(|shard| cluster.run(shard, 0));
    cluster.expect_in_log(2, 0, "this shard is not in the cluster");
    assert!(cluster.ask(2, 0, "SET a 2").starts_with("-CLUSTERDOWN"));
    assert!(cluster.ask(2, 0, "ACL SETUSER early on").contains("nothing was changed"));
    cluster.add(2);
    cluster.expect_soon(2, 0, "SET a 2", &cluster.address(1, 0));
    assert_eq!(cluster.ask(1, 0, "GET a"), "1");
}

#[test]
fn held_shards_that_restart_before_they_meet_agree_on_their_first_settings() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let run = |cluster: &mut Sharded, shard: usize| {
        let own = [
            ["--maxmemory=100mb", "--maxmemory-policy=allkeys-lru"],
            ["--maxmemory=200mb", "--notify-keyspace-events=Ex"],
        ];
        let mut options = cluster.shard_options(shard, 2);
        options.extend(own[shard].into_iter().chain(["--hold-upgrade"]).map(str::to_owned));
        cluster.run_with(shard, 0, &options);
    };
    for shard in 0..2 {
        run(&mut cluster, shard);
        cluster.leader(shard);
        cluster.kill(shard, 0);
    }

    (0..2).for_each(|shard| run(&mut cluster, shard));
    cluster.wait_until_complete();
    // This may come before the first shard has heard of the classes.
    cluster.expect_soon(0, 0, "CONFIG SET notify-keyspace-events Kg", "+OK");
    for shard in 0..2 {
        assert!(cluster.ask(shard, 0, "CONFIG GET notify-keyspace-events").contains("gK"));
        assert!(cluster.ask(shard, 0, "CONFIG GET maxmemory-policy").contains("allkeys-lru"));
    }
    let [first, second] = [0, 1].map(|shard| cluster.ask(shard, 0, "CONFIG GET maxmemory"));
    assert!(first == second && (first.contains("104857600") || first.contains("209715200")), "{first} {second}");
}

#[test]
fn a_node_refuses_data_that_is_not_that_of_its_shard() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &[]);
    cluster.expect_soon(0, 0, "SET a unsharded", "+OK");
    (0..2).for_each(|shard| cluster.run(shard, 0));
    cluster.expect_in_log(0, 0, "has the keys of an unsharded cluster");
    cluster.run_with(0, 0, &[]);
    cluster.expect_soon(0, 0, "FLUSHALL", "+OK");
    cluster.run(0, 0);
    cluster.wait_until_complete();

    let marker = cluster.dir.path().join("0-0/sharded");
    crate::cluster::eventually("the marker", || marker.metadata());
    cluster.run_with(0, 0, &[]);
    cluster.expect_in_log(0, 0, "start the node with --shard");
    cluster.run_with(0, 0, &cluster.shard_options(1, 2));
    cluster.expect_in_log(0, 0, "has the data of shard 1");
}

#[test]
fn a_shard_is_restored_from_its_backup_with_its_slots() {
    let mut cluster = Sharded::start(&[1, 1]);
    assert_eq!(cluster.ask(1, 0, "SET a saved"), "+OK");
    let [file, dir] = ["backup", "1-0"].map(|name| cluster.dir.path().join(name).display().to_string());
    assert!(run_kv_node(&["backup", "--shard=2", "--addr", &cluster.address(1, 0), "--to", &file]).status.success());
    cluster.kill(1, 0);
    std::fs::remove_dir_all(&dir).expect("removed");
    assert!(run_kv_node(&["restore", &file, "--shard=2", "--dir", &dir, "--id", "1"]).status.success());
    cluster.run_with(1, 0, &[]);
    cluster.expect_in_log(1, 0, "start the node with --shard");
    cluster.run(1, 0);
    cluster.wait_until_complete();
    assert_eq!(cluster.ask(1, 0, "GET a"), "saved");
    assert!(run_kv_node(&["verify", "--addr", &cluster.address(1, 0)]).status.success());
}
