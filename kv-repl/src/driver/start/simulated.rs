//! A complete node for the simulator: the driver's own parts, without threads, sockets or a real
//! clock.
//!
//! The event loop, log writer, applier, checkpoints and sessions are the same as in a real node.
//! The difference is that the simulation calls them one after the other, instead of threads and a
//! runtime.

mod handle;
mod wires;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use self::wires::Wires;
use super::boot::{Boot, Booted, Known, boot, store_record};
use super::{core_boot, draw_nonce};
use crate::codec::Frame;
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::pieces::ReceivedSlot;
use crate::driver::checkpoint::transfer::{CheckpointTransfer, SnapshotTask};
use crate::driver::checkpoint::writer::write_checkpoint;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::error::MembershipError;
use crate::driver::event_loop::origin::{Submission, Ticket};
use crate::driver::event_loop::{Inboxes, Parts, Task};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::handle::log_lock::{Answers, LockRequest, expect_receipts};
use crate::driver::handle::marks::mark_entry;
use crate::driver::handle::replica::room;
use crate::driver::host::Host;
use crate::driver::lock::{DerivedCommand, Grant};
use crate::driver::machines::Machines;
use crate::driver::peers::connection::{Greeting, PeerEvent, PeerSet};
use crate::driver::peers::handshake::Identity;
use crate::driver::reads::{Consistency, ReadRequest, Ready};
use crate::driver::receipts::Receipts;
use crate::driver::shared::{Answer, Comparison, Shared};
use crate::driver::state::bootstrap::{BootstrapRecord, Bootstrapping};
use crate::driver::state::epochs::Epoch;
use crate::driver::state::members::DesiredMember;
use crate::driver::traits::{Log, LogError, StateMachine};
use crate::driver::workers::applier::Applier;
use crate::driver::workers::apply_queue::ApplyQueue;
use crate::driver::workers::log_writer::{LogTask, Writer};
use crate::driver::workers::scrub::Scrub;
use crate::message::Message;
use crate::raft::{self, Raft};
use crate::testing::sim::log::{SimLog, SimReader};
use crate::types::{Configuration, EntryId, Index, Kind, Member, NodeId, Place, kind};

/// The bytes of a checkpoint in one message. Each checkpoint needs several messages.
const PIECE_BYTES: u64 = 4 << 10;

/// A running node.
pub(crate) struct SimNode<S: StateMachine> {
    config: ReplicaConfig,
    host: Arc<dyn Host>,
    reader: SimReader,
    task: Task<S, SimReader>,
    inboxes: Inboxes<S::Outcome>,
    /// Its identity for greetings.
    pub(crate) identity: Identity,
    writer: Writer<SimLog>,
    log_tasks: Arc<Mutex<VecDeque<LogTask>>>,
    transfer: CheckpointTransfer<S>,
    snapshot_tasks: Receiver<SnapshotTask>,
    checkpoints: CheckpointDir,
    scrub: Scrub<S>,
    /// The entries that scrubbing had repaired at its last step.
    repaired: u64,
    /// The last result of `take_reused_bytes`, and all before it.
    reused_bytes: u64,
    wires: Wires,
    peers: mpsc::Sender<PeerEvent>,
    submissions: mpsc::Sender<Submission<S::Outcome>>,
    reads: mpsc::Sender<ReadRequest>,
    core: CoreSender,
}

/// A write that was submitted to a node.
pub(crate) struct PendingWrite<O> {
    pub(crate) answers: oneshot::Receiver<Vec<Answer<O>>>,
    ticket: Ticket,
}

/// The result of a write.
pub(crate) enum WriteResult<O> {
    /// It was executed.
    Done(O),
    /// It may be executed, now or later.
    Unknown,
    /// It was never sent, and will not be executed.
    NotMade,
}

impl<O> PendingWrite<O> {
    /// The result, if it is known.
    pub(crate) fn poll(&mut self) -> Option<WriteResult<O>> {
        match self.answers.try_recv() {
            Ok(mut answers) => Some(match answers.pop() {
                Some(Answer::Outcome(outcome, _)) => WriteResult::Done(outcome),
                _ => WriteResult::Unknown,
            }),
            Err(oneshot::error::TryRecvError::Empty) => None,
            Err(oneshot::error::TryRecvError::Closed) => Some(self.give_up()),
        }
    }

    /// The client gives the write up.
    pub(crate) fn give_up(&self) -> WriteResult<O> {
        if self.ticket.give_up() { WriteResult::NotMade } else { WriteResult::Unknown }
    }
}

/// The result of starting a node.
pub(crate) enum Started<S: StateMachine> {
    /// The node runs.
    Running(Box<SimNode<S>>),
    /// The disk is empty, and the node waits for a cluster.
    Empty(Box<EmptyNode<S>>),
    /// The disk is beyond repair.
    BeyondRepair,
}

/// A node without a bootstrap record.
pub(crate) struct EmptyNode<S: StateMachine> {
    config: ReplicaConfig,
    booted: Booted<S, SimLog>,
    /// Its identity for greetings.
    pub(crate) identity: Identity,
    /// The reports of its peers.
    pub(crate) bootstrap: Bootstrapping,
}

impl<S: StateMachine> EmptyNode<S> {
    /// Stores a bootstrap record, from this node or a peer, and starts as a member of that cluster.
    pub(crate) fn found(
        mut self,
        record: &BootstrapRecord,
        now: Duration,
        host: &Arc<dyn Host>,
    ) -> Result<Box<SimNode<S>>, StartError> {
        store_record(&mut self.booted.log, &mut self.booted.node, record)?;
        SimNode::assemble(&self.config, self.booted, record, now, host)
    }
}

impl<S: StateMachine> SimNode<S> {
    /// Starts a node from its disk: a log, and checkpoints in `config.dir`.
    pub(crate) fn start(
        config: &ReplicaConfig,
        log: SimLog,
        now: Duration,
        host: &Arc<dyn Host>,
        machines: &Arc<Machines<S>>,
    ) -> Result<Started<S>, StartError> {
        let Boot::Ready(booted) = boot::<S, _>(config, log, None, machines, host)? else {
            return Ok(Started::BeyondRepair);
        };
        match booted.bootstrap.clone() {
            Some(record) => SimNode::assemble(config, *booted, &record, now, host).map(Started::Running),
            None => {
                let me = booted.node.me;
                let identity = sim_identity(config, me, None);
                let bootstrap = Bootstrapping::new(me, identity.listed.clone());
                let empty = EmptyNode { config: config.clone(), booted: *booted, identity, bootstrap };
                Ok(Started::Empty(Box::new(empty)))
            }
        }
    }

    fn assemble(
        config: &ReplicaConfig,
        booted: Booted<S, SimLog>,
        record: &BootstrapRecord,
        now: Duration,
        host: &Arc<dyn Host>,
    ) -> Result<Box<SimNode<S>>, StartError> {
        let reader = Log::reader(&booted.log);
        let nonce = draw_nonce(&booted.node, &**host)?;
        let founders = record.configuration.clone();
        let Known { desired, epochs, slew, steps, configurations } = booted.known;
        let begin = core_boot(&booted.node, &booted.state, &reader, founders, booted.lost, configurations)?;
        let options = raft::Options { seed: host.draw()?, ..config.raft.clone() };

        let (peers, from_peers) = mpsc::channel(1 << 16);
        let (submissions, submitted) = mpsc::channel(1 << 16);
        let (reads, read) = mpsc::channel(1 << 16);
        let (core, events) = CoreSender::channel();
        let (snapshots, snapshot_tasks) = channel();
        let received = ReceivedSlot::default();
        let shared = Arc::new(Shared::new(booted.state));
        shared.is_diverged.store(booted.node.is_diverged, Ordering::Release);
        *shared.checkpoint.lock() = booted.checkpoint;
        let me = (config.id, nonce);
        let checkpoints = booted.checkpoints;
        let applier = Applier::new(shared.clone(), reader.clone(), checkpoints.clone(), core.clone(), me, u64::MAX);
        let wires = Wires::default();
        let others = config.peers.iter().filter(|(id, _)| *id != config.id);
        let links = others.map(|(id, address)| wires.dial(*id, vec![address.clone()])).collect();
        let log_tasks: Arc<Mutex<VecDeque<LogTask>>> = Arc::default();
        let queue = log_tasks.clone();
        let scrub = Scrub::new(Log::scrubber(&booted.log), checkpoints.clone(), shared.clone(), core.clone());
        let parts = Parts {
            config,
            raft: Raft::new(booted.node.me, options, begin, now),
            node: booted.node,
            nonce,
            address: address_of(config, config.id),
            desired: &desired,
            epochs,
            slew,
            steps,
            shared: shared.clone(),
            reader: reader.clone(),
            log: Box::new(move |task| {
                queue.lock().push_back(task);
                None
            }),
            repairs_log: config.scrub_bytes_per_second > 0,
            apply: ApplyQueue::without_thread(applier),
            // Tasks of a node that has ended are dropped.
            snapshots: Box::new(move |task| drop(snapshots.send(task))),
            received: received.clone(),
            core: core.clone(),
            links,
            peer_set: Box::new(wires.clone()),
            host: host.clone(),
        };
        let task = Task::new(parts, now);
        // The simulation connects a new node with all others by itself.
        wires.take_dialed();
        Ok(Box::new(SimNode {
            config: config.clone(),
            host: host.clone(),
            reader,
            task,
            inboxes: Inboxes { peers: from_peers, events, submissions: submitted, reads: read },
            identity: sim_identity(config, booted.node.me, Some(record)),
            writer: Writer::new(booted.log, booted.node, core.clone()),
            log_tasks,
            transfer: CheckpointTransfer::new(checkpoints.clone(), shared, received, core.clone(), PIECE_BYTES),
            snapshot_tasks,
            checkpoints,
            scrub,
            repaired: 0,
            reused_bytes: 0,
            wires,
            peers,
            submissions,
            reads,
            core,
        }))
    }

    /// Runs one turn of the event loop, and the checkpoint tasks from it. Breaks with the reason
    /// when the node stops.
    pub(crate) fn turn(&mut self, now: Duration) -> ControlFlow<String> {
        let turned = self.task.turn(now, &mut self.inboxes);
        if let ControlFlow::Break(reason) = turned {
            return ControlFlow::Break(reason.unwrap_or_default());
        }
        while let Ok(task) = self.snapshot_tasks.try_recv() {
            self.transfer.work(task);
        }
        ControlFlow::Continue(())
    }

    /// When the next turn is due: at once if events are queued.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let has_arrived = !self.inboxes.events.is_empty() || !self.inboxes.peers.is_empty();
        if has_arrived { Some(Duration::ZERO) } else { self.task.deadline() }
    }

    /// Whether tasks for the log are queued.
    pub(crate) fn wants_disk(&self) -> bool {
        !self.log_tasks.lock().is_empty() || !self.writer.is_idle()
    }

    /// Carries out the queued tasks for the log, and syncs once.
    pub(crate) fn use_disk(&mut self) -> Result<(), LogError> {
        self.log_tasks.lock().drain(..).for_each(|task| self.writer.push(task));
        self.writer.work()
    }

    /// The messages sent since the last call.
    pub(crate) fn take_messages(&self) -> Vec<(NodeId, Message)> {
        let mut taken = Vec::new();
        for wire in self.wires.all.lock().iter_mut() {
            while let Ok(frame) = wire.frames.try_recv() {
                if let Frame::Message(message) = frame {
                    taken.push((wire.to, message));
                }
            }
        }
        taken
    }

    /// The peers that it has started to dial since the last call.
    pub(crate) fn take_dialed(&self) -> Vec<NodeId> {
        self.wires.take_dialed()
    }

    /// Its greeting, if it is a member that dials a peer which does not dial it. That peer may know
    /// it as removed, and then dials back. Other greetings change nothing: no node moves.
    pub(crate) fn greeting_to(&self, peer: &Self) -> Option<PeerEvent> {
        let member = self.me();
        let is_one_way = self.task.link(peer.me().id).is_some() && peer.task.link(member.id).is_none();
        (is_one_way && self.core().configuration().is_member(member)).then(|| PeerEvent::Greeted {
            peer: Greeting {
                member,
                is_empty: false,
                client_address: self.config.client_address.clone(),
                refusal: oneshot::channel().0,
            },
            address: address_of(&self.config, member.id),
        })
    }

    /// Shows the address of each peer in its status, as a real node does from its start.
    pub(crate) fn note_peer_addresses(&self) {
        for (id, address) in self.config.peers.iter().filter(|(id, _)| *id != self.config.id) {
            self.task.shared.peers.lock().entry(*id).or_default().peer_address.clone_from(address);
        }
    }

    /// Takes the client address from the greeting of a peer that it has dialed.
    pub(crate) fn note_client_address(&self, peer: &Self) {
        let address = &peer.config.client_address;
        if let Some(view) = self.task.shared.peers.lock().get_mut(&peer.config.id).filter(|_| !address.is_empty()) {
            view.client_address = Some(address.clone());
        }
    }

    /// Delivers an event of a connection.
    pub(crate) fn deliver(&self, event: PeerEvent) {
        // A full queue loses the event, as a network may.
        let _ = self.peers.try_send(event);
    }

    /// Submits a client's command.
    pub(crate) fn submit(&self, command: Bytes) -> PendingWrite<S::Outcome> {
        self.submit_all(vec![command])
    }

    /// Submits commands that are executed in this order.
    pub(crate) fn submit_all(&self, commands: Vec<Bytes>) -> PendingWrite<S::Outcome> {
        self.submit_entries(commands.into_iter().map(|command| (kind::COMMAND, command)).collect())
    }

    /// As [`Marks::confirm`](crate::marks::Marks::confirm), without a timeout.
    pub(crate) fn confirm_state(&self) -> impl Future<Output = bool> + use<S> {
        let comparison = Comparison::begin(&self.task.shared);
        let mark = self.submit_entries(vec![mark_entry(Some(Index::ZERO))]);
        async move {
            match mark.answers.await.ok().and_then(|mut answers| answers.pop()) {
                Some(Answer::Marked(mark)) => comparison.agrees_at(mark).await,
                _ => false,
            }
        }
    }

    fn submit_entries(&self, entries: Vec<(Kind, Bytes)>) -> PendingWrite<S::Outcome> {
        let room = room().try_acquire_owned().expect("a new semaphore is free");
        let (reply, answers) = oneshot::channel();
        let ticket = Ticket::new(entries, room);
        // If the queue is full, the write ends at once.
        let _ = self.submissions.try_send(Submission { reply, ticket: ticket.clone() });
        PendingWrite { answers, ticket }
    }

    /// Requests the lock of the log.
    pub(crate) fn lock_log(
        &self,
        hold_max: Duration,
        behind: Option<crate::driver::lock::AppendId>,
    ) -> (LockRequest, oneshot::Receiver<Grant>) {
        LockRequest::send(&self.core, hold_max, behind)
    }

    pub(crate) fn append(
        &self,
        lock: LockRequest,
        commands: Vec<DerivedCommand>,
    ) -> oneshot::Receiver<Answers<S::Outcome>> {
        lock.append(&self.task.shared, commands)
    }

    pub(crate) fn expect_receipts(&self) -> Option<Receipts> {
        expect_receipts(&self.task.shared, self.me().id)
    }

    /// Submits a client's read. When it is answered, the client may read the state.
    pub(crate) fn read(&self, consistency: Consistency) -> oneshot::Receiver<Ready> {
        let (reply, answer) = oneshot::channel();
        let _ = self.reads.try_send(ReadRequest { reply, consistency });
        answer
    }

    /// What its event loop shares with its handle.
    pub(crate) fn shared(&self) -> &Shared<S> {
        &self.task.shared
    }

    /// Reads the applied state.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.task.shared.state.read().machine)
    }

    /// A feed that begins with the next entry, if the state machine is kv-store.
    #[cfg(feature = "store")]
    pub(crate) fn feed(&self) -> Option<crate::store::Feed> {
        (&*self.task.shared as &dyn std::any::Any).downcast_ref().map(|shared| crate::store::Feed::of(shared, 64 << 10))
    }

    /// Executes a command on this node's state alone. Returns whether that has changed the state.
    pub(crate) fn execute_alone(&self, command: &Bytes) -> bool {
        let mut state = self.task.shared.state.write();
        let before = state.machine.digest();
        let index = state.applied.index;
        let stamp_ms = state.stamp_ms();
        state.machine.apply(index, stamp_ms, command);
        state.commit().expect("simulated state machines take every commit");
        state.machine.digest() != before
    }

    /// The applied configuration.
    pub(crate) fn applied_configuration(&self) -> Configuration {
        self.task.shared.state.read().configuration().clone()
    }

    /// Whether it is a voter of the applied configuration, and no change is in progress.
    pub(crate) fn is_settled_voter(&self) -> bool {
        let configuration = self.applied_configuration();
        configuration.is_voter(self.me()) && !configuration.is_joint()
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Index {
        self.task.shared.applied()
    }

    /// The last applied entry, and the state hash.
    pub(crate) fn state(&self) -> (Index, [u8; 32]) {
        let state = self.task.shared.state.read();
        (state.applied.index, state.state_hash())
    }

    /// Writes a checkpoint of the applied state.
    pub(crate) fn checkpoint(&self) -> std::io::Result<()> {
        let state = self.task.shared.state.read();
        let view = state.machine.view();
        let meta = state.replication_state();
        write_checkpoint(&self.checkpoints, view, &meta, None, &self.task.shared, &self.core)
    }

    /// Verifies a part of the log, and all checkpoints if it was the last part. Has corruption
    /// repaired. Returns how many entries were repaired since the last call.
    pub(crate) fn scrub(&mut self) -> u64 {
        let (_, is_finished) = self.scrub.verify_log();
        self.scrub.repair();
        if is_finished {
            self.scrub.verify_checkpoints(&mut |_| true);
        }
        let repaired = self.task.shared.counters.scrub_repairs.get();
        repaired - std::mem::replace(&mut self.repaired, repaired)
    }

    /// Bytes of checkpoints that it did not have to receive since the last call.
    pub(crate) fn take_reused_bytes(&mut self) -> u64 {
        let reused_bytes = self.task.shared.counters.checkpoint_bytes_reused.get();
        reused_bytes - std::mem::replace(&mut self.reused_bytes, reused_bytes)
    }

    /// Requests a transfer of leadership to any other node.
    pub(crate) fn transfer(&self) {
        let (reply, _) = oneshot::channel();
        self.core.tell(NodeEvent::Transfer { to: None, reply });
    }

    /// Requests a role for a node. The answer is the entry of the request.
    pub(crate) fn request_member(
        &self,
        id: NodeId,
        place: Place,
    ) -> oneshot::Receiver<Result<EntryId, MembershipError>> {
        let (reply, answer) = oneshot::channel();
        self.core.tell(NodeEvent::RequestMember {
            id,
            wanted: DesiredMember { place, address: address_of(&self.config, id) },
            reply,
        });
        answer
    }

    /// The requested role of a node, if there is a request.
    pub(crate) fn place_of(&self, id: NodeId) -> Option<Place> {
        self.task.shared.state.read().desired_members().get(id).map(|wanted| wanted.place)
    }

    /// Whether the configuration matches all requests.
    pub(crate) fn are_members_settled(&self) -> bool {
        self.task.shared.state.read().desired_members().are_settled(self.core().configuration())
    }

    /// The newest checkpoint, if the log reaches back to the one before it.
    pub(crate) fn spare_checkpoint(&self) -> std::io::Result<Option<PathBuf>> {
        let base = self.task.raft.status().base.index;
        let all = self.checkpoints.list()?;
        let is_spare = all.get(1).is_some_and(|older| older.index >= base);
        Ok(all.first().filter(|_| is_spare).map(|newest| self.checkpoints.path(*newest)))
    }

    /// The Raft core.
    pub(crate) fn core(&self) -> &Raft {
        &self.task.raft
    }

    /// Whether its disk is accepted, so that it may vote and acknowledge entries.
    pub(crate) fn takes_part(&self) -> bool {
        self.task.introductions.is_accepted()
    }

    /// The present epoch of its disk.
    pub(crate) fn epoch(&self) -> Epoch {
        self.task.introductions.epoch()
    }

    /// Whether its disk knows a later epoch of another disk.
    pub(crate) fn knows_later(&self, disk: Member, epoch: Epoch) -> bool {
        let state = self.task.shared.state.read();
        self.core().durable() >= state.applied.index && state.epochs().of(disk).is_some_and(|last| last > epoch)
    }

    /// Its id and incarnation.
    pub(crate) fn me(&self) -> Member {
        self.task.raft.me()
    }

    /// The number of its commands that were executed out of order.
    pub(crate) fn left_out(&self) -> u64 {
        self.task.shared.left_out()
    }

    /// The last mark that it has applied, and its state hash there.
    pub(crate) fn last_mark(&self) -> Option<(Index, [u8; 32])> {
        self.task.shared.last_hash()
    }

    /// Its state hash at a mark.
    pub(crate) fn hash_at(&self, mark: Index) -> Option<[u8; 32]> {
        self.task.shared.hash_at(mark)
    }

    /// Whether it may answer requests with its state.
    pub(crate) fn may_serve(&self) -> bool {
        self.task.shared.may_serve()
    }

    /// Whether its state differs from the majority's.
    pub(crate) fn is_diverged(&self) -> bool {
        self.task.shared.is_diverged.load(Ordering::Acquire)
    }
}

fn address_of(config: &ReplicaConfig, id: NodeId) -> String {
    let (_, address) = config.peers.iter().find(|(peer, _)| *peer == id).expect("all machines are listed");
    address.clone()
}

/// The settings of a simulated node.
pub(crate) fn sim_config(id: NodeId, peers: Vec<(NodeId, String)>, dir: &Path, raft: raft::Options) -> ReplicaConfig {
    let compare_interval = Duration::from_millis(700);
    let epoch_interval = Duration::from_secs(2);
    let scrub_bytes_per_second = 0;
    ReplicaConfig {
        raft,
        compare_interval,
        epoch_interval,
        scrub_bytes_per_second,
        ..ReplicaConfig::new(id, dir, peers)
    }
}

fn sim_identity(config: &ReplicaConfig, me: Member, bootstrap: Option<&BootstrapRecord>) -> Identity {
    let listed = config.peers.iter().map(|(id, _)| *id).collect();
    Identity::new(me, listed, String::new(), bootstrap.cloned())
}
