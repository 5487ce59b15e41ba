//! Listpacks, in which RDB has the entries of streams.
//!
//! ```text
//! listpack := size:u32  count:u16  item*  0xff                    little-endian
//! item     := tag and content  the size of these, to be read backwards
//! ```

use super::Dialect;

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

pub(crate) struct Listpack {
    bytes: Vec<u8>,
    /// The greatest number means that a reader has to count.
    count: u16,
    dialect: Dialect,
}

impl Listpack {
    pub(crate) fn new(dialect: Dialect) -> Listpack {
        Listpack { bytes: vec![0; HEADER_BYTES], count: 0, dialect }
    }

    pub(crate) fn integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.item(&bytes[..1], &[]),
            -0x1000..0x1000 => self.item(&[0xc0 | bytes[1] & 0x1f], &bytes[..1]),
            -0x8000..0x8000 => self.item(&[0xf1], &bytes[..2]),
            -0x80_0000..0x80_0000 => self.item(&[0xf2], &bytes[..3]),
            -0x8000_0000..0x8000_0000 => self.item(&[0xf3], &bytes[..4]),
            _ => self.item(&[0xf4], &bytes),
        }
    }

    pub(crate) fn string(&mut self, text: &[u8]) {
        let [first, second, third, fourth] = (text.len() as u32).to_le_bytes();
        match text.len() {
            0..0x40 => self.item(&[0x80 | first], text),
            0x40..0x1000 => self.item(&[0xe0 | second, first], text),
            _ => self.item(&[0xf0, first, second, third, fourth], text),
        }
    }

    fn item(&mut self, tag: &[u8], content: &[u8]) {
        self.bytes.extend_from_slice(tag);
        self.bytes.extend_from_slice(content);
        let size = tag.len() + content.len();
        // Readers compute this width to find the next item, and they disagree at two sizes. No
        // bytes suit both Redis 7 and Valkey 9.
        let width = match size {
            0x3fff if self.dialect == Dialect::Redis => 3,
            0x1f_ffff if self.dialect == Dialect::Redis => 4,
            0..0x80 => 1,
            0x80..0x4000 => 2,
            0x4000..0x20_0000 => 3,
            _ => 4,
        };
        let part = |at: usize| (size >> (7 * at)) as u8 & 0x7f | if at + 1 < width { 0x80 } else { 0 };
        self.bytes.extend((0..width).rev().map(part));
        self.count = self.count.saturating_add(1);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }
}
