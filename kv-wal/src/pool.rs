//! Prepares segments ahead of their use, so that a rotation need not wait until zeros are written.
//!
//! A full disk is noticed here, before a write is accepted: the caller gets an error, and the log
//! keeps working. Purged segments come here too. One is kept as a spare under another name. Once no
//! reader holds it, it is overwritten with zeros and used again. That allocates nothing, so it
//! cannot fail on a full disk.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};

use crate::error::Error;
use crate::format::PAGE_BYTES;
use crate::fs::Fs;
use crate::options::Options;
use crate::segment::{Segment, SegmentMaker};

/// Makes segments one after the other.
#[derive(Debug)]
pub(crate) struct Pool {
    maker: Maker,
    options: Options,
    /// Number of the next segment.
    next_seq: u64,
    /// The next segment, if it is prepared.
    ready: Option<Arc<Segment>>,
}

#[derive(Debug)]
enum Maker {
    Inline(SegmentMaker),
    Thread(Worker),
}

/// A thread that makes one segment at a time.
#[derive(Debug)]
struct Worker {
    /// `None` tells the thread to end.
    requests: Option<Sender<Request>>,
    results: Receiver<Result<Arc<Segment>, Error>>,
    busy: bool,
    /// That of its [`SegmentMaker`].
    has_time: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Request {
    Make { seq: u64, sizes: RangeInclusive<u64> },
    Discard(Arc<Segment>),
}

impl Pool {
    /// Starts with segment `next_seq`, which may be `ready` already.
    pub(crate) fn new(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: Options,
        next_seq: u64,
        ready: Option<Arc<Segment>>,
    ) -> Result<Self, Error> {
        let maker = SegmentMaker::new(fs, dir);
        let maker =
            if options.prepare_ahead { Maker::Thread(Worker::spawn(maker, dir)?) } else { Maker::Inline(maker) };
        Ok(Pool { maker, options, next_seq, ready })
    }

    /// Starts to make the next segment, unless it is ready or being made. That is done slowly, so
    /// that writes hardly wait for the disk, until [`Pool::hurry`].
    pub(crate) fn prepare_ahead(&mut self) {
        if let (Maker::Thread(worker), None) = (&mut self.maker, &self.ready) {
            worker.start(self.next_seq, 0..=self.options.bytes_of_segment(self.next_seq), true);
        }
    }

    /// The next segment will be needed soon.
    pub(crate) fn hurry(&self) {
        if let Maker::Thread(worker) = &self.maker {
            worker.hurry();
        }
    }

    /// Whether [`Pool::take`] for this many bytes would return at once.
    pub(crate) fn is_ready(&mut self, bytes_min: u64) -> bool {
        if let (Maker::Thread(worker), None) = (&mut self.maker, &self.ready) {
            worker.hurry();
            // Ignore the error of a segment that was made ahead: `take` tries again.
            self.ready = worker.poll().and_then(Result::ok);
        }
        self.ready.as_ref().is_some_and(|segment| segment.bytes >= bytes_min)
    }

    /// The next segment, of at least `bytes_min` bytes. After an error, the next call tries again.
    pub(crate) fn take(&mut self, bytes_min: u64) -> Result<Arc<Segment>, Error> {
        if !self.is_ready(0) {
            self.ready = Some(self.make(0..=self.options.bytes_of_segment(self.next_seq))?);
        }
        if !self.is_ready(bytes_min) {
            // An append larger than a segment gets a segment of its own size instead.
            let made = self.make(bytes_min..=bytes_min);
            if !made.as_ref().is_err_and(Error::is_before_naming) {
                // The new segment may have taken the name of the prepared one.
                self.ready = None;
            }
            self.ready = Some(made?);
        }
        let segment = self.ready.take().expect("the segment was just made");
        self.next_seq += 1;
        self.prepare_ahead();
        Ok(segment)
    }

    /// Bytes at the end of a segment of this size that are reserved for batches without entries.
    /// One that is smaller than usual has as many, within reason.
    pub(crate) fn reserve_bytes(&self, segment_bytes: u64) -> u64 {
        let pages = |bytes: u64| bytes.next_multiple_of(PAGE_BYTES as u64);
        let usual = pages(self.options.segment_bytes / 256).min(pages(segment_bytes / 4));
        pages(segment_bytes / 256).max(usual).max(2 * PAGE_BYTES as u64)
    }

    fn make(&mut self, sizes: RangeInclusive<u64>) -> Result<Arc<Segment>, Error> {
        let made = self.make_now(sizes);
        if made.as_ref().is_err_and(Error::is_before_naming) {
            // The owner may free the room of one usual segment. Smaller ones would leave a part
            // unused.
            self.options.first_segment_bytes = None;
        }
        made
    }

    fn make_now(&mut self, sizes: RangeInclusive<u64>) -> Result<Arc<Segment>, Error> {
        match &mut self.maker {
            Maker::Inline(maker) => maker.make(self.next_seq, sizes),
            Maker::Thread(worker) => worker.make(self.next_seq, sizes),
        }
    }

    /// Takes back a segment without entries. It is removed, or kept as a spare.
    pub(crate) fn discard(&mut self, segment: Arc<Segment>) {
        // Its disk space is freed only after the segment that is being made.
        self.hurry();
        match &mut self.maker {
            Maker::Inline(maker) => maker.discard(segment),
            Maker::Thread(worker) => worker.send(Request::Discard(segment)),
        }
    }
}

impl Worker {
    fn spawn(mut maker: SegmentMaker, dir: &Path) -> Result<Worker, Error> {
        let (requests, incoming) = channel::<Request>();
        let (outgoing, results) = channel();
        let has_time = maker.has_time.clone();
        let work = move || {
            for request in incoming {
                match request {
                    Request::Make { seq, sizes } => {
                        if outgoing.send(maker.make(seq, sizes)).is_err() {
                            return;
                        }
                    }
                    Request::Discard(segment) => maker.discard(segment),
                }
            }
        };
        let thread = thread::Builder::new().name("kv-wal-prepare".to_owned()).spawn(work);
        let thread = thread.map_err(Error::io("start a thread for", dir))?;
        Ok(Worker { requests: Some(requests), results, busy: false, has_time, thread: Some(thread) })
    }

    fn send(&self, request: Request) {
        let sender = self.requests.as_ref().expect("only drop takes the sender");
        sender.send(request).expect("the thread runs as long as its worker exists");
    }

    fn start(&mut self, seq: u64, sizes: RangeInclusive<u64>, has_time: bool) {
        if !self.busy {
            self.has_time.store(has_time, Ordering::Relaxed);
            self.send(Request::Make { seq, sizes });
            self.busy = true;
        }
    }

    fn hurry(&self) {
        self.has_time.store(false, Ordering::Relaxed);
    }

    /// The result of the started request, if it has finished.
    fn poll(&mut self) -> Option<Result<Arc<Segment>, Error>> {
        match self.results.try_recv() {
            Ok(result) => {
                self.busy = false;
                Some(result)
            }
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => panic!("the thread runs as long as its worker exists"),
        }
    }

    /// Makes a segment and waits for it. If one is being made already, waits for that, and uses it
    /// if it is large enough.
    fn make(&mut self, seq: u64, sizes: RangeInclusive<u64>) -> Result<Arc<Segment>, Error> {
        if self.busy {
            self.hurry();
            self.busy = false;
            let under_way = self.results.recv().expect("the thread runs as long as its worker exists");
            if let Ok(segment) = under_way
                && segment.bytes >= *sizes.start()
            {
                return Ok(segment);
            }
        }
        self.start(seq, sizes, false);
        self.busy = false;
        self.results.recv().expect("the thread runs as long as its worker exists")
    }
}

impl Drop for Worker {
    /// Waits for the thread: it must not work in the directory after the lock is released.
    fn drop(&mut self) {
        self.hurry();
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
