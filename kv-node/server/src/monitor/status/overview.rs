//! What a node tells of itself on the page at the `--http` port, and of the other nodes.
//!
//! The program of another node is asked over the connection that the nodes have, so no address is
//! involved. The answer is JSON.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_node_util::hex::hex;
use kv_repl::NodeId;
use kv_repl::status::PeerStatus;
use kv_store::unstable::ReadViewExt;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::command::search::indexes::IndexStatus;
use crate::monitor::history::{Event, Series};
use crate::monitor::status::NodeStatus;
use crate::monitor::status::totals::Totals;
use crate::monitor::status::usage::Usage;
use crate::node::Node;
use crate::node::calls;
use crate::replication::backend::Backend;
use crate::shards::map::Shard;

/// How long another node may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// The page shows so many search indexes.
const INDEXES_COUNT_MAX: usize = 20;

/// One node's part of the status page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Overview {
    status: NodeStatus,
    keys: u64,
    data_bytes: u64,
    usage: Usage,
    /// The search indexes that need attention, then the largest ones.
    indexes: Vec<IndexStatus>,
    /// On the leader: entries that each follower does not have on its disk.
    followers_lag: BTreeMap<u64, u64>,
    /// State hashes by the index of the entry after which they were taken.
    state_hashes: BTreeMap<u64, String>,
    series: Series,
    events: Vec<Event>,
}

/// All nodes, as one of them sees them.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ClusterOverview {
    /// The node that has put this together.
    answered_by: u64,
    /// The newest entry after which all nodes that answer have taken a state hash.
    compared: Option<Compared>,
    nodes: Vec<NodeOverview>,
    /// All shards, in a sharded cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<Vec<Shard>>,
    /// The sums over these shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    totals: Option<Totals>,
}

/// State hashes that were taken after the same entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Compared {
    index: u64,
    are_equal: bool,
    hashes: BTreeMap<u64, String>,
}

#[derive(Clone, Debug, Serialize)]
struct NodeOverview {
    id: u64,
    addr: Option<String>,
    peer_addr: String,
    /// Whether the node that was asked has a connection to it, or is it.
    connected: bool,
    /// What the node says; `None` if it does not answer.
    overview: Option<Overview>,
}

/// Answers another node's call for the overview of this one.
pub(crate) async fn answer_call(node: &Node) -> Bytes {
    serde_json::to_vec(&Overview::of(node).await).map(Bytes::from).unwrap_or_default()
}

async fn ask_for_overview(backend: &dyn Backend, id: NodeId) -> Option<Overview> {
    let answer = backend.call_node(id, Bytes::from_static(&[calls::OVERVIEW]));
    let answer = timeout(ANSWER_TIME_MAX, answer).await.ok()?.ok()?;
    serde_json::from_slice(&answer).ok()
}

impl Overview {
    async fn of(node: &Node) -> Overview {
        let status = node.backend.status();
        let (keys, data_bytes) = node.backend.with_state(|view| view.total_len_and_bytes());
        let marks = node.backend.state_hashes().into_iter().map(|(index, hash)| (index.get(), hex(&hash)));
        let state = (status.hash_index.get(), hex(&status.state_hash));

        let mut indexes = node.indexes.statuses();
        indexes.sort_by_key(|index| Reverse((index.outside > 0 || index.is_building, index.memory_bytes)));
        indexes.truncate(INDEXES_COUNT_MAX);

        Overview {
            indexes,
            keys,
            data_bytes,
            usage: Usage::of(node),
            followers_lag: node.replication.followers_lag().await,
            state_hashes: marks.chain([state]).collect(),
            series: node.history.series(),
            events: node.history.events(),
            status: NodeStatus::of(node),
        }
    }
}

impl ClusterOverview {
    /// Asks all other nodes at once.
    pub(crate) async fn of(node: &Node) -> ClusterOverview {
        let status = node.backend.status();
        let me = status.me.id.get();
        let ask = async |peer: &PeerStatus| NodeOverview {
            id: peer.id.get(),
            addr: peer.client_address.clone(),
            peer_addr: peer.peer_address.clone(),
            connected: peer.connected,
            overview: ask_for_overview(&*node.backend, peer.id).await,
        };
        let own = async {
            let addr = node.client_address().to_owned();
            let peer_addr = node.about.peer_address.clone();
            NodeOverview {
                id: me,
                addr: Some(addr),
                peer_addr,
                connected: true,
                overview: Some(Overview::of(node).await),
            }
        };
        let (own, mut nodes) = tokio::join!(own, join_all(status.peers.iter().map(ask)));
        nodes.push(own);
        nodes.sort_by_key(|node| node.id);
        let shards = node.shards.is_some().then(|| node.shard_map());
        let totals = shards.as_ref().map(|map| Totals::of(map, node.board.total_writes_per_s()));
        let answers = nodes.iter().filter_map(|node| Some((node.id, &node.overview.as_ref()?.state_hashes)));
        ClusterOverview { answered_by: me, compared: compare(&answers.collect::<Vec<_>>()), nodes, shards, totals }
    }
}

/// Compares state hashes after the newest entry for which every node has one.
fn compare(nodes: &[(u64, &BTreeMap<u64, String>)]) -> Option<Compared> {
    let (_, first) = nodes.first()?;
    let index = *first.keys().rev().find(|index| nodes.iter().all(|(_, hashes)| hashes.contains_key(index)))?;
    let hashes: BTreeMap<u64, String> = nodes.iter().map(|(id, hashes)| (*id, hashes[&index].clone())).collect();
    let are_equal = hashes.values().all(|hash| *hash == first[&index]);
    Some(Compared { index, are_equal, hashes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_one_entry_are_compared() {
        let hashes = |pairs: &[(u64, &str)]| pairs.iter().map(|(at, hash)| (*at, (*hash).to_owned())).collect();
        let (one, two): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (hashes(&[(5, "a"), (9, "b"), (12, "c")]), hashes(&[(5, "x"), (9, "b"), (11, "d")]));
        let compared = compare(&[(1, &one), (2, &two)]).unwrap();
        assert_eq!((compared.index, compared.are_equal, compared.hashes.len()), (9, true, 2));
        let old = hashes(&[(5, "x")]);
        let compared = compare(&[(1, &one), (2, &two), (3, &old)]).unwrap();
        assert_eq!((compared.index, compared.are_equal), (5, false));
        assert_eq!(compare(&[(1, &one), (2, &hashes(&[(1, "a")]))]), None);
        assert_eq!(compare(&[]), None);
    }
}
