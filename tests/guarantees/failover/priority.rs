//! `--leader-priority`. kv-repl tests the rules in detail.

use std::time::Duration;

use crate::cluster::{Cluster, Setup, eventually};

/// The wait before a leader's first transfer by priority. Only a debug build can shorten it.
const DELAY: Duration = Duration::from_secs(if cfg!(debug_assertions) { 1 } else { 10 });

#[test]
fn the_preferred_node_leads_after_its_restart_but_not_after_a_sentinel_failover() {
    let variables = vec![("KV_TEST_PRIORITY_DELAY_MS".to_owned(), DELAY.as_millis().to_string())];
    let mut cluster = Cluster::start_with(Setup { variables, ..Setup::default() });
    let preferred = cluster.leader();
    cluster.stop(preferred);
    let interim = cluster.leader();
    cluster.run_with(preferred, &["--leader-priority=5"]);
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
    std::thread::sleep(DELAY + Duration::from_secs(2));
    assert_ne!(cluster.leader(), preferred);
}
