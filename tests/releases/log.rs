//! A log directory written by `kv-wal` alone, without a node.

use std::ops::Range;

use bytes::BytesMut;
use kv_wal::{Entry, EntryId, Index, Kind, Log, Options, Report, Term};

/// The log has small segments, entries that a later term has replaced, a truncated prefix, and a
/// tail written before a kill -9.
#[test]
fn a_log_of_31b17bd_opens_completely() {
    let dir = super::unpack("31b17bd", "log");
    let options = Options::default().with_segment_bytes(64 << 10);
    let tail = [(1, 151..201), (2, 201..301), (4, 301..401), (7, 401..431)];
    let (log, recovery) = Log::open(&dir.path().join("log"), options).expect("it opens");
    assert_eq!((&recovery.report, recovery.entries_recovered), (&Report::Clean, 280));
    assert_eq!(log.state().as_deref(), Some(&(0..160).collect::<Vec<u8>>()[..]));
    expect_entries(&log, &tail);
    write_entry(log, 8, 431);

    let (log, recovery) = Log::open(&dir.path().join("log"), options).expect("it opens again");
    assert_eq!((&recovery.report, recovery.entries_recovered), (&Report::Clean, 281));
    assert_eq!(log.state().as_deref(), Some(&b"new state"[..]));
    expect_entries(&log, &[&tail[..], &[(8, 431..432)]].concat());
}

fn write_entry(mut log: Log, term: u64, index: u64) {
    log.append(&[entry(term, index)], Some(b"new state")).expect("it takes an entry");
    assert_eq!(log.sync().expect("the disk works").last(), Index::new(index));
    log.close().expect("the disk works");
}

/// Expects these indexes of these terms, and nothing else.
fn expect_entries(log: &Log, expected: &[(u64, Range<u64>)]) {
    let runs: Vec<EntryId> = expected.iter().map(|(term, indexes)| id(*term, indexes.start)).collect();
    assert_eq!(log.base(), id(1, 150));
    assert_eq!(log.reader().term_runs(), runs);
    let (_, last) = expected.last().expect("some entries");
    let found: Result<Vec<Entry>, _> = log.reader().iter(Index::new(151)..Index::new(last.end)).collect();
    let entries = expected.iter().flat_map(|(term, indexes)| indexes.clone().map(|index| entry(*term, index)));
    let (found, entries) = (found.expect("readable"), entries.collect::<Vec<Entry>>());
    assert_eq!(log.last().index, Index::new(last.end - 1));
    assert!(found.iter().map(Entry::frame).eq(entries.iter().map(Entry::frame)), "entries differ");
}

/// The same entry that the program of the old release wrote.
fn entry(term: u64, index: u64) -> Entry {
    let payload = format!("{term}.{index} {}", "y".repeat((index * 7 % 900) as usize));
    let kind = Kind((index % 3) as u8);
    Entry::encode(&mut BytesMut::new(), id(term, index), 1000 * index, kind, payload.as_bytes())
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}
