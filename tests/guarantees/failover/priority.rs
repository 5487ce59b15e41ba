//! `--leader-priority`. kv-repl tests the rules in detail, with a shorter delay.

use std::time::Duration;

use crate::cluster::{Cluster, Setup, eventually};

/// Longer than a leader waits before its first transfer by priority.
const BEYOND_DELAY: Duration = Duration::from_secs(12);

#[test]
fn the_preferred_node_leads_after_its_restart_but_not_after_a_sentinel_failover() {
    let arguments = vec!["--election-timeout-ms=3000".to_owned()];
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let preferred = cluster.leader();
    cluster.stop(preferred);
    cluster.run_with(preferred, &["--leader-priority=5"]);
    let interim = cluster.leader();
    eventually("the preferred leader", || match cluster.leader() {
        leader if leader == preferred => Ok(()),
        leader => Err(leader),
    });

    // A restart resets its delay, which the transfer has doubled.
    cluster.stop(interim);
    cluster.run(interim);
    eventually("a failover", || {
        redis::cmd("SENTINEL").arg(&["FAILOVER", "mymaster"]).exec(&mut cluster.client(preferred))
    });
    std::thread::sleep(BEYOND_DELAY);
    assert_ne!(cluster.leader(), preferred);
}
