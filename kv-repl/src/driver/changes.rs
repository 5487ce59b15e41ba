//! The stream of executed commands: a bounded buffer that the applier fills and that any number of
//! streams read.
//!
//! ```text
//!   dropped   | from ... batch ... | ... batch ... | ... applied | not applied yet
//!                             ^ position of a stream
//! ```
//!
//! The buffer shares the memory of entries with the log: it costs a reference count for each batch,
//! or a copy of a small one. Only the streams turn entries into [`Change`]s. A stream that reads
//! too slowly ends with an error, and never delays the applier.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::driver::error::ChangesError;
use crate::driver::reads::{ReadRequest, catch_up};
use crate::driver::state::replicated::command_in;
use crate::entries::Entries;
use crate::types::{Entry, Index};

/// An executed command: see [`Replica::changes`](crate::Replica::changes).
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let change: Change = node.changes(Index::new(1)).next().await.expect("the node runs")?;
/// assert_eq!(change.command, "alice 5");
/// assert!(change.stamp_ms > 1_700_000_000_000, "the leader's wall clock");
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The index of its entry. To continue later, start after it.
    pub index: Index,
    /// The replicated clock at this entry, in milliseconds.
    pub stamp_ms: u64,
    /// The command, as the state machine received it: a client's, or a
    /// [step of the clock](crate::StateMachine::clock_step).
    pub command: Bytes,
}

/// A smaller batch is copied: it may lie in a network buffer that is many times larger.
const SHARED_BYTES_MIN: usize = 4096;

/// The buffer of executed commands.
pub(crate) struct Changes {
    kept: Mutex<Kept>,
    /// Wakes the streams.
    news: watch::Sender<()>,
    bytes_max: usize,
}

struct Kept {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// The first entry from which on the buffer has all changes.
    from: Index,
    /// The first entry that has not been applied.
    next: Index,
    /// Commands that were not executed: duplicates, and commands after a gap in their session.
    passed_over: VecDeque<Index>,
    is_closed: bool,
}

struct Batch {
    entries: Entries,
    bytes: usize,
}

impl Batch {
    /// The entry after the last one.
    fn end(&self) -> Index {
        self.entries.last().map_or(Index::ZERO, Entry::index).next()
    }
}

impl Changes {
    /// A buffer for a state that has applied all entries before `next`. If `bytes_max` is zero,
    /// nothing is kept.
    pub(crate) fn new(next: Index, bytes_max: usize) -> Changes {
        let batches = VecDeque::new();
        let passed_over = VecDeque::new();
        let kept = Kept { batches, bytes: 0, from: next, next, passed_over, is_closed: false };
        Changes { kept: Mutex::new(kept), news: watch::Sender::new(()), bytes_max }
    }

    /// Whether changes are kept at all.
    fn are_kept(&self) -> bool {
        self.bytes_max > 0
    }

    /// Adds entries that are about to be applied.
    pub(crate) fn push(&self, entries: &[Entries]) {
        if !self.are_kept() {
            return;
        }
        let mut kept = self.kept.lock();
        for entries in entries.iter().filter(|entries| !entries.is_empty()) {
            let bytes = entries.bytes() + size_of_val(&**entries);
            let entries = if bytes < SHARED_BYTES_MIN { copied(entries) } else { entries.clone() };
            kept.bytes += bytes;
            kept.batches.push_back(Batch { entries, bytes });
        }
    }

    /// Adds entries that were read from files of the log. They are copied, so that the files can be
    /// deleted.
    pub(crate) fn push_stored(&self, entries: &[Entry]) {
        if self.are_kept() {
            self.push(&[copied(entries)]);
        }
    }

    /// Notes that the command at this entry was not executed.
    pub(crate) fn pass_over(&self, index: Index) {
        if self.are_kept() {
            self.kept.lock().passed_over.push_back(index);
        }
    }

    /// Notes that all entries before `next` have been applied, and drops the oldest batches.
    pub(crate) fn applied(&self, next: Index) {
        if !self.are_kept() {
            return;
        }
        let mut kept = self.kept.lock();
        kept.next = next;
        // The newest batch stays whatever its size: a stream that is up to date must get it.
        while kept.bytes > self.bytes_max
            && kept.batches.get(1).and_then(|newer| newer.entries.first()).is_some_and(|first| first.index() < next)
            && let Some(forgotten) = kept.batches.pop_front()
        {
            kept.bytes -= forgotten.bytes;
            kept.from = forgotten.end();
            let from = kept.from;
            while kept.passed_over.pop_front_if(|index| *index < from).is_some() {}
        }
        drop(kept);
        self.wake();
    }

    /// The state was replaced by one that has applied all entries before `next`.
    pub(crate) fn restart(&self, next: Index) {
        let mut kept = self.kept.lock();
        kept.batches.clear();
        kept.passed_over.clear();
        (kept.bytes, kept.from, kept.next) = (0, next, next);
        drop(kept);
        self.wake();
    }

    /// Ends all streams when they have read the rest.
    pub(crate) fn close(&self) {
        self.kept.lock().is_closed = true;
        self.wake();
    }

    fn wake(&self) {
        if self.news.receiver_count() > 0 {
            self.news.send_replace(());
        }
    }

    /// The applied entries from `from` on, up to the end of a batch.
    fn part_from(&self, from: Index) -> Result<Next, ChangesError> {
        if !self.are_kept() {
            return Err(ChangesError::NotKept);
        }
        let kept = self.kept.lock();
        if from < kept.from {
            return Err(ChangesError::Gone { from, oldest: kept.from });
        }
        let at = kept.batches.partition_point(|batch| batch.end() <= from);
        let Some(batch) = kept.batches.get(at).filter(|_| from < kept.next) else {
            return Ok(match from > kept.next {
                _ if kept.is_closed => Next::End,
                true => Next::Ahead,
                false => Next::Wait,
            });
        };
        let [start, end] = [from, kept.next].map(|bound| batch.entries.partition_point(|entry| entry.index() < bound));
        let entries = batch.entries.part(start..end);
        let [start, end] = [from, batch.end()].map(|bound| kept.passed_over.partition_point(|index| *index < bound));
        Ok(Next::Part { entries, passed_over: kept.passed_over.range(start..end).copied().collect() })
    }
}

/// Copies entries into memory of their own.
fn copied(entries: &[Entry]) -> Entries {
    let mut buffer = BytesMut::with_capacity(entries.iter().map(|entry| entry.frame().len()).sum());
    let mut copy =
        |entry: &Entry| Entry::encode(&mut buffer, entry.id(), entry.stamp_ms(), entry.kind(), &entry.payload());
    entries.iter().map(&mut copy).collect()
}

enum Next {
    /// Applied entries, and the commands among them that were not executed.
    Part {
        entries: Entries,
        passed_over: Vec<Index>,
    },
    Wait,
    /// This node has not reached that position.
    Ahead,
    End,
}

/// One stream of changes.
struct ChangeStream {
    changes: Arc<Changes>,
    news: watch::Receiver<()>,
    reads: mpsc::Sender<ReadRequest>,
    /// The next entry to look at.
    next: Index,
    /// Changes that the stream returns next.
    ready: VecDeque<Change>,
    is_over: bool,
}

impl ChangeStream {
    async fn next(&mut self) -> Option<Result<Change, ChangesError>> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                return Some(Ok(change));
            }
            if self.is_over {
                return None;
            }
            self.news.mark_unchanged();
            match self.changes.part_from(self.next) {
                Ok(Next::Part { entries, passed_over }) => {
                    self.next = entries.last().map_or(self.next, |last| last.index().next());
                    let is_executed = |entry: &&Entry| passed_over.binary_search(&entry.index()).is_err();
                    self.ready.extend(entries.iter().filter(is_executed).filter_map(change));
                }
                Ok(Next::Wait) => {
                    // The sender is in `changes`.
                    let _ = self.news.changed().await;
                }
                Ok(Next::Ahead) => match catch_up(&self.reads).await {
                    Some(applied) if applied.next() < self.next => {
                        self.is_over = true;
                        return Some(Err(ChangesError::Gone { from: self.next, oldest: applied.next() }));
                    }
                    Some(_) => {}
                    // The buffer will be closed.
                    None => {
                        let _ = self.news.changed().await;
                    }
                },
                Ok(Next::End) => return None,
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// Copies the command, so that a kept [`Change`] does not keep its whole batch in memory.
fn change(entry: &Entry) -> Option<Change> {
    let command = Bytes::copy_from_slice(command_in(entry)?);
    Some(Change { index: entry.index(), stamp_ms: entry.stamp_ms(), command })
}

/// A stream of all changes from the entry `from` on. `reads` tell whether the cluster has reached
/// an entry that this node has not.
pub(crate) fn follow(
    changes: Arc<Changes>,
    from: Index,
    reads: mpsc::Sender<ReadRequest>,
) -> BoxStream<'static, Result<Change, ChangesError>> {
    let news = changes.news.subscribe();
    let changes = ChangeStream { changes, news, reads, next: from, ready: VecDeque::new(), is_over: false };
    stream::unfold(changes, |mut changes| async move { changes.next().await.map(|item| (item, changes)) }).boxed()
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use futures::FutureExt;

    use super::*;
    use crate::driver::state::replicated::SessionCommand;
    use crate::types::{EntryId, Term, kind};

    /// Applies the entries from `first` to `last`. Every third is a command, and every fifth of
    /// these is not executed.
    fn apply(changes: &Changes, first: u64, last: u64) {
        let mut buffer = BytesMut::new();
        let mut entry = |at: u64| {
            let command = SessionCommand::new(kind::COMMAND, 1, at, format!("command {at}").into());
            let kind = if at.is_multiple_of(3) { kind::COMMAND } else { kind::NOOP };
            Entry::encode(
                &mut buffer,
                EntryId::new(Term::new(1), Index::new(at)),
                at * 10,
                kind,
                &command.payload().concat(),
            )
        };
        let entries: Entries = (first..=last).map(&mut entry).collect();
        if first.is_multiple_of(2) {
            changes.push_stored(&entries)
        } else {
            changes.push(&[entries])
        }
        (first..=last).filter(|at| at % 15 == 0).for_each(|at| changes.pass_over(Index::new(at)));
        changes.applied(Index::new(last + 1));
    }

    /// A stream on a node that knows no leader.
    fn follow(changes: Arc<Changes>, from: Index) -> BoxStream<'static, Result<Change, ChangesError>> {
        let (reads, unanswered) = mpsc::channel(1);
        let stream = super::follow(changes, from, reads);
        stream.inspect(move |_| assert!(!unanswered.is_closed())).boxed()
    }

    fn changes_in(range: RangeInclusive<u64>) -> Vec<u64> {
        range.filter(|at| at % 3 == 0 && at % 15 > 0).collect()
    }

    fn taken(stream: &mut BoxStream<'static, Result<Change, ChangesError>>) -> Vec<u64> {
        let ready = || stream.next().now_or_never().flatten();
        let change = |item: Result<Change, ChangesError>| {
            let change = item.expect("it is there");
            assert_eq!(change.command, format!("command {}", change.index));
            assert_eq!(change.stamp_ms, change.index.get() * 10);
            change.index.get()
        };
        std::iter::from_fn(ready).map(change).collect()
    }

    #[test]
    fn each_change_comes_once_and_in_order_from_any_start() {
        let changes = Arc::new(Changes::new(Index::new(1), 1 << 20));
        let mut early = follow(changes.clone(), Index::new(1));
        assert!(taken(&mut early).is_empty());
        for (first, last) in [(1, 2), (3, 7), (8, 8), (9, 20)] {
            apply(&changes, first, last);
        }
        assert_eq!(taken(&mut early), [3, 6, 9, 12, 18]);
        for from in 1..=22 {
            let mut late = follow(changes.clone(), Index::new(from));
            assert_eq!(taken(&mut late), changes_in(from..=20), "from {from}");
        }
        apply(&changes, 21, 21);
        assert_eq!(taken(&mut early), [21]);
        changes.close();
        assert_eq!(early.next().now_or_never(), Some(None), "the node has ended");
    }

    #[test]
    fn a_change_is_not_seen_before_it_is_applied() {
        let changes = Arc::new(Changes::new(Index::new(1), 1 << 20));
        let mut stream = follow(changes.clone(), Index::new(1));
        apply(&changes, 1, 9);
        changes.applied(Index::new(5));
        assert_eq!(taken(&mut stream), [3]);
        changes.applied(Index::new(7));
        assert_eq!(taken(&mut stream), [6]);
    }

    #[test]
    fn a_slow_stream_ends_with_the_oldest_kept_entry() {
        let changes = Arc::new(Changes::new(Index::new(1), 1000));
        let mut slow = follow(changes.clone(), Index::new(1));
        let mut last = 0;
        while changes.kept.lock().from == Index::new(1) {
            apply(&changes, last + 1, last + 3);
            last += 3;
        }
        let oldest = changes.kept.lock().from;
        let gone = ChangesError::Gone { from: Index::new(1), oldest };
        assert_eq!(slow.next().now_or_never(), Some(Some(Err(gone))));
        assert_eq!(slow.next().now_or_never(), Some(None));
        let expected = changes_in(oldest.get()..=last);
        assert!(!expected.is_empty());
        assert_eq!(taken(&mut follow(changes, oldest)), expected);
    }

    #[test]
    fn a_received_state_has_no_earlier_changes() {
        let changes = Arc::new(Changes::new(Index::new(1), 1 << 20));
        apply(&changes, 1, 9);
        changes.restart(Index::new(31));
        let gone = ChangesError::Gone { from: Index::new(4), oldest: Index::new(31) };
        assert_eq!(follow(changes.clone(), Index::new(4)).next().now_or_never(), Some(Some(Err(gone))));
        let mut after = follow(changes.clone(), Index::new(31));
        apply(&changes, 31, 33);
        assert_eq!(taken(&mut after), [33]);
    }

    #[test]
    fn without_room_nothing_is_kept() {
        let changes = Arc::new(Changes::new(Index::new(1), 0));
        apply(&changes, 1, 9);
        let refused = follow(changes, Index::new(1)).next().now_or_never();
        assert_eq!(refused, Some(Some(Err(ChangesError::NotKept))));
    }
}
