//! Gets back entries that the disk has lost while this node runs.
//!
//! A running node still knows index and term of each entry, so nothing has to be proven: an entry
//! with both is the same in every log (Log Matching, Raft paper, section 5.3). It comes from this
//! node's memory or from another node, and is stored a second time.
//!
//! | the lost entry | meanwhile, this node |
//! |---|---|
//! | was given to the state machine | goes on as before. The entry is committed, and its effect is in the state |
//! | is in memory only | acknowledges nothing from that entry on |
//! | is neither | also applies nothing from that entry on, and does not lead |
//!
//! It votes in any case, since it knows its term, its vote and its last entry. If it crashes before
//! the entry is back, `log_repair` goes on from there.
//!
//! A follower that needs the entry from this node gets a checkpoint, or gets the entries from
//! another leader.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::io::{Output, ReadLog};
use super::{Cause, Raft, State};
use crate::message::{FetchEntries, FetchEntriesReply, FetchResult, Message};
use crate::planted::{self, Mistake};
use crate::types::{Entries, Entry, EntryId, Index, Member};

/// After this many election timeouts, nodes are asked again for entries that none of them had and
/// that this node has applied.
const REFUSED_PAUSE: u32 = 60;

/// The entries that are still lost, and which node to ask next.
pub(super) struct EntryRepair {
    /// As [`Raft::handle_unreadable`] last had them, in order.
    lost: Vec<Range<Index>>,
    /// Other entries that could not be read when a peer needed them. Perhaps they can be read now.
    failed: BTreeSet<Index>,
    step: RepairPhase,
    /// How many requests have been sent. Each goes to another node than the one before.
    asked: usize,
    /// How many answers in a row were without the entries.
    refused: usize,
    /// Token of the present request. All nodes that are asked get the same one until a reply is
    /// accepted, since a large reply may take longer than the time after which the next node is
    /// asked.
    token: Option<u64>,
}

enum RepairPhase {
    /// At this time, another node is asked, or the same one again.
    Asking(Duration),
    /// These entries are being written. The disk may take long, so no others are fetched meanwhile.
    Writing(Entries),
}

impl EntryRepair {
    /// All lost entries. Those that could not be read once come last.
    fn parts(&self) -> impl Iterator<Item = Range<Index>> {
        let is_listed = |index: &Index| self.lost.iter().any(|range| range.contains(index));
        let failed = self.failed.iter().copied().filter(move |index| !is_listed(index));
        self.lost.iter().cloned().chain(failed.map(|index| index..index.next()))
    }

    /// Removes the entries from `first` on, up to and without `end`.
    fn remove(&mut self, first: Index, end: Index) {
        let around = |range: Range<Index>| [range.start..range.end.min(first), range.start.max(end)..range.end];
        let left = std::mem::take(&mut self.lost).into_iter().flat_map(around);
        self.lost = left.filter(|range| range.start < range.end).collect();
        self.failed.retain(|index| *index < first || end <= *index);
    }

    fn ask_at(&mut self, at: Duration) {
        if let RepairPhase::Asking(before) = &mut self.step {
            *before = at;
        }
    }

    /// Returns the output that stores these entries again.
    fn write(&mut self, entries: Entries) -> Output {
        (self.step, self.token, self.refused) = (RepairPhase::Writing(entries.clone()), None, 0);
        Output::StoreAgain(entries)
    }

    fn deadline(&self) -> Option<Duration> {
        if let RepairPhase::Asking(at) = self.step { Some(at) } else { None }
    }
}

impl Raft {
    /// Exactly these entries of the log can no longer be read, although they were durable. The core
    /// gets them back with [`Output::StoreAgain`]. Call this again when others are lost, or these
    /// are not lost any more.
    ///
    /// Entries that were lost before the start are not meant: see [`super::Boot::lost`].
    pub fn handle_unreadable(&mut self, now: Duration, lost: &[Range<Index>]) {
        self.note_input(now);
        let first = self.log.base().index.next();
        let end = self.log.last().index.next();
        let within = |range: &Range<Index>| range.start.max(first)..range.end.min(end);
        let lost: Vec<_> = lost.iter().map(within).filter(|range| range.start < range.end).collect();
        self.begin_entry_repair();
        self.change_lost(|mending| {
            if mending.lost != lost {
                (mending.lost, mending.refused) = (lost, 0);
                mending.ask_at(now);
            }
        });
        self.lost_more();
    }

    /// The entry of an [`Output::Unreadable`] is to be got back. Unlike the entries of
    /// [`Raft::handle_unreadable`], it is read again now and then, since the error may have passed.
    pub fn handle_read_failure(&mut self, now: Duration, index: Index) {
        self.note_input(now);
        if index > self.log.base().index && index <= self.log.last().index {
            self.begin_entry_repair();
            self.change_lost(|mending| _ = mending.failed.insert(index));
            self.lost_more();
        }
    }

    fn begin_entry_repair(&mut self) {
        // Entries that were lost before the start come first.
        if self.mending.is_none() && !self.is_damaged() {
            let lost = Vec::new();
            let failed = BTreeSet::new();
            let step = RepairPhase::Asking(self.now);
            self.mending = Some(EntryRepair { lost, failed, step, asked: 0, refused: 0, token: None });
        }
    }

    fn lost_more(&mut self) {
        if self.lacks_entry_to_apply().is_some() && matches!(self.state, State::Leader(_)) {
            self.cause = Cause::EntryLost;
            self.step_down();
        }
        // Acknowledgements may have waited for entries that can be read again.
        self.release();
    }

    /// These entries were read from the log for another node, or to see whether that is possible.
    pub(super) fn were_read(&mut self, entries: &[Entry]) {
        if self.mending.as_ref().is_some_and(|mending| !mending.failed.is_empty()) {
            self.change_lost(|mending| entries.iter().for_each(|entry| _ = mending.failed.remove(&entry.index())));
            self.release();
        }
    }

    /// These entries are durable: those of an [`Output::StoreAgain`], or others that the driver had
    /// copies of.
    pub fn handle_stored_again(&mut self, now: Duration, entries: &[Entry]) {
        self.note_input(now);
        self.end_writing(entries, self.now);
        // Between copies that could be read, others may still be lost.
        for run in entries.chunk_by(|one, next| one.index().next() == next.index()) {
            self.no_longer_lost(run[0].index(), run[run.len() - 1].index().next());
        }
        // Acknowledgements may have waited for them.
        self.release();
    }

    /// The disk has no room for these entries of an [`Output::StoreAgain`]. The core tries again
    /// later.
    pub fn handle_not_stored(&mut self, now: Duration, entries: &[Entry]) {
        self.note_input(now);
        self.end_writing(entries, self.now + self.options.election_timeout_max);
    }

    fn end_writing(&mut self, entries: &[Entry], ask_at: Duration) {
        if let Some(mending) = &mut self.mending
            && matches!(&mending.step, RepairPhase::Writing(written) if written.last() == entries.last())
        {
            mending.step = RepairPhase::Asking(ask_at);
        }
    }

    /// These entries are stored again, or others have taken their place.
    pub(super) fn no_longer_lost(&mut self, first: Index, end: Index) {
        let is_concerned = |mending: &EntryRepair| mending.parts().any(|lost| first < lost.end && lost.start < end);
        if self.mending.as_ref().is_some_and(is_concerned) {
            let now = self.now;
            self.change_lost(|mending| {
                mending.remove(first, end);
                (mending.token, mending.refused) = (None, 0);
                mending.ask_at(now);
            });
        }
    }

    fn change_lost(&mut self, change: impl FnOnce(&mut EntryRepair)) {
        let has_lacked = self.lacks_entry_to_apply().is_some();
        let Some(mending) = &mut self.mending else { return };
        change(mending);
        if mending.parts().next().is_none() {
            self.mending = None;
        }
        if has_lacked && self.lacks_entry_to_apply().is_none() {
            self.reset_election_timer();
        }
    }

    /// The first lost entry that has not been given to the state machine.
    pub(super) fn first_unsound(&self) -> Option<Index> {
        let next = self.handed_out.next();
        let lost = self.mending.iter().flat_map(EntryRepair::parts);
        lost.filter(|range| range.end > next).map(|range| range.start.max(next)).min()
    }

    /// That entry, if it is not in memory either.
    pub(crate) fn lacks_entry_to_apply(&self) -> Option<Index> {
        self.first_unsound().filter(|first| *first < self.log.tail_first())
    }

    /// The log as it is now is on the disk up to here, and can be read there.
    pub(super) fn durable_and_sound(&self) -> Index {
        let durable = self.writes.durable();
        match self.first_unsound() {
            Some(first) if !planted::is(Mistake::UnreadableCountsAsDurable) => durable.min(first.prev()),
            _ => durable,
        }
    }

    pub(super) fn entry_repair_deadline(&self) -> Option<Duration> {
        self.mending.as_ref().and_then(EntryRepair::deadline)
    }

    /// Takes a part of the lost entries from memory, or asks another node for it, if it is time to.
    pub(super) fn advance_entry_repair(&mut self) {
        let now = self.now;
        let leader = self.followed();
        let is_due = |mending: &&mut EntryRepair| mending.deadline().is_some_and(|at| now >= at);
        let Some(mending) = self.mending.as_mut().filter(is_due) else { return };
        mending.ask_at(now + self.options.election_timeout_max);
        let mut others: Vec<Member> = self.connections.keys().copied().collect();
        // If the leader's log begins later, it sends a checkpoint. This node needs that only if it
        // has not applied the entry, and no other node has it.
        others.sort_by_key(|other| Some(*other) == leader);
        // If no other node has the entries of the first range, another range may still come back.
        let parts: Vec<Range<Index>> = mending.parts().collect();
        let nth = mending.asked / others.len().max(1) % parts.len();
        let part = parts[nth].clone();
        let found = self.log.entries(part.start, self.options.message_bytes_max);
        if !found.is_empty() {
            let count = found.partition_point(|entry| entry.index() < part.end);
            return self.outputs.push_back(mending.write(found.part(0..count)));
        }
        self.last_token += 1;
        if nth >= mending.lost.len() {
            let peer = self.me;
            let token = self.last_token;
            let from = part.start;
            self.outputs.push_back(Output::ReadLog(ReadLog { peer, token, from, bytes_max: 1 }));
        }
        // The last entry of the log can be asked for as soon as another one follows.
        let next = part.end.min(self.log.last().index);
        let asked = mending.asked;
        mending.asked += 1;
        let (Some(to), Some(term)) = (others.get(asked % others.len().max(1)), self.log.term(next)) else { return };
        if part.start < next {
            let token = *mending.token.get_or_insert(self.last_token);
            let next = EntryId::new(term, next);
            let request = FetchEntries { term: self.hard_state.term, token, first: part.start, next };
            self.send(*to, Message::FetchEntries(request));
        }
    }

    /// Takes the answer to a request of [`Raft::advance_entry_repair`]. Returns any other answer.
    pub(super) fn take_fetched(&mut self, reply: FetchEntriesReply) -> Option<FetchEntriesReply> {
        let soon = self.now + self.options.heartbeat_interval;
        let others = self.connections.len();
        let is_applied = self.lacks_entry_to_apply().is_none();
        let Some(mending) = self.mending.as_mut().filter(|mending| mending.token == Some(reply.token)) else {
            return Some(reply);
        };
        // This node's log may have changed since it asked.
        let is_own = |entries: &Entries| entries.iter().all(|entry| self.log.contains(entry.id()));
        match reply.result {
            FetchResult::Entries(entries) if !entries.is_empty() && is_own(&entries) => {
                self.outputs.push_back(mending.write(entries));
            }
            _ => {
                mending.refused += 1;
                // A leader that has truncated its log offers a checkpoint each time it is asked.
                let is_vain = is_applied && mending.refused >= others * mending.parts().count();
                let later = self.now + self.options.election_timeout_max * REFUSED_PAUSE;
                mending.ask_at(if is_vain { later } else { soon });
            }
        }
        None
    }
}
