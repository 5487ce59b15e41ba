//! Turns a document of Redis 8.8 or later into the text that `JSON.GET` returns for it.
//!
//! The document is CBOR (RFC 8949). An array of numbers of one type is a tag and a byte string: the
//! little-endian typed arrays of RFC 8746, and a private tag for bfloat16.

use cbor4ii::core::dec::{self, Decode, Read as _};
use cbor4ii::core::error::Never;
use cbor4ii::core::utils::SliceReader;
use cbor4ii::core::{major, marker, types};
use kv_store::values::json::DEPTH_MAX;

use super::TEXT_BYTES_MAX;
use super::half::Half;

/// Why the bytes are no document.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CborError {
    #[error("invalid CBOR")]
    Invalid,
    #[error("unknown CBOR tag {0}")]
    UnknownTag(u64),
    #[error("number out of range")]
    NotFinite,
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

pub(super) fn to_text(cbor: &[u8]) -> Converted<Vec<u8>> {
    let mut converter = Converter { input: SliceReader::new(cbor), text: Vec::new() };
    converter.value(DEPTH_MAX)?;
    if converter.peek().is_some() { Err(CborError::Invalid) } else { Ok(converter.text) }
}

struct Converter<'a> {
    input: SliceReader<'a>,
    text: Vec<u8>,
}

impl<'a> Converter<'a> {
    fn peek(&mut self) -> Option<u8> {
        self.input.fill(1).ok()?.as_ref().first().copied()
    }

    fn decode<T: Decode<'a>>(&mut self) -> Converted<T> {
        Ok(T::decode(&mut self.input)?)
    }

    fn value(&mut self, depth_max: usize) -> Converted {
        let first = self.peek().ok_or(CborError::Invalid)?;
        match (dec::if_major(first), first) {
            (major::UNSIGNED | major::NEGATIVE, _) => self.decode().map(|integer| self.integer(integer)),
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
        Ok(())
    }

    fn integer(&mut self, integer: i128) {
        self.text.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }

    /// Writes the shortest text that identifies the number among those of its type.
    fn float(&mut self, number: impl ryu::Float + Into<f64>) -> Converted {
        if !number.into().is_finite() {
            return Err(CborError::NotFinite);
        }
        self.text.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
        Ok(())
    }

    fn string(&mut self) -> Converted {
        let string: &str = self.decode()?;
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
            84 => self.numbers(|this, bytes| this.float(Half::FLOAT16.shortest(u16::from_le_bytes(bytes)))),
            85 => self.numbers(|this, bytes| this.float(f32::from_le_bytes(bytes))),
            86 => self.numbers(|this, bytes| this.float(f64::from_le_bytes(bytes))),
            65536 => self.numbers(|this, bytes| this.float(Half::BFLOAT16.shortest(u16::from_le_bytes(bytes)))),
            tag => Err(CborError::UnknownTag(tag)),
        }
    }

    fn integers<const N: usize, T: Into<i128>>(&mut self, read: fn([u8; N]) -> T) -> Converted {
        self.numbers(|this, bytes| {
            this.integer(read(bytes).into());
            Ok(())
        })
    }

    /// Converts the byte string of a typed array whose numbers have `N` bytes.
    fn numbers<const N: usize>(&mut self, write: impl Fn(&mut Self, [u8; N]) -> Converted) -> Converted {
        let types::Bytes::<&[u8]>(bytes) = self.decode()?;
        let (numbers, []) = bytes.as_chunks() else { return Err(CborError::Invalid) };
        self.entries(*b"[]", numbers.iter().copied(), write)
    }

    /// Writes entries between brackets, with commas between them.
    fn entries<T>(
        &mut self,
        [open, close]: [u8; 2],
        entries: impl Iterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Converted,
    ) -> Converted {
        self.text.push(open);
        for (position, entry) in entries.enumerate() {
            if self.text.len() as u64 > TEXT_BYTES_MAX {
                return Err(CborError::TooLarge);
            }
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
        to_text(cbor).map_or_else(|error| error.to_string(), |text| String::from_utf8(text).unwrap())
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
    fn typed_arrays_have_the_numbers_that_redis_shows() {
        let typed = |tag: u8, bytes: &[u8]| text(&[&[0xd8, tag, 0x40 + bytes.len() as u8], bytes].concat());
        let bytes = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
        let unsigned = [(64, 2), (69, 2), (70, 4), (71, 8)].map(|(tag, count)| typed(tag, &bytes[..count]));
        assert_eq!(unsigned, ["[254,255]", "[65534]", "[4294967294]", "[18446744073709551614]"]);
        assert_eq!([72, 77, 78].map(|tag| typed(tag, &bytes[..4])), ["[-2,-1,-1,-1]", "[-2,-1]", "[-2]"]);
        assert_eq!([typed(79, &bytes), typed(79, b"")], ["[-2]", "[]"]);

        assert_eq!(typed(84, b"\x66\x2e\x00\xc0"), "[0.1,-2.0]");
        assert_eq!(typed(85, [0.1f32, 3.0].map(f32::to_le_bytes).as_flattened()), "[0.1,3.0]");
        assert_eq!(typed(86, &0.1f64.next_up().to_le_bytes()), "[0.10000000000000002]");
        assert_eq!(text(b"\xda\0\x01\0\0\x44\xcd\x3d\x49\x40"), "[0.1,3.14]");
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
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_become_json(cbor in prop::collection::vec(any::<u8>(), 0..6)) {
            if let Ok(text) = to_text(&cbor) {
                prop_assert!(kv_store::values::json::Binary::parse(&text).is_ok());
            }
        }
    }
}
