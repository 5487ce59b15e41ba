//! Backups that clients read piece by piece.
//!
//! An open backup keeps the state as it was, and each key that is changed meanwhile takes memory
//! twice. So there are only a few at a time, and one that its client does not continue is ended.

use std::io;
use std::sync::{Arc, Mutex, PoisonError, TryLockError, Weak};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use kv_node_rdb::write::{Dialect, Snapshot};
use kv_store::backup::Backup;
use kv_store::integrity::Corruption;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::export::pieces::Pieces;

/// Most backups that the clients of a node read at a time.
pub(crate) const BACKUPS_COUNT_MAX: usize = 4;
/// A backup ends if its client asks for no piece within this time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// Size of all pieces but the last.
const PIECE_BYTES: usize = 1 << 20;

/// The backup of one connection.
#[derive(Default)]
pub(crate) struct OpenBackup {
    source: Mutex<Option<Source>>,
}

/// Why a backup has ended before its last piece.
#[derive(Debug)]
pub(crate) enum Failure {
    Corrupt(Corruption),
    Rdb(io::Error),
}

enum Content {
    /// With the bytes that were made and not sent yet.
    Backup(Box<Backup>, Bytes),
    Rdb(Pieces),
}

struct Source {
    content: Content,
    last_used: Instant,
    _permit: OwnedSemaphorePermit,
}

impl OpenBackup {
    /// Begins to read `backup`, or its data as RDB. Returns `false` if too many are open.
    pub(crate) fn begin(self: &Arc<Self>, backup: Backup, rdb: Option<Dialect>, permits: Arc<Semaphore>) -> bool {
        let Ok(permit) = permits.try_acquire_owned() else { return false };
        let content = match rdb {
            Some(dialect) => Content::Rdb(Pieces::of(Snapshot::of(backup.view().clone(), dialect))),
            None => Content::Backup(Box::new(backup), Bytes::new()),
        };
        let source = Source { content, last_used: Instant::now(), _permit: permit };
        *self.source.lock().unwrap_or_else(PoisonError::into_inner) = Some(source);
        tokio::spawn(end_when_idle(Arc::downgrade(self)));
        true
    }

    /// The next piece, which is empty after the last one; `None` if no backup is open. May take
    /// milliseconds. An error ends the backup.
    pub(crate) fn next_piece(&self) -> Option<Result<Bytes, Failure>> {
        let mut open = self.source.lock().unwrap_or_else(PoisonError::into_inner);
        let source = open.as_mut()?;
        let piece = match &mut source.content {
            Content::Backup(backup, rest) => next_piece_of(backup, rest).map_err(Failure::Corrupt),
            Content::Rdb(pieces) => pieces.blocking_next().map_err(Failure::Rdb),
        };
        source.last_used = Instant::now();
        if !piece.as_ref().is_ok_and(|piece| !piece.is_empty()) {
            *open = None;
        }
        Some(piece)
    }

    /// Ends the backup if it was not used for this time. Returns whether it is still open.
    fn end_if_idle(&self, time_max: Duration) -> bool {
        let mut open = match self.source.try_lock() {
            Ok(open) => open,
            Err(TryLockError::Poisoned(open)) => open.into_inner(),
            Err(TryLockError::WouldBlock) => return true,
        };
        open.take_if(|source| source.last_used.elapsed() >= time_max);
        open.is_some()
    }
}

/// Looks now and then whether the backup is still read. The connection may end meanwhile.
async fn end_when_idle(open: Weak<OpenBackup>) {
    while open.upgrade().is_some_and(|open| open.end_if_idle(IDLE_TIME_MAX)) {
        sleep(IDLE_TIME_MAX / 4).await;
    }
}

fn next_piece_of(backup: &mut Backup, rest: &mut Bytes) -> Result<Bytes, Corruption> {
    let mut piece = BytesMut::with_capacity(PIECE_BYTES);
    while piece.len() < PIECE_BYTES {
        if rest.is_empty() {
            let Some(next) = backup.next() else { break };
            *rest = next;
        }
        let taken = rest.len().min(PIECE_BYTES - piece.len());
        piece.extend_from_slice(&rest.split_to(taken));
    }
    backup.corruption().map_or(Ok(piece.freeze()), Err)
}

#[cfg(test)]
mod tests {
    use kv_store::{Condition, EntryId, Expiry, Index, Op, Store, Term, backup};

    use super::*;

    fn state() -> Backup {
        let mut store = Store::new([7; 32]);
        for (index, key) in (1..).zip([b"a", b"b", b"c"]) {
            let (value, condition, deadline) = (&[1; 1_500_000], Condition::Always, Expiry::None);
            let op = Op::Put { key, value, condition, deadline, want_previous: false };
            store.apply(Index::new(index), 0, &op.encode().expect("within limits"));
        }
        Backup::new(store.view(), EntryId::new(Term::new(1), Index::new(3)), [0; 32])
    }

    #[tokio::test]
    async fn the_pieces_are_the_backup() {
        let (open, permits) = (Arc::new(OpenBackup::default()), Arc::new(Semaphore::new(1)));
        assert!(open.next_piece().is_none());
        assert!(open.begin(state(), None, Arc::clone(&permits)));
        assert!(!Arc::new(OpenBackup::default()).begin(state(), None, Arc::clone(&permits)), "only one may be open");
        let pieces: Vec<Bytes> =
            std::iter::from_fn(|| open.next_piece()?.ok().filter(|piece| !piece.is_empty())).collect();
        assert_eq!(pieces.iter().map(|piece| piece.len() / PIECE_BYTES).collect::<Vec<_>>(), [1, 1, 1, 1, 0]);
        let file = pieces.concat();
        assert_eq!(backup::verify(&mut &file[..]).expect("it is whole").pairs_count, 3);
        assert!(open.next_piece().is_none(), "it has ended");
        assert_eq!(permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_backup_that_nobody_continues_ends() {
        let (open, permits) = (Arc::new(OpenBackup::default()), Arc::new(Semaphore::new(1)));
        assert!(open.begin(state(), None, Arc::clone(&permits)));
        assert!(open.end_if_idle(Duration::MAX), "it was just used");
        assert!(!open.end_if_idle(Duration::ZERO));
        assert_eq!((open.next_piece().is_some(), permits.available_permits()), (false, 1));
    }
}
