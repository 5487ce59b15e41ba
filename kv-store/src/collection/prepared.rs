//! The results of ops that combine collections, built before these ops are applied.
//!
//! A result is found by a hash of its op, the feature level and the contents of its sources. So it
//! is the same as the one that apply would build, and it does not matter which replicas have it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use kv_wal::Index;
use sha2::{Digest as _, Sha256};

use super::{Collection, CollectionOp, Content, Editor, Elements, Kind, SetOp, SetOperator, SortedSetOp, SortedSetRef};
use crate::apply::Applying;
use crate::op::Op;
use crate::outcome::Outcome;
use crate::pair::PairRef;
use crate::space::Space;
use crate::store::Store;

type Fingerprint = [u8; 32];

/// A result, until an op takes it.
type Built = (Fingerprint, Mutex<Option<Collection>>);

/// Keeps the results of [`Store::prepare`] available until an op takes them, or it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Prepared {
    results: Vec<Arc<Built>>,
}

impl Prepared {
    /// Whether it keeps no result any more.
    pub fn is_empty(&self) -> bool {
        self.results.iter().all(|built| lock(&built.1).is_none())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The prepared results, which a store shares with its forks.
#[derive(Debug, Default)]
pub(crate) struct Results {
    shared: Arc<Mutex<Vec<Weak<Built>>>>,
    /// Those that this store has built, if it prepares an op.
    own: Option<Vec<Arc<Built>>>,
    own_bytes: u64,
}

impl Results {
    pub(crate) fn share(&self) -> Results {
        Results { shared: Arc::clone(&self.shared), ..Results::default() }
    }

    /// A store that prepares an op leaves the result where it is.
    fn take(&self, fingerprint: Fingerprint) -> Option<Collection> {
        let all: Vec<_> = lock(&self.shared).iter().filter_map(Weak::upgrade).collect();
        all.iter()
            .filter(|built| built.0 == fingerprint)
            .find_map(|built| if self.own.is_some() { lock(&built.1).clone() } else { lock(&built.1).take() })
    }

    /// A transaction may replace its results again and again. So no more of them are kept than its
    /// state, which has `state_bytes`, could hold.
    fn keep(&mut self, fingerprint: Fingerprint, result: &Collection, state_bytes: u64) {
        let Some(own) = self.own.as_mut().filter(|_| self.own_bytes <= state_bytes) else { return };
        let built = Arc::new((fingerprint, Mutex::new(Some(result.clone()))));
        let mut shared = lock(&self.shared);
        shared.retain(|other| other.strong_count() > 0);
        shared.push(Arc::downgrade(&built));
        own.push(built);
        self.own_bytes += result.size_bytes();
    }
}

impl<'a> CollectionOp<'a> {
    /// Whether an op that begins with this kind and tag has sources.
    pub(crate) fn is_combination([kind, tag]: [u8; 2]) -> bool {
        matches!((Kind::of_byte(kind), tag), (Some(Kind::Set), 4) | (Some(Kind::SortedSet), 5 | 6))
    }

    /// The keys from which it builds a new collection.
    fn sources(&self) -> Vec<&'a [u8]> {
        match self {
            CollectionOp::Set(SetOp::Combine { sources, .. }) => sources.clone(),
            CollectionOp::SortedSet(SortedSetOp::Combine(all)) => all.sources.iter().map(|(key, _)| *key).collect(),
            CollectionOp::SortedSet(SortedSetOp::Select { source, .. }) => vec![source],
            _ => Vec::new(),
        }
    }

    /// How many elements of its sources it goes through. `get` finds the pair of a key.
    fn visited_count<'p>(&self, get: impl Fn(&[u8]) -> Option<PairRef<'p>>) -> u64 {
        let operator = match self {
            CollectionOp::Set(SetOp::Combine { operator, .. }) => operator,
            CollectionOp::SortedSet(SortedSetOp::Combine(all)) => &all.operator,
            CollectionOp::SortedSet(SortedSetOp::Select { source, selection }) => {
                let ranks = SortedSetRef::of(get(source)).map(|set| set.select(selection)).unwrap_or_default();
                return ranks.end.saturating_sub(ranks.start);
            }
            _ => return 0,
        };
        let len = |key| get(key).and_then(|pair| pair.elements()).map_or(0, Elements::len);
        let mut lengths = self.sources().into_iter().map(len);
        match operator {
            SetOperator::Union => lengths.sum(),
            SetOperator::Intersection => lengths.min().unwrap_or(0),
            SetOperator::Difference => lengths.next().unwrap_or(0),
        }
    }
}

impl Store {
    /// How many elements an op goes through to combine collections. It tells whether the op is
    /// worth [preparing](Store::prepare).
    pub fn combined_count(&self, op: &Op<'_>) -> u64 {
        self.combined_count_in(Space::ZERO, op)
    }

    fn combined_count_in(&self, space: Space, op: &Op<'_>) -> u64 {
        match op {
            Op::Collection { op, .. } => op.visited_count(|key| self.get_in(space, key)),
            Op::InSpace { space, op } => self.combined_count_in(*space, op),
            Op::Transaction { then, .. } => then.iter().map(|op| self.combined_count_in(space, op)).sum(),
            _ => 0,
        }
    }

    /// Builds the large collections that an op would store (Redis: SUNIONSTORE, ZRANGESTORE and
    /// their like), and changes nothing. Call it on a [fork](Store::fork), while the store goes on.
    /// If the sources are still the same when the store applies the op, that takes O(1).
    ///
    /// ```
    /// use kv_store::{Index, Outcome, SetOp, SetOperator, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.set_level(Store::LEVEL_MAX);
    /// store.apply(Index::new(1), 0, &SetOp::Add { members: vec![b"m"] }.on(b"a").encode()?);
    ///
    /// let union = SetOp::Combine { operator: SetOperator::Union, sources: vec![b"a", b"b"] }.on(b"c").encode()?;
    /// let _prepared = store.fork().prepare(&union);
    /// assert_eq!(store.apply(Index::new(2), 0, &union), Outcome::Length(1));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub fn prepare(&self, command: &[u8]) -> Prepared {
        let mut trial = self.fork();
        trial.ignore_rules();
        trial.results.own = Some(Vec::new());
        let is_refused = trial.apply(Index::new(u64::MAX), 0, command).is_failure();
        Prepared { results: trial.results.own.take().filter(|_| !is_refused).unwrap_or_default() }
    }
}

impl Applying<'_> {
    /// Makes the result of `op` the value of `key`: a prepared one, or that of `build`.
    pub(super) fn store_result(
        &mut self,
        key: &[u8],
        op: CollectionOp<'_>,
        build: impl FnOnce(&Self) -> Result<Editor, Outcome>,
    ) -> Result<Outcome, Outcome> {
        let fingerprint = self.fingerprint(&op);
        let result = match fingerprint.and_then(|fingerprint| self.results().take(fingerprint)) {
            Some(built) => self.editor_of(built),
            None => build(self)?,
        };
        if let (Some(fingerprint), Content::Large(collection)) = (fingerprint, &result.content) {
            let state_bytes = self.memory_bytes();
            self.results().keep(fingerprint, collection, state_bytes);
        }
        self.replace(key, result)
    }

    /// `None` if no source is large, or one is a string.
    fn fingerprint(&self, op: &CollectionOp<'_>) -> Option<Fingerprint> {
        let sources =
            op.sources().into_iter().map(|key| self.live(key).map_or(Some(None), |pair| pair.elements().map(Some)));
        let sources: Vec<Option<Elements<'_>>> = sources.collect::<Option<_>>()?;
        sources.iter().find(|source| matches!(source, Some(Elements::Large(_))))?;
        let mut encoded = Vec::new();
        op.write(&mut encoded);
        let mut hash = Sha256::new().chain_update(self.level().to_le_bytes()).chain_update(encoded);
        // Each of these forms says its own length.
        for source in sources {
            match source {
                None => hash.update([0]),
                Some(Elements::Packed(bytes)) => hash.update(bytes),
                Some(Elements::Large(large)) => {
                    hash.update([u8::MAX, large.kind() as u8]);
                    hash.update(large.elements().total().sum.to_bytes());
                }
            }
        }
        Some(hash.finalize().into())
    }
}
