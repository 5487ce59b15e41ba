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
//! | `task` | the [jobs](crate::jobs) that wait |
//! | `log_end`, `round`, `settling` | the rounds of the leader: their order, one of them, and its replies |
//! | `returning` | the short wait before such a round, for the clients of the last one |
//! | `own_state` | the rounds of any other node: for read-only scripts, or if no leader can be called |
//! | `job`, `unit` | runs one job, whole or not at all |
//! | `draft`, `writes` | what a job has read and written |
//! | `plan`, `tip`, `final_values` | the entries for a job's writes: which form they have, and their bytes |

mod draft;
mod final_values;
mod job;
mod log_end;
mod own_state;
mod plan;
mod returning;
mod round;
mod settling;
mod task;
#[cfg(test)]
mod tests;
mod tip;
mod unit;
mod writes;

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use kv_node_lua::{Engine, KillSwitch, Limits};
use tokio::runtime::Handle;

use self::job::Runner;
use self::log_end::Rounds;
use self::task::Queues;
use crate::jobs::Order;
use crate::node::Node;
use crate::replication::levels::Feature;

/// Scripts may call functions within functions, 200 deep, and each may take some kilobytes.
const STACK_BYTES: usize = 64 << 20;
/// How long the first job waits for the level of [`Feature::Jobs`].
const LEVEL_TIME_MAX: Duration = Duration::from_secs(2);
const LEVEL_PAUSE: Duration = Duration::from_millis(5);

/// Starts the thread. It ends when no more orders can arrive.
pub(crate) fn start(node: Weak<Node>, arrivals: Receiver<Order>, switch: Arc<KillSwitch>, limits: Limits) {
    let runtime = Handle::current();
    std::thread::Builder::new()
        .name("kv-script".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || serve(Runner::new(Engine::new(limits, switch)), &node, &runtime, arrivals))
        .expect("a thread can be started");
}

fn serve(mut runner: Runner, node: &Weak<Node>, runtime: &Handle, arrivals: Receiver<Order>) {
    // Handlers such as that of `WAITAOF` make timers.
    let _context = runtime.enter();
    let mut queues = Queues::new(arrivals);
    let mut rounds = Rounds::default();
    let mut has_waited = false;
    while rounds.wait(&mut queues) {
        let Some(node) = node.upgrade() else { return };
        if !std::mem::replace(&mut has_waited, true) {
            wait_for_level(&node);
        }
        rounds.step(&mut queues, &mut runner, &node, runtime);
        if !queues.on_own_state.is_empty() {
            own_state::run_round(&mut queues.on_own_state, &mut runner, &node, runtime);
        }
    }
}

/// A new cluster raises its feature level right after its start. Until this node has applied that,
/// its state would refuse commands such as `EXPIRE`.
fn wait_for_level(node: &Node) {
    let until = Instant::now() + LEVEL_TIME_MAX;
    while node.backend.fork().is_some_and(|(state, _)| !Feature::Jobs.exists_at(state.level()))
        && Instant::now() < until
    {
        std::thread::sleep(LEVEL_PAUSE);
    }
}
