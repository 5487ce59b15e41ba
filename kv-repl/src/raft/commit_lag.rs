//! Whether commits follow the leader's own syncs closely enough for [grants](super::grant).
//!
//! ```text
//!   leader   | writes ---- sync ----| durable: may grant ---- lag ----| committed
//!   reads                           |-- wait for the granted entry ---|
//! ```
//!
//! A grant makes reads wait for the lag. If the quickest follower's disk is as fast as the
//! leader's, the lag is at most a round trip and one sync, because the entry may have just missed a
//! sync there. A longer lag means that reads would wait for slow disks, which they do not without
//! grants.
//!
//! The leader measures the lag of one sync at a time, with or without grants. So they come back
//! when the disks recover. None of this matters for safety.

use std::time::Duration;

use crate::types::Index;

/// A lag may be longer by so much, for the scheduling of threads.
const SLACK: Duration = Duration::from_millis(5);
/// The most timely commits that it takes to make up for late ones.
const PENALTY_MAX: u32 = 4;

/// A leader's measurements of its disk, the network and its commits.
#[derive(Default)]
pub(super) struct CommitLag {
    sync: Peak,
    round_trip: Peak,
    /// The durable entry whose commit is awaited, and since when.
    awaited: Option<(Index, Duration)>,
    /// How many commits have to be timely before the next grant.
    penalty: u32,
}

/// The longest of the recent times. An average would make every slow one of them look late.
#[derive(Default)]
struct Peak(Duration);

impl Peak {
    fn add(&mut self, time: Duration) {
        self.0 = time.max(self.0 - self.0 / 8);
    }
}

impl CommitLag {
    /// A majority has answered a round after this time. Such answers wait for no disk.
    pub(super) fn round_answered(&mut self, took: Duration) {
        self.round_trip.add(took);
    }

    /// The leader's log has become durable up to `durable`, by a write that took this long.
    pub(super) fn synced(&mut self, now: Duration, took: Duration, durable: Index) {
        self.sync.add(took);
        self.awaited.get_or_insert((durable, now));
    }

    /// The log is committed up to `committed`.
    pub(super) fn committed(&mut self, now: Duration, committed: Index) {
        let Some((_, since)) = self.awaited.take_if(|(index, _)| *index <= committed) else { return };
        let lag = now - since;
        let lag_max = self.lag_max();

        // A commit that is only a little late costs one write its grant. A very late one costs
        // more, so that grants stay off while only some syncs are slow.
        self.penalty = if lag <= lag_max {
            self.penalty.saturating_sub(1)
        } else {
            let times = lag.div_duration_f64(lag_max) as u32;
            self.penalty.saturating_add(times).min(PENALTY_MAX)
        };
    }

    /// Whether an entry that is durable now can be expected to be committed soon.
    pub(super) fn is_short(&self, now: Duration) -> bool {
        self.penalty == 0 && self.awaited.is_none_or(|(_, since)| now - since <= self.lag_max())
    }

    fn lag_max(&self) -> Duration {
        // Entries take longer on their way than a heartbeat.
        self.sync.0 + 2 * self.round_trip.0 + SLACK
    }
}
