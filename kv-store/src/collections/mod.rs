//! Typed handles of lists, hashes, sets, sorted sets, streams, queues and JSON documents.
//!
//! A store makes them: `store.list(key)`, `hash`, `set`, `sorted_set`, `stream`, `queue` and
//! `document`. A handle is only a key, so it is cheap to make and to clone. An absent key is an
//! empty collection. All are the types of Redis, and `redis-cli` can read them if the store is
//! served on a port.
//!
//! The methods are the same for every store. Their return type `S::Output<R>` is:
//!
//! | store | `S::Output<R>` |
//! |---|---|
//! | `DurableStore` | `Result<R, DurableError>` |
//! | `kv_repl::ReplicatedStore` | a future of `Result<R, StoreError>` |
//! | `kv_repl::blocking::ReplicatedStore` | `Result<R, StoreError>` |
//! | [`Planner`], after [`Collection::plan`] | `Result<Step<R>, StepError>`: a write for a transaction |
//!
//! A call fails if its key has another type, if the store is at its memory limit, or if an element
//! does not fit the [`Codec`]. Elements are bytes, unless you choose another type [`with`] a codec.
//!
//! [`with`]: Collection::with
//!
#![cfg_attr(feature = "durable", doc = "```")]
#![cfg_attr(not(feature = "durable"), doc = "```ignore")]
//! use kv_store::collections::Codec;
//! use kv_store::{DurableOptions, DurableStore, Transaction};
//!
//! # let dir = tempfile::tempdir()?;
//! let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
//! let due = store.sorted_set("due").with(Codec::<u64>::text());
//! let ready = store.list("ready").with(Codec::<u64>::text());
//! due.insert(&7, 1000.0)?;
//!
//! // Moves job 7 if it is still due.
//! let is_due = due.if_score(&7, ..=2000.0)?;
//! let (remove, push) = (due.plan().remove(&7)?, ready.plan().push_back(&7)?);
//! let transaction = Transaction::new().strict().only_if(&is_due).step(&remove).step(&push);
//! assert_eq!(store.transact(&transaction)?.result(1, &push)?, Some(1));
//! assert!(!store.transact(&transaction)?.is_done());
//! assert_eq!(ready.pop_front()?, Some(7));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod accessors;
mod codec;
mod document;
mod hash;
mod list;
mod queue;
mod set;
mod sorted_set;
mod step;
mod stream;
#[cfg(all(test, feature = "durable"))]
mod tests;

use std::fmt;
use std::ops::{Bound, Range, RangeBounds};
use std::time::Duration;

use bytes::Bytes;

use crate::base::expiry::ExpiryCondition;
use crate::keyspace::read_view::ReadView;
use crate::op::Op;
use crate::op::builder::ttl_ms;
use crate::outcome::Outcome;
use crate::storage::value::StoredValueRef;

pub use self::codec::{AsElement, Codec, ElementError};
pub use self::document::{Document, Part};
pub use self::hash::Hash;
pub use self::list::List;
pub use self::queue::{Delivery, Queue};
pub use self::set::Set;
pub use self::sorted_set::SortedSet;
pub use self::step::{Attempt, Check, Planner, Reader, Runner, Step, StepError, Wait};
pub use self::stream::{Entry, Stream};

/// The types of collections, for the last parameter of [`Collection`].
pub mod kind {
    /// See [`List`](super::List).
    #[derive(Clone, Copy, Debug)]
    pub struct List;
    /// See [`Hash`](super::Hash).
    #[derive(Clone, Copy, Debug)]
    pub struct Hash;
    /// See [`Set`](super::Set).
    #[derive(Clone, Copy, Debug)]
    pub struct Set;
    /// See [`SortedSet`](super::SortedSet).
    #[derive(Clone, Copy, Debug)]
    pub struct SortedSet;
    /// See [`Stream`](super::Stream).
    #[derive(Clone, Copy, Debug)]
    pub struct Stream;
    /// See [`Document`](super::Document).
    #[derive(Clone, Copy, Debug)]
    pub struct Document;
    /// See [`Queue`](super::Queue).
    #[derive(Clone, Copy, Debug)]
    pub struct Queue {
        /// A job that is not acknowledged within this time is delivered again.
        pub visibility_timeout: std::time::Duration,
    }
}

/// The collection of one key in the store `S`, with elements of type `T`. Use it by its aliases:
/// [`List`], [`Hash`](type@Hash), [`Set`], [`SortedSet`], [`Stream`], [`Queue`] and [`Document`].
pub struct Collection<S, T, K> {
    store: S,
    key: Bytes,
    codec: Codec<T>,
    kind: K,
}

impl<S, K> Collection<S, Bytes, K> {
    /// The collection of `key`. The stores have shorter ways, such as `store.list(key)`.
    pub fn new(store: S, key: impl AsRef<[u8]>, kind: K) -> Self {
        Collection { store, key: Bytes::copy_from_slice(key.as_ref()), codec: Codec::bytes(), kind }
    }
}

impl<S, T, K: Copy> Collection<S, T, K> {
    /// The same collection, with elements of another type.
    pub fn with<U>(self, codec: Codec<U>) -> Collection<S, U, K> {
        Collection { store: self.store, key: self.key, codec, kind: self.kind }
    }

    /// The same collection, but its writes are not executed. Each returns a [`Step`] for a
    /// transaction.
    pub fn plan(&self) -> Collection<Planner, T, K> {
        Collection { store: Planner, key: self.key.clone(), codec: self.codec, kind: self.kind }
    }

    /// Its key in the store.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Converts its elements, such as those that a watch reports.
    pub fn codec(&self) -> Codec<T> {
        self.codec
    }
}

impl<S: Runner, T: Send + 'static, K> Collection<S, T, K> {
    /// Removes the key, whatever its type. Returns whether it was present.
    pub fn clear(&self) -> S::Output<bool> {
        self.write(|| Step::new(&Op::Delete { keys: vec![&self.key] }, any))
    }

    /// Lets the whole collection expire after this time. Returns `false` if it is absent.
    pub fn expire_in(&self, ttl: Duration) -> S::Output<bool> {
        let key = &self.key;
        let after_ms = ttl_ms(ttl).cast_signed();
        let op = Op::ExpireIn { key, after_ms, condition: ExpiryCondition::Always, want_value: false };
        self.write(|| Step::new(&op, is_done))
    }

    fn write<R: Send + 'static>(&self, step: impl FnOnce() -> Result<Step<R>, StepError>) -> S::Output<R> {
        self.store.run_step(step())
    }
}

impl<S: Reader, T: Send + 'static, K> Collection<S, T, K> {
    fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(Option<StoredValueRef<'_>>, Codec<T>) -> Result<R, StepError> + Send + 'static,
    ) -> S::Output<R> {
        let key = self.key.clone();
        let codec = self.codec;
        self.store.run_read(move |view: &ReadView| read(view.get(&key), codec))
    }
}

impl<S: Clone, T, K: Copy> Clone for Collection<S, T, K> {
    fn clone(&self) -> Self {
        Collection { store: self.store.clone(), key: self.key.clone(), codec: self.codec, kind: self.kind }
    }
}

impl<S, T, K: fmt::Debug> fmt::Debug for Collection<S, T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collection").field("kind", &self.kind).field("key", &self.key).finish_non_exhaustive()
    }
}

/// The result of an op that counts or measures.
fn number(outcome: Outcome) -> Result<u64, StepError> {
    match outcome {
        Outcome::Count(number) | Outcome::Length(number) => Ok(number),
        refused => Err(refused.into()),
    }
}

fn any(outcome: Outcome) -> Result<bool, StepError> {
    number(outcome).map(|count| count > 0)
}

fn is_done(outcome: Outcome) -> Result<bool, StepError> {
    match outcome {
        Outcome::Done => Ok(true),
        Outcome::NotDone => Ok(false),
        refused => Err(refused.into()),
    }
}

fn ranks(range: impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

fn slices(elements: &[Vec<u8>]) -> Vec<&[u8]> {
    elements.iter().map(Vec::as_slice).collect()
}
