//! A read view: the state of a store at one moment. It is a root of the copy-on-write tree, so it
//! never changes.

use std::iter::FusedIterator;
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::Index;

use super::reservation::Reserved;
use super::settings::Settings;
use crate::base::kind::Kind;
use crate::base::slots::{Slots, slot_of};
use crate::base::space::{Space, SpaceMap};
use crate::storage::digest::{RangeDigest, Secret, spaces_hash, state_hash, with_spaces};
use crate::storage::key_tree::KeyTree;
use crate::storage::packed;
use crate::storage::tree::{self, Excerpt, Range, Tree};
use crate::storage::value::{StoredValue, StoredValueRef};

/// While the [system space](Space::SYSTEM) has this key, the replicated clock stands still, so
/// nothing expires. This is for replaying the writes of another system, where a renewal may arrive
/// late. Write it only at [level 5](crate::Op#levels) or later: earlier releases ignore it.
pub const CLOCK_HOLD_KEY: &[u8] = b"clock-hold";

/// The state of a [`Store`](crate::Store) at one moment. Taking and cloning a view is O(1) and
/// never blocks the store. Any thread may read it for any length of time. Before the store changes
/// a node that a view shares, it copies the node.
///
/// ```
/// use kv_store::{Index, Op, PutManyCondition, Store};
///
/// let mut store = Store::new([7; 32]);
/// let pairs = vec![(&b"user:1"[..], &b"ada"[..]), (b"user:2", b"grace"), (b"visits", b"41")];
/// let op = Op::PutMany { pairs, condition: PutManyCondition::Always };
/// store.apply(Index::new(1), 0, &op.encode()?);
///
/// let view = store.view();
/// store.apply(Index::new(2), 0, &Op::Clear.encode()?); // does not change the view
/// assert_eq!(view.get(b"visits").unwrap().value, b"41");
/// assert_eq!(view.prefix(b"user:").count(), 2);
/// let (last, _) = view.range(b"a", Some(b"visits")).next_back().unwrap();
/// assert_eq!(last, b"user:2");
/// # Ok::<(), kv_store::OpError>(())
/// ```
///
/// Ranges are half-open and in byte order: `from` is included, `to` is not, and `None` means no
/// end. The next possible key after `key` is `key` with a zero byte appended.
///
/// A key has *expired* when its expiry time is at or before [`clock_ms`](ReadView::clock_ms). Reads
/// by key and iterators over live keys skip it. Until an entry removes it, it is still *stored*:
/// [`len`](ReadView::len), [`bytes`](ReadView::bytes), [`nth`](ReadView::nth),
/// [`rank`](ReadView::rank), [`stored`](ReadView::stored) and all digests cover the stored keys,
/// expired or not. That is why they are O(log n), and equal on all replicas at the same index.
///
/// Reads and range digests cover one [`Space`]: space 0, unless the view comes from
/// [`space`](ReadView::space). The memory limit and the state hash cover all spaces.
#[derive(Clone, Debug)]
pub struct ReadView {
    /// The pairs of the selected space.
    pub(crate) tree: KeyTree,
    pub(crate) selected: Space,
    /// The other spaces that have keys.
    pub(crate) others: SpaceMap<KeyTree>,
    /// Whether it has ever had what only files of level 4 can hold: other spaces or chunked values.
    pub(crate) is_extended: bool,
    /// The highest [level](crate::storage::packed::level) of the packed collections that it has
    /// ever had.
    pub(crate) packed_level: u16,
    pub(crate) clock_ms: u64,
    pub(crate) memory_limit_bytes: Option<u64>,
    /// Whether the feature level lets settings choose the slots and the
    /// [`MemoryFormula`](crate::memory::MemoryFormula).
    pub(crate) has_level_5_settings: bool,
    /// The feature level of the store, also while one op runs at another. It decides what the keys
    /// of the system space mean, because a backup can bring keys of a later level.
    pub(crate) own_level: u16,
    /// `None` if there are no settings.
    pub(crate) settings: Option<Arc<Settings>>,
    /// `None` if no memory is reserved.
    pub(crate) reserved: Option<Arc<Reserved>>,
}

impl ReadView {
    /// A view of these keys and no others, at this time of the replicated clock. With it, code
    /// that reads a view also works on the outcomes of [`Op::Get`](crate::Op::Get) and
    /// [`Op::Scan`](crate::Op::Scan). If a key comes twice, the later value counts. A collection
    /// has its elements only if it comes from [`Op::GetElements`](crate::Op::GetElements); the view
    /// is then not older than that read.
    ///
    /// It has no secret. So all sums in its digests are zero, and it cannot become a checkpoint.
    ///
    /// ```
    /// # use kv_store::unstable::ReadViewExt;
    /// use kv_store::{Index, Op, Outcome, ReadView, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.apply(Index::new(1), 1_000, &Op::Append { key: b"k", value: b"v" }.encode()?);
    /// let outcome = store.apply(Index::new(2), 1_000, &Op::Get { key: b"k" }.encode()?);
    /// let Outcome::Value(found) = outcome else { unreachable!() };
    ///
    /// let view = ReadView::of_pairs(1_000, found.map(|pair| ("k".into(), pair)));
    /// assert_eq!(view.get(b"k"), store.get(b"k"));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub(crate) fn of_pairs(clock_ms: u64, pairs: impl IntoIterator<Item = (Bytes, StoredValue)>) -> ReadView {
        let mut view = ReadView::empty(None, clock_ms, None);
        for (key, stored) in pairs {
            let kind = stored.kind;
            let stored = stored.as_ref();
            let is_whole = kind == Kind::String || stored.elements().is_some();
            view.clock_ms = view.clock_ms.max(stored.seen_ms());
            view.tree.insert(&key, if is_whole { stored } else { stored.with_inline(packed::empty(kind)) });
        }
        view
    }

    pub(crate) fn empty(secret: Option<Secret>, clock_ms: u64, memory_limit_bytes: Option<u64>) -> ReadView {
        ReadView {
            tree: KeyTree::of(Tree::new(secret), 0),
            selected: Space::ZERO,
            others: SpaceMap::EMPTY,
            is_extended: false,
            packed_level: 0,
            clock_ms,
            memory_limit_bytes,
            has_level_5_settings: false,
            own_level: 1,
            settings: None,
            reserved: None,
        }
    }

    /// The same state, with reads that cover this space. See [`Space`] for an example.
    pub fn space(&self, space: Space) -> ReadView {
        let mut view = self.clone();
        view.select(space);
        view
    }

    /// Like [`get`](ReadView::get), in any space.
    pub fn get_in(&self, space: Space, key: &[u8]) -> Option<StoredValueRef<'_>> {
        self.tree_of(space)?.get(key)?.seen_at(self.clock_ms)
    }

    /// The spaces that have stored keys, in order, each with the digest of its keys.
    pub fn spaces(&self) -> impl Iterator<Item = (Space, RangeDigest)> {
        self.trees().into_iter().map(|(space, tree)| (space, tree.total()))
    }

    /// The number of stored keys in all spaces but [`Space::SYSTEM`], and the size of their keys
    /// and values.
    pub(crate) fn total_len_and_bytes(&self) -> (u64, u64) {
        let all = self.total();
        let system = self.tree_of(Space::SYSTEM).map(Tree::total).unwrap_or_default();
        (all.count - system.count, all.bytes - system.bytes)
    }

    fn total(&self) -> RangeDigest {
        [self.tree.total(), self.others.summary().0].into_iter().sum()
    }

    pub(crate) fn tree_of(&self, space: Space) -> Option<&Tree> {
        self.keys_of(space).map(|keys| &**keys)
    }

    #[inline]
    pub(super) fn keys_of(&self, space: Space) -> Option<&KeyTree> {
        if space == self.selected { Some(&self.tree) } else { self.others.get(space) }
    }

    /// The spaces that have stored keys, in order.
    pub(crate) fn trees(&self) -> Vec<(Space, &KeyTree)> {
        let mut trees: Vec<_> = self.others.iter().collect();
        trees.extend((!self.is_empty()).then_some((self.selected, &self.tree)));
        trees.sort_unstable_by_key(|(space, _)| *space);
        trees
    }

    pub(crate) fn select(&mut self, space: Space) {
        if space != self.selected {
            self.exchange(space, self.selected);
            self.selected = space;
        }
    }

    /// Replaces `tree` by that of the space `from`, and stores it as that of the space `to`.
    pub(crate) fn exchange(&mut self, from: Space, to: Space) {
        let mut taken = self.others.replace(from, None).unwrap_or_else(|| self.tree.emptied());
        if self.tree.secret().is_some_and(Secret::is_stopped) {
            taken.stop_hashing();
        }
        let tree = std::mem::replace(&mut self.tree, taken);
        self.others.replace(to, (tree.total().count > 0).then_some(tree));
    }

    /// Returns the pair of `key`, unless it is absent or has expired.
    pub fn get(&self, key: &[u8]) -> Option<StoredValueRef<'_>> {
        self.tree.get(key)?.seen_at(self.clock_ms)
    }

    /// Begins to load the pairs of these keys into the processor's cache, all at the same time. In
    /// a large store, reading or writing them right afterwards is then faster. It has no other
    /// effect. The cache has room for a few hundred keys.
    pub fn prefetch<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) {
        self.tree.prefetch(&mut keys.into_iter());
    }

    /// The number of stored keys, including expired ones.
    pub fn len(&self) -> u64 {
        self.tree.total().count
    }

    /// Whether no keys are stored. Expired keys count as stored.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of all stored keys and values in bytes, including expired keys.
    pub fn bytes(&self) -> u64 {
        self.tree.total().bytes
    }

    /// The replicated clock: the latest timestamp of all applied entries, in milliseconds.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// The same keys at a later time: those that have expired by then are skipped. An earlier time
    /// than [`clock_ms`](ReadView::clock_ms) has no effect.
    pub fn at(&self, clock_ms: u64) -> ReadView {
        let clock_ms = if self.is_clock_held() { self.clock_ms } else { self.clock_ms.max(clock_ms) };
        ReadView { clock_ms, ..self.clone() }
    }

    /// Whether it has the [`CLOCK_HOLD_KEY`].
    pub(crate) fn is_clock_held(&self) -> bool {
        self.tree_of(Space::SYSTEM).is_some_and(|tree| tree.get(CLOCK_HOLD_KEY).is_some())
    }

    /// The limit for [`memory_bytes`](ReadView::memory_bytes), above which writes that need more
    /// memory are refused, unless keys are [evicted](crate::memory::EvictionPolicy). `None` means
    /// no limit.
    pub fn memory_limit_bytes(&self) -> Option<u64> {
        self.memory_limit_bytes
    }

    /// The value of a setting: see [`Op::SetSetting`](crate::Op::SetSetting).
    pub fn setting(&self, name: &[u8]) -> Option<&Bytes> {
        self.settings.as_ref()?.get(name)
    }

    /// Whether a key is in the slots of [`SLOTS_SETTING`](crate::unstable::SLOTS_SETTING), or there
    /// is no such setting. Other keys are on their way from or to another store: ops treat them
    /// like all keys, but they are never evicted, and cause no
    /// [notices](crate::journal::Message::Notice).
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        self.owned_slots().is_none_or(|slots| slots.contains(slot_of(key)))
    }

    pub(crate) fn owns_slot(&self, slot: u16) -> bool {
        self.owned_slots().is_none_or(|slots| slots.contains(slot))
    }

    fn owned_slots(&self) -> Option<&Slots> {
        self.settings.as_ref().and_then(|settings| settings.slots.as_ref()).filter(|_| self.has_level_5_settings)
    }

    /// The entry that last changed a rule; [`Index::ZERO`] if there has never been one. Ops name
    /// it: see [`Op::UnderRules`](crate::Op::UnderRules).
    pub fn rules(&self) -> Index {
        self.settings.as_ref().map_or(Index::ZERO, |settings| settings.rules())
    }

    /// All settings as bytes, for a copy to which later ops will be applied: see
    /// [`Store::replace_settings`](crate::Store::replace_settings). Empty if there are none.
    pub(crate) fn settings_bytes(&self) -> Bytes {
        self.settings.as_ref().map_or_else(Bytes::new, |settings| settings.encode().into())
    }

    /// All live keys, in key order.
    pub fn iter(&self) -> LiveRange<'_> {
        self.range(b"", None)
    }

    /// The live pairs of a key range, in key order. The iterator works from both ends.
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> LiveRange<'_> {
        LiveRange { stored: self.stored_range(from, to), clock_ms: self.clock_ms }
    }

    /// The live keys that begin with `prefix`, in key order. The iterator works from both
    /// ends.
    pub fn prefix(&self, prefix: &[u8]) -> LiveRange<'_> {
        self.range(prefix, end_of_prefix(prefix).as_deref())
    }

    /// All stored keys, including expired ones, in key order. The digests cover these keys.
    pub fn stored(&self) -> Range<'_> {
        self.stored_range(b"", None)
    }

    /// The stored pairs of a key range, including expired ones. The iterator works from both ends,
    /// and knows how many keys are left.
    pub fn stored_range(&self, from: &[u8], to: Option<&[u8]>) -> Range<'_> {
        self.tree.range(from, to)
    }

    /// The stored keys that begin with `prefix`, in O(log n).
    pub(crate) fn excerpt(&self, prefix: &[u8]) -> Excerpt {
        self.tree.excerpt(prefix, end_of_prefix(prefix).as_deref())
    }

    /// The stored key with `rank` keys before it, and its value, in O(log n).
    pub fn nth(&self, rank: u64) -> Option<(&[u8], StoredValueRef<'_>)> {
        self.tree.nth(rank)
    }

    /// The number of stored keys before `key`, in O(log n).
    pub fn rank(&self, key: &[u8]) -> u64 {
        self.tree.rank(key)
    }

    /// The count, bytes and sum of the stored keys in a key range, in O(log n). The sum depends on
    /// the secret of the store.
    pub fn range_digest(&self, from: &[u8], to: Option<&[u8]>) -> RangeDigest {
        self.tree.digest(from, to)
    }

    /// Whether its sums and its state hash describe its keys. They do not in a view that was made
    /// [of pairs](ReadView::of_pairs), or after [`stop_hashing`](crate::Store::stop_hashing).
    pub(crate) fn has_sums(&self) -> bool {
        self.tree.secret().is_some_and(|secret| !secret.is_stopped())
    }

    /// The state hash, in O(spaces). For two stores with the same secret it is equal if and only if
    /// their clocks, memory limits, settings and stored keys are equal, including versions,
    /// creation indexes and expiry times.
    pub fn digest(&self) -> [u8; 32] {
        let settings = self.settings.as_ref().map(|settings| settings.hash());
        self.hash_with(settings, |_, tree| tree.total())
    }

    /// The state hash of a state with these keys in the space of this view, and with everything
    /// else as in this view. Pass the result of [`audit`](ReadView::audit) to recompute it from the
    /// stored bytes of that space.
    pub fn digest_with(&self, pairs: &RangeDigest) -> [u8; 32] {
        let settings = self.settings.as_ref().map(|settings| settings.computed_hash());
        self.hash_with(settings, |space, tree| if space == self.selected { *pairs } else { tree.total() })
    }

    /// The state hash, recomputed from every stored byte of all spaces. A result other than
    /// [`digest`](ReadView::digest) means that memory is corrupt. O(bytes).
    pub fn audited_digest(&self) -> [u8; 32] {
        self.digest_under(self.tree.secret())
    }

    /// The state hash as it would be under this secret.
    pub(crate) fn digest_under(&self, secret: Option<&Secret>) -> [u8; 32] {
        let settings = self.settings.as_ref().map(|settings| settings.computed_hash());
        self.hash_with(settings, |_, tree| {
            tree.range(b"", None).map(|(key, stored)| tree::digest_of(key, &stored, secret)).sum()
        })
    }

    fn hash_with(&self, settings: Option<[u8; 32]>, digest: impl Fn(Space, &Tree) -> RangeDigest) -> [u8; 32] {
        let zero = self.tree_of(Space::ZERO).map(|tree| digest(Space::ZERO, tree)).unwrap_or_default();
        let others = self.trees().into_iter().filter(|(space, _)| *space != Space::ZERO);
        let others = spaces_hash(others.map(|(space, tree)| (space, digest(space, tree))));
        with_spaces(state_hash(&zero, self.clock_ms, self.memory_limit_bytes, settings), others)
    }

    /// Recomputes the count, bytes and sum from every stored byte, without the sums that the tree
    /// keeps. A result other than `range_digest(b"", None)` means that memory was corrupted or that
    /// the tree has a bug. O(bytes).
    pub fn audit(&self) -> RangeDigest {
        self.stored().map(|(key, pair)| self.digest_of_one(key, &pair)).sum()
    }

    /// The digest of one key, computed from its bytes.
    pub(crate) fn digest_of_one(&self, key: &[u8], stored: &StoredValueRef<'_>) -> RangeDigest {
        tree::digest_of(key, stored, self.tree.secret())
    }

    /// The secret of a store's view.
    pub(crate) fn secret(&self) -> &Secret {
        self.tree.secret().expect("a store has a secret")
    }
}

/// The first key after all keys that begin with `prefix`; `None` if there is no such key. With it,
/// a prefix is a key range, for example of [`Op::DeleteRange`](crate::Op::DeleteRange).
///
/// ```
/// use kv_store::end_of_prefix;
///
/// assert_eq!(end_of_prefix(b"user:"), Some(b"user;".to_vec()));
/// assert_eq!(end_of_prefix(b"a\xff"), Some(b"b".to_vec()));
/// assert_eq!(end_of_prefix(b""), None);
/// ```
pub fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    // No key after those with the prefix begins with its trailing bytes of 255: they are dropped.
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The pairs of a key range that have not expired, in key order. [`ReadView::range`] returns it.
#[derive(Clone, Debug)]
pub struct LiveRange<'a> {
    stored: Range<'a>,
    clock_ms: u64,
}

impl<'a> Iterator for LiveRange<'a> {
    type Item = (&'a [u8], StoredValueRef<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.stored.find_map(|(key, pair)| Some((key, pair.seen_at(self.clock_ms)?)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, self.stored.size_hint().1)
    }
}

impl DoubleEndedIterator for LiveRange<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.stored.by_ref().rev().find_map(|(key, pair)| Some((key, pair.seen_at(self.clock_ms)?)))
    }
}

impl FusedIterator for LiveRange<'_> {}

impl<'a> IntoIterator for &'a ReadView {
    type Item = (&'a [u8], StoredValueRef<'a>);
    type IntoIter = LiveRange<'a>;

    fn into_iter(self) -> LiveRange<'a> {
        self.iter()
    }
}

const _: fn() = || {
    fn shared_between_threads<T: Send + Sync>() {}
    shared_between_threads::<ReadView>();
};

#[cfg(test)]
mod tests {
    use crate::{Index, Op, Store};
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    /// Uses bytes near the greatest one, for which there is no next byte.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0), Just(1), Just(254), Just(255)], 0..5)
    }

    proptest! {
        #[test]
        fn a_prefix_selects_the_keys_that_begin_with_it(keys in btree_set(key(), 0..60), prefix in key()) {
            let mut store = Store::new([7; 32]);
            for (index, key) in (1..).zip(&keys) {
                store.apply(Index::new(index), 0, &Op::Append { key, value: b"" }.encode().unwrap());
            }
            let expected: Vec<_> = keys.iter().filter(|key| key.starts_with(&prefix)).collect();
            let found: Vec<_> = store.prefix(&prefix).map(|(key, _)| key.to_vec()).collect();
            prop_assert_eq!(found.iter().collect::<Vec<_>>(), expected);
        }
    }
}
