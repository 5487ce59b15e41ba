//! What ops report to the journal.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::Space;
use crate::base::stream_id::StreamId;
use crate::keyspace::journal::message::{Message, NOTICES_SETTING};
use crate::keyspace::journal::mutation::{Edit, ExpirySource, Mutation};
use crate::op::condition::Origin;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;
use crate::types::hyperloglog::op::HyperLogLogOp;
use crate::types::parking::ParkOp;
use crate::types::set::op::SetOp;
use crate::types::stream::{Claim, GroupOp, NewId, StreamOp, StreamRef, Trim, TrimBy};

/// The values of all live keys, whatever their form and their versions are.
fn contents(view: &ReadView) -> Vec<String> {
    let all = || StreamId::ZERO..=StreamId::MAX;
    let describe = |stored: StoredValueRef<'_>| -> Vec<String> {
        let sorted = |mut lines: Vec<String>| {
            lines.sort();
            lines
        };
        let Some(elements) = stored.elements() else { return vec![format!("{:?}", stored.value)] };
        let entries = || elements.range(0..u64::MAX).map(|entry| format!("{entry:?}")).collect();
        match (HashRef::of(Some(stored)), StreamRef::of(Some(stored))) {
            (Ok(hash), _) => {
                sorted(hash.iter().map(|(name, _)| format!("{name:?} {:?}", hash.get_with_expiry(name))).collect())
            }
            (_, Ok(stream)) => {
                let mut lines = vec![format!("{:?}", stream.pending_of(b"g", b"a", all()).count())];
                let _ = stored.large().expect("it is never packed").visit_from(0, |key, record| {
                    lines.push(format!("{key:?} {:?}", record.value));
                    std::ops::ControlFlow::<()>::Continue(())
                });
                lines
            }
            _ if stored.kind() == Kind::Set => sorted(entries()),
            _ => entries(),
        }
    };
    let of_space = |(space, _)| -> Vec<String> {
        let line = |(key, stored): (&[u8], StoredValueRef<'_>)| {
            format!("{space} {key:?} {:?} {:?} {:?}", stored.kind(), stored.deadline_ms, describe(stored))
        };
        view.space(space).iter().map(line).collect()
    };
    view.spaces().flat_map(of_space).collect()
}

/// A copy whose clock stands still, like that of a Redis replica.
fn repeat(copy: &mut Replica, mutation: &Mutation) {
    let mut run = |op: Op<'_>| if copy.run(&op).is_failure() { Err(format!("{op:?}")) } else { Ok(()) };
    mutation.for_each_op(0, &mut run).unwrap();
}

fn other_op() -> impl Strategy<Value = Op<'static>> {
    (0..24u8, any::<bool>(), 0..6u64).prop_map(|(choice, flag, number)| {
        let (consumer, field): (&[u8], &[u8]) = if flag { (b"a", b"x") } else { (b"b", b"y") };
        let (id, claim) =
            (StreamId { ms: number * 9, sequence: 0 }, Claim { consumer, idle_ms: number, ids_only: flag });
        let (group, condition) = (|op: GroupOp<'static>| op.on(b"s", b"g"), ExpiryCondition::Always);
        let trim = Trim { by: TrimBy::Length(number + 1), limit: 2 };
        match choice {
            0..3 => StreamOp::Add {
                id: NewId::Auto,
                fields: vec![(field, b"v")],
                if_present: false,
                trim: flag.then_some(trim),
            }
            .on(b"s"),
            3 => group(GroupOp::Create { after: Some(id), read_count: None, creates_stream: true }),
            4 | 5 => group(GroupOp::Read {
                consumer,
                count: number,
                is_acknowledged: number == 5,
                others: vec![],
                after: vec![(number == 4).then_some(id)],
            }),
            6 => group(GroupOp::ClaimIdle { claim, from: id, count: 3 }),
            7 => {
                group(if flag { GroupOp::RemoveConsumer { consumer } } else { GroupOp::Acknowledge { ids: vec![id] } })
            }
            8 => group(if number == 0 {
                GroupOp::Destroy
            } else {
                GroupOp::Restore { consumer, seen_ms: 1, active_ms: None, pending: vec![(id, 2, 3)] }
            }),
            9 => StreamOp::Remove { ids: (0..9).map(|more| StreamId { ms: id.ms + more, sequence: 0 }).collect() }
                .on(b"s"),
            10 | 11 => HashOp::Set { fields: vec![(field, b"1"), (b"z", b"2")], if_absent: flag }.on(b"h"),
            12 => HashOp::Expire {
                fields: vec![field, b"z"],
                deadline: if number == 5 { Expiry::None } else { Expiry::In(number) },
                condition,
            }
            .on(b"h"),
            13 => HashOp::Increment { field, by: 1 }.on(b"h"),
            14 => Op::Put {
                key: b"t",
                value: b"1",
                condition: Condition::Always,
                deadline: Expiry::In(number),
                want_previous: false,
            },
            15 => Op::Append { key: b"t", value: if flag { b"" } else { b"2" } },
            16 => HyperLogLogOp::add([number.to_string()]).on(b"p"),
            17 => Op::ExpireIn {
                key: if flag { b"h" } else { b"s" },
                after_ms: number as i64 * 3,
                condition,
                want_value: false,
            },
            18 => Op::CopyToSpace { from: b"h", space: Space::new(1), to: b"t", if_absent: false, remove_source: flag },
            19 if number < 2 => {
                if flag {
                    Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) }
                } else {
                    Op::Clear
                }
            }
            20 => ParkOp::Pop { name: b"n", kind: Kind::List, end: End::Back, count: 2, others: vec![] }.on(b"l"),
            21 => ParkOp::Return { name: b"n" }.on(b"l"),
            22 => Op::Rebuild {
                key: b"l",
                origin: Origin::Sort,
                if_absent: flag,
                ops: vec![add(Kind::List, b"l", vec![field; number as usize])],
            },
            _ => add(Kind::List, b"l", vec![field, b"z"]),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn repeating_the_mutations_gives_the_same_data(steps in vec((prop_oneof![random::op(), other_op(), other_op()], 0..12), 0..100)) {
        let (mut replica, mut copy) = (Replica::new(), Replica::new());
        replica.store.record_mutations(true);
        for (op, choice) in steps {
            replica.clock_ms += 1;
            if choice == 0 {
                replica.run_and_undo(vec![op.clone()]);
            } else {
                replica.run(&op);
            }
            replica.store.take_mutations().iter().for_each(|mutation| repeat(&mut copy, mutation));
            prop_assert_eq!(contents(&copy.store.at(replica.clock_ms)), contents(&replica.store), "{:?}", op);
        }
        let mut rebuilt = Replica::new();
        for (key, stored) in replica.store.iter() {
            let edit = Edit::Replaced(stored.to_stored_with_elements(), ExpirySource::Fixed);
            repeat(&mut rebuilt, &Mutation::Key { space: Space::ZERO, key: key.to_vec().into(), edit });
        }
        prop_assert!(contents(&replica.store).starts_with(&contents(&rebuilt.store)));
        prop_assert_eq!(rebuilt.store.len() as usize, replica.store.iter().count());
    }
}

#[test]
fn a_rebuild_is_one_change_or_none() {
    let mut replica = Replica::with(Kind::List, 3);
    replica.run(&Op::SetSetting { name: NOTICES_SETTING, value: Some(b"KA"), is_rule: false });
    replica.store.record_events(1 << 20, Default::default());
    replica.store.record_mutations(true);
    let mut rebuild = |origin, if_absent, ops| {
        let outcome = replica.run(&Op::Rebuild { key: b"k", origin, if_absent, ops });
        let name = |message| if let Message::Notice { name, .. } = message { name } else { "" };
        let names: Vec<_> = replica.store.take_messages().into_iter().map(name).collect();
        (outcome, names, replica.store.take_mutations().len(), replica.store.get(b"k").map(|stored| stored.kind()))
    };
    let member = |member| SetOp::Add { members: vec![member] }.on(b"k");
    assert_eq!(rebuild(Origin::Restore, true, vec![member(b"a")]), (Outcome::NotDone, vec![], 0, Some(Kind::List)));
    let mixed = vec![member(b"a"), add(Kind::Hash, b"k", vec![b"f"])];
    assert_eq!(rebuild(Origin::Restore, false, mixed), (Outcome::WrongType, vec![], 0, Some(Kind::List)));
    let two = || vec![member(b"a"), member(b"b")];
    assert_eq!(rebuild(Origin::Restore, false, two()), (Outcome::Done, vec!["new", "restore"], 1, Some(Kind::Set)));
    assert_eq!(rebuild(Origin::Sort, false, two()), (Outcome::Done, vec!["sortstore"], 1, Some(Kind::Set)));
    assert_eq!(rebuild(Origin::Sort, false, vec![]), (Outcome::Done, vec!["del"], 1, None));
}

#[test]
fn taking_fields_sends_the_notices_of_a_removal() {
    let mut replica = Replica::with(Kind::Hash, 3);
    replica.run(&Op::SetSetting { name: NOTICES_SETTING, value: Some(b"KA"), is_rule: false });
    replica.store.record_events(1 << 20, Default::default());
    let mut take = |fields| -> Vec<_> {
        replica.run(&HashOp::Take { fields }.on(b"k"));
        let name = |message| if let Message::Notice { name, .. } = message { name } else { "" };
        replica.store.take_messages().into_iter().map(name).collect()
    };
    assert!(take(vec![b"absent"]).is_empty());
    assert_eq!(take(vec![b"0", b"1"]), ["hdel"]);
    assert_eq!(take(vec![b"2"]), ["hdel", "del"]);
    assert!(take(vec![b"2"]).is_empty());
}

#[test]
fn a_logged_read_keeps_its_elements_as_they_were() {
    for count in [3, 300] {
        let mut replica = Replica::with(Kind::Hash, count);
        let expire = HashOp::Expire { fields: vec![b"1"], deadline: Expiry::At(5), condition: ExpiryCondition::Always };
        replica.run(&if count > 3 { expire } else { HashOp::Remove { fields: vec![b"1"] } }.on(b"k"));
        replica.clock_ms = 5;
        let Outcome::Value(Some(stored)) = replica.run(&Op::GetElements { key: b"k" }) else { panic!("it is present") };
        shrink(&mut replica, Kind::Hash, count as u64);
        let view = ReadView::of_pairs(0, [("k".into(), stored)]);
        let hash = HashRef::of(view.get(b"k")).unwrap();
        assert_eq!((hash.len(), hash.get(b"0"), hash.get(b"1")), (count as u64 - 1, Some(&b"v"[..]), None));
    }
}

#[test]
fn a_long_stream_is_repeated_whole() {
    let (mut replica, mut copy) = (Replica::new(), Replica::new());
    let add = |fields| StreamOp::Add { id: NewId::Auto, fields, if_present: false, trim: None }.on(b"k");
    (0..20).for_each(|_| _ = replica.run(&add(vec![(b"f", b"v")])));
    replica.store.record_mutations(true);
    replica.run(&add(Vec::new()));
    replica.store.take_mutations().iter().for_each(|mutation| repeat(&mut copy, mutation));
    assert_eq!(contents(&copy.store), contents(&replica.store));
}

#[test]
fn replacements_and_fields_are_reported_only_if_the_setting_asks() {
    let notices = |setting: &[u8]| -> Vec<String> {
        let mut replica = Replica::with(Kind::Hash, 300);
        replica.run(&Op::SetSetting { name: NOTICES_SETTING, value: Some(setting), is_rule: false });
        replica.store.record_events(1 << 20, Default::default());
        replica.run(&HashOp::Remove { fields: vec![b"1", b"absent", b"0"] }.on(b"k"));
        replica.run(&Op::PutMany { pairs: vec![(b"k", b"1"), (b"k", b"2")], condition: Default::default() });
        let text = |message| match message {
            Message::Notice { name, .. } => name.to_owned(),
            Message::FieldNotice { fields, .. } => format!("{fields:?}"),
            other => panic!("{other:?}"),
        };
        replica.store.take_messages().into_iter().map(text).collect()
    };
    for setting in ["AKEn", "on", "YES"] {
        assert_eq!(notices(setting.as_bytes()), ["hdel", "set", "set"], "{setting}");
    }
    assert_eq!(notices(b"I"), ["hdel", r#"[b"1", b"0"]"#, "set", "set"]);
    assert_eq!(notices(b"Ec"), ["hdel", "overwritten", "type_changed", "set", "overwritten", "set"]);
}
