//! Lengths, times and strings, read with a running offset and checksum.
//!
//! ```text
//! length := 00LLLLLL | 01LLLLLL L | 80 L L L L | 81 L L L L L L L L     highest byte first
//! string := length  bytes
//!         | C0 n | C1 n n | C2 n n n n     the text of a signed number, lowest byte first
//!         | C3 length(compressed)  length  bytes of LZF
//! ```

use std::io::{ErrorKind, Read};

use super::super::checksum::Checksum;
use super::{Cause, ReadError};

/// Longest string that is held in memory. It is above the longest value, because a string may pack
/// several.
pub(crate) const STRING_BYTES_MAX: u64 = 64 << 20;
/// A buffer grows by so much at a time, because a corrupt length must not take memory.
const STEP_BYTES: usize = 64 << 10;

pub(crate) struct Input<'a> {
    source: &'a mut dyn Read,
    offset: u64,
    checksum: Checksum,
    /// How many more bytes compressed strings may expand to.
    budget_bytes: u64,
}

impl<'a> Input<'a> {
    pub(crate) fn new(source: &'a mut dyn Read) -> Input<'a> {
        Input::with_budget(source, u64::MAX)
    }

    pub(crate) fn with_budget(source: &'a mut dyn Read, budget_bytes: u64) -> Input<'a> {
        Input { source, offset: 0, checksum: Checksum::new(), budget_bytes }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.checksum.value()
    }

    pub(crate) fn corrupt(&self, what: &'static str) -> ReadError {
        self.error(Cause::Corrupt(what))
    }

    pub(crate) fn unsupported(&self, what: String) -> ReadError {
        self.error(Cause::Unsupported(what))
    }

    pub(crate) fn require(&self, holds: bool, what: &'static str) -> Result<(), ReadError> {
        if holds { Ok(()) } else { Err(self.corrupt(what)) }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, ReadError> {
        self.array().map(|[byte]| byte)
    }

    /// Milliseconds since 1970, where -1 means none.
    pub(crate) fn optional_time(&mut self) -> Result<Option<u64>, ReadError> {
        let time = i64::from_le_bytes(self.array()?);
        Ok((time != -1).then_some(time.max(0).unsigned_abs()))
    }

    pub(crate) fn length(&mut self) -> Result<u64, ReadError> {
        let first = self.byte()?;
        self.length_from(first)
    }

    pub(crate) fn skip_lengths(&mut self, count: u64) -> Result<(), ReadError> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(crate) fn string(&mut self) -> Result<Vec<u8>, ReadError> {
        self.string_or_length()?.map_err(|length| self.unsupported(format!("a name or script of {length} bytes")))
    }

    pub(crate) fn skip_string(&mut self) -> Result<(), ReadError> {
        self.string_or_length().map(drop)
    }

    /// A string, or its length if it was too long and has been skipped.
    pub(crate) fn string_or_length(&mut self) -> Result<Result<Vec<u8>, u64>, ReadError> {
        self.string_up_to(STRING_BYTES_MAX)
    }

    /// The same with another limit.
    pub(crate) fn string_up_to(&mut self, bytes_max: u64) -> Result<Result<Vec<u8>, u64>, ReadError> {
        let text = |number: i32| Ok(Ok(number.to_string().into_bytes()));
        let (stored_bytes, expanded_bytes) = match self.byte()? {
            0xc0 => return text(i8::from_le_bytes(self.array()?).into()),
            0xc1 => return text(i16::from_le_bytes(self.array()?).into()),
            0xc2 => return text(i32::from_le_bytes(self.array()?)),
            0xc3 => (self.length()?, Some(self.length()?)),
            first => (self.length_from(first)?, None),
        };
        let length = stored_bytes.max(expanded_bytes.unwrap_or(0));
        if length > bytes_max {
            return self.skip(stored_bytes).map(|()| Err(length));
        }
        let stored = self.bytes(stored_bytes as usize)?;
        let Some(expanded_bytes) = expanded_bytes else { return Ok(Ok(stored)) };
        self.budget_bytes = self.budget_bytes.checked_sub(expanded_bytes).ok_or_else(|| self.error(Cause::TooLarge))?;
        decompress(&stored, expanded_bytes as usize).map(Ok).ok_or_else(|| self.corrupt("compressed string"))
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        while bytes.len() < count {
            let filled = bytes.len();
            bytes.resize(count.min(filled + STEP_BYTES), 0);
            self.fill(&mut bytes[filled..])?;
        }
        Ok(bytes)
    }

    fn skip(&mut self, mut count: u64) -> Result<(), ReadError> {
        while count > 0 {
            count -= self.bytes(count.min(STEP_BYTES as u64) as usize)?.len() as u64;
        }
        Ok(())
    }

    fn length_from(&mut self, first: u8) -> Result<u64, ReadError> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(self.corrupt("length")),
        }
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), ReadError> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.source.read(&mut buffer[filled..]) {
                Ok(0) => return Err(self.error(Cause::Truncated)),
                Ok(count) => (filled, self.offset) = (filled + count, self.offset + count as u64),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.error(Cause::Io(error))),
            }
        }
        self.checksum.add(buffer);
        Ok(())
    }

    pub(crate) fn error(&self, cause: Cause) -> ReadError {
        ReadError { offset: self.offset, cause }
    }
}

/// Undoes LZF: a byte below 32 is followed by one more literal byte than it says. Any other one
/// has three bits of a length and five of a distance, and repeats earlier output.
fn decompress(mut input: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(bytes.min(STEP_BYTES));
    while let Some(&control) = input.split_off_first() {
        if control < 32 {
            out.extend_from_slice(input.split_off(..usize::from(control) + 1)?);
        } else {
            let more = if control >> 5 == 7 { *input.split_off_first()? } else { 0 };
            let end = out.len() + usize::from(control >> 5) + usize::from(more) + 2;
            let distance = usize::from(control & 31) << 8 | usize::from(*input.split_off_first()?);
            let from = out.len().checked_sub(distance + 1)?;
            // The repeated part may reach into what it produces.
            while out.len() < end {
                out.extend_from_within(from..out.len().min(from + end - out.len()));
            }
        }
        if out.len() > bytes {
            return None;
        }
    }
    (out.len() == bytes).then_some(out)
}
