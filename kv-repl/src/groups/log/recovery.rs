//! Opens a shared log, and stores what its groups have lost.
//!
//! 1. A record that says so takes the place of each lost one, so that the log can be written again.
//! 2. [`Replay`] reads all records, and finds out what each group has lost.
//! 3. A group whose state or last entry is lost gets a record that says so. Then a summary lists
//!    all groups.
//!
//! After a crash on the way, the next start finds the same losses.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use kv_wal::Damage;
use kv_wal::fs::Fs;
use tracing::warn;

use super::Writer;
use super::record::{Recent, Record};
use super::replay::Replay;
use super::summary::Summaries;
use crate::driver::traits::{Log, LogError};
use crate::types::{Entry, EntryId, Index};

/// Records that take the place of lost ones in one write.
const FILLED_AT_ONCE: u64 = 10_000;

pub(super) fn open(
    fs: Arc<dyn Fs>,
    dir: &Path,
    options: kv_wal::Options,
    known: &BTreeSet<u64>,
) -> Result<Writer, LogError> {
    let (mut log, recovery) = kv_wal::Log::open_with(fs, dir, options).map_err(LogError::new)?;
    let recent = read_recent(&mut log)?;
    if recovery.is_damaged() {
        warn!(%recovery, "the shared log is corrupt");
        fill(&mut log)?;
    }
    Log::sync(&mut log)?;
    let mut replay = Replay::after(log.base().index);
    for entry in log.reader().iter(log.base().index.next()..log.last().index.next()) {
        replay.see(&entry.map_err(LogError::new)?)?;
    }
    let replayed = replay.finish(known, &recent);
    let mut writer = Writer {
        log,
        segment_bytes: options.segment_bytes,
        groups: replayed.groups,
        unsynced: BTreeSet::new(),
        since_cleaned: 0,
        summaries: Summaries::new(recent),
        unreadable: Arc::default(),
        was_full: false,
        in_use: None,
    };
    for group in &replayed.beyond_repair {
        writer.write(*group, vec![writer.groups[group].restated()])?;
    }
    if !replayed.ends_with_list {
        match writer.list() {
            // The list only limits the harm of later losses, and the next summary makes up for it.
            Err(error) if error.is_disk_full() => {}
            listed => listed?,
        }
    }
    writer.flush()?;
    Ok(writer)
}

/// What the newest batch header says. Marks a new log as a shared one.
fn read_recent(log: &mut kv_wal::Log) -> Result<Recent, LogError> {
    let is_new = log.last() == EntryId::ZERO && log.state().is_none();
    let found = match log.state() {
        Some(blob) => Recent::decode(&blob),
        None => (is_new || log.is_state_in_doubt()).then_some(Recent::since(Index::ZERO)),
    };
    let found = found.ok_or_else(|| LogError::new("it is not a shared log, or was written by a newer release"))?;
    // Without the newest header, any group may have written.
    let recent = if log.is_state_in_doubt() { Recent::UNKNOWN } else { found };
    if is_new || log.is_state_in_doubt() {
        Log::append(log, &[], Some(&recent.encode()))?;
    }
    Ok(recent)
}

/// Puts a record in the place of each lost one, so that the log can be written again.
fn fill(log: &mut kv_wal::Log) -> Result<(), LogError> {
    for Damage { first, last, .. } in log.damage() {
        let end = last.unwrap_or(first).next();
        let mut next = first;
        while next < end {
            let count = end.since(next).min(FILLED_AT_ONCE);
            let mut buffer = BytesMut::new();
            let records: Vec<Entry> = (0..count).map(|at| Record::Lost.encode(next.plus(at), &mut buffer)).collect();
            Log::repair(log, &records)?;
            next = next.plus(count);
        }
        if last.is_none() {
            log.truncate_suffix(first).map_err(LogError::new)?;
        }
    }
    Ok(())
}
