//! Runs jobs: scripts, and other requests that compute their writes from the state.
//!
//! Replicas cannot each run a script, because Lua does not give the same result everywhere. So the
//! leader runs it on the state at the end of its log, and appends its writes as the next entry.
//! That entry needs no conditions: it is applied to exactly that state, or never.
//!
//! ```text
//!  route --call--> route --> thread: lock the log, run jobs, append an entry for each --> replies
//!  (client's node) (leader)          (log_end)     (job)     (draft, tip)
//! ```
//!
//! | file | job |
//! |---|---|
//! | `route`, `wire` | gets a client's jobs to the leader exactly once, also during a failover |
//! | `log_end` | the rounds of the leader |
//! | `own_state` | the rounds of any other node: for read-only scripts, or if no leader can be called |
//! | `job`, `unit` | runs one job, whole or not at all |
//! | `draft`, `tip` | what a job has read and written, and the entry for that |

mod draft;
mod job;
mod log_end;
mod own_state;
mod route;
mod task;
#[cfg(test)]
mod tests;
mod tip;
mod unit;
mod wire;

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

pub(crate) use self::job::Job;
use self::job::Runner;
pub(crate) use self::route::Unanswered;
use self::task::{Done, Place, Queues, Task};
use crate::node::Node;
use crate::resp::Frame;
use crate::script::{Engine, KillSwitch, Limits};
use crate::submit::{LEVEL_PAUSE, LEVEL_TIME_MAX};

/// The thread that runs jobs. It ends when this is dropped.
pub(crate) struct Executor {
    tasks: Sender<Task>,
    switch: Arc<KillSwitch>,
}

/// Scripts may call functions within functions, 200 deep, and each may take some kilobytes.
const STACK_BYTES: usize = 64 << 20;
/// The feature level of the store at which all commands work that jobs may have.
const LEVEL_OF_JOBS: u16 = 2;

impl Executor {
    /// Starts the thread. If it panics, the clients that wait for it panic too, which ends the
    /// server.
    pub(crate) fn start(node: Weak<Node>, script_time_max: Duration) -> Executor {
        let (tasks, arrivals) = channel();
        let (runtime, switch) = (Handle::current(), Arc::<KillSwitch>::default());
        let (kills, limits) = (Arc::clone(&switch), Limits::of(script_time_max));
        std::thread::Builder::new()
            .name("kv-script".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || serve(Runner::new(Engine::new(limits, kills)), &node, &runtime, arrivals))
            .expect("a thread can be started");
        Executor { tasks, switch }
    }

    /// Runs consecutive jobs of one client, but for the first ones, which have the `earlier`
    /// replies.
    async fn run(&self, jobs: &Arc<[Job]>, earlier: &[Frame], place: Place) -> Done {
        let (task, done) = Task::new(Arc::clone(jobs), earlier, place);
        assert!(self.tasks.send(task).is_ok(), "the executor runs");
        done.await.expect("the executor ends every task")
    }
}

fn serve(mut runner: Runner, node: &Weak<Node>, runtime: &Handle, arrivals: Receiver<Task>) {
    // Handlers such as that of `WAITAOF` make timers.
    let _context = runtime.enter();
    let (mut queues, mut has_waited) = (Queues::new(arrivals), false);
    while queues.wait() {
        let Some(node) = node.upgrade() else { return };
        if !std::mem::replace(&mut has_waited, true) {
            wait_for_level(&node);
        }
        if !queues.at_log_end.is_empty() {
            log_end::run_round(&mut queues, &mut runner, &node, runtime);
        }
        if !queues.on_own_state.is_empty() {
            own_state::run_round(&mut queues.on_own_state, &mut runner, &node, runtime);
        }
    }
}

/// A new cluster raises its feature level right after its start. Until this node has applied that,
/// its state would refuse commands such as `EXPIRE`.
fn wait_for_level(node: &Node) {
    let until = Instant::now() + LEVEL_TIME_MAX;
    while node.backend.fork().is_some_and(|(state, _)| state.level() < LEVEL_OF_JOBS) && Instant::now() < until {
        std::thread::sleep(LEVEL_PAUSE);
    }
}
