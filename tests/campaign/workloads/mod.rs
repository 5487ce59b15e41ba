//! The workloads. Each has clients that record what they see, and a checker for that history.
//!
//! A checker demands what `docs/consistency.md` promises. A confirmed write has happened once, a
//! refused one never, and one with an unknown outcome at most once.

mod ballast;
mod bank;
mod caches;
mod collections;
mod documents;
mod feeds;
mod jobs;
mod lists;
mod locks;
mod objects;
mod pairs;
mod pipelines;
mod search;
mod streams;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;

use crate::client::{Call, Client, Failure};
use crate::options::{Options, System};

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Kind {
    /// Keys that are written once, alone, in transactions and in scripts
    Writes,
    /// Linearizable reads, writes and compare-and-set
    Registers,
    /// Linearizable MULTI, with and without WATCH
    Transactions,
    /// Pipelines that mix reads, writes, transactions and scripts
    Pipelines,
    /// Transfers between accounts, in scripts
    Bank,
    /// Locks with a TTL
    Locks,
    /// A hash, a set and a sorted set that are written together
    Collections,
    /// JSON documents that grow, with plain paths and filters
    Json,
    /// Searches by tag, number, word and KNN, among hashes and JSON documents that change
    Search,
    /// Queues with BLMOVE, and without --drop-in with BLPOP
    Lists,
    /// With --drop-in, a queue whose workers fetch as Celery does
    Jobs,
    /// A queue with a consumer group
    Streams,
    /// Subscribers of a channel, or on shards of a shard channel
    Pubsub,
    /// Clients that cache what they read
    Caches,
    /// KV.WATCH, resumed on other nodes. Not on shards, where it also sees the moves
    Watches,
    /// On shards, keys that never change, so that every move has something to copy
    Ballast,
    /// With --grow, two keys at once, which plain clients put into different slots
    Pairs,
    /// A restore of what the other workloads have written
    Archive,
}

impl Kind {
    pub(crate) fn applies_to(self, options: &Options) -> bool {
        let system = options.system;
        match self {
            Kind::Writes | Kind::Registers | Kind::Transactions | Kind::Bank | Kind::Locks => true,
            Kind::Collections | Kind::Lists | Kind::Streams | Kind::Pubsub => true,
            // Redis Cluster does not tell a client that the slot of an absent key has left.
            Kind::Caches => system == System::This || (system == System::Redis && !options.is_sharded()),
            Kind::Json | Kind::Search | Kind::Pipelines => system == System::This,
            Kind::Jobs => options.is_drop_in(),
            // A proxy does not resume `KV.WATCH`.
            Kind::Watches => system != System::Redis && !options.is_sharded() && !options.proxy,
            Kind::Ballast => options.is_sharded(),
            Kind::Pairs => options.grow,
            Kind::Archive => system != System::Redis,
        }
    }

    /// `None` for the archive, which has no clients.
    pub(crate) fn workload(self, options: &Options) -> Option<Box<dyn Workload>> {
        Some(match self {
            Kind::Writes => Box::new(writes::Writes::new(options.writers)),
            Kind::Registers => Box::new(objects::Objects::new(objects::Style::Registers)),
            Kind::Transactions => Box::new(objects::Objects::new(objects::Style::Transactions)),
            Kind::Pipelines => Box::new(pipelines::Pipelines::default()),
            Kind::Bank => Box::new(bank::Bank::default()),
            Kind::Locks => Box::new(locks::Locks::default()),
            Kind::Collections => Box::new(collections::Collections::default()),
            Kind::Json => Box::new(documents::Documents::default()),
            Kind::Search => Box::new(search::Searches::default()),
            Kind::Caches => Box::new(caches::Caches::default()),
            Kind::Lists => Box::new(lists::Lists::new(!options.is_drop_in())),
            Kind::Jobs => Box::new(jobs::Jobs::default()),
            Kind::Streams => Box::new(streams::Streams::default()),
            Kind::Pubsub if options.is_sharded() => Box::new(feeds::Feed::new(feeds::Style::ShardChannel)),
            Kind::Pubsub => Box::new(feeds::Feed::new(feeds::Style::Channel)),
            Kind::Watches => Box::new(feeds::Feed::new(feeds::Style::Watch)),
            Kind::Ballast => Box::new(ballast::Ballast::default()),
            Kind::Pairs => Box::new(pairs::Pairs::default()),
            Kind::Archive => return None,
        })
    }
}

pub(crate) trait Workload: Sync {
    fn clients(&self) -> usize {
        4
    }

    /// Writes the initial state. It is repeated until it succeeds.
    fn prepare(&self, _client: &mut Client) -> Result<(), Failure> {
        Ok(())
    }

    /// One operation of the client with this number.
    fn step(&self, number: usize, client: &mut Client);

    /// Reads the final state, when faults and clients have ended. It is repeated until it succeeds.
    fn finish(&self, _client: &mut Client) -> Result<(), Failure> {
        Ok(())
    }

    /// Describes the first violation in the history.
    fn check(&self) -> Result<(), String>;
}

/// The writes of a workload, by the unique id that each has written.
type Sent = BTreeMap<u64, Call>;

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

/// Checks that each id was sent, was not refused, and appears once. Returns them as a set.
fn check_origin(sent: &Sent, ids: impl IntoIterator<Item = u64>) -> Result<BTreeSet<u64>, String> {
    let mut seen = BTreeSet::new();
    for id in ids {
        let call = sent.get(&id).ok_or_else(|| format!("{id} appears, but was never sent"))?;
        ensure(!call.is_refused(), || format!("{id} appears, but was refused"))?;
        ensure(seen.insert(id), || format!("{id} appears twice"))?;
    }
    Ok(seen)
}

/// Checks that at most `excused` confirmed writes are missing.
fn check_losses(sent: &Sent, found: &BTreeSet<u64>, excused: usize) -> Result<(), String> {
    let confirmed = sent.iter().filter(|(_, call)| call.result.is_ok()).map(|(id, _)| *id);
    let lost: Vec<u64> = confirmed.clone().filter(|id| !found.contains(id)).collect();
    let (count, all) = (lost.len(), confirmed.count());
    ensure(count <= excused, || format!("{count} of {all} confirmed writes are lost: {:?}", &lost[..count.min(10)]))
}

/// Checks that no id comes after one that was sent later than its own confirmation.
fn check_order(sent: &Sent, ids: &[u64]) -> Result<(), String> {
    let mut latest = (0, 0);
    for id in ids {
        let call = &sent[id];
        ensure(!call.precedes(latest.0), || format!("{id} comes after {}, but was confirmed before it", latest.1))?;
        latest = latest.max((call.called, *id));
    }
    Ok(())
}

/// Counts the tests of the checkers.
pub(crate) struct Cases(usize);

impl Cases {
    #[track_caller]
    pub(crate) fn accepts(&mut self, verdict: Result<(), String>) {
        assert_eq!(verdict, Ok(()), "a checker rejects a right history");
    }

    #[track_caller]
    pub(crate) fn rejects(&mut self, reason: &str, verdict: Result<(), String>) {
        assert!(verdict.as_ref().is_err_and(|found| found.contains(reason)), "expected {reason:?}: {verdict:?}");
        self.0 += 1;
    }
}

/// Shows each checker right and wrong histories. Returns the number of the wrong ones.
pub(crate) fn test_checkers() -> usize {
    let mut cases = Cases(0);
    writes::test_checker(&mut cases);
    objects::test_checker(&mut cases);
    pipelines::test_checker(&mut cases);
    bank::test_checker(&mut cases);
    locks::test_checker(&mut cases);
    collections::test_checker(&mut cases);
    documents::test_checker(&mut cases);
    search::test_checker(&mut cases);
    caches::test_checker(&mut cases);
    lists::test_checker(&mut cases);
    jobs::test_checker(&mut cases);
    ballast::test_checker(&mut cases);
    pairs::test_checker(&mut cases);
    streams::test_checker(&mut cases);
    feeds::test_checker(&mut cases);
    crate::inspection::test_checker(&mut cases);
    crate::restore::test_checker(&mut cases);
    cases.0
}

/// For these tests: 1, 2 and 3 were confirmed one after the other, 4 was refused, 5 is unknown.
fn example_writes() -> Sent {
    let results = [Ok(()), Ok(()), Ok(()), Err(Failure::Refused), Err(Failure::Unknown)];
    (1..).zip(results).map(|(id, result)| (id, Call::new(10 * id, 10 * id + 5, result))).collect()
}
