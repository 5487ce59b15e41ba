//! Spaces: independent sets of keys in one store, and the sparse map that holds them.
//!
//! Each space has its own tree and expiry index. With a key prefix for each database instead,
//! `SWAPDB` would rewrite every key, and existing keys would need a migration.

use std::fmt;

use triomphe::Arc;

/// A set of keys that is independent of all others in its store (Redis: a database). Every space
/// exists, and is empty until something is written to it.
///
/// Ops and reads mean [`Space::ZERO`] unless they name another one:
///
/// ```
/// use kv_store::{Index, Op, Space, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let cache = Space::new(1);
/// let op = Op::Append { key: b"k", value: b"v" }.in_space(cache);
/// store.apply(Index::new(1), 0, &op.encode()?);
///
/// assert!(store.get(b"k").is_none());
/// assert_eq!(store.space(cache).get(b"k").unwrap().value, b"v");
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Space(u32);

impl Space {
    /// The default space.
    pub const ZERO: Space = Space(0);
    /// For the program's own data, such as scripts. [`Op::ClearAll`](crate::Op::ClearAll) leaves
    /// it, and its keys are not among the keys that a store or a backup counts.
    pub const SYSTEM: Space = Space(u32::MAX);

    /// The space with this number.
    pub const fn new(number: u32) -> Space {
        Space(number)
    }

    /// Its number.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a [`SpaceMap`] holds for a space.
pub(crate) trait Summarized: Clone {
    /// What the map knows of all its values together.
    type Summary: Copy + Default + fmt::Debug;

    fn summary(&self, space: Space) -> Self::Summary;
    fn combine(a: Self::Summary, b: Self::Summary) -> Self::Summary;
}

/// A copy-on-write map from spaces to values. Cloning it and its summary are O(1).
///
/// It is a digital search tree: each node holds one space, and the bit of a number at a node's
/// depth chooses the child. So it needs no balancing, and is at most 33 nodes deep.
#[derive(Clone, Debug)]
pub(crate) struct SpaceMap<T: Summarized>(Option<Arc<Node<T>>>);

#[derive(Clone, Debug)]
struct Node<T: Summarized> {
    space: Space,
    value: Option<T>,
    /// Of this node and all below it.
    summary: T::Summary,
    children: [SpaceMap<T>; 2],
}

impl<T: Summarized> SpaceMap<T> {
    pub(crate) const EMPTY: Self = SpaceMap(None);

    pub(crate) fn summary(&self) -> T::Summary {
        self.0.as_ref().map(|node| node.summary).unwrap_or_default()
    }

    pub(crate) fn get(&self, space: Space) -> Option<&T> {
        let mut node = self.0.as_ref()?;
        let mut bits = space.0;
        while node.space != space {
            (node, bits) = (node.children[bits as usize & 1].0.as_ref()?, bits >> 1);
        }
        node.value.as_ref()
    }

    /// Sets or removes the value of a space, and returns the previous one.
    pub(crate) fn replace(&mut self, space: Space, value: Option<T>) -> Option<T> {
        if value.is_none() && self.get(space).is_none() {
            return None;
        }
        self.replace_below(space, space.0, value)
    }

    fn replace_below(&mut self, space: Space, bits: u32, value: Option<T>) -> Option<T> {
        let new = || Node { space, value: None, summary: Default::default(), children: [Self::EMPTY, Self::EMPTY] };
        let node = Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(new())));
        let previous = match node.space == space {
            true => std::mem::replace(&mut node.value, value),
            false => node.children[bits as usize & 1].replace_below(space, bits >> 1, value),
        };
        let own = node.value.as_ref().map(|value| value.summary(node.space)).unwrap_or_default();
        node.summary = node.children.iter().map(SpaceMap::summary).fold(own, T::combine);
        if node.value.is_none() && node.children.iter().all(|child| child.0.is_none()) {
            self.0 = None;
        }
        previous
    }

    /// All values, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Space, &T)> {
        self.iter_where(|_| true)
    }

    /// The same without the subtrees whose summary is not `wanted`.
    pub(crate) fn iter_where(&self, wanted: impl Fn(&T::Summary) -> bool) -> impl Iterator<Item = (Space, &T)> {
        let mut unread: Vec<&Node<T>> = self.0.as_deref().into_iter().collect();
        let nodes = std::iter::from_fn(move || {
            let node = std::iter::from_fn(|| unread.pop()).find(|node| wanted(&node.summary))?;
            unread.extend(node.children.iter().filter_map(|child| child.0.as_deref()));
            Some(node)
        });
        nodes.filter_map(|node| Some((node.space, node.value.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Summarized for u64 {
        type Summary = u64;

        fn summary(&self, _: Space) -> u64 {
            *self
        }

        fn combine(a: u64, b: u64) -> u64 {
            a + b
        }
    }

    proptest! {
        #[test]
        fn it_is_a_map_whose_copies_never_change(
            steps in proptest::collection::vec(
                (prop_oneof![0..20u32, (0..32u32).prop_map(|bit| 1 << bit), Just(u32::MAX)], proptest::option::of(0..99u64)),
                0..100,
            ),
        ) {
            let (mut map, mut twin, mut copies) = (SpaceMap::EMPTY, BTreeMap::new(), Vec::new());
            for (number, value) in steps {
                let expected = twin.remove(&Space(number));
                twin.extend(value.map(|value| (Space(number), value)));
                prop_assert_eq!(map.replace(Space(number), value), expected);
                copies.push((map.clone(), twin.clone()));
            }
            for (map, twin) in copies {
                prop_assert_eq!(map.summary(), twin.values().sum::<u64>());
                prop_assert!(twin.iter().all(|(space, value)| map.get(*space) == Some(value)));
                prop_assert_eq!(map.iter().map(|(space, value)| (space, *value)).collect::<BTreeMap<_, _>>(), twin);
            }
        }
    }
}
