//! The cluster's time, as the event loop shows it to the handle.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use crate::types::Index;

/// The cluster's time after the last turn of the event loop.
#[derive(Debug, Default)]
pub(crate) struct SharedTime {
    /// The time when the monotonic clock was zero, in microseconds since 1970; zero if not known.
    began_us: AtomicU64,
    /// The same for the latest that the true time can be.
    latest_began_us: AtomicU64,
    clock_ahead_ms: AtomicI64,
    time_ahead_ms: AtomicI64,
    /// The time is that of the states which have this entry. Earlier ones may lack a step.
    holds_from: AtomicU64,
    /// The replicated clock of the applied state.
    applied_ms: AtomicU64,
    /// Takes the place of all clocks.
    #[cfg(feature = "testing")]
    pub(crate) manual: std::sync::OnceLock<crate::driver::manual_clock::ManualClock>,
}

impl SharedTime {
    /// When the monotonic clock was `now_us`, the cluster's time was `time_us`, and the true time
    /// no later than `latest_us`.
    pub(crate) fn set(&self, now_us: u64, time_us: u64, latest_us: Option<u64>, clock_ahead_ms: i64) {
        // A thread that reads this time also reads the `holds_from` that was set before.
        self.began_us.store(time_us.wrapping_sub(now_us), Ordering::Release);
        let latest_began_us = latest_us.map_or(0, |latest_us| latest_us.max(time_us).wrapping_sub(now_us));
        self.latest_began_us.store(latest_began_us, Ordering::Relaxed);
        self.clock_ahead_ms.store(clock_ahead_ms, Ordering::Relaxed);
    }

    /// The cluster's time when the monotonic clock is `now`, in milliseconds since 1970.
    pub(crate) fn at(&self, now: Duration) -> Option<u64> {
        self.manual_ms().or_else(|| continued_ms(&self.began_us, now))
    }

    /// A time that neither the cluster's nor the true time has passed when the monotonic clock is
    /// `now`, in milliseconds since 1970.
    fn latest_at(&self, now: Duration) -> Option<u64> {
        self.manual_ms().or_else(|| continued_ms(&self.latest_began_us, now))
    }

    /// How far the cluster's time may be behind the true time when the monotonic clock is `now`.
    pub(crate) fn lag_ms_at(&self, now: Duration) -> Option<u64> {
        Some(self.latest_at(now)?.saturating_sub(self.at(now)?))
    }

    /// The cluster's time, if a test sets it.
    pub(crate) fn manual_ms(&self) -> Option<u64> {
        #[cfg(feature = "testing")]
        return self.manual.get().map(crate::driver::manual_clock::ManualClock::now_ms);
        #[cfg(not(feature = "testing"))]
        None
    }

    /// How far this node's wall clock is ahead of a majority's; negative if it is behind.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.clock_ahead_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_time_ahead_ms(&self, ahead_ms: i64) {
        self.time_ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// How far the cluster's time is ahead of a majority's clocks, if it is far from them.
    pub(crate) fn time_ahead_ms(&self) -> i64 {
        self.time_ahead_ms.load(Ordering::Relaxed)
    }

    /// The times that are set from now on are only for states that have this entry.
    pub(crate) fn hold_from(&self, index: Index) {
        self.holds_from.store(index.get(), Ordering::Relaxed);
    }

    /// Whether the time that was just read is that of the state which ends with `applied`.
    pub(crate) fn holds_for(&self, applied: Index) -> bool {
        self.holds_from.load(Ordering::Relaxed) <= applied.get()
    }

    pub(crate) fn set_applied_ms(&self, stamp_ms: u64) {
        self.applied_ms.store(stamp_ms, Ordering::Relaxed);
    }

    pub(crate) fn applied_ms(&self) -> u64 {
        self.applied_ms.load(Ordering::Relaxed)
    }
}

fn continued_ms(began_us: &AtomicU64, now: Duration) -> Option<u64> {
    let began_us = began_us.load(Ordering::Acquire);
    (began_us != 0).then(|| began_us.wrapping_add(now.as_micros() as u64) / 1000)
}
