//! `FT.SEARCH`: sorts the hits, and returns one page of them.

use std::time::Duration;

use bstr::ByteSlice as _;
use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use crate::best::Best;
use crate::budget::{Budget, Limits};
use crate::definition::{Definition, Flag, Property};
use crate::error::{Result, SearchError, mistake, shown};
use crate::highlight::{Highlight, Markup, Summary};
use crate::index::Index;
use crate::options::{Options, Proximity};
use crate::parts::{Part, PartRow};
use crate::path::PATTERN_BYTES_MAX;
use crate::query::{Node, Parser, Query};
use crate::reply::{self, Found, Properties};
use crate::scan::{Hit, Scan};
use crate::tables::{Order, Wanted};
use crate::value::Value;
use crate::words::{Words, without_at};

/// The size of a page without `LIMIT`.
pub(crate) const PAGE_COUNT: usize = 10;

#[derive(Default)]
struct Request<'a> {
    options: Options,
    has_no_content: bool,
    has_scores: bool,
    has_sort_keys: bool,
    markup: Markup<'a>,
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
                b"WITHSORTKEYS" => request.has_sort_keys = true,
                b"HIGHLIGHT" => request.markup.highlight = Some(Highlight::read(&mut words)?),
                b"SUMMARIZE" => request.markup.summary = Some(Summary::read(&mut words)?),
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

    /// Whether `WITHSORTKEYS` shows a number as a text. Redis does that if it takes the sort key
    /// from a whole hash that it returns.
    fn has_sort_key_in_content(&self, definition: &Definition) -> bool {
        let field = self.order.as_ref().and_then(|(name, _)| definition.field(name));
        let returns_hash = !definition.is_json && self.returned.is_none() && !self.has_no_content;
        returns_hash && field.is_some_and(|field| field.name == field.identifier && !field.has(Flag::Sortable))
    }

    /// The properties that are returned by name. Without `RETURN`, these are the distances, and
    /// the sort key if the document does not have it under that name.
    fn inputs(&self, query: &Query, definition: &Definition, budget: &Budget) -> Result<Vec<Returned>> {
        let implied = || {
            let sort_key = self.order.iter().map(|(name, _)| name);
            let sort_key = sort_key.filter(|name| {
                definition.field(name).is_some_and(|field| definition.is_json || field.identifier != **name)
            });
            query.distances().map(|(name, _)| name).chain(sort_key).map(|name| (name, None)).collect()
        };
        let mut inputs = Vec::new();
        for (name, alias) in self.returned.clone().unwrap_or_else(implied) {
            let input = Input::loaded(name, query, definition, budget)?;
            inputs.push(Returned { name: name.clone(), alias: alias.unwrap_or(name).clone(), input });
        }
        Ok(inputs)
    }
}

/// A property that is loaded by its name, and returned under its alias.
struct Returned {
    name: Bytes,
    alias: Bytes,
    input: Input,
}

/// A request that is understood, with its budget.
pub(crate) struct Search<'a> {
    request: Request<'a>,
    pub(crate) query: Query,
    pub(crate) budget: Budget,
    order: Input,
    is_descending: bool,
    has_sort_key_in_content: bool,
    inputs: Vec<Returned>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(words: &'a [Bytes], definition: &Definition, limits: Limits) -> Result<Search<'a>> {
        let mut words = Words::new(words);
        let text = words.value()?;
        let request = Request::read(words)?;
        let budget = Budget::start(limits, request.options.timeout)?;
        let query = request.query(text, definition, &budget)?;
        let (order, is_descending) = request.order(&query, definition)?;
        let inputs = request.inputs(&query, definition, &budget)?;
        request.markup.check(definition, &budget)?;
        let has_sort_key_in_content = request.has_sort_key_in_content(definition);
        Ok(Search { request, query, budget, order, is_descending, has_sort_key_in_content, inputs })
    }

    /// The `TIMEOUT` of a request, if it is valid and has one.
    pub(crate) fn timeout(words: &[Bytes]) -> Option<Duration> {
        Request::read(Words::new(words.get(1..)?)).ok()?.options.timeout
    }

    pub(crate) fn answer(&self, index: &Index, protocol: Protocol) -> Result<Frame> {
        let scan = self.scan(index)?;
        let (total_count, best) = self.best(&scan, self.page_end())?;
        let page = best.skip(self.request.offset).map(|hit| {
            let rank = if self.request.has_sort_keys { self.order.of(&hit, &self.budget)? } else { Value::Absent };
            self.budget.hold(size_of::<Found>() + hit.document.key.len() + rank.size_bytes())?;
            let properties = self.properties(&hit, &index.definition)?;
            Ok(self.found(Bytes::copy_from_slice(hit.document.key), hit.score, &rank, properties))
        });
        Ok(reply::results(total_count as usize, page.collect::<Result<_>>()?, protocol))
    }

    /// A row for each hit that can be on the page, with its rank and its score. Of the nearest
    /// documents of a shard, any can be.
    pub(crate) fn part(&self, index: &Index) -> Result<Part> {
        let scan = self.scan(index)?;
        let (total_count, best) =
            self.best(&scan, self.query.nearest.map_or(self.page_end(), |nearest| nearest.count))?;
        let row = |hit: Hit<'_>| {
            let rank = self.order.of(&hit, &self.budget)?;
            self.budget.hold(size_of::<PartRow>() + hit.document.key.len() + 2 * rank.size_bytes())?;
            let values = vec![rank, Value::Number(hit.score)];
            Ok(PartRow {
                values,
                properties: self.properties(&hit, &index.definition)?,
                ..PartRow::of(&hit, &self.query)
            })
        };
        Ok(Part { total_count, rows: best.map(row).collect::<Result<_>>()? })
    }

    pub(crate) fn answer_from(&self, Part { total_count, mut rows }: Part, protocol: Protocol) -> Frame {
        fn value(row: &PartRow, at: usize) -> &Value {
            row.values.get(at).unwrap_or(&Value::Absent)
        }
        rows.sort_by(|a, b| value(a, 0).sort_order(value(b, 0), self.is_descending).then_with(|| a.key.cmp(&b.key)));
        let page = rows.into_iter().skip(self.request.offset).take(self.request.count).map(|mut row| {
            let score = value(&row, 1).number().unwrap_or_default();
            let properties = std::mem::take(&mut row.properties);
            self.found(row.key.clone(), score, value(&row, 0), properties)
        });
        reply::results(total_count as usize, page.collect(), protocol)
    }

    fn page_end(&self) -> usize {
        self.request.offset.saturating_add(self.request.count)
    }

    fn scan<'s>(&'s self, index: &'s Index) -> Result<Scan<'s>> {
        let Request { count, has_scores, options, order, .. } = &self.request;
        let is_by_score = matches!(self.order, Input::Score);
        let field = order.as_ref().and_then(|(name, _)| index.definition.position(name));
        let order = match field {
            // Without words, all scores are equal.
            _ if *count == 0 || is_by_score && self.query.words.is_empty() => Some(Order::Key),
            _ if is_by_score => Some(Order::Score),
            Some(field) if matches!(self.order, Input::Scalar(_)) => {
                Some(Order::Field { field, is_descending: self.is_descending })
            }
            _ => None,
        };
        let wanted = order.map_or(Wanted::All, |order| Wanted::First(self.page_end(), order));
        Scan::new(index, &self.query, options, &self.budget, *count > 0 && (*has_scores || is_by_score), wanted)
    }

    /// The number of all hits, and the first ones.
    fn best<'s>(&self, scan: &'s Scan<'_>, count: usize) -> Result<(u64, impl Iterator<Item = Hit<'s>> + use<'s>)> {
        let mut best = Best::new(count, self.is_descending, &self.budget);
        let mut total_count = scan.unread_count;
        scan.for_each_hit(&mut |hit| {
            total_count += 1;
            best.add(self.order.of(&hit, &self.budget)?, hit)
        })?;
        Ok((total_count, best.finish()))
    }

    fn properties(&self, hit: &Hit<'_>, definition: &Definition) -> Result<Properties> {
        let mut properties = Properties::new();
        if self.request.has_no_content {
            return Ok(properties);
        }

        let highlighter = self.request.markup.highlighter(hit.document, definition, &self.query, &self.budget)?;
        let mut add = |name: &[u8], alias: Bytes, mut value: Value| {
            if let Some(highlighter) = &highlighter {
                highlighter.apply(name, &mut value)?;
            }
            self.budget.hold(size_of::<Frame>() + alias.len() + value.size_bytes())?;
            properties.push((alias, value));
            Result::Ok(())
        };

        for Returned { name, alias, input } in &self.inputs {
            add(name, alias.clone(), input.of(hit, &self.budget)?)?;
        }
        if self.request.returned.is_none() {
            for (name, value) in hit.document.whole(&self.budget)? {
                if self.inputs.iter().all(|returned| returned.alias != name) {
                    add(&name, name.clone(), value)?;
                }
            }
        }
        Ok(properties)
    }

    fn found(&self, key: Bytes, score: f64, rank: &Value, properties: Properties) -> Found {
        let Request { has_scores, has_sort_keys, has_no_content, order, .. } = &self.request;
        let sort_key = || match rank {
            _ if order.is_none() => Frame::Null,
            Value::Numeral(_, text) if self.has_sort_key_in_content => Value::Text(text.clone()).to_sort_key(),
            _ => rank.to_sort_key(),
        };
        Found {
            key: Some(key),
            score: has_scores.then_some(score),
            sort_key: has_sort_keys.then(sort_key),
            properties: (!has_no_content).then_some(properties),
        }
    }
}
