//! Reads the words of a request. An error names the option that it is about.

use bytes::Bytes;

use crate::error::{Result, SearchError, mistake, shown, unsupported};

/// The words that have not been read yet.
pub(crate) struct Words<'a> {
    rest: &'a [Bytes],
    /// The last keyword that was read.
    option: &'a [u8],
}

impl<'a> Words<'a> {
    pub(crate) fn new(rest: &'a [Bytes]) -> Words<'a> {
        Words { rest, option: b"the command" }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn left_count(&self) -> usize {
        self.rest.len()
    }

    /// The next word in capitals; `None` at the end.
    pub(crate) fn keyword(&mut self) -> Option<Vec<u8>> {
        self.option = self.rest.split_off_first()?;
        Some(self.option.to_ascii_uppercase())
    }

    /// Takes the next word if it is this keyword, in any case.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.rest.first().is_some_and(|next| is(next, keyword)) && self.keyword().is_some()
    }

    pub(crate) fn value(&mut self) -> Result<&'a Bytes> {
        self.rest.split_off_first().ok_or_else(|| self.bad("an argument is missing"))
    }

    pub(crate) fn count(&mut self) -> Result<usize> {
        parse_count(self.value()?).ok_or_else(|| self.bad("expected an integer that is not negative"))
    }

    pub(crate) fn number(&mut self) -> Result<f64> {
        parse_number(self.value()?).ok_or_else(|| self.bad("expected a number"))
    }

    /// A count, and so many words.
    pub(crate) fn list(&mut self) -> Result<&'a [Bytes]> {
        let count = self.count()?;
        self.several(count)
    }

    pub(crate) fn several(&mut self, count: usize) -> Result<&'a [Bytes]> {
        self.rest.split_off(..count).ok_or_else(|| self.bad("an argument is missing"))
    }

    /// A list of names, each with the name that `AS` gives it, if any.
    pub(crate) fn aliased_list(&mut self) -> Result<Vec<(&'a Bytes, Option<&'a Bytes>)>> {
        let mut list = Words { rest: self.list()?, option: self.option };
        let mut names = Vec::new();
        while !list.is_empty() {
            names.push((list.value()?, list.alias()?));
        }
        Ok(names)
    }

    /// The name after `AS`, if that is the next word.
    pub(crate) fn alias(&mut self) -> Result<Option<&'a Bytes>> {
        if self.accept("AS") { self.value().map(Some) } else { Ok(None) }
    }

    /// Takes `ASC` or `DESC` if one is next. Returns whether it was `DESC`.
    pub(crate) fn direction(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Takes the next two words if they are these keywords.
    pub(crate) fn accept_both(&mut self, first: &str, second: &str) -> bool {
        self.rest.get(1).is_some_and(|word| is(word, second)) && self.accept(first) && self.accept(second)
    }

    pub(crate) fn bad(&self, problem: &str) -> SearchError {
        mistake(format!("Bad arguments for {}: {problem}", shown(self.option)))
    }

    /// The error for the last keyword, if it is no option of the command.
    pub(crate) fn unsupported(&self) -> SearchError {
        unsupported("option", self.option)
    }
}

pub(crate) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(crate) fn parse_count(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// A decimal number, or an infinity.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.trim_ascii().parse().ok().filter(|number: &f64| !number.is_nan())
}

/// The name of a property, which may be written with or without its `@`.
pub(crate) fn without_at(name: &Bytes) -> Bytes {
    name.slice(usize::from(name.starts_with(b"@"))..)
}
