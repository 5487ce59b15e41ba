//! Closes and opens the [intake](crate::driver::intake), and holds a commit for announced requests.
//!
//! ```text
//!  Open --writes must wait--> Closed --they need not--> Holding --all have come--> Open
//!   ^                           '--for too long--> Stalled --they need not wait----'
//! ```

use std::sync::Arc;
use std::time::Duration;

use crate::driver::events::CoreSender;
use crate::driver::intake::Intake;

/// After this time, the tasks that wait go on, so that the timeouts of their writes begin.
const CLOSED_TIME_MAX: Duration = Duration::from_millis(500);
/// The longest wait for announced requests. It is the resolution of the runtime's timers.
const HOLD_TIME_MAX: Duration = Duration::from_millis(1);

pub(super) struct IntakeGate {
    intake: Arc<Intake>,
    core: CoreSender,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    Closed { until: Duration },
    Stalled,
    Holding { until: Duration },
}

impl IntakeGate {
    pub(super) fn new(intake: Arc<Intake>, core: CoreSender) -> IntakeGate {
        IntakeGate { intake, core, stage: Stage::Open }
    }

    /// Takes the next step. The node `is_idle` if all of its commands have outcomes.
    pub(super) fn follow(&mut self, now: Duration, must_wait: bool, is_idle: bool) {
        self.stage = match self.stage {
            Stage::Open | Stage::Holding { .. } if must_wait => {
                self.intake.close();
                Stage::Closed { until: now + CLOSED_TIME_MAX }
            }
            Stage::Closed { .. } if !must_wait => {
                let awaits_requests = self.intake.open(is_idle, &self.core);
                if awaits_requests { Stage::Holding { until: now + HOLD_TIME_MAX } } else { Stage::Open }
            }
            Stage::Closed { until } if now >= until => {
                self.intake.open(false, &self.core);
                Stage::Stalled
            }
            Stage::Stalled if !must_wait => Stage::Open,
            Stage::Holding { until } if now >= until => Stage::Open,
            stage => stage,
        };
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

    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.stage {
            Stage::Closed { until } | Stage::Holding { until } => Some(until),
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
