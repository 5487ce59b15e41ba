//! What a leader sends to one follower: entries, heartbeats, and pieces of a checkpoint.

use std::collections::VecDeque;
use std::time::Duration;

use super::io::{LogRead, LogReadResult, Output, ReadLog, SendSnapshot};
use super::leader::Leader;
use super::log::Log;
use super::options::Options;
use super::progress::{Peer, Progress, SnapshotTransfer};
use super::{Raft, State};
use crate::message::{AppendEntries, LeaseWaiver, Message};
use crate::types::{Entries, Entry, EntryId, Index, Member, Term};

/// Followers are warned of a longer entry, because it may take longer than their timeout to arrive.
const LONG_ENTRY_BYTES: usize = 1 << 20;

/// The parts of the core that a leader needs to send messages. Made by [`Raft::leading`].
pub(super) struct Sending<'a> {
    term: Term,
    log: &'a Log,
    committed: Index,
    waiver: Option<LeaseWaiver>,
    is_quiet: bool,
    options: &'a Options,
    now: Duration,
    last_token: &'a mut u64,
    outputs: &'a mut VecDeque<Output>,
}

impl Raft {
    /// Takes the answer to an [`Output::ReadLog`]: entries for another node, or that the log does
    /// not have them any more.
    pub fn handle_log_read(&mut self, now: Duration, read: LogRead) {
        self.note_input(now);
        self.finish_fetch(read.token, &read.result);
        if let LogReadResult::Entries(entries) = &read.result {
            self.were_read(entries);
        }
        let handed_out = self.handed_out;
        let send_at = self.now + self.options.heartbeat_interval;
        let Some((leader, mut sending)) = self.leading() else { return };
        let round = leader.round;
        let Some(peer) = leader.peers.get_mut(&read.peer) else { return };
        let Progress::Replicate { reading, .. } = &mut peer.progress else { return };
        let Some((_, from)) = reading.take_if(|(token, _)| *token == read.token) else { return };
        // Meanwhile the follower has acknowledged these entries, or the log was truncated: the next
        // flush decides anew.
        if from != peer.next_index || from <= sending.log.base().index {
            return;
        }
        let LogReadResult::Entries(entries) = read.result else {
            if from <= handed_out {
                return peer.need_snapshot(from, send_at);
            }
            // This keeps the core from asking for the same entry again.
            *reading = Some((read.token, from));
            return sending.outputs.push_back(Output::Unreadable { first: from });
        };
        assert!(
            entries.iter().all(|entry| sending.log.contains(entry.id())),
            "the disk holds the log that the core knows"
        );
        sending.entries(read.peer, peer, round, entries);
    }

    /// The leader's data, and what it needs to send messages. `None` if this node does not lead.
    pub(super) fn leading(&mut self) -> Option<(&mut Leader, Sending<'_>)> {
        let waiver = self.waiver();
        let State::Leader(leader) = &mut self.state else { return None };
        if waiver.is_some_and(|waiver| waiver.asks_short_promise) {
            leader.lease.short_since.get_or_insert(self.now);
        }
        let sending = Sending {
            term: self.hard_state.term,
            log: &self.log,
            committed: self.committed,
            waiver,
            is_quiet: leader.activity.is_announced(),
            options: &self.options,
            now: self.now,
            last_token: &mut self.last_token,
            outputs: &mut self.outputs,
        };
        Some((leader, sending))
    }
}

impl Sending<'_> {
    /// Sends entries until the window is full. If there are none, sends a new round alone, and a
    /// new commit index when the follower must hear it.
    pub(super) fn feed(&mut self, to: Member, peer: &mut Peer, round: u64) {
        if peer.connection.is_none() {
            return;
        }
        let is_behind = peer.next_index <= self.log.base().index;
        if is_behind {
            peer.need_snapshot(self.log.base().index, self.now + self.options.heartbeat_interval);
        }
        let last = self.log.last().index;
        while peer.has_window(self.log, self.options) {
            let is_probe = matches!(peer.progress, Progress::Probe { .. });
            if !is_probe && peer.next_index > last {
                break;
            }
            let entries = self.log.entries(peer.next_index, self.options.message_bytes_max);
            if is_probe || !entries.is_empty() {
                self.entries(to, peer, round, entries);
            } else {
                self.read_log(to, peer);
            }
        }
        let delay = self.options.commit_delay_max;
        if peer.sent_round < peer.due_round || peer.must_hear_commit(self.now, self.committed, delay) {
            self.append(to, peer, round, Entries::default());
        }
        self.snapshot(to, peer);
    }

    fn entries(&mut self, to: Member, peer: &mut Peer, round: u64, entries: Entries) {
        let last = entries.last().map_or(peer.next_index.prev(), Entry::index);
        let first_bytes = entries.first().map_or(0, |first| first.frame().len());
        if let Some(usual) = self.waiver.filter(|_| first_bytes > LONG_ENTRY_BYTES) {
            // The follower hears nothing until all of it has arrived.
            self.waiver = Some(usual.with_silence(self.options.election_timeout_min));
            self.append(to, peer, round, Entries::default());
            self.waiver = Some(usual);
        }
        self.append(to, peer, round, entries);
        // The window also bounds the memory that a slow follower takes, on both nodes.
        let place_bytes = self.options.message_bytes_max.max(LONG_ENTRY_BYTES);
        peer.sent(last, first_bytes.div_ceil(place_bytes).max(1), self.now);
    }

    fn append(&mut self, to: Member, peer: &mut Peer, round: u64, entries: Entries) {
        let Some(connection) = peer.connection else { return };
        // During a snapshot the message only says that this node leads. Index 0, at which all logs
        // agree, never causes a mismatch.
        let prev_index = match peer.progress {
            Progress::Snapshot(_) => Index::ZERO,
            Progress::Probe { .. } | Progress::Replicate { .. } => peer.next_index.prev(),
        };
        let prev_term = if prev_index == Index::ZERO { Some(Term::ZERO) } else { self.log.term(prev_index) };
        let prev = EntryId::new(prev_term.expect("a follower before the base gets a snapshot"), prev_index);
        let Sending { term, committed, waiver, is_quiet, .. } = *self;
        let append = AppendEntries { term, prev, committed, round, connection, entries, waiver, is_quiet };
        self.outputs.push_back(Output::Send { to, message: Message::AppendEntries(append) });
        if committed > peer.sent_committed {
            peer.sent_committed_at = self.now;
        }
        (peer.sent_round, peer.sent_committed, peer.tell_commit_at) = (round, committed, None);
    }

    /// Asks the driver for entries that are no longer in memory.
    fn read_log(&mut self, to: Member, peer: &mut Peer) {
        let Progress::Replicate { reading, .. } = &mut peer.progress else { return };
        *self.last_token += 1;
        let token = *self.last_token;
        let bytes_max = self.options.message_bytes_max;
        *reading = Some((token, peer.next_index));
        self.outputs.push_back(Output::ReadLog(ReadLog { peer: to, token, from: peer.next_index, bytes_max }));
    }

    /// Asks the driver to send a piece of a checkpoint, if one is due.
    fn snapshot(&mut self, to: Member, peer: &mut Peer) {
        let Some(connection) = peer.connection else { return };
        if let Some(SnapshotTransfer { needed, wanted, send_at }) = peer.snapshot_transfer(self.now)
            && self.now >= *send_at
        {
            *send_at = self.now + self.options.election_timeout_max;
            let request = SendSnapshot { to, term: self.term, connection, wanted: *wanted, needed: *needed };
            self.outputs.push_back(Output::SendSnapshot(request));
        }
    }
}
