//! Passes rows through the steps of a plan, one at a time.
//!
//! Only `SORTBY` and `GROUPBY` hold rows back, until their input has ended. A sort before a `LIMIT`
//! keeps only the rows that can pass that, and a group only what its reducers need.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::Row;
use super::expression::Expression;
use super::plan::Step;
use super::reducers::{Accumulator, Reducer};
use crate::budget::Budget;
use crate::error::Result;
use crate::value::Value;

/// So many rows are gathered beyond twice the wanted number, before the last ones are dropped.
const SLACK_COUNT: usize = if cfg!(test) { 2 } else { 64 };
/// About the memory of a group, without its values.
pub(super) const GROUP_BYTES: usize = 128;

pub(super) struct Pipeline<'a> {
    stages: Vec<Stage<'a>>,
    output: Vec<Row>,
    budget: &'a Budget,
}

/// A step with its state.
enum Stage<'a> {
    Apply(&'a Expression, usize),
    Filter { condition: &'a Expression, passed_count: usize },
    Sort(Sorter<'a, ()>),
    Limit { offset: usize, count: usize, seen_count: usize },
    Group(Grouper<'a>),
}

/// Keeps the first rows of an order, each with an attachment. Ties keep the order of their arrival.
pub(super) struct Sorter<'a, T> {
    /// Each with whether its order is descending.
    columns: &'a [(usize, bool)],
    count_max: usize,
    /// Each with the memory that is held for it.
    rows: Vec<(Row, T, usize)>,
    dropped_count: usize,
}

struct Grouper<'a> {
    columns: &'a [usize],
    reducers: &'a [Reducer],
    groups: BTreeMap<Vec<Value>, Vec<Accumulator>>,
    groups_count: usize,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(steps: &'a [Step], budget: &'a Budget) -> Pipeline<'a> {
        let stage = |(at, step): (usize, &'a Step)| match step {
            Step::Apply(expression, column) => Stage::Apply(expression, *column),
            Step::Filter(condition) => Stage::Filter { condition, passed_count: 0 },
            Step::Sort(columns) => {
                let page_end = steps.get(at + 1).and_then(Step::page_end);
                Stage::Sort(Sorter::new(columns, page_end.unwrap_or(usize::MAX)))
            }
            Step::Limit { offset, count } => Stage::Limit { offset: *offset, count: *count, seen_count: 0 },
            Step::Group { columns, reducers } => {
                Stage::Group(Grouper { columns, reducers, groups: BTreeMap::new(), groups_count: 0 })
            }
        };
        Pipeline { stages: steps.iter().enumerate().map(stage).collect(), output: Vec::new(), budget }
    }

    /// Adds a row that stands for `count` hits. Only a `COUNT` looks at that number.
    pub(super) fn push(&mut self, row: Row, count: u64) -> Result {
        self.push_from(0, row, count)
    }

    /// Returns the rows, and their number before the last `LIMIT`. The first `LIMIT` also counts
    /// `omitted_count` rows that were not pushed, because they could not pass it.
    pub(super) fn finish(mut self, mut omitted_count: usize) -> Result<(Vec<Row>, usize)> {
        let mut total_count = None;
        for at in 0..self.stages.len() {
            let mut held = Vec::new();
            match &mut self.stages[at] {
                Stage::Apply(..) => {}
                Stage::Filter { passed_count, .. } => total_count = Some(*passed_count),
                Stage::Limit { seen_count, .. } => total_count = Some(*seen_count + std::mem::take(&mut omitted_count)),
                Stage::Sort(sorter) => {
                    held.extend(sorter.finish(self.budget)?.map(|(row, ())| row));
                    omitted_count += sorter.dropped_count;
                }
                Stage::Group(grouper) => {
                    held = grouper.finish(self.budget)?;
                    total_count = Some(grouper.groups_count);
                }
            }
            for row in held {
                self.push_from(at + 1, row, 1)?;
            }
        }

        let total_count = total_count.unwrap_or(self.output.len());
        Ok((self.output, total_count))
    }

    fn push_from(&mut self, first: usize, mut row: Row, hits_count: u64) -> Result {
        let budget = self.budget;
        budget.spend(self.stages.len() - first)?;
        for stage in &mut self.stages[first..] {
            match stage {
                Stage::Apply(expression, column) => row.set(*column, expression.evaluate(&row, budget)?, budget)?,
                Stage::Filter { condition, passed_count } => {
                    if !condition.evaluate(&row, budget)?.is_true() {
                        return Ok(());
                    }
                    *passed_count += 1;
                }
                Stage::Limit { offset, count, seen_count } => {
                    *seen_count += 1;
                    if *seen_count <= *offset || *seen_count - *offset > *count {
                        return Ok(());
                    }
                }
                Stage::Sort(sorter) => return sorter.add(row, (), 0, budget),
                Stage::Group(grouper) => return grouper.add(&row, hits_count, budget),
            }
        }

        budget.hold(row.size_bytes())?;
        self.output.push(row);
        Ok(())
    }
}

impl<'a, T> Sorter<'a, T> {
    pub(super) fn new(columns: &'a [(usize, bool)], count_max: usize) -> Self {
        Sorter { columns, count_max, rows: Vec::new(), dropped_count: 0 }
    }

    pub(super) fn add(&mut self, row: Row, attachment: T, attachment_bytes: usize, budget: &Budget) -> Result {
        let bytes = row.size_bytes() + attachment_bytes;
        if bytes > budget.left_bytes() && self.rows.len() > self.count_max {
            self.prune(budget)?;
        }

        budget.hold(bytes)?;
        self.rows.push((row, attachment, bytes));
        if self.rows.len() > self.count_max.saturating_mul(2).saturating_add(SLACK_COUNT) {
            self.prune(budget)?;
        }
        Ok(())
    }

    /// Takes the rows in their order. Their memory no longer counts.
    pub(super) fn finish(&mut self, budget: &Budget) -> Result<impl Iterator<Item = (Row, T)> + use<T>> {
        self.prune(budget)?;
        budget.release(self.rows.iter().map(|(.., bytes)| bytes).sum());
        Ok(std::mem::take(&mut self.rows).into_iter().map(|(row, attachment, _)| (row, attachment)))
    }

    fn prune(&mut self, budget: &Budget) -> Result {
        budget.spend(self.rows.len().saturating_mul(self.columns.len() * 64))?;
        let columns = self.columns;
        self.rows.sort_by(|(one, ..), (other, ..)| {
            let order = |(column, is_descending): &(usize, bool)| {
                one.get(*column).sort_order(other.get(*column), *is_descending)
            };
            columns.iter().map(order).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        });

        let dropped = self.rows.drain(self.count_max.min(self.rows.len())..);
        self.dropped_count += dropped.len();
        budget.release(dropped.map(|(.., bytes)| bytes).sum());
        Ok(())
    }
}

impl Grouper<'_> {
    fn add(&mut self, row: &Row, hits_count: u64, budget: &Budget) -> Result {
        budget.spend((self.columns.len() + self.reducers.len()) * 64)?;
        let accumulators = match self.groups.entry(row.values_of(self.columns)) {
            Entry::Occupied(group) => group.into_mut(),
            Entry::Vacant(group) => {
                let key_bytes: usize = group.key().iter().map(Value::size_bytes).sum();
                budget.hold(GROUP_BYTES + key_bytes + self.reducers.len() * size_of::<Accumulator>())?;
                group.insert(self.reducers.iter().map(Reducer::start).collect())
            }
        };

        for accumulator in accumulators {
            accumulator.add(row, hits_count, budget)?;
        }
        Ok(())
    }

    /// Makes one row of each group, in the order of their keys.
    fn finish(&mut self, budget: &Budget) -> Result<Vec<Row>> {
        self.groups_count = self.groups.len();
        let mut rows = Vec::with_capacity(self.groups.len());
        for (key, accumulators) in std::mem::take(&mut self.groups) {
            let mut row = Row::default();
            for value in key.into_iter().chain(accumulators.into_iter().map(Accumulator::finish)) {
                row.set(row.values.len(), if value.is_absent() { Value::Null } else { value }, budget)?;
            }
            rows.push(row);
        }
        Ok(rows)
    }
}
