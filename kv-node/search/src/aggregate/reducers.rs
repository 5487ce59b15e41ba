//! The functions of `REDUCE`.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Row;
use super::request::Reduction;
use crate::budget::Budget;
use crate::error::{Result, mistake, shown, unsupported};
use crate::value::Value;
use crate::words::{Words, parse_number};

/// A number names a column.
#[derive(Clone, Copy)]
pub(super) enum Reducer {
    Count,
    CountDistinct(usize),
    Sum(usize),
    Min(usize),
    Max(usize),
    Mean(usize),
    StandardDeviation(usize),
    Quantile(usize, f64),
    /// The distinct values.
    List(usize),
    /// The value of the first row, in the order of another column if that is given, with whether
    /// the order is descending.
    First(usize, Option<(usize, bool)>),
}

/// What a reducer has kept of the rows of one group.
pub(super) struct Accumulator {
    reducer: Reducer,
    /// The rows, or the numbers, that it has seen.
    count: u64,
    number: f64,
    kept: Kept,
}

enum Kept {
    Nothing,
    Numbers(Vec<f64>),
    Distinct(BTreeSet<Value>),
    /// The value of the first row so far, and the value that orders it.
    First(Box<[Value; 2]>),
}

impl Reducer {
    /// `resolve` finds the column of a property.
    pub(super) fn parse(
        reduction: &Reduction<'_>,
        resolve: &mut dyn FnMut(&Bytes) -> Result<usize>,
    ) -> Result<Reducer> {
        let bad = || mistake(format!("Bad arguments for {}", shown(reduction.function)));
        let mut words = Words::new(reduction.arguments);
        let mut column = |words: &mut Words<'_>| resolve(words.value().map_err(|_| bad())?);
        let reducer = match &reduction.function.to_ascii_uppercase()[..] {
            b"COUNT" => Reducer::Count,
            b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => Reducer::CountDistinct(column(&mut words)?),
            b"SUM" => Reducer::Sum(column(&mut words)?),
            b"MIN" => Reducer::Min(column(&mut words)?),
            b"MAX" => Reducer::Max(column(&mut words)?),
            b"AVG" => Reducer::Mean(column(&mut words)?),
            b"STDDEV" => Reducer::StandardDeviation(column(&mut words)?),
            b"QUANTILE" => {
                let column = column(&mut words)?;
                let share = words.value().ok().and_then(|share| parse_number(share));
                Reducer::Quantile(column, share.filter(|share| (0.0..=1.0).contains(share)).ok_or_else(bad)?)
            }
            b"TOLIST" => Reducer::List(column(&mut words)?),
            b"FIRST_VALUE" => {
                let returned = column(&mut words)?;
                let order = if words.accept("BY") { Some((column(&mut words)?, words.direction())) } else { None };
                Reducer::First(returned, order)
            }
            _ => return Err(unsupported("reducer", reduction.function)),
        };
        if words.is_empty() { Ok(reducer) } else { Err(bad()) }
    }

    /// Whether its result can depend on every row of a group. That of a sum also depends on their
    /// order, because each addition rounds.
    pub(super) fn needs_all_rows(&self) -> bool {
        matches!(self, Reducer::Sum(_) | Reducer::Mean(_) | Reducer::StandardDeviation(_) | Reducer::Quantile(..))
    }

    pub(super) fn start(&self) -> Accumulator {
        let number = match self {
            Reducer::Min(_) => f64::INFINITY,
            Reducer::Max(_) => f64::NEG_INFINITY,
            _ => -0.0,
        };
        let kept = match self {
            Reducer::StandardDeviation(_) | Reducer::Quantile(..) => Kept::Numbers(Vec::new()),
            Reducer::CountDistinct(_) | Reducer::List(_) => Kept::Distinct(BTreeSet::new()),
            Reducer::Count | Reducer::Sum(_) | Reducer::Mean(_) => Kept::Nothing,
            Reducer::Min(_) | Reducer::Max(_) | Reducer::First(..) => Kept::Nothing,
        };
        Accumulator { reducer: *self, count: 0, number, kept }
    }
}

impl Accumulator {
    /// Only a count takes a row that stands for several hits.
    pub(super) fn add(&mut self, row: &Row, hits_count: u64, budget: &Budget) -> Result {
        match (self.reducer, &mut self.kept) {
            (Reducer::Count, _) => self.count += hits_count,
            // Unlike `f64::min`, this says which of 0 and -0 stays: the earlier one.
            (Reducer::Min(column), _) if let Some(less) = row.get(column).to_number().filter(|n| *n < self.number) => {
                self.number = less;
            }
            (Reducer::Max(column), _) if let Some(more) = row.get(column).to_number().filter(|n| *n > self.number) => {
                self.number = more;
            }
            (Reducer::Sum(column) | Reducer::Mean(column), _) if let Some(number) = row.get(column).to_number() => {
                self.number += number;
                self.count += 1;
            }
            (Reducer::StandardDeviation(column) | Reducer::Quantile(column, _), Kept::Numbers(all)) => {
                budget.hold(2 * size_of::<f64>())?;
                all.extend(row.get(column).to_number());
            }
            (Reducer::CountDistinct(column) | Reducer::List(column), Kept::Distinct(all))
                if !row.get(column).is_null() =>
            {
                let value = row.get(column);
                budget.hold(size_of::<Value>() + value.size_bytes())?;
                budget.release(all.replace(value.clone()).map_or(0, |equal| size_of::<Value>() + equal.size_bytes()));
            }
            (Reducer::First(column, order), kept) => {
                let (rank, is_descending) = order.map_or((&Value::Absent, false), |(by, down)| (row.get(by), down));
                if let Kept::First(first) = kept {
                    if rank.sort_order(&first[1], is_descending).is_ge() {
                        return Ok(());
                    }
                    budget.release(first.iter().map(Value::size_bytes).sum());
                }
                budget.hold(row.get(column).size_bytes() + rank.size_bytes())?;
                *kept = Kept::First(Box::new([row.get(column).clone(), rank.clone()]));
            }
            _ => {}
        }
        Ok(())
    }

    /// It must have got a row.
    pub(super) fn finish(self) -> Value {
        match (self.reducer, self.kept) {
            (Reducer::Count, _) => Value::Number(self.count as f64),
            (Reducer::Mean(_), _) => Value::Number(self.number / self.count as f64),
            (_, Kept::Nothing) => Value::Number(self.number),
            (Reducer::Quantile(_, share), Kept::Numbers(all)) => Value::Number(quantile(all, share)),
            (_, Kept::Numbers(all)) => Value::Number(standard_deviation(&all)),
            (Reducer::List(_), Kept::Distinct(all)) => Value::List(all.into_iter().collect()),
            (_, Kept::Distinct(all)) => Value::Number(all.len() as f64),
            (_, Kept::First(first)) => {
                let [value, _] = *first;
                value
            }
        }
    }
}

/// The standard deviation of a sample.
fn standard_deviation(all: &[f64]) -> f64 {
    if all.len() < 2 {
        return 0.0;
    }
    let mean = all.iter().sum::<f64>() / all.len() as f64;
    (all.iter().map(|number| (number - mean) * (number - mean)).sum::<f64>() / (all.len() - 1) as f64).sqrt()
}

/// The least number that this share of all does not exceed.
fn quantile(mut all: Vec<f64>, share: f64) -> f64 {
    all.sort_unstable_by(f64::total_cmp);
    let rank = (share * all.len() as f64).ceil() as usize;
    all.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}
