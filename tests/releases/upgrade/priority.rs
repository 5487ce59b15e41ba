//! Leader priority between nodes of two releases, which tell each other which voters they reach.

use std::time::Duration;

use crate::cluster::{Cluster, Release, Setup, eventually};

const DELAY: Duration = Duration::from_millis(500);

#[test]
fn an_old_leader_passes_over_a_preferred_node_that_would_cut_off_another() {
    expect_passed_over([Release::Today, Release::Previous, Release::Previous]);
}

#[test]
fn a_preferred_old_node_is_passed_over_while_another_does_not_reach_it() {
    expect_passed_over([Release::Previous, Release::Today, Release::Today]);
}

/// Node 2 leads. Node 1 is preferred, and gets the leadership only when it reaches node 3.
fn expect_passed_over(releases: [Release; 3]) {
    let variables = vec![("KV_TEST_PRIORITY_DELAY_MS".to_owned(), DELAY.as_millis().to_string())];
    let mut cluster = Cluster::prepare(Setup { cables: true, variables, ..Setup::default() });
    let [preferred, leader, third] = releases.map(Release::kv_node);
    cluster.run_program(1, &preferred, &[]);
    cluster.run_program(2, &leader, &["--leader-priority=1"]);
    cluster.run_program(3, &third, &[]);
    cluster.await_writes(1);
    await_leader(&cluster, 2);

    cluster.stop(1);
    cluster.cut(1, 3);
    cluster.run_program(1, &preferred, &["--leader-priority=2"]);
    cluster.await_writes(1);
    std::thread::sleep(DELAY * 6);
    assert_eq!(cluster.leader_among(&[1, 2]), 2);
    cluster.await_writes(3);

    cluster.heal(1, 3);
    await_leader(&cluster, 1);
}

fn await_leader(cluster: &Cluster, id: usize) {
    eventually("the preferred leader", || match cluster.leader() {
        leader if leader == id => Ok(()),
        leader => Err(leader),
    });
}
