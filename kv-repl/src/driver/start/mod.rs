//! Starts a node from its data directory: the same steps on first boot and on every restart.
//!
//! 1. `boot` reads the disk.
//! 2. Without a bootstrap record, the node waits until the cluster is bootstrapped (see
//!    `state::bootstrap`), or until a member sends it the record: then the node is new, or has lost
//!    its disk. A restored node waits for its peers instead (see `bootstrap`), and the creator of a
//!    group for a majority of them (see `creation`).
//! 3. The event loop runs.

mod addresses;
mod adopt;
mod boot;
mod bootstrap;
mod creation;
mod disk;
mod file_log;
mod given_up;
pub(crate) mod group;
pub(crate) mod in_use;
mod open;
pub(crate) mod recover;
pub(crate) mod restore;
mod restored;
mod resume;
mod runtime;
pub(crate) mod saved;
#[cfg(feature = "testing")]
pub(crate) mod simulated;
#[cfg(feature = "store")]
mod store_upkeep;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::{Instrument, error, info, warn};

use self::boot::{Boot, Booted, Known, last_stamp_ms, store_record};
use self::group::{BootstrapRules, Common};
use self::in_use::{InUse, MayEnd, wait_for_earlier};
use self::restored::Restored;
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::pieces::ReceivedSlot;
use crate::driver::checkpoint::reserve::Reserve;
use crate::driver::checkpoint::transfer;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::event_loop::{Inboxes, Parts, TURN_REQUESTS_MAX, Task};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::handle::inner::{Inner, Wiring};
use crate::driver::handle::replica::Replica;
use crate::driver::host::{Host, RealHost, monotonic};
use crate::driver::machines::{MachineFactory, Machines};
use crate::driver::peers::connection::{Context, Link, PeerEvent};
use crate::driver::peers::gate::{self, Answers, Gate, Phase};
use crate::driver::peers::setup::{connect, identify};
use crate::driver::peers::tasks::Tasks;
use crate::driver::rescue;
use crate::driver::shared::{DigestCost, Shared, Stage};
use crate::driver::state::bootstrap::{BootstrapRecord, Bootstrapping, marked, short};
use crate::driver::state::node_state::NodeState;
use crate::driver::state::replicated::Replicated;
use crate::driver::threads::{Ending, panicked};
use crate::driver::traits::{BoxError, Log, LogReader, StateMachine};
use crate::driver::workers::applier::Applier;
use crate::driver::workers::apply_queue::ApplyQueue;
use crate::driver::workers::log_writer;
use crate::driver::workers::scrub::{self, Scrub};
use crate::raft::{self, Lost, Raft};
use crate::transport::Transport;
use crate::transport::any::AnyTransport;
use crate::types::{Configuration, EntryId, Index};

const PEER_EVENTS: usize = 4096;
/// The directory with the data of state machines that have a disk of their own.
const MACHINES: &str = "machines";
/// How long a stopping node waits for its threads.
const THREADS_END_WITHIN: Duration = Duration::from_secs(10);

/// Everything that a starting node needs until its event loop runs.
struct Node<S: StateMachine, L: Log> {
    config: ReplicaConfig,
    booted_log: L,
    lost: Vec<Lost>,
    known: Known,
    node: NodeState,
    restored: Option<Restored>,
    rules: BootstrapRules,
    checkpoints: CheckpointDir,
    shared: Arc<Shared<S>>,
    context: Arc<Context>,
    links: Vec<Link>,
    cluster: watch::Sender<Option<[u8; 32]>>,
    core: CoreSender,
    common: Option<Arc<Common>>,
}

impl<S: StateMachine> Replica<S> {
    /// Starts a node with a log of the embedder's own. [`Replica::open`] does the same with a log
    /// on files. The call is the same on the first start and on every restart. The cluster is
    /// bootstrapped when every node of `config.peers` has been started once. Call this within a
    /// tokio runtime. It returns when the disk has been read. Reads and writes wait until the
    /// cluster is bootstrapped and has a leader.
    ///
    /// # Errors
    ///
    /// The configuration, the log or the checkpoints are unusable: see [`StartError`].
    pub async fn start<L: Log, T: Transport>(
        config: ReplicaConfig,
        log: L,
        transport: T,
    ) -> Result<Replica<S>, StartError> {
        Self::start_as(config, log, AnyTransport::new(transport), Machines::plain()).await
    }

    /// As [`Replica::start`], with state machines from a factory. Their directories are in
    /// `config.dir`.
    ///
    /// # Errors
    ///
    /// As for [`Replica::start`].
    pub async fn start_with<L: Log, T: Transport>(
        config: ReplicaConfig,
        log: L,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Replica<S>, StartError> {
        let machines = Machines::of(factory, config.dir.join(MACHINES));
        Self::start_as(config, log, AnyTransport::new(transport), machines).await
    }

    async fn start_as<L: Log>(
        config: ReplicaConfig,
        log: L,
        transport: AnyTransport,
        machines: Arc<Machines<S>>,
    ) -> Result<Replica<S>, StartError> {
        config.validate()?;
        let own_runtime = config.own_runtime;
        let (_wanted, in_use) = InUse::by_call(&config.dir);
        let opening = |transport, in_use: InUse| async move {
            wait_for_earlier(&config.dir, machines.have_homes()).await;
            adopt::refuse_with_own_log(&config.dir, &log)?;
            let booted = boot::read_disk(&config, log, None, &machines, &in_use).await?;
            match booted {
                Boot::Ready(booted) => Ok(Replica::run(config, *booted, transport, None)),
                Boot::BeyondRepair { reason, .. } => Err(StartError::Damaged(reason)),
            }
        };
        if own_runtime { runtime::open(transport, in_use, opening).await } else { opening(transport, in_use).await }
    }

    /// Starts a node with the data that was read from its disk. `common` is what it shares with
    /// other nodes of this process.
    pub(crate) fn run<L: Log>(
        config: ReplicaConfig,
        booted: Booted<S, L>,
        transport: AnyTransport,
        common: Option<Arc<Common>>,
    ) -> Replica<S> {
        let span = config.span().entered();
        let (peer_events, peers) = mpsc::channel(PEER_EVENTS);
        let (submissions, submitted) = mpsc::channel(TURN_REQUESTS_MAX);
        let (reads, read) = mpsc::channel(TURN_REQUESTS_MAX);
        let (core, events) = CoreSender::channel();
        let inboxes = Inboxes { peers, events, submissions: submitted, reads: read };

        let level = booted.known.levels(&booted.state).replication;
        let configuration = booted.configuration();
        let phase = bootstrap::phase(booted.restored.as_ref());
        let origin = origin(&booted);
        // A restored node may still give up its own cluster.
        let bootstrap = booted.bootstrap.filter(|_| phase != Phase::Waiting);
        let shared = shared(booted.state, booted.log.reader().last().index, booted.digest_cost, &config);
        show_boot(&shared, booted.node.is_diverged, booted.checkpoint, &booted.checkpoints);
        let (cluster, cluster_seen) = watch::channel(bootstrap.as_ref().map(BootstrapRecord::cluster_id));
        let tasks = Tasks::of(core.clone());
        let mut identity = identify(&config, booted.node.me, bootstrap, level);
        identity.origin = origin;
        let answers = Answers::new(config.id, &identity.listed, phase, config.ignores_other_clusters);
        let gate = Arc::new(Gate::new(answers, &configuration));
        tasks.spawn(gate::keep(gate.clone(), shared.clone(), configuration).boxed());
        let (transport, listening) = transport.closable();
        let (context, links) = connect(&config, identity, transport, peer_events, &shared, gate.clone(), tasks);
        spawn_watchers(&context.tasks, &shared, &core, &booted.checkpoints, common.as_deref(), &config);
        #[cfg(feature = "store")]
        for task in store_upkeep::tasks(&shared, &core, &config, booted.is_newly_restored) {
            context.tasks.spawn(task);
        }
        context.tasks.spawn(given_up::remove(booted.given_up, booted.node.me, shared.clone()).boxed());
        booted.halting.into_iter().for_each(|halting| context.tasks.spawn(rescue::start(halting, &shared, &core)));
        let wiring = Wiring {
            me: booted.node.me,
            cluster: cluster_seen,
            shared: shared.clone(),
            host: Arc::new(RealHost),
            gate,
            submissions,
            reads,
            core: core.clone(),
            log: Box::new(booted.log.reader()),
        };
        let inner = Inner::new(wiring, &config);
        let in_use = InUse::begin(&config.dir, Arc::downgrade(&shared) as Weak<dyn MayEnd>);
        let node = Node {
            config,
            booted_log: booted.log,
            lost: booted.lost,
            known: booted.known,
            node: booted.node,
            restored: booted.restored,
            rules: booted.rules,
            checkpoints: booted.checkpoints,
            shared,
            context,
            links,
            cluster,
            core,
            common,
        };
        tokio::spawn(node.run(inboxes, in_use).instrument(span.exit()));
        Replica::new(inner, listening)
    }
}

fn shared<S: StateMachine>(
    state: Replicated<S>,
    last: Index,
    digest_cost: DigestCost,
    config: &ReplicaConfig,
) -> Arc<Shared<S>> {
    let mut shared = Shared::new(state).keeping_changes(config.changes_bytes_max);
    shared.digest_cost = digest_cost;
    shared.core.send_modify(|core| (core.last, core.durable, core.durable_and_visible) = (last, last, last));
    #[cfg(feature = "testing")]
    config.manual_clock.iter().for_each(|clock| _ = shared.time.manual.set(clock.clone()));
    Arc::new(shared)
}

/// Starts the tasks that watch the disk and the memory.
fn spawn_watchers<S: StateMachine>(
    tasks: &Tasks,
    shared: &Arc<Shared<S>>,
    core: &CoreSender,
    checkpoints: &CheckpointDir,
    common: Option<&Common>,
    config: &ReplicaConfig,
) {
    let reserve = common.map_or_else(|| Reserve::new(&config.dir), |common| common.reserve.clone());
    shared.is_short_of_disk.store(reserve.released.lock().is_some(), Ordering::Release);
    tasks.spawn(disk::watch(shared.clone(), checkpoints.clone(), core.clone(), reserve, config.clone()).boxed());
    let turn = common.map(|common| common.audit_turn.clone());
    tasks.spawn(crate::driver::auditor::run(shared.clone(), core.clone(), config.audit_bytes_per_second, turn).boxed());
}

fn show_boot<S: StateMachine>(shared: &Shared<S>, is_diverged: bool, checkpoint: EntryId, checkpoints: &CheckpointDir) {
    shared.is_diverged.store(is_diverged, Ordering::Release);
    *shared.checkpoint.lock() = checkpoint;
    shared.counters.checkpoints_skipped.add(checkpoints.skipped_count.load(Ordering::Relaxed));
}

/// What a node greets with while it forms a cluster: from a restored state, or as its creator.
fn origin<S: StateMachine, L: Log>(booted: &Booted<S, L>) -> Option<[u8; 32]> {
    match &booted.restored {
        Some(note) => Some(note.origin),
        None => {
            (booted.rules.creates.is_some() && booted.bootstrap.is_none()).then(|| creation::origin(booted.node.me))
        }
    }
}

impl<S: StateMachine> MayEnd for Shared<S> {
    fn is_ending(&self) -> bool {
        self.lifecycle.has_reached(Stage::Stopping)
    }
}

/// Reports the end of a node when it is dropped, however the node's task ends.
struct EndReport<S: StateMachine> {
    shared: Arc<Shared<S>>,
    tasks: Arc<Tasks>,
    /// `None` if the node was asked to stop.
    reason: Option<String>,
}

impl<S: StateMachine> Drop for EndReport<S> {
    fn drop(&mut self) {
        self.tasks.abort();
        self.shared.close();
        let reason = self.reason.take();
        // Before logging, which may fail too.
        self.shared.stopped.send_replace(Some(reason.clone().unwrap_or_default()));
        self.shared.drop_call_handlers();
        match &reason {
            Some(reason) => error!(%reason, "this node has stopped"),
            None => info!("this node has stopped"),
        }
    }
}

impl<S: StateMachine, L: Log> Node<S, L> {
    /// Founds the cluster if necessary, runs the event loop to its end, and cleans up. When callers
    /// learn that the node has stopped, its files and its address are free.
    async fn run(self, inboxes: Inboxes<S::Outcome>, in_use: InUse) {
        let tasks = self.context.tasks.clone();
        let mut ending = EndReport {
            shared: self.shared.clone(),
            tasks: tasks.clone(),
            reason: Some("its task was dropped".to_owned()),
        };
        // The core asserts its invariants. If one fails, this node stops, but its process goes on.
        let ended = AssertUnwindSafe(self.run_to_end(inboxes)).catch_unwind().await;
        ending.reason = ended.unwrap_or_else(|panic| Some(format!("core: {}", panicked(&*panic))));
        ending.shared.lifecycle.advance(Stage::Stopped);
        tasks.shutdown().await;
        drop((ending, tasks));
        // The state is dropped too, unless the program still has a handle.
        drop(in_use);
    }

    async fn run_to_end(mut self, mut inboxes: Inboxes<S::Outcome>) -> Option<String> {
        let bootstrap = self.context.identity.read().bootstrap.clone();
        let record = match (self.restored.take(), bootstrap) {
            (Some(note), _) => self.bootstrap(note, &mut inboxes).await,
            (None, Some(record)) => Ok(Some(record)),
            (None, None) if self.rules.creates.is_some() => self.create(&mut inboxes).await,
            (None, None) => self.found(&mut inboxes).await,
        };
        match record {
            Ok(Some(record)) => self.run_core(record, inboxes).await,
            Ok(None) => None,
            Err(error) => Some(error.to_string()),
        }
    }

    /// Waits until this node founds the cluster or receives the bootstrap record; `None` if the
    /// node is stopped before.
    async fn found(&mut self, inboxes: &mut Inboxes<S::Outcome>) -> Result<Option<BootstrapRecord>, StartError> {
        let listed = self.context.identity.read().listed.clone();
        let awaited = if self.config.joins { "to be added to a cluster" } else { "for all peers to connect" };
        let peers: Vec<u64> = listed.iter().map(|id| id.get()).collect();
        info!(?peers, "this node is not bootstrapped yet: waiting {awaited}");
        let mut bootstrap = Bootstrapping::new(self.node.me, listed);
        loop {
            if let Some(configuration) = bootstrap.voters().filter(|_| !self.config.joins) {
                let secret = marked(draw_secret()?, self.config.founding_mark);
                return self.store_bootstrap(BootstrapRecord { configuration, secret }).map(Some);
            }
            tokio::select! {
                event = inboxes.peers.recv() => match event {
                    Some(PeerEvent::Found { from, record }) => {
                        let record = BootstrapRecord::decode(&record).filter(|record| !self.rules.refuses(from, record));
                        if let Some(record) = record.filter(|record| self.context.identity.write().accept(from, record)) {
                            return self.store_bootstrap(record).map(Some);
                        }
                    }
                    Some(event) => {
                        match event {
                            PeerEvent::Empty { peer } => bootstrap.heard_empty(peer),
                            PeerEvent::Disconnected { peer } => bootstrap.forget(peer.id),
                            _ => {}
                        }
                        self.show_connection(&event);
                    }
                    None => return Ok(None),
                },
                event = inboxes.events.recv() => match event {
                    None | Some(NodeEvent::Stop) => return Ok(None),
                    Some(NodeEvent::Failed(reason)) => return Err(StartError::Other(reason.into())),
                    Some(_) => {}
                },
            }
        }
    }

    /// Keeps the status of the peers up to date while this node has no cluster.
    fn show_connection(&self, event: &PeerEvent) {
        match *event {
            PeerEvent::Empty { peer } => self.shared.peers.lock().entry(peer.id).or_default().connected = Some(peer),
            PeerEvent::Disconnected { peer } => self.shared.peers.lock().entry(peer.id).or_default().connected = None,
            PeerEvent::Unreachable { peer } => self.shared.count_failed_connection(peer),
            // Only the event loop needs the others.
            _ => {}
        }
    }

    /// Stores the bootstrap record. It is durable before this node tells others that it has it.
    /// This happens once for each disk.
    fn store_bootstrap(&mut self, record: BootstrapRecord) -> Result<BootstrapRecord, StartError> {
        store_record(&mut self.booted_log, &mut self.node, &record)?;
        let cluster = record.cluster_id();
        // A node that has lost its disk gets the record too, but another disk is in it.
        let has_bootstrapped = record.configuration.is_voter(self.node.me);
        self.shared.has_bootstrapped.store(has_bootstrapped, Ordering::Release);
        let event = if has_bootstrapped { "bootstrapped the cluster" } else { "joining an existing cluster" };
        info!(cluster = %short(&cluster), voters = record.configuration.voters().len(), "{event}");
        self.announce(record.clone());
        Ok(record)
    }

    /// Tells the peers and the handle that this node belongs to this cluster.
    fn announce(&self, record: BootstrapRecord) {
        let cluster = record.cluster_id();
        self.context.identity.write().bootstrap = Some(record);
        self.context.founded.send_replace(true);
        self.cluster.send_replace(Some(cluster));
    }

    async fn run_core(self, record: BootstrapRecord, inboxes: Inboxes<S::Outcome>) -> Option<String> {
        let shared = self.shared.clone();
        match self.prepare(record.configuration) {
            Ok((task, threads, stop_scrubbing)) => {
                let ended = AssertUnwindSafe(task.run(inboxes)).catch_unwind().await;
                drop(stop_scrubbing);
                let reason = ended.unwrap_or_else(|panic| Some(format!("core: {}", panicked(&*panic))));
                shared.lifecycle.advance(Stage::Stopped);
                join_all(threads).await;

                // The applier can fail after the event loop was told to stop.
                if reason.is_none() && shared.lifecycle.is(Stage::Poisoned) {
                    return Some("apply: the state machine failed while the node was stopping".to_owned());
                }
                reason
            }
            Err(error) => Some(error.to_string()),
        }
    }

    /// Starts the threads and creates the event loop.
    fn prepare(self, founders: Configuration) -> Result<Prepared<S, L::Reader>, StartError> {
        let other = |error: std::io::Error| StartError::Other(Box::new(error));
        let reader = self.booted_log.reader();
        let host: Arc<dyn Host> = Arc::new(RealHost);
        let nonce = draw_nonce(&self.node, &*host)?;
        let own_address = self.context.identity.read().peer_address.clone();
        let Known { desired, epochs, slew, steps, configurations } = self.known;
        let boot = core_boot(&self.node, &*self.shared.state.read(), &reader, founders, self.lost, configurations)?;
        let options = crate::raft::Options { seed: host.draw()?, ..self.config.raft.clone() };
        let mut raft = Raft::new(self.node.me, options, boot, monotonic());
        if self.shared.digest_cost.is_default() {
            raft.set_hash_trust(crate::raft::HashTrust::AfterCheck);
        }
        let log_scrubber = self.booted_log.scrubber();
        let repairs_log = log_scrubber.is_some();
        let log_thread = self.common.as_ref().map(|common| &common.log_thread);
        let (log, log_ending) =
            log_writer::start(self.booted_log, self.node, self.core.clone(), log_thread).map_err(other)?;
        let received = ReceivedSlot::default();
        let mut applier = Applier::new(
            self.shared.clone(),
            reader.clone(),
            self.checkpoints.clone(),
            self.core.clone(),
            (self.node.me.id, nonce),
            self.config.checkpoint_log_bytes,
        );
        applier.checkpointer.shares_disk = self.common.is_some();
        applier.outcome_bytes_max = self.config.outcome_bytes_max;
        applier.checkpointer.is_memory_short = self.config.is_memory_short;
        let scrub = Scrub::new(log_scrubber, self.checkpoints.clone(), self.shared.clone(), self.core.clone());
        let scrub_thread = self.common.as_ref().map(|common| &common.scrub_thread);
        let (stop_scrubbing, scrub_ending) =
            scrub::start(scrub, self.config.scrub_bytes_per_second, scrub_thread).map_err(other)?;
        let rate = self.config.checkpoint_bytes_per_second.max(1);
        let reopens = self.config.reopens_to_catch_up_from_bytes;
        let (apply, apply_ending) = ApplyQueue::start(applier, self.core.clone());
        let (snapshots, snapshot_ending) =
            transfer::start(self.checkpoints, self.shared.clone(), received.clone(), self.core.clone(), rate, reopens);
        let parts = Parts {
            config: &self.config,
            node: self.node,
            nonce,
            address: own_address,
            desired: &desired,
            epochs,
            slew,
            steps,
            raft,
            shared: self.shared,
            reader,
            log,
            repairs_log,
            apply,
            snapshots,
            received,
            core: self.core,
            links: self.links,
            peer_set: Box::new(self.context),
            host,
        };
        let task = Task::new(parts, monotonic());
        let threads = [log_ending, Some(apply_ending), Some(snapshot_ending), scrub_ending];
        Ok((task, threads.into_iter().flatten().collect(), stop_scrubbing))
    }
}

/// A number for this process of the node. Later starts have greater ones. The random part tells a
/// disk from its copy.
pub(crate) fn draw_nonce(node: &NodeState, host: &dyn Host) -> Result<u64, StartError> {
    Ok(node.starts << 32 | host.draw()? >> 32)
}

/// The data that the Raft core starts with. `founders` is the configuration for a state that has
/// applied nothing, `configurations` are those in the log after the state.
pub(crate) fn core_boot<S: StateMachine, R: LogReader>(
    node: &NodeState,
    state: &Replicated<S>,
    reader: &R,
    founders: Configuration,
    lost: Vec<Lost>,
    configurations: Vec<(Index, Configuration)>,
) -> Result<raft::Boot, StartError> {
    let applied = state.applied.index;
    let is_bootstrapped = *state.configuration() != Configuration::default();
    Ok(raft::Boot {
        hard_state: node.hard_state,
        configuration: if is_bootstrapped { state.configuration().clone() } else { founders },
        configurations,
        base: reader.base(),
        terms: reader.term_runs(),
        last: reader.last().index,
        applied,
        stamp_ms: last_stamp_ms(reader, applied)?.unwrap_or(state.stamp_ms()),
        lost,
        is_diverged: node.is_diverged,
    })
}

/// The event loop and its threads. The thread that scrubs ends when the sender is dropped, the
/// others when the event loop is.
type Prepared<S, R> = (Task<S, R>, Vec<Ending>, Sender<()>);

/// Waits for the threads, which end after the event loop and have reported their failures to it. A
/// thread that waits for a hanging disk must not keep the node from stopping.
async fn join_all(threads: Vec<Ending>) {
    let joining = tokio::task::spawn_blocking(|| threads.into_iter().for_each(|ending| ending()));
    if timeout(THREADS_END_WITHIN, joining).await.is_err() {
        warn!("a thread of this node has not exited and still uses its files; check whether the disk is responding");
    }
}

pub(crate) fn draw_secret() -> Result<[u8; 32], StartError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| StartError::Other(BoxError::from(error.to_string())))?;
    Ok(bytes)
}
