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
use kv_store::journal::{GroupEdit, StreamEdit};
use kv_store::unstable::description::{Piece, StreamPiece};
use kv_store::values::stream::StreamId;

use super::producers::Producers;
use super::{data_bytes, piece};
use crate::fetch::{PAGE_COUNT, Reading, argument, bulk, item, items, pairs, value_of};

/// Only a dump has the idempotency keys of a stream. It blocks Redis, so its size is limited.
const DUMPED_BYTES_MAX: usize = 16 << 20;
/// About what an entry takes in a dump, beside its fields.
const ENTRY_BYTES: usize = 16;

pub(super) fn whole(reading: &mut Reading) {
    reading.ask("XINFO STREAM", Vec::new(), |reading, info| {
        // Without an end, the pages could follow a busy stream forever.
        let last = take_head(reading, info);
        entries(reading, "-".into(), last, 0);
        groups(reading, last);
    });
}

fn groups(reading: &mut Reading, last: StreamId) {
    reading.ask("XINFO GROUPS", Vec::new(), move |reading, reply| {
        for group in items(reply) {
            let name = value_of(group, "name").map(bulk).unwrap_or_default();
            let last_delivered = value_of(group, "last-delivered-id").and_then(id_of).unwrap_or_default();
            let position = GroupEdit::Position { last_delivered, read_count: None, is_new: true };
            reading.add(piece(StreamEdit::Group(name.clone(), position)));
            pending(reading, name, "-".into(), last);
        }
    });
}

pub(super) fn head(reading: &mut Reading) {
    reading.ask("XINFO STREAM", Vec::new(), |reading, info| _ = take_head(reading, info));
}

/// Returns the last id.
fn take_head(reading: &mut Reading, info: &Frame) -> StreamId {
    reading.producers = Producers::of(info, reading.server.stream_settings);
    let last = value_of(info, "last-generated-id").and_then(id_of).unwrap_or_default();
    reading.add(piece(StreamEdit::Last { last, added_count: 0, greatest_removed: None }));
    last
}

/// Asks for the entries from an id on. The earlier ones take `dumped_bytes` in a dump.
fn entries(reading: &mut Reading, from: Bytes, last: StreamId, mut dumped_bytes: usize) {
    let arguments = vec![from, last.to_string().into(), "COUNT".into(), argument(PAGE_COUNT)];
    reading.ask("XRANGE", arguments, move |reading, page| {
        for entry in items(page) {
            let added = StreamEdit::Added(id_of(item(entry, 0)).unwrap_or_default(), pairs(items(item(entry, 1))));
            dumped_bytes += ENTRY_BYTES + data_bytes(&added);
            reading.add(piece(added));
        }
        if let Some(from) = next_page(page) {
            entries(reading, from, last, dumped_bytes);
        } else if reading.producers.needs_dump() && dumped_bytes <= DUMPED_BYTES_MAX {
            reading.ask_for_dump(|reading, dump| reading.producers.take_dump(&bulk(dump), reading.scope.horizon_ms));
        }
    });
}

fn pending(reading: &mut Reading, group: Bytes, from: Bytes, last: StreamId) {
    // XSETID can leave pending entries after the last id, so only further pages depend on it.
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
        if let Some(from) = next_page(page).filter(|from| parse_id(from) < Some(last)) {
            pending(reading, group, from, last);
        }
    });
}

/// The id of the last item of a full page. The next page repeats it, as Redis 5 cannot exclude it.
fn next_page(page: &Frame) -> Option<Bytes> {
    items(page).get(PAGE_COUNT - 1).map(|last| bulk(item(last, 0)))
}

fn id_of(frame: &Frame) -> Option<StreamId> {
    parse_id(&bulk(frame))
}

fn parse_id(text: &[u8]) -> Option<StreamId> {
    let (ms, sequence) = str::from_utf8(text).ok()?.split_once('-')?;
    Some(StreamId { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch::{Depth, Scope, Server};

    /// A stream whose last id is 1200-0 at first, and that always has another page of new entries.
    fn answer(words: &[Bytes]) -> Frame {
        let page = |from: &[u8], to: &[u8]| {
            let ids = parse_id(from).map_or(1, |id| id.ms)..=parse_id(to).map_or(u64::MAX, |id| id.ms);
            Frame::Array(ids.take(PAGE_COUNT).map(|ms| Frame::Array(vec![Frame::text(format!("{ms}-0"))])).collect())
        };
        let map = |name: &'static str, value: &'static str| {
            Frame::Array(vec![Frame::Bulk(name.into()), Frame::Bulk(value.into())])
        };
        match (&words[0][..], &words[1][..]) {
            (b"TYPE", _) => Frame::Simple("stream".into()),
            (b"XINFO", b"STREAM") => map("last-generated-id", "1200-0"),
            (b"XINFO", _) => Frame::Array(vec![map("name", "group")]),
            (b"XRANGE", _) => page(&words[2], &words[3]),
            _ => page(&words[3], &words[4]),
        }
    }

    #[test]
    fn the_reading_of_a_busy_stream_ends() {
        let scope = Scope { depth: Depth::Whole, horizon_ms: 0 };
        let mut reading = Reading::new("k".into(), Server::new("DUMP", true, None), scope);
        let mut pieces = Vec::new();
        for _ in 0..10 {
            for request in reading.take_requests() {
                let reply = answer(&request.words);
                pieces.extend(reading.answer(request, &reply));
            }
        }
        assert!(reading.take_requests().is_empty());
        assert!(pieces.contains(&piece(StreamEdit::Added(StreamId { ms: 1200, sequence: 0 }, Vec::new()))));
    }
}
