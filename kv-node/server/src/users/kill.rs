//! `CLIENT KILL` on several nodes. The other nodes get the filters, and apply them to their own
//! connections.
//!
//! A proxy takes the end of a link for a failure, and resumes its client at whichever node leads
//! then. So all nodes remember which of those clients were killed. They also remember the filters
//! that name a user, for the clients that had no link just then.
//!
//! ```text
//! call   := 28  (length:u32  argument)...        answer := killed:u64
//! notice := 35  (id of an attachment:u64)...
//! ```

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::join_all;
use kv_repl::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::Access;
use crate::clients::connections::{Connection, NODE_IDS};
use crate::clients::filter::Filter;
use crate::node::calls;

pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(2);
/// A notice can be sent while a call is answered, so it must take less time.
const NOTICE_TIME_MAX: Duration = Duration::from_millis(500);
/// The most clients of proxies, and the most filters, that a node remembers.
const CLOSED_COUNT_MAX: usize = 1 << 16;
const FILTERS_COUNT_MAX: usize = 256;

/// The clients that must not resume through their proxies.
#[derive(Default)]
pub(crate) struct Barred {
    /// The ids of attachments, as a set and from the oldest to the newest.
    closed: Mutex<(HashSet<u64>, VecDeque<u64>)>,
    /// The arguments of `CLIENT KILL` that have named a user, each with its time.
    filters: Mutex<VecDeque<(Vec<Bytes>, Instant)>>,
}

/// The clients that a node has killed itself.
pub(crate) struct Killed {
    pub(crate) count: u64,
    /// The attachments of those that are behind a proxy.
    pub(crate) attachments: Vec<u64>,
}

/// What several nodes have answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KillReport {
    pub(crate) killed_count: u64,
    /// One sentence for each node or shard that may still have such a client.
    pub(crate) failures: Vec<String>,
}

impl KillReport {
    pub(crate) fn of_failure(failure: String) -> KillReport {
        KillReport { killed_count: 0, failures: vec![failure] }
    }

    pub(crate) fn sum(reports: impl IntoIterator<Item = KillReport>) -> KillReport {
        let mut sum = KillReport::default();
        for report in reports {
            sum.killed_count += report.killed_count;
            sum.failures.extend(report.failures);
        }
        sum
    }
}

impl Barred {
    /// The client of this attachment was closed without a word to its proxy.
    pub(crate) fn note_closed(&self, attachment: u64) {
        let (ids, oldest_first) = &mut *self.closed.lock();
        if ids.insert(attachment) {
            oldest_first.push_back(attachment);
        }
        if let Some(oldest) = oldest_first.pop_front_if(|_| ids.len() > CLOSED_COUNT_MAX) {
            ids.remove(&oldest);
        }
    }

    pub(crate) fn is_closed(&self, attachment: u64) -> bool {
        self.closed.lock().0.contains(&attachment)
    }

    /// Takes the bytes behind the kind of a notice.
    pub(crate) fn answer_notice(&self, ids: &[u8]) -> Bytes {
        ids.as_chunks().0.iter().for_each(|id| self.note_closed(u64::from_le_bytes(*id)));
        Bytes::new()
    }

    /// Call this before the kill, so that a client that resumes just then meets one or the other.
    pub(crate) fn note_filter(&self, options: &[Bytes]) {
        let filters = &mut *self.filters.lock();
        filters.retain(|(other, _)| other != options);
        // A slice would keep the client's whole input buffer.
        filters.push_back((options.iter().map(|word| Bytes::copy_from_slice(word)).collect(), Instant::now()));
        if filters.len() > FILTERS_COUNT_MAX {
            filters.pop_front();
        }
    }
}

impl Access {
    /// Kills the candidates on this node that pass the filter.
    pub(crate) fn kill_here(&self, filter: &Filter<'_>, is_candidate: impl Fn(&Connection) -> bool) -> Killed {
        let mut killed = Killed { count: 0, attachments: Vec::new() };
        for connection in
            self.connections.among(&filter.ids).iter().filter(|one| is_candidate(one) && filter.matches(one))
        {
            if let Some(attachment) = &connection.attachment {
                self.barred.note_closed(attachment.id);
                killed.attachments.push(attachment.id);
            }
            killed.count += u64::from(self.connections.kill(connection.id));
        }
        killed
    }

    /// Whether a kill has missed the client of a proxy, which has had no output for this long.
    pub(crate) fn was_killed_within(&self, silence: Duration, connection: &Connection) -> bool {
        let users = self.rules.current();
        let filters = self.barred.filters.lock();
        let mut recent = filters.iter().filter(|(_, at)| at.elapsed() < silence);
        recent.any(|(options, _)| Filter::of_kill(options, &users).is_ok_and(|filter| filter.matches(connection)))
    }

    /// Tells the other members, as far as they answer, not to resume these clients.
    pub(crate) async fn bar_everywhere(&self, attachments: &[u64]) {
        if attachments.is_empty() {
            return;
        }
        let ids = attachments.iter().flat_map(|id| id.to_le_bytes());
        let notice: Bytes = [calls::CLOSED_ATTACHMENTS].into_iter().chain(ids).collect();
        let tell = |node| timeout(NOTICE_TIME_MAX, self.replication.backend.call_node(node, notice.clone()));
        join_all(self.other_members().into_iter().map(tell)).await;
    }

    pub(crate) fn other_members(&self) -> Vec<NodeId> {
        let status = self.replication.backend.status();
        let is_member = |node: &NodeId| status.configuration.members().any(|member| member.id == *node);
        status.peers.iter().map(|peer| peer.id).filter(is_member).collect()
    }

    /// The other members that may have a client which the filter names by its id or address.
    pub(crate) fn members_named_by(&self, filter: &Filter<'_>) -> Vec<NodeId> {
        let may_have = |node: &NodeId| match &filter.ids[..] {
            [] => filter.names_address,
            ids => ids.iter().any(|id| id % NODE_IDS == node.get() % NODE_IDS),
        };
        self.other_members().into_iter().filter(may_have).collect()
    }

    /// Sends the arguments of `CLIENT KILL` to these nodes.
    pub(crate) async fn kill_on_nodes(&self, nodes: &[NodeId], options: &[Bytes]) -> KillReport {
        let call = encode_call(options);
        let asking: Vec<_> = nodes.iter().map(|id| self.ask_to_kill(*id, call.clone())).collect();
        KillReport::sum(join_all(asking).await)
    }

    /// Kills the clients of this node that the `CLIENT KILL` of another node names.
    pub(crate) async fn kill_for_other_node(&self, options: &[Bytes]) -> u64 {
        // The caller has parsed the filters, so only a user can be unknown, who then has no client.
        let killed = match Filter::of_kill(options, &self.reload_rules()) {
            Ok(filter) => {
                if filter.names_user {
                    self.barred.note_filter(options);
                }
                self.kill_here(&filter, |_| true)
            }
            Err(_) => return 0,
        };
        self.bar_everywhere(&killed.attachments).await;
        killed.count
    }

    /// Takes the bytes behind the kind of a call.
    pub(crate) async fn answer_kill(&self, call: Bytes) -> Bytes {
        let Some(options) = decode_call(call) else { return Bytes::new() };
        Bytes::copy_from_slice(&self.kill_for_other_node(&options).await.to_le_bytes())
    }

    async fn ask_to_kill(&self, id: NodeId, call: Bytes) -> KillReport {
        let problem = match timeout(CALL_TIME_MAX, self.replication.backend.call_node(id, call)).await {
            Ok(Ok(mut answer)) => match answer.try_get_u64_le() {
                Ok(killed_count) => return KillReport { killed_count, failures: Vec::new() },
                Err(_) => "does not know the call: send CLIENT KILL to that node",
            },
            _ => "does not answer",
        };
        KillReport::of_failure(format!("node {id} may have the client, but {problem}"))
    }
}

fn encode_call(options: &[Bytes]) -> Bytes {
    let mut call = BytesMut::from(&[calls::CLIENT_KILL][..]);
    for option in options {
        call.put_u32_le(option.len() as u32);
        call.put_slice(option);
    }
    call.freeze()
}

/// Reads the bytes behind the kind of the call. Without options, a filter would match all clients.
fn decode_call(mut call: Bytes) -> Option<Vec<Bytes>> {
    let mut options = Vec::new();
    while options.is_empty() || !call.is_empty() {
        let length = call.try_get_u32_le().ok()? as usize;
        if length > call.len() {
            return None;
        }
        options.push(call.split_to(length));
    }
    Some(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_whole_options_and_at_least_one() {
        let options = vec![Bytes::from("ID"), Bytes::from("7")];
        let call = encode_call(&options);
        assert_eq!(call, b"\x1c\x02\0\0\0ID\x01\0\0\x007"[..]);
        assert_eq!(decode_call(call.slice(1..)), Some(options));
        for end in [1, 3, 6, call.len() - 1] {
            assert_eq!(decode_call(call.slice(1..end)), None, "cut to {end} bytes");
        }
    }
}
