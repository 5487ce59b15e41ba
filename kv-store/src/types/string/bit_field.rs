//! The operands of ops on bits. Bit 0 is the highest bit of the first byte.

use crate::base::limits::{OpError, VALUE_BYTES_MAX};

/// An integer within a value, highest bit first. Bits after the end of the value are 0.
///
/// ```
/// use kv_store::values::string::{BitField, BitStep, FieldChange, FieldOverflow};
/// use kv_store::{Index, Op, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let field = BitField { offset: 4, bits: 8, is_signed: false };
/// let add = BitStep { field, change: FieldChange::Add(200), overflow: FieldOverflow::Fail };
/// let op = Op::ChangeBits { key: b"k", steps: vec![add, add] };
/// assert_eq!(store.apply(Index::new(1), 0, &op.encode()?), Outcome::Integers(vec![Some(200), None]));
/// assert_eq!(field.read(store.get(b"k").unwrap().value), 200);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitField {
    /// The position of its first bit, which must be within the longest possible value.
    pub offset: u32,
    /// Its width: 1 to 64 if it is signed, and otherwise 1 to 63.
    pub bits: u8,
    /// Whether it is in two's complement.
    pub is_signed: bool,
}

/// One step of [`Op::ChangeBits`](crate::Op::ChangeBits). See [`BitField`] for an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitStep {
    /// The integer.
    pub field: BitField,
    /// What happens to it.
    pub change: FieldChange,
    /// What happens if the new number does not fit.
    pub overflow: FieldOverflow,
}

/// What a [`BitStep`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldChange {
    /// Returns the number.
    None,
    /// Sets the number, and returns the previous one. For a field without a sign, a negative
    /// number counts as a very large one.
    Set(i64),
    /// Adds to the number, and returns the new one.
    Add(i64),
}

/// What happens to a number that does not fit into its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldOverflow {
    /// Only its lowest bits are kept.
    Wrap,
    /// The nearest number that fits is written.
    Saturate,
    /// The field stays, and the step returns no number.
    Fail,
}

/// How [`Op::CombineBits`](crate::Op::CombineBits) combines values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BitOperator {
    /// The bits that are set in all values.
    And,
    /// The bits that are set in any value.
    Or,
    /// The bits that are set in an odd number of values.
    Xor,
    /// The bits that are set in no value. For one value, that is its complement.
    Nor,
    /// The bits of the first value that are set in no other. This and the following ones exist
    /// since [level 5](crate::Op#levels).
    OnlyFirst,
    /// The bits that are set in another value, but not in the first.
    OnlyOthers,
    /// The bits of the first value that are set in another one too.
    FirstAndOthers,
    /// The bits that are set in exactly one value.
    One,
}

impl BitOperator {
    /// In the order of their bytes.
    pub(crate) const ALL: [BitOperator; 8] = {
        use BitOperator::{And, FirstAndOthers, Nor, One, OnlyFirst, OnlyOthers, Or, Xor};
        [And, Or, Xor, Nor, OnlyFirst, OnlyOthers, FirstAndOthers, One]
    };

    pub(crate) fn level(self) -> u16 {
        if self as u8 > BitOperator::Nor as u8 { 5 } else { 4 }
    }
}

impl BitField {
    /// The number that this field has in a value.
    ///
    /// # Panics
    ///
    /// If the field's width is not allowed.
    pub fn read(self, value: &[u8]) -> i64 {
        assert!(self.has_valid_width(), "a field has 1 to 63 bits, or 64 with a sign");
        self.number_in(|at| value.get(at).copied().unwrap_or(0))
    }

    /// The positions of the bytes that it is in.
    pub fn bytes(self) -> std::ops::Range<usize> {
        self.offset as usize / 8..self.end().div_ceil(8)
    }

    fn has_valid_width(self) -> bool {
        (1..=63 + u8::from(self.is_signed)).contains(&self.bits)
    }

    pub(crate) fn check(self) -> Result<(), OpError> {
        let is_valid = self.has_valid_width() && self.bytes().start < VALUE_BYTES_MAX;
        if is_valid { Ok(()) } else { Err(OpError::InvalidBitField) }
    }

    fn end(self) -> usize {
        self.offset as usize + usize::from(self.bits)
    }

    /// How many bits follow it in its last byte.
    fn bits_after(self) -> usize {
        self.end().next_multiple_of(8) - self.end()
    }

    fn window(self, byte_at: impl Fn(usize) -> u8) -> u128 {
        self.bytes().fold(0, |window, at| window << 8 | u128::from(byte_at(at)))
    }

    pub(crate) fn number_in(self, byte_at: impl Fn(usize) -> u8) -> i64 {
        self.wrap((self.window(byte_at) >> self.bits_after()).cast_signed())
    }

    /// Its bytes with this number in it, each with its position.
    pub(crate) fn bytes_with(self, number: i64, byte_at: impl Fn(usize) -> u8) -> Vec<(usize, u8)> {
        let mask = ((1u128 << self.bits) - 1) << self.bits_after();
        let window = self.window(byte_at) & !mask | i128::from(number).cast_unsigned() << self.bits_after() & mask;
        self.bytes().rev().zip(window.to_le_bytes()).collect()
    }

    /// The number that the lowest bits of `raw` stand for.
    fn wrap(self, raw: i128) -> i64 {
        let unused = 128 - u32::from(self.bits);
        if self.is_signed { (raw << unused >> unused) as i64 } else { (raw.cast_unsigned() << unused >> unused) as i64 }
    }
}

impl BitStep {
    /// The new number; `None` if it does not fit and must not be written.
    pub(crate) fn changed(self, before: i64) -> Option<i64> {
        let BitField { bits, is_signed, .. } = self.field;
        let wanted = match self.change {
            FieldChange::None => return Some(before),
            FieldChange::Set(number) if is_signed => i128::from(number),
            FieldChange::Set(number) => i128::from(number.cast_unsigned()),
            FieldChange::Add(number) => i128::from(before) + i128::from(number),
        };
        let (least, end) = if is_signed { (-(1 << (bits - 1)), 1 << (bits - 1)) } else { (0, 1 << bits) };
        match self.overflow {
            FieldOverflow::Fail if !(least..end).contains(&wanted) => None,
            FieldOverflow::Wrap | FieldOverflow::Fail => Some(self.field.wrap(wanted)),
            FieldOverflow::Saturate => Some(wanted.clamp(least, end - 1) as i64),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_is_set_is_read_again_and_the_rest_stays(
            value in proptest::collection::vec(any::<u8>(), 20),
            (offset, bits, is_signed) in (0u32..90, 1u8..64, any::<bool>()),
            number: i64,
        ) {
            let field = BitField { offset, bits: bits + u8::from(is_signed), is_signed };
            let step = BitStep { field, change: FieldChange::Set(number), overflow: FieldOverflow::Wrap };
            let (number, mut changed) = (step.changed(0).unwrap(), value.clone());
            field.bytes_with(number, |at| value[at]).into_iter().for_each(|(at, byte)| changed[at] = byte);
            prop_assert_eq!(field.read(&changed), number);
            let bit = |bytes: &[u8], at: usize| bytes[at / 8] >> (7 - at % 8) & 1;
            for at in (0..160).filter(|at| !(offset as usize..field.end()).contains(at)) {
                prop_assert_eq!(bit(&changed, at), bit(&value, at), "bit {}", at);
            }
        }
    }
}
