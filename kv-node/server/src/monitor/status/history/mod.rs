//! What a node has done in the last minutes, for the page at the `--http` port: numbers at equal
//! intervals, and events.
//!
//! One task looks at the counters of the node now and then. Nothing is counted twice for this, so
//! requests cost no more.

mod events;
mod times;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use kv_repl::Role;
use kv_repl::status::{ReplicaStatus, Stats};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};

use self::events::View;
use self::times::Times;
use crate::monitor::status::conditions::{self, Logged};
use crate::monitor::status::{board, memory};
use crate::node::Node;
use crate::replication::peers::linked_leader;

/// Time between two samples.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// Samples that are kept: five minutes.
pub(super) const SAMPLES_MAX: usize = 150;
/// Events that are kept.
const EVENTS_MAX: usize = 50;

/// The last minutes of a node.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    samples: VecDeque<Sample>,
    events: VecDeque<(Instant, String)>,
    /// When the node was last seen to lead, or to be connected to a leader.
    had_leader_at: Option<Instant>,
}

/// What happened in one interval. A time is `None` if nothing was timed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sample {
    writes_per_s: u64,
    requests_per_s: u64,
    latency_p99_us: Option<u64>,
    sync_p99_us: Option<u64>,
    followers_lag: BTreeMap<u64, u64>,
}

/// The samples of a node, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Series {
    interval_ms: u64,
    /// Writes that the node applied, from the clients of all nodes.
    writes_per_s: Vec<u64>,
    /// Requests of its own clients.
    requests_per_s: Vec<u64>,
    latency_p99_us: Vec<Option<u64>>,
    sync_p99_us: Vec<Option<u64>>,
    /// While it led: entries that each follower did not have on its disk.
    followers_lag: BTreeMap<u64, Vec<Option<u64>>>,
}

/// Something that happened to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    /// How long ago. Clocks of nodes differ, so this is no time of day.
    pub(crate) ago_ms: u64,
    pub(crate) text: String,
}

impl History {
    /// The samples, oldest first.
    pub(crate) fn series(&self) -> Series {
        let recorded = self.0.lock();
        let samples = || recorded.samples.iter();
        let followers: BTreeSet<u64> = samples().flat_map(|sample| sample.followers_lag.keys().copied()).collect();
        let lag_of = |id: u64| samples().map(|sample| sample.followers_lag.get(&id).copied()).collect();
        Series {
            interval_ms: INTERVAL.as_millis() as u64,
            writes_per_s: samples().map(|sample| sample.writes_per_s).collect(),
            requests_per_s: samples().map(|sample| sample.requests_per_s).collect(),
            latency_p99_us: samples().map(|sample| sample.latency_p99_us).collect(),
            sync_p99_us: samples().map(|sample| sample.sync_p99_us).collect(),
            followers_lag: followers.into_iter().map(|id| (id, lag_of(id))).collect(),
        }
    }

    /// The requests a second in the last interval; 0 if none has ended yet.
    pub(crate) fn requests_per_second(&self) -> u64 {
        self.0.lock().samples.back().map_or(0, |sample| sample.requests_per_s)
    }

    /// The writes a second in the last interval; 0 if none has ended yet.
    pub(super) fn writes_per_second(&self) -> u64 {
        self.0.lock().samples.back().map_or(0, |sample| sample.writes_per_s)
    }

    /// The events, newest first.
    pub(crate) fn events(&self) -> Vec<Event> {
        let event =
            |(at, text): &(Instant, String)| Event { ago_ms: at.elapsed().as_millis() as u64, text: text.clone() };
        self.0.lock().events.iter().rev().map(event).collect()
    }

    /// Notes whether the node has a leader, and returns how long ago it last had one.
    pub(crate) fn note_leader(&self, status: &ReplicaStatus) -> Option<Duration> {
        let is_linked = linked_leader(status).is_some();
        let mut recorded = self.0.lock();
        if is_linked || status.role == Role::Leader {
            recorded.had_leader_at = Some(Instant::now());
        }
        recorded.had_leader_at.map(|at| at.elapsed())
    }

    fn add(&self, sample: Sample, events: Vec<String>) {
        let mut recorded = self.0.lock();
        let now = Instant::now();
        recorded.samples.push_back(sample);
        recorded.events.extend(events.into_iter().map(|text| (now, text)));
        let too_many = recorded.samples.len().saturating_sub(SAMPLES_MAX);
        let too_old = recorded.events.len().saturating_sub(EVENTS_MAX);
        recorded.samples.drain(..too_many);
        recorded.events.drain(..too_old);
    }
}

/// The counters of a node at one moment.
struct Counts {
    at: Instant,
    writes: u64,
    requests: Times,
    syncs: Times,
}

impl Counts {
    fn of(node: &Node) -> Counts {
        let stats = node.backend.stats();
        let in_us = |end: Duration| end.as_micros() as u64;
        let requests = node.latencies.all().0.into_iter().map(|(end, count)| (end.map(in_us), count));
        let syncs = stats.log_sync_ranges.iter().enumerate();
        Counts {
            at: Instant::now(),
            writes: stats.commands_executed,
            requests: Times(requests.collect()),
            syncs: Times(syncs.map(|(range, count)| (Stats::log_sync_range_us(range), *count)).collect()),
        }
    }

    fn since(&self, before: &Counts, followers_lag: BTreeMap<u64, u64>) -> Sample {
        let passed_s = self.at.duration_since(before.at).as_secs_f64().max(0.001);
        let per_s = |count: u64| (count as f64 / passed_s).round() as u64;
        let requests = self.requests.since(&before.requests);
        let syncs = self.syncs.since(&before.syncs);
        Sample {
            writes_per_s: per_s(self.writes.saturating_sub(before.writes)),
            requests_per_s: per_s(requests.count()),
            latency_p99_us: requests.quantile(0.99),
            sync_p99_us: syncs.quantile(0.99),
            followers_lag,
        }
    }
}

/// Records the history of a node and the figures of its shard, and logs its conditions, until it is
/// dropped.
pub fn record(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(record_samples(&node), board::record(&node));
    })
}

async fn record_samples(node: &Node) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut counts = Counts::of(node);
    let mut view = View::default();
    let mut logged = Logged::default();
    ticks.tick().await;
    loop {
        ticks.tick().await;
        let status = node.backend.status();
        node.history.note_leader(&status);
        memory::note_peak(node);
        let followers_lag = node.replication.followers_lag().await;
        let next = Counts::of(node);
        let next_view = View::of(node, &status);
        let mut events = next_view.since(&view);
        events.extend(logged.update(conditions::of(node), Instant::now()));
        node.history.add(next.since(&counts, followers_lag), events);
        (counts, view) = (next, next_view);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_minutes_are_kept() {
        let history = History::default();
        for number in 0..500 {
            let followers_lag = if number > 498 { BTreeMap::from([(2, 7)]) } else { BTreeMap::new() };
            let (writes_per_s, requests_per_s) = (number, 2 * number);
            let sample = Sample { writes_per_s, requests_per_s, followers_lag, ..Sample::default() };
            history.add(sample, vec![number.to_string()]);
        }
        let (series, events) = (history.series(), history.events());
        assert_eq!((series.writes_per_s.len(), series.writes_per_s.last()), (SAMPLES_MAX, Some(&499)));
        assert_eq!(series.followers_lag[&2][SAMPLES_MAX - 2..], [None, Some(7)], "it leads since the last one");
        assert_eq!((events.len(), &*events[0].text), (EVENTS_MAX, "499"));
        assert_eq!(history.requests_per_second(), 998);
    }
}
