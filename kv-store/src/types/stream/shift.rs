//! Moves the times of a stream when the clock [steps](crate::op::clock_step). Ids stay.

use super::StreamRef;
use super::description::shifted_time;
use crate::base::kind::Kind;
use crate::base::stream_id::StreamId;
use crate::keyspace::applying::Applying;
use crate::storage::stream_records::{self, Consumer, DEDUPLICATION, Pending};

impl Applying<'_> {
    /// Moves the times of consumers, pending entries and idempotency keys from a clock that shows
    /// `from_ms` to one that is ahead by `by_ms`.
    pub(crate) fn shift_stream(&mut self, key: &[u8], by_ms: i64, from_ms: u64) {
        let shifted = self.edit(key, Kind::Stream, &[], |editor| {
            for (key, record) in shifted_records(editor.stream(), by_ms, from_ms) {
                editor.large().insert(&key, &record);
            }
        });
        shifted.expect("the key is a stream");
    }
}

/// The keys of the records that have a time, with their new values.
fn shifted_records(stream: StreamRef<'_>, by_ms: i64, from_ms: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut records = Vec::new();
    if let Some(deduplication) = stream.deduplication() {
        records.push((vec![DEDUPLICATION], deduplication.shifted(by_ms, stream.last_id(), from_ms).encode()));
    }

    for group in stream.groups() {
        for Consumer { name, seen_ms, active_ms } in stream.consumers(group.name) {
            let shifted = |at_ms| shifted_time(name, at_ms, by_ms);
            let consumer = Consumer { name, seen_ms: shifted(seen_ms), active_ms: active_ms.map(shifted) };
            records.push((stream_records::consumer_key(group.name, name), consumer.encode()));
        }
        for pending in stream.pending(group.name, StreamId::ZERO..=StreamId::MAX) {
            let delivered_ms = shifted_time(pending.consumer, pending.delivered_ms, by_ms);
            let key = pending.id.key_after(stream_records::pending_prefix(group.name));
            records.push((key, Pending { delivered_ms, ..pending }.encode()));
        }
    }
    records
}
