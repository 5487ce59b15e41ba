//! The log of a simulated node: one of its own, or its part of a log that groups share.

use std::ops::Range;

use bytes::Bytes;

use super::neighbors::Neighbors;
use crate::driver::traits::{Log, LogCorruption, LogError, LogReader, LogScrubber, ScrubbedPart, SuspectEntries};
use crate::groups::log::{GroupLog, GroupReader, SharedScrubber};
use crate::types::{Entry, EntryId, Index};

pub(crate) enum SimLog {
    Own(kv_wal::Log),
    /// The other groups write before and after the node does.
    Shared(GroupLog, Neighbors),
}

#[derive(Clone)]
pub(crate) enum SimReader {
    Own(kv_wal::Reader),
    Shared(GroupReader),
}

/// Evaluates the expression for either variant.
macro_rules! either {
    ($value:expr, $inner:ident => $call:expr) => {
        match $value {
            Self::Own($inner) => $call,
            Self::Shared($inner, ..) => $call,
        }
    };
}

impl Log for SimLog {
    type Reader = SimReader;

    fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError> {
        if let SimLog::Shared(_, neighbors) = self {
            neighbors.write()?;
        }
        either!(self, log => Log::append(log, entries, state))
    }

    fn reset(&mut self, base: EntryId) -> Result<(), LogError> {
        either!(self, log => Log::reset(log, base))
    }

    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
        either!(self, log => Log::truncate_prefix(log, upto))
    }

    fn sync(&mut self) -> Result<(), LogError> {
        match self {
            SimLog::Own(log) => Log::sync(log),
            SimLog::Shared(log, neighbors) => {
                neighbors.write()?;
                log.sync()?;
                neighbors.after_sync()
            }
        }
    }

    fn state(&self) -> Option<Bytes> {
        either!(self, log => Log::state(log))
    }

    fn damage(&self) -> LogCorruption {
        either!(self, log => Log::damage(log))
    }

    fn repair(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        either!(self, log => Log::repair(log, entries))
    }

    fn scrubber(&self) -> Option<Box<dyn LogScrubber>> {
        match self {
            SimLog::Own(log) => Log::scrubber(log),
            SimLog::Shared(log, neighbors) => {
                Some(Box::new(Scrubbers { shared: neighbors.log.scrubber(), group: log.scrubber()? }))
            }
        }
    }

    fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, LogError> {
        either!(self, log => Log::repair_suspects(log, copies))
    }

    fn reader(&self) -> SimReader {
        match self {
            SimLog::Own(log) => SimReader::Own(log.reader()),
            SimLog::Shared(log, _) => SimReader::Shared(log.reader()),
        }
    }
}

impl LogReader for SimReader {
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        either!(self, reader => LogReader::read(reader, range, bytes_max))
    }

    fn base(&self) -> EntryId {
        either!(self, reader => reader.base())
    }

    fn last(&self) -> EntryId {
        either!(self, reader => reader.last())
    }

    fn term_runs(&self) -> Vec<EntryId> {
        either!(self, reader => reader.term_runs())
    }

    fn bytes_after(&self, index: Index) -> Option<u64> {
        either!(self, reader => LogReader::bytes_after(reader, index))
    }
}

/// Takes the steps of the thread that scrubs for all groups.
struct Scrubbers {
    shared: SharedScrubber,
    group: Box<dyn LogScrubber>,
}

impl LogScrubber for Scrubbers {
    fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError> {
        let ScrubbedPart { bytes, is_finished, .. } = self.shared.step(bytes_max)?;
        Ok(ScrubbedPart { bytes, is_finished, ..self.group.step(bytes_max)? })
    }

    fn suspects(&self, bytes_max: usize) -> SuspectEntries {
        self.group.suspects(bytes_max)
    }
}
