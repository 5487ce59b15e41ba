//! Puts a node together: its services, its commands and its executor.

use std::io;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use kv_node_lua::{Limits, ScriptCache};
use kv_repl::unstable::ReplicatedStoreExt;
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
use crate::command;
use crate::command::search::indexes::Indexes;
use crate::command::spec::Catalog;
use crate::export::Replicas;
use crate::export::backups::BACKUPS_COUNT_MAX;
use crate::jobs::Jobs;
use crate::jobs::executor;
use crate::memory::eviction::Eviction;
use crate::monitor::board::Board;
use crate::monitor::counters::Counters;
use crate::monitor::files::Files;
use crate::monitor::history::History;
use crate::monitor::incidents::Incidents;
use crate::monitor::latencies::Latencies;
use crate::monitor::sentinel::Sentinel;
use crate::monitor::slow::Slow;
use crate::node::options::{About, NodeOptions};
use crate::node::process::Process;
use crate::node::{Executor, Node};
use crate::proxy::attachment::Attachments;
use crate::proxy::registry::Proxies;
use crate::pubsub::PubSub;
use crate::replication::Replication;
use crate::replication::backend::{Backend, kept_messages_bytes_max, wall_clock_ms};
use crate::shards::Shards;
use crate::users::Access;

impl Node {
    /// A node on `backend`.
    pub fn new(backend: Arc<dyn Backend>, about: About) -> Arc<Node> {
        Node::with_options(backend, about, NodeOptions::default())
    }

    /// A node on `backend` with these options.
    pub fn with_options(backend: Arc<dyn Backend>, about: About, options: NodeOptions) -> Arc<Node> {
        Node::assemble(backend, about, options, command::catalog(), executor::start)
    }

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
}
