//! Watches the free space on the disk of the data directory, warns before it is full, and keeps a
//! reserve for commands that remove data.
//!
//! A node needs room for two checkpoints of its state and a segment of the log. With less, it may
//! soon be unable to write a checkpoint. Then the log grows until it has no room either.
//!
//! ```text
//!   enough room --> the reserve is made --the log cannot grow--> it is released. The program takes
//!        ^                                                       only commands that remove data
//!        |                                                              |
//!        +-- room for two segments <-- a smaller checkpoint is written -+
//! ```

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kv_wal::unstable::Backoff;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::reserve::Reserve;
use crate::driver::config::ReplicaConfig;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::peers::problems::ProblemLog;
use crate::driver::shared::Shared;
use crate::driver::status::DiskSpace;
use crate::driver::traits::StateMachine;
use crate::types::Index;

/// The pause between two measurements.
const PAUSE: Duration = Duration::from_secs(5);
/// The pauses between two checkpoints on a full disk.
const SAVING: Backoff = Backoff::new(PAUSE, Duration::from_secs(3600));
/// What a file system may need for a segment beside its bytes.
const AROUND_SEGMENT_BYTES: u64 = 1 << 20;

/// A node with less data and fewer entries than this is unused. While its disk has so much
/// room, it makes no reserve, and measures more often.
const UNUSED_BYTES_MAX: u64 = 256 << 10;
const UNUSED_ENTRIES_MAX: u64 = 1000;
const ROOMY_BYTES_MIN: u64 = 2 << 30;
const UNUSED_PAUSE: Duration = Duration::from_secs(1);

/// Measures the space until the node ends. An idle group with enough room does that rarely.
pub(super) async fn watch<S: StateMachine>(
    shared: Arc<Shared<S>>,
    checkpoints: CheckpointDir,
    core: CoreSender,
    reserve: Arc<Reserve>,
    config: ReplicaConfig,
) {
    let segment_bytes = config.log_segment_bytes;
    let is_group = config.group.is_some();
    let mut problems = ProblemLog::default();
    let mut is_full = false;
    let mut was_short = false;
    let mut savings = Savings::default();
    let mut was_deferred = false;
    let mut size = StateSize::NotAsked;
    loop {
        let applied = shared.applied();
        let release = reserve.on_release.notified();
        let turn = reserve.turn.lock().await;
        let state = shared.clone();
        let dir = checkpoints.clone();
        let kept = reserve.clone();
        // The disk may take long to answer.
        let measured = spawn_blocking(move || {
            let size = size.update(&state)?;
            let mut space = measure(size, &dir, segment_bytes)?;
            // These files are needed less than the room.
            if space.is_low() && dir.remove_kept_files().is_ok_and(|were_there| were_there) {
                space = measure(size, &dir, segment_bytes)?;
            }
            let reserve_bytes = segment_bytes + AROUND_SEGMENT_BYTES;
            let is_deferred = !is_group && !is_full && needs_no_reserve(&kept, applied.get(), space, segment_bytes);
            if !is_deferred {
                // Another program has taken the room that the reserve would have had.
                let is_too_late =
                    was_deferred && !kept.exists() && space.free_bytes < space.needed_bytes + reserve_bytes;
                tend_reserve(&state, &kept, space, reserve_bytes, is_full || is_too_late);
            }
            Some((space, size, is_deferred))
        });
        let mut space = None;
        if let Ok(Some((measured, new_size, is_deferred))) = measured.await {
            space = Some(measured);
            size = new_size;
            was_deferred = is_deferred;
        }
        drop(turn);
        *shared.disk.lock() = space;
        if let Some(low) = space.filter(|space| space.is_low())
            && let Some(repeats) = problems.note("the disk is nearly full")
        {
            let free_mib = low.free_bytes >> 20;
            let needed_mib = low.needed_bytes.div_ceil(1 << 20);
            warn!(
                free_mib,
                needed_mib,
                repeats,
                "the disk is nearly full: not enough space for two checkpoints and a log segment. Free up space before \
                 this node has to refuse writes"
            );
        }
        let is_short = shared.is_short_of_disk.load(Ordering::Acquire);
        if mem::replace(&mut was_short, is_short) != is_short {
            // The event loop of a quiet group would tell its peers late.
            core.tell(NodeEvent::DiskRoom);
        }
        // Not at once: the released room is for the log, and a checkpoint would take it.
        if !is_full && savings.is_due(is_short, space.map_or(0, |space| space.needed_bytes), Instant::now()) {
            core.tell(NodeEvent::CheckpointWanted { needed: shared.applied() });
        }
        let pause = async {
            sleep(if was_deferred { UNUSED_PAUSE } else { PAUSE }).await;
            if is_group && !is_short && !shared.is_disk_low() {
                tokio::select! {
                    () = shared.rest_after(applied) => {}
                    // Another group has found the disk full.
                    () = release => {}
                }
            }
        };
        is_full = tokio::select! {
            () = pause => false,
            () = shared.disk_is_full.notified() => true,
        };
    }
}

/// Decides when a full disk needs another checkpoint. If data was removed since the last one, it
/// makes room, and the one after it allows the log to be truncated. Otherwise they only wear out
/// the disk, so the pauses grow.
#[derive(Default)]
struct Savings {
    /// When the next one is due, and the pause before it. `None` while the disk has room.
    next: Option<(Instant, Backoff)>,
    /// The room that the node needed at the last one.
    needed_bytes: u64,
}

impl Savings {
    fn is_due(&mut self, is_short: bool, needed_bytes: u64, now: Instant) -> bool {
        if !is_short {
            self.next = None;
            return false;
        }
        let backoff = match self.next {
            Some((at, backoff)) if needed_bytes >= self.needed_bytes => {
                if now < at {
                    return false;
                }
                backoff.after(1)
            }
            _ => SAVING,
        };
        self.next = Some((now + backoff.pause(), backoff));
        self.needed_bytes = needed_bytes;
        true
    }
}

/// The last answer of [`StateMachine::saved_bytes`]. Asking takes a view, which may copy the state.
#[derive(Clone, Copy)]
enum StateSize {
    NotAsked,
    Known {
        bytes: u64,
        applied: Index,
    },
    /// The state machine does not tell its size.
    Unknown,
}

impl StateSize {
    /// Asks again if the answer can have changed. `None` if the state is poisoned.
    fn update<S: StateMachine>(self, shared: &Shared<S>) -> Option<StateSize> {
        let state = shared.look_if_whole()?;
        let applied = state.applied.index;
        let is_current = match self {
            StateSize::NotAsked => false,
            StateSize::Known { applied: then, .. } => then == applied,
            StateSize::Unknown => true,
        };
        if is_current {
            return Some(self);
        }

        let view = state.machine.view();
        drop(state);
        Some(S::saved_bytes(&view).map_or(StateSize::Unknown, |bytes| StateSize::Known { bytes, applied }))
    }
}

fn measure(size: StateSize, dir: &CheckpointDir, segment_bytes: u64) -> Option<DiskSpace> {
    let checkpoint_bytes = if let StateSize::Known { bytes, .. } = size { bytes } else { dir.newest_bytes() };
    Some(DiskSpace { free_bytes: dir.free_bytes()?, needed_bytes: 2 * checkpoint_bytes + segment_bytes })
}

fn needs_no_reserve(reserve: &Reserve, entries_count: u64, space: DiskSpace, segment_bytes: u64) -> bool {
    let is_unused = entries_count < UNUSED_ENTRIES_MAX && space.needed_bytes < segment_bytes + 2 * UNUSED_BYTES_MAX;
    is_unused && space.free_bytes >= ROOMY_BYTES_MIN.max(8 * segment_bytes) && reserve.released.lock().is_none()
}

/// Makes the reserve when there is room for more than that, and releases it when the log cannot
/// grow. A disk without a reserve is full too.
fn tend_reserve<S: StateMachine>(
    shared: &Shared<S>,
    reserve: &Reserve,
    space: DiskSpace,
    reserve_bytes: u64,
    is_full: bool,
) {
    let mut released = reserve.released.lock();
    // The log takes the released room only after a moment.
    let is_over = released.is_some_and(|at| at.elapsed() >= PAUSE);
    if is_full {
        if released.replace(Instant::now()).is_none() {
            reserve.on_release.notify_waiters();
            warn!(
                "the disk is full: releasing reserved space for commands that remove data, and refusing other writes"
            );
        }
        if let Err(error) = reserve.release() {
            debug!(%error, "could not release the reserved disk space");
        }
    } else if is_over && space.free_bytes >= 2 * reserve_bytes {
        // One half is the next reserve, the other one is for the log.
        let is_made = reserve.make(reserve_bytes).inspect_err(|error| debug!(%error, "could not reserve disk space"));
        if is_made.is_ok() || reserve.forget_release().is_ok() {
            *released = None;
            info!("disk space is available again: accepting all commands");
        }
    }
    if released.is_none()
        && !reserve.exists()
        && space.free_bytes >= space.needed_bytes + reserve_bytes
        && let Err(error) = reserve.make(reserve_bytes)
    {
        debug!(%error, "could not reserve disk space");
    }
    shared.is_short_of_disk.store(released.is_some(), Ordering::Release);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_gets_another_checkpoint_when_data_was_removed_or_after_growing_pauses() {
        let (mut savings, start) = (Savings::default(), Instant::now());
        for (second, is_short, needed_bytes, expected) in [
            (0, false, 90, false),
            (5, true, 90, true),
            (9, true, 90, false),
            (10, true, 90, true),
            (15, true, 90, false),
            (20, true, 90, true),
            (25, true, 40, true),
            (30, true, 41, true),
            (35, true, 41, false),
            (36, false, 41, false),
            (37, true, 41, true),
        ] {
            let is_due = savings.is_due(is_short, needed_bytes, start + Duration::from_secs(second));
            assert_eq!(is_due, expected, "after {second} s");
        }
    }
}
