//! Expiry times that an import holds back.
//!
//! An import replays the past. If a key expired here by its expiry time, a later command that
//! renews it would find nothing. There are two ways to prevent that: see [`Hold`].

use std::ops::Range;

/// The years 3084 to 3642. Hash fields cannot have an expiry time after 2^46.
const HELD: Range<u64> = 1 << 45..(1 << 45) + (1 << 44);

/// How an import keeps keys from expiring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// Not at all, because no commands follow.
    #[default]
    None,
    /// Expiry times are moved some thousand years ahead, which keeps their order and lets them
    /// follow their keys through `RENAME`. The end of the import has to move each one back.
    Shift,
    /// The cluster's clock [stands still](kv_store::unstable::CLOCK_HOLD_KEY) at this time, which
    /// ends in one step. Earlier expiry times come just after it.
    Clock(u64),
}

impl Hold {
    /// What is stored for an expiry time.
    pub fn stored(self, deadline_ms: u64) -> u64 {
        match self {
            Hold::None => deadline_ms,
            Hold::Shift => hold(deadline_ms),
            Hold::Clock(clock_ms) => deadline_ms.max(clock_ms + 1),
        }
    }

    /// Whether an expiry time is later after the import, because it looks like a held one.
    pub fn postpones(self, deadline_ms: u64) -> bool {
        self == Hold::Shift && HELD.contains(&deadline_ms)
    }
}

/// A shifted expiry time. One after the year 2527 needs no holding; if it
/// looks like a held one, it becomes the end of their range.
fn hold(deadline_ms: u64) -> u64 {
    match deadline_ms.saturating_add(HELD.start) {
        held if HELD.contains(&held) => held,
        _ if HELD.contains(&deadline_ms) => HELD.end,
        _ => deadline_ms,
    }
}

/// The expiry time for which a held one stands; `None` if it is not held.
pub fn release(stored_ms: u64) -> Option<u64> {
    HELD.contains(&stored_ms).then(|| stored_ms - HELD.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_deadline_comes_back_earlier() {
        let round_trip = |ms| release(hold(ms)).unwrap_or(hold(ms));
        for exact in [0, 1_800_000_000_000, (1 << 44) - 1, 1 << 44, HELD.start - 1, HELD.end, u64::MAX] {
            assert_eq!(round_trip(exact), exact);
        }
        assert_eq!([HELD.start, HELD.end - 1].map(round_trip), [HELD.end; 2]);
    }
}
