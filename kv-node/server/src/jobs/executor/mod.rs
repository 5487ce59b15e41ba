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
//! | `waits` | how the loop waits: on its thread, or in a simulation |
//! | `log_end`, `round`, `settling` | the rounds of the leader: their order, one of them, and its replies |
//! | `returning` | the short wait before such a round, for the clients of the last one |
//! | `own_state` | the rounds of any other node: for read-only scripts, or if no leader can be called |
//! | `job`, `passenger`, `unit` | runs one job, whole or not at all |
//! | `pending_reads` | keeps large replies to reads out of receipts |
//! | `scope` | runs one of its commands |
//! | `draft`, `writes` | what a job has read and written |
//! | `plan`, `tip`, `final_values` | the entries for a job's writes: which form they have, and their bytes |

mod draft;
mod final_values;
mod job;
mod log_end;
mod own_state;
mod passenger;
mod pending_reads;
mod plan;
mod returning;
mod round;
mod scope;
mod settling;
mod task;
#[cfg(test)]
mod tests;
mod tip;
mod unit;
mod waits;
mod writes;

use std::io;

use futures::FutureExt;
use kv_node_lua::Engine;
use tokio::runtime::Handle;

use self::job::Runner;
use self::log_end::Rounds;
use self::task::Queues;
use self::waits::Blocking;
pub(crate) use self::waits::Waits;
use crate::node::Executor;

#[cfg(feature = "testing")]
pub use self::round::AROUND_JOB;

/// Scripts may call functions within functions, 200 deep, and each may take some kilobytes.
const STACK_BYTES: usize = 64 << 20;

/// Starts the thread. It ends when no more orders can arrive.
pub(crate) fn start(executor: Executor) -> io::Result<()> {
    let runtime = Handle::current();
    let run = move || {
        // Handlers such as that of `WAITAOF` make timers.
        let _context = runtime.enter();
        serve(executor, &Blocking(runtime.clone())).now_or_never().expect("its waits block");
    };
    std::thread::Builder::new().name("kv-script".to_owned()).stack_size(STACK_BYTES).spawn(run).map(drop)
}

/// Runs rounds until no more orders can arrive. It must be polled within the node's runtime.
pub(crate) async fn serve(executor: Executor, waits: &impl Waits) {
    let Executor { node, orders, switch, limits } = executor;
    let mut runner = Runner::new(Engine::new(limits, switch));
    let mut queues = Queues::new(orders);
    let mut rounds = Rounds::new(waits);
    while rounds.wait(&mut queues).await {
        let Some(node) = node.upgrade() else { return };
        rounds.step(&mut queues, &mut runner, &node).await;
        if !queues.on_own_state.is_empty() {
            queues.notice.suspend();
            own_state::run_round(&mut queues.on_own_state, &mut runner, &node, waits).await;
        }
    }
}
