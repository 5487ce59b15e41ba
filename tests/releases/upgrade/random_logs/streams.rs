//! Random ops on streams and their consumer groups.

use std::sync::LazyLock;

use kv_store::values::CollectionOp;
use kv_store::values::stream::{
    Claim, Deliveries, GroupOp, IdShift, IdempotencyKey, NewId, References, StreamId, StreamOp, StreamRef, Trim, TrimBy,
};
use kv_store::{Kind, Op};

use super::draw::{Draw, Text};

const FIELDS: [(Text, Text); 1] = [(b"field", b"value")];
/// Level 6 stores another message in place of this one.
static AUTOMATIC_MESSAGE: LazyLock<[u8; 16]> = LazyLock::new(|| IdempotencyKey::automatic_message(&FIELDS));

impl Draw<'_> {
    pub(super) fn group(&mut self) -> Text {
        self.word(&["g", "g", "g", "h"])
    }

    /// Mostly the id of an entry of this stream.
    pub(super) fn id_in(&mut self, key: Text) -> StreamId {
        let entries = StreamRef::of(self.store.get(key))
            .into_iter()
            .flat_map(|stream| stream.range(StreamId::default()..=StreamId::MAX));
        let mut ids: Vec<StreamId> = entries.map(|entry| entry.id).collect();
        ids.push(StreamId { ms: self.time_ms(), sequence: self.count() });
        self.pick(&ids)
    }

    fn trim(&mut self, key: Text) -> Trim {
        let by = if self.flag() { TrimBy::Length(self.count()) } else { TrimBy::Id(self.id_in(key)) };
        Trim { by, limit: self.count() }
    }

    pub(super) fn stream_op(&mut self, key: Text) -> Op<'static> {
        let known = self.id_in(key);
        let ids = self.few(|draw| draw.id_in(key));
        let id = self.pick(&[NewId::Auto, NewId::Auto, NewId::Auto, NewId::At(known.ms), NewId::Exact(known)]);
        let fields = if self.flag() { FIELDS.to_vec() } else { self.few(|draw| (draw.name(), draw.value())) };
        let if_present = self.one_in(5);
        let trim = self.one_in(6).then(|| self.trim(key));
        let references = self.pick(&[References::Keep, References::Remove, References::Respect]);
        let message = if self.flag() { &AUTOMATIC_MESSAGE[..] } else { self.name() };
        let once = IdempotencyKey { producer: self.word(&["p", "q"]), message };

        let op = match self.rng.u8(..32) {
            0..4 => StreamOp::Add { id, fields, if_present, trim },
            4..8 => StreamOp::AddWith { id, fields, if_present, trim, references, once: self.maybe(|_| once) },
            8 => StreamOp::AddAnew { id, fields, if_present, trim, references, once },
            9 => StreamOp::Trim(self.trim(key)),
            10 => StreamOp::TrimWith(self.trim(key), references),
            11 => StreamOp::Remove { ids },
            12 => StreamOp::Discard { ids, group: self.maybe(Self::group), references },
            13 => StreamOp::SetLast {
                last: known,
                added_count: self.maybe(Self::count),
                greatest_removed: ids.first().copied(),
            },
            14 => StreamOp::Remember { once, id: known, if_present },
            15 => StreamOp::Deduplicate { seconds: self.maybe(Self::count), count: self.maybe(Self::count) },
            16 => {
                let shift = self.maybe(|draw| IdShift { last: known, by_ms: draw.integer().saturating_mul(1000) });
                StreamOp::RestoreDeduplication { added_count: self.count(), repeated_count: self.count(), shift }
            }
            _ => StreamOp::Group { name: self.group(), op: self.group_op(known, ids) },
        };
        Op::Collection { key, op: CollectionOp::Stream { op, at_ms: self.one_in(8).then(|| self.time_ms()) } }
    }

    fn group_op(&mut self, id: StreamId, ids: Vec<StreamId>) -> GroupOp<'static> {
        let consumer = self.word(&["c", "d", ""]);
        let count = self.count();
        let idle_ms = self.pick(&[0, 0, 500]);
        let claim = Claim { consumer, idle_ms, ids_only: self.flag() };
        let start = self.pick(&[None, Some(StreamId::default()), Some(id)]);
        let others = if self.one_in(4) { self.keys_of(Kind::Stream) } else { Vec::new() };
        let after = (0..=others.len()).map(|_| start.filter(|_| self.flag())).collect();

        match self.rng.u8(..17) {
            0..4 => GroupOp::Create { after: start, read_count: self.maybe(Self::count), creates_stream: self.flag() },
            4 => GroupOp::Seek { after: start, read_count: self.maybe(Self::count) },
            5 => GroupOp::Destroy,
            6 => GroupOp::AddConsumer { consumer },
            7 => GroupOp::RemoveConsumer { consumer },
            8 => GroupOp::Acknowledge { ids },
            9 => GroupOp::Claim {
                claim,
                ids,
                delivered_ms: self.maybe(Self::integer),
                deliveries_count: self.maybe(Self::count),
                force: self.flag(),
                last_delivered: id,
            },
            10 => GroupOp::ClaimIdle { claim, from: start.unwrap_or_default(), count },
            11 => {
                let pending = ids.into_iter().map(|id| (id, self.time_ms(), self.count())).collect();
                GroupOp::Restore { consumer, seen_ms: self.time_ms(), active_ms: self.maybe(Self::time_ms), pending }
            }
            12 => {
                let deliveries = self.pick(&[Deliveries::Keep, Deliveries::Undo, Deliveries::Set(count)]);
                GroupOp::Release { ids, deliveries, force: self.flag() }
            }
            13 => GroupOp::ReadOrClaim { idle_ms, consumer, count, is_acknowledged: self.flag(), others, after },
            _ => GroupOp::Read { consumer, count, is_acknowledged: self.flag(), others, after },
        }
    }
}
