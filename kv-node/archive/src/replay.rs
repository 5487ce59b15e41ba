//! Applies the entries of an archive to a copy, and compares the result with the state hashes that
//! the cluster has recorded.

use std::collections::BTreeMap;

use kv_repl::types::{Entry, EntryId};
use kv_repl::unstable::{Replay, ReplayError};
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Index, ReadView, Store};

use super::names::HashName;
use super::ranges::{Machine, Undecided, settle};
use super::writes::Write;
use super::{Point, SlotsAt};

/// Which of the recorded hashes are compared. Each takes O(1) under a secret of zeros, and O(n)
/// under any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compared {
    All,
    Last,
}

pub(super) struct Replaying<'a> {
    replay: Replay<Machine>,
    hashes: &'a [HashName],
    compared: Compared,
    /// The state at the last recorded hash, if it is not compared yet.
    pending: Option<(EntryId, ReadView)>,
    matches_at: Option<Index>,
    differs_at: Vec<Index>,
    /// Gets the writes of each entry, if the machine lists them.
    pub(super) visit: Option<Visit<'a>>,
    /// The last state with each value of the slots, if these are wanted.
    pub(super) slots: Option<Vec<SlotsAt>>,
}

type Visit<'a> = Box<dyn FnMut(&Write) + 'a>;

/// What speaks for and against a replayed state.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The last entry after which the state had the recorded hash.
    pub matches_at: Option<Index>,
    /// The entries after which it began to have another one.
    pub differs_at: Vec<Index>,
    pub undecided: BTreeMap<Index, Undecided>,
}

impl<'a> Replaying<'a> {
    pub(super) fn new(replay: Replay<Machine>, hashes: &'a [HashName], compared: Compared) -> Self {
        Replaying {
            replay,
            hashes,
            compared,
            pending: None,
            matches_at: None,
            differs_at: Vec::new(),
            visit: None,
            slots: None,
        }
    }

    pub(super) fn last(&self) -> EntryId {
        self.replay.last()
    }

    pub(super) fn store(&self) -> &Store {
        &self.replay.machine().store
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), ReplayError> {
        self.replay.apply(entry)?;
        self.note_slots();
        if let Some((visit, writes)) = self.visit.as_mut().zip(self.replay.machine().writes.as_ref()) {
            writes.iter().filter(|write| write.at.index == entry.index()).for_each(visit);
        }
        if self.recorded(entry.id()).next().is_some() {
            self.pending = Some((entry.id(), self.store().view()));
            if self.compared == Compared::All {
                self.compare();
            }
        }
        Ok(())
    }

    pub(super) fn note_slots(&mut self) {
        let Some(all) = &mut self.slots else { return };
        let setting = self.replay.machine().store.setting(SLOTS_SETTING).cloned().unwrap_or_default();
        let point = Point { index: self.replay.last().index, clock_ms: self.replay.clock_ms() };
        all.pop_if(|last| last.setting == setting);
        all.push(SlotsAt { point, setting });
    }

    /// Two nodes may have recorded a hash for the same entry.
    fn recorded(&self, last: EntryId) -> impl Iterator<Item = &HashName> {
        let from = self.hashes.partition_point(|name| name.last < last);
        self.hashes[from..].iter().take_while(move |name| name.last == last)
    }

    fn compare(&mut self) {
        let Some((last, view)) = self.pending.take() else { return };
        let hash = view.portable_digest();
        if self.recorded(last).any(|name| name.hash == hash) {
            self.matches_at = Some(last.index);
        } else if self.differs_at.last().is_none_or(|before| Some(*before) < self.matches_at) {
            self.differs_at.push(last.index);
        }
    }

    /// The findings about all states so far.
    pub(super) fn findings(&mut self) -> Findings {
        self.compare();
        let undecided = self.replay.machine().undecided.clone();
        Findings { matches_at: self.matches_at, differs_at: self.differs_at.clone(), undecided }
    }
}

impl Findings {
    /// Whether nothing speaks against the state.
    pub fn is_certain(&self) -> bool {
        self.differs_at.is_empty() && self.undecided.is_empty()
    }

    /// Settles the entries that have written a pair of a later copy.
    pub(super) fn settle_by(&mut self, copy: &ReadView) {
        if !self.undecided.is_empty() {
            let versions = copy.stored().flat_map(|(_, pair)| [pair.version.index, pair.created]);
            versions.for_each(|index| settle(&mut self.undecided, index));
        }
    }
}
