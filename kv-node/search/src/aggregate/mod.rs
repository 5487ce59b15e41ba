//! `FT.AGGREGATE`: makes a row of each hit, and streams the rows through the steps of a plan.

mod expression;
mod functions;
mod part;
mod pipeline;
mod plan;
mod reducers;
mod request;
mod times;
mod witnesses;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use self::pipeline::Pipeline;
use self::plan::{Head, Plan};
use self::request::Request;
use crate::budget::{Budget, Limits, TOO_LARGE};
use crate::definition::Definition;
use crate::error::Result;
use crate::index::Index;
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

/// It counts against the budget only while a step keeps it.
#[derive(Default)]
struct Row {
    /// By column. Those behind the last one are absent.
    values: Vec<Value>,
    /// What `LOAD *` has loaded.
    whole: Properties,
    /// The memory of both.
    content_bytes: usize,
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
        let budget = Budget::start(limits, request.options.timeout)?;
        let query = Parser::new(text, definition, &request.options, &budget).parse()?;
        let plan = Plan::new(&request, &query, definition, &budget)?;
        Ok(Aggregation { request, query, budget, plan })
    }

    /// The `TIMEOUT` of a request, if it is valid and has one.
    pub(crate) fn timeout(words: &[Bytes]) -> Option<Duration> {
        Request::read(Words::new(words.get(1..)?)).ok()?.options.timeout
    }

    pub(crate) fn answer(&self, index: &Index) -> Result<Rows> {
        let scan = self.scan(index, self.plan.wanted())?;
        let mut pipeline = Pipeline::new(&self.plan.steps, &self.budget);
        scan.for_each_hit(&mut |hit| pipeline.push(Row::of(&hit, &self.plan, &self.budget)?, 1))?;
        for counted in self.counted_rows(&scan) {
            let (row, hits_count) = counted?;
            pipeline.push(row, hits_count)?;
        }

        let is_page = matches!(self.plan.head(), Head::Page { .. });
        self.rows_of(pipeline, if is_page { scan.unread_count as usize } else { 0 })
    }

    fn scan<'s>(&'s self, index: &'s Index, wanted: Wanted) -> Result<Scan<'s>> {
        Scan::new(index, &self.query, &self.request.options, &self.budget, self.request.has_scores, wanted)
    }

    /// A row for each group that the tables have counted, with the number of its hits.
    fn counted_rows(&self, scan: &Scan<'_>) -> impl Iterator<Item = Result<(Row, u64)>> {
        let (column, groups) = match self.plan.head() {
            Head::Counts { columns: [] } if scan.unread_count > 0 => (None, vec![(Value::Absent, scan.unread_count)]),
            Head::Counts { columns: [column] } => (Some(*column), scan.groups.clone()),
            _ => (None, Vec::new()),
        };
        groups.into_iter().map(move |(value, hits_count)| {
            let mut row = Row::default();
            if let Some(column) = column {
                row.set(column, value, &self.budget)?;
            }
            Ok((row, hits_count))
        })
    }

    fn rows_of(&self, pipeline: Pipeline<'_>, omitted_count: usize) -> Result<Rows> {
        let (rows, total_count) = pipeline.finish(omitted_count)?;
        let rows = rows.into_iter().map(|row| row.into_properties(&self.plan.names, &self.budget));
        Ok(Rows { rows: rows.collect::<Result<_>>()?, total_count, paging: self.request.paging })
    }
}

impl Row {
    fn new(values: Vec<Value>, whole: Properties) -> Row {
        let content_bytes = values.iter().map(Value::size_bytes).sum::<usize>() + reply::size_bytes(&whole);
        Row { values, whole, content_bytes }
    }

    fn of(hit: &Hit<'_>, plan: &Plan, budget: &Budget) -> Result<Row> {
        let mut row = Row::new(Vec::new(), if plan.loads_whole { hit.document.whole(budget)? } else { Vec::new() });
        for (column, input) in &plan.inputs {
            row.set(*column, input.of(hit, budget)?, budget)?;
        }
        Ok(row)
    }

    fn size_bytes(&self) -> usize {
        size_of::<Row>() + self.content_bytes
    }

    fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Absent)
    }

    fn values_of(&self, columns: &[usize]) -> Vec<Value> {
        columns.iter().map(|column| self.get(*column).clone()).collect()
    }

    fn set(&mut self, column: usize, value: Value, budget: &Budget) -> Result {
        if column >= self.values.len() {
            self.content_bytes += (column + 1 - self.values.len()) * size_of::<Value>();
            self.values.resize(column + 1, Value::Absent);
        }

        budget.spend(value.size_bytes() / 16)?;
        self.content_bytes = self.content_bytes + value.size_bytes() - self.values[column].size_bytes();
        self.values[column] = value;
        if self.size_bytes() <= budget.left_bytes() { Ok(()) } else { Err(TOO_LARGE) }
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
