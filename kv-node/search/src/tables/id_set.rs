//! Sets of ids as plain bits, for loops that test or add one id for each posting.

use roaring::RoaringBitmap;

use super::postings::Id;

const WORDS_COUNT: usize = if cfg!(test) { 2 } else { 32 };
/// The ids of one window. Their scores fit into the first cache of a CPU.
pub(super) const WINDOW_COUNT: usize = 64 * WORDS_COUNT;

/// A bit for each place in a window.
#[derive(Clone, Copy, Default)]
pub(super) struct Bits([u64; WORDS_COUNT]);

/// Some of the ids that begin at a multiple of [`WINDOW_COUNT`].
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) start: usize,
    pub(super) ids: Bits,
}

#[derive(Default)]
pub(super) struct IdSet(Vec<Bits>);

impl Bits {
    #[inline]
    pub(super) fn has(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 != 0
    }

    #[inline]
    pub(super) fn add(&mut self, at: usize) {
        self.0[at / 64] |= 1 << (at % 64);
    }

    #[inline]
    pub(super) fn remove(&mut self, at: usize) {
        self.0[at / 64] &= !(1 << (at % 64));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |all, word| all | word) == 0
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Combines the two sets, 64 places at a time.
    #[inline]
    pub(super) fn zip(&self, other: &Bits, combine: impl Fn(u64, u64) -> u64) -> Bits {
        Bits(std::array::from_fn(|at| combine(self.0[at], other.0[at])))
    }

    #[inline(always)]
    pub(super) fn for_each(&self, mut visit: impl FnMut(usize)) {
        for (number, mut word) in self.0.into_iter().enumerate() {
            while word != 0 {
                visit(64 * number + word.trailing_zeros() as usize % 64);
                word &= word - 1;
            }
        }
    }

    /// The first place of each group of 64 in which it has any.
    #[inline]
    pub(super) fn groups(&self) -> impl Iterator<Item = usize> {
        (0..WORDS_COUNT).filter(|number| self.0[*number] != 0).map(|number| 64 * number)
    }
}

impl Window {
    /// Its lowest id that is not below this one.
    #[inline]
    pub(super) fn first_from(&self, id: usize) -> Option<Id> {
        let from = id.saturating_sub(self.start);
        let mut mask = u64::MAX << (from % 64);
        for number in from / 64..WORDS_COUNT {
            let word = self.ids.0[number] & mask;
            if word != 0 {
                return Some((self.start + 64 * number) as Id + word.trailing_zeros());
            }
            mask = u64::MAX;
        }
        None
    }
}

impl IdSet {
    pub(super) fn of(ids: &RoaringBitmap) -> IdSet {
        let mut set = IdSet(vec![Bits::default(); IdSet::windows_count_of(ids)]);
        let mut ids = ids.iter();
        while let Some(range) = ids.next_range() {
            let first = *range.start() as usize;
            let last = *range.end() as usize;
            for number in first / 64..=last / 64 {
                let from_first = u64::MAX << first.saturating_sub(64 * number);
                let to_last = u64::MAX >> (64 * number + 63).saturating_sub(last);
                set.0[number / WORDS_COUNT].0[number % WORDS_COUNT] |= from_first & to_last;
            }
        }
        set
    }

    /// The memory of the set of these ids.
    pub(super) fn size_bytes_of(ids: &RoaringBitmap) -> usize {
        IdSet::windows_count_of(ids) * size_of::<Bits>()
    }

    fn windows_count_of(ids: &RoaringBitmap) -> usize {
        ids.max().map_or(0, |id| id as usize / WINDOW_COUNT + 1)
    }

    /// An empty set with room for the ids below this number.
    pub(super) fn with_room(ids_count: usize) -> IdSet {
        IdSet(vec![Bits::default(); ids_count.div_ceil(WINDOW_COUNT)])
    }

    /// It must have room for the id.
    #[inline]
    pub(super) fn add(&mut self, id: Id) {
        self.0[id as usize / WINDOW_COUNT].add(id as usize % WINDOW_COUNT);
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.0.get(id as usize / WINDOW_COUNT).is_some_and(|bits| bits.has(id as usize % WINDOW_COUNT))
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(Bits::count).sum()
    }

    /// Its ids in the window with this start.
    pub(super) fn at(&self, start: usize) -> Bits {
        self.0.get(start / WINDOW_COUNT).copied().unwrap_or_default()
    }

    /// The windows in which it has ids, in order.
    pub(super) fn windows(&self) -> impl Iterator<Item = Window> {
        let filled = self.0.iter().enumerate().filter(|(_, ids)| !ids.is_empty());
        filled.map(|(number, ids)| Window { start: number * WINDOW_COUNT, ids: *ids })
    }

    /// Sets the ids of a window that comes after all of its own.
    pub(super) fn push(&mut self, window: Window) {
        self.0.resize(window.start / WINDOW_COUNT, Bits::default());
        self.0.push(window.ids);
    }

    pub(super) fn to_bitmap(&self) -> RoaringBitmap {
        let mut bytes = Vec::with_capacity(size_of_val(&self.0[..]));
        for bits in &self.0 {
            bytes.extend_from_slice(bits.0.map(u64::to_le_bytes).as_flattened());
        }
        RoaringBitmap::from_lsb0_bytes(0, &bytes)
    }
}
