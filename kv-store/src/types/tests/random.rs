//! Random ops against the model.

use std::sync::LazyLock;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::model::Model;
use super::*;
use crate::base::kind::Kind;
use crate::base::ranks::{End, random_ranks};
use crate::base::score::Score;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp};

type Name = &'static [u8];

/// Two keys for each type.
const KEYS: [Name; 8] = [b"h0", b"h1", b"l0", b"l1", b"s0", b"s1", b"z0", b"z1"];

static NUMBERS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| numbers(160));

fn key(kind: Kind) -> BoxedStrategy<Name> {
    let own = 2 * (kind as usize - 1);
    prop_oneof![12 => own..own + 2, 1 => 0..KEYS.len()].prop_map(|at| KEYS[at]).boxed()
}

fn name() -> BoxedStrategy<Name> {
    let others: Vec<Name> = vec![b"", b"a", b"a\0", b"-3", &[b'x'; 1000], &[b'y'; 1030]];
    prop_oneof![3 => (0..8_usize).prop_map(|at| &NUMBERS[at][..]), 1 => select(others)].boxed()
}

/// A few, or about as many as the packed form has room for.
fn names() -> BoxedStrategy<Vec<Name>> {
    let many = (0..20_usize, 122..132_usize).prop_map(|(first, count)| slices(&NUMBERS[first..first + count]));
    prop_oneof![5 => vec(name(), 0..5), 1 => many].boxed()
}

fn end() -> impl Strategy<Value = End> {
    select(vec![End::Front, End::Back])
}

fn index() -> impl Strategy<Value = i64> {
    prop_oneof![6 => -4..4_i64, 3 => -140..140_i64, 1 => select(vec![i64::MIN, i64::MAX])]
}

fn amount() -> impl Strategy<Value = u64> {
    prop_oneof![6 => 0..4_u64, 2 => 0..140_u64, 1 => Just(u64::MAX)]
}

fn score() -> impl Strategy<Value = Score> + Clone {
    let numbers = vec![f64::NEG_INFINITY, -1.5, -0.0, 0.1, 1.0, 2.0, f64::MAX, f64::INFINITY];
    select(numbers).prop_map(|number| Score::new(number).unwrap())
}

fn operator() -> impl Strategy<Value = SetOperator> {
    select(vec![SetOperator::Union, SetOperator::Intersection, SetOperator::Difference])
}

fn condition() -> impl Strategy<Value = ScoreCondition> {
    let flag = || proptest::bool::weighted(0.2);
    (flag(), flag(), flag()).prop_map(|(adds_none, lowers_none, raises_none)| ScoreCondition {
        adds_none,
        lowers_none,
        raises_none,
    })
}

fn range() -> impl Strategy<Value = SortedRange<'static>> {
    fn bound<T: std::fmt::Debug>(limit: impl Strategy<Value = T>) -> impl Strategy<Value = Bound<T>> {
        (limit, 0..5).prop_map(|(limit, kind)| match kind {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(limit),
            _ => Bound::Excluded(limit),
        })
    }
    prop_oneof![
        (index(), index()).prop_map(|(first, last)| SortedRange::Indexes(first, last)),
        (bound(score()), bound(score())).prop_map(|(from, to)| SortedRange::Scores(from, to)),
        (bound(name()), bound(name())).prop_map(|(from, to)| SortedRange::Members(from, to)),
    ]
}

fn hash_op() -> BoxedStrategy<Op<'static>> {
    let set = |(fields, value, if_absent): (Vec<Name>, Name, bool)| {
        let values = [value].into_iter().chain(fields.clone());
        HashOp::Set { fields: fields.into_iter().zip(values).collect(), if_absent }
    };
    let op = prop_oneof![
        6 => (names(), name(), any::<bool>()).prop_map(set),
        3 => names().prop_map(|fields| HashOp::Remove { fields }),
        2 => names().prop_map(|fields| HashOp::Take { fields }),
        2 => (name(), index()).prop_map(|(field, by)| HashOp::Increment { field, by }),
        1 => name().prop_map(|field| HashOp::IncrementDecimal { field, by: Decimal::parse(b"0.5").unwrap() }),
    ];
    (key(Kind::Hash), op).prop_map(|(key, op)| op.on(key)).boxed()
}

fn list_op() -> BoxedStrategy<Op<'static>> {
    let (key, rarely) = (|| key(Kind::List), proptest::bool::weighted(0.2));
    let op = prop_oneof![
        5 => (end(), names(), rarely).prop_map(|(end, values, if_present)| ListOp::Push { end, values, if_present }),
        1 => (end(), amount(), vec(key(), 0..3)).prop_map(|(end, count, others)| ListOp::Pop { end, count, others }),
        1 => (end(), key(), end()).prop_map(|(from, target, to)| ListOp::Move { from, target, to }),
        1 => (index(), name()).prop_map(|(index, value)| ListOp::Replace { index, value }),
        2 => (end(), name(), name()).prop_map(|(side, pivot, value)| ListOp::Insert { side, pivot, value }),
        1 => (end(), amount(), name()).prop_map(|(from, count, value)| ListOp::Remove { from, count, value }),
        1 => (index(), index()).prop_map(|(first, last)| ListOp::Trim { first, last }),
    ];
    (key(), op).prop_map(|(key, op)| op.on(key)).boxed()
}

fn set_op() -> BoxedStrategy<Op<'static>> {
    let key = || key(Kind::Set);
    let op = prop_oneof![
        4 => names().prop_map(|members| SetOp::Add { members }),
        1 => names().prop_map(|members| SetOp::Remove { members }),
        1 => (amount(), any::<u64>()).prop_map(|(count, seed)| SetOp::Pop { count, seed }),
        1 => (key(), name()).prop_map(|(target, member)| SetOp::Move { target, member }),
        1 => (operator(), vec(key(), 0..4)).prop_map(|(operator, sources)| SetOp::Combine { operator, sources }),
    ];
    (key(), op).prop_map(|(key, op)| op.on(key)).boxed()
}

fn sorted_set_op() -> BoxedStrategy<Op<'static>> {
    let sources = vec((prop_oneof![key(Kind::Set), key(Kind::SortedSet)], score()), 0..4);
    let key = || key(Kind::SortedSet);
    let add = |(members, scores, condition): (Vec<Name>, Vec<Score>, _)| SortedSetOp::Add {
        members: members.into_iter().zip(scores.into_iter().cycle()).collect(),
        condition,
    };
    let increment = |(member, by, condition)| SortedSetOp::Increment { member, by, condition };
    let pop = |(end, count, others)| SortedSetOp::Pop { end, count, others };
    let combine = |(operator, sources, aggregate)| SortedSetOp::Combine(Combination { operator, sources, aggregate });
    let part = |(source, range, is_reversed, offset, count)| SortedSetOp::Select {
        source,
        selection: Box::new(Selection { range, is_reversed, offset, count }),
    };
    let op = prop_oneof![
        6 => (names(), vec(score(), 1..4), condition()).prop_map(add),
        2 => (name(), score(), condition()).prop_map(increment),
        1 => names().prop_map(|members| SortedSetOp::Remove { members }),
        1 => range().prop_map(SortedSetOp::RemoveRange),
        1 => (end(), amount(), vec(key(), 0..3)).prop_map(pop),
        1 => (operator(), sources, select(vec![Aggregate::Sum, Aggregate::Min, Aggregate::Max])).prop_map(combine),
        1 => (key(), range(), any::<bool>(), amount(), amount()).prop_map(part),
    ];
    (key(), op).prop_map(|(key, op)| op.on(key)).boxed()
}

/// The clock advances by 1 with each entry.
fn op_of_any_type() -> BoxedStrategy<Op<'static>> {
    let key = || select(KEYS.to_vec());
    let copy = |(from, to, remove_source)| Op::Copy { from, to, if_absent: false, remove_source };
    prop_oneof![
        1 => key().prop_map(|key| Op::Append { key, value: b"v" }),
        2 => key().prop_map(|key| Op::Delete { keys: vec![key] }),
        2 => (key(), key(), any::<bool>()).prop_map(copy),
        3 => (key(), 1..100_u64).prop_map(|(key, deadline)| expire_at(key, deadline)),
    ]
    .boxed()
}

pub(super) fn op() -> impl Strategy<Value = Op<'static>> {
    prop_oneof![2 => hash_op(), 4 => list_op(), 3 => set_op(), 4 => sorted_set_op(), 2 => op_of_any_type()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// One replica has views and undone transactions. The other one changes everything in place,
    /// and restarts from a checkpoint.
    #[test]
    fn ops_do_what_the_model_does(steps in vec((op(), 0..10), 0..100)) {
        let (mut replica, mut twin, mut model) = (Replica::new(), Replica::new(), Model::default());
        let mut views = Vec::new();
        for (at, (op, before)) in steps.iter().enumerate() {
            replica.clock_ms += 1;
            twin.clock_ms += 1;
            match before {
                0 => views.push((replica.store.view(), model.clone())),
                1 => twin.store = from_checkpoint(&twin.store),
                2 => {
                    replica.run_and_undo(steps[at..].iter().take(1 + at % 8).map(|(op, _)| op.clone()).collect());
                    twin.index += 1;
                }
                _ => {}
            }
            let expire = |model: &mut Model, now| model.0.retain(|_, (_, at)| at.is_none_or(|at| at > now));
            expire(&mut model, replica.clock_ms);
            let outcome = replica.run(op);
            prop_assert_eq!(&outcome, &model.apply(op, &outcome), "{:?}", op);
            expire(&mut model, replica.clock_ms);
            prop_assert_eq!(&Model::of(&replica.store), &model, "{:?}", op);
            prop_assert_eq!((twin.run(op), twin.store.digest()), (outcome, replica.store.digest()));
        }
        for (view, model) in views {
            prop_assert_eq!(Model::of(&view), model);
        }
        check_copies(&replica.store);
        replica.run(&Op::Delete { keys: KEYS.to_vec() });
        prop_assert_eq!(replica.store.memory_bytes(), 0);
    }

    #[test]
    fn random_ranks_are_distinct_and_exist(count in amount(), len in 0..200_u64, seed in any::<u64>()) {
        let mut ranks: Vec<u64> = random_ranks(count, len, seed).collect();
        ranks.sort_unstable();
        prop_assert_eq!(ranks.len() as u64, count.min(len));
        prop_assert!(ranks.is_sorted_by(|a, b| a < b) && ranks.iter().all(|rank| *rank < len));
    }
}
