//! What a node has done in the last minutes, for the page at the `--http` port: numbers at equal
//! intervals, and events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use kv_repl::Role;
use kv_repl::status::ReplicaStatus;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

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
pub(super) struct Sample {
    pub(super) writes_per_s: u64,
    pub(super) requests_per_s: u64,
    pub(super) latency_p99_us: Option<u64>,
    pub(super) sync_p99_us: Option<u64>,
    pub(super) followers_lag: BTreeMap<u64, u64>,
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

    pub(super) fn add(&self, sample: Sample, events: Vec<String>) {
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
