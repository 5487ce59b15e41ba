//! The runbooks of `docs/sharding.md`, in the order of a cluster's life.

use super::machine::{Site, Terminal, for_machine};
use super::pages::Page;
use super::{home, wait_until_ready};
use crate::cluster::{eventually, require};

/// The sections of `docs/backup.md` that this test runs.
pub(super) const SHARDED_BACKUP: &str = "Back up a sharded cluster";
pub(super) const SHARDED_ARCHIVE: &str = "Archive a sharded cluster";
/// The sections before them, which another test runs.
const UNSHARDED_BACKUP: [&str; 7] = [
    "Backups",
    "Restore a backup",
    "Restore keys into a running cluster",
    "Undo a FLUSHALL",
    "Archive",
    "Point-in-time recovery",
    "Disaster recovery",
];

/// Commands for machine 4 as its reader changes them for another one of its shard.
fn for_second_shard(number: usize, text: &str) -> String {
    text.replace("--id 4", &format!("--id {number}")).replace("listen 10.0.0.4", &format!("listen 10.0.0.{number}"))
}

fn restart_one_by_one(machines: &mut [Terminal<'_>], start: &str) {
    for (number, terminal) in (1..).zip(machines) {
        terminal.stop_nodes();
        terminal.run(&for_machine(number, start));
        wait_until_ready(terminal, number);
    }
}

/// Waits until the keys `b` and `a`, of the first and the second shard, have these values.
fn expect_values(terminal: &mut Terminal<'_>, expected: [&str; 2]) {
    eventually("the values", || {
        let values = ["b", "a"].map(|key| terminal.run(&format!("redis-cli -c -h 10.0.0.1 -p 7001 get {key} || true")));
        if values.each_ref().map(|value| value.trim()) == expected { Ok(()) } else { Err(values.join(" ")) }
    });
}

/// Runs the commands that restore both shards, as soon as the archive covers a time.
fn restore_the_present(terminal: &mut Terminal<'_>, commands: &str) {
    let now_ms = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64;
    let time_ms = eventually("a time that both histories cover", || {
        let text = terminal.run("kv-node backup inspect s3://my-bucket/kv --json || true");
        let shown: serde_json::Value = serde_json::from_str(text.trim()).unwrap_or_default();
        let times = |end: &str| [0, 1].map(|at| shown["histories"][at]["states"][0][end]["clock_ms"].as_u64());
        let from_ms = times("from").into_iter().max().flatten();
        times("to").into_iter().min().flatten().filter(|to_ms| Some(*to_ms) >= from_ms.max(Some(now_ms))).ok_or(text)
    });
    let output = terminal.run(&commands.replace("2026-05-01 12:00:00", &time_ms.to_string()));
    assert_eq!(output.matches("with 8192 of 16384 slots").count(), 3, "{output}");
}

fn lose(site: &Site, number: usize, terminal: &mut Terminal<'_>) {
    terminal.kill_nodes();
    std::fs::remove_dir_all(site.home(number).join("data")).expect("removed");
}

#[test]
fn the_runbooks_of_shards_work() {
    require(&["bash", "redis-cli"]);
    let mut page = Page::read("sharding.md");
    // The tests of `kv-node cluster` and of founding have these.
    (0..2).for_each(|_| drop(page.next("Start")));
    let [enable, start_sharded, look] = [(); 3].map(|()| page.next("Grow into shards"));
    let [disable, start_unsharded] = [(); 2].map(|()| page.next("And back"));
    let [start_second, add, remove] = [(); 3].map(|()| page.next("Resharding"));
    let give_up = page.next("Lose a shard for good");
    let restore_one = page.next("Restore one shard");
    let [restore_first, restore_second, check] = [(); 3].map(|()| page.next("Restore all shards"));
    page.expect_end();
    let mut backups = Page::read("backup.md");
    for heading in UNSHARDED_BACKUP {
        backups.next(heading);
    }
    let back_up = backups.next(SHARDED_BACKUP);
    let restore_a_time = backups.next(SHARDED_ARCHIVE);

    let home = home();
    let site = Site::new(home.path(), "production");
    let mut first = [1, 2, 3].map(|number| Terminal::open(&site, number));
    let mut second = [4, 5, 6].map(|number| Terminal::open(&site, number));
    (1..).zip(&mut first).for_each(|(number, terminal)| drop(terminal.run(&for_machine(number, &start_unsharded))));
    wait_until_ready(&mut first[0], 1);
    first[0].run("redis-cli -h 10.0.0.1 -p 7001 mset b first a second");

    first[0].run(&enable);
    restart_one_by_one(&mut first, &start_sharded.replace("--drop-in", "--drop-in --archive s3://my-bucket/kv"));
    assert!(first[0].run(&look).contains("shard 1 is undivided"));
    (4..).zip(&mut second).for_each(|(number, terminal)| drop(terminal.run(&for_second_shard(number, &start_second))));
    wait_until_ready(&mut second[0], 4);
    assert!(first[0].run(&add).contains("shard 2 has archived the moved keys"));
    assert_eq!(second[0].run("redis-cli -h 10.0.0.4 -p 7001 get a").trim(), "second");
    Terminal::open(&site, 7).run(&back_up);
    restore_the_present(&mut Terminal::open(&site, 8), &restore_a_time);

    // A drill beside production, and the same steps after a disaster.
    {
        let drill = Site::new(home.path(), "drill");
        let [mut one, mut four] = [1, 4].map(|number| Terminal::open(&drill, number));
        one.run(&restore_first);
        four.run(&restore_second);
        expect_values(&mut one, ["first", "second"]);
        one.run(&check);
        one.run("redis-cli -c -h 10.0.0.1 -p 7001 set a changed");
    }
    expect_values(&mut first[0], ["first", "second"]);

    (4..).zip(&mut second).for_each(|(number, terminal)| lose(&site, number, terminal));
    second[0].run(&restore_one);
    expect_values(&mut first[0], ["first", "second"]);
    first[0].run(&check);
    assert!(first[0].run(&remove).contains("plan: 8192 slots to move"));

    lose(&site, 4, &mut second[0]);
    first[0].run(&give_up);
    expect_values(&mut first[0], ["first", ""]);

    first[0].run(&disable);
    restart_one_by_one(&mut first, &start_unsharded);
    assert_eq!(first[0].run("redis-cli -h 10.0.0.1 -p 7001 exists a b").trim(), "1");
}
