//! `kv-node shard`, and backups across moves.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::moves::SLOT;
use super::{KEYS, Sharded, shown};
use crate::cluster::{Process, eventually, kv_node, run_kv_node};

impl Sharded {
    /// Replaces a shard of one node by a backup or an archive, and starts it.
    pub(super) fn restore(&mut self, shard: usize, source: &Path, options: &[&str]) {
        let dir = self.dir.path().join(format!("{shard}-0"));
        self.kill(shard, 0);
        std::fs::remove_dir_all(&dir).expect("removed");
        let words = ["restore", &source.display().to_string(), "--dir", &dir.display().to_string(), "--id", "1"];
        let output = run_kv_node(&[&words[..], options].concat());
        assert!(output.status.success(), "{output:?}");
        self.run(shard, 0);
    }

    /// Kills a shard's leader, and at once sends `KV.SHARD` with these words to a follower, again
    /// after each `TRYAGAIN`. Returns the reply, when the killed node is back.
    fn order_during_failover(&mut self, shard: usize, words: &str) -> String {
        let leader = self.leader(shard);
        let mut follower = self.connect(shard, (leader + 1) % 3);
        self.kill(shard, leader);
        let reply = eventually(words, || {
            let reply = shown(&mut follower, &format!("KV.SHARD {words}"));
            if reply.starts_with("-TRYAGAIN") { Err(reply) } else { Ok(reply) }
        });
        self.run(shard, leader);
        self.status(shard, leader);
        reply
    }
}

#[test]
fn a_shard_is_added_filled_emptied_and_removed() {
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    (0..2).for_each(|shard| cluster.run_with(shard, 0, &cluster.shard_options(shard, 2)));
    for (shard, key) in [0, 0, 1].into_iter().zip(KEYS) {
        cluster.expect_soon(shard, 0, &format!("SET {key} {key}"), "+OK");
    }
    cluster.run(2, 0);
    assert!(cluster.try_command("shard move 0 --to 3").is_err_and(|refusal| refusal.contains("kv-node shard add")));
    assert_eq!(cluster.ask(0, 0, "CONFIG SET maxmemory 1"), "+OK");
    let added = cluster.command(&format!("shard add 3=127.0.0.1:{}", cluster.nodes[2][0].peer_port));
    assert!(added.contains("has 0 slots"), "{added}");
    assert_eq!(cluster.ask(0, 0, "CONFIG SET maxmemory 0"), "+OK");
    assert!(cluster.command("shard rebalance --dry-run").contains("plan: 5461 slots"));
    assert!(cluster.command("shard rebalance").contains("6 of 6: moved"));
    assert!(cluster.command("shard rebalance").contains("plan: 0 slots"));
    cluster.wait_until_complete();
    assert_eq!([cluster.ask(0, 0, "GET b"), cluster.ask(2, 0, "GET c"), cluster.ask(2, 0, "GET a")], KEYS);
    assert!(cluster.command("status").contains("5462-8191,13653-16383"));

    for _ in 0..2 {
        assert!(cluster.command("shard remove 3").contains("stop its nodes now"));
    }
    cluster.kill(2, 0);
    assert_eq!(cluster.command("shard status --check").matches(" 8192 ").count(), 2);
    assert_eq!([cluster.ask(0, 0, "GET b"), cluster.ask(0, 0, "GET c"), cluster.ask(1, 0, "GET a")], KEYS);
    cluster.expect_soon(1, 0, "CLUSTER INFO", "cluster_known_nodes:2");
}

#[test]
fn a_follower_takes_every_order_during_a_failover() {
    let mut cluster = Sharded::start(&[1, 3]);
    let backup = cluster.dir.path().join("backup");
    cluster.command(&format!("backup --all-shards --to {}", backup.display()));
    cluster.add_ballast(1, "a");
    assert_eq!(cluster.ask(1, 0, "KV.SHARD MOVE 8192-16383 1 100"), "+OK");
    eventually("a copy", || if cluster.ask(0, 0, "DBSIZE") == ":0" { Err("none") } else { Ok(()) });
    // After a `TRYAGAIN`, the move may be rolled back already.
    assert!(cluster.order_during_failover(1, "CANCEL").starts_with(':'));
    assert_eq!(cluster.status(1, 0)["ownership"]["failure"], "it was cancelled");
    cluster.expect_soon(0, 0, "DBSIZE", ":0");

    let follower = (cluster.leader(1) + 1) % 3;
    assert!(cluster.ask(1, follower, "KV.SHARD LEAVE").starts_with("-ERR shard 2 still has slots"));
    cluster.command("shard move 8192-16383 --to 1");
    assert_eq!(cluster.order_during_failover(1, "LEAVE"), "+OK");
    assert_eq!(cluster.status(0, 0)["registered"], json!([1]));

    let peers: Vec<String> = cluster.nodes[1].iter().map(|node| format!("127.0.0.1:{}", node.peer_port)).collect();
    assert_eq!(cluster.order_during_failover(1, &format!("ADD 2 {}", peers.join(" "))), "+OK");
    assert_eq!(cluster.status(0, 0)["registered"], json!([1, 2]));

    // The slots that the first shard has got since its backup have no owner then.
    cluster.restore(0, &backup.join("shard-1.backup"), &[]);
    cluster.expect_soon(0, 0, "SET b 1", "+OK");
    assert_eq!(cluster.order_during_failover(1, "ASSIGN 8192-16383"), "+OK");
    cluster.expect_soon(1, 0, "EXISTS {a}ballast0", ":0");
    cluster.wait_until_complete();
}

#[test]
fn restored_shards_never_share_a_slot() {
    let mut cluster = Sharded::start(&[1, 1]);
    let [old, new] = ["old", "new"].map(|name| cluster.dir.path().join(name));
    cluster.ask(0, 0, "SET b old");
    [&old, &new]
        .into_iter()
        .for_each(|to| drop(cluster.command(&format!("backup --all-shards --to {}", to.display()))));
    assert!(
        cluster.try_command(&format!("backup --all-shards --force --to {}", cluster.dir.path().display())).is_err()
    );
    cluster.command(&format!("shard move {SLOT} --to 2"));
    assert_eq!([cluster.ask(1, 0, "SET b new"), cluster.ask(1, 0, "ACL SETUSER ada on nopass")], ["+OK", "+OK"]);
    cluster.command(&format!("backup --all-shards --force --to {}", new.display()));

    // Beside a live shard, and beside a later backup, the earlier one gives way.
    cluster.restore(0, &old.join("shard-1.backup"), &[]);
    cluster.expect_in_log(0, 0, "other shards have slots of this shard's backup");
    assert_eq!([cluster.ask(0, 0, "AUTH ada any"), cluster.ask(1, 0, "GET b")], ["+OK", "new"]);
    cluster.kill(1, 0);
    cluster.restore(0, &old.join("shard-1.backup"), &[]);
    cluster.expect_soon(0, 0, "GET b", "-CLUSTERDOWN");
    cluster.restore(1, &new.join("shard-2.backup"), &[]);
    cluster.expect_soon(1, 0, "GET b", "new");
    cluster.expect_in_log(0, 0, "other shards have slots of this shard's backup");

    // Now neither has the slot.
    cluster.restore(1, &old.join("shard-2.backup"), &[]);
    eventually("the report", || match cluster.try_command("shard status --check") {
        Err(report) if report.contains("no available shard has the slots 3300: restore") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(
        cluster
            .try_command("shard assign 3300-3301 --to 2")
            .is_err_and(|refusal| refusal.contains("shard 1 has the slots 3301"))
    );
    cluster.command(&format!("shard assign {SLOT} --to 2"));
    assert_eq!(cluster.ask(1, 0, "SETNX b again"), ":1");
}

#[test]
fn archives_are_restored_to_a_time_before_during_or_after_a_move() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let archives = [0, 1].map(|shard| cluster.dir.path().join(format!("archive-{shard}")));
    for (shard, archive) in archives.iter().enumerate() {
        std::fs::create_dir(archive).expect("writable");
        let options = [
            cluster.shard_options(shard, 2),
            vec![format!("--archive={}", archive.display()), "--archive-interval=1s".to_owned()],
        ]
        .concat();
        cluster.run_with(shard, 0, &options);
    }
    cluster.wait_until_complete();
    let shards = ["--shard=1", "--shard=2"];
    let await_archives = || {
        let keys = ["{c}", "{a}"].map(|tag| format!("{tag}{}", fastrand::u64(..)));
        eventually("the archives", || {
            // The first write can be in a copy of the state, which the log does not show.
            (0..2).for_each(|shard| drop(cluster.ask(shard, 0, &format!("SET {} 1", keys[shard]))));
            archives.iter().zip(&keys).zip(shards).try_for_each(|((archive, key), shard)| {
                let log = run_kv_node(&["backup", "log", &archive.display().to_string(), shard]);
                if String::from_utf8_lossy(&log.stdout).contains(key) { Ok(()) } else { Err(format!("{log:?}")) }
            })
        });
    };
    let now = || {
        await_archives();
        let now = chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now());
        await_archives();
        now.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
    };
    cluster.ask(0, 0, "SET b before");
    cluster.add_ballast(0, "b");
    let before = now();
    // At this rate, it stays in the middle of the copy.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100")), "+OK");
    eventually("a copy", || {
        Some(cluster.status(0, 0)).filter(|status| status["progress"]["keys_copied"] != 0).ok_or("none")
    });
    cluster.ask(0, 0, "SET b during");
    let during = now();
    assert_eq!(cluster.ask(0, 0, "KV.SHARD CANCEL"), ":1");
    cluster.command(&format!("shard move {SLOT} --to 2"));
    cluster.ask(1, 0, "SET b after");
    for (time, owner, value) in [(now(), 1, "after"), (during, 0, "during"), (before, 0, "before")] {
        (0..2).for_each(|shard| cluster.kill(shard, 0));
        (0..2).for_each(|shard| cluster.restore(shard, &archives[shard], &["--to-time", &time, shards[shard]]));
        cluster.expect_soon(owner, 0, "GET b", value);
        cluster.expect_soon(1 - owner, 0, "GET b", "-MOVED");

        // What the other shard had of the slot at that time must not come back with a move.
        assert_eq!(cluster.ask(owner, 0, "DEL {b}ballast0"), ":1");
        cluster.command(&format!("shard move {SLOT} --to {}", 2 - owner));
        let count = format!("CLUSTER COUNTKEYSINSLOT {SLOT}");
        assert_eq!([cluster.ask(1 - owner, 0, "GET b"), cluster.ask(1 - owner, 0, &count)], [value, ":40"]);
    }
}

#[test]
fn users_that_are_restored_with_one_shard_reach_the_others() {
    let mut cluster = Sharded::start(&[1, 1]);
    let [dir, users] = ["backup", "users"].map(|name| cluster.dir.path().join(name));
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER ada on >secret"), "+OK");
    cluster.command(&format!("backup --all-shards --to {} --users-to {}", dir.display(), users.display()));
    // The shard that confirms its slots last takes the users of the other, so try both ways.
    for with_users in [0, 1] {
        cluster.kill(1, 0);
        for shard in 0..2 {
            let options = ["--users-from", users.to_str().expect("a plain path")];
            let options = if shard == with_users { &options[..] } else { &["--with-users=no"] };
            cluster.restore(shard, &dir.join(format!("shard-{}.backup", shard + 1)), options);
        }
        cluster.wait_until_complete();
        // This sends all that each shard has to the other.
        (0..2).for_each(|shard| assert_eq!(cluster.ask(shard, 0, "ACL SETUSER last"), "+OK"));
        (0..2).for_each(|shard| cluster.expect_soon(shard, 0, "AUTH ada secret", "+OK"));
    }
}

#[test]
fn an_interrupted_add_says_what_it_waits_for_and_leaves_no_shard() {
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    (0..2).for_each(|shard| cluster.run_with(shard, 0, &cluster.shard_options(shard, 2)));
    cluster.expect_soon(0, 0, "SET b b", "+OK");

    let log = cluster.dir.path().join("add.log");
    let peer = format!("3=127.0.0.1:{}", cluster.nodes[2][0].peer_port);
    let mut add = Command::new(kv_node());
    let adding = Process::start_logged(add.args(["shard", "add", &peer, "--addr", &cluster.address(0, 0)]), &log);
    eventually("the reason of the wait", || {
        let printed = std::fs::read_to_string(&log).expect("readable");
        if printed.contains("shard 3 does not answer at 127.0.0.1:") { Ok(()) } else { Err(printed) }
    });
    drop(adding);

    // Its --shard-peers lack the cluster, so it founds one of its own.
    cluster.run_with(2, 0, &["--shard=3".to_owned(), format!("--shard-peers={peer}")]);
    cluster.expect_soon(2, 0, "SET a a", "+OK");
    let refusal = cluster.try_command(&format!("shard add {peer}")).expect_err("it is a stranger");
    assert!(refusal.contains("belongs to another cluster"), "{refusal}");
    cluster.kill(2, 0);

    assert_eq!(cluster.status(0, 0)["registered"], json!([1, 2]));
    eventually("a check that passes", || cluster.try_command("shard status --check"));
}
