//! The encodings that pack small collections into one string. Numbers have their lowest byte first.
//!
//! ```text
//! listpack := bytes:u32  count:u16  (element  its length, 1 to 5 bytes)*  FF
//! ziplist  := bytes:u32  tail:u32  count:u16  (previous length, 1 or 5 bytes  element)*  FF
//! zipmap   := count:u8  (length  field  length  unused:u8  value  unused bytes)*  FF
//! intset   := width:u32  count:u32  numbers
//! ```

use bytes::Bytes;

const END: u8 = 0xff;
/// In a header: there are too many elements to say.
const UNCOUNTED: u16 = u16::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

impl Packing {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Packing::Listpack => "listpack",
            Packing::Ziplist => "ziplist",
            Packing::Zipmap => "zipmap",
            Packing::Intset => "intset",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Element<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

impl Element<'_> {
    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Element::Bytes(bytes) => Bytes::copy_from_slice(bytes),
            Element::Integer(number) => Bytes::copy_from_slice(number.to_string().as_bytes()),
        }
    }

    pub(crate) fn integer(self) -> Option<i64> {
        match self {
            Element::Bytes(bytes) => str::from_utf8(bytes).ok()?.parse().ok(),
            Element::Integer(number) => Some(number),
        }
    }
}

/// The elements of a string whose structure was checked.
#[derive(Clone)]
pub(crate) struct Packed<'a> {
    packing: Packing,
    rest: &'a [u8],
    /// Of the numbers of an intset.
    width_bytes: usize,
    /// Whether a zipmap has a value next.
    is_at_value: bool,
}

impl<'a> Packed<'a> {
    /// `None` if the bytes are not a whole collection in this encoding.
    pub(crate) fn new(packing: Packing, bytes: &'a [u8]) -> Option<Packed<'a>> {
        let mut packed = Packed { packing, rest: bytes, width_bytes: 0, is_at_value: false };
        let count = packed.header()?;
        let mut walk = packed.clone();
        let mut found = 0;
        while !walk.is_empty() {
            walk.next()?;
            found += 1;
        }
        count.is_none_or(|count| count == found).then_some(packed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes off the header and the end mark. Returns the number of elements, if that is given.
    fn header(&mut self) -> Option<Option<usize>> {
        let total_bytes = self.rest.len();
        if self.packing == Packing::Intset {
            self.width_bytes = self.u32().filter(|width| [2, 4, 8].contains(width))?;
            return self.u32().map(Some);
        }
        self.rest = self.rest.strip_suffix(&[END])?;
        if self.packing == Packing::Zipmap {
            return self.byte().map(|_| None);
        }
        self.u32().filter(|bytes| *bytes == total_bytes)?;
        if self.packing == Packing::Ziplist {
            self.u32()?;
        }
        let count = u16::from_le_bytes([self.byte()?, self.byte()?]);
        Some((count != UNCOUNTED).then_some(count.into()))
    }

    fn of_listpack(&mut self) -> Option<Element<'a>> {
        let before = self.rest.len();
        let first = self.byte()?;
        let element = match first {
            ..0x80 => Element::Integer(first.into()),
            0x80..0xc0 => self.string(usize::from(first & 0x3f))?,
            0xc0..0xe0 => Element::Integer((i16::from_be_bytes([first, self.byte()?]) << 3 >> 3).into()),
            0xe0..0xf0 => self.byte().and_then(|low| self.string(u16::from_be_bytes([first & 0xf, low]).into()))?,
            0xf0 => self.u32().and_then(|length| self.string(length))?,
            0xf1..=0xf3 => self.integer(usize::from(first - 0xf1) + 2)?,
            0xf4 => self.integer(8)?,
            _ => return None,
        };
        // The length has seven bits in each byte. At a boundary, Redis writes a leading zero.
        let length_bytes = (before - self.rest.len()).ilog2() as usize / 7 + 1;
        self.string(length_bytes + usize::from(*self.rest.first()? == 0)).map(|_| element)
    }

    fn of_ziplist(&mut self) -> Option<Element<'a>> {
        self.short_length()?;
        match self.byte()? {
            first @ ..0x40 => self.string(first.into()),
            first @ 0x40..0x80 => {
                self.byte().and_then(|low| self.string(u16::from_be_bytes([first & 0x3f, low]).into()))
            }
            0x80 => self.array().and_then(|length| self.string(u32::from_be_bytes(length) as usize)),
            0xfe => self.integer(1),
            0xc0 => self.integer(2),
            0xf0 => self.integer(3),
            0xd0 => self.integer(4),
            0xe0 => self.integer(8),
            small @ 0xf1..=0xfd => Some(Element::Integer((small - 0xf1).into())),
            _ => None,
        }
    }

    fn of_zipmap(&mut self) -> Option<Element<'a>> {
        let length = self.short_length()?;
        let unused_bytes = if self.is_at_value { self.byte()? } else { 0 };
        self.is_at_value = !self.is_at_value;
        let element = self.string(length)?;
        self.string(unused_bytes.into()).map(|_| element)
    }

    fn short_length(&mut self) -> Option<usize> {
        match self.byte()? {
            END => None,
            0xfe => self.u32(),
            short => Some(short.into()),
        }
    }

    fn string(&mut self, length: usize) -> Option<Element<'a>> {
        self.rest.split_off(..length).map(Element::Bytes)
    }

    fn integer(&mut self, width_bytes: usize) -> Option<Element<'a>> {
        let mut bytes = [0; 8];
        bytes[8 - width_bytes..].copy_from_slice(self.rest.split_off(..width_bytes)?);
        Some(Element::Integer(i64::from_le_bytes(bytes) >> (8 * (8 - width_bytes))))
    }

    fn u32(&mut self) -> Option<usize> {
        self.array().map(|bytes| u32::from_le_bytes(bytes) as usize)
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.rest.split_off(..N)?.try_into().ok()
    }
}

impl<'a> Iterator for Packed<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        match self.packing {
            Packing::Listpack => self.of_listpack(),
            Packing::Ziplist => self.of_ziplist(),
            Packing::Zipmap => self.of_zipmap(),
            Packing::Intset => self.integer(self.width_bytes),
        }
    }
}
