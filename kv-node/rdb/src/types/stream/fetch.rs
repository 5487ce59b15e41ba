//! The commands that read a stream for a comparison. These facts are left out, because a correct
//! copy may have others:
//!
//! | fact | reason |
//! |---|---|
//! | times of consumers and deliveries | replies have idle times, which grow between two reads |
//! | the number of deliveries | Redis does not replicate that a consumer reads its history again |
//! | consumers without pending entries | Redis does not replicate every command that creates one |
//! | the entries that a group has read | only recent releases replicate the number with a delivery |
//! | the number of entries ever added | a copy of Redis 6 begins to count when it is made |
//! | the greatest deleted id | a trim with `ACKED` that leaves gaps raises it only in the store |
//! | the counters of the idempotency keys | a repetition adds no entry, so an import skips it |

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::description::{Piece, StreamPiece};
use kv_store::{GroupEdit, StreamEdit, StreamId};

use super::producers::Producers;
use super::{data_bytes, piece};
use crate::fetch::{PAGE_COUNT, Reading, argument, bulk, item, items, pairs, value_of};

/// Only a dump has the idempotency keys of a stream. It blocks Redis, so its size is limited.
const DUMPED_BYTES_MAX: usize = 16 << 20;
/// About what an entry takes in a dump, beside its fields.
const ENTRY_BYTES: usize = 16;

pub(super) fn whole(reading: &mut Reading) {
    head(reading);
    entries(reading, "-".into(), 0);
    reading.ask("XINFO GROUPS", Vec::new(), |reading, reply| {
        for group in items(reply) {
            let name = value_of(group, "name").map(bulk).unwrap_or_default();
            let last_delivered = value_of(group, "last-delivered-id").and_then(id_of).unwrap_or_default();
            let position = GroupEdit::Position { last_delivered, read_count: None, is_new: true };
            reading.add(piece(StreamEdit::Group(name.clone(), position)));
            pending(reading, name, "-".into());
        }
    });
}

pub(super) fn head(reading: &mut Reading) {
    reading.ask("XINFO STREAM", Vec::new(), |reading, info| {
        reading.producers = Producers::of(info, reading.server.stream_settings);
        let head = StreamEdit::Last {
            last: value_of(info, "last-generated-id").and_then(id_of).unwrap_or_default(),
            added_count: 0,
            greatest_removed: None,
        };
        reading.add(piece(head));
    });
}

/// Asks for the entries from an id on. The earlier ones take `dumped_bytes` in a dump.
fn entries(reading: &mut Reading, from: Bytes, mut dumped_bytes: usize) {
    let arguments = vec![from, "+".into(), "COUNT".into(), argument(PAGE_COUNT)];
    reading.ask("XRANGE", arguments, move |reading, page| {
        for entry in items(page) {
            let added = StreamEdit::Added(id_of(item(entry, 0)).unwrap_or_default(), pairs(items(item(entry, 1))));
            dumped_bytes += ENTRY_BYTES + data_bytes(&added);
            reading.add(piece(added));
        }
        if let Some(from) = next_page(page) {
            entries(reading, from, dumped_bytes);
        } else if reading.producers.needs_dump() && dumped_bytes <= DUMPED_BYTES_MAX {
            reading.ask_for_dump(|reading, dump| reading.producers.take_dump(&bulk(dump), reading.scope.horizon_ms));
        }
    });
}

fn pending(reading: &mut Reading, group: Bytes, from: Bytes) {
    reading.ask("XPENDING", vec![group.clone(), from, "+".into(), argument(PAGE_COUNT)], move |reading, page| {
        for one in items(page) {
            reading.add(Piece::Stream(StreamPiece::Consumer {
                group: group.clone(),
                name: bulk(item(one, 1)),
                seen_ms: 0,
                active_ms: None,
                pending: vec![(id_of(item(one, 0)).unwrap_or_default(), 0, 0)],
            }));
        }
        if let Some(from) = next_page(page) {
            pending(reading, group, from);
        }
    });
}

/// The id of the last item of a full page. The next page repeats it, as Redis 5 cannot exclude it.
fn next_page(page: &Frame) -> Option<Bytes> {
    items(page).get(PAGE_COUNT - 1).map(|last| bulk(item(last, 0)))
}

fn id_of(frame: &Frame) -> Option<StreamId> {
    let text = bulk(frame);
    let (ms, sequence) = str::from_utf8(&text).ok()?.split_once('-')?;
    Some(StreamId { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? })
}
