//! Compares the log with the histories of its cluster, to find the one that it continues.
//!
//! The archive has only committed entries, and is read before a linearizable barrier. So a node
//! that lacks one of them after the barrier was rolled back with its whole cluster. A follower that
//! lags waits at the barrier, and a deposed leader fails there.

use kv_repl::types::{Entry, EntryId};
use kv_repl::unstable::EntriesError;
use kv_repl::{Consistency, ReadError, Replica};
use kv_store::Store;
use tracing::warn;

use super::format::Piece;
use super::lineage::{Finding, Lineage, Rollback, Standing};
use super::names::{HistoryId, Object};
use super::place::Location;
use super::survey::{Survey, numbers_of};
use super::writer::{WriteError, read};
use super::{Archive, History, Problem};

/// How the log compares with the end of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    Same,
    /// The history is ahead of the log, or has another entry.
    Other,
    /// The log no longer has that entry.
    Unknown,
}

impl Archive {
    /// Reads the archive now. The error says why that has failed.
    pub async fn find_lineage(&self, replica: &Replica<Store>) -> Result<Finding, String> {
        let examined = async { self.examine(&self.open().await?, replica).await };
        match examined.await {
            Ok(survey) => Ok(Finding::Continues(survey.id.number)),
            Err(WriteError::RolledBack(rollback)) => Ok(Finding::Behind(rollback)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns when the writer has found a rollback.
    pub async fn rollback_noticed(&self) {
        self.noticed_rollback.notified().await;
    }

    /// The end of the history that the cluster has to continue.
    pub(super) async fn examine(&self, place: &Location, replica: &Replica<Store>) -> Result<Survey, WriteError> {
        let cluster = replica.status().cluster.ok_or(ReadError::NoLeader)?;
        let numbers = numbers_of(place, cluster).await?;
        replica.barrier(Consistency::Linearizable).await?;
        let candidates = match replica.local(|store, _| Lineage { cluster }.standing(store)) {
            Standing::Unrecorded => numbers.iter().rev().copied().collect(),
            Standing::Writes(number) | Standing::Behind(number) => vec![number],
        };
        let successor = numbers.iter().chain(&candidates).max().map_or(1, |newest| newest + 1);

        // The newest one that has entries decides, unless the log agrees with another.
        let mut newest = None;
        for number in &candidates {
            let survey = Survey::of(place, HistoryId { cluster, number: *number }).await?;
            if survey.last() == EntryId::ZERO {
                continue;
            }
            let agreement = compare_when_current(place, replica, &survey).await?;
            if agreement == Agreement::Same {
                newest = Some((survey, agreement));
                break;
            }
            newest.get_or_insert((survey, agreement));
        }

        let survey = match newest {
            Some((survey, Agreement::Other)) => {
                return Err(WriteError::RolledBack(Rollback { history: survey.id.number, successor }));
            }
            // If the log lacks its end, it goes on after a gap.
            Some((survey, _)) => survey,
            None => {
                let number = candidates.first().copied().unwrap_or(1);
                Survey { id: HistoryId { cluster, number }, tail: History::default() }
            }
        };
        self.note_other_histories(survey.id, &numbers);
        Ok(survey)
    }

    /// Earlier histories are the cluster's own past. A later one is that of a copy.
    pub(super) fn note_other_histories(&self, own: HistoryId, numbers: &[u32]) {
        let Some(&number) = numbers.last().filter(|newest| **newest > own.number) else {
            return self.clear(Problem::OtherHistory);
        };
        let other = HistoryId { number, ..own };
        let text = format!(
            "a copy of this cluster, such as a drill, has written the history {other}: stop it, and delete that folder"
        );
        if self.progress.lock().problems.insert(Problem::OtherHistory, text).is_none() {
            warn!(history = %other, "a copy of this cluster has written another history to its archive");
        }
    }
}

async fn compare_when_current(
    place: &Location,
    replica: &Replica<Store>,
    survey: &Survey,
) -> Result<Agreement, WriteError> {
    // Now this node has all entries that were committed when the archive was read.
    let applied = replica.barrier(Consistency::Linearizable).await?;
    if survey.last().index > applied {
        Ok(Agreement::Other)
    } else {
        compare(place, replica, survey, survey.last()).await
    }
}

/// Compares the log with the archive at `last`, where an object ends. The whole bytes of the entry
/// count: a cluster that was set back may reach the same term and index again.
pub(super) async fn compare(
    place: &Location,
    replica: &Replica<Store>,
    survey: &Survey,
    last: EntryId,
) -> Result<Agreement, WriteError> {
    let own = match read(replica, last.index, 1).await {
        Err(WriteError::Entries(EntriesError::Gone { .. })) => return Ok(Agreement::Unknown),
        entries => entries?,
    };
    let differs = match survey.piece_ending_at(last) {
        None => own.first().map(Entry::id).is_some_and(|own| own != last),
        Some(piece) => {
            let object = place.get(&format!("{}/{}", survey.id, Object::Piece(piece))).await?;
            Piece::decode(object).is_ok_and(|piece| piece.entries.last() != own.first())
        }
    };
    Ok(if differs { Agreement::Other } else { Agreement::Same })
}
