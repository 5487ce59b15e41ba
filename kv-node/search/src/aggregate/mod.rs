//! `FT.AGGREGATE`: makes a row of each hit, and passes all rows through the steps of a plan.

mod expression;
mod functions;
mod plan;
mod reducers;
mod request;

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use self::plan::{Plan, Step};
use self::reducers::Reducer;
use self::request::Request;
use crate::budget::{Budget, Limits};
use crate::definition::Definition;
use crate::error::Result;
use crate::index::Index;
use crate::parts::{Part, PartRow};
use crate::query::{Parser, Query};
use crate::reply::{self, Found, Properties};
use crate::scan::{Hit, Scan};
use crate::tables::Wanted;
use crate::value::Value;
use crate::words::Words;

/// The result of an aggregation, or what a cursor has left of it.
pub struct Rows {
    rows: VecDeque<Properties>,
    /// The number of rows before the last `LIMIT`.
    total_count: usize,
    /// Set if the request has asked for a cursor.
    pub paging: Option<Paging>,
}

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct Paging {
    /// The rows of one reply.
    pub count: usize,
    /// How long the cursor may be unused, if the request says so.
    pub idle_time_max: Option<Duration>,
}

#[derive(Default)]
struct Row {
    /// By column. Those behind the last one are absent.
    values: Vec<Value>,
    /// What `LOAD *` has loaded.
    whole: Properties,
}

/// A request that is understood, with its budget.
pub(crate) struct Aggregation<'a> {
    request: Request<'a>,
    pub(crate) query: Query,
    pub(crate) budget: Budget,
    plan: Plan,
}

impl<'a> Aggregation<'a> {
    pub(crate) fn new(words: &'a [Bytes], definition: &Definition, limits: Limits) -> Result<Aggregation<'a>> {
        let mut words = Words::new(words);
        let text = words.value()?;
        let request = Request::read(words)?;
        let budget = Budget::new(limits, request.options.timeout);
        let query = Parser::new(text, definition, &request.options, &budget).parse()?;
        let plan = Plan::new(&request, &query, definition, &budget)?;
        Ok(Aggregation { request, query, budget, plan })
    }

    pub(crate) fn answer(&self, index: &Index) -> Result<Rows> {
        self.run_steps(self.rows(index, |_, row| Ok(row))?)
    }

    /// The rows before the first step.
    pub(crate) fn part(&self, index: &Index) -> Result<Part> {
        let rows = self.rows(index, |hit, Row { values, whole }| {
            Ok(PartRow { values, properties: whole, ..PartRow::of(hit, &self.query, &self.budget)? })
        })?;
        Ok(Part { total_count: rows.len() as u64, rows })
    }

    pub(crate) fn answer_from(&self, part: Part) -> Result<Rows> {
        self.run_steps(part.rows.into_iter().map(|row| Row { values: row.values, whole: row.properties }).collect())
    }

    fn rows<T>(&self, index: &Index, convert: impl Fn(&Hit<'_>, Row) -> Result<T>) -> Result<Vec<T>> {
        let Aggregation { request, query, budget, plan } = self;
        let mut rows = Vec::new();
        let scan = Scan::new(index, query, &request.options, budget, request.has_scores, Wanted::All)?;
        scan.for_each_hit(&mut |hit| convert(&hit, Row::of(&hit, plan, budget)?).map(|row| rows.push(row)))?;
        Ok(rows)
    }

    fn run_steps(&self, mut rows: Vec<Row>) -> Result<Rows> {
        let Aggregation { request, budget, plan, .. } = self;
        let mut total_count = rows.len();
        for step in &plan.steps {
            let before_count = rows.len();
            rows = run(step, rows, budget)?;
            match step {
                Step::Limit { .. } => total_count = before_count,
                Step::Filter(_) | Step::Group { .. } => total_count = rows.len(),
                Step::Apply(..) | Step::Sort(_) => {}
            }
        }
        let rows = rows.into_iter().map(|row| row.into_properties(&plan.names, budget)).collect::<Result<_>>()?;
        Ok(Rows { rows, total_count, paging: request.paging })
    }
}

fn run(step: &Step, mut rows: Vec<Row>, budget: &Budget) -> Result<Vec<Row>> {
    match step {
        Step::Apply(expression, column) => {
            for row in &mut rows {
                let value = expression.evaluate(row, budget)?;
                row.set(*column, value, budget)?;
            }
        }
        Step::Filter(expression) => {
            let mut kept = Vec::new();
            for row in rows {
                if expression.evaluate(&row, budget)?.is_true() {
                    kept.push(row);
                }
            }
            rows = kept;
        }
        // The sort is stable, so ties keep the order of their keys or distances.
        Step::Sort(columns) => {
            budget.spend(rows.len().saturating_mul(columns.len() * 64))?;
            rows.sort_by(|a, b| {
                let order =
                    |(column, is_descending): &(usize, bool)| a.get(*column).sort_order(b.get(*column), *is_descending);
                columns.iter().map(order).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            });
        }
        Step::Limit { offset, count } => rows = rows.into_iter().skip(*offset).take(*count).collect(),
        Step::Group { columns, reducers } => rows = group(&rows, columns, reducers, budget)?,
    }
    Ok(rows)
}

/// Makes one row of each group, in the order of their keys.
fn group(rows: &[Row], columns: &[usize], reducers: &[Reducer], budget: &Budget) -> Result<Vec<Row>> {
    let mut groups = BTreeMap::<Vec<&Value>, Vec<&Row>>::new();
    for row in rows {
        budget.hold((1 + columns.len()) * size_of::<&Value>())?;
        budget.spend(columns.len() * 64)?;
        groups.entry(columns.iter().map(|column| row.get(*column)).collect()).or_default().push(row);
    }
    let mut reduced = Vec::with_capacity(groups.len());
    for (key, members) in groups {
        budget.hold(size_of::<Row>())?;
        let mut row = Row::default();
        for value in key {
            row.set(row.values.len(), if value.is_absent() { Value::Null } else { value.clone() }, budget)?;
        }
        for reducer in reducers {
            budget.spend(members.len() * 64)?;
            row.set(row.values.len(), reducer.reduce(&members), budget)?;
        }
        reduced.push(row);
    }
    Ok(reduced)
}

impl Row {
    fn of(hit: &Hit<'_>, plan: &Plan, budget: &Budget) -> Result<Row> {
        let mut row = Row::default();
        for (column, input) in &plan.inputs {
            row.set(*column, input.of(hit, budget)?, budget)?;
        }
        if plan.loads_whole {
            row.whole = hit.document.whole(budget)?;
        }
        budget.hold(size_of::<Row>() + reply::size_bytes(&row.whole))?;
        Ok(row)
    }

    fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Absent)
    }

    fn set(&mut self, column: usize, value: Value, budget: &Budget) -> Result {
        budget.hold(value.size_bytes() + column.saturating_sub(self.values.len()) * size_of::<Value>())?;
        if column >= self.values.len() {
            self.values.resize(column + 1, Value::Absent);
        }
        self.values[column] = value;
        Ok(())
    }

    fn into_properties(self, names: &[Bytes], budget: &Budget) -> Result<Properties> {
        budget.spend(self.whole.len() * names.len())?;
        // A reply repeats the names in each row.
        budget.hold(names.iter().map(|name| size_of::<Bytes>() + name.len()).sum())?;
        let others = self.whole.into_iter().filter(|(name, _)| !names.contains(name));
        Ok(names.iter().cloned().zip(self.values).chain(others).collect())
    }
}

impl Rows {
    /// Takes up to so many rows, and returns them as a reply.
    pub fn take(&mut self, count: usize, protocol: Protocol) -> Frame {
        let rows = self.rows.drain(..count.min(self.rows.len()));
        let found = rows.map(|properties| Found { properties: Some(properties), ..Found::default() });
        reply::results(self.total_count, found.collect(), protocol)
    }

    /// Whether no rows are left.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The memory of the rows that are left. O(rows).
    pub fn size_bytes(&self) -> usize {
        self.rows.iter().map(|row| size_of::<Properties>() + reply::size_bytes(row)).sum()
    }
}
