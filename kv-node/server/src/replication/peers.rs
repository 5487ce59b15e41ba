//! Which peers count as alive in the replies that Redis' tools and clients read.
//!
//! A connection proves nothing: the kernel keeps it open for a process that hangs. So a peer must
//! also be heard, and a follower must store what it gets. Only reports depend on this.

use std::time::Duration;

use kv_repl::status::{PeerStatus, ReplicaStatus};

/// A running peer is heard every second. Clients such as Redisson wait for each follower that is
/// online, so this is much shorter than the `repl-timeout` of Redis.
const LAG_MAX: Duration = Duration::from_secs(5);

pub(crate) fn is_reachable(peer: &PeerStatus) -> bool {
    peer.connected && peer.last_heard.is_none_or(|silence| silence < LAG_MAX)
}

/// How long a follower has been silent, or has stored none of the entries that it lacks.
pub(crate) fn lag(follower: &PeerStatus) -> Duration {
    follower.last_heard.max(follower.stalled_for).unwrap_or_default()
}

/// Whether a client can expect this follower to acknowledge a write.
pub(crate) fn is_online(follower: &PeerStatus) -> bool {
    follower.connected && lag(follower) < LAG_MAX
}

/// The leader, if it is another node and is reachable.
pub(crate) fn linked_leader(status: &ReplicaStatus) -> Option<&PeerStatus> {
    status.peers.iter().find(|peer| Some(peer.id) == status.leader && is_reachable(peer))
}
