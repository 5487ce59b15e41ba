//! A stream as a queue with a consumer group. Entries keep their ids and their order, each is new
//! to only one consumer, and stays pending until it is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_order, check_origin, ensure, example_writes};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;
use crate::wire::Reply;

const TAG: Tag = Tag::of(2);

/// The id that the server gave an entry, and the id of its job.
type Entry = (String, u64);

#[derive(Default)]
pub(super) struct Streams(Mutex<History>);

#[derive(Clone, Default)]
struct History {
    sent: Sent,
    /// The replies to `XADD`.
    added: Vec<Entry>,
    /// What `XREADGROUP` has returned.
    delivered: Vec<Entry>,
    /// What `XAUTOCLAIM` has returned, and when it was called.
    claimed: Vec<(Entry, u64)>,
    acknowledged: BTreeMap<String, Vec<Call>>,
    /// The final stream, and its pending entries after all have been delivered.
    stream: Vec<Entry>,
    pending: BTreeSet<String>,
}

fn entries(reply: &Reply) -> Vec<Entry> {
    reply.items().iter().map(|entry| (entry.at(0).text().to_owned(), entry.at(1).at(1).number())).collect()
}

impl Streams {
    fn produce(&self, client: &mut Client) {
        let id = client.new_id();
        let call = client.call(&format!("XADD {TAG}stream * job {id}"));
        let mut history = self.0.lock();
        history.added.extend(call.result.as_ref().ok().map(|reply| (reply.text().to_owned(), id)));
        history.sent.insert(id, call.map(drop));
    }

    fn consume(&self, number: usize, client: &mut Client) -> Result<(), Failure> {
        let jobs;
        if client.random.u8(..5) == 0 {
            let call = client.call(&format!("XAUTOCLAIM {TAG}stream workers worker{number} 300 0 COUNT 3"));
            jobs = entries(call.result?.at(1));
            self.0.lock().claimed.extend(jobs.iter().map(|entry| (entry.clone(), call.called)));
        } else {
            let request = format!("XREADGROUP GROUP workers worker{number} COUNT 3 BLOCK 500 STREAMS {TAG}stream >");
            jobs = entries(client.call(&request).result?.at(0).at(1));
            self.0.lock().delivered.extend(jobs.clone());
        }
        // Some jobs are left for another worker to claim.
        for (id, _) in jobs {
            if client.random.u8(..10) > 0 {
                let call = client.call(&format!("XACK {TAG}stream workers {id}")).map(drop);
                self.0.lock().acknowledged.entry(id).or_default().push(call.clone());
                call.result?;
                client.count_progress();
            }
        }
        Ok(())
    }
}

impl Workload for Streams {
    fn prepare(&self, client: &mut Client) -> Result<(), Failure> {
        let script = "redis.pcall('xgroup', 'create', KEYS[1], 'workers', '0', 'mkstream')
            return redis.call('xpending', KEYS[1], 'workers')";
        client.eval(script, &format!("1 {TAG}stream")).result.map(drop)
    }

    fn step(&self, number: usize, client: &mut Client) {
        if number < 2 { self.produce(client) } else { _ = self.consume(number, client) }
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let requests = [
            format!("XRANGE {TAG}stream - +"),
            format!("XREADGROUP GROUP workers last STREAMS {TAG}stream >"),
            format!("XPENDING {TAG}stream workers - + 10000000"),
        ];
        let replies = client.transaction(&requests).result?;
        let mut history = self.0.lock();
        history.stream = entries(replies.at(0));
        history.delivered.extend(entries(replies.at(1).at(0).at(1)));
        history.pending = replies.at(2).items().iter().map(|entry| entry.at(0).text().to_owned()).collect();
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        check(&self.0.lock())
    }
}

fn check(history: &History) -> Result<(), String> {
    let History { sent, added, delivered, claimed, acknowledged, stream, pending } = history;
    let jobs: Vec<u64> = stream.iter().map(|(_, job)| *job).collect();
    check_losses(sent, &check_origin(sent, jobs.iter().copied())?, 0)?;
    check_order(sent, &jobs)?;
    let parts = |(id, _): &Entry| id.split('-').map(|part| part.parse().ok()).collect::<Vec<Option<u64>>>();
    ensure(stream.is_sorted_by(|one, next| parts(one) < parts(next)), || "the ids of the stream go back".into())?;
    let stored: BTreeSet<&Entry> = stream.iter().collect();
    for entry in added.iter().chain(delivered).chain(claimed.iter().map(|(entry, _)| entry)) {
        ensure(stored.contains(entry), || format!("a client saw {entry:?}, which is not in the stream"))?;
    }
    check_origin(sent, delivered.iter().map(|(_, job)| *job)).map_err(|error| format!("in XREADGROUP, {error}"))?;

    let acknowledgements = |id: &String| acknowledged.get(id).into_iter().flatten();
    for ((id, _), called) in claimed {
        let is_done = acknowledgements(id).any(|call| call.precedes(*called));
        ensure(!is_done, || format!("{id} was claimed after its acknowledgement"))?;
    }
    stream.iter().try_for_each(|(id, _)| match pending.contains(id) {
        true => ensure(acknowledgements(id).all(|call| call.result.is_err()), || format!("{id} is pending again")),
        false => ensure(!acknowledgements(id).all(Call::is_refused), || format!("{id} was dropped from the group")),
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    let entry = |job: u64| (format!("{job}-0"), job);
    let right = History {
        sent: example_writes(),
        added: [1, 2, 3].map(entry).into(),
        delivered: [1, 3].map(entry).into(),
        claimed: vec![(entry(1), 90)],
        acknowledged: [("1-0".into(), vec![Call::new(100, 105, Ok(()))])].into(),
        stream: [1, 2, 3].map(entry).into(),
        pending: ["2-0".into(), "3-0".into()].into(),
    };
    let with = |change: &dyn Fn(&mut History)| {
        let mut history = right.clone();
        change(&mut history);
        check(&history)
    };
    cases.accepts(check(&right));
    cases.rejects("are lost", with(&|history| _ = history.stream.pop()));
    cases.rejects("comes after", with(&|history| history.stream.swap(0, 1)));
    cases.rejects("go back", with(&|history| history.stream.push(("2-1".into(), 5))));
    cases.rejects("not in the stream", with(&|history| history.added[0].0 = "1-1".into()));
    cases.rejects("twice", with(&|history| history.delivered.push(entry(3))));
    cases.rejects("claimed after", with(&|history| history.claimed.push((entry(1), 110))));
    cases.rejects("pending again", with(&|history| _ = history.pending.insert("1-0".into())));
    cases.rejects("dropped", with(&|history| _ = history.pending.remove("2-0")));
}
