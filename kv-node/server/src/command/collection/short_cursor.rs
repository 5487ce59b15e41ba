//! Cursors below 2^31 for `HSCAN`, `SSCAN` and `ZSCAN`, because programs keep them in an `int`.
//!
//! A scan goes through the 32-bit hashes of the names. Below store level 9, its cursor is the hash
//! of the next name: a *long* cursor. From that level on, a page ends at the boundary of a *bucket*
//! of 4,096 hashes, and the cursor is half of that boundary: a *short* one.
//!
//! A scan may outlast the upgrade, or follow its key to a shard at another level. If a short cursor
//! is read as a long one, the scan only repeats elements. The opposite would skip some. So a number
//! counts as short only if it is half of a boundary, as one long cursor in 4,096 is, and no name
//! has it as its hash. No page ends at a long cursor that passes the first test. One of release
//! 0.1.6 can be any number, so it passes both if its element was removed meanwhile.

use kv_store::StoredValueRef;
use kv_store::unstable::name_hashes;

const BUCKET_HASHES: u32 = 1 << 12;

/// What one call of a scan returns.
pub(super) struct Page {
    /// The lowest hash of its names.
    pub(super) first_hash: u32,
    /// The number of its elements, or more if it is the last page.
    pub(super) count: usize,
    /// 0 if it is the last page.
    pub(super) next_cursor: u32,
}

/// The page of at least `count_min` elements at a cursor of either kind. Until the cluster
/// `is_upgraded`, every cursor is long.
pub(super) fn page(stored: StoredValueRef<'_>, cursor: u32, count_min: usize, is_upgraded: bool) -> Page {
    let first_hash = if is_upgraded && is_short(stored, cursor) { cursor * 2 } else { cursor };
    let mut previous_hash = None;
    for (count, hash) in name_hashes(stored, first_hash).enumerate() {
        if let Some(previous) = previous_hash.replace(hash).filter(|_| count >= count_min) {
            let between =
                if is_upgraded { short_between(stored, previous, hash) } else { long_between(previous, hash) };
            if let Some(next_cursor) = between {
                return Page { first_hash, count, next_cursor };
            }
        }
    }
    Page { first_hash, count: usize::MAX, next_cursor: 0 }
}

/// The short cursor that separates the names with these adjacent hashes, if there is one.
fn short_between(stored: StoredValueRef<'_>, previous: u32, next: u32) -> Option<u32> {
    let boundary = next - next % BUCKET_HASHES;
    (previous < boundary && is_short(stored, boundary / 2)).then_some(boundary / 2)
}

/// The long cursor that separates the names with these adjacent hashes, if there is one.
fn long_between(previous: u32, next: u32) -> Option<u32> {
    (previous < next && !is_half_of_boundary(next)).then_some(next)
}

fn is_short(stored: StoredValueRef<'_>, cursor: u32) -> bool {
    is_half_of_boundary(cursor) && name_hashes(stored, cursor).next() != Some(cursor)
}

fn is_half_of_boundary(cursor: u32) -> bool {
    cursor.checked_mul(2).is_some_and(|boundary| boundary.is_multiple_of(BUCKET_HASHES))
}
