//! `HIGHLIGHT` and `SUMMARIZE`: mark the words that a query has found in the texts of a result, and
//! cut these texts down to the fragments around them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;

use crate::budget::{Budget, TOO_LARGE};
use crate::definition::{Definition, Field, FieldKind};
use crate::document::Document;
use crate::error::{Result, mistake, shown};
use crate::query::{Matcher, Query, Word};
use crate::text::for_each_word;
use crate::value::Value;
use crate::words::Words;

/// The options of `HIGHLIGHT`.
pub(crate) struct Highlight<'a> {
    /// No name stands for all fields.
    fields: &'a [Bytes],
    open: &'a [u8],
    close: &'a [u8],
}

/// The options of `SUMMARIZE`.
pub(crate) struct Summary<'a> {
    /// No name stands for all fields.
    fields: &'a [Bytes],
    fragments_count: usize,
    /// The words around the matches of a fragment, on both sides together.
    context_count: usize,
    separator: &'a [u8],
}

/// How a request wants its texts.
#[derive(Default)]
pub(crate) struct Markup<'a> {
    pub(crate) highlight: Option<Highlight<'a>>,
    pub(crate) summary: Option<Summary<'a>>,
}

/// Applies a markup to the values of one document.
pub(crate) struct Highlighter<'a> {
    markup: &'a Markup<'a>,
    document: Document<'a>,
    definition: &'a Definition,
    /// The words of the query by which the document matches.
    matched: Vec<Rc<Word>>,
    budget: &'a Budget,
}

/// A word of a text, which may be a stop word.
struct Token {
    bytes: Range<usize>,
    /// The place of the first matched word that finds it.
    found_by: Option<usize>,
}

impl<'a> Highlight<'a> {
    pub(crate) fn read(words: &mut Words<'a>) -> Result<Highlight<'a>> {
        let mut highlight = Highlight { fields: &[], open: b"<b>", close: b"</b>" };
        loop {
            if words.accept("FIELDS") {
                highlight.fields = words.list()?;
            } else if words.accept("TAGS") {
                highlight.open = words.value()?;
                highlight.close = words.value()?;
            } else {
                return Ok(highlight);
            }
        }
    }
}

impl<'a> Summary<'a> {
    pub(crate) fn read(words: &mut Words<'a>) -> Result<Summary<'a>> {
        let mut summary = Summary { fields: &[], fragments_count: 3, context_count: 20, separator: b"... " };
        loop {
            if words.accept("FIELDS") {
                summary.fields = words.list()?;
            } else if words.accept("FRAGS") {
                summary.fragments_count = words.count()?;
            } else if words.accept("LEN") {
                summary.context_count = words.count()?;
            } else if words.accept("SEPARATOR") {
                summary.separator = words.value()?;
            } else {
                return Ok(summary);
            }
        }
    }

    /// The tokens of the best fragments, in the order of the text. A fragment is better if it has
    /// more distinct words of the query, and then if it has more matches.
    fn fragments(&self, tokens: &[Token]) -> Vec<Range<usize>> {
        let mut cores: Vec<Range<usize>> = Vec::new();
        for at in (0..tokens.len()).filter(|at| tokens[*at].found_by.is_some()) {
            match cores.last_mut() {
                Some(core) if at - core.start <= self.context_count => core.end = at + 1,
                _ => cores.push(at..at + 1),
            }
        }

        cores.sort_by_cached_key(|core| {
            let found = || tokens[core.clone()].iter().filter_map(|token| token.found_by);
            Reverse((found().collect::<BTreeSet<_>>().len(), found().count()))
        });
        cores.truncate(self.fragments_count);
        cores.sort_by_key(|core| core.start);

        let mut fragments: Vec<Range<usize>> = Vec::with_capacity(cores.len());
        for (at, core) in cores.iter().enumerate() {
            let start_min = fragments.last().map_or(0, |earlier| earlier.end);
            let end_max = cores.get(at + 1).map_or(tokens.len(), |next| next.start);
            let start = core.start.saturating_sub(self.context_count / 2).max(start_min);
            let end = core.end.saturating_add(self.context_count.div_ceil(2)).min(end_max);
            fragments.push(start..end);
        }
        fragments
    }
}

impl<'a> Markup<'a> {
    /// Fails unless the schema has all fields that it names.
    pub(crate) fn check(&self, definition: &Definition, budget: &Budget) -> Result {
        let highlighted = self.highlight.iter().flat_map(|highlight| highlight.fields);
        for name in highlighted.chain(self.summary.iter().flat_map(|summary| summary.fields)) {
            budget.spend(definition.fields.len())?;
            if !definition.fields.iter().any(|field| is_named(field, name)) {
                return Err(mistake(format!("No such property `{}`", shown(name))));
            }
        }
        Ok(())
    }

    /// `None` if the request wants the texts as they are.
    pub(crate) fn highlighter(
        &'a self,
        document: Document<'a>,
        definition: &'a Definition,
        query: &'a Query,
        budget: &'a Budget,
    ) -> Result<Option<Highlighter<'a>>> {
        if self.highlight.is_none() && self.summary.is_none() {
            return Ok(None);
        }
        let matched = Matcher::new(document, definition, query, None, budget).matched_words()?;
        Ok(Some(Highlighter { markup: self, document, definition, matched, budget }))
    }
}

impl Highlighter<'_> {
    /// Changes the value that was loaded by a name, if it is the text of a `TEXT` field.
    pub(crate) fn apply(&self, name: &[u8], value: &mut Value) -> Result {
        let Value::Text(text) = value else { return Ok(()) };
        let Some((place, field)) = self.text_field(name)? else { return Ok(()) };

        let highlighted_count = self.markup.highlight.as_ref().map_or(0, |highlight| highlight.fields.len());
        let summarized_count = self.markup.summary.as_ref().map_or(0, |summary| summary.fields.len());
        self.budget.spend(highlighted_count + summarized_count)?;
        let covers = |names: &[Bytes]| names.is_empty() || names.iter().any(|name| is_named(field, name));
        let highlight = self.markup.highlight.as_ref().filter(|highlight| covers(highlight.fields));
        let summary = self.markup.summary.as_ref().filter(|summary| covers(summary.fields));
        if highlight.is_none() && summary.is_none() {
            return Ok(());
        }

        let tokens = self.tokens(text, place)?;
        let mut writer = Writer { text, highlight, budget: self.budget, written: Vec::new() };
        match summary {
            Some(summary) => writer.summarize(&tokens, summary)?,
            None => writer.mark(0..text.len(), &tokens)?,
        }
        *value = Value::Text(writer.written.into());
        Ok(())
    }

    /// The `TEXT` field of a name, with its place. A JSON array is returned as JSON, which marks or
    /// cuts could make invalid, so it has none.
    fn text_field(&self, name: &[u8]) -> Result<Option<(usize, &Field)>> {
        self.budget.spend(self.definition.fields.len())?;
        let is_text = |field: &Field| matches!(field.kind, FieldKind::Text { .. });
        let fields = || self.definition.fields.iter().enumerate();
        let named = fields().find(|(_, field)| field.name == name);
        let found = named.or_else(|| fields().find(|(_, field)| field.identifier == name && is_text(field)));
        let Some((place, field)) = found.filter(|(_, field)| is_text(field)) else { return Ok(None) };

        let is_string = self.document.find(&field.source, self.budget)?.first().is_some_and(|one| one.text().is_some());
        Ok(is_string.then_some((place, field)))
    }

    fn tokens(&self, text: &[u8], place: usize) -> Result<Vec<Token>> {
        // A word and its separator take at least two bytes.
        self.budget.check_room(text.len().div_ceil(2) * size_of::<Token>())?;
        let language = self.definition.language_of(&self.definition.fields[place]);
        let finder_of = |word: &[u8]| {
            for (at, matched) in self.matched.iter().enumerate() {
                self.budget.spend(1 + word.len() * matched.pattern.steps_count())?;
                let mut is_found = false;
                if matched.fields[place] {
                    matched.for_each_term(word, language, |_| is_found = true);
                }
                if is_found {
                    return Ok(Some(at));
                }
            }
            Ok(None)
        };

        let mut tokens = Vec::new();
        let mut result = Ok(());
        for_each_word(text, |word, bytes| {
            if result.is_ok() {
                let found_by = if self.definition.is_stop_word(word) { Ok(None) } else { finder_of(word) };
                result = found_by.map(|found_by| tokens.push(Token { bytes, found_by }));
            }
        });
        result.map(|()| tokens)
    }
}

/// Writes parts of one text.
struct Writer<'a> {
    text: &'a [u8],
    highlight: Option<&'a Highlight<'a>>,
    budget: &'a Budget,
    written: Vec<u8>,
}

impl Writer<'_> {
    /// Writes the fragments, or the beginning of a text without matches.
    fn summarize(&mut self, tokens: &[Token], summary: &Summary<'_>) -> Result {
        if tokens.iter().all(|token| token.found_by.is_none()) {
            let count = summary.context_count.saturating_mul(summary.fragments_count);
            let end = match tokens.get(count) {
                Some(_) => tokens[..count].last().map_or(0, |last| last.bytes.end),
                None => self.text.len(),
            };
            return self.mark(0..end, &[]);
        }

        for fragment in summary.fragments(tokens) {
            self.mark(tokens[fragment.start].bytes.start..tokens[fragment.end - 1].bytes.end, &tokens[fragment])?;
            self.push(summary.separator)?;
        }
        Ok(())
    }

    /// Writes a part of the text that has these tokens.
    fn mark(&mut self, bytes: Range<usize>, tokens: &[Token]) -> Result {
        let text = self.text;
        let mut start = bytes.start;
        if let Some(Highlight { open, close, .. }) = self.highlight {
            for token in tokens.iter().filter(|token| token.found_by.is_some()) {
                for piece in [&text[start..token.bytes.start], open, &text[token.bytes.clone()], close] {
                    self.push(piece)?;
                }
                start = token.bytes.end;
            }
        }
        self.push(&text[start..bytes.end])
    }

    /// Tags and separators can be long.
    fn push(&mut self, piece: &[u8]) -> Result {
        if self.written.len() + piece.len() > self.budget.left_bytes() {
            return Err(TOO_LARGE);
        }
        self.written.extend_from_slice(piece);
        self.budget.spend(1 + piece.len() / 16)
    }
}

fn is_named(field: &Field, name: &[u8]) -> bool {
    field.name == name || field.identifier == name
}
