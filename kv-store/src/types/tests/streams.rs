use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::Space;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::stream_id::StreamId;
use crate::keyspace::journal::message::Message;
use crate::outcome::stream::{Delivery, StreamError, StreamOutcome};
use crate::storage::elements::Elements;
use crate::types::hash::op::HashOp;
use crate::types::parking::ParkOp;
use crate::types::stream::{Claim, GroupOp, NewId, StreamOp, StreamRef, Trim, TrimBy};

const ALL: std::ops::RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

fn id(ms: u64) -> StreamId {
    StreamId { ms, sequence: 0 }
}

fn add(id: NewId, trim: Option<Trim>) -> Op<'static> {
    StreamOp::Add { id, fields: vec![(b"f", b"v")], if_present: false, trim }.on(b"k")
}

fn read(consumer: &[u8], count: u64) -> GroupOp<'_> {
    GroupOp::Read { consumer, count, is_acknowledged: false, others: vec![], after: vec![None] }
}

fn with_group() -> Replica {
    let mut replica = Replica::new();
    replica.run(&GroupOp::Create { after: None, read_count: None, creates_stream: true }.on(b"k", b"g"));
    replica
}

fn delivered(outcome: Outcome) -> Vec<u64> {
    let Outcome::Stream(StreamOutcome::Delivered { streams, .. }) = outcome else { panic!("{outcome:?}") };
    streams[0].iter().filter_map(Delivery::entry).map(|entry| entry.id.ms).collect()
}

#[test]
fn ids_never_go_back_and_a_pinned_op_repeats_its_id() {
    let mut replica = Replica::new();
    let mut op = add(NewId::Auto, None);
    replica.clock_ms = 9;
    op.pin(&Outcome::Done, 7);
    let ops = [op.clone(), add(NewId::Auto, None), StreamOp::Remove { ids: vec![id(9)] }.on(b"k"), op];
    let added = |ms, sequence| Outcome::Stream(StreamOutcome::Added(StreamId { ms, sequence }));
    assert_eq!(ops.map(|op| replica.run(&op)), [added(7, 0), added(9, 0), Outcome::Count(1), added(9, 1)]);
}

#[test]
fn a_full_store_still_delivers_and_trims() {
    let mut replica = with_group();
    replica.run(&add(NewId::Exact(id(1)), None));
    replica.run(&Op::SetMemoryLimit { bytes: Some(1) });
    assert_eq!(replica.run(&add(NewId::Auto, None)), Outcome::OutOfMemory);
    assert_eq!(delivered(replica.run(&read(b"c", 9).on(b"k", b"g"))), [1]);
    assert_eq!(replica.run(&StreamOp::Trim(Trim { by: TrimBy::Length(0), limit: 9 }).on(b"k")), Outcome::Count(1));
}

#[test]
fn large_entries_are_delivered_in_several_outcomes() {
    let (mut replica, value) = (with_group(), vec![0; VALUE_BYTES_MAX]);
    let add = |bytes| {
        StreamOp::Add { id: NewId::Auto, fields: vec![(b"", &value[..bytes])], if_present: false, trim: None }.on(b"k")
    };
    assert_eq!(replica.run(&add(VALUE_BYTES_MAX)), Outcome::TooLarge);
    (0..2).for_each(|_| drop(replica.run(&add(13 << 20))));
    assert_eq!([(); 3].map(|()| delivered(replica.run(&read(b"c", 9).on(b"k", b"g"))).len()), [1, 1, 0]);
}

#[test]
#[ignore = "builds many or large states"]
fn long_names_cannot_fill_the_memory() {
    let (mut replica, name) = (with_group(), [7; 1025]);
    (0..20_000).for_each(|_| drop(replica.run(&add(NewId::Auto, None))));
    assert_eq!(replica.run(&read(&name, 1).on(b"k", b"g")), StreamError::NameTooLong.into());
    assert!(delivered(replica.run(&read(&name[1..], u64::MAX).on(b"k", b"g"))).len() < 15_000);
}

#[test]
fn a_rollback_restores_entries_and_deliveries() {
    let mut replica = with_group();
    replica.run_and_undo(vec![add(NewId::Auto, None), read(b"c", 10).on(b"k", b"g"), GroupOp::Destroy.on(b"k", b"g")]);
    replica.run_and_undo(vec![Op::Delete { keys: vec![b"k"] }, add(NewId::Auto, None)]);
}

#[test]
fn an_undone_transaction_sends_no_message() {
    let mut replica = Replica::new();
    replica.store.record_events(1 << 20, Default::default());
    let publish = |text| Op::Publish { channel: b"c", text, is_sharded: true };
    for then in [vec![publish(b"kept")], vec![publish(b"undone"), GroupOp::Destroy.on(b"k", b"g")]] {
        replica.run(&Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo });
    }
    assert_eq!(
        replica.store.take_messages(),
        [Message::Published { channel: "c".into(), text: "kept".into(), is_sharded: true }]
    );
}

#[test]
fn parked_elements_return_once_in_their_order() {
    for (kind, end) in [(Kind::List, End::Front), (Kind::List, End::Back), (Kind::SortedSet, End::Back)] {
        let mut replica = Replica::with(kind, 5);
        let elements = |store: &Store| store.get(b"k").unwrap().stored_bytes().to_vec();
        let before = elements(&replica.store);
        replica.run(&Op::SetMemoryLimit { bytes: Some(1) });
        let pop = ParkOp::Pop { name: b"n", kind, end, count: 3, others: vec![b"k"] }.on(b"absent");
        assert!(matches!(replica.run(&pop), Outcome::Popped { key: 1, .. }));
        assert_eq!(replica.run(&pop), Outcome::Invalid);
        check_copies(&replica.store);
        let returns = [&b"other"[..], b"k", b"k"].map(|key| replica.run(&ParkOp::Return { name: b"n" }.on(key)));
        assert_eq!(returns, [Outcome::NotDone, Outcome::Done, Outcome::NotDone]);
        assert_eq!((elements(&replica.store), replica.store.get_in(Space::SYSTEM, b"n")), (before, None));
    }
}

#[test]
fn parked_elements_do_not_outlast_their_space_from_level_5_on() {
    for (level, clear, returned) in [
        (5, Op::Clear, Outcome::NotDone),
        (5, Op::ClearAll, Outcome::NotDone),
        (5, Op::Clear.in_space(Space::new(1)), Outcome::Done),
        (4, Op::ClearAll, Outcome::Done),
    ] {
        let mut store = Store::new([7; 32]);
        store.set_level(level);
        let name = b"parked:1";
        let ops = [
            crate::types::list::op::ListOp::Push { end: End::Back, values: vec![b"job"], if_present: false }.on(b"k"),
            ParkOp::Pop { name, kind: Kind::List, end: End::Front, count: 1, others: vec![] }.on(b"k"),
            clear,
            ParkOp::Return { name }.on(b"k"),
        ];
        let mut outcomes = Vec::new();
        for (index, op) in (1..).zip(&ops) {
            outcomes.push(store.apply(crate::Index::new(index), 0, &op.encode().unwrap()));
        }
        assert_eq!(outcomes[3], returned, "{level} {:?}", ops[2]);
    }
}

/// If this fails, replicas of different releases apply different histories.
#[test]
fn bytes_of_ops_and_records() {
    let claim = Claim { consumer: b"c", idle_ms: 3, ids_only: true };
    let trim = Trim { by: TrimBy::Id(id(2)), limit: 3 };
    let (ids, last_delivered) = (vec![id(1)], id(2));
    let of_group = |op: GroupOp<'static>| op.on(b"k", b"g");
    let cases: [(Op<'_>, &[u8]); _] = [
        (add(NewId::At(7), Some(trim)), b"\x05\0\0\x01\x07\0\x01\x01\x02\0\x03\x01\x01f\x01v"),
        (StreamOp::Trim(Trim { by: TrimBy::Length(5), ..trim }).on(b"k"), b"\x05\0\x01\0\x05\x03"),
        (StreamOp::Remove { ids: ids.clone() }.on(b"k"), b"\x05\0\x02\x01\x01\0"),
        (
            StreamOp::SetLast { last: id(1), added_count: Some(2), greatest_removed: None }.on(b"k"),
            b"\x05\0\x03\x01\0\x01\x02\0",
        ),
        (
            of_group(GroupOp::Create { after: None, read_count: Some(1), creates_stream: true }),
            b"\x05\0\x04\x01g\0\0\x01\x01\x01",
        ),
        (of_group(GroupOp::Seek { after: Some(id(1)), read_count: None }), b"\x05\0\x04\x01g\x01\x01\x01\0\0"),
        (of_group(GroupOp::Destroy), b"\x05\0\x04\x01g\x02"),
        (of_group(GroupOp::AddConsumer { consumer: b"c" }), b"\x05\0\x04\x01g\x03\x01c"),
        (of_group(GroupOp::RemoveConsumer { consumer: b"c" }), b"\x05\0\x04\x01g\x04\x01c"),
        (of_group(read(b"c", 2)), b"\x05\0\x04\x01g\x05\x01c\x02\0\0\x01\0"),
        (of_group(GroupOp::Acknowledge { ids: ids.clone() }), b"\x05\0\x04\x01g\x06\x01\x01\0"),
        (
            of_group(GroupOp::Claim {
                claim,
                ids,
                delivered_ms: Some(-1),
                deliveries_count: None,
                force: true,
                last_delivered,
            }),
            b"\x05\0\x04\x01g\x07\x01c\x03\x01\x01\x01\0\x01\x01\0\x01\x02\0",
        ),
        (of_group(GroupOp::ClaimIdle { claim, from: id(1), count: 2 }), b"\x05\0\x04\x01g\x08\x01c\x03\x01\x01\0\x02"),
        (
            of_group(GroupOp::Restore { consumer: b"c", seen_ms: 3, active_ms: Some(2), pending: vec![(id(1), 4, 5)] }),
            b"\x05\0\x04\x01g\x09\x01c\x03\x01\x02\x01\x01\0\x04\x05",
        ),
        (
            ParkOp::Pop { name: b"n", kind: Kind::SortedSet, end: End::Back, count: 2, others: vec![] }.on(b"k"),
            b"\0\0\x01n\x01\x01\x02\0",
        ),
        (ParkOp::Return { name: b"n" }.on(b"k"), b"\0\x01\x01n"),
        (
            HashOp::Expire { fields: vec![b"f"], deadline: Expiry::In(9), condition: ExpiryCondition::IfLater }
                .on(b"k"),
            b"\x01\x04\x03\x03\x09\x01\x01f",
        ),
    ];
    for (op, body) in cases {
        let bytes = [b"\x02\x1d\x01k", body].concat();
        assert_eq!((op.encode().unwrap(), Op::decode(&bytes).as_ref()), (bytes.clone(), Ok(&op)));
        assert!((0..bytes.len()).all(|end| Op::decode(&bytes[..end]).is_err()), "{op:?}");
    }
    assert_eq!(
        Op::Publish { channel: b"c", text: b"t", is_sharded: true }.encode().unwrap(),
        b"\x02\x1e\x01\x01c\x01t"
    );

    let mut replica = with_group();
    replica.clock_ms = 5;
    [add(NewId::Auto, None), of_group(read(b"c", 1))].iter().for_each(|op| drop(replica.run(op)));
    let Some(Elements::Large(stream)) = replica.store.get(b"k").unwrap().elements() else { panic!("it is large") };
    let mut records = Vec::new();
    let _ = stream.visit_from(0, |key, record| {
        records.push([key, b"=", record.value].concat());
        std::ops::ControlFlow::<()>::Continue(())
    });
    let expected: [&[u8]; _] = [
        b"\x01\x05\0=\x01f\x01v",
        b"\x10=\x05\0\x01\0\0",
        b"\x11g=\x05\0\x01\x01",
        b"\x12\0\0\0\x01gc=\x05\x01\x05",
        b"\x13\0\0\0\x01g\x01\x05\0=\x01c\x05\x01",
    ];
    assert_eq!(records, expected);
}

proptest! {
    #[test]
    fn a_group_hands_out_entries_as_maps_do(steps in proptest::collection::vec((0..9u8, 0..3u8, 0..12u64), 0..120)) {
        let (mut replica, mut entries, mut owners) = (with_group(), BTreeSet::new(), BTreeMap::new());
        let (mut last, mut last_delivered) = (0u64, 0);
        for (kind, name, number) in steps {
            let (consumer, recent) = (&[name][..], last.saturating_sub(number));
            let mut run = |op: GroupOp<'_>| replica.run(&op.on(b"k", b"g"));
            match kind {
                0..3 => {
                    last += 1;
                    entries.insert(last);
                    replica.run(&add(NewId::Exact(id(last)), None));
                }
                3 => {
                    let new: Vec<u64> = entries.range(last_delivered + 1..).take(number as usize).copied().collect();
                    owners.extend(new.iter().map(|ms| (*ms, name)));
                    last_delivered = new.last().copied().unwrap_or(last_delivered);
                    prop_assert_eq!(delivered(run(read(consumer, number))), new);
                }
                4 => prop_assert_eq!(run(GroupOp::Acknowledge { ids: vec![id(recent)] }), Outcome::Count(owners.remove(&recent).is_some().into())),
                5 => {
                    owners.retain(|ms, _| *ms < recent || entries.contains(ms));
                    owners.range_mut(recent..).for_each(|(_, owner)| *owner = name);
                    let claim = GroupOp::ClaimIdle { claim: Claim { consumer, idle_ms: 0, ids_only: false }, from: id(recent), count: 99 };
                    prop_assert_eq!(delivered(run(claim)), owners.range(recent..).map(|(ms, _)| *ms).collect::<Vec<_>>());
                }
                6 => {
                    let count = owners.extract_if(.., |_, owner| *owner == name).count();
                    prop_assert_eq!(run(GroupOp::RemoveConsumer { consumer }), Outcome::Count(count as u64));
                }
                7 => prop_assert_eq!(replica.run(&StreamOp::Remove { ids: vec![id(recent)] }.on(b"k")), Outcome::Count(entries.remove(&recent).into())),
                _ => {
                    entries = entries.split_off(&recent);
                    replica.run(&StreamOp::Trim(Trim { by: TrimBy::Id(id(recent)), limit: u64::MAX }).on(b"k"));
                }
            }
            let stream = StreamRef::of(replica.store.get(b"k")).unwrap();
            prop_assert!(stream.range(ALL).map(|entry| entry.id.ms).eq(entries.iter().copied()) && stream.len() == entries.len() as u64);
            prop_assert!(stream.pending(b"g", ALL).map(|one| (one.id.ms, one.consumer[0])).eq(owners.clone()));
            let owned: Vec<u64> = owners.iter().filter(|(_, owner)| **owner == name).map(|(ms, _)| *ms).collect();
            prop_assert_eq!(stream.pending_count(b"g", Some(consumer)), owned.len() as u64);
            prop_assert!(stream.pending_of(b"g", consumer, ALL).map(|one| one.id.ms).eq(owned));
        }
        check_copies(&replica.store);
    }
}

#[test]
fn idempotency_keys_are_bounded_expire_and_are_journaled_one_by_one() {
    use crate::keyspace::journal::mutation::{Edit, Mutation};
    use crate::storage::stream_records::IdempotencyKey;
    use crate::types::stream::{NewId, References, StreamOp, StreamRef};
    use crate::{Index, Store};

    let (mut store, mut index) = (Store::new([7; 32]), 0);
    store.set_level(Store::LEVEL_MAX);
    store.record_mutations(true);
    let mut add = |now_ms, producer: u32, message: u32| {
        let [producer, message] = [producer, message].map(u32::to_be_bytes);
        let (once, fields) =
            (Some(IdempotencyKey { producer: &producer, message: &message }), vec![(&b"a"[..], &b"b"[..])]);
        let op = StreamOp::AddWith {
            id: NewId::Auto,
            fields,
            if_present: false,
            trim: None,
            references: References::Keep,
            once,
        };
        index += 1;
        let outcome = store.apply(Index::new(index), now_ms, &op.on(b"s").encode().unwrap());
        let is_edit = |mutation: &Mutation| matches!(mutation, Mutation::Key { edit: Edit::Stream(_), .. });
        assert!(store.take_mutations().iter().all(is_edit));
        (outcome, StreamRef::of(store.get(b"s")).unwrap().remembered().count())
    };
    let first = add(1000, 0, 0).0;
    assert_eq!(add(101_000, 0, 0).0, first);
    assert_ne!(add(101_001, 0, 0).0, first);
    assert_eq!((0..300).map(|message| add(101_001, 0, message).1).max(), Some(100));
    // Each producer leaves after one entry, so a hundred keys are live.
    let counts = (1..1000).map(|producer| add(101_001 + 1000 * u64::from(producer), producer, 0).1);
    assert!(counts.last() < Some(200));
}

#[test]
fn an_automatic_key_is_recognized_across_the_upgrade_to_the_hash_of_redis() {
    use crate::outcome::stream::StreamOutcome;
    use crate::storage::stream_records::IdempotencyKey;
    use crate::types::stream::{NewId, References, StreamOp, StreamRef};
    use crate::{Index, Outcome, Store};

    let (mut store, mut now_ms) = (Store::new([7; 32]), 0);
    let mut add = |level, value: &[u8], adds_anew| {
        let (id, fields, references) = (NewId::Auto, vec![(&b"f"[..], value)], References::Keep);
        let once = IdempotencyKey { producer: b"p", message: &IdempotencyKey::automatic_message(&fields) };
        let op = match adds_anew {
            true => StreamOp::AddAnew { id, fields, if_present: false, trim: None, references, once },
            false => StreamOp::AddWith { id, fields, if_present: false, trim: None, references, once: Some(once) },
        };
        now_ms += 1;
        store.set_level(level);
        match store.apply(Index::new(now_ms), now_ms, &op.on(b"s").encode().unwrap()) {
            Outcome::Stream(StreamOutcome::Added(id)) => Some(id.ms),
            _ => None,
        }
    };
    assert_eq!([add(5, b"old", false), add(5, b"old", true)], [Some(1), None]);
    assert_eq!([add(6, b"old", false), add(6, b"v", false), add(6, b"v", false)], [1, 4, 4].map(Some));
    assert_eq!([add(6, b"v", true), add(6, b"v", false)], [6, 6].map(Some));
    let remembered = StreamRef::of(store.get(b"s")).unwrap().remembered();
    let messages = remembered.map(|(once, _)| u128::from_be_bytes(once.message.try_into().unwrap()));
    // As release 0.1.3 and Redis 8.8 have stored them.
    assert_eq!(
        messages.collect::<Vec<_>>(),
        [0x6ad0_3273_8090_8891_0f66_ed00_fecc_dc6f, 0x6e95_729e_e727_f081_4aed_ffba_5573_0079]
    );
}

#[test]
fn the_ops_that_import_idempotency_keys_need_level_6() {
    use crate::Op;
    use crate::op::condition::Origin;
    use crate::storage::stream_records::IdempotencyKey;
    use crate::types::stream::{NewId, References, StreamOp};

    let (once, fields) = (IdempotencyKey { producer: b"p", message: b"m" }, vec![(&b"f"[..], &b"v"[..])]);
    let references = References::Keep;
    let add = StreamOp::AddAnew { id: NewId::Auto, fields, if_present: false, trim: None, references, once }.on(b"s");
    assert!(add.encode().unwrap().ends_with(b"\x0a\x00\x01p\x01m\x00\x00\x00\x01\x01f\x01v"));
    let ops = vec![StreamOp::Deduplicate { seconds: Some(9), count: None }.on(b"s")];
    let shift = Some(crate::storage::stream_records::IdShift {
        last: crate::base::stream_id::StreamId { ms: 5, sequence: 1 },
        by_ms: -2,
    });
    let restore = StreamOp::RestoreDeduplication { added_count: 7, repeated_count: 3, shift }.on(b"s");
    assert!(restore.encode().unwrap().ends_with(b"\x0b\x07\x03\x01\x05\x01\x03"));
    for op in [add, restore, Op::Rebuild { key: b"s", origin: Origin::Restore, if_absent: false, ops }] {
        let encoded = op.encode().unwrap();
        assert_eq!((Op::decode(&encoded).unwrap(), Op::level_of(&encoded)), (op, 6));
    }
}
