//! Cursors below 2^31 for `HSCAN`, `SSCAN` and `ZSCAN`, because programs keep them in an `int`.
//!
//! A scan goes through the 32-bit hashes of the names. Below store level 9, its cursor is the hash
//! of the next name: a *long* cursor. From that level on, a page ends at the boundary of a *bucket*
//! of 4,096 hashes, and the cursor is half of that boundary: a *short* one.
//!
//! A scan may outlast the upgrade, or follow its key to a shard at another level. If a short cursor
//! is read as a long one, the scan only repeats elements. The opposite would skip some. So a number
//! counts as short only if it is half of a boundary, as one long cursor in 4,096 is, and no name
//! has it as its hash. A long cursor passes both tests only if its element was removed meanwhile.

use kv_store::StoredValueRef;
use kv_store::internal::name_hashes;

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

/// The page of at least `count_min` elements at a cursor of either kind. The next cursor is short.
pub(super) fn page(stored: StoredValueRef<'_>, cursor: u32, count_min: usize) -> Page {
    let first_hash = if is_short(stored, cursor) { cursor * 2 } else { cursor };
    let mut previous_bucket = None;
    for (count, hash) in name_hashes(stored, first_hash).enumerate() {
        let bucket = hash / BUCKET_HASHES;
        let next_cursor = bucket * (BUCKET_HASHES / 2);
        let is_boundary = previous_bucket.is_some_and(|previous| previous < bucket);
        if count >= count_min && is_boundary && is_short(stored, next_cursor) {
            return Page { first_hash, count, next_cursor };
        }
        previous_bucket = Some(bucket);
    }
    Page { first_hash, count: usize::MAX, next_cursor: 0 }
}

fn is_short(stored: StoredValueRef<'_>, cursor: u32) -> bool {
    cursor.checked_mul(2).is_some_and(|boundary| boundary.is_multiple_of(BUCKET_HASHES))
        && name_hashes(stored, cursor).next() != Some(cursor)
}
