//! JSON documents, each with an array that grows and a counter. The array has each confirmed item
//! once, in the place that its reply named. The counter counts each confirmed increment once.
//!
//! Half of the appends have a plain path. The others have a filter, so the leader runs them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde_json::Value;

use super::{Cases, Sent, Workload, check_losses, check_order, check_origin, ensure, example_writes};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;
use crate::wire::Reply;

/// The padding of the items of each document. So they outgrow the small form at different times.
const PADDING_BYTES: [usize; 3] = [0, 40, 400];
const INITIAL: &str = r#"{"count":0,"logs":[{"name":"idle","items":[]},{"name":"busy","items":[]}]}"#;
/// Both lead to the same array.
const PATHS: [&str; 2] = ["$.logs[1].items", r#"$.logs[?(@.name=="busy")].items"#];

#[derive(Default)]
pub(super) struct Documents([Mutex<History>; PADDING_BYTES.len()]);

#[derive(Clone, Default)]
struct History {
    appends: Sent,
    /// The length that the reply to each confirmed append has told.
    lengths: BTreeMap<u64, u64>,
    increments: Sent,
    /// The sum that the reply to each confirmed increment has told.
    sums: BTreeMap<u64, u64>,
    /// For each read of the array's length: the greatest one confirmed before it, and its result.
    reads: Vec<(u64, u64)>,
    /// The final document.
    document: Value,
}

fn key(nth: usize) -> String {
    format!("{}document:{nth}", Tag::of(6 + nth as u64))
}

fn item(nth: usize, id: u64) -> Value {
    serde_json::json!([id, "x".repeat(PADDING_BYTES[nth])])
}

fn parse(reply: &Reply) -> Value {
    serde_json::from_str(reply.text()).unwrap_or_default()
}

impl Documents {
    fn append(&self, nth: usize, client: &mut Client) {
        let id = client.new_id();
        let path = PATHS[client.random.usize(..PATHS.len())];
        let call = client.call(&format!("JSON.ARRAPPEND {} {path} {}", key(nth), item(nth, id)));
        let mut history = self.0[nth].lock();
        if let Ok(reply) = &call.result {
            history.lengths.insert(id, reply.at(0).number());
            client.count_progress();
        }
        history.appends.insert(id, call.map(drop));
    }

    fn increment(&self, nth: usize, client: &mut Client) {
        let id = client.new_id();
        let call = client.call(&format!("JSON.NUMINCRBY {} $.count 1", key(nth)));
        let mut history = self.0[nth].lock();
        if let Ok(reply) = &call.result {
            history.sums.insert(id, parse(reply)[0].as_u64().unwrap_or(0));
        }
        history.increments.insert(id, call.map(drop));
    }

    fn read(&self, nth: usize, client: &mut Client) {
        let confirmed = self.0[nth].lock().lengths.values().copied().max().unwrap_or(0);
        let path = PATHS[client.random.usize(..PATHS.len())];
        if let Ok(reply) = client.call(&format!("JSON.ARRLEN {} {path}", key(nth))).result {
            self.0[nth].lock().reads.push((confirmed, reply.at(0).number()));
        }
    }
}

impl Workload for Documents {
    fn prepare(&self, client: &mut Client) -> Result<(), Failure> {
        (0..self.0.len())
            .try_for_each(|nth| client.call(&format!("JSON.SET {} $ {INITIAL} NX", key(nth))).result.map(drop))
    }

    fn step(&self, _number: usize, client: &mut Client) {
        let nth = client.random.usize(..self.0.len());
        match client.random.u8(..4) {
            0 => self.increment(nth, client),
            1 => self.read(nth, client),
            _ => self.append(nth, client),
        }
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        for (nth, history) in self.0.iter().enumerate() {
            let reply = client.call(&format!("JSON.GET {}", key(nth))).result?;
            history.lock().document = parse(&reply);
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let of_document =
            |nth: usize| check(nth, &self.0[nth].lock()).map_err(|error| format!("{}: {error}", key(nth)));
        (0..self.0.len()).try_for_each(of_document)
    }
}

/// The document that has these items and this count.
fn document(nth: usize, ids: &[u64], count: u64) -> Value {
    let mut document: Value = serde_json::from_str(INITIAL).expect("it is JSON");
    document["logs"][1]["items"] = ids.iter().map(|id| item(nth, *id)).collect();
    document["count"] = count.into();
    document
}

fn check(nth: usize, history: &History) -> Result<(), String> {
    let items = history.document["logs"][1]["items"].as_array().ok_or("the array is lost")?;
    let ids: Vec<u64> = items.iter().map(|item| item[0].as_u64().unwrap_or(0)).collect();
    let count = history.document["count"].as_u64().ok_or("the counter is lost")?;
    check_array(history, &ids)?;
    check_counter(history, count)?;
    ensure(history.document == document(nth, &ids, count), || "it has a value that no client has written".into())
}

fn check_array(History { appends, lengths, reads, .. }: &History, ids: &[u64]) -> Result<(), String> {
    check_losses(appends, &check_origin(appends, ids.iter().copied())?, 0)?;
    check_order(appends, ids)?;
    for (id, length) in lengths {
        let found = length.checked_sub(1).and_then(|index| ids.get(index as usize));
        ensure(found == Some(id), || format!("{id} was confirmed as item number {length}, but that is {found:?}"))?;
    }
    reads.iter().try_for_each(|(confirmed, found)| {
        let is_possible = (*confirmed..=ids.len() as u64).contains(found);
        ensure(is_possible, || format!("a read found {found} items after {confirmed}, and {} remain", ids.len()))
    })
}

/// Each sum up to `count` belongs to one increment: a confirmed one that has told it, or else one
/// with an unknown outcome that was sent in time.
fn check_counter(History { increments, sums, .. }: &History, count: u64) -> Result<(), String> {
    let mut ids_by_sum = BTreeMap::new();
    for (id, sum) in sums {
        ensure((1..=count).contains(sum), || format!("the sum {sum} was confirmed, but the counter ends at {count}"))?;
        ensure(ids_by_sum.insert(*sum, *id).is_none(), || format!("two increments have returned {sum}"))?;
    }
    check_order(increments, &Vec::from_iter(ids_by_sum.values().copied()))?;
    let unknown: Vec<&Call> = increments.values().filter(|call| call.result == Err(Failure::Unknown)).collect();
    let confirmed = (1..).zip(&ids_by_sum).map(|(rank, (sum, id))| (rank, *sum, increments[id].returned));
    confirmed.chain([(sums.len() as u64, count, u64::MAX)]).try_for_each(|(confirmed_count, sum, returned)| {
        let sum_max = confirmed_count + unknown.iter().filter(|call| call.called <= returned).count() as u64;
        ensure(sum <= sum_max, || format!("the counter has reached {sum} after at most {sum_max} increments"))
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    let right = History {
        appends: example_writes(),
        lengths: [(1, 1), (2, 2), (3, 3)].into(),
        increments: example_writes(),
        sums: [(1, 1), (2, 2), (3, 3)].into(),
        reads: vec![(2, 2), (2, 3)],
        document: document(1, &[1, 2, 3], 3),
    };
    let with = |change: &dyn Fn(&mut History)| {
        let mut history = right.clone();
        change(&mut history);
        check(1, &history)
    };
    let ending = |ids: &[u64], count| with(&|history| history.document = document(1, ids, count));
    cases.accepts(check(1, &right));
    cases.accepts(ending(&[1, 2, 3, 5], 4));
    cases.rejects("array is lost", with(&|history| history.document = Value::Null));
    cases.rejects("are lost", ending(&[1, 3], 3));
    cases.rejects("twice", ending(&[1, 2, 3, 3], 3));
    cases.rejects("refused", ending(&[1, 2, 3, 4], 3));
    cases.rejects("comes after", ending(&[2, 1, 3], 3));
    cases.rejects("item number", with(&|history| _ = history.lengths.insert(3, 2)));
    cases.rejects("a read found", with(&|history| history.reads.push((3, 2))));
    cases.rejects("a read found", with(&|history| history.reads.push((3, 4))));
    cases.rejects("ends at 2", ending(&[1, 2, 3], 2));
    cases.rejects("has reached 5", ending(&[1, 2, 3], 5));
    cases.rejects("two increments", with(&|history| _ = history.sums.insert(3, 2)));
    cases.rejects("comes after", with(&|history| history.sums.extend([(1, 2), (2, 1)])));
    cases.rejects("no client", with(&|history| history.document["logs"][0]["items"] = vec![item(1, 1)].into()));
    // The increment with an unknown outcome was sent too late to explain this sum.
    let doubled = History { sums: [(1, 1), (2, 2), (3, 4)].into(), document: document(1, &[1, 2, 3], 4), ..right };
    cases.rejects("has reached 4", check(1, &doubled));
}
