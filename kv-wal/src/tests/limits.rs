//! Boundary cases: the last page of a segment, a full disk, the greatest index, interrupted
//! openings.

use std::fs;
use std::sync::Arc;

use super::damage::{flip, history};
use super::{SMALL, View, entries, entry, id, open, segments};
use crate::entry::{Entry, Index};
use crate::format::{BATCHES_AT, INDEX_MAX, PAGE_BYTES, SECTOR_BYTES};
use crate::testing::SimFs;
use crate::{Damage, Error, Log, LogId, Options, Report, Wal};

/// Entries that were read do not change, whatever a later opening does with the files.
#[test]
fn entries_stay_valid_when_the_log_is_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=20), None).unwrap();
    log.sync().unwrap();
    let held = log.reader().read(Index::new(1)..Index::new(21), usize::MAX).unwrap();
    log.close().unwrap();
    let (mut log, _) = open(dir.path());
    for index in 21..=200 {
        log.append(&[entry(1, index, 5000)], None).unwrap();
        log.sync().unwrap();
        log.truncate_prefix(id(1, index - 1)).unwrap();
        log.sync().unwrap();
    }
    assert!(log.stats().rotations > 10);
    assert_eq!(held, entries(1, 1..=20));
}

/// While entries are lost, any segment may contain more of them. Segments are kept until the
/// entries are repaired or given up.
#[test]
fn a_damaged_log_keeps_its_segments() {
    let dir = tempfile::tempdir().unwrap();
    history(dir.path());
    let path = segments(dir.path()).remove(1);
    // The only batch of this segment.
    flip(&path, BATCHES_AT + 20);
    let (mut log, recovery) = open(dir.path());
    let lost = Damage { first: Index::new(11), last: Some(Index::new(11)) };
    assert_eq!(recovery.report, Report::Damaged { ranges: vec![lost], state_in_doubt: false });
    log.append(&[], Some(b"vote")).unwrap();
    log.truncate_prefix(id(2, 8)).unwrap();
    log.sync().unwrap();
    drop(log);
    let (mut log, _) = open(dir.path());
    assert!(path.exists() && segments(dir.path()).len() == 3);
    log.repair(&[entry(3, 11, 20)]).unwrap();
    log.truncate_prefix(id(3, 12)).unwrap();
    log.sync().unwrap();
    assert!(!path.exists(), "the repaired log no longer needs the segment");
}

#[test]
fn a_log_with_an_unreadable_id_gets_no_new_one() {
    let dir = tempfile::tempdir().unwrap();
    history(dir.path());
    let name = open(dir.path()).0.id();
    for path in segments(dir.path()) {
        flip(&path, 77);
        flip(&path, PAGE_BYTES + 77);
    }
    let error = Log::open(dir.path(), SMALL).unwrap_err();
    assert!(matches!(&error, Error::Nameless { dir: named } if named == dir.path()), "{error}");
    let (log, recovery) = Log::open(dir.path(), Options { expect: Some(name), ..SMALL }).unwrap();
    assert!(recovery.is_damaged() && log.id() == name && name != LogId([0; 16]));
}

/// The header of a started segment is blank. It must not be mistaken for a segment that was only
/// prepared.
#[test]
fn a_segment_without_its_header_is_not_mistaken_for_a_prepared_one() {
    let dir = tempfile::tempdir().unwrap();
    history(dir.path());
    for at in 0..3 {
        let damaged = super::copy_dir(dir.path());
        let path = segments(damaged.path()).remove(at);
        let mut bytes = fs::read(&path).unwrap();
        bytes[..BATCHES_AT].fill(0);
        fs::write(&path, bytes).unwrap();
        let (log, recovery) = open(damaged.path());
        assert!(recovery.is_damaged() && path.exists(), "segment {at}");
        drop(log);
        // Even an empty segment counts as corrupt here, because a later one was started.
        let len = fs::metadata(&path).unwrap().len() as usize;
        fs::write(&path, vec![0; len]).unwrap();
        let (_, recovery) = open(damaged.path());
        assert!(recovery.is_damaged() && path.exists(), "segment {at} of zeros");
    }
}

/// A file that was extended or shortened is not written to.
#[test]
fn a_newest_segment_of_unexpected_length_is_not_written() {
    for bytes in [40 << 10, 100 << 10] {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, _) = open(dir.path());
        log.append(&entries(1, 1..=5), None).unwrap();
        log.close().unwrap();
        let path = segments(dir.path()).remove(0);
        fs::File::options().write(true).open(&path).unwrap().set_len(bytes).unwrap();
        let (mut log, recovery) = open(dir.path());
        // The missing part of the shorter file comes after a page that was never written, so
        // nothing durable was there.
        assert_eq!((recovery.is_damaged(), log.last()), (false, id(1, 5)));
        assert_eq!(fs::metadata(&path).unwrap().len(), bytes, "opening does not change the length");
        for index in 6..=40 {
            log.append(&[entry(1, index, 5000)], None).unwrap();
            log.sync().unwrap();
        }
        let view = View::of(&log);
        drop(log);
        let (log, recovery) = open(dir.path());
        assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
    }
}

/// The lost ranges are in the second sector of the header. A crash between the two writes loses
/// nothing.
#[test]
fn power_loss_while_a_damaged_log_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let view = history(dir.path());
    flip(&segments(dir.path()).pop().unwrap(), BATCHES_AT + 20);
    for cut in 0.. {
        for seed in 0..6 {
            let copy = super::copy_dir(dir.path());
            let disk = SimFs::over(copy.path()).unwrap();
            disk.power_off_after(cut);
            let opened = Log::open_with(Arc::new(disk.clone()), copy.path(), SMALL);
            let done = opened.is_ok() && !disk.is_off();
            drop(opened);
            let after = tempfile::tempdir().unwrap();
            let disk = disk.after_power_loss(seed, after.path());
            let (mut log, recovery) = Log::open_with(Arc::new(disk), after.path(), SMALL).unwrap();
            let lost = Damage { first: Index::new(12), last: Some(Index::new(12)) };
            let expected = Report::Damaged { ranges: vec![lost], state_in_doubt: false };
            assert_eq!(recovery.report, expected, "cut {cut}, seed {seed}");
            log.repair(&view.entries[11..12]).unwrap();
            assert_eq!(View::of(&log).entries, view.entries, "cut {cut}, seed {seed}");
            if done && seed == 5 {
                return;
            }
        }
    }
}

/// A repair is interrupted at each of its operations. Then the entry is either repaired or still
/// lost.
#[test]
fn power_loss_while_a_log_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let view = history(dir.path());
    flip(&segments(dir.path())[1], BATCHES_AT + 20);
    for cut in 0.. {
        let copy = super::copy_dir(dir.path());
        let disk = SimFs::over(copy.path()).unwrap();
        let (mut log, _) = Log::open_with(Arc::new(disk.clone()), copy.path(), SMALL).unwrap();
        disk.power_off_after(cut);
        let repaired = log.repair(&view.entries[10..11]);
        let done = repaired.is_ok();
        drop(log);
        let after = tempfile::tempdir().unwrap();
        let disk = disk.after_power_loss(cut, after.path());
        let (mut log, recovery) = Log::open_with(Arc::new(disk), after.path(), SMALL).unwrap();
        if done {
            assert_eq!(recovery.report, Report::Clean, "cut {cut}");
        } else if recovery.is_damaged() {
            assert_eq!(log.damage(), [Damage { first: Index::new(11), last: Some(Index::new(11)) }], "cut {cut}");
            log.repair(&view.entries[10..11]).unwrap();
        }
        assert_eq!(View::of(&log), view, "cut {cut}");
        if done {
            return;
        }
    }
}

/// An append needs a segment of its own, and the directory fails at any step of creating it.
#[test]
fn a_failing_directory_loses_no_segment() {
    for prepare_ahead in [false, true] {
        for failing in 0..12 {
            let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
            let options = Options { prepare_ahead, ..SMALL };
            let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
            log.append(&[entry(1, 1, 40_000)], None).unwrap();
            log.sync().unwrap();
            fs.fail_name_after(failing);
            let _ = log.append(&[entry(1, 2, 200_000)], None);
            let _ = log.append(&[entry(1, log.last().index.get() + 1, 40_000)], None);
            fs.fail_name_after(1 << 40);
            for _ in 0..4 {
                log.append(&[entry(1, log.last().index.get() + 1, 40_000)], None).unwrap();
                log.sync().unwrap();
            }
            let view = View::of(&log);
            drop(log);
            let after = tempfile::tempdir().unwrap();
            let fs = fs.after_power_loss(failing, after.path());
            let (log, recovery) = Log::open_with(Arc::new(fs), after.path(), options).unwrap();
            assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view), "{failing}, ahead {prepare_ahead}");
        }
    }
}

/// A log on a full disk can be truncated, however often it was opened and closed, and however many
/// votes it has stored.
#[test]
fn a_full_disk_has_space_for_a_truncation() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    fs.set_full(true);
    while log.append(&[entry(1, log.last().index.get() + 1, 5000)], None).is_ok() {
        log.sync().unwrap();
    }
    for _ in 0..20 {
        log.close().unwrap();
        log = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap().0;
    }
    let mut votes = 0;
    while log.append(&[], Some(&[votes])).is_ok() {
        log.sync().unwrap();
        votes += 1;
        assert!(votes < 100, "a full disk must be noticed");
    }
    assert!(votes >= 1, "closing must not use the space reserved for state");
    let base = id(1, log.last().index.get() - 1);
    log.truncate_prefix(base).unwrap();
    log.sync().unwrap();
    assert_eq!(log.base(), base);
    fs.set_full(false);
    log.append(&[entry(2, base.index.get() + 2, 5000)], None).unwrap();
    log.close().unwrap();
    let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    assert_eq!((recovery.report, log.state().unwrap()[0]), (Report::Clean, votes - 1));
}

/// In one group of requests, state is accepted although earlier entries were refused.
#[test]
fn a_full_disk_accepts_state_while_it_refuses_entries() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    fs.set_full(true);
    let wal = Wal::start(log, dir.path()).unwrap();
    let handle = wal.handle();
    let (refused, vote) = fs.while_stalled(|| {
        let refused: Vec<_> = (1..=30).map(|index| handle.append(vec![entry(1, index, 5000)], None)).collect();
        (refused, handle.append(Vec::new(), Some(bytes::Bytes::from_static(b"vote"))))
    });
    let results: Vec<_> = refused.into_iter().map(crate::Ticket::wait).collect();
    assert!(results.iter().any(|result| matches!(result, Err(Error::DiskFull { .. }))), "{results:?}");
    vote.wait().unwrap();
    wal.close().unwrap();
    fs.set_full(false);
    let (log, _) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    assert_eq!(log.state().as_deref(), Some(&b"vote"[..]));
}

#[test]
fn a_truncation_with_a_wrong_term_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(3, 1..=5), None).unwrap();
    let refused = |result: Result<(), Error>| assert!(matches!(result, Err(Error::WrongTerm { .. })), "{result:?}");
    refused(log.truncate_prefix(id(2, 4)));
    log.sync().unwrap();
    refused(log.truncate_prefix(id(4, 4)));
    log.truncate_prefix(id(3, 4)).unwrap();
}

#[test]
fn an_iteration_over_a_lost_end_ends_with_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    for index in 1..=4 {
        log.append(&entries(1, index..=index), None).unwrap();
        log.sync().unwrap();
    }
    drop(log);
    flip(&segments(dir.path())[0], BATCHES_AT + 3 * PAGE_BYTES + 20);
    let (log, _) = open(dir.path());
    let items: Vec<Result<Entry, Error>> = log.reader().iter(Index::new(1)..Index::new(99)).collect();
    assert_eq!(items.len(), 4);
    assert!(matches!(items[3], Err(Error::Damaged { damage: Damage { last: None, .. } })));
}

#[test]
fn the_greatest_index() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    let max = INDEX_MAX.get();
    assert!(matches!(log.reset(id(1, max + 1)), Err(Error::OutOfRange { .. })));
    log.reset(id(1, max - 2)).unwrap();
    log.append(&entries(1, max - 1..=max), None).unwrap();
    assert!(matches!(log.append(&entries(1, max + 1..=max + 1), None), Err(Error::OutOfRange { .. })));
    log.sync().unwrap();
    let view = View::of(&log);
    drop(log);
    let (mut log, recovery) = open(dir.path());
    assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
    log.truncate_prefix(id(1, max)).unwrap();
    log.close().unwrap();
    assert_eq!(open(dir.path()).0.base(), id(1, max));
}

/// More lost ranges than a header has room for. The merged ranges cover all lost entries, and can
/// be repaired.
#[test]
#[ignore = "writes and syncs many batches"]
fn more_lost_ranges_than_a_header_holds() {
    repair_many_ranges(false);
    repair_many_ranges(true);
}

/// Repairs the ranges in the opening that finds them, or in the next one.
fn repair_many_ranges(twice: bool) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 4 << 20, batch_bytes_max: 0, ..SMALL };
    let (mut log, _) = Log::open(dir.path(), options).unwrap();
    for index in 1..=600 {
        log.append(&entries(1, index..=index), None).unwrap();
    }
    log.close().unwrap();
    let path = segments(dir.path()).remove(0);
    for index in (1..600).step_by(2) {
        flip(&path, BATCHES_AT + index * PAGE_BYTES + SECTOR_BYTES + 40);
    }
    let (log, recovery) = Log::open(dir.path(), options).unwrap();
    let Report::Damaged { ranges, .. } = recovery.report else { panic!("{recovery:?}") };
    assert_eq!(ranges.len(), crate::format::CORRUPT_RANGES_MAX, "300 ranges are merged to what a header holds");
    assert_eq!(ranges, log.damage());
    let mut log = log;
    if twice {
        drop(log);
        log = Log::open(dir.path(), options).unwrap().0;
    }
    let told = log.damage();
    assert!(told.len() <= 300);
    for index in (2..=600).step_by(2) {
        assert!(told.iter().any(|d| d.first.get() <= index && d.last.unwrap().get() >= index), "{index}");
    }
    for Damage { first, last } in told {
        log.repair(&entries(1, first.get()..=last.unwrap().get())).unwrap();
    }
    drop(log);
    let (log, recovery) = Log::open(dir.path(), options).unwrap();
    assert_eq!((recovery.report, View::of(&log).entries), (Report::Clean, entries(1, 1..=600)));
}

/// A bad sector in a prepared segment does not prove that the segment before it was synced.
#[test]
fn a_damaged_prepared_segment_proves_nothing() {
    for (bad, seed) in [(20_000, 3), (BATCHES_AT + 20, 5), (PAGE_BYTES, 8), (0, 9)] {
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(seed));
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
        log.append(&entries(1, 1..=3), None).unwrap();
        log.sync().unwrap();
        log.append(&entries(1, 4..=6), None).unwrap();
        fs.fail_sync_after(0);
        assert!(log.sync().is_err());
        drop(log);
        let prepared = dir.path().join("0000000000000002.wal");
        let file = crate::fs::Fs::create(&fs, &prepared).unwrap();
        file.write_at(&vec![0; 64 << 10], 0).unwrap();
        file.sync().unwrap();
        crate::fs::Fs::sync_dir(&fs, dir.path()).unwrap();
        fs.spoil(&prepared, bad);
        let (log, recovery) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
        assert_eq!(
            (recovery.entries_rewritten, log.last()),
            (3, id(1, 6)),
            "entries in the page cache are written again"
        );
        let view = View::of(&log);
        drop(log);
        let after = tempfile::tempdir().unwrap();
        let fs = fs.after_power_loss(seed, after.path());
        let (log, recovery) = Log::open_with(Arc::new(fs), after.path(), SMALL).unwrap();
        assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
    }
}

/// A torn batch is the only proof that a corrupt batch before it was durable. It is erased only
/// after a header has recorded the corruption.
#[test]
fn an_interrupted_opening_loses_nothing_more() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=5), None).unwrap();
    log.sync().unwrap();
    log.append(&[entry(1, 6, 3000)], None).unwrap();
    log.sync().unwrap();
    drop(log);
    let path = segments(dir.path()).remove(0);
    flip(&path, BATCHES_AT + SECTOR_BYTES + 2 * 53 + 40);
    let mut bytes = fs::read(&path).unwrap();
    bytes[BATCHES_AT + PAGE_BYTES + 2 * SECTOR_BYTES..].fill(0);
    fs::write(&path, bytes).unwrap();
    let lost = Damage { first: Index::new(3), last: Some(Index::new(3)) };
    for cut in 0..30 {
        let copy = super::copy_dir(dir.path());
        let disk = SimFs::over(copy.path()).unwrap();
        if cut == 29 {
            disk.set_full(true);
        } else {
            disk.power_off_after(cut);
        }
        let _ = Log::open_with(Arc::new(disk.clone()), copy.path(), SMALL);
        let after = tempfile::tempdir().unwrap();
        let disk = disk.after_power_loss(cut, after.path());
        let (_, recovery) = Log::open_with(Arc::new(disk), after.path(), SMALL).unwrap();
        assert_eq!(recovery.report, Report::Damaged { ranges: vec![lost], state_in_doubt: false }, "cut {cut}");
    }
}

/// Batches that an opening has cut stay cut. This holds if the opening was interrupted before it
/// erased them, and if the header that records the cut is lost much later.
#[test]
#[ignore = "writes and syncs many batches"]
fn cut_batches_are_erased_by_the_next_opening_at_the_latest() {
    let options = Options { batch_bytes_max: 0, ..SMALL };
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = Log::open(dir.path(), options).unwrap();
    log.append(&entries(1, 1..=5), None).unwrap();
    log.sync().unwrap();
    for index in 6..=8 {
        log.append(&[entry(1, index, 100)], None).unwrap();
    }
    log.sync().unwrap();
    drop(log);
    let path = segments(dir.path()).remove(0);
    flip(&path, BATCHES_AT + SECTOR_BYTES + 2 * 53 + 40);
    let mut bytes = fs::read(&path).unwrap();
    // The first of three batches in one sync is torn: its entry never reached the disk.
    bytes[BATCHES_AT + PAGE_BYTES + SECTOR_BYTES..BATCHES_AT + 2 * PAGE_BYTES].fill(0);
    fs::write(&path, bytes).unwrap();
    let mut stopped = 0;
    for cut in 0..30 {
        let copy = super::copy_dir(dir.path());
        let disk = SimFs::over(copy.path()).unwrap();
        disk.power_off_after(cut);
        stopped += u64::from(Log::open_with(Arc::new(disk.clone()), copy.path(), options).is_err());
        let after = tempfile::tempdir().unwrap();
        let disk = disk.after_power_loss(cut, after.path());
        let (mut log, _) = Log::open_with(Arc::new(disk), after.path(), options).unwrap();
        log.repair(&entries(1, 3..=3)).unwrap();
        for index in 6..=40 {
            log.append(&[entry(2, index, 5000)], None).unwrap();
            log.sync().unwrap();
        }
        let view = View::of(&log);
        log.close().unwrap();
        for lost in 1..segments(after.path()).len() {
            let copy = super::copy_dir(after.path());
            let path = &segments(copy.path())[lost];
            flip(path, 77);
            flip(path, PAGE_BYTES + 77);
            let (log, _) = Log::open_with(Arc::new(SimFs::over(copy.path()).unwrap()), copy.path(), options).unwrap();
            for entry in &view.entries {
                let found = log.reader().get(entry.index());
                assert!(found.is_err() || found.as_ref().is_ok_and(|found| found == entry), "cut {cut}: {found:?}");
            }
        }
    }
    assert!(stopped > 5);
}

/// An unreadable sector makes its own batch corrupt, wherever batches start, and no other.
#[test]
#[ignore = "writes and syncs many batches"]
fn an_unreadable_sector_affects_only_its_batch() {
    let options = Options { segment_bytes: 4 << 20, batch_bytes_max: 0, ..SMALL };
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(disk.clone()), dir.path(), options).unwrap();
    for index in 1..=200 {
        log.append(&[entry(1, index, 9000)], Some(&[index as u8])).unwrap();
        log.sync().unwrap();
    }
    drop(log);
    let path = segments(dir.path()).remove(0);
    for index in [40, 99, 100, 151, 199] {
        for sector in [0, 7, 8, 17, 23] {
            let disk = SimFs::over(dir.path()).unwrap();
            disk.spoil(&path, BATCHES_AT + (index - 1) * 3 * PAGE_BYTES + sector * SECTOR_BYTES);
            let scanned = crate::scan::scan_with(&disk, dir.path(), |_, _, _| {}).unwrap();
            let Report::Damaged { ranges, state_in_doubt } = scanned.recovery.report else {
                panic!("{index}, {sector}")
            };
            let lost = Index::new(index as u64);
            assert_eq!(
                (ranges, state_in_doubt),
                (vec![Damage { first: lost, last: Some(lost) }], false),
                "{index}, {sector}"
            );
        }
    }
}

/// The newest file may have any length. The log opens and reports what is lost.
#[test]
#[ignore = "writes and syncs many batches"]
fn a_newest_segment_of_any_length_opens() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    let name = log.id();
    log.append(&entries(1, 1..=5), Some(b"vote")).unwrap();
    log.close().unwrap();
    for bytes in (0..BATCHES_AT + 3 * PAGE_BYTES).step_by(SECTOR_BYTES / 2) {
        let copy = super::copy_dir(dir.path());
        let path = segments(copy.path()).remove(0);
        fs::File::options().write(true).open(&path).unwrap().set_len(bytes as u64).unwrap();
        let expect = Options { expect: Some(name), ..SMALL };
        let (log, recovery) = Log::open(copy.path(), expect).unwrap();
        assert!(recovery.is_damaged() || log.last() == id(1, 5), "{bytes} bytes");
    }
}

/// Numbers that no log reaches must not become the number of the next segment.
#[test]
fn files_with_impossible_segment_numbers_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["fffffffffffffffe.wal", "ffffffffffffffff.wal", "8000000000000000.wal"] {
        fs::write(dir.path().join(name), vec![0; 64 << 10]).unwrap();
    }
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=3), None).unwrap();
    log.close().unwrap();
    let (log, recovery) = open(dir.path());
    assert_eq!((recovery.report, log.last()), (Report::Clean, id(1, 3)));
}

/// No way of reading returns an entry that was reported as lost.
#[test]
fn lost_entries_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.append(&entries(1, 1..=2), None).unwrap();
    log.sync().unwrap();
    log.append(&entries(1, 3..=6), None).unwrap();
    log.sync().unwrap();
    drop(log);
    flip(&segments(dir.path())[0], BATCHES_AT + PAGE_BYTES + SECTOR_BYTES + 40);
    for _ in 0..3 {
        let (log, recovery) = open(dir.path());
        assert_eq!(log.damage(), [Damage { first: Index::new(3), last: Some(Index::new(6)) }]);
        assert_eq!(recovery.entries_recovered, 2);
        let reader = log.reader();
        assert_eq!(reader.read(Index::new(1)..Index::new(7), usize::MAX).unwrap(), entries(1, 1..=2));
        assert!((3..7).all(|index| reader.term(Index::new(index)).is_none()));
        assert_eq!(reader.iter(Index::new(1)..Index::new(7)).filter(Result::is_ok).count(), 2);
    }
}

/// Tickets for entries that may never be appended count in the queue, and are dropped with their
/// owners.
#[test]
#[ignore = "fills the limit of waiting tickets"]
fn waits_for_future_entries_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let (wal, _) = Wal::open(dir.path(), SMALL).unwrap();
    let handle = wal.handle();
    let never = Index::new(u64::MAX);
    let mut waiting = Vec::new();
    let busy = loop {
        let mut ticket = Box::pin(handle.durable(never));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        match std::future::Future::poll(ticket.as_mut(), &mut context) {
            std::task::Poll::Ready(result) => break result,
            std::task::Poll::Pending => waiting.push(ticket),
        }
    };
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?} after {}", waiting.len());
    drop(waiting);
    // The next request removes the dropped tickets, even if it is refused itself.
    let written = || handle.append(Vec::new(), Some(bytes::Bytes::from_static(b"x"))).wait();
    let began_at = std::time::Instant::now();
    while let Err(error) = written() {
        assert!(began_at.elapsed().as_secs() < 60, "{error}");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}
