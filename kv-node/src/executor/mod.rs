//! Runs scripts, and other requests that compute their writes from the state.
//!
//! Redis executes a script with nothing else in between. Replicas cannot each run it, because Lua
//! does not give the same result everywhere. So one node runs it on a copy of its state, and what
//! it writes is replicated as a transaction, under the condition that nothing it has read has
//! changed ([`attempt`]). If something has, the script runs again.
//!
//! ```text
//! clients --> [waiting] --> thread: run all that wait --> submit, one op for each group --+
//!                 ^                                                                       |
//!                 +------- those whose conditions did not hold <--------------------------+--> replies
//! ```
//!
//! While a round is on its way to the disks, the next one gathers. Work for a hot key must not run
//! on several nodes at once, where it would only make itself fail. So followers hand it to the
//! leader ([`wire`]).

mod attempt;
mod group;
mod job;
mod round;
mod unit;
mod wire;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kv_store::Index;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::backend::CallRefused;
use crate::command::Work;
use crate::node::Node;
use crate::resp::{Frame, Protocol};
use crate::script::{Engine, KillSwitch, Limits};
use round::Rounds;

/// Work for the executor, with the protocol for the reply, and the user whose work it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) work: Work,
    pub(crate) protocol: Protocol,
    pub(crate) user: Bytes,
    /// When that user was added, as in [`User::since`](crate::users::User::since).
    pub(crate) user_since: Index,
}

/// Consecutive jobs of one client. They run in this order.
struct Task {
    jobs: Vec<Job>,
    replies: oneshot::Sender<Vec<Frame>>,
}

/// The thread that runs jobs. It ends when this is dropped.
pub(crate) struct Executor {
    tasks: Sender<Task>,
    switch: Arc<KillSwitch>,
}

/// Scripts may call functions within functions, 200 deep, and each may take some kilobytes.
const STACK_BYTES: usize = 64 << 20;

impl Executor {
    /// Starts the thread. If it panics, the clients that wait for it panic too, which ends the
    /// server.
    pub(crate) fn start(node: Weak<Node>, script_time_max: Duration) -> Executor {
        let (tasks, waiting) = channel();
        let (runtime, switch) = (Handle::current(), Arc::<KillSwitch>::default());
        let (kills, limits) = (Arc::clone(&switch), Limits::of(script_time_max));
        std::thread::Builder::new()
            .name("kv-script".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || serve(Engine::new(limits, kills), &node, &runtime, &waiting))
            .expect("a thread can be started");
        Executor { tasks, switch }
    }

    async fn run(&self, jobs: Vec<Job>) -> Vec<Frame> {
        let (replies, answer) = oneshot::channel();
        self.tasks.send(Task { jobs, replies }).expect("the executor runs");
        answer.await.expect("the executor replies to everything")
    }
}

fn serve(engine: Engine, node: &Weak<Node>, runtime: &Handle, waiting: &Receiver<Task>) {
    // Handlers such as that of `WAITAOF` make timers.
    let _context = runtime.enter();
    let mut rounds = Rounds::new(engine);
    loop {
        if rounds.is_idle() {
            let Ok(task) = waiting.recv() else { return };
            rounds.add(task);
        }
        waiting.try_iter().for_each(|task| rounds.add(task));
        let Some(node) = node.upgrade() else { return };
        rounds.run(&node, runtime);
    }
}

impl Node {
    /// Runs consecutive jobs of one client, on the leader if it can be reached.
    pub(crate) async fn execute(&self, jobs: Vec<Job>) -> Vec<Frame> {
        let answer = self.backend.call_leader(Box::new(|| wire::encode_jobs(&jobs))).await;
        if answer != Err(CallRefused::NotSent) {
            self.counters.jobs_forwarded.fetch_add(jobs.len() as u64, Relaxed);
        }
        match answer {
            Ok(answer) => match wire::decode_replies(answer).filter(|replies| replies.len() == jobs.len()) {
                Some(replies) => replies,
                None => refuse(&jobs, "ERR the leader does not support this request; nothing was written"),
            },
            // Also the right thing if this node is the leader, or there is none at the moment.
            Err(CallRefused::NotSent) => self.executor().run(jobs).await,
            Err(CallRefused::Unknown) => {
                self.counters.jobs_unanswered.fetch_add(jobs.len() as u64, Relaxed);
                refuse(&jobs, "UNKNOWN the leader did not reply in time: the command may or may not have been executed")
            }
        }
    }

    /// Stops the script that runs, on the leader if not here.
    pub(crate) async fn kill_script(&self) -> Frame {
        let is_killed = self.executor().switch.kill()
            || match self.backend.call_leader(Box::new(|| Bytes::from_static(wire::KILL))).await {
                Ok(answer) => answer == *wire::KILLED,
                Err(CallRefused::NotSent) => false,
                Err(CallRefused::Unknown) => {
                    return Frame::error("UNKNOWN the leader did not reply in time: the script may still be running");
                }
            };
        if is_killed { Frame::OK } else { Frame::error("NOTBUSY No scripts in execution right now.") }
    }

    /// Answers the work that another node has handed to this one.
    pub(crate) async fn answer_call(self: Arc<Node>, request: Bytes) -> Bytes {
        if let Some(answer) = self.answer_about_logs(&request).await {
            return answer;
        }
        if let Some(answer) = self.answer_about_itself(&request).await {
            return answer;
        }
        if let Some(answer) = self.turns.answer_call(&request, || self.backend.role()) {
            return answer;
        }
        if request == *wire::KILL {
            return if self.executor().switch.kill() { Bytes::from_static(wire::KILLED) } else { Bytes::new() };
        }
        let Some(jobs) = wire::decode_jobs(request) else { return Bytes::new() };
        let protocols: Vec<Protocol> = jobs.iter().map(|job| job.protocol).collect();
        let replies = self.executor().run(jobs).await;
        wire::encode_replies(&replies.into_iter().zip(protocols).collect::<Vec<_>>())
    }
}

fn refuse(jobs: &[Job], text: &'static str) -> Vec<Frame> {
    jobs.iter().map(|_| Frame::error(text)).collect()
}
