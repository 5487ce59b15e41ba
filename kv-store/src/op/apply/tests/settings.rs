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
    let long = vec![b'x'; crate::SETTINGS_BYTES_MAX - 1];
    assert_eq!(replica.run(set(b"a", Some(&long), false)), Done);
    assert_eq!(replica.run(set(b"b", Some(b""), false)), Outcome::TooLarge);
    assert_eq!(replica.run(Op::Clear), Done);
    assert_eq!(replica.store.setting(b"a").map(Bytes::len), Some(long.len()));
    assert_eq!(replica.run(set(b"a", None, false)), Done);
    assert_eq!(replica.store.digest(), Replica::new().store.digest(), "as if there had never been any");
}
