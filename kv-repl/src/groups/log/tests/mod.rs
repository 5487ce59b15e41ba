mod corruption;

use std::fs;
use std::io::{Seek, SeekFrom, Write};

use kv_wal::fs::RealFs;
use kv_wal::testing::SimFs;
use tempfile::TempDir;

use super::*;
use crate::driver::test_util::entry;
use crate::testing::conformance;
use crate::testing::sim::Random;
use crate::types::{Term, kind};

const GROUPS: u64 = 3;

fn options() -> kv_wal::Options {
    let mut options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    options.prepare_ahead = false;
    options
}

fn open(dir: &Path) -> SharedLog {
    SharedLog::open(Arc::new(RealFs), dir, options(), &BTreeSet::new()).expect("it opens")
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("temporary directory")
}

fn command(at: u64, text: &str) -> Entry {
    entry(at, kind::COMMAND, text.as_bytes())
}

#[test]
fn each_group_has_a_log_while_others_write() {
    let dir = directory();
    let log = open(dir.path());
    let (mut other, mut written) = (log.group(2).expect("a log"), 0);
    conformance::log(|| {
        for _ in 0..10 {
            written += 1;
            other.append(&[command(written, "of another group")], None).expect("written");
        }
        log.group(1).expect("a log")
    });
    assert_eq!(other.reader().last().index, Index::new(written));
}

#[test]
fn a_group_has_its_log_when_all_are_opened_again() {
    let dir = directory();
    conformance::log(|| {
        let log = open(dir.path());
        let mut other = log.group(2).expect("a log");
        other.append(&[command(1, "the first entry each time")], Some(b"state")).expect("written");
        other.sync().expect("synced");
        log.group(1).expect("a log")
    });
}

/// What a group has.
#[derive(Clone, Debug, Default, PartialEq)]
struct View {
    base: EntryId,
    entries: Vec<Entry>,
    blob: Option<Bytes>,
}

impl View {
    fn of(log: &GroupLog) -> View {
        let reader = log.reader();
        assert!(log.damage().is_none(), "power loss is no damage");
        let (base, end) = (reader.base(), reader.last().index.next());
        let entries = reader.read(base.index.next()..end, usize::MAX).expect("readable");
        assert_eq!(entries.len() as u64, end.since(base.index.next()), "none is missing");
        View { base, entries, blob: log.state() }
    }

    fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base, Entry::id)
    }

    /// Makes a random change to the log and this view.
    fn change(&mut self, log: &mut GroupLog, term: u64, random: &mut Random) -> Result<(), LogError> {
        match random.below(8) {
            0 => {
                let base = EntryId::new(Term::new(term), self.last().index.plus(random.below(4)));
                (self.base, self.entries) = (base, Vec::new());
                log.reset(base)
            }
            1 | 2 if !self.entries.is_empty() => {
                let nth = random.below(self.entries.len() as u64) as usize;
                self.base = self.entries[nth].id();
                self.entries.drain(..=nth);
                log.truncate_prefix(self.base)
            }
            _ => {
                let replaced = random.below(3).min(self.entries.len() as u64);
                let first = self.last().index.get() + 1 - replaced;
                let new: Vec<Entry> = (first..=first + random.below(3))
                    .map(|at| {
                        let id = EntryId::new(Term::new(term), Index::new(at));
                        Entry::encode(&mut BytesMut::new(), id, 0, kind::COMMAND, &vec![7; random.below(9000) as usize])
                    })
                    .collect();
                let blob = random.once_in(3).then(|| Bytes::from(format!("state {term}")));
                self.entries.truncate(self.entries.len() - replaced as usize);
                self.entries.extend(new.iter().cloned());
                self.blob = blob.clone().or(self.blob.take());
                log.append(&new, blob.as_deref())
            }
        }
    }
}

/// The power goes off at any operation, also while the log is opened. What a sync has covered is
/// there, and of the later changes of all groups a prefix.
#[test]
#[ignore = "runs many seeds"]
fn a_crash_leaves_a_prefix_of_the_changes_of_all_groups() {
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let (mut dir, mut disk) = (directory(), SimFs::new(seed));
        let mut possible = vec![vec![View::default(); GROUPS as usize]];
        for term in 1..=12 {
            disk.power_off_after(random.below(120));
            let opened = SharedLog::open(Arc::new(disk.clone()), dir.path(), options(), &BTreeSet::new());
            if let Ok(log) = opened {
                let mut logs: Vec<_> = (0..GROUPS).map(|group| log.group(group).expect("a log")).collect();
                let found: Vec<View> = logs.iter().map(View::of).collect();
                assert!(possible.contains(&found), "seed {seed}: {found:?}\nis none of {possible:?}");
                possible = vec![found];
                while !disk.is_off() {
                    let group = random.below(GROUPS) as usize;
                    if random.once_in(3) {
                        if logs[group].sync().is_ok() {
                            possible.drain(..possible.len() - 1);
                        }
                        continue;
                    }
                    let mut next = possible.last().expect("the present").clone();
                    if next[group].change(&mut logs[group], term, &mut random).is_ok() {
                        possible.push(next);
                    }
                }
            }
            let after = directory();
            disk = disk.after_power_loss(random.draw(), after.path());
            dir = after;
        }
    }
}

/// Flips a bit of the record with this text, in the files of the log.
fn damage(dir: &Path, text: &str) {
    let mut count = 0;
    for file in fs::read_dir(dir).expect("the directory of the log") {
        let path = file.expect("a file of the log").path();
        let bytes = fs::read(&path).expect("readable");
        if let Some(found) = bytes.windows(text.len()).position(|part| part == text.as_bytes()) {
            // In place, because a log may have mapped the file.
            let mut file = fs::OpenOptions::new().write(true).open(&path).expect("writable");
            file.seek(SeekFrom::Start(found as u64)).expect("within the file");
            file.write_all(&[bytes[found] ^ 1]).expect("written");
            count += 1;
        }
    }
    assert_eq!(count, 1, "{text}");
}

/// Each group writes and syncs these entries, one group after the other.
fn write(log: &SharedLog, groups: &[u64], at: u64) {
    for group in groups {
        let mut log = log.group(*group).expect("a log");
        log.append(&[command(at, &format!("entry {at} of group {group}."))], Some(b"state")).expect("written");
        log.sync().expect("synced");
    }
}

/// A group writes and syncs this many entries, and needs none of them afterwards.
fn be_busy(log: &SharedLog, group: u64, count: u64) {
    let mut busy = log.group(group).expect("a log");
    for at in 1..=count {
        busy.append(&[command(at, &"x".repeat(3000))], None).expect("written");
        busy.sync().expect("synced");
        busy.truncate_prefix(EntryId::new(Term::new(1), Index::new(at))).expect("truncated");
    }
}

#[test]
#[ignore = "writes and syncs many batches"]
fn idle_groups_do_not_hold_back_the_log() {
    let (dir, idle) = (directory(), 1..=300);
    let log = open(dir.path());
    for group in idle.clone() {
        let mut log = log.group(group).expect("a log");
        log.append(&[command(1, &format!("entry 1 of group {group}."))], Some(b"state")).expect("written");
    }
    be_busy(&log, 1000, 2000);
    let files = fs::read_dir(dir.path()).expect("the directory of the log");
    let bytes: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("a file").len()).sum();
    assert!(bytes <= 8 * options().segment_bytes, "{bytes} bytes are left of more than 6 MB");
    drop(log);
    let log = open(dir.path());
    assert_eq!(log.groups(), idle.clone().chain([1000]).collect::<Vec<_>>());
    for group in idle {
        let found = View::of(&log.group(group).expect("a log"));
        let entry = command(1, &format!("entry 1 of group {group}."));
        assert_eq!((found.entries, found.blob), (vec![entry], Some("state".into())));
    }
}

#[test]
fn an_idle_group_that_cannot_be_read_does_not_keep_others_from_being_written_again() {
    let dir = directory();
    let log = open(dir.path());
    write(&log, &[1, 2], 1);
    damage(dir.path(), "entry 1 of group 1.");
    let before = log.0.lock().groups[&2].last_record;
    be_busy(&log, 3, 200);
    let writer = log.0.lock();
    assert!(writer.groups[&1].stuck_at > Index::ZERO);
    assert!(writer.groups[&2].last_record > before);
}

#[test]
fn a_failed_sync_fails_for_all_groups() {
    let (dir, disk) = (directory(), SimFs::new(1));
    let log = SharedLog::open(Arc::new(disk.clone()), dir.path(), options(), &BTreeSet::new()).expect("it opens");
    let (mut one, mut two) = (log.group(1).expect("a log"), log.group(2).expect("a log"));
    one.append(&[command(1, "one")], None).expect("written");
    two.append(&[command(1, "two")], None).expect("written");
    disk.fail_sync_after(0);
    assert!(one.sync().is_err());
    assert!(two.sync().is_err(), "its entry may not be durable");
    assert_eq!(two.reader().last(), EntryId::ZERO);
    assert!(two.append(&[command(2, "two")], None).is_err());
}

#[test]
fn a_group_has_one_log_at_a_time() {
    let dir = directory();
    let log = open(dir.path());
    let used = log.group(7).expect("a log");
    assert_eq!(log.group(7).err().expect("refused").to_string(), "group 7 is already running");
    assert!(log.remove(7).is_err());
    drop(used);
    log.group(7).expect("free again");
    assert!(log.groups().is_empty(), "it has written nothing");
}

#[test]
fn the_log_of_a_single_node_is_refused() {
    let dir = directory();
    let (mut plain, _) = kv_wal::Log::open(dir.path(), options()).expect("it opens");
    Log::append(&mut plain, &[command(1, "of a node")], Some(b"its state")).expect("written");
    Log::sync(&mut plain).expect("synced");
    drop(plain);
    let refuse = || {
        let refused = SharedLog::open(Arc::new(RealFs), dir.path(), options(), &BTreeSet::new());
        assert!(refused.err().expect("refused").to_string().contains("not a shared log"));
    };
    refuse();
    // Also if its newest state may be lost.
    let (mut plain, _) = kv_wal::Log::open(dir.path(), options()).expect("it opens");
    Log::append(&mut plain, &[command(2, "of a node, later")], Some(b"its next state")).expect("written");
    Log::sync(&mut plain).expect("synced");
    drop(plain);
    damage(dir.path(), "its next state");
    refuse();
    let (plain, _) = kv_wal::Log::open(dir.path(), options()).expect("it opens");
    assert!(plain.is_state_in_doubt());
    assert_eq!(plain.state().as_deref(), Some(&b"its state"[..]), "it is as it was");
}

#[test]
fn a_full_disk_refuses_a_write_as_a_whole_until_there_is_room() {
    let (dir, disk) = (directory(), SimFs::new(1));
    let log = SharedLog::open(Arc::new(disk.clone()), dir.path(), options(), &BTreeSet::new()).expect("it opens");
    let (mut one, mut two) = (log.group(1).expect("a log"), log.group(2).expect("a log"));
    let long = |at| command(at, &"x".repeat(3000));
    disk.set_full(true);
    let mut written = 0;
    let refused = loop {
        match one.append(&[long(written + 1)], Some(b"state")) {
            Ok(()) => written += 1,
            Err(error) => break error,
        }
        one.sync().expect("there is room for what was taken");
    };
    assert!(written > 0 && refused.is_disk_full(), "{written}: {refused}");
    disk.set_full(false);
    two.append(&[long(1)], None).expect("there is room");
    one.append(&[long(written + 1)], None).expect("the same call succeeds");
    one.sync().expect("synced");
    assert_eq!([one.reader().last(), two.reader().last()].map(|last| last.index.get()), [written + 1, 1]);
}

/// An idle group holds back the log, which another one fills until the disk is full.
fn fill_disk(dir: &Path, disk: &SimFs) -> (SharedLog, GroupLog) {
    let log = SharedLog::open(Arc::new(disk.clone()), dir, options(), &BTreeSet::new()).expect("it opens");
    write(&log, &[1], 1);
    let mut large = log.group(2).expect("a log");
    for at in 1.. {
        disk.set_full(at > 40);
        let text = if at > 40 { String::new() } else { "x".repeat(20_000) };
        if large.append(&[command(at, &text)], None).is_err() {
            break;
        }
        large.sync().expect("there is room for what was taken");
    }
    (log, large)
}

#[test]
fn a_removal_on_a_full_disk_asks_for_room_and_frees_the_segments_of_the_group() {
    let (dir, disk) = (directory(), SimFs::new(1));
    let (log, mut large) = fill_disk(dir.path(), &disk);
    let files = || fs::read_dir(dir.path()).expect("the directory of the log").count();
    assert!(files() > 12);
    assert!(large.remove_and_compact(|| ()).expect_err("there is no room").is_disk_full());
    let mut created = 0;
    let make_room = || {
        disk.set_full(false);
        created = disk.created();
    };
    large.remove_and_compact(make_room).expect("removed");
    assert_eq!(disk.created(), created + 1, "it needs one segment");
    assert!(files() <= 4, "{} files", files());
    assert_eq!((log.groups(), View::of(&large)), (vec![1], View::default()));
}

#[test]
#[ignore = "crashes at every operation"]
fn a_crash_during_a_removal_leaves_the_group_whole_or_absent_and_the_others_whole() {
    for operations in 0.. {
        let (dir, disk, after) = (directory(), SimFs::new(operations), directory());
        let (log, mut large) = fill_disk(dir.path(), &disk);
        let (idle, whole) = (View::of(&log.group(1).expect("a log")), View::of(&large));
        disk.power_off_after(operations);
        let is_removed = large.remove_and_compact(|| disk.set_full(false)).is_ok();
        let (was_interrupted, disk) = (disk.is_off(), disk.after_power_loss(operations, after.path()));
        disk.set_full(false);
        let log = SharedLog::open(Arc::new(disk), after.path(), options(), &BTreeSet::new()).expect("it opens");
        let [one, two] = [1, 2].map(|group| View::of(&log.group(group).expect("a log")));
        assert!(
            one == idle && (two == View::default() || two == whole && !is_removed),
            "after {operations} operations"
        );
        if !was_interrupted {
            break;
        }
    }
}

/// Group 1 has more than one batch of entries, and holds back those of group 2, which is removed.
fn remove_behind_large_group(dir: &Path, disk: &SimFs, operations: u64) -> (View, bool) {
    let log = SharedLog::open(Arc::new(disk.clone()), dir, options(), &BTreeSet::new()).expect("it opens");
    let [mut idle, mut removed] = [1, 2].map(|group| log.group(group).expect("a log"));
    for (part, count) in [(&mut idle, 30), (&mut removed, 50)] {
        let entries: Vec<Entry> = (1..=count).map(|at| command(at, &at.to_string().repeat(10_000))).collect();
        part.append(&entries, Some(b"state")).expect("written");
        part.sync().expect("synced");
    }
    let (whole, last_record) = (View::of(&idle), log.0.lock().log.last().index);
    disk.power_off_after(operations);
    let is_removed = removed.remove_and_compact(|| ()).is_ok();
    let is_moved = log.0.lock().groups[&1].oldest_record() > Some(last_record);
    (whole, is_removed && is_moved)
}

#[test]
#[ignore = "crashes at every operation"]
fn a_crash_while_a_group_is_moved_in_several_batches_leaves_it_whole() {
    for operations in 0.. {
        let (dir, disk, after) = (directory(), SimFs::new(operations), directory());
        let (whole, is_moved) = remove_behind_large_group(dir.path(), &disk, operations);
        let (was_interrupted, disk) = (disk.is_off(), disk.after_power_loss(operations, after.path()));
        let log = SharedLog::open(Arc::new(disk), after.path(), options(), &BTreeSet::new()).expect("it opens");
        assert!(View::of(&log.group(1).expect("a log")) == whole, "after {operations} operations");
        if !was_interrupted {
            assert!(is_moved);
            break;
        }
    }
}
