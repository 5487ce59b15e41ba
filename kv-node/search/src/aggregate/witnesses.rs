//! The rows of a group that decide the results of its reducers, and that a shard therefore sends.
//!
//! | reducer | its witnesses |
//! |---|---|
//! | the key, `COUNT`, `FIRST_VALUE` | the first row. It carries the count of the group |
//! | `MIN`, `MAX`, `FIRST_VALUE` with `BY` | the first row with the best value |
//! | `COUNT_DISTINCT`, `TOLIST` | the last row with each value, whose spelling a list keeps |
//!
//! The node that has asked reduces the witnesses of all shards in key order, as it would all rows.

use std::collections::BTreeMap;

use super::reducers::Reducer;
use crate::budget::Budget;
use crate::error::Result;
use crate::parts::PartRow;
use crate::value::Value;

/// The first node of a B-tree has room for eleven entries.
const FIRST_NODE_BYTES: usize = 11 * size_of::<((usize, Value), (Value, PartRow))>();

pub(super) struct Witnesses {
    first: PartRow,
    hits_count: u64,
    /// By the place of their reducer and by a distinct value, each with the value that ranks it.
    others: BTreeMap<(usize, Value), (Value, PartRow)>,
}

impl Reducer {
    /// The column by which it chooses its witnesses, if it needs more than the first row.
    pub(super) fn decisive_column(&self) -> Option<usize> {
        match *self {
            Reducer::Min(column) | Reducer::Max(column) | Reducer::First(_, Some((column, _))) => Some(column),
            Reducer::CountDistinct(column) | Reducer::List(column) => Some(column),
            _ => None,
        }
    }
}

impl Witnesses {
    /// The row has yet to be added.
    pub(super) fn new(first: &PartRow, budget: &Budget) -> Result<Witnesses> {
        budget.hold(first.size_bytes())?;
        Ok(Witnesses { first: first.clone(), hits_count: 0, others: BTreeMap::new() })
    }

    /// Adds a row that stands for so many hits, with its value in each decisive column.
    pub(super) fn add<'a>(
        &mut self,
        row: &PartRow,
        hits_count: u64,
        values: impl Iterator<Item = (&'a Reducer, Value)>,
        budget: &Budget,
    ) -> Result {
        self.hits_count += hits_count;
        for (place, (reducer, value)) in values.enumerate() {
            budget.spend(64)?;
            let number = || value.to_number().filter(|number| !number.is_nan()).map_or(Value::Absent, Value::Number);
            let (distinct, rank, is_descending) = match *reducer {
                Reducer::Min(_) => (Value::Absent, number(), Some(false)),
                Reducer::Max(_) => (Value::Absent, number(), Some(true)),
                Reducer::First(_, Some((_, is_descending))) => (Value::Absent, value, Some(is_descending)),
                _ => (value, Value::Absent, None),
            };

            let slot = (place, distinct);
            let bytes_of = |rank: &Value, row: &PartRow| slot.1.size_bytes() + rank.size_bytes() + row.size_bytes();
            if let Some((best, earlier)) = self.others.get(&slot) {
                if is_descending.is_some_and(|is_descending| rank.sort_order(best, is_descending).is_ge()) {
                    continue;
                }
                budget.release(bytes_of(best, earlier));
            }
            budget.hold(bytes_of(&rank, row) + if self.others.is_empty() { FIRST_NODE_BYTES } else { 0 })?;
            self.others.insert(slot, (rank, row.clone()));
        }
        Ok(())
    }

    /// Each row once, with the number of hits for which it stands.
    pub(super) fn into_rows(self) -> impl Iterator<Item = (PartRow, u64)> {
        let others = self.others.into_values().map(|(_, row)| (row.key.clone(), row));
        let mut others: BTreeMap<_, _> = others.collect();
        others.remove(&self.first.key);
        [(self.first, self.hits_count)].into_iter().chain(others.into_values().map(|row| (row, 0)))
    }
}
