//! The events of the newest entries, in blocks that are dropped from the front.
//!
//! Large values have a budget of their own. So a large write pushes out other large values, but no
//! events.

use std::collections::VecDeque;

use kv_store::journal::{Event, Events, EventsPosition};

use super::history::visits;
use crate::types::Index;

/// Most bytes of a block, unless one entry has more.
const BLOCK_BYTES_MAX: usize = 128 << 10;

pub(super) struct Recent {
    blocks: VecDeque<Block>,
    /// The sizes of all blocks but the newest one.
    bytes: usize,
    large_bytes: usize,
    /// So many of the oldest blocks have forgotten their large values.
    forgotten_count: usize,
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
        Recent { blocks: VecDeque::new(), bytes: 0, large_bytes: 0, forgotten_count: 0, bytes_max }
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
            // A block that its first large values fill gets no more events.
            let capacity = if events.large_bytes() > block_bytes { events.bytes() } else { block_bytes };
            self.blocks.push_back(Block { events: Events::with_capacity(capacity), entries: Vec::new() });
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
            self.forgotten_count = self.forgotten_count.saturating_sub(1);
            dropped = Some(oldest.last());
        }
        while self.large_bytes > self.bytes_max
            && let Some(block) = self.blocks.get_mut(self.forgotten_count)
        {
            visits::note();
            self.large_bytes -= block.events.large_bytes();
            block.events.forget_large_values();
            self.forgotten_count += 1;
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

#[cfg(test)]
mod tests {
    use kv_store::{Op, Store};

    use super::*;

    #[test]
    fn a_large_value_costs_the_same_however_many_blocks_there_are() {
        let mut store = Store::new([7; 32]);
        store.record_events(1 << 20, Default::default());
        store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: &[0; 20_000] }.encode().unwrap());
        let events = store.events_mut().unwrap();

        let mut recent = Recent::new(64 << 10);
        for index in (1..1000).map(Index::new) {
            assert!(visits::during(|| recent.add(index, 0, &mut events.clone())) <= 1, "entry {index}");
            assert!(recent.large_bytes <= recent.bytes_max);
        }
        assert!(recent.blocks.len() > 100);
    }
}
