//! Lists, hashes, sets, sorted sets, streams, job queues, JSON documents and Pub/Sub channels of a
//! [`ReplicatedStore`](crate::ReplicatedStore).
//!
//! `store.list(key)`, `hash`, `set`, `sorted_set`, `stream`, `queue`, `document` and `channel`
//! return handles. Each method returns a future of `Result<R, StoreError>`, shown as
//! `S::Output<R>`. With a
//! [`blocking::ReplicatedStore`](crate::blocking::ReplicatedStore), it returns the result itself. A
//! key of another type, the memory limit and an element of another type are errors.
//!
//! Elements are bytes. For other types, call [`with`](Collection::with): [`Codec::text`] is for
//! strings and numbers, and `json::codec` (feature `serde`) for your own types.
//!
//! A worker that completes each job exactly once, even if another one gets it after a timeout:
//!
//! ```
#![doc = include_str!("doc/store.md")]
//! use kv_repl::collections::{Codec, Queue};
//!
//! let orders: Queue<ReplicatedStore, u64> = store.queue("orders", Duration::from_secs(30)).with(Codec::text());
//! let shipped = store.set("shipped").with(Codec::<u64>::text());
//! orders.push(&7).await?;
//!
//! while let Some(job) = orders.take(Duration::from_millis(10)).await? {
//!     // `plan` makes writes into steps. The transaction is refused if the job was delivered again.
//!     let (ack, ship) = (orders.plan().ack(&job)?, shipped.plan().insert(&job.value()?)?);
//!     if !store.transact(&Transaction::new().strict().step(&ack).step(&ship)).await?.is_done() {
//!         println!("another worker has taken over job {:?}", job.id());
//!     }
//! }
//! assert_eq!(shipped.all().await?, [7]);
#![doc = include_str!("doc/store_end.md")]
//! ```
//!
//! | task | method |
//! |---|---|
//! | wait for an element | `List::wait_pop_front`, `SortedSet::wait_pop_first`, `Stream::wait_after`, `Queue::take` |
//! | write if a field or member is as expected | [`Transaction::only_if`](crate::Transaction::only_if), with `Hash::if_value`, `Set::if_absent`, `SortedSet::if_score` and their like |
//! | write if a part of a document is as expected | the same, with `Part::if_value`, `if_in_range`, `if_present` and `if_absent` |
//! | write only while holding a lock | the same, with [`MutexGuard::fence`](crate::concurrency::MutexGuard::fence) |
//! | read the cluster's time, for a score that says when a job is due | [`clock_ms`](crate::Replica::clock_ms) |
//! | undo all steps if one finds nothing | [`Transaction::strict`](crate::Transaction::strict) |
//! | get the result of a step | [`TransactionOutcome::result`](crate::TransactionOutcome::result) |
//! | read or change one value in a JSON document | [`Document`], whose `member` returns a [`Part`] |
//! | learn which elements have changed | [`watch_elements`](crate::ReplicatedStore::watch_elements) |
//!
//! Queues, conditions on elements and `Hash::insert_with_ttl` need [store level
//! 5](crate::Op#levels), documents level 6, and the rest level 4. During an upgrade from an older
//! release, they fail with [`StoreError::Refused`](crate::StoreError::Refused).

#[doc(inline)]
pub use kv_store::collections::{
    AsElement, Check, Codec, Collection, Delivery, Document, ElementError, Entry, Hash, List, Part, Planner, Queue,
    Reader, Runner, Set, SortedSet, Step, StepError, Stream, kind,
};
#[doc(no_inline)]
pub use kv_store::{journal::Edit, values::stream::StreamId};

pub use crate::store::{Channel, ElementUpdate, ElementWatch, MessageError, Subscription, TailError};
