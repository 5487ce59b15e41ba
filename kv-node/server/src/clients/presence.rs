//! What the clients of all nodes wait for, as a count for each *topic*: subscribers of channels,
//! and blocked clients. It is not in the log, so waiting writes nothing, and a dead node's clients
//! are gone with it.
//!
//! Each node sends the counts that have changed to each peer, one call at a time, and an empty call
//! as a heartbeat. A peer that has missed a call refuses the next one, and gets all counts again.
//!
//! ```text
//! call   := 6  node:u64  run:u64  number:u64  (count:u64  length:u32  topic)...
//! answer := 1 | nothing
//! ```
//!
//! Calls are numbered from 0, and number 0 replaces all that the peer knows of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kv_repl::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};

use crate::node::calls;
use crate::replication::Replication;

const ACCEPTED: &[u8] = &[1];
/// A call ends with the topic that makes it this long.
const CALL_BYTES: usize = 1 << 20;
const CALL_TIME_MAX: Duration = Duration::from_secs(1);
const SLOW_TIME: Duration = Duration::from_millis(100);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The counts of a node that was silent for this long are dropped.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How often the connections to the peers are looked at.
const PEERS_INTERVAL: Duration = Duration::from_millis(250);

type Counts = BTreeMap<Bytes, u64>;

#[derive(Clone, Default)]
pub(crate) struct Presence(Arc<Shared>);

#[derive(Default)]
struct Shared {
    tables: Mutex<Tables>,
    own_changed: Notify,
    others_changed: Notify,
    answered: Notify,
}

#[derive(Default)]
struct Tables {
    own: Counts,
    /// Counts the changes of `own`.
    version: u64,
    others: BTreeMap<NodeId, PeerCounts>,
    links: BTreeMap<NodeId, Sending>,
    tallies: Tallies,
}

/// The results of [`Presence::count_names`] that still hold, with their prefixes.
#[derive(Default)]
struct Tallies(Vec<(Vec<Vec<u8>>, usize)>);

impl Tallies {
    fn note_change(&mut self, topic: &[u8]) {
        self.0.retain(|(prefixes, _)| !prefixes.iter().any(|prefix| topic.starts_with(prefix)));
    }
}

/// The counts received from a peer.
struct PeerCounts {
    counts: Counts,
    /// The peer's run, and the number of its last call.
    last: (u64, u64),
    at: Instant,
}

/// The progress of sending counts to a peer.
#[derive(Default)]
struct Sending {
    /// The number of the next call.
    number: u64,
    unsent: BTreeSet<Bytes>,
    /// The peer knows all changes up to this version.
    known_version: u64,
    /// Whether it does not answer, or runs no server.
    is_unresponsive: bool,
    /// Whether its last answer took longer than [`SLOW_TIME`].
    is_slow: bool,
}

/// Counts for a topic until it is dropped.
pub(crate) struct Present {
    presence: Presence,
    topic: Bytes,
}

impl Drop for Present {
    fn drop(&mut self) {
        self.presence.change(&self.topic, -1);
    }
}

impl Presence {
    pub(crate) fn add(&self, topic: Bytes) -> Present {
        self.change(&topic, 1);
        Present { presence: self.clone(), topic }
    }

    fn change(&self, topic: &Bytes, by: i64) {
        let Tables { own, version, links, tallies, .. } = &mut *self.0.tables.lock();
        tallies.note_change(topic);
        set(own, topic.clone(), own.get(topic).unwrap_or(&0).saturating_add_signed(by));
        *version += 1;
        for link in links.values_mut().filter(|link| link.number > 0) {
            link.unsent.insert(topic.clone());
        }
        self.0.own_changed.notify_waiters();
    }

    /// The count of a topic on all nodes.
    pub(crate) fn count(&self, topic: &[u8]) -> u64 {
        self.0.tables.lock().all().filter_map(|counts| counts.get(topic)).sum()
    }

    /// Whether any node has this topic, or one that sorts behind it.
    pub(crate) fn has_any_from(&self, first: &[u8]) -> bool {
        self.0.tables.lock().all().any(|counts| counts.last_key_value().is_some_and(|(last, _)| **last >= *first))
    }

    /// Calls `visit` with each topic that begins with `prefix`, and its count: once for each node
    /// that has it.
    pub(crate) fn visit(&self, prefix: &[u8], mut visit: impl FnMut(&Bytes, u64)) {
        for counts in self.0.tables.lock().all() {
            with_prefix(counts, prefix).for_each(|(topic, count)| visit(topic, *count));
        }
    }

    /// The number of different names that follow any of these prefixes in a topic. Monitors poll
    /// it, so it is counted again only after one of these topics has changed.
    pub(crate) fn count_names(&self, prefixes: Vec<Vec<u8>>) -> usize {
        let tables = &mut *self.0.tables.lock();
        if let Some((_, count)) = tables.tallies.0.iter().find(|(counted, _)| *counted == prefixes) {
            return *count;
        }

        let mut names = Vec::new();
        for (counts, prefix) in tables.all().flat_map(|counts| prefixes.iter().map(move |prefix| (counts, prefix))) {
            names.extend(with_prefix(counts, prefix).map(|(topic, _)| &topic[prefix.len()..]));
        }
        // This sort merges the runs that are in order already.
        names.sort();
        names.dedup();
        let count = names.len();

        tables.tallies.0.retain(|(counted, _)| counted.first() != prefixes.first());
        tables.tallies.0.push((prefixes, count));
        count
    }

    /// The counts on other nodes of the topics from `from` on and before `to`. It may stop once it
    /// has `enough`.
    pub(crate) fn count_elsewhere(&self, from: &[u8], to: &[u8], enough: u64) -> u64 {
        let tables = self.0.tables.lock();
        let range = (Bound::Included(from), Bound::Excluded(to));
        let topics = tables.others.values().flat_map(|heard| heard.counts.range::<[u8], _>(range));
        topics.take(usize::try_from(enough).unwrap_or(usize::MAX)).map(|(_, count)| count).sum()
    }

    /// Resolves when the counts of another node change after this call.
    pub(crate) fn others_changed(&self) -> Notified<'_> {
        self.0.others_changed.notified()
    }

    /// A number that grows with each change of this node's counts.
    pub(crate) fn version(&self) -> u64 {
        self.0.tables.lock().version
    }

    /// Waits until the peers know this version. It does not wait for those that do not answer, nor
    /// for a slow minority. Cancel safe.
    pub(crate) async fn spread(&self, version: u64) {
        let patient_until = Instant::now() + SLOW_TIME;
        loop {
            let answered = self.0.answered.notified();
            let is_overdue = Instant::now() >= patient_until;
            {
                let links = &mut self.0.tables.lock().links;
                let nodes_count = links.len() + 1;
                let mut behind: Vec<_> =
                    links.values_mut().filter(|one| !one.is_unresponsive && one.known_version < version).collect();
                behind.iter_mut().for_each(|link| link.is_slow |= is_overdue);
                if 2 * behind.len() < nodes_count && behind.iter().all(|link| link.is_slow) {
                    return;
                }
            }
            if is_overdue { answered.await } else { _ = timeout_at(patient_until, answered).await }
        }
    }

    /// The answer to another node that has sent its counts.
    pub(crate) fn answer_call(&self, counts: &[u8]) -> Bytes {
        let accepted = self.hear(counts);
        self.0.others_changed.notify_waiters();
        if accepted.is_some() { Bytes::from_static(ACCEPTED) } else { Bytes::new() }
    }

    fn hear(&self, mut call: &[u8]) -> Option<()> {
        let [node, run, number] = [(); 3].map(|()| call.try_get_u64_le().ok());
        let node = NodeId::new(node?);
        let last = (run?, number?);
        let Tables { others, tallies, .. } = &mut *self.0.tables.lock();
        // A call that is refused drops the peer's counts, so the tallies return only at the end.
        let mut unchanged = std::mem::take(tallies);
        let follows = |heard: &PeerCounts| last.1.checked_sub(1).is_some_and(|before| heard.last == (last.0, before));
        let mut counts = match others.remove(&node) {
            Some(heard) if follows(&heard) => heard.counts,
            _ if last.1 == 0 => {
                unchanged.0.clear();
                Counts::new()
            }
            _ => return None,
        };
        while !call.is_empty() {
            let count = call.try_get_u64_le().ok()?;
            let length = call.try_get_u32_le().ok()?;
            let topic = call.split_off(..length as usize)?;
            unchanged.note_change(topic);
            set(&mut counts, Bytes::copy_from_slice(topic), count);
        }
        *tallies = unchanged;
        others.insert(node, PeerCounts { counts, last, at: Instant::now() });
        Some(())
    }

    /// Exchanges counts with the peers, for ever.
    pub(crate) async fn run(&self, replication: &Replication) {
        // However this ends, no client may go on waiting for a link.
        let _links = Unlink(self);
        let mut links = FuturesUnordered::new();
        let mut ticks = interval(PEERS_INTERVAL);
        loop {
            tokio::select! {
                Some(()) = links.next() => continue,
                _ = ticks.tick() => {}
            }
            let peers: BTreeSet<_> =
                replication.backend.status().peers.iter().filter(|peer| peer.connected).map(|peer| peer.id).collect();
            let tables = &mut *self.0.tables.lock();
            let heard_count = tables.others.len();
            tables.others.retain(|peer, heard| peers.contains(peer) && heard.at.elapsed() < SILENCE_MAX);
            if tables.others.len() < heard_count {
                tables.tallies.0.clear();
            }
            for peer in peers {
                tables.links.entry(peer).or_insert_with(|| {
                    links.push(self.tell(replication, peer));
                    Sending::default()
                });
            }
        }
    }

    /// Keeps a peer informed, until there is no connection to it.
    async fn tell(&self, replication: &Replication, peer: NodeId) {
        let mut run = 0;
        let mut is_heartbeat = false;
        loop {
            let changed = self.0.own_changed.notified();
            let mut call = vec![calls::PRESENCE];
            let Some(version) = self.next_call(replication, peer, &mut run, is_heartbeat, &mut call) else {
                is_heartbeat = timeout(HEARTBEAT, changed).await.is_err();
                continue;
            };
            is_heartbeat = false;
            let called_at = Instant::now();
            let answer = timeout(CALL_TIME_MAX, replication.backend.call_node(peer, call.into())).await;
            let is_unresponsive = {
                let links = &mut self.0.tables.lock().links;
                let link = links.get_mut(&peer).expect("only this removes it");
                match answer {
                    Ok(Ok(answer)) if answer == ACCEPTED && link.is_unresponsive => *link = Sending::default(),
                    Ok(Ok(answer)) if answer == ACCEPTED => link.known_version = version,
                    // It has forgotten the earlier calls.
                    Ok(Ok(_)) if link.number > 1 => *link = Sending::default(),
                    _ => *link = Sending { is_unresponsive: true, ..Sending::default() },
                }
                link.is_slow = called_at.elapsed() >= SLOW_TIME;
                link.is_unresponsive
            };
            self.0.answered.notify_waiters();
            if is_unresponsive {
                sleep(PEERS_INTERVAL).await;
                if !replication.backend.status().peers.iter().any(|other| other.id == peer && other.connected) {
                    self.0.tables.lock().links.remove(&peer);
                    return;
                }
            }
        }
    }

    /// Writes the next call to a peer, if one is needed. Returns the version that the peer knows
    /// after it.
    fn next_call(
        &self,
        replication: &Replication,
        peer: NodeId,
        run: &mut u64,
        is_heartbeat: bool,
        call: &mut Vec<u8>,
    ) -> Option<u64> {
        let Tables { own, version, links, .. } = &mut *self.0.tables.lock();
        let link = links.get_mut(&peer).expect("only its task removes it");
        if link.is_unresponsive {
            // An empty call finds out whether it listens.
        } else if link.number == 0 && *version > 0 {
            link.unsent = own.keys().cloned().collect();
            *run = fastrand::u64(..);
        } else if link.unsent.is_empty() && (own.is_empty() || !is_heartbeat) {
            return None;
        }
        [replication.id().get(), *run, link.number].iter().for_each(|number| call.put_u64_le(*number));
        link.number += 1;
        while call.len() < CALL_BYTES
            && let Some(topic) = link.unsent.pop_first()
        {
            call.put_u64_le(own.get(&topic).copied().unwrap_or(0));
            call.put_u32_le(topic.len() as u32);
            call.put_slice(&topic);
        }
        Some(if link.unsent.is_empty() { *version } else { link.known_version })
    }
}

struct Unlink<'a>(&'a Presence);

impl Drop for Unlink<'_> {
    fn drop(&mut self) {
        self.0.0.tables.lock().links.clear();
        self.0.0.answered.notify_waiters();
    }
}

impl Tables {
    fn all(&self) -> impl Iterator<Item = &Counts> {
        [&self.own].into_iter().chain(self.others.values().map(|heard| &heard.counts))
    }
}

fn with_prefix<'a>(counts: &'a Counts, prefix: &'a [u8]) -> impl Iterator<Item = (&'a Bytes, &'a u64)> {
    let from = counts.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
    from.take_while(move |(topic, _)| topic.starts_with(prefix))
}

fn set(counts: &mut Counts, topic: Bytes, count: u64) {
    if count == 0 {
        counts.remove(&topic)
    } else {
        counts.insert(topic, count)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(run: u64, number: u64, count: u64) -> Vec<u8> {
        let numbers = [2, run, number, count].map(u64::to_le_bytes).concat();
        [&numbers[..], &1u32.to_le_bytes(), b"t"].concat()
    }

    #[tokio::test]
    async fn a_count_of_names_follows_every_change() {
        let presence = Presence::default();
        let count = || presence.count_names(vec![b"t".to_vec(), b"u".to_vec()]);
        let own = ["ta", "ua", "ub", "v"].map(|topic| presence.add(topic.into()));
        assert_eq!(count(), 2);
        for (run, number, subscribers_count, expected) in [(7, 0, 1, 3), (7, 1, 0, 2), (7, 2, 4, 3), (8, 5, 1, 2)] {
            presence.answer_call(&call(run, number, subscribers_count));
            assert_eq!(count(), expected, "call {number} of run {run}");
        }
        drop(own);
        assert_eq!(count(), 0);
    }

    #[tokio::test]
    async fn a_call_counts_only_after_the_one_before_it() {
        let presence = Presence::default();
        let _own = presence.add("t".into());
        let mut steps = [(7, 0, 3, true, 4), (7, 1, 5, true, 6), (7, 1, 9, false, 1), (7, 2, 9, false, 1)].to_vec();
        steps.extend([(8, 0, 2, true, 3), (7, 1, 9, false, 1), (9, 0, 2, true, 3), (9, 1, 0, true, 1)]);
        for (run, number, count, is_accepted, total) in steps {
            assert_eq!(presence.answer_call(&call(run, number, count)) == ACCEPTED, is_accepted);
            assert_eq!(presence.count(b"t"), total, "call {number} of run {run}");
        }
        let whole = call(1, 0, 1);
        assert_eq!(presence.answer_call(&whole[..whole.len() - 1]), Bytes::new());
    }
}
