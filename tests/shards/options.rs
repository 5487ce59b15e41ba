//! Edited options, which all shards have in common.

use super::Sharded;

fn run_with_policy(cluster: &mut Sharded, (shard, node): (usize, usize), policy: &str) {
    let mut options = cluster.shard_options(shard, cluster.nodes.len());
    options.push(format!("--maxmemory-policy={policy}"));
    cluster.run_with(shard, node, &options);
}

fn expect_policy(cluster: &Sharded, policy: &str) {
    for (shard, node) in cluster.all() {
        cluster.expect_soon(shard, node, "CONFIG GET maxmemory-policy", policy);
    }
}

#[test]
fn an_edit_applies_once_all_members_of_all_shards_have_it() {
    let mut cluster = Sharded::prepare(&[1, 3]);
    for node in cluster.all() {
        run_with_policy(&mut cluster, node, "allkeys-lru");
    }
    cluster.wait_until_complete();
    expect_policy(&cluster, "allkeys-lru");

    // The leader of the second shard alone cannot speak for it.
    let last = (1, (cluster.leader(1) + 1) % 3);
    for (shard, node) in cluster.all().into_iter().filter(|node| *node != last) {
        run_with_policy(&mut cluster, (shard, node), "noeviction");
        cluster.expect_in_log(shard, node, "an edited option waits");
    }
    expect_policy(&cluster, "allkeys-lru");

    run_with_policy(&mut cluster, last, "noeviction");
    expect_policy(&cluster, "noeviction");
    cluster.expect_in_log(0, 0, "applied an edited option");

    cluster.expect_soon(1, 0, "CONFIG SET maxmemory-policy volatile-ttl", "+OK");
    for (shard, node) in cluster.all() {
        run_with_policy(&mut cluster, (shard, node), "noeviction");
        cluster.expect_in_log(shard, node, "an option differs from the cluster's value");
    }
    expect_policy(&cluster, "volatile-ttl");
}
