//! Verifies the state in memory while the node runs, at a bounded rate, and stops a node whose
//! state is corrupt.
//!
//! The checkpoints and the log on the disk are the repair: a node that is opened again builds its
//! state from them. That needs no other node, so it also works on a leader and in a cluster of one.
//!
//! The state hash is updated with each write and never reads the stored bytes again, so comparisons
//! between nodes do not show a flipped bit. The audit hashes these bytes again. Checkpoints do so
//! too, so the disk never gets a corrupt state. A state machine that keeps its own hash up to date
//! should implement `StateMachine::audit`.
//!
//! A wrong value can be read until the audit reaches it. Verifying each read would close that
//! window, but a small pair has no hash of its own, so each read would hash a whole leaf.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, error};

use crate::driver::audit::{AuditedSlice, StateCorruption};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::threads::panicked;
use crate::driver::traits::StateMachine;

/// The pause after a pass is so many times as long as the pass, within these bounds. So a small
/// state is not hashed all the time, and a large one nearly at the full rate.
const PAUSE_FACTOR: u32 = 16;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const SLICES_PER_SECOND: u64 = 32;
/// While a slice is verified, commands copy the parts of the state that they change.
const SLICE_BYTES_MAX: u64 = 16 << 20;
/// Limits how often a process with many small groups wakes up.
const SLICE_TIME_MIN: Duration = Duration::from_millis(10);

/// The groups of a process take turns, so that the rate holds for all of them together.
pub(crate) type Turn = Arc<Mutex<()>>;

/// Verifies the state over and over, until the node ends. Returns early if the rate is 0 or the
/// state machine has no audit. A group passes its `turn`, and verifies an unchanged state rarely.
pub(crate) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    core: CoreSender,
    bytes_per_second: u64,
    turn: Option<Turn>,
) {
    if bytes_per_second == 0 {
        return;
    }
    let bytes_max = bytes_per_second.div_ceil(SLICES_PER_SECOND).min(SLICE_BYTES_MAX);
    let is_group = turn.is_some();
    let turn = turn.unwrap_or_default();
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let applied = shared.applied();
        let mut next = Some(Vec::new());
        let began = Instant::now();
        let mut paced = Duration::ZERO;
        while let Some(from) = next {
            let _turn = turn.lock().await;
            let state = shared.clone();
            let slice_began = Instant::now();
            let slice = match spawn_blocking(move || verify(&state, &from, bytes_max)).await {
                Ok(Some(Ok(slice))) => slice,
                Ok(Some(Err(corruption))) => return stop_corrupt(&shared, &core, &corruption),
                // An error means that the runtime is shutting down.
                Ok(None) | Err(_) => return,
            };
            shared.counters.audit_bytes.add(slice.bytes);
            next = slice.next;
            let time = Duration::from_secs_f64(slice.bytes as f64 / bytes_per_second as f64);
            paced += time;
            sleep_until(slice_began + time.max(SLICE_TIME_MIN)).await;
        }
        pause = (paced * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        shared.counters.audits.add(1);
        debug!(took = ?began.elapsed(), "memory audit completed");
        if is_group {
            shared.rest_after(applied).await;
        }
    }
}

/// Verifies one slice. The state is locked only while the state machine takes a view of it.
fn verify<S: StateMachine>(
    shared: &Shared<S>,
    from: &[u8],
    bytes_max: u64,
) -> Option<Result<AuditedSlice, StateCorruption>> {
    let verified = catch_unwind(AssertUnwindSafe(|| {
        let audit = shared.look_if_whole()?.machine.audit(from, bytes_max)?;
        Some(audit())
    }));
    // A corrupt length, for example, fails a bounds check.
    verified.unwrap_or_else(|panic| Some(Err(StateCorruption::new(format!("audit {}", panicked(&*panic))))))
}

/// Refuses all requests from now on, and stops the node so that it is opened again.
pub(crate) fn stop_corrupt<S: StateMachine>(shared: &Shared<S>, core: &CoreSender, corruption: &StateCorruption) {
    shared.is_diverged.store(true, Ordering::Release);
    shared.starts_again.store(true, Ordering::Release);
    // An audit, a checkpoint and a backup may all find the same fault.
    shared.counters.state_corruptions.raise(1);
    core.tell(NodeEvent::Failed(corruption.to_string()));
    error!(
        %corruption,
        "memory corruption detected: this node stops, and reloads its state from disk on restart. No acknowledged \
         write is lost, but clients may have read a wrong value. Test this machine's memory"
    );
}
