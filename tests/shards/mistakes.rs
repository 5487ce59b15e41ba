//! An operator's mistakes and disasters, and the commands that mend them. The simulation of shards
//! has many more combinations.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::Sharded;
use super::advice::advised;
use super::moves::SLOT;
use crate::cluster::{eventually, run_kv_node};

impl Sharded {
    pub(super) fn data_of(&self, shard: usize) -> PathBuf {
        self.dir.path().join(format!("{shard}-0"))
    }

    /// Kills a shard of one node, and moves its directory aside. Returns where that is now.
    pub(super) fn take_data(&mut self, shard: usize) -> PathBuf {
        self.kill(shard, 0);
        let aside = self.dir.path().join(format!("aside-{}", fastrand::u64(..)));
        std::fs::rename(self.data_of(shard), &aside).expect("it is moved");
        aside
    }

    /// Stops a shard of one node, and copies its directory. Returns where the copy is.
    pub(super) fn copy_data(&mut self, shard: usize) -> PathBuf {
        self.stop(shard, 0);
        let copy = self.dir.path().join("copy");
        assert!(Command::new("cp").arg("-a").args([&self.data_of(shard), &copy]).status().expect("cp runs").success());
        copy
    }

    pub(super) fn put_back(&mut self, shard: usize, data: &Path) {
        self.take_data(shard);
        std::fs::rename(data, self.data_of(shard)).expect("it is moved");
        self.run(shard, 0);
    }

    /// Waits until `shard status --check` fails with this text. Returns its output.
    pub(super) fn expect_fault(&self, through: usize, text: &str) -> String {
        eventually(text, || match self.try_command_at(through, "shard status --check") {
            Err(report) if report.contains(text) => Ok(report),
            other => Err(format!("{other:?}")),
        })
    }

    pub(super) fn expect_order(&self) {
        eventually("a passed check", || self.try_command("shard status --check"));
    }
}

#[test]
fn a_shard_that_comes_back_empty_serves_nothing_until_its_keys_return_or_are_given_up() {
    let mut cluster = Sharded::start(&[1, 1]);
    assert_eq!([cluster.ask(1, 0, "SET a kept"), cluster.ask(0, 0, "ACL SETUSER ada on nopass")], ["+OK"; 2]);
    assert_eq!(cluster.ask(0, 0, "FT.CREATE i SCHEMA n NUMERIC"), "+OK");
    let data = cluster.take_data(1);
    cluster.run(1, 0);
    cluster.expect_fault(0, "shard 2 has come back empty");
    let of_indexes = ["FT.SEARCH i *", "FT.AGGREGATE i *", "FT.INFO i", "FT._LIST"];
    for request in [["GET a", "SETNX a again", "DBSIZE", "SCAN 0"], of_indexes].concat() {
        assert!(cluster.ask(1, 0, request).starts_with("-CLUSTERDOWN"), "{request}");
    }
    assert!(cluster.ask(1, 0, "AUTH ada any").starts_with("-WRONGPASS"));
    cluster.expect_soon(1, 0, "KV.STATUS", "shard_halted");
    assert!(cluster.try_command("verify").is_err_and(|output| output.contains("has come back empty")));
    assert!(cluster.try_command_at(1, "health").is_ok(), "a probe would restart it for ever");

    cluster.put_back(1, &data);
    cluster.expect_soon(1, 0, "GET a", "kept");
    cluster.expect_order();

    cluster.take_data(1);
    cluster.run(1, 0);
    cluster.expect_fault(0, "shard 2 has come back empty");
    assert!(cluster.command("shard assign 8192-16383 --to 2").contains("its keys are given up"));
    assert_eq!([cluster.ask(1, 0, "EXISTS a"), cluster.ask(1, 0, "AUTH ada any")], [":0", "+OK"]);
    cluster.expect_soon(1, 0, "FT.INFO i", "num_docs");
    cluster.expect_order();
}

#[test]
fn the_only_founder_comes_back_empty_and_hears_of_that_from_a_later_shard() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &cluster.shard_options(0, 1));
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "SET b kept", "+OK");
    cluster.add(1);
    cluster.take_data(0);
    cluster.run_with(0, 0, &cluster.shard_options(0, 1));
    cluster.expect_fault(1, "shard 1 has come back empty");
    assert!(cluster.ask(0, 0, "GET b").starts_with("-CLUSTERDOWN"));
}

#[test]
fn a_shard_that_is_put_back_keeps_the_keys_of_moved_slots_and_serves_none() {
    let mut cluster = Sharded::start(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "SET b old"), "+OK");
    let copy = cluster.copy_data(0);
    cluster.run(0, 0);
    cluster.wait_until_complete();
    cluster.command(&format!("shard move {SLOT} --to 2"));
    assert_eq!(cluster.ask(1, 0, "SET b new"), "+OK");

    cluster.put_back(0, &copy);
    eventually("a redirect", || {
        let reply = cluster.ask(0, 0, "GET b");
        assert_ne!(reply, "old");
        if reply.starts_with("-MOVED") { Ok(()) } else { Err(reply) }
    });
    let report = cluster.expect_fault(1, "shard 1 keeps keys of the slots 3300, which another shard serves");
    cluster.expect_soon(0, 0, "KV.STATUS", "slots_contested");
    assert!(cluster.ask(0, 0, "FLUSHALL").contains("nothing was deleted"));
    assert_eq!(cluster.ask(0, 0, "DBSIZE"), ":1");
    cluster.command(&advised("shard discard", &report));
    cluster.expect_soon(0, 0, "DBSIZE", ":0");
    cluster.expect_order();
    cluster.wait_until_complete();
}

#[test]
fn shards_that_are_restored_together_stop_serving_the_slots_of_a_live_original() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let alone = cluster.shard_options(0, 1);
    cluster.run_with(0, 0, &alone);
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "SET b saved", "+OK");
    let [file, dir] = [cluster.dir.path().join("backup"), cluster.data_of(0)].map(|path| path.display().to_string());
    cluster.command(&format!("backup --to {file}"));
    let original = cluster.status(0, 0)["ownership"]["roster"]["id"].clone();
    cluster.add(1);
    cluster.command(&format!("shard move {SLOT} --to 2"));

    cluster.take_data(0);
    assert!(run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
    cluster.run_with(0, 0, &alone);
    cluster.expect_soon(0, 0, "SET c 1", "+OK");
    cluster.expect_fault(0, "have claimed the slots 3300");
    assert_eq!(cluster.status(0, 0)["ownership"]["roster"]["origins"][0], original);
    assert!(cluster.ask(0, 0, "GET b").starts_with("-CLUSTERDOWN"));
    assert!(cluster.try_command("shard discard 1").is_err());

    cluster.kill(1, 0);
    eventually("the assignment", || cluster.try_command(&format!("shard assign {SLOT} --to 1")));
    assert_eq!(cluster.ask(0, 0, "GET b"), "saved");
    cluster.expect_order();
}

#[test]
fn a_dead_shard_stays_in_the_map_and_blocks_no_move_until_it_is_removed() {
    let mut cluster = Sharded::start(&[1, 1, 1]);
    assert_eq!([cluster.ask(0, 0, "SET b moved"), cluster.ask(2, 0, "SET a lost")], ["+OK"; 2]);
    let removal = "shard remove 3 --give-up-keys";
    assert!(cluster.try_command(removal).is_err_and(|refusal| refusal.contains("stop its machines first")));
    assert!(cluster.ask(0, 0, "KV.SHARD FORGET 3").contains("still answers"));
    for shard in 2..=3 {
        cluster.expect_in_log(0, 0, &format!("stored the members of another shard shard={shard}"));
    }
    cluster.kill(2, 0);
    cluster.command(&format!("shard move {SLOT} --to 2"));

    (0..2).for_each(|shard| cluster.kill(shard, 0));
    cluster.run(0, 0);
    cluster.expect_soon(0, 0, "KV.STATUS", "shard_isolated");
    cluster.expect_soon(0, 0, "CLUSTER INFO", "cluster_slots_assigned:16384");
    assert!(cluster.ask(0, 0, "GET a").ends_with(&cluster.address(2, 0)));
    cluster.run(1, 0);
    cluster.expect_soon(1, 0, "GET b", "moved");

    // A shard with a mistyped address needs no flag.
    assert!(
        cluster
            .ask(0, 0, &format!("KV.SHARD ADD 4 127.0.0.1:{}", cluster.nodes[2][0].peer_port))
            .starts_with("-TRYAGAIN")
    );
    cluster.command("shard remove 4");
    cluster.command(removal);
    assert_eq!(cluster.command("shard status --check").matches(" 8192 ").count(), 2);

    cluster.run(2, 0);
    cluster.expect_in_log(2, 0, "this shard was removed from the cluster");
    assert!(cluster.ask(2, 0, "GET a").starts_with('-'));
    assert_eq!(cluster.ask(2, 0, "DBSIZE"), ":1");
}

#[test]
fn a_restored_shard_waits_for_a_listed_one_that_its_backup_does_not_know() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &cluster.shard_options(0, 1));
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "SET b saved", "+OK");
    let [file, dir] = [cluster.dir.path().join("backup"), cluster.data_of(0)].map(|path| path.display().to_string());
    cluster.command(&format!("backup --to {file}"));
    cluster.add(1);
    cluster.command(&format!("shard move {SLOT} --to 2"));
    assert_eq!(cluster.ask(1, 0, "SET b later"), "+OK");

    cluster.kill(1, 0);
    cluster.take_data(0);
    assert!(run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
    cluster.run(0, 0);
    cluster.expect_in_log(0, 0, "shard 2 does not answer");
    assert!(cluster.ask(0, 0, "GET b").starts_with("-CLUSTERDOWN"));
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "GET b", "-MOVED");
    cluster.expect_soon(1, 0, "GET b", "later");
    cluster.expect_order();
}

#[test]
fn a_node_that_hangs_does_not_hide_its_shard_from_a_restored_one() {
    let mut cluster = Sharded::start(&[3, 1]);
    assert_eq!(cluster.ask(1, 0, "SET a saved"), "+OK");
    let [file, dir] = [cluster.dir.path().join("backup"), cluster.data_of(1)].map(|path| path.display().to_string());
    cluster.try_command_at(1, &format!("backup --shard 2 --to {file}")).expect("a backup");
    cluster.take_data(1);
    cluster.signal(0, 0, Signal::STOP);
    assert!(run_kv_node(&["restore", &file, "--shard=2", "--dir", &dir]).status.success());
    cluster.run(1, 0);
    cluster.expect_soon(1, 0, "GET a", "saved");
}
