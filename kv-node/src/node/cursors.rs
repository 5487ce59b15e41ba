//! The cursors of `SCAN` that a node remembers.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use parking_lot::Mutex;

/// Most cursors that a node remembers.
const CURSORS_COUNT_MAX: usize = 4096;
/// Most bytes of keys it remembers for them.
const CURSORS_BYTES_MAX: usize = 16 << 20;
/// Cursors stay below this, because some clients keep numbers as doubles.
const CURSOR_MAX: u64 = 1 << 53;

/// The next key for each cursor that this node has returned. The oldest cursors are forgotten when
/// there are too many.
#[derive(Default)]
pub(crate) struct Cursors {
    remembered: Mutex<Remembered>,
    numbers: RandomState,
}

#[derive(Default)]
struct Remembered {
    next_keys: HashMap<u64, Bytes>,
    oldest_first: VecDeque<u64>,
    bytes: usize,
    drawn_count: u64,
}

impl Cursors {
    /// A new cursor for a scan that continues at `next_key`.
    pub(crate) fn remember(&self, next_key: Bytes) -> u64 {
        let mut remembered = self.remembered.lock();
        let cursor = loop {
            remembered.drawn_count += 1;
            let cursor = self.numbers.hash_one(remembered.drawn_count) % CURSOR_MAX;
            if cursor != 0 && !remembered.next_keys.contains_key(&cursor) {
                break cursor;
            }
        };
        remembered.insert(cursor, next_key);
        cursor
    }

    /// The key at which the scan of `cursor` continues.
    pub(crate) fn next_key(&self, cursor: u64) -> Option<Bytes> {
        self.remembered.lock().next_keys.get(&cursor).cloned()
    }
}

impl Remembered {
    fn insert(&mut self, cursor: u64, next_key: Bytes) {
        self.bytes += next_key.len();
        self.next_keys.insert(cursor, next_key);
        self.oldest_first.push_back(cursor);
        while self.oldest_first.len() > CURSORS_COUNT_MAX || self.bytes > CURSORS_BYTES_MAX {
            let Some(oldest) = self.oldest_first.pop_front() else { break };
            self.bytes -= self.next_keys.remove(&oldest).map_or(0, |key| key.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_for_cursors_is_bounded_and_the_oldest_are_forgotten_first() {
        let cursors = Cursors::default();
        let first = cursors.remember(Bytes::from_static(b"k"));
        for _ in 0..CURSORS_COUNT_MAX - 1 {
            cursors.remember(Bytes::from_static(b"k"));
        }
        assert!(cursors.next_key(first).is_some());
        let last = cursors.remember(Bytes::from_static(b"k"));
        assert_eq!((cursors.next_key(first), cursors.next_key(last)), (None, Some(Bytes::from_static(b"k"))));

        let long = Bytes::from(vec![0; CURSORS_BYTES_MAX / 4]);
        for _ in 0..10 {
            cursors.remember(long.clone());
        }
        let remembered = cursors.remembered.lock();
        assert!(remembered.bytes <= CURSORS_BYTES_MAX);
        assert_eq!(remembered.next_keys.len(), remembered.oldest_first.len());
    }
}
