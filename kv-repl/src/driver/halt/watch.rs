//! Notes which entries the applier is working on, so that the next process knows where this one has
//! died.
//!
//! A note costs a system call, so it is written only for:
//!
//! | entries | note |
//! |---|---|
//! | slow commands, and those read from the log, as at a start | one for a chunk, before it is applied |
//! | those among which an earlier process has died | one before each entry |
//! | any other | when it panics |

use std::ops::Range;
use std::sync::atomic::Ordering;

use tracing::debug;

use super::{DEATHS_MAX, Halting, Standing, only};
use crate::types::{Entry, Index, kind};

/// Watches the applier during one chunk of entries.
pub(crate) struct Watch<'a> {
    halting: Option<&'a Halting>,
    /// Whether a note says that entries are being applied.
    is_noted: bool,
    /// Whether each entry gets a note.
    is_careful: bool,
    /// The entry that is being applied.
    present: Option<Index>,
}

impl<'a> Watch<'a> {
    /// Some of the first entries of `chunk` will be applied.
    pub(crate) fn begin(halting: Option<&'a Halting>, chunk: Range<Index>, is_risky: bool) -> Watch<'a> {
        let mut watch = Watch { halting, is_noted: false, is_careful: false, present: None };
        if let Some(halting) = halting.filter(|halting| is_risky || halting.has_suspect.load(Ordering::Relaxed)) {
            let standing = &mut *halting.standing.lock();
            watch.is_careful = standing.progress.suspect.as_ref().is_some_and(|(entries, _)| entries.start < chunk.end);
            watch.is_noted = is_risky || watch.is_careful;
            if is_risky && !watch.is_careful {
                halting.note(standing, Some(chunk));
            }
        }
        watch
    }

    /// Whether this entry may be applied next. If not, the node has halted.
    pub(crate) fn allows(&mut self, entry: &Entry) -> bool {
        self.present = Some(entry.index());
        let Some(halting) = self.halting.filter(|_| self.is_careful) else { return true };
        let standing = &mut *halting.standing.lock();
        if let Some((entries, deaths @ DEATHS_MAX..)) = &mut standing.progress.suspect
            && *entries == only(entry.index())
            && kind::is_command(entry.kind())
            && standing.halt.is_none()
        {
            // The next start gets one more try.
            *deaths = DEATHS_MAX - 1;
            halting.halt_at(standing, entry);
        }
        let is_allowed = standing.halt.is_none();
        halting.note(standing, is_allowed.then(|| only(entry.index())));
        if !is_allowed {
            halting.sync_note();
        }
        is_allowed
    }

    /// The chunk has ended with the entry `applied`. Call this before any client is answered.
    pub(crate) fn end(mut self, applied: Index) {
        self.present = None;
        if let Some(halting) = self.halting.filter(|_| self.is_noted) {
            let standing = &mut *halting.standing.lock();
            standing.progress.passed = standing.progress.passed.max(applied);
            let cleared = standing.progress.suspect.take_if(|(entries, _)| entries.end <= applied.next());
            halting.has_suspect.store(standing.progress.suspect.is_some(), Ordering::Relaxed);
            halting.note(standing, None);
            if cleared.is_some() {
                halting.sync_note();
            }
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if let Some((halting, index)) = self.halting.zip(self.present).filter(|_| std::thread::panicking()) {
            halting.note(&mut halting.standing.lock(), Some(only(index)));
        }
    }
}

impl Halting {
    /// After a power cut, the note must neither be lost nor deny that an entry was applied.
    fn sync_note(&self) {
        if let Err(error) = self.file.sync() {
            debug!(%error, "could not sync the note of which entries are being applied");
        }
    }

    fn note(&self, standing: &mut Standing, running: Option<Range<Index>>) {
        standing.progress.running = running;
        if let Err(error) = self.file.write(&standing.progress) {
            debug!(%error, "could not note which entries are being applied");
        }
    }
}
