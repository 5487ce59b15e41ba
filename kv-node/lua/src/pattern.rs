//! Matches the patterns of Lua 5.1, within the time limit and without recursion.
//!
//! The matcher walks the pattern item by item. An item with a quantifier pushes a [`Choice`]; on a
//! mismatch the newest choice tries its next length. That can take exponential time, so every step
//! is counted.
//!
//! As in Lua, an item is parsed only when it is reached, so a malformed pattern is an error only
//! for some subjects. A NUL byte ends the pattern.

use std::io::BufRead;

use super::run::Run;

const CAPTURES_MAX: usize = 32;
/// Most pending choices. Lua's own matcher overflows its stack before it has as many.
const CHOICES_MAX: usize = 200_000;

/// Why matching has ended without an answer.
pub(super) enum Fault {
    /// The text of an error for the script.
    Invalid(&'static str),
    Other(mlua::Error),
}

impl From<mlua::Error> for Fault {
    fn from(error: mlua::Error) -> Fault {
        Fault::Other(error)
    }
}

type Result<T> = std::result::Result<T, Fault>;

/// The value of a capture.
pub(super) enum Capture<'a> {
    Text(&'a [u8]),
    /// Counted from 1.
    Position(usize),
}

/// What one byte must be.
#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Byte(u8),
    /// The byte after `%`.
    Escaped(u8),
    /// What stands between the brackets.
    Set {
        members: &'a [u8],
        is_negated: bool,
    },
}

/// How far an attempt has come.
#[derive(Clone, Copy)]
struct State<'a> {
    pattern: &'a [u8],
    position: usize,
    captures_count: u8,
    /// A bit for each capture that has begun and not ended.
    open: u32,
}

/// A quantified item that can match another length. The state is that after its present length.
enum Choice<'a> {
    /// `*`, `+` and `?` give bytes back, down to this position.
    Shorter(State<'a>, usize),
    /// `-` takes more bytes of this class.
    Longer(State<'a>, Class<'a>),
}

pub(super) struct Matcher<'a> {
    run: &'a Run,
    subject: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    state: State<'a>,
    choices: Vec<Choice<'a>>,
    /// Start and end of each capture. A position capture has no end.
    captures: [(usize, Option<usize>); CAPTURES_MAX],
    /// Where the last match has begun.
    start: usize,
}

impl<'a> Matcher<'a> {
    /// A leading `^` is an anchor only if `may_anchor` is set.
    pub(super) fn new(run: &'a Run, subject: &'a [u8], pattern: &'a [u8], may_anchor: bool) -> Matcher<'a> {
        let pattern = until_nul(pattern);
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        let pattern = &pattern[usize::from(is_anchored)..];
        let state = State { pattern, position: 0, captures_count: 0, open: 0 };
        let captures = [(0, None); CAPTURES_MAX];
        Matcher { run, subject, pattern, is_anchored, state, choices: Vec::new(), captures, start: 0 }
    }

    /// Start and end of the first match at or after `from`.
    pub(super) fn search(&mut self, mut from: usize) -> Result<Option<(usize, usize)>> {
        let first_byte = match self.pattern {
            [_, b'*' | b'?' | b'-', ..] | [b'(' | b')' | b'%' | b'[' | b'.' | b'$', ..] | [] => None,
            [byte, ..] => Some(*byte).filter(|_| !self.is_anchored),
        };
        while from <= self.subject.len() {
            if let Some(byte) = first_byte {
                let Some(skipped) = find_byte(byte, &self.subject[from..]) else { break };
                from += skipped;
            }
            if self.matches_at(from)? {
                return Ok(Some((from, self.state.position)));
            }
            if self.is_anchored {
                break;
            }
            from += 1;
        }
        Ok(None)
    }

    /// Where the search for the next match begins, after one has been found.
    pub(super) fn resume_at(&self) -> usize {
        if self.is_anchored { usize::MAX } else { self.state.position.max(self.start + 1) }
    }

    /// Frees what a long pattern has needed.
    pub(super) fn release_memory(&mut self) {
        self.choices.clear();
        self.choices.shrink_to(CAPTURES_MAX);
    }

    /// The number of captures of the last match.
    pub(super) fn captures_count(&self) -> usize {
        self.state.captures_count.into()
    }

    /// The text of the last match.
    pub(super) fn matched(&self) -> &'a [u8] {
        &self.subject[self.start..self.state.position]
    }

    /// A capture of the last match, counted from 0. If there are none, the match is the first.
    pub(super) fn capture(&self, index: usize) -> Result<Capture<'a>> {
        if index >= self.captures_count() {
            return if index == 0 { Ok(Capture::Text(self.matched())) } else { Err(INVALID_INDEX) };
        }
        match self.captures[index] {
            _ if self.is_open(index) => Err(Fault::Invalid("unfinished capture")),
            (start, Some(end)) => Ok(Capture::Text(&self.subject[start..end])),
            (start, None) => Ok(Capture::Position(start + 1)),
        }
    }

    fn is_open(&self, index: usize) -> bool {
        self.state.open & 1 << index != 0
    }

    fn matches_at(&mut self, start: usize) -> Result<bool> {
        self.start = start;
        self.state = State { pattern: self.pattern, position: start, captures_count: 0, open: 0 };
        self.choices.clear();
        while !self.state.pattern.is_empty() {
            let before = self.state.pattern.len();
            let fits = self.match_item()?;
            self.run.spend(1 + before - self.state.pattern.len())?;
            if !fits && !self.backtrack()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Takes the next item off the pattern, and returns whether the subject fits it.
    fn match_item(&mut self) -> Result<bool> {
        let (fits, rest) = match self.state.pattern {
            [b'(', b')', rest @ ..] => (self.begin_capture(false)?, rest),
            [b'(', rest @ ..] => (self.begin_capture(true)?, rest),
            [b')', rest @ ..] => (self.end_capture()?, rest),
            [b'$'] => (self.state.position == self.subject.len(), &[][..]),
            [b'%', b'b', opening, closing, rest @ ..] => (self.match_balanced(*opening, *closing)?, rest),
            [b'%', b'b', ..] => return Err(Fault::Invalid("unbalanced pattern")),
            [b'%', b'f', set @ ..] if set.starts_with(b"[") => {
                let (class, rest) = Class::parse(set)?;
                (self.is_frontier(class), rest)
            }
            [b'%', b'f', ..] => return Err(Fault::Invalid("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.match_capture(digit.wrapping_sub(b'1').into())?, rest),
            pattern => return self.match_class(pattern),
        };
        self.state.pattern = rest;
        Ok(fits)
    }

    fn match_class(&mut self, pattern: &'a [u8]) -> Result<bool> {
        let (class, rest) = Class::parse(pattern)?;
        let start = self.state.position;
        let (count_min, count_max, rest) = match rest {
            [b'*', rest @ ..] => (0, usize::MAX, rest),
            [b'+', rest @ ..] => (1, usize::MAX, rest),
            [b'?', rest @ ..] => (0, 1, rest),
            [b'-', rest @ ..] => {
                self.state.pattern = rest;
                return self.push(Choice::Longer(self.state, class)).map(|()| true);
            }
            _ => {
                let fits = self.subject.get(start).is_some_and(|byte| class.has(*byte));
                (self.state.pattern, self.state.position) = (rest, start + usize::from(fits));
                return Ok(fits);
            }
        };
        let count = self.count_leading(class, &self.subject[start..][..count_max.min(self.subject.len() - start)])?;
        (self.state.pattern, self.state.position) = (rest, start + count);
        if count > count_min && !rest.is_empty() {
            self.push(Choice::Shorter(self.state, start + count_min))?;
        }
        Ok(count >= count_min)
    }

    fn count_leading(&self, class: Class<'_>, text: &[u8]) -> Result<usize> {
        if matches!(class, Class::Any) {
            return Ok(text.len());
        }
        for (count, byte) in text.iter().enumerate() {
            if !class.has(*byte) {
                return Ok(count);
            }
            self.run.spend(class.cost())?;
        }
        Ok(text.len())
    }

    fn push(&mut self, choice: Choice<'a>) -> Result<()> {
        if self.choices.len() == CHOICES_MAX {
            return Err(Fault::Invalid("pattern too complex"));
        }
        self.choices.push(choice);
        Ok(())
    }

    /// Goes on with the newest choice that has another length. Returns false if there is none.
    fn backtrack(&mut self) -> Result<bool> {
        while let Some(choice) = self.choices.last_mut() {
            let next = match choice {
                Choice::Shorter(state, position_min) => (state.position > *position_min).then(|| {
                    state.position -= 1;
                    *state
                }),
                Choice::Longer(state, class) => {
                    self.run.spend(class.cost())?;
                    self.subject.get(state.position).is_some_and(|byte| class.has(*byte)).then(|| {
                        state.position += 1;
                        *state
                    })
                }
            };
            if let Some(state) = next {
                self.state = state;
                return Ok(true);
            }
            self.choices.pop();
        }
        Ok(false)
    }

    fn begin_capture(&mut self, has_text: bool) -> Result<bool> {
        let index = self.captures_count();
        *self.captures.get_mut(index).ok_or(Fault::Invalid("too many captures"))? = (self.state.position, None);
        self.state.captures_count += 1;
        self.state.open |= u32::from(has_text) << index;
        Ok(true)
    }

    fn end_capture(&mut self) -> Result<bool> {
        let index = self.state.open.checked_ilog2().ok_or(Fault::Invalid("invalid pattern capture"))?;
        self.captures[index as usize].1 = Some(self.state.position);
        self.state.open ^= 1 << index;
        Ok(true)
    }

    /// `%1`: the text of an earlier capture.
    fn match_capture(&mut self, index: usize) -> Result<bool> {
        if index >= self.captures_count() || self.is_open(index) {
            return Err(INVALID_INDEX);
        }
        let Capture::Text(text) = self.capture(index)? else { return Ok(false) };
        self.run.spend(text.len() / 8)?;
        let fits = self.subject[self.state.position..].starts_with(text);
        self.state.position += if fits { text.len() } else { 0 };
        Ok(fits)
    }

    /// `%b()`: an opening byte, and all up to the closing one that belongs to it.
    fn match_balanced(&mut self, opening: u8, closing: u8) -> Result<bool> {
        let Some(inner) = self.subject[self.state.position..].strip_prefix(&[opening]) else { return Ok(false) };
        let mut depth = 1isize;
        let end = inner.iter().position(|byte| {
            depth += if *byte == closing { -1 } else { isize::from(*byte == opening) };
            depth == 0
        });
        self.run.spend(end.unwrap_or(inner.len()))?;
        self.state.position += end.map_or(0, |end| end + 2);
        Ok(end.is_some())
    }

    /// `%f[set]`: the next byte is in the set and the previous one is not. NUL surrounds the
    /// subject.
    fn is_frontier(&self, class: Class<'_>) -> bool {
        let (before, after) = self.subject.split_at(self.state.position);
        !class.has(*before.last().unwrap_or(&0)) && class.has(*after.first().unwrap_or(&0))
    }
}

const INVALID_INDEX: Fault = Fault::Invalid("invalid capture index");

impl<'a> Class<'a> {
    /// The class with which a pattern begins, and the rest.
    #[inline]
    fn parse(pattern: &'a [u8]) -> Result<(Class<'a>, &'a [u8])> {
        match pattern {
            [b'%'] | [] => Err(Fault::Invalid("malformed pattern (ends with '%')")),
            [b'%', escaped, rest @ ..] => Ok((Class::Escaped(*escaped), rest)),
            [b'[', b'^', rest @ ..] => Class::parse_set(rest, true),
            [b'[', rest @ ..] => Class::parse_set(rest, false),
            [b'.', rest @ ..] => Ok((Class::Any, rest)),
            [byte, rest @ ..] => Ok((Class::Byte(*byte), rest)),
        }
    }

    /// A set ends at the first `]` that is neither its first member nor escaped.
    fn parse_set(text: &'a [u8], is_negated: bool) -> Result<(Class<'a>, &'a [u8])> {
        let mut length = 0;
        loop {
            match text.get(length) {
                None => return Err(Fault::Invalid("malformed pattern (missing ']')")),
                Some(b']') if length > 0 => break,
                Some(b'%') => length += 2,
                Some(_) => length += 1,
            }
        }
        Ok((Class::Set { members: &text[..length], is_negated }, &text[length + 1..]))
    }

    /// The work of testing one byte.
    fn cost(self) -> usize {
        if let Class::Set { members, .. } = self { members.len() } else { 1 }
    }

    #[inline]
    fn has(self, byte: u8) -> bool {
        match self {
            Class::Any => true,
            Class::Byte(wanted) => byte == wanted,
            Class::Escaped(name) => escaped_has(name, byte),
            Class::Set { members, is_negated } => set_has(members, byte) != is_negated,
        }
    }
}

fn set_has(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            // Left over by a range that ends with `%`, as in `[a-%%]`. Lua applies it to the
            // bracket.
            [b'%'] => return byte == b']',
            [b'%', name, rest @ ..] => (escaped_has(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

/// `%a` and its relatives in the C locale. A capital is the complement; other bytes mean
/// themselves.
#[inline]
fn escaped_has(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_member == name.is_ascii_lowercase()
}

/// Whether a pattern has no special characters.
pub(super) fn is_plain(pattern: &[u8]) -> bool {
    let is_special = |byte: &u8| matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-');
    !until_nul(pattern).iter().any(is_special)
}

/// The offset of the first occurrence of a text.
pub(super) fn find_plain(run: &Run, subject: &[u8], text: &[u8]) -> mlua::Result<Option<usize>> {
    let Some(first) = text.first() else { return Ok(Some(0)) };
    let mut from = 0;
    while let Some(skipped) = find_byte(*first, &subject[from..]) {
        from += skipped;
        if subject[from..].starts_with(text) {
            return Ok(Some(from));
        }
        run.spend(1 + text.len() / 8)?;
        from += 1;
    }
    Ok(None)
}

/// `skip_until` is the standard library's way to `memchr`.
fn find_byte(byte: u8, text: &[u8]) -> Option<usize> {
    let last = { text }.skip_until(byte).ok()?.checked_sub(1)?;
    (text[last] == byte).then_some(last)
}

fn until_nul(pattern: &[u8]) -> &[u8] {
    &pattern[..find_byte(0, pattern).unwrap_or(pattern.len())]
}
