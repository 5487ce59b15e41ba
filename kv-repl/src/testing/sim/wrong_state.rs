//! The fault of a state that differs: one node executes a command that is not in the log, as
//! corrupt memory would change its state. It happens only with
//! [`Settings::wrong_states`](super::Settings).
//!
//! Until the next mark no node can know of it. So clients ignore what the node says meanwhile, and
//! there are no other faults, which could let the wrong state reach a majority. From then on the
//! node must not answer, and it has to get the right state, whatever else happens.

use std::time::Duration;

use bytes::Bytes;

use super::{Event, Fault, Simulation, Workload};
use crate::driver::start::simulated::SimNode;
use crate::types::Index;

/// The longest time between two attempts.
const ATTEMPT_EVERY: Duration = Duration::from_secs(1);
/// After this time, a detected difference is on the disk of its node.
const NOTED_AFTER: Duration = Duration::from_millis(500);
/// A state that has been right for so long is right for good.
const RIGHT_AFTER: Duration = Duration::from_secs(3);

/// Whether the state of a machine is wrong.
#[derive(Clone, Copy, Default)]
pub(super) struct WrongState {
    pub(super) is_wrong: bool,
    /// The last entry before it became wrong. Earlier marks say nothing.
    after: Index,
    /// When its node was told so.
    detected_at: Option<Duration>,
    /// Since when the state has been right again, and from which entry on.
    right_since: Option<(Duration, Index)>,
}

impl WrongState {
    /// Whether the state after this entry may differ from that of other nodes. A node that starts
    /// from an old checkpoint goes through the wrong states again.
    pub(super) fn may_differ(&self, applied: Index) -> bool {
        self.is_wrong || self.right_since.is_some_and(|(_, from)| applied < from)
    }

    /// Whether the state has ever been wrong. Its node may learn that late.
    pub(super) fn has_been(&self) -> bool {
        self.is_wrong || self.right_since.is_some()
    }

    /// Notes whether the state equals that of another node at a mark, and whether its own node says
    /// that it differs.
    fn compared(&mut self, now: Duration, mark: Index, is_equal: bool, is_detected: bool) {
        self.detected_at = if is_detected { self.detected_at.or(Some(now)) } else { None };
        if !is_equal || is_detected {
            self.right_since = None;
        } else {
            let (since, _) = *self.right_since.get_or_insert((now, mark));
            self.is_wrong = now < since + RIGHT_AFTER;
        }
    }

    fn is_noted(&self, now: Duration) -> bool {
        self.detected_at.is_some_and(|at| now >= at + NOTED_AFTER)
    }
}

impl<W: Workload> Simulation<W> {
    /// Plans the first attempt, if the settings ask for this fault.
    pub(super) fn plan_wrong_state(&mut self) {
        if self.settings.wrong_states {
            self.plan_within(ATTEMPT_EVERY, Event::WrongState);
        }
    }

    /// Makes the state of a random node wrong, if all nodes keep up.
    pub(super) fn attempt_wrong_state(&mut self) {
        if !self.is_calm {
            self.plan_within(ATTEMPT_EVERY, Event::WrongState);
            let node = self.random.below(self.machines.len() as u64) as usize;
            if self.do_all_keep_up() {
                self.inject_and_count(Fault::WrongState, node);
            }
        }
    }

    pub(super) fn make_state_wrong(&mut self, node: usize) -> bool {
        self.workload.next(&mut self.random).command.is_some_and(|command| self.execute_alone(node, &command))
    }

    /// Returns whether that has changed the state.
    pub(super) fn execute_alone(&mut self, node: usize, command: &Bytes) -> bool {
        let Some(running) = self.machines[node].node.as_ref() else { return false };
        let after = running.applied();
        let has_changed = running.execute_alone(command);
        if has_changed {
            self.machines[node].state = WrongState { is_wrong: true, after, ..WrongState::default() };
        }
        has_changed
    }

    /// Looks whether a wrong state is right again.
    pub(super) fn watch_wrong_state(&mut self, node: usize) {
        let Some(running) = self.machines[node].node.as_ref().filter(|_| self.machines[node].state.is_wrong) else {
            return;
        };
        let others = self.machines.iter().filter(|other| !other.state.is_wrong).filter_map(|other| other.node.as_ref());
        let after = self.machines[node].state.after;
        let Some((mark, hash)) = running.last_mark().filter(|(mark, _)| *mark > after) else { return };
        let expected = others.into_iter().find_map(|other| other.hash_at(mark));
        let is_detected = running.is_diverged();
        if let Some(expected) = expected {
            self.machines[node].state.compared(self.now, mark, expected == hash, is_detected);
        }
    }

    /// Whether a state is wrong and no other fault may happen yet.
    pub(super) fn hides_wrong_state(&self) -> bool {
        self.machines.iter().any(|machine| machine.state.is_wrong && !machine.state.is_noted(self.now))
    }

    /// Whether all nodes follow one leader and keep up with it. A node that needed a checkpoint
    /// could get the wrong state before the next mark.
    fn do_all_keep_up(&self) -> bool {
        let goal = self.running().map(|node| node.core().committed()).max().unwrap_or(Index::ZERO);
        let leader = self.running().find(|node| node.core().has_majority()).map(|node| node.core().me().id);
        let works = |at: Duration| at <= self.now;
        let are_well = self.machines.iter().all(|machine| {
            let is_free = works(machine.paused_until) && works(machine.disk_hangs_until) && works(machine.full_until);
            is_free && !machine.state.is_wrong && machine.node.as_deref().is_some_and(SimNode::takes_part)
        });
        let has_all = |node: &SimNode<W::Machine>| {
            let follows = leader.is_some() && node.core().leader() == leader;
            follows && node.applied().get() + 50 >= goal.get() && node.is_settled_voter()
        };
        are_well && self.network.cuts.is_empty() && self.may_lose_disk(0) && self.running().all(has_all)
    }
}
