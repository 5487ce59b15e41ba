//! Mutations: the results of writes, down to the bytes and elements that have changed.

use std::ops::Range;

use bytes::Bytes;

use crate::base::expiry::Expiry;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::space::Space;
use crate::base::stream_id::StreamId;
use crate::keyspace::store::Store;
use crate::storage::value::StoredValue;

/// A change that apply has made. It needs no clock, random number or arithmetic: repeating the
/// mutations of a store in order gives a copy of its data.
///
/// ```
/// use kv_store::journal::{Edit, Mutation};
/// use kv_store::values::hash::HashOp;
/// use kv_store::{Index, Space, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// store.record_mutations(true);
/// store.apply(Index::new(1), 0, &HashOp::Increment { field: b"visits", by: 2 }.on(b"page").encode()?);
///
/// let edit = Edit::Fields(vec![("visits".into(), "2".into())]);
/// assert_eq!(store.take_mutations(), [Mutation::Key { space: Space::ZERO, key: "page".into(), edit }]);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// One key has changed. An absent key counts as an empty value.
    Key {
        /// The key's space.
        space: Space,
        /// The key.
        key: Bytes,
        /// The change.
        edit: Edit,
    },
    /// All keys of this space were removed.
    Cleared(Space),
    /// All keys outside of [`Space::SYSTEM`] were removed.
    ClearedAll,
    /// Two spaces have exchanged their keys.
    Swapped(Space, Space),
    /// A message was published.
    Published {
        /// The channel.
        channel: Bytes,
        /// The message.
        text: Bytes,
        /// Whether it is a shard channel.
        is_sharded: bool,
    },
}

/// A change of one key: see [`Mutation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// The key has this value and expiry time. A collection comes with its elements. Each change of
    /// a JSON document is reported so; a large one shares its memory with the store.
    Replaced(StoredValue, ExpirySource),
    /// The key was deleted or evicted.
    Removed,
    /// The key had expired, and is no longer stored. This can be several entries after its expiry
    /// time, but it precedes the next write to the key.
    Expired,
    /// The same for these fields of a hash that has others.
    FieldsExpired(Vec<Bytes>),
    /// The key has the value and expiry time of another one.
    Copied {
        /// The source's space.
        space: Space,
        /// The source.
        key: Bytes,
        /// Whether the source was removed.
        removes_source: bool,
    },
    /// The key has this expiry time.
    Expiry(Option<u64>, ExpirySource),
    /// The string has these bytes from this offset on. Zeros fill a gap.
    Bytes(u64, Bytes),
    /// These fields of a hash have these values, and no expiry time.
    Fields(Vec<(Bytes, Bytes)>),
    /// This field has this expiry time.
    FieldExpiry(Bytes, Option<u64>, ExpirySource),
    /// These members were added to a set.
    Members(Vec<Bytes>),
    /// These members of a sorted set have these scores.
    Scores(Vec<(Bytes, Score)>),
    /// These fields or members were removed from a collection of this kind.
    NamesRemoved(Kind, Vec<Bytes>),
    /// The members of these ranks were removed from a sorted set. They were too many to name.
    RanksRemoved(Range<u64>),
    /// A list has changed.
    List(ListEdit),
    /// A stream has changed.
    Stream(Box<StreamEdit>),
}

/// How an op has given an expiry time: see [`Edit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpirySource {
    /// The op has kept the previous one.
    Kept,
    /// The op has named a time, or none.
    Fixed,
    /// The op has named a TTL, which counts from the time of its entry.
    Relative,
}

/// A change of a list: see [`Mutation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListEdit {
    /// These elements were added at this end, one after the other.
    Pushed(End, Vec<Bytes>),
    /// So many elements were removed from this end.
    Popped(End, u64),
    /// The element of this rank has this value.
    Replaced(u64, Bytes),
    /// An element was inserted beside the first one that equals `pivot`.
    Inserted {
        /// The side of the pivot.
        side: End,
        /// The pivot.
        pivot: Bytes,
        /// The new element.
        value: Bytes,
    },
    /// So many elements with this value were removed, beginning at this end.
    EqualRemoved(End, u64, Bytes),
}

/// A change of a stream: see [`Mutation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamEdit {
    /// An entry with this id and these fields was added.
    Added(StreamId, Vec<(Bytes, Bytes)>),
    /// The oldest entries were removed, and so many are left.
    Trimmed(u64),
    /// These entries were removed.
    Removed(Vec<StreamId>),
    /// The result of [`StreamOp::SetLast`](crate::values::stream::StreamOp::SetLast).
    Last {
        /// The last id.
        last: StreamId,
        /// How many entries were ever added.
        added_count: u64,
        /// The greatest id that was removed, if it was set.
        greatest_removed: Option<StreamId>,
    },
    /// The consumer group of this name has changed.
    Group(Bytes, GroupEdit),
    /// The entry with this id has the [idempotency key](crate::values::stream::IdempotencyKey) of
    /// this producer and message.
    Remembered(StreamId, Bytes, Bytes),
    /// The stream remembers such keys for so many seconds, and so many of each producer.
    Deduplicated(u64, u64),
}

/// A change of a consumer group: see [`Mutation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEdit {
    /// The group has this position.
    Position {
        /// See [`Group::last_delivered`](crate::values::stream::Group::last_delivered).
        last_delivered: StreamId,
        /// See [`Group::read_count`](crate::values::stream::Group::read_count).
        read_count: Option<u64>,
        /// Whether the group was created.
        is_new: bool,
    },
    /// The group was removed.
    Destroyed,
    /// A consumer has asked for entries.
    Consumer {
        /// Its name.
        name: Bytes,
        /// See [`Consumer::seen_ms`](crate::values::stream::Consumer::seen_ms).
        seen_ms: u64,
        /// See [`Consumer::active_ms`](crate::values::stream::Consumer::active_ms).
        active_ms: Option<u64>,
        /// Whether the consumer was created.
        is_new: bool,
    },
    /// This consumer was removed, with its pending entries.
    ConsumerRemoved(Bytes),
    /// An entry is pending. A `Consumer` edit for its consumer follows.
    Pending {
        /// The entry's id.
        id: StreamId,
        /// The consumer that has it.
        consumer: Bytes,
        /// When it was last delivered.
        delivered_ms: u64,
        /// How often it was delivered.
        deliveries_count: u64,
    },
    /// These entries are no longer pending.
    Acknowledged(Vec<StreamId>),
}

impl From<Expiry> for ExpirySource {
    fn from(deadline: Expiry) -> ExpirySource {
        match deadline {
            Expiry::Keep => ExpirySource::Kept,
            Expiry::None | Expiry::At(_) => ExpirySource::Fixed,
            Expiry::In(_) => ExpirySource::Relative,
        }
    }
}

/// About the memory of an element in an edit, beside its bytes.
const ITEM_BYTES: usize = 48;
/// About what a large value with its changes does not share with the value that follows it.
const UNSHARED_BYTES: usize = 16 << 10;

impl Mutation {
    /// About how much memory it keeps. A whole value counts although the store may share it.
    pub fn bytes(&self) -> usize {
        match self {
            Mutation::Key { key, edit, .. } => key.len() + edit.bytes(),
            Mutation::Cleared(_) | Mutation::ClearedAll | Mutation::Swapped(..) => size_of::<Mutation>(),
            Mutation::Published { channel, text, .. } => size_of::<Mutation>() + channel.len() + text.len(),
        }
    }
}

impl Edit {
    /// See [`Mutation::bytes`].
    pub fn bytes(&self) -> usize {
        let each = |item: &Bytes| ITEM_BYTES + item.len();
        let fields = |fields: &[(Bytes, Bytes)]| fields.iter().map(|(name, value)| each(name) + each(value)).sum();
        let contents = match self {
            Edit::Replaced(stored, _) => {
                let whole_bytes = stored.as_ref().size_bytes() as usize;
                stored.changes().map_or(whole_bytes, |changes| changes.len() + whole_bytes.min(UNSHARED_BYTES))
            }
            Edit::Removed
            | Edit::Expired
            | Edit::Expiry(..)
            | Edit::RanksRemoved(_)
            | Edit::List(ListEdit::Popped(..)) => 0,
            Edit::Copied { key: one, .. } | Edit::Bytes(_, one) | Edit::FieldExpiry(one, ..) => one.len(),
            Edit::List(ListEdit::Replaced(_, one) | ListEdit::EqualRemoved(.., one)) => one.len(),
            Edit::List(ListEdit::Inserted { pivot, value, .. }) => pivot.len() + value.len(),
            Edit::Fields(all) => fields(all),
            Edit::FieldsExpired(all)
            | Edit::Members(all)
            | Edit::NamesRemoved(_, all)
            | Edit::List(ListEdit::Pushed(_, all)) => all.iter().map(each).sum(),
            Edit::Scores(all) => all.iter().map(|(member, _)| each(member)).sum(),
            Edit::Stream(edit) => match &**edit {
                StreamEdit::Added(_, all) => fields(all),
                StreamEdit::Trimmed(_) | StreamEdit::Last { .. } | StreamEdit::Deduplicated(..) => 0,
                StreamEdit::Remembered(_, producer, message) => each(producer) + each(message),
                StreamEdit::Removed(ids) | StreamEdit::Group(_, GroupEdit::Acknowledged(ids)) => size_of_val(&ids[..]),
                StreamEdit::Group(group, GroupEdit::Pending { consumer, .. }) => each(group) + each(consumer),
                StreamEdit::Group(group, _) => each(group),
            },
        };
        size_of::<Mutation>() + contents
    }

    /// Adds `next` to `edits`, as a part of the last one if both are of the same form.
    pub(crate) fn append(edits: &mut Vec<Edit>, next: Edit) {
        match (edits.last_mut(), next) {
            (Some(Edit::Fields(all)), Edit::Fields(more)) => all.extend(more),
            (Some(Edit::Scores(all)), Edit::Scores(more)) => all.extend(more),
            (Some(Edit::Members(all)), Edit::Members(more))
            | (Some(Edit::NamesRemoved(_, all)), Edit::NamesRemoved(_, more)) => all.extend(more),
            (Some(Edit::List(ListEdit::Pushed(end, all))), Edit::List(ListEdit::Pushed(at, more))) if *end == at => {
                all.extend(more)
            }
            (_, next) => edits.push(next),
        }
    }
}

/// A copy for the journal.
pub(crate) fn owned(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

impl Store {
    /// Sets whether the store records [`Mutation`]s. They pile up until they are taken.
    pub fn record_mutations(&mut self, is_wanted: bool) {
        self.journal.mutations = is_wanted.then(|| self.journal.mutations.take().unwrap_or_default());
    }

    /// Records no further mutations while those that were not taken exceed this
    /// [size](Mutation::bytes). One transaction can replace a huge value many times.
    pub(crate) fn limit_mutations(&mut self, bytes_max: usize) {
        self.journal.mutations_bytes_max = Some(bytes_max);
    }

    /// Whether the mutations that were not taken have exceeded that limit, so some may be missing.
    pub(crate) fn has_too_many_mutations(&self) -> bool {
        self.journal.is_full()
    }

    /// The mutations since the last call, in order.
    pub fn take_mutations(&mut self) -> Vec<Mutation> {
        self.journal.mutations_bytes = 0;
        let mut all = self.journal.mutations.as_mut().map(std::mem::take).unwrap_or_default();
        // A stream that is restored consumer by consumer is reported whole only once.
        all.reverse();
        all.dedup_by(|earlier, later| match (&*earlier, &*later) {
            (
                Mutation::Key { space, key, edit },
                Mutation::Key { space: at, key: name, edit: Edit::Replaced(new, _) },
            ) => {
                (space, key) == (at, name)
                    && new.changes().is_none()
                    && matches!(edit, Edit::Stream(_) | Edit::Replaced(_, ExpirySource::Kept))
            }
            _ => false,
        });
        all.reverse();
        all
    }
}
