//! Every op or mutation that this node applies, once and in the order of the log.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kv_store::journal::{Edit, Event, ExpirySource, Mutation};
use kv_store::unstable::Parts;
use kv_store::{Condition, Op, Outcome, Space, Store};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::Notify;

use super::ReplicatedStore;
use super::history::by_name::{ByName, Place};
use super::history::{History, Listening, visits};
use crate::driver::state::replicated::{Effect, command_in};
use crate::types::{Entry, Index};

/// The entries that a node applies, for a program that keeps a copy of the data in another system.
/// A change of leader leaves no gap. The applier never waits for a tail.
///
/// ```
/// # use kv_repl::unstable::ReplicatedStoreExt;
#[doc = include_str!("../doc/store.md")]
/// use kv_store::Op;
///
/// # store.wait_ready(Duration::from_secs(60)).await?;
/// let tail = store.tail(1 << 20);
/// let (_, state, _) = tail.take_with_state()?;
/// assert!(state.get(b"greeting").is_none());
///
/// store.put(b"greeting", b"hello").await?;
/// let entries = tail.take()?;
/// assert!(entries.iter().flat_map(|entry| entry.ops()).any(|op| matches!(op, Op::Put { .. })));
#[doc = include_str!("../doc/store_end.md")]
/// ```
pub struct Tail {
    store: ReplicatedStore,
    entries: Entries,
}

/// The reader's end of a tail.
pub(super) struct Entries {
    queue: Arc<Queue>,
    _listening: Option<Listening>,
}

/// What a tail keeps of each entry.
#[derive(PartialEq)]
enum Content {
    Ops,
    Mutations,
    /// Only the mutations of this key of space 0, and only the entries that have any.
    MutationsOf(Bytes),
}

/// An entry, with what became of it. See [`Tail`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Applied {
    /// Its index.
    pub index: Index,
    /// The replicated clock at this entry, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The store's [feature level](Op#levels) at this entry. The effect of an op can depend on it.
    pub level: u16,
    /// The keys that it has removed, by an op or otherwise. It may lack those that expired, and
    /// those of a space that changed as a whole.
    pub removed: Vec<(Space, Bytes)>,
    /// What it has changed, if the tail is [one of
    /// mutations](crate::unstable::ReplicatedStoreExt::tail_of_mutations).
    pub mutations: Vec<Mutation>,
    /// Empty if it had no effect.
    command: Bytes,
    /// Whether the conditions of a transaction held.
    held: bool,
    /// For each op of a transaction, whether it may have had an effect.
    effective: Vec<bool>,
    /// The sequence that it has run.
    parts: Option<Parts>,
}

/// Why an [`ElementWatch`](crate::collections::ElementWatch), or another reader of the entries that
/// a node applies, has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TailError {
    /// The entries that waited were above the limit.
    #[error("too many changes were waiting to be read")]
    Overrun,
    /// The node has received a whole state, its state has diverged, or the cluster's time has
    /// [stepped](crate::StateMachine::clock_step).
    #[error("this node's state was replaced or has diverged from the majority, or the cluster's time has stepped")]
    OtherState,
}

struct Queue {
    waiting: Mutex<Result<Waiting, TailError>>,
    bytes_max: usize,
    content: Content,
    news: Notify,
}

#[derive(Default)]
struct Waiting {
    entries: Vec<Applied>,
    bytes: usize,
}

impl Applied {
    /// The ops that may have had an effect, in order. None is a transaction, and none depends on
    /// versions or rules. So they do the same to a copy with other versions and no memory limit.
    /// The last [`Op::Part`] has the ops of all parts, with their conditions.
    pub fn ops(&self) -> Vec<Op<'_>> {
        if let Some(parts) = &self.parts {
            return parts.ops().collect();
        }
        let op = Op::decode(&self.command).map(|op| if let Op::UnderRules { op, .. } = op { *op } else { op });
        let mut ops = match op {
            Ok(Op::Transaction { then, otherwise, .. }) => {
                let ops = if self.held { then } else { otherwise };
                ops.into_iter()
                    .zip(&self.effective)
                    .filter(|(_, is_effective)| **is_effective)
                    .map(|(op, _)| op)
                    .collect()
            }
            Ok(op) => vec![op],
            Err(_) => Vec::new(),
        };
        ops.iter_mut().for_each(drop_condition);
        ops
    }

    fn of_mutations(entry: &Entry, mutations: Vec<Mutation>, store: &Store) -> Applied {
        let index = entry.index();
        let clock_ms = store.clock_ms();
        let level = store.level();
        let (removed, command, effective) = Default::default();
        Applied { index, clock_ms, level, removed, mutations, command, held: true, effective, parts: None }
    }

    fn of_ops(entry: &Entry, parts: Option<&Parts>, effect: &Effect<Outcome>, store: &mut Store) -> Applied {
        let mut applied = Applied::of_mutations(entry, Vec::new(), store);
        if let Effect::Outcome { outcome, .. } = effect
            && may_have_effect(outcome)
        {
            // A copy, so that no log segment stays in memory.
            applied.command = Bytes::copy_from_slice(command_in(entry).expect("it has an outcome"));
            applied.parts = parts.cloned();
            if let Outcome::Transaction { held, outcomes } = outcome {
                (applied.held, applied.effective) = (*held, outcomes.iter().map(may_have_effect).collect());
            }
        }
        for event in store.events_mut().into_iter().flat_map(|events| events.iter()) {
            if let Event::Changed { space, key, new, .. } = event
                && new.is_absent()
            {
                applied.removed.push((space, Bytes::copy_from_slice(key)));
            }
        }
        applied.removed.retain(|(space, key)| store.get_in(*space, key).is_none());
        applied
    }

    fn bytes(&self) -> usize {
        let removed_bytes: usize = self.removed.iter().map(|(_, key)| size_of::<(Space, Bytes)>() + key.len()).sum();
        size_of::<Applied>()
            + self.command.len()
            + self.effective.len()
            + removed_bytes
            + self.mutations.iter().map(Mutation::bytes).sum::<usize>()
            + self.parts.as_ref().map_or(0, Parts::bytes)
    }
}

/// The mutations of one key of space 0. If any involves other keys, they are replaced by the value
/// that the key has after the entry.
fn mutations_of(wanted: &Bytes, all: &[Mutation], store: &Store) -> Vec<Mutation> {
    let is_wanted = |space: &Space, key: &Bytes| *space == Space::ZERO && key == wanted;
    let is_indirect = |mutation: &Mutation| match mutation {
        Mutation::Key { space, key, edit: Edit::Copied { space: from_space, key: from, removes_source } } => {
            is_wanted(space, key) || *removes_source && is_wanted(from_space, from)
        }
        Mutation::Cleared(space) => *space == Space::ZERO,
        Mutation::Swapped(one, other) => [one, other].contains(&&Space::ZERO),
        Mutation::ClearedAll => true,
        _ => false,
    };
    if all.iter().any(is_indirect) {
        let value = store.get(wanted).map(|stored| stored.to_stored_with_elements());
        let edit = value.map_or(Edit::Removed, |value| Edit::Replaced(value, ExpirySource::Fixed));
        return vec![Mutation::Key { space: Space::ZERO, key: wanted.clone(), edit }];
    }
    let is_own = |mutation: &&Mutation| matches!(mutation, Mutation::Key { space, key, .. } if is_wanted(space, key));
    all.iter().filter(is_own).cloned().collect()
}

fn may_have_effect(outcome: &Outcome) -> bool {
    !outcome.is_failure() && !matches!(outcome, Outcome::NotDone | Outcome::Previous { done: false, .. })
}

fn drop_condition(op: &mut Op<'_>) {
    match op {
        Op::Put { condition, .. } => *condition = Condition::Always,
        Op::InSpace { op, .. } => drop_condition(op),
        _ => {}
    }
}

impl Tail {
    /// [`Tail::take`] for the mutations of a simulated node, which has no handle.
    #[cfg(feature = "testing")]
    pub(crate) fn of_simulated(
        shared: &crate::driver::shared::Shared<Store>,
        bytes_max: usize,
    ) -> impl Fn() -> Result<Vec<Applied>, TailError> + use<> {
        let begin = |history: &Arc<History>| Entries::begin(history, bytes_max, Content::Mutations);
        let entries = History::with(shared, bytes_max, begin);
        move || entries.take()
    }

    /// Takes the entries that wait.
    ///
    /// # Errors
    ///
    /// Entries are missing. All later calls fail too.
    pub fn take(&self) -> Result<Vec<Applied>, TailError> {
        self.entries.take()
    }

    /// The same, with a [fork](Store::fork) of the state after them, and the index of its last
    /// entry.
    ///
    /// # Errors
    ///
    /// As for [`take`](Tail::take).
    pub fn take_with_state(&self) -> Result<(Vec<Applied>, Store, Index), TailError> {
        let taken = self.store.replica.health().try_local(|store, applied| Ok((self.take()?, store.fork(), applied)));
        taken.unwrap_or(Err(TailError::OtherState))
    }

    /// Why it has ended, if it has.
    pub fn error(&self) -> Option<TailError> {
        self.entries.queue.waiting.lock().as_ref().err().copied()
    }

    /// Waits until there is an entry or an error. Only one task may wait at a time. Cancel safe.
    pub async fn ready(&self) {
        self.entries.ready().await;
    }
}

impl Entries {
    fn begin(history: &History, bytes_max: usize, content: Content) -> Entries {
        let queue =
            Arc::new(Queue { waiting: Mutex::new(Ok(Waiting::default())), bytes_max, content, news: Notify::new() });
        let listening = history.add_tail(Tailing(Arc::downgrade(&queue)));
        Entries { queue, _listening: listening }
    }

    /// The entries that change one key of space 0.
    pub(super) fn of_key(history: &History, bytes_max: usize, key: Bytes) -> Entries {
        Entries::begin(history, bytes_max, Content::MutationsOf(key))
    }

    pub(super) fn take(&self) -> Result<Vec<Applied>, TailError> {
        self.queue.waiting.lock().as_mut().map(|waiting| std::mem::take(waiting).entries).map_err(|error| *error)
    }

    pub(super) async fn ready(&self) {
        while self.queue.waiting.lock().as_ref().is_ok_and(|waiting| waiting.entries.is_empty()) {
            self.queue.news.notified().await;
        }
    }
}

impl fmt::Debug for Tail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tail").finish_non_exhaustive()
    }
}

impl ReplicatedStore {
    /// A tail that begins with the next entry, and ends when more than `bytes_max` of entries wait.
    /// It [keeps the history](Self::keep_history) too.
    pub(crate) fn tail(&self, bytes_max: usize) -> Tail {
        Tail { store: self.clone(), entries: self.begin_tail(bytes_max, Content::Ops) }
    }

    /// The same, but its entries have their [mutations](Applied::mutations), and neither ops nor
    /// removed keys. A copy that repeats these needs no state of its own to know their results.
    pub(crate) fn tail_of_mutations(&self, bytes_max: usize) -> Tail {
        Tail { store: self.clone(), entries: self.begin_tail(bytes_max, Content::Mutations) }
    }

    pub(super) fn entries_of_key(&self, key: Bytes) -> Entries {
        self.with_history(|history| Entries::of_key(history, self.inner.watch_bytes_max, key))
    }

    fn begin_tail(&self, bytes_max: usize, content: Content) -> Entries {
        self.with_history(|history| Entries::begin(history, bytes_max, content))
    }
}

/// The applier's ends of all tails.
#[derive(Default)]
pub(super) struct Tails {
    whole: Vec<Tailing>,
    pub(super) by_key: ByName<Tailing>,
}

impl Tails {
    pub(super) fn add(&mut self, tail: Tailing) -> Option<Place> {
        if let Content::MutationsOf(key) = &tail.0.upgrade()?.content {
            return Some(self.by_key.add(key.clone(), tail));
        }
        self.whole.push(tail);
        None
    }

    pub(super) fn want_mutations(&self) -> bool {
        !self.by_key.is_empty() || self.whole.iter().any(Tailing::wants_mutations)
    }

    /// Gives the entry that `store` has just applied to the tails that it concerns.
    pub(super) fn add_entry(
        &mut self,
        entry: &Entry,
        parts: Option<&Parts>,
        effect: &Effect<Outcome>,
        mutations: &[Mutation],
        store: &mut Store,
    ) {
        let mut add = |tail: &Tailing| tail.add(entry, parts, effect, mutations, store);
        self.whole.retain(&mut add);
        if !self.by_key.is_empty() {
            for key in self.keys_concerned(mutations) {
                self.by_key.retain_of(&key, &mut add);
            }
        }
    }

    /// At least the followed keys for which [`mutations_of`] finds anything.
    fn keys_concerned(&self, mutations: &[Mutation]) -> HashSet<Bytes> {
        let mut keys = HashSet::new();
        for mutation in mutations {
            match mutation {
                Mutation::Key { key, edit: Edit::Copied { key: from, .. }, .. } => {
                    keys.extend([key.clone(), from.clone()]);
                }
                Mutation::Key { key, .. } => drop(keys.insert(key.clone())),
                Mutation::Cleared(_) | Mutation::Swapped(..) | Mutation::ClearedAll => {
                    return self.by_key.names().cloned().collect();
                }
                _ => {}
            }
        }
        keys
    }

    /// Ends the tails that need mutations, because an entry has too many.
    pub(super) fn overrun(&mut self) {
        let whole = self.whole.extract_if(.., |tail| tail.wants_mutations());
        whole.chain(self.by_key.drain()).for_each(Tailing::overrun);
    }

    /// Ends all tails, because the next entries will not continue their state.
    pub(super) fn end(&mut self) {
        self.whole.drain(..).chain(self.by_key.drain()).for_each(Tailing::end);
    }
}

/// The applier's end of a tail.
pub(super) struct Tailing(Weak<Queue>);

impl Tailing {
    pub(super) fn wants_mutations(&self) -> bool {
        self.0.upgrade().is_some_and(|queue| queue.content != Content::Ops)
    }

    /// Adds the entry that `store` has just applied, with the parts that it could run. Returns
    /// whether the tail goes on.
    fn add(
        &self,
        entry: &Entry,
        parts: Option<&Parts>,
        effect: &Effect<Outcome>,
        mutations: &[Mutation],
        store: &mut Store,
    ) -> bool {
        visits::note();
        let Some(queue) = self.0.upgrade() else { return false };
        let applied = match &queue.content {
            Content::Ops => Applied::of_ops(entry, parts, effect, store),
            Content::Mutations => Applied::of_mutations(entry, mutations.to_vec(), store),
            Content::MutationsOf(key) => match mutations_of(key, mutations, store) {
                own if own.is_empty() => return true,
                own => Applied::of_mutations(entry, own, store),
            },
        };
        let state = &mut *queue.waiting.lock();
        let Ok(waiting) = state else { return false };
        waiting.bytes += applied.bytes();
        waiting.entries.push(applied);
        if waiting.bytes > queue.bytes_max {
            *state = Err(TailError::Overrun);
        }
        queue.news.notify_one();
        state.is_ok()
    }

    /// Ends it, because an entry has too many changes.
    fn overrun(self) {
        if let Some(queue) = self.0.upgrade() {
            *queue.waiting.lock() = Err(TailError::Overrun);
            queue.news.notify_one();
        }
    }

    /// Ends it, because the next entries will not continue its state.
    pub(super) fn end(self) {
        if let Some(queue) = self.0.upgrade() {
            *queue.waiting.lock() = Err(TailError::OtherState);
            queue.news.notify_one();
        }
    }
}
