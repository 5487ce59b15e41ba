//! The simulator's own clients in each shard, which its checks of histories, TTLs and feeds need.
//! They use the system space, which does not move.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Random, Request, Workload};
use kv_store::transactions::Failure;
use kv_store::{Condition, Expiry, Index, Op, Outcome, Space, Store};
use parking_lot::Mutex;

const COUNTERS_COUNT: u64 = 2;
const PUBLISHED: &[u8] = b"published";

/// Counters, to which an operation adds its input. Adding 0 is a read.
pub(super) struct Counters {
    /// The newest rules of the shard. It refuses ops under other ones.
    pub(super) rules: Arc<Mutex<Index>>,
}

impl Counters {
    fn encode(&self, op: Op<'_>) -> Bytes {
        under_rules(op.encode().expect("valid").into(), *self.rules.lock())
    }
}

pub(super) fn under_rules(op: Bytes, rules: Index) -> Bytes {
    if rules == Index::ZERO { op } else { Op::encode_under(rules, &op).into() }
}

fn counter_key(object: u64) -> Vec<u8> {
    format!("counter {object}").into_bytes()
}

fn lease_key(number: u64) -> Vec<u8> {
    format!("lease {number}").into_bytes()
}

fn count_in(store: &Store, key: &[u8]) -> i64 {
    store.get_in(Space::SYSTEM, key).map_or(0, |found| String::from_utf8_lossy(found.value).parse().expect("a number"))
}

impl Model for Counters {
    type Input = i64;
    /// `None` if it was refused: the rules have changed, or the feature level is too low.
    type Output = Option<i64>;
    type State = i64;

    fn apply(before: &i64, by: &i64) -> (i64, Option<i64>) {
        (before + by, Some(before + by))
    }

    fn explain(before: &i64, by: &i64, output: &Option<i64>) -> Option<i64> {
        output.map_or(Some(*before), |after| (after == before + by).then_some(after))
    }

    fn is_read(by: &i64) -> bool {
        *by == 0
    }
}

impl Workload for Counters {
    type Machine = Store;
    type Model = Counters;

    fn next(&mut self, random: &mut Random) -> Request<i64> {
        let (object, by) = (random.below(COUNTERS_COUNT), i64::from(random.once_in(4)));
        let command =
            (by > 0).then(|| self.encode(Op::Increment { key: &counter_key(object), by }.in_space(Space::SYSTEM)));
        Request { object, input: by, command }
    }

    fn lease(&mut self, number: u64, ttl: Duration) -> Option<Bytes> {
        let (key, deadline) = (&lease_key(number), Expiry::In(ttl.as_millis() as u64));
        let put = Op::Put { key, value: b"", condition: Condition::Always, deadline, want_previous: false };
        Some(self.encode(put.in_space(Space::SYSTEM)))
    }

    fn has_lease(store: &Store, number: u64) -> bool {
        store.get_in(Space::SYSTEM, &lease_key(number)).is_some()
    }

    fn publish(&mut self, number: u64) -> Option<Bytes> {
        let text = number.to_string();
        let publish = Op::Publish { channel: b"numbers", text: text.as_bytes(), is_sharded: false };
        let then = vec![Op::Increment { key: PUBLISHED, by: 1 }.in_space(Space::SYSTEM), publish];
        Some(self.encode(Op::Transaction {
            conditions: Vec::new(),
            then,
            otherwise: Vec::new(),
            failure: Failure::Undo,
        }))
    }

    fn published_count(store: &Store) -> u64 {
        count_in(store, PUBLISHED) as u64
    }

    fn outcome(outcome: Outcome) -> Option<i64> {
        match outcome {
            Outcome::Integer(count) => Some(count),
            Outcome::Invalid | Outcome::OtherRules => None,
            other => panic!("an increment has the outcome {other:?}"),
        }
    }

    fn look(store: &Store, object: u64, _: &i64) -> Option<i64> {
        Some(count_in(store, &counter_key(object)))
    }

    fn last_read(_: u64) -> i64 {
        0
    }
}
