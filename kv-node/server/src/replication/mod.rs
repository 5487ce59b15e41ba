//! This node's access to the replicated store: submitting ops, waiting for reads, and what it knows
//! about the cluster. All other services build on it.

pub(crate) mod availability;
pub(crate) mod backend;
mod catch_up;
pub(crate) mod errors;
pub(crate) mod first_values;
pub(crate) mod followers;
mod levels;
pub(crate) mod peers;
mod preparation;
pub(crate) mod settings;
pub(crate) mod staleness;
pub(crate) mod stalls;
pub(crate) mod submit;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kv_repl::{NodeId, ReplicatedStore};
use kv_store::{ReadView, Store};
use tokio::sync::Semaphore;

use self::availability::Availability;
use self::catch_up::CatchUp;
use self::preparation::Preparations;
use self::staleness::Confirmed;
use self::stalls::Stalls;
use crate::node::options::NodeOptions;
use crate::node::startup::given_options::GivenOptions;
use crate::node::startup::hold::Bootstrap;
use crate::proxy::recall::RECALLS_COUNT_MAX;
use crate::replication::backend::Backend;

pub struct Replication {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) availability: Availability,
    pub(crate) stalls: Arc<Stalls>,
    catch_up: CatchUp,
    pub(crate) started: Instant,
    id: OnceLock<NodeId>,
    /// Whether this node has seen the cluster at this release's level.
    is_upgraded: AtomicBool,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) given_options: GivenOptions,
    confirmed: Confirmed,
    preparations: Preparations,
    pub(crate) recall_permits: Semaphore,
    lease_reads: bool,
    /// The script timeout, unless the cluster has a setting for it.
    script_time_default: Duration,
}

impl Replication {
    pub(crate) fn new(backend: Arc<dyn Backend>, options: &NodeOptions) -> Replication {
        let started = Instant::now();
        Replication {
            catch_up: CatchUp::new(backend.is_loading()),
            backend,
            availability: Availability::default(),
            stalls: Arc::new(Stalls::new(started)),
            started,
            id: OnceLock::new(),
            is_upgraded: AtomicBool::new(false),
            bootstrap: Bootstrap::default(),
            given_options: GivenOptions::default(),
            confirmed: Confirmed::default(),
            preparations: Preparations::default(),
            recall_permits: Semaphore::new(RECALLS_COUNT_MAX),
            lease_reads: options.lease_reads,
            script_time_default: options.script_time_max,
        }
    }

    /// The replicated store, if the backend is one.
    pub(crate) fn store(&self) -> Option<ReplicatedStore> {
        self.backend.replica().cloned().map(ReplicatedStore::from)
    }

    /// The state of this node, which may be out of date. Apply goes on while it is read.
    pub(crate) fn local_view(&self) -> ReadView {
        self.backend.with_state(ReadView::clone)
    }

    /// Briefly reads the local store, if the backend is a replica.
    pub(crate) fn with_store<T>(&self, look: impl FnOnce(&Store) -> T) -> Option<T> {
        self.backend.replica().map(|replica| replica.local(|store, _| look(store)))
    }

    pub(crate) fn id(&self) -> NodeId {
        *self.id.get_or_init(|| self.backend.status().me.id)
    }

    /// The id of the Raft cluster in hexadecimal, once this node knows it.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.backend.status().cluster.map(|id| kv_node_util::hex::hex(&id))
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}
