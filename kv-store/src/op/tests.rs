use std::ops::Bound;

use kv_wal::Index;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::condition::{Relation, Target};
use super::format::*;
use super::*;
use crate::base::limits::{
    KEY_BYTES_MAX, OP_BYTES_MAX, OP_KEYS_MAX, OpError, SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX,
    TRANSACTION_CONDITIONS_MAX, TRANSACTION_OPS_MAX, TRANSACTION_RANGES_MAX, VALUE_BYTES_MAX,
};
use crate::base::score::Score;
use crate::base::version::Version;
use crate::storage::digest::Sum;
use crate::types::hash::op::HashOp;
use crate::types::hyperloglog::op::HyperLogLogOp;
use crate::types::list::op::ListOp;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{SortedRange, SortedSetOp};
use crate::types::string::bit_field::{BitField, FieldChange, FieldOverflow};

const VERSION: Version = Version { index: Index::new(300), op: 2 };

fn put<'a>(condition: Condition<'a>, deadline: Expiry, want_previous: bool) -> Op<'a> {
    Op::Put { key: b"k", value: b"vw", condition, deadline, want_previous }
}

fn decimal(text: &str) -> Decimal {
    Decimal::parse(text.as_bytes()).unwrap()
}

/// Compares the encodings after the version byte. If this fails, replicas of different releases
/// apply different histories.
fn check_golden(level: u16, cases: &[(Op<'_>, &[u8])]) {
    for (op, body) in cases {
        let bytes = [&[2], *body].concat();
        assert_eq!(op.encode().unwrap(), bytes, "{op:?}");
        assert_eq!(Op::decode(&bytes).as_ref(), Ok(op));
        assert_eq!((op.level(), Op::level_of(&bytes)), (level, level), "{op:?}");
    }
}

#[test]
fn golden_bytes_of_level_1() {
    let compare = |target, relation| Compare { key: b"k", target, relation };
    let transaction = Op::Transaction {
        conditions: vec![
            compare(Target::Value(b"v"), Relation::Equal),
            compare(Target::Version(VERSION), Relation::NotEqual),
            compare(Target::Created(Index::new(9)), Relation::Less),
            compare(Target::Present, Relation::Greater),
        ],
        then: vec![Op::Get { key: b"k" }, Op::Clear],
        otherwise: vec![],
        failure: Failure::GoOn,
    };
    let deadline = |deadline, condition, want_value| Op::SetDeadline { key: b"k", deadline, condition, want_value };
    let cases: [(Op<'_>, &[u8]); _] = [
        (put(Condition::Always, Expiry::None, false), b"\x01\x00\x01k\x02vw"),
        (put(Condition::IfAbsent, Expiry::Keep, false), b"\x01\x09\x01k\x02vw"),
        (put(Condition::IfPresent, Expiry::At(300), true), b"\x01\x32\x01k\x02vw\xac\x02"),
        (put(Condition::IfValue(b"o"), Expiry::None, true), b"\x01\x23\x01k\x02vw\x01o"),
        (put(Condition::IfVersion(VERSION), Expiry::At(5), false), b"\x01\x14\x01k\x02vw\x05\xac\x02\x02"),
        (Op::Delete { keys: vec![b"a", b""] }, b"\x02\x02\x01a\x00"),
        (Op::Increment { key: b"n", by: -2 }, b"\x03\x01n\x03"),
        (Op::Append { key: b"k", value: b"v" }, b"\x04\x01k\x01v"),
        (Op::PutMany { pairs: vec![(b"k", b"v")], condition: PutManyCondition::Always }, b"\x05\x00\x01\x01k\x01v"),
        (Op::PutMany { pairs: vec![], condition: PutManyCondition::IfNonePresent }, b"\x05\x01\x00"),
        (Op::Clear, b"\x06"),
        (Op::Take { key: b"k" }, b"\x07\x01k"),
        (Op::DeleteRange { from: b"a", to: None }, b"\x08\x00\x01a"),
        (Op::DeleteRange { from: b"a", to: Some(b"b") }, b"\x08\x01\x01a\x01b"),
        (Op::IncrementDecimal { key: b"n", by: decimal("-0.25") }, b"\x09\x01n\x31\x02"),
        (Op::SetRange { key: b"k", offset: 300, value: b"v" }, b"\x0a\x01k\xac\x02\x01v"),
        (deadline(None, ExpiryCondition::Always, false), b"\x0b\x00\x01k"),
        (deadline(Some(7), ExpiryCondition::IfNone, false), b"\x0b\x09\x01k\x07"),
        (deadline(None, ExpiryCondition::IfAny, true), b"\x0b\x12\x01k"),
        (deadline(Some(7), ExpiryCondition::IfLater, false), b"\x0b\x0b\x01k\x07"),
        (deadline(Some(7), ExpiryCondition::IfEarlier, false), b"\x0b\x0c\x01k\x07"),
        (Op::Copy { from: b"a", to: b"b", if_absent: true, remove_source: false }, b"\x0c\x01\x01a\x01b"),
        (Op::Copy { from: b"a", to: b"b", if_absent: false, remove_source: true }, b"\x0c\x02\x01a\x01b"),
        (Op::Get { key: b"k" }, b"\x0d\x01k"),
        (Op::GetRange { key: b"k", first: 150, last: -1 }, b"\x11\x01k\xac\x02\x01"),
        (Op::Scan { from: b"a", to: Some(b"b"), limit: 300 }, b"\x0e\x01\x01a\x01b\xac\x02"),
        (Op::SetMemoryLimit { bytes: None }, b"\x0f\x00"),
        (Op::SetMemoryLimit { bytes: Some(300) }, b"\x0f\x01\xac\x02"),
        (
            transaction,
            b"\x10\x01\x04\x00\x00\x01k\x01v\x01\x01\x01k\xac\x02\x02\x02\x02\x01k\x09\x03\x03\x01k\x02\x0d\x01k\x06\x00",
        ),
    ];
    check_golden(1, &cases);
}

#[test]
fn golden_bytes_of_level_2() {
    let expire_in = |after_ms, condition, want_value| Op::ExpireIn { key: b"k", after_ms, condition, want_value };
    let in_300 = || put(Condition::IfAbsent, Expiry::In(300), false);
    let range = |to| Compare {
        key: b"k",
        target: Target::Range { to, sum: Sum::from_bytes([7; 32]) },
        relation: Relation::NotEqual,
    };
    let when = |to| transaction(vec![range(to)], vec![]);
    let many = |otherwise| Op::Transaction { conditions: vec![], then: vec![], otherwise, failure: Failure::Undo };
    check_golden(
        2,
        &[
            (in_300(), b"\x01\x19\x01k\x02vw\xac\x02"),
            (expire_in(150, ExpiryCondition::Always, false), b"\x12\x00\x01k\xac\x02"),
            (expire_in(-2, ExpiryCondition::IfEarlier, true), b"\x12\x14\x01k\x03"),
            (Op::Clock, b"\x13"),
            (when(None), &[&b"\x10\x00\x01\x04\x01\x01k\x00"[..], &[7; 32], &[0, 0]].concat()),
            (when(Some(b"l")), &[&b"\x10\x00\x01\x04\x01\x01k\x01\x01l"[..], &[7; 32], &[0, 0]].concat()),
            (many(vec![Op::Clear, in_300()]), b"\x10\x00\x00\x00\x02\x06\x01\x19\x01k\x02vw\xac\x02"),
        ],
    );
}

#[test]
fn golden_bytes_of_level_3() {
    let set = |value, is_rule| Op::SetSetting { name: b"s", value, is_rule };
    let under = |op| Op::UnderRules { rules: Index::new(300), op: Box::new(op) };
    let cases: [(Op<'_>, &[u8]); _] = [
        (set(None, false), b"\x14\x00\x01s"),
        (set(Some(b"vw"), true), b"\x14\x03\x01s\x02vw"),
        (under(Op::Get { key: b"k" }), b"\x15\xac\x02\x0d\x01k"),
        (under(set(None, true)), b"\x15\xac\x02\x14\x02\x01s"),
        (under(transaction(vec![], vec![Op::Clear])), b"\x15\xac\x02\x10\x00\x00\x01\x06\x00"),
    ];
    check_golden(3, &cases);
    for (op, _) in &cases {
        if let Op::UnderRules { rules, op: inner } = op {
            assert_eq!(Op::encode_under(*rules, &inner.encode().unwrap()), op.encode().unwrap());
        }
    }
}

#[test]
fn golden_bytes_of_level_5() {
    let part = |number, is_last, ops| Op::Part { number, is_last, ops };
    let cases: [(Op<'_>, &[u8]); _] = [
        (part(0, false, vec![Op::Clear, Op::Take { key: b"k" }]), b"\x20\x00\x00\x02\x06\x07\x01k"),
        (part(300, true, vec![]), b"\x20\x01\xac\x02\x00"),
    ];
    check_golden(5, &cases);
    assert!(Op::decode(b"\x02\x20\x01\x00\x01\x20\x01\x00\x00").is_err(), "parts do not nest");
}

#[test]
fn limits_hold_on_both_sides() {
    let key = vec![b'k'; KEY_BYTES_MAX + 1];
    let value = vec![b'v'; VALUE_BYTES_MAX + 1];
    let longest = Op::Append { key: &key[1..], value: &value[1..] }.encode().unwrap();
    assert!(Op::decode(&longest).is_ok());

    let too_long_key = OpError::KeyTooLong { bytes: KEY_BYTES_MAX + 1 };
    let too_long_value = OpError::ValueTooLong { bytes: VALUE_BYTES_MAX + 1 };
    let compare = |key, target| Compare { key, target, relation: Relation::Equal };
    let when = |compare| transaction(vec![compare], vec![]);
    let range = Target::Range { to: None, sum: Sum::ZERO };
    for (op, error) in [
        (Op::Increment { key: &key, by: 1 }, too_long_key),
        (Op::Take { key: &key }, too_long_key),
        (Op::DeleteRange { from: b"", to: Some(&key) }, too_long_key),
        (Op::Scan { from: &key, to: None, limit: 1 }, too_long_key),
        (Op::Copy { from: b"", to: &key, if_absent: false, remove_source: false }, too_long_key),
        (Op::PutMany { pairs: vec![(&key, b"")], condition: PutManyCondition::Always }, too_long_key),
        (when(compare(&key, Target::Present)), too_long_key),
        (when(compare(b"", Target::Range { to: Some(&key), sum: Sum::ZERO })), too_long_key),
        (when(compare(b"", Target::Value(&value))), too_long_value),
        (transaction(vec![], vec![Op::Append { key: b"", value: &value }]), too_long_value),
        (Op::SetRange { key: b"", offset: 0, value: &value }, too_long_value),
        (put(Condition::IfValue(&value), Expiry::None, false), too_long_value),
        (Op::Delete { keys: vec![b""; OP_KEYS_MAX + 1] }, OpError::TooManyKeys { count: OP_KEYS_MAX + 1 }),
        (
            transaction(vec![], vec![Op::Delete { keys: vec![b""; OP_KEYS_MAX / 2 + 1] }; 2]),
            OpError::TooManyKeys { count: OP_KEYS_MAX + 2 },
        ),
        (
            transaction(vec![], vec![Op::Clear; TRANSACTION_OPS_MAX + 1]),
            OpError::TooManyOps { count: TRANSACTION_OPS_MAX + 1 },
        ),
        (
            transaction(vec![compare(b"", Target::Present); TRANSACTION_CONDITIONS_MAX + 1], vec![]),
            OpError::TooManyConditions { count: TRANSACTION_CONDITIONS_MAX + 1 },
        ),
        (
            transaction(vec![compare(b"", range); TRANSACTION_RANGES_MAX + 1], vec![]),
            OpError::TooManyRanges { count: TRANSACTION_RANGES_MAX + 1 },
        ),
    ] {
        assert_eq!(op.encode(), Err(error));
    }
    let setting = |name, value| Op::SetSetting { name, value, is_rule: false }.encode();
    let (name, text) = (&key[..SETTING_NAME_BYTES_MAX + 1], &value[..SETTINGS_BYTES_MAX + 1]);
    assert!(setting(&name[1..], Some(&text[1..])).is_ok());
    assert_eq!(setting(name, None), Err(OpError::SettingNameTooLong { bytes: SETTING_NAME_BYTES_MAX + 1 }));
    assert_eq!(setting(b"", Some(text)), Err(OpError::SettingTooLong { bytes: SETTINGS_BYTES_MAX + 1 }));
    let too_long = Op::PutMany { pairs: vec![(b"k", &value[1..]); 2], condition: PutManyCondition::Always }.encode();
    assert!(matches!(too_long, Err(OpError::TooLong { .. })));
    assert!(matches!(Op::decode(&vec![2; OP_BYTES_MAX + 1]), Err(OpError::TooLong { .. })));
}

/// A claimed count or length must not allocate memory unless the bytes are there.
#[test]
fn claimed_lengths_are_checked_before_memory_is_allocated() {
    for (bytes, error) in [
        (&b"\x02\x02\xff\xff\xff\xff\x0f"[..], OpError::TooManyKeys { count: u32::MAX as usize }),
        (b"\x02\x02\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", OpError::TooManyKeys { count: usize::MAX }),
        (b"\x02\x02\xff\x07", OpError::Malformed),
        (b"\x02\x07\xff\xff\xff\x7f", OpError::KeyTooLong { bytes: 0x0FFF_FFFF }),
        (b"\x02\x04\x00\xff\xff\xff\x7f", OpError::ValueTooLong { bytes: 0x0FFF_FFFF }),
        (b"\x02\x10\x00\xff\xff\xff\x7f", OpError::TooManyConditions { count: 0x0FFF_FFFF }),
        (b"\x02\x10\x00\x00\xff\xff\xff\x7f", OpError::TooManyOps { count: 0x0FFF_FFFF }),
        (b"\x02\x10\x00\x00\x01\x06\x80\x80\x40", OpError::TooManyOps { count: TRANSACTION_OPS_MAX + 1 }),
    ] {
        assert_eq!(Op::decode(bytes), Err(error));
    }
}

#[test]
fn the_error_names_what_is_unknown() {
    for (bytes, error) in [
        (&b""[..], OpError::Malformed),
        (b"\x02", OpError::Malformed),
        (b"\x01\x06", OpError::UnknownVersion { found: 1 }),
        (b"\x03\x06", OpError::UnknownVersion { found: 3 }),
        (b"\x02\x63", OpError::UnknownTag { found: 99 }),
        (b"\x02\x01\x05\x00\x00", OpError::UnknownFlags { found: 5 }),
        (b"\x02\x12\x08\x00\x00", OpError::UnknownFlags { found: 8 }),
        (b"\x02\x10\x00\x01\x06\x00\x00", OpError::UnknownFlags { found: 6 }),
        (b"\x02\x01\x40\x00\x00", OpError::UnknownFlags { found: 0x40 }),
        (b"\x02\x0c\x04", OpError::UnknownFlags { found: 4 }),
        (b"\x02\x06\x00", OpError::Trailing { bytes: 1 }),
        // The length 1 in two bytes, and a decimal number that ends in a zero.
        (b"\x02\x07\x81\x00k", OpError::Malformed),
        (b"\x02\x09\x01n\x14\x01", OpError::Malformed),
    ] {
        assert_eq!(Op::decode(bytes), Err(error));
    }
}

#[test]
fn transactions_do_not_nest() {
    let nested = transaction(vec![], vec![transaction(vec![], vec![])]);
    assert_eq!(nested.encode(), Err(OpError::NotInTransaction { tag: TAG_TRANSACTION }));
    let limit = transaction(vec![], vec![Op::SetMemoryLimit { bytes: None }]);
    assert_eq!(limit.encode(), Err(OpError::NotInTransaction { tag: TAG_SET_MEMORY_LIMIT }));
    for (op, tag) in [
        (Op::SetSetting { name: b"s", value: None, is_rule: false }, TAG_SET_SETTING),
        (Op::UnderRules { rules: Index::ZERO, op: Box::new(Op::Clear) }, TAG_UNDER_RULES),
    ] {
        assert_eq!(transaction(vec![], vec![op]).encode(), Err(OpError::NotInTransaction { tag }));
    }
    let under = |op| Op::UnderRules { rules: Index::ZERO, op: Box::new(op) };
    assert_eq!(under(under(Op::Clear)).encode(), Err(OpError::NotInTransaction { tag: TAG_UNDER_RULES }));
    assert_eq!(
        Op::decode(&[2, TAG_UNDER_RULES, 0, TAG_UNDER_RULES, 0, 6]),
        Err(OpError::UnknownTag { found: TAG_UNDER_RULES })
    );
    // Nested as deeply as the limit on bytes allows.
    let deep = [&[2][..], &[TAG_TRANSACTION, 0, 0, 1].repeat(1 << 20)].concat();
    assert_eq!(Op::decode(&deep), Err(OpError::NotInTransaction { tag: TAG_TRANSACTION }));
}

#[test]
fn golden_bytes_of_spaces_and_bits() {
    let (key, space, pairs) = (&b"k"[..], Space::new(300), vec![(&b"k"[..], &b"v"[..])]);
    let field = BitField { offset: 300, bits: 7, is_signed: true };
    let steps = vec![BitStep { field, change: FieldChange::Add(-2), overflow: FieldOverflow::Fail }];
    let (all, earlier) = (PutManyCondition::IfAllPresent, ExpiryCondition::IfAnyAndEarlier);
    let watched = Compare { key, target: Target::VersionIn(space, VERSION), relation: Relation::Equal };
    check_golden(
        4,
        &[
            (Op::Clear.in_space(space), b"\x16\xac\x02\x06"),
            (Op::ClearAll, b"\x17"),
            (Op::SwapSpaces { a: Space::ZERO, b: space }, b"\x18\x00\xac\x02"),
            (
                Op::CopyToSpace { from: key, space, to: b"t", if_absent: true, remove_source: false },
                b"\x19\x01\x01k\x01t\xac\x02",
            ),
            (
                Op::PutManyUntil { pairs: pairs.clone(), condition: all, deadline: Expiry::In(9) },
                b"\x1a\x1a\x01\x01k\x01v\x09",
            ),
            (Op::PutMany { pairs, condition: all }, b"\x05\x02\x01\x01k\x01v"),
            (Op::ChangeBits { key, steps }, b"\x1b\x01k\x01\x1a\x07\xac\x02\x03"),
            (Op::CombineBits { key, operator: BitOperator::Nor, sources: vec![b"s"] }, b"\x1c\x03\x01k\x01\x01s"),
            (Op::ExpireIn { key, after_ms: 1, condition: earlier, want_value: false }, b"\x12\x05\x01k\x02"),
            (transaction(vec![watched], vec![]), b"\x10\x00\x01\x05\x00\x01k\xac\x02\xac\x02\x02\x00\x00"),
        ],
    );
    assert_eq!(Op::encode_in(space, &Op::Clear.encode().unwrap()), b"\x02\x16\xac\x02\x06");
    assert_eq!([1 << 16, 70_000].map(|count| transaction(vec![], vec![Op::Clear; count]).level()), [1, 4]);
    let deep = [&[2][..], &[TAG_IN_SPACE, 1].repeat(1 << 20)].concat();
    assert_eq!(Op::decode(&deep), Err(OpError::NotInTransaction { tag: TAG_IN_SPACE }));
}

#[test]
fn golden_bytes_of_a_read_of_a_length() {
    let length = |kind| Op::GetLength { key: b"k", kind };
    check_golden(9, &[(length(crate::Kind::String), b"\x23\x00\x01k"), (length(crate::Kind::Hash), b"\x23\x01\x01k")]);
    assert_eq!(Op::decode(b"\x02\x23\x3f\x01k"), Err(OpError::Malformed));

    assert_eq!(Op::first_key_of(b"\x02\x23\x01\x01k"), Some(&b"k"[..]));

    // A proxy's request keeps its shape when the level rises.
    let kind_of = |op: Op<'_>| super::peek::kind_of_op(&op.encode().unwrap());
    assert_eq!(kind_of(length(crate::Kind::String)), kind_of(Op::Get { key: b"k" }));
    assert_eq!(kind_of(length(crate::Kind::Stream)), kind_of(Op::GetElements { key: b"k" }));
}

#[test]
fn golden_bytes_of_logged_reads_rebuilds_and_hyperloglogs() {
    let rebuild = |ops| Op::Rebuild { key: b"k", origin: Origin::GeoSearch, if_absent: true, ops };
    let add = |key| SetOp::Add { members: vec![b"m"] }.on(key);
    let get = Op::GetElements { key: b"k" };
    check_golden(
        5,
        &[
            (get.clone(), b"\x21\x01k"),
            (get.clone().in_space(Space::new(1)), b"\x16\x01\x21\x01k"),
            (
                Op::Transaction {
                    conditions: vec![],
                    then: vec![get],
                    otherwise: vec![],
                    failure: Failure::GoOnWithinLimits,
                },
                b"\x10\x02\x00\x01\x21\x01k\x00",
            ),
            (rebuild(vec![add(b"k")]), b"\x22\x06\x01k\x01\x1d\x01k\x03\x00\x01\x01m"),
            (HyperLogLogOp::Add { hashes: vec![258] }.on(b"k"), b"\x1d\x01k\x06\x00\x01\x02\x01\0\0\0\0\0\0"),
            (
                HyperLogLogOp::Merge { sources: vec![b"s"] }.on(b"k").in_space(Space::new(1)),
                b"\x16\x01\x1d\x01k\x06\x01\x01\x01s",
            ),
        ],
    );
    for other in [add(b"other"), SetOp::Move { target: b"t", member: b"m" }.on(b"k"), Op::Clear, rebuild(vec![])] {
        let bytes = [b"\x02\x22\x00\x01k\x01", &other.encode().unwrap()[1..]].concat();
        let refusal = OpError::NotInTransaction { tag: other.tag() };
        assert_eq!((Op::decode(&bytes), rebuild(vec![other]).encode()), (Err(refusal), Err(refusal)));
    }
}

fn transaction<'a>(conditions: Vec<Compare<'a>>, then: Vec<Op<'a>>) -> Op<'a> {
    Op::Transaction { conditions, then, otherwise: vec![], failure: Failure::Undo }
}

/// Owns the data that an op borrows.
#[derive(Clone, Debug)]
struct Material {
    tag: u8,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    number: i64,
    choice: u8,
    deadline: Option<u64>,
    flag: bool,
}

impl Material {
    fn op(&self) -> Op<'_> {
        let (key, value) = self.pairs.first().map_or((&b""[..], &b""[..]), |(k, v)| (k, v));
        let (flag, offset) = (self.flag, self.number.cast_unsigned());
        let to = flag.then_some(value);
        let version = Version { index: Index::new(offset), op: self.choice.into() };
        match self.tag {
            TAG_PUT => {
                let conditions = [
                    Condition::Always,
                    Condition::IfAbsent,
                    Condition::IfPresent,
                    Condition::IfValue(value),
                    Condition::IfVersion(version),
                ];
                let deadline = self.deadline.map_or(Expiry::None, Expiry::At);
                let deadline = match offset % 4 {
                    0 => Expiry::Keep,
                    1 => Expiry::In(offset),
                    _ => deadline,
                };
                let condition = conditions[usize::from(self.choice)];
                Op::Put { key, value, condition, deadline, want_previous: flag }
            }
            TAG_DELETE => Op::Delete { keys: self.pairs.iter().map(|(key, _)| &key[..]).collect() },
            TAG_INCREMENT => Op::Increment { key, by: self.number },
            TAG_APPEND => Op::Append { key, value },
            TAG_PUT_MANY => {
                let condition = if flag { PutManyCondition::IfNonePresent } else { PutManyCondition::Always };
                Op::PutMany { pairs: self.pairs.iter().map(|(k, v)| (&k[..], &v[..])).collect(), condition }
            }
            TAG_TAKE => Op::Take { key },
            TAG_DELETE_RANGE => Op::DeleteRange { from: key, to },
            TAG_INCREMENT_DECIMAL => {
                Op::IncrementDecimal { key, by: Decimal::new(self.number.into(), self.choice).unwrap() }
            }
            TAG_SET_RANGE => Op::SetRange { key, offset, value },
            TAG_SET_EXPIRY => {
                Op::SetDeadline { key, deadline: self.deadline, condition: self.expiry_condition(), want_value: flag }
            }
            TAG_EXPIRE_IN => {
                Op::ExpireIn { key, after_ms: self.number, condition: self.expiry_condition(), want_value: flag }
            }
            TAG_CLOCK => Op::Clock,
            TAG_COPY => Op::Copy { from: key, to: value, if_absent: flag, remove_source: self.choice == 0 },
            TAG_GET => Op::Get { key },
            TAG_GET_RANGE => Op::GetRange { key, first: self.number, last: -i64::from(self.choice) },
            TAG_SCAN => Op::Scan { from: key, to, limit: offset as u32 },
            TAG_SET_MEMORY_LIMIT => Op::SetMemoryLimit { bytes: self.deadline },
            TAG_SET_SETTING => Op::SetSetting { name: key, value: to, is_rule: self.choice == 0 },
            TAG_CLEAR => Op::Clear,
            _ => self.op_of_level_4(key, value),
        }
    }

    fn op_of_level_4<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        let (choice, space) = (usize::from(self.choice), Space::new(self.number as u32));
        match self.tag {
            TAG_IN_SPACE => Op::InSpace { space, op: Box::new(Op::Append { key, value }) },
            TAG_SWAP_SPACES => Op::SwapSpaces { a: space, b: Space::new(self.choice.into()) },
            TAG_COPY_TO_SPACE => {
                Op::CopyToSpace { from: key, space, to: value, if_absent: self.flag, remove_source: choice == 0 }
            }
            TAG_PUT_MANY_UNTIL => Op::PutManyUntil {
                pairs: self.pairs.iter().map(|(k, v)| (&k[..], &v[..])).collect(),
                condition: [PutManyCondition::IfNonePresent, PutManyCondition::IfAllPresent][choice % 2],
                deadline: self.deadline.map_or(Expiry::Keep, if self.flag { Expiry::At } else { Expiry::In }),
            },
            TAG_CHANGE_BITS => {
                let field = BitField { offset: space.get() >> 6, bits: self.choice + 1, is_signed: self.flag };
                let change = [FieldChange::None, FieldChange::Set(self.number), FieldChange::Add(-1)][choice % 3];
                let overflow = [FieldOverflow::Wrap, FieldOverflow::Saturate, FieldOverflow::Fail][choice / 2];
                Op::ChangeBits { key, steps: vec![BitStep { field, change, overflow }; self.pairs.len()] }
            }
            TAG_COMBINE_BITS => {
                let operator = [BitOperator::And, BitOperator::Or, BitOperator::Xor, BitOperator::Nor][choice % 4];
                Op::CombineBits { key, operator, sources: self.pairs.iter().map(|(_, key)| &key[..]).collect() }
            }
            TAG_COLLECTION => self.op_on_collection(key, value),
            _ => Op::ClearAll,
        }
    }

    fn op_on_collection<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        let fields = self.pairs.iter().map(|(field, value)| (&field[..], &value[..]));
        let score = Score::new(f64::from_bits(self.number.cast_unsigned())).unwrap_or(Score::ZERO);
        let range = SortedRange::Scores(Bound::Excluded(score), Bound::Unbounded);
        match self.choice {
            0 => HashOp::Set { fields: fields.collect(), if_absent: self.flag }.on(key),
            1 => ListOp::Replace { index: self.number, value }.on(key),
            2 => SetOp::Add { members: fields.map(|(_, member)| member).collect() }.on(key),
            3 => SortedSetOp::Increment { member: value, by: score, condition: Default::default() }.on(key),
            _ => SortedSetOp::RemoveRange(range).on(key),
        }
    }

    fn expiry_condition(&self) -> ExpiryCondition {
        use ExpiryCondition::{Always, IfAny, IfEarlier, IfLater, IfNone};
        [Always, IfNone, IfAny, IfLater, IfEarlier][usize::from(self.choice)]
    }

    fn compare(&self) -> Compare<'_> {
        let (key, value) = self.pairs.first().map_or((&b""[..], &b""[..]), |(k, v)| (k, v));
        let index = Index::new(self.number.cast_unsigned());
        let version = Version { index, op: self.choice.into() };
        let range = Target::Range { to: self.flag.then_some(value), sum: Sum::from_bytes([self.choice; 32]) };
        let targets = [Target::Value(value), Target::Version(version), Target::Created(index), Target::Present, range];
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let target = targets[usize::from(self.choice)];
        Compare { key, target, relation: relations[usize::from(self.tag % 4)] }
    }
}

fn material() -> impl Strategy<Value = Material> {
    let pairs = vec((vec(any::<u8>(), 0..20), vec(any::<u8>(), 0..20)), 0..5);
    (TAG_PUT..=TAG_COLLECTION, pairs, any::<i64>(), 0u8..5, option::of(any::<u64>()), any::<bool>()).prop_map(
        |(tag, pairs, number, choice, deadline, flag)| Material { tag, pairs, number, choice, deadline, flag },
    )
}

fn check_round_trip(op: &Op<'_>) {
    let bytes = op.encode().unwrap();
    assert_eq!(Op::decode(&bytes).unwrap(), *op);
    assert_eq!((Op::level_of(&bytes), Op::may_be_slow(&bytes)), (op.level(), op.is_slow()));
    assert_eq!(Op::first_key_of(&bytes), first_key(op));
    for cut in 0..bytes.len() {
        assert!(Op::decode(&bytes[..cut]).is_err());
        assert!(Op::first_key_of(&bytes[..cut]).is_none_or(|key| Some(key) == first_key(op)));
    }
}

fn first_key<'a>(op: &Op<'a>) -> Option<&'a [u8]> {
    match op {
        Op::Put { key, .. } | Op::Append { key, .. } | Op::SetRange { key, .. } => Some(key),
        Op::Get { key } | Op::GetRange { key, .. } | Op::Take { key } | Op::Copy { from: key, .. } => Some(key),
        Op::Increment { key, .. } | Op::IncrementDecimal { key, .. } => Some(key),
        Op::SetDeadline { key, .. } | Op::ExpireIn { key, .. } => Some(key),
        Op::Delete { keys } => keys.first().copied(),
        Op::PutMany { pairs, .. } | Op::PutManyUntil { pairs, .. } => pairs.first().map(|(key, _)| *key),
        Op::UnderRules { op, .. } | Op::InSpace { space: Space::ZERO, op } => first_key(op),
        Op::ChangeBits { key, .. } | Op::CombineBits { key, .. } | Op::CopyToSpace { from: key, .. } => Some(key),
        Op::Collection { key, .. } | Op::GetElements { key } | Op::GetLength { key, .. } => Some(key),
        Op::Rebuild { .. } => None,
        Op::InSpace { .. } | Op::ClearAll | Op::SwapSpaces { .. } | Op::Publish { .. } => None,
        Op::DeleteRange { .. } | Op::Scan { .. } | Op::Clear | Op::Clock | Op::Transaction { .. } => None,
        Op::SetMemoryLimit { .. } | Op::SetSetting { .. } | Op::Evict { .. } | Op::Part { .. } => None,
    }
}

proptest! {
    #[test]
    fn every_op_survives_its_bytes_and_every_cut_is_refused(material in material()) {
        check_round_trip(&material.op());
        let rules = Index::new(material.number.cast_unsigned());
        check_round_trip(&Op::UnderRules { rules, op: Box::new(material.op()) });
    }

    #[test]
    fn every_transaction_survives_its_bytes(many in vec(material(), 0..12), split in 0usize..12, failure in 0..4usize) {
        let ops = || many.iter().filter(|one| ![TAG_SET_MEMORY_LIMIT, TAG_SET_SETTING].contains(&one.tag)).map(Material::op);
        check_round_trip(&Op::Part { number: split as u32, is_last: failure < 2, ops: ops().collect() });
        check_round_trip(&Op::Transaction {
            conditions: many.iter().map(Material::compare).collect(),
            then: ops().take(split).collect(),
            otherwise: ops().skip(split).collect(),
            failure: [Failure::Undo, Failure::GoOn, Failure::GoOnWithinLimits, Failure::UndoWithoutMemoryLimit][failure],
        });
    }

    #[test]
    fn decoded_ops_encode_to_the_same_bytes(tag in 0..TAG_UNDER_RULES + 2, body in vec(prop_oneof![0u8..8, any::<u8>()], 0..40)) {
        let bytes = [&[2, tag][..], &body].concat();
        if let Ok(op) = Op::decode(&bytes) {
            prop_assert_eq!(op.encode().unwrap(), bytes);
        }
    }

    /// If one byte changes, decoding fails or gives another op in its canonical encoding.
    #[test]
    fn damaged_bytes_are_refused_or_canonical(material in material(), at in any::<usize>(), byte in any::<u8>()) {
        let mut bytes = material.op().encode().unwrap();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(op) = Op::decode(&bytes) {
            prop_assert_eq!(op.encode().unwrap(), bytes);
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..100)) {
        let _ = Op::decode(&bytes);
    }
}
