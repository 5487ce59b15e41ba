//! The encoding of an outcome.
//!
//! ```text
//! outcome     := one | Transaction | Failed
//! one         := tag:u8  fields
//!
//! Done 0 | NotDone 1 | NotAnInteger 6 | Overflow 7 | TooLarge 8 | Invalid 9 | NotANumber 10 | NoSource 11 |
//! OutOfMemory 12 | OtherRules 18 | WrongType 20            no fields
//! Previous    := tag 2   flags:u8  [bytes(value)]          flags: bit 0 done, bit 1 has a value
//! Count       := tag 3   count:varint
//! Integer     := tag 4   number:signed
//! Integers    := tag 19  count:varint  count x (flags:u8  [number:signed])    flags: bit 0 has a number
//! Length      := tag 5   bytes:varint
//! Decimal     := tag 13  mantissa:signed  scale:u8
//! Decimals    := tag 25  count:varint  count x (mantissa:signed  scale:u8)
//! Value       := tag 14  flags:u8  [pair]                  flags: bit 0 has a pair
//! Pairs       := tag 15  count:varint  count x (bytes(key)  pair)
//! Score       := tag 21  score:8
//! Popped      := tag 22  key:varint  count:varint  count x bytes(element)  count:varint  count x score:8
//! Stream      := tag 23  as `stream.rs` has it
//! SpaceFull   := tag 26  space:varint
//! NotHyperLogLog := tag 24  error:u8 (OtherString, Corrupt)
//!
//! Transaction := tag 16  held:u8 (0|1)  count:varint  count x one
//! Failed      := tag 17  op:varint  one
//!
//! pair        := flags:u8  index:varint  op:varint  created:varint  [deadline:varint]  bytes(value)
//!                                                          flags: bit 0 has a deadline, bits 1-6 kind
//! bytes(x)    := length:varint  x
//! ```
//!
//! Numbers are encoded as in `wire.rs`, so every outcome has exactly one encoding. An outcome in a
//! transaction is never a transaction itself, so decoding recurses only once.

use bytes::Bytes;
use kv_wal::Index;

use super::stream::StreamOutcome;
use super::{HyperLogLogError, Outcome, OutcomeError};
use crate::base::decimal::Decimal;
use crate::base::kind::Kind;
use crate::base::limits::{OP_KEYS_MAX, OUTCOME_BYTES_MAX, TRANSACTION_OPS_MAX};
use crate::base::score::Score;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::base::wire::{Counter, Reader, Sink};
use crate::storage::value::{StoredValue, StoredValueRef};

const TAG_DONE: u8 = 0;
const TAG_NOT_DONE: u8 = 1;
const TAG_PREVIOUS: u8 = 2;
const TAG_COUNT: u8 = 3;
const TAG_INTEGER: u8 = 4;
const TAG_LENGTH: u8 = 5;
const TAG_NOT_AN_INTEGER: u8 = 6;
const TAG_OVERFLOW: u8 = 7;
const TAG_TOO_LARGE: u8 = 8;
const TAG_INVALID: u8 = 9;
const TAG_NOT_A_NUMBER: u8 = 10;
const TAG_NO_SOURCE: u8 = 11;
const TAG_OUT_OF_MEMORY: u8 = 12;
const TAG_DECIMAL: u8 = 13;
const TAG_VALUE: u8 = 14;
const TAG_PAIRS: u8 = 15;
const TAG_TRANSACTION: u8 = 16;
const TAG_FAILED: u8 = 17;
const TAG_OTHER_RULES: u8 = 18;
const TAG_INTEGERS: u8 = 19;
const TAG_WRONG_TYPE: u8 = 20;
const TAG_SCORE: u8 = 21;
const TAG_POPPED: u8 = 22;
const TAG_STREAM: u8 = 23;
const TAG_NOT_HYPERLOGLOG: u8 = 24;
const TAG_DECIMALS: u8 = 25;
const TAG_SPACE_FULL: u8 = 26;

impl Outcome {
    /// Appends the encoded outcome to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    /// The number of bytes that [`encode`](Outcome::encode) appends.
    pub fn encoded_bytes(&self) -> usize {
        let mut count = Counter::default();
        self.write(&mut count);
        count.0
    }

    /// Decodes an outcome from exactly these bytes. Its values share the memory of `bytes`.
    ///
    /// # Errors
    ///
    /// The bytes are not an outcome.
    pub fn decode(bytes: &Bytes) -> Result<Outcome, OutcomeError> {
        let mut source = Source { reader: Reader::new(bytes), bytes };
        match source.outcome() {
            Some(outcome) if source.reader.remaining() == 0 => Ok(outcome),
            _ => Err(OutcomeError { bytes: bytes.len() }),
        }
    }

    fn write(&self, out: &mut impl Sink) {
        match self {
            Outcome::Done => out.u8(TAG_DONE),
            Outcome::NotDone => out.u8(TAG_NOT_DONE),
            Outcome::NotAnInteger => out.u8(TAG_NOT_AN_INTEGER),
            Outcome::Overflow => out.u8(TAG_OVERFLOW),
            Outcome::TooLarge => out.u8(TAG_TOO_LARGE),
            Outcome::Invalid => out.u8(TAG_INVALID),
            Outcome::OtherRules => out.u8(TAG_OTHER_RULES),
            Outcome::NotANumber => out.u8(TAG_NOT_A_NUMBER),
            Outcome::NoSource => out.u8(TAG_NO_SOURCE),
            Outcome::OutOfMemory => out.u8(TAG_OUT_OF_MEMORY),
            Outcome::SpaceFull(space) => out.byte(TAG_SPACE_FULL).varint(space.get().into()),
            Outcome::WrongType => out.u8(TAG_WRONG_TYPE),
            Outcome::NotHyperLogLog(error) => out.put(&[TAG_NOT_HYPERLOGLOG, *error as u8]),
            Outcome::Score(score) => out.byte(TAG_SCORE).put(&score.to_bytes()),
            Outcome::Popped { key, elements, scores } => {
                out.byte(TAG_POPPED).number((*key).into()).many(elements, |out, element| out.bytes(element));
                out.many(scores, |out, score| out.put(&score.to_bytes()));
            }
            Outcome::Stream(outcome) => outcome.write(out.byte(TAG_STREAM)),
            Outcome::Previous { value, done } => {
                out.put(&[TAG_PREVIOUS, u8::from(*done) | u8::from(value.is_some()) << 1]);
                value.iter().for_each(|value| out.bytes(value));
            }
            Outcome::Count(count) => out.byte(TAG_COUNT).varint(*count),
            Outcome::Integer(number) => out.byte(TAG_INTEGER).signed(*number),
            Outcome::Integers(numbers) => out.byte(TAG_INTEGERS).many(numbers, |out, number| {
                out.u8(u8::from(number.is_some()));
                number.iter().for_each(|number| out.signed(*number));
            }),
            Outcome::Length(bytes) => out.byte(TAG_LENGTH).varint(*bytes),
            Outcome::Decimal(number) => number.write(out.byte(TAG_DECIMAL)),
            Outcome::Decimals(numbers) => out.byte(TAG_DECIMALS).many(numbers, |out, number| number.write(out)),
            Outcome::Value(stored) => {
                out.put(&[TAG_VALUE, u8::from(stored.is_some())]);
                stored.iter().for_each(|stored| write_pair(out, &stored.as_ref()));
            }
            Outcome::Pairs(pairs) => {
                out.byte(TAG_PAIRS).many(pairs, |out, (key, stored)| write_pair(out.key(key), &stored.as_ref()));
            }
            Outcome::Transaction { held, outcomes } => {
                out.byte(TAG_TRANSACTION).byte(u8::from(*held)).many(outcomes, |out, outcome| outcome.write(out));
            }
            Outcome::Failed { op, outcome } => outcome.write(out.byte(TAG_FAILED).number((*op).into())),
        }
    }
}

/// The size of a pair in the encoded outcome of a scan.
pub(crate) fn item_bytes(key: &[u8], stored: &StoredValueRef<'_>) -> usize {
    let mut count = Counter::default();
    write_pair(count.key(key), stored);
    count.0
}

fn write_pair(out: &mut impl Sink, stored: &StoredValueRef<'_>) {
    out.u8(u8::from(stored.deadline_ms.is_some()) | (stored.kind() as u8) << 1);
    stored.version.write(out);
    out.varint(stored.created.get());
    stored.deadline_ms.iter().for_each(|deadline_ms| out.varint(*deadline_ms));
    out.bytes(stored.value);
}

/// The bytes that are being decoded. Values share their memory.
struct Source<'a> {
    reader: Reader<'a>,
    bytes: &'a Bytes,
}

impl Source<'_> {
    fn outcome(&mut self) -> Option<Outcome> {
        Some(match self.reader.u8()? {
            TAG_TRANSACTION => {
                let held = self.flags(1)? != 0;
                Outcome::Transaction { held, outcomes: self.many(TRANSACTION_OPS_MAX, Source::next_one)? }
            }
            TAG_FAILED => Outcome::Failed { op: self.reader.varint_u32()?, outcome: Box::new(self.next_one()?) },
            tag => self.one(tag)?,
        })
    }

    fn next_one(&mut self) -> Option<Outcome> {
        let tag = self.reader.u8()?;
        self.one(tag)
    }

    fn one(&mut self, tag: u8) -> Option<Outcome> {
        Some(match tag {
            TAG_DONE => Outcome::Done,
            TAG_NOT_DONE => Outcome::NotDone,
            TAG_NOT_AN_INTEGER => Outcome::NotAnInteger,
            TAG_OVERFLOW => Outcome::Overflow,
            TAG_TOO_LARGE => Outcome::TooLarge,
            TAG_INVALID => Outcome::Invalid,
            TAG_OTHER_RULES => Outcome::OtherRules,
            TAG_NOT_A_NUMBER => Outcome::NotANumber,
            TAG_NO_SOURCE => Outcome::NoSource,
            TAG_OUT_OF_MEMORY => Outcome::OutOfMemory,
            TAG_SPACE_FULL => Outcome::SpaceFull(Space::new(self.reader.varint()?.try_into().ok()?)),
            TAG_WRONG_TYPE => Outcome::WrongType,
            TAG_NOT_HYPERLOGLOG => {
                [HyperLogLogError::OtherString, HyperLogLogError::Corrupt][usize::from(self.flags(1)?)].into()
            }
            TAG_SCORE => Outcome::Score(self.score()?),
            TAG_POPPED => Outcome::Popped {
                key: self.reader.varint_u32()?,
                elements: self.many(OUTCOME_BYTES_MAX, Source::slice)?,
                scores: self.many(OUTCOME_BYTES_MAX, Source::score)?,
            },
            TAG_STREAM => Outcome::Stream(StreamOutcome::read(&mut self.reader, self.bytes)?),
            TAG_PREVIOUS => {
                let flags = self.flags(0b11)?;
                let value = if flags & 2 != 0 { Some(self.slice()?) } else { None };
                Outcome::Previous { value, done: flags & 1 != 0 }
            }
            TAG_COUNT => Outcome::Count(self.reader.varint()?),
            TAG_INTEGER => Outcome::Integer(self.reader.signed()?),
            TAG_INTEGERS => Outcome::Integers(self.many(OP_KEYS_MAX, |source| match source.flags(1)? {
                0 => Some(None),
                _ => source.reader.signed().map(Some),
            })?),
            TAG_LENGTH => Outcome::Length(self.reader.varint()?),
            TAG_DECIMAL => Outcome::Decimal(Decimal::read(&mut self.reader)?),
            TAG_DECIMALS => Outcome::Decimals(self.many(OP_KEYS_MAX, |source| Decimal::read(&mut source.reader))?),
            TAG_VALUE => Outcome::Value(if self.flags(1)? != 0 { Some(self.stored()?) } else { None }),
            TAG_PAIRS => {
                Outcome::Pairs(self.many(OUTCOME_BYTES_MAX, |source| Some((source.slice()?, source.stored()?)))?)
            }
            _ => return None,
        })
    }

    fn stored(&mut self) -> Option<StoredValue> {
        let flags = self.flags(0b111_1111)?;
        let has_expiry = flags & 1 != 0;
        let kind = Kind::of_byte(flags >> 1)?;
        let version = Version::read(&mut self.reader)?;
        let created = Index::new(self.reader.varint()?);
        let deadline_ms = if has_expiry { Some(self.reader.varint()?) } else { None };
        let value = self.slice().filter(|value| kind == Kind::String || value.is_empty())?;
        Some(StoredValue { value, version, created, deadline_ms, kind, held: None })
    }

    fn score(&mut self) -> Option<Score> {
        self.reader.array().and_then(Score::from_bytes)
    }

    fn slice(&mut self) -> Option<Bytes> {
        let count = usize::try_from(self.reader.varint()?).ok()?;
        Some(self.bytes.slice_ref(self.reader.bytes(count)?))
    }

    fn flags(&mut self, known: u8) -> Option<u8> {
        self.reader.u8().filter(|flags| flags & !known == 0)
    }

    /// Reads a count, then that many items. Allocates memory only as items are read.
    fn many<T>(&mut self, count_max: usize, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.reader.varint().filter(|count| *count <= count_max as u64)?;
        (0..count).map(|_| read(self)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn stored(deadline_ms: Option<u64>) -> StoredValue {
        let version = Version { index: Index::new(300), op: 2 };
        StoredValue { deadline_ms, ..StoredValue::new(Bytes::from_static(b"v"), version, Index::new(5)) }
    }

    fn decimal(text: &str) -> Outcome {
        Outcome::Decimal(Decimal::parse(text.as_bytes()).unwrap())
    }

    /// Every outcome with its encoding. Checkpoints contain outcomes, so the encoding must not
    /// change.
    fn cases() -> Vec<(Outcome, &'static [u8])> {
        let value = Some(Bytes::from_static(b"value"));
        let key = Bytes::from_static(b"k");
        vec![
            (Outcome::Done, b"\x00"),
            (Outcome::NotDone, b"\x01"),
            (Outcome::Previous { value: None, done: true }, b"\x02\x01"),
            (Outcome::Previous { value: Some(Bytes::new()), done: false }, b"\x02\x02\x00"),
            (Outcome::Previous { value, done: true }, b"\x02\x03\x05value"),
            (Outcome::Count(300), b"\x03\xac\x02"),
            (Outcome::Integer(-3), b"\x04\x05"),
            (Outcome::Length(u64::MAX), b"\x05\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
            (Outcome::NotAnInteger, b"\x06"),
            (Outcome::Overflow, b"\x07"),
            (Outcome::TooLarge, b"\x08"),
            (Outcome::Invalid, b"\x09"),
            (Outcome::NotANumber, b"\x0a"),
            (Outcome::NoSource, b"\x0b"),
            (Outcome::OutOfMemory, b"\x0c"),
            (Outcome::SpaceFull(Space::new(3)), b"\x1a\x03"),
            (Outcome::OtherRules, b"\x12"),
            (Outcome::WrongType, b"\x14"),
            (Outcome::Score(Score::new(1.0).unwrap()), b"\x15\xbf\xf0\0\0\0\0\0\0"),
            (Outcome::Popped { key: 2, elements: vec![key.clone()], scores: Vec::new() }, b"\x16\x02\x01\x01k\x00"),
            (
                Outcome::Value(Some(StoredValue { value: Bytes::new(), kind: Kind::List, ..stored(None) })),
                b"\x0e\x01\x04\xac\x02\x02\x05\x00",
            ),
            (decimal("-0.5"), b"\x0d\x09\x01"),
            (Outcome::Value(None), b"\x0e\x00"),
            (Outcome::Value(Some(stored(None))), b"\x0e\x01\x00\xac\x02\x02\x05\x01v"),
            (Outcome::Pairs(vec![(key, stored(Some(9)))]), b"\x0f\x01\x01k\x01\xac\x02\x02\x05\x09\x01v"),
            (
                Outcome::Transaction { held: true, outcomes: vec![Outcome::Done, Outcome::Count(1)] },
                b"\x10\x01\x02\x00\x03\x01",
            ),
            (Outcome::Failed { op: 7, outcome: Box::new(Outcome::Overflow) }, b"\x11\x07\x07"),
        ]
    }

    #[test]
    fn golden_bytes() {
        for (outcome, bytes) in cases() {
            let mut out = Vec::new();
            outcome.encode(&mut out);
            assert_eq!(out, bytes, "{outcome:?}");
            assert_eq!(outcome.encoded_bytes(), bytes.len());
            assert_eq!(Outcome::decode(&Bytes::from_static(bytes)), Ok(outcome));
        }
    }

    #[test]
    fn cut_and_nested_outcomes_are_refused() {
        for (outcome, bytes) in cases() {
            for cut in 0..bytes.len() {
                assert!(Outcome::decode(&Bytes::from_static(&bytes[..cut])).is_err(), "{outcome:?} cut at {cut}");
            }
        }
        let nested: [&[u8]; 4] =
            [b"\x10\x01\x01\x10\x01\x00", b"\x11\x00\x11\x00\x00", b"\x11\x00\x10\x01\x00", b"\x10\x02\x00"];
        for bytes in nested {
            assert!(Outcome::decode(&Bytes::from_static(bytes)).is_err());
        }
    }

    proptest! {
        #[test]
        fn decoded_outcomes_encode_to_the_same_bytes(tag in 0u8..24, body in vec(prop_oneof![0u8..20, any::<u8>()], 0..24)) {
            let bytes = Bytes::from([&[tag][..], &body].concat());
            if let Ok(outcome) = Outcome::decode(&bytes) {
                let mut again = Vec::new();
                outcome.encode(&mut again);
                prop_assert_eq!(&again[..], &bytes[..]);
            }
        }
    }
}
