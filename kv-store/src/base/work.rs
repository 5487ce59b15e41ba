//! Counts the work done on this thread, for tests that limit the cost of an op. Unlike times,
//! counts are the same on every machine.

use std::cell::Cell;

thread_local! {
    static HASHED_BYTES: Cell<u64> = const { Cell::new(0) };
    static BUILT_BYTES: Cell<u64> = const { Cell::new(0) };
    static READ_PENDING: Cell<u64> = const { Cell::new(0) };
    static COPIED_NODES: Cell<u64> = const { Cell::new(0) };
}

/// Counts bytes that were hashed for the contribution of a key.
pub(crate) fn note_hashed(bytes: usize) {
    HASHED_BYTES.set(HASHED_BYTES.get() + bytes as u64);
}

/// Counts the bytes of a value that was built in order to be written.
pub(crate) fn note_built(bytes: usize) {
    BUILT_BYTES.set(BUILT_BYTES.get() + bytes as u64);
}

/// Counts a node of a tree that was copied because it is shared.
pub(crate) fn note_copied_node() {
    COPIED_NODES.set(COPIED_NODES.get() + 1);
}

/// The number of nodes copied during `work`.
pub(crate) fn copied_nodes(work: impl FnOnce()) -> u64 {
    let before = COPIED_NODES.get();
    work();
    COPIED_NODES.get() - before
}

/// The number of bytes hashed during `work`.
pub(crate) fn hashed_bytes(work: impl FnOnce()) -> u64 {
    let before = HASHED_BYTES.get();
    work();
    HASHED_BYTES.get() - before
}

/// The number of bytes of values built during `work`.
pub(crate) fn built_bytes(work: impl FnOnce()) -> u64 {
    let before = BUILT_BYTES.get();
    work();
    BUILT_BYTES.get() - before
}

/// Counts a pending entry of a stream that was decoded.
pub(crate) fn note_read_pending() {
    READ_PENDING.set(READ_PENDING.get() + 1);
}

/// The number of pending entries decoded during `work`.
pub(crate) fn read_pending(work: impl FnOnce()) -> u64 {
    let before = READ_PENDING.get();
    work();
    READ_PENDING.get() - before
}
