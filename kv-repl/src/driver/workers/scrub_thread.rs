//! One thread that scrubs for many nodes in this process, which share a log.
//!
//! A pass verifies the log, and then the checkpoints of one node after the other, all at one rate.
//! After each step in the log, each node looks whether entries of its own are lost, and has them
//! repaired as a single node would (see [`super::scrub`]).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::{Span, debug, error, warn};

use super::scrub::{FETCH_PAUSE, Flaws, PAUSE, STEP_BYTES};
use crate::driver::checkpoint::scrub::Pace;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::threads::{Ending, lower_priority, panicked};
use crate::driver::traits::{LogError, ScrubbedPart};

/// While a node has lost entries, only one in so many passes verifies checkpoints. That can take
/// hours, during which the repair makes no progress.
const PASSES_PER_CHECKPOINT_SCRUB: u64 = 10;

/// Verifies about so many bytes of the shared log, and repairs what needs no node.
pub(crate) type LogStep = Box<dyn FnMut(usize) -> Result<ScrubbedPart, LogError> + Send>;

/// A `Scrub` whose state machine may be of any type.
pub(super) trait AnyScrub: Send {
    /// Has the node's lost entries fetched.
    fn fetch_lost(&mut self);
    /// Whether the last call of `fetch_lost` has found any.
    fn has_lost_entries(&self) -> bool;
    /// Verifies the node's checkpoints, which completes a pass unless `pace` returns false.
    fn finish_pass(&self, pace: Pace<'_>) -> bool;
    fn core(&self) -> &CoreSender;
}

/// The thread, which ends when this is dropped.
pub(crate) struct ScrubThread(Arc<Control>);

#[derive(Default)]
struct Control {
    nodes: Mutex<Vec<Weak<Node>>>,
    is_stopped: Mutex<bool>,
    /// The thread or a node is to end.
    ending: Condvar,
}

/// A node whose files the thread verifies.
struct Node {
    /// `None` when it has ended.
    scrub: Mutex<Option<Box<dyn AnyScrub>>>,
    is_ending: AtomicBool,
    span: Span,
}

impl ScrubThread {
    /// Scrubs at most `bytes_per_second`. At a rate of 0, nothing is verified, and there is no
    /// thread.
    pub(crate) fn start(log: LogStep, bytes_per_second: u64) -> io::Result<(ScrubThread, Option<JoinHandle<()>>)> {
        let control = Arc::<Control>::default();
        let passes =
            Passes { control: control.clone(), log, flaws: Flaws::default(), bytes_per_second, passes_with_losses: 0 };
        let spawn = || thread::Builder::new().name("kv-scrub".to_owned()).spawn(move || passes.run());
        Ok((ScrubThread(control), (bytes_per_second > 0).then(spawn).transpose()?))
    }

    /// Scrubs for this node too, until the result is called or dropped.
    pub(super) fn add(&self, scrub: Box<dyn AnyScrub>) -> Ending {
        let node = Node { scrub: Mutex::new(Some(scrub)), is_ending: AtomicBool::new(false), span: Span::current() };
        let node = Arc::new(node);
        let control = self.0.clone();
        let mut nodes = self.0.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(&node));
        Box::new(move || {
            // Under the lock, so that a pause that is about to begin sees it.
            let locked = control.is_stopped.lock();
            node.is_ending.store(true, Ordering::Relaxed);
            drop(locked);
            control.ending.notify_all();
            node.scrub.lock().take();
        })
    }
}

impl Drop for ScrubThread {
    fn drop(&mut self) {
        *self.0.is_stopped.lock() = true;
        self.0.ending.notify_all();
    }
}

impl Control {
    /// Returns false as soon as the thread or this node is to end.
    fn pause(&self, time: Duration, node: Option<&Node>) -> bool {
        let goes_on =
            |is_stopped: &mut bool| !*is_stopped && node.is_none_or(|node| !node.is_ending.load(Ordering::Relaxed));
        let mut is_stopped = self.is_stopped.lock();
        self.ending.wait_while_for(&mut is_stopped, goes_on, time);
        goes_on(&mut is_stopped)
    }

    /// Calls `work` for each node that runs.
    fn each(&self, mut work: impl FnMut(&Node, &mut dyn AnyScrub)) {
        let nodes = self.nodes.lock().clone();
        for node in nodes.iter().filter_map(Weak::upgrade) {
            if let Some(scrub) = &mut *node.scrub.lock() {
                node.span.in_scope(|| work(&node, &mut **scrub));
            }
        }
    }
}

/// What the thread has.
struct Passes {
    control: Arc<Control>,
    log: LogStep,
    flaws: Flaws,
    bytes_per_second: u64,
    /// Consecutive passes over the log after which a node had lost entries.
    passes_with_losses: u64,
}

impl Passes {
    fn run(mut self) {
        lower_priority();
        while let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.repeat())) {
            let reason = format!("scrub: {}", panicked(&*panic));
            // Before logging, which may fail too.
            self.control.each(|_, scrub| scrub.core().tell(NodeEvent::Failed(reason.clone())));
            error!(%reason, "scrubbing failed; its nodes are stopped until they are restarted");
        }
    }

    fn repeat(&mut self) {
        // The start has just read the whole log.
        let mut pause = PAUSE;
        while self.control.pause(pause, None) {
            let Some(are_entries_lost) = self.verify_log() else { return };
            pause = if are_entries_lost { FETCH_PAUSE } else { PAUSE };
            self.finish_pass(are_entries_lost);
        }
    }

    /// Verifies the checkpoints of the nodes that have all their entries, if that is due.
    fn finish_pass(&mut self, are_entries_lost: bool) {
        self.passes_with_losses = if are_entries_lost { self.passes_with_losses + 1 } else { 0 };
        if !self.passes_with_losses.is_multiple_of(PASSES_PER_CHECKPOINT_SCRUB) {
            return;
        }
        self.control.each(|node, scrub| {
            if !scrub.has_lost_entries() {
                scrub.finish_pass(&mut |bytes| self.control.pause(self.time_of(bytes), Some(node)));
            }
        });
        debug!("scrub of the shared log and the checkpoints completed");
    }

    /// Verifies the whole log. Returns whether a node still lacks entries, or `None` if the thread
    /// is to end.
    fn verify_log(&mut self) -> Option<bool> {
        loop {
            let part = (self.log)(STEP_BYTES).unwrap_or_else(|error| {
                warn!(%error, "cannot scrub part of the shared log; will retry later");
                ScrubbedPart { is_finished: true, ..ScrubbedPart::default() }
            });
            self.flaws.report(&part);
            let mut are_entries_lost = false;
            self.control.each(|_, scrub| {
                scrub.fetch_lost();
                are_entries_lost |= scrub.has_lost_entries();
            });
            let least = if are_entries_lost { FETCH_PAUSE } else { Duration::ZERO };
            if !self.control.pause(self.time_of(part.bytes).max(least), None) {
                return None;
            }
            if part.is_finished {
                return Some(are_entries_lost);
            }
        }
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    struct Stub {
        has_lost_entries: bool,
        finished: Arc<AtomicU64>,
        core: CoreSender,
    }

    impl AnyScrub for Stub {
        fn fetch_lost(&mut self) {}

        fn has_lost_entries(&self) -> bool {
            self.has_lost_entries
        }

        fn finish_pass(&self, _pace: Pace<'_>) -> bool {
            self.finished.fetch_add(1, Ordering::Relaxed);
            true
        }

        fn core(&self) -> &CoreSender {
            &self.core
        }
    }

    #[test]
    fn an_entry_that_stays_lost_does_not_stop_the_checkpoint_scrub_of_other_nodes() {
        let thread = ScrubThread(Arc::default());
        let nodes = [true, false].map(|has_lost_entries| {
            let (finished, core) = (Arc::<AtomicU64>::default(), CoreSender::channel().0);
            (finished.clone(), thread.add(Box::new(Stub { has_lost_entries, finished, core })))
        });
        let finished = || nodes.each_ref().map(|(finished, _)| finished.load(Ordering::Relaxed));
        let (control, log): (_, LogStep) = (thread.0.clone(), Box::new(|_| Ok(ScrubbedPart::default())));
        let mut passes = Passes { control, log, flaws: Flaws::default(), bytes_per_second: 1, passes_with_losses: 0 };
        passes.finish_pass(true);
        assert_eq!(finished(), [0, 0], "the repair comes first");
        (1..2 * PASSES_PER_CHECKPOINT_SCRUB).for_each(|_| passes.finish_pass(true));
        assert_eq!(finished(), [0, 2]);
    }
}
