//! What the writer of an archive does in the background: it checks that the newest state can still
//! be restored, and runs retention. Neither delays the upload of entries.

use std::time::Duration;

use kv_repl::unstable::Backoff;
use kv_store::Index;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::hashes::Hashes;
use super::names::HistoryId;
use super::place::Location;
use super::quiet::QuietRecorder;
use super::slots::SlotsRecorder;
use super::survey::{Survey, numbers_of};
use super::turns::Position;
use super::writer::WriteError;
use super::{Archive, Problem, retention};

/// The archive is checked after this many upload intervals.
const CHECK_INTERVALS: u32 = 5;
/// A long listing delays the next check by one interval for this many objects, which is half a
/// request to S3.
const OBJECTS_PER_INTERVAL: usize = 500;
/// The longest pause before retention is retried.
const RETENTION_PAUSE_MAX: Duration = Duration::from_secs(3600);

type Checked = (Index, Survey, Vec<u32>);

#[derive(Default)]
pub(super) struct Upkeep {
    pub(super) hashes: Hashes,
    pub(super) slots: SlotsRecorder,
    pub(super) quiet: QuietRecorder,
    /// The running check. It returns the entry that the archive had to have, what it found,
    /// and the numbers of all histories of the cluster.
    checking: JoinSet<Result<Checked, WriteError>>,
    check_at: Option<Instant>,
    cleaning: JoinSet<Result<usize, WriteError>>,
    /// When retention runs next; `None` until there is another copy.
    clean_at: Option<Instant>,
    /// How often in a row retention has failed.
    clean_failures: u32,
}

impl Upkeep {
    /// Starts a check if one is due. Returns false if a check has found objects missing.
    pub(super) fn check(&mut self, archive: &Archive, place: &Location, history: HistoryId, written: Position) -> bool {
        let now = Instant::now();
        let interval = archive.options.interval;
        let after = |intervals| now + interval.saturating_mul(intervals);
        if let Some(checked) = self.checking.try_join_next() {
            self.check_at = Some(after(CHECK_INTERVALS));
            match checked.unwrap_or_else(|panic| Err(panic.into())) {
                Ok((expected, survey, numbers)) => {
                    archive.note_other_histories(survey.id, &numbers);
                    let intervals = (survey.tail.pieces.len() / OBJECTS_PER_INTERVAL) as u32;
                    self.check_at = Some(after(CHECK_INTERVALS.max(intervals)));
                    archive.clear(Problem::Check);
                    return survey.restorable().is_some_and(|last| last.index >= expected);
                }
                Err(error) => {
                    warn!(%error, "archive check failed; retrying");
                    archive.fail(Problem::Check, format!("archive check failed: {error}"));
                }
            }
        }
        let is_due = now >= *self.check_at.get_or_insert_with(|| after(CHECK_INTERVALS));
        if is_due && written.is_restorable && self.checking.is_empty() {
            let place = place.clone();
            self.checking.spawn(async move {
                Ok((written.last, Survey::of(&place, history).await?, numbers_of(&place, history.cluster).await?))
            });
        }
        true
    }

    /// Call this after each new copy, which may make older objects unnecessary.
    pub(super) fn schedule_retention(&mut self) {
        self.clean_at = Some(Instant::now());
    }

    /// Starts retention if it is due, and reports how the last run has ended.
    pub(super) fn retain(&mut self, archive: &Archive, place: &Location, history: HistoryId) {
        let Some(keep) = archive.options.keep else { return };
        match self.cleaning.try_join_next().map(|cleaned| cleaned?) {
            None => {}
            Some(Ok(removed)) => {
                if removed > 0 {
                    info!(removed, "removed old objects from the archive");
                }
                self.clean_failures = 0;
                archive.clear(Problem::Retention);
            }
            Some(Err(error)) => {
                // Retention lists the whole archive, so each retry waits longer.
                let first = archive.options.interval.saturating_mul(CHECK_INTERVALS);
                let pause = Backoff::new(first, RETENTION_PAUSE_MAX).after(self.clean_failures).pause();
                self.clean_failures += 1;
                self.clean_at.get_or_insert(Instant::now() + pause);
                warn!(%error, pause_s = pause.as_secs(), "retention cannot delete old archive objects; retrying");
                archive.fail(Problem::Retention, format!("retention cannot delete old objects: {error}"));
            }
        }
        if self.cleaning.is_empty() && self.clean_at.take_if(|at| Instant::now() >= *at).is_some() {
            self.cleaning.spawn(retention::clean(place.clone(), history, keep, archive.options.interval));
        }
    }
}
