//! An archive that all shards share, while slots move and shards come and go.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use kv_store::unstable::Slots;
use serde_json::Value;

use super::Sharded;
use super::advice::advised;
use super::backups::{expect_output, expect_refusal, report, run};
use super::moves::SLOT;
use crate::cluster::{eventually, run_kv_node};

/// The writes of the keys that move. With `b` and ten strings, they are [`KEYS_COUNT`].
const WRITES: [&str; 5] = [
    "RPUSH {b}list 1 2 3",
    "HSET {b}hash field value",
    "XADD {b}stream 7-1 field value",
    "JSON.SET {b}json $ [1,2]",
    "SET {b}expiring 1 EX 100000",
];
const KEYS_COUNT: usize = 16;
/// So many moments are drawn from a journey.
const MOMENTS_COUNT: usize = 8;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64
}

/// The paths in a folder, which may be missing.
fn children(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("listed").path()).collect()
}

/// The time in the name of a full copy, or of an object with entries.
fn time_of(object: &Path) -> u64 {
    object.to_string_lossy().rsplit('-').nth(1).and_then(|time| time.parse().ok()).expect("a time")
}

impl Sharded {
    /// Starts a shard that knows the first `count` ones, with the archive in this folder.
    fn run_archived(&mut self, shard: usize, count: usize, folder: &str) {
        let mut options = self.shard_options(shard, count);
        options.push(format!("--archive={}", self.path(folder)));
        options.extend(["--archive-interval=20ms", "--archive-copy-interval=1s"].map(str::to_owned));
        self.run_with(shard, 0, &options);
    }

    fn node_status(&self, shard: usize) -> Value {
        serde_json::from_str(&self.ask(shard, 0, "KV.STATUS")).expect("JSON")
    }

    /// Returns a time by which a shard has archived its present state.
    fn await_archive(&self, shard: usize) -> u64 {
        let applied = self.node_status(shard)["applied"].as_u64();
        eventually("the upload", || {
            let archive = self.node_status(shard)["archive"].take();
            if archive["last"].as_u64() >= applied { Ok(now_ms()) } else { Err(archive) }
        })
    }

    fn expect_unarchived_condition(&self, shard: usize, holds: bool) {
        eventually("the condition", || {
            let conditions = self.node_status(shard)["conditions"].to_string();
            if conditions.contains("shard_unarchived") == holds { Ok(()) } else { Err(conditions) }
        });
    }

    /// Starts shards from what `kv-node restore` makes with these words and `--shard`.
    fn restored(count: usize, words: &str) -> Sharded {
        let mut cluster = Sharded::prepare(&vec![1; count]);
        for shard in 0..count {
            let dir = cluster.path(&format!("{shard}-0"));
            expect_output(&format!("restore {words} --shard {} --dir {dir}", shard + 1), "restored.");
            cluster.run(shard, 0);
        }
        cluster
    }

    /// Checks the keys that have moved, and returns the value of `b`.
    fn moved_value(&self, shard: usize, context: &str) -> usize {
        for (request, expected) in [
            (&*format!("CLUSTER COUNTKEYSINSLOT {SLOT}"), &*format!(":{KEYS_COUNT}")),
            ("LLEN {b}list", ":3"),
            ("HGET {b}hash field", "value"),
            ("XLEN {b}stream", ":1"),
            ("JSON.GET {b}json", "[1,2]"),
            ("PERSIST {b}expiring", ":1"),
        ] {
            assert_eq!(self.ask(shard, 0, request), expected, "{request} of {context}");
        }
        self.ask(shard, 0, "GET b").parse().expect("a number")
    }
}

/// The archive of a cluster in which a slot has visited the shards [`Journey::OWNERS`]. The third
/// shard was added for that, and removed again.
struct Journey {
    cluster: Sharded,
    /// The folder of each shard's history, within the archive.
    histories: [String; 3],
    /// For each visit, when its owner had archived the number of the visit as the value of `b`.
    archived_ms: Vec<u64>,
}

impl Journey {
    const OWNERS: [usize; 4] = [0, 1, 2, 0];

    fn make() -> Journey {
        let mut cluster = Sharded::prepare(&[1, 1, 1]);
        (0..2).for_each(|shard| cluster.run_archived(shard, 2, "archive"));
        cluster.expect_soon(0, 0, "SET b 0", "+OK");
        cluster.expect_soon(1, 0, "SET a stays", "+OK");
        for number in 0..10 {
            assert_eq!(cluster.ask(0, 0, &format!("SET {{b}}{number} {}", "x".repeat(500))), "+OK");
        }
        for write in WRITES {
            assert!(!cluster.ask(0, 0, write).starts_with('-'), "{write}");
        }
        cluster.await_archive(1);

        let mut archived_ms = vec![cluster.await_archive(0)];
        let orders = [format!("move {SLOT} --to 2"), format!("move {SLOT} --to 3"), "remove 3".to_owned()];
        for (visit, order) in (1..).zip(orders) {
            let owner = Journey::OWNERS[visit];
            if owner == 2 {
                cluster.run_archived(2, 3, "archive");
                cluster.add(2);
            }
            // At this rate, the copy takes several uploads.
            let output = cluster.command(&format!("shard {order} --bytes-per-second 20kb"));
            assert!(output.contains(&format!("shard {} has archived the moved keys", owner + 1)), "{output}");
            cluster.expect_soon(owner, 0, &format!("SET b {visit}"), "+OK");
            cluster.expect_soon(0, 0, &format!("SET c {visit}"), "+OK");
            cluster.await_archive(0);
            archived_ms.push(cluster.await_archive(owner));
        }

        let histories =
            [0, 1, 2].map(|shard| format!("{}/1", cluster.node_status(shard)["cluster_id"].as_str().expect("text")));
        cluster.stop(2, 0);
        // The other shards reach beyond all moments.
        for (shard, key) in [(0, "{c}end"), (1, "{a}end")] {
            cluster.expect_soon(shard, 0, &format!("SET {key} 1"), "+OK");
        }
        (0..2).for_each(|shard| cluster.stop(shard, 0));
        Journey { cluster, histories, archived_ms }
    }

    fn objects(&self, shard: usize, kind: &str) -> Vec<PathBuf> {
        children(&Path::new(&self.cluster.path("archive")).join(&self.histories[shard]).join(kind))
    }

    /// The times at which an upload of any shard ends, from the first visit to the last.
    fn moments(&self) -> Vec<u64> {
        let all: BTreeSet<u64> =
            (0..3).flat_map(|shard| self.objects(shard, "entries")).map(|one| time_of(&one)).collect();
        all.range(self.archived_ms[0]..self.archived_ms[3]).copied().collect()
    }

    /// The archive as if each shard had uploaded nothing after its time. Wrong clocks have the same
    /// effect on `--to-time`.
    fn cut(&self, ends_ms: [u64; 3]) -> String {
        let cut = self.cluster.path(&format!("cut-{}", fastrand::u64(..)));
        for (shard, end_ms) in ends_ms.into_iter().enumerate() {
            for kind in ["copies", "entries"] {
                let folder = Path::new(&cut).join(&self.histories[shard]).join(kind);
                fs::create_dir_all(&folder).expect("writable");
                for object in self.objects(shard, kind).iter().filter(|object| time_of(object) <= end_ms) {
                    std::os::unix::fs::symlink(object, folder.join(object.file_name().expect("a name")))
                        .expect("linked");
                }
            }
        }
        cut
    }

    /// Restores into a cluster, which must get all that the shards had archived by these times.
    fn expect_keys(&self, words: &str, ends_ms: [u64; 3], target: &Sharded) {
        let context = format!("{words} at {ends_ms:?}, with visits at {:?}", self.archived_ms);
        target.expect_soon(0, 0, "FLUSHALL", "+OK");
        let restore = format!("restore {words} --all-shards --into {} --prefix=", target.address(0, 0));
        expect_output(&restore, "kept because they exist: 0");

        let last = (0..4).rfind(|visit| self.archived_ms[*visit] <= ends_ms[Journey::OWNERS[*visit]]);
        assert!(Some(target.moved_value(0, &context)) >= last, "{context}");
        assert_eq!(target.ask(0, 0, "GET a"), "stays", "{context}");
    }
}

/// Restores data directories, which must have each slot once. Returns their number.
fn expect_each_slot_once(words: &str) -> usize {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run(&format!("restore {words} --all-shards --json --dir {}", dir.path().display())).expect(words);
    let mut left = Slots::all();
    for shard in output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let slots: Slots = shard["part"]["slots"].as_str().expect("text").parse().expect("slots");
        assert!((&slots - &left).is_empty(), "{output}");
        left = &left - &slots;
    }
    assert!(left.is_empty(), "{output}");
    children(dir.path()).len()
}

#[test]
fn all_shards_are_restored_with_all_keys_at_any_moment_of_their_moves() {
    let journey = Journey::make();
    let archive = journey.cluster.path("archive");
    let target = Sharded::start(&[1]);
    let moments = journey.moments();
    for moment in fastrand::choose_multiple(&moments, MOMENTS_COUNT) {
        journey.expect_keys(&format!("{archive} --to-time {moment}"), [*moment; 3], &target);
        let mut ends_ms = [*moment, moments[fastrand::usize(..moments.len())], u64::MAX];
        fastrand::shuffle(&mut ends_ms);
        journey.expect_keys(&journey.cut(ends_ms), ends_ms, &target);
    }

    let [first, second, third, _] = journey.archived_ms[..] else { unreachable!("four visits") };
    expect_refusal(&format!("restore {archive} --dir {archive}-new"), "use --all-shards");
    expect_output(&format!("backup log {archive} --shard 2 --key *end"), "db0  {a}end");
    assert_eq!(expect_each_slot_once(&archive), 2);
    assert_eq!(expect_each_slot_once(&format!("{archive} --to-time {third}")), 3);
    assert_eq!(expect_each_slot_once(&journey.cut([first, second, third])), 3);
    let refusal = run(&format!("restore {archive} --all-shards --dir {archive}-new --to-time 2100-01-01T00:00:00Z"))
        .expect_err("too late");
    expect_each_slot_once(&format!("{archive} {}", refusal.rsplit("use ").next().expect("advice").trim()));

    for (ends_ms, owner, value, unmoved, case) in [
        ([third, first, 0], 0, 0, "2", "only the source has archived the move"),
        ([second, third, 0], 1, 1, "1", "the added shard has archived nothing"),
        ([third, u64::MAX, u64::MAX], 0, 2, "2", "only the removed shard has archived its move"),
    ] {
        let restored = Sharded::restored(2, &format!("{} --all-shards", journey.cut(ends_ms)));
        restored.wait_until_complete();
        restored.command("shard status --check");
        assert_eq!(restored.ask(0, 0, "GET c"), unmoved, "{case}");
        assert_eq!(restored.ask(owner, 0, "EXISTS b"), ":1", "{case}");
        restored.command(&format!("shard move {SLOT} --to {}", 2 - owner));
        assert_eq!(restored.moved_value(1 - owner, case), value, "{case}");
    }

    // Shards that are restored one by one lack the slot, and the advice brings it back.
    let cut = journey.cut([second, first, 0]);
    let restored = Sharded::restored(2, &cut);
    let advice = eventually("the advice", || match restored.try_command("shard status --check") {
        Err(text) if text.contains(&format!("assign {SLOT} ")) => Ok(text),
        other => Err(format!("{other:?}")),
    });
    let advice =
        advice.replace("SHARD", "1").replace("TIME", &first.to_string()).replace("ADDR", &restored.address(0, 0));
    restored.command(&advised("shard assign", &advice));
    assert_eq!(report(&advised("restore", &advice).replace("ARCHIVE", &cut))["restored"], KEYS_COUNT);
    assert_eq!(restored.moved_value(0, &advice), 0);
}

#[test]
fn a_target_without_a_working_archive_is_reported_and_serves() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let [archive, out] = ["archive", "out"].map(|name| cluster.path(name));
    cluster.run_archived(0, 2, "archive/shard-1");
    cluster.run(1, 0);
    cluster.wait_until_complete();
    // The archive must begin before the move, or no state in it has the slot.
    cluster.await_archive(0);
    for words in ["--to 2 --dry-run", "--to 2"] {
        let output = cluster.command(&format!("shard move 1 {words}"));
        assert!(output.contains("warning: shard 2 has no archive"), "{output}");
    }
    (0..2).for_each(|shard| cluster.expect_unarchived_condition(shard, true));

    cluster.await_archive(0);
    expect_refusal(&format!("restore {archive} --all-shards --dir {out}"), "lacks the keys of the slots 8192-16383");
    let accepted = run_kv_node(&["restore", &archive, "--all-shards", "--dir", &out, "--allow-unverified"]);
    assert_eq!(accepted.status.code(), Some(3), "{accepted:?}");

    fs::write(cluster.path("file"), "").expect("writable");
    cluster.run_archived(1, 2, "file/archive");
    cluster.wait_until_complete();
    (0..2).for_each(|shard| cluster.expect_unarchived_condition(shard, false));
    let output = std::thread::scope(|scope| {
        let moving = scope.spawn(|| cluster.command(&format!("shard move {SLOT} --to 2")));
        cluster.expect_soon(1, 0, "SET b served", "+OK");
        moving.join().expect("the move succeeds")
    });
    assert!(output.contains("warning: shard 2 has not archived the moved keys"), "{output}");
    expect_output(output.rsplit("see kv-node ").next().expect("advice").trim(), "file/archive");

    cluster.run_archived(1, 2, "archive/shard-2");
    cluster.wait_until_complete();
    cluster.await_archive(1);
    assert_eq!(expect_each_slot_once(&archive), 2);

    // A drill that uploads to the same archive is never taken unasked, nor mixed with the original.
    let mut drill = Sharded::restored(2, &format!("{archive} --all-shards"));
    (0..2).for_each(|shard| drill.run_archived(shard, 2, &archive));
    drill.wait_until_complete();
    drill.expect_soon(1, 0, "SET b drill", "+OK");
    drill.await_archive(1);
    let time = drill.await_archive(0);
    cluster.expect_soon(1, 0, "SET b real", "+OK");
    cluster.await_archive(1);
    let restore = format!("restore {archive} --all-shards --into {} --prefix b --replace", drill.address(0, 0));
    expect_refusal(&format!("{restore} --to-time {time}"), "--history");
    report(&format!("{restore} --history {}", cluster.node_status(0)["cluster_id"].as_str().expect("text")));
    assert_eq!(drill.ask(1, 0, "GET b"), "real");
}

#[test]
fn neither_a_sharded_drill_nor_a_shard_that_was_put_back_is_restored_unasked() {
    let mut original = Sharded::prepare(&[1]);
    let [archive, out] = ["archive", "out"].map(|name| original.path(name));
    original.run_with(0, 0, &[format!("--archive={archive}"), "--archive-interval=20ms".to_owned()]);
    original.expect_soon(0, 0, "SET b real", "+OK");
    original.await_archive(0);

    let mut drill = Sharded::restored(1, &archive);
    drill.run_archived(0, 1, &archive);
    drill.wait_until_complete();
    drill.await_archive(0);
    let id = drill.node_status(0)["cluster_id"].as_str().expect("text").to_owned();
    expect_refusal(&format!("restore {archive} --all-shards --dir {out}"), "unsharded");

    let copy = drill.copy_data(0);
    drill.run_archived(0, 1, &archive);
    for _ in 0..20 {
        drill.expect_soon(0, 0, "SET b undone", "+OK");
    }
    drill.await_archive(0);
    drill.put_back(0, &copy);
    drill.run_archived(0, 1, &archive);
    drill.expect_soon(0, 0, "SET b later", "older copy");
    drill.expect_soon(0, 0, "KV.ACCEPTROLLBACK", ":1");
    drill.expect_soon(0, 0, "SET b later", "+OK");

    let restore = format!("restore {archive} --all-shards --into {} --prefix b --replace", original.address(0, 0));
    eventually("the second history", || run(&format!("{restore} --history {id}/2")));
    expect_refusal(&format!("{restore} --history {id}"), "several histories");
    expect_output(&format!("{restore} --history {id}/1"), "keys restored: 1");
    assert_eq!(original.ask(0, 0, "GET b"), "undone");
}
