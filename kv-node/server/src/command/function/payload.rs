//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`.
//!
//! ```text
//! for each library: F5 | source as a string of RDB
//! version (2 bytes) | CRC-64 of all before it (8 bytes)
//! ```

use kv_node_rdb::read::Payload;
use kv_node_rdb::write::libraries_payload;
use kv_store::limits::VALUE_BYTES_MAX;

use crate::command::spec::CommandError;

pub(super) fn encode<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    libraries_payload(sources).expect("a vector takes all bytes")
}

/// The sources in a payload.
pub(super) fn decode(payload: &[u8]) -> Result<Vec<Vec<u8>>, CommandError> {
    let payload = Payload::new(payload).ok_or(CommandError::other("ERR DUMP payload version or checksum are wrong"))?;
    let mut sources = Vec::new();
    let mut bytes = 0;
    let read = payload.libraries(&mut |source| {
        // Even an empty source takes memory.
        bytes += source.len().max(size_of_val(&source));
        sources.push(source);
        bytes <= VALUE_BYTES_MAX
    });
    match read {
        Ok(true) => Ok(sources),
        Ok(false) => Err(CommandError::other("ERR given type is not a function")),
        Err(_) => Err(CommandError::other(format!(
            "ERR the libraries are damaged, or have more than {VALUE_BYTES_MAX} bytes"
        ))),
    }
}
