//! Both layouts, and each change between them, against a sorted map.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::element::{LABEL_STEP, with_key};
use super::*;
use crate::base::work;
use crate::storage::stream_records;

type Twin = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

fn secret() -> Secret {
    Secret::new([3; 32])
}

/// The key, value and expiry time of an element. Equal numbers give the same element of a sorted
/// set.
fn element_of(kind: Kind, number: u8, variant: u16) -> (Vec<u8>, Vec<u8>, Option<u64>) {
    let text = vec![number; if variant.is_multiple_of(50) { 40_000 } else { usize::from(variant % 100) }];
    let key_of = |number| with_key(kind, number, <[u8]>::to_vec);
    match kind {
        Kind::List => (key_of((u64::from(number / 2) * LABEL_STEP + u64::from(number % 2), 0)), text, None),
        Kind::Stream if number > 240 => ([stream_records::GROUP, number].into(), vec![0; 3], None),
        Kind::Stream => {
            let names = &[&b"job"[..], b"", b"job"][..usize::from(variant % 7).min(3)];
            let fields = stream_records::encode(|out| names.iter().fold(out, |out, name| out.value(name).value(&text)));
            (key_of((u64::from(number / 8) << 40, u64::from(number % 8))), fields, None)
        }
        Kind::Hash => (name_key(&[number]), text, (!variant.is_multiple_of(3)).then_some(u64::from(variant % 9 + 1))),
        _ => (Score::new(f64::from(number / 4)).unwrap().key(&[number]), Vec::new(), None),
    }
}

fn check(large: LargeRef<'_>, twin: &Twin) {
    let mut found = Vec::new();
    let _ = large.visit_from(0, |key, element| {
        found.push((key.to_vec(), (element.value.to_vec(), element.deadline_ms)));
        ControlFlow::<()>::Continue(())
    });
    assert!(found.iter().map(|(key, value)| (key, value)).eq(twin));
    let elements = || twin.iter().map(|(key, (value, deadline_ms))| (key, element::of(value, *deadline_ms)));
    let digest: RangeDigest = elements().map(|(key, one)| tree::digest_of(key, &one, Some(&secret()))).sum();
    let size_bytes = elements().map(|(key, one)| element::size_bytes(large.kind(), key, &one)).sum();
    assert_eq!((large.len(), large.sum(&secret()), large.size_bytes()), (digest.count, digest.sum, size_bytes));
    assert_eq!(large.audit(&secret()), Ok(()));
    assert!((0..).zip(twin.keys()).all(|(rank, key)| large.rank(key) == rank));

    let mut expiries: Vec<_> = elements().filter_map(|(key, one)| Some((one.deadline_ms?, &key[..]))).collect();
    expiries.sort_unstable();
    let expired_count = expiries.partition_point(|(at_ms, _)| *at_ms <= 4);
    assert!(large.by_expiry().eq(expiries.iter().copied()));
    assert_eq!(large.expired_count(4), expired_count as u64);
    assert_eq!(large.next_expiry_ms(4), expiries.get(expired_count).map(|(at_ms, _)| *at_ms));
    assert_eq!(large.end_ms(), expiries.last().map(|(at_ms, _)| *at_ms).filter(|_| expiries.len() == twin.len()));

    // Both ends of a walk meet.
    let mut numbers: Vec<_> = twin.keys().filter_map(|key| number_of(large.kind(), key)).collect();
    let mut walk = large.numbered(0..numbers.len() as u64).map(|(number, _)| number);
    while let Some(last) = numbers.pop() {
        assert_eq!(walk.next_back(), Some(last));
        assert_eq!(walk.next(), (!numbers.is_empty()).then(|| numbers.remove(0)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn the_layout_changes_nothing(
        kind in proptest::sample::select(&[Kind::List, Kind::Stream, Kind::Hash, Kind::SortedSet][..]),
        steps in proptest::collection::vec((0..12u8, any::<u8>(), 1..400u16), 0..60),
    ) {
        let (mut large, mut twin) = (LargeBuf::new(kind, &secret()), Twin::new());
        for (action, number, variant) in steps {
            let earlier = (large.as_ref().to_buf(&secret()), twin.clone());
            if action < 8 {
                // Runs in either direction, as pushes make them.
                for step in 0..if action < 3 { 20 } else { 1 } {
                    let number = if action == 0 { number.wrapping_sub(step) } else { number.wrapping_add(step) };
                    let (key, value, deadline_ms) = element_of(kind, number, if step == 0 { variant } else { variant | 1 });
                    large.insert_until(&key, &value, deadline_ms);
                    twin.insert(key, (value, deadline_ms));
                }
            } else {
                let start = usize::from(number) % (twin.len() + 1);
                let start = if action == 8 { 0 } else { start };
                let end = twin.len().min(start + if action == 11 { 1 } else { usize::from(variant % 120) });
                large.remove_ranks(start as u64..end as u64);
                twin = twin.into_iter().enumerate().filter(|(rank, _)| !(start..end).contains(rank)).map(|(_, one)| one).collect();
            }
            if let LargeBuf::Trees(trees) = &large {
                large = trees.to_flat_if_small().map_or(large, LargeBuf::Flat);
            }
            check(large.as_ref(), &twin);
            assert_eq!(earlier.0.as_ref().sum_under(&secret()), earlier.0.as_ref().sum(&secret()));
        }
        if let (LargeBuf::Trees(members), Kind::SortedSet, 3..) = (&large, kind, twin.len()) {
            let len = twin.len();
            for ranks in [0..len, 1..len - 1, len / 3..len, len / 2..len / 2 + 1] {
                let part = twin.clone().into_iter().skip(ranks.start).take(ranks.len()).collect();
                check(LargeRef::Trees(&members.slice(ranks.start as u64..ranks.end as u64)), &part);
            }
        }
    }
}

#[test]
fn a_slice_of_all_members_shares_the_index() {
    let mut set = LargeBuf::new(Kind::SortedSet, &secret());
    (0..1000u16).for_each(|number| set.insert(&Score::new(number.into()).unwrap().key(&number.to_be_bytes()), b""));
    let LargeBuf::Trees(set) = set else { panic!("it is too large to be flat") };
    assert!(!set.slice(0..1000).owns_at_least(1));
}

#[test]
fn a_trim_hashes_only_the_blocks_at_its_ends() {
    let mut list = LargeBuf::new(Kind::List, &secret());
    (0..5000u64).for_each(|number| list.insert(&(number * LABEL_STEP).to_be_bytes(), &[7; 92]));
    let _view = list.as_ref().to_buf(&secret());
    let mut copied_count = 0;
    let hashed_bytes = work::hashed_bytes(|| copied_count = work::copied_nodes(|| list.remove_ranks(1001..4001)));
    assert!(hashed_bytes <= 600 && copied_count <= 20, "{hashed_bytes} bytes, {copied_count} nodes");
    assert_eq!((list.as_ref().len(), list.as_ref().audit(&secret())), (2000, Ok(())));
}

#[test]
fn a_change_of_the_layout_does_not_hide_corruption() {
    for (kind, grows) in [(Kind::List, true), (Kind::Hash, true), (Kind::List, false)] {
        let mut large = LargeBuf::new(kind, &secret());
        (0..flat::count_max(kind)).for_each(|number| large.insert(&number.to_be_bytes(), b"value"));
        let LargeBuf::Flat(flat) = large else { panic!("it is flat") };
        let mut bytes = flat.into_bytes();
        let at = bytes.windows(5).position(|window| window == b"value").unwrap();
        bytes[at] ^= 1;
        let mut large = LargeRef::Flat(Flat::of(&bytes).unwrap()).to_buf(&secret());
        if grows {
            large.insert(&[9; 8], b"more")
        } else {
            large.remove_ranks(1..flat::count_max(kind))
        }
        assert!(large.as_ref().audit(&secret()).is_err(), "{kind:?} {grows}");
    }
}
