//! Ops on the consumer groups of a stream.
//!
//! ```text
//! Create         := 0  optional(id)  optional(read:varint)  creates stream:u8
//! Seek           := 1  optional(id)  optional(read:varint)
//! Destroy        := 2
//! AddConsumer    := 3  bytes(consumer)
//! RemoveConsumer := 4  bytes(consumer)
//! Read           := 5  bytes(consumer)  count:varint  is acknowledged:u8  many(bytes(other key))  many(optional(id))
//! Acknowledge    := 6  many(id)
//! Claim          := 7  claim  many(id)  optional(delivered:signed)  optional(deliveries:varint)  force:u8  last:id
//! ClaimIdle      := 8  claim  id  count:varint
//! Restore        := 9  bytes(consumer)  seen:varint  optional(active:varint)  many(pending)
//! ReadOrClaim    := 10  idle:varint  the fields of Read
//! Release        := 11  (0 (keep) | 1 (undo) | 2 deliveries:varint)  force:u8  many(id)
//! pending        := id  delivered:varint  deliveries:varint
//! claim          := bytes(consumer)  idle:varint  ids only:u8
//! ```

use super::group_editor::{GroupEditor, Room};
use super::op::require;
use super::{STREAM_NAME_BYTES_MAX, StreamRef};
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::limits::{OUTCOME_BYTES_MAX, OpError};
use crate::base::stream_id::StreamId;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::outcome::Outcome;
use crate::outcome::stream::{StreamError, StreamOutcome};
use crate::storage::stream_records::Group;
use crate::types::shared::{QUICK_COUNT_MAX, Reach};

/// Most bytes of a delivery in an outcome, beside its fields. It also keeps their number below the
/// limit of a list.
const DELIVERY_BYTES_MAX: usize = 32;
/// What a claimed one adds to that.
const CLAIMED_BYTES_MAX: usize = 20;
/// What the deliveries of one op may have together. The rest of the outcome is for other things.
const DELIVERED_BYTES_MAX: usize = OUTCOME_BYTES_MAX / 4 * 3;

/// A change of a consumer group, which hands each entry of a stream to one of its consumers. The
/// entry is then *pending* until it is acknowledged. Ops that deliver work at the memory limit, and
/// stop early if an outcome has no room for more.
///
/// ```
/// use kv_store::values::stream::{GroupOp, NewId, StreamOp, StreamRef};
/// use kv_store::{Index, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let ops = [
///     GroupOp::Create { after: None, read_count: None, creates_stream: true }.on(b"jobs", b"workers"),
///     StreamOp::Add { id: NewId::Auto, fields: vec![(b"job", b"mail")], if_present: false, trim: None }.on(b"jobs"),
///     GroupOp::Read { consumer: b"first", count: 10, is_acknowledged: false, others: vec![], after: vec![None] }
///         .on(b"jobs", b"workers"),
/// ];
/// for (index, op) in (1..).zip(ops) {
///     store.apply(Index::new(index), 1000, &op.encode()?);
/// }
/// assert_eq!(StreamRef::of(store.get(b"jobs"))?.pending_count(b"workers", Some(b"first")), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupOp<'a> {
    /// Creates the group (Redis: XGROUP CREATE). Outcome `Done`.
    Create {
        /// It gets the entries after this id; `None` means the last one.
        after: Option<StreamId>,
        /// See [`Group::read_count`].
        read_count: Option<u64>,
        /// Whether an absent key becomes an empty stream.
        creates_stream: bool,
    },
    /// Sets what the group gets next (Redis: XGROUP SETID). Outcome `Done`.
    Seek {
        /// As for `Create`.
        after: Option<StreamId>,
        /// See [`Group::read_count`].
        read_count: Option<u64>,
    },
    /// Removes the group (Redis: XGROUP DESTROY). Outcome `Count`: 1 if it was present.
    Destroy,
    /// Adds a consumer (Redis: XGROUP CREATECONSUMER). Outcome `Count`: 1 if it is new.
    AddConsumer {
        /// Its name.
        consumer: &'a [u8],
    },
    /// Removes a consumer (Redis: XGROUP DELCONSUMER). Outcome `Count`: its pending entries.
    RemoveConsumer {
        /// Its name.
        consumer: &'a [u8],
    },
    /// Delivers entries of one or more streams (Redis: XREADGROUP). Outcome `Delivered`.
    Read {
        /// Who gets them. It is added if it is new.
        consumer: &'a [u8],
        /// Most entries of each stream.
        count: u64,
        /// Whether new entries do not become pending.
        is_acknowledged: bool,
        /// The keys of further streams that have a group of this name.
        others: Vec<&'a [u8]>,
        /// For each stream: with an id, the consumer gets its pending entries after it again.
        /// Otherwise it gets new ones.
        after: Vec<Option<StreamId>>,
    },
    /// Ends the pending state of entries (Redis: XACK). Outcome `Count`.
    Acknowledge {
        /// Their ids.
        ids: Vec<StreamId>,
    },
    /// Gives pending entries to another consumer (Redis: XCLAIM). Outcome `Delivered`.
    Claim {
        /// Who gets which.
        claim: Claim<'a>,
        /// Their ids.
        ids: Vec<StreamId>,
        /// When they count as delivered, if not now: a time, or if negative so long ago.
        delivered_ms: Option<i64>,
        /// How often they count as delivered afterwards.
        deliveries_count: Option<u64>,
        /// Whether it also claims entries that are not pending.
        force: bool,
        /// The group gets no new entry up to this id.
        last_delivered: StreamId,
    },
    /// The same for the first pending entries from an id on (Redis: XAUTOCLAIM).
    ClaimIdle {
        /// Who gets which.
        claim: Claim<'a>,
        /// The first id.
        from: StreamId,
        /// Most entries to claim. It looks at ten times as many.
        count: u64,
    },
    /// Sets a consumer, and gives it pending entries, as a snapshot has them (Redis: RESTORE). The
    /// entries may have been removed from the stream. Outcome `Done`.
    Restore {
        /// Its name. It is added if it is new.
        consumer: &'a [u8],
        /// See [`Consumer::seen_ms`](crate::values::stream::Consumer::seen_ms).
        seen_ms: u64,
        /// See [`Consumer::active_ms`](crate::values::stream::Consumer::active_ms).
        active_ms: Option<u64>,
        /// The id of each entry, when it was last delivered, and how often.
        pending: Vec<(StreamId, u64, u64)>,
    },
    /// Like `Read`, but [idle entries](StreamRef::claimable) go before new ones (Redis: XREADGROUP
    /// with CLAIM). Outcome `Reclaimed` if there were any. Since [level 5](crate::Op#levels).
    ReadOrClaim {
        /// Only entries that were delivered at least so long ago are claimed.
        idle_ms: u64,
        /// As for `Read`.
        consumer: &'a [u8],
        /// As for `Read`.
        count: u64,
        /// As for `Read`.
        is_acknowledged: bool,
        /// As for `Read`.
        others: Vec<&'a [u8]>,
        /// As for `Read`. With an id, nothing is claimed.
        after: Vec<Option<StreamId>>,
    },
    /// Takes pending entries from their consumers, so that anyone can claim them at once (Redis:
    /// XNACK). Outcome `Count`. Since [level 5](crate::Op#levels).
    Release {
        /// Their ids.
        ids: Vec<StreamId>,
        /// How often they count as delivered afterwards.
        deliveries: Deliveries,
        /// Whether it also releases entries that are not pending.
        force: bool,
    },
}

/// How often an entry counts as delivered after [`GroupOp::Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deliveries {
    /// As before.
    Keep,
    /// Once less.
    Undo,
    /// So often.
    Set(u64),
}

/// What both ways to claim entries have in common. An entry that was removed from the stream is
/// delivered without fields, and is no longer pending. See [`GroupOp::Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim<'a> {
    /// Who gets the entries. It is added if it is new.
    pub consumer: &'a [u8],
    /// Only entries that were delivered at least so long ago are claimed.
    pub idle_ms: u64,
    /// Whether the entries come with no field, and do not count as delivered once more.
    pub ids_only: bool,
}

impl<'a> GroupOp<'a> {
    pub(super) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match *self {
            GroupOp::Create { after, read_count, creates_stream } => {
                out.u8(0).optional(after, Fields::id).optional(read_count, Fields::number).u8(creates_stream.into())
            }
            GroupOp::Seek { after, read_count } => {
                out.u8(1).optional(after, Fields::id).optional(read_count, Fields::number)
            }
            GroupOp::Destroy => out.u8(2),
            GroupOp::AddConsumer { consumer } => out.u8(3).key(consumer),
            GroupOp::RemoveConsumer { consumer } => out.u8(4).key(consumer),
            GroupOp::Read { consumer, count, is_acknowledged, ref others, ref after } => {
                out.u8(5).key(consumer).number(count).u8(is_acknowledged.into());
                out.many(others, |out, key| out.key(key)).many(after, |out, id| out.optional(*id, Fields::id))
            }
            GroupOp::ReadOrClaim { idle_ms, consumer, count, is_acknowledged, ref others, ref after } => {
                out.u8(10).number(idle_ms).key(consumer).number(count).u8(is_acknowledged.into());
                out.many(others, |out, key| out.key(key)).many(after, |out, id| out.optional(*id, Fields::id))
            }
            GroupOp::Release { ref ids, deliveries, force } => {
                match deliveries {
                    Deliveries::Keep => out.u8(11).u8(0),
                    Deliveries::Undo => out.u8(11).u8(1),
                    Deliveries::Set(count) => out.u8(11).u8(2).number(count),
                };
                out.u8(force.into()).many(ids, |out, id| out.id(*id))
            }
            GroupOp::Acknowledge { ref ids } => out.u8(6).many(ids, |out, id| out.id(*id)),
            GroupOp::Claim { claim, ref ids, delivered_ms, deliveries_count, force, last_delivered } => {
                out.u8(7).claim(claim).many(ids, |out, id| out.id(*id)).optional(delivered_ms, Fields::signed);
                out.optional(deliveries_count, Fields::number).u8(force.into()).id(last_delivered)
            }
            GroupOp::ClaimIdle { claim, from, count } => out.u8(8).claim(claim).id(from).number(count),
            GroupOp::Restore { consumer, seen_ms, active_ms, ref pending } => {
                out.u8(9).key(consumer).number(seen_ms).optional(active_ms, Fields::number);
                out.many(pending, |out, (id, delivered_ms, count)| out.id(*id).number(*delivered_ms).number(*count))
            }
        };
    }

    pub(super) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => GroupOp::Create {
                after: from.optional(Source::id)?,
                read_count: from.optional(Source::number)?,
                creates_stream: from.flag()?,
            },
            1 => GroupOp::Seek { after: from.optional(Source::id)?, read_count: from.optional(Source::number)? },
            2 => GroupOp::Destroy,
            3 => GroupOp::AddConsumer { consumer: from.key()? },
            4 => GroupOp::RemoveConsumer { consumer: from.key()? },
            5 => GroupOp::Read {
                consumer: from.key()?,
                count: from.number()?,
                is_acknowledged: from.flag()?,
                others: from.many(|from| from.key())?,
                after: from.many(|from| from.optional(Source::id))?,
            },
            6 => GroupOp::Acknowledge { ids: from.many(|from| from.id())? },
            7 => GroupOp::Claim {
                claim: from.claim()?,
                ids: from.many(|from| from.id())?,
                delivered_ms: from.optional(Source::signed)?,
                deliveries_count: from.optional(Source::number)?,
                force: from.flag()?,
                last_delivered: from.id()?,
            },
            8 => GroupOp::ClaimIdle { claim: from.claim()?, from: from.id()?, count: from.number()? },
            9 => GroupOp::Restore {
                consumer: from.key()?,
                seen_ms: from.number()?,
                active_ms: from.optional(Source::number)?,
                pending: from.many(|from| Ok((from.id()?, from.number()?, from.number()?)))?,
            },
            10 => GroupOp::ReadOrClaim {
                idle_ms: from.number()?,
                consumer: from.key()?,
                count: from.number()?,
                is_acknowledged: from.flag()?,
                others: from.many(|from| from.key())?,
                after: from.many(|from| from.optional(Source::id))?,
            },
            11 => GroupOp::Release {
                deliveries: match from.u8()? {
                    0 => Deliveries::Keep,
                    1 => Deliveries::Undo,
                    2 => Deliveries::Set(from.number()?),
                    found => return Err(OpError::UnknownFlags { found }),
                },
                force: from.flag()?,
                ids: from.many(|from| from.id())?,
            },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    /// A new consumer adds a notice of its own.
    fn notices(&self) -> Notices {
        match self {
            GroupOp::Create { .. } => &["xgroup-create"],
            GroupOp::Seek { .. } => &["xgroup-setid"],
            GroupOp::Destroy => &["xgroup-destroy"],
            GroupOp::RemoveConsumer { .. } => &["xgroup-delconsumer"],
            GroupOp::AddConsumer { .. } | GroupOp::Read { .. } | GroupOp::Acknowledge { .. } => &[],
            GroupOp::Claim { .. } | GroupOp::ClaimIdle { .. } | GroupOp::Restore { .. } => &[],
            GroupOp::ReadOrClaim { .. } | GroupOp::Release { .. } => &[],
        }
    }

    /// If the op starts idle times at the time of its entry: how long an entry must have been idle
    /// for the op to take it, if it claims any.
    pub(crate) fn idle_threshold_mut(&mut self) -> Option<Option<&mut u64>> {
        match self {
            GroupOp::Read { .. } => Some(None),
            GroupOp::ReadOrClaim { idle_ms, .. } => Some(Some(idle_ms)),
            GroupOp::Claim { claim, delivered_ms: None, .. } | GroupOp::ClaimIdle { claim, .. } => {
                Some(Some(&mut claim.idle_ms))
            }
            _ => None,
        }
    }

    fn consumer(&self) -> &[u8] {
        match self {
            GroupOp::AddConsumer { consumer } | GroupOp::Read { consumer, .. } => consumer,
            GroupOp::Restore { consumer, .. } | GroupOp::ReadOrClaim { consumer, .. } => consumer,
            GroupOp::Claim { claim, .. } | GroupOp::ClaimIdle { claim, .. } => claim.consumer,
            _ => b"",
        }
    }

    pub(super) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            GroupOp::Read { count, others, .. } => Reach::taking(*count, others),
            GroupOp::ClaimIdle { count, .. } => Reach { scattered_count: *count, ..Reach::taking(*count, &[]) },
            // It looks at many pending entries of each stream.
            GroupOp::ReadOrClaim { count, others, .. } => Reach {
                scattered_count: *count,
                ..Reach::taking(count.saturating_add(QUICK_COUNT_MAX / 8 * others.len() as u64), others)
            },
            GroupOp::Release { .. } => Reach::QUICK,
            GroupOp::Destroy | GroupOp::RemoveConsumer { .. } => Reach::SLOW,
            GroupOp::Create { .. } | GroupOp::Seek { .. } | GroupOp::AddConsumer { .. } => Reach::QUICK,
            GroupOp::Acknowledge { .. } | GroupOp::Claim { .. } | GroupOp::Restore { .. } => Reach::QUICK,
        }
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            GroupOp::Read { .. } | GroupOp::ReadOrClaim { .. } => "XREADGROUP",
            GroupOp::Release { .. } => "XNACK",
            GroupOp::Acknowledge { .. } => "XACK",
            GroupOp::Claim { .. } | GroupOp::ClaimIdle { .. } => "XCLAIM",
            GroupOp::Create { .. } | GroupOp::Seek { .. } | GroupOp::Restore { .. } => "XGROUP",
            GroupOp::Destroy | GroupOp::AddConsumer { .. } | GroupOp::RemoveConsumer { .. } => "XGROUP",
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            GroupOp::Create { .. }
            | GroupOp::Seek { .. }
            | GroupOp::Destroy
            | GroupOp::AddConsumer { .. }
            | GroupOp::RemoveConsumer { .. }
            | GroupOp::Read { .. }
            | GroupOp::Acknowledge { .. }
            | GroupOp::Claim { .. }
            | GroupOp::ClaimIdle { .. }
            | GroupOp::Restore { .. } => 4,
            GroupOp::ReadOrClaim { .. } | GroupOp::Release { .. } => 5,
        }
    }

    pub(super) fn apply(
        &self,
        entry: &mut Applying<'_>,
        key: &[u8],
        name: &[u8],
        now_ms: u64,
    ) -> Result<Outcome, Outcome> {
        require(name.len().max(self.consumer().len()) <= STREAM_NAME_BYTES_MAX, StreamError::NameTooLong)?;
        let stream = StreamRef::of(entry.live(key))?;
        let exists = stream.exists();
        let group = stream.group(name);
        let group = match (self, group) {
            (GroupOp::Create { .. }, Some(_)) => return Err(StreamError::GroupExists.into()),
            (GroupOp::Create { creates_stream, .. }, None) => {
                require(exists || *creates_stream, StreamError::NoStream)?;
                entry.allow_growth(key, [name.len()])?;
                Group { name, last_delivered: StreamId::ZERO, read_count: None }
            }
            (GroupOp::AddConsumer { consumer }, Some(group)) => {
                entry.allow_growth(key, [name.len() + consumer.len()]).map(|()| group)?
            }
            (GroupOp::Restore { consumer, pending, .. }, Some(group)) => {
                let sizes = std::iter::repeat_n(2 * (name.len() + consumer.len()), 1 + pending.len());
                entry.allow_growth(key, sizes).map(|()| group)?
            }
            (GroupOp::Release { ids, force: true, .. }, Some(group)) => {
                entry.allow_growth(key, std::iter::repeat_n(2 * name.len(), ids.len())).map(|()| group)?
            }
            (_, Some(group)) => group,
            (GroupOp::Acknowledge { .. }, None) => return Ok(Outcome::Count(0)),
            (GroupOp::Destroy, None) if exists => return Ok(Outcome::Count(0)),
            (_, None) => return Err(if exists { StreamError::NoGroup } else { StreamError::NoStream }.into()),
        };
        let claimed_bytes = if let GroupOp::ReadOrClaim { .. } = self { CLAIMED_BYTES_MAX } else { 0 };
        let each_bytes = DELIVERY_BYTES_MAX + claimed_bytes + 2 * (name.len() + self.consumer().len());
        let mut room = Room { left_bytes: DELIVERED_BYTES_MAX, each_bytes };
        let mut apply_to = |entry: &mut Applying<'_>, key, position| {
            entry.edit(key, Kind::Stream, self.notices(), |stream| {
                let group = stream.stream().group(name).unwrap_or(group);
                GroupEditor { stream, group, now_ms, room: &mut room }.apply(self, position)
            })
        };
        let (GroupOp::Read { others, .. } | GroupOp::ReadOrClaim { others, .. }) = self else {
            return apply_to(entry, key, 0);
        };
        for (key, other) in (1..).zip(others) {
            if StreamRef::of(entry.live(other))?.group(name).is_none() {
                return Err(Outcome::Stream(StreamOutcome::Refused { key, error: StreamError::NoGroup }));
            }
        }
        let mut all = Vec::with_capacity(1 + others.len());
        let mut all_claimed = Vec::new();
        for (position, key) in [key].into_iter().chain(others.iter().copied()).enumerate() {
            match apply_to(entry, key, position)? {
                Outcome::Stream(StreamOutcome::Delivered { streams, .. }) => all.extend(streams),
                Outcome::Stream(StreamOutcome::Reclaimed { streams, claimed }) => {
                    all_claimed.resize(position, Vec::new());
                    all_claimed.extend(claimed);
                    all.extend(streams);
                }
                _ => {}
            }
        }
        Ok(Outcome::Stream(match all_claimed.is_empty() {
            true => StreamOutcome::Delivered { streams: all.into(), next: StreamId::ZERO },
            false => StreamOutcome::Reclaimed { streams: all.into(), claimed: all_claimed.into() },
        }))
    }
}

impl<S: Sink> Fields<'_, S> {
    fn claim(&mut self, claim: Claim<'_>) -> &mut Self {
        self.key(claim.consumer).number(claim.idle_ms).u8(claim.ids_only.into())
    }
}

impl<'a> Source<'_, 'a> {
    fn claim(&mut self) -> Result<Claim<'a>, OpError> {
        Ok(Claim { consumer: self.key()?, idle_ms: self.number()?, ids_only: self.flag()? })
    }
}
