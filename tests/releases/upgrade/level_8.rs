//! What a cluster of 81646353 can do from the start, at level 8 of the store and of replication.

use std::process::Command;

use crate::cluster::{Cluster, Release, Setup};
use crate::level_5::{self, ONLY_AT_LEVEL_5, expect_replies_beside};
use crate::level_6::{self, ONLY_AT_LEVEL_6};
use crate::level_7::{ONLY_AT_LEVEL_7, expect_passengers};
use crate::nodes::ask;

#[test]
fn all_commands_and_pipelines_of_81646353_work_during_its_upgrade() {
    let earlier = [&level_5::WITH_NEW_OPS[..], &ONLY_AT_LEVEL_5, &level_6::WITH_NEW_OPS, &ONLY_AT_LEVEL_6].concat();
    let (write, fields) = long_hash();
    let long_hash = [(write.as_str(), fields.as_str())];
    let mut nodes =
        expect_replies_beside(Release::Of81646353, 0, &[&earlier[..], &ONLY_AT_LEVEL_7, &long_hash].concat());
    for (leader, through) in [(1, 3), (3, 1)] {
        nodes.lead(leader);
        expect_passengers(&nodes, through);
    }

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    // A restart applies each entry at the level that it had.
    nodes.replace(3, Release::Today);
    assert_eq!(ask(&mut nodes.client(3, 0), "HKEYS long"), fields);
    nodes.expect_equal();
}

#[test]
fn a_new_cluster_that_holds_its_upgrade_can_go_back_to_81646353() {
    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        cluster.run_with(id, &["--hold-upgrade"]);
    }
    cluster.await_writes(1);
    let (write, fields) = long_hash();
    assert_eq!(ask(&mut cluster.client(1), &write), fields);
    // The release reads today's checkpoint on this node, and only today's log on the others.
    assert_eq!(ask(&mut cluster.client(1), "SAVE"), "ok");

    for id in 1..=3 {
        cluster.stop(id);
        cluster.run_program(id, &Release::Of81646353.kv_node(), &[]);
        cluster.await_writes(id);
        assert_eq!(ask(&mut cluster.client(id), "HKEYS long"), fields);
        cluster.expect_match();
    }
}

#[test]
fn no_backup_beside_81646353_loses_its_users_without_a_word() {
    let [old, new] = [Release::Of81646353, Release::Today];
    let mut cluster = Cluster::prepare_one();
    let address = cluster.address(1);
    let [file, dir] = ["backup", "restored"].map(|name| cluster.dir(0).with_file_name(name).display().to_string());
    let run = |release: Release, words: &str| {
        let output = Command::new(release.kv_node()).args(words.split(' ')).output().expect("kv-node runs");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    };
    let expect_choice = |words: &str| {
        assert!(run(new, words).is_err_and(|text| text.contains("--with-users=no")), "{words}");
        run(new, &format!("{words} --with-users=no")).expect(words);
    };
    let save = format!("backup --addr {address} --to {file} --force");

    cluster.run_program(1, &old.kv_node(), &[]);
    cluster.await_writes(1);
    assert_eq!(ask(&mut cluster.client(1), "ACL SETUSER ada on >secret"), "ok");
    expect_choice(&save);
    expect_choice(&format!("restore {file} --dir {dir}-1"));

    cluster.stop(1);
    cluster.run(1);
    cluster.await_writes(1);
    run(old, &save).expect("a backup without users");
    expect_choice(&format!("restore {file} --dir {dir}-2"));
    run(new, &save).expect("a backup with users");
    run(old, &format!("backup verify {file}")).expect("the format is the same");
}

/// Requests that write a hash of over 2 KiB, and the names of its fields. It keeps their order only
/// from level 8 on.
fn long_hash() -> (String, String) {
    let names: Vec<String> = (0..60).rev().map(|number| format!("f{number}")).collect();
    let fields: Vec<String> = names.iter().map(|name| format!("{name} {}", "x".repeat(50))).collect();
    (format!("DEL long; HSET long {}; HKEYS long", fields.join(" ")), format!("[{}]", names.join(" ")))
}
