//! Makes payloads the next entries of a log.

use std::ops::Deref;

use bytes::BytesMut;

use crate::entry::{Entry, EntryId, HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX, Term};
use crate::error::Error;
use crate::format::BATCH_BYTES_MAX;

/// What an entry has besides its index and its payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Label {
    pub(crate) term: Term,
    pub(crate) stamp_ms: u64,
    pub(crate) kind: Kind,
}

/// Without a label, the entries continue the term of `last`, and have time 0 and kind 0.
pub(crate) fn encode(
    last: EntryId,
    label: Option<Label>,
    payloads: &[impl Deref<Target = [u8]>],
) -> Result<Vec<Entry>, Error> {
    let bytes_max = PAYLOAD_BYTES_MAX;
    if let Some(payload) = payloads.iter().find(|payload| payload.len() > bytes_max) {
        return Err(Error::TooLarge { what: "a payload", bytes: payload.len(), bytes_max });
    }
    let bytes = payloads.iter().map(|payload| HEADER_BYTES + payload.len()).sum();
    if bytes > BATCH_BYTES_MAX {
        return Err(Error::TooLarge { what: "an append", bytes, bytes_max: BATCH_BYTES_MAX });
    }

    let plain = Label { term: last.term.max(Term::new(1)), stamp_ms: 0, kind: Kind(0) };
    let Label { term, stamp_ms, kind } = label.unwrap_or(plain);
    let mut buffer = BytesMut::with_capacity(bytes);
    let ids = (1..).map(|at| EntryId::new(term, last.index.plus(at)));
    Ok(ids.zip(payloads).map(|(id, payload)| Entry::encode(&mut buffer, id, stamp_ms, kind, payload)).collect())
}
