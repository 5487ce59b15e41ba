//! Reads the entries of one group while all groups write.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;

use super::places::{Places, Span};
use super::record::{Content, Record};
use crate::driver::traits::{LogError, LogReader};
use crate::types::{Entry, EntryId, Index};

/// Reads the durable entries of a group.
#[derive(Clone)]
pub(crate) struct GroupReader {
    group: u64,
    log: kv_wal::Reader,
    places: Arc<RwLock<Places>>,
}

impl GroupReader {
    pub(super) fn new(group: u64, log: kv_wal::Reader, places: Arc<RwLock<Places>>) -> GroupReader {
        GroupReader { group, log, places }
    }

    fn locate(&self, range: &Range<Index>, bytes_max: usize) -> Result<Vec<Span>, LogError> {
        let found = self.places.read().locate(range, bytes_max);
        found.ok_or_else(|| {
            LogError::new(format!("the log of group {} does not have entry {}", self.group, range.start))
        })
    }

    fn read_spans(&self, spans: &[Span], bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for span in spans {
            let records = span.record..span.record.plus(span.count);
            let read = match LogReader::read(&self.log, records, bytes_max.saturating_sub(bytes)) {
                Err(_) if !entries.is_empty() => break,
                read => read?,
            };
            for (record, at) in read.iter().zip(0..) {
                let entry = self.entry_of(record, span.first.plus(at))?;
                bytes += entry.frame().len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
            }
            if (read.len() as u64) < span.count {
                break;
            }
        }
        Ok(entries)
    }

    fn entry_of(&self, record: &Entry, index: Index) -> Result<Entry, LogError> {
        match Record::decode(record) {
            Some(Record::Group { group, content: Content::Entry(entry) | Content::Copy(entry), .. })
                if group == self.group && entry.index() == index =>
            {
                Ok(entry)
            }
            _ => Err(LogError::new(format!("record {} is not entry {index} of group {}", record.index(), self.group))),
        }
    }
}

impl LogReader for GroupReader {
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        loop {
            let spans = self.locate(&range, bytes_max)?;
            let read = self.read_spans(&spans, bytes_max);
            // The entries may have been copied meanwhile, and their old records cut.
            if read.is_ok() || self.locate(&range, bytes_max)? == spans {
                return read;
            }
        }
    }

    fn base(&self) -> EntryId {
        self.places.read().base()
    }

    fn last(&self) -> EntryId {
        self.places.read().last()
    }

    fn term_runs(&self) -> Vec<EntryId> {
        self.places.read().term_runs()
    }

    fn bytes_after(&self, index: Index) -> Option<u64> {
        Some(self.places.read().bytes_after(index))
    }
}
