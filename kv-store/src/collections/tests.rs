//! The handles, on a durable store.

use std::ops::Bound;
use std::thread;

use tempfile::TempDir;

use super::*;
use crate::base::stream_id::StreamId;
use crate::types::hash::HashRef;
use crate::{DurableError, DurableOptions, DurableStore, Transaction, TransactionOutcome};

const PATIENCE: Duration = Duration::from_secs(60);
const NOW: Duration = Duration::ZERO;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

fn open() -> (TempDir, DurableStore) {
    let dir = tempfile::tempdir().expect("a directory");
    let options = DurableOptions { segment_bytes: 1 << 20, ..DurableOptions::default() };
    let (store, _) = DurableStore::open(dir.path(), options).expect("it opens");
    (dir, store)
}

fn numbers() -> Codec<u64> {
    Codec::text()
}

#[test]
fn a_list() -> Result {
    let (_dir, store) = open();
    let (list, other) = (store.list("l").with(numbers()), store.list("o").with(numbers()));
    assert_eq!((list.pop_front()?, list.set(0, &1)?, list.extend(&[] as &[u64])?), (None, false, 0));
    assert!(store.view().is_empty(), "an empty list is not stored");
    assert_eq!((list.extend(&[2, 3, 2])?, list.push_front(&1)?, list.push_back(&4)?), (3, 4, 5));
    assert_eq!((list.range(1..=2)?, list.range(4..9)?, list.range(7..)?), (vec![2, 3], vec![4], vec![]));
    assert_eq!((list.remove(&2)?, list.set(-1, &5)?, list.set(3, &0)?, list.get(-1)?), (2, true, false, Some(5)));
    assert_eq!((list.move_front_to(&other)?, other.range(..)?), (Some(1), vec![1]));
    list.trim(-1, -1)?;
    assert_eq!((list.len()?, list.pop_back()?, list.is_empty()?), (1, Some(5), true));
    assert_eq!((other.expire_in(PATIENCE)?, other.clear()?, other.expire_in(PATIENCE)?), (true, true, false));
    Ok(())
}

#[test]
fn a_hash_and_a_set() -> Result {
    let (_dir, store) = open();
    let hash = store.hash("h").with(numbers());
    assert_eq!((hash.insert("a", &1)?, hash.insert("a", &2)?, hash.insert_new("a", &3)?), (true, false, false));
    assert_eq!((hash.increment("a", 5)?, hash.extend([("a", &7), ("b", &8)])?, hash.remove("b")?), (7, 1, true));
    hash.insert_with_ttl("c", &9, PATIENCE)?;
    assert!(HashRef::of(store.view().get(b"h"))?.get_with_expiry(b"c").is_some_and(|(_, expiry)| expiry.is_some()));
    assert_eq!((hash.get("c")?, hash.contains("b")?, hash.len()?, hash.all()?.len()), (Some(9), false, 2, 2));

    let set = store.set("s");
    assert_eq!((set.insert("a")?, set.insert(b"a")?, set.extend(["a", "b"])?), (true, false, 1));
    assert_eq!((set.contains("b")?, set.remove("b")?, set.all()?), (true, true, vec!["a".into()]));
    assert_eq!((set.pop()?, set.pop()?), (Some("a".into()), None));
    Ok(())
}

#[test]
fn a_sorted_set() -> Result {
    let (_dir, store) = open();
    let set = store.sorted_set("z").with(numbers());
    assert_eq!((set.extend([(&1, 1.0), (&2, 2.0), (&3, 3.0)])?, set.insert_new(&1, 9.0)?), (3, false));
    assert_eq!((set.insert(&4, 0.5)?, set.increment(&4, 4.0)?, set.rank(&4)?), (true, 4.5, Some(3)));
    assert_eq!((set.range_by_score(2.0..4.5, 9)?, set.range(..1)?), (vec![(2, 2.0), (3, 3.0)], vec![(1, 1.0)]));
    assert_eq!((set.range_by_score(.., 1)?.len(), set.range_by_score(3.0..2.0, 9)?.len()), (1, 0));
    assert_eq!((set.pop_last()?, set.remove_by_score(..=2.0)?, set.score(&3)?), (Some((4, 4.5)), 2, Some(3.0)));
    assert!(matches!(set.insert(&5, f64::NAN), Err(DurableError::Refused(Outcome::NotANumber))));
    assert_eq!((set.wait_pop_first(NOW)?, set.wait_pop_first(NOW)?), (Some((3, 3.0)), None));
    Ok(())
}

#[test]
fn a_stream() -> Result {
    let (_dir, store) = open();
    let stream = store.stream("x").with(numbers());
    let ids = [stream.add(&1)?, stream.add_fields([("a", &2), ("b", &3)])?, stream.add(&4)?];
    let second = stream.wait_after(ids[0], NOW)?.expect("there is one");
    assert_eq!((second.id, second.get("b")?, second.value().is_err()), (ids[1], Some(3), true));
    assert!(stream.wait_after(stream.last_id()?, NOW)?.is_none());
    let after_first = stream.range((Bound::Excluded(ids[0]), Bound::Unbounded), 9)?;
    assert_eq!((after_first.len(), after_first[1].value()?, stream.range(..StreamId::ZERO, 9)?.len()), (2, 4, 0));
    assert_eq!((stream.remove(ids[1])?, stream.trim_before(ids[2])?, stream.trim_to(0)?), (true, 1, 1));
    assert!(matches!(stream.add_fields([] as [(&str, &u64); 0]), Err(DurableError::Element(_))));
    Ok(())
}

#[test]
fn refusals_are_errors() -> Result {
    let (_dir, store) = open();
    store.put(b"text", b"")?;
    let is_wrong_type = |error| matches!(error, Some(DurableError::Refused(Outcome::WrongType)));
    assert!(is_wrong_type(store.list("text").push_back("a").err()) && is_wrong_type(store.set("text").len().err()));
    assert!(is_wrong_type(store.queue("text", PATIENCE).take(PATIENCE).err()));
    assert!(is_wrong_type(store.transact(&Transaction::new().only_if(&store.hash("text").if_absent("a")?)).err()));

    store.list("l").push_back("word")?;
    let Err(DurableError::Element(error)) = store.list("l").with(numbers()).pop_front() else { panic!("no number") };
    assert_eq!(error.stored.expect("the caller still gets the element"), "word");

    store.apply(&Op::SetMemoryLimit { bytes: Some(1) })?;
    assert!(matches!(store.list("l").push_back("a"), Err(DurableError::OutOfMemory)));
    Ok(())
}

#[test]
fn a_transaction_names_the_condition_that_does_not_hold() -> Result {
    let (_dir, store) = open();
    let (hash, set, sorted) = (store.hash("h"), store.set("s"), store.sorted_set("z"));
    hash.insert("a", "1").and(set.insert("a")).and(sorted.insert("a", 2.0))?;
    let holding =
        [hash.if_value("a", "1")?, hash.if_absent("b")?, set.if_present("a")?, sorted.if_score("a", 2.0..3.0)?];
    let failing = [
        hash.if_value("a", "2")?,
        hash.if_present("b")?,
        set.if_absent("a")?,
        sorted.if_absent("a")?,
        sorted.if_score("a", ..2.0)?,
        sorted.if_score("b", ..)?,
        Check::key_present(b"absent"),
    ];
    let push = store.list("l").plan().push_back("x")?;
    let all = holding.iter().fold(Transaction::new().if_present(b"h"), Transaction::only_if).step(&push);
    for check in &failing {
        let outcome = store.transact(&all.clone().only_if(check).only_if(&holding[0]))?;
        assert!(matches!(outcome, TransactionOutcome::Refused { condition: 5, .. }), "{check:?}: {outcome:?}");
    }
    assert_eq!(store.transact(&all)?.result(0, &push)?, Some(1));
    let failed = store.transact(&all.increment(b"h", 1));
    assert!(matches!(failed, Err(DurableError::Refused(Outcome::Failed { op: 1, .. }))), "{failed:?}");
    assert_eq!(store.list("l").len()?, 1);
    Ok(())
}

#[test]
fn a_job_is_delivered_until_its_latest_worker_acknowledges_it() -> Result {
    let (_dir, store) = open();
    let queue = store.queue("q", PATIENCE).with(numbers());
    let impatient = store.queue("q", Duration::from_millis(20)).with(numbers());
    assert!(queue.take(NOW)?.is_none() && store.view().is_empty());
    let id = queue.push(&7)?;
    store.apply(&Op::SetMemoryLimit { bytes: Some(1) })?;

    let first = queue.take(NOW)?.expect("it is ready");
    assert_eq!((first.id(), first.value()?, first.deliveries_count()), (id, 7, 1));
    assert!(queue.take(NOW)?.is_none() && queue.renew(&first)? && queue.release(&first)?);
    assert!(!queue.renew(&first)?, "it was given back");
    let second = queue.take(NOW)?.expect("it was released");
    let third = impatient.take(PATIENCE)?.expect("its time is up");
    assert_eq!((second.deliveries_count(), third.deliveries_count(), queue.len()?), (2, 3, 1));

    assert_eq!((queue.ack(&second)?, queue.renew(&second)?, queue.release(&first)?), (false, false, false));
    assert!(!store.transact(&Transaction::new().step(&queue.plan().ack(&second)?))?.is_done());
    assert_eq!((queue.ack(&third)?, queue.ack(&third)?, queue.is_empty()?), (true, false, true));
    assert!(impatient.take(Duration::from_millis(50))?.is_none());
    Ok(())
}

#[test]
fn a_delivery_of_a_cleared_queue_settles_no_later_job_with_its_id() -> Result {
    let (_dir, store) = open();
    let queue = store.queue("q", PATIENCE);
    let take_new = || -> std::result::Result<_, DurableError> {
        let (id, fields) = (crate::types::stream::NewId::At(5), vec![(stream::VALUE, &b""[..])]);
        queue.clear()?;
        store.apply(&crate::types::stream::StreamOp::Add { id, fields, if_present: false, trim: None }.on(b"q"))?;
        Ok(queue.take(NOW)?.expect("it was added"))
    };
    let (old, new) = (take_new()?, take_new()?);
    assert_eq!((old.id(), queue.ack(&old)?, queue.ack(&new)?), (new.id(), false, true));
    Ok(())
}

#[test]
fn waiting_callers_get_each_element_once_and_wake_when_the_store_closes() -> Result {
    let (_dir, store) = open();
    let (list, done) = (store.list("l").with(numbers()), store.list("done").with(numbers()));
    let work = || loop {
        let taken = list.wait_pop_front(Duration::MAX).map(|number| number.expect("there is no timeout"));
        if let Err(error) = taken.and_then(|number| done.push_back(&number)) {
            break error;
        }
    };
    thread::scope(|scope| {
        let workers = [scope.spawn(work), scope.spawn(work), scope.spawn(work)];
        (0..30).try_for_each(|number| list.push_back(&number).map(drop))?;
        let mut all: Vec<_> = (0..30).filter_map(|_| done.wait_pop_back(PATIENCE).ok()?).collect();
        all.sort_unstable();
        store.clone().close()?;
        assert_eq!(all, Vec::from_iter(0..30));
        workers.into_iter().for_each(|worker| assert!(matches!(worker.join(), Ok(DurableError::Closed))));
        Ok(())
    })
}

#[test]
fn a_delivery_settles_no_job_of_another_queue_or_store() -> Result {
    let ((_dir, store), (_other_dir, other)) = (open(), open());
    // All these jobs have the same id, count and creation index.
    let add = |key| {
        let (id, fields) = (crate::types::stream::NewId::At(5), vec![(stream::VALUE, &b""[..])]);
        crate::types::stream::StreamOp::Add { id, fields, if_present: false, trim: None }.on(key)
    };
    for store in [&store, &other] {
        assert!(store.transact(&Transaction::new().op(add(b"a")).op(add(b"b")))?.is_done());
    }
    let own = store.queue("a", PATIENCE);
    let job = own.take(NOW)?.expect("it was added");
    for (store, key) in [(&store, "b"), (&other, "a")] {
        let queue = store.queue(key, PATIENCE);
        let twin = queue.take(NOW)?.expect("it was added");
        assert_eq!((queue.renew(&job)?, queue.release(&job)?, queue.ack(&job)?), (false, false, false));
        let ack = queue.plan().ack(&job)?;
        let outcome = store.transact(&Transaction::new().if_absent(b"done").step(&ack).put(b"done", b""))?;
        assert!(matches!(outcome, TransactionOutcome::Refused { condition: 1, .. }), "{outcome:?}");
        assert_eq!((store.get(b"done"), queue.ack(&twin)?), (None, true));
    }
    assert!(own.ack(&job)?);
    Ok(())
}

#[test]
fn with_the_longest_visibility_timeout_a_job_returns_only_if_it_is_released() -> Result {
    let (_dir, store) = open();
    for timeout in [Duration::MAX, Duration::from_secs(100 * 365 * 24 * 3600)] {
        let queue = store.queue("q", timeout).with(numbers());
        queue.push(&1).and(queue.push(&2))?;
        let (first, second) = (queue.take(NOW)?.expect("ready"), queue.take(NOW)?.expect("ready"));
        assert_eq!((second.value()?, queue.release(&second)?), (2, true));
        let again = queue.take(NOW)?.expect("it was released");
        assert_eq!((again.value()?, again.deliveries_count()), (2, 2));

        let version = || store.get_stored(b"q").map(|stored| stored.version);
        let before = version();
        assert!(queue.take(Duration::from_millis(20))?.is_none());
        assert_eq!(version(), before, "a waiting worker writes nothing");
        assert!(queue.ack(&first)? && queue.ack(&again)?);
    }
    Ok(())
}

#[test]
fn without_a_visibility_timeout_a_job_is_delivered_until_it_is_acknowledged() -> Result {
    let (_dir, store) = open();
    let queue = store.queue("q", Duration::ZERO);
    let id = queue.push("job")?;
    let (first, second) = (queue.take(NOW)?.expect("ready"), queue.take(PATIENCE)?.expect("its time is up"));
    assert_eq!((second.id(), queue.ack(&first)?, queue.ack(&second)?), (id, false, true));
    assert!(queue.take(NOW)?.is_none());
    Ok(())
}

#[test]
fn a_ttl_of_zero_removes_and_the_longest_one_is_valid_in_redis() -> Result {
    let (_dir, store) = open();
    let (hash, list) = (store.hash("h"), store.list("l"));
    let set_all = |ttl| {
        store.put_with_ttl(b"k", b"", ttl).and(hash.insert_with_ttl("f", "", ttl))?;
        list.push_back("").and(list.expire_in(ttl))
    };
    set_all(Duration::MAX)?;
    let view = store.view();
    let of_field = HashRef::of(view.get(b"h"))?.get_with_expiry(b"f").and_then(|(_, expiry)| expiry);
    let of_keys = [b"k", b"l"].map(|key| view.get(key).and_then(|stored| stored.deadline_ms));
    for expiry_ms in of_keys.into_iter().chain([of_field]) {
        assert!(expiry_ms.is_some_and(|ms| (1 << 44..1 << 46).contains(&ms)), "{expiry_ms:?}");
    }
    set_all(Duration::ZERO)?;
    assert_eq!((store.get(b"k"), hash.len()?, list.len()?), (None, 0, 0));
    Ok(())
}
