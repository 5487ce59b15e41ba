//! Handles the events from this node's threads, its handle and its peers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::Task;
use super::priority::Notice;
use super::time::parts_of;
use crate::driver::checkpoint::transfer::SnapshotTask;
use crate::driver::events::NodeEvent;
use crate::driver::peers::connection::PeerEvent;
use crate::driver::traits::{LogReader, StateMachine};
use crate::driver::workers::applier::ApplyTask;
use crate::driver::workers::log_writer::LogTask;
use crate::message::{Forward, Message};
use crate::raft::{PeerProgress, Role, SnapshotProgress, TransferRefused};
use crate::types::{Entries, Entry, EntryId, Index, Member, NodeId, kind};

impl<S: StateMachine, R: LogReader> Task<S, R> {
    pub(super) fn handle_event(&mut self, now: Duration, event: NodeEvent) {
        match event {
            NodeEvent::Durable(durable, took) => {
                self.shared.counters.synced(took);
                self.raft.handle_durable(now, durable);
            }
            NodeEvent::DiskFull(is_full) => {
                if is_full {
                    self.shared.disk_is_full.notify_one();
                }
                self.raft.handle_disk_full(now, is_full);
            }
            NodeEvent::LogRead(read) => self.raft.handle_log_read(now, read),
            NodeEvent::Diverged(is_diverged) => {
                self.raft.handle_diverged(now, is_diverged);
                self.tell_log(now, LogTask::Diverged { is_diverged, hard_state: self.raft.hard_state() });
            }
            NodeEvent::Doubt(doubt) => self.raft.handle_doubt(now, doubt),
            NodeEvent::EpochsKept => self.introductions.epochs_kept(),
            // The hash is that of the state that is being replaced.
            NodeEvent::Marked(..) if self.is_replacing => {}
            NodeEvent::Marked(index, hash) => self.raft.handle_marked(now, index, hash),
            NodeEvent::HasherFinished => self.fail_unless(self.apply.push(ApplyTask::HasherFinished)),
            NodeEvent::HashTook(time) => self.marks.rest_after(now, time),
            NodeEvent::SaveChecked { is_deterministic } => self.handle_save_checked(is_deterministic),
            NodeEvent::Repaired(entries) => self.handle_repaired(now, &entries),
            NodeEvent::Suspects(copies, token) => self.repair_suspects(now, copies, Some(token)),
            NodeEvent::StateSuspect => {
                self.tell_log(now, LogTask::StoreState { hard_state: self.raft.hard_state() });
            }
            NodeEvent::Unreadable(lost) => self.raft.handle_unreadable(now, &lost),
            NodeEvent::StoredAgain { copies, count: None, .. } => self.raft.handle_not_stored(now, &copies),
            NodeEvent::StoredAgain { copies, count: Some(count), is_fetched } => {
                self.handle_stored_again(now, &copies, count, is_fetched);
            }
            NodeEvent::Snapshot { from, progress } => {
                if let SnapshotProgress::Received { last, .. } = progress {
                    self.handle_received(now, from, last, progress);
                } else {
                    self.raft.handle_snapshot(now, from, progress);
                }
            }
            NodeEvent::StateReplaced => {
                self.is_replacing = false;
                self.covered.clear();
            }
            NodeEvent::SessionOpen(session) => self.origin.session_opened(session),
            NodeEvent::SessionReplaced { nonce } => {
                self.origin.session_replaced(nonce);
                self.shared.answers_lost();
            }
            NodeEvent::Resend => self.origin.gap_seen(now),
            NodeEvent::Announced => self.end_hold(),
            // They only wake the event loop: the turn looks for answers and deadlines by itself.
            NodeEvent::Answered | NodeEvent::Expiry | NodeEvent::DiskRoom => {}
            NodeEvent::Checkpointed(upto) if self.covered.back() == Some(&upto) => {}
            NodeEvent::Checkpointed(upto) => self.covered.push_back(upto),
            NodeEvent::Membership { desired, configuration, epochs } => {
                self.apply_epochs(now, &epochs);
                self.removals.update(&desired);
                self.update_peers(now, &desired, &configuration);
            }
            NodeEvent::Withdraw(reply) => {
                self.has_withdrawn = true;
                let _ = reply.send(());
            }
            NodeEvent::Lock(number, step) => self.handle_lock_step(now, number, step),
            NodeEvent::Call(call) => self.calls.unsent.push(call),
            NodeEvent::AskLeader { request, reply } => self.ask_leader(now, request, reply),
            // The callers of these three requests may have given up.
            NodeEvent::RequestMember { id, wanted, reply } => drop(reply.send(self.propose_member(now, id, wanted))),
            NodeEvent::RaiseLevel { reply } => self.raising.request(reply),
            NodeEvent::Transfer { to, reply } => drop(reply.send(self.transfer(now, to))),
            NodeEvent::AskedDurable(reply) => drop(reply.send(self.durable_logs())),
            NodeEvent::AskedCheckpoint(reply) => self.fail_unless(self.apply.push(ApplyTask::AskedCheckpoint(reply))),
            NodeEvent::CallAnswered { to, reply } => self.send_answer(to, reply),
            NodeEvent::CheckpointFinished => self.fail_unless(self.apply.push(ApplyTask::CheckpointFinished)),
            NodeEvent::CheckpointWanted { needed } => {
                self.fail_unless(self.apply.push(ApplyTask::Checkpoint { needed }))
            }
            NodeEvent::Failed(_) | NodeEvent::Stop => unreachable!("handled by the loop"),
        }
    }

    /// Restores the received state that ends with `last`, or drops it if it is not needed.
    fn handle_received(&mut self, now: Duration, from: Member, last: EntryId, progress: SnapshotProgress) {
        let (replaces_state, epochs) = {
            let received = self.received.lock();
            let received = received.as_ref().expect("a received state stays until it is restored or dropped");
            self.time.see_state(&received.state);
            (received.file.is_some(), received.state.epochs().clone())
        };
        // Meanwhile a comparison may have shown that the state is right, or is not. The leader asks
        // again.
        if replaces_state != self.raft.takes_state(last) {
            return self.drop_received();
        }
        self.introductions.learn(&epochs);
        self.raft.handle_snapshot(now, from, progress);
        self.is_replacing |= self.raft.take_replaces_state();
        if !self.raft.will_restore(last) {
            self.drop_received();
        }
    }

    /// Drops the received state. That can take long, above all if it has a disk of its own.
    fn drop_received(&self) {
        let received = self.received.lock().take();
        self.host.run_aside(Box::new(move || drop(received)));
    }

    /// How far the log of each member is durable, as far as this node knows.
    fn durable_logs(&self) -> Vec<(NodeId, Index)> {
        let raft = self.raft.status();
        // While a lost disk is replaced there are two members with one id. The connected one
        // counts.
        let has_successor = |lost: &PeerProgress| {
            raft.peers.iter().any(|peer| peer.member.id == lost.member.id && peer.is_connected && !lost.is_connected)
        };
        let others = raft.peers.iter().filter(|peer| !has_successor(peer));
        let others = others.map(|peer| (peer.member.id, peer.match_index));
        std::iter::once((raft.me.id, raft.durable)).chain(others).collect()
    }

    fn handle_repaired(&mut self, now: Duration, entries: &[Entry]) {
        self.raft.handle_repaired(now, entries);
        self.shared.counters.entries_repaired.add(entries.len() as u64);
        self.introductions.see(entries);
        self.time.see_repaired(entries);
        let first = entries.first().map(Entry::index);
        let last = entries.last().map(Entry::index);
        info!(first = ?first.map(Index::get), last = ?last.map(Index::get), "repaired lost log entries from a peer");
        if !self.raft.is_damaged() {
            info!("all lost log entries are repaired");
        }
    }

    /// Has copies of corrupt entries stored again. Those without a token came from the core.
    pub(super) fn repair_suspects(&mut self, now: Duration, copies: Entries, token: Option<Arc<()>>) {
        let is_fetched = token.is_none();
        self.tell_log(now, LogTask::RepairSuspects { copies, is_fetched, stored: None, _token: token });
    }

    fn handle_stored_again(&mut self, now: Duration, copies: &[Entry], count: u64, is_fetched: bool) {
        self.raft.handle_stored_again(now, copies);
        if count == 0 {
            return;
        }
        self.shared.counters.scrub_repairs.add(count);
        let first = copies.first().map(Entry::index);
        let last = copies.last().map(Entry::index);
        let first = first.map(Index::get);
        let last = last.map(Index::get);
        if is_fetched {
            self.shared.counters.entries_repaired.add(count);
            info!(count, ?first, ?last, "repaired corrupt log entries from memory or a peer");
        } else {
            info!(count, ?first, ?last, "rewrote log entries that were still readable in a corrupt part of the log");
        }
    }

    pub(super) fn handle_peer_event(&mut self, now: Duration, event: PeerEvent) {
        if let PeerEvent::Message { from: peer, .. } | PeerEvent::Receiving { peer } = &event
            && let Some(view) = self.shared.peers.lock().get_mut(&peer.id)
        {
            view.heard_at = Some(now);
        }
        match event {
            PeerEvent::Message { from, message: Message::Forward(forward) } => self.handle_forward(now, from, forward),
            PeerEvent::Message { from, message: Message::Introduce(question) } => {
                self.handle_introduce(now, from, question)
            }
            PeerEvent::Message { from, message: Message::IntroduceReply(reply) } => {
                self.handle_introduce_reply(now, from, &reply);
            }
            PeerEvent::Message { from, message: Message::ReadClock(request) } => self.handle_read_clock(from, request),
            PeerEvent::Message { from, message: Message::ReadClockReply(reply) } => {
                self.handle_read_clock_reply(from, reply)
            }
            PeerEvent::Message { message: Message::Removed(notice), .. } => self.handle_removal(&notice),
            PeerEvent::Message { from, message: Message::Call(call) } => match Notice::decode(&call.request) {
                Some((term, notice)) => self.handle_notice(now, from, term, notice),
                None => self.handle_call(now, from, call),
            },
            PeerEvent::Message { from, message: Message::CallReply(reply) } => self.calls.answered(from, reply),
            PeerEvent::Message { from, message: Message::HeldBlocks(held) } => {
                self.tell_snapshots(SnapshotTask::HeldBlocks { from, held });
            }
            PeerEvent::Message { from, message: Message::ChangeMember(call) } => {
                self.handle_change_member(now, from, call);
            }
            // Until this disk is accepted, it must not answer for entries that it may have
            // forgotten.
            PeerEvent::Message { .. } if !self.takes_part() => {}
            PeerEvent::Message { from, message } => {
                if let Message::TimeoutNow(order) = &message {
                    self.see_timeout_now(order.term);
                }
                self.raft.handle_message(now, from, message);
            }
            // The connection belongs to a link that was dropped meanwhile, or the peer is too old.
            PeerEvent::Connected { peer, connection, level_max }
                if level_max < self.lowest_spoken_level()
                    || self.link(peer.id).is_none_or(|link| connection <= link.since) => {}
            PeerEvent::Connected { peer, connection, level_max } => {
                self.shared.peers.lock().entry(peer.id).or_default().connected(now, peer);
                self.introductions.connected(now, peer, connection, level_max);
                self.time.ask_at_once();
                self.see_connection(now, peer);
                self.raft.handle_connected(now, peer, connection);
                self.tell_removal(peer.id);
                self.send_held_answers(peer);
                if self.raft.leader() == Some(peer.id) {
                    self.origin.send_again(now);
                }
            }
            PeerEvent::Receiving { peer } => self.raft.handle_receiving(now, peer),
            PeerEvent::Monitored { peer } => self.raft.handle_monitored(now, peer),
            PeerEvent::Silent { peer } => self.raft.handle_silence(now, peer),
            PeerEvent::Disconnected { peer } => {
                self.see_connection(now, peer);
                self.set_disconnected(peer.id);
                self.introductions.disconnected(peer);
                self.calls.disconnected(peer);
                self.raft.handle_disconnected(now, peer);
            }
            PeerEvent::Unreachable { peer } => {
                self.shared.count_failed_connection(peer);
                self.raft.handle_unreachable(now, peer);
            }
            PeerEvent::Greeted { peer, address } => {
                self.calls.greeted(peer.member);
                self.handle_greeting(now, peer, &address);
            }
            // These come late: the cluster is bootstrapped already.
            PeerEvent::Empty { .. } | PeerEvent::Found { .. } => {}
        }
    }

    /// Proposes the commands of another node's clients. If that fails, the other node sends them
    /// again.
    pub(super) fn handle_forward(&mut self, now: Duration, from: Member, forward: Forward) {
        if self.raft.role() == Role::Leader && (self.holds_forwarded() || self.lock.has_held()) {
            self.lock.hold(from, forward);
        } else {
            self.propose_forwarded(now, from, &forward);
        }
    }

    pub(super) fn propose_forwarded(&mut self, now: Duration, from: Member, forward: &Forward) {
        if forward.term != self.raft.term() || self.raft.role() != Role::Leader {
            debug!(%from, "ignored forwarded commands: this node is not the leader of their term");
        } else if let Some(proposal) = forward.proposals.iter().find(|proposal| !kind::is_forwarded(proposal.kind)) {
            warn!(%from, kind = ?proposal.kind, "ignored a forwarded entry of a kind that clients cannot request");
        } else if self.shared.is_forming.load(Ordering::Acquire)
            && forward.proposals.iter().any(|proposal| kind::is_command(proposal.kind))
        {
            // A peer that began with an empty directory does not know that.
            debug!(%from, "ignored forwarded commands: the restored cluster is still bootstrapping");
        } else if self.shared.is_halted() {
            debug!(%from, "ignored forwarded commands: this node has halted");
        } else {
            match self.propose_stamped(now, forward.proposals.iter().map(parts_of)) {
                Ok(last) => self.raft.hurry(from, last.index),
                Err(error) => debug!(%from, ?error, "could not propose forwarded commands"),
            }
        }
    }

    /// Begins to transfer leadership to `to`, or to the best successor.
    fn transfer(&mut self, now: Duration, to: Option<NodeId>) -> Result<NodeId, TransferRefused> {
        // Its core gets neither replies nor timeouts, so the transfer would never end.
        if self.has_withdrawn && self.raft.role() == Role::Leader {
            return Err(TransferRefused::NoSuccessor);
        }

        let chosen = to.or_else(|| self.raft.successor());
        let to = chosen.unwrap_or(self.raft.me().id);
        self.raft.transfer_leadership(now, to).map_err(|refused| match refused {
            TransferRefused::NotAnotherVoter { .. } if chosen.is_none() => TransferRefused::NoSuccessor,
            refused => refused,
        })?;
        self.see_transfer_request(to);
        // The caller reads the published status next.
        self.show_core();
        Ok(to)
    }
}
