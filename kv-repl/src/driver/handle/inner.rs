//! What all handles of one node share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};

use super::replica::room;
use crate::driver::config::ReplicaConfig;
use crate::driver::event_loop::calls::calling_room;
use crate::driver::event_loop::origin::Submission;
use crate::driver::events::CoreSender;
use crate::driver::host::Host;
use crate::driver::peers::gate::Gate;
use crate::driver::reads::ReadRequest;
use crate::driver::shared::Shared;
use crate::driver::traits::{StateMachine, StoredEntries};
use crate::types::{Levels, Member, WAIT_MAX};

pub(crate) struct Inner<S: StateMachine> {
    pub(crate) me: Member,
    pub(crate) cluster: watch::Receiver<Option<[u8; 32]>>,
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) submissions: mpsc::Sender<Submission<S::Outcome>>,
    /// Memory for writes that have not been sent: see [`room`].
    pub(crate) room: Arc<Semaphore>,
    pub(crate) reads: mpsc::Sender<ReadRequest>,
    pub(crate) core: CoreSender,
    pub(crate) log: Box<dyn StoredEntries>,
    /// Room for calls to other programs that wait for an answer.
    pub(crate) calling: Arc<Semaphore>,
    pub(crate) write_timeout: Duration,
    pub(crate) read_timeout: Duration,
    pub(crate) hopeless_timeout: Duration,
    pub(crate) levels_known: Levels,
    pub(crate) own_runtime: bool,
    pub(crate) dir: std::path::PathBuf,
    #[cfg(feature = "store")]
    pub(crate) watch_bytes_max: usize,
    #[cfg(feature = "store")]
    pub(crate) by_key: super::by_key::ByKey,
    /// The runtime of the node's tasks.
    #[cfg(feature = "store")]
    pub(crate) runtime: tokio::runtime::Handle,
}

/// What connects a handle to its node, whether that is real or simulated.
pub(crate) struct Wiring<S: StateMachine> {
    pub(crate) me: Member,
    pub(crate) cluster: watch::Receiver<Option<[u8; 32]>>,
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) submissions: mpsc::Sender<Submission<S::Outcome>>,
    pub(crate) reads: mpsc::Sender<ReadRequest>,
    pub(crate) core: CoreSender,
    pub(crate) log: Box<dyn StoredEntries>,
}

impl<S: StateMachine> Inner<S> {
    /// Call this on the runtime of the node's tasks.
    pub(crate) fn new(wiring: Wiring<S>, config: &ReplicaConfig) -> Inner<S> {
        let Wiring { me, cluster, shared, host, gate, submissions, reads, core, log } = wiring;
        shared.notes.lock().set_limit(config.notes_bytes_max);
        Inner {
            me,
            cluster,
            shared,
            host,
            gate,
            submissions,
            room: room(),
            reads,
            core,
            log,
            calling: calling_room(),
            write_timeout: config.write_timeout.min(WAIT_MAX),
            read_timeout: config.read_timeout.min(WAIT_MAX),
            hopeless_timeout: config.hopeless_timeout,
            levels_known: config.levels::<S>(),
            own_runtime: config.own_runtime,
            dir: config.dir.clone(),
            #[cfg(feature = "store")]
            by_key: Default::default(),
            #[cfg(feature = "store")]
            watch_bytes_max: config.watch_bytes_max,
            #[cfg(feature = "store")]
            runtime: tokio::runtime::Handle::current(),
        }
    }
}
