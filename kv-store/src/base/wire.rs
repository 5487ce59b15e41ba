//! Encoding and decoding of fields. Fixed-size integers are little-endian.
//!
//! A *varint* (LEB128) is a number in groups of seven bits, the lowest first. Each byte but the
//! last has its high bit set. Every number has exactly one encoding: a redundant last byte of zero
//! is refused, and so are bits that do not fit the type. Signed numbers are first mapped to
//! unsigned ones, so that small numbers of either sign are short: 0, -1, 1, -2 become 0, 1, 2, 3
//! (zigzag).

/// Receives encoded bytes: either a buffer, or a counter that measures their length. The methods
/// that return the sink write fields that others follow.
pub(crate) trait Sink: Sized {
    fn put(&mut self, bytes: &[u8]);

    fn u8(&mut self, byte: u8) {
        self.put(&[byte]);
    }

    fn varint(&mut self, number: u64) {
        self.varint128(u128::from(number));
    }

    fn signed(&mut self, number: i64) {
        self.varint(((number << 1) ^ (number >> 63)).cast_unsigned());
    }

    fn signed128(&mut self, number: i128) {
        self.varint128(((number << 1) ^ (number >> 127)).cast_unsigned());
    }

    fn varint128(&mut self, mut number: u128) {
        while number >= 0x80 {
            self.u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.u8(number as u8);
    }

    /// Writes the length, then the bytes.
    fn bytes(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.put(bytes);
    }

    /// Writes the count, then the items.
    fn many<T>(&mut self, many: &[T], write: impl Fn(&mut Self, &T)) {
        self.varint(many.len() as u64);
        many.iter().for_each(|one| write(self, one));
    }

    /// A tag, or flags.
    fn byte(&mut self, byte: u8) -> &mut Self {
        self.u8(byte);
        self
    }

    fn key(&mut self, key: &[u8]) -> &mut Self {
        self.bytes(key);
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.varint(number);
        self
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn u8(&mut self, byte: u8) {
        self.push(byte);
    }
}

/// Counts bytes without storing them.
#[derive(Default)]
pub(crate) struct Counter(pub(crate) usize);

impl Sink for Counter {
    fn put(&mut self, bytes: &[u8]) {
        self.0 = self.0.saturating_add(bytes.len());
    }
}

/// The undecoded rest of a slice. Methods return `None` if the slice is too short or a varint is
/// not canonical.
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Reader(bytes)
    }

    /// The number of bytes that are left.
    pub(crate) fn remaining(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        if let [byte @ ..0x80, rest @ ..] = self.0 {
            self.0 = rest;
            return Some(u64::from(*byte));
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Option<u64> {
        // Nine groups cannot overflow, so they need no checks and no wider type.
        let mut number = 0;
        for (at, byte) in self.0.iter().take(9).enumerate() {
            number |= u64::from(byte & 0x7F) << (7 * at);
            if *byte < 0x80 {
                self.0 = &self.0[at + 1..];
                return (*byte != 0).then_some(number);
            }
        }
        self.varint128()?.try_into().ok()
    }

    pub(crate) fn varint_u32(&mut self) -> Option<u32> {
        self.varint()?.try_into().ok()
    }

    #[inline]
    pub(crate) fn signed(&mut self) -> Option<i64> {
        let folded = self.varint()?;
        Some((folded >> 1).cast_signed() ^ -(folded & 1).cast_signed())
    }

    pub(crate) fn signed128(&mut self) -> Option<i128> {
        let folded = self.varint128()?;
        Some((folded >> 1).cast_signed() ^ -(folded & 1).cast_signed())
    }

    pub(crate) fn varint128(&mut self) -> Option<u128> {
        let mut number = 0u128;
        for shift in (0..u128::BITS).step_by(7) {
            let byte = self.u8()?;
            let group = u128::from(byte & 0x7F);
            if group << shift >> shift != group {
                return None;
            }
            number |= group << shift;
            match byte {
                0 if shift > 0 => return None,
                0..=0x7F => return Some(number),
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn varint_of(bytes: &[u8]) -> Option<u64> {
        let mut reader = Reader::new(bytes);
        reader.varint().filter(|_| reader.remaining() == 0)
    }

    #[test]
    fn a_number_has_exactly_one_varint() {
        for (number, bytes) in [
            (0, &[0][..]),
            (127, &[0x7F]),
            (128, &[0x80, 1]),
            (300, &[0xAC, 2]),
            (u64::MAX, &[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]),
        ] {
            let mut out = Vec::new();
            out.varint(number);
            assert_eq!(out, bytes);
            assert_eq!(varint_of(bytes), Some(number));
        }
        let others: [&[u8]; 5] =
            [&[], &[0x80], &[0x80, 0], &[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 2], &[0xFF; 40]];
        for bytes in others {
            assert_eq!(varint_of(bytes), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn numbers_survive_their_bytes(small in any::<i64>(), large in any::<i128>(), wide in any::<u128>()) {
            let (mut out, mut count) = (Vec::new(), Counter::default());
            out.signed(small);
            out.signed128(large);
            out.varint128(wide);
            count.signed(small);
            count.signed128(large);
            count.varint128(wide);
            prop_assert_eq!(out.len(), count.0);
            let mut reader = Reader::new(&out);
            prop_assert_eq!(reader.signed(), Some(small));
            prop_assert_eq!(reader.signed128(), Some(large));
            prop_assert_eq!(reader.varint128(), Some(wide));
        }

        #[test]
        fn a_decoded_varint_encodes_to_the_same_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..24)) {
            let mut reader = Reader::new(&bytes);
            if let Some(number) = reader.varint128() {
                let mut again = Vec::new();
                again.varint128(number);
                prop_assert_eq!(&again[..], &bytes[..bytes.len() - reader.remaining()]);
            }
        }
    }
}
