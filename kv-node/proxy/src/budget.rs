//! Divides `--max-buffer-memory` among the clients.
//!
//! The more memory all buffers take together, the less each may grow:
//!
//! | all buffers take | requests or replies of one client | its messages |
//! |---|---|---|
//! | up to half of the limit | their own limit | their own limit |
//! | up to the limit | their own limit | 32 KiB |
//! | up to a quarter more | 256 KiB | 32 KiB |
//! | more | 32 KiB | 32 KiB |
//!
//! So slow subscribers leave half of the limit to the other clients, and a client with large
//! replies leaves room for the ordinary ones of the others.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::queue::{BLOCK_BYTES, IDLE_BYTES};

/// A buffer may always have this much, so that every client makes progress.
const ALWAYS_BYTES: usize = BLOCK_BYTES;
/// What a buffer may have just above the limit.
pub(crate) const SMALL_BYTES: usize = 256 << 10;
/// The four buffers of an idle connection belong to its fixed memory, and do not count.
const UNCOUNTED_BYTES: usize = 4 * IDLE_BYTES;

pub(crate) struct Budget {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(limit_bytes: usize) -> Budget {
        Budget { limit_bytes, used_bytes: AtomicUsize::new(0) }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// Whether a client may have so many bytes of requests, or of replies.
    pub(crate) fn allows(&self, bytes: usize) -> bool {
        match bytes {
            ..=ALWAYS_BYTES => true,
            _ if bytes <= SMALL_BYTES => self.used_bytes() <= self.limit_bytes.saturating_add(self.limit_bytes / 4),
            _ => self.used_bytes() <= self.limit_bytes,
        }
    }

    /// Whether a client may have so many bytes of messages.
    pub(crate) fn allows_messages(&self, bytes: usize) -> bool {
        bytes <= ALWAYS_BYTES || self.used_bytes() <= self.limit_bytes / 2
    }
}

/// The part of one client in the budget. It is given back when this is dropped.
pub(crate) struct Share<'a> {
    budget: &'a Budget,
    bytes: usize,
}

impl<'a> Share<'a> {
    pub(crate) fn new(budget: &'a Budget) -> Self {
        Share { budget, bytes: 0 }
    }

    /// The client's buffers now take this much memory.
    pub(crate) fn set(&mut self, memory_bytes: usize) {
        let bytes = memory_bytes.saturating_sub(UNCOUNTED_BYTES);
        if bytes != self.bytes {
            // The sum wraps, so one addition also serves for a share that shrinks.
            let before_bytes = std::mem::replace(&mut self.bytes, bytes);
            let used_bytes = self.budget.used_bytes.fetch_add(bytes.wrapping_sub(before_bytes), Relaxed);
            assert!(before_bytes <= used_bytes, "the budget would give out memory twice");
        }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        // This must not assert: a second panic during the unwinding would abort the process.
        self.budget.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_of_the_table_holds() {
        let budget = Budget::new(100 << 20);
        let mut share = Share::new(&budget);
        let sizes = [ALWAYS_BYTES, SMALL_BYTES, SMALL_BYTES + 1];
        for (used_mib, replies, messages) in [(50, 3, 3), (51, 3, 1), (100, 3, 1), (101, 2, 1), (126, 1, 1)] {
            share.set((used_mib << 20) + UNCOUNTED_BYTES);
            assert_eq!(sizes.iter().filter(|bytes| budget.allows(**bytes)).count(), replies, "{used_mib}");
            assert_eq!(sizes.iter().filter(|bytes| budget.allows_messages(**bytes)).count(), messages, "{used_mib}");
        }

        drop(share);
        assert_eq!(budget.used_bytes(), 0);
    }
}
