//! The vectors of one field in all documents, side by side so that a search streams through them.

use roaring::RoaringBitmap;

use super::postings::{Edit, Id, Ordered};
use crate::budget::Budget;
use crate::error::Result;
use crate::vector::{Numbers, Shape, Vector};

/// The most that a block takes, unless one vector is larger.
pub(crate) const BLOCK_BYTES_MAX: usize = if cfg!(test) { 64 } else { 64 << 10 };
/// Looking up the rows of a document costs as much as passing so many rows.
const LOOKUP_ROWS_COUNT: u64 = 16;

/// A document has a row for each of its vectors. The rows have no gaps.
pub(super) struct Vectors {
    shape: Shape,
    /// A block has 2 to this power of rows, so that it has no spare capacity when it is full.
    block_rows_log: u32,
    blocks: Vec<Vector>,
    rows: Vec<Row>,
    /// Each document, with the number of a row in the place of an id.
    rows_by_id: Ordered<Id>,
    /// The number of rows that are not the first of their document.
    extra_count: usize,
}

#[derive(Clone, Copy)]
struct Row {
    id: Id,
    square: f64,
}

impl Vectors {
    pub(super) fn new(shape: Shape) -> Vectors {
        let block_rows_log = (BLOCK_BYTES_MAX / shape.decoded_bytes()).max(1).ilog2();
        let rows_by_id = Ordered::default();
        Vectors { shape, block_rows_log, blocks: Vec::new(), rows: Vec::new(), rows_by_id, extra_count: 0 }
    }

    pub(super) fn add(&mut self, vector: &Vector, id: Id) {
        if self.place(self.rows.len()).1 == 0 {
            self.blocks.push(self.shape.empty());
        }
        self.blocks.last_mut().expect("a block has room").append(vector.numbers());
        self.extra_count += usize::from(self.has(id));
        self.rows_by_id.edit(Edit::Add, id, self.rows.len() as u32);
        self.rows.push(Row { id, square: vector.numbers().square() });
    }

    /// Removes one row of a document. The last row takes its place.
    pub(super) fn remove(&mut self, id: Id) {
        let at = self.rows_of(id).next_back().expect("the document was added");
        self.rows_by_id.edit(Edit::Remove, id, at as u32);
        self.extra_count -= usize::from(self.has(id));
        let last = self.blocks.last_mut().expect("there is a row").split_off_last(self.shape.dimensions_count);
        self.rows.swap_remove(at);
        if self.place(self.rows.len()).1 == 0 {
            self.blocks.pop();
        }
        if let Some(moved) = self.rows.get(at) {
            self.rows_by_id.edit(Edit::Remove, moved.id, self.rows.len() as u32);
            self.rows_by_id.edit(Edit::Add, moved.id, at as u32);
            let (block, start) = self.place(at);
            self.blocks[block].overwrite(start, last.numbers());
        }
    }

    fn has(&self, id: Id) -> bool {
        self.rows_of(id).next().is_some()
    }

    fn rows_of(&self, id: Id) -> impl DoubleEndedIterator<Item = usize> + use<'_> {
        self.rows_by_id.range(id..=id).map(|(_, at)| at as usize)
    }

    /// The block of a row, and where its numbers begin there.
    fn place(&self, at: usize) -> (usize, usize) {
        let block = at >> self.block_rows_log;
        (block, (at - (block << self.block_rows_log)) * self.shape.dimensions_count)
    }

    fn numbers(&self, at: usize) -> Numbers<'_> {
        let (block, start) = self.place(at);
        self.blocks[block].numbers().part(start..start + self.shape.dimensions_count)
    }

    /// Those of these documents that have a vector, each with the distance of its nearest one.
    pub(super) fn distances(&self, to: &Vector, within: &RoaringBitmap, budget: &Budget) -> Result<Vec<(Id, f64)>> {
        let count = self.rows.len().min(within.len() as usize + self.extra_count);
        budget.check_room(count * size_of::<(Id, f64)>())?;
        let mut distances = Vec::with_capacity(count);
        let to = to.numbers();
        let square = to.square();
        let mut measure = |at: usize| {
            let row = self.rows[at];
            distances.push((row.id, self.shape.metric.distance(to, self.numbers(at), || square * row.square)));
            budget.spend(self.shape.dimensions_count / 8 + 8)
        };
        if within.len() * LOOKUP_ROWS_COUNT < self.rows.len() as u64 {
            within.iter().flat_map(|id| self.rows_of(id)).try_for_each(&mut measure)?;
        } else {
            (0..self.rows.len()).filter(|at| within.contains(self.rows[*at].id)).try_for_each(&mut measure)?;
        }
        if self.extra_count > 0 {
            distances.sort_unstable_by_key(|(id, _)| *id);
            distances.dedup_by(|(id, distance), (kept_id, kept)| {
                if id == kept_id {
                    *kept = kept.min(*distance);
                }
                id == kept_id
            });
        }
        Ok(distances)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let full_bytes = (self.blocks.len().saturating_sub(1) << self.block_rows_log) * self.shape.decoded_bytes();
        let lists_bytes = self.blocks.capacity() * size_of::<Vector>() + self.rows.capacity() * size_of::<Row>();
        full_bytes + self.blocks.last().map_or(0, Vector::capacity_bytes) + lists_bytes + self.rows_by_id.size_bytes()
    }
}
