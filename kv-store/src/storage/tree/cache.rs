//! Asks the processor to load memory into its cache, without waiting for it.

use prefetch_index::prefetch_index;

/// The size of a cache line on most processors.
const LINE_BYTES: usize = 64;

/// Prefetches the first cache line of `items`.
#[inline]
pub(super) fn prefetch_start<T>(items: &[T]) {
    prefetch_index(items, 0);
}

/// Prefetches the cache lines of `items`. Of an item that is longer than a line, it prefetches only
/// both ends.
#[inline]
pub(super) fn prefetch<T>(items: &[T]) {
    let mut at = 0;
    while at < items.len() {
        prefetch_index(items, at);
        at += (LINE_BYTES / size_of::<T>()).max(1);
    }
    // The items need not begin with a line. A prefetch may name any address.
    prefetch_index(items, items.len());
}
