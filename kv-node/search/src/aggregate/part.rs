//! The rows that a shard sends for an aggregation.
//!
//! They are rows before the first step, and the node that has asked runs all steps on them. The
//! shard leaves out what cannot change the reply:
//!
//! | after any `APPLY` and `FILTER` comes | the shard sends |
//! |---|---|
//! | `LIMIT`, or `SORTBY` and `LIMIT` | the rows up to the end of the page, and how many there are |
//! | `GROUPBY` without sums and quantiles | the [witnesses](super::witnesses) of each group, each with a count behind the last input |
//! | anything else | the rows that pass the filters. A sum would depend on the order of its terms |

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::pipeline::{GROUP_BYTES, Pipeline, Sorter};
use super::plan::{Head, Step};
use super::reducers::Reducer;
use super::witnesses::Witnesses;
use super::{Aggregation, Row, Rows};
use crate::error::Result;
use crate::index::Index;
use crate::parts::{Part, PartRow};
use crate::scan::{Hit, Scan};
use crate::tables::Wanted;
use crate::value::Value;

impl Aggregation<'_> {
    /// A row for each hit.
    fn whole_part(&self, index: &Index) -> Result<Part> {
        let mut rows = Vec::new();
        self.scan(index, Wanted::All)?.for_each_hit(&mut |hit| {
            rows.push(self.held(self.part_row(&hit, Row::of(&hit, &self.plan, &self.budget)?))?);
            Ok(())
        })?;
        Ok(Part { total_count: rows.len() as u64, rows })
    }

    pub(crate) fn part(&self, index: &Index) -> Result<Part> {
        // The nearest documents of all shards are chosen before the first step.
        if self.query.nearest.is_some() {
            return self.whole_part(index);
        }

        let scan = self.scan(index, self.plan.wanted())?;
        match self.plan.head() {
            Head::Page { order, end } => self.page_part(&scan, order, end),
            Head::Counts { columns } => self.groups_part(&scan, columns, &[]),
            Head::Witnesses { columns, reducers } => self.groups_part(&scan, columns, reducers),
            Head::Other => self.page_part(&scan, &[], usize::MAX),
        }
    }

    /// The parts may be whole or reduced, in any mixture.
    pub(crate) fn answer_from(&self, Part { total_count, rows }: Part) -> Result<Rows> {
        let omitted_count = (total_count as usize).saturating_sub(rows.len());
        let inputs_count = self.plan.inputs_count();
        let mut pipeline = Pipeline::new(&self.plan.steps, &self.budget);
        for row in rows {
            // A step that keeps the row counts it again.
            self.budget.release(row.size_bytes());
            let PartRow { mut values, properties, .. } = row;
            let hits_count = values.get(inputs_count).and_then(Value::number).map_or(1, |count| count as u64);
            values.truncate(inputs_count);
            pipeline.push(Row::new(values, properties), hits_count)?;
        }
        self.rows_of(pipeline, omitted_count)
    }

    fn page_part(&self, scan: &Scan<'_>, order: &[(usize, bool)], end: usize) -> Result<Part> {
        let columns: Vec<usize> = order.iter().map(|(column, _)| *column).collect();
        let order: Vec<(usize, bool)> = order.iter().map(|(_, is_descending)| *is_descending).enumerate().collect();
        let mut sorter = Sorter::new(&order, end);
        let mut total_count = scan.unread_count;
        self.for_each_passing(scan, &columns, &mut |values, row| {
            total_count += 1;
            let bytes = row.size_bytes();
            sorter.add(Row::new(values, Vec::new()), row, bytes, &self.budget)
        })?;

        Ok(Part { total_count, rows: sorter.finish(&self.budget)?.map(|(_, row)| row).collect() })
    }

    fn groups_part(&self, scan: &Scan<'_>, columns: &[usize], reducers: &[Reducer]) -> Result<Part> {
        let (choosers, decisive): (Vec<&Reducer>, Vec<usize>) =
            reducers.iter().filter_map(|reducer| Some((reducer, reducer.decisive_column()?))).unzip();
        let mut groups = BTreeMap::<Vec<Value>, Witnesses>::new();
        let mut add = |mut key: Vec<Value>, row: PartRow, hits_count: u64| {
            self.budget.spend(64 * key.len())?;
            let values = key.split_off(columns.len());
            let row = PartRow { properties: Vec::new(), ..row };
            let group = match groups.entry(key) {
                Entry::Occupied(group) => group.into_mut(),
                Entry::Vacant(group) => {
                    self.budget.hold(GROUP_BYTES + group.key().iter().map(Value::size_bytes).sum::<usize>())?;
                    group.insert(Witnesses::new(&row, &self.budget)?)
                }
            };
            group.add(&row, hits_count, choosers.iter().copied().zip(values), &self.budget)
        };

        self.for_each_passing(scan, &[columns, &decisive].concat(), &mut |values, row| add(values, row, 1))?;
        for counted in self.counted_rows(scan) {
            let (row, hits_count) = counted?;
            add(row.values_of(columns), PartRow { values: row.values, ..PartRow::default() }, hits_count)?;
        }

        let inputs_count = self.plan.inputs_count();
        let mut rows = Vec::with_capacity(groups.len());
        for (mut row, hits_count) in groups.into_values().flat_map(Witnesses::into_rows) {
            row.values.resize(inputs_count, Value::Absent);
            row.values.push(Value::Number(hits_count as f64));
            rows.push(row);
        }
        Ok(Part { total_count: rows.len() as u64, rows })
    }

    /// Visits the hits that pass the steps before the head. Each comes with the values that these
    /// columns have after those steps, and with its row before them.
    fn for_each_passing(
        &self,
        scan: &Scan<'_>,
        columns: &[usize],
        visit: &mut dyn FnMut(Vec<Value>, PartRow) -> Result,
    ) -> Result {
        let budget = &self.budget;
        scan.for_each_hit(&mut |hit| {
            let row = Row::of(&hit, &self.plan, budget)?;
            let mut computed = Row::new(row.values.clone(), Vec::new());
            for step in &self.plan.steps {
                match step {
                    Step::Apply(expression, column) => {
                        computed.set(*column, expression.evaluate(&computed, budget)?, budget)?;
                    }
                    Step::Filter(condition) if condition.evaluate(&computed, budget)?.is_true() => {}
                    Step::Filter(_) => return Ok(()),
                    Step::Sort(_) | Step::Limit { .. } | Step::Group { .. } => break,
                }
            }
            visit(computed.values_of(columns), self.part_row(&hit, row))
        })
    }

    fn part_row(&self, hit: &Hit<'_>, row: Row) -> PartRow {
        PartRow { values: row.values, properties: row.whole, ..PartRow::of(hit, &self.query) }
    }

    fn held(&self, row: PartRow) -> Result<PartRow> {
        self.budget.hold(row.size_bytes()).map(|()| row)
    }
}
