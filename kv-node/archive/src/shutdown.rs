//! Uploads the last confirmed writes when a node shuts down.
//!
//! ```text
//! clients are gone --> settle --> the replica stops --> finish
//! ```
//!
//! Every node uploads the entries that it has applied and the archive lacks, whether or not it is
//! its turn. It does so after its replica has stopped, when it can confirm nothing more. That takes
//! no leader and no quorum, so the nodes may stop in any order. Their pieces may overlap.
//!
//! Entries are useless without a copy of the state, and a copy needs a quorum. So a node whose
//! archive has no copy yet first keeps running for a moment.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kv_repl::Replica;
use kv_repl::types::EntryId;
use kv_repl::unstable::ReplicaExt;
use kv_store::{Index, Store};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::examine::{Agreement, compare};
use super::lineage::{Lineage, Standing};
use super::names::HistoryId;
use super::place::Location;
use super::survey::Survey;
use super::writer::{PIECE_BYTES, WriteError, put_piece, read};
use super::{Archive, HURRIED_PAUSE, is_able};

/// How much longer an archive can make a shutdown.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(10);
/// How much of that time a node waits for a first copy.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long it waits before that for the end of a suspension, which may never come.
const RESUME_TIME_MAX: Duration = Duration::from_secs(1);

/// The tasks that write an archive. Dropping this ends them.
pub struct Archiving {
    pub(super) archive: Arc<Archive>,
    pub(super) replica: Replica<Store>,
    pub(super) tasks: JoinSet<()>,
}

impl Archiving {
    /// Reports the archive as behind if one of its tasks panics. The node goes on: the next node to
    /// write the archive could meet the same defect. Cancel safe.
    pub async fn report_panics(&mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(panic) = ended {
                warn!(%panic, "a task of the archive has failed: restart this node");
                self.archive.give_up(format!("{panic}: restart this node"));
            }
        }
    }

    /// Waits a moment for the end of a suspension. The nodes of a new cluster resume one by one:
    /// the first may have confirmed a write by then, and needs the others for the first copy.
    pub async fn await_resumption(&self) {
        let deadline = Instant::now() + RESUME_TIME_MAX;
        while self.archive.is_suspended() && self.replica.summary().leader.is_some() && Instant::now() < deadline {
            sleep(HURRIED_PAUSE).await;
        }
    }

    /// Whether [`Archiving::shut_down`] would wait for the first copy of the state.
    pub fn expects_first_copy(&self) -> bool {
        !self.archive.is_suspended() && self.archive.expects_copy()
    }

    /// Stops the replica, and uploads what the archive lacks. Call this when the clients are gone.
    pub fn shut_down(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_and_upload())
    }

    async fn stop_and_upload(mut self) {
        if self.archive.is_suspended() {
            self.tasks.shutdown().await;
            return self.replica.shutdown().await;
        }

        let started = Instant::now();
        let confirmed = self.replica.summary().applied;
        // Without a copy, `finish` reports what is missing.
        let _ = timeout_at(started + SETTLE_TIME_MAX, self.settle(confirmed)).await;
        self.tasks.shutdown().await;
        let is_able = is_able(&self.replica);
        let time_left = SHUTDOWN_TIME_MAX.saturating_sub(started.elapsed());
        self.replica.shutdown().await;
        if !is_able {
            return;
        }
        let finished = timeout_at(Instant::now() + time_left, self.finish(confirmed)).await;
        match finished.unwrap_or(Err(WriteError::ShutdownTimeout)) {
            Ok(last) => info!(last = last.get(), "all writes that this node acknowledged are archived"),
            Err(error) => warn!(
                %error,
                applied = confirmed.get(),
                "the archive may be missing the latest writes. They are in the data directory: keep it until a \
                 running node has archived them"
            ),
        }
    }

    /// Waits until the local log has the confirmed entries, and the archive has a copy.
    async fn settle(&self, confirmed: Index) {
        self.archive.is_stopping.send_replace(true);
        // `finish` meets the same error.
        let _ = read(&self.replica, confirmed, 1).await;
        while is_able(&self.replica) && self.replica.summary().leader.is_some() && self.archive.expects_copy() {
            sleep(HURRIED_PAUSE).await;
        }
    }

    /// Returns the last entry in the archive.
    async fn finish(&self, confirmed: Index) -> Result<Index, WriteError> {
        let cluster = self.replica.status().cluster.ok_or(WriteError::NoCopy)?;
        let place = self.archive.open().await?;
        let standing = self.replica.local(|store, _| Lineage { cluster }.standing(store));
        let survey = match standing {
            Standing::Writes(number) => Survey::of(&place, HistoryId { cluster, number }).await?,
            Standing::Behind(_) => return Err(WriteError::OtherHistory),
            Standing::Unrecorded => Survey::take(&place, cluster).await?,
        };
        // From the end of what can be restored: that also fills a gap, if the log still can.
        let mut last = survey.restorable().ok_or(WriteError::NoCopy)?;
        // A position comes from a writer that has compared the history. That saves a download.
        let is_known = standing != Standing::Unrecorded && self.archive.progress.lock().archived.is_restorable;
        if !is_known && self.has_other_history(&place, &survey, last).await? {
            return Err(WriteError::OtherHistory);
        }
        while let Some(next) = self.upload_after(&place, &survey, last).await? {
            last = next;
        }
        if last.index >= confirmed { Ok(last.index) } else { Err(WriteError::SlowDisk) }
    }

    /// Whether the archive, which ends with `last`, has other entries than this node.
    async fn has_other_history(&self, place: &Location, survey: &Survey, last: EntryId) -> Result<bool, WriteError> {
        let (clock_ms, applied) = self.replica.local(|store, applied| (store.clock_ms(), applied));
        if last.index <= applied {
            return Ok(compare(place, &self.replica, survey, last).await? == Agreement::Other);
        }
        // A node that only lags has no later stamp than the archive, unless the time has just
        // stepped back. Then it uploads nothing, and has nothing that the archive lacks.
        Ok(survey.tail.spans().last().is_some_and(|span| clock_ms > span.to.clock_ms))
    }

    /// Uploads one piece, and returns its last entry; `None` at the end of the log.
    async fn upload_after(
        &self,
        place: &Location,
        survey: &Survey,
        last: EntryId,
    ) -> Result<Option<EntryId>, WriteError> {
        // The replica has stopped, so there is no point in waiting for its disk.
        let replica = self.replica.clone();
        let entries = spawn_blocking(move || replica.applied_entries(last.index.next(), PIECE_BYTES)).await??;
        if entries.is_empty() {
            return Ok(None);
        }
        put_piece(place, survey.id, last, entries).await.map(Some)
    }
}
