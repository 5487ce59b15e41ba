//! The results of ops that combine collections, built before these ops are applied.
//!
//! A result is found by a hash of its op, the feature level and the contents of its sources. So it
//! is the same as the one that apply would build, and it does not matter which replicas have it.

use kv_wal::Index;

use super::Op;
use super::collection::CollectionOp;
use crate::base::space::Space;
use crate::keyspace::results::Prepared;
use crate::keyspace::store::Store;
use crate::storage::elements::Elements;
use crate::storage::value::StoredValueRef;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{SortedSetOp, SortedSetRef};

impl<'a> CollectionOp<'a> {
    /// The keys from which it builds a new collection.
    fn sources(&self) -> Vec<&'a [u8]> {
        match self {
            CollectionOp::Set(SetOp::Combine { sources, .. }) => sources.clone(),
            CollectionOp::SortedSet(SortedSetOp::Combine(all) | SortedSetOp::Tally(all)) => {
                all.sources.iter().map(|(key, _)| *key).collect()
            }
            CollectionOp::SortedSet(SortedSetOp::Select { source, .. }) => vec![source],
            _ => Vec::new(),
        }
    }

    /// How many elements of its sources it goes through. `get` finds the pair of a key.
    fn visited_count<'p>(&self, get: impl Fn(&[u8]) -> Option<StoredValueRef<'p>>) -> u64 {
        let operator = match self {
            CollectionOp::Set(SetOp::Combine { operator, .. }) => operator,
            CollectionOp::SortedSet(SortedSetOp::Combine(all) | SortedSetOp::Tally(all)) => &all.operator,
            CollectionOp::SortedSet(SortedSetOp::Select { source, selection }) => {
                let ranks = SortedSetRef::of(get(source)).map(|set| set.select(selection)).unwrap_or_default();
                return ranks.end.saturating_sub(ranks.start);
            }
            _ => return 0,
        };
        let len = |key| get(key).and_then(|stored| stored.elements()).map_or(0, Elements::len);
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
    pub(crate) fn combined_count(&self, op: &Op<'_>) -> u64 {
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
    /// # use kv_store::unstable::StoreExt;
    /// use kv_store::values::set::{SetOp, SetOperator};
    /// use kv_store::{Index, Outcome, Store};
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
    pub(crate) fn prepare(&self, command: &[u8]) -> Prepared {
        let mut trial = self.fork();
        trial.ignore_rules();
        trial.results.own = Some(Vec::new());
        let is_refused = trial.apply(Index::new(u64::MAX), 0, command).is_failure();
        Prepared { results: trial.results.own.take().filter(|_| !is_refused).unwrap_or_default() }
    }
}
