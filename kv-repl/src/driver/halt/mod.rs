//! Fatal entries: committed commands that end the process which applies them, by a panic or for
//! lack of memory. The log would repeat them at every start, on every node.
//!
//! ```text
//!            died twice           a peer has applied it: copy its state, restart
//!  Running --------------> Halted --------------------------------------------------> Running
//!                            | skip, if all members are halted there                     ^
//!                            v                                                           |
//!                         Pledged --all have pledged--> Due --restart, rewrite the log---'
//! ```
//!
//! A halted node applies nothing and takes no writes, but it goes on with Raft. So every member
//! gets the entry, and either applies it or halts too. A restart gives it one more try.
//!
//! A skip replaces the entry by a `SKIP` with the same id, in the log of every member. After that,
//! followers, replays and archives need no rule for it. Two logs must never exchange entries while
//! they differ in that way. So a pledged node takes no part in Raft, as if it had crashed, and no
//! log is rewritten before all members have pledged. A pledge is durable, and is revoked only if
//! a member can never give its own.
//!
//! A skip needs every member. Without one, only a recovery drops the entry.
//!
//! | instead | why not |
//! |---|---|
//! | a later entry that says "skip" | every reader of the log would have to look ahead, by any distance |
//! | a majority decides | a member that is not asked may have applied the entry and acknowledged it |
//! | skip automatically | more memory or a corrected release keeps the write, and only an operator knows whether to wait for that |
//! | catch the panic, and go on | memory runs out on one node and not on another, so the states would diverge |
//!
//! | file | job |
//! |---|---|
//! | `record` | the files that outlive the process |
//! | `watch` | notes what the applier is doing |
//! | `skip` | what a skip drops, and the rewriting of the log |

pub(crate) mod record;
pub(crate) mod skip;
mod watch;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::error;

use self::record::{Progress, ProgressFile, SkipStage};
pub(crate) use self::watch::Watch;
use crate::driver::state::replicated::command_in;
use crate::driver::traits::{BoxError, Log, StoredEntries};
use crate::types::{Entry, EntryId, Index, Member, NodeId};

/// After so many deaths at an entry, a node halts there.
pub(crate) const DEATHS_MAX: u64 = 2;

/// The entry at which a node has halted: see [`Health::halt`](crate::health::Health::halt).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Halt {
    /// The entry.
    pub entry: EntryId,
    /// Its encoded command.
    pub command: Bytes,
}

/// Where a node stands with respect to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// It has not got there, or is applying it.
    Before,
    /// It has died there, and can pledge.
    Halted,
    Pledged,
    Skipped,
    /// Its state has the entry.
    Applied,
    /// An earlier process may have applied the entry. It will never pledge.
    Passed,
}

/// What a node knows of fatal entries.
pub(crate) struct Halting {
    pub(crate) me: Member,
    /// The directory of its files, and of the checkpoints.
    pub(crate) dir: PathBuf,
    log: Box<dyn StoredEntries>,
    file: ProgressFile,
    standing: Mutex<Standing>,
    is_halted: AtomicBool,
    /// Whether the standing has a suspect, so that the applier need not lock it.
    has_suspect: AtomicBool,
    pub(crate) halted: Notify,
    /// Whether this node may copy a peer's state: not if the last copy was too much for it.
    pub(crate) may_copy: bool,
    /// The checkpoint that each peer is copying.
    pub(crate) copied: Mutex<BTreeMap<NodeId, File>>,
}

struct Standing {
    progress: Progress,
    halt: Option<Halt>,
    skip: Option<(SkipStage, EntryId)>,
}

impl Halting {
    /// Reads the files of a node that starts with the state after `applied`, and carries out a skip
    /// that is due. `remove_older` removes the checkpoints before that state.
    pub(crate) fn open<L: Log>(
        dir: &Path,
        me: Member,
        log: &mut L,
        applied: EntryId,
        remove_older: impl FnOnce() -> io::Result<()>,
    ) -> Result<Halting, BoxError> {
        let (file, progress) = ProgressFile::open(dir, me)?;
        let mut skip = record::read_skip(dir, me)?;
        let mut progress =
            progress.after_restart(applied.index, crate::driver::traits::LogReader::last(&log.reader()).index);
        let copy = record::read_copy(dir, me);
        let may_copy = copy.is_none_or(|(_, loads_count)| loads_count <= DEATHS_MAX);
        if !may_copy && let Some((_, deaths)) = &mut progress.suspect {
            *deaths = DEATHS_MAX;
        }
        if copy.is_some() {
            record::remove_copy(dir)?;
        }
        match skip {
            Some((SkipStage::Due, entry)) => {
                skip::rewrite(log, entry)?;
                progress.suspect = None;
                file.write(&progress)?;
                record::write_skip(dir, me, SkipStage::Done, entry)?;
                skip = Some((SkipStage::Done, entry));
            }
            // It has copied a state. Other logs may have a `SKIP` in place of that entry.
            Some((SkipStage::Pledged, entry)) if entry.index <= applied.index => {
                log.truncate_prefix(applied)?;
                log.sync()?;
                remove_older()?;
                record::remove_skip(dir)?;
                skip = None;
            }
            _ => {}
        }
        file.write(&progress)?;
        let halting = Halting {
            me,
            dir: dir.to_owned(),
            log: Box::new(log.reader()),
            file,
            has_suspect: progress.suspect.is_some().into(),
            standing: Mutex::new(Standing { progress, halt: None, skip }),
            is_halted: false.into(),
            halted: Notify::new(),
            may_copy,
            copied: Mutex::default(),
        };
        if let Some((SkipStage::Pledged, entry)) = skip {
            let entry = halting.stored(entry).ok_or("the log has lost the entry that is being skipped")?;
            halting.halt_at(&mut halting.standing.lock(), &entry);
        }
        Ok(halting)
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::Acquire)
    }

    pub(crate) fn halt(&self) -> Option<Halt> {
        if self.is_halted() { self.standing.lock().halt.clone() } else { None }
    }

    /// Whether it must take no part in Raft.
    pub(crate) fn has_pledged(&self) -> bool {
        matches!(self.standing.lock().skip, Some((SkipStage::Pledged | SkipStage::Due, _)))
    }

    /// The last entry that it has skipped, or is about to.
    pub(crate) fn skipped(&self) -> Option<EntryId> {
        self.standing.lock().skip.filter(|(stage, _)| *stage != SkipStage::Pledged).map(|(_, entry)| entry)
    }

    pub(crate) fn position(&self, entry: EntryId, has_applied: bool, is_damaged: bool) -> Position {
        let standing = self.standing.lock();
        match standing.skip.filter(|(_, known)| *known == entry) {
            Some((SkipStage::Due | SkipStage::Done, _)) => Position::Skipped,
            _ if has_applied => Position::Applied,
            Some((SkipStage::Pledged, _)) => Position::Pledged,
            None if standing.progress.passed >= entry.index => Position::Passed,
            None if standing.has_died_at(entry) && !is_damaged && self.stored(entry).is_some() => Position::Halted,
            None => Position::Before,
        }
    }

    fn halt_at(&self, standing: &mut Standing, entry: &Entry) {
        let command = Bytes::copy_from_slice(command_in(entry).unwrap_or_default());
        standing.halt = Some(Halt { entry: entry.id(), command });
        standing.progress.halted = entry.index();
        self.is_halted.store(true, Ordering::Release);
        self.halted.notify_one();
        error!(
            entry = %entry.index(),
            "this node has died twice while applying the same entry, and applies no more. Restart it to try again. \
             If another node applies the entry, this one copies that state"
        );
    }

    /// Promises never to apply `entry`, unless a peer has. Returns `false` if this node has not
    /// died there, or is trying again.
    pub(crate) fn pledge(&self, entry: EntryId) -> io::Result<bool> {
        let standing = &mut *self.standing.lock();
        let Some(stored) = self.stored(entry).filter(|_| standing.has_died_at(entry)) else { return Ok(false) };
        if standing.skip.is_none_or(|(_, known)| known != entry) {
            record::write_skip(&self.dir, self.me, SkipStage::Pledged, entry)?;
            standing.skip = Some((SkipStage::Pledged, entry));
        }
        if standing.halt.is_none() {
            self.halt_at(standing, &stored);
        }
        Ok(true)
    }

    /// A member will never pledge, so no log is rewritten.
    pub(crate) fn revoke_pledge(&self) -> io::Result<()> {
        match self.standing.lock().skip {
            Some((SkipStage::Pledged, _)) => record::remove_skip(&self.dir),
            _ => Ok(()),
        }
    }

    /// All members have pledged, so the next start rewrites the log. Returns whether that is news.
    pub(crate) fn decide(&self, entry: EntryId) -> io::Result<bool> {
        let standing = &mut *self.standing.lock();
        let has_pledged = standing.skip == Some((SkipStage::Pledged, entry));
        if has_pledged {
            record::write_skip(&self.dir, self.me, SkipStage::Due, entry)?;
            standing.skip = Some((SkipStage::Due, entry));
        }
        Ok(has_pledged)
    }

    fn stored(&self, id: EntryId) -> Option<Entry> {
        self.log.entries(id.index..id.index.next(), 1).ok()?.pop().filter(|entry| entry.id() == id)
    }
}

impl Standing {
    /// A node that has halted and was restarted may never get to the entry again, because the
    /// others have pledged and there is no leader.
    fn has_died_at(&self, entry: EntryId) -> bool {
        let Progress { passed, running, suspect, .. } = &self.progress;
        let is_suspect = suspect.as_ref().is_some_and(|(entries, _)| *entries == only(entry.index));
        let has_died = match &self.halt {
            Some(halt) => halt.entry == entry,
            None => is_suspect && running.is_none(),
        };
        has_died && *passed < entry.index
    }
}

fn only(index: Index) -> std::ops::Range<Index> {
    index..index.next()
}
