//! The files in which a node keeps what it knows of fatal entries.
//!
//! ```text
//! applying := head  passed  running:(first end)  suspect:(first end deaths)  halted  crc32c:u32
//! skip     := head  stage (1 pledged, 2 due, 3 done)  term  index  crc32c:u32
//! copy     := head  loads  term  index  crc32c:u32
//! head     := version (1)  incarnation
//! ```
//!
//! All other numbers are little-endian `u64`, and an empty range is none. `applying` is overwritten
//! without a sync, but for when a node halts or gets past a suspect. A file of another incarnation
//! is about another log, and is ignored.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use kv_wal::NewFile;
use kv_wal::fs::RealFs;

use crate::types::{EntryId, Index, Member, Term};

const VERSION: u64 = 1;
const APPLYING: &str = "applying";
const SKIP: &str = "skip";
const COPY: &str = "copy";

/// What the applier has done and is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The last entry that this disk may have applied, in this process or an earlier one.
    pub(super) passed: Index,
    /// The entries that are being applied.
    pub(super) running: Option<Range<Index>>,
    /// The entries among which earlier processes have died, and how many.
    pub(super) suspect: Option<(Range<Index>, u64)>,
    /// The last entry at which a process has halted.
    pub(super) halted: Index,
}

impl Progress {
    /// What the next process concludes, which begins with the state after `applied`, and a log that
    /// ends with `last`.
    pub(super) fn after_restart(self, applied: Index, last: Index) -> Progress {
        // Most entries are applied without a note. Only a note proves where a process has ended.
        let unpassed = self.running.as_ref().or(self.suspect.as_ref().map(|(entries, _)| entries));
        let reached = unpassed.map_or(last, |entries| Index::new(entries.start.get().saturating_sub(1)));
        let suspect = match (self.running, self.suspect) {
            (Some(running), Some((entries, deaths)))
                if running == super::only(running.start) && entries.contains(&running.start) =>
            {
                Some((running, deaths + 1))
            }
            (running, earlier) => running.map(|running| (running, 1)).or(earlier),
        };
        let suspect = suspect.filter(|(entries, _)| applied.next() < entries.end);
        Progress { passed: self.passed.max(reached), running: None, suspect, ..self }
    }

    /// Contents that cannot be read count as none.
    fn decode(bytes: &[u8], me: Member) -> Progress {
        let range = |first, end| Some(Index::new(first)..Index::new(end)).filter(|range| !range.is_empty());
        let progress = decode(bytes, me).flatten().map(|[passed, first, end, from, to, deaths, halted]| Progress {
            passed: Index::new(passed),
            running: range(first, end),
            suspect: range(from, to).map(|entries| (entries, deaths)),
            halted: Index::new(halted),
        });
        progress.unwrap_or_default()
    }
}

/// The entry at which the node of `dir` has halted, unless it has got past it since.
pub(crate) fn fatal_entry(dir: &Path, me: Member) -> Option<Index> {
    let Progress { suspect, halted, .. } = Progress::decode(&fs::read(dir.join(APPLYING)).ok()?, me);
    suspect.is_some_and(|(entries, _)| entries == super::only(halted)).then_some(halted)
}

pub(super) struct ProgressFile {
    file: File,
    me: Member,
}

impl ProgressFile {
    pub(super) fn open(dir: &Path, me: Member) -> io::Result<(ProgressFile, Progress)> {
        let mut file = File::options().read(true).write(true).create(true).truncate(false).open(dir.join(APPLYING))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok((ProgressFile { file, me }, Progress::decode(&bytes, me)))
    }

    pub(super) fn write(&self, progress: &Progress) -> io::Result<()> {
        let running = progress.running.clone().unwrap_or_default();
        let (suspect, deaths) = progress.suspect.clone().unwrap_or_default();
        let [passed, first, end, from, to] =
            [progress.passed, running.start, running.end, suspect.start, suspect.end].map(Index::get);
        self.file.write_all_at(&encode(self.me, &[passed, first, end, from, to, deaths, progress.halted.get()]), 0)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// How far this node is in skipping an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SkipStage {
    Pledged = 1,
    Due = 2,
    Done = 3,
}

pub(super) fn read_skip(dir: &Path, me: Member) -> io::Result<Option<(SkipStage, EntryId)>> {
    let path = dir.join(SKIP);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let corrupt =
        || io::Error::other(format!("{} is corrupt: start this node with an empty directory", path.display()));
    let Some([stage, term, index]) = decode(&bytes, me).ok_or_else(corrupt)? else { return Ok(None) };
    let known = [SkipStage::Pledged, SkipStage::Due, SkipStage::Done].into_iter().find(|known| *known as u64 == stage);
    Ok(Some((known.ok_or_else(corrupt)?, EntryId::new(Term::new(term), Index::new(index)))))
}

pub(super) fn write_skip(dir: &Path, me: Member, stage: SkipStage, entry: EntryId) -> io::Result<()> {
    publish(&dir.join(SKIP), &encode(me, &[stage as u64, entry.term.get(), entry.index.get()]))
}

pub(super) fn remove_skip(dir: &Path) -> io::Result<()> {
    remove(dir, SKIP)
}

/// The checkpoint that was copied from a peer, and how many processes have begun to load it.
pub(crate) fn read_copy(dir: &Path, me: Member) -> Option<(EntryId, u64)> {
    let [loads_count, term, index] = decode(&fs::read(dir.join(COPY)).ok()?, me)??;
    Some((EntryId::new(Term::new(term), Index::new(index)), loads_count))
}

pub(crate) fn write_copy(dir: &Path, me: Member, last: EntryId, loads_count: u64) -> io::Result<()> {
    publish(&dir.join(COPY), &encode(me, &[loads_count, last.term.get(), last.index.get()]))
}

pub(super) fn remove_copy(dir: &Path) -> io::Result<()> {
    remove(dir, COPY)
}

/// Returns when it is durable.
fn publish(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = NewFile::create(Arc::new(RealFs), path.with_extension("tmp"))?;
    file.write_all(bytes)?;
    file.publish(path)
}

fn remove(dir: &Path, name: &str) -> io::Result<()> {
    fs::remove_file(dir.join(name)).and_then(|()| kv_wal::unstable::directory::sync(dir))
}

fn encode(me: Member, numbers: &[u64]) -> Vec<u8> {
    let mut bytes: Vec<u8> =
        [VERSION, me.incarnation.get()].iter().chain(numbers).flat_map(|one| one.to_le_bytes()).collect();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// `None` if the bytes are corrupt, and `Some(None)` if they are of another incarnation.
fn decode<const N: usize>(bytes: &[u8], me: Member) -> Option<Option<[u64; N]>> {
    let (body, crc) = bytes.split_last_chunk()?;
    let numbers: Vec<u64> = body.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
    let [VERSION, incarnation, ref numbers @ ..] = numbers[..] else { return None };
    let numbers = numbers.try_into().ok().filter(|_| crc32c::crc32c(body) == u32::from_le_bytes(*crc))?;
    Some((incarnation == me.incarnation.get()).then_some(numbers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    fn entries(range: Range<u64>) -> Range<Index> {
        Index::new(range.start)..Index::new(range.end)
    }

    #[test]
    fn only_deaths_at_the_same_entry_add_up() {
        for (running, suspect, applied, expected) in [
            (None, None, 0, None),
            (Some(5..9), None, 0, Some((5..9, 1))),
            (Some(7..8), Some((5..9, 1)), 0, Some((7..8, 2))),
            (Some(6..7), Some((7..8, 1)), 0, Some((6..7, 1))),
            (Some(5..9), Some((5..9, 1)), 0, Some((5..9, 1))),
            (None, Some((7..8, 2)), 6, Some((7..8, 2))),
            (None, Some((7..8, 2)), 7, None),
        ] {
            let of = |suspect: Option<(Range<u64>, u64)>| suspect.map(|(range, deaths)| (entries(range), deaths));
            let before = Progress { running: running.map(entries), suspect: of(suspect), ..Progress::default() };
            assert_eq!(
                before.clone().after_restart(Index::new(applied), Index::new(20)).suspect,
                of(expected),
                "{before:?}"
            );
        }
    }

    #[test]
    fn a_process_that_has_left_no_note_may_have_applied_its_whole_log() {
        let passed = |before: Progress| before.after_restart(Index::ZERO, Index::new(20)).passed.get();
        assert_eq!(passed(Progress::default()), 20);
        assert_eq!(passed(Progress { running: Some(entries(7..9)), ..Progress::default() }), 6);
        assert_eq!(passed(Progress { suspect: Some((entries(7..8), 1)), ..Progress::default() }), 6);
        assert_eq!(
            passed(Progress { passed: Index::new(20), running: Some(entries(7..9)), ..Progress::default() }),
            20
        );
    }

    #[test]
    fn a_pledge_is_of_one_disk_and_is_never_misread() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let [me, other] = [7, 8].map(|disk| Member::new(NodeId::new(1), Incarnation::new(disk)));
        let entry = EntryId::new(Term::new(2), Index::new(9));
        write_skip(dir.path(), me, SkipStage::Pledged, entry).expect("written");
        assert_eq!(read_skip(dir.path(), me).expect("whole"), Some((SkipStage::Pledged, entry)));
        assert_eq!(read_skip(dir.path(), other).expect("whole"), None);
        let bytes = fs::read(dir.path().join(SKIP)).expect("readable");
        assert_eq!(bytes[..40], [1u64, 7, 1, 2, 9].map(u64::to_le_bytes).concat());
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 2;
            fs::write(dir.path().join(SKIP), flipped).expect("written");
            assert!(read_skip(dir.path(), me).is_err(), "byte {at}");
        }
    }
}
