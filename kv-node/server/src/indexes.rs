//! Keeps the tables of the search indexes up to date, outside of apply.
//!
//! No write waits for this, and no result depends on it: a search reads the documents that the
//! tables do not have yet.

use std::sync::Arc;
use std::time::Duration;

use kv_node_search::{Definition, Index, Indexer, Limits, Progress};
use kv_store::ReadView;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::error;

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
}

impl Indexes {
    pub(crate) fn new(replication: Arc<Replication>, request_bytes_max: usize) -> Indexes {
        Indexes { replication, indexer: Indexer::default(), request_bytes_max }
    }

    /// The limits of a request that is not in a transaction or script.
    pub(crate) fn limits(&self, state: &ReadView) -> Limits {
        let time_default = self.replication.script_time_max_in(state);
        Limits { time_default, time_max: TIMEOUT_MAX.max(time_default), bytes_max: self.request_bytes_max }
    }

    pub(crate) fn open(&self, state: &ReadView, definition: Definition, limits: Limits) -> Index {
        Index::new(state, definition, limits).with_tables(&self.indexer)
    }

    /// Returns only after a panic. Searches then read all documents.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut indexed_hash = None;
        let mut progress = Progress::Idle;
        loop {
            match progress {
                Progress::Idle => sleep(IDLE_PAUSE).await,
                Progress::Busy => sleep(BUSY_PAUSE).await,
                Progress::Behind => {}
            }
            let has_work = |state: &ReadView| {
                (state.reserved_bytes() > 0 || !self.indexer.is_empty()) && indexed_hash != Some(state.digest())
            };
            let Some(state) = self.replication.backend.with_state(|state| has_work(state).then(|| state.clone()))
            else {
                progress = Progress::Idle;
                continue;
            };
            let hash = state.digest();
            let indexes = Arc::clone(&self);
            progress = match spawn_blocking(move || indexes.indexer.work(state, STEPS_COUNT, STEP_TIME)).await {
                Ok(progress) => progress,
                Err(failure) if failure.is_panic() => break,
                // The runtime is shutting down.
                Err(_) => return,
            };
            indexed_hash = Some(hash).filter(|_| progress == Progress::Idle);
        }
        self.indexer.clear();
        error!("the search tables are dropped after a panic: searches read all documents until this node restarts");
    }
}
