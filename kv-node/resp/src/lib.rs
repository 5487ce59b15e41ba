//! The Redis serialization protocol (RESP), versions 2 and 3.
//!
//! A request is an array of bulk strings, or one line of words. A reply is a [`Frame`], encoded in
//! the version that the client has chosen.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "kv-server documents the items that it exports")]

mod codec;
mod frame;
mod inline;
mod reply;

use std::io::Write;

pub use codec::{
    ARGUMENTS_COUNT_MAX, BULK_BYTES_MAX, LINE_BYTES_MAX, ProtocolError, REQUEST_BYTES_MAX, RequestDecoder, RequestError,
};
pub use codec::{Oversized, Recorded, RecordedDecoder};
pub use frame::{Frame, Protocol, ReplyEncoder};
pub use inline::split_words;
pub use reply::{ReplyError, ReplyReader};

/// The version of Redis that the server reports. Clients use it to decide which features they can
/// expect.
pub const REDIS_VERSION: &str = "7.4.0";

/// Appends a request to `out`.
pub fn encode_request<A: AsRef<[u8]>>(request: &[A], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", request.len()).expect("a vector takes it");
    for argument in request.iter().map(A::as_ref) {
        write!(out, "${}\r\n", argument.len()).expect("a vector takes it");
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// Reads a decimal integer as Redis does: no sign but a minus, no leading zeros, no blanks, nothing
/// after it.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        [] => false,
        [b'0'] => text.len() == 1,
        [b'0', ..] => false,
        _ => digits.iter().all(u8::is_ascii_digit),
    };
    if !canonical {
        return None;
    }
    let append = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    let magnitude = digits.iter().try_fold(0, append)?;
    if digits.len() < text.len() { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests {
    use super::parse_integer;
    use proptest::prelude::*;

    #[test]
    fn only_canonical_integers_are_read() {
        for text in ["", "-", "+1", "01", "-0", "00", " 1", "1 ", "1.0", "9223372036854775808", "-9223372036854775809"]
        {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_integer(b"0"), Some(0));
        assert_eq!(parse_integer(b"-9223372036854775808"), Some(i64::MIN));
    }

    proptest! {
        #[test]
        fn every_integer_is_read_back(value in any::<i64>()) {
            prop_assert_eq!(parse_integer(value.to_string().as_bytes()), Some(value));
        }
    }
}
