//! Turns the clauses of an aggregation into steps on numbered columns.
//!
//! Before the first `GROUPBY`, a field of the schema is loaded as soon as a step names it. After
//! it, rows have only the columns of their groups.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::expression::Expression;
use super::reducers::Reducer;
use super::request::{Clause, Reduction, Request};
use crate::budget::Budget;
use crate::definition::Definition;
use crate::error::{Result, SearchError, mistake, shown};
use crate::query::Query;
use crate::search::{Input, PAGE_COUNT, unknown_property};
use crate::tables::{Order, Wanted};
use crate::words::without_at;

const COLUMNS_COUNT_MAX: usize = 4096;
const STEPS_COUNT_MAX: usize = 1024;
/// Each `GROUPBY` can nest lists one level deeper.
const GROUPINGS_COUNT_MAX: usize = 16;
const TOO_COMPLEX: SearchError =
    SearchError::Limit("ERR an aggregation has at most 4,096 properties, 1,024 steps, and 16 times GROUPBY");

#[derive(Default)]
pub(super) struct Plan {
    /// The columns that a hit fills.
    pub(super) inputs: Vec<(usize, Input)>,
    /// The columns that a hit fills with the sort value of a field, each with the place of that.
    sort_fields: Vec<(usize, usize)>,
    pub(super) loads_whole: bool,
    pub(super) steps: Vec<Step>,
    /// The names of the columns after the last step.
    pub(super) names: Vec<Bytes>,
}

pub(super) enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    /// Columns, each with whether its order is descending.
    Sort(Vec<(usize, bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
    Group {
        columns: Vec<usize>,
        reducers: Vec<Reducer>,
    },
}

/// What the first step that looks at several rows needs of them.
pub(super) enum Head<'a> {
    /// Only the first ones in the order of these columns.
    Page {
        order: &'a [(usize, bool)],
        end: usize,
    },
    /// Only how many have the same values in these columns.
    Counts {
        columns: &'a [usize],
    },
    /// Only [some rows](super::witnesses) of each group.
    Witnesses {
        columns: &'a [usize],
        reducers: &'a [Reducer],
    },
    Other,
}

struct Planner<'a> {
    plan: Plan,
    request: &'a Request<'a>,
    query: &'a Query,
    definition: &'a Definition,
    budget: &'a Budget,
    groupings_count: usize,
}

impl Plan {
    pub(super) fn new(request: &Request<'_>, query: &Query, definition: &Definition, budget: &Budget) -> Result<Plan> {
        if request.clauses.len() > STEPS_COUNT_MAX {
            return Err(TOO_COMPLEX);
        }
        let mut planner = Planner { plan: Plan::default(), request, query, definition, budget, groupings_count: 0 };
        for (name, probe) in query.distances() {
            planner.load(name, Input::Distance(probe))?;
        }
        if request.has_scores {
            planner.load(&"__score".into(), Input::Score)?;
        }
        request.clauses.iter().try_for_each(|clause| planner.add(clause))?;
        let mut plan = planner.plan;
        // As in Redis, sorted rows without a limit are one page.
        let last = plan.steps.iter().rfind(|step| !step.is_on_one_row());
        if matches!(last, Some(Step::Sort(_))) && request.paging.is_none() {
            plan.steps.push(Step::Limit { offset: 0, count: PAGE_COUNT });
        }
        Ok(plan)
    }

    /// Only `APPLY` and `FILTER` come before the head.
    pub(super) fn head(&self) -> Head<'_> {
        let first = self.steps.iter().position(|step| !step.is_on_one_row()).unwrap_or(self.steps.len());
        match &self.steps[first..] {
            [step, ..] if let Some(end) = step.page_end() => Head::Page { order: &[], end },
            [Step::Sort(order), next, ..] if let Some(end) = next.page_end() => Head::Page { order, end },
            [Step::Group { columns, reducers }, ..] if reducers.iter().all(|one| matches!(one, Reducer::Count)) => {
                Head::Counts { columns }
            }
            [Step::Group { columns, reducers }, ..] if !reducers.iter().any(Reducer::needs_all_rows) => {
                Head::Witnesses { columns, reducers }
            }
            _ => Head::Other,
        }
    }

    /// The hits of which the steps need rows.
    pub(super) fn wanted(&self) -> Wanted {
        if self.steps.first().is_some_and(Step::is_on_one_row) {
            return Wanted::All;
        }

        let field_of = |column: usize| self.sort_fields.iter().find(|(other, _)| *other == column).map(|pair| pair.1);
        let is_score =
            |column: usize| self.inputs.iter().any(|pair| matches!(pair, (other, Input::Score) if *other == column));
        match self.head() {
            Head::Page { order: [], end } => Wanted::First(end, Order::Key),
            Head::Page { order: &[(column, is_descending)], end } => match field_of(column) {
                Some(field) => Wanted::First(end, Order::Field { field, is_descending }),
                None if is_descending && is_score(column) => Wanted::First(end, Order::Score),
                None => Wanted::All,
            },
            Head::Counts { columns: [] } => Wanted::First(0, Order::Key),
            Head::Counts { columns: &[column] } => field_of(column).map_or(Wanted::All, Wanted::CountsBy),
            Head::Page { .. } | Head::Counts { .. } | Head::Witnesses { .. } | Head::Other => Wanted::All,
        }
    }

    /// The number of columns up to the last one that a hit fills.
    pub(super) fn inputs_count(&self) -> usize {
        self.inputs.iter().map(|(column, _)| column + 1).max().unwrap_or(0)
    }
}

impl Step {
    /// If it is a `LIMIT`, the number of rows up to the last one that it lets pass.
    pub(super) fn page_end(&self) -> Option<usize> {
        if let Step::Limit { offset, count } = self { Some(offset.saturating_add(*count)) } else { None }
    }

    fn is_on_one_row(&self) -> bool {
        matches!(self, Step::Apply(..) | Step::Filter(_))
    }
}

impl Planner<'_> {
    fn add(&mut self, clause: &Clause<'_>) -> Result {
        let step = match clause {
            Clause::LoadWhole | Clause::Load(_) if self.groupings_count > 0 => {
                return Err(mistake("LOAD cannot be applied after GROUPBY"));
            }
            Clause::LoadWhole => {
                self.plan.loads_whole = true;
                return Ok(());
            }
            Clause::Load(names) => return names.iter().try_for_each(|(name, alias)| self.load_named(name, *alias)),
            Clause::Apply { expression, alias } => {
                Step::Apply(self.expression(expression)?, self.column_for(alias.unwrap_or(expression))?)
            }
            Clause::Filter(expression) => Step::Filter(self.expression(expression)?),
            Clause::Sort(names) => self.sort(names)?,
            Clause::Limit { offset, count } => Step::Limit { offset: *offset, count: *count },
            Clause::Group { names, reductions } => self.group(names, reductions)?,
        };
        self.plan.steps.push(step);
        Ok(())
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression> {
        let options = &self.request.options;
        let budget = self.budget;
        Expression::parse(text, options, budget, &mut |name| self.resolve(name))
    }

    fn sort(&mut self, names: &[(Bytes, bool)]) -> Result<Step> {
        let mut columns: Vec<(usize, bool)> = Vec::new();
        for (name, is_descending) in names {
            let column = self.resolve(name)?;
            // A second mention decides nothing, but would take time.
            if columns.iter().all(|(other, _)| *other != column) {
                columns.push((column, *is_descending));
            }
        }
        Ok(Step::Sort(columns))
    }

    fn group(&mut self, names: &[Bytes], reductions: &[Reduction<'_>]) -> Result<Step> {
        if self.groupings_count == GROUPINGS_COUNT_MAX || names.len() + reductions.len() > COLUMNS_COUNT_MAX {
            return Err(TOO_COMPLEX);
        }
        let mut results: Vec<Bytes> = names.iter().map(without_at).collect();
        let columns = results.iter().map(|name| self.resolve(name)).collect::<Result<_>>()?;
        let mut reducers = Vec::new();
        for reduction in reductions {
            reducers.push(Reducer::parse(reduction, &mut |name| self.resolve(&without_at(name)))?);
            results.push(reduction.alias.cloned().unwrap_or_else(|| default_name(reduction)));
        }
        let mut distinct = BTreeSet::new();
        if let Some(name) = results.iter().find(|name| !distinct.insert(*name)) {
            return Err(mistake(format!("Property `{}` specified more than once", shown(name))));
        }
        self.groupings_count += 1;
        self.plan.names = results;
        Ok(Step::Group { columns, reducers })
    }

    fn load_named(&mut self, name: &Bytes, alias: Option<&Bytes>) -> Result {
        let name = without_at(name);
        let input = match &name[..] {
            b"__key" => Input::Key,
            b"__score" if self.request.has_scores => Input::Score,
            _ => Input::loaded(&name, self.query, self.definition, self.budget)?,
        };
        self.load(alias.unwrap_or(&name), input).map(drop)
    }

    fn load(&mut self, name: &Bytes, input: Input) -> Result<usize> {
        let column = self.column_for(name)?;
        self.plan.inputs.retain(|(other, _)| *other != column);
        self.plan.sort_fields.retain(|(other, _)| *other != column);
        self.plan.inputs.push((column, input));
        Ok(column)
    }

    /// The column of a property that a step reads.
    fn resolve(&mut self, name: &Bytes) -> Result<usize> {
        if let Some(column) = self.find(name)? {
            return Ok(column);
        }
        match self.definition.position(name) {
            _ if self.groupings_count > 0 => Err(unknown_property(name)),
            Some(field) if !self.plan.loads_whole => {
                let column = self.load(name, Input::Scalar(self.definition.fields[field].sort_property()))?;
                self.plan.sort_fields.push((column, field));
                Ok(column)
            }
            None if !self.plan.loads_whole && name != "__key" => Err(unknown_property(name)),
            _ => self.load_named(name, None).and_then(|()| self.column_for(name)),
        }
    }

    /// The column that has this name, or else a new one.
    fn column_for(&mut self, name: &Bytes) -> Result<usize> {
        if let Some(column) = self.find(name)? {
            return Ok(column);
        }
        if self.plan.names.len() == COLUMNS_COUNT_MAX {
            return Err(TOO_COMPLEX);
        }
        self.plan.names.push(name.clone());
        Ok(self.plan.names.len() - 1)
    }

    fn find(&self, name: &Bytes) -> Result<Option<usize>> {
        self.budget.spend(self.plan.names.len())?;
        Ok(self.plan.names.iter().position(|other| other == name))
    }
}

/// The name that Redis gives to a reduction without `AS`.
fn default_name(reduction: &Reduction<'_>) -> Bytes {
    let arguments: Vec<Bytes> = reduction.arguments.iter().map(without_at).collect();
    [b"__generated_alias", &reduction.function[..], &arguments.join(&b',')].concat().to_ascii_lowercase().into()
}
