//! Writes JSON text. A double has the fewest digits that read back as the same bits, and always a
//! fraction or an exponent.

use std::fmt;

use super::binary::{JsonKind, Number};
use super::read::JsonRef;

/// The white space of a text. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'s> {
    /// Begins a line, once for each level.
    pub indent: &'s [u8],
    /// Ends a line.
    pub newline: &'s [u8],
    /// Follows a colon.
    pub space: &'s [u8],
}

/// A text or a binary value would exceed its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

/// Writes one text.
#[derive(Debug)]
pub struct Printer<'s> {
    out: Vec<u8>,
    style: Style<'s>,
    depth: usize,
    bytes_max: usize,
}

impl<'s> Printer<'s> {
    /// The text that `print` writes.
    ///
    /// # Errors
    ///
    /// The text is longer than `bytes_max`.
    pub fn text(
        style: Style<'s>,
        bytes_max: usize,
        print: impl FnOnce(&mut Self) -> Result<(), TooLong>,
    ) -> Result<Vec<u8>, TooLong> {
        let mut printer = Printer { out: Vec::with_capacity(64), style, depth: 0, bytes_max };
        print(&mut printer).map(|()| printer.out)
    }

    /// Writes a value.
    ///
    /// # Errors
    ///
    /// The text is too long.
    pub fn value(&mut self, value: JsonRef<'_>) -> Result<(), TooLong> {
        match value.kind() {
            JsonKind::Null => self.put(b"null"),
            JsonKind::Boolean => self.put(if value.boolean() == Some(true) { b"true" } else { b"false" }),
            JsonKind::Number => {
                value.number().map_or(Ok(()), |number| number.with_text(|text| self.put(text.as_bytes())))
            }
            JsonKind::String => self.string(&value.string().unwrap_or_default()),
            kind @ (JsonKind::Array | JsonKind::Object) => self.container(kind, value.children(), Printer::value),
        }
    }

    /// Writes an array or object. `print` writes each value. An array ignores the names.
    ///
    /// # Errors
    ///
    /// The text is too long.
    pub fn container<'n, T>(
        &mut self,
        kind: JsonKind,
        entries: impl Iterator<Item = (&'n [u8], T)>,
        print: impl Fn(&mut Self, T) -> Result<(), TooLong>,
    ) -> Result<(), TooLong> {
        let is_object = kind == JsonKind::Object;
        let mut is_empty = true;
        self.put(if is_object { b"{" } else { b"[" })?;
        self.depth += 1;
        for (name, value) in entries {
            if !std::mem::take(&mut is_empty) {
                self.put(b",")?;
            }
            self.begin_line()?;
            if is_object {
                self.string(name)?;
                self.put(b":")?;
                self.put(self.style.space)?;
            }
            print(self, value)?;
        }
        self.depth -= 1;
        if !is_empty {
            self.begin_line()?;
        }
        self.put(if is_object { b"}" } else { b"]" })
    }

    fn begin_line(&mut self) -> Result<(), TooLong> {
        let depth = if self.style.indent.is_empty() { 0 } else { self.depth };
        self.put(self.style.newline)?;
        (0..depth).try_for_each(|_| self.put(self.style.indent))
    }

    fn string(&mut self, mut text: &[u8]) -> Result<(), TooLong> {
        self.put(b"\"")?;
        while let Some(at) = text.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
            self.put(&text[..at])?;
            let digit = |number: u8| b"0123456789abcdef"[usize::from(number)];
            match text[at] {
                byte @ (b'"' | b'\\') => self.put(&[b'\\', byte]),
                0x08 => self.put(b"\\b"),
                0x0c => self.put(b"\\f"),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                byte => self.put(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]),
            }?;
            text = &text[at + 1..];
        }
        self.put(text)?;
        self.put(b"\"")
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<(), TooLong> {
        if self.out.len() + bytes.len() > self.bytes_max {
            return Err(TooLong);
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}

impl Number {
    fn with_text<T>(self, take: impl FnOnce(&str) -> T) -> T {
        match self.integer() {
            Some(integer) => take(itoa::Buffer::new().format(integer)),
            None => take(ryu::Buffer::new().format_finite(self.to_double())),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with_text(|text| f.write_str(text))
    }
}

impl JsonRef<'_> {
    /// The value as JSON text in UTF-8, without white space.
    #[expect(clippy::missing_panics_doc, reason = "no text reaches that limit")]
    pub fn to_text(self) -> Vec<u8> {
        Printer::text(Style::default(), usize::MAX, |printer| printer.value(self)).expect("it has no limit")
    }
}

impl fmt::Debug for JsonRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_text()))
    }
}
