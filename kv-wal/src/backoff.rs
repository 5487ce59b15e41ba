//! Pauses that double with each attempt. It has no clock, so the caller does the waiting.

use std::time::Duration;

/// The present pause, and the longest one. To begin again, assign the first value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pause: Duration,
    pause_max: Duration,
}

impl Backoff {
    /// Begins with `pause`, and never exceeds `pause_max`.
    pub const fn new(pause: Duration, pause_max: Duration) -> Backoff {
        let is_too_long = pause.as_nanos() > pause_max.as_nanos();
        Backoff { pause: if is_too_long { pause_max } else { pause }, pause_max }
    }

    /// The present pause.
    pub const fn pause(self) -> Duration {
        self.pause
    }

    /// Whether the pause has stopped growing.
    pub fn is_longest(self) -> bool {
        self.pause == self.pause_max
    }

    /// The state after so many further attempts.
    #[must_use]
    pub fn after(self, attempts_count: u32) -> Backoff {
        Backoff::new(self.pause.saturating_mul(2u32.saturating_pow(attempts_count)), self.pause_max)
    }

    /// Returns the present pause, and doubles the next one.
    pub fn advance(&mut self) -> Duration {
        std::mem::replace(self, self.after(1)).pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_the_longest_one() {
        let first = Backoff::new(Duration::from_secs(3), Duration::from_secs(20));
        let mut backoff = first;
        assert_eq!([(); 5].map(|()| backoff.advance().as_secs()), [3, 6, 12, 20, 20]);
        assert_eq!([0, 2, u32::MAX].map(|count| first.after(count).pause().as_secs()), [3, 12, 20]);
        assert!(backoff.is_longest() && !first.is_longest());
        assert_eq!(Backoff::new(Duration::MAX, Duration::ZERO).pause(), Duration::ZERO);
    }
}
