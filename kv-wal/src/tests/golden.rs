//! Golden files of each version of the format. Today's code must write the same bytes as those of
//! the current version, and read the files of all versions.
//!
//! `KV_UPDATE=1` rewrites the files of the current version. If this changes a byte, the format has
//! changed: introduce a new version with a directory of its own, and keep the old one.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::damage::{batch, history_of};
use super::{SMALL, View, copy_dir, open, segments};
use crate::Log;
use crate::format::SECTOR_BYTES;
use crate::testing::SimFs;

/// The name of a directory, the expected report, and the corruption done to its files, oldest
/// first.
type Case = (&'static str, &'static str, fn(&mut [Vec<u8>]));

const CASES: [Case; 4] = [
    ("whole", "entries 1 to 14", |_| {}),
    ("torn", "entries 1 to 12; a torn write of 4096 bytes was discarded", |segments| {
        // Only the header of the last batch was written.
        segments.last_mut().unwrap()[batch(1) + SECTOR_BYTES..].fill(0);
    }),
    ("damaged", "entries 1 to 14; entry 1 is lost", |segments| segments[0][batch(0) + SECTOR_BYTES + 40] ^= 1),
    ("header", "entries 1 to 14", |segments| segments[1][77] ^= 1),
];

fn directory(version: u32, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/v{version}/{name}"))
}

/// Creates the same history with the same ids and salts each time.
fn make(dir: &Path, spoil: fn(&mut [Vec<u8>])) -> View {
    let (log, _) = Log::open_with(Arc::new(SimFs::new(1)), dir, SMALL).unwrap();
    let view = history_of(log);
    let paths = segments(dir);
    let mut contents: Vec<Vec<u8>> = paths.iter().map(|path| fs::read(path).unwrap()).collect();
    spoil(&mut contents);
    paths.iter().zip(contents).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    view
}

#[test]
fn written_files_equal_the_golden_files() {
    let rewrite = std::env::var_os("KV_UPDATE").is_some_and(|value| value == "1");
    for (name, _, spoil) in CASES {
        let (dir, golden) = (tempfile::tempdir().unwrap(), directory(crate::format::VERSION, name));
        make(dir.path(), spoil);
        if rewrite {
            fs::create_dir_all(&golden).unwrap();
            segments(dir.path()).iter().for_each(|path| {
                fs::copy(path, golden.join(path.file_name().unwrap())).unwrap();
            });
        }
        assert_eq!(segments(&golden).len(), segments(dir.path()).len(), "{name}: the number of segments differs");
        for path in segments(dir.path()) {
            let same = fs::read(golden.join(path.file_name().unwrap())).unwrap() == fs::read(&path).unwrap();
            assert!(same, "{name}: {} differs from testdata; KV_UPDATE=1 rewrites it", path.display());
        }
    }
}

#[test]
fn golden_files_of_every_version_can_be_read() {
    let whole = make(tempfile::tempdir().unwrap().path(), |_| {});
    for version in 1..=crate::format::VERSION {
        for (name, says, _) in CASES {
            let (log, recovery) = open(copy_dir(&directory(version, name)).path());
            assert_eq!(recovery.to_string(), says, "version {version}, {name}");
            if recovery.is_damaged() {
                continue;
            }
            let view = View::of(&log);
            assert_eq!(view.entries, whole.entries[..view.entries.len()], "version {version}, {name}");
            assert_eq!(view.state.as_deref(), Some(&b"three"[..]), "version {version}, {name}");
        }
    }
}
