//! What each group reports after corruption, and how it is repaired.

use std::path::PathBuf;

use super::super::record::id;
use super::*;
use crate::types::Kind;

const ALL: [u64; 3] = [1, 2, 3];
const PAGE_BYTES: usize = 4096;

fn text(group: u64, at: u64) -> String {
    format!("entry {at} of group {group}.")
}

/// Appends an entry without a vote, and does not sync.
fn append(part: &mut GroupLog, at: u64) {
    part.append(&[command(at, &text(part.group, at))], None).expect("written");
}

/// A log in which each group has the entries 1 to 3.
fn three_each(dir: &Path) -> SharedLog {
    let log = open(dir);
    (1..=3).for_each(|at| write(&log, &ALL, at));
    log
}

/// The losses of each group that has any.
fn losses(log: &SharedLog) -> Vec<(u64, String)> {
    let describe = |group| {
        let damage = log.group(group).expect("a log").damage();
        let ranges = damage.ranges.iter().map(|(first, last)| format!("{first}-{}", last.expect("it is known")));
        let all: Vec<String> = ranges.chain(damage.is_state_in_doubt.then(|| "vote".to_owned())).collect();
        (!all.is_empty()).then(|| (group, all.join(" ")))
    };
    log.groups().into_iter().filter_map(describe).collect()
}

/// Opens the log twice: the first start must not forget what it has found.
#[track_caller]
fn expect_losses(dir: &Path, expected: &[(u64, &str)]) -> SharedLog {
    let expected: Vec<_> = expected.iter().map(|(group, lost)| (*group, (*lost).to_owned())).collect();
    assert_eq!(losses(&open(dir)), expected);
    let log = open(dir);
    assert_eq!(losses(&log), expected, "at the next start");
    log
}

/// The files of the log, oldest first, with their bytes.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(dir).expect("the directory of the log").map(|file| file.expect("a file").path());
    let mut paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == "wal")).collect();
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), fs::read(path).expect("readable"))).collect()
}

/// The position of each batch, oldest first.
fn batches(dir: &Path) -> Vec<(PathBuf, usize)> {
    let headers = |(path, bytes): (PathBuf, Vec<u8>)| {
        let pages = (0..bytes.len()).step_by(PAGE_BYTES);
        pages.filter(move |at| bytes[*at..].starts_with(b"kvwB")).map(move |at| (path.clone(), at))
    };
    files(dir).into_iter().flat_map(headers).collect()
}

fn flip(path: &Path, at: usize) {
    let byte = fs::read(path).expect("readable")[at];
    let mut file = fs::OpenOptions::new().write(true).open(path).expect("writable");
    file.seek(SeekFrom::Start(at as u64)).expect("within the file");
    file.write_all(&[byte ^ 1]).expect("written");
}

/// Flips a bit in the header of a batch. The last batch is 0.
fn damage_header(dir: &Path, from_end: usize) {
    let (path, at) = batches(dir).into_iter().nth_back(from_end).expect("there is such a batch");
    flip(&path, at + 20);
}

/// The position of the first copy of this text.
fn find_first(dir: &Path, text: &str) -> (PathBuf, usize) {
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        Some((path, bytes.windows(text.len()).position(|part| part == text.as_bytes())?))
    };
    files(dir).into_iter().find_map(find).expect("the log has the text")
}

fn damage_first(dir: &Path, text: &str) {
    let (path, at) = find_first(dir, text);
    flip(&path, at);
}

#[test]
fn a_lost_entry_is_reported_by_its_group_until_it_is_repaired() {
    let dir = directory();
    drop(three_each(dir.path()));
    damage(dir.path(), &text(2, 2));
    let log = expect_losses(dir.path(), &[(2, "2-2")]);
    // The group is moved, and the records that show the loss are cut.
    be_busy(&log, 4, 100);
    assert!(log.0.lock().log.base().index > Index::new(40));
    drop(log);

    let log = expect_losses(dir.path(), &[(2, "2-2")]);
    let mut part = log.group(2).expect("a log");
    assert_eq!(part.reader().read(Index::new(1)..Index::new(4), usize::MAX).expect("entry 1 is there").len(), 1);
    assert!(part.repair(&[command(3, "another")]).is_err(), "it is not lost");
    part.repair(&[command(2, &text(2, 2))]).expect("repaired");
    drop((part, log));
    let found = View::of(&expect_losses(dir.path(), &[]).group(2).expect("a log"));
    assert_eq!(found.entries, [1, 2, 3].map(|at| command(at, &text(2, at))));
}

#[test]
fn a_lost_vote_is_restored_from_its_copy() {
    let dir = directory();
    let log = three_each(dir.path());
    log.group(2).expect("a log").append(&[], Some(b"the last vote")).expect("written");
    log.seal();
    drop(log);
    damage_first(dir.path(), "the last vote");
    let log = expect_losses(dir.path(), &[]);
    assert_eq!(log.group(2).expect("a log").state().as_deref(), Some(&b"the last vote"[..]));
}

#[test]
fn a_vote_that_is_lost_with_its_copy_puts_only_its_group_in_doubt() {
    let dir = directory();
    let log = open(dir.path());
    // With so many groups, no list follows.
    let mut parts: Vec<_> = (1..=9).map(|group| log.group(group).expect("a log")).collect();
    parts.iter_mut().for_each(|part| append(part, 1));
    log.seal();
    parts[1].append(&[], Some(b"the last vote")).expect("written");
    log.seal();
    parts.iter_mut().for_each(|part| append(part, 2));
    log.seal();
    drop((parts, log));
    (0..2).for_each(|_| damage_first(dir.path(), "the last vote"));
    let log = expect_losses(dir.path(), &[(2, "vote")]);
    assert!(log.group(2).expect("a log").append(&[command(3, "")], None).is_err(), "it must not go on");
    log.remove(2).expect("removed");
    write(&log, &[2], 1);
    drop(log);
    expect_losses(dir.path(), &[]);
}

/// Groups 2 and 3 write their entry 4 in the last batch.
fn end_with_two_groups(dir: &Path, vote: Option<&[u8]>) -> SharedLog {
    let log = three_each(dir);
    let mut parts = [2, 3].map(|group| log.group(group).expect("a log"));
    parts.iter_mut().for_each(|part| append(part, 4));
    parts[1].append(&[], vote).expect("written");
    parts[1].sync().expect("synced");
    log
}

#[test]
fn the_last_entry_of_an_idle_log_concerns_only_its_group() {
    let dir = directory();
    end_with_two_groups(dir.path(), Some(b"vote")).seal();
    damage(dir.path(), &text(2, 4));
    let log = expect_losses(dir.path(), &[(2, "4-4")]);
    be_busy(&log, 4, 100);
    drop(log);
    expect_losses(dir.path(), &[(2, "4-4")]);
}

/// kv-wal keeps nothing of such a batch. It has a summary, two entries, and perhaps a vote.
#[test]
fn the_last_batch_before_a_crash_concerns_only_the_groups_in_it() {
    for (vote, expected) in [(None, [(2, "4-6"), (3, "4-6")]), (Some(&b"vote"[..]), [(2, "4-7"), (3, "vote")])] {
        let dir = directory();
        drop(end_with_two_groups(dir.path(), vote));
        damage(dir.path(), &text(2, 4));
        expect_losses(dir.path(), &expected);
    }
}

#[test]
fn without_the_last_header_any_group_may_have_voted() {
    let dir = directory();
    three_each(dir.path()).seal();
    damage_header(dir.path(), 0);
    // This node has files of group 4, whose records may all be lost.
    drop(SharedLog::open(Arc::new(RealFs), dir.path(), options(), &BTreeSet::from([4])).expect("it opens"));
    expect_losses(dir.path(), &[1, 2, 3, 4].map(|group| (group, "vote")));
}

#[test]
fn an_entry_that_a_lost_record_has_replaced_does_not_come_back() {
    let dir = directory();
    let log = three_each(dir.path());
    let newer = |at, text: &str| {
        let id = EntryId::new(Term::new(2), Index::new(at));
        Entry::encode(&mut BytesMut::new(), id, 0, kind::COMMAND, text.as_bytes())
    };
    log.group(2).expect("a log").append(&[newer(2, "replaces"), newer(3, "follows")], None).expect("written");
    log.seal();
    drop(log);
    damage(dir.path(), "replaces");
    expect_losses(dir.path(), &[(2, "2-2")]);
}

/// A status names only the last two cuts, so the lost records may have been cuts too.
#[test]
fn lost_records_before_two_cuts_lose_only_the_entries_that_they_may_have_written() {
    let cases: [(&[u64], usize, &str); 4] = [
        (&[4, 5, 6, 6, 6], 1, "4-4"),
        (&[2, 3, 3, 3], 1, "2-2"),
        (&[2, 3, 4, 4, 4], 2, "2-3"),
        // For all that the log shows, the lost records were entries 1 and 2.
        (&[3, 2, 3, 3], 2, "1-2"),
    ];
    for (indexes, lost_count, expected) in cases {
        let dir = directory();
        let log = three_each(dir.path());
        let mut part = log.group(2).expect("a log");
        for (at, term) in indexes.iter().zip(2..) {
            let (id, text) = (EntryId::new(Term::new(term), Index::new(*at)), format!("of term {term}"));
            let entry = Entry::encode(&mut BytesMut::new(), id, 0, kind::COMMAND, text.as_bytes());
            part.append(&[entry], None).expect("written");
        }
        log.seal();
        drop((part, log));
        (2..2 + lost_count).for_each(|term| damage(dir.path(), &format!("of term {term}")));
        expect_losses(dir.path(), &[(2, expected)]);
    }
}

/// Writes random changes of three groups, and returns their logs.
fn write_at_random(log: &SharedLog, random: &mut Random) -> Vec<View> {
    let mut parts = ALL.map(|group| log.group(group).expect("a log"));
    let mut views = vec![View::default(); ALL.len()];
    for term in 1..=10 + random.below(40) {
        let nth = if random.once_in(2) { 0 } else { random.below(3) as usize };
        if random.once_in(15) {
            parts[nth].remove().expect("removed");
            views[nth] = View::default();
        }
        views[nth].change(&mut parts[nth], term, random).expect("written");
        if random.once_in(2) {
            parts[nth].sync().expect("synced");
        }
    }
    log.seal();
    views
}

/// Checks that a group has this log, except for what it reports as lost, and repairs it.
fn expect_repairable(part: &mut GroupLog, view: &View, seed: u64) {
    let ranges = part.damage().ranges;
    let is_lost =
        |entry: &&Entry| ranges.iter().any(|(first, last)| *first <= entry.index() && Some(entry.index()) <= *last);
    assert_eq!(part.reader().last(), view.last(), "seed {seed}");
    part.repair(&view.entries.iter().filter(is_lost).cloned().collect::<Vec<_>>()).expect("repaired");
    assert!(View::of(part) == *view, "seed {seed}");
}

/// Bits flip anywhere before the last batch, and the power goes off during the next start. A group
/// knows exactly what it has lost. Only several bits can put it in doubt.
#[test]
#[ignore = "runs many seeds"]
fn a_group_reports_all_that_it_has_lost() {
    let mut repaired = 0;
    for seed in 0..150 {
        let (mut random, dir, after) = (Random::new(seed), directory(), directory());
        let open = |disk: &SimFs, dir| SharedLog::open(Arc::new(disk.clone()), dir, options(), &BTreeSet::from(ALL));
        let disk = SimFs::new(seed);
        let views = write_at_random(&open(&disk, dir.path()).expect("it opens"), &mut random);
        let (batches, flips) = (batches(dir.path()), [1, 1, 2, 4][random.below(4) as usize]);
        let first = batches.len().saturating_sub(2 + random.below(12) as usize);
        for (path, at) in batches[first..batches.len() - 1].iter().take(flips) {
            disk.decay(path, at + random.below(1200) as usize).expect("writable");
        }
        disk.power_off_after(random.below(40));
        drop(open(&disk, dir.path()));
        let log = open(&disk.after_power_loss(seed, after.path()), after.path()).expect("it opens");
        for (group, view) in ALL.into_iter().zip(&views) {
            let mut part = log.group(group).expect("a log");
            if part.damage().is_state_in_doubt {
                assert!(flips > 1, "seed {seed}: one bit has put group {group} in doubt");
            } else {
                repaired += part.damage().ranges.len();
                expect_repairable(&mut part, view, seed);
            }
        }
    }
    assert!(repaired > 20, "only {repaired} ranges were lost");
}

/// Writes a log as release 0.1.1 does: each group has a vote and three entries, and a list follows.
/// Group 3 overwrites its last entry twice.
fn write_version_1(dir: &Path) {
    let (mut log, _) = kv_wal::Log::open(dir, options()).expect("it opens");
    let mut add = |kind, words: &[u64], rest: &[u8]| {
        let payload: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).chain(rest.iter().copied()).collect();
        let record = Entry::encode(&mut BytesMut::new(), id(log.last().index.next()), 0, Kind(kind), &payload);
        log.append(&[record], Some(b"kv-repl groups 1")).expect("written");
        log.sync().expect("synced").last().get()
    };
    let mut list = Vec::new();
    for group in ALL {
        let state = add(2, &[group, 0], &[&[1][..], &[0; 16], b"vote"].concat());
        let indexes = (1..=3).chain([3, 3].into_iter().filter(|_| group == 3));
        let last = indexes.fold(state, |last, at| add(1, &[group, last], command(at, &text(group, at)).frame()));
        list.extend([group, last]);
    }
    add(4, &list, &[]);
}

#[test]
fn a_log_of_version_1_is_repairable_from_its_first_start_on() {
    let dir = directory();
    write_version_1(dir.path());
    damage(dir.path(), &text(2, 2));
    let log = expect_losses(dir.path(), &[(2, "2-2 vote")]);
    let found = View::of(&log.group(3).expect("a log"));
    assert_eq!((found.entries.len(), found.blob), (3, Some("vote".into())));
    drop(log);
    damage(dir.path(), &text(3, 2));
    expect_losses(dir.path(), &[(2, "2-2 vote"), (3, "2-2")]);
}

fn scrub(log: &SharedLog) {
    let mut scrubber = log.scrubber();
    while !scrubber.step(1 << 20).expect("the files can be opened").is_finished {}
}

#[test]
fn scrubbing_repairs_votes_and_headers_and_tells_each_group_of_its_entries() {
    let dir = directory();
    let log = three_each(dir.path());
    let mut running = log.group(1).expect("a log");
    running.append(&[], Some(b"the last vote")).expect("written");
    log.seal();
    (0..2).for_each(|_| damage_first(dir.path(), "the last vote"));
    [1, 2].into_iter().for_each(|group| damage(dir.path(), &text(group, 2)));
    damage_header(dir.path(), 0);
    scrub(&log);

    let scrubber = running.scrubber().expect("it has one");
    let (copies, lost) = ([1, 2, 3].map(|at| command(at, &text(1, at))), Index::new(2)..Index::new(3));
    assert_eq!(scrubber.suspects(1 << 20).unreadable, [lost]);
    let replaced = Entry::encode(&mut BytesMut::new(), EntryId::new(Term::new(9), Index::new(2)), 0, kind::NOOP, b"");
    assert_eq!(running.repair_suspects(&[replaced]).expect("left out"), 0);
    assert_eq!(running.repair_suspects(&copies).expect("repaired"), 1);
    assert!(scrubber.suspects(1 << 20).is_none());
    scrub(&log);
    drop((running, log));

    let (_, recovery) = kv_wal::Log::open(dir.path(), options()).expect("it opens");
    assert!(!recovery.is_damaged(), "{recovery}");
    let found = View::of(&expect_losses(dir.path(), &[(2, "2-2")]).group(1).expect("a log"));
    assert_eq!((found.entries, found.blob), (copies.to_vec(), Some("the last vote".into())));
}

#[test]
fn a_group_that_starts_later_finds_what_it_has_lost_meanwhile() {
    let dir = directory();
    let log = three_each(dir.path());
    damage(dir.path(), &text(3, 2));
    assert_eq!(losses(&log), [(3, "2-2".to_owned())]);
}

/// Like [`three_each`], with entry 2 of group 2 in a bad sector. The simulated disk still shows it
/// through a memory map, where a real one raises `SIGBUS`.
fn with_bad_sector(dir: &Path) -> (SharedLog, GroupLog) {
    three_each(dir).seal();
    let disk = SimFs::over(dir).expect("readable");
    let log = SharedLog::open(Arc::new(disk.clone()), dir, options(), &BTreeSet::new()).expect("it opens");
    let (running, (path, at)) = (log.group(2).expect("a log"), find_first(dir, &text(2, 2)));
    disk.spoil(&path, at);
    (log, running)
}

#[test]
fn a_group_that_starts_finds_a_bad_sector_without_the_memory_map() {
    let dir = directory();
    let (log, running) = with_bad_sector(dir.path());
    drop(running);
    assert_eq!(losses(&log), [(2, "2-2".to_owned())]);
}

#[test]
fn a_group_with_a_known_bad_sector_is_not_moved_until_it_is_repaired() {
    let dir = directory();
    let (log, mut running) = with_bad_sector(dir.path());
    scrub(&log);
    let refused = log.0.lock().write_again(2).expect_err("it must not be read");
    assert_eq!(refused.to_string(), "entry 2 of group 2 cannot be read");
    assert_eq!(running.repair_suspects(&[command(2, &text(2, 2))]).expect("repaired"), 1);
    log.0.lock().write_again(2).expect("moved");
}

#[test]
fn an_idle_group_is_moved_when_its_entry_can_be_read_again() {
    let dir = directory();
    let log = three_each(dir.path());
    let (_running, (path, at)) = (log.group(2).expect("a log"), find_first(dir.path(), &text(2, 2)));
    let last_record = || log.0.lock().groups[&2].last_record;
    let before = last_record();
    for (busy, is_moved) in [(4, false), (5, true)] {
        flip(&path, at);
        scrub(&log);
        be_busy(&log, busy, 200);
        assert_eq!(last_record() > before, is_moved);
    }
}

#[test]
fn a_summary_that_a_full_disk_has_refused_becomes_durable_when_there_is_room() {
    for is_appended_before in [false, true] {
        let (dir, disk) = (directory(), SimFs::new(1));
        let (log, _large) = fill_disk(dir.path(), &disk);
        let (seal, reader) = (log.sealer(), log.0.lock().log.reader());
        assert!(!seal(), "there is no room");
        disk.set_full(false);
        if is_appended_before {
            // As by a write whose own records are refused.
            log.0.lock().summarize_if_due().expect("written");
        }
        assert!(seal());
        let durable = reader.get(reader.last().index).expect("readable");
        assert!(matches!(Record::decode(&durable), Some(Record::Summary { .. })));
    }
}
