//! Parses the clauses of a query that name a field, and the attributes of its parts.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use super::parse::{NODE_BYTES, Parser, Part, Scope, needs_index_empty};
use super::{Nearest, Node, Probe};
use crate::definition::{FieldKind, Flag};
use crate::error::{Result, SearchError, mistake, shown, unsupported};
use crate::geo::Circle;
use crate::reader::{Reader, unescape};
use crate::text::{Pattern, fold};
use crate::words::{is, parse_count, parse_number};

/// Each hit has a distance for each vector of the query.
const PROBES_COUNT_MAX: usize = 1024;
/// The options of approximate searches. An exact search has nothing to tune.
const TUNING: [&str; 5] = ["EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE", "SHARD_K_RATIO"];

/// An operator comes before those that it begins with.
const COMPARISONS: [&str; 6] = ["==", "!=", "<=", ">=", "<", ">"];

impl<'a> Parser<'a> {
    /// Parses what follows an `@`.
    pub(super) fn clause(&mut self, scope: &Scope) -> Part {
        let mut names = vec![self.reader.word()?];
        if let Some(operator) = COMPARISONS.into_iter().find(|operator| self.reader.accept(operator)) {
            return self.comparison(&names[0], operator).map(Some);
        }
        while self.reader.accept("|") {
            self.budget.hold(NODE_BYTES)?;
            names.push(self.reader.word()?);
        }
        self.reader.expect(":")?;
        if let [name] = &names[..] {
            if self.reader.accept("{") {
                return self.tags(name).map(Some);
            }
            if self.reader.accept("[") {
                return self.brackets(name).map(Some);
            }
        }
        self.budget.hold(scope.len())?;
        let mut narrower = vec![false; scope.len()];
        for name in &names {
            if let Some(field) = self.field(name, "TEXT")? {
                narrower[field] = scope[field];
            }
        }
        self.in_fields(&narrower.into())
    }

    /// The place of a field of this type; `None` if no query finds its values. As in Redis, a
    /// wrong name is an error only in dialect 2.
    fn field(&self, name: &[u8], kind: &str) -> Result<Option<usize>> {
        self.budget.spend(self.definition.fields.len())?;
        let found = self.definition.position(name).map(|at| (at, &self.definition.fields[at]));
        match found {
            Some((at, field)) if field.kind.name() == kind => Ok((!field.has(Flag::NoIndex)).then_some(at)),
            _ if !self.options.is_dialect_2 => Ok(None),
            Some(_) => Err(mistake(format!("Expected a {kind} field: '{}' has another type", shown(name)))),
            None => Err(unknown_field(name)),
        }
    }

    /// Parses what follows `ismissing(`.
    pub(super) fn missing(&mut self) -> Result<Node> {
        self.reader.expect("@")?;
        let name = self.reader.word()?;
        self.reader.expect(")")?;
        let field = self.definition.position(&name).ok_or_else(|| unknown_field(&name))?;
        if !self.definition.fields[field].has(Flag::IndexMissing) {
            let name = shown(&name);
            return Err(mistake(format!("'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'")));
        }
        Ok(Node::Missing(field))
    }

    /// Parses what follows a `{`.
    fn tags(&mut self, name: &[u8]) -> Result<Node> {
        let place = self.field(name, "TAG")?;
        let has = |flag| place.is_none_or(|at| self.definition.fields[at].has(flag));
        let is_folded = !has(Flag::CaseSensitive);
        let may_be_empty = has(Flag::IndexEmpty);
        let mut exact = BTreeSet::new();
        let mut patterns = Vec::new();
        loop {
            let pattern = self.tag(is_folded)?;
            self.budget.hold(NODE_BYTES + pattern.size_bytes())?;
            match pattern {
                Pattern::Exact(tag) if tag.is_empty() && !may_be_empty => return Err(needs_index_empty()),
                Pattern::Exact(tag) => _ = exact.insert(tag),
                pattern => patterns.push(pattern),
            }
            if !self.reader.accept("|") {
                self.reader.expect("}")?;
                return Ok(place.map_or(Node::Nothing, |field| Node::Tags { field, exact, patterns }));
            }
        }
    }

    fn tag(&mut self, is_folded: bool) -> Result<Pattern> {
        let in_case = |tag: &[u8]| if is_folded { fold(tag).into_owned() } else { tag.to_vec() };
        let has_star_before = self.reader.accept("*");
        if !has_star_before && self.reader.rest().starts_with(b"w'") {
            self.reader.advance(1);
            let glob = self.reader.quoted()?.unwrap_or_default();
            return self.wildcard(glob, is_folded);
        }
        let tag = if let Some(quoted) = self.reader.quoted()? {
            in_case(&unescape(quoted))
        } else if self.reader.take("$") {
            in_case(&unescape(self.options.parameter(&self.reader.word()?)?))
        } else {
            let written = self.reader.take_until(b"*|}")?;
            if written.is_empty() {
                return Err(self.reader.syntax_error());
            }
            in_case(&unescape(without_last_spaces(written)))
        };
        Ok(Pattern::affix(has_star_before, tag, self.reader.take("*")))
    }

    /// Parses what follows a `[`.
    fn brackets(&mut self, name: &[u8]) -> Result<Node> {
        match self.values()?[..] {
            [keyword, radius, vector] if is(keyword, "VECTOR_RANGE") => {
                let radius = self.number(radius)?;
                if radius < 0.0 {
                    return Err(mistake("the radius of VECTOR_RANGE must not be negative"));
                }
                Ok(Node::Within { probe: self.probe(name, vector)?, radius })
            }
            [only] => self.range(name, only, only),
            [min, max] => self.range(name, min, max),
            [longitude, latitude, radius, unit] => self.circle(name, [longitude, latitude, radius, unit]),
            _ => Err(self.reader.syntax_error()),
        }
    }

    /// The values before a `]`, which is taken too.
    fn values(&mut self) -> Result<Vec<&'a [u8]>> {
        let text = self.reader.take_until(b"]")?;
        self.reader.advance(1);
        self.budget.check_room(text.len() * size_of::<&[u8]>())?;
        Ok(text.split(|byte| byte.is_ascii_whitespace() || *byte == b',').filter(|value| !value.is_empty()).collect())
    }

    pub(crate) fn range(&self, name: &[u8], min: &[u8], max: &[u8]) -> Result<Node> {
        let bound = |text: &[u8]| match text.strip_prefix(b"(") {
            Some(text) => self.number(text).map(Bound::Excluded),
            None => self.number(text).map(Bound::Included),
        };
        let bounds = (bound(min)?, bound(max)?);
        Ok(self.field(name, "NUMERIC")?.map_or(Node::Nothing, |field| Node::Range(field, bounds)))
    }

    pub(crate) fn circle(&self, name: &[u8], mut values: [&'a [u8]; 4]) -> Result<Node> {
        for value in &mut values {
            *value = self.resolve(value)?;
        }
        let circle = Circle::parse(values)?;
        Ok(self.field(name, "GEO")?.map_or(Node::Nothing, |field| Node::InCircle(field, circle)))
    }

    fn comparison(&mut self, name: &[u8], operator: &str) -> Result<Node> {
        self.reader.accept("");
        let text = self.reader.take_while(|byte| byte.is_ascii_alphanumeric() || b"_$.+-".contains(&byte));
        let number = self.number(text)?;
        let bounds = match operator {
            "<" => (Bound::Unbounded, Bound::Excluded(number)),
            "<=" => (Bound::Unbounded, Bound::Included(number)),
            ">" => (Bound::Excluded(number), Bound::Unbounded),
            ">=" => (Bound::Included(number), Bound::Unbounded),
            _ => (Bound::Included(number), Bound::Included(number)),
        };
        let range = self.field(name, "NUMERIC")?.map_or(Node::Nothing, |field| Node::Range(field, bounds));
        Ok(if operator == "!=" { Node::Not(Box::new(range)) } else { range })
    }

    /// A value as it is written, or that of the parameter which it names.
    fn resolve<'t>(&self, text: &'t [u8]) -> Result<&'t [u8]>
    where
        'a: 't,
    {
        let value = if let [b'$', name @ ..] = text { self.options.parameter(name)? } else { text };
        self.budget.spend(value.len()).map(|()| value)
    }

    fn number(&self, text: &[u8]) -> Result<f64> {
        let (sign, text) = match text {
            [b'-', b'$', ..] => (-1.0, self.resolve(&text[1..])?),
            [b'+', b'$', ..] => (1.0, self.resolve(&text[1..])?),
            _ => (1.0, self.resolve(text)?),
        };
        let number = parse_number(text).ok_or_else(|| mistake(format!("Expected a number, not '{}'", shown(text))))?;
        Ok(sign * number)
    }

    /// Adds the vector of a parameter, and returns its place among the probes.
    fn probe(&mut self, name: &[u8], parameter: &[u8]) -> Result<usize> {
        let field = self.definition.position(name).ok_or_else(|| unknown_field(name))?;
        let FieldKind::Vector { shape, .. } = self.definition.fields[field].kind else {
            return Err(mistake(format!("Expected a VECTOR field: '{}' has another type", shown(name))));
        };
        let bytes = self.options.parameter(parameter.strip_prefix(b"$").ok_or_else(|| self.reader.syntax_error())?)?;
        let Some(vector) = shape.decode(bytes) else {
            return Err(mistake(format!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match index's expected \
                 size ({}).",
                bytes.len(),
                shape.bytes()
            )));
        };
        if self.probes.len() == PROBES_COUNT_MAX {
            return Err(SearchError::Limit("ERR a query has at most 1,024 vectors"));
        }
        self.budget.hold(shape.dimensions_count * size_of::<f64>())?;
        self.probes.push(Probe { field, shape, vector, name: None });
        Ok(self.probes.len() - 1)
    }

    /// Parses what follows the `=>` behind the filter.
    pub(super) fn nearest(&mut self) -> Result<Nearest> {
        self.reader.expect("[")?;
        let values = self.values()?;
        let [keyword, count, [b'@', field @ ..], vector, options @ ..] = &values[..] else {
            return Err(self.reader.syntax_error());
        };
        let (options, []) = options.as_chunks() else { return Err(self.reader.syntax_error()) };
        if !is(keyword, "KNN") {
            return Err(unsupported("vector query", keyword));
        }
        let count = parse_count(self.resolve(count)?).ok_or_else(|| mistake("KNN needs a count of neighbors"))?;
        let field = Reader::new(field).word()?;
        let probe = self.probe(&field, vector)?;
        self.probes[probe].name = Some([b"__", &field[..], b"_score"].concat().into());
        for [name, value] in options {
            self.set_vector_option(probe, name, self.resolve(value)?)?;
        }
        for (name, value) in self.attributes()? {
            self.set_vector_option(probe, &name, value)?;
        }
        Ok(Nearest { probe, count })
    }

    fn set_vector_option(&mut self, probe: usize, name: &[u8], value: &[u8]) -> Result {
        if !is(name, "AS") && !is(name, "YIELD_DISTANCE_AS") {
            let is_tuning = TUNING.iter().any(|option| is(name, option));
            return if is_tuning { Ok(()) } else { Err(unsupported("attribute", name)) };
        }
        let is_other = |(at, other): (usize, &Probe)| at != probe && other.name.as_deref() == Some(value);
        if self.definition.field(value).is_some() || self.probes.iter().enumerate().any(is_other) {
            return Err(mistake(format!("Property `{}` already exists in schema or query", shown(value))));
        }
        self.budget.hold(value.len())?;
        self.probes[probe].name = Some(Bytes::copy_from_slice(value));
        Ok(())
    }

    /// Takes the attributes that are next, if any.
    fn attributes(&mut self) -> Result<Vec<(Vec<u8>, &'a [u8])>> {
        let mut attributes = Vec::new();
        let mut ahead = Reader::new(self.reader.rest());
        if !(ahead.accept("=>") && ahead.accept("{")) {
            return Ok(attributes);
        }
        self.reader.advance(self.reader.rest().len() - ahead.rest().len());
        while !self.reader.accept("}") {
            self.budget.hold(NODE_BYTES)?;
            self.reader.expect("$")?;
            let name = self.reader.word()?;
            self.reader.expect(":")?;
            let value = self.reader.take_until(b";}")?.trim_ascii();
            attributes.push((name, self.resolve(value)?));
            self.reader.take(";");
        }
        Ok(attributes)
    }

    pub(super) fn with_attributes(&mut self, mut part: Option<Node>) -> Part {
        let mut weight = None;
        for (name, value) in self.attributes()? {
            let invalid = || mistake(format!("Invalid value ({}) for `{}`", shown(value), shown(&name)));
            let switch = || [("true", true), ("false", false)].into_iter().find(|(word, _)| is(value, word));
            match (&name.to_ascii_lowercase()[..], &mut part) {
                (b"weight", _) => {
                    let is_valid = |weight: &f64| (0.0..f64::INFINITY).contains(weight);
                    weight = Some(parse_number(value).filter(is_valid).ok_or_else(invalid)?);
                }
                (b"slop", Some(Node::All(_, near))) => near.slop = Some(parse_count(value).ok_or_else(invalid)?),
                (b"inorder", Some(Node::All(_, near))) => near.is_in_order = switch().ok_or_else(invalid)?.1,
                // A single word is near to itself.
                (b"slop" | b"inorder", _) => {}
                (b"phonetic", _) if is(value, "false") => {}
                (_, Some(Node::Within { probe, .. })) => self.set_vector_option(*probe, &name, value)?,
                _ => return Err(unsupported("attribute", &name)),
            }
        }
        Ok(match weight {
            Some(weight) => part.map(|part| Node::Weighted(weight, Box::new(part))),
            None => part,
        })
    }
}

fn unknown_field(name: &[u8]) -> SearchError {
    mistake(format!("Unknown field '{}'", shown(name)))
}

/// Removes the spaces at the end that are not escaped.
fn without_last_spaces(text: &[u8]) -> &[u8] {
    let trimmed = text.trim_ascii_end();
    let is_escaped = trimmed.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1;
    &text[..text.len().min(trimmed.len() + usize::from(is_escaped))]
}
