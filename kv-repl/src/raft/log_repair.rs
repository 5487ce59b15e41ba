//! Repairs a log that has lost entries, with the help of other nodes' logs.
//!
//! A node with a corrupt log votes as before, but acknowledges nothing and does not stand for
//! election. The lost entries may be committed because this node acknowledged them, so it must not
//! forget that it had them. Its votes keep their worth, since it still knows its term, its vote and
//! its last entry (Raft paper, section 5.4.1). It cannot lead, since it could not send its log. It
//! acknowledges no new entries, since entries after a hole are of no use. A node that has lost even
//! its last entry or its vote has to begin again as a new member.
//!
//! ```text
//!   own log     | 4 4 4 ? ? ? 6 6 |       FetchEntries: what is between entry 3 and entry 7 of term 6?
//!   another's   | 4 4 4 4 5 6 6 6 6 |     FetchEntriesReply: 4 5 6
//! ```
//!
//! If another log contains the entry after the hole, with the same index and term, then all entries
//! before it are the same in both logs (Log Matching, section 5.3). So that log has exactly the
//! lost entries. This holds for the log of any node. It needs no leader, so a cluster heals even if
//! every node has lost something and none can lead. Ranges are repaired one after the other, piece
//! by piece.
//!
//! There are two other ways out:
//!
//! - The leader's log begins after the hole, or has the same hole. Then the leader sends a
//!   checkpoint, which covers the lost entries.
//! - The leader's log does not contain the entry after the hole. Then the lost entries were never
//!   committed, and the driver is told to replace the disk, provided that the leader has a majority
//!   without this node.
//!
//! A checkpoint may end within a hole. The log then begins after the checkpoint's last entry,
//! although the lost entry in that place may have been another one. If it was, the entries after it
//! were never committed and no leader has them, so they are replaced like any other conflicting
//! suffix. Until then they count for nothing.
//!
//! Only a leader that has a quorum without this node may give its disk up, and only in its own
//! term. Otherwise no quorum might remain, and a former leader may lack committed entries. The log
//! is then set aside and marked, so renaming it back does not revive the old member.
//!
//! | instead | why not |
//! |---|---|
//! | truncate the log at the hole | that discards acknowledged entries, which are lost if the leader crashes before it has sent them again |
//! | discard single entries by a quorum | that needs another protocol, whose bugs lose data. A lost disk has to be replaced anyway |

use std::time::Duration;

use super::io::{LogReadResult, Lost, Output, ReadLog};
use super::log::{Log, end_of_chain};
use super::{Raft, State};
use crate::message::{FetchEntries, FetchEntriesReply, FetchResult, Message};
use crate::types::{Configuration, Entries, Entry, EntryId, Index, Member};

/// The holes in this node's log, and how far the repair has got.
pub(super) struct Damage {
    /// In order. The first range is being repaired, from its front.
    lost: Vec<Lost>,
    step: RepairPhase,
    /// How many requests have been sent. Each goes to another node than the one before.
    asked: usize,
    /// Token of the present request. All nodes that are asked get the same one until a reply is
    /// accepted, since a large reply may take longer than the time after which the next node is
    /// asked.
    token: Option<u64>,
}

enum RepairPhase {
    /// Another node has been asked. The next one is asked at this time.
    Asking(Duration),
    /// These entries are being written in the place of lost ones.
    Writing(Entries),
    /// The driver has been told to replace the disk.
    GivenUp,
}

/// Another node's request, which waits for this node's disk.
pub(super) struct Fetching {
    token: u64,
    to: Member,
    request: FetchEntries,
}

impl Damage {
    /// `None` if no entry is lost.
    pub(super) fn new(lost: Vec<Lost>, now: Duration) -> Option<Damage> {
        let step = RepairPhase::Asking(now);
        (!lost.is_empty()).then_some(Damage { lost, step, asked: 0, token: None })
    }

    fn first(&self) -> Lost {
        *self.lost.first().expect("damage is there until the last range is repaired")
    }

    fn is_lost(&self, range: std::ops::Range<Index>) -> bool {
        self.lost.iter().any(|lost| lost.first < range.end && range.start < lost.next.index)
    }

    /// The lost range that contains this entry.
    fn range_of(&self, index: Index) -> Option<Lost> {
        self.lost.iter().find(|lost| lost.first <= index && index < lost.next.index).copied()
    }

    /// The last entry up to `index` among those that are being written.
    fn written_up_to(&self, index: Index) -> Option<EntryId> {
        let RepairPhase::Writing(repair) = &self.step else { return None };
        repair.iter().rev().map(Entry::id).find(|entry| entry.index <= index)
    }

    /// Entries up to here are no longer missing.
    fn forget(&mut self, upto: Index) {
        self.lost.retain(|lost| lost.next.index > upto.next());
        if let Some(first) = self.lost.first_mut() {
            first.first = first.first.max(upto.next());
        }
        self.token = None;
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.step {
            RepairPhase::Asking(at) => Some(at),
            RepairPhase::Writing(_) | RepairPhase::GivenUp => None,
        }
    }
}

impl Raft {
    /// Whether entries of this node's log are lost and not repaired yet.
    pub fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    /// Asks another node for the first lost range, if it is time to.
    pub(super) fn advance_repair(&mut self) {
        let leader = self.followed();
        let now = self.now;
        let Some(damage) = &mut self.damage else { return };
        if damage.deadline().is_none_or(|at| now < at) {
            return;
        }
        // Every second request goes to the leader: only the leader can send a checkpoint, or say
        // that the entries were never committed.
        let others: Vec<Member> = self.connections.keys().copied().collect();
        let leader = leader.filter(|leader| damage.asked.is_multiple_of(2) && others.contains(leader));
        let in_turn = others.get((damage.asked / 2) % others.len().max(1)).copied();
        damage.asked += 1;
        let Some(member) = leader.or(in_turn) else {
            damage.step = RepairPhase::Asking(now + self.options.heartbeat_interval);
            return;
        };
        self.last_token += 1;
        let token = *damage.token.get_or_insert(self.last_token);
        damage.step = RepairPhase::Asking(now + self.options.election_timeout_max);
        let Lost { first, next } = damage.first();
        let request = FetchEntries { term: self.hard_state.term, token, first, next };
        self.send(member, Message::FetchEntries(request));
    }

    /// Another node has lost entries: answers with this node's entries in their place.
    pub(super) fn handle_fetch_entries(&mut self, from: Member, request: FetchEntries) {
        let FetchEntries { first, next, .. } = request;
        let is_lost = self.damage.as_ref().is_some_and(|damage| damage.is_lost(first..next.index.next()));
        let result = if is_lost {
            FetchResult::Damaged
        } else if first >= next.index {
            FetchResult::Absent
        } else if first <= self.log.base().index {
            self.offer_checkpoint(from, self.log.base().index);
            FetchResult::Absent
        } else if !self.log.contains(next) {
            if self.has_majority_without(from) { FetchResult::Needless } else { FetchResult::Absent }
        } else {
            match self.log.entries(first, self.options.message_bytes_max) {
                entries if entries.is_empty() => return self.fetch_from_disk(from, request),
                entries => FetchResult::Entries(entries),
            }
        };
        self.reply_to_fetch(from, &request, result);
    }

    /// If this node leads, sends a follower a checkpoint that covers the entry `needed`.
    fn offer_checkpoint(&mut self, to: Member, needed: Index) {
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(peer) = leader.peers.get_mut(&to) {
            peer.need_snapshot(needed, self.now);
        }
    }

    /// Whether this node leads and has a majority without `member`. If so, its log is the one that
    /// all nodes will have.
    pub(crate) fn has_majority_without(&self, member: Member) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let effective = self.configurations.effective();
        let has_committed = self.committed >= leader.first();
        let is_available = |voter| voter != member && self.is_available(leader, voter);
        has_committed && effective.is_member(member) && effective.is_majority(is_available)
    }

    fn fetch_from_disk(&mut self, to: Member, request: FetchEntries) {
        let token = self.fresh_token();
        // A node sends one request at a time, so it no longer waits for an earlier one.
        self.fetching.retain(|other| other.to != to);
        self.fetching.push(Fetching { token, to, request });
        let bytes_max = self.options.message_bytes_max;
        self.outputs.push_back(Output::ReadLog(ReadLog { peer: to, token, from: request.first, bytes_max }));
    }

    /// Answers another node's request with the entries that were read from the disk, if `token`
    /// belongs to one.
    pub(super) fn finish_fetch(&mut self, token: u64, result: &LogReadResult) {
        let Some(at) = self.fetching.iter().position(|fetching| fetching.token == token) else { return };
        let Fetching { to, request, .. } = self.fetching.swap_remove(at);
        let mut found = match result {
            LogReadResult::Entries(entries) => entries.clone(),
            LogReadResult::Gone => {
                // Perhaps no log has the entry any more.
                if request.first <= self.handed_out {
                    self.offer_checkpoint(to, request.first);
                }
                Entries::default()
            }
        };
        // The disk may hold an older log than the core's, if newer entries are not written yet, or
        // by now a newer one.
        let is_same = |entry: &Entry| self.log.contains(entry.id());
        found = found.part(0..found.iter().position(|entry| !is_same(entry)).unwrap_or(found.len()));
        let is_proven = self.log.contains(request.next) && !found.is_empty();
        let result = if is_proven { FetchResult::Entries(found) } else { FetchResult::Damaged };
        self.reply_to_fetch(to, &request, result);
    }

    fn reply_to_fetch(&mut self, to: Member, request: &FetchEntries, mut result: FetchResult) {
        if let FetchResult::Entries(entries) = &mut result {
            *entries = entries.part(0..entries.partition_point(|entry| entry.index() < request.next.index));
        }
        let reply = FetchEntriesReply { term: self.hard_state.term, token: request.token, result };
        self.send(to, Message::FetchEntriesReply(reply));
    }

    pub(super) fn handle_fetch_entries_reply(&mut self, reply: FetchEntriesReply) {
        let Some(reply) = self.take_fetched(reply) else { return };
        let pause = self.now + self.options.heartbeat_interval;
        let is_of_this_term = reply.term == self.hard_state.term;
        let Some(damage) = self.damage.as_mut().filter(|damage| damage.token == Some(reply.token)) else { return };
        let RepairPhase::Asking(at) = &mut damage.step else { return };
        *at = pause.min(*at);
        let Lost { first, next } = damage.first();
        let before = EntryId::new(self.log.term(first.prev()).expect("the entry before a hole is known"), first.prev());
        match reply.result {
            FetchResult::Entries(entries) if are_between(before, next, &entries) => {
                damage.token = None;
                damage.step = RepairPhase::Writing(entries.clone());
                self.outputs.push_back(Output::Repair(entries));
            }
            FetchResult::Needless if is_of_this_term => {
                damage.step = RepairPhase::GivenUp;
                self.outputs.push_back(Output::LogLost { first });
            }
            // Another node may have the entries.
            FetchResult::Entries(_) | FetchResult::Needless | FetchResult::Absent | FetchResult::Damaged => {}
        }
    }

    /// A checkpoint of committed entries has been received, so lost entries up to its end are no
    /// longer missing. Returns whether the log keeps the entries after it. It does unless they
    /// certainly contradict the checkpoint.
    pub(super) fn cover_corruption(&mut self, checkpoint: EntryId, configuration: &Configuration) -> bool {
        let Some(damage) = &mut self.damage else { return self.log.contains(checkpoint) };
        let hole = damage.range_of(checkpoint.index);
        let may_fit = hole.map_or(self.log.contains(checkpoint), |hole| may_be_in(&self.log, damage, hole, checkpoint));
        if may_fit {
            damage.forget(checkpoint.index);
            match hole {
                Some(hole) => self.log.begin_in_loss(checkpoint, hole.next, &damage.lost),
                None => self.log.truncate_prefix(checkpoint),
            }
            self.configurations.rebase(checkpoint.index, configuration.clone());
            self.outputs.push_back(Output::ForgetPrefix(checkpoint));
        } else {
            damage.lost.clear();
        }
        self.end_corruption();
        may_fit
    }

    fn end_corruption(&mut self) {
        if self.damage.as_ref().is_some_and(|damage| damage.lost.is_empty()) {
            self.damage = None;
            self.reset_election_timer();
        }
    }

    /// The entries of an [`Output::Repair`] are durable in their old places.
    ///
    /// # Panics
    ///
    /// If these are not the entries that were to be written.
    pub fn handle_repaired(&mut self, now: Duration, entries: &[Entry]) {
        self.note_input(now);
        let (Some(damage), Some(last)) = (&mut self.damage, entries.last()) else { return };
        let is_expected = matches!(&damage.step, RepairPhase::Writing(repair) if repair.last() == Some(last));
        assert!(is_expected, "only the entries of the last Output::Repair are repaired");
        damage.step = RepairPhase::Asking(self.now);
        // A checkpoint may have covered some of them meanwhile.
        let is_missed = |entry: &&Entry| entry.index() > self.log.base().index;
        let missed: Vec<Entry> = entries.iter().filter(is_missed).cloned().collect();
        let Some(first) = missed.first().map(Entry::index) else { return };
        let mut runs: Vec<EntryId> = missed.iter().map(Entry::id).collect();
        runs.dedup_by_key(|run| run.term);
        if last.index() == self.log.last().index {
            self.stamp_ms = last.stamp_ms();
        }
        self.configurations.insert(&missed);
        self.log.fill(first, &runs, damage.first().next);
        damage.forget(last.index());
        self.end_corruption();
    }
}

/// Whether the lost entry in the place of `entry` may have been `entry` itself: terms never go
/// back, and entries that are being repaired are known.
fn may_be_in(log: &Log, damage: &Damage, hole: Lost, entry: EntryId) -> bool {
    let before = hole.first.prev();
    let known = EntryId::new(log.term(before).expect("the entry before a hole is known"), before);
    let repaired = damage.written_up_to(entry.index).filter(|repaired| repaired.index > known.index);
    let before = repaired.unwrap_or(known);
    let is_in_order = before.term <= entry.term && entry.term <= hole.next.term;
    is_in_order && (before.index < entry.index || before == entry)
}

/// Whether these can be consecutive entries of one log, after `before` and before `next`.
fn are_between(before: EntryId, next: EntryId, entries: &[Entry]) -> bool {
    let is_before_next = |last: EntryId| last.index < next.index && last.term <= next.term;
    !entries.is_empty() && end_of_chain(before, entries).is_some_and(is_before_next)
}
