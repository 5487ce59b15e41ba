//! The event loop: the one task that owns the Raft core, gives it everything that arrives, and
//! carries out what it asks for.
//!
//! ```text
//!   peers ----> [peer events] --+                +--> log thread -------> NodeEvent --+
//!   clients --> [submissions] --+--> turn: core -+--> applier ----------> NodeEvent --+--> next turn
//!   clients --> [reads] --------+                +--> checkpoint thread > NodeEvent --+
//!   threads --> [events] -------+                +--> links to the peers
//! ```
//!
//! A turn takes all queued events, and then carries out the core's outputs once. So work forms
//! batches under load, and nothing waits when there is no load. The queues from peers and clients
//! are bounded. The queue from the node's own threads is not: a thread that waits for the event
//! loop while the event loop waits for it would never end. The core limits the tasks of each
//! thread, and so the events in this queue.

mod balance;
mod batches;
pub(crate) mod calls;
mod clock;
mod disk_check;
mod disk_room;
mod inboxes;
mod inputs;
mod intake_gate;
mod introductions;
mod levels;
mod log_lock;
mod marks;
pub(crate) mod member_requests;
pub(crate) mod origin;
mod outputs;
mod peer_set;
mod priority;
mod reach;
mod removals;
mod returning;
mod time;
mod writes;

use std::collections::VecDeque;
use std::future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tracing::{debug, info};

use self::balance::Balance;
use self::batches::Batches;
use self::calls::Calls;
use self::clock::Clock;
use self::inboxes::{TURN_EVENTS, Turn, fill};
use self::intake_gate::IntakeGate;
use self::introductions::Introductions;
use self::levels::Raising;
use self::log_lock::LockState;
use self::marks::Marks;
use self::origin::{Origin, Submission};
use self::peer_set::Settling;
use self::priority::Priority;
use self::reach::Reach;
use self::removals::Removals;
use self::returning::Returning;
use self::time::ClusterTime;
use crate::driver::checkpoint::pieces::ReceivedSlot;
use crate::driver::checkpoint::transfer::{PIECES_WAITING_MAX, SnapshotQueue};
use crate::driver::config::ReplicaConfig;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::floor;
use crate::driver::host::{Host, monotonic};
use crate::driver::obstacle::Obstacle;
use crate::driver::peers::connection::{Link, PeerSet};
use crate::driver::reads::Reads;
use crate::driver::shared::{CoreView, Shared};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::state::epochs::LastEpochs;
use crate::driver::state::members::DesiredMembers;
use crate::driver::state::node_state::NodeState;
use crate::driver::state::slew::Slew;
use crate::driver::state::step::Steps;
use crate::driver::traits::{LogReader, StateMachine};
use crate::driver::workers::apply_queue::ApplyQueue;
use crate::driver::workers::log_writer::LogQueue;
use crate::message::Proposal;
use crate::raft::{Raft, Role};
use crate::types::{EntryId, Index, WAIT_MAX, kind};

pub(crate) use self::inboxes::{Inboxes, TURN_REQUESTS_MAX};

/// The longest sleep of an idle event loop.
const IDLE: Duration = Duration::from_secs(1);
/// The log is kept for followers that are catching up, but only back to this many checkpoints.
/// A log with more than this many times [`ReplicaConfig::checkpoint_log_bytes`] is kept back to one
/// only.
const KEPT_CHECKPOINTS_MAX: usize = 8;
/// The log keeps so many further segments for a program that is copying them. Each is an open file.
const COPIED_SEGMENTS_MAX: u64 = 64;

/// What a node gives its event loop when it starts.
pub(crate) struct Parts<'a, S: StateMachine, R: LogReader> {
    pub(crate) config: &'a ReplicaConfig,
    /// What the node has stored of itself.
    pub(crate) node: NodeState,
    /// Tells this process from earlier ones of the node.
    pub(crate) nonce: u64,
    /// The address at which the other nodes reach this one.
    pub(crate) address: String,
    pub(crate) desired: &'a DesiredMembers,
    pub(crate) epochs: LastEpochs,
    /// What the state and the readable part of the log require.
    pub(crate) slew: Slew,
    pub(crate) steps: Steps,
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) reader: R,
    pub(crate) log: LogQueue,
    /// Whether the log can store corrupt entries again.
    pub(crate) repairs_log: bool,
    pub(crate) apply: ApplyQueue<S, R>,
    pub(crate) snapshots: SnapshotQueue,
    pub(crate) received: ReceivedSlot<S>,
    pub(crate) core: CoreSender,
    pub(crate) links: Vec<Link>,
    pub(crate) peer_set: Box<dyn PeerSet>,
    pub(crate) host: Arc<dyn Host>,
}

/// The Raft core and everything that it gives work to.
pub(crate) struct Task<S: StateMachine, R: LogReader> {
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<Shared<S>>,
    reader: R,
    log: LogQueue,
    repairs_log: bool,
    apply: ApplyQueue<S, R>,
    snapshots: SnapshotQueue,
    /// Room for received pieces of a checkpoint that have not been stored yet.
    pieces: Arc<Semaphore>,
    received: ReceivedSlot<S>,
    /// The last entry of each checkpoint whose part of the log has not been truncated yet, oldest
    /// first.
    covered: VecDeque<EntryId>,
    /// How much log is kept for followers back to more than one checkpoint.
    kept_log_bytes_max: u64,
    /// What the log may keep beyond that for a program that is copying it.
    copied_log_bytes_max: u64,
    /// A received checkpoint replaces a state that differs from the majority's. Until that is done,
    /// the log is not truncated: the checkpoints that cover it are about to be removed.
    is_replacing: bool,
    /// To its peers the core is as good as crashed: see [`halt`](crate::driver::halt).
    has_withdrawn: bool,
    core: CoreSender,
    links: Vec<Link>,
    peer_set: Box<dyn PeerSet>,
    /// The address at which the other nodes reach this one.
    address: String,
    settling: Settling,
    /// When a leader with a full disk may hand over again.
    hand_over_at: Duration,
    pub(crate) introductions: Introductions,
    raising: Raising,
    /// Spreads the leaders of groups over the nodes. Only a group has it.
    balance: Option<Balance>,
    priority: Priority,
    reach: Reach,
    removals: Removals,
    marks: Marks,
    origin: Origin,
    lock: LockState,
    reads: Reads,
    /// Whether writes of this node's clients were waiting when the turn began.
    has_queued_writes: bool,
    batches: Batches,
    intake: IntakeGate,
    returning: Returning,
    calls: Calls,
    clock: Clock,
    time: ClusterTime,
    host: Arc<dyn Host>,
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// An event loop that has dialed the members that the node knows of, and has done nothing else
    /// yet.
    pub(crate) fn new(parts: Parts<'_, S, R>, now: Duration) -> Self {
        let Parts { config, node, nonce, desired, epochs, slew, steps, .. } = parts;
        let mut task = Task {
            has_withdrawn: parts.shared.halting.get().is_some_and(|halting| halting.has_pledged()),
            intake: IntakeGate::new(Arc::clone(&parts.shared.intake), parts.core.clone()),
            raft: parts.raft,
            shared: parts.shared,
            reader: parts.reader,
            log: parts.log,
            repairs_log: parts.repairs_log,
            apply: parts.apply,
            snapshots: parts.snapshots,
            pieces: Arc::new(Semaphore::new(PIECES_WAITING_MAX)),
            received: parts.received,
            covered: VecDeque::new(),
            kept_log_bytes_max: config.checkpoint_log_bytes.saturating_mul(KEPT_CHECKPOINTS_MAX as u64),
            copied_log_bytes_max: config.log_segment_bytes.saturating_mul(COPIED_SEGMENTS_MAX),
            is_replacing: false,
            core: parts.core,
            links: parts.links,
            peer_set: parts.peer_set,
            address: parts.address,
            settling: Settling::default(),
            hand_over_at: Duration::ZERO,
            introductions: Introductions::new(&node, config, config.levels::<S>(), epochs),
            raising: Raising::new(config.raises_level, floor::levels::<S>().common(config.levels::<S>())),
            balance: config.group.filter(|_| config.balances_leaders).map(|group| Balance::new(group, &config.raft)),
            priority: Priority::new(config),
            reach: Reach::default(),
            removals: Removals::new(desired),
            marks: Marks::new(config.compare_interval),
            origin: Origin::new(node.me.id, nonce),
            lock: LockState::default(),
            reads: Reads::default(),
            has_queued_writes: false,
            batches: Batches::default(),
            returning: Returning::default(),
            calls: Calls::new(nonce),
            clock: Clock::default(),
            time: ClusterTime::new(nonce, slew, steps),
            host: parts.host,
        };
        if config.group.is_some() {
            task.raft.allow_quiet();
        }
        task.connect_on_start(now, desired);
        task
    }

    /// Runs until the node is stopped or fails. Returns the reason if it was not asked to stop.
    pub(crate) async fn run(mut self, mut inboxes: Inboxes<S::Outcome>) -> Option<String> {
        let mut turn = Turn::new();
        let sleep = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(sleep);
        let mut now = monotonic();
        let mut sleeps_until = Duration::ZERO;
        loop {
            self.finish_turn(now);
            let deadline = self.deadline().unwrap_or(now + IDLE);
            if sleeps_until != deadline || sleep.is_elapsed() {
                sleep.as_mut().reset(Instant::now() + deadline.saturating_sub(monotonic()).min(WAIT_MAX));
                sleeps_until = deadline;
            }
            let has_writes_left = !turn.submissions.is_empty();
            tokio::select! {
                _ = inboxes.events.recv_many(&mut turn.events, TURN_EVENTS) => {}
                count = inboxes.peers.recv_many(&mut turn.peers, TURN_EVENTS) => {
                    if count == 0 {
                        return Some("the peer tasks have exited".to_owned());
                    }
                }
                _ = inboxes.submissions.recv_many(&mut turn.submissions, 1), if self.may_take(now) => {}
                // An earlier turn has received these, and has found that they must wait.
                () = future::ready(()), if has_writes_left && self.may_take(now) => {}
                _ = inboxes.reads.recv_many(&mut turn.reads, TURN_EVENTS), if self.reads.may_take(now) => {}
                () = &mut sleep => {}
            }
            self.let_requests_gather(monotonic(), &inboxes, &turn).await;
            self.gather(monotonic(), &mut inboxes, &mut turn);
            now = monotonic();
            if let ControlFlow::Break(reason) = self.handle(now, &mut turn, &mut inboxes.submissions) {
                return reason;
            }
        }
    }

    /// Lets other tasks run before a turn that may send requests to other nodes. Any other turn
    /// begins at once: it may bring the answers that clients wait for.
    async fn let_requests_gather(&mut self, now: Duration, inboxes: &Inboxes<S::Outcome>, turn: &Turn<S::Outcome>) {
        // The applier's thread may have answered the last writes.
        self.see_answers(now);
        if self.batches.are_shared() && self.takes_requests(now, inboxes, turn) {
            inboxes.gather().await;
        }
        if self.may_take(now)
            && inboxes.have_writes(turn)
            && let Some(round) = self.batches.round()
            && let Some(wait) = self.returning.wait(now, inboxes.requests(turn), round)
        {
            self.returning.waited(inboxes.wait(turn, wait).await);
        }
    }

    /// Whether the next turn takes writes or reads.
    fn takes_requests(&mut self, now: Duration, inboxes: &Inboxes<S::Outcome>, turn: &Turn<S::Outcome>) -> bool {
        inboxes.have_writes(turn) && self.may_take(now) || inboxes.have_reads(turn) && self.reads.may_take(now)
    }

    /// One turn with all queued events, and more while there are requests to take. Breaks when the
    /// node stops, with the reason if it was not asked to.
    #[cfg(feature = "testing")]
    pub(crate) fn turn(&mut self, now: Duration, inboxes: &mut Inboxes<S::Outcome>) -> ControlFlow<Option<String>> {
        let mut turn = Turn::new();
        loop {
            self.gather(now, inboxes, &mut turn);
            self.handle(now, &mut turn, &mut inboxes.submissions)?;
            self.finish_turn(now);
            if !self.takes_requests(now, inboxes, &turn) {
                return ControlFlow::Continue(());
            }
        }
    }

    /// Takes the events of all queues, after one of them has woken the event loop. Submissions are
    /// taken after these events, which may make room for them.
    fn gather(&mut self, now: Duration, inboxes: &mut Inboxes<S::Outcome>, turn: &mut Turn<S::Outcome>) {
        fill(&mut turn.events, TURN_EVENTS, || inboxes.events.try_recv().ok());
        fill(&mut turn.peers, TURN_EVENTS, || inboxes.peers.try_recv().ok());
        if self.reads.may_take(now) {
            fill(&mut turn.reads, TURN_REQUESTS_MAX, || inboxes.reads.try_recv().ok());
        }
    }

    /// Handles what a turn has gathered. `now` must not be earlier than any of its messages and
    /// reads: otherwise a follower could vote during a lease, and a leader could answer by a lease
    /// that has ended. So this takes nothing but submissions from a queue.
    fn handle(
        &mut self,
        now: Duration,
        turn: &mut Turn<S::Outcome>,
        submissions: &mut mpsc::Receiver<Submission<S::Outcome>>,
    ) -> ControlFlow<Option<String>> {
        self.has_queued_writes = !turn.submissions.is_empty() || !submissions.is_empty();
        for event in turn.events.drain(..) {
            match event {
                NodeEvent::Stop => return ControlFlow::Break(None),
                NodeEvent::Failed(reason) => return ControlFlow::Break(Some(reason)),
                event => self.handle_event(now, event),
            }
        }
        for event in turn.peers.drain(..) {
            self.handle_peer_event(now, event);
        }
        self.expire_lock(now);
        self.see_answers(now);
        // If these events have ended the session, the submissions wait for the next one.
        if self.may_take(now) {
            self.take_writes(now, &mut turn.submissions, submissions);
        } else {
            self.returning.see_queued(submissions.len());
        }
        self.batches.took(turn.reads.len());
        self.reads.add(turn.reads.drain(..));
        if self.takes_part() {
            self.raft.handle_timeout(now);
        }
        ControlFlow::Continue(())
    }

    /// Whether the core gets messages and timeouts.
    fn takes_part(&self) -> bool {
        self.introductions.is_accepted() && !self.has_withdrawn
    }

    fn is_refusing(&self) -> bool {
        self.raft.is_disk_full()
    }

    /// Why this node cannot answer requests, apart from the lack of a leader.
    fn obstacle(&self) -> Option<Obstacle> {
        let me = self.raft.me();
        let leader = self.raft.leader();
        match (self.raft.configuration().is_member(me), self.removals.is_requested(me.id), leader) {
            _ if self.introductions.is_older() => Some(Obstacle::OlderCopy),
            _ if self.was_told_removal() => Some(Obstacle::Removed),
            (_, true, None) | (false, true, _) => Some(Obstacle::Removed),
            (false, false, _) => Some(Obstacle::NoData),
            _ if self.is_refusing() => Some(Obstacle::DiskFull),
            _ if self.raft.is_held_up_by_disk() => Some(Obstacle::DiskStalled),
            // A node that catches up passes through old levels.
            (.., Some(_)) if self.is_below_floor() && self.raft.last().index >= self.raft.leader_committed() => {
                Some(Obstacle::LevelTooLow)
            }
            _ => None,
        }
    }

    /// When the next turn is due if no event arrives.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let mark = self.marks.deadline(self.raft.last().index, self.wants_mark()).filter(|_| self.may_append());
        let clock = self.clock.deadline();
        let all = [
            self.raft.poll_timeout().filter(|_| self.takes_part()),
            self.introductions.deadline(),
            self.level_deadline(),
            self.origin.deadline(),
            self.batches.deadline(),
            self.intake.deadline(),
            self.lock.deadline(),
            self.reads.deadline(),
            mark,
            clock,
            self.clock_deadline(),
            self.settling.deadline(),
            self.balance_deadline(),
            self.offer_deadline(),
            // While there are heartbeats, their turns are enough for these.
            self.hand_over_deadline().filter(|_| self.raft.is_resting()),
            self.epoch_deadline().filter(|_| self.raft.is_resting()),
        ];
        all.into_iter().flatten().min()
    }

    /// Gives the core all waiting work, and then carries out its outputs.
    fn finish_turn(&mut self, now: Duration) {
        // This turn sees all answers by itself.
        self.shared.take_awaited();
        self.batches.end_turn();
        self.see_floor();
        self.compare_clocks(now);
        self.introduce(now);
        self.tell_epoch(now);
        self.raise_level(now);
        self.expire_lock(now);
        self.pump_calls(now);
        self.pump_writes(now);
        self.mark_if_due(now);
        self.advance_clock(now);
        self.begin_lock();
        self.settle_members(now);
        self.advance_priority(now);
        self.share_disk_room(now);
        self.balance_leaders(now);
        self.pump_reads(now);
        if !self.apply_level() {
            return;
        }
        while let Some(output) = self.raft.poll_output() {
            self.carry_out(now, output);
        }
        self.show_lease();
        self.show_committed_on_disk();
        self.truncate(now);
        self.see_answers(now);
        // The time of an answer decides whether later batches overlap, so it must be seen at once.
        if !self.may_take(now) || self.batches.deadline().is_some() {
            // In this order, because an answer may arrive in between.
            self.shared.await_answers();
            self.see_answers(now);
        }
        self.grant_lock(now);
        // These have been let go too late for this turn.
        if self.lock.has_held() && !self.holds_forwarded() || self.has_due_calls() {
            self.core.tell(NodeEvent::Answered);
        }
        self.show_core();
    }

    /// Whether a mark is needed although nothing was written: for a replica that waits for the next
    /// comparison, or for a full disk, which has room after two checkpoints at different entries.
    fn wants_mark(&self) -> bool {
        self.raft.wants_mark() || self.is_any_disk_short() && self.marks.may_be_idle()
    }

    /// Whether this node leads, and an entry of its own would spoil no lock.
    fn may_append(&self) -> bool {
        self.raft.role() == Role::Leader && !self.lock.holds_writes()
    }

    /// Appends a mark if this node is the leader and one is due.
    fn mark_if_due(&mut self, now: Duration) {
        let last = self.raft.last().index;
        let is_asked = self.wants_mark();
        if self.may_append() && self.marks.is_due(now, last, is_asked) {
            self.review_reports();
            let mark = Proposal { kind: kind::MARK, payload: Bytes::new() };
            let stamp_ms = self.stamp_ms();
            if let Err(error) = self.raft.propose(now, stamp_ms, &[mark]) {
                debug!(?error, "could not propose a state hash comparison");
            }
            self.marks.made(now, self.raft.last().index);
        }
    }

    fn show_core(&self) {
        if self.raft.role() == Role::Leader {
            let mut peers = self.shared.peers.lock();
            // The leader's log has nothing of what comes before its base. A member without data
            // gets a checkpoint for that.
            let base = self.raft.base().index;
            let counted =
                |stored: Index| if stored <= BootstrapRecord::ENTRY_ID.index { base.max(stored) } else { stored };
            let now = self.host.monotonic();
            for (id, view) in peers.iter_mut() {
                view.note_durable(now, self.raft.stored_by(*id), self.raft.last().index);
                view.stored = view.durable.map(counted);
                view.checkpoint_offset = self.raft.checkpoint_offset_of(*id);
            }
        }
        let mut configuration = self.shared.core.borrow().configuration.clone();
        if *configuration != *self.newest_configuration() {
            configuration = Arc::new(self.newest_configuration().clone());
            info!(%configuration, "cluster membership");
        }
        let obstacle = self.obstacle();
        disk_room::log_stall(self.shared.core.borrow().obstacle, obstacle);
        self.shared.see_core(CoreView {
            role: self.raft.role(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            base: self.raft.base().index,
            last: self.raft.last().index,
            overwrites_count: self.shared.overwrites.lock().len(),
            durable: self.raft.durable(),
            durable_and_visible: self.raft.durable_and_visible(),
            committed: self.raft.committed(),
            leader_committed: self.raft.leader_committed(),
            cause: self.raft.cause(),
            is_disk_full: self.is_refusing(),
            obstacle,
            // The core of a node that has withdrawn gets no input that could end its transfer.
            transfer_to: self.raft.transfer_to().filter(|_| !self.has_withdrawn),
            is_damaged: self.raft.is_damaged() || self.raft.lacks_entry_to_apply().is_some(),
            configuration,
            level_held_by: self.level_held_by(),
            level_rise: self.level_rise(),
            has_floor: self.raising.has_floor,
            is_undecided: self.raft.role() == Role::Leader && self.marks.is_undecided(),
        });
    }

    /// Asks the core to confirm the waiting reads, unless a lease allows them.
    fn pump_reads(&mut self, now: Duration) {
        let has_floor = self.raising.has_floor;
        if has_floor
            && self.reads.wants_lease()
            && let Some(index) = self.raft.lease_read(now)
        {
            self.shared.answer_when_applied(index, self.reads.take_for_lease());
        }
        if let Some(token) = self.reads.ask(now, has_floor && self.raft.leader().is_some()) {
            self.raft.read(now, token);
        }
    }
}
