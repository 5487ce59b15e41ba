//! Foreign files, full disks, failed syncs, and two openings at once.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

use super::damage::batch;
use super::{SMALL, View, entries, entry, id, open, segments};
use crate::entry::Index;
use crate::format::{PAGE_BYTES, VERSION};
use crate::testing::SimFs;
use crate::{Damage, Error, Log, LogId, Options, Report};

fn open_error(dir: &Path, options: Options) -> Error {
    Log::open(dir, options).expect_err("must be refused")
}

#[test]
fn a_directory_is_opened_once_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    let error = open_error(dir.path(), SMALL);
    assert!(matches!(&error, Error::Locked { path } if path.starts_with(dir.path())), "{error}");
    assert!(error.to_string().contains("stop it"), "the error must say what to do: {error}");
    drop(log);
    open(dir.path());
}

#[test]
fn a_segment_of_another_log_is_refused() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let expected = open(dir.path()).0.id();
    let found = open(other.path()).0.id();
    let stray = dir.path().join("00000000000000ff.wal");
    fs::copy(&segments(other.path())[0], &stray).unwrap();
    // The header contains the segment number. Under another name, the file could not be placed in
    // the log.
    fs::rename(&stray, dir.path().join("0000000000000001.wal")).unwrap();
    let error = open_error(dir.path(), Options { expect: Some(expected), ..SMALL });
    assert!(matches!(error, Error::ForeignSegment { found: f, expected: e, .. } if (f, e) == (found, expected)));
    let error = open_error(other.path(), Options { expect: Some(LogId([1; 16])), ..SMALL });
    assert!(matches!(error, Error::ForeignSegment { .. }));
    open(other.path());
}

#[test]
fn a_newer_version_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let path = segments(dir.path()).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    crate::format::set_version(&mut bytes, VERSION + 1);
    fs::write(&path, bytes).unwrap();
    let error = open_error(dir.path(), SMALL);
    assert!(matches!(error, Error::Version { found, supported: VERSION, .. } if found == VERSION + 1), "{error}");
}

#[test]
fn options_out_of_range_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for segment_bytes in [0, 4096, (64 << 10) + 1, 2 << 30] {
        let error = open_error(dir.path(), Options { segment_bytes, ..SMALL });
        assert!(matches!(error, Error::Options { option: "segment_bytes", .. }));
    }
}

#[test]
fn a_failed_sync_poisons_the_log_until_it_is_opened_again() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    log.append(&entries(1, 1..=3), None).unwrap();
    log.sync().unwrap();
    let view = View::of(&log);
    fs.fail_sync_after(0);
    log.append(&entries(1, 4..=5), Some(b"vote")).unwrap();
    assert!(matches!(log.sync(), Err(Error::Io { action: "sync", .. })));
    assert!(matches!(log.sync(), Err(Error::Poisoned)));
    assert!(matches!(log.append(&entries(1, 4..=5), None), Err(Error::Poisoned)));
    assert!(matches!(log.truncate_suffix(Index::new(2)), Err(Error::Poisoned)));
    assert!(matches!(log.truncate_prefix(id(1, 2)), Err(Error::Poisoned)));
    assert!(matches!(log.reset(id(1, 2)), Err(Error::Poisoned)));
    assert_eq!(log.reader().last(), view.last(), "readers must not see unsynced entries");
    drop(log);
    // The page cache still shows entries that never reached the disk. They count only because
    // opening rewrites them.
    let (log, recovery) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    assert_eq!((recovery.entries_rewritten, log.last()), (2, id(1, 5)));
    let view = View::of(&log);
    let (dir, fs) = {
        let dir = tempfile::tempdir().unwrap();
        let fs = fs.after_power_loss(7, dir.path());
        (dir, fs)
    };
    let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    assert_eq!(View::of(&log), view, "{recovery:?}");
}

#[test]
fn a_full_disk_refuses_appends_and_the_log_continues() {
    for prepare_ahead in [false, true] {
        let options = Options { prepare_ahead, ..SMALL };
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        fs.set_full(true);
        let mut view = View::empty();
        let error = loop {
            let next = entry(1, view.last().index.get() + 1, 5000);
            match log.append(std::slice::from_ref(&next), None) {
                Ok(()) => view.entries.push(next),
                Err(error) => break error,
            }
            assert!(view.entries.len() < 100, "a full disk must be noticed");
        };
        assert!(matches!(error, Error::DiskFull { .. }), "{error}");
        log.sync().unwrap();
        assert_eq!(View::of(&log), view, "every accepted entry is durable");
        assert!(!dir.path().join("prepare.tmp").exists(), "the unfinished segment is removed");
        fs.set_full(false);
        let next = entry(1, view.last().index.get() + 1, 5000);
        log.append(std::slice::from_ref(&next), None).unwrap();
        log.sync().unwrap();
        view.entries.push(next);
        assert_eq!(View::of(&log), view);
    }
}

/// Too many open files, or no room for a name in the directory: no file can be created or renamed
/// for a while.
#[test]
fn the_log_continues_when_files_can_be_created_again() {
    for (errno, prepare_ahead) in [Errno::MFILE, Errno::NFILE, Errno::NOSPC].into_iter().zip([false, true].repeat(2)) {
        let options = Options { prepare_ahead, ..SMALL };
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        fs.refuse_names(Some(errno.raw_os_error()));
        let mut index = 0;
        let error = loop {
            if let Err(error) = log.append(&[entry(1, index + 1, 5000)], None) {
                break error;
            }
            index += 1;
            assert!(index < 100, "the log must need a new segment");
        };
        assert!(error.is_out_of_room(), "{error}");
        // An entry that does not fit in the prepared segment needs a new one, too.
        assert!(log.append(&[entry(1, index + 1, 500_000)], None).is_err_and(|error| error.is_out_of_room()));
        log.sync().unwrap();
        fs.refuse_names(None);
        log.append(&[entry(1, index + 1, 500_000)], None).unwrap();
        log.append(&[entry(1, index + 2, 5000)], None).unwrap();
        log.sync().unwrap();
        drop(log);
        let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), options).unwrap();
        assert_eq!((log.last(), recovery.is_damaged()), (id(1, index + 2), false));
    }
}

#[test]
fn a_new_log_cannot_be_created_on_a_full_disk() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    fs.set_full(true);
    let error = Log::open_with(Arc::new(fs), dir.path(), SMALL).expect_err("no room for a segment");
    assert!(matches!(error, Error::DiskFull { .. }), "{error}");
}

/// A full disk must still accept votes, and truncations, which free space.
#[test]
fn a_full_disk_accepts_state_and_truncations() {
    for prepare_ahead in [false, true] {
        let options = Options { prepare_ahead, ..SMALL };
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        fs.set_full(true);
        let mut index = 0;
        while log.append(&[entry(1, index + 1, 5000)], None).is_ok() {
            log.sync().unwrap();
            index += 1;
        }
        log.append(&[], Some(b"vote")).unwrap();
        log.sync().unwrap();
        drop(log);
        let (mut log, recovery) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        assert_eq!(
            (recovery.last, log.state().as_deref()),
            (id(1, index), Some(&b"vote"[..])),
            "the log opens on a full disk"
        );
        assert!(matches!(log.append(&[entry(1, index + 1, 5000)], None), Err(Error::DiskFull { .. })));
        log.truncate_suffix(Index::new(index - 1)).unwrap();
        log.truncate_prefix(id(1, index - 2)).unwrap();
        log.sync().unwrap();
        fs.set_full(false);
        log.append(&[entry(2, index, 5000)], None).unwrap();
        log.sync().unwrap();
        assert_eq!((log.base(), log.last()), (id(1, index - 2), id(2, index)));
    }
}

#[test]
fn purged_segments_are_recycled_when_no_reader_holds_them() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    let mut held = Vec::new();
    for index in 1..=400 {
        log.append(&[entry(1, index, 5000)], None).unwrap();
        log.sync().unwrap();
        if index % 100 == 50 {
            held.extend(log.reader().read(Index::new(index)..Index::new(index + 1), usize::MAX).unwrap());
        }
        log.truncate_prefix(id(1, index - 1)).unwrap();
        log.sync().unwrap();
    }
    assert!(log.stats().rotations > 50 && fs.created() < 12, "{} files for {:?}", fs.created(), log.stats());
    for (held, index) in held.iter().zip([50, 150, 250, 350]) {
        assert_eq!(held, &entry(1, index, 5000), "a segment held by a reader must not be recycled");
    }
    drop(log);
    assert_eq!(Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap().0.last(), id(1, 400));
}

#[test]
fn one_unreadable_header_page_loses_nothing() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    for index in 1..=30 {
        log.append(&[entry(1, index, 5000)], Some(&[index as u8])).unwrap();
        log.sync().unwrap();
    }
    let view = View::of(&log);
    log.close().unwrap();
    for (at, path) in segments(dir.path()).iter().enumerate() {
        fs.spoil(path, if at % 2 == 0 { 700 } else { PAGE_BYTES + 700 });
    }
    let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
}

#[test]
fn an_unreadable_page_is_damage_and_not_the_end() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    for index in 1..=5 {
        log.append(&[entry(1, index, 100)], None).unwrap();
        log.sync().unwrap();
    }
    drop(log);
    fs.spoil(&segments(dir.path())[0], batch(2) + 100);
    let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), SMALL).unwrap();
    let lost = Damage { first: Index::new(3), last: Some(Index::new(3)) };
    assert_eq!(recovery.report, Report::Damaged { ranges: vec![lost], state_in_doubt: false });
    assert_eq!(log.reader().read(Index::new(4)..Index::new(6), usize::MAX).unwrap().len(), 2);
}

/// A write that fails half way poisons the log, as a failed sync does. It is not reported as a full
/// disk.
#[test]
fn a_failed_write_poisons() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
    let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), SMALL).unwrap();
    fs.fail_write_after(0);
    log.append(&entries(1, 1..=3), None).unwrap();
    assert!(matches!(log.sync(), Err(Error::Io { action: "write", .. })));
    assert!(matches!(log.append(&entries(1, 1..=3), None), Err(Error::Poisoned)));
}

#[test]
fn segments_grow_with_the_log_also_across_openings() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 512 << 10, first_segment_bytes: Some(64 << 10), ..SMALL };
    for round in 0..3 {
        let (mut log, _) = Log::open(dir.path(), options).unwrap();
        for index in 100 * round + 1..=100 * (round + 1) {
            log.append(&[entry(1, index, 4000)], None).unwrap();
        }
        log.sync().unwrap();
    }
    let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap());
    let mut segments: Vec<_> = files.filter(|file| file.path().extension().is_some_and(|end| end == "wal")).collect();
    segments.sort_by_key(std::fs::DirEntry::file_name);
    let sizes_kib: Vec<_> = segments.iter().map(|file| file.metadata().unwrap().len() >> 10).collect();
    assert_eq!(sizes_kib, [64, 128, 256, 512, 512, 512]);
}

#[test]
fn a_growing_log_continues_on_a_full_disk_in_its_purged_segments() {
    for prepare_ahead in [false, true] {
        let options = Options { segment_bytes: 1 << 20, first_segment_bytes: Some(64 << 10), prepare_ahead, ..SMALL };
        let (dir, fs) = (tempfile::tempdir().unwrap(), SimFs::new(1));
        let (mut log, _) = Log::open_with(Arc::new(fs.clone()), dir.path(), options).unwrap();
        for index in 1..=100 {
            log.append(&[entry(1, index, 5000)], None).unwrap();
            log.truncate_prefix(id(1, index - 1)).unwrap();
            log.sync().unwrap();
            fs.set_full(log.stats().rotations > 0);
        }
        let too_large = log.append(&[entry(1, 101, 300_000)], None);
        assert!(matches!(too_large, Err(Error::DiskFull { .. })), "{too_large:?}");
        log.append(&[entry(1, 101, 5000)], None).unwrap();
        log.sync().unwrap();
        let view = View::of(&log);
        drop(log);
        let (log, recovery) = Log::open_with(Arc::new(fs), dir.path(), options).unwrap();
        assert_eq!((recovery.report, View::of(&log)), (Report::Clean, view));
    }
}

#[test]
fn a_log_with_one_entry_takes_little_space_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = Log::open(dir.path(), Options::default()).unwrap();
    log.append(&[entry(1, 1, 100)], None).unwrap();
    log.close().unwrap();
    let bytes: u64 = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes <= 3 << 20, "{bytes} bytes");
}
