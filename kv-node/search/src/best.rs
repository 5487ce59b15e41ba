//! Keeps the first hits of an order. Its memory follows their number, and not that of all hits.

use std::cmp::Ordering;

use crate::budget::Budget;
use crate::error::Result;
use crate::scan::Hit;
use crate::value::Value;

/// So many hits are gathered beyond twice the wanted number, before the last ones are dropped.
const SLACK_COUNT: usize = 64;

/// The hits with the least values, or with the greatest. Ties break by key.
pub(crate) struct Best<'a, 'b> {
    ranked: Vec<Ranked<'a>>,
    count_max: usize,
    is_descending: bool,
    budget: &'b Budget,
}

struct Ranked<'a> {
    rank: Value,
    hit: Hit<'a>,
}

impl Ranked<'_> {
    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.rank.size_bytes() + size_of_val(&self.hit.distances[..])
    }

    fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        self.rank.sort_order(&other.rank, is_descending).then_with(|| self.hit.document.key.cmp(other.hit.document.key))
    }
}

impl<'a, 'b> Best<'a, 'b> {
    pub(crate) fn new(count_max: usize, is_descending: bool, budget: &'b Budget) -> Self {
        Best { ranked: Vec::new(), count_max, is_descending, budget }
    }

    pub(crate) fn add(&mut self, rank: Value, hit: Hit<'a>) -> Result {
        let ranked = Ranked { rank, hit };
        self.budget.hold(ranked.size_bytes())?;
        self.ranked.push(ranked);
        if self.ranked.len() > self.count_max.saturating_mul(2).saturating_add(SLACK_COUNT) {
            self.prune();
        }
        Ok(())
    }

    /// Sorts the hits, and drops the last ones.
    fn prune(&mut self) {
        self.ranked.sort_by(|a, b| a.compare(b, self.is_descending));
        let dropped = self.ranked.drain(self.count_max.min(self.ranked.len())..);
        self.budget.release(dropped.map(|ranked| ranked.size_bytes()).sum());
    }

    /// The hits in their order.
    pub(crate) fn finish(mut self) -> impl Iterator<Item = Hit<'a>> + use<'a> {
        self.prune();
        self.ranked.into_iter().map(|ranked| ranked.hit)
    }
}
