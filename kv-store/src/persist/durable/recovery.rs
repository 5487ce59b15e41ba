//! Opens a directory: reads the newest intact checkpoint and replays the log after it.
//!
//! 1. Open the log. This locks the directory, syncs its files, and cuts an incomplete end.
//! 2. Read the newest intact checkpoint. A checkpoint of another format is not damage, and ends
//!    the opening with an error.
//! 3. Find the secret of the store, and refuse files of other stores ([`find_secret`]).
//! 4. Compare the log with the checkpoint ([`verdict`]), and repair the log if that is needed and
//!    allowed.
//! 5. Make sure that the log holds the secret. Draw one if the store is new ([`store_secret`]).
//! 6. Apply the log entries after the checkpoint.
//!
//! A crash at any point can be recovered by the same steps. Before step 4, only unfinished writes
//! are removed. Step 4 removes only entries that the checkpoint covers or that the caller gave up.
//! It renames newer checkpoints before it changes the log, because the log then reuses their
//! indexes for other entries.

use std::path::Path;
use std::sync::Arc;

use kv_wal::fs::Fs;
use kv_wal::{Damage, Index, Log, Report};
use tracing::warn;

use super::backups::refuse_unfinished;
use super::checkpoints::{Checkpoints, Loaded};
use super::identity::Identity;
use super::journal::{self, AppliedState, Journal, id_of};
use super::{CorruptCheckpoint, DurableError, DurableOptions};
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::outcome::Outcome;

/// The log pads each batch to a multiple of this size.
const LOG_PAGE_BYTES: u64 = 4096;

/// What [`DurableStore::open`](super::DurableStore::open) found and did.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Recovered {
    /// The last entry. The state includes it.
    pub last: Index,
    /// The last entry of the checkpoint that was used.
    pub checkpoint: Option<Index>,
    /// How many log entries were applied after the checkpoint.
    pub entries_replayed: u64,
    /// Corrupt checkpoints that were skipped, newest first. The log covers them, so no data is
    /// missing.
    pub damaged_checkpoints: Vec<CorruptCheckpoint>,
    /// Lost entries that were given up because of [`DurableOptions::give_up_lost`]. All entries
    /// after the first of them are given up too.
    pub given_up: Vec<Damage>,
    /// What opening the log found.
    pub log: kv_wal::Recovery,
}

/// An open store, without threads.
pub(super) struct Opened {
    pub(super) journal: Journal,
    pub(super) applied: AppliedState,
    pub(super) checkpoints: Checkpoints,
    pub(super) recovered: Recovered,
}

pub(super) fn open(fs: Arc<dyn Fs>, dir: &Path, options: &DurableOptions) -> Result<Opened, DurableError> {
    let mut log_options = kv_wal::Options::default().with_segment_bytes(options.segment_bytes);
    log_options.prepare_ahead = options.in_background;
    let (mut log, recovery) = Log::open_with(fs.clone(), dir, log_options)?;
    refuse_unfinished(&*fs, dir)?;
    let mut checkpoints = Checkpoints::open(fs.clone(), dir)?;
    let (loaded, damaged_checkpoints) = checkpoints.load_newest()?;

    let secret = find_secret(&log, &recovery.report, loaded.as_ref(), &damaged_checkpoints, dir)?;
    let found = FoundCheckpoints { checkpoints: &checkpoints, loaded: loaded.as_ref(), damaged: &damaged_checkpoints };
    let given_up = reconcile(&mut log, &found, options, dir)?;
    let identity = store_secret(&mut log, secret, &*fs, dir)?;

    let checkpoint = loaded.as_ref().map(|loaded| loaded.last);
    let mut store = loaded.map_or_else(|| Store::new(identity.secret), |loaded| loaded.store);
    // There is no other replica that might not know the newest ops. An older release refuses the
    // directory once it has one of them: see `identity.rs`.
    store.set_level(Store::LEVEL_MAX);
    store.never_chunk();
    let mut applied = AppliedState { store, last: checkpoint.unwrap_or(Index::ZERO) };
    let replayed_bytes = replay(&log, &mut applied, dir)?;

    let recovered = Recovered {
        last: applied.last,
        checkpoint,
        entries_replayed: applied.last.since(checkpoint.unwrap_or(Index::ZERO)),
        damaged_checkpoints,
        given_up,
        log: recovery,
    };
    let journal = Journal::new(log, identity, &applied, replayed_bytes);
    Ok(Opened { journal, applied, checkpoints, recovered })
}

/// Where the secret of the store comes from.
enum SecretSource {
    Log(Identity),
    /// The log has lost it and must store it again.
    Checkpoint(Identity),
    /// The store is new, or all its writes are lost: draw a new secret.
    Random,
}

/// Finds the secret, and refuses files of other stores and programs.
///
/// | secret in the log | checkpoint | log | result |
/// |---|---|---|---|
/// | yes | none, or the same secret | | the secret of the log |
/// | yes | another secret | | error: the checkpoint is foreign |
/// | yes | the same secret, but ops of a higher level | | that of the checkpoint, with the level |
/// | in a newer format | | | error: a newer release is needed |
/// | no, but other data | | | error: the log is foreign |
/// | no | intact | | the secret of the checkpoint |
/// | no | none, or all corrupt | corrupt | a new one: all writes are lost |
/// | no | none | empty | a new one: this is the first opening |
/// | no | all corrupt | empty | error: there is no data left |
/// | no | none, or all corrupt | intact, with entries | error: the log is foreign |
///
/// Our log begins with the secret, and each batch repeats it. So a corrupt log without a secret has
/// lost all writes, and [`verdict`] then decides whether they may be given up.
fn find_secret(
    log: &Log,
    report: &Report,
    checkpoint: Option<&Loaded>,
    damaged: &[CorruptCheckpoint],
    dir: &Path,
) -> Result<SecretSource, DurableError> {
    let stored = log.state().map(|state| Identity::decode(&state)).transpose();
    let stored = stored.map_err(|error| error.at(dir))?;
    let is_damaged = matches!(report, Report::Damaged { .. });
    let is_new = log.last().index == Index::ZERO;
    match (stored, checkpoint) {
        (Some(stored), Some(loaded)) if loaded.identity.secret != stored.secret => {
            Err(DurableError::Foreign { path: loaded.path.clone() })
        }
        (Some(stored), Some(loaded)) if loaded.identity.level > stored.level => {
            Ok(SecretSource::Checkpoint(loaded.identity))
        }
        (Some(stored), _) => Ok(SecretSource::Log(stored)),
        (None, Some(loaded)) => Ok(SecretSource::Checkpoint(loaded.identity)),
        (None, None) if is_damaged || (is_new && damaged.is_empty()) => Ok(SecretSource::Random),
        (None, None) if is_new => Err(gap(log, None, damaged, dir)),
        (None, None) => Err(DurableError::Foreign { path: dir.to_owned() }),
    }
}

/// Makes sure that the log holds the secret, durably, before anything depends on it.
fn store_secret(log: &mut Log, source: SecretSource, fs: &dyn Fs, dir: &Path) -> Result<Identity, DurableError> {
    let identity = match source {
        SecretSource::Log(identity) if !log.is_state_in_doubt() => return Ok(identity),
        SecretSource::Log(identity) | SecretSource::Checkpoint(identity) => identity,
        SecretSource::Random => {
            let mut secret = [0; 32];
            fs.random(&mut secret).map_err(DurableError::checkpoint("generate a secret for", dir))?;
            Identity::new(secret)
        }
    };
    log.append(&[], Some(&identity.encode()))?;
    log.sync()?;
    Ok(identity)
}

/// What to do with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Use it as it is.
    Keep,
    /// The checkpoint covers all lost entries: remove the entries that it covers.
    Shorten,
    /// Remove all entries and start again after the checkpoint. This gives up the entries after it.
    Restart,
    /// Remove the entries from this one on. This gives them up.
    CutBefore(Index),
    /// Refuse: entries between the checkpoint and the log are missing.
    Gap,
    /// Refuse: entries after the checkpoint are lost.
    Lost,
    /// Refuse: the log ends before a checkpoint that was written from it.
    EndsEarly,
}

/// The last entries of two checkpoints: the one that was read, and the newest one, which may be
/// corrupt. The log once held all entries of both. Both are 0 if there is no checkpoint.
#[derive(Clone, Copy, Debug)]
struct Ends {
    read: Index,
    newest: Index,
}

/// Decides whether the log continues the checkpoint. `lost` are the ranges that the log has lost.
///
/// | log begins | lost after the checkpoint | ends before the newest one | give up | verdict |
/// |---|---|---|---|---|
/// | after it     | any | any | any | `Gap`: nothing can fill it |
/// | at or before | no  | no  | any | `Keep`, or `Shorten` if an earlier entry is lost |
/// | at or before | no  | yes | no  | `EndsEarly`: log files are missing |
/// | at or before | yes | any | no  | `Lost` |
/// | at or before | no  | yes, and before the one read | yes | `Restart` |
/// | at or before | no  | yes, but after the one read | yes | `CutBefore` the next entry |
/// | at or before | from the first entry after it | any | yes | `Restart` |
/// | at or before | later | any | yes | `CutBefore` the first lost entry |
fn verdict(base: Index, last: Index, lost: &[Damage], checkpoint: Ends, give_up: bool) -> Verdict {
    let after = lost.iter().find(|range| range.last.is_none_or(|end| end > checkpoint.read));
    let ends_early = last < checkpoint.newest;
    match (after, ends_early, give_up) {
        _ if base > checkpoint.read => Verdict::Gap,
        (None, false, _) if lost.is_empty() => Verdict::Keep,
        (None, false, _) => Verdict::Shorten,
        (None, true, false) => Verdict::EndsEarly,
        (Some(_), _, false) => Verdict::Lost,
        (None, true, true) if last < checkpoint.read => Verdict::Restart,
        (None, true, true) => Verdict::CutBefore(last.next()),
        (Some(range), _, true) if range.first <= checkpoint.read.next() => Verdict::Restart,
        (Some(range), _, true) => Verdict::CutBefore(range.first),
    }
}

/// The checkpoints of the directory.
struct FoundCheckpoints<'a> {
    checkpoints: &'a Checkpoints,
    loaded: Option<&'a Loaded>,
    damaged: &'a [CorruptCheckpoint],
}

impl FoundCheckpoints<'_> {
    fn ends(&self) -> Ends {
        let read = self.loaded.map_or(Index::ZERO, |loaded| loaded.last);
        // Corrupt checkpoints are newer than the one that was read.
        Ends { read, newest: self.damaged.first().map_or(read, |damaged| damaged.last) }
    }
}

/// Makes the log continue the checkpoint. Returns the entries that were given up for it.
fn reconcile(
    log: &mut Log,
    found: &FoundCheckpoints<'_>,
    options: &DurableOptions,
    dir: &Path,
) -> Result<Vec<Damage>, DurableError> {
    let base = log.base().index;
    let last = log.last().index;
    let ranges = log.damage();
    let ends = found.ends();
    let dir = dir.to_owned();
    let or_all_after = |last: Index, ranges: Vec<Damage>| {
        if ranges.is_empty() { vec![Damage { first: last.next(), last: None }] } else { ranges }
    };
    let given_up = match verdict(base, last, &ranges, ends, options.give_up_lost) {
        Verdict::Keep => return Ok(Vec::new()),
        Verdict::Gap => return Err(gap(log, found.loaded, found.damaged, &dir)),
        Verdict::Lost => return Err(DurableError::Lost { dir, ranges }),
        Verdict::EndsEarly => {
            return Err(DurableError::LogEndsEarly { dir, log_last: last, checkpoint: ends.newest });
        }
        Verdict::Shorten => Vec::new(),
        Verdict::Restart => {
            found.checkpoints.give_up_after(ends.read)?;
            log.reset(id_of(ends.read))?;
            or_all_after(ends.read, ranges)
        }
        Verdict::CutBefore(first) => {
            found.checkpoints.give_up_after(first.prev())?;
            log.truncate_suffix(first.prev())?;
            or_all_after(first.prev(), ranges)
        }
    };
    if !log.damage().is_empty() {
        log.truncate_prefix(id_of(ends.read))?;
    }
    log.sync()?;
    for range in &given_up {
        warn!(dir = %dir.display(), %range, "discarded the lost writes and all later ones, as requested");
    }
    Ok(given_up)
}

fn gap(log: &Log, loaded: Option<&Loaded>, damaged: &[CorruptCheckpoint], dir: &Path) -> DurableError {
    let dir = dir.to_owned();
    let checkpoint = loaded.map(|loaded| loaded.last);
    let damaged = damaged.iter().map(|damaged| damaged.path.clone()).collect();
    DurableError::Gap { dir, log_base: log.base().index, checkpoint, damaged }
}

/// Applies the entries after the state, and returns their size in bytes.
fn replay(log: &Log, applied: &mut AppliedState, dir: &Path) -> Result<u64, DurableError> {
    let mut bytes = 0_u64;
    let mut end = std::ptr::null();
    let last = log.last().index;
    for entry in log.reader().iter(applied.last.next()..last.next()) {
        let entry = entry?;
        let unknown = |source| DurableError::UnknownEntry { index: entry.index(), source };
        if !journal::is_known(&entry) {
            return Err(unknown(None));
        }
        // A store skips an op that it cannot decode. Here such an op comes from another release.
        if let Some(Outcome::Invalid) = applied.apply(&entry) {
            return Err(unknown(Op::decode(&entry.payload()).err()));
        }
        // The log pads batches to whole pages. An entry that does not directly follow the previous
        // one in memory begins a new batch.
        let frame = entry.frame().as_ptr_range();
        bytes = if frame.start == end { bytes } else { bytes.next_multiple_of(LOG_PAGE_BYTES) };
        bytes += entry.frame().len() as u64;
        end = frame.end;
    }
    if applied.last < last {
        // The reader returns every entry or an error, but this must not depend on it.
        let range = Damage { first: applied.last.next(), last: Some(last) };
        return Err(DurableError::Lost { dir: dir.to_owned(), ranges: vec![range] });
    }
    Ok(bytes.next_multiple_of(LOG_PAGE_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::expiry::ExpiryCondition;
    use crate::persist::durable::DurableStore;

    /// An older release must not skip an op that it does not know.
    #[test]
    fn an_op_above_the_known_level_ends_the_opening() {
        let dir = tempfile::tempdir().unwrap();
        let options = DurableOptions { in_background: false, uses_fast_hash: false, ..DurableOptions::default() };
        let (store, _) = DurableStore::open(dir.path(), options).unwrap();
        store.put(b"k", b"v").unwrap();
        let (condition, want_value) = (ExpiryCondition::Always, false);
        let outcome = store.apply(&Op::ExpireIn { key: b"k", after_ms: -1, condition, want_value }).unwrap();
        assert_eq!(outcome, Outcome::Done);
        store.close().unwrap();

        let (log, _) = Log::open(dir.path(), kv_wal::Options::default()).unwrap();
        let mut applied = AppliedState { store: Store::new([7; 32]), last: Index::ZERO };
        assert_eq!(applied.store.level(), 1);
        let error = replay(&log, &mut applied, dir.path()).unwrap_err();
        assert!(matches!(error, DurableError::UnknownEntry { index, .. } if index == Index::new(2)), "{error}");
    }

    fn lost(first: u64, last: Option<u64>) -> Vec<Damage> {
        vec![Damage { first: Index::new(first), last: last.map(Index::new) }]
    }

    /// Every row of the table. The checkpoint ends with entry 10.
    #[test]
    fn every_verdict() {
        let check = |base, last, lost: &[Damage], refused, given_up| {
            let ends = Ends { read: Index::new(10), newest: Index::new(15) };
            let of = |give_up, ends| verdict(Index::new(base), Index::new(last), lost, ends, give_up);
            let sound = Ends { newest: ends.read, ..ends };
            assert_eq!((of(false, sound), of(true, sound)), (refused, given_up), "{base} {last} {lost:?}");
            if last >= 15 {
                assert_eq!((of(false, ends), of(true, ends)), (refused, given_up), "{base} {last} {lost:?}");
            }
        };
        use Verdict::*;
        check(11, 20, &[], Gap, Gap);
        check(11, 20, &lost(12, None), Gap, Gap);
        check(10, 10, &[], Keep, Keep);
        check(0, 20, &[], Keep, Keep);
        check(0, 20, &lost(3, Some(10)), Shorten, Shorten);
        check(0, 9, &[], EndsEarly, Restart);
        check(0, 9, &lost(3, Some(5)), EndsEarly, Restart);
        check(0, 9, &lost(10, None), Lost, Restart);
        check(0, 20, &lost(9, Some(11)), Lost, Restart);
        check(0, 20, &lost(11, Some(11)), Lost, Restart);
        check(0, 20, &lost(12, Some(13)), Lost, CutBefore(Index::new(12)));
        check(0, 20, &lost(21, None), Lost, CutBefore(Index::new(21)));
    }

    /// The log once held all entries of a checkpoint, even if the checkpoint is corrupt now.
    #[test]
    fn a_log_that_ends_before_a_damaged_checkpoint_is_incomplete() {
        let ends = Ends { read: Index::new(10), newest: Index::new(15) };
        let of = |last, give_up| verdict(Index::ZERO, Index::new(last), &[], ends, give_up);
        use Verdict::*;
        assert_eq!((of(15, false), of(15, true)), (Keep, Keep));
        assert_eq!((of(14, false), of(14, true)), (EndsEarly, CutBefore(Index::new(15))));
        assert_eq!((of(10, false), of(10, true)), (EndsEarly, CutBefore(Index::new(11))));
        assert_eq!((of(9, false), of(9, true)), (EndsEarly, Restart));
    }
}
