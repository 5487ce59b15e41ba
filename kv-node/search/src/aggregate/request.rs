//! Reads the words of `FT.AGGREGATE`. Their names are resolved later, because the query and its
//! parameters must be known first.

use std::time::Duration;

use bytes::Bytes;

use super::Paging;
use crate::error::Result;
use crate::options::Options;
use crate::search::read_limit;
use crate::words::{Words, without_at};

/// The rows of one reply of a cursor without `COUNT`.
const CURSOR_COUNT: usize = 1000;

#[derive(Default)]
pub(super) struct Request<'a> {
    pub(super) options: Options,
    pub(super) has_scores: bool,
    pub(super) clauses: Vec<Clause<'a>>,
    pub(super) paging: Option<Paging>,
}

pub(super) enum Clause<'a> {
    LoadWhole,
    /// Names with their aliases.
    Load(Vec<(&'a Bytes, Option<&'a Bytes>)>),
    Apply {
        expression: &'a Bytes,
        alias: Option<&'a Bytes>,
    },
    Filter(&'a Bytes),
    /// Names, each with whether its order is descending.
    Sort(Vec<(Bytes, bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
    Group {
        names: &'a [Bytes],
        reductions: Vec<Reduction<'a>>,
    },
}

/// One `REDUCE`.
pub(super) struct Reduction<'a> {
    pub(super) function: &'a Bytes,
    pub(super) arguments: &'a [Bytes],
    pub(super) alias: Option<&'a Bytes>,
}

impl<'a> Request<'a> {
    pub(super) fn read(mut words: Words<'a>) -> Result<Request<'a>> {
        let mut request = Request::default();
        while let Some(keyword) = words.keyword() {
            let clauses = &mut request.clauses;
            match &keyword[..] {
                b"LOAD" if words.accept("*") => clauses.push(Clause::LoadWhole),
                b"LOAD" => clauses.push(Clause::Load(words.aliased_list()?)),
                b"APPLY" => clauses.push(Clause::Apply { expression: words.value()?, alias: words.alias()? }),
                b"FILTER" => clauses.push(Clause::Filter(words.value()?)),
                b"SORTBY" => read_sort(&mut words, clauses)?,
                b"LIMIT" => {
                    let (offset, count) = read_limit(&mut words)?;
                    clauses.push(Clause::Limit { offset, count });
                }
                b"GROUPBY" => clauses.push(read_group(&mut words)?),
                b"ADDSCORES" => request.has_scores = true,
                b"WITHCURSOR" => request.paging = Some(read_paging(&mut words)?),
                _ => request.options.read(&keyword, &mut words)?,
            }
        }
        Ok(request)
    }
}

fn read_sort<'a>(words: &mut Words<'a>, clauses: &mut Vec<Clause<'a>>) -> Result {
    let mut list = Words::new(words.list()?);
    let mut names = Vec::new();
    while !list.is_empty() {
        names.push((without_at(list.value()?), list.direction()));
    }
    // As in Redis, a `LIMIT` directly before it applies to the sorted rows, unless it ends a sort.
    let follows_limit = match clauses[..] {
        [.., Clause::Sort(_), Clause::Limit { .. }] => false,
        [.., Clause::Limit { .. }] => true,
        _ => false,
    };
    clauses.insert(clauses.len() - usize::from(follows_limit), Clause::Sort(names));
    if words.accept("MAX")
        && let count @ 1.. = words.count()?
    {
        clauses.push(Clause::Limit { offset: 0, count });
    }
    Ok(())
}

fn read_group<'a>(words: &mut Words<'a>) -> Result<Clause<'a>> {
    let names = words.list()?;
    let mut reductions = Vec::new();
    while words.accept("REDUCE") {
        reductions.push(Reduction { function: words.value()?, arguments: words.list()?, alias: words.alias()? });
    }
    Ok(Clause::Group { names, reductions })
}

fn read_paging(words: &mut Words<'_>) -> Result<Paging> {
    let mut paging = Paging { count: CURSOR_COUNT, idle_time_max: None };
    loop {
        if words.accept("COUNT") {
            paging.count = words.count()?;
            if paging.count == 0 {
                return Err(words.bad("expected at least 1"));
            }
        } else if words.accept("MAXIDLE") {
            // redis-py sends a fraction.
            paging.idle_time_max = Some(Duration::from_millis(words.number()? as u64)).filter(|time| !time.is_zero());
        } else {
            return Ok(paging);
        }
    }
}
