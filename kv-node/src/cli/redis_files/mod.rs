//! Reads the files that configure a Redis: a `redis.conf`, the files that it includes, and an ACL
//! file.
//!
//! Any line may hold a restriction, so one that is not understood is an error and is never skipped.
//! Any word may be a password, so errors name a line and do not repeat it.

pub(super) mod conf;
pub(super) mod directives;
mod include;
pub(super) mod rules;
pub(super) mod users;

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

const BOM: &[u8] = "\u{feff}".as_bytes();

/// The position of a line, for messages.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// `None` for the file that the command line names.
    file: Option<PathBuf>,
    number: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "line {} of {}", self.number, file.display()),
            None => write!(f, "line {}", self.number),
        }
    }
}

#[derive(Clone)]
pub(super) struct Line {
    pub(super) place: Place,
    pub(super) text: Bytes,
}

impl Line {
    fn is_blank_or_comment(&self) -> bool {
        matches!(self.text.trim_ascii_start(), [] | [b'#', ..])
    }

    /// The words between its blanks. Quotes have no meaning here.
    pub(super) fn plain_words(&self) -> Vec<Bytes> {
        let words = self.text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        words.map(Bytes::copy_from_slice).collect()
    }
}

pub(super) fn split_lines(text: &[u8]) -> Vec<Line> {
    let line = |(text, number)| Line { place: Place { file: None, number }, text: Bytes::copy_from_slice(text) };
    text.split(|byte| *byte == b'\n').zip(1..).map(line).collect()
}

/// Reads a text file in any of the usual encodings.
pub(super) fn read_lines(path: &Path) -> Result<Vec<Line>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let text = kv_repl::unstable::text::decode(&bytes).map_err(|error| error.to_string())?;

    // Decoding ends a line at a lone CR, and Redis does not: the rest of a comment would come into
    // force. Redis cannot have read a file in UTF-16, or one whose lines all end that way.
    if bytes.trim_ascii_end().contains(&b'\n') && !bytes.contains(&0) {
        let mut lines = split_lines(&bytes);
        for line in &mut lines {
            while line.text.starts_with(BOM) {
                line.text = line.text.slice(BOM.len()..);
            }
        }
        return Ok(lines);
    }
    Ok(split_lines(&text))
}

/// Reads a file that a directive names.
fn read_named_file(path: &Path) -> Result<Vec<Line>, String> {
    let mut lines = read_lines(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    for line in &mut lines {
        line.place.file = Some(path.to_owned());
    }
    Ok(lines)
}
