//! Where one word occurs in one field: in which documents, how often, and at which positions.
//!
//! The postings are in the order of their ids, in blocks. An edit rewrites one block, and a cursor
//! skips whole blocks. The positions of a posting have one width, so a score needs only its header.
//!
//! ```text
//! block   := posting+
//! posting := gap:varint  header:varint  count x position     header = count << 2 | log2(width)
//! ```
//!
//! The gap is the distance from the id before, or from 0 in the first posting of a block.

use std::mem;
use std::ops::Range;

use super::id_set::{WINDOW_COUNT, Window};
use super::postings::{Id, List, allocated_bytes};

/// A larger block is split, unless it has only one posting.
const BLOCK_BYTES_MAX: usize = if cfg!(test) { 24 } else { 512 };

pub(super) enum Occurrences {
    /// Most words are rare, and need no list of blocks.
    Rare(Block),
    Common(Box<Blocks>),
}

#[derive(Default)]
pub(super) struct Block {
    bytes: Box<[u8]>,
    last: Id,
    count: u32,
}

/// None of the blocks is empty.
pub(super) struct Blocks {
    all: Vec<Block>,
    postings_count: usize,
    /// The memory that the blocks own.
    owned_bytes: usize,
}

/// The occurrences of the word in one document.
#[derive(Clone, Copy)]
pub(super) struct Posting<'a> {
    pub(super) id: Id,
    width_log: u32,
    positions: &'a [u8],
}

/// The rest of a block.
#[derive(Clone, Copy, Default)]
struct Postings<'a> {
    rest: &'a [u8],
    previous: Id,
}

/// Passes through the postings once, window by window.
pub(super) struct Cursor<'a> {
    open: Postings<'a>,
    open_last: Id,
    later: &'a [Block],
    /// No posting that is left has a lower id.
    floor: usize,
}

impl Default for Occurrences {
    fn default() -> Occurrences {
        Occurrences::Rare(Block::default())
    }
}

impl List for Occurrences {
    fn count(&self) -> usize {
        match self {
            Occurrences::Rare(block) => block.count as usize,
            Occurrences::Common(blocks) => blocks.postings_count,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Occurrences::Rare(block) => block.size_bytes(),
            Occurrences::Common(blocks) => {
                let list_bytes = allocated_bytes(blocks.all.capacity() * size_of::<Block>());
                size_of::<Blocks>() + list_bytes + blocks.owned_bytes
            }
        }
    }
}

impl Occurrences {
    /// Adds a document. It has at least one position, and they are in order.
    pub(super) fn add(&mut self, id: Id, positions: &[usize]) {
        match self {
            Occurrences::Common(blocks) => blocks.add(id, positions),
            Occurrences::Rare(block) => {
                let Some(second) = block.add(id, positions) else { return };
                let all = vec![mem::take(block), second];
                let postings_count = all.iter().map(|block| block.count as usize).sum();
                let owned_bytes = all.iter().map(Block::size_bytes).sum();
                *self = Occurrences::Common(Box::new(Blocks { all, postings_count, owned_bytes }));
            }
        }
    }

    /// Removes a document that was added.
    pub(super) fn remove(&mut self, id: Id) {
        match self {
            Occurrences::Rare(block) => block.remove(id),
            Occurrences::Common(blocks) => {
                blocks.remove(id);
                if let [only] = &mut blocks.all[..] {
                    *self = Occurrences::Rare(mem::take(only));
                }
            }
        }
    }

    #[inline]
    pub(super) fn for_each_id(&self, mut visit: impl FnMut(Id)) {
        for block in self.blocks() {
            for posting in block.postings() {
                visit(posting.id);
            }
        }
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        let blocks = self.blocks();
        let block = blocks.get(blocks.partition_point(|block| block.last < id));
        block.and_then(|block| block.postings_from(id).next()).is_some_and(|posting| posting.id == id)
    }

    pub(super) fn cursor(&self) -> Cursor<'_> {
        Cursor { open: Postings::default(), open_last: 0, later: self.blocks(), floor: 0 }
    }

    fn blocks(&self) -> &[Block] {
        match self {
            Occurrences::Rare(block) => std::slice::from_ref(block),
            Occurrences::Common(blocks) => &blocks.all,
        }
    }
}

impl Blocks {
    fn add(&mut self, id: Id, positions: &[usize]) {
        let at = self.place_of(id);
        self.owned_bytes -= self.all[at].size_bytes();
        let second = self.all[at].add(id, positions);
        self.owned_bytes += self.all[at].size_bytes();
        self.postings_count += 1;

        if let Some(second) = second {
            self.owned_bytes += second.size_bytes();
            self.all.insert(at + 1, second);
        }
    }

    fn remove(&mut self, id: Id) {
        let at = self.place_of(id);
        self.owned_bytes -= self.all[at].size_bytes();
        self.all[at].remove(id);
        self.owned_bytes += self.all[at].size_bytes();
        self.postings_count -= 1;

        if self.all[at].count == 0 {
            self.all.remove(at);
            self.all.shrink_to(2 * self.all.len().next_power_of_two());
        }
    }

    /// The block to which an id belongs. While tables are built, that is always the last one.
    fn place_of(&self, id: Id) -> usize {
        let last = self.all.len() - 1;
        if self.all[last].last <= id { last } else { self.all.partition_point(|block| block.last < id) }
    }
}

impl Block {
    /// Returns its second part if it has grown too large.
    fn add(&mut self, id: Id, positions: &[usize]) -> Option<Block> {
        let is_last = id >= self.last;
        let mut new = Vec::with_capacity(16 + positions.len());
        if is_last {
            put_posting(id - self.last, positions, &mut new);
            self.replace(self.bytes.len()..self.bytes.len(), &new);
            self.last = id;
        } else {
            let Postings { mut rest, previous } = self.postings_from(id);
            let start = self.offset_of(rest);
            let next = previous + take_varint(&mut rest) as Id;
            put_posting(id - previous, positions, &mut new);
            put_varint((next - id) as usize, &mut new);
            self.replace(start..self.offset_of(rest), &new);
        }
        self.count += 1;

        if self.bytes.len() <= BLOCK_BYTES_MAX || self.count == 1 {
            return None;
        }
        Some(self.split_off(if is_last { self.count - 1 } else { self.count / 2 }))
    }

    fn remove(&mut self, id: Id) {
        let mut postings = self.postings_from(id);
        let start = self.offset_of(postings.rest);
        let previous = postings.previous;
        assert_eq!(postings.next().map(|posting| posting.id), Some(id), "the document was added");

        let mut rest = postings.rest;
        let mut gap = Vec::new();
        let mut last = previous;
        if !rest.is_empty() {
            put_varint((id - previous) as usize + take_varint(&mut rest), &mut gap);
            last = self.last;
        }
        self.replace(start..self.offset_of(rest), &gap);
        self.last = last;
        self.count -= 1;
    }

    /// Keeps so many postings, and returns the others.
    fn split_off(&mut self, kept_count: u32) -> Block {
        let mut postings = self.postings();
        postings.nth(kept_count as usize - 1);
        let Postings { mut rest, previous } = postings;
        let end = self.offset_of(rest);

        let mut first = Vec::new();
        put_varint(previous as usize + take_varint(&mut rest), &mut first);
        let second =
            Block { bytes: [&first[..], rest].concat().into(), last: self.last, count: self.count - kept_count };
        *self = Block { bytes: self.bytes[..end].into(), last: previous, count: kept_count };
        second
    }

    fn replace(&mut self, old: Range<usize>, new: &[u8]) {
        self.bytes = [&self.bytes[..old.start], new, &self.bytes[old.end..]].concat().into();
    }

    fn offset_of(&self, rest: &[u8]) -> usize {
        self.bytes.len() - rest.len()
    }

    fn postings(&self) -> Postings<'_> {
        Postings { rest: &self.bytes, previous: 0 }
    }

    /// The postings with this id or a higher one.
    fn postings_from(&self, id: Id) -> Postings<'_> {
        let mut postings = self.postings();
        loop {
            let before = postings;
            if postings.next().is_none_or(|posting| posting.id >= id) {
                return before;
            }
        }
    }

    fn size_bytes(&self) -> usize {
        allocated_bytes(self.bytes.len())
    }
}

impl<'a> Iterator for Postings<'a> {
    type Item = Posting<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Posting<'a>> {
        let (gap, header) = match *self.rest {
            [] => return None,
            [gap, header, ref rest @ ..] if (gap | header) < 0x80 => {
                self.rest = rest;
                (usize::from(gap), usize::from(header))
            }
            _ => (take_varint(&mut self.rest), take_varint(&mut self.rest)),
        };

        let width_log = (header & 3) as u32;
        let (positions, rest) = self.rest.split_at(header >> 2 << width_log);
        self.rest = rest;
        self.previous += gap as Id;
        Some(Posting { id: self.previous, width_log, positions })
    }
}

impl Posting<'_> {
    /// How often the word occurs.
    #[inline]
    pub(super) fn count(&self) -> u32 {
        (self.positions.len() >> self.width_log) as u32
    }

    #[inline]
    pub(super) fn positions(&self) -> impl Iterator<Item = usize> {
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte));
        (0..self.count() as usize).map(move |at| number(&self.positions[at << self.width_log..][..1 << self.width_log]))
    }
}

impl<'a> Cursor<'a> {
    /// Whether it has passed all of its postings in a window.
    #[inline]
    pub(super) fn is_beyond(&self, window: &Window) -> bool {
        self.floor >= window.start + WINDOW_COUNT
    }

    /// Visits the postings of the documents of a window, each with its place there. Returns the
    /// number of postings that it has decoded. Windows must come in order.
    #[inline]
    pub(super) fn visit(&mut self, window: &Window, mut visit: impl FnMut(usize, Posting<'a>)) -> usize {
        let mut decoded_count = 0;
        while let Some(wanted) = window.first_from(self.floor) {
            if (self.open.rest.is_empty() || self.open_last < wanted) && !self.open_block_with(wanted) {
                break;
            }

            let mut postings = self.open;
            self.floor = loop {
                let before = postings;
                let Some(posting) = postings.next() else { break self.open_last as usize + 1 };
                if posting.id as usize >= window.start + WINDOW_COUNT {
                    postings = before;
                    break posting.id as usize;
                }

                decoded_count += 1;
                let at = (posting.id as usize).wrapping_sub(window.start);
                if at < WINDOW_COUNT && window.ids.has(at) {
                    visit(at, posting);
                }
            };
            self.open = postings;
        }
        decoded_count
    }

    /// Skips to the first block that reaches an id. Returns `false` if there is none.
    fn open_block_with(&mut self, id: Id) -> bool {
        let is_next = self.later.first().is_some_and(|block| block.last >= id);
        let skipped_count = if is_next { 0 } else { self.later.partition_point(|block| block.last < id) };
        let Some((block, later)) = self.later[skipped_count..].split_first() else {
            self.floor = usize::MAX;
            return false;
        };

        self.open = block.postings();
        self.open_last = block.last;
        self.later = later;
        true
    }
}

fn put_posting(gap: Id, positions: &[usize], out: &mut Vec<u8>) {
    let highest = *positions.last().expect("the word occurs");
    let width = (highest.max(1).ilog2() as usize / 8 + 1).next_power_of_two();

    put_varint(gap as usize, out);
    put_varint(positions.len() << 2 | width.ilog2() as usize, out);
    for position in positions {
        out.extend_from_slice(&position.to_le_bytes()[..width]);
    }
}

fn put_varint(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline(always)]
fn take_varint(bytes: &mut &[u8]) -> usize {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first().expect("a block has whole postings");
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use roaring::RoaringBitmap;

    use super::super::id_set::IdSet;
    use super::*;

    #[test]
    fn occurrences_agree_with_a_map() {
        let mut random = fastrand::Rng::with_seed(1);
        for ids_count in [3, 200, 40_000] {
            let mut occurrences = Occurrences::default();
            let mut twin = BTreeMap::<Id, Vec<usize>>::new();
            for round in 0..900 {
                let id = random.u32(..ids_count);
                let removed = twin.range(id..).next().map(|(id, _)| *id).filter(|next| *next == id || round > 500);
                if let Some(removed) = removed {
                    twin.remove(&removed);
                    occurrences.remove(removed);
                } else {
                    let step = [1, 1, 255, 65_536, 1 << 32][random.usize(..5)];
                    let positions: Vec<usize> = (0..[1, 2, 40][random.usize(..3)]).map(|at| at * step).collect();
                    occurrences.add(id, &positions);
                    twin.insert(id, positions);
                }
                assert_eq!(occurrences.count(), twin.len());
                assert_eq!(occurrences.contains(id), twin.contains_key(&id));

                if round % 30 == 0 {
                    let wanted: RoaringBitmap = twin.keys().copied().filter(|_| random.u8(..4) == 0).collect();
                    let mut cursor = occurrences.cursor();
                    let mut found = Vec::<(Id, Vec<usize>)>::new();
                    for window in IdSet::of(&wanted).windows() {
                        cursor.visit(&window, |_, posting| found.push((posting.id, posting.positions().collect())));
                    }
                    assert_eq!(found, Vec::from_iter(wanted.iter().map(|id| (id, twin[&id].clone()))));
                }
            }
        }
    }
}
