//! Hashes of short fields and sets of integers, which stay packed and in order beyond 2 KiB and
//! beyond 128 elements.

use std::collections::BTreeSet;
use std::convert::Infallible;

use super::*;
use crate::base::levels::{LONG_HASHES_SINCE, WIDE_SINCE};
use crate::description::{Extent, describe, whole_outcome};
use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
use crate::storage::digest::HashFunction;
use crate::storage::packed::{self};
use crate::types::hash::HashRef;
use crate::types::set::SetRef;

const VALUE: &[u8] = &[b'v'; 64];

/// The most names that a packed hash has at a level. They have 64 bytes, and no order.
fn names(level: u16) -> Vec<Vec<u8>> {
    (0..if level < WIDE_SINCE { 128 } else { 512 })
        .map(|number| format!("{:064}", number * 37 % 1009).into_bytes())
        .collect()
}

fn set<'a>(name: &'a [u8], value: &'a [u8]) -> Op<'a> {
    HashOp::Set { fields: vec![(name, value)], if_absent: false }.on(b"k")
}

fn longest(level: u16) -> Replica {
    let mut replica = Replica::new();
    replica.store.set_level(level);
    for name in names(level) {
        replica.run(&set(&name, VALUE));
    }
    replica
}

fn order(store: &Store) -> Vec<Vec<u8>> {
    HashRef::of(store.get(b"k")).unwrap().iter().map(|(name, _)| name.to_vec()).collect()
}

/// The format versions of its checkpoint and its backup.
fn versions(store: &Store) -> [u8; 2] {
    let mut file = Vec::new();
    checkpoint::write(store, &CheckpointMeta::default(), &mut file).unwrap();
    [file[8], backup_of(store.view()).next().unwrap()[8]]
}

#[test]
fn the_order_outlasts_changes_and_every_copy() {
    check_order(LONG_HASHES_SINCE, [6, 5]);
    check_order(WIDE_SINCE, [7, 6]);
}

fn check_order(level: u16, expected_versions: [u8; 2]) {
    let mut replica = longest(level);
    let mut names = names(level);
    replica.run(&set(&names[5], b"7"));
    replica.run(&HashOp::Increment { field: &names[5], by: 1000 }.on(b"k"));
    replica.run(&set(&names[127], VALUE));
    replica.run(&HashOp::Remove { fields: vec![&names[0]] }.on(b"k"));
    replica.run(&set(&names[0], b""));
    names.rotate_left(1);

    let mut described = Replica::new();
    let mut run = |op: Op<'_>| {
        described.run(&op);
        Ok::<_, Infallible>(())
    };
    let stored = replica.store.get(b"k").unwrap();
    describe(stored, Extent::Whole, &mut |piece| piece.for_each_op(b"k", Store::LEVEL_MAX, 0, &mut run)).unwrap();
    assert_eq!(order(&described.store), names);

    let mut recalled = Vec::new();
    whole_outcome::encode(&Outcome::Value(Some(stored.to_stored_with_elements())), &mut recalled);
    let Some(Outcome::Value(Some(recalled))) = whole_outcome::decode(&recalled.into()) else { panic!("it is a value") };
    assert!(HashRef::of(Some(recalled.as_ref())).unwrap().iter().map(|(name, _)| name).eq(slices(&names)));

    for function in [HashFunction::Sha256, HashFunction::Highway] {
        let value = Some(function.name().as_bytes());
        replica.run(&Op::SetSetting { name: HASH_FUNCTION_SETTING, value, is_rule: false });
        let loaded = from_checkpoint(&replica.store);
        assert_eq!(loaded.digest(), replica.store.digest());
        for copy in [replica.store.fork(), loaded, from_backup(replica.store.view())] {
            assert_eq!((order(&copy), versions(&copy)), (names.clone(), expected_versions));
        }
    }
}

#[test]
fn one_more_field_or_a_longer_one_makes_it_large() {
    for level in [LONG_HASHES_SINCE, WIDE_SINCE] {
        let names = names(level);
        let expire =
            HashOp::Expire { fields: vec![&names[0]], deadline: Expiry::In(9), condition: ExpiryCondition::Always };
        for op in [set(b"more", b""), set(&names[0], &[0; 65]), expire.on(b"k")] {
            let mut replica = longest(level);
            replica.run(&op);
            assert!(!replica.is_packed() && order(&replica.store).len() >= names.len(), "{op:?}");
        }
    }

    let names = names(LONG_HASHES_SINCE);
    let mut replica = Replica::new();
    replica.run(&set(&[0; 65], b""));
    for name in &names[..20] {
        replica.run(&set(name, VALUE));
    }
    assert!(!replica.is_packed());
}

#[test]
fn earlier_releases_can_read_files_until_there_is_one() {
    let earlier = longest(LONG_HASHES_SINCE - 1);
    assert_eq!((earlier.is_packed(), versions(&earlier.store)), (false, [4, 2]));

    let names = names(WIDE_SINCE);
    let mut replica = Replica::with(Kind::Hash, 1);
    replica.run_and_undo(names[..200].iter().map(|name| set(name, VALUE)).collect());
    assert_eq!(versions(&replica.store), [4, 2]);

    let mut emptied = longest(LONG_HASHES_SINCE);
    emptied.run(&Op::Clear);
    assert_eq!(versions(&emptied.store), [6, 2]);

    let mut shrunk = longest(WIDE_SINCE);
    shrunk.run(&HashOp::Remove { fields: slices(&names[128..]) }.on(b"k"));
    assert_eq!((order(&from_backup(shrunk.store.view())), versions(&shrunk.store)), (names[..128].to_vec(), [7, 5]));
}

#[test]
fn a_file_may_have_only_short_fields_in_one() {
    let filled = |kind: Kind, names: &[Vec<u8>], value: &[u8]| {
        let mut bytes = packed::empty(kind).to_vec();
        names.iter().for_each(|name| packed::splice(&mut bytes, 0..0, Some((name, value))));
        bytes
    };
    for names in [names(LONG_HASHES_SINCE), names(WIDE_SINCE), numbers(129)] {
        let cases = [(Kind::Hash, VALUE), (Kind::Hash, &[0; 65]), (Kind::Set, b"")];
        assert_eq!(cases.map(|(kind, value)| packed::is_valid(&filled(kind, &names, value))), [true, false, false]);
    }

    assert_eq!(filled(Kind::Hash, &numbers(258), b"")[..3], [65, 2, 1]);
    for invalid in [&filled(Kind::Hash, &numbers(513), b"")[..], b"\x41\x01", b"\x41\x01\x00\x01a\x00"] {
        assert!(!packed::is_valid(invalid), "{invalid:?}");
    }
}

/// Integers of all lengths and both signs.
fn integer(number: i64) -> i64 {
    [0, i64::MIN, i64::MAX].get(number as usize).copied().unwrap_or((number * 37 % 1009 - 504) << (number % 50))
}

#[test]
fn a_set_of_up_to_512_integers_stays_packed_and_sorted() {
    let mut replica = Replica::new();
    let mut twin = BTreeSet::new();
    let mut rng = 7;
    for step in 0..3000 {
        let number = integer((crate::base::ranks::split_mix(&mut rng) % 512) as i64);
        let text = number.to_string();
        let members = vec![text.as_bytes()];
        // It grows beyond the usual limits, and shrinks below them again.
        let (op, is_changed) = match step < 1500 {
            true => (SetOp::Add { members }, twin.insert(number)),
            false => (SetOp::Remove { members }, twin.remove(&number)),
        };
        assert_eq!(replica.run(&op.on(b"k")), Outcome::Count(is_changed.into()));

        if step % 100 == 99 {
            let set = SetRef::of(replica.store.get(b"k")).unwrap();
            assert!(set.iter().map(<[u8]>::to_vec).eq(twin.iter().map(|number| number.to_string().into_bytes())));
            assert!(["", "-", "-0", "00", "x", "\0"].iter().all(|other| !set.contains(other.as_bytes())));
            assert!(replica.is_packed());
            check_copies(&replica.store);
        }
        if step == 1499 {
            assert_eq!((twin.len() > 400, versions(&replica.store)), (true, [7, 6]));
        }
    }
}

#[test]
fn any_other_set_becomes_large() {
    let texts =
        |count: i64, factor: i64| (1..=count).map(|at| (at * factor).to_string().into_bytes()).collect::<Vec<_>>();
    let is_packed = |level: u16, ops: &[SetOp<'_>]| {
        let mut replica = Replica::new();
        replica.store.set_level(level);
        ops.iter().for_each(|op| _ = replica.run(&op.clone().on(b"k")));
        check_copies(&replica.store);
        replica.is_packed()
    };
    let [wide, long] = [texts(513, 1), texts(110, 1 << 56)];
    let add = |members| SetOp::Add { members: slices(members) };
    let other = || vec![&b"other"[..]];

    assert!(is_packed(WIDE_SINCE, &[add(&wide[..512])]) && is_packed(WIDE_SINCE, &[add(&long)]));
    assert!(!is_packed(WIDE_SINCE - 1, &[add(&wide[..129])]) && !is_packed(WIDE_SINCE - 1, &[add(&long)]));
    assert!(!is_packed(WIDE_SINCE, &[add(&wide[..512]), add(&wide)]));
    assert!(!is_packed(WIDE_SINCE, &[add(&wide[..129]), SetOp::Add { members: other() }]));
    assert!(!is_packed(WIDE_SINCE, &[add(&long), SetOp::Add { members: other() }]));
    // Integers that have followed another member are out of order.
    let unsorted =
        [SetOp::Add { members: other() }, add(&wide[1..2]), add(&wide[..1]), SetOp::Remove { members: other() }];
    assert!(!is_packed(WIDE_SINCE, &[&unsorted[..], &[add(&wide[..129])]].concat()));
}

#[test]
fn a_file_may_have_only_ascending_integers_in_a_wide_set() {
    let is_valid = |last: &str| {
        let mut bytes = packed::empty(Kind::Set).to_vec();
        for member in (0..200).map(|number| number.to_string()).chain([last.to_owned()]) {
            let end = packed::end(&bytes);
            packed::replace(&mut bytes, end, Some((member.as_bytes(), b"")));
        }
        packed::is_valid(&bytes)
    };
    assert_eq!(["200", "199", "-1", "0200", "many"].map(is_valid), [true, false, false, false, false]);
}
