//! The bytes of a leaf's records: a vector that copies of the leaf share until one changes it.

use std::ops::{Deref, Range};

use triomphe::Arc;

use super::leaf::RECORDS_BYTES_MAX;

/// The allocation grows in steps of this size. Small steps waste little memory, which is what
/// limits a store.
const STEP_BYTES: usize = 64;
/// The reference count, which is in the same allocation.
const COUNT_BYTES: usize = size_of::<usize>();
/// Copying these is fast in unoptimized builds too, unlike filling from an iterator.
pub(super) static ZEROS: [u8; RECORDS_BYTES_MAX + STEP_BYTES] = [0; _];

/// At most [`RECORDS_BYTES_MAX`] bytes. Cloning is O(1).
#[derive(Clone, Debug)]
pub(super) struct Buffer {
    room: Arc<[u8]>,
    len: usize,
}

impl Buffer {
    /// The parts, one after the other, with little spare memory.
    pub(super) fn of(parts: &[&[u8]]) -> Buffer {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let room_bytes = if len == 0 { 0 } else { (COUNT_BYTES + len).next_multiple_of(STEP_BYTES) - COUNT_BYTES };
        let mut room = Arc::<[u8]>::from(&ZEROS[..room_bytes]);
        let mut rest = Arc::get_mut(&mut room).expect("it is new");
        for part in parts {
            rest.split_off_mut(..part.len()).expect("there is room").copy_from_slice(part);
        }
        Buffer { room, len }
    }

    pub(super) fn is_shared(&self) -> bool {
        !self.room.is_unique()
    }

    /// Replaces `range` with `bytes` arbitrary bytes, and returns them.
    pub(super) fn splice(&mut self, range: Range<usize>, bytes: usize) -> &mut [u8] {
        let end = range.start + bytes;
        let len = self.len - range.len() + bytes;
        // Memory is returned only when more than half is unused. So the cost of moving the bytes is
        // spread over as many changes.
        let is_wasteful = len < self.len && self.room.len() > 2 * len + STEP_BYTES;
        if self.is_shared() || len > self.room.len() || is_wasteful {
            *self = Buffer::of(&[&self[..range.start], &ZEROS[..bytes], &self[range.end..]]);
        } else if end != range.end {
            let tail = range.end..self.len;
            self.own_room().copy_within(tail, end);
            self.len = len;
        }
        &mut self.own_room()[range.start..end]
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.room.len()
    }

    fn own_room(&mut self) -> &mut [u8] {
        Arc::get_mut(&mut self.room).expect("it is not shared")
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.room[..self.len]
    }
}
