//! Changes one consumer group of one stream, and reports each change.

use bytes::Bytes;

use super::LOOKS_PER_CLAIM;
use super::group::{Claim, Deliveries, GroupOp};
use crate::base::stream_id::StreamId;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{GroupEdit, StreamEdit, owned};
use crate::outcome::Outcome;
use crate::outcome::stream::{Delivery, StreamOutcome};
use crate::storage::large::element::ElementValue;
use crate::storage::stream_records::{self, Consumer, Group, Pending};

/// Bounds both the outcome of an op, and the pending entries that it adds.
pub(super) struct Room {
    pub(super) left_bytes: usize,
    /// What a delivery counts beside its fields.
    pub(super) each_bytes: usize,
}

impl Room {
    /// `None` if there is no room for it.
    fn take(&mut self, id: StreamId, encoded: Option<ElementValue<'_>>) -> Option<Delivery> {
        self.left_bytes = self.left_bytes.checked_sub(self.each_bytes + encoded.map_or(0, ElementValue::len))?;
        Some(Delivery { id, encoded: encoded.map(|value| Bytes::from(value.to_whole().into_owned())) })
    }
}

/// Changes one group of one stream.
pub(super) struct GroupEditor<'e> {
    pub(super) stream: &'e mut Editor,
    pub(super) group: Group<'e>,
    pub(super) now_ms: u64,
    pub(super) room: &'e mut Room,
}

impl GroupEditor<'_> {
    /// `position` is that of the stream among those of the op.
    pub(super) fn apply(mut self, op: &GroupOp<'_>, position: usize) -> Outcome {
        let name = self.group.name;
        match *op {
            GroupOp::Create { after, read_count, .. } | GroupOp::Seek { after, read_count } => {
                let head = self.stream.stream().head();
                self.stream.set_head(head);
                self.save(Group { name, last_delivered: after.unwrap_or(head.last), read_count });
                Outcome::Done
            }
            GroupOp::Destroy => {
                [stream_records::pending_prefix(name), stream_records::consumers_prefix(name)]
                    .iter()
                    .for_each(|prefix| self.remove_all(prefix));
                let was_present = self.stream.remove_record(&stream_records::group_key(name));
                self.note(|| GroupEdit::Destroyed);
                Outcome::Count(was_present.into())
            }
            GroupOp::AddConsumer { consumer } => {
                let is_new = self.stream.stream().consumer(name, consumer).is_none();
                if is_new {
                    self.see(consumer, false);
                }
                Outcome::Count(is_new.into())
            }
            GroupOp::RemoveConsumer { consumer } => {
                self.stream.remove_record(&stream_records::consumer_key(name, consumer));
                let of_consumer = self.stream.stream().pending_of(name, consumer, StreamId::ZERO..=StreamId::MAX);
                let ids: Vec<_> = of_consumer.map(|pending| pending.id).collect();
                ids.iter().for_each(|id| _ = self.stream.remove_record(&self.pending_key(*id)));
                self.note(|| GroupEdit::ConsumerRemoved(owned(consumer)));
                Outcome::Count(ids.len() as u64)
            }
            GroupOp::Acknowledge { ref ids } => self.acknowledge(ids),
            GroupOp::Release { ref ids, deliveries, force } => {
                Outcome::Count(ids.iter().filter(|id| self.release(**id, deliveries, force)).count() as u64)
            }
            GroupOp::ReadOrClaim { idle_ms, consumer, count, is_acknowledged, ref after, .. }
                if after.get(position).is_none_or(Option::is_none) =>
            {
                self.claim_and_read(Claim { consumer, idle_ms, ids_only: false }, count, is_acknowledged, after.len())
            }
            GroupOp::Read { consumer, count, is_acknowledged, ref after, .. }
            | GroupOp::ReadOrClaim { consumer, count, is_acknowledged, ref after, .. } => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                let entries = match after.get(position).copied().flatten() {
                    None => self.read_new(consumer, count, is_acknowledged),
                    Some(after) => self.read_again(consumer, count, after),
                };
                delivered(entries, StreamId::ZERO)
            }
            GroupOp::Claim { claim, ref ids, delivered_ms, deliveries_count, force, last_delivered } => {
                if last_delivered > self.group.last_delivered {
                    self.save(Group { last_delivered, ..self.group });
                }
                let time = |ms: i64| if ms < 0 { self.now_ms.checked_add_signed(ms) } else { Some(ms.unsigned_abs()) };
                let delivered_ms = delivered_ms.and_then(time).map_or(self.now_ms, |ms| ms.min(self.now_ms));
                let taken = ids.iter().map_while(|id| self.claim(*id, claim, delivered_ms, deliveries_count, force));
                let entries: Vec<_> = taken.flatten().collect();
                self.see(claim.consumer, entries.iter().any(|one| one.encoded.is_some()));
                delivered(entries, StreamId::ZERO)
            }
            GroupOp::ClaimIdle { claim, from, count } => self.claim_idle(claim, from, count),
            GroupOp::Restore { consumer, seen_ms, active_ms, ref pending } => {
                // No command of Redis makes an entry pending that was removed.
                self.stream.note_whole();
                let record = Consumer { name: consumer, seen_ms, active_ms }.encode();
                self.stream.large().insert(&stream_records::consumer_key(name, consumer), &record);
                for &(id, delivered_ms, deliveries_count) in pending {
                    self.set_pending(Pending { id, consumer, delivered_ms, deliveries_count });
                }
                Outcome::Done
            }
        }
    }

    fn note(&mut self, edit: impl FnOnce() -> GroupEdit) {
        self.stream.note_stream(|| StreamEdit::Group(owned(self.group.name), edit()));
    }

    fn save(&mut self, group: Group<'_>) {
        let is_new = self.stream.wants_edits() && self.stream.stream().group(group.name).is_none();
        self.stream.large().insert(&stream_records::group_key(group.name), &group.encode());
        self.note(|| GroupEdit::Position {
            last_delivered: group.last_delivered,
            read_count: group.read_count,
            is_new,
        });
    }

    /// Notes that a consumer has asked for entries, and whether it got any.
    fn see(&mut self, name: &[u8], is_active: bool) {
        let before = self.stream.stream().consumer(self.group.name, name);
        let seen_ms = self.now_ms;
        let active_ms = is_active.then_some(seen_ms).or(before.and_then(|before| before.active_ms));
        let record = Consumer { name, seen_ms, active_ms }.encode();
        self.stream.large().insert(&stream_records::consumer_key(self.group.name, name), &record);
        self.note(|| GroupEdit::Consumer { name: owned(name), seen_ms, active_ms, is_new: before.is_none() });
        if before.is_none() {
            self.stream.notices = &["xgroup-createconsumer"];
        }
    }

    fn pending_key(&self, id: StreamId) -> Vec<u8> {
        id.key_after(stream_records::pending_prefix(self.group.name))
    }

    fn set_pending(&mut self, pending: Pending<'_>) {
        let key = self.pending_key(pending.id);
        self.stream.large().insert(&key, &pending.encode());
        let Pending { id, consumer, delivered_ms, deliveries_count } = pending;
        self.note(|| GroupEdit::Pending { id, consumer: owned(consumer), delivered_ms, deliveries_count });
    }

    fn acknowledge(&mut self, ids: &[StreamId]) -> Outcome {
        let count = ids.iter().filter(|id| self.stream.remove_record(&self.pending_key(**id))).count();
        self.note(|| GroupEdit::Acknowledged(ids.to_vec()));
        Outcome::Count(count as u64)
    }

    fn remove_all(&mut self, prefix: &[u8]) {
        let records = self.stream.elements();
        self.stream.remove_ranks(records.rank(prefix)..records.rank(&super::end_of(prefix)));
    }

    fn read_new(&mut self, consumer: &[u8], count: usize, is_acknowledged: bool) -> Vec<Delivery> {
        let stream = self.stream.stream();
        let mut group = self.group;
        let new = group.last_delivered.next().into_iter().flat_map(|first| stream.range(first..=StreamId::MAX));
        let entries: Vec<_> = new.take(count).map_while(|one| self.room.take(one.id, Some(one.encoded))).collect();
        let first = stream.first_id();
        for one in &entries {
            let is_exact = group.last_delivered >= first && !stream.has_gap_from(group.last_delivered);
            let counted = group.read_count.filter(|_| is_exact).map(|count| count.saturating_add(1));
            (group.read_count, group.last_delivered) = (counted.or_else(|| stream.added_until(one.id)), one.id);
        }
        if !entries.is_empty() {
            self.save(group);
        }
        for one in entries.iter().filter(|_| !is_acknowledged) {
            self.set_pending(Pending { id: one.id, consumer, delivered_ms: self.now_ms, deliveries_count: 1 });
        }
        self.see(consumer, !entries.is_empty() && !is_acknowledged);
        entries
    }

    fn read_again(&mut self, consumer: &[u8], count: usize, after: StreamId) -> Vec<Delivery> {
        let stream = self.stream.stream();
        let name = self.group.name;
        let pending =
            after.next().into_iter().flat_map(|first| stream.pending_of(name, consumer, first..=StreamId::MAX));
        let again = pending.take(count).map_while(|pending| {
            let delivery = self.room.take(pending.id, stream.get(pending.id).map(|one| one.encoded))?;
            Some((delivery, pending.deliveries_count.saturating_add(1)))
        });
        let (entries, counts): (Vec<_>, Vec<_>) = again.unzip();
        for (one, deliveries_count) in entries.iter().zip(counts).filter(|(one, _)| one.encoded.is_some()) {
            self.set_pending(Pending { id: one.id, consumer, delivered_ms: self.now_ms, deliveries_count });
        }
        self.see(consumer, false);
        entries
    }

    /// Claims one entry if it may. The outer `None` means that the outcome has no room.
    fn claim(
        &mut self,
        id: StreamId,
        claim: Claim<'_>,
        delivered_ms: u64,
        deliveries_count: Option<u64>,
        force: bool,
    ) -> Option<Option<Delivery>> {
        let stream = self.stream.stream();
        let entry = stream.get(id);
        let pending = stream.pending_entry(self.group.name, id);
        let before_count = match (entry, pending) {
            (None, Some(_)) => {
                let gone = self.room.take(id, None)?;
                self.acknowledge(&[id]);
                return Some(Some(gone));
            }
            (Some(_), Some(old)) if self.now_ms.saturating_sub(old.delivered_ms) >= claim.idle_ms => {
                old.deliveries_count
            }
            (Some(_), None) if force => 1,
            _ => return Some(None),
        };
        let delivery = self
            .room
            .take(id, entry.map(|entry| if claim.ids_only { ElementValue::of(b"") } else { entry.encoded }))?;
        let deliveries_count = deliveries_count.unwrap_or(before_count.saturating_add((!claim.ids_only).into()));
        self.set_pending(Pending { id, consumer: claim.consumer, delivered_ms, deliveries_count });
        Some(Some(delivery))
    }

    /// Returns whether it has released the entry.
    fn release(&mut self, id: StreamId, deliveries: Deliveries, force: bool) -> bool {
        let stream = self.stream.stream();
        let before = stream.pending_entry(self.group.name, id).map(|pending| pending.deliveries_count);
        let Some(before) = before.or_else(|| (force && stream.get(id).is_some()).then_some(0)) else { return false };
        let known = stream.consumer(self.group.name, Consumer::NOBODY.name);
        let Consumer { name, seen_ms, active_ms } = known.unwrap_or(Consumer::NOBODY);
        if known.is_none() {
            let key = stream_records::consumer_key(self.group.name, name);
            self.stream.large().insert(&key, &Consumer::NOBODY.encode());
            self.note(|| GroupEdit::Consumer { name: owned(name), seen_ms, active_ms, is_new: true });
        }
        let deliveries_count = match deliveries {
            Deliveries::Keep => before,
            Deliveries::Undo => before.saturating_sub(1),
            Deliveries::Set(count) => count,
        };
        self.set_pending(Pending { id, consumer: name, delivered_ms: 0, deliveries_count });
        if known.is_some_and(|known| known != Consumer::NOBODY) {
            // A client has used the empty name. Repeating the pending entry would reset its times.
            self.note(|| GroupEdit::Consumer { name: owned(name), seen_ms, active_ms, is_new: false });
        }
        true
    }

    fn claim_and_read(&mut self, claim: Claim<'_>, count: u64, is_acknowledged: bool, streams_count: usize) -> Outcome {
        let describe = |one: Pending<'_>| (one.id, self.now_ms.saturating_sub(one.delivered_ms), one.deliveries_count);
        // Without a threshold, even an entry whose time of delivery is in the future is idle.
        let delivered_ms_max = if claim.idle_ms == 0 { u64::MAX } else { self.now_ms.saturating_sub(claim.idle_ms) };
        let idle = self.stream.stream().claimable_until(self.group.name, count, streams_count, delivered_ms_max);
        let idle: Vec<_> = idle.into_iter().map(describe).collect();
        let take = |(id, idle_ms, before)| Some((self.claim(id, claim, self.now_ms, None, false)??, (idle_ms, before)));
        let (mut entries, claimed): (Vec<_>, Vec<_>) = idle.into_iter().map_while(take).unzip();
        let left_count = usize::try_from(count).unwrap_or(usize::MAX) - entries.len();
        entries.extend(self.read_new(claim.consumer, left_count, is_acknowledged));
        if claimed.is_empty() {
            return delivered(entries, StreamId::ZERO);
        }
        self.see(claim.consumer, true);
        Outcome::Stream(StreamOutcome::Reclaimed { streams: Box::new([entries]), claimed: Box::new([claimed]) })
    }

    fn claim_idle(&mut self, claim: Claim<'_>, from: StreamId, count: u64) -> Outcome {
        let first_from = |editor: &Self, from: StreamId| {
            editor.stream.stream().pending(editor.group.name, from..=StreamId::MAX).next().map(|pending| pending.id)
        };
        let mut entries = Vec::new();
        let mut next = first_from(self, from);
        for _ in 0..count.saturating_mul(LOOKS_PER_CLAIM) {
            let Some(id) = next.filter(|_| (entries.len() as u64) < count) else { break };
            let Some(claimed) = self.claim(id, claim, self.now_ms, None, false) else { break };
            entries.extend(claimed);
            next = id.next().and_then(|from| first_from(self, from));
        }
        self.see(claim.consumer, entries.iter().any(|one| one.encoded.is_some()));
        delivered(entries, next.unwrap_or_default())
    }
}

fn delivered(entries: Vec<Delivery>, next: StreamId) -> Outcome {
    Outcome::Stream(StreamOutcome::Delivered { streams: Box::new([entries]), next })
}
