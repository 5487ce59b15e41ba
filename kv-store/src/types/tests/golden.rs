//! If one of these fails, replicas of different releases apply different histories.

use super::*;
use crate::base::ranks::{End, random_ranks};
use crate::base::score::Score;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp};

fn check(kind: u8, cases: &[(Op<'_>, &[u8])]) {
    check_at_level(4, kind, cases);
}

fn check_at_level(level: u16, kind: u8, cases: &[(Op<'_>, &[u8])]) {
    for (op, body) in cases {
        let bytes = [&[2, 29, 1, b'k', kind], *body].concat();
        assert_eq!(op.encode().unwrap(), bytes, "{op:?}");
        assert_eq!(Op::decode(&bytes).as_ref(), Ok(op));
        assert_eq!((op.level(), Op::level_of(&bytes), Op::first_key_of(&bytes)), (level, level, Some(&b"k"[..])));
        assert_eq!(Op::may_combine(&bytes), ["Combine", "Select"].iter().any(|name| format!("{op:?}").contains(name)));
        assert!((0..bytes.len()).all(|end| Op::decode(&bytes[..end]).is_err()), "{op:?}");
    }
}

#[test]
fn bytes_of_hash_ops() {
    let cases: [(_, &[u8]); _] = [
        (HashOp::Set { fields: vec![(b"f", b"vw")], if_absent: true }, b"\x00\x01\x01\x01f\x02vw"),
        (HashOp::Remove { fields: vec![b"f", b""] }, b"\x01\x02\x01f\x00"),
        (HashOp::Increment { field: b"f", by: -2 }, b"\x02\x01f\x03"),
        (HashOp::IncrementDecimal { field: b"f", by: Decimal::parse(b"-0.25").unwrap() }, b"\x03\x01f\x31\x02"),
    ];
    check(1, &cases.map(|(op, body)| (op.on(b"k"), body)));
    check_at_level(5, 1, &[(HashOp::Take { fields: vec![b"f", b""] }.on(b"k"), b"\x05\x02\x01f\x00")]);
}

#[test]
fn bytes_of_list_ops() {
    let cases: [(_, &[u8]); _] = [
        (ListOp::Push { end: End::Back, values: vec![b"v"], if_present: false }, b"\x00\x01\x00\x01\x01v"),
        (ListOp::Pop { end: End::Front, count: 300, others: vec![b"l"] }, b"\x01\x00\xac\x02\x01\x01l"),
        (ListOp::Move { from: End::Back, target: b"l", to: End::Front }, b"\x02\x01\x01l\x00"),
        (ListOp::Replace { index: -1, value: b"v" }, b"\x03\x01\x01v"),
        (ListOp::Insert { side: End::Back, pivot: b"p", value: b"v" }, b"\x04\x01\x01p\x01v"),
        (ListOp::Remove { from: End::Front, count: 2, value: b"v" }, b"\x05\x00\x02\x01v"),
        (ListOp::Trim { first: 1, last: -2 }, b"\x06\x02\x03"),
    ];
    check(2, &cases.map(|(op, body)| (op.on(b"k"), body)));
}

#[test]
fn bytes_of_set_ops() {
    let cases: [(_, &[u8]); _] = [
        (SetOp::Add { members: vec![b"m"] }, b"\x00\x01\x01m"),
        (SetOp::Remove { members: vec![b"m"] }, b"\x01\x01\x01m"),
        (SetOp::Pop { count: 2, seed: 300 }, b"\x02\x02\xac\x02"),
        (SetOp::Move { target: b"l", member: b"m" }, b"\x03\x01l\x01m"),
        (SetOp::Combine { operator: SetOperator::Difference, sources: vec![b"l"] }, b"\x04\x02\x01\x01l"),
    ];
    check(3, &cases.map(|(op, body)| (op.on(b"k"), body)));
}

#[test]
fn bytes_of_sorted_set_ops() {
    let condition = ScoreCondition { adds_none: true, lowers_none: true, raises_none: false };
    let lowering = ScoreCondition { raises_none: true, ..ScoreCondition::default() };
    let sources = vec![(&b"l"[..], Score::ZERO)];
    let combination = Combination { operator: SetOperator::Intersection, sources, aggregate: Aggregate::Max };
    let range = SortedRange::Members(Bound::Included(b"a"), Bound::Excluded(b"b"));
    let selection = Box::new(Selection { range, is_reversed: true, offset: 2, count: 3 });
    let cases: [(_, &[u8]); _] = [
        (SortedSetOp::Add { members: vec![(b"m", Score::ONE)], condition }, b"\x00\x03\x01\x01m\xbf\xf0\0\0\0\0\0\0"),
        (
            SortedSetOp::Increment { member: b"m", by: Score::new(-1.0).unwrap(), condition: lowering },
            b"\x01\x04\x01m\x40\x0f\xff\xff\xff\xff\xff\xff",
        ),
        (SortedSetOp::Remove { members: vec![b"m"] }, b"\x02\x01\x01m"),
        (SortedSetOp::RemoveRange(SortedRange::Indexes(1, -2)), b"\x03\x00\x02\x03"),
        (
            SortedSetOp::RemoveRange(SortedRange::Scores(Bound::Unbounded, Bound::Excluded(Score::ZERO))),
            b"\x03\x01\x00\x02\x80\0\0\0\0\0\0\0",
        ),
        (SortedSetOp::Pop { end: End::Back, count: 2, others: vec![b"l"] }, b"\x04\x01\x02\x01\x01l"),
        (SortedSetOp::Combine(combination), b"\x05\x01\x02\x01\x01l\x80\0\0\0\0\0\0\0"),
        (SortedSetOp::Select { source: b"l", selection }, b"\x06\x01l\x02\x01\x01a\x02\x01b\x01\x02\x03"),
    ];
    check(4, &cases.map(|(op, body)| (op.on(b"k"), body)));
}

/// The first number is that of the reference implementation.
#[test]
fn the_random_numbers_are_those_of_split_mix() {
    assert_eq!(random_ranks(1, u64::MAX, 0).next(), Some(0xe220_a839_7b1d_cdaf));
}
