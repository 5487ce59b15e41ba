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
        let last = plan.steps.iter().rfind(|step| !matches!(step, Step::Apply(..) | Step::Filter(_)));
        if matches!(last, Some(Step::Sort(_))) && request.paging.is_none() {
            plan.steps.push(Step::Limit { offset: 0, count: PAGE_COUNT });
        }
        Ok(plan)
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
        self.plan.inputs.push((column, input));
        Ok(column)
    }

    /// The column of a property that a step reads.
    fn resolve(&mut self, name: &Bytes) -> Result<usize> {
        if let Some(column) = self.find(name)? {
            return Ok(column);
        }
        match self.definition.field(name) {
            _ if self.groupings_count > 0 => Err(unknown_property(name)),
            Some(field) if !self.plan.loads_whole => self.load(name, Input::Scalar(field.sort_property())),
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
