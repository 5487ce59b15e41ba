//! What a shared log keeps in memory for one group, and how each record changes that.

use std::sync::Arc;

use parking_lot::RwLock;

use super::places::Places;
use super::record::{Content, Cuts, GroupState, Status};
use crate::types::{EntryId, Index};

/// A group, including the changes that are not durable.
#[derive(Default)]
pub(super) struct Group {
    pub(super) state: GroupState,
    /// The last entry, which may be lost.
    pub(super) last: EntryId,
    /// The newest record, and the newest one with a state. Zero if there is none.
    pub(super) last_record: Index,
    pub(super) state_record: Index,
    pub(super) cuts: Cuts,
    /// The durable entries.
    pub(super) places: Arc<RwLock<Places>>,
    pub(super) unsynced: Vec<EntriesEdit>,
    /// There is a `GroupLog` for it.
    pub(super) is_used: bool,
    /// The newest record when the group could not be written again. Zero if that never failed.
    pub(super) stuck_at: Index,
}

/// A change of a group's entries.
pub(super) enum EntriesEdit {
    Push { id: EntryId, record: Index, bytes: u64 },
    Put { id: EntryId, record: Index, bytes: u64 },
    Rebase(EntryId),
    Reset(EntryId),
}

impl Group {
    /// The index from which this content, as the next record, removes the group's entries.
    pub(super) fn cut_by(&self, content: &Content) -> Option<Index> {
        match content {
            // An earlier group with this number may have had entries.
            _ if self.last_record == Index::ZERO => Some(Index::ZERO),
            Content::State { is_reset: true, .. } | Content::Removed => Some(Index::ZERO),
            Content::Entry(entry) => Some(entry.index()).filter(|index| *index <= self.last.index),
            Content::State { .. } | Content::Copy(_) => None,
        }
    }

    /// Takes the group's next record, which has `bytes` bytes.
    pub(super) fn note(&mut self, record: Index, content: Content, bytes: u64) {
        if let Some(index) = self.cut_by(&content) {
            self.cuts = Cuts { record, index, earlier_record: self.cuts.record };
        }
        self.last_record = record;
        match content {
            Content::Entry(entry) => {
                self.last = entry.id();
                self.unsynced.push(EntriesEdit::Push { id: entry.id(), record, bytes });
            }
            Content::Copy(entry) => {
                if entry.index() >= self.last.index {
                    self.last = entry.id();
                }
                self.unsynced.push(EntriesEdit::Put { id: entry.id(), record, bytes });
            }
            Content::State { state, is_reset, last } => {
                let last = last.unwrap_or(self.last);
                self.last = if is_reset || last.index <= state.base.index { state.base } else { last };
                self.unsynced.push(if is_reset {
                    EntriesEdit::Reset(state.base)
                } else {
                    EntriesEdit::Rebase(state.base)
                });
                (self.state, self.state_record) = (state, record);
            }
            Content::Removed => {}
        }
    }

    /// Shows readers the changes, which are durable.
    pub(super) fn publish(&mut self) {
        let mut places = self.places.write();
        for change in self.unsynced.drain(..) {
            match change {
                EntriesEdit::Push { id, record, bytes } => places.push(id, record, bytes),
                EntriesEdit::Put { id, record, bytes } => places.put(id, record, bytes),
                EntriesEdit::Rebase(base) => places.rebase(base),
                EntriesEdit::Reset(base) => places.reset(base),
            }
        }
        places.end_with(self.last);
    }

    /// The oldest record that the group needs.
    pub(super) fn oldest_record(&self) -> Option<Index> {
        let state = Some(self.state_record).filter(|record| *record > Index::ZERO);
        self.places.read().oldest_record().into_iter().chain(state).min()
    }

    /// A record that stores the state and the end of the log again.
    pub(super) fn restated(&self) -> Content {
        Content::State { state: self.state.clone(), is_reset: false, last: Some(self.last) }
    }

    /// The group's part of a summary of the records from `from` on.
    pub(super) fn status(&self, group: u64, from: Index) -> Status {
        let Group { last, last_record, state_record, cuts, .. } = *self;
        let state = (state_record >= from).then(|| self.state.clone());
        Status { group, last_record, last, state_record, cuts, state }
    }
}
