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

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::driver::events::CoreSender;
use crate::driver::intake::{Announcement, CallGroup, Intake};
use crate::raft::Pace;

/// After this time, the tasks that wait go on, so that the timeouts of their writes begin.
const CLOSED_TIME_MAX: Duration = Duration::from_millis(500);
/// The longest wait for announced requests. It is the resolution of the runtime's timers.
const HOLD_TIME_MAX: Duration = Duration::from_millis(1);

pub(super) struct IntakeGate {
    intake: Arc<Intake>,
    core: CoreSender,
    stage: Stage,
    /// The last writing calls whose time is measured, and the pace of such calls.
    calls: Weak<CallGroup>,
    pace: Pace,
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
        IntakeGate { intake, core, stage: Stage::Open, calls: Weak::new(), pace: Pace::default() }
    }

    /// Takes the next step. The node `is_idle` if all of its commands have outcomes.
    pub(super) fn follow(&mut self, now: Duration, must_wait: bool, is_idle: bool) {
        self.follow_calls(now);
        let must_wait = must_wait || self.pace.must_wait(now);
        let is_idle = is_idle && self.pace.is_idle();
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

    fn follow_calls(&mut self, now: Duration) {
        if self.calls.strong_count() == 0 {
            self.pace.answered(now, 0);
        }
        self.pace.give_up_late(now);

        // Those of a hold have yet to leave.
        if self.is_holding() {
            return;
        }
        // Calls that have not waited for the intake must not keep it closed.
        let calls = self.intake.take_calls();
        if calls.strong_count() > 0 && self.stage == Stage::Open && self.pace.is_idle() {
            self.calls = calls;
            self.pace.sent(now, 0);
        }
    }

    /// Holds the next commit until the program has seen a call, and has asked for the lock if that
    /// needs it. The node `is_idle` only if no write waits, so that calls cannot starve writes.
    pub(super) fn hold_for_call(&mut self, now: Duration, is_idle: bool) -> Option<Announcement> {
        match &mut self.stage {
            Stage::Open if is_idle => {
                // In a period of its own, the hold waits for no outdated announcement.
                self.intake.close();
                let announcement = self.intake.announce();
                self.intake.open(true, &self.core);
                self.stage = Stage::Holding { until: now + HOLD_TIME_MAX };
                return Some(announcement);
            }
            Stage::Open | Stage::Stalled => return None,
            Stage::Closed { has_call, .. } => *has_call = true,
            Stage::Holding { .. } => {}
        }
        Some(self.intake.announce())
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
            Stage::Closed { until, .. } => Some(self.pace.deadline().map_or(until, |late| late.min(until))),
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

        let _slow = intake.begin_call(&core);
        gate.follow(NOW, false, true);
        let late = gate.deadline().expect("a call is under way");
        assert!(late < NOW + CLOSED_TIME_MAX);
        gate.follow(late, false, true);
        assert!(is_open(&intake));

        // The first quick answer lets calls wait again, but not for the slow one.
        for closes in [false, true] {
            let quick = intake.begin_call(&core);
            gate.follow(late, false, true);
            assert_eq!(is_open(&intake), !closes);
            drop(quick);
            gate.follow(late, false, true);
            assert!(is_open(&intake));
        }
    }

    #[test]
    fn calls_hold_an_idle_leader_only_until_the_program_has_seen_them() {
        let intake = Arc::<Intake>::default();
        let mut gate = IntakeGate::new(Arc::clone(&intake), CoreSender::channel().0);
        let _outdated = intake.announce();
        assert!(gate.hold_for_call(NOW, false).is_none() && !gate.holds_forwarded());

        let mut announcements = vec![gate.hold_for_call(NOW, true), gate.hold_for_call(NOW, false)];
        announcements.remove(0);
        assert!(!gate.end_hold() && gate.holds_forwarded());
        announcements.clear();
        assert!(gate.end_hold() && !gate.holds_forwarded());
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
