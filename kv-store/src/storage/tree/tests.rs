use std::collections::BTreeMap;

use kv_wal::Index;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::version::Version;
use crate::storage::digest::Secret;

type Model = BTreeMap<Vec<u8>, u64>;

/// One step of a random history. There are few keys, so that steps affect the same ones.
#[derive(Clone, Debug)]
enum TreeEdit {
    Insert(Vec<u8>),
    Remove(Vec<u8>),
    /// Removes up to `count` keys in order, which empties whole subtrees.
    RemoveRun(Vec<u8>, usize),
    View,
}

/// The empty key, or one of about a thousand keys of one or two bytes.
fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(0u8..32, 0..3)
}

fn steps() -> impl Strategy<Value = Vec<TreeEdit>> {
    let step = prop_oneof![
        12 => key().prop_map(TreeEdit::Insert),
        4 => key().prop_map(TreeEdit::Remove),
        1 => (key(), 0usize..60).prop_map(|(key, count)| TreeEdit::RemoveRun(key, count)),
        1 => Just(TreeEdit::View),
    ];
    vec(step, 0..600)
}

const VALUE: [u8; 600] = [b'v'; 600];

fn secret() -> Option<Secret> {
    Some(Secret::new([9; 32]))
}

/// Most values are short. Some are long enough for a record outside the leaf.
fn stored(number: u64) -> StoredValueRef<'static> {
    let value_bytes = if number.is_multiple_of(7) { 300 + number as usize % 300 } else { number as usize % 5 };
    let deadline_ms = Some(number).filter(|number| number.is_multiple_of(3));
    let version = Version { index: Index::new(number), op: (number % 2) as u32 };
    StoredValueRef::new(&VALUE[..value_bytes], version, Index::ZERO, deadline_ms)
}

fn tree_of(model: &Model) -> Tree {
    let mut builder = Builder::new(secret());
    assert!(model.iter().all(|(key, number)| builder.push(key, &stored(*number))));
    builder.finish()
}

fn run(tree: &mut Tree, model: &mut Model, number: u64, step: &TreeEdit) {
    match step {
        TreeEdit::Insert(key) => {
            let replaced = tree.insert(key, stored(number)).map(|old| old.due.end_ms);
            assert_eq!(replaced, model.insert(key.clone(), number).map(|number| stored(number).deadline_ms));
        }
        TreeEdit::Remove(key) => remove(tree, model, key),
        TreeEdit::RemoveRun(from, count) => {
            let run: Vec<_> = model.range(from.clone()..).take(*count).map(|(key, _)| key.clone()).collect();
            run.iter().for_each(|key| remove(tree, model, key));
        }
        TreeEdit::View => {}
    }
}

fn remove(tree: &mut Tree, model: &mut Model, key: &[u8]) {
    let removed = tree.remove(key);
    assert_eq!(removed, model.remove(key).map(|number| stored(number).to_stored()));
}

/// Checks that the tree holds the pairs of the model, and the correct digest.
fn check(tree: &Tree, model: &Model) {
    tree.invariants();
    let found: Vec<_> = tree.range(b"", None).map(|(key, stored)| (key.to_vec(), stored)).collect();
    let expected: Vec<_> = model.iter().map(|(key, number)| (key.clone(), stored(*number))).collect();
    assert_eq!(found, expected);
    assert_eq!(tree.total(), expected.iter().map(|(key, stored)| digest_of(key, stored, tree.secret())).sum());
}

fn naive_range<'a>(
    model: &'a Model,
    from: &'a [u8],
    to: Option<&'a [u8]>,
) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a u64)> {
    model.iter().filter(move |(key, _)| &key[..] >= from && to.is_none_or(|to| &key[..] < to))
}

fn naive_digest(model: &Model, from: &[u8], to: Option<&[u8]>) -> RangeDigest {
    naive_range(model, from, to).map(|(key, number)| digest_of(key, &stored(*number), secret().as_ref())).sum()
}

fn model() -> impl Strategy<Value = Model> {
    proptest::collection::btree_map(key(), 0u64..1000, 0..500)
}

proptest! {
    #[test]
    fn agrees_with_an_ordered_map_and_views_never_change(steps in steps()) {
        let (mut tree, mut model) = (Tree::new(secret()), Model::new());
        let mut views = Vec::new();
        for (number, step) in (0..).zip(&steps) {
            run(&mut tree, &mut model, number, step);
            if matches!(step, TreeEdit::View) {
                views.push((tree.clone(), model.clone()));
            }
            if number % 64 == 0 {
                tree.invariants();
            }
        }
        check(&tree, &model);
        views.iter().for_each(|(view, model)| check(view, model));
    }

    #[test]
    fn ranges_agree_with_filtering(
        model in model(),
        from in key(),
        to in proptest::option::of(key()),
        ends in vec(any::<bool>(), 0..80),
    ) {
        let tree = tree_of(&model);
        prop_assert_eq!(tree.digest(&from, to.as_deref()), naive_digest(&model, &from, to.as_deref()));

        let mut expected = naive_range(&model, &from, to.as_deref());
        let mut range = tree.range(&from, to.as_deref());
        prop_assert_eq!(range.len(), naive_range(&model, &from, to.as_deref()).count());
        for front in ends {
            let (found, expected) =
                if front { (range.next(), expected.next()) } else { (range.next_back(), expected.next_back()) };
            prop_assert_eq!(found, expected.map(|(key, number)| (&key[..], stored(*number))));
        }
        let rest: Vec<_> = range.map(|(key, _)| key.to_vec()).collect();
        let expected: Vec<_> = expected.map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(rest, expected);
    }

    #[test]
    fn prefetching_follows_the_paths_of_lookups(model in model(), keys in vec(key(), 1..100)) {
        let tree = tree_of(&model);
        let mut group: Vec<_> = keys.iter().map(|key| (&key[..], &tree.root)).collect();
        prefetch::descend(&mut group);
        for (key, subtree) in group {
            let Node::Leaf(leaf) = &*subtree.node else { panic!("it ends at a leaf") };
            prop_assert_eq!(leaf.find(key).is_ok(), model.contains_key(key));
        }
        let mut rest = keys.iter().map(|key| &key[..]);
        tree.prefetch(&mut rest);
        prop_assert!(rest.len() == 0 || model.is_empty());
    }

    #[test]
    fn ranks_agree_with_positions(model in model(), probe in key()) {
        let tree = tree_of(&model);
        for (rank, key) in (0..).zip(model.keys()) {
            prop_assert_eq!(tree.nth(rank).unwrap().0, &key[..]);
            prop_assert_eq!(tree.rank(key), rank);
        }
        prop_assert!(tree.nth(model.len() as u64).is_none());
        prop_assert!(tree.nth(u64::MAX).is_none());
        prop_assert_eq!(tree.rank(&probe) as usize, model.range(..probe).count());
    }

    #[test]
    fn a_filter_keeps_the_pairs_that_it_accepts(mut model in model(), changed in vec(key(), 0..50), one_in in 1usize..20) {
        let mut tree = Tree::new(None);
        model.iter().for_each(|(key, number)| _ = tree.insert(key, stored(*number)));
        // Writes to shared leaves defer their records.
        let _view = tree.clone();
        changed.into_iter().for_each(|key| run(&mut tree, &mut model, 1, &TreeEdit::Insert(key)));
        let keeps = |key: &[u8], value: &[u8]| (usize::from(*key.last().unwrap_or(&0)) + value.len()) % one_in == 1;
        model.retain(|key, number| keeps(key, stored(*number).value));
        check(&tree.filtered(keeps), &model);
    }

    #[test]
    fn built_trees_are_valid_and_can_change(model in model(), steps in vec(key().prop_map(TreeEdit::Remove), 0..100)) {
        let (mut tree, mut model) = (tree_of(&model), model);
        check(&tree, &model);
        steps.iter().for_each(|step| run(&mut tree, &mut model, 0, step));
        check(&tree, &model);
    }
}

/// Covers the sizes at which a level is added or the last node of a level is underfull.
#[test]
#[ignore = "builds many or large states"]
fn trees_of_every_size_are_valid() {
    let mut model = Model::new();
    for number in 0u64..500 {
        check(&tree_of(&model), &model);
        model.insert((number as u16).to_be_bytes().to_vec(), number);
    }
}

#[test]
#[ignore = "builds many or large states"]
fn sorted_insertion_and_removal_leave_no_underfull_node() {
    let key = |number: u64| (number as u32).to_be_bytes();
    let mut tree = Tree::new(secret());
    for number in 0..3000 {
        tree.insert(&key(number), stored(number));
    }
    tree.invariants();
    for number in (0..3000).rev() {
        assert!(tree.remove(&key(number)).is_some());
        if number % 50 == 0 {
            tree.invariants();
        }
    }
    assert_eq!(tree.total(), RangeDigest::default());
}

/// The number of pairs in each leaf.
fn leaf_counts(subtree: &Subtree) -> Vec<usize> {
    match &*subtree.node {
        Node::Leaf(leaf) => vec![leaf.count()],
        Node::Inner(children) => children.iter().flat_map(leaf_counts).collect(),
    }
}

#[test]
fn keys_that_arrive_in_order_fill_three_quarters_of_each_leaf() {
    let mut tree = Tree::new(secret());
    for number in 0..1000u64 {
        tree.insert(&number.to_be_bytes(), stored(number));
    }
    let mut counts = leaf_counts(&tree.root);
    counts.pop();
    counts.dedup();
    assert_eq!(counts, [LEAF_PAIRS_MAX * 3 / 4]);
}

#[test]
fn two_keys_that_come_and_go_do_not_split_and_merge_each_time() {
    let mut tree = Tree::new(secret());
    for last in 0..100u64 {
        tree.insert(&last.to_be_bytes(), stored(last));
        let (mut tree, keys) = (tree.clone(), [last + 1, last + 2].map(u64::to_be_bytes));
        let mut leaves = Vec::new();
        for _ in 0..10 {
            assert!(keys.iter().all(|key| tree.insert(key, stored(1)).is_none()));
            leaves.push(leaf_counts(&tree.root).len());
            assert!(keys.iter().all(|key| tree.remove(key).is_some()));
            leaves.push(leaf_counts(&tree.root).len());
        }
        leaves.dedup();
        assert_eq!(leaves.len(), 1, "after key {last}");
    }
}

/// Without a view no node is copied. With one, one node on each level is.
#[test]
fn only_shared_nodes_are_copied() {
    let model: Model = (0..1000u64).map(|number| ((number as u16).to_be_bytes().to_vec(), number)).collect();
    let mut tree = tree_of(&model);
    let root = Arc::as_ptr(&tree.root.node);
    tree.insert(&[0, 1], stored(7));
    tree.remove(&[0, 2]);
    assert_eq!(Arc::as_ptr(&tree.root.node), root);

    let view = tree.clone();
    assert!(tree.remove(b"absent").is_none());
    assert_eq!(Arc::as_ptr(&tree.root.node), root, "an absent key copies nothing");
    tree.insert(&[0, 1], stored(8));
    assert_ne!(Arc::as_ptr(&tree.root.node), root);
    let (Node::Inner(new), Node::Inner(old)) = (&*tree.root.node, &*view.root.node) else { panic!("a deep tree") };
    let shared = new.iter().zip(old.iter()).filter(|(new, old)| Arc::ptr_eq(&new.node, &old.node)).count();
    assert_eq!(shared, old.len() - 1);
}

#[test]
fn a_drained_view_keeps_what_is_ahead_and_releases_what_is_behind() {
    let key = |number: u64| (number as u16).to_be_bytes();
    let mut tree = tree_of(&(0..1000).map(|number| (key(number).to_vec(), number)).collect());
    let view = tree.clone();
    let mut is_copied_by_write = |number: u64| {
        let before = tree.get(&key(number)).expect("present").value.as_ptr();
        // A record of the same length.
        tree.insert(&key(number), stored(number + 30));
        tree.get(&key(number)).expect("present").value.as_ptr() != before
    };
    let mut next = 0;
    let drained = view.drain(|found, found_value| {
        assert_eq!((found, found_value), (&key(next)[..], stored(next)));
        if next == 500 {
            assert!(!is_copied_by_write(401));
            assert!(is_copied_by_write(601));
        }
        next += 1;
        Ok(())
    });
    assert_eq!((drained.ok(), next), (Some(()), 1000));
}
