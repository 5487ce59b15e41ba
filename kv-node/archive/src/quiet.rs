//! Records in the archive that nothing was written, so that a quiet cluster can be restored to a
//! recent time, and a reader can tell until when it was running.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::{Consistency, Replica};
use kv_store::{Index, Store};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Point;
use super::names::{HistoryId, Object};
use super::place::Location;
use super::writer::WriteError;

/// The shortest time between two records, whatever the upload interval is.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long a quorum may take to confirm that there is no later entry.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(1);
/// So many records stay. A listing may miss both the one that is added and the one that is deleted.
const KEPT_COUNT: usize = 2;
/// The pause after a failed deletion. Writing an archive needs no permission to delete.
const DELETION_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct QuietRecorder {
    /// The names of the last records of this node, the oldest first.
    names: Vec<String>,
    recorded_at: Option<Instant>,
    deleting: JoinSet<()>,
}

impl QuietRecorder {
    /// Uploads a record if `archived` is still the last entry of the cluster.
    pub(super) async fn upload(
        &mut self,
        replica: &Replica<Store>,
        place: &Location,
        history: HistoryId,
        archived: Index,
    ) -> Result<(), WriteError> {
        if self.recorded_at.is_some_and(|at| at.elapsed() < PAUSE_MIN) {
            return Ok(());
        }

        // A node that is cut off sees no entries either. The barrier covers every write that was
        // confirmed by the time that is read before it.
        let clock_ms = replica.clock_ms();
        let confirmed = timeout(CONFIRM_TIME_MAX, replica.barrier(Consistency::Linearizable)).await;
        if !matches!(confirmed, Ok(Ok(applied)) if applied == archived) {
            return Ok(());
        }

        let name = format!("{history}/{}", Object::Quiet(Point { index: archived, clock_ms }));
        place.put(&name, Bytes::new()).await?;
        self.recorded_at = Some(Instant::now());
        if !self.names.contains(&name) {
            self.names.push(name);
        }
        self.delete_superseded(place)
    }

    /// Retention runs only after a full copy, and a quiet cluster makes none.
    fn delete_superseded(&mut self, place: &Location) -> Result<(), WriteError> {
        self.deleting.try_join_next().transpose()?;
        if !self.deleting.is_empty() || self.names.len() <= KEPT_COUNT {
            return Ok(());
        }

        let superseded: Vec<String> = self.names.drain(..self.names.len() - KEPT_COUNT).collect();
        let place = place.clone();
        self.deleting.spawn(async move {
            if place.delete(&superseded).await.is_err() {
                sleep(DELETION_PAUSE).await;
            }
        });
        Ok(())
    }
}
