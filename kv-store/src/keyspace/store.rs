//! The state machine: a map that changes only by applying log entries.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::Index;

use super::applying::memory::Trial;
use super::journal::Journal;
use super::journal::events::{Events, Recorder, Watched};
use super::read_view::ReadView;
use super::removals::Removals;
use super::results::Results;
use super::settings::Settings;
use super::undo::UndoLog;
use crate::base::levels::{CHUNKED_SINCE, FORMULAS_SINCE};
use crate::base::space::{Space, SpaceMap};
use crate::storage::digest::Secret;
use crate::storage::expiry::ExpiryIndex;

/// Most expired keys that one entry removes in addition to one for each change that its op makes
/// (see [`Store::apply`]). The limit keeps an entry fast when many keys expire at once.
pub const EXPIRED_REMOVED_MAX: usize = 64;

/// An ordered map from keys to values, changed by applying the entries of a log in order. Two
/// stores that have the same secret and applied the same entries are equal to the last byte;
/// compare them with [`ReadView::digest`].
///
/// A store dereferences to its current [`ReadView`], so all methods of a view are methods of a
/// store. It does no I/O; use `DurableStore` to keep one on disk.
///
/// ```
/// use kv_store::{Condition, Expiry, Index, Op, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// let put = Op::Put {
///     key: b"k",
///     value: b"v",
///     condition: Condition::Always,
///     deadline: Expiry::At(1_500),
///     want_previous: false,
/// };
/// assert_eq!(store.apply(Index::new(1), 1_000, &put.encode().unwrap()), Outcome::Done);
///
/// let view = store.view();
/// store.advance_clock(1_500);
/// assert!(store.get(b"k").is_none());
/// assert_eq!(view.get(b"k").unwrap().value, b"v");
/// ```
#[derive(Debug)]
pub struct Store {
    pub(crate) state: ReadView,
    /// The expiry times of the selected space. Between two entries that is space 0.
    pub(crate) expiry: ExpiryIndex,
    /// The expiry times of the other spaces that have any.
    pub(crate) other_expiry: SpaceMap<ExpiryIndex>,
    pub(crate) journal: Journal,
    level: u16,
    /// Whether ops need not name the rules in force.
    ignores_rules: bool,
    /// The timestamp of the last entry.
    stamp_ms: u64,
    /// Replaces the memory limits and their policies.
    pub(crate) trial: Option<Trial>,
    /// Whether large values are written as chunks, once the level allows it.
    may_chunk: bool,
    pub(crate) keeps_hash_function: bool,
    pub(crate) removals: SpaceMap<Removals>,
    pub(crate) changes_count: u64,
    pub(crate) results: Results,
    /// What undoes the running transaction, if it may fail.
    pub(crate) undo_log: Option<UndoLog>,
}

impl Store {
    /// The highest feature level that this release knows.
    pub const LEVEL_MAX: u16 = 9;

    /// An empty store. `secret` is the key of the state hash (see [`ReadView::digest`]). All
    /// replicas need the same secret, and clients that choose keys and values must not know it.
    pub fn new(secret: [u8; 32]) -> Self {
        Store::of_state(ReadView::empty(Some(Secret::new(secret)), 0, None), ExpiryIndex::new(), SpaceMap::EMPTY)
    }

    /// A store with the given state, and the expiry times of space 0 and of the others.
    pub(crate) fn of_state(mut state: ReadView, expiry: ExpiryIndex, other_expiry: SpaceMap<ExpiryIndex>) -> Self {
        state.count_reserved();
        Store {
            state,
            expiry,
            other_expiry,
            journal: Journal::default(),
            level: 1,
            ignores_rules: false,
            stamp_ms: 0,
            trial: None,
            may_chunk: true,
            keeps_hash_function: false,
            removals: SpaceMap::EMPTY,
            changes_count: 0,
            results: Results::default(),
            undo_log: None,
        }
    }

    /// The feature level: see [`Store::set_level`].
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Sets the feature level, which decides what ops the store knows ([`Op::level`]). Ops above it
    /// have the outcome [`Invalid`](crate::Outcome::Invalid), as in releases that do not know them.
    /// A level can also correct the effect of an op: see [`Op`](crate::Op#levels).
    ///
    /// A store begins at level 1, also when it comes from a checkpoint. So replicas of different
    /// releases agree, and so does a replay of a log that an earlier release has applied. Raise the
    /// level on all replicas at the same position in the log, once all of them run a release that
    /// knows it. The level is neither in checkpoints nor in the state hash. `DurableStore` and
    /// kv-repl set it by themselves.
    ///
    /// ```
    /// use kv_store::{Index, Op, Outcome, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// assert_eq!(store.apply(Index::new(1), 500, &Op::Clock.encode()?), Outcome::Invalid);
    /// store.set_level(Store::LEVEL_MAX);
    /// assert_eq!(store.apply(Index::new(2), 900, &Op::Clock.encode()?), Outcome::Integer(900));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    ///
    /// # Panics
    ///
    /// If this release does not know the level.
    ///
    /// [`Op::level`]: crate::Op::level
    pub fn set_level(&mut self, level: u16) {
        self.set_op_level(level);
        self.state.own_level = level;
    }

    /// Like [`Store::set_level`], for an op that runs at another level than the store has. The ops
    /// of the store's own level stay known, and reservations and waiting parts keep their meaning.
    pub(crate) fn set_op_level(&mut self, level: u16) {
        assert!((1..=Store::LEVEL_MAX).contains(&level), "this release does not support feature level {level}");
        self.level = level;
        self.state.has_level_5_settings = level >= FORMULAS_SINCE;
    }

    /// Replaces all settings by those of another store, as [`ReadView::settings_bytes`] has given
    /// them; no bytes remove all. Returns whether they are valid. Replicas must do the same at the
    /// same position in the log. It takes O(bytes) if they choose another
    /// [`HashFunction`](crate::integrity::HashFunction).
    ///
    /// ```
    /// # use kv_store::unstable::ReadViewExt;
    /// # use kv_store::unstable::StoreExt;
    /// use kv_store::{Index, Op, Store};
    ///
    /// let (mut store, mut copy) = (Store::new([7; 32]), Store::new([7; 32]));
    /// store.set_level(Store::LEVEL_MAX);
    /// let op = Op::SetSetting { name: b"greeting", value: Some(b"hello"), is_rule: false };
    /// store.apply(Index::new(1), 0, &op.encode()?);
    /// assert!(copy.replace_settings(&store.settings_bytes()));
    /// assert_eq!(copy.setting(b"greeting").unwrap(), "hello");
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub(crate) fn replace_settings(&mut self, bytes: &[u8]) -> bool {
        let settings = if bytes.is_empty() { None } else { Settings::decode(bytes) };
        let is_valid = bytes.is_empty() || settings.is_some();
        if is_valid {
            self.state.settings = settings.map(Arc::new);
            self.rehash_if_needed();
        }
        is_valid
    }

    /// From now on, ops need not name the [rules](ReadView::rules) in force. This is for a
    /// [`fork`](Store::fork) on which ops are tried before they are made.
    pub(crate) fn ignore_rules(&mut self) {
        self.ignores_rules = true;
    }

    /// From now on, ops that would grow the state beyond this size are refused, whatever its memory
    /// limit is, and none evicts. The limits of spaces refuse ops only if it `checks_spaces`. This
    /// is for a [`fork`](Store::fork) on which ops are tried that will be one entry.
    pub(crate) fn set_trial_limit(&mut self, bytes: Option<u64>, checks_spaces: bool) {
        self.trial = Some(Trial { bytes, checks_spaces });
    }

    /// From now on, writes hash nothing. This is for a [`fork`](Store::fork) on which ops are
    /// tried. Its digests mean nothing afterwards, no [condition on a
    /// range](crate::transactions::Target::Range) holds, and it cannot become a checkpoint.
    pub(crate) fn stop_hashing(&mut self) {
        self.state.tree.stop_hashing();
    }

    /// Ends a [trial limit](Store::set_trial_limit): the memory limit applies again.
    pub(crate) fn clear_trial_limit(&mut self) {
        self.trial = None;
    }

    /// For a log that does not say where its level rises. Its conditions on ranges have the sums of
    /// values that were not chunked, and must give the same results when it is replayed.
    #[cfg(feature = "durable")]
    pub(crate) fn never_chunk(&mut self) {
        self.may_chunk = false;
    }

    /// Whether large values are written as chunks.
    pub(crate) fn writes_chunks(&self) -> bool {
        self.may_chunk && self.level >= CHUNKED_SINCE
    }

    /// Whether an op that was checked against these rules may be applied.
    pub(crate) fn accepts_rules(&self, rules: Index) -> bool {
        self.ignores_rules || self.state.rules() == rules
    }

    /// An independent copy, in O(1): the two share memory until one of them changes it. Ops can be
    /// tried on the copy, which records no events.
    ///
    /// ```
    /// use kv_store::{Index, Op, Outcome, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
    ///
    /// let mut trial = store.fork();
    /// assert_eq!(trial.apply(Index::new(2), 0, &Op::Clear.encode()?), Outcome::Done);
    /// assert_eq!((trial.len(), store.len()), (0, 1));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub fn fork(&self) -> Store {
        Store {
            state: self.state.clone(),
            expiry: self.expiry.clone(),
            other_expiry: self.other_expiry.clone(),
            journal: Journal::default(),
            removals: self.removals.clone(),
            results: self.results.share(),
            undo_log: None,
            ..*self
        }
    }

    /// The current state, in O(1). Later changes do not show in the view.
    pub fn view(&self) -> ReadView {
        self.state.clone()
    }

    /// Advances the replicated clock to the timestamp of an entry, unless the clock is later
    /// already or is held. Then removes expired keys in order of
    /// expiry time, space and key, at most [`EXPIRED_REMOVED_MAX`]. Returns how many were removed.
    ///
    /// [`Store::apply`] does this first, so only entries without a command need this call. Only the
    /// replicated clock decides whether a key has expired, never the machine's clock.
    pub fn advance_clock(&mut self, stamp_ms: u64) -> usize {
        if stamp_ms > 0 {
            self.stamp_ms = stamp_ms;
        }
        if stamp_ms > self.state.clock_ms && !self.is_clock_held() {
            self.record_expiry_until(stamp_ms);
            self.state.clock_ms = stamp_ms;
        }
        self.remove_expired(EXPIRED_REMOVED_MAX)
    }

    /// The earliest expiry time in any space, in milliseconds of the replicated clock. It may have
    /// passed: expired keys stay stored until an entry removes them. A
    /// held clock reaches no later one.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let first_ms = self.first_expiry().map(|(deadline_ms, _)| deadline_ms);
        first_ms.filter(|deadline_ms| *deadline_ms <= self.state.clock_ms || !self.is_clock_held())
    }

    /// The time at which TTLs of keys begin, and that streams note. It is that of the clock, or of
    /// the last entry while the clock is held.
    pub(crate) fn now_ms(&self) -> u64 {
        self.state.clock_ms.max(self.stamp_ms)
    }

    /// The number of stored pairs of space 0 that have an expiry time, including expired ones.
    pub fn expiring_count(&self) -> u64 {
        self.expiry.count()
    }

    /// The number of stored pairs of a space that have an expiry time, including expired ones.
    pub fn expiring_count_in(&self, space: Space) -> u64 {
        self.expiry_of(space).map_or(0, ExpiryIndex::count)
    }

    /// How many changes its ops have made, as a [`Version`](crate::Version) counts them. If an
    /// entry leaves this number as it is, its op has changed no key. Each `Store` counts from
    /// zero.
    pub(crate) fn changes_count(&self) -> u64 {
        self.changes_count
    }

    /// Records [`Events`] from now on, which the caller must take after each entry. Calling it
    /// again changes only what is recorded.
    ///
    /// While the events have more than `bytes_max`, further ones lack their values. If all keys of
    /// a space change at once and do not fit, there is one
    /// [`Unlisted`](crate::journal::Event::Unlisted) event. A small change of a value of 16 KiB or
    /// more has its values only if the key begins with one of the `watched` prefixes, because
    /// keeping them costs a copy of the value.
    pub fn record_events(&mut self, bytes_max: usize, watched: Arc<[(Space, Bytes)]>) {
        self.record_events_with(bytes_max, move |space, key| {
            watched.iter().any(|(watched_space, prefix)| *watched_space == space && key.starts_with(prefix))
        });
    }

    /// Like [`record_events`](Store::record_events), for watched keys that are many or change
    /// often. The store calls `is_watched` while it applies an entry.
    pub fn record_events_with(
        &mut self,
        bytes_max: usize,
        is_watched: impl Fn(Space, &[u8]) -> bool + Send + Sync + 'static,
    ) {
        let watched = Watched::new(Box::new(is_watched));
        let events = self.journal.recorder.take().map(|recorder| recorder.events).unwrap_or_default();
        self.journal.recorder = Some(Box::new(Recorder::new(events, bytes_max, watched)));
    }

    /// Records no more events, and drops those that were not taken.
    pub fn stop_recording(&mut self) {
        self.journal.recorder = None;
    }

    /// The events that were not taken yet; `None` if it records none.
    pub fn events_mut(&mut self) -> Option<&mut Events> {
        self.journal.recorder.as_mut().map(|recorder| &mut recorder.events)
    }

    /// The keys that are present now, and will have expired when the clock is at `clock_ms`.
    pub(crate) fn expiring_until(&self, clock_ms: u64) -> impl Iterator<Item = &[u8]> {
        let stored_key = |(_, key): (_, Vec<u8>)| self.state.tree.get_key_value(&key).map(|(key, _)| key);
        self.expiry.between(self.state.clock_ms, clock_ms).filter_map(stored_key)
    }
}

impl Deref for Store {
    type Target = ReadView;

    fn deref(&self) -> &ReadView {
        &self.state
    }
}

#[cfg(any(test, feature = "testing"))]
impl Store {
    /// Panics if an invariant is violated.
    pub(crate) fn invariants(&self) {
        assert_eq!(self.state.selected, Space::ZERO);
        for (space, tree) in self.state.trees() {
            tree.invariants();
            self.expiry_of(space).unwrap_or(&ExpiryIndex::new()).check(tree);
        }
        self.expiry.check(&self.state.tree);
        assert!(self.other_expiry.iter().all(|(space, _)| self.state.others.get(space).is_some()));
        assert_eq!(self.state.audited_digest(), self.state.digest());
    }
}
