//! Recovers the exact numbers of a document that is read from a server.
//!
//! Redis 8.8 keeps an array of numbers in the narrowest type that holds them all. `JSON.GET` of the
//! array shows each in a *short form*, with just the digits that identify it within that type:
//! 300.3 for 300.25. Only a dump has the exact values.

use bytes::Bytes;
use kv_store::unstable::json::{Binary, are_equal};
use kv_store::values::json::{JsonKind, JsonRef, Number};

use super::half::Half;
use super::{DOCUMENT_BYTES_MAX, TEXT_BYTES_MAX, VERSION, VERSION_WITH_CBOR, VERSION_WITH_INDEX, cbor, comparable};
use crate::read::Payload;

/// The short form of a number in each narrow type, or `None` if that does not hold the number.
const SHORT_FORMS: [fn(f64) -> Option<f64>; 3] =
    [|exact| Half::FLOAT16.short_form(exact), |exact| Half::BFLOAT16.short_form(exact), short_form_of_single];

/// The text of a document on a server.
pub struct DocumentText {
    pub text: Bytes,
    /// Whether its numbers are known not to be short forms.
    is_exact: bool,
}

impl DocumentText {
    /// From the replies to `JSON.GET` and, unless the server has refused it, to `DUMP`.
    pub fn new(shown: Bytes, dump: Option<&[u8]>) -> DocumentText {
        let data = dump.and_then(Payload::new).and_then(|payload| payload.module_string(TEXT_BYTES_MAX));
        let exact = data.and_then(|(id, data)| match id.version() {
            VERSION_WITH_CBOR => cbor::to_text(&data, DOCUMENT_BYTES_MAX as usize).ok().map(Bytes::from),
            VERSION | VERSION_WITH_INDEX => Some(shown.clone()),
            _ => None,
        });
        DocumentText { is_exact: exact.is_some(), text: exact.unwrap_or(shown) }
    }

    /// Whether a copy with this text has the same value, or the exact numbers for its short forms.
    pub fn is_equal_to(&self, copy: &[u8]) -> bool {
        let (Ok(own), Ok(copy)) = (Binary::parse(&self.text), Binary::parse(copy)) else { return false };
        let [own, copy] = [own, copy].map(|value| comparable(value.json()));
        own == copy || !self.is_exact && shows(own.json(), copy.json())
    }
}

/// Whether Redis may show `exact` as `shown`. The members of both are sorted.
fn shows(shown: JsonRef<'_>, exact: JsonRef<'_>) -> bool {
    let is_container = matches!(exact.kind(), JsonKind::Array | JsonKind::Object);
    if !is_container || shown.kind() != exact.kind() || shown.len() != exact.len() {
        return are_equal(shown, exact, |one, other| one == other);
    }

    let pairs = || shown.children().zip(exact.children());
    let has_form = |short_form: &fn(f64) -> Option<f64>| {
        pairs().all(|((_, shown), (_, exact))| match (shown.number(), exact.number()) {
            (Some(shown), Some(exact)) => is_double(exact) && short_form(exact.to_double()) == Some(shown.to_double()),
            _ => false,
        })
    };
    exact.kind() == JsonKind::Array && SHORT_FORMS.iter().any(has_form)
        || pairs().all(|((name, shown), (other_name, exact))| name == other_name && shows(shown, exact))
}

/// Whether a double holds the number exactly.
fn is_double(number: Number) -> bool {
    number.integer().is_none_or(|integer| integer as f64 as i128 == integer)
}

fn short_form_of_single(exact: f64) -> Option<f64> {
    let single = exact as f32;
    if f64::from(single) != exact {
        return None;
    }
    ryu::Buffer::new().format(single).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dump(version: u8, data: &[u8]) -> Vec<u8> {
        let head = [7, 0x81, 0x45, 0xe2, 0x52, 0x38, 0xdf, 0x91, 0x2c, version, 5, data.len() as u8];
        [&head[..], data, &[0, 15, 0], &[0; 8]].concat()
    }

    #[test]
    fn without_a_dump_a_short_form_stands_for_its_exact_number() {
        for (shown, copy, is_equal) in [
            (r#"{"b":[[300.3,19.5,2.0]],"a":1}"#, r#"{"a":1.0,"b":[[300.25,19.5,2]]}"#, true),
            ("[300.3]", "[300.3]", true),
            ("[0.1,3.14]", "[0.10009765625,3.140625]", true),
            ("[0.1]", "[0.10000000149011612]", true),
            ("[300.25]", "[300.3]", false),
            ("[300.26]", "[300.25]", false),
            ("[300.3,0.1]", "[300.25,0.1]", false),
            ("[300.3,null]", "[300.25,null]", false),
            ("[300.3]", "[300.25,1]", false),
            (r#"{"a":300.3}"#, r#"{"a":300.25}"#, false),
            (r#"{"a":[300.3]}"#, r#"{"b":[300.25]}"#, false),
            ("[9007199254740992]", "[9007199254740993]", false),
        ] {
            assert_eq!(DocumentText::new(shown.into(), None).is_equal_to(copy.as_bytes()), is_equal, "{shown} {copy}");
        }
    }

    #[test]
    fn a_dump_decides_what_a_number_is() {
        let typed = DocumentText::new("[300.3]".into(), Some(&dump(4, b"\xd8\x54\x42\xb1\x5c")));
        assert_eq!(typed.text, "[300.25]");
        assert!(typed.is_equal_to(b"[300.25]"));

        let double = [&b"\x81\xfb"[..], &300.3f64.to_be_bytes()].concat();
        for dump in [dump(3, b"[300.3]"), dump(4, &double)] {
            assert!(!DocumentText::new("[300.3]".into(), Some(&dump)).is_equal_to(b"[300.25]"));
        }
    }
}
