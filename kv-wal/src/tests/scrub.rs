//! Corruption that no read has noticed yet: it is found on the disk and repaired from entries that
//! can still be read.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use proptest::prelude::*;

use super::damage::{batch, flip, history_of};
use super::model::{apply_all, step};
use super::{SMALL, View, entries, entry, id, open, segments};
use crate::entry::{Entry, Index};
use crate::format::{PAGE_BYTES, SECTOR_BYTES};
use crate::scan::scan_with;
use crate::testing::SimFs;
use crate::{Damage, Error, Log, Options, Report, Scrubbed, Wal};

/// A whole pass, one batch a step.
fn pass(log: &Log) -> Scrubbed {
    let (mut scrubber, mut all) = (log.scrubber(), Scrubbed::default());
    loop {
        let step = scrubber.step(1).unwrap();
        all.bytes += step.bytes;
        all.flaws.extend(step.flaws);
        all.suspects.extend(step.suspects);
        all.is_state_suspect |= step.is_state_suspect;
        if step.finished {
            return all;
        }
    }
}

fn lost(first: u64, last: u64) -> Damage {
    Damage { first: Index::new(first), last: Some(Index::new(last)) }
}

/// Repairs suspect entries with what can be read.
fn heal(log: &mut Log) {
    for Damage { first, last } in log.reader().suspects() {
        let range = first..last.unwrap().next();
        let found: Vec<Entry> = log.reader().read(range, usize::MAX).unwrap();
        log.repair(&found).unwrap();
    }
    assert!(log.reader().suspects().is_empty());
}

#[test]
fn a_pass_reads_a_sound_log_completely() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (log, _) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    let mut log = log;
    for index in 1..=40 {
        log.append(&[entry(1, index, 5000)], None).unwrap();
        log.sync().unwrap();
    }
    let scrubbed = pass(&log);
    assert_eq!((scrubbed.flaws, scrubbed.suspects), (vec![], vec![]));
    assert!(scrubbed.bytes >= log.stats().bytes_written, "{} of {:?}", scrubbed.bytes, log.stats());
    let scrubbed = log.scrubber().step(1 << 30).unwrap();
    assert!(scrubbed.finished, "one large step is a whole pass");
}

#[test]
fn entries_that_the_next_opening_would_lose_are_suspect() {
    // What is corrupt, the position of the flipped bit, the expected findings, and whether the
    // entries can still be read.
    let cases = [
        ("a header page", 77, 1, vec![], true),
        ("an entry of the fourth batch", batch(3) + SECTOR_BYTES + 53 + 40, 1, vec![lost(8, 8)], false),
        ("the header of the fourth batch", batch(3) + 20, 1, vec![lost(7, 8)], true),
        ("a batch that was overridden", batch(1) + 20, 1, vec![], true),
    ];
    for (what, at, flaws, suspects, readable) in cases {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path());
        let view = history_of(log);
        let (mut log, _) = open(dir.path());
        assert_eq!(pass(&log), Scrubbed { bytes: pass(&log).bytes, ..Scrubbed::default() }, "{what}: no damage yet");
        let path = &segments(dir.path())[0];
        flip(path, at);
        let scrubbed = pass(&log);
        assert_eq!(scrubbed.flaws.len(), flaws, "{what}");
        assert!(
            scrubbed
                .flaws
                .iter()
                .all(|flaw| flaw.path == *path && flaw.offset as usize / PAGE_BYTES == at / PAGE_BYTES)
        );
        assert_eq!((&scrubbed.suspects, log.reader().suspects()), (&suspects, suspects.clone()), "{what}");
        if !readable {
            let index = suspects[0].first;
            assert!(matches!(log.reader().get(index), Err(Error::Unreadable { .. })));
            log.repair(&view.entries[index.get() as usize - 1..][..1]).unwrap();
        }
        heal(&mut log);
        assert_eq!(View::of(&log), view, "{what}");
        drop(log);
        let (log, recovery) = open(dir.path());
        assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view), "{what}");
    }
}

/// Opening a segment without a header would lose all of it. Until then, its entries can be read and
/// stored elsewhere.
#[test]
fn a_segment_without_its_header_can_be_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    let view = history_of(log);
    let (mut log, _) = open(dir.path());
    let path = &segments(dir.path())[0];
    flip(path, 77);
    flip(path, PAGE_BYTES + 77);
    let scrubbed = pass(&log);
    assert_eq!((scrubbed.flaws.len(), &scrubbed.suspects[..]), (2, &[lost(1, 10)][..]));
    heal(&mut log);
    drop(log);
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
}

#[test]
fn removed_entries_are_no_longer_suspect() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    history_of(log);
    let (mut log, _) = open(dir.path());
    flip(&segments(dir.path())[0], batch(3) + 20);
    assert_eq!(pass(&log).suspects, [lost(7, 8)]);
    log.truncate_prefix(id(2, 7)).unwrap();
    log.sync().unwrap();
    assert_eq!(log.reader().suspects(), [lost(8, 8)]);
    log.append(&entries(7, 8..=9), None).unwrap();
    log.sync().unwrap();
    assert_eq!((log.reader().suspects(), pass(&log).suspects), (vec![], vec![]), "overridden");
    assert!(matches!(log.repair(&entries(7, 8..=8)), Err(Error::NotLost { .. })));
}

/// Copies are read and fetched while the log goes on, so they may be late.
#[test]
pub(super) fn copies_of_replaced_entries_are_left_out() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=5), None).unwrap();
    log.sync().unwrap();
    let path = &segments(dir.path())[0];
    flip(path, batch(0) + 20);
    assert_eq!(pass(&log).suspects, [lost(1, 5)]);
    let copies: Vec<Entry> = (1..=5).map(|at| log.reader().get_from_file(Index::new(at)).unwrap()).collect();
    log.append(&[], Some(b"vote")).unwrap();
    log.sync().unwrap();
    log.append(&entries(2, 3..=5), None).unwrap();
    log.sync().unwrap();
    flip(path, batch(2) + 20);
    assert_eq!(pass(&log).suspects.last(), Some(&lost(3, 5)), "the new ones are damaged, too");
    assert_eq!(log.repair_suspects(&copies).unwrap(), 2);
    assert_eq!(log.repair_suspects(&copies).unwrap(), 0, "they are intact");
    assert_eq!(log.reader().suspects(), [lost(3, 5)]);
    assert_eq!(log.repair_suspects(&entries(2, 3..=5)).unwrap(), 3);
    drop(log);
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, log.last()), (Report::Clean, id(2, 5)));
}

/// A second pass must not find the pages that the first one has read.
#[test]
fn each_pass_reads_the_disk_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=5), None).unwrap();
    log.sync().unwrap();
    let mut scrubber = log.scrubber();
    assert_eq!(scrubber.step(1 << 30).unwrap().flaws, []);
    flip(&segments(dir.path())[0], batch(0) + 20);
    assert_eq!(scrubber.step(1 << 30).unwrap().suspects, [lost(1, 5)]);
}

#[test]
fn segments_can_be_purged_during_a_pass() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    let mut scrubber = log.scrubber();
    for index in 1..=200 {
        log.append(&[entry(1, index, 5000)], None).unwrap();
        log.sync().unwrap();
        let scrubbed = scrubber.step(8000).unwrap();
        assert_eq!((scrubbed.flaws, scrubbed.suspects), (vec![], vec![]));
        if index % 7 == 0 {
            log.truncate_prefix(id(1, index - 3)).unwrap();
            log.sync().unwrap();
        }
    }
}

#[test]
fn a_background_scrub_finds_damage_to_repair() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=5), None).unwrap();
    log.close().unwrap();
    let (mut wal, _) = Wal::open(dir.path(), SMALL).unwrap();
    flip(&segments(dir.path())[0], batch(0) + 20);
    let (found, reports) = channel();
    wal.scrub_in_background(100 << 20, move |scrubbed| found.send(scrubbed.clone()).unwrap()).unwrap();
    let mut suspects = Vec::new();
    loop {
        let scrubbed = reports.recv_timeout(Duration::from_secs(60)).expect("a pass ends");
        suspects.extend(scrubbed.suspects);
        if scrubbed.finished {
            break;
        }
    }
    assert_eq!(suspects, [lost(1, 5)]);
    let readable = wal.reader().read(Index::new(1)..Index::new(6), usize::MAX).unwrap();
    let receipt = wal.handle().repair(readable).wait().unwrap();
    assert_eq!((receipt.first, receipt.last), (Index::new(1), Index::new(5)));
    assert!(wal.reader().suspects().is_empty());
    wal.close().unwrap();
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, log.last()), (Report::Clean, id(1, 5)));
}

/// The repair must be written to another segment than the one with the corrupt header.
#[test]
fn the_newest_segment_without_its_header_can_be_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=5), Some(b"vote")).unwrap();
    log.sync().unwrap();
    let view = View::of(&log);
    let path = &segments(dir.path())[0];
    flip(path, 77);
    flip(path, PAGE_BYTES + 77);
    let scrubbed = pass(&log);
    assert_eq!((&scrubbed.suspects[..], scrubbed.is_state_suspect), (&[lost(1, 5)][..], true));
    heal(&mut log);
    assert_eq!(pass(&log).flaws, []);
    drop(log);
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
}

/// A log with only votes is verified, too.
#[test]
fn damaged_state_is_reported_until_it_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&[], Some(b"one")).unwrap();
    log.sync().unwrap();
    log.append(&[], Some(b"two")).unwrap();
    log.sync().unwrap();
    flip(&segments(dir.path())[0], batch(0) + 20);
    let scrubbed = pass(&log);
    assert_eq!((scrubbed.flaws.len(), scrubbed.is_state_suspect), (1, false), "a newer state is intact");
    flip(&segments(dir.path())[0], batch(1) + 20);
    assert!(pass(&log).is_state_suspect);
    log.append(&[], Some(b"two")).unwrap();
    log.sync().unwrap();
    assert!(!pass(&log).is_state_suspect);
    drop(log);
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, log.state().as_deref()), (Report::Clean, Some(&b"two"[..])));
}

proptest! {
    #![proptest_config(super::cases(150))]

    /// Any history, then corruption under the page cache: a bit, a page or two pages. If it is
    /// found in time, nothing is lost.
    #[test]
    fn damage_found_before_the_next_opening_loses_nothing(
        steps in proptest::collection::vec(step(), 1..60),
        at in any::<u64>(),
        bad_bytes in prop_oneof![Just(1_usize), Just(PAGE_BYTES), Just(2 * PAGE_BYTES)],
        batch_bytes_max in prop_oneof![Just(0), Just(16 << 10)],
    ) {
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
        let options = Options { batch_bytes_max, ..SMALL };
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        let options = Options { expect: Some(log.id()), ..options };
        let view = apply_all(&steps, &mut log);
        let paths = segments(dir.path());
        let path = &paths[at as usize % paths.len()];
        let bytes = std::fs::read(path).unwrap();
        let written: Vec<usize> = (0..bytes.len()).filter(|&at| bytes[at] != 0).collect();
        prop_assume!(!written.is_empty());
        let start = written[(at >> 32) as usize % written.len()];
        let end = (written[written.len() - 1] + 1).next_multiple_of(PAGE_BYTES);
        fs.flip_on_disk(path, start..(start + bad_bytes).min(end));
        prop_assert_eq!(&View::of(&log), &view, "the page cache hides the damage");
        let scrubbed = pass(&log);
        let suspects = log.reader().suspects();

        // Every entry that the next opening would lose is suspect.
        let after = tempfile::tempdir().unwrap();
        let found = scan_with(&fs.after_power_loss(1, after.path()), after.path(), |_, _, _| {}).unwrap();
        for entry in &view.entries {
            let index = entry.index();
            let named = suspects.iter().any(|d| d.first <= index && d.last.is_some_and(|last| index <= last));
            let there = found.entry(index).is_ok_and(|found| found == *entry);
            prop_assert!(there || named, "{} is lost: {}, {:?}", index, found.recovery, suspects);
        }
        if let Report::Damaged { state_in_doubt: true, .. } = found.recovery.report {
            prop_assert!(scrubbed.is_state_suspect, "{}", found.recovery);
        }

        heal(&mut log);
        pass(&log);
        prop_assert_eq!(log.reader().suspects(), vec![], "repaired entries are stored elsewhere");
        // The contents of the last batch are in a later one, too.
        log.append(&[entry(99, view.last().index.get() + 1, 0)], Some(b"new")).unwrap();
        log.sync().unwrap();
        let view = View::of(&log);
        drop(log);
        let after = tempfile::tempdir().unwrap();
        let fs = fs.after_power_loss(1, after.path());
        let (log, recovery) = Log::open_with(Arc::new(fs), after.path(), options).unwrap();
        prop_assert_eq!(recovery.report, Report::Clean);
        prop_assert_eq!(View::of(&log), view);
    }
}
