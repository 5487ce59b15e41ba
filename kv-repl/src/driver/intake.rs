//! Tells the program when the event loop takes requests, and the event loop which ones will come.
//!
//! While new writes must wait for a commit, the intake is *closed*: they stay in the queue. A task
//! that can have one batch under way, and gets more requests all the time, had better wait too, and
//! then send them all. But when the commit ends, the event loop would be quicker than that task. So
//! the task *announces* its batch, and the event loop holds the next commit until it has come:
//!
//! ```text
//!   intake   | closed, period 7          | open | closed, period 8          | open |
//!   task A     waits ................... submits, announces the next ....... submits
//!   task B   (in this commit) .......... submits, announces the next ....... is idle
//! ```
//!
//! On a follower, such a task may call the leader instead, whose program appends the commands. The
//! intake is closed during that [call](WritingCall) too, so the next ones leave together.
//!
//! An announcement counts at the end of one period only, and the hold is short. None of this
//! matters for safety: a batch that is late only takes the commit after.

use std::fmt;
use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::driver::events::{CoreSender, NodeEvent};

/// Whether the event loop takes writes now, and which requests it waits for.
#[derive(Default)]
pub struct Intake {
    state: Mutex<State>,
    opened: Notify,
    /// The writing calls that the event loop has not seen yet.
    new_calls: Mutex<Weak<CallGroup>>,
}

#[derive(Default)]
struct State {
    is_closed: bool,
    /// How often the intake has closed.
    period: u64,
    /// The announcements of this period: of tasks that wait for the intake, and of the others.
    waiting_count: usize,
    others_count: usize,
    next_period_count: usize,
    /// Present while the event loop holds a commit.
    hold: Option<Hold>,
}

struct Hold {
    awaits_others: bool,
    core: CoreSender,
}

/// Asks the event loop to wait a moment before it begins a commit. Drop it once the requests are
/// submitted, or if there are none.
#[must_use = "dropping it ends the wait"]
pub struct Announcement {
    intake: Arc<Intake>,
    period: u64,
    is_waiting: bool,
}

/// Makes a call to the leader count like a commit of this node. Drop it when the call has ended.
#[must_use = "dropping it ends the call"]
#[derive(Debug)]
pub struct WritingCall {
    _group: Arc<CallGroup>,
}

/// Writing calls that leave together. It ends with the last of them.
#[derive(Debug)]
pub(crate) struct CallGroup(CoreSender);

impl State {
    fn end_hold_if_complete(&mut self) -> Option<Hold> {
        self.hold.take_if(|hold| self.waiting_count == 0 && (self.others_count == 0 || !hold.awaits_others))
    }
}

impl Intake {
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        let others_count = state.next_period_count;
        *state = State { is_closed: true, period: state.period + 1, others_count, ..State::default() };
    }

    /// Wakes the tasks that wait. Returns whether requests are announced: the event loop then gets
    /// an event when they have come. Those of other tasks count only if the node `is_idle`, because
    /// these tasks may wait for any commit that is still under way.
    pub(crate) fn open(&self, is_idle: bool, core: &CoreSender) -> bool {
        let mut state = self.state.lock();
        let has_waiting = state.waiting_count > 0;
        state.is_closed = false;
        let awaits_requests = has_waiting || is_idle && state.others_count > 0;
        state.hold = awaits_requests.then(|| Hold { awaits_others: is_idle, core: core.clone() });
        drop(state);

        if has_waiting {
            self.opened.notify_waiters();
        }
        awaits_requests
    }

    /// Whether announced requests have yet to come since the intake has opened.
    pub(crate) fn awaits_requests(&self) -> bool {
        self.state.lock().hold.is_some()
    }

    pub(crate) fn begin_call(&self, core: &CoreSender) -> WritingCall {
        let mut new_calls = self.new_calls.lock();
        let group = new_calls.upgrade().unwrap_or_else(|| Arc::new(CallGroup(core.clone())));
        *new_calls = Arc::downgrade(&group);
        WritingCall { _group: group }
    }

    /// The writing calls that have begun since the last look.
    pub(crate) fn take_calls(&self) -> Weak<CallGroup> {
        mem::take(&mut self.new_calls.lock())
    }

    /// Waits until the intake opens, for half a second at most, and announces requests for then.
    /// `None` if it is open.
    pub async fn wait(self: &Arc<Self>) -> Option<Announcement> {
        // Before the check, so that no notification is missed.
        let opened = self.opened.notified();
        let announcement = {
            let mut state = self.state.lock();
            if !state.is_closed {
                return None;
            }
            state.waiting_count += 1;
            Announcement { intake: Arc::clone(self), period: state.period, is_waiting: true }
        };

        opened.await;
        Some(announcement)
    }

    /// Announces writes, or a request for the lock of the log, for the next commit.
    pub fn announce(self: &Arc<Self>) -> Announcement {
        let mut state = self.state.lock();
        state.others_count += 1;
        Announcement { intake: Arc::clone(self), period: state.period, is_waiting: false }
    }

    /// Announces that more may follow the outcomes of the writes that were just submitted.
    pub fn announce_after_next(self: &Arc<Self>) -> Announcement {
        let mut state = self.state.lock();
        state.next_period_count += 1;
        Announcement { intake: Arc::clone(self), period: state.period + 1, is_waiting: false }
    }
}

impl Announcement {
    /// Whether the commit has ended after which the requests were to come.
    pub fn is_due(&self) -> bool {
        let state = self.intake.state.lock();
        self.period < state.period || self.period == state.period && !state.is_closed
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        let mut state = self.intake.state.lock();
        if self.period > state.period {
            state.next_period_count -= 1;
        } else if self.period == state.period && self.is_waiting {
            state.waiting_count -= 1;
        } else if self.period == state.period {
            state.others_count -= 1;
        }

        if let Some(hold) = state.end_hold_if_complete() {
            hold.core.tell(NodeEvent::Announced);
        }
    }
}

impl Drop for CallGroup {
    fn drop(&mut self) {
        self.0.tell(NodeEvent::Answered);
    }
}

impl fmt::Debug for Intake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Intake").finish_non_exhaustive()
    }
}

impl fmt::Debug for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Announcement").field("period", &self.period).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_task_waits_only_while_the_intake_is_closed_and_is_then_awaited() {
        let (intake, (core, mut events)) = (Arc::<Intake>::default(), CoreSender::channel());
        assert!(matches!(intake.wait().now_or_never(), Some(None)));

        intake.close();
        let mut waiting = Box::pin(intake.wait());
        assert!(waiting.as_mut().now_or_never().is_none());
        intake.open(false, &core);
        let announcement = waiting.now_or_never().expect("the intake has opened");
        assert!(intake.awaits_requests() && events.is_empty());

        drop(announcement);
        assert!(!intake.awaits_requests());
        assert!(matches!(events.try_recv(), Ok(NodeEvent::Announced)));
    }

    #[test]
    fn an_announcement_holds_one_commit_of_an_idle_node() {
        let (intake, (core, _events)) = (Arc::<Intake>::default(), CoreSender::channel());
        let commit_is_followed_by_hold = |is_idle| {
            intake.close();
            intake.open(is_idle, &core)
        };

        let _first = intake.announce_after_next();
        assert_eq!([true, true].map(commit_is_followed_by_hold), [true, false]);
        let _second = intake.announce_after_next();
        assert_eq!([false, true].map(commit_is_followed_by_hold), [false, false]);
        drop(intake.announce_after_next());
        let _expired = intake.announce();
        assert!(!commit_is_followed_by_hold(true));
    }
}
