//! The events of the newest entries, in blocks that are dropped from the front.
//!
//! Large values have a budget of their own. So a large write pushes out other large values, but no
//! events.

use std::collections::VecDeque;

use kv_store::journal::{Event, Events, EventsPosition};

use crate::types::Index;

/// Most bytes of a block, unless one entry has more.
const BLOCK_BYTES_MAX: usize = 128 << 10;

pub(super) struct Recent {
    blocks: VecDeque<Block>,
    /// The sizes of all blocks but the newest one.
    bytes: usize,
    large_bytes: usize,
    bytes_max: usize,
}

struct Block {
    events: Events,
    /// The entries that have events, in order.
    entries: Vec<EntryEvents>,
}

#[derive(Clone, Copy)]
struct EntryEvents {
    index: Index,
    stamp_ms: u64,
    end: EventsPosition,
}

impl Block {
    fn bytes(&self) -> usize {
        size_of::<Block>() + self.events.bytes() + self.entries.len() * size_of::<EntryEvents>()
    }

    fn last(&self) -> Index {
        self.entries.last().expect("a block has an entry").index
    }
}

impl Recent {
    pub(super) fn new(bytes_max: usize) -> Recent {
        Recent { blocks: VecDeque::new(), bytes: 0, large_bytes: 0, bytes_max }
    }

    pub(super) fn clear(&mut self) {
        *self = Recent::new(self.bytes_max);
    }

    /// Takes the events of an entry, which it keeps whatever their size. Returns the last entry
    /// that it has dropped for them.
    pub(super) fn add(&mut self, index: Index, stamp_ms: u64, events: &mut Events) -> Option<Index> {
        let block_bytes = BLOCK_BYTES_MAX.min(self.bytes_max / 8);
        let has_room =
            |open: &Block| open.bytes() + events.bytes() <= block_bytes && open.events.large_bytes() <= block_bytes;
        let mut dropped = None;
        if !self.blocks.back().is_some_and(has_room) {
            dropped = self.close_block(block_bytes);
            self.blocks.push_back(Block { events: Events::with_capacity(block_bytes), entries: Vec::new() });
        }
        let open = self.blocks.back_mut().expect("a block is open");
        open.events.append(events);
        open.entries.push(EntryEvents { index, stamp_ms, end: open.events.end() });
        dropped
    }

    /// Makes room for another block. Returns the last entry that it has dropped.
    fn close_block(&mut self, block_bytes: usize) -> Option<Index> {
        let closed = self.blocks.back_mut()?;
        closed.events.shrink_to_fit();
        self.bytes += closed.bytes();
        self.large_bytes += closed.events.large_bytes();
        let mut dropped = None;
        while self.bytes + block_bytes > self.bytes_max
            && let Some(oldest) = self.blocks.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.large_bytes -= oldest.events.large_bytes();
            dropped = Some(oldest.last());
        }
        let mut oldest_first = self.blocks.iter_mut();
        while self.large_bytes > self.bytes_max
            && let Some(block) = oldest_first.next()
        {
            self.large_bytes -= block.events.large_bytes();
            block.events.forget_large_values();
        }
        dropped
    }

    /// The entries from `from` on that have events, each with its time.
    pub(super) fn entries_from(
        &self,
        from: Index,
    ) -> impl Iterator<Item = (Index, u64, impl Iterator<Item = Event<'_>>)> {
        let first = self.blocks.partition_point(|block| block.last() < from);
        self.blocks.range(first..).flat_map(move |block| {
            (block.entries.partition_point(|entry| entry.index < from)..block.entries.len()).map(|at| {
                let start = at.checked_sub(1).map(|before| block.entries[before].end).unwrap_or_default();
                let EntryEvents { index, stamp_ms, end } = block.entries[at];
                (index, stamp_ms, block.events.between(start, end))
            })
        })
    }
}
