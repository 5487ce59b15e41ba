//! Parses the structure of a query, and its words.

use std::rc::Rc;

use super::{Nearest, Node, Probe, Query, Word};
use crate::budget::Budget;
use crate::definition::{Definition, Flag};
use crate::error::{Result, SearchError, mistake};
use crate::options::{Options, Proximity};
use crate::reader::{Reader, unescape};
use crate::text::{Pattern, fold, is_separator};

const NESTING_MAX: usize = 128;
/// Comparing a word with a longer fuzzy word or glob could take long.
pub(super) const PATTERN_BYTES_MAX: usize = 256;
const EDITS_MAX: usize = 3;
/// About the memory of one node.
pub(super) const NODE_BYTES: usize = 256;
pub(super) const TOO_COMPLEX: SearchError = SearchError::Limit(
    "ERR the query exceeds a limit: 128 levels, or 256 bytes for a fuzzy word or a wildcard pattern",
);

/// The punctuation that has a meaning. All other punctuation only separates words.
const OPERATORS: &[u8] = b"()[]{}|-~@:;%*$\"";

/// Whether words are looked for in each field.
pub(super) type Scope = Rc<[bool]>;

/// A part of a query. One that has only stop words is `None`, and is left out.
pub(super) type Part = Result<Option<Node>>;

pub(crate) struct Parser<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) definition: &'a Definition,
    pub(super) options: &'a Options,
    pub(super) budget: &'a Budget,
    pub(super) probes: Vec<Probe>,
    words: Vec<Rc<Word>>,
    depth: usize,
}

impl<'a> Parser<'a> {
    pub(crate) fn new(text: &'a [u8], definition: &'a Definition, options: &'a Options, budget: &'a Budget) -> Self {
        let reader = Reader::new(text);
        Parser { reader, definition, options, budget, probes: Vec::new(), words: Vec::new(), depth: 0 }
    }

    pub(crate) fn parse(mut self) -> Result<Query> {
        let named = self.options.fields.as_ref();
        let is_searched = |name| named.is_none_or(|named| named.contains(name));
        let scope = self.definition.fields.iter().map(|field| field.has_words() && is_searched(&field.name)).collect();
        let filter = if self.next().is_some() { self.filter(&scope)? } else { None };
        let nearest: Option<Nearest> = if self.reader.accept("=>") { Some(self.nearest()?) } else { None };
        if self.next().is_some() {
            return Err(self.reader.syntax_error());
        }
        Ok(Query { filter: filter.unwrap_or(Node::Nothing), words: self.words, probes: self.probes, nearest })
    }

    /// Skips what only separates words, and returns the next byte.
    pub(super) fn next(&mut self) -> Option<u8> {
        loop {
            let has_meaning = match self.reader.rest() {
                [] => return None,
                [b'=', b'>', ..] => true,
                [b'\'', ..] => self.options.is_dialect_2 && Reader::new(self.reader.rest()).quoted().is_ok(),
                [b'\\'] => false,
                [byte, ..] => !is_separator(*byte) || OPERATORS.contains(byte),
            };
            if has_meaning {
                return Some(self.reader.rest()[0]);
            }
            self.reader.advance(1);
        }
    }

    fn filter(&mut self, scope: &Scope) -> Part {
        match self.options.is_dialect_2 {
            true => self.any(scope, |parser, scope| parser.all(scope, Parser::unary)),
            false => self.all(scope, |parser, scope| parser.any(scope, Parser::unary)),
        }
    }

    fn any(&mut self, scope: &Scope, part: fn(&mut Self, &Scope) -> Part) -> Part {
        let mut parts = Vec::from_iter(part(self, scope)?);
        while self.next() == Some(b'|') {
            self.reader.advance(1);
            parts.extend(part(self, scope)?);
        }
        Ok(if parts.len() > 1 { Some(Node::Any(parts)) } else { parts.pop() })
    }

    fn all(&mut self, scope: &Scope, part: fn(&mut Self, &Scope) -> Part) -> Part {
        let mut parts = Vec::from_iter(part(self, scope)?);
        while !matches!(self.next(), None | Some(b'|' | b')' | b'=')) {
            parts.extend(part(self, scope)?);
        }
        Ok(intersection(parts, self.options.proximity))
    }

    fn unary(&mut self, scope: &Scope) -> Part {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(TOO_COMPLEX);
        }
        self.budget.hold(NODE_BYTES)?;
        let part = match self.next() {
            Some(operator @ (b'-' | b'~')) => {
                self.reader.advance(1);
                let part = if self.options.is_dialect_2 { self.unary(scope) } else { self.filter(scope) }?;
                part.map(Box::new).map(if operator == b'-' { Node::Not } else { Node::Optional })
            }
            _ => {
                let atom = self.atom(scope)?;
                self.with_attributes(atom)?
            }
        };
        self.depth -= 1;
        Ok(part)
    }

    /// What follows the colon after the names of text fields.
    pub(super) fn in_fields(&mut self, scope: &Scope) -> Part {
        if self.options.is_dialect_2 { self.unary(scope) } else { self.any(scope, Parser::unary) }
    }

    fn atom(&mut self, scope: &Scope) -> Part {
        if self.reader.take("(") {
            let part = self.filter(scope)?;
            return self.reader.expect(")").map(|()| part);
        }
        if self.reader.take("@") {
            return self.clause(scope);
        }
        if self.reader.take("ismissing(") {
            return self.missing().map(Some);
        }
        if let Some(phrase) = self.reader.quoted()? {
            return self.phrase(phrase, scope);
        }
        match self.reader.rest() {
            [b'%', ..] => self.fuzzy(scope).map(Some),
            [b'w', b'\'', ..] => {
                self.reader.advance(1);
                let glob = self.reader.quoted()?.unwrap_or_default();
                let pattern = self.wildcard(glob, true)?;
                self.word(pattern, None, scope).map(Some)
            }
            [b'*', rest @ ..] if rest.first().is_none_or(|byte| is_separator(*byte) && *byte != b'$') => {
                self.reader.advance(1);
                Ok(Some(Node::Everything))
            }
            _ if self.options.is_dialect_2 => self.affix(scope),
            _ => self.word_list(scope),
        }
    }

    /// In dialect 1, consecutive words bind more tightly than any operator.
    fn word_list(&mut self, scope: &Scope) -> Part {
        let mut parts = Vec::from_iter(self.affix(scope)?);
        let is_plain = |rest: &[u8]| !rest.starts_with(b"ismissing(") && !rest.starts_with(b"w'");
        while self.next().is_some_and(|byte| !is_separator(byte)) && is_plain(self.reader.rest()) {
            parts.extend(self.affix(scope)?);
        }
        Ok(intersection(parts, self.options.proximity))
    }

    fn affix(&mut self, scope: &Scope) -> Part {
        let has_star_before = self.reader.take("*");
        // Without its word, a clause that restricts the results would be left out.
        let is_parameter = self.reader.rest().starts_with(b"$");
        let text = self.word_or_parameter()?;
        match Pattern::affix(has_star_before, text, self.reader.take("*")) {
            Pattern::Exact(word) if word.is_empty() => self.empty(scope).map(Some),
            Pattern::Exact(word) if !is_parameter && self.is_stop_word(&word) => Ok(None),
            Pattern::Exact(word) => {
                let language = self.options.language.unwrap_or(self.definition.language);
                let stem = (!self.options.is_verbatim).then(|| language.stem(&word));
                self.word(Pattern::Exact(word), stem, scope).map(Some)
            }
            pattern => self.word(pattern, None, scope).map(Some),
        }
    }

    /// The words of a phrase are not stemmed.
    fn phrase(&mut self, text: &[u8], scope: &Scope) -> Part {
        if text.is_empty() {
            return self.empty(scope).map(Some);
        }
        let mut reader = Reader::new(text);
        let mut parts = Vec::new();
        loop {
            reader.take_while(is_separator);
            if reader.rest().is_empty() {
                return Ok(intersection(parts, Proximity { slop: Some(0), is_in_order: true }));
            }
            let word = fold(&reader.word()?).into_owned();
            if !self.is_stop_word(&word) {
                parts.push(self.word(Pattern::Exact(word), None, scope)?);
            }
        }
    }

    fn fuzzy(&mut self, scope: &Scope) -> Result<Node> {
        let edits_max = self.reader.take_while(|byte| byte == b'%').len();
        let word = self.word_or_parameter()?;
        if edits_max > EDITS_MAX || !self.reader.take(&"%".repeat(edits_max)) {
            return Err(self.reader.syntax_error());
        }
        if word.len() > PATTERN_BYTES_MAX {
            return Err(TOO_COMPLEX);
        }
        self.word(Pattern::Fuzzy(String::from_utf8_lossy(&word).into_owned(), edits_max), None, scope)
    }

    pub(super) fn wildcard(&self, glob: &[u8], is_folded: bool) -> Result<Pattern> {
        let glob = match glob.strip_prefix(b"$") {
            Some(name) => self.options.parameter(name)?,
            None => glob,
        };
        if glob.len() > PATTERN_BYTES_MAX {
            return Err(TOO_COMPLEX);
        }
        Ok(if is_folded { Pattern::wildcard(&fold(glob)) } else { Pattern::wildcard(glob) })
    }

    fn empty(&self, scope: &Scope) -> Result<Node> {
        let fields = (0..scope.len()).filter(|at| scope[*at] && self.definition.fields[*at].has(Flag::IndexEmpty));
        let parts: Vec<Node> = fields.map(Node::Empty).collect();
        self.budget.hold(size_of_val(&parts[..]))?;
        if parts.is_empty() { Err(needs_index_empty()) } else { Ok(Node::Any(parts)) }
    }

    /// Reads a word, or the value of a parameter, in lower case.
    fn word_or_parameter(&mut self) -> Result<Vec<u8>> {
        let is_parameter = self.reader.take("$");
        let word = self.reader.word()?;
        let word = if is_parameter { unescape(self.options.parameter(&word)?) } else { word };
        Ok(fold(&word).into_owned())
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.definition.is_stop_word(word)
    }

    fn word(&mut self, pattern: Pattern, stem: Option<Vec<u8>>, scope: &Scope) -> Result<Node> {
        self.budget.hold(NODE_BYTES + 2 * pattern.size_bytes())?;
        let word = Rc::new(Word { fields: Rc::clone(scope), pattern, stem });
        self.words.push(Rc::clone(&word));
        Ok(Node::Word(word))
    }
}

fn intersection(mut parts: Vec<Node>, proximity: Proximity) -> Option<Node> {
    if parts.len() > 1 { Some(Node::All(parts, proximity)) } else { parts.pop() }
}

pub(super) fn needs_index_empty() -> SearchError {
    mistake("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
}
