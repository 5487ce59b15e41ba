//! A node: the services that its client connections share.
//!
//! Each service holds the services that it uses, and none holds the [`Node`], which only puts them
//! together. `tests/tidy/layers.rs` keeps them in this order:
//!
//! | service | uses |
//! |---|---|
//! | `replication` | the backend |
//! | `clients` | replication |
//! | `access` | replication, clients |
//! | `jobs`, `indexes` | replication |
//! | `pubsub`, `blocking`, `eviction` | replication, access, clients |
//! | `sentinel`, `shards` | replication, access, Pub/Sub, indexes |
//! | `export` | the store |
//!
//! Above them, a [`client`] has the whole node, and `status` reports on all of it.

pub(crate) mod assemble;
pub(crate) mod calls;
pub(crate) mod client;
pub(crate) mod options;
pub(crate) mod process;
pub(crate) mod startup;

use std::io;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use kv_node_archive::Turns;
use kv_node_lua::{KillSwitch, Limits, ScriptCache};
use kv_node_resp::{Frame, FrameExt};
use kv_repl::unstable::ReplicatedStoreExt;
use tokio::sync::Semaphore;

use crate::blocking::parking::Parking;
use crate::blocking::waiters::Waiters;
use crate::clients::aggregations::Aggregations;
use crate::clients::buffers::Buffers;
use crate::clients::connections::Connections;
use crate::clients::crowd::Crowd;
use crate::clients::cursors::Cursors;
use crate::clients::list::own_lines;
use crate::clients::monitors::Monitors;
use crate::clients::pause::Pause;
use crate::clients::places::Places;
use crate::clients::presence::Presence;
use crate::clients::threads::Threads;
use crate::command::search::indexes::Indexes;
use crate::command::spec::Catalog;
use crate::export::Replicas;
use crate::export::backups::BACKUPS_COUNT_MAX;
use crate::jobs::{Jobs, Orders};
use crate::memory::eviction::Eviction;
use crate::monitor::counters::Counters;
use crate::monitor::latencies::Latencies;
use crate::monitor::sentinel::Sentinel;
use crate::monitor::slow::Slow;
use crate::monitor::status::board::Board;
use crate::monitor::status::conditions::Incidents;
use crate::monitor::status::files::Files;
use crate::monitor::status::history::History;
use crate::monitor::status::overview;
use crate::node::options::{About, FollowerMode, NodeOptions, split_address};
use crate::node::process::Process;
use crate::proxy::attachment::Attachments;
use crate::proxy::registry::Proxies;
use crate::pubsub::PubSub;
use crate::replication::Replication;
use crate::replication::backend::{Backend, kept_messages_bytes_max, wall_clock_ms};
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
    /// The recent figures of this node, if a task [records](status::history::record) them.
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
    /// A node on `backend` with these commands. Its first job calls `start_executor`.
    pub(crate) fn assemble(
        backend: Arc<dyn Backend>,
        about: About,
        options: NodeOptions,
        catalog: &'static Catalog,
        start_executor: impl Fn(Executor) -> io::Result<()> + Send + Sync + 'static,
    ) -> Arc<Node> {
        let connections = Arc::<Connections>::default();
        let counters = Arc::<Counters>::default();
        let presence = Presence::default();
        let replication = Arc::new(Replication::new(backend.clone(), &options));
        let access = Arc::new(Access::new(replication.clone(), connections.clone(), catalog, &options));
        let pubsub = Arc::new(PubSub::new(replication.clone(), access.clone(), connections.clone(), presence.clone()));
        let indexes = Arc::new(Indexes::new(replication.clone(), &options));
        let client_address = options.advertised_address.as_ref().unwrap_or(&about.client_address).clone();
        let limits = Limits { time_max: options.script_time_max, memory_bytes_max: options.request_bytes_max };
        let node = Arc::new_cyclic(|me: &Weak<Node>| {
            let me = me.clone();
            let start_executor =
                Box::new(move |orders, switch| start_executor(Executor { node: me.clone(), orders, switch, limits }));
            Node {
                jobs: Jobs::new(replication.clone(), counters.clone(), start_executor),
                waiters: Waiters::new(replication.clone(), presence.clone()),
                parking: Parking::new(replication.clone(), access.clone(), connections.clone(), options.parks_pops),
                eviction: Arc::new(Eviction::new(replication.clone(), access.clone())),
                sentinel: Sentinel::new(replication.clone(), pubsub.clone(), &options, client_address),
                shards: options.shard.clone().map(|shard| {
                    Arc::new(Shards::new(shard, replication.clone(), access.clone(), pubsub.clone(), indexes.clone()))
                }),
                replicas: Replicas::default(),
                scripts: ScriptCache::default(),
                turns: Arc::default(),
                attachments: Attachments::default(),
                proxies: Proxies::default(),
                buffers: Arc::new(Buffers::new(connections.clone(), &options)),
                monitors: Arc::new(Monitors::new(connections.clone(), access.users_fetcher())),
                pause: Pause::default(),
                crowd: Crowd::new(),
                threads: Threads::new(),
                cursors: Cursors::default(),
                aggregations: Aggregations::new(options.request_bytes_max),
                places: Places::new(&options),
                backup_permits: Arc::new(Semaphore::new(BACKUPS_COUNT_MAX)),
                slow: Slow::default(),
                latencies: Latencies::new(catalog.by_number().len()),
                history: History::default(),
                board: Board::default(),
                incidents: Incidents::default(),
                files: Files::of(&about.dir),
                process: Process::default(),
                is_stopping: AtomicBool::new(false),
                started_at_ms: wall_clock_ms(),
                background: tokio::sync::Mutex::default(),
                backend,
                about,
                options,
                catalog,
                replication,
                access,
                pubsub,
                indexes,
                presence,
                connections,
                counters,
            }
        });
        if let Some(store) = node.replication.store() {
            store.keep_messages(kept_messages_bytes_max());
        }
        let me = Arc::downgrade(&node);
        node.backend.serve_calls(Box::new(move |request| match me.upgrade() {
            Some(node) => {
                async move { node.threads.gate.pass(pin!(Arc::clone(&node).answer_call(request))).await }.boxed()
            }
            None => std::future::ready(Bytes::new()).boxed(),
        }));
        node
    }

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

    /// Hands the call of another node to its service.
    async fn answer_call(self: Arc<Node>, request: Bytes) -> Bytes {
        match &request[..] {
            [calls::KILL_SCRIPT] => self.jobs.answer_kill(),
            [calls::LOG_POSITIONS] => self.replication.answer_about_logs().await,
            [calls::OVERVIEW] => overview::answer_call(&self).await,
            [calls::FIGURES] => self.board.answer_call(),
            [calls::CURSOR, cursor @ ..] => self.cursors.answer_call(cursor).unwrap_or_default(),
            [calls::PRESENCE, counts @ ..] => self.presence.answer_call(counts),
            [calls::CLIENT_LIST] => own_lines(self.catalog, &self.connections).into(),
            [calls::CLIENT_KILL, ..] => self.access.answer_kill(request.slice(1..)).await,
            [calls::CLOSED_ATTACHMENTS, ids @ ..] => self.access.barred.answer_notice(ids),
            [calls::COMMITTED_BEFORE, age @ ..] => self.pubsub.timeline.answer_call(age).unwrap_or_default(),
            [calls::KEPT_NOTES, call @ ..] => self.replication.answer_about_notes(call).await,
            [calls::KEPT_MESSAGES, call @ ..] => self.pubsub.answer_about_messages(call).await,
            [calls::HEALTH] => self.sentinel.answer_about_health(),
            [calls::FIRST_VALUE, op @ ..] => self.replication.answer_about_first_value(op).await,
            [calls::FIRST_SETTINGS] => self
                .replication
                .bootstrap
                .options
                .get()
                .filter(|_| self.replication.is_bootstrapping())
                .cloned()
                .unwrap_or_default(),
            [calls::GIVEN_OPTIONS] => self.replication.answer_about_options(),
            [calls::DECIDE_OPTIONS] => {
                startup::edited_options::decide(&self).await;
                Bytes::new()
            }
            [calls::HEADROOM] => self.buffers.headroom.encode(),
            [calls::FAILOVER] => self.sentinel.hand_over().await,
            [calls::STOPPING] => {
                self.parking.await_workers_of_stopping_member().await;
                Bytes::new()
            }
            [calls::KEY_USES, hashes @ ..] => {
                self.eviction.uses.add_remote(hashes);
                Bytes::new()
            }
            [calls::PREPARE, ..] => {
                self.replication.prepare(request.slice(1..)).await;
                Bytes::new()
            }
            _ => match self.turns.answer_call(&request, || self.backend.role()) {
                Some(answer) => answer,
                None => self.jobs.answer_jobs(request).await,
            },
        }
    }

    /// The address at which clients on other machines reach this node.
    pub(crate) fn client_address(&self) -> &str {
        self.options.advertised_address.as_ref().unwrap_or(&self.about.client_address)
    }

    /// Whether this is a node of a shard that has to [refuse](shards::growth) some requests that an
    /// unsharded cluster takes.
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
