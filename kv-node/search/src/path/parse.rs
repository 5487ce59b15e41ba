//! Parses the text of a path.

use std::cmp::Ordering;

use kv_store::unstable::json::Binary;
use kv_store::values::json::NAME_BYTES_MAX;

use super::pattern::{Pattern, PatternError};
use super::{NAME_TOO_LONG, Operand, Relation, Segment, Selector, Test};
use crate::error::{Result, SearchError, mistake};

const TEXT_BYTES_MAX: usize = 1 << 20;
/// Most filters, parentheses and negations within each other.
const NESTING_MAX: usize = 32;
const PATTERNS_COUNT_MAX: usize = 16;
/// Most memory of the compiled patterns of a path together.
const PATTERNS_BYTES_MAX: usize = 16 << 20;
const PATTERN_TOO_LARGE: &str =
    r"ERR the regular expression is too large: use fewer repetitions, or ASCII classes such as [[:word:]] for \w";
const TOO_COMPLEX: &str = "ERR the path exceeds a limit: 1 MiB, 32 levels of filters, or 16 regular expressions";

/// An operator comes before those that it begins with.
const RELATIONS: [(&str, Relation); 6] = [
    ("==", Relation::Equal),
    ("!=", Relation::NotEqual),
    ("<=", Relation::Order(Ordering::Less, true)),
    ("<", Relation::Order(Ordering::Less, false)),
    (">=", Relation::Order(Ordering::Greater, true)),
    (">", Relation::Order(Ordering::Greater, false)),
];

pub(super) fn segments(text: &[u8], is_legacy: bool) -> Result<Vec<Segment>> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(SearchError::Limit(TOO_COMPLEX));
    }
    let text = str::from_utf8(text).map_err(|error| syntax_error(error.valid_up_to(), "UTF-8"))?;
    let mut parser = Parser {
        length: text.len(),
        rest: &text[usize::from(!is_legacy)..],
        nesting: 0,
        patterns_count: 0,
        patterns_bytes: 0,
    };
    let mut segments = Vec::new();
    if !parser.rest.starts_with(['.', '[']) {
        segments.push(Segment { is_recursive: false, selectors: vec![parser.bare_selector()?] });
    }
    segments.append(&mut parser.segments()?);
    if parser.rest.trim_start().is_empty() { Ok(segments) } else { Err(parser.expected("`.` or `[`")) }
}

fn syntax_error(offset: usize, expected: &str) -> SearchError {
    mistake(format!("Error occurred on position {} of the path: expected {expected}", offset + 1))
}

struct Parser<'a> {
    length: usize,
    rest: &'a str,
    nesting: usize,
    patterns_count: usize,
    patterns_bytes: usize,
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> SearchError {
        syntax_error(self.length - self.rest.len(), what)
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn accept_after_space(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.accept(token)
    }

    fn take_while(&mut self, is_taken: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|next| !is_taken(next)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn segments(&mut self) -> Result<Vec<Segment>> {
        let mut segments = Vec::new();
        loop {
            let is_recursive = self.accept("..");
            let has_dot = is_recursive || self.accept(".");
            let selectors = if self.accept("[") {
                self.bracketed_selectors()?
            } else if has_dot {
                vec![self.bare_selector()?]
            } else {
                return Ok(segments);
            };
            segments.push(Segment { is_recursive, selectors });
        }
    }

    fn bare_selector(&mut self) -> Result<Selector> {
        if self.accept("*") {
            return Ok(Selector::Wildcard);
        }
        let operators = if self.nesting > 0 { "=!<>&|" } else { "" };
        let ends_name =
            |next: char| next.is_ascii_whitespace() || ".[]()*,'\"".contains(next) || operators.contains(next);
        match self.take_while(|next| !ends_name(next)) {
            "" => Err(self.expected("a name or `*`")),
            name => named(name.to_owned()),
        }
    }

    fn bracketed_selectors(&mut self) -> Result<Vec<Selector>> {
        let mut selectors = vec![self.selector()?];
        while self.accept_after_space(",") {
            selectors.push(self.selector()?);
        }
        if self.accept("]") { Ok(selectors) } else { Err(self.expected("`,` or `]`")) }
    }

    fn selector(&mut self) -> Result<Selector> {
        if self.accept_after_space("*") {
            return Ok(Selector::Wildcard);
        }
        if self.accept("?") {
            return Ok(Selector::Filter(Box::new(self.nested(Parser::any)?)));
        }
        if let Some(name) = self.string()? {
            return named(name);
        }
        let start = self.index()?;
        if !self.accept_after_space(":") {
            return start.map(Selector::Index).ok_or_else(|| self.expected("a quoted name, an index, `*` or a filter"));
        }
        let end = self.index()?;
        let step = if self.accept_after_space(":") { self.index()?.unwrap_or(1) } else { 1 };
        match usize::try_from(step) {
            Ok(step @ 1..) => Ok(Selector::Slice { start, end, step }),
            _ => Err(self.expected("a positive step")),
        }
    }

    fn index(&mut self) -> Result<Option<i64>> {
        self.rest = self.rest.trim_start();
        match self.take_while(|next| next.is_ascii_digit() || next == '-') {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| self.expected("an index of at most 64 bits")),
        }
    }

    /// Reads a string in either kind of quotes, if one is next.
    fn string(&mut self) -> Result<Option<String>> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.accept(quote)) else { return Ok(None) };
        let mut string = String::new();
        loop {
            string.push_str(self.take_while(|next| next != '\\' && !quote.starts_with(next)));
            if self.accept(quote) {
                return Ok(Some(string));
            }
            if !self.accept("\\") {
                return Err(self.expected("the end of the string"));
            }
            string.push(self.escaped());
        }
    }

    /// Reads what follows a backslash. Any other escape stays as it is, for regular expressions.
    fn escaped(&mut self) -> char {
        let escapes = [("\\", '\\'), ("\"", '"'), ("'", '\''), ("/", '/'), ("n", '\n'), ("r", '\r'), ("t", '\t')];
        if let Some((_, character)) = escapes.into_iter().find(|(letter, _)| self.accept(letter)) {
            return character;
        }
        let unit = |at: usize, start: &str| {
            let digits = self.rest.get(at..)?.strip_prefix(start)?.get(..4)?;
            u16::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))
        };
        let units = unit(0, "u").map(|first| [first, unit(5, "\\u").unwrap_or(0)]);
        let Some(Ok(character)) = units.and_then(|units| char::decode_utf16(units).next()) else { return '\\' };
        self.rest = &self.rest[6 * character.len_utf16() - 1..];
        character
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Result<Test>) -> Result<Test> {
        if self.nesting == NESTING_MAX {
            return Err(SearchError::Limit(TOO_COMPLEX));
        }
        self.nesting += 1;
        let test = parse(self);
        self.nesting -= 1;
        test
    }

    fn any(&mut self) -> Result<Test> {
        self.separated("||", Parser::all).map(Test::Any)
    }

    fn all(&mut self) -> Result<Test> {
        self.separated("&&", Parser::test).map(Test::All)
    }

    fn separated(&mut self, operator: &str, parse: fn(&mut Self) -> Result<Test>) -> Result<Vec<Test>> {
        let mut tests = vec![parse(self)?];
        while self.accept_after_space(operator) {
            tests.push(parse(self)?);
        }
        Ok(tests)
    }

    fn test(&mut self) -> Result<Test> {
        if self.accept_after_space("!") {
            return Ok(Test::Not(Box::new(self.nested(Parser::test)?)));
        }
        if self.accept("(") {
            let test = self.nested(Parser::any)?;
            return if self.accept_after_space(")") { Ok(test) } else { Err(self.expected("`)` or an operator")) };
        }
        let left = self.operand()?;
        if self.accept_after_space("=~") {
            return self.pattern(left);
        }
        match RELATIONS.into_iter().find(|(operator, _)| self.accept(operator)) {
            Some((_, relation)) => Ok(Test::Compare(left, relation, self.operand()?)),
            None => Ok(Test::Exists(left)),
        }
    }

    fn pattern(&mut self, left: Operand) -> Result<Test> {
        self.rest = self.rest.trim_start();
        let Some(pattern) = self.string()? else { return Ok(Test::MatchesFound(left, self.operand()?)) };
        self.patterns_count += 1;
        if self.patterns_count > PATTERNS_COUNT_MAX {
            return Err(SearchError::Limit(TOO_COMPLEX));
        }

        let pattern = Pattern::compile(&pattern).map_err(|error| match error {
            PatternError::Invalid { .. } => {
                self.expected("a valid regular expression, without look-around or backreferences")
            }
            PatternError::TooLarge => SearchError::Limit(PATTERN_TOO_LARGE),
        })?;
        self.patterns_bytes += pattern.size_bytes();
        if self.patterns_bytes > PATTERNS_BYTES_MAX {
            return Err(SearchError::Limit(PATTERN_TOO_LARGE));
        }
        Ok(Test::Matches(left, pattern))
    }

    fn operand(&mut self) -> Result<Operand> {
        if self.accept_after_space("@") {
            return self.segments().map(Operand::Relative);
        }
        if self.accept("$") {
            return self.segments().map(Operand::Absolute);
        }
        if let Some(string) = self.string()? {
            return Ok(Operand::Literal(Binary::of(|out| out.string(string.as_bytes()))));
        }
        let error = self.expected("`@`, `$`, a string, a number, `true`, `false` or `null`");
        let word = self.take_while(|next| next.is_ascii_alphanumeric() || "+-.".contains(next));
        Binary::parse(word.as_bytes()).map(Operand::Literal).map_err(|_| error)
    }
}

fn named(name: String) -> Result<Selector> {
    if name.len() <= NAME_BYTES_MAX { Ok(Selector::Name(name)) } else { Err(SearchError::Limit(NAME_TOO_LONG)) }
}
