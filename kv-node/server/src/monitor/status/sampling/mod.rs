//! Records the [history](crate::monitor::history) of a node.
//!
//! One task looks at the counters of the node now and then. Nothing is counted twice for this, so
//! requests cost no more.

mod board;
mod events;
mod times;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use kv_repl::status::Stats;
use tokio::time::{MissedTickBehavior, interval};

use self::events::View;
use self::times::Times;
use crate::monitor::history::{INTERVAL, Sample};
use crate::monitor::status::conditions::{self, Logged};
use crate::monitor::status::memory;
use crate::node::Node;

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
