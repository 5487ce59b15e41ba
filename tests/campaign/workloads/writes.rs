//! Each write makes a key of its own, so the final state shows exactly which writes were lost.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_origin, example_writes};
use crate::client::{Client, Failure};
use crate::slots::Tag;

/// `DBSIZE` makes the write depend on the whole state, also when an archive is replayed.
const SCRIPT: &str = "redis.call('dbsize') return redis.call('incr', KEYS[1])";

#[derive(Default)]
pub(super) struct Writes {
    clients_count: usize,
    sent: Mutex<Sent>,
    /// Each id, as often as its write was applied.
    applied: Mutex<Vec<u64>>,
}

impl Writes {
    pub(super) fn new(clients_count: usize) -> Writes {
        Writes { clients_count, ..Writes::default() }
    }
}

impl Workload for Writes {
    fn clients(&self) -> usize {
        self.clients_count
    }

    fn step(&self, _: usize, client: &mut Client) {
        let id = client.new_id();
        let key = format!("{}write:{id}", Tag::of(id));
        let increment = format!("INCR {key}");
        let call = match client.random.u8(..8) {
            0 => client.transaction(&["DBSIZE", &increment]),
            1 => client.transaction(&[increment, format!("EXPIRE {key} 1000000")]),
            2 => client.eval(SCRIPT, &format!("1 {key}")),
            _ => client.call(&increment),
        };
        if call.result.is_ok() {
            client.count_progress();
        }
        self.sent.lock().insert(id, call.map(drop));
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let mut ids_by_tag: BTreeMap<Tag, Vec<u64>> = BTreeMap::new();
        for id in self.sent.lock().keys() {
            ids_by_tag.entry(Tag::of(*id)).or_default().push(*id);
        }
        let mut applied = Vec::new();
        for (tag, ids) in ids_by_tag {
            applied.extend(read_counters(client, &format!("{tag}write"), &ids)?);
        }
        *self.applied.lock() = applied;
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        check(&self.sent.lock(), &self.applied.lock())
    }
}

/// Reads the counters `prefix:id`. Returns each id as often as it was counted, up to twice.
pub(super) fn read_counters(client: &mut Client, prefix: &str, ids: &[u64]) -> Result<Vec<u64>, Failure> {
    let mut applied = Vec::new();
    for ids in ids.chunks(500) {
        let keys: Vec<String> = ids.iter().map(|id| format!("{prefix}:{id}")).collect();
        let counts = client.call(&format!("MGET {}", keys.join(" "))).result?.numbers();
        applied.extend(ids.iter().zip(counts).flat_map(|(id, count)| vec![*id; count.min(2) as usize]));
    }
    Ok(applied)
}

fn check(sent: &Sent, applied: &[u64]) -> Result<(), String> {
    check_losses(sent, &check_origin(sent, applied.iter().copied())?, 0)
}

pub(super) fn test_checker(cases: &mut Cases) {
    let sent = example_writes();
    cases.accepts(check(&sent, &[1, 2, 3]));
    cases.accepts(check(&sent, &[1, 2, 3, 5]));
    cases.rejects("1 of 3 confirmed writes are lost", check(&sent, &[1, 3, 5]));
    cases.rejects("was refused", check(&sent, &[1, 2, 3, 4]));
    cases.rejects("twice", check(&sent, &[1, 2, 3, 5, 5]));
    cases.rejects("never sent", check(&sent, &[1, 2, 3, 6]));
}
