//! Strings, including bitmaps and HyperLogLogs.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::Kind;
use kv_store::unstable::description::Piece;

use super::{Encoding, KindCommands};
use crate::commands::{KeyCommands, signed, text};
use crate::fetch::Reading;
use crate::read::{ReadError, Reader};
use crate::write::encoder::Encoder;

pub(crate) const ENCODING: Encoding = Encoding { code: 0, version: 6 };

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::String,
    removal: None,
    length: "STRLEN",
    bounded_length_max: 1 << 20,
    fetch,
    fetch_outline: |_| {},
};

/// Where a HyperLogLog caches its count.
const CACHED_COUNT: Range<usize> = 8..16;

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    if code != ENCODING.code {
        return Ok(false);
    }
    if let Some(value) = reader.element()? {
        reader.piece(Piece::String { value, deadline_ms: None })?;
    }
    Ok(true)
}

pub(super) fn write(out: &mut Encoder<'_>, bytes: &[u8]) -> io::Result<()> {
    out.string(bytes)
}

pub(super) fn set(out: &mut KeyCommands<'_>, value: &[u8], deadline_ms: Option<u64>, if_absent: bool) {
    let at_ms = deadline_ms.map(signed);
    let mut arguments = vec![value];
    if let Some(at_ms) = &at_ms {
        arguments.extend([&b"PXAT"[..], at_ms]);
    }
    if if_absent {
        arguments.push(b"NX");
    }
    out.add("SET", &arguments);
}

pub(super) fn set_range(out: &mut KeyCommands<'_>, offset: u64, bytes: &[u8]) {
    out.add("SETRANGE", &[&text(offset), bytes]);
}

fn fetch(reading: &mut Reading) {
    reading.ask("GET", Vec::new(), |reading, reply| {
        if let Frame::Bulk(value) = reply {
            reading.add(Piece::String { value: without_cached_count(value), deadline_ms: None });
        }
    });
}

/// In Redis, reading a HyperLogLog changes its cached count.
fn without_cached_count(value: &Bytes) -> Bytes {
    if !value.starts_with(b"HYLL") || value.len() < CACHED_COUNT.end {
        return value.clone();
    }
    let mut bytes = value.to_vec();
    bytes[CACHED_COUNT].fill(0);
    bytes.into()
}
