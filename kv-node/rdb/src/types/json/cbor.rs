//! Turns a document of Redis 8.8 or later into JSON text, with the exact values of its numbers.
//!
//! The document is CBOR (RFC 8949). An array of numbers of one type is a tag and a byte string: the
//! little-endian typed arrays of RFC 8746, and a private tag for bfloat16.

use cbor4ii::core::dec::{self, Decode, Read as _};
use cbor4ii::core::error::Never;
use cbor4ii::core::utils::SliceReader;
use cbor4ii::core::{major, marker, types};
use kv_store::values::json::{DEPTH_MAX, Number};

use super::half::Half;

/// The least that a number takes in a stored document.
const INTEGER_BYTES_MIN: usize = 2;
const DOUBLE_BYTES_MIN: usize = 8;

/// Why the bytes are no document.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CborError {
    #[error("invalid CBOR")]
    Invalid,
    #[error("unknown CBOR tag {0}")]
    UnknownTag(u64),
    #[error("number out of range")]
    OutOfRange,
    #[error("recursion limit exceeded")]
    TooDeep,
    #[error("too large")]
    TooLarge,
}

impl From<dec::Error<Never>> for CborError {
    fn from(_: dec::Error<Never>) -> CborError {
        CborError::Invalid
    }
}

type Converted<T = ()> = Result<T, CborError>;

/// Stops as soon as the stored document is certain to take more than `bytes_max`.
pub(super) fn to_text(cbor: &[u8], bytes_max: usize) -> Converted<Vec<u8>> {
    let mut converter = Converter { input: SliceReader::new(cbor), text: Vec::new(), left_bytes: bytes_max };
    converter.value(DEPTH_MAX)?;
    if converter.peek().is_some() { Err(CborError::Invalid) } else { Ok(converter.text) }
}

struct Converter<'a> {
    input: SliceReader<'a>,
    text: Vec<u8>,
    /// How much more the stored document may take.
    left_bytes: usize,
}

impl<'a> Converter<'a> {
    fn peek(&mut self) -> Option<u8> {
        self.input.fill(1).ok()?.as_ref().first().copied()
    }

    fn decode<T: Decode<'a>>(&mut self) -> Converted<T> {
        Ok(T::decode(&mut self.input)?)
    }

    fn reserve(&mut self, bytes: usize) -> Converted {
        self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(CborError::TooLarge)?;
        Ok(())
    }

    /// Refuses so many values at once if they cannot fit, before any is converted.
    fn require_room(&self, count: usize, bytes_each: usize) -> Converted {
        if count.saturating_mul(bytes_each) > self.left_bytes { Err(CborError::TooLarge) } else { Ok(()) }
    }

    fn value(&mut self, depth_max: usize) -> Converted {
        let first = self.peek().ok_or(CborError::Invalid)?;
        match (dec::if_major(first), first) {
            (major::UNSIGNED | major::NEGATIVE, _) => self.decode().and_then(|integer| self.integer(integer)),
            (major::STRING, _) => self.string(),
            (major::ARRAY, _) => self.array(depth_max),
            (major::MAP, _) => self.object(depth_max),
            (major::TAG, _) => self.typed_array(),
            (_, marker::FALSE) => self.literal("false"),
            (_, marker::TRUE) => self.literal("true"),
            (_, marker::NULL) => self.literal("null"),
            // A single double is stored in the shortest form that has its exact value.
            (_, marker::F16) => self.decode().and_then(|types::F16(bits)| self.float(Half::FLOAT16.value(bits))),
            (_, marker::F32) => self.decode().and_then(|single: f32| self.float(f64::from(single))),
            (_, marker::F64) => self.decode().and_then(|double: f64| self.float(double)),
            _ => Err(CborError::Invalid),
        }
    }

    fn literal(&mut self, word: &str) -> Converted {
        self.input.advance(1);
        self.text.extend_from_slice(word.as_bytes());
        self.reserve(1)
    }

    fn integer(&mut self, integer: i128) -> Converted {
        Number::of_integer(integer).ok_or(CborError::OutOfRange)?;
        self.text.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        self.reserve(INTEGER_BYTES_MIN)
    }

    fn float(&mut self, number: f64) -> Converted {
        if !number.is_finite() {
            return Err(CborError::OutOfRange);
        }
        self.text.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
        self.reserve(DOUBLE_BYTES_MIN)
    }

    fn string(&mut self) -> Converted {
        let string: &str = self.decode()?;
        self.reserve(1 + string.len())?;
        serde_json::to_writer(&mut self.text, string).map_err(|_| CborError::Invalid)
    }

    fn array(&mut self, depth_max: usize) -> Converted {
        let depth_max = depth_max.checked_sub(1).ok_or(CborError::TooDeep)?;
        let count = types::Array::len(&mut self.input)?.ok_or(CborError::Invalid)?;
        self.entries(*b"[]", 0..count, |this, _| this.value(depth_max))
    }

    fn object(&mut self, depth_max: usize) -> Converted {
        let depth_max = depth_max.checked_sub(1).ok_or(CborError::TooDeep)?;
        let count = types::Map::len(&mut self.input)?.ok_or(CborError::Invalid)?;
        self.entries(*b"{}", 0..count, |this, _| {
            this.string()?;
            this.text.push(b':');
            this.value(depth_max)
        })
    }

    fn typed_array(&mut self) -> Converted {
        match types::Tag::tag(&mut self.input)? {
            64 => self.integers(u8::from_le_bytes),
            69 => self.integers(u16::from_le_bytes),
            70 => self.integers(u32::from_le_bytes),
            71 => self.integers(u64::from_le_bytes),
            72 => self.integers(i8::from_le_bytes),
            77 => self.integers(i16::from_le_bytes),
            78 => self.integers(i32::from_le_bytes),
            79 => self.integers(i64::from_le_bytes),
            84 => self.floats(|bytes| Half::FLOAT16.value(u16::from_le_bytes(bytes))),
            85 => self.floats(|bytes| f32::from_le_bytes(bytes).into()),
            86 => self.floats(f64::from_le_bytes),
            65536 => self.floats(|bytes| Half::BFLOAT16.value(u16::from_le_bytes(bytes))),
            tag => Err(CborError::UnknownTag(tag)),
        }
    }

    fn integers<const N: usize, T: Into<i128>>(&mut self, read: fn([u8; N]) -> T) -> Converted {
        self.numbers(INTEGER_BYTES_MIN, |this, bytes| this.integer(read(bytes).into()))
    }

    fn floats<const N: usize>(&mut self, read: fn([u8; N]) -> f64) -> Converted {
        self.numbers(DOUBLE_BYTES_MIN, |this, bytes| this.float(read(bytes)))
    }

    /// Converts the byte string of a typed array whose numbers have `N` bytes, and take at least
    /// `stored_bytes` when they are stored.
    fn numbers<const N: usize>(
        &mut self,
        stored_bytes: usize,
        write: impl Fn(&mut Self, [u8; N]) -> Converted,
    ) -> Converted {
        let types::Bytes::<&[u8]>(bytes) = self.decode()?;
        let (numbers, []) = bytes.as_chunks() else { return Err(CborError::Invalid) };
        self.require_room(numbers.len(), stored_bytes)?;
        self.entries(*b"[]", numbers.iter().copied(), write)
    }

    /// Writes entries between brackets, with commas between them.
    fn entries<T>(
        &mut self,
        [open, close]: [u8; 2],
        entries: impl Iterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Converted,
    ) -> Converted {
        self.reserve(2)?;
        self.text.push(open);
        for (position, entry) in entries.enumerate() {
            if position > 0 {
                self.text.push(b',');
            }
            write(self, entry)?;
        }
        self.text.push(close);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(cbor: &[u8]) -> String {
        to_text(cbor, usize::MAX).map_or_else(|error| error.to_string(), |text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn values_of_every_type() {
        let cases: [(&[u8], &str); _] = [
            (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
            (b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff", "-9223372036854775808"),
            (b"\x83\xf9\x3c\x00\xf9\x80\x00\xf9\x35\x55", "[1.0,-0.0,0.333251953125]"),
            (b"\xfa\x3d\xcc\xcc\xcd", "0.10000000149011612"),
            (b"\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a", "0.1"),
            (b"\x65\"\n\\\xc3\xa9", r#""\"\n\\é""#),
            (b"\xa3\x61b\x83\xf4\xf5\xf6\x61a\xa0\x60\x80", r#"{"b":[false,true,null],"a":{},"":[]}"#),
        ];
        assert_eq!(cases.map(|(cbor, _)| text(cbor)), cases.map(|(_, expected)| expected));
    }

    #[test]
    fn typed_arrays_have_their_exact_numbers() {
        let typed = |tag: u8, bytes: &[u8]| text(&[&[0xd8, tag, 0x40 + bytes.len() as u8], bytes].concat());
        let bytes = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
        let unsigned = [(64, 2), (69, 2), (70, 4), (71, 8)].map(|(tag, count)| typed(tag, &bytes[..count]));
        assert_eq!(unsigned, ["[254,255]", "[65534]", "[4294967294]", "[18446744073709551614]"]);
        assert_eq!([72, 77, 78].map(|tag| typed(tag, &bytes[..4])), ["[-2,-1,-1,-1]", "[-2,-1]", "[-2]"]);
        assert_eq!([typed(79, &bytes), typed(79, b"")], ["[-2]", "[]"]);

        assert_eq!(typed(84, b"\xb1\x5c\x66\x2e\x00\xc0"), "[300.25,0.0999755859375,-2.0]");
        assert_eq!(typed(85, [4_194_305.0f32 / 4.0, 3.0].map(f32::to_le_bytes).as_flattened()), "[1048576.25,3.0]");
        assert_eq!(typed(86, &0.1f64.next_up().to_le_bytes()), "[0.10000000000000002]");
        assert_eq!(text(b"\xda\0\x01\0\0\x44\xcd\x3d\x49\x40"), "[0.10009765625,3.140625]");
    }

    #[test]
    fn conversion_stops_at_the_limit() {
        // Each ends with a value that is refused for another reason, if it is reached.
        let cases: [&[u8]; _] = [
            b"\xd8\x54\x46\x00\x7e\x00\x7e\x00\x7e",
            b"\x84\xf9\x3c\x00\xf9\x3c\x00\xf9\x3c\x00\xf7",
            b"\x82\x74twenty bytes of text\xf7",
            b"\x8b\x80\x80\x80\x80\x80\x01\x01\x01\x01\xf6\xf7",
        ];
        for cbor in cases {
            assert_eq!(to_text(cbor, 20), Err(CborError::TooLarge), "{}", cbor.escape_ascii());
            assert_ne!(to_text(cbor, 30), Err(CborError::TooLarge), "{}", cbor.escape_ascii());
        }
    }

    #[test]
    fn what_is_no_document_is_refused() {
        let invalid: [&[u8]; _] = [
            b"",
            b"\x01\x01",
            b"\x82\x01",
            b"\xa1\x01\x01",
            b"\x61\xff",
            b"\x41a",
            b"\xf7",
            b"\xd8\x55\x43abc",
            b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
        ];
        assert_eq!(invalid.map(text), invalid.map(|_| "invalid CBOR"));
        assert_eq!(text(b"\xd8\x51\x44abcd"), "unknown CBOR tag 81");
        assert_eq!([text(b"\xf9\x7c\x00"), text(b"\xd8\x54\x42\x00\x7e")], ["number out of range"; 2]);
        assert_eq!(text(&[0x81; 100_000]), "recursion limit exceeded");
        assert_eq!(text(b"\x3b\x80\0\0\0\0\0\0\0"), "number out of range");
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_become_json(cbor in prop::collection::vec(any::<u8>(), 0..6)) {
            if let Ok(text) = to_text(&cbor, usize::MAX) {
                let stored = kv_store::unstable::json::Binary::parse(&text);
                prop_assert!(stored.is_ok());
                // A repeated name is stored once.
                if !text.starts_with(b"{") {
                    prop_assert!(to_text(&cbor, stored.unwrap().as_ref().as_bytes().len()).is_ok());
                }
            }
        }
    }
}
