//! Searches a packed set of integers that are in ascending order.
//!
//! A member is its length, its digits, and the zero byte that is the length of its value. No other
//! byte is zero. So a binary search can begin at any byte, and needs no table of offsets.

use std::cmp::Ordering;
use std::ops::Range;

/// The order of two integers, by their canonical notation. Other texts have a place in it too.
pub(super) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    match (a.starts_with(b"-"), b.starts_with(b"-")) {
        (false, false) => (a.len(), a).cmp(&(b.len(), b)),
        (true, true) => (b.len(), b).cmp(&(a.len(), a)),
        (is_a_negative, is_b_negative) => is_b_negative.cmp(&is_a_negative),
    }
}

/// The bytes of a member, or else the offset at which it belongs. The members begin at `start`.
pub(super) fn search(packed: &[u8], start: usize, member: &[u8]) -> Result<Range<usize>, usize> {
    let mut left = start..packed.len();
    while !left.is_empty() {
        let before = &packed[left.start..left.start.midpoint(left.end)];
        let start = left.start + before.iter().rposition(|byte| *byte == 0).map_or(0, |zero| zero + 1);
        let end = start + usize::from(packed[start]) + 2;
        match compare(packed.get(start + 1..end - 1).unwrap_or_default(), member) {
            Ordering::Less => left.start = end,
            Ordering::Greater => left.end = start,
            Ordering::Equal => return Ok(start..end),
        }
    }
    Err(left.start)
}
