//! The handle to a running node.

use std::fmt;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::inner::Inner;
use super::leadership::begin_shutdown;
use super::slow::{is_logged, log_slow_read, log_slow_write};
use crate::driver::caller::has_caller_given_up;
use crate::driver::changes::{self, Change};
use crate::driver::config::COMMAND_BYTES_MAX;
use crate::driver::error::{ChangesError, ReadError, ReplicaCheckpointError, WriteError};
use crate::driver::event_loop::origin::{Submission, Ticket};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::obstacle::Obstacle;
use crate::driver::reads::{Consistency, ReadRequest};
use crate::driver::shared::{Answer, Looking, Stage};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::state::replicated::COMMAND_HEADER_BYTES;
use crate::driver::stats::Stats;
use crate::driver::status::{ReplicaStatus, StatusSummary};
use crate::driver::traits::StateMachine;
use crate::message::PROPOSAL_BYTES_MAX;
use crate::raft::Role;
use crate::transport::closable::CloseOnDrop;
use crate::types::{EntryId, Index, Kind, NodeId, kind};

const _: () = assert!(COMMAND_BYTES_MAX + COMMAND_HEADER_BYTES <= PROPOSAL_BYTES_MAX, "every command can be proposed");

/// A node of the cluster, running in this process. Cloning it costs a reference count. The node
/// runs until [`Replica::shutdown`], until the last clone is dropped, or until it fails (see
/// [`Replica::stopped`]). [The lifecycle](crate::guides::lifecycle) says what its calls do then.
///
/// This example runs a cluster of one node with the ledger from the documentation of
/// [`StateMachine`]:
///
/// ```
#[doc = include_str!("../../doc/ledger.md")]
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path();
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let config = ReplicaConfig::recommended(1, dir, [(1, "one")]);
/// let node = Replica::<Ledger>::open(config, MemoryNetwork::new().transport("one")).await?;
///
/// assert_eq!(node.write("alice 5".to_owned()).await?, Some(5));
/// let balances = node.write_all(["bob 7", "alice 1"].map(str::to_owned)).await;
/// assert_eq!(balances, [Ok(Some(7)), Ok(Some(6))]);
/// assert_eq!(node.read(Consistency::Linearizable, |ledger| ledger.0["alice"]).await?, 6);
///
/// // Follow the commands after the present state: none is missing, and none comes twice.
/// let (mut total, applied) = node.local(|ledger, applied| (ledger.0.values().sum::<i64>(), applied));
/// let mut changes = node.changes(applied.next());
/// node.write("bob 10".to_owned()).await?;
/// let change = changes.next().await.expect("the node runs")?;
/// total += std::str::from_utf8(&change.command)?.split(' ').nth(1).expect("an amount").parse::<i64>()?;
/// assert_eq!(total, 23);
///
/// node.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
pub struct Replica<S: StateMachine> {
    pub(crate) inner: Arc<Inner<S>>,
    /// `None` in a [background handle](Replica::for_background).
    owner: Option<Arc<Owner<S>>>,
}

/// Stops the node, and frees its port, when the program drops its last handle.
struct Owner<S: StateMachine> {
    inner: Arc<Inner<S>>,
    _listening: CloseOnDrop,
}

/// Most KiB of commands that wait to be sent. Further calls wait for room.
const ROOM_KIB: usize = 64 << 10;

/// A permit for each KiB of commands that may wait. Any single command fits.
pub(crate) fn room() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(ROOM_KIB))
}

fn room_for(bytes: usize) -> u32 {
    bytes.div_ceil(1024).clamp(1, ROOM_KIB) as u32
}

/// The entries for the commands that are within the limit, and the positions of the others.
fn split_off_too_large(
    kind: Kind,
    commands: impl IntoIterator<Item = impl Into<Bytes>>,
) -> (Vec<(Kind, Bytes)>, Vec<usize>) {
    let commands = commands.into_iter();
    let mut entries = Vec::with_capacity(commands.size_hint().0);
    let mut too_large = Vec::new();
    for (at, command) in commands.enumerate() {
        let command: Bytes = command.into();
        if command.len() <= COMMAND_BYTES_MAX { entries.push((kind, command)) } else { too_large.push(at) }
    }
    (entries, too_large)
}

struct AbandonOnDrop<'a>(&'a Ticket);

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

/// Stops the node when dropped: also if a caller of [`Replica::shutdown`] gives up waiting.
struct StopOnDrop<'a>(&'a CoreSender);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.tell(NodeEvent::Stop);
    }
}

impl<S: StateMachine> Drop for Owner<S> {
    fn drop(&mut self) {
        self.inner.shared.lifecycle.advance(Stage::Stopping);
        self.inner.core.tell(NodeEvent::Stop);
    }
}

impl<S: StateMachine> fmt::Debug for Replica<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("me", &self.inner.me).field("summary", &self.inner.shared.summary()).finish()
    }
}

impl<S: StateMachine> Clone for Replica<S> {
    fn clone(&self) -> Self {
        Replica { inner: self.inner.clone(), owner: self.owner.clone() }
    }
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn new(inner: Inner<S>, listening: CloseOnDrop) -> Replica<S> {
        let inner = Arc::new(inner);
        Replica { owner: Some(Arc::new(Owner { inner: inner.clone(), _listening: listening })), inner }
    }

    pub(crate) fn background(inner: Arc<Inner<S>>) -> Replica<S> {
        Replica { inner, owner: None }
    }

    /// A handle for tasks that end with the node, such as those of a server. It does not keep the
    /// node running. Its [`local`](Replica::local) also shows a poisoned state, so that those tasks
    /// can wind down: they must not serve that state.
    #[must_use]
    pub(crate) fn for_background(&self) -> Replica<S> {
        Replica::background(self.inner.clone())
    }

    /// Replicates a command, and returns its outcome when this node has applied it:
    /// [`Replica::local`] on this node then sees its effect. Works on every node: a follower
    /// forwards the command to the leader.
    ///
    /// The command is executed exactly once, even if it has to be sent again to a new leader. If
    /// the future is dropped, the command is executed only if it had been sent already.
    ///
    /// # Errors
    ///
    /// Each [`WriteError`] says whether the command may have been executed.
    pub async fn write(&self, command: S::Command) -> Result<S::Outcome, WriteError> {
        self.write_all([command]).await.pop().expect("there is an answer for each command")
    }

    /// Replicates commands that are executed in this order, and returns an answer for each. They
    /// are sent together and wait for the disks together, but they are not a transaction: other
    /// commands may be executed between them.
    ///
    /// # Errors
    ///
    /// As for [`Replica::write`], for each command.
    pub async fn write_all(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Vec<Result<S::Outcome, WriteError>> {
        self.write_and_map(kind::COMMAND, commands, |outcome, _| outcome).await
    }

    /// Like [`write_all`](Replica::write_all), and also returns the index of each command's entry.
    pub async fn write_all_with_indexes(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Vec<Result<(S::Outcome, Index), WriteError>> {
        self.write_and_map(kind::COMMAND, commands, |outcome, index| (outcome, index)).await
    }

    pub(super) async fn write_and_map<T>(
        &self,
        kind: Kind,
        commands: impl IntoIterator<Item = impl Into<Bytes>>,
        map: impl Fn(S::Outcome, Index) -> T,
    ) -> Vec<Result<T, WriteError>> {
        let (commands, too_large) = split_off_too_large(kind, commands);
        let count = commands.len() + too_large.len();
        let result =
            if self.inner.shared.may_serve() { self.replicate(commands).await } else { Err(WriteError::Diverged) };
        let mut answers = result.map(Vec::into_iter);
        let mut next = || match &mut answers {
            Err(error) => Err(*error),
            Ok(answers) => match answers.next() {
                Some(Answer::Outcome(outcome, index)) => Ok(map(outcome, index)),
                Some(Answer::Skipped) => Err(WriteError::GivenUp),
                _ => Err(WriteError::Unknown),
            },
        };
        (0..count).map(|at| if too_large.contains(&at) { Err(WriteError::TooLarge) } else { next() }).collect()
    }

    pub(super) async fn replicate(&self, commands: Vec<(Kind, Bytes)>) -> Result<Vec<Answer<S::Outcome>>, WriteError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let started = Instant::now();
        let deadline = started + self.inner.write_timeout;
        let permits = room_for(commands.iter().map(|(_, command)| command.len()).sum());
        let (room, now) = match self.inner.room.clone().try_acquire_many_owned(permits) {
            Ok(room) => (room, started),
            Err(_) => {
                let room = Box::pin(timeout_at(deadline, self.inner.room.clone().acquire_many_owned(permits))).await;
                (room.map_err(|_| self.refusal())?.expect("it is never closed"), Instant::now())
            }
        };
        let (reply, answers) = oneshot::channel();
        let ticket = Ticket::new(commands, room);
        let submission = Submission { reply, ticket: ticket.clone() };
        // Also gives up the submission if the caller drops this future.
        let abandon = AbandonOnDrop(&ticket);
        let answers = async {
            self.enqueue(&self.inner.submissions, submission).await.ok_or(WriteError::Stopped)?;
            answers.await.map_err(|_| WriteError::Stopped)
        };
        // A write that was sent may still be executed, whatever this node knows. So it waits for
        // as long as an answer can come.
        let result = self.unless_hopeless(now, deadline, pin!(answers), || ticket.is_queued()).await;
        if is_logged(started) {
            log_slow_write(started, ticket.taken_at(), result.is_some());
        }
        drop(abandon);
        match result {
            Some(Ok(answers)) => Ok(answers),
            _ if !ticket.give_up() => Err(WriteError::Unknown),
            Some(Err(_)) if has_caller_given_up() => Err(WriteError::GivenUp),
            Some(Err(stopped)) => Err(stopped),
            None => Err(self.refusal()),
        }
    }

    /// The error for a write that was never sent.
    fn refusal(&self) -> WriteError {
        if self.inner.shared.core.borrow().is_disk_full { WriteError::DiskFull } else { WriteError::NoLeader }
    }

    /// Reads a state that contains every write that any node has confirmed before this call. Works
    /// on every node. Commands wait while `look` runs, so copy only what is needed, or take a view.
    ///
    /// # Errors
    ///
    /// As for [`Replica::barrier`].
    pub async fn read<T>(&self, consistency: Consistency, look: impl FnOnce(&S) -> T) -> Result<T, ReadError> {
        self.barrier(consistency).await?;
        self.health().try_local(|machine, _| look(machine))
    }

    /// Waits until [`Replica::local`] on this node sees every write that any node has confirmed
    /// before this call (ReadIndex, thesis, section 6.4). Returns the applied index. One barrier is
    /// enough for several local reads.
    ///
    /// # Errors
    ///
    /// No leader confirmed the read in time, or the node has stopped.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Index, ReadError> {
        if consistency == Consistency::Lease && self.is_current() {
            return Ok(self.inner.shared.applied());
        }
        let (reply, ready) = oneshot::channel();
        let ready = async {
            self.enqueue(&self.inner.reads, ReadRequest { reply, consistency }).await.ok_or(ReadError::Stopped)?;
            ready.await.map_err(|_| ReadError::Stopped)
        };
        let started = Instant::now();
        let deadline = started + self.inner.read_timeout;
        let ready =
            self.unless_hopeless(started, deadline, pin!(ready), || true).await.unwrap_or(Err(ReadError::NoLeader));
        if is_logged(started) {
            log_slow_read(started, ready.ok(), self.health().obstacle());
        }
        let applied = ready?.applied;
        // A wrong state was replaced by an older one, and has not caught up yet.
        let is_older = self.inner.shared.applied() < applied;
        if is_older || !self.inner.shared.may_serve() { Err(ReadError::Diverged) } else { Ok(applied) }
    }

    /// Whether this node's state has every write that any node has confirmed before this call,
    /// because the node leads and has a lease: see [`Consistency::Lease`]. Then [`Replica::local`]
    /// needs no [`Replica::barrier`] before it. False if the node does not know.
    pub(crate) fn is_current(&self) -> bool {
        let shared = &self.inner.shared;
        let has_lease = shared.lease.needed(self.inner.host.monotonic()).is_some_and(|index| index <= shared.applied());
        has_lease && !shared.lifecycle.has_reached(Stage::Stopped) && shared.may_serve() && self.inner.gate.is_open()
    }

    /// Reads this node's own state, with the index of the last entry in it. The state may be older
    /// than that of other nodes by any time: use [`Replica::read`] if it must be current. Commands
    /// wait while `look` runs.
    ///
    /// # Panics
    ///
    /// If the state is [poisoned](crate::guides::lifecycle), as after a panic in `apply`.
    /// [`Health::try_local`](crate::health::Health::try_local) returns an error instead.
    pub fn local<T>(&self, look: impl FnOnce(&S, Index) -> T) -> T {
        self.local_at(|machine, last| look(machine, last.index))
    }

    /// Lets a read that has to wait for a [slow command](StateMachine::is_slow) hand its thread's
    /// other tasks to another thread, with [`tokio::task::block_in_place`]. Otherwise it can hold
    /// up the heartbeats of a runtime with few threads. Do not call it if a `LocalSet` reads the
    /// state.
    pub fn allow_block_in_place(&self) {
        self.inner.shared.may_block_in_place.store(true, Ordering::Relaxed);
    }

    /// Like [`local`](Replica::local), with the whole id of the last entry.
    pub(crate) fn local_at<T>(&self, look: impl FnOnce(&S, EntryId) -> T) -> T {
        let state = self.inner.shared.look();
        let is_refused = self.owner.is_some() && self.inner.shared.lifecycle.is(Stage::Poisoned);
        assert!(!is_refused, "the state is poisoned, because this node failed while applying a command; open it again");

        let _looking = Looking::begin();
        look(&state.machine, state.applied)
    }

    /// Changes the layout of the state in memory. Nothing that can be read or hashed may change.
    /// `None` if the state is poisoned, or busy: a waiting writer holds up new readers.
    #[cfg(feature = "store")]
    pub(crate) fn rearrange<T>(&self, rearrange: impl FnOnce(&mut S) -> T) -> Option<T> {
        let mut state = self.inner.shared.state.try_write_for(Duration::from_millis(1))?;
        if self.inner.shared.lifecycle.is(Stage::Poisoned) {
            return None;
        }
        Some(rearrange(&mut state.machine))
    }

    /// The identity of the cluster, if this node belongs to one.
    pub(crate) fn cluster(&self) -> Option<[u8; 32]> {
        *self.inner.cluster.borrow()
    }

    /// Whether this node has bootstrapped its cluster since it was started, alone or with others. A
    /// program can give a new cluster its first data then. It is false before a leader is known,
    /// after later starts, and on nodes that joined later.
    pub fn has_bootstrapped(&self) -> bool {
        self.inner.shared.has_bootstrapped.load(Ordering::Acquire)
    }

    /// Whether the bootstrap record in this node's state names its disk. Unlike
    /// [`Replica::has_bootstrapped`], this stays true after a restart.
    pub(crate) fn is_founder(&self) -> bool {
        self.inner.shared.look().bootstrap.as_ref().is_some_and(|record| record.configuration.is_voter(self.inner.me))
    }

    /// The [mark](crate::ReplicaConfig::founding_mark) with which the cluster was bootstrapped;
    /// random bytes if it was bootstrapped without one. `None` while this node has no state of a
    /// cluster.
    pub fn bootstrap_mark(&self) -> Option<[u8; 8]> {
        self.inner.shared.look().bootstrap.as_ref().map(BootstrapRecord::mark)
    }

    /// The time that an entry would be stamped with now, as far as this node knows, in milliseconds
    /// since 1970. Data expires by these stamps. They follow the clocks of a majority of the nodes,
    /// so a single wrong clock does not matter. If those clocks are set, the time can
    /// [step](StateMachine::clock_step) forward or back.
    pub fn clock_ms(&self) -> u64 {
        self.inner.shared.time.at(self.inner.host.monotonic()).unwrap_or_else(|| self.inner.host.wall_clock_ms())
    }

    /// The role, term, leader and positions of this node. Costs much less than [`Replica::status`],
    /// which has the state hash.
    pub fn summary(&self) -> StatusSummary {
        self.inner.shared.summary()
    }

    /// A stream of this node's role, term, leader and positions: the current ones first, then each
    /// change. Changes that follow each other quickly are combined. The stream ends with the node,
    /// whose last role is that of a follower without a leader.
    pub fn watch(&self) -> BoxStream<'static, StatusSummary> {
        let shared = self.inner.shared.clone();
        let moved = shared.moved.subscribe();
        let stopped = shared.stopped.subscribe();
        stream::unfold((shared, moved, stopped, None), |(shared, mut moved, mut stopped, told)| async move {
            loop {
                moved.mark_unchanged();
                let now = shared.summary();
                if told != Some(now) {
                    return Some((now, (shared, moved, stopped, Some(now))));
                }
                tokio::select! {
                    _ = moved.changed() => continue,
                    _ = stopped.wait_for(Option::is_some) => {}
                }
                if shared.summary() == now {
                    return None;
                }
            }
        })
        .boxed()
    }

    /// A stream of the executed commands in order, from the entry `from` on. It first gives the
    /// commands that this node has kept, then each new one. All replicas give the same stream. It
    /// contains every command, whatever its outcome was. To continue after an interruption, start
    /// at the entry after the last one received.
    ///
    /// A node keeps the newest
    /// [`ReplicaConfig::changes_bytes_max`](crate::ReplicaConfig::changes_bytes_max) bytes of
    /// commands. A stream that falls further behind ends with an error; it never delays the node.
    /// Otherwise the stream ends with the node.
    ///
    /// To follow a state without a gap, take the state and its index from [`Replica::local`], and
    /// start at the entry after it.
    ///
    /// # Errors
    ///
    /// [`ChangesError::Gone`] if the node no longer has these commands, or if the cluster has not
    /// reached the entry before `from`: start again from a state.
    pub fn changes(&self, from: Index) -> BoxStream<'static, Result<Change, ChangesError>> {
        changes::follow(self.inner.shared.changes.clone(), from, self.inner.reads.clone())
    }

    /// Writes a checkpoint now, and returns the last entry in it. The checkpoint contains
    /// everything that this node had applied before the call. Commands go on meanwhile. Nodes also
    /// write checkpoints by themselves: use this before you copy or restart a node.
    ///
    /// # Errors
    ///
    /// The checkpoint could not be written. Earlier checkpoints are unaffected.
    pub async fn checkpoint(&self) -> Result<Index, ReplicaCheckpointError> {
        let (reply, written) = oneshot::channel();
        self.inner.core.tell(NodeEvent::AskedCheckpoint(reply));
        written.await.map_err(|_| ReplicaCheckpointError::NotRunning)?
    }

    /// How long this node took to apply the entries after its newest checkpoint. Its next start
    /// takes about as long for them, unless a [checkpoint](Replica::checkpoint) is written before.
    pub(crate) fn replay_time(&self) -> Duration {
        self.inner.shared.replay_time()
    }

    /// How long this node took to apply a recent entry. It is zero if that was quick, and for a
    /// command among others unless one of them [may be slow](StateMachine::is_slow).
    pub(crate) fn apply_time(&self, entry: Index) -> Duration {
        self.inner.shared.apply_times.of(entry)
    }

    /// The data directory of this node.
    pub(crate) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Counts of the work that this node has done since its start.
    pub fn stats(&self) -> Stats {
        self.inner.shared.counters.read()
    }

    /// The role, positions, state hash and peers of this node. The positions of log and state are
    /// read one after the other, so those of the log may be newer.
    pub fn status(&self) -> ReplicaStatus {
        let (applied, hash) = self.inner.shared.applied_and_hash();
        let (hash_index, state_hash) = hash.unwrap_or((Index::ZERO, [0; 32]));
        // Not while `core` is borrowed: a second borrow could wait for a writer that waits for the
        // first one.
        let obstacle = self.health().obstacle();
        let core = self.inner.shared.core.borrow().clone();
        let now = self.inner.host.monotonic();
        let (role, leader) = self.inner.shared.leadership(&core);
        let leading_to = (role == Role::Leader).then_some(core.last);

        // The list of peers is only a seed. It may name a retired machine, whose removal a restored
        // cluster has no record of. It matters while it keeps this node from serving.
        let needs_list = !core.configuration.is_member(self.inner.me)
            || matches!(obstacle, Some(Obstacle::Restoring | Obstacle::CheckingPeers | Obstacle::OtherCluster));
        let is_member = |id: NodeId| core.configuration.members().any(|member| member.id == id);
        let views = self.inner.shared.peers.lock();
        let peers = views.iter().filter(|(_, view)| !view.is_removed);
        let peers = peers.filter(|(id, view)| needs_list || is_member(**id) || view.is_requested || view.answers());
        let peers = peers.map(|(id, view)| view.status(*id, now, leading_to)).collect();
        ReplicaStatus {
            me: self.inner.me,
            role,
            cause: core.cause,
            term: core.term,
            leader,
            base: core.base,
            // What is applied is committed, even if the event loop has not shown that yet.
            last: core.last.max(applied),
            durable: core.durable,
            committed: core.committed.max(applied),
            leader_committed: core.leader_committed.max(applied),
            applied,
            hash_index,
            state_hash,
            cluster: self.cluster(),
            configuration: core.configuration,
            is_damaged: core.is_damaged,
            peers,
            obstacle,
            level_held_by: core.level_held_by,
            levels_known: self.inner.levels_known,
            clock_ahead_ms: self.inner.shared.time.clock_ahead_ms(),
            time_ahead_ms: self.inner.shared.time.time_ahead_ms(),
            checkpoint: *self.inner.shared.checkpoint.lock(),
            disk: *self.inner.shared.disk.lock(),
            states_undecided: core.is_undecided,
            is_save_nondeterministic: self.inner.shared.is_save_nondeterministic.load(Ordering::Acquire),
            has_checkpoint_failed: self.inner.shared.has_checkpoint_failed.load(Ordering::Relaxed),
        }
    }

    /// The last entry that the log of each node has durably. A leader knows this of all members,
    /// from their acknowledgements. Another node knows it of itself only.
    pub(crate) async fn durable(&self) -> Vec<(NodeId, Index)> {
        let (reply, answer) = oneshot::channel();
        self.inner.core.tell(NodeEvent::AskedDurable(reply));
        answer.await.unwrap_or_default()
    }

    /// Stops the node and waits until its threads have ended. Everything that it has confirmed is
    /// durable. A leader first transfers its leadership, so that the other nodes need not wait for
    /// an election timeout. [`Replica::local`] still works afterwards.
    ///
    /// The node stops even if the caller does not wait for the end of this call.
    pub async fn shutdown(&self) {
        let stop = StopOnDrop(&self.inner.core);
        begin_shutdown(self).await;
        drop(stop);
        self.stopped().await;
    }

    /// Waits until the node has stopped. Returns the reason, for example a failed disk, or `None`
    /// if [`Replica::shutdown`] stopped it.
    pub async fn stopped(&self) -> Option<String> {
        let mut stopped = self.inner.shared.stopped.subscribe();
        let ended = stopped.wait_for(Option::is_some).await;
        let reason = ended.map_or_else(|_| Some(String::new()), |reason| reason.clone());
        reason.filter(|reason| !reason.is_empty())
    }
}
