//! A backup means the whole cluster, and the tools that copy or make keys reach every shard.

use std::fs;

use serde_json::{Value, json};

use super::moves::SLOT;
use super::{KEYS, Sharded};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, eventually, run_kv_node};

/// Runs `kv-node` with these words. Returns all its output, as an error if it has failed.
pub(super) fn run(words: &str) -> Result<String, String> {
    let output = run_kv_node(&words.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
pub(super) fn expect_output(words: &str, part: &str) {
    let output = run(words);
    assert!(output.as_ref().is_ok_and(|text| text.contains(part)), "{words}: {output:?}");
}

#[track_caller]
pub(super) fn expect_refusal(words: &str, part: &str) {
    let output = run(words);
    assert!(output.as_ref().is_err_and(|text| text.contains(part)), "{words}: {output:?}");
}

#[track_caller]
pub(super) fn report(words: &str) -> Value {
    let text = run(&format!("{words} --json")).expect("it succeeds");
    serde_json::from_str(&text).expect(&text)
}

impl Sharded {
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// The same as `start`, and waits until each shard knows the id of the cluster.
    fn start_with_roster(sizes: &[usize]) -> Sharded {
        let cluster = Sharded::start(sizes);
        for shard in 0..sizes.len() {
            cluster.expect_soon(shard, 0, "KV.SHARD STATUS", r#""stage":"member""#);
        }
        cluster
    }
}

#[test]
fn a_part_of_a_cluster_never_passes_for_the_whole() {
    let cluster = Sharded::start_with_roster(&[1, 1]);
    let address = cluster.address(0, 0);
    let [one, all, later, foreign, out] = ["one", "all", "later", "foreign", "out"].map(|name| cluster.path(name));
    let part = "this is only shard 1 of 2, with 8192 of 16384 slots";
    expect_output(&format!("backup --addr {} --shard 1 --to {one}", cluster.address(1, 0)), "shard 1 of 2");
    expect_output(&format!("backup inspect {one}"), "shard 1 of 2");
    let password = cluster.path("password");
    fs::write(&password, "secret").expect("writable");
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER saver on >secret ~* +@all -kv.shard"), "+OK");
    let save_rdb = format!("backup --addr {address} --format rdb --force --to {one}.rdb");
    for words in [
        format!("backup --addr {address} --force --to {one}"),
        format!("backup --addr {address} --stale --to {one}-stale"),
        format!("backup --addr {address} --to -"),
        format!("backup verify {one}"),
        format!("backup convert {one} --to {one}.rdb"),
        format!("{save_rdb} --user saver --password-file {password}"),
        save_rdb,
        format!("restore {one} --into {address} --prefix="),
        format!("restore {one} --dir {one}-restored"),
    ] {
        expect_refusal(&words, part);
        run(&format!("{words} --shard 1")).expect(&words);
    }
    expect_refusal(&format!("backup --addr {address} --shard 3 --to {out}"), "no node of shard 3");

    // The second run of a nightly job replaces the directory of the first.
    for _ in 0..2 {
        cluster.command(&format!("backup --force --to {all}"));
    }
    expect_output(&format!("backup verify {all}/shard-2.backup"), "shard 2 of 2");
    expect_output(&format!("backup convert {all} --shard 2 --to {all}.rdb"), "shard 2 of 2");
    assert_eq!(report(&format!("backup verify {all}"))["shards"][1]["backup"]["part"]["slots"], "8192-16383");
    expect_refusal(&format!("restore {all} --dir {out}"), "add --shard with one of 1, 2");
    expect_refusal(&format!("restore {one} --shard 2 --dir {out}"), "this is shard 1 of 2");
    expect_output(&format!("restore {all} --shard 2 --dir {out}"), "--shard 2 --shard-peers");

    cluster.command(&format!("shard move {SLOT} --to 2"));
    cluster.command(&format!("backup --all-shards --to {later}"));
    Sharded::start_with_roster(&[1, 1]).command(&format!("backup --all-shards --to {foreign}"));
    let second = format!("{all}/shard-2.backup");
    let intact = fs::read(&second).expect("readable");
    fs::write(&second, &intact[..intact.len() - 1]).expect("writable");
    expect_refusal(&format!("backup verify {all}"), "shard-2.backup: the backup is incomplete");
    for (replacement, problem) in [
        (Some(format!("{later}/shard-2.backup")), "several files have the slots 3300"),
        (Some(format!("{foreign}/shard-2.backup")), "backups of different clusters"),
        (Some(one), "shard-2.backup is a backup of shard 1"),
        (None, "shard-2.backup is missing"),
    ] {
        fs::remove_file(&second).expect("it exists");
        if let Some(replacement) = replacement {
            fs::copy(replacement, &second).expect("copied");
        }
        expect_refusal(&format!("backup inspect {all}"), problem);
        expect_refusal(&format!("backup verify {all}"), problem);
        expect_refusal(&format!("backup convert {all} --to {out}.rdb"), problem);
        expect_refusal(&format!("restore {all} --into {address} --prefix="), problem);
    }
}

#[test]
fn a_backup_during_a_move_is_converted_and_restored_with_each_key_once() {
    let cluster = Sharded::start(&[1, 1]);
    let [all, rdb] = ["all", "all.rdb"].map(|name| cluster.path(name));
    for (shard, key) in [0, 0, 1].into_iter().zip(KEYS) {
        assert_eq!(cluster.ask(shard, 0, &format!("RPUSH {key} x y")), ":2");
    }
    cluster.add_ballast(0, "b");
    // At this rate, it stays in the middle of the copy.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100")), "+OK");
    eventually("a copy", || if cluster.ask(1, 0, "DBSIZE") == ":1" { Err("none") } else { Ok(()) });
    cluster.command(&format!("backup --all-shards --to {all}"));
    assert_eq!(cluster.ask(0, 0, "KV.SHARD CANCEL"), ":1");

    let unsharded = Cluster::start_one();
    expect_output(&format!("backup convert {all} --to {rdb}"), "all 2 shards");
    run(&format!("import {rdb} --addr {}", unsharded.address(1))).expect("it is imported");
    let mut client = Connection::open(&unsharded.address(1)).expect("it runs");
    assert_eq!([client.ask("DBSIZE").integer(), client.ask("LLEN a").integer()], [Some(43), Some(2)]);

    // The slots are divided differently now.
    cluster.command(&format!("shard move {SLOT} --to 2"));
    (0..2).for_each(|shard| cluster.expect_soon(shard, 0, "FLUSHALL", "+OK"));
    let restore = format!("restore {all} --into {} --prefix=", cluster.address(0, 0));
    assert_eq!(report(&restore), json!({ "restored": 43, "kept": 0, "expired": 0 }));
    for (shard, key) in [1, 0, 1].into_iter().zip(KEYS) {
        assert_eq!(cluster.ask(shard, 0, &format!("LLEN {key}")), ":2");
    }
    assert_eq!([cluster.ask(0, 0, "DBSIZE"), cluster.ask(1, 0, "DBSIZE")], [":1", ":42"]);
}

#[test]
fn an_archive_names_its_shard_and_a_time_chooses_its_history() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let [archive, out] = ["archive", "out"].map(|name| cluster.path(name));
    fs::create_dir(&archive).expect("writable");
    let archiving = vec![format!("--archive={archive}"), "--archive-interval=100ms".to_owned()];
    let options = [cluster.shard_options(0, 2), archiving].concat();
    let await_histories = |count: usize| {
        eventually("a full copy", || {
            let text = run(&format!("backup inspect {archive} --json"))?;
            let shown: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
            if shown["histories"][count - 1]["states"][0].is_null() { Err(text) } else { Ok(shown) }
        })
    };
    cluster.run_with(0, 0, &options);
    cluster.run(1, 0);
    cluster.wait_until_complete();
    let first = await_histories(1)["histories"][0].clone();

    // No full copy has the result of this move.
    cluster.command(&format!("shard move {SLOT} --to 2"));
    eventually("the slots in the archive", || {
        let text = run(&format!("backup inspect {archive}"))?;
        if text.contains("shard 1 of 2, with 8191 of") { Ok(()) } else { Err(text) }
    });

    for words in ["verify", "log"].map(|action| format!("backup {action} {archive}")) {
        expect_refusal(&words, "--shard 1");
        run(&format!("{words} --shard 1")).expect(&words);
    }

    cluster.stop(0, 0);
    let dir = cluster.path("0-0");
    fs::remove_dir_all(&dir).expect("removed");
    expect_output(&format!("restore {archive} --shard 1 --dir {dir}"), "shard 1 of 2");
    cluster.run_with(0, 0, &options);
    await_histories(2);
    expect_refusal(&format!("restore {archive} --dir {out}"), "--history");
    let time = &first["states"][0]["to"]["clock_ms"];
    assert_eq!(
        report(&format!("restore {archive} --shard 1 --dir {out} --to-time {time}"))["cluster_id"],
        first["cluster_id"]
    );
}

#[test]
fn a_flush_of_shards_is_undone_for_each_of_them() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let archive = cluster.path("archive");
    for shard in 0..2 {
        let archiving = vec![format!("--archive={archive}"), "--archive-interval=100ms".to_owned()];
        cluster.run_with(shard, 0, &[cluster.shard_options(shard, 2), archiving].concat());
    }
    cluster.wait_until_complete();
    let log = format!("backup log {archive} --kind flush --history-of {}", cluster.address(0, 0));

    for (shard, key) in ["b", "a"].into_iter().enumerate() {
        let log = format!("{log} --shard {}", shard + 1);
        // A flush before the first full copy is not listed.
        eventually("a full copy", || run(&log));
        cluster.expect_soon(shard, 0, &format!("SET {key} saved"), "+OK");
        cluster.expect_soon(shard, 0, "FLUSHALL", "+OK");
        let listed = eventually("the flush", || {
            run(&log).and_then(|text| if text.contains("undo: ") { Ok(text) } else { Err(text) })
        });
        let undo = listed.lines().find_map(|line| line.split_once(" restore ")).expect(&listed).1;
        expect_output(&format!("restore {undo}"), "keys restored: 1,");
        assert_eq!(cluster.ask(shard, 0, &format!("GET {key}")), "saved");
    }
    expect_refusal(&log, "this is only shard 1 of 2");
    eventually("both shards", || run(&format!("backup verify {archive}")));
}

#[test]
fn keys_are_restored_by_slot_under_new_names_or_as_a_dry_run() {
    let cluster = Sharded::start_with_roster(&[1, 1]);
    let all = cluster.path("all");
    for (shard, request) in [(0, "RPUSH b 1 2"), (0, "SET {b}state x EX 9000"), (0, "SADD c x"), (1, "RPUSH a x")] {
        assert!(!cluster.ask(shard, 0, request).starts_with('-'));
    }
    assert_eq!(cluster.ask(0, 0, "FT.CREATE index SCHEMA t TAG"), "+OK");
    cluster.command(&format!("backup --all-shards --to {all}"));
    assert_eq!(cluster.ask(0, 0, "FT.DROPINDEX index"), "+OK");
    (0..2).for_each(|shard| cluster.expect_soon(shard, 0, "FLUSHALL", "+OK"));
    assert_eq!(cluster.ask(0, 0, "RPUSH b 3"), ":1");
    let restore = |options: &str| format!("restore {all} --into {} {options}", cluster.address(0, 0));
    let sizes = || [0, 1].map(|shard| cluster.ask(shard, 0, "DBSIZE"));

    expect_output(&restore("--prefix= --dry-run"), "would keep key b of db0");
    let indexes = json!({ "restored": 1, "kept": 0 });
    let mut planned = report(&restore("--prefix= --dry-run --replace"));
    assert_eq!(
        planned.as_object_mut().and_then(|all| all.remove("existing")),
        Some(json!([{ "database": 0, "key": "b" }]))
    );
    assert_eq!(
        planned,
        json!({ "dry_run": true, "restored": 4, "replaced": 1, "kept": 0, "expired": 0, "indexes": indexes })
    );
    assert_eq!(sizes(), [":1", ":0"]);

    // The saved names select the keys, and the new names decide where they go.
    assert_eq!(report(&restore(&format!("--slots {SLOT} --add-prefix {{a}}")))["restored"], 2);
    assert_eq!(["LLEN {a}b", "PERSIST {a}{b}state"].map(|request| cluster.ask(1, 0, request)), [":2", ":1"]);
    assert_eq!(report(&restore("--prefix b --add-prefix {b}:old:"))["restored"], 1);
    assert_eq!(cluster.ask(0, 0, "LMOVE {b}:old:b b RIGHT LEFT"), "2");
    assert!(!cluster.ask(0, 0, "FT._LIST").contains("index"));

    let counts = json!({ "restored": 1, "kept": 1, "expired": 0, "indexes": indexes });
    assert_eq!(report(&restore(&format!("--slots {SLOT}"))), counts);
    assert_eq!(sizes(), [":3", ":2"]);
    for prefix in ["old:", "{", "{}"] {
        assert_eq!(report(&restore(&format!("--prefix= --add-prefix {prefix}")))["restored"], 4);
    }

    expect_refusal(&restore("--shard 1 --slots 8191-16383"), "lacks the slots 8192-16383");
    assert_eq!(report(&restore("--shard 2 --slots 8192-16383"))["restored"], 1);
    expect_refusal(&restore("--slots="), "expected slots");
    expect_refusal(&restore("--dry-run"), "--prefix");
    expect_refusal(&format!("restore {all} --dir {} --dry-run", cluster.path("new")), "cannot be used");
}

#[test]
fn bench_loads_every_shard_and_deletes_its_keys() {
    let cluster = Sharded::start(&[1, 1]);
    let load = "--clients 3 --pipeline 4 --keys 100 --requests 400";
    let shown = report(&format!("bench --addr {} {load}", cluster.address(0, 0)));
    assert_eq!((&shown["requests"], &shown["errors"]), (&json!(400), &json!({})));
    for shard in 0..2 {
        assert!(cluster.ask(shard, 0, "INFO commandstats").contains("cmdstat_get:"));
        assert!(cluster.ask(shard, 0, "INFO stats").contains("keyspace_misses:0\r"));
        assert_eq!(cluster.ask(shard, 0, "DBSIZE"), ":0");
    }
}

#[test]
fn all_restored_shards_bring_the_users_and_a_single_one_takes_those_of_its_cluster() {
    let mut cluster = Sharded::start_with_roster(&[1, 1]);
    let [all, without] = ["all", "without"].map(|name| cluster.path(name));
    for request in ["ACL SETUSER ada on >old", "ACL SETUSER bob on >old"] {
        assert_eq!(cluster.ask(0, 0, request), "+OK");
    }
    cluster.command(&format!("backup --all-shards --to {all}"));
    cluster.command(&format!("backup --all-shards --to {without} --with-users=no"));
    for (dir, has_users) in [(&all, true), (&without, false)] {
        let file = fs::read(format!("{dir}/shard-1.backup")).expect("readable");
        let has = |text| String::from_utf8_lossy(&file).contains(text);
        // The stamp has a hash of the user's rules.
        assert_eq!([has("user ada "), has("stamp:user:ada")], [has_users; 2], "{dir}");
    }
    expect_refusal(&format!("restore {without} --shard 1 --dir {without}-new"), "--with-users=no");

    for request in ["ACL SETUSER ada resetpass >new", "ACL DELUSER bob"] {
        assert!(!cluster.ask(0, 0, request).starts_with('-'), "{request}");
    }
    let expect_logins = |cluster: &Sharded, replies: [&str; 3]| {
        cluster.wait_until_complete();
        // This sends all that each shard has to the other.
        (0..2).for_each(|shard| cluster.expect_soon(shard, 0, "ACL SETUSER last", "+OK"));
        for (request, reply) in ["AUTH ada new", "AUTH ada old", "AUTH bob old"].into_iter().zip(replies) {
            (0..2).for_each(|shard| cluster.expect_soon(shard, 0, request, reply));
        }
    };
    cluster.restore(1, all.as_ref(), &["--shard=2"]);
    expect_logins(&cluster, ["+OK", "-WRONGPASS", "-WRONGPASS"]);

    cluster.kill(1, 0);
    (0..2).for_each(|shard| cluster.restore(shard, all.as_ref(), &[&format!("--shard={}", shard + 1)]));
    expect_logins(&cluster, ["-WRONGPASS", "+OK", "+OK"]);
}
