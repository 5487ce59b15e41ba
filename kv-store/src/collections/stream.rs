//! The handle of a stream.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;

use super::{AsElement, Attempt, Codec, Collection, ElementError, Reader, Runner, Step, StepError, Wait};
use super::{any, kind, number};
use crate::base::stream_id::StreamId;
use crate::outcome::Outcome;
use crate::outcome::stream::{StreamEntry, StreamOutcome};
use crate::types::stream::{NewId, StreamOp, StreamRef, Trim, TrimBy};

/// The field of an entry that has only a value.
pub(super) const VALUE: &[u8] = b"value";

/// A log of entries with growing ids. Every reader sees every entry; a [`Queue`](super::Queue)
/// hands each to one worker. `T` is the type of the values in an entry's fields.
pub type Stream<S, T = Bytes> = Collection<S, T, kind::Stream>;

/// An entry of a [`Stream`]. Its values are decoded when they are asked for, so a reader can skip
/// one that is not of the type.
pub struct Entry<T = Bytes> {
    /// Its id.
    pub id: StreamId,
    /// Its fields, with their stored bytes.
    pub fields: Vec<(Bytes, Bytes)>,
    codec: Codec<T>,
}

impl<T> Entry<T> {
    pub(super) fn new(entry: StreamEntry<'_>, codec: Codec<T>) -> Self {
        let fields = entry.fields().map(|(field, value)| (field.to_vec().into(), value.to_vec().into()));
        Entry { id: entry.id, fields: fields.collect(), codec }
    }

    /// The value of the field `value`, which `add` and `push` write.
    ///
    /// # Errors
    ///
    /// The entry has no such field, or its value is not of the type.
    pub fn value(&self) -> Result<T, ElementError> {
        let missing = || ElementError { reason: "the entry has no field `value`".into(), stored: Some(Bytes::new()) };
        self.get(VALUE)?.ok_or_else(missing)
    }

    /// The value of any field.
    ///
    /// # Errors
    ///
    /// The value is not of the type.
    pub fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<T>, ElementError> {
        let found = self.fields.iter().find(|(name, _)| name == field.as_ref());
        found.map(|(_, value)| self.codec.decode(value)).transpose()
    }
}

impl<T> fmt::Debug for Entry<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry").field("id", &self.id).field("fields", &self.fields).finish_non_exhaustive()
    }
}

impl<S: Runner, T: Send + 'static> Stream<S, T> {
    /// Adds an entry with the one field `value`, and returns its id.
    pub fn add(&self, value: &(impl AsElement<T> + ?Sized)) -> S::Output<StreamId> {
        self.add_fields([(VALUE, value)])
    }

    /// Adds an entry with these fields, and returns its id.
    pub fn add_fields<'a, F: AsRef<[u8]>, E: AsElement<T> + ?Sized + 'a>(
        &self,
        fields: impl IntoIterator<Item = (F, &'a E)>,
    ) -> S::Output<StreamId> {
        self.write(|| add(&self.key, fields, self.codec))
    }

    /// Removes an entry. Returns whether it was present.
    pub fn remove(&self, id: StreamId) -> S::Output<bool> {
        self.write(|| Step::new(&StreamOp::Remove { ids: vec![id] }.on(&self.key), any))
    }

    /// Keeps only the newest `count` entries, and returns how many were removed.
    pub fn trim_to(&self, count: u64) -> S::Output<u64> {
        self.trim(TrimBy::Length(count))
    }

    /// Removes the entries before this id, and returns their number.
    pub fn trim_before(&self, id: StreamId) -> S::Output<u64> {
        self.trim(TrimBy::Id(id))
    }

    fn trim(&self, by: TrimBy) -> S::Output<u64> {
        self.write(|| Step::new(&StreamOp::Trim(Trim { by, limit: u64::MAX }).on(&self.key), number))
    }
}

impl<S: Reader, T: Send + 'static> Stream<S, T> {
    /// The number of entries.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(StreamRef::of(stored)?.len()))
    }

    /// Whether it has no entries.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(StreamRef::of(stored)?.is_empty()))
    }

    /// The id of the last entry that was added, or 0-0.
    pub fn last_id(&self) -> S::Output<StreamId> {
        self.read(|stored, _| Ok(StreamRef::of(stored)?.last_id()))
    }

    /// Up to `limit` entries with these ids, from the oldest one on.
    pub fn range(&self, ids: impl RangeBounds<StreamId>, limit: usize) -> S::Output<Vec<Entry<T>>> {
        let inner = |bound: Bound<&StreamId>, outermost, inwards: fn(StreamId) -> Option<StreamId>| match bound {
            Bound::Included(id) => Some(*id),
            Bound::Excluded(id) => inwards(*id),
            Bound::Unbounded => Some(outermost),
        };
        let first = inner(ids.start_bound(), StreamId::ZERO, StreamId::next);
        let ids = first.zip(inner(ids.end_bound(), StreamId::MAX, StreamId::previous));
        self.read(move |stored, codec| {
            let stream = StreamRef::of(stored)?;
            let entries = ids.into_iter().flat_map(|(first, last)| stream.range(first..=last));
            Ok(entries.take(limit).map(|entry| Entry::new(entry, codec)).collect())
        })
    }

    /// The first entry after this id. Waits up to `timeout` for one.
    pub fn wait_after(&self, id: StreamId, timeout: Duration) -> S::Output<Option<Entry<T>>> {
        let key = self.key.clone();
        let codec = self.codec;
        self.store.run_wait(Wait {
            key: self.key.clone(),
            timeout,
            line: None,
            attempt: Box::new(move |view, _| {
                let stream = StreamRef::of(view.get(&key))?;
                let next = id.next().and_then(|first| stream.range(first..=StreamId::MAX).next());
                Ok(next.map_or(Attempt::Sleep(Duration::MAX), |entry| Attempt::Ready(Entry::new(entry, codec))))
            }),
        })
    }
}

pub(super) fn add<'a, T, F: AsRef<[u8]>, E: AsElement<T> + ?Sized + 'a>(
    key: &[u8],
    fields: impl IntoIterator<Item = (F, &'a E)>,
    codec: Codec<T>,
) -> Result<Step<StreamId>, StepError> {
    let (names, values): (Vec<F>, Vec<&E>) = fields.into_iter().unzip();
    if names.is_empty() {
        return Err(ElementError { reason: "an entry needs at least one field".into(), stored: None }.into());
    }
    let values = codec.encode_all(values)?;
    let fields = names.iter().map(F::as_ref).zip(values.iter().map(Vec::as_slice)).collect();
    Step::new(&StreamOp::Add { id: NewId::Auto, fields, if_present: false, trim: None }.on(key), |outcome| {
        if let Outcome::Stream(StreamOutcome::Added(id)) = outcome { Ok(id) } else { Err(outcome.into()) }
    })
}
