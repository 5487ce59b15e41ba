//! Reads the options of a request, one after the other.

use bytes::Bytes;

use super::integer;
use crate::command::spec::CommandError;

/// No keyword of any command is longer.
const KEYWORD_BYTES_MAX: usize = 24;

/// The arguments that have not been read yet.
pub(super) struct Arguments<'a> {
    rest: &'a [Bytes],
}

/// An argument that names an option.
pub(super) struct Keyword<'a> {
    /// As the client wrote it.
    pub(super) written: &'a Bytes,
    upper: [u8; KEYWORD_BYTES_MAX],
}

impl<'a> Arguments<'a> {
    pub(super) fn new(rest: &'a [Bytes]) -> Arguments<'a> {
        Arguments { rest }
    }

    /// The next argument as a keyword; `None` at the end.
    pub(super) fn keyword(&mut self) -> Option<Keyword<'a>> {
        self.rest.split_off_first().map(Keyword::new)
    }

    /// Takes the next argument if it is this keyword, in any case.
    pub(super) fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.rest.first().is_some_and(|next| next.eq_ignore_ascii_case(keyword.as_bytes()));
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    /// The next argument; a syntax error if there is none.
    pub(super) fn value(&mut self) -> Result<&'a Bytes, CommandError> {
        self.rest.split_off_first().ok_or(CommandError::Syntax)
    }

    /// The next argument, which must be an integer.
    pub(super) fn integer(&mut self) -> Result<i64, CommandError> {
        integer(self.value()?)
    }

    /// The next `count` arguments; a syntax error if there are fewer.
    pub(super) fn several(&mut self, count: u64) -> Result<&'a [Bytes], CommandError> {
        usize::try_from(count).ok().and_then(|count| self.rest.split_off(..count)).ok_or(CommandError::Syntax)
    }

    /// The arguments that are left.
    pub(super) fn rest(&self) -> &'a [Bytes] {
        self.rest
    }

    /// A syntax error if arguments are left.
    pub(super) fn end(self) -> Result<(), CommandError> {
        if self.rest.is_empty() { Ok(()) } else { Err(CommandError::Syntax) }
    }
}

impl<'a> Keyword<'a> {
    pub(super) fn new(written: &'a Bytes) -> Keyword<'a> {
        let mut upper = [0; KEYWORD_BYTES_MAX];
        upper.iter_mut().zip(written.iter()).for_each(|(upper, byte)| *upper = byte.to_ascii_uppercase());
        Keyword { written, upper }
    }

    /// In capitals, to match on. Empty if it is too long for a keyword.
    pub(super) fn upper(&self) -> &[u8] {
        self.upper.get(..self.written.len()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_in_any_case() {
        let words = ["Count", "7", "nx", &"x".repeat(KEYWORD_BYTES_MAX + 1)].map(|word| Bytes::from(word.to_owned()));
        assert_eq!(Arguments::new(&words).end(), Err(CommandError::Syntax));
        let mut arguments = Arguments::new(&words);
        assert_eq!(arguments.keyword().unwrap().upper(), b"COUNT");
        assert_eq!(arguments.integer(), Ok(7));
        assert!(!arguments.accept("XX") && arguments.accept("NX"));
        assert_eq!(arguments.keyword().unwrap().upper(), b"");
        assert_eq!(arguments.value(), Err(CommandError::Syntax));
        assert_eq!(arguments.end(), Ok(()));
    }
}
