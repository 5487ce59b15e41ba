//! Writes the archive while it is this node's turn: entries at each interval or when they fill a
//! piece, and copies of the state from time to time. Copies are sent beside the entries, but never
//! ahead of them: the next writer goes on after the last object, so a gap before a copy would stay.
//!
//! ```text
//!                 +--> nothing there: begin a history with a copy
//! turn --> look --+
//!                 +--> go on after the last entry --> entries ... <--+
//!                              |                                     |
//!                              +--> the log lacks them: a gap, then a copy
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::hex::hex;
use kv_repl::types::{Entry, EntryId, kind};
use kv_repl::unstable::{Backoff, EntriesError, ReplicaExt, Step, log_bytes_after};
use kv_repl::{ReadError, Replica};
use kv_store::unstable::ReadViewExt;
use kv_store::{Index, Store};
use thiserror::Error;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::format::{Piece, short_hash};
use super::lineage::Rollback;
use super::names::{CopyName, HistoryId, Object, PieceName, StepName};
use super::place::{Location, PlaceError, reason};
use super::survey::Survey;
use super::turns::{Position, REPORT_PAUSE};
use super::upkeep::Upkeep;
use super::{Archive, Problem, copy, slots};

/// Most bytes of entries in an object. A single entry may be longer.
pub(super) const PIECE_BYTES: usize = 8 << 20;
/// The time between two looks at the length of the log.
const FILL_PAUSE: Duration = Duration::from_millis(250);
/// Copies are made sooner if more entries than this would have to be applied again.
const ENTRY_BYTES_MAX: u64 = 1 << 30;
/// The same, relative to the size of the data.
const ENTRY_BYTES_FACTOR: u64 = 4;
/// How long the disk of this node may lack an applied entry. Then another node should write.
const DISK_TIME_MAX: Duration = Duration::from_secs(5);
const DISK_PAUSE: Duration = Duration::from_millis(10);
/// How long a node waits for its turn after a failure, before it tests the archive without one.
const PROBE_PAUSE: Duration = REPORT_PAUSE.saturating_mul(2);
/// The pauses after failures to write entries.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The pauses after failures to write a copy of the state.
const COPY_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(3600));

/// Why the archive could not be written.
#[derive(Debug, Error)]
pub(crate) enum WriteError {
    #[error("{0}")]
    Location(#[from] PlaceError),
    #[error("{}", reason(.0))]
    Store(#[from] object_store::Error),
    #[error("{0}")]
    Entries(#[from] EntriesError),
    #[error("cannot read the current state: {0}")]
    Read(#[from] ReadError),
    #[error("this node's disk is too slow: applied entries are not in its log yet")]
    SlowDisk,
    #[error("timed out starting a full copy: keys are expiring faster than they are deleted")]
    Expiring,
    #[error("this node's state has diverged from the majority's, or its memory is corrupt")]
    Differs,
    #[error("no quorum has confirmed this node's state hash: {0}")]
    Unconfirmed(kv_repl::WriteError),
    #[error("the archive has no full copy")]
    NoCopy,
    #[error("the full copy {0} is corrupt or incomplete")]
    Incomplete(String),
    #[error("the archive has entries that this cluster does not have")]
    OtherHistory,
    #[error("the archive has entries that this cluster does not have: it was rolled back to an older copy")]
    RolledBack(Rollback),
    #[error("the upload did not finish within the shutdown timeout")]
    ShutdownTimeout,
    #[error("an archive task was interrupted: {0}")]
    Stopped(#[from] JoinError),
}

/// Writes in each turn of this node, until the task is dropped.
pub(super) async fn run(archive: Arc<Archive>, replica: Replica<Store>) {
    let mut turn = archive.is_my_turn.subscribe();
    let mut backoff = RETRY;
    let mut copying = Copying::default();
    let mut upkeep = Upkeep::default();
    let mut has_failed = false;
    loop {
        let mut has_written = false;
        let patience = if has_failed { PROBE_PAUSE } else { Duration::MAX };
        // `archive` has the sender, so only the timeout ends the wait without a turn.
        let is_my_turn = timeout(patience, turn.wait_for(|is_mine| *is_mine)).await.is_ok();
        let outcome = if is_my_turn {
            write_in_turn(&archive, &replica, &mut copying, &mut upkeep, &mut has_written).await
        } else {
            probe(&archive, &replica).await
        };
        has_failed = outcome.is_err();
        if has_written {
            backoff = RETRY;
        }
        let Err(error) = outcome else {
            archive.clear(Problem::Upload);
            continue;
        };
        copying.hand_over().await;
        let pause = backoff.advance();
        archive.fail(Problem::Upload, error.to_string());
        archive.rest(pause);
        warn!(%error, pause_s = pause.as_secs(), "the archive cannot be written; retrying");
        sleep(pause).await;
    }
}

/// Tests whether a node that has lost its turn through a failure could write again.
async fn probe(archive: &Archive, replica: &Replica<Store>) -> Result<(), WriteError> {
    let place = archive.open().await?;
    Survey::take(&place, replica.status().cluster.ok_or(ReadError::NoLeader)?).await?;
    let name = place.put_probe().await?;
    // Writing needs no permission to delete.
    let _ = place.delete(&[name]).await;
    Ok(())
}

/// Returns when the turn is over.
async fn write_in_turn(
    archive: &Archive,
    replica: &Replica<Store>,
    copying: &mut Copying,
    upkeep: &mut Upkeep,
    has_written: &mut bool,
) -> Result<(), WriteError> {
    let place = archive.open().await?;
    let mut writer = Writer::look(archive, replica, place, copying).await?;
    let mut is_current = true;
    info!(
        archive = %archive.options.address,
        history = %writer.history,
        after = writer.last.index.get(),
        "this node is now the archive writer"
    );
    loop {
        let is_my_turn = *archive.is_my_turn.borrow();
        let mut has_more = false;
        if is_my_turn && !is_current {
            // Another node has written meanwhile, or objects are missing.
            writer = Writer::look(archive, replica, writer.place, writer.copying).await?;
        } else if !is_my_turn {
            writer.copying.hand_over().await;
        }
        if is_my_turn {
            writer.freeze_if_due();
            let before = writer.last;
            has_more = writer.write_entries().await?;
            writer.send_copy_if_reached();
            upkeep.slots.upload(replica, &writer.place, writer.history, writer.last.index).await?;
            upkeep.hashes.upload(&writer.place, writer.history, writer.last.index).await?;
            upkeep.hashes.begin_if_due(replica, archive.options.interval);
            if writer.last == before {
                upkeep.quiet.upload(replica, &writer.place, writer.history, writer.last.index).await?;
            }
        } else if writer.copying.sending.is_empty() {
            info!("this node is no longer the archive writer");
            return Ok(());
        }
        // A copy that was begun is finished: a long one would never be, if each change stopped it.
        if let Some(copy) = writer.copying.take_finished(archive)? {
            info!(last = %copy.last, "uploaded a full copy to the archive");
            writer.base = Some(copy);
            upkeep.schedule_retention();
        }
        *has_written = true;
        archive.clear(Problem::Upload);
        if is_my_turn {
            archive.advance(writer.position());
        }
        upkeep.retain(archive, &writer.place, writer.history);
        is_current = is_my_turn && upkeep.check(archive, &writer.place, writer.history, writer.position());
        if !has_more && is_current == is_my_turn {
            tokio::select! {
                () = archive.pause(archive.options.interval) => {}
                () = piece_filled_after(replica, writer.last.index), if is_my_turn => {}
                () = slots::changed_after(replica, writer.last.index), if is_my_turn => {}
            }
        }
    }
}

/// Returns when the log has a whole piece after this entry. A busy node would truncate its log
/// before the interval ends.
async fn piece_filled_after(replica: &Replica<Store>, archived: Index) {
    loop {
        sleep(FILL_PAUSE).await;
        if log_bytes_after(replica, archived).is_some_and(|bytes| bytes >= PIECE_BYTES as u64) {
            return;
        }
    }
}

/// Uploads the entries that follow `before`, and returns the last of them.
pub(super) async fn put_piece(
    place: &Location,
    history: HistoryId,
    before: EntryId,
    entries: Vec<Entry>,
) -> Result<EntryId, WriteError> {
    let Some((last, clock_ms)) = entries.last().map(|last| (last.id(), last.stamp_ms())) else { return Ok(before) };

    // Before the piece, so that no reader takes its stamps for those of one period.
    for entry in &entries {
        if let Some(Step { from_ms, to_ms, .. }) = Step::of(entry) {
            let name = Object::Step(StepName { index: entry.index(), from_ms, to_ms });
            place.put(&format!("{history}/{name}"), Bytes::new()).await?;
        }
    }

    let object = spawn_blocking(move || Piece { cluster: history.cluster, before, entries }.encode()).await?;
    let name = Object::Piece(PieceName { first: before.index.next(), last, clock_ms, hash: short_hash(&object) });
    place.put(&format!("{history}/{name}"), object).await?;
    Ok(last)
}

/// Reads applied entries from the log: at least one, if `from` is applied. A node may apply an
/// entry before its own disk has it.
pub(super) async fn read(replica: &Replica<Store>, from: Index, bytes_max: usize) -> Result<Vec<Entry>, WriteError> {
    let is_applied = from <= replica.local(|_, applied| applied);
    let started = Instant::now();
    while started.elapsed() < DISK_TIME_MAX {
        let replica = replica.clone();
        let read = spawn_blocking(move || replica.applied_entries(from, bytes_max));
        let entries = read.await??;
        if !is_applied || !entries.is_empty() {
            return Ok(entries);
        }
        sleep(DISK_PAUSE).await;
    }
    Err(WriteError::SlowDisk)
}

/// The progress of copies. It outlasts a failure to write entries: a long copy would never be
/// finished, if each of them stopped it.
#[derive(Default)]
struct Copying {
    /// The copy that is being sent.
    sending: JoinSet<Result<CopyName, WriteError>>,
    /// Whether the archive has neither the entries before that copy nor any after it.
    is_isolated: bool,
    /// How many copies have failed one after the other, and when the next one may begin.
    failures: u32,
    retry_at: Option<Instant>,
    /// The size of the entries that this node has written since its last copy.
    entry_bytes: u64,
}

impl Copying {
    /// Call this when another node may write next. That node would know nothing of an isolated
    /// copy and begin with a later one, which leaves a gap between the two.
    async fn hand_over(&mut self) {
        if self.is_isolated {
            self.sending.shutdown().await;
        }
    }

    /// The copy that was being sent, if it is whole now.
    fn take_finished(&mut self, archive: &Archive) -> Result<Option<CopyName>, WriteError> {
        let Some(sent) = self.sending.try_join_next() else { return Ok(None) };
        match sent? {
            Ok(copy) => {
                (self.failures, self.retry_at) = (0, None);
                archive.clear(Problem::Copy);
                Ok(Some(copy))
            }
            Err(error) => {
                // Entries go on. A copy is expensive, so the next one waits longer each time.
                let pause = COPY_RETRY.after(self.failures).pause();
                (self.failures, self.retry_at) = (self.failures + 1, Some(Instant::now() + pause));
                warn!(%error, pause_s = pause.as_secs(), "cannot upload a full copy to the archive; retrying");
                archive.fail(Problem::Copy, format!("cannot upload a full copy: {error}"));
                Ok(None)
            }
        }
    }
}

/// Reports it if less can be restored than the nodes have believed.
fn note_loss(archive: &Archive, expected: Position, restorable: Option<EntryId>) {
    let found = restorable.map_or(Index::ZERO, |last| last.index);
    if !expected.is_restorable || found >= expected.last {
        return;
    }
    warn!(
        archived = expected.last.get(),
        restorable = found.get(),
        "objects are missing from the archive: uploading them again, or a new full copy. Check for a lifecycle rule \
         that deletes them, or a missing mount"
    );
    archive.advance(Position { last: found, is_restorable: restorable.is_some() });
    archive.fail(Problem::Loss, "objects were removed, so the latest state cannot be restored yet".to_owned());
}

struct Writer<'a> {
    archive: &'a Archive,
    replica: &'a Replica<Store>,
    place: Location,
    history: HistoryId,
    /// The last entry in the archive, or in the copy that is being made.
    last: EntryId,
    /// The last entry up to there that may have changed the data.
    last_change: Index,
    /// The last whole copy from which entries lead here without a gap.
    base: Option<CopyName>,
    /// The next copy, while the archive lacks entries before it.
    frozen: Option<copy::Frozen>,
    copying: &'a mut Copying,
}

impl<'a> Writer<'a> {
    /// Finds out how far the archive is.
    async fn look(
        archive: &'a Archive,
        replica: &'a Replica<Store>,
        place: Location,
        copying: &'a mut Copying,
    ) -> Result<Self, WriteError> {
        // A copy may have ended long ago. The archive itself shows whether it still counts.
        copying.take_finished(archive)?;
        let cluster = replica.status().cluster.ok_or(ReadError::NoLeader)?;
        let expected = archive.progress.lock().archived;
        place.create_private(&hex(&cluster))?;
        let survey = archive.examine(&place, replica).await.inspect_err(|error| {
            if let WriteError::RolledBack(_) = error {
                archive.noticed_rollback.notify_one();
            }
        })?;
        let last = survey.last();
        let restorable = survey.restorable();
        note_loss(archive, expected, restorable);
        // Entries that are missing after the copy are uploaded again, if the log still has them.
        let resumed = restorable.filter(|end| *end == last || end.index.next() >= replica.first_kept_entry());
        let mut writer = Writer {
            archive,
            replica,
            place,
            history: survey.id,
            last: resumed.unwrap_or(last),
            last_change: last.index,
            base: resumed.and(survey.tail.copies.last().copied()),
            frozen: None,
            copying,
        };
        if last == EntryId::ZERO {
            writer.begin_with_copy().await?;
        }
        Ok(writer)
    }

    /// Copies the state, and goes on after it. What the archive lacks before it is a gap.
    async fn begin_with_copy(&mut self) -> Result<(), WriteError> {
        // Another copy may be on its way, but it does not lead here.
        self.copying.sending.shutdown().await;
        (self.base, self.frozen) = (None, None);
        let frozen = copy::freeze(self.replica, self.history.cluster).await?;
        (self.last, self.last_change) = (frozen.name.last, frozen.name.last.index);
        self.copying.is_isolated = true;
        self.send_copy(frozen);
        Ok(())
    }

    fn freeze_if_due(&mut self) {
        if self.frozen.is_none() && self.copying.sending.is_empty() && self.is_copy_due() {
            self.frozen = copy::try_freeze(self.replica, self.history.cluster);
        }
    }

    fn send_copy_if_reached(&mut self) {
        if let Some(frozen) = self.frozen.take_if(|frozen| frozen.name.last.index <= self.last.index) {
            self.send_copy(frozen);
        }
    }

    fn send_copy(&mut self, frozen: copy::Frozen) {
        debug!(last = %frozen.name.last, "uploading a full copy to the archive");
        self.copying.entry_bytes = 0;
        self.copying.sending.spawn(copy::send(self.replica.clone(), self.place.clone(), self.history, frozen));
    }

    /// Writes the next entries. Returns whether there may be more at once.
    async fn write_entries(&mut self) -> Result<bool, WriteError> {
        let entries = match read(self.replica, self.last.index.next(), PIECE_BYTES).await {
            Err(WriteError::Entries(EntriesError::Gone { from, oldest })) => {
                self.begin_with_copy().await?;
                if from < self.last.index {
                    self.archive.progress.lock().gap = Some((from..=self.last.index.prev(), Instant::now().into()));
                }
                warn!(
                    first = from.get(),
                    last = self.last.index.prev().get(),
                    oldest_kept = oldest.get(),
                    "log entries were truncated before they were archived: states in that range cannot be restored. \
                     Uploading a new full copy"
                );
                return Ok(true);
            }
            entries => entries?,
        };
        if entries.is_empty() {
            return Ok(false);
        }
        let bytes: usize = entries.iter().map(|entry| entry.frame().len()).sum();
        // Each copy makes the nodes compare their states. That is no reason for the next copy.
        let change = entries.iter().rfind(|entry| !matches!(entry.kind(), kind::MARK | kind::AGREED));
        self.last_change = change.map_or(self.last_change, Entry::index);
        self.last = put_piece(&self.place, self.history, self.last, entries).await?;
        self.copying.is_isolated = false;
        self.copying.entry_bytes += bytes as u64;
        Ok(bytes >= PIECE_BYTES / 2)
    }

    fn is_copy_due(&self) -> bool {
        if let Some(retry_at) = self.copying.retry_at {
            return Instant::now() >= retry_at;
        }
        let Some(base) = &self.base else { return true };
        // After a step back, the age is unknown, and the copy is as far in the future.
        let age_ms = u128::from(self.replica.clock_ms().abs_diff(base.clock_ms));
        let data_bytes = self.replica.local(|store, _| store.total_len_and_bytes().1);
        self.last_change > base.last.index
            && (age_ms >= self.archive.options.copy_interval.as_millis()
                || self.copying.entry_bytes > ENTRY_BYTES_MAX.max(data_bytes * ENTRY_BYTES_FACTOR))
    }

    fn position(&self) -> Position {
        Position { last: self.last.index, is_restorable: self.base.is_some() }
    }
}
