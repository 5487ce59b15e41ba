//! Closes and opens the [intake](crate::driver::intake), and holds a commit for announced requests.
//!
//! ```text
//!  Open --writes must wait--> Closed --they need not--> Holding --all have come--> Open
//!   ^                           '--for too long--> Stalled --they need not wait----'
//! ```
//!
//! A follower sends the calls and the writes of one hold together, the calls first. So on a
//! leader, the forwarded writes behind a call wait for the next hold, and an idle leader begins
//! one. Otherwise they would take a commit of their own, for which the lock of the log would wait.

use std::sync::Arc;
use std::time::Duration;

use crate::driver::events::CoreSender;
use crate::driver::intake::{Announcement, Intake};
use crate::raft::Pace;

/// After this time, the tasks that wait go on, so that the timeouts of their writes begin.
const CLOSED_TIME_MAX: Duration = Duration::from_millis(500);
/// The longest wait for announced requests. It is the resolution of the runtime's timers.
const HOLD_TIME_MAX: Duration = Duration::from_millis(1);

pub(super) struct IntakeGate {
    intake: Arc<Intake>,
    core: CoreSender,
    stage: Stage,
    /// Whether there has been a hold since the last turn that could take writes.
    has_held: bool,
    /// The pace of the writing calls, and how many of them it knows.
    calls: Pace,
    calls_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    Closed { until: Duration, has_call: bool },
    Stalled,
    Holding { until: Duration },
}

impl IntakeGate {
    pub(super) fn new(intake: Arc<Intake>, core: CoreSender) -> IntakeGate {
        IntakeGate { intake, core, stage: Stage::Open, has_held: false, calls: Pace::default(), calls_count: 0 }
    }

    /// Takes the next step. The node `is_idle` if all of its commands have outcomes.
    pub(super) fn follow(&mut self, now: Duration, must_wait: bool, is_idle: bool) {
        let has_calls = self.follow_calls(now);
        let (must_wait, is_idle) = (must_wait || self.calls.must_wait(now), is_idle && !has_calls);
        self.stage = match self.stage {
            Stage::Open | Stage::Holding { .. } if must_wait => {
                self.intake.close();
                Stage::Closed { until: now + CLOSED_TIME_MAX, has_call: false }
            }
            Stage::Closed { .. } if !must_wait => {
                let awaits_requests = self.intake.open(is_idle, &self.core);
                if awaits_requests { Stage::Holding { until: now + HOLD_TIME_MAX } } else { Stage::Open }
            }
            Stage::Closed { until, .. } if now >= until => {
                self.intake.open(false, &self.core);
                Stage::Stalled
            }
            Stage::Stalled if !must_wait => Stage::Open,
            Stage::Holding { until } if now >= until => Stage::Open,
            stage => stage,
        };
    }

    /// Returns whether writing calls are under way.
    fn follow_calls(&mut self, now: Duration) -> bool {
        let (ended_count, begun_count) = self.intake.calls_counts();
        // Those of a hold have yet to leave. Later ones must not keep the intake closed.
        if self.stage == Stage::Open && begun_count > self.calls_count {
            self.calls_count = begun_count;
            self.calls.sent(now, begun_count);
        }
        self.calls.answered(now, ended_count);
        self.calls.give_up_late(now);
        begun_count > ended_count
    }

    /// Holds the next commit until the program has seen a call, and has asked for the lock if that
    /// needs it. Writes go between two holds, so that a stream of calls cannot starve them.
    pub(super) fn hold_for_call(&mut self, now: Duration, is_idle: bool) -> Option<Announcement> {
        let announcement = self.intake.announce();
        match &mut self.stage {
            Stage::Open if is_idle && !self.has_held => {
                self.intake.open(true, &self.core);
                self.stage = Stage::Holding { until: now + HOLD_TIME_MAX };
            }
            Stage::Closed { has_call, .. } => *has_call = true,
            Stage::Holding { .. } => {}
            Stage::Open | Stage::Stalled => return None,
        }
        Some(announcement)
    }

    pub(super) fn end_turn(&mut self) {
        self.has_held = self.is_holding();
    }

    /// Handles the event that the announced requests have come. Returns whether that has ended a
    /// hold. Nothing else ends one early, because an announced event is ahead of it in the queue.
    pub(super) fn end_hold(&mut self) -> bool {
        // The event may be about an earlier hold, whose time was up.
        let ends = self.is_holding() && !self.intake.awaits_requests();
        if ends {
            self.stage = Stage::Open;
        }
        ends
    }

    /// Whether the next commit waits for announced requests.
    pub(super) fn is_holding(&self) -> bool {
        matches!(self.stage, Stage::Holding { .. })
    }

    /// Whether the writes of other nodes wait too.
    pub(super) fn holds_forwarded(&self) -> bool {
        matches!(self.stage, Stage::Holding { .. } | Stage::Closed { has_call: true, .. })
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.stage {
            Stage::Closed { until, .. } => Some(self.calls.deadline().map_or(until, |late| late.min(until))),
            Stage::Holding { until } => Some(until),
            Stage::Open | Stage::Stalled => None,
        }
    }
}

/// No task may wait for a node that has stopped.
impl Drop for IntakeGate {
    fn drop(&mut self) {
        self.intake.open(false, &self.core);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const NOW: Duration = Duration::from_secs(9);

    fn closed() -> (Arc<Intake>, IntakeGate) {
        let intake = Arc::<Intake>::default();
        let mut gate = IntakeGate::new(Arc::clone(&intake), CoreSender::channel().0);
        gate.follow(NOW, true, false);
        (intake, gate)
    }

    #[test]
    fn a_commit_waits_for_announced_requests_but_not_for_long() {
        for (comes, after) in [(true, Duration::ZERO), (false, HOLD_TIME_MAX)] {
            let (intake, mut gate) = closed();
            let mut announcement = Some(intake.announce());
            gate.follow(NOW, false, true);
            gate.follow(NOW + HOLD_TIME_MAX / 2, false, true);
            assert!(gate.is_holding());

            drop(announcement.take_if(|_| comes));
            assert_eq!(gate.end_hold(), comes);
            gate.follow(NOW + HOLD_TIME_MAX / 2 + after, false, true);
            assert!(!gate.is_holding());
        }
    }

    #[test]
    fn writing_calls_close_the_intake_until_they_end_or_are_late() {
        let is_open = |intake: &Arc<Intake>| intake.wait().now_or_never().is_some();
        let (intake, core) = (Arc::<Intake>::default(), CoreSender::channel().0);
        let mut gate = IntakeGate::new(Arc::clone(&intake), core.clone());

        let mut together = vec![intake.begin_call(&core), intake.begin_call(&core)];
        gate.follow(NOW, false, true);
        together.pop();
        gate.follow(NOW, false, true);
        assert!(!is_open(&intake));
        let _later = intake.begin_call(&core);
        gate.follow(NOW, false, true);
        together.pop();
        gate.follow(NOW, false, true);
        assert!(is_open(&intake));

        gate.follow(NOW, false, true);
        let late = gate.deadline().expect("the later call is under way");
        assert!(late < NOW + CLOSED_TIME_MAX);
        gate.follow(late, false, true);
        assert!(is_open(&intake));
    }

    #[test]
    fn calls_begin_no_hold_in_the_turn_that_ends_one() {
        let mut gate = IntakeGate::new(Arc::default(), CoreSender::channel().0);
        let announcements = [gate.hold_for_call(NOW, true), gate.hold_for_call(NOW, true)];
        gate.end_turn();
        assert!(announcements.iter().all(Option::is_some) && !gate.end_hold());

        drop(announcements);
        assert!(gate.end_hold());
        assert!(gate.hold_for_call(NOW, true).is_none() && !gate.is_holding());
        gate.end_turn();
        assert!(gate.hold_for_call(NOW, true).is_some() && gate.is_holding());
    }

    #[test]
    fn no_task_waits_for_a_stalled_disk_or_a_stopped_node() {
        let (intake, mut gate) = closed();
        let mut waiting = Box::pin(intake.wait());
        assert!(waiting.as_mut().now_or_never().is_none());
        gate.follow(gate.deadline().expect("the intake is closed"), true, false);
        assert!(waiting.now_or_never().is_some());
        gate.follow(NOW + 2 * CLOSED_TIME_MAX, true, false);
        assert!(matches!(intake.wait().now_or_never(), Some(None)), "it stays open");

        let (intake, gate) = closed();
        let mut waiting = Box::pin(intake.wait());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(gate);
        assert!(waiting.now_or_never().is_some());
    }
}
