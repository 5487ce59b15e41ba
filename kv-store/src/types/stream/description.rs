//! A stream as pieces, and its pieces as ops.

use std::ops::RangeInclusive;

use super::{GroupOp, NewId, StreamOp, StreamRef, Trim, TrimBy};
use crate::base::stream_id::StreamId;
use crate::keyspace::journal::mutation::{Edit, GroupEdit, StreamEdit, owned};
use crate::storage::stream_records::{Consumer, Deduplication, Group, IdempotencyKey};
use crate::types::piece::{ELEMENTS_COUNT_MAX, Extent, Piece, StreamPiece, Visit};

const ALL: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

fn piece(edit: StreamEdit) -> Piece {
    Piece::Edit(Edit::Stream(Box::new(edit)))
}

impl StreamRef<'_> {
    pub(crate) fn describe<E>(self, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
        if self.is_empty() {
            visit(Piece::Stream(StreamPiece::Empty))?;
        }
        for entry in extent.ordered(self.range(ALL)) {
            let fields = entry.fields().map(|(name, value)| (owned(name), owned(value)));
            visit(piece(StreamEdit::Added(entry.id, fields.collect())))?;
        }
        visit(piece(StreamEdit::Last {
            last: self.last_id(),
            added_count: self.added_count(),
            greatest_removed: Some(self.greatest_removed()),
        }))?;
        if let (Some(settings), Extent::Whole) = (self.deduplication(), extent) {
            self.describe_idempotency_keys(settings, visit)?;
        }
        for Group { name, last_delivered, read_count } in self.groups() {
            let position = GroupEdit::Position { last_delivered, read_count, is_new: true };
            visit(piece(StreamEdit::Group(owned(name), position)))?;
            for consumer in extent.unordered(self.consumers(name)) {
                self.describe_consumer(name, consumer, visit)?;
            }
        }
        Ok(())
    }

    fn describe_idempotency_keys<E>(self, settings: Deduplication, visit: Visit<'_, E>) -> Result<(), E> {
        visit(piece(StreamEdit::Deduplicated(settings.seconds, settings.count)))?;
        visit(self.counters(settings))?;
        for (once, id) in self.remembered() {
            visit(piece(StreamEdit::Remembered(id, owned(once.producer), owned(once.message))))?;
        }
        visit(self.counters(settings))
    }

    fn counters(self, deduplication: Deduplication) -> Piece {
        Piece::Stream(StreamPiece::Counters { deduplication, last: self.last_id() })
    }

    fn describe_consumer<E>(self, group: &[u8], consumer: Consumer<'_>, visit: Visit<'_, E>) -> Result<(), E> {
        let Consumer { name, seen_ms, active_ms } = consumer;
        let pending = self.pending_of(group, name, ALL).map(|one| (one.id, one.delivered_ms, one.deliveries_count));
        let mut left = pending.peekable();
        loop {
            let pending = left.by_ref().take(ELEMENTS_COUNT_MAX).collect();
            let consumer =
                StreamPiece::Consumer { group: owned(group), name: owned(name), seen_ms, active_ms, pending };
            visit(Piece::Stream(consumer))?;
            if left.peek().is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the counters of the idempotency keys, which the journal does not report.
    pub(crate) fn complete(self, edits: Vec<Edit>) -> Vec<Piece> {
        let counters = self.deduplication().map(|settings| self.counters(settings));
        counters.clone().into_iter().chain(edits.into_iter().map(Piece::Edit)).chain(counters).collect()
    }
}

/// A time of a consumer or of its pending entry, on a clock that is ahead by `by_ms`. Released
/// entries have no consumer, and the time zero marks them.
pub(crate) fn shifted_time(consumer: &[u8], at_ms: u64, by_ms: i64) -> u64 {
    if Consumer::is_nobody(consumer, at_ms) { at_ms } else { at_ms.saturating_add_signed(by_ms) }
}

impl StreamEdit {
    /// Moves its times to a clock that is ahead by `by_ms`. Ids stay.
    pub(crate) fn shift(&mut self, by_ms: i64) {
        let StreamEdit::Group(_, edit) = self else { return };
        match edit {
            GroupEdit::Consumer { name, seen_ms, active_ms, .. } => {
                for at_ms in [seen_ms].into_iter().chain(active_ms) {
                    *at_ms = shifted_time(name, *at_ms, by_ms);
                }
            }
            GroupEdit::Pending { consumer, delivered_ms, .. } => {
                *delivered_ms = shifted_time(consumer, *delivered_ms, by_ms);
            }
            GroupEdit::Position { .. }
            | GroupEdit::Destroyed
            | GroupEdit::ConsumerRemoved(_)
            | GroupEdit::Acknowledged(_) => {}
        }
    }
}

impl StreamPiece {
    /// Moves its times from a clock that shows `now_ms` to one that is ahead by `by_ms`.
    pub(crate) fn shift(&mut self, by_ms: i64, now_ms: u64) {
        match self {
            StreamPiece::Empty => {}
            StreamPiece::Consumer { name, seen_ms, active_ms, pending, .. } => {
                let delivered = pending.iter_mut().map(|(_, delivered_ms, _)| delivered_ms);
                for at_ms in delivered.chain([seen_ms]).chain(active_ms) {
                    *at_ms = shifted_time(name, *at_ms, by_ms);
                }
            }
            StreamPiece::Counters { deduplication, last } => {
                *deduplication = deduplication.shifted(by_ms, *last, now_ms);
            }
        }
    }
}

impl<'a> StreamOp<'a> {
    /// The op for a piece. `None` for counters if the store is below their level.
    pub(crate) fn building(piece: &'a StreamPiece, level: u16) -> Option<Self> {
        match *piece {
            StreamPiece::Empty => {
                // An empty stream is made by an entry that is trimmed at once.
                let id = NewId::Exact(StreamId { ms: 0, sequence: 1 });
                let trim = Some(Trim { by: TrimBy::Length(0), limit: 1 });
                Some(StreamOp::Add { id, fields: Vec::new(), if_present: false, trim })
            }
            StreamPiece::Consumer { ref group, ref name, seen_ms, active_ms, ref pending } => {
                let op = GroupOp::Restore { consumer: name, seen_ms, active_ms, pending: pending.clone() };
                Some(StreamOp::Group { name: group, op })
            }
            StreamPiece::Counters {
                deduplication: Deduplication { added_count, repeated_count, shift, .. }, ..
            } => {
                let op = StreamOp::RestoreDeduplication { added_count, repeated_count, shift };
                (op.level() <= level).then_some(op)
            }
        }
    }

    pub(crate) fn repeating(edit: &'a StreamEdit) -> Self {
        match *edit {
            StreamEdit::Added(id, ref fields) => {
                let fields = fields.iter().map(|(name, value)| (&name[..], &value[..])).collect();
                StreamOp::Add { id: NewId::Exact(id), fields, if_present: false, trim: None }
            }
            StreamEdit::Trimmed(len) => StreamOp::Trim(Trim { by: TrimBy::Length(len), limit: u64::MAX }),
            StreamEdit::Removed(ref ids) => StreamOp::Remove { ids: ids.clone() },
            StreamEdit::Last { last, added_count, greatest_removed } => {
                StreamOp::SetLast { last, added_count: Some(added_count), greatest_removed }
            }
            StreamEdit::Remembered(id, ref producer, ref message) => {
                StreamOp::Remember { once: IdempotencyKey { producer, message }, id, if_present: false }
            }
            StreamEdit::Deduplicated(seconds, count) => {
                StreamOp::Deduplicate { seconds: Some(seconds), count: Some(count) }
            }
            StreamEdit::Group(ref name, ref edit) => StreamOp::Group { name, op: GroupOp::repeating(edit) },
        }
    }

    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        matches!(
            self,
            StreamOp::Add { .. }
                | StreamOp::SetLast { .. }
                | StreamOp::Deduplicate { .. }
                | StreamOp::RestoreDeduplication { .. }
                | StreamOp::Remember { .. }
                | StreamOp::Group { op: GroupOp::Create { .. } | GroupOp::Restore { .. }, .. }
        )
    }
}

impl<'a> GroupOp<'a> {
    fn repeating(edit: &'a GroupEdit) -> Self {
        match *edit {
            GroupEdit::Position { last_delivered, read_count, is_new: true } => {
                GroupOp::Create { after: Some(last_delivered), read_count, creates_stream: true }
            }
            GroupEdit::Position { last_delivered, read_count, is_new: false } => {
                GroupOp::Seek { after: Some(last_delivered), read_count }
            }
            GroupEdit::Destroyed => GroupOp::Destroy,
            GroupEdit::Consumer { ref name, seen_ms, active_ms, .. } => {
                GroupOp::Restore { consumer: name, seen_ms, active_ms, pending: Vec::new() }
            }
            GroupEdit::ConsumerRemoved(ref consumer) => GroupOp::RemoveConsumer { consumer },
            GroupEdit::Pending { id, ref consumer, delivered_ms, deliveries_count } => GroupOp::Restore {
                consumer,
                seen_ms: delivered_ms,
                active_ms: None,
                pending: vec![(id, delivered_ms, deliveries_count)],
            },
            GroupEdit::Acknowledged(ref ids) => GroupOp::Acknowledge { ids: ids.clone() },
        }
    }
}
