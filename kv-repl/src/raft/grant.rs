//! Lets a follower commit the entries that its clients wait for.
//!
//! ```text
//!   follower  --Forward--.                        .--> on both disks: commits, applies, answers
//!   leader                `--> AppendEntries -----+            `--acknowledges--> commits
//!                              its own sync --> CommitGrant
//! ```
//!
//! If the leader and one follower are a quorum, an entry of the leader's term is committed as soon
//! as both have it on disk. A grant tells the follower that the leader has. So a write can be
//! confirmed before the leader's commit index covers it, and the [read index](Leader::read_index)
//! has to cover every grant instead. Reads then wait for the commit, so the leader grants only
//! while [commits come soon](super::commit_lag).
//!
//! # Why it is safe
//!
//! Raft's proof does not depend on which node counts the copies. The grant shows the leader's copy
//! and the follower knows its own, so this is the count that the leader makes when the
//! acknowledgement arrives. `is_safe_to_grant` has the conditions.
//!
//! Every write that a follower confirms early is at or below an index that the leader has granted
//! before. A later leader has the entry, and serves no read before it has committed one of its own.
//!
//! | case | why it is safe |
//! |---|---|
//! | The members may change before the follower uses the grant. | Every election needs a quorum of the old voters until the joint entry is committed, and that commits the granted entries too. |
//! | The grant may be late or doubled. | It stays true, because a leader never removes its own entries. The follower uses it only while it follows that leader in that term. |
//! | The follower may have other entries at these indexes. | It counts only the part of its log that is known to match the leader's. |
//! | The leader may restart, and forget its grants. | It never leads in that term again. |
//! | Other code may take the commit index for all confirmed writes. | Backups, moves of slots and scripts use a read index, or wait until the whole log is applied. Status and metrics show a lower bound. |
//!
//! # What it costs
//!
//! If no follower can store a granted entry, reads wait as writes do. Without a grant, the leader
//! would serve them as long as one follower answers. This takes two faults, such as two disks that
//! stall or are suddenly full. The second must come before the leader notices the first, which
//! takes about half a second from the next write on.

use std::time::Duration;

use super::leader::Leader;
use super::progress::Progress;
use super::{Raft, State};
use crate::message::{CommitGrant, Message};
use crate::planted::{self, Mistake, bound, rule};
use crate::types::{Index, Member};

impl Leader {
    /// The index that covers every write that any node has confirmed. It may not be committed yet.
    pub(super) fn read_index(&self, committed: Index) -> Index {
        // A follower may have confirmed a granted entry before this leader has committed it.
        let granted = if planted::is(Mistake::ReadIndexWithoutGrants) { Index::ZERO } else { self.granted };
        committed.max(granted)
    }
}

impl Raft {
    /// The last durable entry. On a leader, it is at most the last one that every read from now on
    /// will see.
    pub(crate) fn durable_and_visible(&self) -> Index {
        let State::Leader(leader) = &self.state else { return self.durable() };
        self.durable().min(leader.read_index(self.committed).max(leader.first))
    }

    /// Whether the disk of any member is nearly full. Then this node grants nothing, because reads
    /// would wait for a granted entry that no follower can store.
    pub(crate) fn set_any_disk_short(&mut self, is_short: bool) {
        self.has_input |= self.is_any_disk_short != is_short;
        self.is_any_disk_short = is_short;
    }

    /// A sync has returned. Its oldest write was given out at `written_at`.
    pub(super) fn measure_sync(&mut self, written_at: Option<Duration>) {
        let State::Leader(leader) = &mut self.state else { return };
        // The first commit of a term also waits for probes, and for the followers to catch up.
        if let Some(written_at) = written_at
            && self.committed >= leader.first
        {
            leader.commit_lag.synced(self.now, self.now - written_at, self.writes.durable());
            // The followers may have been quicker.
            leader.commit_lag.committed(self.now, self.committed);
        }
    }

    /// Grants each follower the entries that its clients wait for, as far as they are on this disk.
    pub(super) fn send_grants(&mut self) {
        while let Some((to, upto)) = self.due_grant() {
            self.send_grant(to, upto, None);
        }
    }

    fn due_grant(&self) -> Option<(Member, Index)> {
        let State::Leader(leader) = &self.state else { return None };
        if leader.awaited <= self.committed {
            return None;
        }

        for (to, peer) in leader.peers.iter().filter(|(_, peer)| peer.awaited > self.committed) {
            let upto = peer.awaited.min(self.grantable(leader, *to));
            if upto > self.committed.max(peer.granted) {
                return Some((*to, upto));
            }
        }
        None
    }

    /// Answers a follower's request for a read index with a grant. Returns false if it gets none.
    pub(super) fn grant_read(&mut self, to: Member, request: u64, index: Index) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        if index > self.grantable(leader, to) {
            return false;
        }

        // The other follower's disk may be quicker.
        self.hurry(to, index);
        self.send_grant(to, index, Some(request));
        true
    }

    /// The last entry that a follower may be granted; zero if it gets no grants.
    fn grantable(&self, leader: &Leader, to: Member) -> Index {
        let Some(peer) = leader.peers.get(&to) else { return Index::ZERO };
        if !self.is_safe_to_grant(leader, to) {
            return Index::ZERO;
        }

        // Reads wait for a granted entry, so its commit must come soon, and not depend on one
        // follower.
        let keeps_up = matches!(peer.progress, Progress::Replicate { .. }) && self.is_available(leader, to);
        let is_dispensable = self.configuration().is_majority(|voter| voter != to && self.is_available(leader, voter));
        if !keeps_up || !is_dispensable || self.is_any_disk_short || !leader.commit_lag.is_short(self.now) {
            return Index::ZERO;
        }

        // The follower counts this disk as one of the two that have the entry.
        peer.next_index.prev().min(bound(Mistake::GrantBeforeSync, self.durable_and_sound()))
    }

    fn is_safe_to_grant(&self, leader: &Leader, to: Member) -> bool {
        let configuration = self.configuration();
        // Two disks do not commit an entry of an earlier term (Raft paper, figure 8).
        rule(Mistake::GrantBeforeFirstCommit, self.committed >= leader.first)
            // While the members change, two quorums need not both contain one of these disks.
            && rule(Mistake::GrantDuringChange, !configuration.is_joint() && self.is_configuration_committed())
            // The follower counts only two disks, so these must be a quorum.
            && rule(Mistake::GrantWithoutQuorum, self.is_quorum_with(to))
            // A lease read takes the commit index, which a grant overtakes.
            && rule(Mistake::GrantBesideLease, !self.options.serves_any_lease())
    }

    fn send_grant(&mut self, to: Member, upto: Index, read: Option<u64>) {
        let State::Leader(leader) = &mut self.state else { return };
        let peer = leader.peers.get_mut(&to).expect("only a peer is granted anything");
        peer.granted = peer.granted.max(upto);
        leader.granted = leader.granted.max(upto);

        let grant = CommitGrant { term: self.hard_state.term, to: to.incarnation, upto, read };
        self.send(to, Message::CommitGrant(grant));
    }

    pub(super) fn handle_commit_grant(&mut self, from: Member, grant: CommitGrant) {
        let State::Follower(follower) = &mut self.state else { return };
        let is_valid = follower.leader == Some(from)
            // Between two terms of one leader, the entries at these indexes may have been replaced.
            && rule(Mistake::GrantOfEarlierTerm, grant.term == self.hard_state.term)
            // A new disk of this node is no voter, so it makes no quorum with the leader.
            && rule(Mistake::GrantForAnotherDisk, grant.to == self.me.incarnation);
        if !is_valid {
            return;
        }

        follower.granted = follower.granted.max(grant.upto);
        if let Some(request) = grant.read {
            follower.reads.granted(request, grant.upto);
        }
    }

    /// Commits the granted entries that are on this follower's disk, and releases the reads whose
    /// index is known to be committed.
    pub(super) fn commit_granted(&mut self) {
        let State::Follower(follower) = &self.state else { return };
        let has_granted_reads = follower.reads.has_granted();
        if follower.granted > self.committed {
            // A grant stands only for the leader's disk. This one must have the entry too.
            let stored = follower.matched.min(bound(Mistake::GrantUsedBeforeSync, self.durable_match()));
            self.committed = self.committed.max(follower.granted.min(stored));
        }

        if has_granted_reads {
            self.release_granted_reads();
        }
    }
}
