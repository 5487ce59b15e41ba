//! A queue of bytes whose memory follows its length.
//!
//! One growing buffer would take up to twice its contents, three times while it grows, and keep
//! that until it is empty.
//!
//! ```text
//! blocks: | skipped, bytes | bytes | bytes | bytes, room |
//! ```

use std::collections::VecDeque;
use std::ops::Range;

use bytes::BufMut;

/// The length of each block but the last.
pub(crate) const BLOCK_BYTES: usize = 32 << 10;
/// What a buffer of an idle connection keeps.
pub(crate) const IDLE_BYTES: usize = 2 << 10;

#[derive(Default)]
pub(crate) struct Queue {
    blocks: VecDeque<Vec<u8>>,
    /// The bytes of the first block that have left the queue.
    skipped: usize,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.blocks.back().map_or(0, |last| self.full_bytes() + last.len() - self.skipped)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.blocks.back().map_or(0, |last| self.full_bytes() + last.capacity())
    }

    /// The length of the blocks before the last one.
    fn full_bytes(&self) -> usize {
        (self.blocks.len() - 1) * BLOCK_BYTES
    }

    /// Room at the end for at least one byte, and for `wanted_bytes` if the last block can hold
    /// them.
    pub(crate) fn room(&mut self, wanted_bytes: usize) -> impl BufMut {
        match self.blocks.back() {
            None => self.blocks.push_back(Vec::new()),
            Some(last) if last.len() == BLOCK_BYTES => self.blocks.push_back(Vec::with_capacity(BLOCK_BYTES)),
            Some(_) => {}
        }

        // Most connections need only a part of one block, so the first one grows in steps.
        let last = self.blocks.back_mut().expect("there is one");
        let capacity = (last.len() + wanted_bytes.max(1)).next_power_of_two().min(BLOCK_BYTES);
        last.reserve_exact(capacity - last.len());
        let room_bytes = last.capacity().min(BLOCK_BYTES) - last.len();
        assert!(room_bytes > 0, "a read without room would look like the end of the stream");
        last.limit(room_bytes)
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let mut room = self.room(bytes.len());
            let (now, later) = bytes.split_at(bytes.len().min(room.remaining_mut()));
            room.put_slice(now);
            bytes = later;
        }
    }

    /// The first part of a range that is contiguous in memory.
    pub(crate) fn start_of(&self, range: Range<usize>) -> &[u8] {
        assert!(range.end <= self.len(), "bytes beyond the queue would be sent");
        if range.is_empty() {
            return &[];
        }
        let start = self.skipped + range.start;
        let rest = &self.blocks[start / BLOCK_BYTES][start % BLOCK_BYTES..];
        &rest[..rest.len().min(range.len())]
    }

    /// Removes the first bytes.
    pub(crate) fn advance(&mut self, bytes: usize) {
        assert!(bytes <= self.len(), "bytes that have not arrived would be skipped");
        if bytes == self.len() {
            return self.truncate(0);
        }
        self.skipped += bytes;
        while self.skipped >= BLOCK_BYTES {
            self.blocks.pop_front();
            self.skipped -= BLOCK_BYTES;
        }
    }

    /// Keeps only the first bytes. An empty queue keeps one block for the next ones.
    pub(crate) fn truncate(&mut self, bytes: usize) {
        assert!(bytes <= self.len(), "bytes that must be kept would be missing");
        if bytes == 0 {
            self.skipped = 0;
        }
        let end = self.skipped + bytes;
        self.blocks.truncate(end / BLOCK_BYTES + 1);
        if let Some(last) = self.blocks.get_mut(end / BLOCK_BYTES) {
            last.truncate(end % BLOCK_BYTES);
        }
    }

    /// Frees the block of an empty queue, unless it is small.
    pub(crate) fn shrink(&mut self) {
        if self.len() == 0 && self.memory_bytes() > IDLE_BYTES {
            *self = Queue::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn contents(queue: &Queue) -> Vec<u8> {
        let mut all = Vec::new();
        while all.len() < queue.len() {
            all.extend_from_slice(queue.start_of(all.len()..queue.len()));
        }
        all
    }

    fn lengths() -> impl Strategy<Value = usize> {
        prop_oneof![0..100usize, Just(BLOCK_BYTES), Just(2 * BLOCK_BYTES), 0..3 * BLOCK_BYTES]
    }

    proptest! {
        #[test]
        fn it_holds_what_a_vector_holds_with_at_most_two_blocks_more(
            steps in prop::collection::vec((0u8..4, lengths()), 0..40)
        ) {
            let pattern: Vec<u8> = (0..4 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
            let mut queue = Queue::default();
            let mut twin = Vec::new();
            for (number, (step, bytes)) in steps.into_iter().enumerate() {
                let present_bytes = bytes.min(twin.len());
                match step {
                    0 | 1 => {
                        queue.append(&pattern[number..][..bytes]);
                        twin.extend_from_slice(&pattern[number..][..bytes]);
                    }
                    2 => {
                        queue.advance(present_bytes);
                        twin.drain(..present_bytes);
                    }
                    _ => {
                        queue.truncate(present_bytes);
                        twin.truncate(present_bytes);
                        queue.shrink();
                    }
                }
                prop_assert!(contents(&queue) == twin);
                prop_assert!((twin.len()..=twin.len() + 2 * BLOCK_BYTES).contains(&queue.memory_bytes()));
            }
        }
    }
}
