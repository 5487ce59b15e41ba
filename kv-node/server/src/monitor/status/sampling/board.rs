//! Samples the [`Figures`] of this node's shard.
//!
//! ```text
//! each node: its Share --calls within the shard--> Figures --reports on the bus--> other shards
//! ```
//!
//! Any node may be the one that reports to another shard, but each knows only its own clients, and
//! only the leader knows how far a move is. So each node collects the shares of its peers. The
//! figures change once in an interval, because every change causes a report.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use kv_repl::NodeId;
use kv_store::unstable::ReadViewExt;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::clients::counts::Clients;
use crate::monitor::board::Share;
use crate::monitor::history::INTERVAL;
use crate::monitor::status::totals::counted;
use crate::node::Node;
use crate::node::calls;
use crate::shards::figures::{Figures, Moving};

/// How long a peer may take to send its share.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Keeps the board of a node up to date. Never returns.
pub(super) async fn record(node: &Node) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sampled_at = Instant::now();
    loop {
        ticks.tick().await;
        if node.shards.is_none() {
            continue;
        }
        let before = node.board.share.lock().moving.clone();
        let own = Share {
            has_archive: node.options.archive.is_some(),
            clients: Clients::of(&node.connections),
            moving: Moving::of(node, before.as_ref(), sampled_at.elapsed()),
        };
        sampled_at = Instant::now();
        *node.board.share.lock() = own.clone();
        let figures = Figures::collect(node, own).await;
        *node.board.figures.lock() = Some(figures);
        node.board.add_total(counted(&node.shard_map()).map(|figures| figures.writes_per_s).sum());
    }
}

impl Figures {
    async fn collect(node: &Node, own: Share) -> Figures {
        let status = node.backend.status();
        let peers = status.peers.iter().filter(|peer| peer.connected);
        let others = join_all(peers.map(|peer| ask_for_share(node, peer.id))).await;
        let shares: Vec<Share> = [own].into_iter().chain(others.into_iter().flatten()).collect();
        let view = node.replication.local_view();
        Figures {
            keys: view.total_len_and_bytes().0,
            memory_bytes: view.memory_bytes(),
            memory_limit_bytes: view.memory_limit_bytes(),
            writes_per_s: node.history.writes_per_second(),
            clients: Clients::sum(shares.iter().map(|share| &share.clients)),
            has_archive: shares.iter().any(|share| share.has_archive),
            moving: shares.into_iter().find_map(|share| share.moving),
        }
    }
}

/// `None` if the peer is slow, or has no share yet.
async fn ask_for_share(node: &Node, id: NodeId) -> Option<Share> {
    let answer = node.backend.call_node(id, Bytes::from_static(&[calls::FIGURES]));
    serde_json::from_slice(&timeout(ANSWER_TIME_MAX, answer).await.ok()?.ok()?).ok()
}

impl Moving {
    /// The move that this node leads. `before` is the sample that was taken `elapsed` ago.
    fn of(node: &Node, before: Option<&Moving>, elapsed: Duration) -> Option<Moving> {
        let shards = node.shards.as_ref().filter(|shards| shards.host().is_leader())?;
        let outgoing = shards.host().ownership()?.outgoing.clone()?;
        let progress = shards.steward.progress.lock().clone();
        let before = before.filter(|before| before.to == outgoing.to && before.slots == outgoing.slots);
        let sent_before = before.map_or(0, |before| before.progress.bytes_sent);
        // Each attempt counts from 0.
        let sent_bytes = progress.bytes_sent.checked_sub(sent_before).unwrap_or(progress.bytes_sent);
        let bytes_per_s = (sent_bytes as f64 / elapsed.max(INTERVAL).as_secs_f64()).round() as u64;
        Some(Moving { to: outgoing.to, slots: outgoing.slots, progress, bytes_per_s })
    }
}
