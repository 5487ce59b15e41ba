//! Unions, intersections and differences of sorted sets.

use std::collections::HashMap;

use super::split;
use crate::base::kind::{Kind, WrongType};
use crate::base::score::Score;
use crate::storage::elements::Elements;
use crate::storage::value::StoredValueRef;
use crate::types::set::{SEARCHED_SOURCES_MAX, SetOperator};

const SEARCHED_PACKED_MEMBERS_MAX: u64 = 16;

/// How the scores of one member in several sets become one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aggregate {
    /// Their sum.
    #[default]
    Sum,
    /// The least one.
    Min,
    /// The greatest one.
    Max,
}

/// A union, intersection or difference of sorted sets. A set counts as one whose scores are 1. A
/// product or sum that is not a number counts as 0. As in Redis, an intersection does so only
/// with its first product: a later one makes a sum 0, and is neither least nor greatest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Combination<'a> {
    /// Which members the result has.
    pub operator: SetOperator,
    /// The keys, each with the factor for its scores.
    pub sources: Vec<(&'a [u8], Score)>,
    /// Which scores they get.
    pub aggregate: Aggregate,
}

impl Combination<'_> {
    /// The members of the result in no particular order, with their scores. `get` finds the pair of
    /// a key.
    ///
    /// # Errors
    ///
    /// A source is neither a set nor a sorted set.
    pub fn members<'p, G: Fn(&[u8]) -> Option<StoredValueRef<'p>>>(
        &self,
        get: G,
    ) -> Result<impl Iterator<Item = (&'p [u8], Score)> + use<'p, G>, WrongType> {
        self.members_by(get, false)
    }

    /// The same. If it `counts`, every score of a source is taken to be 1.
    ///
    /// # Errors
    ///
    /// As for [`Combination::members`].
    pub fn members_by<'p, G: Fn(&[u8]) -> Option<StoredValueRef<'p>>>(
        &self,
        get: G,
        counts: bool,
    ) -> Result<impl Iterator<Item = (&'p [u8], Score)> + use<'p, G>, WrongType> {
        Ok(self.members_within(get, counts, u64::MAX)?.expect("the members are fewer"))
    }

    /// The same, but it may give up with `None` if there are more than `count_max` members. That
    /// bounds the table that it makes before it returns the first one.
    pub(super) fn members_within<'p, G: Fn(&[u8]) -> Option<StoredValueRef<'p>>>(
        &self,
        get: G,
        counts: bool,
        count_max: u64,
    ) -> Result<Option<impl Iterator<Item = (&'p [u8], Score)> + use<'p, G>>, WrongType> {
        let source = |(key, weight): &(&[u8], Score)| {
            let stored = get(key);
            Ok((Elements::of(stored, Kind::SortedSet).or_else(|_| Elements::of(stored, Kind::Set))?, *weight))
        };
        let mut sources = self.sources.iter().map(source).collect::<Result<Vec<_>, WrongType>>()?;
        let members = self.operator.members(sources.iter().map(|(elements, _)| *elements).collect());
        if self.operator == SetOperator::Difference {
            sources.truncate(1);
        }
        // The order of a sum can change its last bit. Redis begins with the smallest set.
        sources.sort_by_key(|(elements, _)| elements.len());

        let scoring = Scoring { aggregate: self.aggregate, is_union: self.operator == SetOperator::Union, counts };
        // A search of every source for every member would be quadratic, as it is in packed ones.
        let are_long_packed = sources.iter().all(|(elements, _)| matches!(elements, Elements::Packed(_)))
            && sources.last().is_some_and(|(longest, _)| longest.len() > SEARCHED_PACKED_MEMBERS_MAX);
        let is_of_many = scoring.is_union && (sources.len() > SEARCHED_SOURCES_MAX || are_long_packed);
        let table = if is_of_many { scoring.of_all(&sources, count_max) } else { None };
        if is_of_many && table.is_none() {
            return Ok(None);
        }
        Ok(Some(members.map(move |member| {
            let score = table.as_ref().map_or_else(|| scoring.of_one(&sources, member), |table| table[member]);
            (member, Score::new(score).expect("min and max skip what is not a number"))
        })))
    }
}

/// How the scores of a result are made.
#[derive(Clone, Copy)]
struct Scoring {
    aggregate: Aggregate,
    is_union: bool,
    /// Whether every score of a source is taken to be 1.
    counts: bool,
}

impl Scoring {
    /// The score of a member, from sources with their weights.
    fn of_one(self, sources: &[(Elements<'_>, Score)], member: &[u8]) -> f64 {
        let add = |before, (elements, weight): &(Elements<'_>, Score)| {
            let Some(found) = elements.find(member) else { return before };
            Some(self.add(before, Score::split_key(found).map_or(Score::ONE, |(_, score)| score), *weight))
        };
        sources.iter().fold(None, add).expect("a source has the member")
    }

    /// The same for all members, unless they are more than `count_max`. Only lookups use the table,
    /// so its order does not matter.
    fn of_all<'p>(self, sources: &[(Elements<'p>, Score)], count_max: u64) -> Option<HashMap<&'p [u8], f64>> {
        let mut table = HashMap::new();
        for &(elements, weight) in sources {
            let has_scores = elements.kind() == Kind::SortedSet;
            for (key, _) in elements.range(0..u64::MAX) {
                let (member, score) = if has_scores { split(key) } else { (key, Score::ONE) };
                let add = |sum: &mut f64| *sum = self.add(Some(*sum), score, weight);
                table.entry(member).and_modify(add).or_insert_with(|| self.add(None, score, weight));
                if table.len() as u64 > count_max {
                    return None;
                }
            }
        }
        Some(table)
    }

    /// The score after one more source.
    fn add(self, before: Option<f64>, score: Score, weight: Score) -> f64 {
        let or_zero = |number: f64| if number.is_nan() { 0.0 } else { number };
        let product = if self.counts { Score::ONE } else { score }.get() * weight.get();
        let Some(before) = before else { return or_zero(product) };

        let product = if self.is_union { or_zero(product) } else { product };
        match self.aggregate {
            Aggregate::Sum => or_zero(before + product),
            Aggregate::Min => before.min(product),
            Aggregate::Max => before.max(product),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Range;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::types::sorted_set::SortedSetOp;
    use crate::{Index, Store};

    /// A set of up to so many members.
    fn scores(names_count: u8, len: Range<usize>) -> impl Strategy<Value = BTreeMap<u8, f64>> {
        vec((0..names_count, prop_oneof![Just(f64::INFINITY), -1e3..1e3]), len).prop_map(BTreeMap::from_iter)
    }

    proptest! {
        /// Many sources take other ways than a few, which must give the same members and bits.
        #[test]
        fn many_sources_combine_as_defined(
            sets in vec(prop_oneof![4 => scores(24, 1..12), 2 => scores(64, 30..60), 1 => scores(255, 250..300)], 1..9),
            operator in prop_oneof![Just(SetOperator::Union), Just(SetOperator::Difference)],
            count_max in prop_oneof![0u64..60, Just(u64::MAX)],
        ) {
            let mut store = Store::new([7; 32]);
            store.set_level(Store::LEVEL_MAX);
            let keys: Vec<[u8; 1]> = (0..sets.len() as u8).map(|number| [number]).collect();
            for (index, (key, set)) in (1..).zip(keys.iter().zip(&sets)) {
                let members = set.iter().map(|(name, score)| (std::slice::from_ref(name), Score::new(*score).unwrap()));
                let add = SortedSetOp::Add { members: members.collect(), condition: Default::default() };
                store.apply(Index::new(index), 0, &add.on(key).encode().unwrap());
            }

            let mut expected = BTreeMap::new();
            let mut smallest_first: Vec<_> = sets.iter().collect();
            smallest_first.sort_by_key(|set| set.len());
            for (name, score) in smallest_first.into_iter().flatten() {
                expected.entry(*name).and_modify(|sum| *sum += score).or_insert(*score);
            }
            if operator == SetOperator::Difference {
                expected.retain(|name, _| !sets[1..].iter().any(|set| set.contains_key(name)));
            }

            let sources = keys.iter().map(|key| (&key[..], Score::ONE)).collect();
            let combination = Combination { operator, sources, aggregate: Aggregate::Sum };
            let Some(found) = combination.members_within(|key| store.get(key), false, count_max).unwrap() else {
                prop_assert!(expected.len() as u64 > count_max);
                return Ok(());
            };
            let found: Vec<_> = found.collect();
            prop_assert_eq!(found.len(), expected.len());
            prop_assert_eq!(found.iter().map(|(name, score)| (name[0], score.get())).collect::<BTreeMap<_, _>>(), expected);
        }
    }
}
