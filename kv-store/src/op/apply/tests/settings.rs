//! Settings, and ops that were checked against old rules.

use super::*;
use crate::Outcome::{Done, OtherRules};
use crate::op::condition::Failure;

fn set<'a>(name: &'a [u8], value: Option<&'a [u8]>, is_rule: bool) -> Op<'a> {
    Op::SetSetting { name, value, is_rule }
}

fn under(rules: Index, op: Op<'_>) -> Op<'_> {
    Op::UnderRules { rules, op: Box::new(op) }
}

#[test]
fn an_op_is_applied_only_under_the_rules_in_force() {
    let mut replica = Replica::new();
    assert_eq!(replica.run(set(b"plain", Some(b"1"), false)), Done);
    replica.set(b"k", b"no rules yet");
    assert_eq!(replica.run(set(b"rule", Some(b"1"), true)), Done);
    let first = replica.store.rules();
    assert_eq!(first, Index::new(replica.index));

    let before = replica.store.digest();
    for rules in [Index::ZERO, Index::new(1), Index::new(99)] {
        for op in [put(b"k", b"v", Condition::Always), Op::Clear, set(b"rule", None, true), Op::Get { key: b"k" }] {
            assert_eq!(replica.run(under(rules, op)), OtherRules, "{rules:?}");
        }
    }
    assert_eq!(replica.run(Op::Clear), OtherRules, "it names no rules");
    assert_eq!(replica.store.digest(), before, "nothing has changed");
    let then = vec![put(b"k", b"v", Condition::Always)];
    let transaction = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
    assert_eq!(replica.run(under(first, transaction)), Outcome::Transaction { held: true, outcomes: vec![Done] });

    assert_eq!(replica.run(under(first, set(b"plain", None, false))), Done);
    assert_eq!(replica.store.rules(), first, "other settings are no rules");
    assert_eq!(replica.run(under(first, set(b"rule", None, false))), Done);
    assert!(replica.store.rules() > first, "without any rules left, the old ones are still not in force");
    assert_eq!(replica.run(under(first, Op::Clear)), OtherRules);
}

#[test]
fn ops_that_are_tried_on_a_copy_need_no_rules() {
    let mut replica = Replica::new();
    replica.run(set(b"rule", Some(b""), true));
    let mut copy = replica.store.fork();
    copy.ignore_rules();
    assert_eq!(copy.apply(Index::new(9), 1000, &Op::Clear.encode().unwrap()), Done);
    assert_eq!(replica.run(Op::Clear), OtherRules);
}

#[test]
fn settings_outlive_pairs_and_have_a_limit() {
    let mut replica = Replica::new();
    let long = vec![b'x'; crate::base::limits::SETTINGS_BYTES_MAX - 1];
    assert_eq!(replica.run(set(b"a", Some(&long), false)), Done);
    assert_eq!(replica.run(set(b"b", Some(b""), false)), Outcome::TooLarge);
    assert_eq!(replica.run(Op::Clear), Done);
    assert_eq!(replica.store.setting(b"a").map(Bytes::len), Some(long.len()));
    assert_eq!(replica.run(set(b"a", None, false)), Done);
    assert_eq!(replica.store.digest(), Replica::new().store.digest(), "as if there had never been any");
}

/// A store with a key for each of these expiry times, which is also its name.
fn store_with_expiring_keys(times_ms: &[u64]) -> Store {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    store.record_events(1 << 20, Default::default());
    store.apply(
        Index::new(1),
        0,
        &set(crate::keyspace::journal::message::NOTICES_SETTING, Some(b"Ex"), false).encode().unwrap(),
    );
    for at_ms in times_ms {
        let (key, deadline) = (at_ms.to_string(), Expiry::At(*at_ms));
        let put =
            Op::Put { key: key.as_bytes(), value: b"", condition: Condition::Always, deadline, want_previous: false };
        store.apply(Index::new(*at_ms), 0, &put.encode().unwrap());
    }
    store.take_messages();
    store
}

/// Sets the slots at these times. Returns the keys that each entry announces.
fn announced(steps: &[(u64, &str)]) -> Vec<String> {
    let mut store = store_with_expiring_keys(&[10, 20, 30, 40, 50]);
    let key_of = |message| match message {
        crate::keyspace::journal::message::Message::Notice { key, name: "expired", .. } => {
            String::from_utf8(key.to_vec()).unwrap()
        }
        other => panic!("{other:?}"),
    };
    let step = |(at_ms, slots): &(u64, &str)| {
        let op = set(crate::base::slots::SLOTS_SETTING, Some(slots.as_bytes()), false);
        store.apply(Index::new(100 + at_ms), *at_ms, &op.encode().unwrap());
        store.take_messages().into_iter().map(key_of).collect::<Vec<_>>().join(" ")
    };
    steps.iter().map(step).collect()
}

#[test]
fn source_and_target_of_a_hand_over_together_announce_each_expired_key_once() {
    let (frozen, released) = ("0-16383\nexpiry-notices;0-16383;;", "\nexpiry-notices;;25@0-16383;");
    let source = announced(&[(1, "0-16383"), (15, frozen), (35, released), (60, released)]);
    assert_eq!(source, ["", "10", "20", ""]);
    let (sealed, gained) = ("\nexpiry-notices;0-16383;;", "0-16383\nexpiry-notices;;;25@0-16383");
    let target = announced(&[(1, ""), (18, sealed), (45, gained), (60, gained)]);
    assert_eq!(target, ["", "", "30 40", "50"]);
}

#[test]
fn only_the_source_announces_the_keys_of_a_hand_over_that_is_given_up() {
    assert_eq!(announced(&[(1, "0-16383\nexpiry-notices;0-16383;;"), (25, "0-16383")]), ["", "10 20"]);
    assert_eq!(announced(&[(1, "\nexpiry-notices;0-16383;;"), (25, ""), (26, "0-16383")]), ["", "", ""]);
}
