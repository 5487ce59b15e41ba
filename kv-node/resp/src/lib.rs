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
mod refusal;
mod reply;

use std::io::Write;

pub use codec::{
    ARGUMENTS_COUNT_MAX, BULK_BYTES_MAX, LINE_BYTES_MAX, ProtocolError, REQUEST_BYTES_MAX, RequestDecoder, RequestError,
};
pub use codec::{Oversized, Recorded, RecordedDecoder, RequestDecoderExt};
pub use frame::{Frame, FrameExt, Protocol, ReplyEncoder};
pub use inline::split_words;
pub use kv_store::unstable::parse_integer;
pub use refusal::{Code, Effect, Refusal};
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
