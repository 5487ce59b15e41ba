//! The scores of sorted sets.

use std::fmt;

/// A floating-point number that is not NaN. Both zeros are one score. Unlike `f64`, scores have a
/// total order.
///
/// ```
/// use kv_store::values::sorted_set::Score;
///
/// assert!(Score::new(-1.5) < Score::new(f64::INFINITY));
/// assert_eq!(Score::new(-0.0), Score::new(0.0));
/// assert_eq!(Score::new(f64::NAN), None);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Score(
    /// The bits of the number, changed so that they sort like it.
    u64,
);

const SIGN: u64 = 1 << 63;

impl Score {
    /// The score 0.
    pub const ZERO: Score = Score(SIGN);
    /// The score 1.
    pub const ONE: Score = Score(1f64.to_bits() | SIGN);

    pub(crate) const BYTES: usize = 8;

    /// The score of a number; `None` for NaN.
    pub fn new(number: f64) -> Option<Score> {
        // This sum turns -0 into 0.
        let bits = (number + 0.0).to_bits();
        (!number.is_nan()).then_some(Score(if bits & SIGN == 0 { bits | SIGN } else { !bits }))
    }

    /// The number.
    pub fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 { !self.0 } else { self.0 & !SIGN })
    }

    /// Bytes that sort like the scores.
    pub(crate) fn to_bytes(self) -> [u8; Score::BYTES] {
        self.0.to_be_bytes()
    }

    /// `None` unless [`to_bytes`](Score::to_bytes) returns these bytes for a score.
    pub(crate) fn from_bytes(bytes: [u8; Score::BYTES]) -> Option<Score> {
        let score = Score(u64::from_be_bytes(bytes));
        Score::new(score.get()).filter(|canonical| *canonical == score)
    }

    /// Bytes that sort after all keys with this score, and before those with a greater one.
    pub(crate) fn end_of_keys(self) -> [u8; Score::BYTES] {
        (self.0 + 1).to_be_bytes()
    }

    /// The key of a member with this score.
    pub(crate) fn key(self, member: &[u8]) -> Vec<u8> {
        [&self.to_bytes(), member].concat()
    }

    /// The member and the score of a key.
    pub(crate) fn split_key(key: &[u8]) -> Option<(&[u8], Score)> {
        let (score, member) = key.split_first_chunk()?;
        Some((member, Score::from_bytes(*score)?))
    }
}

impl fmt::Debug for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::num::f64::{ANY, QUIET_NAN};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn scores_and_their_bytes_sort_like_their_numbers(a in ANY, b in ANY, nan in QUIET_NAN) {
            prop_assert_eq!(Score::new(nan), None);
            if let Some((x, y)) = Score::new(a).zip(Score::new(b)) {
                prop_assert_eq!(Some(x.to_bytes().cmp(&y.to_bytes())), a.partial_cmp(&b));
                prop_assert_eq!((x.get(), Score::from_bytes(x.to_bytes())), (a, Some(x)));
            }
        }
    }
}
