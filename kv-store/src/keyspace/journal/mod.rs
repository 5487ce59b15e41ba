//! The change journal. Each write reports here as it happens, so nothing has to work out afterwards
//! what an op has done.
//!
//! | part | says | read by |
//! |---|---|---|
//! | [`events`] | which key has changed, with its value before and after | watches, client-side caching |
//! | [`message`] | the name of the change; what was published | keyspace notifications, Pub/Sub |
//! | [`mutation`] | which bytes or elements have changed | Redis replicas, the final values of scripts |
//! | evictions | which keys were evicted | the listing of an archive |
//!
//! A part is recorded only on request. The journal exists only in memory, and a rollback drops what
//! it has undone.
//!
//! Each node writes its own journal. Its applier moves the events to a bounded history
//! (`store/history.rs` in kv-repl), and never waits for a reader. Missing events never hide a
//! change: the watch ends, or the transaction aborts.
//!
//! | instead | why not |
//! |---|---|
//! | compare the states before and after each entry | every entry needs a fork of the state, even for an idle watch |
//! | infer the changes from ops and outcomes | every reader needs a case for every op, and a forgotten one is silent |
//! | tombstones for deleted keys | they are replicated state, take memory, and need garbage collection |

pub(crate) mod events;
mod expiry_notices;
pub(crate) mod message;
pub(crate) mod mutation;

use bytes::Bytes;

use self::events::{EventsPosition, Recorder};
use self::expiry_notices::HeldNotice;
use self::mutation::{Mutation, owned};
use super::store::Store;
use crate::base::space::Space;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Records events and messages.
    pub(crate) recorder: Option<Box<Recorder>>,
    held_notices: Vec<HeldNotice>,
    pub(crate) mutations: Option<Vec<Mutation>>,
    /// The size of the mutations since they were last taken, including those that were undone.
    mutations_bytes: usize,
    mutations_bytes_max: Option<usize>,
    evictions: Option<Vec<(Space, Bytes)>>,
}

/// The end of each part of the journal at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JournalPosition {
    events: EventsPosition,
    messages_count: usize,
    held_count: usize,
    mutations_count: usize,
    evictions_count: usize,
}

impl Journal {
    pub(crate) fn end(&self) -> JournalPosition {
        let ends = self.recorder.as_ref().map(|recorder| (recorder.events.end(), recorder.messages.len()));
        let (events, messages_count) = ends.unwrap_or_default();
        let mutations_count = self.mutations.as_ref().map_or(0, Vec::len);
        let evictions_count = self.evictions.as_ref().map_or(0, Vec::len);
        let held_count = self.held_notices.len();
        JournalPosition { events, messages_count, held_count, mutations_count, evictions_count }
    }

    /// Drops everything after `end`.
    pub(crate) fn truncate(&mut self, end: JournalPosition) {
        if let Some(recorder) = &mut self.recorder {
            recorder.undo(end.events);
            recorder.messages.truncate(end.messages_count);
        }
        self.held_notices.truncate(end.held_count);
        if let Some(mutations) = &mut self.mutations {
            mutations.truncate(end.mutations_count);
        }
        if let Some(evictions) = &mut self.evictions {
            evictions.truncate(end.evictions_count);
        }
    }

    /// Records a mutation, which is built only if anything listens.
    pub(crate) fn record(&mut self, mutation: impl FnOnce() -> Mutation) {
        if !self.is_full()
            && let Some(mutations) = &mut self.mutations
        {
            let mutation = mutation();
            self.mutations_bytes += mutation.bytes();
            mutations.push(mutation);
        }
    }

    pub(crate) fn record_eviction(&mut self, space: Space, key: &[u8]) {
        if let Some(evictions) = &mut self.evictions {
            evictions.push((space, owned(key)));
        }
    }

    fn is_full(&self) -> bool {
        self.mutations_bytes_max.is_some_and(|bytes_max| self.mutations_bytes > bytes_max)
    }

    /// Sets whether the next events are caused by expiry or eviction. Returns the previous setting.
    pub(crate) fn set_automatic(&mut self, is_automatic: bool) -> bool {
        self.recorder.as_mut().is_some_and(|recorder| std::mem::replace(&mut recorder.is_automatic, is_automatic))
    }
}

impl Store {
    /// The keys that it has evicted since the last call. It records them only from the first call
    /// on.
    pub(crate) fn take_evictions(&mut self) -> Vec<(Space, Bytes)> {
        self.journal.evictions.replace(Vec::new()).unwrap_or_default()
    }
}
