//! Prefetches the elements that a batch of ops will change in large collections.
//!
//! Only the first element of each op is prefetched. A wrong guess costs time and nothing else.

use std::collections::BTreeMap;

use super::Op;
use super::collection::CollectionOp;
use crate::base::fields::Source;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::keyspace::read_view::ReadView;
use crate::storage::large::LargeRef;
use crate::storage::large::element::name_key;
use crate::storage::large::trees::Collection;
use crate::storage::tree::{self, Tree};
use crate::types::sorted_set::SortedSetOp;

/// A tree, and the key that an op will look for in it.
type Lookup<'a> = (&'a Tree, Vec<u8>);

/// The element that an op changes.
struct Target<'a> {
    collection: &'a Collection,
    elements: &'a Tree,
    name: &'a [u8],
    /// The score that it gets, if it is a member of a sorted set and the op names one.
    score: Option<Score>,
}

impl ReadView {
    /// Like [`prefetch`](ReadView::prefetch), for ops that are about to be applied, in the bytes
    /// that [`Op::encode`] returned. It also loads the elements that they change in large hashes,
    /// sets and sorted sets. Bytes that are no op do no harm.
    pub(crate) fn prefetch_ops<'a>(&self, commands: impl IntoIterator<Item = &'a [u8]>) {
        let commands: Vec<_> = commands.into_iter().collect();
        // A single op has no other waits to overlap with.
        if commands.len() < 2 {
            return;
        }
        self.prefetch(commands.iter().copied().filter_map(Op::first_key_of));
        let targets = self.targets(&commands);
        tree::prefetch_all(targets.iter().map(Target::by_name).chain(targets.iter().filter_map(Target::by_new_score)));
        // This reads the scores that were just prefetched.
        tree::prefetch_all(targets.iter().filter_map(Target::by_old_score));
    }

    fn targets<'a>(&'a self, commands: &[&'a [u8]]) -> Vec<Target<'a>> {
        let mut pops = BTreeMap::<_, u64>::new();
        // Consecutive ops often have the same key, such as that of a queue.
        let mut last: Option<(&[u8], Option<LargeRef<'a>>)> = None;
        let target = |command: &&'a [u8]| {
            let (key, mut rest) = Op::collection_key_of(command)?;
            if last.is_none_or(|(last_key, _)| last_key != key) {
                last = Some((key, self.tree.get(key).and_then(|stored| stored.large())));
            }
            let Some((_, Some(LargeRef::Trees(collection)))) = last else { return None };
            let kind = collection.kind();
            let elements = collection.keyed()?;
            if matches!(kind, Kind::List | Kind::Stream) || elements.fits_in_cache() {
                return None;
            }
            let mut from = Source::of_head(&mut rest);
            // After the head comes the first item of the op's list.
            let (name, score) = match CollectionOp::read(&mut from).ok()? {
                CollectionOp::SortedSet(SortedSetOp::Add { .. }) => (from.value().ok()?, Some(from.score().ok()?)),
                CollectionOp::SortedSet(SortedSetOp::Pop { end, count, .. }) => {
                    let taken = pops.entry((key, end as u8)).or_default();
                    let left = elements.total().count.checked_sub(*taken)?;
                    let rank = if end == End::Front { *taken } else { left.checked_sub(1)? };
                    *taken = taken.saturating_add(count);
                    (Score::split_key(elements.nth(rank)?.0)?.0, None)
                }
                op => (op.first_name(&mut from)?, None),
            };
            Some(Target { collection, elements, name, score })
        };
        commands.iter().filter_map(target).collect()
    }
}

impl<'a> Target<'a> {
    fn by_name(&self) -> Lookup<'a> {
        (self.collection.by_name().unwrap_or(self.elements), name_key(self.name))
    }

    fn by_new_score(&self) -> Option<Lookup<'a>> {
        Some((self.elements, self.score?.key(self.name)))
    }

    fn by_old_score(&self) -> Option<Lookup<'a>> {
        let members = Some(self.collection).filter(|collection| collection.kind() == Kind::SortedSet)?;
        Some((self.elements, [LargeRef::Trees(members).find(self.name)?, self.name].concat()))
    }
}

#[cfg(test)]
mod tests {
    use kv_wal::Index;

    use super::*;
    use crate::Store;
    use crate::types::hash::op::HashOp;
    use crate::types::list::op::ListOp;
    use crate::types::set::op::SetOp;
    use crate::types::sorted_set::ScoreCondition;

    fn score(number: u8) -> Score {
        Score::new(number.into()).expect("it is a number")
    }

    fn add(members: Vec<(&[u8], Score)>) -> Op<'_> {
        SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(b"sorted")
    }

    fn pop(end: End, count: u64) -> Op<'static> {
        SortedSetOp::Pop { end, count, others: vec![] }.on(b"sorted")
    }

    /// Large collections whose names are single bytes. A member's score is its byte.
    fn store() -> Store {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        let names = || all.chunks(1);
        let ops = [
            add(names().map(|name| (name, score(name[0]))).collect()),
            HashOp::Set { fields: names().map(|name| (name, name)).collect(), if_absent: false }.on(b"hash"),
            ListOp::Push { end: End::Back, values: names().collect(), if_present: false }.on(b"list"),
        ];
        let mut store = Store::new([1; 32]);
        store.set_level(crate::base::levels::WIDE_SINCE - 1);
        for (index, op) in (1..).zip(ops) {
            store.apply(Index::new(index), 0, &op.encode().expect("within limits"));
        }
        store
    }

    /// The name that is prefetched for each op, and whether the three lookups for it find a key.
    fn prefetched(store: &Store, ops: &[Op<'_>]) -> Vec<(u8, [Option<bool>; 3])> {
        let commands: Vec<_> = ops.iter().map(|op| op.encode().expect("within limits")).collect();
        let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
        store.prefetch_ops(commands.iter().copied());
        let finds = |lookup: Option<Lookup<'_>>| lookup.map(|(tree, key)| tree.get(&key).is_some());
        let row = |of: &Target<'_>| (of.name[0], [Some(of.by_name()), of.by_new_score(), of.by_old_score()].map(finds));
        store.targets(&commands).iter().map(row).collect()
    }

    #[test]
    fn the_lookups_are_those_of_the_ops() {
        let ops = [
            add(vec![(&[7], score(7))]),
            add(vec![(&[8], score(9))]),
            add(vec![(b"new", score(9))]),
            HashOp::Increment { field: &[9], by: 1 }.on(b"hash"),
            HashOp::Increment { field: &[9], by: 1 }.on(b"list"),
            HashOp::Increment { field: &[9], by: 1 }.on(b"absent"),
        ];
        let (found, missed) = (Some(true), Some(false));
        let expected =
            [(7, [found; 3]), (8, [found, missed, found]), (b'n', [missed, missed, None]), (9, [found, None, None])];
        assert_eq!(prefetched(&store(), &ops), expected);
    }

    #[test]
    fn each_pop_gets_the_member_that_the_earlier_ones_leave() {
        let ops = [pop(End::Front, 1), pop(End::Back, 2), pop(End::Front, 3), pop(End::Back, 1), pop(End::Front, 1)];
        let names: Vec<_> = prefetched(&store(), &ops).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, [0, 255, 1, 253, 4]);
    }

    #[test]
    fn ops_of_another_type_and_truncated_ones_do_no_harm() {
        let ops = [
            SortedSetOp::Pop { end: End::Back, count: u64::MAX, others: vec![] }.on(b"hash"),
            SortedSetOp::Add { members: vec![(&[1], score(1))], condition: ScoreCondition::default() }.on(b"hash"),
            SetOp::Add { members: vec![&[1]] }.on(b"sorted"),
            pop(End::Front, u64::MAX),
        ];
        let (store, commands) = (store(), ops.map(|op| op.encode().expect("within limits")));
        let digest = store.digest();
        for command in &commands {
            (0..=command.len()).for_each(|len| store.prefetch_ops([&command[..len]; 3]));
        }
        assert_eq!(store.digest(), digest);
    }
}
