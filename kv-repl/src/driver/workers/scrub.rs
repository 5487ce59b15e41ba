//! Verifies this node's files while it runs, slowly, and has corruption repaired as long as there
//! are intact copies.
//!
//! | corrupt | repair |
//! |---|---|
//! | entries that can still be read, for example from the page cache | the log stores them again |
//! | other entries | the core gets them from memory or from other nodes: see `raft::entry_repair` |
//! | the same, if no other node has them | a new checkpoint, which covers them |
//! | the newest vote | the log stores it again |
//! | a checkpoint | a new one is written. The corrupt one is renamed, unless it is the only one |
//!
//! What a repair has not reached yet is found again in the next step, so nothing is remembered
//! here.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{io, mem};

use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use super::scrub_thread::{AnyScrub, ScrubThread};
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::scrub::{Pace, Verified};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::threads::{self, Ending};
use crate::driver::traits::{LogScrubber, ScrubbedPart, StateMachine};
use crate::types::{EntryId, Index};

/// Bytes that are verified between two pauses.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// Bytes of entries that are stored again at once.
const REPAIR_BYTES: usize = 1 << 20;
/// The pause between two passes.
pub(super) const PAUSE: Duration = Duration::from_secs(10);
/// The pause while a repair is under way.
const REPAIR_PAUSE: Duration = Duration::from_millis(20);
/// The shortest pause after a step while other nodes are asked for entries.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// After so many steps, no other node is expected to have an unreadable entry.
const FETCH_STEPS: u32 = 5;
/// After so many more steps, a checkpoint is requested again, if there is none yet.
const CHECKPOINT_STEPS: u32 = 60;

/// Verifies the files of a node. [`start`] does so on a thread.
pub(crate) struct Scrub<S: StateMachine> {
    log: Option<Box<dyn LogScrubber>>,
    checkpoints: CheckpointDir,
    shared: Arc<Shared<S>>,
    core: CoreSender,
    /// Copies that are on their way to the log hold a clone of it.
    repairing: Arc<()>,
    flaws: Flaws,
    /// The entries that the core was last told to get back.
    unreadable: Vec<Range<Index>>,
    /// For how many steps there have been entries that cannot be read.
    fetch_steps: u32,
}

impl<S: StateMachine> Scrub<S> {
    /// Without a scrubber for the log, only checkpoints are verified.
    pub(crate) fn new(
        log: Option<Box<dyn LogScrubber>>,
        checkpoints: CheckpointDir,
        shared: Arc<Shared<S>>,
        core: CoreSender,
    ) -> Scrub<S> {
        Scrub {
            log,
            checkpoints,
            shared,
            core,
            repairing: Arc::default(),
            flaws: Flaws::default(),
            unreadable: Vec::new(),
            fetch_steps: 0,
        }
    }

    /// Verifies the next part of the log. Returns the bytes read, and whether that was the last
    /// part.
    pub(crate) fn verify_log(&mut self) -> (u64, bool) {
        let Some(log) = &mut self.log else { return (0, true) };
        match log.step(STEP_BYTES) {
            Ok(part) => {
                self.shared.counters.scrub_bytes.add(part.bytes);
                self.shared.counters.scrub_flaws.add(self.flaws.report(&part));
                if part.is_state_suspect {
                    self.core.tell(NodeEvent::StateSuspect);
                }
                self.fetch_steps += 1;
                (part.bytes, part.is_finished)
            }
            Err(error) => {
                warn!(%error, "cannot scrub part of the log; will retry later");
                (0, true)
            }
        }
    }

    /// Has the first entries with corrupt bytes stored again. Returns the first of them that can
    /// still be read.
    pub(crate) fn repair(&mut self) -> Option<Index> {
        let log = self.log.as_ref().filter(|_| !self.is_repairing())?;
        let suspects = log.suspects(REPAIR_BYTES);
        let first = suspects.readable.first().map(|entry| entry.index());
        if first.is_some() {
            self.core.tell(NodeEvent::Suspects(suspects.readable.into(), self.repairing.clone()));
        }
        self.get_back(suspects.unreadable);
        first
    }

    fn is_repairing(&self) -> bool {
        Arc::strong_count(&self.repairing) > 1
    }

    /// Tells the core which entries it has to get back. If no other node has them, a checkpoint
    /// takes their place.
    fn get_back(&mut self, unreadable: Vec<Range<Index>>) {
        let Some(last) = unreadable.last().map(|range| range.end.prev()) else {
            self.fetch_steps = 0;
            return self.tell_unreadable(unreadable);
        };
        let is_covered = self.shared.checkpoint.lock().index >= last;
        if self.fetch_steps >= FETCH_STEPS && is_covered {
            return self.tell_unreadable(Vec::new());
        }
        if self.unreadable != unreadable {
            // Some have come back, or others are lost. If there are no other nodes, none are waited
            // for.
            self.fetch_steps = if self.has_others() { 0 } else { FETCH_STEPS };
        }
        if self.unreadable.is_empty() {
            warn!(
                first = %unreadable[0].start, %last,
                "log entries lost on disk; recovering them from memory or peers"
            );
        }
        self.tell_unreadable(unreadable);
        let waited = self.fetch_steps.checked_sub(FETCH_STEPS);
        if waited.is_some_and(|steps| steps.is_multiple_of(CHECKPOINT_STEPS)) && last <= self.shared.applied() {
            info!(%last, "no peer has the lost log entries; writing a checkpoint that covers them");
            self.fetch_steps += 1;
            self.write_checkpoint();
        }
    }

    fn has_others(&self) -> bool {
        self.shared.state.read().configuration().members().count() > 1
    }

    fn tell_unreadable(&mut self, unreadable: Vec<Range<Index>>) {
        if !unreadable.is_empty() || !self.unreadable.is_empty() {
            self.core.tell(NodeEvent::Unreadable(unreadable.clone()));
        }
        self.unreadable = unreadable;
    }

    fn write_checkpoint(&self) {
        // The writer logs the result.
        let (reply, _) = oneshot::channel();
        self.core.tell(NodeEvent::AskedCheckpoint(reply));
    }

    /// Verifies all checkpoints. Returns false if `pace` has.
    pub(crate) fn verify_checkpoints(&self, pace: Pace<'_>) -> bool {
        // They are replaced when a state that differs is.
        if self.shared.is_diverged.load(Ordering::Acquire) {
            return true;
        }
        let Ok(all) = self.checkpoints.list() else { return true };
        let mut goes_on = true;
        for last in all {
            let mut pace = |bytes| {
                self.shared.counters.scrub_bytes.add(bytes);
                goes_on = pace(bytes);
                goes_on
            };
            let mut verified = self.checkpoints.verify_on_disk(last, &mut pace);
            if let Verified::Damaged(_) = verified {
                // An error on the way from the disk is no reason to give up a file.
                verified = self.checkpoints.verify_on_disk(last, &mut pace);
            }
            if let Verified::Damaged(error) = verified {
                self.replace_checkpoint(last, &error);
            }
            if !goes_on {
                return false;
            }
        }
        true
    }

    fn replace_checkpoint(&self, last: EntryId, error: &io::Error) {
        self.shared.counters.scrub_flaws.add(1);
        match self.checkpoints.give_up(last) {
            Ok(false) => {
                warn!(%last, %error, "checkpoint corruption detected in the only checkpoint; writing a new one")
            }
            Ok(true) => {
                warn!(%last, %error, "checkpoint corruption detected; renamed the file, writing a new checkpoint")
            }
            Err(failure) => {
                warn!(%last, %error, %failure, "checkpoint corruption detected; cannot rename the file")
            }
        }
        self.write_checkpoint();
    }
}

impl<S: StateMachine> AnyScrub for Scrub<S> {
    fn fetch_lost(&mut self) {
        self.verify_log();
        self.repair();
    }

    fn has_lost_entries(&self) -> bool {
        !self.unreadable.is_empty()
    }

    fn finish_pass(&self, pace: Pace<'_>) -> bool {
        let is_complete = self.verify_checkpoints(pace);
        self.shared.counters.scrubs.add(u64::from(is_complete));
        is_complete
    }

    fn core(&self) -> &CoreSender {
        &self.core
    }
}

/// The corrupt places of the log that this pass has found so far, and those of the last pass. A
/// place stays corrupt until its file is removed.
#[derive(Default)]
pub(super) struct Flaws {
    present: BTreeSet<String>,
    last: BTreeSet<String>,
}

impl Flaws {
    /// Logs the places of this part that are new, and returns their number.
    pub(super) fn report(&mut self, part: &ScrubbedPart) -> u64 {
        let mut count = 0;
        for place in &part.flaws {
            if self.present.insert(place.clone()) && !self.last.contains(place) {
                warn!(%place, "log corruption detected; rewriting the affected records that are still needed");
                count += 1;
            }
        }
        if part.is_finished {
            self.last = mem::take(&mut self.present);
        }
        count
    }
}

/// Scrubs on a thread, at most `bytes_per_second`, until the sender is dropped. At a rate of 0,
/// nothing is verified, and there is no thread. If there is a thread for several nodes, that one
/// scrubs at its own rate, until the [`Ending`] is called.
pub(crate) fn start<S: StateMachine>(
    scrub: Scrub<S>,
    bytes_per_second: u64,
    shared: Option<&ScrubThread>,
) -> io::Result<(Sender<()>, Option<Ending>)> {
    let (stop, stopped) = channel();
    if let Some(shared) = shared {
        return Ok((stop, Some(shared.add(Box::new(scrub)))));
    }
    if bytes_per_second == 0 {
        return Ok((stop, None));
    }
    let pacer = Pacer { bytes_per_second, stopped };
    let core = scrub.core.clone();
    let work = move || {
        run(scrub, &pacer);
        Ok(())
    };
    let thread = threads::spawn_background("scrub", core, work)?;
    // It has reported its own failure.
    Ok((stop, Some(Box::new(move || drop(thread.join())))))
}

/// Limits the rate.
struct Pacer {
    bytes_per_second: u64,
    stopped: Receiver<()>,
}

impl Pacer {
    /// Returns false as soon as the thread should stop.
    fn pause(&self, time: Duration) -> bool {
        matches!(self.stopped.recv_timeout(time), Err(RecvTimeoutError::Timeout))
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

fn run<S: StateMachine>(mut scrub: Scrub<S>, pacer: &Pacer) {
    // The start has just read everything.
    while pacer.pause(if scrub.unreadable.is_empty() { PAUSE } else { FETCH_PAUSE }) {
        loop {
            let (bytes, is_finished) = scrub.verify_log();
            let least = if repair_all(&mut scrub, pacer) { FETCH_PAUSE } else { Duration::ZERO };
            if !pacer.pause(pacer.time_of(bytes).max(least)) {
                return;
            }
            if is_finished {
                break;
            }
        }
        if !scrub.unreadable.is_empty() {
            // Lost entries are urgent, and it can take hours to read the checkpoints.
            continue;
        }
        if !scrub.finish_pass(&mut |bytes| pacer.pause(pacer.time_of(bytes))) {
            return;
        }
        debug!("scrub of the log and checkpoints completed");
    }
}

/// Repairs piece by piece what can still be read. Returns whether other entries are lost.
fn repair_all<S: StateMachine>(scrub: &mut Scrub<S>, pacer: &Pacer) -> bool {
    let mut before = None;
    // If the log cannot take the same entry twice, it has no room. A later step tries again.
    while let Some(first) = scrub.repair().filter(|first| before != Some(*first)) {
        before = Some(first);
        while scrub.is_repairing() && pacer.pause(REPAIR_PAUSE) {}
    }
    !scrub.unreadable.is_empty()
}
