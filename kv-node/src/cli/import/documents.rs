//! Reads JSON documents as text, to copy those that a dump or the replayed commands do not give.
//!
//! The JSON modules differ in small ways, such as the last bit of a double that they parse, and
//! later releases may bring new encodings. The reply of `JSON.GET` is what their clients see.

use bytes::Bytes;
use kv_node_rdb::fetch::{DOCUMENT_COMMAND, means_changed};
use kv_node_resp::{Frame, encode_request};

use super::digest::Knows;
use super::error::Error;
use super::shards::Primary;

/// Few, because their texts are held together.
pub(super) const DOCUMENTS_AT_ONCE: usize = 100;

pub(super) struct Document {
    /// With its database.
    pub(super) key: (u64, Bytes),
    pub(super) deadline_ms: Option<u64>,
    pub(super) text: Bytes,
}

/// Reads those of these keys that are documents of this primary. It leaves database 0 selected.
pub(super) fn read(primary: &mut Primary, knows: Knows, keys: &[(u64, Bytes)]) -> Result<Vec<Document>, Error> {
    let own: Vec<&(u64, Bytes)> = keys.iter().filter(|(_, name)| primary.has(name)).collect();
    let client = &mut primary.client;
    let mut documents = Vec::new();
    for same_database in own.chunk_by(|one, next| one.0 == next.0) {
        client.call(&["SELECT", &same_database[0].0.to_string()])?;
        let mut encoded = Vec::new();
        for (_, name) in same_database {
            encode_request(&[knows.expiry_command().as_bytes(), name], &mut encoded);
            encode_request(&[DOCUMENT_COMMAND.as_bytes(), name], &mut encoded);
        }
        client.send(&encoded)?;

        for &key in same_database {
            match (client.receive()?, client.receive()?) {
                (_, Frame::Error(text)) if means_changed(&text) => {}
                (Frame::Error(text), _) | (_, Frame::Error(text)) => return Err(client.refusal(&text).into()),
                (deadline, Frame::Bulk(text)) => {
                    let deadline_ms = Some(knows.deadline_ms(&deadline)).filter(|ms| ![0, u64::MAX].contains(ms));
                    documents.push(Document { key: key.clone(), deadline_ms, text });
                }
                _ => {}
            }
        }
        client.call(&["SELECT", "0"])?;
    }
    Ok(documents)
}
