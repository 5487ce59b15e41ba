//! Compares the log with a vector.

use bytes::Bytes;
use proptest::prelude::*;

use super::{SMALL, View, entry, id};
use crate::entry::{Entry, Index};
use crate::{Log, Options};

/// A step of a random history. Its numbers are reduced to the possible range, so that every step is
/// allowed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HistoryStep {
    Append { count: u64, payload_bytes: usize, state: Option<u8> },
    Override { back: u64, count: u64 },
    TruncateSuffix { back: u64 },
    TruncatePrefix { ahead: u64 },
    Reset { by: i64 },
    Write,
    Sync,
    Reopen,
}

pub(crate) fn step() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![
        6 => (1..6u64, prop_oneof![4 => 0..200usize, 1 => 0..9000usize], proptest::option::of(any::<u8>()))
            .prop_map(|(count, payload_bytes, state)| HistoryStep::Append { count, payload_bytes, state }),
        2 => (1..9u64, 1..4u64).prop_map(|(back, count)| HistoryStep::Override { back, count }),
        1 => (0..9u64).prop_map(|back| HistoryStep::TruncateSuffix { back }),
        1 => (0..20u64).prop_map(|ahead| HistoryStep::TruncatePrefix { ahead }),
        1 => (-20..30i64).prop_map(|by| HistoryStep::Reset { by }),
        2 => Just(HistoryStep::Write),
        6 => Just(HistoryStep::Sync),
        1 => Just(HistoryStep::Reopen),
    ]
}

/// Applies `step` to the log and to `view`, which is the expected result. New entries have term
/// `term`.
pub(crate) fn apply(step: &HistoryStep, term: u64, log: &mut Log, view: &mut View) -> Result<(), crate::Error> {
    let (base, last) = (view.base.index.get(), view.last().index.get());
    match *step {
        HistoryStep::Append { count, payload_bytes, state } => {
            let state = state.map(|byte| Bytes::from(vec![byte; 9]));
            append(log, view, new_entries(term, last + 1, count, payload_bytes), state)
        }
        HistoryStep::Override { back, count } => {
            append(log, view, new_entries(term, (last + 1).saturating_sub(back).max(base + 1), count, 30), None)
        }
        HistoryStep::TruncateSuffix { back } => {
            let end = Index::new(last.saturating_sub(back).max(base));
            log.truncate_suffix(end)?;
            view.entries.retain(|entry| entry.index() <= end);
            Ok(())
        }
        HistoryStep::TruncatePrefix { ahead } => {
            let upto = (base + ahead).min(last);
            let Some(entry) = view.entries.iter().find(|entry| entry.index().get() == upto) else { return Ok(()) };
            view.base = entry.id();
            log.truncate_prefix(view.base)?;
            view.entries.retain(|entry| entry.index().get() > upto);
            Ok(())
        }
        HistoryStep::Reset { by } => {
            view.base = id(term, base.saturating_add_signed(by));
            view.entries.clear();
            log.reset(view.base)
        }
        HistoryStep::Write => log.write(),
        HistoryStep::Sync | HistoryStep::Reopen => unreachable!("not a change"),
    }
}

/// Applies all steps, with a sync in place of each reopening and at the end. Returns the expected
/// log.
pub(crate) fn apply_all(steps: &[HistoryStep], log: &mut Log) -> View {
    let mut view = View::empty();
    for (term, step) in steps.iter().enumerate() {
        match step {
            HistoryStep::Sync | HistoryStep::Reopen => drop(log.sync().unwrap()),
            change => apply(change, term as u64, log, &mut view).unwrap(),
        }
    }
    log.sync().unwrap();
    view
}

fn new_entries(term: u64, first: u64, count: u64, payload_bytes: usize) -> Vec<Entry> {
    // Terms also change within an append.
    (0..count).map(|at| entry(2 * term + at / 3, first + at, payload_bytes)).collect()
}

fn append(log: &mut Log, view: &mut View, entries: Vec<Entry>, state: Option<Bytes>) -> Result<(), crate::Error> {
    log.append(&entries, state.as_deref())?;
    view.entries.retain(|entry| entry.index() < entries[0].index());
    view.entries.extend(entries);
    view.state = state.or(view.state.take());
    Ok(())
}

proptest! {
    #![proptest_config(super::cases(60))]

    #[test]
    fn the_log_behaves_like_a_vector(steps in proptest::collection::vec(step(), 1..60), batch_bytes_max in 0..20_000usize) {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { batch_bytes_max, ..SMALL };
        let (mut log, _) = Log::open(dir.path(), options).unwrap();
        let (mut view, mut written) = (View::empty(), View::empty());
        for (term, step) in steps.iter().enumerate() {
            match step {
                HistoryStep::Sync => {
                    let proof = log.sync().unwrap();
                    prop_assert_eq!(proof.last(), view.last().index);
                    written = view.clone();
                    prop_assert_eq!(&View::of(&log), &written);
                }
                HistoryStep::Reopen => {
                    drop(log);
                    let (again, recovery) = Log::open(dir.path(), options).unwrap();
                    log = again;
                    prop_assert_eq!(recovery.report, crate::Report::Clean);
                    prop_assert_eq!(recovery.entries_recovered, written.entries.len() as u64);
                    prop_assert_eq!(&View::of(&log), &written);
                    view = written.clone();
                }
                change => apply(change, term as u64, &mut log, &mut view).unwrap(),
            }
            if matches!(step, HistoryStep::Write) {
                written = view.clone();
            }
            prop_assert_eq!((log.base(), log.last(), log.state()), (view.base, view.last(), view.state.clone()));
        }
    }
}
