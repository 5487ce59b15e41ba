//! The periods in which the cluster's time must not jump forward.
//!
//! A leader whose time may be behind extends TTLs, but by no more than their own length. Such a TTL
//! would end early if the time caught up in one jump. So the leader first appends a [`Slew`], which
//! binds all later leaders. `event_loop/time` has the rules.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::step::Step;
use crate::message::Proposal;
use crate::types::{Entry, kind};

/// Until the cluster's time has reached `until_ms`, it catches up at double speed at most, and
/// jumps no further than to `lag_ms` behind the true time.
///
/// This is the payload of an entry of the kind `CLOCK`, and the end of the replication state: both
/// numbers in 8 bytes, little-endian. Releases before feature level 5 ignore the payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slew {
    /// No TTL that depends on this ends later.
    pub(crate) until_ms: u64,
    /// The cluster's time was no further behind when one of these TTLs began.
    pub(crate) lag_ms: u64,
}

impl Slew {
    /// Adds what this entry requires, if anything.
    pub(crate) fn see(&mut self, entry: &Entry) {
        if entry.kind() == kind::CLOCK
            && let Some(slew) = Slew::decode(&mut &entry.payload()[..])
        {
            self.add(slew, entry.stamp_ms());
        } else if let Some(step) = Step::of(entry) {
            // The entry may be replaced, so it must not shorten the period.
            self.shift(step.by_ms().max(0));
        }
    }

    /// The time has stepped by so much, and the deadlines with it.
    pub(crate) fn shift(&mut self, by_ms: i64) {
        if *self != Slew::default() {
            self.until_ms = self.until_ms.saturating_add_signed(by_ms);
        }
    }

    /// Adds the requirement of an entry or a state with this stamp.
    pub(crate) fn add(&mut self, other: Slew, stamp_ms: u64) {
        let lag_ms = |slew: Slew| if slew.until_ms > stamp_ms { slew.lag_ms } else { 0 };
        *self = Slew { until_ms: self.until_ms.max(other.until_ms), lag_ms: lag_ms(*self).max(lag_ms(other)) };
    }

    /// Whether this requires all that `other` does.
    pub(crate) fn covers(self, other: Slew) -> bool {
        self.until_ms >= other.until_ms && self.lag_ms >= other.lag_ms
    }

    pub(crate) fn proposal(self) -> Proposal {
        let mut payload = BytesMut::new();
        self.encode(&mut payload);
        Proposal { kind: kind::CLOCK, payload: Bytes::from(payload) }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u64_le(self.until_ms);
        out.put_u64_le(self.lag_ms);
    }

    pub(crate) fn decode(from: &mut &[u8]) -> Option<Slew> {
        Some(Slew { until_ms: from.try_get_u64_le().ok()?, lag_ms: from.try_get_u64_le().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_add_up_until_they_are_over() {
        let mut slew = Slew { until_ms: 100, lag_ms: 5 };
        slew.add(Slew { until_ms: 90, lag_ms: 60 }, 80);
        assert_eq!(slew, Slew { until_ms: 100, lag_ms: 60 });
        slew.add(Slew { until_ms: 120, lag_ms: 7 }, 100);
        assert_eq!(slew, Slew { until_ms: 120, lag_ms: 7 });
    }

    /// Golden bytes: later releases must read the same.
    #[test]
    fn the_bytes_stay() {
        let slew = Slew { until_ms: 0x0102, lag_ms: 3 };
        let payload = slew.proposal().payload;
        assert_eq!(payload[..], [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Slew::decode(&mut &payload[..]), Some(slew));
        assert_eq!(Slew::decode(&mut &[][..]), None, "an entry that only advances the clock");
    }
}
