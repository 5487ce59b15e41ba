//! How many nodes have a write on disk, for `WAIT`, `INFO` and monitoring.
//!
//! Only the leader knows how far the logs of the other nodes are durable. So the program of another
//! node asks that of the leader:
//!
//! ```text
//! request := 2:u8
//! answer  := count:u32  count x (node id:u64  last durable entry:u64)
//! ```
//!
//! Numbers are little-endian.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_repl::status::ReplicaStatus;
use kv_repl::{NodeId, Role};
use kv_store::Index;
use tokio::time::timeout;

use super::Replication;
use crate::node::calls;

/// How long a look at the followers waits for the event loop, which alone knows how far they are.
const LOGS_TIME_MAX: Duration = Duration::from_secs(1);

/// The nodes that have an entry on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Copies {
    /// Whether this node has it.
    pub(crate) is_here: bool,
    /// How many nodes beside the leader have it.
    pub(crate) followers_count: usize,
}

impl Copies {
    /// The nodes that are known to have all that this node has applied, without asking any.
    pub(crate) fn of_applied(status: &ReplicaStatus) -> Copies {
        let known = status.peers.iter().filter(|peer| peer.durable >= Some(status.applied)).count();
        Copies { is_here: status.durable >= status.applied, followers_count: known.max(followers_of_quorum(status)) }
    }
}

/// A majority has every committed entry, and the leader may be one of them.
fn followers_of_quorum(status: &ReplicaStatus) -> usize {
    status.configuration.all_voters().count() / 2
}

impl Replication {
    /// Counts the nodes that have this committed entry on disk.
    pub(crate) async fn copies(&self, entry: Index) -> Copies {
        let status = self.backend.status();
        let own = self.backend.durable().await;
        let has_it = |(_, durable): &&(NodeId, Index)| *durable >= entry;
        let is_here = own.iter().any(|log| log.0 == status.me.id && has_it(&log));
        if status.role == Role::Leader {
            let followers_count = own.iter().filter(|log| log.0 != status.me.id).filter(has_it).count();
            return Copies { is_here, followers_count };
        }
        let answer = self.backend.call_leader(Box::new(|| Bytes::from_static(&[calls::LOG_POSITIONS]))).await;
        let known = answer.ok().and_then(decode).filter(|logs| !logs.is_empty());
        let followers_count = match known {
            // The leader puts itself first.
            Some(logs) => logs[1..].iter().filter(has_it).count(),
            None => followers_of_quorum(&status),
        };
        Copies { is_here, followers_count }
    }

    /// How many entries of this node's log each follower does not have on its disk. Empty if this
    /// node does not lead, or if its event loop is too busy to answer.
    pub(crate) async fn followers_lag(&self) -> BTreeMap<u64, u64> {
        let logs = timeout(LOGS_TIME_MAX, self.backend.durable()).await.unwrap_or_default();
        let status = self.backend.status();
        let followers = logs.iter().filter(|(id, _)| status.role == Role::Leader && *id != status.me.id);
        // A follower without data gets a checkpoint in place of all earlier entries. After a
        // restore, most of those indexes were never used.
        let has = |durable: Index| if durable.get() > 1 { durable } else { durable.max(status.base) };
        followers.map(|(id, durable)| (id.get(), status.last.get().saturating_sub(has(*durable).get()))).collect()
    }

    /// Answers the request of another node for the positions of the logs.
    pub(crate) async fn answer_about_logs(&self) -> Bytes {
        // A node that no longer leads does not know them.
        let is_leader = self.backend.status().role == Role::Leader;
        encode(if is_leader { self.backend.durable().await } else { Vec::new() })
    }
}

fn encode(logs: Vec<(NodeId, Index)>) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + 16 * logs.len());
    out.put_u32_le(logs.len() as u32);
    for (id, durable) in logs {
        out.put_u64_le(id.get());
        out.put_u64_le(durable.get());
    }
    out.freeze()
}

fn decode(mut answer: Bytes) -> Option<Vec<(NodeId, Index)>> {
    let count = answer.try_get_u32_le().ok()?;
    (0..count)
        .map(|_| {
            let id = NodeId::new(answer.try_get_u64_le().ok()?);
            Some((id, Index::new(answer.try_get_u64_le().ok()?)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_arrive_as_they_were() {
        let logs = vec![(NodeId::new(1), Index::new(9)), (NodeId::new(3), Index::ZERO)];
        let bytes = encode(logs.clone());
        assert_eq!(decode(bytes.clone()), Some(logs));
        for end in 0..bytes.len() {
            assert_eq!(decode(bytes.slice(..end)), None, "cut to {end} bytes");
        }
    }
}
