//! Keeps the tables of the search indexes up to date, outside of apply.
//!
//! No write waits for this, and no result depends on it: a search reads the documents that the
//! tables do not have yet. That can exceed its time, so after a start, readiness waits for the
//! tables of the indexes that exist when the node has caught up. It never does so again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_search::{Definition, Figures, Index, Indexer, Limits, Progress, Question, catalog};
use kv_store::ReadView;
use kv_store::unstable::ReadViewExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, warn};

use crate::node::options::NodeOptions;
use crate::replication::Replication;

/// The longest `TIMEOUT`. Meanwhile, writes copy what the view of the search shares with them.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The time between two looks at the state while no document changes, and while some do. After
/// each, the next write to a part of the documents copies that part.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// A search waits for at most one step, and the next index gets its turn after so many.
const STEP_TIME: Duration = Duration::from_millis(1);
const STEPS_COUNT: usize = 50;

pub(crate) struct Indexes {
    replication: Arc<Replication>,
    indexer: Indexer,
    request_bytes_max: usize,
    wait_time_max: Duration,
    start: Mutex<Start>,
}

/// How far the wait of readiness is.
enum Start {
    CatchingUp,
    /// For tables of these indexes that describe a state from this moment or later.
    Waiting {
        names: Vec<Bytes>,
        since: Instant,
    },
    Over,
}

/// The tables of one index on this node, for the metrics and the status page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IndexStatus {
    pub(crate) name: String,
    /// The documents in the tables.
    pub(crate) documents: u64,
    /// The documents with a value that does not fit its field.
    pub(crate) invalid: u64,
    /// The documents that stay outside of the tables.
    pub(crate) outside: u64,
    /// The keys that the tables have yet to get.
    pub(crate) pending: u64,
    pub(crate) is_building: bool,
    pub(crate) memory_bytes: u64,
    pub(crate) reserved_bytes: u64,
}

impl Indexes {
    pub(crate) fn new(replication: Arc<Replication>, options: &NodeOptions) -> Indexes {
        Indexes {
            replication,
            indexer: Indexer::new(options.request_bytes_max),
            request_bytes_max: options.request_bytes_max,
            wait_time_max: options.index_wait_time_max,
            start: Mutex::new(Start::CatchingUp),
        }
    }

    /// The limits of a request that is not in a transaction or script.
    pub(crate) fn limits(&self, state: &ReadView) -> Limits {
        let time_default = self.replication.script_time_max_in(state);
        let time_max = TIMEOUT_MAX.max(time_default);
        Limits { time_default, time_max, bytes_max: self.request_bytes_max, waited: Duration::ZERO }
    }

    /// The whole time of a request with these words after the name of its index.
    pub(crate) fn time_of(&self, question: Question, words: &[Bytes]) -> Duration {
        self.replication.backend.with_state(|state| self.limits(state)).time(question.timeout(words))
    }

    pub(crate) fn open(&self, state: &ReadView, definition: Definition, limits: Limits) -> Index {
        Index::new(state, definition, limits).with_tables(&self.indexer)
    }

    /// In the order of their names.
    pub(crate) fn statuses(&self) -> Vec<IndexStatus> {
        let status = |(name, figures): (Bytes, Figures)| IndexStatus {
            name: str::from_utf8(&name).map_or_else(|_| name.escape_ascii().to_string(), str::to_owned),
            documents: figures.listed_count,
            invalid: figures.unfit_count,
            outside: figures.outside_count,
            pending: figures.pending_count,
            is_building: figures.complete_as_of.is_none(),
            memory_bytes: figures.used_bytes,
            reserved_bytes: figures.reserved_bytes,
        };
        self.indexer.figures().into_iter().map(status).collect()
    }

    /// Why a node that has caught up is not ready yet, if it still waits for tables.
    pub(crate) fn unreadiness(&self) -> Option<String> {
        let mut start = self.start.lock();
        if matches!(*start, Start::Over) {
            return None;
        }

        let present = self.replication.backend.with_state(catalog::names);
        if matches!(*start, Start::CatchingUp) {
            *start = Start::Waiting { names: present.clone(), since: Instant::now() };
        }
        let Start::Waiting { names, since } = &mut *start else { return None };
        let figures = self.indexer.figures();
        let is_complete = |name: &Bytes| {
            let found = figures.binary_search_by(|(other, _)| other.cmp(name));
            found.is_ok_and(|at| figures[at].1.complete_as_of >= Some(*since))
        };
        names.retain(|name| present.binary_search(name).is_ok() && !is_complete(name));

        if !names.is_empty() && since.elapsed() < self.wait_time_max {
            return Some("this node is still building the tables of its search indexes".to_owned());
        }
        if !names.is_empty() && !self.wait_time_max.is_zero() {
            warn!(
                "--index-wait-ms has passed, so this node is ready before its search tables are: searches are slow until then"
            );
        }
        *start = Start::Over;
        None
    }

    /// Whether readiness waits for tables. This begins the wait, even if nobody asks for readiness.
    fn is_awaited(&self) -> bool {
        let is_over = matches!(*self.start.lock(), Start::Over);
        !is_over
            && !self.replication.backend.is_loading()
            && self.replication.has_caught_up()
            && self.unreadiness().is_some()
    }

    /// Returns only after a panic. Searches then read all documents.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut indexed = None;
        let mut progress = Progress::Idle;
        loop {
            match progress {
                Progress::Idle => sleep(IDLE_PAUSE).await,
                Progress::Busy => sleep(BUSY_PAUSE).await,
                Progress::Behind => {}
            }

            let is_awaited = self.is_awaited();
            let has_work = |state: &ReadView| {
                let is_new = indexed != Some((state.digest(), state.memory_limit_bytes()));
                (state.reserved_bytes() > 0 || !self.indexer.is_empty()) && (is_new || is_awaited)
            };
            let Some(state) = self.replication.backend.with_state(|state| has_work(state).then(|| state.clone()))
            else {
                progress = Progress::Idle;
                continue;
            };
            let seen = (state.digest(), state.memory_limit_bytes());
            let indexes = Arc::clone(&self);
            progress = match spawn_blocking(move || indexes.indexer.work(state, STEPS_COUNT, STEP_TIME)).await {
                Ok(progress) => progress,
                Err(failure) if failure.is_panic() => break,
                // The runtime is shutting down.
                Err(_) => return,
            };
            indexed = Some(seen).filter(|_| progress == Progress::Idle);
        }

        *self.start.lock() = Start::Over;
        self.indexer.clear();
        error!("the search tables are dropped after a panic: searches read all documents until this node restarts");
    }
}
