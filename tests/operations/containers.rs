//! A new cluster fits its memory limit to its cgroup. Here that is only a file, in a mount
//! namespace of the node's own.

use std::path::Path;

use super::edited_options::config;
use crate::cluster::{Cluster, Setup, eventually, kv_node, require};

/// Starts a node whose cgroup has this limit, in both versions of cgroups.
fn run_within(cluster: &mut Cluster, id: usize, limit_mib: u64, options: &[&str]) {
    require(&["unshare", "mount"]);
    let script = format!(
        "mount --no-mtab -t tmpfs none /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory; \
         echo {} | tee /sys/fs/cgroup/memory.high >/sys/fs/cgroup/memory/memory.limit_in_bytes; exec \"$0\" \"$@\"",
        limit_mib << 20
    );
    let wrapper = ["--mount", "sh", "-ec", &script, kv_node().to_str().expect("a plain path")];
    cluster.run_behind(id, Path::new("unshare"), &wrapper, options);
}

fn limit_mib(cluster: &Cluster) -> u64 {
    config(cluster, 1, "maxmemory").parse::<u64>().expect("a number") >> 20
}

#[test]
fn a_new_cluster_takes_half_of_its_smallest_container_and_keeps_that() {
    let mut cluster = Cluster::prepare(Setup::default());
    for (id, limit_mib) in [(1, 2048), (2, 600), (3, 1024)] {
        run_within(&mut cluster, id, limit_mib, &[]);
    }
    assert_eq!(limit_mib(&cluster), 300);
    eventually("a line in a log", || {
        (1..=3).find(|id| cluster.log(*id).contains("takes half of the memory limit")).ok_or("none")
    });

    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| run_within(&mut cluster, id, 4096, &[]));
    assert_eq!(limit_mib(&cluster), 300);
}

#[test]
fn the_default_number_of_clients_fits_the_container() {
    for (options, expected) in [(&[][..], "512"), (&["--max-clients=600"], "600")] {
        let mut node = Cluster::prepare_one();
        run_within(&mut node, 1, 64, options);
        assert_eq!(config(&node, 1, "maxclients"), expected);
    }
}

#[test]
fn the_option_wins_and_an_existing_cluster_stays_without_a_limit() {
    for (option, expected_mib) in [("--max-memory=0", 0), ("--max-memory=400mb", 400)] {
        let mut node = Cluster::prepare_one();
        run_within(&mut node, 1, 512, &[option]);
        assert_eq!(limit_mib(&node), expected_mib);
        node.kill(1);
        run_within(&mut node, 1, 512, &[]);
        assert_eq!(limit_mib(&node), expected_mib);
    }
}
