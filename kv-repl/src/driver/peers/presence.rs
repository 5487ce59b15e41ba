//! Detects two running copies of one node, from the connections with each peer.
//!
//! A process announces the same addresses as long as it runs. If a connected member greets with
//! other addresses, then two processes have the same incarnation: a copy of a data directory runs
//! beside the original. (Or the node was just restarted with other addresses, and its old
//! connection has not ended yet. This resolves itself.)
//!
//! One process does not know the votes and acknowledgements of the other. If both counted, a term
//! could get two leaders, and a confirmed write could be lost. Only the process that this node
//! dials is asked for votes and acknowledgements. The copy is refused and remembered, so that it
//! does not replace the original when that is away for a moment.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::codec::Hello;
use crate::types::{Member, NodeId};

/// If both processes are seen for this long, it is not a restart. A dead connection ends earlier:
/// see `transport::tcp`.
const CERTAIN_AFTER: Duration = Duration::from_secs(15);
/// A refused process retries more often than this.
const SEEN_WITHIN: Duration = Duration::from_secs(10);

/// The identity and addresses that a process announces.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Claim {
    member: Member,
    peer_address: String,
    client_address: String,
}

#[derive(Debug)]
struct Answering {
    claim: Claim,
    connection: u64,
}

#[derive(Debug)]
struct Copy {
    claim: Claim,
    since: Instant,
    seen: Instant,
    is_certain: bool,
}

#[derive(Debug, Default)]
struct Peer {
    answering: Option<Answering>,
    /// The number of connections that the peer has dialed.
    incoming: usize,
    copy: Option<Copy>,
}

/// The connections and known copies of all peers.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Notified when a connection ends that a peer has dialed.
    hung_up: Notify,
}

impl Claim {
    fn of(hello: &Hello) -> Claim {
        let peer_address = hello.peer_address.clone();
        let client_address = hello.client_address.clone();
        Claim { member: hello.from, peer_address, client_address }
    }
}

impl Peer {
    fn is_copy(&mut self, claim: Claim) -> bool {
        match &self.answering {
            Some(other) if other.claim.member == claim.member && other.claim != claim => {
                let now = Instant::now();
                // A copy that was away meanwhile may have been restarted.
                let known = self.copy.take().filter(|copy| copy.claim == claim && copy.seen.elapsed() < SEEN_WITHIN);
                let mut copy = known.unwrap_or(Copy { claim, since: now, seen: now, is_certain: false });
                copy.is_certain |= copy.since.elapsed() >= CERTAIN_AFTER;
                copy.seen = now;
                self.copy = Some(copy);
                true
            }
            Some(_) => false,
            None => self.copy.as_ref().is_some_and(|copy| copy.is_certain && copy.claim == claim),
        }
    }

    fn is_known(&self) -> bool {
        self.answering.is_some() || self.incoming > 0 || self.copy.is_some()
    }
}

impl Presence {
    /// The peer has answered on a connection that this node dialed.
    pub(crate) fn answers(&self, hello: &Hello, connection: u64) {
        let claim = Claim::of(hello);
        let mut peers = self.peers.lock();
        let peer = peers.entry(hello.from.id).or_default();
        peer.copy.take_if(|copy| copy.claim == claim);
        peer.answering = Some(Answering { claim, connection });
    }

    /// That connection has ended.
    pub(crate) fn ended(&self, peer: NodeId, connection: u64) {
        self.change(peer, |peer| {
            // A newer connection may be open already.
            peer.answering.take_if(|answering| answering.connection == connection);
        });
    }

    /// Whether another process with the same incarnation is connected, or was connected for a long
    /// time.
    pub(crate) fn is_copy(&self, hello: &Hello) -> bool {
        self.peers.lock().get_mut(&hello.from.id).is_some_and(|peer| peer.is_copy(Claim::of(hello)))
    }

    /// The peer has a new address: the process there is the right one.
    pub(crate) fn forget_copy(&self, peer: NodeId) {
        self.change(peer, |peer| peer.copy = None);
    }

    /// Counts a connection that the peer has dialed, until the result is dropped.
    pub(crate) fn dialed_by(&self, peer: NodeId) -> Incoming<'_> {
        self.peers.lock().entry(peer).or_default().incoming += 1;
        Incoming { presence: self, peer }
    }

    /// Whether the peer has dialed this node.
    pub(crate) fn has_dialed(&self, peer: NodeId) -> bool {
        self.peers.lock().get(&peer).is_some_and(|peer| peer.incoming > 0)
    }

    /// Waits until no connection is left that the peer has dialed.
    pub(crate) async fn until_hung_up(&self, peer: NodeId) {
        loop {
            let hung_up = self.hung_up.notified();
            if !self.has_dialed(peer) {
                return;
            }
            hung_up.await;
        }
    }

    fn change(&self, id: NodeId, change: impl FnOnce(&mut Peer)) {
        let mut peers = self.peers.lock();
        let Some(peer) = peers.get_mut(&id) else { return };
        change(peer);
        if !peer.is_known() {
            peers.remove(&id);
        }
    }
}

/// A connection that a peer has dialed.
pub(crate) struct Incoming<'a> {
    presence: &'a Presence,
    peer: NodeId,
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        self.presence.change(self.peer, |peer| peer.incoming -= 1);
        self.presence.hung_up.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::types::Incarnation;

    fn hello(incarnation: u64, client_address: &str) -> Hello {
        let from = Member::new(NodeId::new(2), Incarnation::new(incarnation));
        let (peer_address, client_address) = ("two:7101".to_owned(), client_address.to_owned());
        let (to, listed) = (NodeId::new(1), Vec::new());
        Hello { version_min: 1, version_max: 1, from, to, cluster: None, listed, peer_address, client_address }
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_a_running_node_is_distinguished_from_a_restarted_node() {
        let (presence, original, copy) = (Presence::default(), hello(7, "two:1"), hello(7, "copy:1"));
        assert!(!presence.is_copy(&copy), "no other process is connected");
        presence.answers(&original, 1);
        assert!(!presence.is_copy(&original), "the original dials too");
        assert!(!presence.is_copy(&hello(8, "copy:1")), "the core decides about another disk");
        assert!(presence.is_copy(&copy));
        presence.ended(NodeId::new(2), 1);
        assert!(!presence.is_copy(&copy), "the node was restarted with other settings");

        presence.answers(&original, 2);
        for _ in 0..4 {
            assert!(presence.is_copy(&copy));
            advance(CERTAIN_AFTER / 3).await;
        }
        assert!(presence.is_copy(&copy));
        presence.ended(NodeId::new(2), 1);
        assert!(presence.is_copy(&copy), "an older connection has ended");
        presence.ended(NodeId::new(2), 2);
        assert!(presence.is_copy(&copy), "the copy does not replace the original");
        assert!(!presence.is_copy(&original));
        presence.forget_copy(NodeId::new(2));
        assert!(!presence.is_copy(&copy), "an operator has chosen this process");
        assert!(presence.peers.lock().is_empty(), "no entry is left");
    }

    /// The connected process has acknowledged entries that the other one does not know, at whatever
    /// address it runs.
    #[tokio::test(start_paused = true)]
    async fn the_connected_process_stays_the_original() {
        let presence = Presence::default();
        presence.answers(&hello(7, "moved:1"), 1);
        assert!(presence.is_copy(&hello(7, "two:1")), "a process with its former data directory is a copy");
        presence.ended(NodeId::new(2), 1);
        assert!(!presence.is_copy(&hello(7, "two:1")), "the node moves back");
    }

    /// A node that moves back and forth between two machines is not a copy of itself.
    #[tokio::test(start_paused = true)]
    async fn old_sightings_do_not_count() {
        let (presence, here, there) = (Presence::default(), hello(7, "here:1"), hello(7, "there:1"));
        for connection in 1..4 {
            presence.answers(&here, connection);
            assert!(presence.is_copy(&there), "the old connection has not ended yet");
            presence.ended(NodeId::new(2), connection);
            assert!(!presence.is_copy(&there));
            advance(CERTAIN_AFTER * 2).await;
        }
    }

    #[test]
    fn incoming_connections_are_counted() {
        let (presence, peer) = (Presence::default(), NodeId::new(2));
        let (one, other) = (presence.dialed_by(peer), presence.dialed_by(peer));
        drop(one);
        assert!(presence.has_dialed(peer));
        drop(other);
        assert!(!presence.has_dialed(peer) && presence.peers.lock().is_empty());
    }
}
