//! A hash, a set and a sorted set, to which every write adds the same id in one transaction or
//! script. All three have each confirmed id once, and a read sees what was confirmed before it.

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_origin, ensure, example_writes};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;
use crate::wire::Reply;

const TAG: Tag = Tag::of(1);
const SCRIPT: &str = "redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('sadd', KEYS[2], ARGV[1])
    return redis.call('zincrby', KEYS[3], 1, ARGV[1])";

#[derive(Default)]
pub(super) struct Collections(Mutex<History>);

#[derive(Default)]
struct History {
    sent: Sent,
    /// Each read has the id that it asked for, and how often it found it.
    reads: Vec<(u64, Call<u64>)>,
    /// The final ids of each collection, each as often as it was added.
    contents: [Vec<u64>; 3],
}

impl Workload for Collections {
    fn step(&self, number: usize, client: &mut Client) {
        if number % 2 == 1 {
            let newest = self.0.lock().sent.iter().rev().find(|(_, call)| call.result.is_ok()).map(|(id, _)| *id);
            let Some(id) = newest else { return };
            let (command, key) = [("HGET", "hash"), ("SISMEMBER", "set"), ("ZSCORE", "zset")][client.random.usize(..3)];
            let read = client.call(&format!("{command} {TAG}{key} {id}")).map(|reply| reply.number());
            return self.0.lock().reads.push((id, read));
        }
        let id = client.new_id();
        let call = match client.random.bool() {
            true => client.eval(SCRIPT, &format!("3 {TAG}hash {TAG}set {TAG}zset {id}")),
            false => client.transaction(&[
                format!("HINCRBY {TAG}hash {id} 1"),
                format!("SADD {TAG}set {id}"),
                format!("ZINCRBY {TAG}zset 1 {id}"),
            ]),
        };
        call.result.iter().for_each(|_| client.count_progress());
        self.0.lock().sent.insert(id, call.map(drop));
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let reads =
            [format!("HGETALL {TAG}hash"), format!("SMEMBERS {TAG}set"), format!("ZRANGE {TAG}zset 0 -1 WITHSCORES")];
        let all = client.transaction(&reads).result?;
        let counted = |pairs: &Reply| -> Vec<u64> {
            pairs.numbers().chunks(2).flat_map(|pair| vec![pair[0]; pair[1].min(2) as usize]).collect()
        };
        self.0.lock().contents = [counted(all.at(0)), all.at(1).numbers(), counted(all.at(2))];
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        check(&self.0.lock())
    }
}

fn check(History { sent, reads, contents }: &History) -> Result<(), String> {
    let [hash, set, sorted] = contents.each_ref().map(|ids| check_origin(sent, ids.iter().copied()));
    let (hash, set, sorted) = (hash?, set?, sorted?);
    check_losses(sent, &hash, 0)?;
    ensure(hash == set && set == sorted, || "a write has changed only some of the collections".into())?;
    let wrong =
        reads.iter().find(|(id, read)| sent[id].precedes(read.called) && read.result.is_ok_and(|count| count != 1));
    wrong.map_or(Ok(()), |(id, read)| Err(format!("a read of the confirmed id {id} returned {:?}", read.result)))
}

pub(super) fn test_checker(cases: &mut Cases) {
    let history = |hash: &[u64], set: &[u64], found| {
        let (reads, contents) = (vec![(1, Call::new(90, 91, Ok(found)))], [hash, set, hash].map(Vec::from));
        check(&History { sent: example_writes(), reads, contents })
    };
    cases.accepts(history(&[1, 2, 3, 5], &[5, 3, 2, 1], 1));
    cases.rejects("are lost", history(&[1, 2], &[1, 2], 1));
    cases.rejects("twice", history(&[1, 2, 3, 3], &[1, 2, 3], 1));
    cases.rejects("only some", history(&[1, 2, 3, 5], &[1, 2, 3], 1));
    cases.rejects("a read", history(&[1, 2, 3], &[1, 2, 3], 0));
}
