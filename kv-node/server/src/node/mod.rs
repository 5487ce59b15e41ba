//! A node: the services that its client connections share.
//!
//! Each service holds the services that it uses, and none holds the [`Node`], which only puts them
//! together. `tests/tidy/layers.rs` keeps them in order. Above them, a [`client`] has the whole
//! node, and its status reports on all of it.

mod answers;
mod assemble;
pub(crate) mod calls;
pub(crate) mod client;
pub(crate) mod options;
pub(crate) mod process;
pub(crate) mod startup;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use kv_node_archive::Turns;
use kv_node_lua::{KillSwitch, Limits, ScriptCache};
use kv_node_resp::{Frame, FrameExt};
use tokio::sync::Semaphore;

use crate::blocking::parking::Parking;
use crate::blocking::waiters::Waiters;
use crate::clients::aggregations::Aggregations;
use crate::clients::buffers::Buffers;
use crate::clients::connections::Connections;
use crate::clients::crowd::Crowd;
use crate::clients::cursors::Cursors;
use crate::clients::monitors::Monitors;
use crate::clients::pause::Pause;
use crate::clients::places::Places;
use crate::clients::presence::Presence;
use crate::clients::threads::Threads;
use crate::command::search::indexes::Indexes;
use crate::command::spec::Catalog;
use crate::export::Replicas;
use crate::jobs::{Jobs, Orders};
use crate::memory::eviction::Eviction;
use crate::monitor::board::Board;
use crate::monitor::counters::Counters;
use crate::monitor::files::Files;
use crate::monitor::history::History;
use crate::monitor::incidents::Incidents;
use crate::monitor::latencies::Latencies;
use crate::monitor::sentinel::Sentinel;
use crate::monitor::slow::Slow;
use crate::node::options::{About, FollowerMode, NodeOptions, split_address};
use crate::node::process::Process;
use crate::proxy::attachment::Attachments;
use crate::proxy::registry::Proxies;
use crate::pubsub::PubSub;
use crate::replication::Replication;
use crate::replication::backend::Backend;
use crate::shards::Shards;
use crate::shards::map::Shard;
use crate::shards::ownership::{Ownership, Stage};
use crate::users::Access;

/// What the executor needs to run the jobs of a node.
pub(crate) struct Executor {
    /// Weak, so that the executor does not keep the node alive.
    pub(crate) node: Weak<Node>,
    pub(crate) orders: Orders,
    pub(crate) switch: Arc<KillSwitch>,
    pub(crate) limits: Limits,
}

/// A node: its replicated store, how it was started, and what its client connections share.
///
/// ```
/// use std::sync::Arc;
///
/// use kv_server::{About, Backend, Node};
///
/// fn node(backend: Arc<dyn Backend>) -> Arc<Node> {
///     let about = About {
///         client_address: "127.0.0.1:7001".into(),
///         peer_address: "127.0.0.1:7101".into(),
///         dir: "/var/lib/kv".into(),
///     };
///     Node::new(backend, about)
/// }
/// ```
pub struct Node {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) about: About,
    pub(crate) options: NodeOptions,
    pub(crate) catalog: &'static Catalog,

    pub(crate) replication: Arc<Replication>,
    pub(crate) access: Arc<Access>,
    pub(crate) jobs: Jobs,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) waiters: Waiters,
    pub(crate) parking: Parking,
    pub(crate) eviction: Arc<Eviction>,
    pub(crate) sentinel: Sentinel,
    /// What this node knows of the shards; `None` in an unsharded cluster.
    pub(crate) shards: Option<Arc<Shards>>,
    pub(crate) presence: Presence,
    pub(crate) replicas: Replicas,
    /// The scripts that clients of this node have sent.
    pub(crate) scripts: ScriptCache,
    /// Which node writes the archive, if this one leads.
    pub(crate) turns: Arc<Turns>,

    pub(crate) connections: Arc<Connections>,
    pub(crate) attachments: Attachments,
    pub(crate) proxies: Proxies,
    pub(crate) buffers: Arc<Buffers>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) pause: Pause,
    pub(crate) crowd: Crowd,
    pub(crate) threads: Threads,
    pub(crate) cursors: Cursors,
    pub(crate) aggregations: Aggregations,
    pub(crate) places: Places,
    /// One permit for each backup that clients may still begin.
    pub(crate) backup_permits: Arc<Semaphore>,

    pub(crate) counters: Arc<Counters>,
    pub(crate) slow: Slow,
    pub(crate) latencies: Latencies,
    /// The recent figures of this node, if a task
    /// [records](crate::monitor::status::sampling::record) them.
    pub(crate) history: History,
    /// The figures of this node's shard, which the same task records.
    pub(crate) board: Board,
    pub(crate) incidents: Incidents,
    pub(crate) files: Files,
    pub(crate) process: Process,
    /// True once the node accepts no more clients.
    pub(crate) is_stopping: AtomicBool,
    /// The start time, by the clock of this machine.
    pub(crate) started_at_ms: u64,
    /// Held by the one listener that runs the background work.
    background: tokio::sync::Mutex<()>,
}

impl Node {
    /// Runs the background work of all services. Never returns.
    pub(crate) async fn serve_in_background(self: Arc<Node>) {
        let _alone = self.background.lock().await;
        // Eviction can block its task for a while. The set ends it with this one.
        let mut apart = tokio::task::JoinSet::new();
        apart.spawn(Arc::clone(&self.eviction).run());
        apart.spawn(Arc::clone(&self).watch_availability());
        let pass_on_panic = async {
            if let Some(Err(error)) = apart.join_next().await
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        };
        tokio::join!(
            pass_on_panic,
            self.presence.run(&self.replication),
            self.pubsub.run(),
            self.parking.run(),
            self.buffers.reservations.run(),
            self.attachments.follow_leadership(&*self.backend),
            Arc::clone(&self.indexes).run(),
            self.access.prove_logins(|| self.shards.as_ref().is_none_or(|shards| shards.has_checked_in())),
            self.pubsub.timeline.record(),
            self.sentinel.run()
        );
    }

    async fn watch_availability(self: Arc<Node>) {
        let disconnect = async {
            if self.options.disconnects_when_unavailable {
                let availability = &self.replication.availability;
                availability.while_down(|obstacle| self.connections.disconnect_users_of_data(obstacle)).await;
            }
        };
        tokio::join!(self.replication.watch_availability(), disconnect);
    }

    /// Counts a command that has run in a transaction or script. It has no latency of its own.
    pub(crate) fn count_nested(&self, command: u16, reply: &Frame) {
        self.latencies.add_nested(command);
        if self.counters.note(reply) {
            self.latencies.add_failed(command, true);
        }
    }

    /// Counts all commands of a transaction, if it was executed.
    pub(crate) fn count_transaction(&self, commands: &[u16], reply: &Frame) {
        match reply {
            Frame::Array(replies) => {
                commands.iter().zip(replies).for_each(|(command, reply)| self.count_nested(*command, reply))
            }
            // The reply is as the leader has encoded it.
            _ if reply.is_array() => commands.iter().for_each(|command| self.latencies.add_nested(*command)),
            _ => {}
        }
    }

    /// The address at which clients on other machines reach this node.
    pub(crate) fn client_address(&self) -> &str {
        self.options.advertised_address.as_ref().unwrap_or(&self.about.client_address)
    }

    /// Whether this is a node of a shard that has to [refuse](crate::shards::growth) some requests
    /// that an unsharded cluster takes.
    pub(crate) fn is_divided(&self) -> bool {
        self.shards.as_ref().is_some_and(|shards| shards.needs_option() || self.access.rules.current().is_divided())
    }

    /// The state of this node's shard, if the roster in it has given this Raft cluster a seat. That
    /// of a restored shard is only the one from its backup.
    pub(crate) fn seated_ownership(&self) -> Option<Ownership> {
        let own = self.access.reload_rules().ownership.clone()?;
        let stage = own.stage(&self.replication.cluster_id()?);
        matches!(stage, Stage::Member | Stage::Removed | Stage::Replaced).then_some(own)
    }

    pub(crate) fn databases_count(&self) -> u32 {
        if self.is_divided() { 1 } else { self.options.databases_count }
    }

    /// Whether it expects clients of a Redis Cluster.
    pub(crate) fn has_cluster_clients(&self) -> bool {
        self.shards.is_some() || self.options.follower_mode == FollowerMode::Redirect
    }

    /// What clients are told in `HELLO` and `INFO`.
    pub(crate) fn mode(&self) -> &'static str {
        match self.options.follower_mode {
            FollowerMode::Forward if !self.is_divided() => "standalone",
            FollowerMode::Forward | FollowerMode::Redirect => "cluster",
        }
    }

    /// Whether `INFO`, `ROLE` and `HELLO` describe a primary without replicas. The leader lists no
    /// followers then, because each of them would deny being its replica.
    pub(crate) fn reports_as_primary(&self) -> bool {
        self.options.reports_as_primary && self.mode() == "standalone"
    }

    /// This node's Raft cluster, as if it had all slots.
    pub(crate) fn whole_shard(&self) -> Shard {
        let whole = Shard::whole(&self.backend.status(), self.client_address(), &self.about.peer_address);
        Shard { figures: self.board.figures(), ..whole }
    }

    /// The shards that this node knows. An unsharded cluster is one.
    pub(crate) fn shard_map(&self) -> Vec<Shard> {
        match &self.shards {
            Some(shards) => shards.all(self.whole_shard()),
            None => vec![self.whole_shard()],
        }
    }

    /// The port that the node listens on for clients; 0 if the address has none.
    pub(crate) fn client_port(&self) -> u16 {
        split_address(&self.about.client_address).1
    }
}
