//! The data that the handle, the event loop and the applier share. Each lock is held only briefly.
//! The applier publishes applied entries after it has released the state.

mod apply_times;
mod comparison;
mod idle;
mod lifecycle;
mod pending;
mod time;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::block_in_place;

use self::apply_times::ApplyTimes;
use self::lifecycle::Lifecycle;
use self::pending::PendingWrites;
use self::time::SharedTime;
use crate::driver::changes::Changes;
use crate::driver::halt::Halting;
use crate::driver::intake::Intake;
use crate::driver::kept_notes::{Codec, KeptNotes};
use crate::driver::lease::ShownLease;
use crate::driver::observer::Observation;
use crate::driver::obstacle::Obstacle;
use crate::driver::readiness::LevelRise;
use crate::driver::reads::{ReadRequest, Ready};
use crate::driver::receipts::Expected;
use crate::driver::state::replicated::Replicated;
use crate::driver::stats::Counters;
use crate::driver::status::{DiskSpace, PeerView, StatusSummary};
use crate::driver::traits::StateMachine;
use crate::planted::{self, Mistake};
use crate::raft::{Cause, Role};
use crate::types::{Configuration, EntryId, Index, NodeId, Term};

pub(crate) use self::comparison::Comparison;
pub(crate) use self::lifecycle::Stage;
pub(crate) use self::pending::{Answer, LARGE_OUTCOME_BYTES};

/// The number of marks that are kept with their states.
const MARKS_KEPT: usize = 8;
/// The number of state hashes that are kept: enough for all marks that a leader may still compare.
const HASHES_KEPT: usize = 2 * crate::raft::MARKS_MAX;

/// How long a new reader lets a waiting applier go first.
const APPLIER_FIRST: Duration = Duration::from_millis(50);
/// How long a reader may keep other tasks from its thread, if it may hand them over.
const BLOCKING_MAX: Duration = Duration::from_millis(2);

/// The deadline of a state in which nothing expires.
const NEVER: u64 = u64::MAX;

/// The program's function that answers calls from other nodes.
pub(crate) type CallHandler = dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync;

pub(crate) struct Shared<S: StateMachine> {
    /// The replicated state. Only the applier changes what it holds.
    pub(crate) state: RwLock<Replicated<S>>,
    applied: AtomicU64,
    /// The last entry that is both committed and durable on this node.
    pub(crate) committed_on_disk: AtomicU64,
    /// When data in the state expires next; `NEVER` if none does.
    next_deadline_ms: AtomicU64,
    waiting_reads: Mutex<Vec<WaitingRead>>,
    pending: Mutex<PendingWrites<S::Outcome>>,
    pub(crate) receipts: Arc<Expected>,
    pub(crate) notes: Arc<Mutex<KeptNotes<S::Outcome>>>,
    pub(crate) intake: Arc<Intake>,
    /// Whether the event loop waits for answers to have room for more commands.
    is_awaited: AtomicBool,
    marks: Mutex<VecDeque<Mark<S>>>,
    /// Whether the state differs from the majority's.
    pub(crate) is_diverged: AtomicBool,
    /// Whether its default digest differs from the majority's, and the cause is not known yet.
    pub(crate) is_outvoted: AtomicBool,
    /// Whether it refuses requests until that cause is known.
    pub(crate) is_suspended: AtomicBool,
    /// Whether this node was restored, and its new cluster is not complete.
    pub(crate) is_forming: AtomicBool,
    /// Whether this node has bootstrapped its cluster since it was started.
    pub(crate) has_bootstrapped: AtomicBool,
    pub(crate) lifecycle: Lifecycle,
    /// See [`Replica::allow_block_in_place`](crate::Replica::allow_block_in_place).
    pub(crate) may_block_in_place: AtomicBool,
    /// Whether the node stops because of its disk, and should be opened again.
    pub(crate) starts_again: AtomicBool,
    /// The last mark at which the state was known to be the majority's; zero if there was none.
    agreed: AtomicU64,
    /// The state hashes at the last marks.
    hashes: Mutex<VecDeque<(Index, [u8; 32])>>,
    pub(crate) digest_cost: DigestCost,
    /// Whether equal states were found to have different default digests.
    pub(crate) is_save_nondeterministic: AtomicBool,
    pub(crate) has_checkpoint_failed: AtomicBool,
    /// The role and positions of the core after its last turn.
    pub(crate) core: watch::Sender<CoreView>,
    /// Notifies of every change of the core's or the state's position.
    pub(crate) moved: watch::Sender<()>,
    pub(crate) lease: ShownLease,
    /// Where a leader has overwritten the end of the log: one index for each time.
    pub(crate) overwrites: Mutex<Vec<Index>>,
    pub(crate) counters: Counters,
    pub(crate) apply_times: ApplyTimes,
    /// The last entry in the newest checkpoint.
    pub(crate) checkpoint: Mutex<EntryId>,
    /// The microseconds that applying the entries after it has taken.
    pub(crate) replay_us: AtomicU64,
    /// Set if the node [halts](crate::ReplicaConfig::halts_at_fatal_entries) at a fatal entry.
    pub(crate) halting: OnceLock<Arc<Halting>>,
    pub(crate) disk: Mutex<Option<DiskSpace>>,
    /// Notified when the log cannot grow.
    pub(crate) disk_is_full: Notify,
    /// Whether the last room on the disk is kept for commands that remove data.
    pub(crate) is_short_of_disk: AtomicBool,
    /// Whether no majority of the nodes has more than that, as far as this node knows.
    pub(crate) is_cluster_short_of_disk: AtomicBool,
    /// The program still needs the entries after this one; `u64::MAX` if it needs none.
    pub(crate) needed_after: AtomicU64,
    /// Whether the program is still copying those entries.
    pub(crate) is_copier_alive: AtomicBool,
    /// The executed commands, for streams of changes.
    pub(crate) changes: Arc<Changes>,
    /// What the embedder's data adds to the work of the applier.
    pub(crate) observation: Observation<S>,
    /// The addresses and connections of the other nodes.
    pub(crate) peers: Mutex<BTreeMap<NodeId, PeerView>>,
    /// By the prefix of their requests.
    call_handlers: RwLock<BTreeMap<&'static [u8], Arc<CallHandler>>>,
    pub(crate) time: SharedTime,
    /// Why the node has stopped; an empty reason if it was asked to. `None` while it runs.
    pub(crate) stopped: watch::Sender<Option<String>>,
}

/// Decides where and when the state hash is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DigestCost {
    /// The state machine has a digest of its own, which any thread may ask for.
    Low,
    /// The digest saves the whole state. It is computed only at marks, and off the runtime.
    High {
        /// The state hash at the node's start, unless saving has failed.
        at_start: Option<(Index, [u8; 32])>,
        /// Whether it is the default, which a view suffices for. Otherwise it is the program's own
        /// digest, and calls the default of another state machine.
        is_default: bool,
    },
}

impl DigestCost {
    pub(crate) fn is_default(self) -> bool {
        matches!(self, DigestCost::High { is_default: true, .. })
    }
}

thread_local! {
    /// How many reads of a state this thread is inside of.
    static LOOKS: Cell<usize> = const { Cell::new(0) };
}

/// Marks this thread as reading a state until it is dropped.
pub(crate) struct Looking(());

impl Looking {
    pub(crate) fn begin() -> Looking {
        LOOKS.set(LOOKS.get() + 1);
        Looking(())
    }

    fn is_here() -> bool {
        LOOKS.get() > 0
    }
}

impl Drop for Looking {
    fn drop(&mut self) {
        LOOKS.set(LOOKS.get() - 1);
    }
}

/// A read that the leader has confirmed. It waits until `index` is applied.
struct WaitingRead {
    index: Index,
    confirmed_at: Instant,
    reply: oneshot::Sender<Ready>,
}

/// The state hash at a mark, with the state that it was computed from: see
/// [`Marks::get`](crate::marks::Marks::get).
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let index = node.marks().add().await?;
/// node.write("alice 1".to_owned()).await?;
/// let mark = node.marks().get(index).expect("the mark is applied");
/// assert_eq!(mark.view.0["alice"], 5, "the state at the mark");
#[doc = include_str!("../doc/end.md")]
/// ```
pub struct Mark<S: StateMachine> {
    /// The position of the mark.
    pub index: Index,
    /// The state hash at the mark.
    pub hash: [u8; 32],
    /// The hash of the replication state, which is part of `hash`.
    pub blob_hash: [u8; 32],
    /// The state machine's state at the mark.
    pub view: S::View,
}

impl<S: StateMachine> Clone for Mark<S> {
    fn clone(&self) -> Self {
        Mark { index: self.index, hash: self.hash, blob_hash: self.blob_hash, view: self.view.clone() }
    }
}

/// The role and positions of the Raft core, for the handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CoreView {
    pub(crate) role: Role,
    pub(crate) term: Term,
    pub(crate) leader: Option<NodeId>,
    pub(crate) base: Index,
    pub(crate) last: Index,
    /// The length of [`Shared::overwrites`] when the log ended with `last`.
    pub(crate) overwrites_count: usize,
    pub(crate) durable: Index,
    /// The last durable entry that a read may see. On a leader, it can be before `durable`.
    pub(crate) durable_and_visible: Index,
    pub(crate) committed: Index,
    pub(crate) leader_committed: Index,
    /// Why the node has its role.
    pub(crate) cause: Cause,
    /// Whether the log of this node has no room.
    pub(crate) is_disk_full: bool,
    /// Why the node cannot answer requests, if the core knows a reason.
    pub(crate) obstacle: Option<Obstacle>,
    /// The node that this leader transfers its leadership to.
    pub(crate) transfer_to: Option<NodeId>,
    /// Whether entries of the log are lost and not repaired yet.
    pub(crate) is_damaged: bool,
    /// The members of the cluster.
    pub(crate) configuration: Arc<Configuration>,
    /// The members that keep the cluster at its feature level.
    pub(crate) level_held_by: Vec<NodeId>,
    pub(crate) level_rise: LevelRise,
    /// Whether the [floor](crate::driver::floor) is known to be committed.
    pub(crate) has_floor: bool,
    /// Whether this leader knows of different states, and none that a majority has.
    pub(crate) is_undecided: bool,
}

impl CoreView {
    pub(crate) fn is_removed(&self) -> bool {
        self.obstacle == Some(Obstacle::Removed)
    }
}

/// How far a learner has got, as the leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LearnerProgress {
    pub(crate) durable: Option<Index>,
    /// How many bytes it has of the checkpoint that it is being sent.
    pub(crate) checkpoint_offset: Option<u64>,
    pub(crate) is_stalled: bool,
}

impl<S: StateMachine> Shared<S> {
    pub(crate) fn new(state: Replicated<S>) -> Shared<S> {
        let changes = Arc::new(Changes::new(state.applied.index.next(), 0));
        // The state is that of the newest checkpoint. The log after it has not been applied yet.
        let checkpoint = Mutex::new(state.applied);
        let applied = AtomicU64::new(state.applied.index.get());
        let next_deadline_ms = AtomicU64::new(state.machine.next_deadline_ms().unwrap_or(NEVER));
        Shared {
            committed_on_disk: AtomicU64::new(state.applied.index.get()),
            state: RwLock::new(state),
            applied,
            next_deadline_ms,
            waiting_reads: Mutex::new(Vec::new()),
            pending: Mutex::new(PendingWrites::new()),
            receipts: Arc::default(),
            notes: Arc::new(Mutex::new(KeptNotes::new(Codec::of::<S>()))),
            intake: Arc::default(),
            overwrites: Mutex::default(),
            apply_times: ApplyTimes::default(),
            is_awaited: AtomicBool::new(false),
            marks: Mutex::new(VecDeque::new()),
            is_diverged: AtomicBool::new(false),
            is_outvoted: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            is_forming: AtomicBool::new(false),
            has_bootstrapped: AtomicBool::new(false),
            lifecycle: Lifecycle::default(),
            may_block_in_place: AtomicBool::new(false),
            starts_again: AtomicBool::new(false),
            agreed: AtomicU64::new(0),
            hashes: Mutex::new(VecDeque::new()),
            digest_cost: DigestCost::Low,
            is_save_nondeterministic: AtomicBool::new(false),
            has_checkpoint_failed: AtomicBool::new(false),
            core: watch::Sender::new(CoreView {
                role: Role::Follower,
                term: Term::ZERO,
                leader: None,
                base: Index::ZERO,
                last: Index::ZERO,
                overwrites_count: 0,
                durable: Index::ZERO,
                durable_and_visible: Index::ZERO,
                committed: Index::ZERO,
                leader_committed: Index::ZERO,
                cause: Cause::Started,
                is_disk_full: false,
                obstacle: None,
                transfer_to: None,
                is_damaged: false,
                configuration: Arc::default(),
                level_held_by: Vec::new(),
                level_rise: LevelRise::Possible,
                has_floor: false,
                is_undecided: false,
            }),
            moved: watch::Sender::new(()),
            lease: ShownLease::default(),
            counters: Counters::default(),
            checkpoint,
            replay_us: AtomicU64::new(0),
            halting: OnceLock::new(),
            disk: Mutex::new(None),
            disk_is_full: Notify::new(),
            is_short_of_disk: AtomicBool::new(false),
            is_cluster_short_of_disk: AtomicBool::new(false),
            needed_after: AtomicU64::new(u64::MAX),
            is_copier_alive: AtomicBool::new(false),
            changes,
            observation: Observation::default(),
            peers: Mutex::new(BTreeMap::new()),
            call_handlers: RwLock::default(),
            time: SharedTime::default(),
            stopped: watch::Sender::new(None),
        }
    }

    /// Locks the state for reading. A thread that reads it already may call this again.
    ///
    /// A waiting applier goes before new readers, because otherwise they could keep it from writing
    /// for ever. But it waits for readers that are active, so a nested read must not wait for the
    /// applier.
    pub(crate) fn look(&self) -> RwLockReadGuard<'_, Replicated<S>> {
        if Looking::is_here() {
            return self.state.read_recursive();
        }
        // Not for ever: the active read of another thread may wait for this one.
        let wait = || self.state.try_read_for(APPLIER_FIRST).unwrap_or_else(|| self.state.read_recursive());
        self.state.try_read_for(BLOCKING_MAX).unwrap_or_else(|| {
            let has_threads =
                Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
            if has_threads && self.may_block_in_place.load(Ordering::Relaxed) { block_in_place(wait) } else { wait() }
        })
    }

    /// Like [`Shared::look`], but `None` if the state is poisoned.
    pub(crate) fn look_if_whole(&self) -> Option<RwLockReadGuard<'_, Replicated<S>>> {
        let state = self.look();
        if self.lifecycle.is(Stage::Poisoned) { None } else { Some(state) }
    }

    /// Keeps changes from now on, up to this many bytes.
    pub(crate) fn keeping_changes(self, bytes_max: usize) -> Self {
        Shared { changes: Arc::new(Changes::new(self.applied().next(), bytes_max)), ..self }
    }

    /// Publishes the position of the core. Waiters on `core` are only woken by changes of
    /// leadership, by the floor, and by the removal of this node.
    pub(crate) fn see_core(&self, now: CoreView) {
        self.lifecycle.set_removed(now.is_removed());
        self.core.send_if_modified(|core| {
            let leadership = |view: &CoreView| (view.role, view.term, view.leader, view.transfer_to, view.has_floor);
            let has_changed = leadership(core) != leadership(&now) || core.is_removed() != now.is_removed();
            *core = now;
            has_changed
        });
        self.has_moved();
    }

    /// Wakes the watchers of every position, if there are any.
    fn has_moved(&self) {
        if self.moved.receiver_count() > 0 {
            self.moved.send_replace(());
        }
    }

    /// A checkpoint that ends with this entry is on the disk.
    pub(crate) fn has_checkpoint(&self, last: EntryId) {
        let mut newest = self.checkpoint.lock();
        *newest = last.max(*newest);
    }

    /// This node could not connect to this peer.
    pub(crate) fn count_failed_connection(&self, peer: NodeId) {
        if let Some(view) = self.peers.lock().get_mut(&peer) {
            view.connections_failed += 1;
        }
    }

    /// Whether the disk was nearly full at the last measurement.
    pub(crate) fn is_disk_low(&self) -> bool {
        self.disk.lock().is_some_and(DiskSpace::is_low)
    }

    /// The present role and positions.
    pub(crate) fn summary(&self) -> StatusSummary {
        let applied = self.applied();
        let core = self.core.borrow();
        // An applied entry is committed, even if the core has not published that yet.
        let committed = core.committed.max(applied);
        let (role, leader) = self.leadership(&core);
        StatusSummary { role, term: core.term, leader, committed, applied }
    }

    /// The role of this node, and its leader. The core's last view does not count after its end.
    pub(crate) fn leadership(&self, core: &CoreView) -> (Role, Option<NodeId>) {
        if self.lifecycle.has_reached(Stage::Stopped) { (Role::Follower, None) } else { (core.role, core.leader) }
    }

    /// The applied index, and the newest state hash that takes no long work, with its index.
    pub(crate) fn applied_and_hash(&self) -> (Index, Option<(Index, [u8; 32])>) {
        let noted = match self.digest_cost {
            DigestCost::High { at_start, .. } => self.last_hash().or(at_start),
            DigestCost::Low => {
                if let Some(state) = self.look_if_whole() {
                    return (state.applied.index, Some((state.applied.index, state.state_hash())));
                }
                self.last_hash()
            }
        };
        (self.applied(), noted)
    }

    /// When data in the state expires next.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        Some(self.next_deadline_ms.load(Ordering::Acquire)).filter(|deadline_ms| *deadline_ms != NEVER)
    }

    /// Sets the next deadline, and returns whether it has changed.
    pub(crate) fn set_next_deadline_ms(&self, deadline_ms: Option<u64>) -> bool {
        let deadline_ms = deadline_ms.unwrap_or(NEVER);
        self.next_deadline_ms.swap(deadline_ms, Ordering::AcqRel) != deadline_ms
    }

    /// Out of date unless this node leads.
    pub(crate) fn learner_progress(&self, id: NodeId) -> LearnerProgress {
        self.peers.lock().get(&id).map_or_else(LearnerProgress::default, |peer| LearnerProgress {
            durable: peer.durable,
            checkpoint_offset: peer.checkpoint_offset,
            is_stalled: peer.stalled_since.is_some(),
        })
    }

    pub(crate) fn applied(&self) -> Index {
        Index::new(self.applied.load(Ordering::Acquire))
    }

    /// Publishes the last applied entry, and answers the reads that waited for it.
    pub(crate) fn advance_applied(&self, applied: Index) {
        let mut waiting = self.waiting_reads.lock();
        self.applied.store(applied.get(), Ordering::Release);
        for read in waiting.extract_if(.., |read| read.index <= applied) {
            // The caller may have given up.
            let _ = read.reply.send(Ready { applied, confirmed_at: Some(read.confirmed_at) });
        }
        drop(waiting);
        self.has_moved();
    }

    /// Answers reads as soon as `index` has been applied.
    pub(crate) fn answer_when_applied(&self, index: Index, requests: impl Iterator<Item = ReadRequest>) {
        let mut waiting = self.waiting_reads.lock();
        let applied = self.applied();
        for ReadRequest { reply, .. } in requests {
            if index <= applied {
                let _ = reply.send(Ready { applied, confirmed_at: None });
                continue;
            }
            if waiting.len() == waiting.capacity() {
                // Removes abandoned reads before the memory grows.
                waiting.retain(|read| !read.reply.is_closed());
            }
            waiting.push(WaitingRead { index, confirmed_at: Instant::now(), reply });
        }
    }

    /// Whether a confirmed read waits for entries that this node has not applied yet.
    pub(crate) fn is_behind(&self) -> bool {
        let applied = self.applied();
        self.waiting_reads.lock().iter().any(|read| read.index > applied && !read.reply.is_closed())
    }

    /// Asks for an event when the next commands are answered.
    pub(crate) fn await_answers(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    /// Whether the event loop has asked for that event. Clears the request.
    pub(crate) fn take_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn call_handler(&self, request: &[u8]) -> Option<Arc<CallHandler>> {
        let handlers = self.call_handlers.read();
        // The longest prefix that matches is the last one.
        let (prefix, handler) = handlers.iter().rfind(|(prefix, _)| request.starts_with(prefix))?;
        (!prefix.is_empty() || !request.starts_with(b"\0kv-")).then(|| handler.clone())
    }

    /// Sets the function that answers calls. A node that has stopped drops it, because it may hold
    /// the handle of this node.
    pub(crate) fn serve_calls(&self, prefix: &'static [u8], handler: Arc<CallHandler>) {
        let mut handlers = self.call_handlers.write();
        if self.stopped.borrow().is_none() {
            handlers.insert(prefix, handler);
        }
    }

    pub(crate) fn drop_call_handlers(&self) {
        self.call_handlers.write().clear();
    }

    /// The node stops: drops everything that waits for an answer.
    pub(crate) fn close(&self) {
        self.lifecycle.advance(Stage::Stopped);
        for peer in self.peers.lock().values_mut() {
            peer.connected = None;
        }

        self.pending.lock().clear();
        self.waiting_reads.lock().clear();
        self.receipts.forget();
        self.notes.lock().clear();
        self.changes.close();
    }

    /// Keeps a mark. Returns the oldest one if it has to make room.
    pub(crate) fn note_mark(&self, mark: Mark<S>) -> Option<Mark<S>> {
        keep(&mut self.marks.lock(), MARKS_KEPT, mark)
    }

    /// Removes the mark at `index`, if it is kept.
    pub(crate) fn take_mark(&self, index: Index) -> Option<Mark<S>> {
        let mut marks = self.marks.lock();
        let at = marks.iter().position(|mark| mark.index == index)?;
        marks.remove(at)
    }

    /// Whether this node applies no more entries, because the next one is fatal.
    pub(crate) fn is_halted(&self) -> bool {
        self.halting.get().is_some_and(|halting| halting.is_halted())
    }

    /// How long applying the entries after the newest checkpoint has taken.
    pub(crate) fn replay_time(&self) -> Duration {
        Duration::from_micros(self.replay_us.load(Ordering::Relaxed))
    }

    /// Whether this node may answer requests with its state.
    pub(crate) fn may_serve(&self) -> bool {
        !self.may_be_wrong() || planted::is(Mistake::DifferingNodeServes)
    }

    /// The state was the majority's at this mark.
    pub(crate) fn has_agreed(&self, mark: Index) {
        self.agreed.store(mark.get(), Ordering::Release);
    }

    /// The last mark at which the state was known to be the majority's.
    pub(crate) fn agreed(&self) -> Index {
        Index::new(self.agreed.load(Ordering::Acquire))
    }

    /// Forgets the marks of a state that was wrong.
    pub(crate) fn forget_marks(&self) {
        self.marks.lock().clear();
        self.hashes.lock().clear();
    }

    /// Notes this replica's state hash at a mark.
    pub(crate) fn note_hash(&self, index: Index, hash: [u8; 32]) {
        keep(&mut self.hashes.lock(), HASHES_KEPT, (index, hash));
    }

    /// The state hashes at the last marks, oldest first.
    pub(crate) fn hashes(&self) -> Vec<(Index, [u8; 32])> {
        self.hashes.lock().iter().copied().collect()
    }

    /// The state hash at a mark, if it is still kept.
    pub(crate) fn hash_at(&self, index: Index) -> Option<[u8; 32]> {
        self.hashes.lock().iter().find(|(at, _)| *at == index).map(|(_, hash)| *hash)
    }

    /// The last mark, and the state hash there.
    pub(crate) fn last_hash(&self) -> Option<(Index, [u8; 32])> {
        self.hashes.lock().back().copied()
    }

    pub(crate) fn mark(&self, index: Index) -> Option<Mark<S>> {
        self.marks.lock().iter().find(|mark| mark.index == index).cloned()
    }
}

/// Adds an item, and returns the oldest if there are more than `max`.
fn keep<T>(kept: &mut VecDeque<T>, max: usize, new: T) -> Option<T> {
    let oldest = if kept.len() == max { kept.pop_front() } else { None };
    kept.push_back(new);
    oldest
}

/// The mark for the present state.
pub(crate) fn mark_of<S: StateMachine>(state: &Replicated<S>, hash: [u8; 32]) -> Mark<S> {
    let blob: Bytes = state.blob();
    Mark {
        index: state.applied.index,
        hash,
        blob_hash: crate::driver::state::replicated::blob_hash(&blob),
        view: state.machine.view(),
    }
}
