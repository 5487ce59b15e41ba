//! `FT.SEARCH`: sorts the hits, and returns one page of them.

use bstr::ByteSlice as _;
use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use crate::best::Best;
use crate::budget::Budget;
use crate::definition::{Definition, Property};
use crate::error::{Result, SearchError, mistake, shown};
use crate::options::{Options, Proximity};
use crate::path::PATTERN_BYTES_MAX;
use crate::query::{Node, Parser, Query};
use crate::reply::{self, Found, Properties};
use crate::scan::{Hit, Index, Scan};
use crate::value::Value;
use crate::words::{Words, without_at};

/// The size of a page without `LIMIT`.
pub(crate) const PAGE_COUNT: usize = 10;

#[derive(Default)]
struct Request<'a> {
    options: Options,
    has_no_content: bool,
    has_scores: bool,
    /// The names after `RETURN`, with their aliases.
    returned: Option<Vec<(&'a Bytes, Option<&'a Bytes>)>>,
    /// The name after `SORTBY`, and whether the order is descending.
    order: Option<(Bytes, bool)>,
    offset: usize,
    count: usize,
    /// The arguments of each `FILTER` and `GEOFILTER`.
    filters: Vec<&'a [Bytes]>,
}

/// Where a hit has a value.
pub(crate) enum Input {
    Key,
    Score,
    Distance(usize),
    Property(Property),
    /// A property, or its first item if it is an array.
    Scalar(Property),
}

impl Input {
    /// What `RETURN` and `LOAD` mean by a name.
    pub(crate) fn loaded(name: &Bytes, query: &Query, definition: &Definition, budget: &Budget) -> Result<Input> {
        // A path is much larger when it is parsed, above all if it has regular expressions.
        budget.hold(size_of::<Input>() + 128 * name.len() + name.find_iter("=~").count() * PATTERN_BYTES_MAX)?;
        budget.spend(definition.fields.len() + query.probes.len())?;
        match query.distance_named(name) {
            Some(probe) => Ok(Input::Distance(probe)),
            None => definition.property(name).map(Input::Property),
        }
    }

    pub(crate) fn of(&self, hit: &Hit<'_>, budget: &Budget) -> Result<Value> {
        Ok(match self {
            Input::Key => Value::Text(Bytes::copy_from_slice(hit.document.key)),
            Input::Score => Value::Number(hit.score),
            Input::Distance(probe) => hit.distance(*probe),
            Input::Property(property) => hit.document.value(property, budget)?,
            Input::Scalar(property) => hit.document.sort_value(property, budget)?,
        })
    }
}

pub(crate) fn unknown_property(name: &[u8]) -> SearchError {
    mistake(format!("Property `{}` not loaded nor in schema", shown(name)))
}

/// Reads the offset and the count of `LIMIT`.
pub(crate) fn read_limit(words: &mut Words<'_>) -> Result<(usize, usize)> {
    match (words.count()?, words.count()?) {
        (1.., 0) => Err(words.bad("the offset must be 0 if the count is 0")),
        limit => Ok(limit),
    }
}

impl<'a> Request<'a> {
    fn read(mut words: Words<'a>) -> Result<Request<'a>> {
        let mut request = Request { count: PAGE_COUNT, ..Request::default() };
        while let Some(keyword) = words.keyword() {
            match &keyword[..] {
                b"NOCONTENT" => request.has_no_content = true,
                b"WITHSCORES" => request.has_scores = true,
                b"RETURN" => request.returned = Some(words.aliased_list()?),
                b"SORTBY" => request.order = Some((without_at(words.value()?), words.direction())),
                b"LIMIT" => (request.offset, request.count) = read_limit(&mut words)?,
                b"FILTER" => request.filters.push(words.several(3)?),
                b"GEOFILTER" => request.filters.push(words.several(5)?),
                _ => request.options.read(&keyword, &mut words)?,
            }
        }
        request.has_no_content |= request.returned.as_ref().is_some_and(Vec::is_empty);
        Ok(request)
    }

    fn query(&self, text: &[u8], definition: &Definition, budget: &Budget) -> Result<Query> {
        let parser = Parser::new(text, definition, &self.options, budget);
        let filter = |arguments: &&'a [Bytes]| match arguments {
            [name, min, max] => parser.range(name, min, max),
            [name, longitude, latitude, radius, unit] => {
                parser.circle(name, [longitude, latitude, radius, unit].map(|word| &word[..]))
            }
            _ => unreachable!("a filter has three or five arguments"),
        };
        let mut parts: Vec<Node> = self.filters.iter().map(filter).collect::<Result<_>>()?;
        let query = parser.parse()?;
        parts.push(query.filter);
        Ok(Query { filter: Node::All(parts, Proximity::default()), ..query })
    }

    /// What the hits are sorted by, and whether the order is descending.
    fn order(&self, query: &Query, definition: &Definition) -> Result<(Input, bool)> {
        let Some((name, is_descending)) = &self.order else {
            return Ok(query.nearest.map_or((Input::Score, true), |nearest| (Input::Distance(nearest.probe), false)));
        };
        let field = || Some(Input::Scalar(definition.field(name)?.sort_property()));
        let input = query.distance_named(name).map(Input::Distance).or_else(field);
        Ok((input.ok_or_else(|| unknown_property(name))?, *is_descending))
    }

    /// The properties that are returned by name. Without `RETURN`, these are the distances, and
    /// the sort key if the document does not have it under that name.
    fn inputs(&self, query: &Query, definition: &Definition, budget: &Budget) -> Result<Vec<(Bytes, Input)>> {
        let implied = || {
            let sort_key = self.order.iter().map(|(name, _)| name);
            let sort_key = sort_key.filter(|name| {
                definition.field(name).is_some_and(|field| definition.is_json || field.identifier != **name)
            });
            query.distances().map(|(name, _)| name).chain(sort_key).map(|name| (name, None)).collect()
        };
        let mut inputs = Vec::new();
        for (name, alias) in self.returned.clone().unwrap_or_else(implied) {
            inputs.push((alias.unwrap_or(name).clone(), Input::loaded(name, query, definition, budget)?));
        }
        Ok(inputs)
    }

    fn found(&self, hit: &Hit<'_>, inputs: &[(Bytes, Input)], budget: &Budget) -> Result<Found> {
        budget.hold(size_of::<Found>() + hit.document.key.len())?;
        let mut found = Found { key: Some(Bytes::copy_from_slice(hit.document.key)), ..Found::default() };
        found.score = self.has_scores.then_some(hit.score);
        if self.has_no_content {
            return Ok(found);
        }
        let mut properties = Properties::new();
        for (name, input) in inputs {
            let value = input.of(hit, budget)?;
            budget.hold(size_of::<Frame>() + name.len() + value.size_bytes())?;
            properties.push((name.clone(), value));
        }
        if self.returned.is_none() {
            let mut whole = hit.document.whole(budget)?;
            whole.retain(|(name, _)| inputs.iter().all(|(other, _)| other != name));
            budget.hold(reply::size_bytes(&whole))?;
            properties.extend(whole);
        }
        found.properties = Some(properties);
        Ok(found)
    }
}

impl Index {
    /// Answers `FT.SEARCH`. The words are those after the name of the index.
    pub fn search(&self, words: &[Bytes], protocol: Protocol) -> Result<Frame> {
        let mut words = Words::new(words);
        let text = words.value()?;
        let request = Request::read(words)?;
        let budget = &Budget::new(self.limits, request.options.timeout);
        let query = &request.query(text, &self.definition, budget)?;
        let (order, is_descending) = request.order(query, &self.definition)?;
        let inputs = request.inputs(query, &self.definition, budget)?;

        let needs_scores = request.count > 0 && (request.has_scores || matches!(order, Input::Score));
        let mut best = Best::new(request.offset.saturating_add(request.count), is_descending, budget);
        let mut total_count = 0;
        Scan { index: self, query, options: &request.options, budget, needs_scores }.for_each_hit(&mut |hit| {
            total_count += 1;
            best.add(order.of(&hit, budget)?, hit)
        })?;
        let page = best.finish().skip(request.offset).map(|hit| request.found(&hit, &inputs, budget));
        Ok(reply::results(total_count, page.collect::<Result<_>>()?, protocol))
    }
}
