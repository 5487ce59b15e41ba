//! Strict transactions, and those on parts of documents, on a durable store.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_store::backup::{self, Backup};
use kv_store::collections::Codec;
use kv_store::transactions::Failure;
use kv_store::unstable::OpExt;
use kv_store::values::stream::StreamId;
use kv_store::{
    DurableError, DurableStore, EntryId, Index, Op, Outcome, Space, Store, Term, Transaction, TransactionOutcome,
};

use crate::documents::{Result, numbers, open};

#[track_caller]
fn failure(result: std::result::Result<TransactionOutcome, DurableError>) -> (u32, Outcome) {
    match result {
        Err(DurableError::Refused(Outcome::Failed { op, outcome })) => (op, *outcome),
        other => panic!("no op has failed: {other:?}"),
    }
}

/// Runs a transaction after its trial. Its one op must give the same on a copy of the store.
#[track_caller]
fn transact(
    store: &DurableStore,
    transaction: &Transaction<'_>,
) -> std::result::Result<TransactionOutcome, DurableError> {
    let backup_of =
        |view, last| Backup::new(view, EntryId::new(Term::new(1), last), [0; 32]).flatten().collect::<Vec<u8>>();
    let index = store.status().last.next();
    let (mut copy, _) = backup::read(&mut &backup_of(store.view(), index)[..], [7; 32]).expect("it is whole");
    copy.set_level(Store::LEVEL_MAX);
    let by_op = transaction.outcome(copy.apply(index, 0, &transaction.to_op().encode()?)).map_err(DurableError::from);

    let by_trials = store.transact(transaction);
    assert_eq!(format!("{by_op:?}"), format!("{by_trials:?}"));
    let content = |view| backup::verify(&mut &backup_of(view, index)[..]).expect("it is whole").hash;
    assert_eq!(content(copy.view()), content(store.view()));
    by_trials
}

#[test]
fn a_step_that_finds_nothing_undoes_only_a_strict_transaction() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.document("d").set(r#"{"balance": 50, "empty": [], "word": "x"}"#)?;
    store.list("list").push_back("a")?;
    let document = store.document("d").plan();
    let absent = document.member("absent");
    let debit = document.member("balance").increment("-30")?;
    let credit = document.member("balance").increment("30")?;

    let misses = [
        absent.remove()?.untyped(),
        absent.with(numbers()).pop()?.untyped(),
        document.member("empty").with(numbers()).pop()?.untyped(),
        store.hash("none").plan().remove("a")?.untyped(),
        store.set("none").plan().remove("a")?.untyped(),
        store.set("none").plan().pop()?.untyped(),
        store.sorted_set("none").plan().remove("a")?.untyped(),
        store.sorted_set("none").plan().pop_first()?.untyped(),
        store.stream("none").plan().remove(StreamId::MAX)?.untyped(),
        store.list("list").plan().set(5, "b")?.untyped(),
        store.list("list").plan().remove("b")?.untyped(),
        store.list("none").plan().pop_front()?.untyped(),
        store.list("none").plan().move_front_to(&store.list("list"))?.untyped(),
        store.list("none").plan().clear()?.untyped(),
        store.list("none").plan().expire_in(Duration::from_secs(9))?.untyped(),
    ];
    for miss in &misses {
        let result = transact(&store, &Transaction::new().strict().step(&debit).step(miss));
        assert_eq!(failure(result), (1, Outcome::NoSource), "{miss:?}");
        assert!(transact(&store, &Transaction::new().step(miss))?.is_done(), "{miss:?}");
        assert!(transact(&store, &Transaction::new().step(&debit).step(miss).step(&credit))?.is_done(), "{miss:?}");
    }

    let swap = Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) };
    assert_eq!(failure(transact(&store, &Transaction::new().op(swap).step(&debit))), (1, Outcome::NoSource));
    assert_eq!(store.document("d").member("balance").get()?.expect("present"), "50");
    Ok(())
}

#[test]
fn a_failed_step_on_a_part_undoes_every_transaction() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.document("d").set(r#"{"balance": 50, "word": "x"}"#)?;
    let document = store.document("d").plan();
    let [absent, word] = ["absent", "word"].map(|name| document.member(name));
    let debit = document.member("balance").increment("-30")?;

    for (step, expected) in [
        (absent.increment("30")?.untyped(), Outcome::NoSource),
        (absent.member("below").set("1")?.untyped(), Outcome::NoSource),
        (absent.member("below").set_new("1")?.untyped(), Outcome::NoSource),
        (absent.member("below").merge("{}")?.untyped(), Outcome::NoSource),
        (absent.with(numbers()).push(1)?.untyped(), Outcome::NoSource),
        (word.member("below").set("1")?.untyped(), Outcome::NoSource),
        (word.increment("30")?.untyped(), Outcome::WrongType),
        (word.clone().with(numbers()).push(1)?.untyped(), Outcome::WrongType),
        (word.with(numbers()).pop()?.untyped(), Outcome::WrongType),
    ] {
        let plain = Transaction::new().step(&debit).step(&step);
        for transaction in [plain.clone().strict(), plain.clone().delete(b"none"), plain] {
            assert_eq!(failure(transact(&store, &transaction)), (1, expected.clone()), "{transaction:?}");
        }
    }
    assert_eq!(store.document("d").member("balance").get()?.expect("present"), "50");
    Ok(())
}

#[test]
fn a_transaction_needs_level_9_only_if_strict_would_change_its_effect() -> Result {
    let dir = tempfile::tempdir()?;
    let document = open(dir.path())?.document("d").plan();
    let create = document.set("{}")?;
    let add = document.member("n").increment("1")?;
    let remove = document.member("n").remove()?;
    let pop = document.member("list").with(numbers()).pop()?;
    for (transaction, level) in [
        (Transaction::new().step(&create).step(&remove).delete(b"k"), 6),
        (Transaction::new().step(&create).step(&add).put(b"k", b""), 8),
        (Transaction::new().step(&add).step(&pop).delete(b"k").strict(), 8),
        (Transaction::new().step(&add).delete(b"k"), 9),
        (Transaction::new().step(&add).step(&remove), 9),
        (Transaction::new().step(&pop), 9),
    ] {
        assert_eq!(transaction.to_op().level(), level, "{transaction:?}");
    }
    Ok(())
}

/// Earlier releases have logged the first mode for every transaction, and `MULTI` has the second.
#[test]
fn each_mode_keeps_its_bytes_and_its_meaning_in_the_log() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.document("d").set("{}")?;
    let miss = store.document("d").plan().member("n").increment("1")?;
    let sale = Transaction::new().increment(b"s", 1).step(&miss).delete(b"k");
    let Op::Transaction { then, .. } = sale.to_op() else { unreachable!("it is a transaction") };

    for (tag, failure, level) in
        [(0, Failure::Undo, 6), (2, Failure::GoOnWithinLimits, 6), (5, Failure::StrictOnParts, 9)]
    {
        let op = Op::Transaction { conditions: Vec::new(), then: then.clone(), otherwise: Vec::new(), failure };
        let bytes = op.encode()?;
        assert_eq!(
            bytes,
            [&[2, 0x10, tag][..], b"\0\x03\x03\x01s\x02\x1d\x01d\x09\0\x06\x03\x02\x03\x0a\x01n\x02\x01\x01k\0"]
                .concat()
        );
        assert_eq!((Op::decode(&bytes)?, Op::level_of(&bytes)), (op.clone(), level));
        assert_eq!(store.apply(&op)?.is_failure(), level == 9);

        let mut earlier = Store::new([7; 32]);
        earlier.set_level(8);
        assert_eq!(earlier.apply(Index::new(1), 0, &bytes) == Outcome::Invalid, level == 9);
    }
    store.close()?;
    assert_eq!(open(dir.path())?.get(b"s").expect("present"), "2");
    Ok(())
}

#[test]
fn a_step_finds_what_the_earlier_ones_have_left() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.document("template").set(r#"{"n": 1}"#)?;
    let set = store.set("set").plan();
    let is_new = set.if_absent("a")?;
    let insert = set.insert("a")?;
    let remove = set.remove("a")?;
    let number = store.document("d").plan().member("n").with(Codec::<u64>::text());
    let keep = number.set_new(&7)?;
    let add = number.increment(&1)?;

    let copy = Op::Copy { from: b"template", to: b"d", if_absent: false, remove_source: false };
    let all = Transaction::new().strict().only_if(&is_new).step(&insert).step(&remove).op(copy).step(&keep).step(&add);
    assert_eq!(failure(transact(&store, &all.clone().step(&remove))), (5, Outcome::NoSource));
    assert_eq!(failure(transact(&store, &all.clone().increment(b"d", 1))), (5, Outcome::WrongType));
    assert_eq!(store.document("d").get()?, None);

    let done = transact(&store, &all)?;
    assert_eq!(
        (done.result(1, &remove)?, done.result(3, &keep)?, done.result(4, &add)?),
        (Some(true), Some(false), Some(2))
    );

    store.apply(&Op::SetMemoryLimit { bytes: Some(1) })?;
    assert!(matches!(transact(&store, &all), Err(DurableError::OutOfMemory)));
    Ok(())
}

#[test]
fn conditions_on_parts_hold_or_are_named() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    let document = store.document("d");
    document.set(r#"{"n": 30, "big": 9007199254740993, "nil": null, "o": {"a": 1, "b": [2]}}"#)?;
    let number = |name| document.member(name).with(Codec::<i64>::text());
    let has_no_member = store.set("none").if_absent("a")?;

    for (check, holds) in [
        (number("nil").if_present()?, true),
        (number("nil").if_absent()?, false),
        (number("other").if_present()?, false),
        (store.document("none").member("n").if_absent()?, true),
        (document.member("other").if_value("null")?, false),
        (document.member("o").if_value(r#"{"b": [2.0], "a": 1}"#)?, true),
        (document.member("o").if_value(r#"{"a": 1}"#)?, false),
        (document.member("o").member("b").item(-1).if_value("2")?, true),
        (number("n").if_in_range(30..=30)?, true),
        (number("n").if_in_range(29..31)?, true),
        (number("n").if_in_range(..30)?, false),
        (number("n").if_in_range((Bound::Excluded(30), Bound::Unbounded))?, false),
        (number("big").if_in_range(..=1 << 53)?, false),
        (number("nil").if_in_range(..)?, false),
    ] {
        let transaction = Transaction::new().if_present(b"d").only_if(&check).only_if(&has_no_member).put(b"ran", b"");
        let outcome = transact(&store, &transaction)?;
        assert_eq!(matches!(outcome, TransactionOutcome::Refused { condition: 1, .. }), !holds, "{check:?}");
        assert_eq!(store.delete(b"ran")?, holds, "{check:?}");

        let outcome = transact(&store, &transaction.if_present(b"none"))?;
        assert!(matches!(outcome, TransactionOutcome::Refused { condition: 3, .. }), "{outcome:?}");
    }

    store.put(b"string", b"{}")?;
    let result = transact(&store, &Transaction::new().only_if(&store.document("string").member("n").if_absent()?));
    assert!(matches!(result, Err(DurableError::Refused(Outcome::WrongType))), "{result:?}");
    Ok(())
}

/// A member comes and goes. Each transaction that is done must have found it.
#[test]
fn a_concurrent_write_cannot_make_a_step_miss() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.document("d").set(r#"{"other": 0}"#)?;
    let number = store.document("d").member("n");
    let add = number.plan().increment("1")?;
    let has_ended = AtomicBool::new(false);

    let outcomes: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                number.remove().expect("durable");
                number.set("0").and_then(|()| number.set("1")).expect("durable");
            }
        });
        let results = std::iter::repeat_with(|| store.transact(&Transaction::new().step(&add)));
        let outcomes = results.filter_map(std::result::Result::ok).take(40).collect();
        has_ended.store(true, Ordering::Relaxed);
        outcomes
    });
    for outcome in outcomes {
        assert!(outcome.result(0, &add)?.is_some());
    }
    Ok(())
}

#[test]
fn the_ops_have_fixed_bytes_and_need_level_8() -> Result {
    let dir = tempfile::tempdir()?;
    let durable = open(dir.path())?;
    let in_range = durable.document("d").member("n").with(Codec::<i64>::text()).if_in_range(1..3)?;
    for (transaction, bytes) in [
        (Transaction::new().strict().delete(b"k"), &b"\x02\x10\x04\0\x01\x02\x01\x01k\0"[..]),
        (
            Transaction::new().only_if(&in_range),
            b"\x02\x10\0\0\x01\x1d\x01d\x07\x04\x03\x0a\x01n\x03\x01\x03\x02\x02\x03\x06\0",
        ),
    ] {
        assert_eq!(transaction.to_op().encode()?, bytes);
        assert_eq!(Op::decode(bytes)?, transaction.to_op());
        for (level, expected) in
            [(7, Outcome::Invalid), (8, Outcome::Failed { op: 0, outcome: Box::new(Outcome::NoSource) })]
        {
            let mut store = Store::new([7; 32]);
            store.set_level(level);
            assert_eq!(store.apply(Index::new(1), 0, bytes), expected);
        }
    }
    Ok(())
}

#[test]
fn a_strict_op_is_replayed_as_it_was_applied() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    store.put(b"ticket", b"")?;
    let sell = Transaction::new().strict().increment(b"sold", 1).delete(b"ticket").to_op();
    assert_eq!([store.apply(&sell)?, store.apply(&sell)?].map(|outcome| outcome.is_failure()), [false, true]);
    store.close()?;
    assert_eq!(open(dir.path())?.get(b"sold").expect("present"), "1");
    Ok(())
}
