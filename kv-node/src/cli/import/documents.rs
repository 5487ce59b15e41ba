//! Reads JSON documents as text, to copy those that a dump or the replayed commands do not give.
//!
//! The JSON modules differ in small ways, such as the last bit of a double that they parse, and
//! later releases may bring new encodings. The reply of `JSON.GET` is what their clients see,
//! except that it can [shorten numbers](DocumentText).

use bytes::Bytes;
use kv_node_rdb::fetch::{DOCUMENT_COMMAND, DocumentText, means_changed};
use kv_node_resp::{Frame, encode_request};

use super::digest::Knows;
use super::error::{Error, code_of};
use super::shards::Primary;
use crate::cli::remote::client::Client;

/// Few, because their texts are held together.
pub(super) const DOCUMENTS_AT_ONCE: usize = 100;

pub(super) struct Document {
    /// With its database.
    pub(super) key: (u64, Bytes),
    pub(super) deadline_ms: Option<u64>,
    pub(super) value: DocumentText,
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
            encode_request(&[knows.server.dump_command.as_bytes(), name], &mut encoded);
        }
        client.send(&encoded)?;

        for &key in same_database {
            match (client.receive()?, client.receive()?, client.receive()?) {
                (_, Frame::Error(text), _) if means_changed(&text) => {}
                (Frame::Error(text), ..) | (_, Frame::Error(text), _) => return Err(client.refusal(&text).into()),
                (_, _, Frame::Error(text)) if !["ERR", "NOPERM"].contains(&code_of(&text)) => {
                    return Err(client.refusal(&text).into());
                }
                (deadline, Frame::Bulk(text), dump) => {
                    let dump = if let Frame::Bulk(payload) = &dump { Some(&payload[..]) } else { None };
                    let deadline_ms = Some(knows.deadline_ms(&deadline)).filter(|ms| ![0, u64::MAX].contains(ms));
                    documents.push(Document { key: key.clone(), deadline_ms, value: DocumentText::new(text, dump) });
                }
                _ => {}
            }
        }
        client.call(&["SELECT", "0"])?;
    }
    Ok(documents)
}

/// Those of these documents of a database that a node of the cluster has with an equal value.
pub(super) fn equal_in_cluster(
    client: &mut Client,
    database: u64,
    documents: &[&Document],
) -> Result<Vec<Bytes>, Error> {
    client.call(&["SELECT", &database.to_string()])?;
    let mut encoded = Vec::new();
    for document in documents {
        encode_request(&[DOCUMENT_COMMAND.as_bytes(), &document.key.1], &mut encoded);
    }
    client.send(&encoded)?;

    let mut equal = Vec::new();
    for document in documents {
        match client.receive()? {
            Frame::Bulk(text) if document.value.is_equal_to(&text) => equal.push(document.key.1.clone()),
            Frame::Error(text) if !means_changed(&text) => return Err(client.refusal(&text).into()),
            _ => {}
        }
    }
    Ok(equal)
}
