//! Nodes of two releases bootstrap one cluster.

use crate::cluster::{Cluster, Release, Setup};
use crate::nodes::ask;

/// In the first round, the old node writes the bootstrap record, and usually leads.
#[test]
fn founders_of_both_releases_begin_at_the_levels_of_the_previous_one() {
    for (old_id, options) in [(1, &["--maxmemory=1gb"][..]), (3, &["--maxmemory=1gb", "--hold-upgrade"])] {
        let mut cluster = Cluster::prepare(Setup::default());
        cluster.run_program(old_id, &Release::Previous.kv_node(), &[]);
        for id in (1..=3).filter(|id| *id != old_id) {
            cluster.run_with(id, &[options, &["--election-timeout-ms=7000"]].concat());
        }
        expect_serving(&cluster, 2, "[maxmemory 1073741824]");

        // From now on it is an existing cluster, which holds its upgrade and keeps its settings.
        if options.contains(&"--hold-upgrade") {
            assert_eq!(ask(&mut cluster.client(2), "CONFIG SET maxmemory 0"), "ok");
            cluster.stop(old_id);
            cluster.run_with(old_id, options);
            expect_serving(&cluster, old_id, "[maxmemory 0]");
        }
    }
}

/// As soon as a node serves, it must have the previous release's levels, and this memory limit.
fn expect_serving(cluster: &Cluster, id: usize, limit: &str) {
    cluster.await_writes(id);
    assert_eq!(ask(&mut cluster.client(id), "CONFIG GET maxmemory"), limit);
    assert_eq!(cluster.levels(id), Release::Previous.levels());
}
