//! How many seeds it takes to find each planted mistake.
//!
//! A change of the server can change every run, so no fixed seed would keep finding a mistake. The
//! share of the seeds that find it stays, unless the simulation has become weaker.

use std::env;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_server::unstable::planted::Mistake;

use crate::{in_parallel, run_apart, settings_for};

/// Each mistake, and the measured number of seeds for each one that finds it, rounded up. The
/// tests on a [steady](crate::steady) cluster find the others.
const SEEDS_PER_FIND: [(Mistake, u64); 15] = [
    (Mistake::UnsubscribedBeforeOwnWrites, 3),
    (Mistake::DroppedBufferCounts, 3),
    (Mistake::DroppedRoundCounts, 4),
    (Mistake::CancelledJobRuns, 5),
    (Mistake::LargeReadLogged, 2),
    (Mistake::JobsForwarded, 2),
    (Mistake::ChecksBeforeReceipt, 3),
    (Mistake::FloorPassesReceipt, 15),
    (Mistake::WriteBeforeAcknowledgment, 3),
    (Mistake::OpTakesPresentTerm, 4),
    (Mistake::ResumedBeforeSettled, 3),
    (Mistake::OutcomesReplacedByRequest, 2),
    (Mistake::MissingOutcomesPassForNone, 7),
    (Mistake::ChecksBeforeOutcome, 3),
    (Mistake::ReceiptsIgnored, 2),
];
/// The rate is measured over so many finds.
const FINDS_COUNT: u64 = 10;
/// These may take so many times the stated number of seeds. By chance alone, that fails less than
/// once in 100,000 times.
const SLACK: u64 = 3;
/// The ordinary tests look for the mistakes that take at most so many seeds.
const COMMON_SEEDS_MAX: u64 = 2;

/// The one that `KV_PLANTED` names.
pub(crate) fn chosen() -> Option<Mistake> {
    let name = env::var("KV_PLANTED").ok()?;
    let found = SEEDS_PER_FIND.into_iter().find(|(mistake, _)| format!("{mistake:?}") == name);
    Some(found.unwrap_or_else(|| panic!("KV_PLANTED: there is no mistake {name}")).0)
}

fn finds(seed: u64, mistake: Mistake) -> bool {
    run_apart(seed, &settings_for(seed), Some(mistake)).is_err()
}

#[test]
fn the_common_mistakes_are_found() {
    for (mistake, _) in SEEDS_PER_FIND.into_iter().filter(|(_, count)| *count <= COMMON_SEEDS_MAX) {
        assert!((1..=20).any(|seed| finds(seed, mistake)), "{mistake:?} was not found");
    }
}

/// That the mistake is the reason is shown by `seeds_pass`, which runs the same seeds without it.
#[test]
#[ignore = "runs about 600 seeds"]
#[expect(clippy::print_stdout, reason = "prints the rates to state")]
fn each_mistake_is_found_at_its_stated_rate() {
    let mut declined = Vec::new();
    for (mistake, stated) in SEEDS_PER_FIND.into_iter().filter(|(it, _)| chosen().is_none_or(|chosen| chosen == *it)) {
        let tried = AtomicU64::new(0);
        let found = AtomicU64::new(0);
        let seeds = (1..=SLACK * FINDS_COUNT * stated).take_while(|_| found.load(Relaxed) < FINDS_COUNT);
        in_parallel(seeds, |seed| {
            found.fetch_add(finds(seed, mistake).into(), Relaxed);
            tried.fetch_add(1, Relaxed);
        });

        let found = found.into_inner();
        println!("{mistake:?}: {found} of {} seeds find it; one in {stated} is stated", tried.into_inner());
        if found < FINDS_COUNT {
            declined.push(mistake);
        }
    }
    assert!(declined.is_empty(), "far fewer seeds than stated find {declined:?}");
}
