//! The session of a lease against a plain store, with a clock that the test moves.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::StoreError;
use kv_repl::concurrency::{LEASE_BYTES_MAX, LEASE_KEYS_MAX, LeaseError};
use kv_repl::unstable::leases::{Grant, Next, Session, Write};
use kv_store::{Index, Op, Outcome, Store, Transaction};

const TTL: Duration = Duration::from_secs(30);
/// A tenth of the TTL and 100 ms less.
const CERTAIN_FOR: Duration = Duration::from_millis(26_900);

struct Scene {
    store: Store,
    index: Index,
    now: Duration,
    session: Session<()>,
}

impl Scene {
    /// A lease that is granted at time zero, with the keys `a` and `b`.
    fn new() -> Scene {
        let (mut store, index, now) = (Store::new([7; 32]), Index::new(1), Duration::ZERO);
        store.set_level(Store::LEVEL_MAX);
        let grant = Grant::new(7, TTL, now).expect("a valid TTL");
        let outcome = store.apply(index, 0, &grant.command());
        let mut scene = Scene { store, index, now, session: grant.answer(outcome, now).expect("granted") };
        for key in ["a", "b"] {
            scene.session.put(key.into(), "own".into(), ()).expect("it fits");
        }
        assert_eq!(scene.settle(), [Ok(()), Ok(())]);
        scene
    }

    fn apply(&mut self, command: &[u8]) -> Outcome {
        self.index = self.index.next();
        self.store.apply(self.index, self.now.as_millis() as u64, command)
    }

    fn foreign(&mut self, op: &Op<'_>) {
        assert!(!self.apply(&op.encode().expect("short")).is_failure());
    }

    fn send(&mut self) -> Write {
        match self.session.next(self.now) {
            Next::Write(write) => write,
            other => panic!("{other:?}"),
        }
    }

    /// Executes all writes that are due, and returns the results of requests.
    fn settle(&mut self) -> Vec<Result<(), LeaseError>> {
        let mut results = Vec::new();
        while let Next::Write(write) = self.session.next(self.now) {
            let outcome = self.apply(&write.command);
            results.extend(self.session.answer(&write, outcome, self.now).map(|((), result)| result));
        }
        results
    }

    /// Executes one write, whose outcome arrives after `latency`.
    fn write_slowly(&mut self, latency: Duration) -> Option<Result<(), LeaseError>> {
        let write = self.send();
        let outcome = self.apply(&write.command);
        self.now += latency;
        self.session.answer(&write, outcome, self.now).map(|((), result)| result)
    }

    fn renew(&mut self) {
        self.now += TTL / 3;
        self.settle();
        assert_eq!(self.session.certain_until(self.now), Ok(self.now + CERTAIN_FOR));
    }

    fn deadlines_ms(&self) -> Vec<Option<u64>> {
        self.store.iter().map(|(_, pair)| pair.deadline_ms).collect()
    }
}

#[test]
fn keys_expire_with_their_lease() {
    let mut scene = Scene::new();
    scene.renew();
    scene.now += Duration::from_secs(1);
    scene.session.put("c".into(), Bytes::new(), ()).expect("it fits");
    scene.settle();
    assert_eq!(scene.deadlines_ms(), [Some(40_000); 4]);
}

#[test]
fn a_renewal_counts_from_the_earliest_attempt_that_may_have_been_executed() {
    for is_first_executed in [true, false] {
        let mut scene = Scene::new();
        scene.now = TTL / 3;
        let first = scene.send();
        if is_first_executed {
            scene.apply(&first.command);
        }
        scene.now += Duration::from_secs(5);
        let second = scene.send();
        let outcome = scene.apply(&second.command);
        scene.session.answer(&second, outcome, scene.now + Duration::from_secs(1));
        let sent_at = if is_first_executed { first.sent_at } else { second.sent_at };
        assert_eq!(scene.session.key_certain_until(b"a", scene.now), Ok(sent_at + CERTAIN_FOR));
        assert_eq!(scene.deadlines_ms(), [Some((sent_at + TTL).as_millis() as u64); 3]);
    }
}

#[test]
fn a_late_confirmation_revives_no_lease() {
    let mut scene = Scene::new();
    scene.now = TTL / 3;
    let renewal = scene.send();
    let outcome = scene.apply(&renewal.command);
    scene.session.answer(&renewal, outcome, CERTAIN_FOR);
    assert_eq!(scene.session.certain_until(CERTAIN_FOR), Err(LeaseError::Expired));
    assert!(matches!(scene.session.next(CERTAIN_FOR), Next::Over));
}

#[test]
fn a_late_write_revives_no_key() {
    let mut scene = Scene::new();
    scene.session.put("c".into(), Bytes::new(), ()).expect("it fits");
    let put = scene.send();
    scene.session.remove("c".into(), ());
    assert_eq!(scene.settle(), [Ok(()), Ok(())]);
    scene.apply(&put.command);
    assert!(scene.store.get(b"c").is_none());

    // The cluster's clock is ahead, so the holder is still certain.
    scene.now = TTL / 3;
    let renewal = scene.send();
    scene.now = TTL;
    let outcome = scene.apply(&renewal.command);
    assert_eq!(scene.deadlines_ms(), []);
    scene.session.answer(&renewal, outcome, TTL / 3);
    assert_eq!(scene.session.certain_until(TTL / 3), Err(LeaseError::Expired));
}

#[test]
fn a_key_that_another_client_has_written_is_left_alone() {
    for is_renewed in [true, false] {
        let mut scene = Scene::new();
        scene.foreign(&Transaction::new().put(b"a", b"foreign").to_op());
        if is_renewed {
            scene.renew();
            assert_eq!(scene.session.key_certain_until(b"a", scene.now), Err(LeaseError::KeyRemoved));
            assert!(scene.session.key_certain_until(b"b", scene.now).is_ok());
        }
        scene.session.revoke(scene.now);
        assert_eq!(scene.session.certain_until(scene.now), Err(LeaseError::Revoked), "before any key is deleted");
        scene.settle();
        assert_eq!(scene.session.ending(), Some(&LeaseError::Revoked));
        assert_eq!((scene.deadlines_ms(), scene.store.get(b"a").is_some()), (vec![None], true));
    }
}

#[test]
fn a_deleted_key_is_not_created_again() {
    let mut scene = Scene::new();
    scene.foreign(&Op::Delete { keys: vec![b"a", b"b"] });
    scene.session.replace("a".into(), "new".into(), ()).expect("it fits");
    assert_eq!(scene.settle(), [Err(LeaseError::KeyRemoved)]);
    scene.renew();
    assert_eq!((scene.store.len(), scene.session.detached_count()), (1, 2));
}

#[test]
fn a_retried_replacement_of_a_deleted_key_fails() {
    let mut scene = Scene::new();
    scene.foreign(&Op::Delete { keys: vec![b"a"] });
    scene.session.replace("a".into(), "new".into(), ()).expect("it fits");
    let unanswered = scene.send();
    scene.apply(&unanswered.command);
    assert_eq!(scene.settle(), [Err(LeaseError::KeyRemoved)]);
}

#[test]
fn slow_writes_neither_starve_requests_nor_cost_the_lease() {
    for latency in [TTL * 31 / 100, TTL * 44 / 100] {
        let mut scene = Scene::new();
        scene.now = TTL / 3;
        scene.session.put("c".into(), Bytes::new(), ()).expect("it fits");
        scene.session.replace("a".into(), "new".into(), ()).expect("it fits");
        scene.session.remove("b".into(), ());
        assert_eq!(scene.write_slowly(latency), None, "the renewal goes first");
        for keys_count in [4, 4, 3] {
            let sent_at = scene.now;
            assert_eq!(scene.write_slowly(latency), Some(Ok(())));
            assert_eq!(scene.session.key_certain_until(b"a", scene.now), Ok(sent_at + CERTAIN_FOR));
            assert_eq!(scene.deadlines_ms(), vec![Some((sent_at + TTL).as_millis() as u64); keys_count]);
        }
        assert!(scene.store.get(b"a").is_some_and(|pair| pair.value == b"new") && scene.store.get(b"b").is_none());
    }
}

#[test]
fn a_renewal_that_fails_with_its_request_does_not_count_and_is_sent_alone() {
    let mut scene = Scene::new();
    scene.foreign(&Op::SetMemoryLimit { bytes: Some(1) });
    scene.now = TTL / 3;
    scene.write_slowly(TTL / 3);
    for key in ["c", "d"] {
        scene.session.put(key.into(), Bytes::new(), ()).expect("it fits");
    }
    assert_eq!(scene.write_slowly(Duration::ZERO), Some(Err(StoreError::Refused(Outcome::OutOfMemory).into())));
    assert_eq!(scene.session.certain_until(scene.now), Ok(TTL / 3 + CERTAIN_FOR));
    assert_eq!(scene.write_slowly(Duration::ZERO), None);
    assert_eq!(scene.session.certain_until(scene.now), Ok(scene.now + CERTAIN_FOR));
}

#[test]
fn a_lease_is_renewed_above_the_memory_limit() {
    let mut scene = Scene::new();
    scene.foreign(&Op::SetMemoryLimit { bytes: Some(1) });
    scene.session.put("c".into(), Bytes::new(), ()).expect("it fits");
    assert_eq!(scene.settle(), [Err(StoreError::Refused(Outcome::OutOfMemory).into())]);
    scene.renew();
    assert_eq!(scene.deadlines_ms(), [Some(40_000); 3]);
}

#[test]
fn a_full_lease_is_renewed() {
    let mut scene = Scene::new();
    let key = |number: usize| Bytes::from(format!("{number:0width$}", width = LEASE_BYTES_MAX / LEASE_KEYS_MAX));
    for number in 2..LEASE_KEYS_MAX {
        scene.session.put(key(number), Bytes::new(), ()).expect("it fits");
    }
    assert_eq!(scene.session.put("c".into(), Bytes::new(), ()), Err(LeaseError::Full), "requests count");
    scene.settle();
    assert_eq!(scene.session.put("c".into(), Bytes::new(), ()), Err(LeaseError::Full));
    assert_eq!(scene.session.put("a".into(), vec![0; 1024].into(), ()), Err(LeaseError::Full));
    assert_eq!(scene.session.put("a".into(), "new".into(), ()), Ok(()));
    scene.renew();
    assert_eq!(scene.deadlines_ms(), [Some(40_000); LEASE_KEYS_MAX + 1]);
}
