//! The state machine: a map that changes only by applying log entries.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::Index;

use crate::digest::Secret;
use crate::expiry::Expiry;
use crate::pair::{Pair, PairRef};
use crate::read_view::ReadView;
use crate::settings::Settings;
use crate::tree::Tree;

/// Most expired pairs that one entry removes in addition to one for each change that its op makes
/// (see [`Store::apply`]). The limit keeps an entry fast when many pairs expire at once.
pub const EXPIRED_REMOVED_MAX: usize = 64;

/// An ordered map from keys to pairs, changed by applying the entries of a log in order. Two stores
/// that have the same secret and applied the same entries are equal to the last byte; compare them
/// with [`ReadView::digest`].
///
/// A store dereferences to its current [`ReadView`], so all methods of a view are methods of a
/// store. It does no I/O; use `DurableStore` to keep one on disk.
///
/// ```
/// use kv_store::{Condition, Deadline, Index, Op, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// let put = Op::Put {
///     key: b"k",
///     value: b"v",
///     condition: Condition::Always,
///     deadline: Deadline::At(1_500),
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
    pub(crate) expiry: Expiry,
    level: u16,
    /// Whether ops need not name the rules in force.
    ignores_rules: bool,
    expired_count: u64,
}

/// The state of a store at one moment, for undoing changes.
pub(crate) struct Savepoint {
    state: ReadView,
    expiry: Expiry,
}

impl Store {
    /// The highest feature level that this release knows.
    pub const LEVEL_MAX: u16 = 4;

    /// An empty store. `secret` is the key of the state hash (see [`ReadView::digest`]). All
    /// replicas need the same secret, and clients that choose keys and values must not know it.
    pub fn new(secret: [u8; 32]) -> Self {
        let secret = Secret::new(secret);
        let state = ReadView { tree: Tree::new(Some(secret)), clock_ms: 0, memory_limit_bytes: None, settings: None };
        Store::of_state(state, Expiry::new())
    }

    /// A store with the given state, and the deadlines of its pairs.
    pub(crate) fn of_state(state: ReadView, expiry: Expiry) -> Self {
        Store { state, expiry, level: 1, ignores_rules: false, expired_count: 0 }
    }

    /// The feature level: see [`Store::set_level`].
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Sets the feature level, which decides what ops the store knows ([`Op::level`]). Ops above it
    /// have the outcome [`Invalid`](crate::Outcome::Invalid), as in releases that do not know them.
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
        assert!((1..=Store::LEVEL_MAX).contains(&level), "this release does not support feature level {level}");
        self.level = level;
    }

    /// Replaces all settings by those of another store, as [`ReadView::settings_bytes`] has given
    /// them; no bytes remove all. Returns whether they are valid. Replicas must do the same at the
    /// same position in the log.
    ///
    /// ```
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
    pub fn replace_settings(&mut self, bytes: &[u8]) -> bool {
        let settings = if bytes.is_empty() { None } else { Settings::decode(bytes) };
        let is_valid = bytes.is_empty() || settings.is_some();
        if is_valid {
            self.state.settings = settings.map(Arc::new);
        }
        is_valid
    }

    /// From now on, ops need not name the [rules](ReadView::rules) in force. This is for a
    /// [`fork`](Store::fork) on which ops are tried before they are made.
    pub fn ignore_rules(&mut self) {
        self.ignores_rules = true;
    }

    /// Whether an op that was checked against these rules may be applied.
    pub(crate) fn accepts_rules(&self, rules: Index) -> bool {
        self.ignores_rules || self.state.rules() == rules
    }

    /// An independent copy, in O(1): the two share memory until one of them changes it. Ops can be
    /// tried on the copy.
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
        Store { state: self.state.clone(), expiry: self.expiry.clone(), ..*self }
    }

    /// The current state, in O(1). Later changes do not show in the view.
    pub fn view(&self) -> ReadView {
        self.state.clone()
    }

    /// Advances the replicated clock to the timestamp of an entry, unless the clock is later
    /// already. Then removes expired pairs in order of deadline and key, at most
    /// [`EXPIRED_REMOVED_MAX`]. Returns how many were removed.
    ///
    /// [`Store::apply`] does this first, so only entries without a command need this call. Only the
    /// replicated clock decides whether a pair has expired, never the machine's clock.
    pub fn advance_clock(&mut self, stamp_ms: u64) -> usize {
        self.state.clock_ms = self.state.clock_ms.max(stamp_ms);
        self.remove_expired(EXPIRED_REMOVED_MAX)
    }

    /// Removes up to `most` expired pairs in order of deadline and key. Returns how many.
    pub(crate) fn remove_expired(&mut self, most: usize) -> usize {
        (0..most).take_while(|_| self.remove_first_expired()).count()
    }

    /// The earliest deadline of all pairs, in milliseconds of the replicated clock. It may have
    /// passed: expired pairs stay stored until an entry removes them.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.expiry.first().map(|(deadline_ms, _)| deadline_ms)
    }

    /// The number of stored pairs that have a deadline, including expired ones.
    pub fn deadlines_count(&self) -> u64 {
        self.expiry.count()
    }

    /// How many pairs it has removed because they had expired. Each `Store` counts from zero, also
    /// if it comes from a checkpoint.
    pub fn expired_count(&self) -> u64 {
        self.expired_count
    }

    /// The keys that are present now, and will have expired when the clock is at `clock_ms`.
    pub(crate) fn expiring_until(&self, clock_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.expiry.between(self.state.clock_ms, clock_ms)
    }

    fn remove_first_expired(&mut self) -> bool {
        let Some((deadline_ms, key)) = self.expiry.first() else { return false };
        if deadline_ms > self.state.clock_ms {
            return false;
        }
        let key = Bytes::copy_from_slice(key);
        let removed = self.remove(&key);
        assert!(removed.is_some(), "every deadline belongs to a stored pair");
        self.expired_count += 1;
        true
    }

    /// Sets the pair of `key`, and updates the digests and the deadlines. A key that is present
    /// keeps its creation index.
    pub(crate) fn overwrite(&mut self, key: &[u8], pair: PairRef<'_>) {
        let replaced = self.state.tree.overwrite(key, pair, self.state.clock_ms);
        let before = replaced.and_then(|replaced| replaced.deadline_ms);
        self.expiry.change(key, before, pair.deadline_ms);
    }

    /// Removes and returns the pair of `key`, even if it has expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Pair> {
        let removed = self.state.tree.remove(key)?;
        self.expiry.change(key, removed.deadline_ms, None);
        Some(removed)
    }

    /// Removes all pairs. The clock, the memory limit and the settings stay.
    pub(crate) fn clear(&mut self) {
        self.state.tree = Tree::new(self.state.tree.secret().cloned());
        self.expiry = Expiry::new();
    }

    /// Remembers the current state, in O(1). While the savepoint exists, nodes are copied before
    /// they change.
    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint { state: self.state.clone(), expiry: self.expiry.clone() }
    }

    /// Undoes all changes since the savepoint.
    pub(crate) fn restore(&mut self, savepoint: Savepoint) {
        let Savepoint { state, expiry } = savepoint;
        *self = Store { state, expiry, ..*self };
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
        self.state.tree.invariants();
        self.expiry.check(&self.state.tree);
        assert_eq!(self.state.audit(), self.state.tree.total());
    }
}
