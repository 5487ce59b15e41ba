//! Group commit for programs that embed this crate: a thread around a [`Log`], shared by many
//! threads and tasks.
//!
//! One thread writes and syncs. While a sync runs, requests gather, and the next sync covers all of
//! them. There is no timer: the thread takes the waiting requests and never waits for more. If many
//! callers wait, another thread wakes them while the next sync runs.
//!
//! Each request owns a promise (see `ticket`). However the thread ends, every caller gets an
//! answer.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::Bytes;

use crate::entry::{Entry, EntryId, HEADER_BYTES, Index, Kind, Term};
use crate::error::{Damage, Error};
use crate::fs::Fs;
use crate::limit::take_within;
use crate::log::Log;
use crate::options::Options;
use crate::payloads::{self, Label};
use crate::reader::Reader;
use crate::recovery::{Recovery, Report};
use crate::scrub::{BackgroundScrub, Scrubbed, Scrubber};
use crate::stats::Stats;
use crate::ticket::{Promise, Receipt, Ticket, lock, promise};
use crate::writer::Durable;

/// Most bytes of all requests that wait for the disk. Beyond that, requests fail with
/// [`Error::Busy`].
pub const QUEUE_BYTES_MAX: usize = 256 << 20;
/// Up to this many answers are sent by the thread that syncs. Waking more callers takes as long as
/// a sync, so another thread does it while the next sync runs.
const INLINE_ANSWERS_MAX: usize = 8;
/// What each request counts in the queue, in addition to its entries.
const REQUEST_BYTES: usize = 256;
/// Most bytes of entries covered by one sync, unless a single request has more.
const SYNC_BYTES_MAX: usize = 16 << 20;

/// For programs that embed this crate: a log that many threads or tasks append to.
///
/// It writes on a thread of its own, and one sync covers all requests that gathered during the
/// previous one. Use [`Log`] instead if a single thread appends, or if the program must decide when
/// to sync. Dropping a `Wal` writes the queued requests and closes the log.
///
/// ```
/// use kv_wal::{Options, Wal};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let (wal, _) = Wal::open(dir.path(), Options::default().with_segment_bytes(1 << 20))?;
/// std::thread::scope(|scope| {
///     for payload in ["one", "two"] {
///         let handle = wal.handle();
///         scope.spawn(move || {
///             let ticket = handle.append_bytes(payload);
///             let receipt = ticket.wait().expect("it is durable"); // or `ticket.await`
///             println!("{payload} is entry {}", receipt.first);
///         });
///     }
/// });
/// assert_eq!(wal.reader().last().index.get(), 2);
/// wal.close()
/// # }
/// ```
#[derive(Debug)]
pub struct Wal {
    handle: Handle,
    /// The background scrub, if it was started.
    background: Option<BackgroundScrub>,
    /// The location of the log.
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

/// Submits changes to a [`Wal`] from any thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
    reader: Reader,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
    stats: Mutex<Stats>,
    /// The state blob as of the last sync that succeeded.
    state: Mutex<Option<Bytes>>,
}

#[derive(Debug, Default)]
struct Queue {
    requests: VecDeque<Request>,
    /// Bytes of the waiting requests, and of those being written.
    bytes: usize,
    /// A request was refused. The thread should drop waits without a ticket, which frees bytes.
    refused: bool,
    /// The thread waits for work and must be woken.
    idle: bool,
    /// New requests are refused.
    closed: bool,
}

impl Queue {
    /// A single request may exceed the limit if no other request waits.
    fn has_room_for(&self, bytes: usize) -> bool {
        let is_next = bytes > QUEUE_BYTES_MAX && self.requests.is_empty();
        is_next || self.bytes.saturating_add(bytes) <= QUEUE_BYTES_MAX
    }
}

#[derive(Debug)]
struct Request {
    change: LogRequest,
    /// Bytes that the request counts in the queue.
    bytes: usize,
    promise: Promise,
}

#[derive(Debug)]
enum LogRequest {
    Entries {
        entries: Vec<Entry>,
        state: Option<Bytes>,
    },
    Payloads {
        label: Option<Label>,
        payloads: Vec<Bytes>,
        state: Option<Bytes>,
    },
    Repair(Vec<Entry>),
    TruncatePrefix(EntryId),
    TruncateSuffix(Index),
    Reset(EntryId),
    /// No change. Answered when this index is durable.
    Wait(Index),
}

impl LogRequest {
    fn has_entries(&self) -> bool {
        match self {
            LogRequest::Entries { entries, .. } => !entries.is_empty(),
            LogRequest::Payloads { payloads, .. } => !payloads.is_empty(),
            LogRequest::Repair(entries) => !entries.is_empty(),
            _ => false,
        }
    }
}

impl Wal {
    /// Opens the log in `dir` like [`Log::open`], and starts its thread.
    ///
    /// # Errors
    ///
    /// As for [`Log::open`]. Also [`Error::Damaged`] if entries or state are lost: use
    /// [`Log::open`] to read and repair such a log.
    pub fn open(dir: &Path, options: Options) -> Result<(Wal, Recovery), Error> {
        let (log, recovery) = Log::open(dir, options)?;
        if let Report::Damaged { ranges, .. } = &recovery.report {
            let first = log.last().index.next();
            let damage = ranges.first().copied().unwrap_or(Damage { first, last: None });
            return Err(Error::Damaged { damage });
        }
        Ok((Wal::start(log, dir)?, recovery))
    }

    /// Starts the thread of an open log. `dir` is for error messages.
    pub(crate) fn start(log: Log, dir: &Path) -> Result<Wal, Error> {
        let state = Mutex::new(log.state());
        let shared = Arc::new(Shared { queue: Mutex::default(), work: Condvar::new(), stats: Mutex::default(), state });
        let handle = Handle { shared: shared.clone(), reader: log.reader() };
        let fs = log.fs();
        let thread = thread::Builder::new().name("kv-wal".to_owned()).spawn(move || run_writer(log, &shared));
        let thread = thread.map_err(Error::io("start a thread for", dir))?;
        Ok(Wal { handle, background: None, fs, dir: dir.to_owned(), thread: Some(thread) })
    }

    /// A handle that submits changes.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// A reader of the durable log.
    pub fn reader(&self) -> Reader {
        self.handle.reader.clone()
    }

    /// The newest durable state blob that is readable. If the recovery has reported
    /// [`Report::Damaged`] with `state_in_doubt`, a newer one may have been lost. Appending a new
    /// blob ends that doubt.
    pub fn state(&self) -> Option<Bytes> {
        self.handle.state()
    }

    /// A scrubber for this log: it verifies durable data on the disk itself, on any thread.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber::new(self.fs.clone(), self.reader())
    }

    /// Verifies the log in the background, over and over, at a rate of at most `bytes_per_second`.
    /// Calls `report` for each step that finds corruption and at the end of each pass. Replaces a
    /// scrub started earlier.
    ///
    /// # Errors
    ///
    /// The thread cannot be started.
    pub fn scrub_in_background(
        &mut self,
        bytes_per_second: u64,
        report: impl FnMut(&Scrubbed) + Send + 'static,
    ) -> Result<(), Error> {
        self.background = None;
        let background = BackgroundScrub::start(self.scrubber(), bytes_per_second, report);
        self.background = Some(background.map_err(Error::io("start a thread for", &self.dir))?);
        Ok(())
    }

    /// Writes the queued requests and closes the log. The remaining handles get [`Error::Closed`].
    ///
    /// # Errors
    ///
    /// The last sync failed, or the log was already poisoned.
    pub fn close(mut self) -> Result<(), Error> {
        self.handle.shared.close();
        match self.thread.take().expect("only close and drop take the thread").join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.handle.shared.close();
        // The thread has reported its own panic, and errors have reached the waiting callers.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Handle {
    /// Submits one record of plain bytes. It gets the next free index, as with
    /// [`Log::append_bytes`], so any number of appenders can call this.
    pub fn append_bytes(&self, payload: impl Into<Bytes>) -> Ticket {
        self.append_batch(vec![payload.into()], None)
    }

    /// Like [`Handle::append_bytes`], for any number of consecutive records and a new state blob.
    /// After a crash, all of that is there or nothing.
    pub fn append_batch(&self, payloads: Vec<Bytes>, state: Option<Bytes>) -> Ticket {
        self.submit_payloads(None, payloads, state)
    }

    /// Submits entries whose indexes the caller has chosen, as for [`Log::append`]. Use this if
    /// there is only one logical appender.
    pub fn append(&self, entries: Vec<Entry>, state: Option<Bytes>) -> Ticket {
        let bytes = entries.iter().map(|entry| entry.frame().len()).sum();
        self.submit(LogRequest::Entries { entries, state }, bytes)
    }

    /// Submits payloads. They get the next free indexes, in the order in which requests reach the
    /// writer, so any number of appenders can call this. The payloads of one call are consecutive:
    /// after a crash, all of them are there or none.
    pub fn append_payloads(&self, term: Term, stamp_ms: u64, kind: Kind, payloads: Vec<Bytes>) -> Ticket {
        self.submit_payloads(Some(Label { term, stamp_ms, kind }), payloads, None)
    }

    /// Submits the removal of the entries up to and including `upto`, as for
    /// [`Log::truncate_prefix`].
    pub fn truncate_prefix(&self, upto: EntryId) -> Ticket {
        self.submit(LogRequest::TruncatePrefix(upto), 0)
    }

    /// Submits the removal of the entries after `last`, as for [`Log::truncate_suffix`].
    pub fn truncate_suffix(&self, last: Index) -> Ticket {
        self.submit(LogRequest::TruncateSuffix(last), 0)
    }

    /// Submits intact copies of lost entries, as for [`Log::repair`].
    pub fn repair(&self, entries: Vec<Entry>) -> Ticket {
        let bytes = entries.iter().map(|entry| entry.frame().len()).sum();
        self.submit(LogRequest::Repair(entries), bytes)
    }

    /// Submits the removal of all entries, as for [`Log::reset`].
    pub fn reset(&self, base: EntryId) -> Ticket {
        self.submit(LogRequest::Reset(base), 0)
    }

    /// Returns a ticket that is answered when the entry at `index` is durable or already truncated,
    /// whichever handle appends it. It counts in the queue until it is answered or dropped.
    pub fn durable(&self, index: Index) -> Ticket {
        self.submit(LogRequest::Wait(index), 0)
    }

    /// Counters since the log was opened, as of the last sync, and the current size of the log.
    pub fn stats(&self) -> Stats {
        let counted = *lock(&self.shared.stats);
        self.reader.complete(counted)
    }

    /// A reader of the durable log.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// The newest durable state blob that is readable: see [`Wal::state`].
    pub fn state(&self) -> Option<Bytes> {
        lock(&self.shared.state).clone()
    }

    fn submit_payloads(&self, label: Option<Label>, payloads: Vec<Bytes>, state: Option<Bytes>) -> Ticket {
        let bytes = payloads.iter().map(|payload| HEADER_BYTES + payload.len()).sum();
        self.submit(LogRequest::Payloads { label, payloads, state }, bytes)
    }

    fn submit(&self, change: LogRequest, bytes: usize) -> Ticket {
        let (promise, ticket) = promise();
        let bytes = bytes.saturating_add(REQUEST_BYTES);
        let mut queue = lock(&self.shared.queue);
        if queue.closed {
            promise.fulfill(Err(Error::Closed));
        } else if !queue.has_room_for(bytes) {
            promise.fulfill(Err(Error::Busy { queued_bytes: queue.bytes }));
            queue.refused = true;
        } else {
            queue.bytes += bytes;
            queue.requests.push_back(Request { change, bytes, promise });
        }
        if std::mem::take(&mut queue.idle) {
            drop(queue);
            self.shared.work.notify_one();
        }
        ticket
    }
}

impl Shared {
    fn close(&self) {
        lock(&self.queue).closed = true;
        self.work.notify_all();
    }

    /// The next requests, up to [`SYNC_BYTES_MAX`]. Empty after a request was refused. `None` if
    /// the queue is closed and empty.
    fn take(&self) -> Option<Vec<Request>> {
        let mut queue = lock(&self.queue);
        while queue.requests.is_empty() && !queue.closed && !queue.refused {
            queue.idle = true;
            queue = self.work.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        queue.idle = false;
        if queue.requests.is_empty() && queue.closed {
            return None;
        }
        queue.refused = false;
        let count = take_within(&queue.requests, SYNC_BYTES_MAX, |request| request.bytes).count();
        Some(queue.requests.drain(..count).collect())
    }

    /// Frees the queue bytes of answered requests.
    fn release(&self, bytes: usize) {
        lock(&self.queue).bytes -= bytes;
    }
}

/// The thread: takes the waiting requests, stages them, syncs once, and answers them.
fn run_writer(log: Log, shared: &Shared) -> Result<(), Error> {
    let _guard = CloseOnExit(shared);
    thread::scope(|scope| {
        let (answer_thread, answers) = channel::<Answers>();
        let send_all = || answers.into_iter().for_each(Answers::send);
        let spawned = thread::Builder::new().name("kv-wal-answer".to_owned()).spawn_scoped(scope, send_all);
        let answer_thread = spawned.is_ok().then_some(answer_thread);
        let mut group =
            GroupCommit { log, shared, answer_thread, staged: Vec::new(), waiting: Vec::new(), answered: 0 };
        while let Some(requests) = shared.take() {
            group.write(requests);
            shared.release(std::mem::take(&mut group.answered));
        }
        group.log.close()
    })
}

/// The result of a sync for all requests that it covers.
struct Answers {
    /// First index, last index and promise of each request.
    to: Vec<(Index, Index, Promise)>,
    result: Result<Durable, Error>,
}

impl Answers {
    fn send(self) {
        for (first, last, promise) in self.to {
            promise.fulfill(self.result.clone().map(|durable| Receipt { first, last, durable }));
        }
    }
}

/// The state of the writing thread.
struct GroupCommit<'a> {
    log: Log,
    shared: &'a Shared,
    /// Sends answers if there are many. `None` if its thread could not be started.
    answer_thread: Option<Sender<Answers>>,
    /// First index, last index and promise of each request that the next sync covers.
    staged: Vec<(Index, Index, Promise)>,
    /// Requests that wait for an index that is not durable yet.
    waiting: Vec<Waiter>,
    /// Queue bytes of the requests answered since they were last freed.
    answered: usize,
}

/// A request that waits for an entry, whichever handle appends it.
struct Waiter {
    index: Index,
    bytes: usize,
    promise: Promise,
}

impl Waiter {
    /// Whether the request can be answered, or its ticket is gone.
    fn is_finished(&self, synced: &Result<Durable, Error>) -> bool {
        synced.as_ref().map_or(true, |durable| self.index <= durable.last()) || !self.promise.is_awaited()
    }
}

impl GroupCommit<'_> {
    fn write(&mut self, requests: Vec<Request>) {
        let mut full = None;
        for Request { change, bytes, promise } in requests {
            let change = match change {
                LogRequest::Wait(index) => {
                    self.waiting.push(Waiter { index, bytes, promise });
                    continue;
                }
                change => change,
            };
            self.answered += bytes;
            let grows = change.has_entries();
            if grows && !self.staged.is_empty() && !self.log.is_ready(bytes) {
                // The staged requests need not wait for a new segment: answer them first.
                self.sync();
            }
            // After one request has found the disk full, later ones with entries are refused
            // without trying.
            let result = full.clone().filter(|_| grows).map_or_else(|| stage(&mut self.log, change), Err);
            match result {
                Ok((first, last)) => self.staged.push((first, last, promise)),
                Err(error) => {
                    full = if error.is_out_of_room() { Some(error.clone()) } else { full };
                    promise.fulfill(Err(error));
                }
            }
        }
        self.sync();
    }

    fn sync(&mut self) {
        let result = self.log.sync();
        *lock(&self.shared.stats) = self.log.counts();
        if result.is_ok() {
            *lock(&self.shared.state) = self.log.state();
        }
        let answers = Answers { to: std::mem::take(&mut self.staged), result: result.clone() };
        match &self.answer_thread {
            Some(answer_thread) if answers.to.len() > INLINE_ANSWERS_MAX => {
                // If the answer thread has ended, answer here.
                answer_thread.send(answers).unwrap_or_else(|unsent| unsent.0.send());
            }
            _ => answers.send(),
        }
        let answered = &mut self.answered;
        for Waiter { index, bytes, promise } in self.waiting.extract_if(.., |waiter| waiter.is_finished(&result)) {
            *answered += bytes;
            promise.fulfill(result.clone().map(|durable| Receipt { first: index, last: index, durable }));
        }
    }
}

/// First and last index of the staged change.
fn stage(log: &mut Log, change: LogRequest) -> Result<(Index, Index), Error> {
    let entries = match change {
        LogRequest::Entries { entries, state } => {
            log.append(&entries, state.as_deref())?;
            entries
        }
        LogRequest::Payloads { label, payloads, state } => {
            let entries = payloads::encode(log.last(), label, &payloads)?;
            log.append(&entries, state.as_deref())?;
            entries
        }
        LogRequest::Repair(entries) => {
            log.repair(&entries)?;
            let first = entries.first();
            let last = entries.last();
            let none = log.last().index;
            return Ok((first.map_or(none.next(), Entry::index), last.map_or(none, Entry::index)));
        }
        LogRequest::TruncatePrefix(upto) => log.truncate_prefix(upto).map(|()| Vec::new())?,
        LogRequest::TruncateSuffix(last) => log.truncate_suffix(last).map(|()| Vec::new())?,
        LogRequest::Reset(base) => log.reset(base).map(|()| Vec::new())?,
        LogRequest::Wait(_) => Vec::new(),
    };
    let last = log.last().index;
    Ok((entries.first().map_or(last.next(), Entry::index), last))
}

/// Refuses further requests when the thread ends for any reason. Dropping the waiting requests
/// answers them.
struct CloseOnExit<'a>(&'a Shared);

impl Drop for CloseOnExit<'_> {
    fn drop(&mut self) {
        let mut queue = lock(&self.0.queue);
        queue.closed = true;
        let requests = std::mem::take(&mut queue.requests);
        drop(queue);
        // Release the lock first: a woken caller may use the queue again.
        drop(requests);
    }
}
