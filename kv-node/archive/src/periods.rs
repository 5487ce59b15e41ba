//! The periods of a history: the runs of entries between two steps of the time. Within one, stamps
//! never go back. So a time names one state of each period in which it has occurred.
//!
//! ```text
//! time ^      /|
//!      |     / |   /       a step back: some times occur twice
//!      |    /  |  /
//!      |   /   | /
//!      +--------------> index
//! ```

use std::ops::RangeInclusive;

use kv_store::Index;

use super::History;

/// The entries from one step up to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub(crate) first: Index,
    /// The entry of the next step.
    pub(crate) end: Index,
    from_ms: u64,
    /// The last period has no end, because the archive may lack its newest entries.
    pub(crate) to_ms: u64,
}

impl Period {
    /// The only period of a history without steps.
    pub(crate) const ALL: Period =
        Period { first: Index::ZERO, end: Index::new(u64::MAX), from_ms: 0, to_ms: u64::MAX };

    pub(crate) fn overlaps(self, times_ms: &RangeInclusive<u64>) -> bool {
        self.from_ms <= *times_ms.end() && *times_ms.start() <= self.to_ms
    }
}

impl History {
    /// The periods from the first copy on, in order. There is at least one.
    pub(crate) fn periods(&self) -> Vec<Period> {
        let Some(first) = self.copies.first() else { return vec![Period::ALL] };
        let mut periods = Vec::new();
        let mut open = Period { from_ms: first.clock_ms, ..Period::ALL };
        for step in self.steps.iter().filter(|step| step.index > first.last.index) {
            periods.push(Period { end: step.index, to_ms: step.from_ms, ..open });
            open = Period { first: step.index, from_ms: step.to_ms, ..Period::ALL };
        }
        periods.push(open);
        periods
    }

    /// The periods in which a time has occurred. If it never has, this is the one before the step
    /// that has skipped it, or else the first one.
    pub(crate) fn periods_at(&self, clock_ms: u64) -> Vec<Period> {
        let all = self.periods();
        let mut found: Vec<Period> = all.iter().copied().filter(|one| one.overlaps(&(clock_ms..=clock_ms))).collect();
        if found.is_empty() {
            found.push(*all.iter().rfind(|one| one.to_ms < clock_ms).unwrap_or(&all[0]));
        }
        found
    }

    /// The times of each run of states that can be restored, in the order of their entries.
    pub fn times_ms(&self) -> Vec<RangeInclusive<u64>> {
        let spans = self.spans();
        let mut times = Vec::new();
        for period in self.periods() {
            for span in spans.iter().filter(|span| span.from.index < period.end && period.first <= span.to.index) {
                let from_ms = if span.from.index < period.first { period.from_ms } else { span.from.clock_ms };
                let to_ms = if span.to.index < period.end { span.to.clock_ms } else { period.to_ms };
                times.push(from_ms..=to_ms);
            }
        }
        times
    }
}
