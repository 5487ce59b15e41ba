//! The connections to other nodes, as the driver reports them.

use std::time::Duration;

use super::{Raft, State};
use crate::types::Member;

impl Raft {
    /// Messages to `peer` go over this connection from now on. Connection numbers grow. Messages
    /// that were sent on an earlier connection may be lost.
    ///
    /// A node has one disk at a time, so this ends the connection to any other incarnation of it.
    pub fn handle_connected(&mut self, now: Duration, peer: Member, connection: u64) {
        self.note_input(now);
        let replaced = self.connections.keys().copied().find(|other| other.id == peer.id && *other != peer);
        replaced.into_iter().for_each(|replaced| self.handle_disconnected(now, replaced));
        self.connections.insert(peer, connection);
        self.set_connection(peer, Some(connection));
        self.hurry_first_election();
        // If the leader does not know that this replica differs, it sends no state.
        if self.is_diverged && self.followed() == Some(peer) {
            self.report_mark();
        }
    }

    /// The other nodes that this one has a connection to.
    pub fn connected(&self) -> impl Iterator<Item = Member> {
        self.connections.keys().copied()
    }

    /// The connection to `peer` has ended.
    pub fn handle_disconnected(&mut self, now: Duration, peer: Member) {
        self.note_input(now);
        self.connections.remove(&peer);
        self.set_connection(peer, None);
        self.note_closed(peer);
    }

    fn set_connection(&mut self, peer: Member, connection: Option<u64>) {
        self.quiet.monitored.remove(&peer);
        self.handle_silence(self.now, peer);
        let last = self.log.last().index;
        if let State::Leader(leader) = &mut self.state {
            leader.reconnect(peer, connection, last);
        }
        self.refuse_reads_asked_of(peer);
    }
}
