//! Each pipeline reads and increments a counter of its own: with plain commands, in transactions
//! and in scripts. The replies must be those of the same requests sent one by one.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Client, Failure};
use crate::slots::Tag;

const GET: &str = "return redis.call('get', KEYS[1])";
const INCR: &str = "return redis.call('incr', KEYS[1])";

/// What a request adds to the counter, and the value in its reply.
type Step = (u64, Result<u64, Failure>);

/// The steps on each key, in the order of their requests.
#[derive(Default)]
pub(super) struct Pipelines(Mutex<BTreeMap<String, Vec<Step>>>);

impl Workload for Pipelines {
    fn clients(&self) -> usize {
        2
    }

    fn step(&self, _: usize, client: &mut Client) {
        let id = client.new_id();
        let key = format!("{}piped:{id}", Tag::of(id));
        let mut requests = Vec::new();
        // For each step: what it adds, and the position of its last request.
        let mut steps = Vec::new();
        for _ in 0..client.random.u8(2..10) {
            let (added, more) = match client.random.u8(..8) {
                0 | 1 => (0, vec![vec!["GET", &key]]),
                2 | 3 => (1, vec![vec!["INCR", &key]]),
                4 => (0, vec![vec![if client.random.bool() { "EVAL" } else { "EVAL_RO" }, GET, "1", &key]]),
                5 => (1, vec![vec!["MULTI"], vec!["INCR", &key], vec!["EXEC"]]),
                _ => (1, vec![vec!["EVAL", INCR, "1", &key]]),
            };
            requests.extend(more);
            steps.push((added, requests.len() - 1));
        }

        let mut history = Vec::new();
        for outcomes in client.call_all(&requests) {
            let value_at =
                |at: usize| outcomes[at].clone().map(|reply| reply.items().first().unwrap_or(&reply).number());
            history.extend(steps.iter().map(|(added, at)| (*added, value_at(*at))));
        }
        if history.iter().any(|(added, value)| *added > 0 && value.is_ok()) {
            client.count_progress();
        }
        self.0.lock().insert(key, history);
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        for (key, history) in self.0.lock().iter_mut() {
            history.push((0, Ok(client.call(&format!("GET {key}")).result?.number())));
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        self.0.lock().iter().try_for_each(|(key, history)| check(history).map_err(|found| format!("{key}: {found}")))
    }
}

fn check(history: &[Step]) -> Result<(), String> {
    let mut least = 0;
    let mut most = 0;
    for (added, value) in history {
        match value {
            Ok(value) => {
                most += added;
                ensure(*value >= least + added, || format!("{value} misses a write: {history:?}"))?;
                ensure(*value <= most, || format!("{value} has a write too many: {history:?}"))?;
                least = *value;
            }
            Err(Failure::Unknown) => most += added,
            Err(Failure::Refused) => {}
        }
    }
    Ok(())
}

pub(super) fn test_checker(cases: &mut Cases) {
    let refused = (1, Err(Failure::Refused));
    let unknown = (1, Err(Failure::Unknown));
    cases.accepts(check(&[(0, Ok(0)), (1, Ok(1)), refused, unknown, (0, Ok(2))]));
    cases.accepts(check(&[unknown, (1, Ok(1))]));
    cases.rejects("misses a write", check(&[(1, Ok(1)), (0, Ok(0))]));
    cases.rejects("too many", check(&[(0, Ok(1)), (1, Ok(1))]));
    cases.rejects("too many", check(&[refused, (0, Ok(1))]));
    cases.rejects("too many", check(&[unknown, (0, Ok(2))]));
}
