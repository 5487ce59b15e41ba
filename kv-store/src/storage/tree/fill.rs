//! How full nodes are, if they have room for `max` items.
//!
//! A split never makes two nodes that would merge, and a merge leaves a quarter of the node free.
//! So inserting and removing a few keys cannot split and merge the same nodes again and again.

/// A node with fewer items is refilled from a neighbour when it loses one.
pub(super) const fn least(max: usize) -> usize {
    max / 4
}

/// The items of a node that is filled in key order. There is room for keys in between.
pub(super) const fn usual(max: usize) -> usize {
    max - least(max)
}

/// Least items of the node at the end of a run of ordered keys, which is expected to fill up.
pub(super) const fn least_after_split(max: usize) -> usize {
    if max < 16 { 2 } else { max / 8 }
}

/// How many items a full node keeps when it splits for a new item at `at`. An item near an end
/// suggests that keys arrive in order, and then the other node gets no more. A list grows at either
/// end, and a stream just before its last few records.
pub(super) fn left_of_split(at: usize, max: usize) -> usize {
    match at {
        ..=1 => least_after_split(max),
        _ if at >= max - 1 => max - least_after_split(max),
        _ if at >= max - max / 8 => usual(max),
        _ => max / 2,
    }
}

/// How many of the `total` items of two neighbours the left one gets, if one of them has too few.
pub(super) fn left_of_refill(total: usize, max: usize) -> usize {
    if total <= usual(max) { total } else { total / 2 }
}
