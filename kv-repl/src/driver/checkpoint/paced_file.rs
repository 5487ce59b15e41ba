//! Writes a checkpoint so that commands hardly wait for it.
//!
//! A sync of the log waits for everything that the disk was given before. So a checkpoint gives it
//! only a little at a time, and then leaves it to the log for longer than that took. It has time
//! until the log has grown by a [part](super::stagger) of what makes the next checkpoint due. If it
//! is behind that schedule, no commands arrive, or memory is [short](super::backpressure), it does
//! not rest.

use std::io::{self, Write};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_wal::NewFile;

use crate::driver::stats::Counters;

/// How much the disk is given at a time.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
/// A large checkpoint has larger pieces, so that it ends soon: writes copy what it still reads.
const PIECES_MAX: u64 = 4096;
/// A rest is this many times as long as the sync before it.
const REST: u32 = 3;
const REST_MAX: Duration = Duration::from_secs(1);
/// Commands are said to arrive for so long after one was executed: the next one may be waiting for
/// this checkpoint.
const BUSY: Duration = Duration::from_secs(1);

/// Requests to a checkpoint that is being written, and its progress.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// A follower or a caller waits for it.
    pub(crate) is_awaited: AtomicBool,
    /// It is no longer needed.
    pub(crate) is_cancelled: AtomicBool,
    /// The memory that it pins is needed.
    pub(super) is_memory_short: AtomicBool,
    /// How much it has written; the maximum once it has released the state.
    pub(super) written_bytes: AtomicU64,
}

impl Requests {
    /// How much the checkpoint has written; `None` once it has released the state.
    pub(super) fn progress(&self) -> Option<u64> {
        Some(self.written_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes < u64::MAX)
    }

    /// Notes that the checkpoint has released the state.
    pub(super) fn end(&self) {
        self.written_bytes.store(u64::MAX, Ordering::Relaxed);
    }
}

/// How much time a checkpoint has.
pub(crate) struct Schedule<'a> {
    pub(crate) counters: &'a Counters,
    pub(crate) requests: &'a Requests,
    /// The size of the checkpoint, as far as it is known.
    pub(crate) expected_bytes: u64,
    /// By how much the log may grow until it is written.
    pub(crate) log_bytes: u64,
    /// How much the log has grown since this one began.
    pub(crate) grown_bytes: &'a dyn Fn() -> u64,
}

impl Schedule<'_> {
    /// Whether the checkpoint is further than the log, after so many bytes.
    fn is_ahead(&self, written_bytes: u64) -> bool {
        let part = |bytes: u64, whole: u64| bytes as f64 / whole.max(1) as f64;
        let is_awaited = self.requests.is_awaited.load(Ordering::Relaxed);
        !is_awaited
            && !self.requests.is_memory_short.load(Ordering::Relaxed)
            && part((self.grown_bytes)(), self.log_bytes) < part(written_bytes, self.expected_bytes).min(1.0)
    }
}

/// A file that is written on a schedule, or at once if it has none.
pub(crate) struct PacedFile<'a> {
    file: NewFile,
    schedule: Option<Schedule<'a>>,
    written_bytes: u64,
    /// The bytes written since the last look at the schedule.
    piece_bytes: u64,
    /// The number of commands at that look, and when it had last risen.
    executed: u64,
    busy_at: Instant,
}

impl<'a> PacedFile<'a> {
    pub(crate) fn new(file: NewFile, schedule: Option<Schedule<'a>>) -> PacedFile<'a> {
        PacedFile { file, schedule, written_bytes: 0, piece_bytes: 0, executed: 0, busy_at: Instant::now() }
    }

    pub(crate) fn into_file(self) -> NewFile {
        if let Some(schedule) = &self.schedule {
            schedule.requests.end();
        }
        self.file
    }

    fn rest_if_there_is_time(&mut self) -> io::Result<()> {
        let Some(schedule) = &self.schedule else { return Ok(()) };
        schedule.requests.written_bytes.store(self.written_bytes, Ordering::Relaxed);
        if schedule.requests.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the checkpoint was cancelled"));
        }
        if self.piece_bytes < (schedule.expected_bytes / PIECES_MAX).max(PIECE_BYTES as u64) {
            return Ok(());
        }
        self.piece_bytes = 0;
        let executed = schedule.counters.commands_executed.get();
        if executed > mem::replace(&mut self.executed, executed) {
            self.busy_at = Instant::now();
        }
        if self.busy_at.elapsed() < BUSY && schedule.is_ahead(self.written_bytes) {
            let begun = Instant::now();
            self.file.sync()?;
            thread::sleep((REST * begun.elapsed()).min(REST_MAX));
        }
        Ok(())
    }
}

impl Write for PacedFile<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.file.write(data)?;
        self.written_bytes += written as u64;
        self.piece_bytes += written as u64;
        self.rest_if_there_is_time()?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kv_wal::fs::RealFs;

    use super::*;

    fn is_ahead(grown_bytes: u64, written_bytes: u64, expected_bytes: u64, is_awaited: bool) -> bool {
        let requests = Requests { is_awaited: is_awaited.into(), ..Requests::default() };
        let (counters, grown_bytes) = (Counters::default(), || grown_bytes);
        let schedule = Schedule {
            counters: &counters,
            requests: &requests,
            expected_bytes,
            log_bytes: 200,
            grown_bytes: &grown_bytes,
        };
        schedule.is_ahead(written_bytes)
    }

    #[test]
    fn it_has_time_until_the_log_has_grown_by_the_scheduled_bytes() {
        assert!(
            is_ahead(19, 100, 1000, false),
            "a tenth is written, and the log has grown by less than a tenth of 200"
        );
        assert!(!is_ahead(20, 100, 1000, false));
        assert!(!is_ahead(19, 100, 1000, true), "a caller waits for it");
        for expected_bytes in [0, 1, 1000] {
            assert!(is_ahead(199, 1000, expected_bytes, false), "{expected_bytes}");
            assert!(!is_ahead(200, 5000, expected_bytes, false), "{expected_bytes}: larger than expected");
        }
    }

    #[test]
    fn a_cancelled_checkpoint_ends_at_once() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("unfinished");
        let file = NewFile::create(Arc::new(RealFs), path.clone()).expect("created");
        let (counters, requests) = (Counters::default(), Requests::default());
        let schedule =
            Schedule { counters: &counters, requests: &requests, expected_bytes: 0, log_bytes: 0, grown_bytes: &|| 0 };
        let mut file = PacedFile::new(file, Some(schedule));
        file.write_all(b"some").expect("written");
        requests.is_cancelled.store(true, Ordering::Relaxed);
        file.write_all(b"more").expect_err("cancelled");
        drop(file);
        assert!(!path.exists());
    }
}
