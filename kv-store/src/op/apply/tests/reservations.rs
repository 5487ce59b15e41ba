//! Reserved memory is a function of the state, however that was reached.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::keyspace::reservation::{Rates, Reservation, SCHEMA_PREFIX};
use crate::op::condition::Failure;
use crate::persist::checkpoint::CheckpointMeta;
use crate::types::hash::op::HashOp;
use crate::{Condition, Expiry, Index, Op, Outcome, Space, Store, checkpoint};

const RATES: Rates = Rates { base_bytes: 1000, key_bytes: 100, factor: 2, scaled_bytes_max: 300 };

fn put<'a>(key: &'a [u8], value: &'a [u8], deadline: Expiry) -> Op<'a> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}

fn reservation(prefixes: &[Vec<u8>]) -> Reservation {
    Reservation { prefixes: prefixes.iter().cloned().map(Bytes::from).collect(), rates: RATES }
}

fn new_store() -> Store {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    store
}

/// Golden bytes: checkpoints and backups have them.
#[test]
fn a_reservation_has_one_encoding() {
    let bytes = b"\x01\xe8\x03\0\0\x64\0\0\0\x02\0\0\0\x2c\x01\0\0\x01\0\0\0\x02\0\0\0k:";
    let reservation = reservation(&[b"k:".to_vec()]);
    assert_eq!(reservation.encode(), bytes);
    assert_eq!(Reservation::decode(&[&bytes[..], b"rest"].concat()), Some((reservation, &b"rest"[..])));
    assert!((0..bytes.len()).all(|end| Reservation::decode(&bytes[..end]).is_none()));
}

#[test]
fn reserved_memory_counts_against_the_limit() {
    let mut store = new_store();
    let mut indexes = (1..).map(Index::new);
    let mut apply = |store: &mut Store, op: Op<'_>| store.apply(indexes.next().unwrap(), 0, &op.encode().unwrap());
    apply(&mut store, put(b"k:1", b"1234567", Expiry::None));
    apply(&mut store, put(b"schema:a", &reservation(&[b"k:".to_vec()]).encode(), Expiry::None).in_space(Space::SYSTEM));
    assert_eq!(store.memory_bytes() - store.data_bytes(), 1000 + 100 + 2 * 10);
    let bytes = Some(store.memory_bytes());
    apply(&mut store, Op::SetMemoryLimit { bytes });
    assert_eq!(apply(&mut store, put(b"other", b"", Expiry::None)), Outcome::OutOfMemory);
    let rename = |from, to| Op::Copy { from, to, if_absent: false, remove_source: true };
    assert_eq!(apply(&mut store, rename(b"k:1", b"j:1")), Outcome::Done);
    let bytes = Some(store.memory_bytes());
    apply(&mut store, Op::SetMemoryLimit { bytes });
    assert_eq!(apply(&mut store, rename(b"j:1", b"k:1")), Outcome::OutOfMemory);
    assert!(store.get(b"j:1").is_some() && store.excess_bytes() == 0);
    apply(&mut store, Op::Delete { keys: vec![b"schema:a"] }.in_space(Space::SYSTEM));
    assert_eq!(apply(&mut store, put(b"other", b"", Expiry::None)), Outcome::Done);
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![Just(b'a'), Just(b'b'), Just(u8::MAX)], 0..4)
}

proptest! {
    #[test]
    fn every_way_to_change_keys_keeps_the_reserved_size(
        steps in vec((0..14u8, key(), vec(key(), 0..4), any::<bool>()), 1..30),
    ) {
        let mut store = new_store();
        let long = vec![7; 20_000];
        let names: Vec<[u8; 2]> = (0..600u16).map(u16::to_be_bytes).collect();
        for (index, (kind, key, others, is_undone)) in (1..).zip(&steps) {
            let schema = [SCHEMA_PREFIX, &key[..key.len().min(1)]].concat();
            let value = reservation(others).encode();
            let set = |count| HashOp::Set { fields: names[..count].iter().map(|name| (&name[..], &value[..])).collect(), if_absent: false };
            let op = match kind {
                0 | 1 => put(&schema, &value, Expiry::None).in_space(Space::SYSTEM),
                2 => Op::Delete { keys: vec![&schema] }.in_space(Space::SYSTEM),
                3 => put(key, &value, Expiry::At(index + 3)),
                4 => put(key, &long, Expiry::None),
                5 => Op::Append { key, value: &value },
                6 => Op::Delete { keys: vec![key] },
                7..=9 => set([2, 140, 600][usize::from(kind - 7)]).on(key),
                10 => put(key, &value, Expiry::None).in_space(Space::new(1)),
                11 => Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) },
                12 => Op::DeleteRange { from: key, to: None },
                _ => Op::Clear,
            };
            let fails = [put(b"n", b"x", Expiry::None), Op::Increment { key: b"n", by: 1 }];
            let then = [op].into_iter().chain(fails.into_iter().filter(|_| *is_undone)).collect();
            let transaction = Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure: Failure::Undo };
            store.apply(Index::new(index), index, &transaction.encode().unwrap());

            let system = store.space(Space::SYSTEM);
            let reservations = system.prefix(SCHEMA_PREFIX).map(|(_, stored)| Reservation::decode(stored.value).unwrap().0);
            prop_assert_eq!(store.reserved_bytes(), reservations.map(|one| one.bytes_in(&store)).sum::<u64>());
        }
        let mut file = Vec::new();
        checkpoint::write_owned(store.view(), &CheckpointMeta::default(), &mut file).unwrap();
        let (mut loaded, _) = checkpoint::read(&mut &file[..]).unwrap();
        loaded.set_level(Store::LEVEL_MAX);
        prop_assert_eq!(loaded.reserved_bytes(), store.reserved_bytes());
    }
}
