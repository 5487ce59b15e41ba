//! Ops on the entries of a stream.
//!
//! ```text
//! Add     := 0  new id  if present:u8  optional(trim)  many(bytes(field)  bytes(value))
//! Trim    := 1  trim
//! Remove  := 2  many(id)
//! SetLast := 3  id  optional(added:varint)  optional(id)
//! Group   := 4  bytes(group)  op, as `group.rs` has it
//! new id  := 0 | 1 ms:varint | 2 id
//! trim    := (0 length:varint | 1 id)  limit:varint
//! ```

use super::{GroupOp, StreamRef};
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
use crate::storage::stream_records::{self, Head};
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
}

impl<'a> StreamOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            StreamOp::Add { id, fields, if_present, trim } => {
                match *id {
                    NewId::Auto => out.u8(0).u8(0),
                    NewId::At(ms) => out.u8(0).u8(1).number(ms),
                    NewId::Exact(id) => out.u8(0).u8(2).id(id),
                };
                out.u8((*if_present).into()).optional(*trim, Fields::trim);
                out.many(fields, |out, (field, value)| out.value(field).value(value))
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
                id: match from.u8()? {
                    0 => NewId::Auto,
                    1 => NewId::At(from.number()?),
                    2 => NewId::Exact(from.id()?),
                    found => return Err(OpError::UnknownFlags { found }),
                },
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
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            StreamOp::Add { trim: Some(trim), .. } | StreamOp::Trim(trim) if trim.limit > QUICK_LIMIT_MAX => {
                Reach::SLOW
            }
            StreamOp::Add { .. } | StreamOp::Trim(_) | StreamOp::Remove { .. } | StreamOp::SetLast { .. } => {
                Reach::QUICK
            }
            StreamOp::Group { op, .. } => op.reach(),
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            StreamOp::Add { .. } | StreamOp::Trim(_) | StreamOp::Remove { .. } | StreamOp::SetLast { .. } => 4,
            StreamOp::Group { op, .. } => op.level(),
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8], now_ms: u64) -> Result<Outcome, Outcome> {
        let stream = StreamRef::of(entry.live(key))?;
        match *self {
            StreamOp::Add { if_present: true, .. } if !stream.exists() => Ok(Outcome::NotDone),
            StreamOp::Add { id, ref fields, trim, .. } => {
                let head = stream.head();
                let id = id.after(head.last, now_ms)?;
                let encoded = stream_records::encode(|out| {
                    fields.iter().fold(out, |out, (field, value)| out.value(field).value(value))
                });
                if encoded.len() > VALUE_BYTES_MAX {
                    return Err(Outcome::TooLarge);
                }
                entry.allow_growth(key, [encoded.len()])?;
                entry.edit(key, Kind::Stream, &["xadd"], |stream| {
                    stream.large().insert(&stream_records::entry_key(id), &encoded);
                    stream.set_head(Head { last: id, added_count: head.added_count.saturating_add(1), ..head });
                    stream.note_stream(|| {
                        StreamEdit::Added(id, fields.iter().map(|(name, value)| (owned(name), owned(value))).collect())
                    });
                    if trim.is_some_and(|trim| stream.trim(trim) > 0) {
                        stream.notices = &["xadd", "xtrim"];
                    }
                    // An empty stream is restored so, but Redis has no entries without fields.
                    if fields.is_empty() {
                        stream.note_whole();
                    }
                    Outcome::Stream(StreamOutcome::Added(id))
                })
            }
            StreamOp::Trim(trim) => {
                entry.edit(key, Kind::Stream, &["xtrim"], |stream| Outcome::Count(stream.trim(trim)))
            }
            StreamOp::Remove { ref ids } => entry.edit(key, Kind::Stream, &["xdel"], |stream| {
                let removed: Vec<_> =
                    ids.iter().copied().filter(|id| stream.remove_record(&stream_records::entry_key(*id))).collect();
                if let Some(greatest) = removed.iter().max() {
                    let head = stream.stream().head();
                    stream.set_head(Head { greatest_removed: head.greatest_removed.max(*greatest), ..head });
                    stream.note_stream(|| StreamEdit::Removed(removed.clone()));
                }
                Outcome::Count(removed.len() as u64)
            }),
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
    fn trim(&mut self, trim: Trim) -> &mut Self {
        match trim.by {
            TrimBy::Length(len) => self.u8(0).number(len).number(trim.limit),
            TrimBy::Id(id) => self.u8(1).id(id).number(trim.limit),
        }
    }
}

impl Source<'_, '_> {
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

    /// Returns how many entries it has removed.
    fn trim(&mut self, trim: Trim) -> u64 {
        let stream = self.stream();
        let kept = match trim.by {
            TrimBy::Length(len) => len,
            TrimBy::Id(first) => first.previous().map_or(u64::MAX, |before| stream.count_after(before)),
        };
        let (len, count) = (stream.len(), stream.len().saturating_sub(kept).min(trim.limit));
        if count > 0 {
            self.remove_ranks(0..count);
            self.note_stream(|| StreamEdit::Trimmed(len - count));
        }
        count
    }
}
