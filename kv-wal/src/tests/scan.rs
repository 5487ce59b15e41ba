//! A scan predicts what opening finds, and changes no byte.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::damage::{batch, flip, history};
use super::{SMALL, View, copy_dir, open, segments};
use crate::entry::Index;
use crate::format::{BatchHeader, PAGE_BYTES, SECTOR_BYTES};
use crate::fs::RealFs;
use crate::recovery::Verdict;
use crate::scan::{ScannedHeader, refused_segment, scan_with};
use crate::{Error, scan};

fn contents(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>, std::time::SystemTime)> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let read = |path: std::path::PathBuf| {
        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        (path.clone(), fs::read(&path).unwrap(), modified)
    };
    paths.into_iter().map(read).collect()
}

/// The verdict and the header of each batch, by segment.
fn batches(dir: &Path) -> Vec<Vec<(Verdict, Option<BatchHeader>)>> {
    let mut batches = BTreeMap::<u64, Vec<_>>::new();
    scan_with(&RealFs, dir, |segment, found, verdict| {
        let header = found.batch.as_ref().map(|batch| batch.header.clone());
        batches.entry(segment.seq).or_default().push((verdict, header));
    })
    .unwrap();
    batches.into_values().collect()
}

/// Scans a log with any corruption. The scan must change nothing and predict the result of opening.
fn expect_predicted(dir: &Path, view: &View, what: &str) -> crate::Scan {
    let before = contents(dir);
    let scanned = scan(dir).unwrap();
    assert_eq!(contents(dir), before, "{what}: the scan changed a file");
    for entry in &view.entries {
        match scanned.entry(entry.index()) {
            Ok(found) => assert_eq!(&found, entry, "{what}"),
            Err(Error::Damaged { .. }) => assert!(scanned.recovery.is_damaged(), "{what}"),
            Err(error) => assert!(entry.index() > scanned.recovery.last.index, "{what}: {error}"),
        }
    }
    let copy = copy_dir(dir);
    assert_eq!(open(copy.path()).1, scanned.recovery, "{what}");
    scanned
}

#[test]
fn a_scan_predicts_what_opening_finds() {
    let dir = tempfile::tempdir().unwrap();
    let view = history(dir.path());
    let sound = expect_predicted(dir.path(), &view, "sound");
    let found = batches(dir.path());
    assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), [6, 1, 2]);
    assert!(found.iter().flatten().all(|(verdict, _)| *verdict == Verdict::Accept));
    let header = found[0][2].1.as_ref().unwrap();
    assert_eq!((header.count, header.first(), header.cuts_end), (3, Index::new(4), true));
    assert_eq!(header.summary.state.as_deref(), Some(&b"two"[..]));
    assert_eq!((sound.segments[1].header, refused_segment(&sound)), (ScannedHeader::Sound, None));

    let damaged = copy_dir(dir.path());
    flip(&segments(damaged.path())[0], batch(2) + 20);
    flip(&segments(damaged.path())[0], batch(3) + SECTOR_BYTES + 40);
    expect_predicted(damaged.path(), &view, "two batches damaged");
    let told: Vec<_> =
        batches(damaged.path())[0].iter().map(|(verdict, header)| (*verdict, header.is_some())).collect();
    assert_eq!((told[2], told[3]), ((Verdict::Damaged, false), (Verdict::Damaged, true)));

    let torn = copy_dir(dir.path());
    let path = segments(torn.path()).pop().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[batch(1) + SECTOR_BYTES..].fill(0);
    fs::write(&path, bytes).unwrap();
    expect_predicted(torn.path(), &view, "torn");
    assert_eq!(batches(torn.path())[2][1].0, Verdict::Torn);

    let headless = copy_dir(dir.path());
    for path in segments(headless.path()) {
        flip(&path, 77);
        flip(&path, PAGE_BYTES + 77);
    }
    let scanned = scan(headless.path()).unwrap();
    assert!(scanned.id.is_none() && scanned.recovery.is_damaged());
    assert!(scanned.segments.iter().all(|segment| segment.header == ScannedHeader::Unreadable));
}

#[test]
fn foreign_and_newer_segments_are_identified() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let view = history(dir.path());
    let (log, _) = open(other.path());
    let foreign = log.id();
    drop(log);
    let stray = segments(other.path()).remove(0);
    let mut bytes = fs::read(&stray).unwrap();
    fs::rename(&segments(dir.path())[0], dir.path().join("moved")).unwrap();
    fs::write(dir.path().join("0000000000000001.wal"), &bytes).unwrap();
    let scanned = scan(dir.path()).unwrap();
    // The first readable header determines the id of the log.
    assert_eq!(scanned.id, Some(foreign));
    assert_eq!(scanned.segments[1].header, ScannedHeader::Foreign);
    assert_eq!(refused_segment(&scanned), Some(&*segments(dir.path())[1]));
    assert!(matches!(crate::Log::open(dir.path(), SMALL), Err(Error::ForeignSegment { .. })));

    crate::format::set_version(&mut bytes, 99);
    fs::write(dir.path().join("0000000000000001.wal"), &bytes).unwrap();
    let scanned = scan(dir.path()).unwrap();
    assert_eq!(scanned.segments[0].header, ScannedHeader::Version { found: 99 });
    assert_eq!(refused_segment(&scanned), Some(&*segments(dir.path())[0]));
    assert_eq!(scanned.entry(Index::new(11)).unwrap(), view.entries[10]);
    assert!(matches!(scan(&dir.path().join("none")), Err(Error::Io { .. })));
}

/// An open log can be scanned. Its prepared segment is listed, too.
#[test]
fn an_open_log_can_be_scanned() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = crate::Log::open(dir.path(), crate::Options { prepare_ahead: true, ..SMALL }).unwrap();
    log.append(&super::entries(1, 1..=3), Some(b"vote")).unwrap();
    log.sync().unwrap();
    let scanned = scan(dir.path()).unwrap();
    assert_eq!((scanned.id, scanned.recovery.last), (Some(log.id()), log.last()));
    assert!(scanned.segments[1..].iter().all(|segment| segment.header == ScannedHeader::Blank));
}
