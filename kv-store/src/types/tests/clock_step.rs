//! A step of the clock leaves a store as if its clock had always been so much later or earlier.

use super::*;
use crate::base::stream_id::StreamId;
use crate::op::clock_step::{clock_step, last_clock_step, last_clock_step_ms};
use crate::storage::stream_records::IdempotencyKey;
use crate::types::stream::{GroupOp, NewId, References, StreamOp, StreamRef};
use crate::unstable::CLOCK_HOLD_KEY;
use crate::{Space, Version};

const DAY_MS: u64 = 86_400_000;
const BEGIN_MS: u64 = 1000 * DAY_MS;
const SPACES: [Space; 3] = [Space::ZERO, Space::new(3), Space::SYSTEM];

fn put(key: &[u8], deadline: Expiry) -> Op<'_> {
    Op::Put { key, value: b"v", condition: Condition::Always, deadline, want_previous: false }
}

fn add_once(id: NewId) -> Op<'static> {
    let once = Some(IdempotencyKey { producer: b"p", message: b"m" });
    let (fields, references) = (vec![(&b"f"[..], &b"v"[..])], References::default());
    StreamOp::AddWith { id, fields, if_present: false, trim: None, references, once }.on(b"stream")
}

/// Keys, fields and a consumer with times, which begin at `clock_ms`. They fill more than a page.
fn filled(clock_ms: u64) -> Replica {
    let mut replica = Replica { clock_ms, ..Replica::new() };
    for space in SPACES {
        let mut run = |op: Op<'_>| assert!(!replica.run(&op.in_space(space)).is_failure());
        for (ttl_ms, key) in (1..).zip(numbers(1100)) {
            run(put(&key, if ttl_ms % 50 == 0 { Expiry::None } else { Expiry::In(ttl_ms) }));
        }
        for (key, names) in [(&b"flat"[..], numbers(3)), (b"trees", numbers(600))] {
            run(add(Kind::Hash, key, slices(&names)));
            for (field, ttl_ms) in [(b"0", 50), (b"1", 700)] {
                let (deadline, condition) = (Expiry::In(ttl_ms), ExpiryCondition::Always);
                run(HashOp::Expire { fields: vec![field], deadline, condition }.on(key));
            }
        }
        run(Op::ExpireIn { key: b"trees", after_ms: 900, condition: ExpiryCondition::Always, want_value: false });
        run(add_once(NewId::Exact(StreamId { ms: BEGIN_MS, sequence: 0 })));
        run(GroupOp::Create { after: Some(StreamId::ZERO), read_count: None, creates_stream: false }
            .on(b"stream", b"g"));
        let read =
            GroupOp::Read { consumer: b"c", count: 1, is_acknowledged: false, others: vec![], after: vec![None] };
        run(read.on(b"stream", b"g"));
    }
    replica
}

fn step(replica: &mut Replica, from_ms: u64, to_ms: u64) -> Outcome {
    step_since(replica, Index::ZERO, from_ms, to_ms)
}

fn step_since(replica: &mut Replica, first: Index, from_ms: u64, to_ms: u64) -> Outcome {
    (replica.index, replica.clock_ms) = (replica.index + 1, to_ms);
    let outcome = replica.store.apply(Index::new(replica.index), to_ms, &clock_step(from_ms, first));
    replica.store.invariants();
    outcome
}

/// Every time of the keys that `filled` has written.
fn times(store: &Store) -> Vec<String> {
    let mut times = Vec::new();
    for view in SPACES.map(|space| store.space(space)) {
        for (key, stored) in view.iter().filter(|(key, _)| *key != b"clock-step") {
            times.push(format!("{key:?} {:?} {:?}", stored.deadline_ms, stored.next_expiry_ms()));
        }
        let stream = StreamRef::of(view.get(b"stream")).unwrap();
        times.extend(stream.consumers(b"g").map(|consumer| format!("{consumer:?}")));
        times.extend(stream.pending(b"g", StreamId::ZERO..=StreamId::MAX).map(|pending| format!("{pending:?}")));
    }
    times
}

#[test]
fn every_time_moves_and_nothing_that_has_expired_returns() {
    for to_ms in [BEGIN_MS - DAY_MS, BEGIN_MS + DAY_MS] {
        let (mut stepped, mut twin) = (filled(BEGIN_MS), filled(to_ms));
        assert_eq!(step(&mut stepped, BEGIN_MS + 200, to_ms + 200), Outcome::Done);
        assert_eq!(from_checkpoint(&stepped.store).digest(), stepped.store.digest());
        assert_eq!(last_clock_step_ms(&from_backup(stepped.store.view())), Some((BEGIN_MS + 200, to_ms + 200)));
        assert_eq!(last_clock_step(&stepped.store), Index::new(stepped.index));

        // The stream still knows the entry that was added a moment ago.
        stepped.run(&add_once(NewId::Auto));
        assert_eq!(StreamRef::of(stepped.store.get(b"stream")).unwrap().len(), 1);

        for passed_ms in [200, 699, 700, 900, 2000] {
            [&mut stepped, &mut twin].into_iter().for_each(|one| _ = one.store.advance_clock(to_ms + passed_ms));
            assert_eq!(stepped.store.clock_ms(), to_ms + passed_ms);
            assert_eq!(times(&stepped.store), times(&twin.store), "after {passed_ms} ms");
        }
    }
}

#[test]
fn what_was_read_before_a_step_is_out_of_date() {
    let mut replica = Replica { clock_ms: BEGIN_MS, ..Replica::new() };
    replica.run(&put(b"lease", Expiry::In(100)));
    replica.run(&put(b"plain", Expiry::None));
    replica.run(&Op::SetSetting { name: b"users", value: Some(b"ada"), is_rule: true });
    replica.store.record_events(1 << 20, Vec::new().into());
    step(&mut replica, BEGIN_MS, BEGIN_MS + DAY_MS);

    let versions = [b"lease", b"plain"].map(|key| replica.store.get(key).unwrap().version);
    assert_eq!(versions, [Version { index: Index::new(1), op: 1 }, Version { index: Index::new(2), op: 0 }]);
    assert_eq!(replica.store.rules(), Index::new(4));
    let events: Vec<_> = replica.store.events_mut().unwrap().iter().collect();
    assert!(matches!(events[..], [Event::Unlisted { space: Space::ZERO, are_added: false }]), "{events:?}");
}

#[test]
fn the_times_from_before_the_clock_was_wrong_stay() {
    let mut replica = Replica { clock_ms: BEGIN_MS, ..Replica::new() };
    replica.run(&put(b"before", Expiry::In(3 * DAY_MS)));
    replica.clock_ms += DAY_MS;
    replica.run(&put(b"after", Expiry::In(3 * DAY_MS)));
    step_since(&mut replica, Index::new(2), BEGIN_MS + DAY_MS, BEGIN_MS);
    for key in [&b"before"[..], b"after"] {
        assert_eq!(replica.store.get(key).unwrap().deadline_ms, Some(BEGIN_MS + 3 * DAY_MS));
    }
}

#[test]
fn the_times_of_an_import_stay() {
    let mut replica = Replica { clock_ms: BEGIN_MS + DAY_MS, ..Replica::new() };
    replica.run(&put(CLOCK_HOLD_KEY, Expiry::None).in_space(Space::SYSTEM));
    replica.run(&put(b"k", Expiry::At(BEGIN_MS + 2 * DAY_MS)));
    step(&mut replica, BEGIN_MS + DAY_MS, BEGIN_MS);
    assert_eq!(replica.store.get(b"k").unwrap().deadline_ms, Some(BEGIN_MS + 2 * DAY_MS));
    assert_eq!(replica.store.clock_ms(), BEGIN_MS);
}

/// Golden bytes, which level 8 must take for no command.
#[test]
fn only_the_new_level_knows_a_step() {
    assert_eq!(clock_step(0x0102, Index::new(3))[1..], [255, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
    let mut replica = Replica { clock_ms: BEGIN_MS, ..Replica::new() };
    replica.store.set_level(8);
    replica.run(&Op::Clock);
    assert_eq!(step(&mut replica, BEGIN_MS, BEGIN_MS - DAY_MS), Outcome::Invalid);
    assert_eq!(replica.store.clock_ms(), BEGIN_MS);
}
