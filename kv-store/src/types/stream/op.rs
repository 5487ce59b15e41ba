//! Ops on the entries of a stream.
//!
//! ```text
//! Add     := 0  new id  if present:u8  optional(trim)  many(bytes(field)  bytes(value))
//! Trim    := 1  trim
//! Remove  := 2  many(id)
//! SetLast := 3  id  optional(added:varint)  optional(id)
//! Group   := 4  bytes(group)  op, as `group.rs` has it
//! AddWith     := 5  references  optional(once)  the fields of Add
//! TrimWith    := 6  references  trim
//! Discard     := 7  references  optional(bytes(group))  many(id)
//! Remember    := 8  once  id  if present:u8
//! Deduplicate := 9  optional(seconds:varint)  optional(count:varint)
//! AddAnew     := 10  references  once  the fields of Add
//! RestoreDeduplication := 11  added:varint  repeated:varint  optional(id  shift:zigzag)
//! references  := 0 (keep) | 1 (remove) | 2 (respect)
//! once        := bytes(producer)  bytes(message)
//! new id  := 0 | 1 ms:varint | 2 id
//! trim    := (0 length:varint | 1 id)  limit:varint
//! ```

use super::{GroupOp, References, StreamRef};
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::limits::{OpError, VALUE_BYTES_MAX};
use crate::base::stream_id::StreamId;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{Edit, StreamEdit, owned};
use crate::outcome::Outcome;
use crate::outcome::stream::{StreamError, StreamOutcome};
use crate::storage::stream_records::{self, Head, IdShift, IdempotencyKey};
use crate::types::shared::Reach;

/// A trim with this limit is quick. It is the one that Redis has unless it is given.
const QUICK_LIMIT_MAX: u64 = 10_000;

/// The id of a new entry. See [`StreamOp::Add`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// The time of the replicated clock, or else the id right after the last one.
    Auto,
    /// The first free id of this millisecond.
    At(u64),
    /// This id.
    Exact(StreamId),
}

/// Removes the oldest entries of a stream. See [`StreamOp::Trim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// Which ones stay.
    pub by: TrimBy,
    /// Most entries to remove.
    pub limit: u64,
}

/// What a [`Trim`] keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimBy {
    /// So many entries.
    Length(u64),
    /// The entries from this id on.
    Id(StreamId),
}

/// A change of a stream. See [`StreamRef`] for an example, and [`StreamError`] for failures.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamOp<'a> {
    /// Adds an entry (Redis: XADD). Outcome `Added`, or `NotDone` if the key stays absent. Its
    /// fields together have the limit of a value.
    Add {
        /// Its id.
        id: NewId,
        /// Its fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Whether an absent key stays absent.
        if_present: bool,
        /// What is removed afterwards.
        trim: Option<Trim>,
    },
    /// Removes the oldest entries (Redis: XTRIM). Outcome `Count`.
    Trim(Trim),
    /// Removes entries (Redis: XDEL). Outcome `Count`: the number that were present.
    Remove {
        /// Their ids.
        ids: Vec<StreamId>,
    },
    /// Sets what the stream remembers of its entries (Redis: XSETID). Outcome `Done`.
    SetLast {
        /// The last id.
        last: StreamId,
        /// How many were ever added.
        added_count: Option<u64>,
        /// The greatest id that was removed.
        greatest_removed: Option<StreamId>,
    },
    /// Changes a consumer group.
    Group {
        /// Its name.
        name: &'a [u8],
        /// The change.
        op: GroupOp<'a>,
    },
    /// Like `Add`, with the options of Redis 8. This and the following ops exist since [level
    /// 5](crate::Op#levels).
    AddWith {
        /// Its id.
        id: NewId,
        /// Its fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Whether an absent key stays absent.
        if_present: bool,
        /// What is removed afterwards.
        trim: Option<Trim>,
        /// How that treats entries that are not acknowledged.
        references: References,
        /// If the stream [remembers](StreamRef::deduplication) this key, nothing is added, and the
        /// outcome has the id of the earlier entry.
        once: Option<IdempotencyKey<'a>>,
    },
    /// Like `Trim`, with regard to the groups.
    TrimWith(Trim, References),
    /// Removes entries (Redis: XDELEX, XACKDEL). Outcome `Integers`, with a code for each: 1 if it
    /// is gone, 2 if a reference has kept it, and -1 if it was absent, or not pending in `group`.
    Discard {
        /// Their ids.
        ids: Vec<StreamId>,
        /// The group in which they are acknowledged first.
        group: Option<&'a [u8]>,
        /// How it treats entries that are not acknowledged.
        references: References,
    },
    /// Gives an entry an idempotency key (Redis: XIDMPRECORD). Outcome `Done`.
    Remember {
        /// The key.
        once: IdempotencyKey<'a>,
        /// The id of the entry.
        id: StreamId,
        /// Whether it fails if the entry is absent, or the key is that of another one.
        if_present: bool,
    },
    /// Changes the [`Deduplication`](crate::values::stream::Deduplication), and then forgets all
    /// keys (Redis: XCFGSET). Outcome `Done`. It can be part of a [`Rebuild`](crate::Op::Rebuild)
    /// since level 6.
    Deduplicate {
        /// For how long keys are remembered.
        seconds: Option<u64>,
        /// How many of each producer.
        count: Option<u64>,
    },
    /// Like `AddWith`, but it adds the entry even if the stream remembers the key. Since [level
    /// 6](crate::Op#levels).
    AddAnew {
        /// Its id.
        id: NewId,
        /// Its fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Whether an absent key stays absent.
        if_present: bool,
        /// What is removed afterwards.
        trim: Option<Trim>,
        /// How that treats entries that are not acknowledged.
        references: References,
        /// The key that names the new entry from now on.
        once: IdempotencyKey<'a>,
    },
    /// Sets the other parts of the [`Deduplication`](crate::values::stream::Deduplication) in a
    /// copy of a stream. Outcome `Done`. Since [level 6](crate::Op#levels).
    RestoreDeduplication {
        /// How many keys were ever added.
        added_count: u64,
        /// How many entries were recognized as repeated.
        repeated_count: u64,
        /// The correction of the age of the keys.
        shift: Option<IdShift>,
    },
}

impl<'a> StreamOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            StreamOp::Add { id, fields, if_present, trim } => out.u8(0).entry(*id, *if_present, *trim, fields),
            StreamOp::AddWith { id, fields, if_present, trim, references, once } => {
                out.u8(5).u8(*references as u8).optional(*once, Fields::once).entry(*id, *if_present, *trim, fields)
            }
            StreamOp::AddAnew { id, fields, if_present, trim, references, once } => {
                out.u8(10).u8(*references as u8).once(*once).entry(*id, *if_present, *trim, fields)
            }
            StreamOp::TrimWith(trim, references) => out.u8(6).u8(*references as u8).trim(*trim),
            StreamOp::Discard { ids, group, references } => {
                out.u8(7).u8(*references as u8).optional(*group, Fields::key).many(ids, |out, id| out.id(*id))
            }
            StreamOp::Remember { once, id, if_present } => out.u8(8).once(*once).id(*id).u8((*if_present).into()),
            StreamOp::Deduplicate { seconds, count } => {
                out.u8(9).optional(*seconds, Fields::number).optional(*count, Fields::number)
            }
            StreamOp::RestoreDeduplication { added_count, repeated_count, shift } => {
                out.u8(11).number(*added_count).number(*repeated_count);
                out.optional(*shift, |out, shift| out.id(shift.last).signed(shift.by_ms))
            }
            StreamOp::Trim(trim) => out.u8(1).trim(*trim),
            StreamOp::Remove { ids } => out.u8(2).many(ids, |out, id| out.id(*id)),
            StreamOp::SetLast { last, added_count, greatest_removed } => {
                out.u8(3).id(*last).optional(*added_count, Fields::number).optional(*greatest_removed, Fields::id)
            }
            StreamOp::Group { name, op } => {
                op.write(out.u8(4).key(name));
                out
            }
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => StreamOp::Add {
                id: from.new_id()?,
                if_present: from.flag()?,
                trim: from.optional(Source::trim)?,
                fields: from.many(|from| Ok((from.value()?, from.value()?)))?,
            },
            1 => StreamOp::Trim(from.trim()?),
            2 => StreamOp::Remove { ids: from.many(|from| from.id())? },
            3 => StreamOp::SetLast {
                last: from.id()?,
                added_count: from.optional(Source::number)?,
                greatest_removed: from.optional(Source::id)?,
            },
            4 => StreamOp::Group { name: from.key()?, op: GroupOp::read(from.u8()?, from)? },
            5 => StreamOp::AddWith {
                references: from.one_of(&References::ALL)?,
                once: from.optional(Source::once)?,
                id: from.new_id()?,
                if_present: from.flag()?,
                trim: from.optional(Source::trim)?,
                fields: from.many(|from| Ok((from.value()?, from.value()?)))?,
            },
            6 => {
                let references = from.one_of(&References::ALL)?;
                StreamOp::TrimWith(from.trim()?, references)
            }
            7 => StreamOp::Discard {
                references: from.one_of(&References::ALL)?,
                group: from.optional(Source::key)?,
                ids: from.many(|from| from.id())?,
            },
            8 => StreamOp::Remember { once: from.once()?, id: from.id()?, if_present: from.flag()? },
            9 => {
                StreamOp::Deduplicate { seconds: from.optional(Source::number)?, count: from.optional(Source::number)? }
            }
            10 => StreamOp::AddAnew {
                references: from.one_of(&References::ALL)?,
                once: from.once()?,
                id: from.new_id()?,
                if_present: from.flag()?,
                trim: from.optional(Source::trim)?,
                fields: from.many(|from| Ok((from.value()?, from.value()?)))?,
            },
            11 => StreamOp::RestoreDeduplication {
                added_count: from.number()?,
                repeated_count: from.number()?,
                shift: from.optional(|from| Ok(IdShift { last: from.id()?, by_ms: from.signed()? }))?,
            },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            StreamOp::Add { trim: Some(trim), .. }
            | StreamOp::AddWith { trim: Some(trim), .. }
            | StreamOp::AddAnew { trim: Some(trim), .. }
            | StreamOp::Trim(trim)
            | StreamOp::TrimWith(trim, _)
                if trim.limit > QUICK_LIMIT_MAX =>
            {
                Reach::SLOW
            }
            StreamOp::Add { .. } | StreamOp::Trim(_) | StreamOp::Remove { .. } | StreamOp::SetLast { .. } => {
                Reach::QUICK
            }
            StreamOp::AddWith { .. } | StreamOp::TrimWith(..) | StreamOp::Discard { .. } => Reach::QUICK,
            StreamOp::Remember { .. } | StreamOp::AddAnew { .. } | StreamOp::RestoreDeduplication { .. } => {
                Reach::QUICK
            }
            StreamOp::Deduplicate { .. } => Reach::SLOW,
            StreamOp::Group { op, .. } => op.reach(),
        }
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            StreamOp::Add { .. } | StreamOp::AddWith { .. } | StreamOp::AddAnew { .. } => "XADD",
            StreamOp::Trim(_) | StreamOp::TrimWith(..) => "XTRIM",
            StreamOp::Remove { .. } | StreamOp::Discard { .. } => "XDEL",
            StreamOp::SetLast { .. } => "XSETID",
            StreamOp::Remember { .. } => "XIDMPRECORD",
            StreamOp::Deduplicate { .. } | StreamOp::RestoreDeduplication { .. } => "XCFGSET",
            StreamOp::Group { op, .. } => op.command_name(),
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            StreamOp::Add { .. } | StreamOp::Trim(_) | StreamOp::Remove { .. } | StreamOp::SetLast { .. } => 4,
            StreamOp::AddWith { .. } | StreamOp::TrimWith(..) | StreamOp::Discard { .. } => 5,
            StreamOp::Remember { .. } | StreamOp::Deduplicate { .. } => 5,
            StreamOp::AddAnew { .. } | StreamOp::RestoreDeduplication { .. } => 6,
            StreamOp::Group { op, .. } => op.level(),
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8], now_ms: u64) -> Result<Outcome, Outcome> {
        // The usual addition looks up its stream itself.
        let is_plain = matches!(self, StreamOp::Add { if_present: false, .. });
        let stream = StreamRef::of(if is_plain { None } else { entry.live(key) })?;
        match *self {
            StreamOp::Add { if_present: true, .. }
            | StreamOp::AddWith { if_present: true, .. }
            | StreamOp::AddAnew { if_present: true, .. }
                if !stream.exists() =>
            {
                Ok(Outcome::NotDone)
            }
            StreamOp::Add { id, ref fields, trim, .. } => {
                Addition { id, fields, trim, references: References::Keep, once: None, adds_anew: false }
                    .apply(entry, key, now_ms)
            }
            StreamOp::AddWith { id, ref fields, trim, references, once, .. } => {
                Addition { id, fields, trim, references, once, adds_anew: false }.apply(entry, key, now_ms)
            }
            StreamOp::AddAnew { id, ref fields, trim, references, once, .. } => {
                once.check()?;
                Addition { id, fields, trim, references, once: Some(once), adds_anew: true }.apply(entry, key, now_ms)
            }
            StreamOp::Trim(trim) => StreamOp::TrimWith(trim, References::Keep).apply(entry, key, now_ms),
            StreamOp::TrimWith(trim, references) => {
                entry.edit(key, Kind::Stream, &["xtrim"], |stream| Outcome::Count(stream.trim(trim, references)))
            }
            StreamOp::Remove { ref ids } => {
                entry.edit(key, Kind::Stream, &["xdel"], |stream| Outcome::Count(stream.remove_entries(ids)))
            }
            StreamOp::Discard { ref ids, group, references } => entry.edit(key, Kind::Stream, &[], |stream| {
                Outcome::Integers(ids.iter().map(|id| Some(stream.discard(*id, group, references))).collect())
            }),
            StreamOp::Remember { once, id, if_present } => {
                require(stream.exists(), StreamError::NoStream)?;
                require(!if_present || stream.get(id).is_some(), StreamError::NoEntry)?;
                match stream.id_of(once, now_ms)? {
                    Some(known) if known == id => return Ok(Outcome::Done),
                    Some(_) if if_present => return Err(StreamError::OtherEntry.into()),
                    _ => entry.allow_growth(key, once.sizes())?,
                }
                entry.edit(key, Kind::Stream, &[], |stream| stream.remember(once, id, now_ms)).map(|()| Outcome::Done)
            }
            StreamOp::Deduplicate { seconds, count } => {
                require(stream.exists(), StreamError::NoStream)?;
                entry.edit(key, Kind::Stream, &[], |stream| stream.deduplicate(seconds, count)).map(|()| Outcome::Done)
            }
            StreamOp::RestoreDeduplication { added_count, repeated_count, shift } => {
                require(stream.exists(), StreamError::NoStream)?;
                let restore = |stream: &mut Editor| stream.restore_deduplication(added_count, repeated_count, shift);
                entry.edit(key, Kind::Stream, &[], restore).map(|()| Outcome::Done)
            }
            StreamOp::SetLast { last, added_count, greatest_removed } => {
                let head = stream.head();
                let newest = stream.range(StreamId::ZERO..=StreamId::MAX).next_back();
                require(stream.exists(), StreamError::NoStream)?;
                require(last >= head.greatest_removed, StreamError::IdBeforeRemoved)?;
                require(newest.is_none_or(|newest| last >= newest.id), StreamError::IdTooSmall)?;
                require(added_count.is_none_or(|count| count >= stream.len()), StreamError::CountTooSmall)?;
                let head = Head {
                    last,
                    added_count: added_count.unwrap_or(head.added_count),
                    greatest_removed: greatest_removed.unwrap_or(head.greatest_removed),
                };
                entry.edit(key, Kind::Stream, &["xsetid"], |stream| {
                    stream.set_head(head);
                    stream.note_stream(|| StreamEdit::Last { last, added_count: head.added_count, greatest_removed });
                    Outcome::Done
                })
            }
            StreamOp::Group { name, ref op } => op.apply(entry, key, name, now_ms),
        }
    }
}

/// What all ops that add an entry have in common.
struct Addition<'o, 'a> {
    id: NewId,
    fields: &'o [(&'a [u8], &'a [u8])],
    trim: Option<Trim>,
    references: References,
    once: Option<IdempotencyKey<'a>>,
    adds_anew: bool,
}

impl Addition<'_, '_> {
    fn apply(self, entry: &mut Applying<'_>, key: &[u8], now_ms: u64) -> Result<Outcome, Outcome> {
        let Addition { id, fields, trim, references, once: given, adds_anew } = self;
        let stream = StreamRef::of(entry.live(key))?;
        let message = given.and_then(|given| given.portable_message(fields, entry.level()));
        let portable = given.zip(message.as_ref()).map(|(given, message)| IdempotencyKey { message, ..given });
        // An entry from before the upgrade to level 6 has the key as it was given.
        for once in portable.into_iter().chain(given).filter(|_| !adds_anew) {
            if let Some(id) = stream.id_of(once, now_ms)? {
                entry.edit(key, Kind::Stream, &[], |stream| stream.count_repetition(once, id))?;
                return Ok(Outcome::Stream(StreamOutcome::Added(id)));
            }
        }
        let once = portable.or(given);
        let head = stream.head();
        let id = id.after(head.last, now_ms)?;
        let encoded = stream_records::encode_entry(fields);
        if encoded.len() > VALUE_BYTES_MAX {
            return Err(Outcome::TooLarge);
        }
        entry.allow_growth(key, once.into_iter().flat_map(IdempotencyKey::sizes).chain([encoded.len()]))?;
        entry.edit(key, Kind::Stream, &["xadd"], |stream| {
            stream.large().insert(&stream_records::entry_key(id), &encoded);
            stream.set_head(Head { last: id, added_count: head.added_count.saturating_add(1), ..head });
            stream.note_stream(|| {
                StreamEdit::Added(id, fields.iter().map(|(name, value)| (owned(name), owned(value))).collect())
            });
            once.into_iter().for_each(|once| stream.remember(once, id, now_ms));
            if trim.is_some_and(|trim| stream.trim(trim, references) > 0) {
                stream.notices = &["xadd", "xtrim"];
            }
            // An empty stream is restored so, but Redis has no entries without fields.
            if fields.is_empty() {
                stream.note_whole();
            }
            Outcome::Stream(StreamOutcome::Added(id))
        })
    }
}

pub(super) fn require(holds: bool, otherwise: StreamError) -> Result<(), StreamError> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl NewId {
    fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, StreamError> {
        let next = last.next().ok_or(StreamError::NoIdLeft)?;
        let id = match self {
            NewId::Auto => return Ok(next.max(StreamId { ms: now_ms, sequence: 0 })),
            NewId::At(ms) if ms == next.ms => next,
            NewId::At(ms) => StreamId { ms, sequence: 0 },
            NewId::Exact(id) => id,
        };
        require(id > last, StreamError::IdTooSmall).map(|()| id)
    }
}

impl<S: Sink> Fields<'_, S> {
    fn entry(&mut self, id: NewId, if_present: bool, trim: Option<Trim>, fields: &[(&[u8], &[u8])]) -> &mut Self {
        match id {
            NewId::Auto => self.u8(0),
            NewId::At(ms) => self.u8(1).number(ms),
            NewId::Exact(id) => self.u8(2).id(id),
        };
        self.u8(if_present.into()).optional(trim, Fields::trim);
        self.many(fields, |out, (field, value)| out.value(field).value(value))
    }

    fn once(&mut self, once: IdempotencyKey<'_>) -> &mut Self {
        self.key(once.producer).key(once.message)
    }

    fn trim(&mut self, trim: Trim) -> &mut Self {
        match trim.by {
            TrimBy::Length(len) => self.u8(0).number(len).number(trim.limit),
            TrimBy::Id(id) => self.u8(1).id(id).number(trim.limit),
        }
    }
}

impl<'a> Source<'_, 'a> {
    fn new_id(&mut self) -> Result<NewId, OpError> {
        match self.u8()? {
            0 => Ok(NewId::Auto),
            1 => self.number().map(NewId::At),
            2 => self.id().map(NewId::Exact),
            found => Err(OpError::UnknownFlags { found }),
        }
    }

    fn once(&mut self) -> Result<IdempotencyKey<'a>, OpError> {
        Ok(IdempotencyKey { producer: self.key()?, message: self.key()? })
    }

    fn trim(&mut self) -> Result<Trim, OpError> {
        let by = if self.flag()? { TrimBy::Id(self.id()?) } else { TrimBy::Length(self.number()?) };
        Ok(Trim { by, limit: self.number()? })
    }
}

impl Editor {
    pub(super) fn stream(&self) -> StreamRef<'_> {
        StreamRef::of_elements(self.elements())
    }

    pub(super) fn set_head(&mut self, head: Head) {
        self.large().insert(&[stream_records::HEAD], &head.encode());
    }

    pub(super) fn note_stream(&mut self, edit: impl FnOnce() -> StreamEdit) {
        self.note(|| Edit::Stream(Box::new(edit())));
    }

    /// Returns whether the record was present.
    pub(super) fn remove_record(&mut self, key: &[u8]) -> bool {
        let stream = self.stream();
        let is_present =
            StreamId::of_key(key).map_or_else(|| stream.record(key).is_some(), |id| stream.get(id).is_some());
        if is_present {
            self.large().remove(key);
        }
        is_present
    }
}
