//! The functions of `REDUCE`.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Row;
use super::request::Reduction;
use crate::error::{Result, mistake, shown, unsupported};
use crate::value::Value;
use crate::words::{Words, parse_number};

/// A number names a column.
pub(super) enum Reducer {
    Count,
    CountDistinct(usize),
    /// A function of the values that are numbers.
    OfNumbers(usize, fn(&[f64]) -> f64),
    Quantile(usize, f64),
    /// The distinct values.
    List(usize),
    /// The value of the first row, in the order of another column if that is given, with whether
    /// the order is descending.
    First(usize, Option<(usize, bool)>),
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
            b"SUM" => Reducer::OfNumbers(column(&mut words)?, |all| all.iter().sum()),
            b"MIN" => Reducer::OfNumbers(column(&mut words)?, |all| all.iter().copied().fold(f64::INFINITY, f64::min)),
            b"MAX" => Reducer::OfNumbers(column(&mut words)?, |all| all.iter().copied().fold(-f64::INFINITY, f64::max)),
            b"AVG" => Reducer::OfNumbers(column(&mut words)?, mean),
            b"STDDEV" => Reducer::OfNumbers(column(&mut words)?, standard_deviation),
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

    /// A group has at least one row.
    pub(super) fn reduce(&self, rows: &[&Row]) -> Value {
        let values = |column: usize| rows.iter().map(move |row| row.get(column)).filter(|value| !value.is_null());
        let numbers = |column| values(column).filter_map(Value::to_number).collect::<Vec<f64>>();
        match *self {
            Reducer::Count => Value::Number(rows.len() as f64),
            Reducer::CountDistinct(column) => Value::Number(BTreeSet::from_iter(values(column)).len() as f64),
            Reducer::OfNumbers(column, function) => Value::Number(function(&numbers(column))),
            Reducer::Quantile(column, share) => Value::Number(quantile(numbers(column), share)),
            Reducer::List(column) => Value::List(BTreeSet::from_iter(values(column)).into_iter().cloned().collect()),
            Reducer::First(column, order) => {
                let least =
                    |(by, is_descending)| rows.iter().min_by(|a, b| a.get(by).sort_order(b.get(by), is_descending));
                match order.and_then(least).unwrap_or(&rows[0]).get(column) {
                    Value::Absent => Value::Null,
                    value => value.clone(),
                }
            }
        }
    }
}

fn mean(all: &[f64]) -> f64 {
    all.iter().sum::<f64>() / all.len() as f64
}

/// The standard deviation of a sample.
fn standard_deviation(all: &[f64]) -> f64 {
    if all.len() < 2 {
        return 0.0;
    }
    let mean = mean(all);
    (all.iter().map(|number| (number - mean) * (number - mean)).sum::<f64>() / (all.len() - 1) as f64).sqrt()
}

/// The least number that this share of all does not exceed.
fn quantile(mut all: Vec<f64>, share: f64) -> f64 {
    all.sort_unstable_by(f64::total_cmp);
    let rank = (share * all.len() as f64).ceil() as usize;
    all.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}
