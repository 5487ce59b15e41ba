//! The outcomes that only ops on streams have.
//!
//! ```text
//! Added     := 0  id
//! Delivered := 1  count:varint  count x (count:varint  count x (id  optional(bytes(fields))))  next:id
//! Refused   := 2  key:varint  error:u8
//! Reclaimed := 3  streams, as for Delivered  count:varint  count x (count:varint  count x (idle:varint  deliveries:varint))
//! id        := ms:varint  sequence:varint
//! ```

use bytes::Bytes;

use super::Outcome;
use crate::base::fields::{Fields, Source};
use crate::base::limits::OpError;
use crate::base::stream_id::StreamId;
use crate::base::wire::{Reader, Sink};
use crate::storage::large::element::ElementValue;
use crate::storage::stream_records;

/// See [`StreamOp`](crate::values::stream::StreamOp) and
/// [`GroupOp`](crate::values::stream::GroupOp).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamOutcome {
    /// The id of the new entry.
    Added(StreamId),
    /// What a consumer has got.
    Delivered {
        /// The entries of each stream of the op, in the order of its keys.
        streams: Box<[Vec<Delivery>]>,
        /// Where [`GroupOp::ClaimIdle`](crate::values::stream::GroupOp::ClaimIdle) can go on;
        /// otherwise zero.
        next: StreamId,
    },
    /// What a consumer has got, if [some of it](crate::values::stream::GroupOp::ReadOrClaim) was
    /// pending.
    Reclaimed {
        /// As for `Delivered`. The claimed entries of a stream come first.
        streams: Box<[Vec<Delivery>]>,
        /// For each claimed entry of each stream: how long it was idle, and how often delivered
        /// before. Streams at the end that have none are left out.
        claimed: Box<[Vec<(u64, u64)>]>,
    },
    /// Nothing changed.
    Refused {
        /// The position of the key among those of the op, from 0.
        key: u32,
        /// The reason.
        error: StreamError,
    },
}

/// An entry of a stream. See [`StreamRef`](crate::values::stream::StreamRef).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEntry<'a> {
    /// Its id.
    pub id: StreamId,
    pub(crate) encoded: ElementValue<'a>,
}

impl<'a> StreamEntry<'a> {
    /// Its fields with their values, as they were given.
    pub fn fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.encoded.fields()
    }
}

/// An entry that a consumer has got. See [`GroupOp`](crate::values::stream::GroupOp).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Its id.
    pub id: StreamId,
    pub(crate) encoded: Option<Bytes>,
}

impl Delivery {
    /// The entry; `None` if it was removed from the stream while it was pending.
    pub fn entry(&self) -> Option<StreamEntry<'_>> {
        Some(StreamEntry { id: self.id, encoded: ElementValue::of(self.encoded.as_ref()?) })
    }
}

/// Why a stream has refused an op. See [`StreamOutcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamError {
    /// The key is absent.
    NoStream,
    /// The stream has no such group.
    NoGroup,
    /// The stream has this group already.
    GroupExists,
    /// The id is not after the last one.
    IdTooSmall,
    /// The last id is the greatest one.
    NoIdLeft,
    /// The id is before that of a removed entry.
    IdBeforeRemoved,
    /// The stream has more entries than are said to have been added.
    CountTooSmall,
    /// The name of a group, consumer, producer or message has more than 1,024 bytes.
    NameTooLong,
    /// The stream has no entry with this id.
    NoEntry,
    /// The idempotency key is that of another entry.
    OtherEntry,
}

const ERRORS: [StreamError; 10] = {
    use StreamError::*;
    [
        NoStream,
        NoGroup,
        GroupExists,
        IdTooSmall,
        NoIdLeft,
        IdBeforeRemoved,
        CountTooSmall,
        NameTooLong,
        NoEntry,
        OtherEntry,
    ]
};

impl From<StreamError> for Outcome {
    fn from(error: StreamError) -> Outcome {
        Outcome::Stream(StreamOutcome::Refused { key: 0, error })
    }
}

impl StreamOutcome {
    pub(crate) fn write(&self, out: &mut impl Sink) {
        let out = &mut Fields::new(out);
        match self {
            StreamOutcome::Added(id) => out.u8(0).id(*id),
            StreamOutcome::Delivered { streams, next } => out.u8(1).deliveries(streams).id(*next),
            StreamOutcome::Reclaimed { streams, claimed } => {
                out.u8(3).deliveries(streams).many(claimed, |out, claimed| {
                    out.many(claimed, |out, (idle_ms, count)| out.number(*idle_ms).number(*count))
                })
            }
            StreamOutcome::Refused { key, error } => out.u8(2).number((*key).into()).u8(*error as u8),
        };
    }

    /// `reader` reads `bytes`, whose memory the entries share.
    pub(crate) fn read(reader: &mut Reader<'_>, bytes: &Bytes) -> Option<StreamOutcome> {
        let from = &mut Source::new(reader);
        let delivery = |from: &mut Source<'_, '_>| {
            let id = from.id()?;
            let encoded = from.optional(Source::value)?;
            let is_valid = encoded.is_none_or(stream_records::are_fields);
            is_valid
                .then(|| Delivery { id, encoded: encoded.map(|part| bytes.slice_ref(part)) })
                .ok_or(OpError::Malformed)
        };
        Some(match from.u8().ok()? {
            0 => StreamOutcome::Added(from.id().ok()?),
            1 => StreamOutcome::Delivered {
                streams: from.many(|from| from.many(delivery)).ok()?.into(),
                next: from.id().ok()?,
            },
            2 => StreamOutcome::Refused { key: from.reader.varint_u32()?, error: from.one_of(&ERRORS).ok()? },
            3 => StreamOutcome::Reclaimed {
                streams: from.many(|from| from.many(delivery)).ok()?.into(),
                claimed: from.many(|from| from.many(|from| Ok((from.number()?, from.number()?)))).ok()?.into(),
            },
            _ => return None,
        })
    }
}

impl<S: Sink> Fields<'_, S> {
    fn deliveries(&mut self, streams: &[Vec<Delivery>]) -> &mut Self {
        self.many(streams, |out, deliveries| {
            out.many(deliveries, |out, one| out.id(one.id).optional(one.encoded.as_deref(), Fields::value))
        })
    }
}
