//! Simulated scripts: writes that the leader computes from the state at the end of its log.
//!
//! ```text
//!  client's node --call--> leader: lock the log --> compute --> append with a receipt
//!        ^                                                               |
//!        `------------------- the receipt, from its own log -------------'
//! ```
//!
//! A script locks the log behind the last one if it can. The simulator has no copy of the state
//! after that one, so it does this only for an object that the chain has not written.
//!
//! The call may be late or lost, and computing may take longer than the lock holds other writes.
//! The client gets its result only from receipts, as if the leader never answered. It takes a
//! script that was not executed when the term has ended for one that had no effect, so the check of
//! linearizability fails if that is wrong.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::clients::{Answer, Completion, Outcome, Output, Waiting};
use super::{Event, Simulation, Workload};
use crate::driver::handle::log_lock::{Answers, LockRequest};
use crate::driver::lock::{AppendId, DerivedCommand, Grant};
use crate::driver::receipts::{Receipt, Receipts};

/// How long a lock holds other writes.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// The longest time of a step: of most, and of one in eight.
const STEP_MAX: Duration = Duration::from_millis(2);
const SLOW_STEP_MAX: Duration = Duration::from_millis(40);

/// A script that a client waits for.
pub(super) struct Script<W: Workload> {
    receipts: Receipts,
    /// The process of the leader that was called.
    life: u64,
    stage: Stage<W>,
    /// What the leader has computed.
    output: Option<Output<W>>,
    /// The objects that the scripts before it in its chain have written.
    chained: Vec<u64>,
}

/// The last commands that a node has appended, and the objects of their chain.
pub(super) type Chain = (AppendId, Vec<u64>);

enum Stage<W: Workload> {
    Calling,
    Locking(LockRequest, oneshot::Receiver<Grant>),
    Computing(LockRequest, Vec<Bytes>),
    Appending(oneshot::Receiver<Answers<Outcome<W>>>),
    /// The leader has answered that it did nothing.
    Refused,
    /// Nothing is heard from the leader.
    Silent,
}

impl<W: Workload> Script<W> {
    /// The result, if it is known.
    pub(super) fn poll(&mut self) -> Option<Completion<W>> {
        match self.receipts.try_next() {
            Some(Receipt::Executed(_)) => Some(Completion::Done(self.output.take().expect("it was computed"))),
            Some(Receipt::TermEnded) => Some(Completion::NoEffect),
            _ => matches!(self.stage, Stage::Refused).then_some(Completion::NoEffect),
        }
    }

    /// The result if the client stops waiting now. Then no further step is taken.
    pub(super) fn give_up(&self) -> Completion<W> {
        if self.output.is_some() { Completion::Unknown } else { Completion::NoEffect }
    }
}

impl<W: Workload> Simulation<W> {
    /// A script for a client of this node; `None` if the node cannot send one now.
    pub(super) fn begin_script(&self, node: usize) -> Option<Script<W>> {
        let receipts = self.machines[node].node.as_ref()?.expect_receipts()?;
        let life = self.machines[receipts.leader().get() as usize - 1].life;
        Some(Script { receipts, life, stage: Stage::Calling, output: None, chained: Vec::new() })
    }

    /// Drops a script. If it has a lock, the leader has to notice that.
    pub(super) fn end_script(&mut self, script: Script<W>) {
        if matches!(script.stage, Stage::Locking(..) | Stage::Computing(..)) {
            let node = script.receipts.leader().get() as usize - 1;
            self.machines[node].turn_at = Some(self.now);
            self.plan(Duration::ZERO, Event::Turn { node, life: self.machines[node].life });
        }
    }

    pub(super) fn plan_script_step(&mut self, client: usize, operation: u64) {
        let bound = if self.random.once_in(8) { SLOW_STEP_MAX } else { STEP_MAX };
        self.plan_within(bound, Event::ScriptStep { client, operation });
    }

    /// The leader's program takes the next step of a script.
    pub(super) fn script_step(&mut self, client: usize, operation: u64) {
        let waiting = self.clients[client].waiting.as_mut().filter(|waiting| waiting.operation == operation);
        let Some(Waiting { node, object, input, answer: Answer::Script(script), .. }) = waiting else { return };
        let (origin, id) = (*node, script.receipts.id());
        let leader = script.receipts.leader().get() as usize - 1;
        let machine = &self.machines[leader];
        // A wrong state would give wrong commands, which is no fault of the lock.
        let is_sound = machine.life == script.life && !machine.state.is_wrong;
        let Some(running) = machine.node.as_ref().filter(|_| is_sound) else {
            script.stage = Stage::Silent;
            return self.run_turns_unless_paused(leader);
        };
        script.stage = match mem::replace(&mut script.stage, Stage::Silent) {
            stage if machine.paused_until > self.now => stage,
            Stage::Calling if self.network.cuts.contains(&(origin, leader)) => Stage::Silent,
            Stage::Calling => {
                let chain = self.chain.as_ref().filter(|(_, objects)| !objects.contains(object));
                script.chained = chain.map_or_else(Vec::new, |(_, objects)| objects.clone());
                let (request, grant) = running.lock_log(HOLD_MAX, chain.map(|(id, _)| *id));
                Stage::Locking(request, grant)
            }
            Stage::Locking(request, mut grant) => match grant.try_recv() {
                Ok(_) => {
                    let computed = running.look(|machine| W::script(machine, *object, input));
                    let (command, output) = computed.expect("it is a script in every state");
                    script.output = Some(output);
                    Stage::Computing(request, running.look(|machine| W::script_entries(machine, *object, command)))
                }
                Err(TryRecvError::Empty) => Stage::Locking(request, grant),
                Err(TryRecvError::Closed) if !mem::take(&mut script.chained).is_empty() => {
                    let (request, grant) = running.lock_log(HOLD_MAX, None);
                    Stage::Locking(request, grant)
                }
                Err(TryRecvError::Closed) => Stage::Refused,
            },
            Stage::Computing(request, commands) => {
                let mut derived: Vec<DerivedCommand> = commands.into_iter().map(DerivedCommand::new).collect();
                derived.last_mut().expect("a script has a command").receipt = Some((id, Bytes::new()));
                self.chain = Some((request.id(), [&script.chained[..], &[*object]].concat()));
                Stage::Appending(running.append(request, derived))
            }
            Stage::Appending(mut appended) => match appended.try_recv() {
                Ok(_) => Stage::Silent,
                Err(TryRecvError::Empty) => Stage::Appending(appended),
                Err(TryRecvError::Closed) => Stage::Refused,
            },
            ended @ (Stage::Refused | Stage::Silent) => ended,
        };
        if !matches!(script.stage, Stage::Refused | Stage::Silent) {
            self.plan_script_step(client, operation);
        }
        self.run_turns_unless_paused(leader);
        self.answer_clients(origin);
    }
}
