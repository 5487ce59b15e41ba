//! Each write makes two keys of its own. A plain client puts them into different slots, as only an
//! unsharded cluster or an undivided shard allows. In the end, both keys exist or neither.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_origin, example_writes};
use crate::client::{Client, Failure};
use crate::phases::ClientKind;
use crate::slots::Tag;

const SCRIPT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

#[derive(Default)]
pub(super) struct Pairs(Mutex<History>);

#[derive(Default)]
struct History {
    sent: Sent,
    /// The two keys of each write, with a blank between them.
    keys: BTreeMap<u64, String>,
    /// For the first and the second key: each id, as often as its write was applied there.
    applied: [Vec<u64>; 2],
}

impl Workload for Pairs {
    fn step(&self, _: usize, client: &mut Client) {
        let id = client.new_id();
        let distance = u64::from(client.kind() == Some(ClientKind::Plain));
        let first = format!("{}first:{id}", Tag::of(id));
        let second = format!("{}second:{id}", Tag::of(id + distance));
        let call = match client.random.u8(..3) {
            0 => client.transaction(&[format!("INCR {first}"), format!("INCR {second}")]),
            1 => client.eval(SCRIPT, &format!("2 {first} {second}")),
            _ => client.call(&format!("MSET {first} 1 {second} 1")),
        };
        if call.result.is_ok() {
            client.count_progress();
            client.count_for_phase(call.called);
        }
        let mut history = self.0.lock();
        history.sent.insert(id, call.map(drop));
        history.keys.insert(id, format!("{first} {second}"));
    }

    /// The cluster is unsharded again, so one request can read both keys of a write.
    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let mut history = self.0.lock();
        let (ids, keys): (Vec<u64>, Vec<String>) = history.keys.clone().into_iter().unzip();
        let mut applied: [Vec<u64>; 2] = Default::default();
        for (ids, keys) in ids.chunks(250).zip(keys.chunks(250)) {
            let counts = client.call(&format!("MGET {}", keys.join(" "))).result?.numbers();
            for (at, count) in counts.into_iter().enumerate() {
                applied[at % 2].extend(vec![ids[at / 2]; count.min(2) as usize]);
            }
        }
        history.applied = applied;
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let history = self.0.lock();
        check(&history.sent, &history.applied[0], &history.applied[1])
    }
}

fn check(sent: &Sent, firsts: &[u64], seconds: &[u64]) -> Result<(), String> {
    let firsts = check_origin(sent, firsts.iter().copied())?;
    let seconds = check_origin(sent, seconds.iter().copied())?;
    if let Some(id) = firsts.symmetric_difference(&seconds).next() {
        return Err(format!("only one key of {id} exists"));
    }
    check_losses(sent, &firsts, 0)
}

pub(super) fn test_checker(cases: &mut Cases) {
    let sent = example_writes();
    cases.accepts(check(&sent, &[1, 2, 3], &[1, 2, 3]));
    cases.accepts(check(&sent, &[1, 2, 3, 5], &[1, 2, 3, 5]));
    cases.rejects("are lost", check(&sent, &[1, 3], &[1, 3]));
    cases.rejects("only one key of 2", check(&sent, &[1, 2, 3], &[1, 3]));
    cases.rejects("only one key of 5", check(&sent, &[1, 2, 3], &[1, 2, 3, 5]));
    cases.rejects("twice", check(&sent, &[1, 2, 3], &[1, 2, 3, 3]));
}
