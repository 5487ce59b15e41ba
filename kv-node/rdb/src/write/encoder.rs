//! Lengths, strings and times as RDB has them, and the checksum of all that was written.
//!
//! ```text
//! length := 00xxxxxx | 01xxxxxx xxxxxxxx | 0x80 u32 | 0x81 u64        big-endian
//! string := length  bytes
//! time   := milliseconds since 1970:i64                               little-endian
//! ```

use std::io::{self, Write};

use crate::checksum::Checksum;

pub(crate) struct Encoder<'a> {
    out: &'a mut dyn Write,
    sum: Checksum,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Encoder<'a> {
        Encoder { out, sum: Checksum::new() }
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.add(bytes);
        self.out.write_all(bytes)
    }

    pub(crate) fn byte(&mut self, byte: u8) -> io::Result<()> {
        self.raw(&[byte])
    }

    pub(crate) fn length(&mut self, length: u64) -> io::Result<()> {
        match length {
            0..0x40 => self.byte(length as u8),
            0x40..0x4000 => self.raw(&(0x4000 | length as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => self.byte(0x80).and_then(|()| self.raw(&(length as u32).to_be_bytes())),
            _ => self.byte(0x81).and_then(|()| self.raw(&length.to_be_bytes())),
        }
    }

    pub(crate) fn lengths<const N: usize>(&mut self, lengths: [u64; N]) -> io::Result<()> {
        lengths.into_iter().try_for_each(|length| self.length(length))
    }

    pub(crate) fn string(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.length(bytes.len() as u64)?;
        self.raw(bytes)
    }

    /// Writes the number of the elements, and then each of them.
    pub(crate) fn counted<T>(
        &mut self,
        mut elements: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> io::Result<()>,
    ) -> io::Result<()> {
        self.length(elements.len() as u64)?;
        elements.try_for_each(|element| write(self, element))
    }

    pub(crate) fn time(&mut self, time_ms: u64) -> io::Result<()> {
        self.raw(&i64::try_from(time_ms).unwrap_or(i64::MAX).to_le_bytes())
    }

    /// -1 stands for none.
    pub(crate) fn optional_time(&mut self, time_ms: Option<u64>) -> io::Result<()> {
        match time_ms {
            Some(time_ms) => self.time(time_ms),
            None => self.raw(&(-1i64).to_le_bytes()),
        }
    }

    pub(crate) fn checksum(&mut self) -> io::Result<()> {
        self.out.write_all(&self.sum.value().to_le_bytes())
    }
}
