//! Simulated clients. Each sends one operation at a time, to a random node, and records the
//! answers. At the end, the histories must be linearizable.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tracing::trace;

use super::scripts::Script;
use super::{Event, Request, Simulation, Workload, trace};
use crate::StateMachine;
use crate::driver::reads::{Consistency, Ready};
use crate::driver::start::simulated::{PendingWrite, SimNode, WriteResult};
use crate::testing::linearizability::{Model, Operation, check};

type Input<W> = <<W as Workload>::Model as Model>::Input;
pub(super) type Output<W> = <<W as Workload>::Model as Model>::Output;
type History<W> = Vec<Operation<Input<W>, Output<W>>>;
pub(super) type Outcome<W> = <<W as Workload>::Machine as StateMachine>::Outcome;

/// How long a client waits for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between two operations of a client.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// One in so many writes that can be scripts is one.
const SCRIPT_ONCE_IN: u64 = 4;

/// The most commands in a burst. Clients ignore their answers.
const NOISE_MAX: u64 = 300;
/// The longest time between two bursts.
const NOISE_EVERY: Duration = Duration::from_secs(4);

pub(super) struct Client<W: Workload> {
    pub(super) waiting: Option<Waiting<W>>,
    operations: u64,
    /// Operations that were answered.
    pub(super) done: u64,
}

pub(super) struct Waiting<W: Workload> {
    pub(super) node: usize,
    pub(super) operation: u64,
    called: u64,
    pub(super) object: u64,
    pub(super) input: Input<W>,
    pub(super) answer: Answer<W>,
}

pub(super) enum Answer<W: Workload> {
    Script(Script<W>),
    Write(PendingWrite<Outcome<W>>),
    Read(oneshot::Receiver<Ready>),
}

/// The result of an operation.
pub(super) enum Completion<W: Workload> {
    Done(Output<W>),
    Unknown,
    /// The operation had no effect and returned nothing, so the history leaves it out.
    NoEffect,
}

/// The history of each object, and the logical clock for its times. The clock counts calls and
/// returns.
pub(super) struct Objects<W: Workload> {
    histories: BTreeMap<u64, History<W>>,
    clock: u64,
}

impl<W: Workload> Default for Client<W> {
    fn default() -> Self {
        Client { waiting: None, operations: 0, done: 0 }
    }
}

impl<W: Workload> Default for Objects<W> {
    fn default() -> Self {
        Objects { histories: BTreeMap::new(), clock: 0 }
    }
}

impl<W: Workload> Objects<W> {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn add(&mut self, object: u64, operation: Operation<Input<W>, Output<W>>) {
        self.histories.entry(object).or_default().push(operation);
    }
}

impl<W: Workload> Simulation<W> {
    /// A client sends its next operation to a random node, unless it still waits for an answer.
    pub(super) fn send_next(&mut self, client: usize) {
        if self.clients[client].waiting.is_some() {
            return;
        }
        let node = self.random.below(self.machines.len() as u64) as usize;
        self.workload.note_time(self.now);
        let request = self.workload.next(&mut self.random);
        self.send(client, node, request);
    }

    /// Sends a burst of commands to a random node, and plans the next burst.
    pub(super) fn submit_noise(&mut self) {
        self.plan_within(NOISE_EVERY, Event::Noise);
        let node = self.random.below(self.machines.len() as u64) as usize;
        let count = if self.is_calm || !self.settings.noise { 0 } else { self.random.below(NOISE_MAX) };
        for _ in 0..count {
            let Some(running) = self.machines[node].node.as_ref() else { return };
            let Some(command) = self.workload.noise(&mut self.random) else { return };
            running.submit(command);
        }
        self.run_turns_unless_paused(node);
    }

    pub(super) fn run_turns_unless_paused(&mut self, node: usize) {
        if self.machines[node].paused_until <= self.now {
            self.run_turns(node);
        }
    }

    fn send(&mut self, client: usize, node: usize, request: Request<Input<W>>) {
        let Some(running) = self.machines[node].node.as_ref() else {
            return self.plan_within(PAUSE_MAX, Event::Client { client });
        };
        // A node refuses writes while it is known to differ. Without this, too many writes would
        // have an unknown outcome.
        let is_refused = self.machines[node].state.is_wrong || !running.may_serve();
        if request.command.is_some() && is_refused {
            return self.plan_within(PAUSE_MAX, Event::Client { client });
        }
        let is_script = running.look(|machine| W::script(machine, request.object, &request.input)).is_some()
            && self.random.once_in(SCRIPT_ONCE_IN);
        let answer = match (request.command, is_script.then(|| self.begin_script(node)).flatten()) {
            (Some(_), Some(script)) => Answer::Script(script),
            (Some(command), None) => Answer::Write(running.submit(command)),
            (None, _) => Answer::Read(running.read(Consistency::Lease)),
        };
        let (is_read, is_script) = (matches!(answer, Answer::Read(_)), matches!(answer, Answer::Script(_)));
        let called = self.objects.tick();
        let state = &mut self.clients[client];
        state.operations += 1;
        let operation = state.operations;
        let (object, input) = (request.object, request.input);
        trace::set_context(self.now, Some(node));
        trace!(client, object, ?input, "request");
        state.waiting = Some(Waiting { node, operation, called, object, input, answer });
        self.plan(ANSWER_TIMEOUT, Event::GiveUp { client, operation });
        if is_script {
            self.plan_script_step(client, operation);
        }
        let before = self.clients[client].done;
        self.run_turns_unless_paused(node);
        // Without a lease, the node would have asked a majority first.
        self.report.leased += u64::from(is_read && self.clients[client].done > before);
    }

    /// Gives the clients of this node their answers, if there are any.
    pub(super) fn answer_clients(&mut self, node: usize) {
        for client in 0..self.clients.len() {
            if let Some(completion) = self.poll_answer(client, node) {
                self.finish(client, completion);
            }
        }
    }

    fn poll_answer(&mut self, client: usize, node: usize) -> Option<Completion<W>> {
        let waiting = self.clients[client].waiting.as_mut().filter(|waiting| waiting.node == node)?;
        let running = self.machines[node].node.as_deref();
        // A wrong state that nobody knows of gives wrong answers, which do not count.
        let is_unknown = self.machines[node].state.is_wrong && running.is_some_and(|running| !running.is_diverged());
        let may_serve = running.is_none_or(SimNode::may_serve) && !is_unknown;
        match &mut waiting.answer {
            Answer::Script(script) => script.poll(),
            Answer::Write(write) => write.poll().map(|result| match completion_of_write(result) {
                Completion::Done(_) if is_unknown => Completion::Unknown,
                completion => completion,
            }),
            Answer::Read(read) => match read.try_recv() {
                Ok(_) if !may_serve => Some(Completion::NoEffect),
                Ok(_) => {
                    let running = running.expect("the node has answered");
                    Some(Completion::Done(running.look(|machine| W::look(machine, waiting.object, &waiting.input))))
                }
                Err(TryRecvError::Empty) => None,
                Err(TryRecvError::Closed) => Some(Completion::NoEffect),
            },
        }
    }

    /// Ends an operation that has waited for [`ANSWER_TIMEOUT`].
    pub(super) fn give_up(&mut self, client: usize, operation: u64) {
        let Some(waiting) = self.clients[client].waiting.as_ref() else { return };
        if waiting.operation == operation {
            let completion = match &waiting.answer {
                Answer::Script(script) => script.give_up(),
                Answer::Write(write) => completion_of_write(write.give_up()),
                Answer::Read(_) => Completion::NoEffect,
            };
            self.finish(client, completion);
        }
    }

    fn finish(&mut self, client: usize, completion: Completion<W>) {
        let Some(waiting) = self.clients[client].waiting.take() else { return };
        let Waiting { called, object, input, answer, .. } = waiting;
        if let Answer::Script(script) = answer {
            self.report.scripts += u64::from(matches!(completion, Completion::Done(_)));
            self.end_script(script);
        }
        let returned = match completion {
            Completion::Done(output) => {
                trace!(client, object, ?output, "answer");
                self.workload.note_time(self.now);
                self.workload.note_answer(object, &output);
                self.clients[client].done += 1;
                self.report.operations += 1;
                Some((self.objects.tick(), output))
            }
            Completion::Unknown => {
                self.report.unknown += 1;
                None
            }
            Completion::NoEffect => return self.plan_within(PAUSE_MAX, Event::Client { client }),
        };
        let others = self.clients.iter().filter_map(|other| other.waiting.as_ref());
        self.report.concurrent += u64::from(others.into_iter().any(|other| other.object == object));
        self.objects.add(object, Operation { called, returned, input });
        self.plan_within(PAUSE_MAX, Event::Client { client });
    }

    /// Phase 3: reads every object once more, and checks that the history of each is linearizable.
    pub(super) fn check_histories(&mut self) {
        self.report.terms = self.leaders.len() as u64;
        let objects: Vec<u64> = self.objects.histories.keys().copied().collect();
        for object in objects {
            let before = self.clients[0].done;
            let until = self.now + self.settings.calm_within;
            // The client may still wait for an answer.
            while self.clients[0].waiting.is_some() {
                self.step();
            }
            let request = Request { object, input: W::last_read(object), command: None };
            let node = self.random.below(self.machines.len() as u64) as usize;
            self.send(0, node, request);
            while self.clients[0].done == before || self.clients[0].waiting.is_some() {
                assert!(self.now < until, "a read is not answered after the end of the faults:\n{}", self.describe());
                self.step();
            }
        }
        for client in 0..self.clients.len() {
            // A write without an answer may have taken effect.
            if self.clients[client].waiting.as_ref().is_some_and(|waiting| !matches!(waiting.answer, Answer::Read(_))) {
                self.finish(client, Completion::Unknown);
            }
        }
        for (object, history) in &self.objects.histories {
            if let Err(contradiction) = check::<W::Model>(history) {
                let line = |(at, operation)| format!("{at}: {operation:?}\n");
                let all: String = history.iter().enumerate().map(line).collect();
                panic!("object {object}: {contradiction}\n{all}{}", self.describe());
            }
        }
    }
}

fn completion_of_write<W: Workload>(result: WriteResult<Outcome<W>>) -> Completion<W> {
    match result {
        WriteResult::Done(outcome) => Completion::Done(W::outcome(outcome)),
        WriteResult::Unknown => Completion::Unknown,
        WriteResult::NotMade => Completion::NoEffect,
    }
}
