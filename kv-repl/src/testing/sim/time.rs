//! The wall clocks of the machines, and the check that the cluster's time stays right.
//!
//! One clock of each run can be wrong, by seconds or by hours, and jumps. All others are right, so
//! a majority is.

use std::ops::Range;
use std::time::Duration;

use super::node::Clock;
use super::{Simulation, Workload};
use crate::raft::Role;

/// What a clock that is right shows at the beginning of a run, in milliseconds since 1970.
pub const CLOCK_BEGIN_MS: u64 = 1_000_000 * HOUR_MS;

const HOUR_MS: u64 = 3_600_000;
/// Wrong clocks are wrong by a time in one of these ranges.
const WRONG_BY_MS: [Range<u64>; 2] = [100..60_000, 5 * HOUR_MS..1000 * HOUR_MS];
/// The last stamps of a run may be behind the right time by so much: nodes have been down, and the
/// time may still be catching up.
const BEHIND_MAX: Duration = Duration::from_secs(30);
/// Stamps have whole milliseconds, and a leader ignores an uncertainty of two.
const RESOLUTION: Duration = Duration::from_millis(3);

/// What is known of the clocks in a run.
#[derive(Default)]
pub(super) struct Clocks {
    /// How far all clocks are ahead of those of other clusters.
    pub(super) ahead_ms: u64,
    /// The machine whose clock can be wrong.
    pub(super) wrong: Option<usize>,
    /// How far ahead a leader may stamp entries, by the clocks of a majority that a scenario sets.
    pub(super) stamped_ahead_ms: u64,
}

impl<W: Workload> Simulation<W> {
    /// The wall clock of a machine.
    pub(super) fn wall_clock(&self, node: usize) -> Duration {
        let begin_ms = CLOCK_BEGIN_MS + self.clocks.ahead_ms;
        Duration::from_millis(begin_ms.saturating_add_signed(self.machines[node].clock_ahead_ms)) + self.now
    }

    /// How far the cluster's time may get ahead. Nodes rely on their monotonic clocks, which in
    /// some runs are up to a tenth apart.
    pub(super) fn time_tolerance(&self) -> Duration {
        let drifts = self.machines.iter().any(|machine| machine.clock != Clock::EXACT);
        if drifts { RESOLUTION + self.now / 10 } else { RESOLUTION }
    }

    pub(super) fn right_clock_ms(&self) -> u64 {
        CLOCK_BEGIN_MS + self.clocks.ahead_ms + self.now.as_millis() as u64
    }

    /// Sets the wrong clock of this run ahead, back, or right. It is that of `node`, if no clock
    /// was wrong before.
    pub(super) fn clock_jump(&mut self, node: usize) {
        let draw = self.random.below(1 << 32);
        let range = &WRONG_BY_MS[(draw / 4 % 2) as usize];
        let by_ms = (range.start + draw % (range.end - range.start)) as i64;
        let wrong = *self.clocks.wrong.get_or_insert(node);
        self.machines[wrong].clock_ahead_ms = [by_ms, by_ms, -by_ms, 0][(draw % 4) as usize];
    }

    /// Checks the stamps of a leader after its turn.
    pub(super) fn check_stamps(&mut self, node: usize) {
        let (right_ms, tolerance_ms) = (self.right_clock_ms(), self.time_tolerance().as_millis() as u64);
        let machine = &self.machines[node];
        let Some(core) = machine.node.as_ref().map(|node| node.core()).filter(|core| core.role() == Role::Leader)
        else {
            return;
        };
        let latest_ms = right_ms + self.clocks.stamped_ahead_ms + tolerance_ms;
        let ahead = Duration::from_millis(core.stamp_ms().saturating_sub(right_ms));
        assert!(core.stamp_ms() <= latest_ms, "node {} stamps entries {ahead:?} ahead of the right time", node + 1);
    }

    /// Whether the cluster's time is not behind, which it must not be by `until`. It can be while a
    /// wrong clock is in every quorum, which ends only when the last voter is replaced.
    pub(super) fn has_time_caught_up(&self, until: Duration) -> bool {
        let stamp_ms = self.running().map(|node| node.core().stamp_ms()).max().unwrap_or_default();
        let behind = Duration::from_millis(self.right_clock_ms().saturating_sub(stamp_ms));
        assert!(
            behind <= BEHIND_MAX || self.now < until,
            "the last entries are stamped {behind:?} behind the right time"
        );
        behind <= BEHIND_MAX
    }
}
