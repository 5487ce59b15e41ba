//! Nodes of two releases bootstrap one cluster.

use crate::cluster::{Cluster, Release, Setup, eventually};
use crate::nodes::ask;

#[test]
fn founders_of_31b17bd_and_of_today_form_a_cluster() {
    found_beside(Release::Of31b17bd);
}

#[test]
fn founders_of_18e0686_and_of_today_form_a_cluster() {
    found_beside(Release::Of18e0686);
}

#[test]
fn founders_of_70b3a89b_and_of_today_form_a_cluster() {
    found_beside(Release::Of70b3a89b);
}

#[test]
fn founders_of_6d95db43_and_of_today_form_a_cluster() {
    found_beside(Release::Of6d95db43);
}

#[test]
fn founders_of_afaa303f_and_of_today_form_a_cluster() {
    found_beside(Release::OfAfaa303f);
}

#[test]
fn founders_of_19b04c3e_and_of_today_form_a_cluster() {
    found_beside(Release::Of19b04c3e);
}

#[test]
fn founders_of_81646353_and_of_today_form_a_cluster() {
    found_beside(Release::Of81646353);
}

/// In the first round, the old node writes the bootstrap record, and usually leads.
fn found_beside(old: Release) {
    for (old_id, options) in [(1, &["--maxmemory=1gb"][..]), (3, &["--maxmemory=1gb", "--hold-upgrade"])] {
        let mut cluster = Cluster::prepare(Setup::default());
        cluster.run_program(old_id, &old.kv_node(), &[]);
        for id in (1..=3).filter(|id| *id != old_id) {
            cluster.run_with(id, &[options, &["--election-timeout-ms=7000"]].concat());
        }
        let level = store_level(&cluster, 2, "[maxmemory 1073741824]");
        let is_held = options.contains(&"--hold-upgrade");
        // A new cluster that holds its upgrade stops below today's level, if today's node leads.
        let lowest = old.levels().1.min(Release::Today.levels().1 - u16::from(is_held));
        assert!((lowest..=old.levels().1).contains(&level), "level {level} with {options:?}");

        // From now on it is an existing cluster, which holds its upgrade and keeps its settings.
        if is_held {
            assert_eq!(ask(&mut cluster.client(2), "CONFIG SET maxmemory 0"), "ok");
            cluster.stop(old_id);
            cluster.run_with(old_id, options);
            assert_eq!(store_level(&cluster, old_id, "[maxmemory 0]"), level);
        }
    }
}

/// The level of a node once it serves. It must have this memory limit.
fn store_level(cluster: &Cluster, id: usize, limit: &str) -> u16 {
    let mut client = cluster.client(id);
    eventually("a write", || redis::cmd("DEL").arg("absent").exec(&mut client));
    assert_eq!(ask(&mut client, "CONFIG GET maxmemory"), limit);
    cluster.ask(id).expect("it answers")["store_level"].as_u64().expect("a number") as u16
}
