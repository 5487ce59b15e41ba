//! Records in the archive that nothing was written, so that a quiet cluster can be restored to a
//! recent time, and a reader can tell until when it was running.
//!
//! Each record replaces an earlier one. In a versioned bucket, that would keep the old record and
//! add a delete marker. So once a deletion has shown that, the records stay until retention removes
//! them, and become rarer. The last record of a long quiet time always stays: retention counts only
//! time in which the cluster was running.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::unstable::clock_ms_for;
use kv_repl::{Consistency, Replica};
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Index, Store};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Point;
use super::names::{HistoryId, Object};
use super::place::Location;
use super::writer::WriteError;

/// The shortest time between two records, whatever the upload interval is.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// In a versioned bucket, the pause is this part of the time for which the cluster has been quiet.
const QUIET_TIME_PARTS: u32 = 8;
/// The limit of that pause. A restore to the latest state needs no record.
const VERSIONED_PAUSE_MAX: Duration = Duration::from_secs(600);
/// A cluster that runs leaves a piece or a record within this time and two upload intervals.
pub(super) const SILENCE_MAX: Duration = VERSIONED_PAUSE_MAX.saturating_add(Duration::from_secs(60));
/// The limit on a shard. Its last record is the latest time to which all shards can be restored.
const VERSIONED_SHARD_PAUSE_MAX: Duration = Duration::from_secs(60);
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
    /// The entry of the last record, and when this node first recorded that.
    quiet_since: Option<(Index, Instant)>,
    deleting: JoinSet<()>,
    /// It outlasts a turn, so that finding it out leaves only one delete marker.
    is_versioned: bool,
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
        let now = Instant::now();
        self.is_versioned |= place.is_versioned();
        let pause = if self.is_versioned {
            let is_shard = replica.local(|store, _| store.setting(SLOTS_SETTING).is_some());
            self.versioned_pause(archived, is_shard, now)
        } else {
            PAUSE_MIN
        };
        if self.recorded_at.is_some_and(|at| now - at < pause) {
            return Ok(());
        }

        // A node that is cut off sees no entries either. The barrier covers every write that was
        // confirmed by the time that is read before it.
        let Some(clock_ms) = clock_ms_for(replica, archived) else { return Ok(()) };
        let confirmed = timeout(CONFIRM_TIME_MAX, replica.barrier(Consistency::Linearizable)).await;
        if !matches!(confirmed, Ok(Ok(applied)) if applied == archived) {
            return Ok(());
        }

        let name = format!("{history}/{}", Object::Quiet(Point { index: archived, clock_ms }));
        place.put(&name, Bytes::new()).await?;
        self.note_record(archived, Instant::now());
        if self.is_versioned {
            return Ok(());
        }

        if !self.names.contains(&name) {
            self.names.push(name);
        }
        self.delete_superseded(place)
    }

    fn note_record(&mut self, archived: Index, now: Instant) {
        let recorded_at = self.recorded_at.replace(now);
        if self.quiet_since.is_none_or(|(index, _)| index != archived) {
            if recorded_at.zip(self.quiet_since).is_some_and(|(last, (_, since))| last - since >= VERSIONED_PAUSE_MAX) {
                self.names.pop();
            }
            self.quiet_since = Some((archived, now));
        }
    }

    fn versioned_pause(&self, archived: Index, is_shard: bool, now: Instant) -> Duration {
        let quiet_time = match self.quiet_since {
            Some((index, since)) if index == archived => now - since,
            _ => Duration::ZERO,
        };
        let pause_max = if is_shard { VERSIONED_SHARD_PAUSE_MAX } else { VERSIONED_PAUSE_MAX };
        (quiet_time / QUIET_TIME_PARTS).clamp(PAUSE_MIN, pause_max)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_in_a_versioned_bucket_become_rare_until_the_next_write() {
        for (is_shard, expected) in [(false, 140..180), (true, 1440..1470)] {
            let mut recorder = QuietRecorder::default();
            let start = Instant::now();
            let mut records_count = 0;
            for now in (0..8640).map(|number| start + Duration::from_secs(10) * number) {
                let pause = recorder.versioned_pause(Index::new(7), is_shard, now);
                if recorder.recorded_at.is_none_or(|at| now - at >= pause) {
                    recorder.note_record(Index::new(7), now);
                    records_count += 1;
                }
            }

            assert!(expected.contains(&records_count), "{records_count} records in a day");
            let next_day = start + Duration::from_secs(86_400);
            assert_eq!(recorder.versioned_pause(Index::new(8), is_shard, next_day), PAUSE_MIN);
        }
    }
}
