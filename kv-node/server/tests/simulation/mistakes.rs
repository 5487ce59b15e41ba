//! How many seeds it takes to find each planted mistake.
//!
//! A change of the server can change every run, so no fixed seed would keep finding a mistake. The
//! share of the seeds that find it stays, unless the simulation has become weaker.

use std::env;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_server::unstable::planted::Mistake;

use crate::layout::Layout;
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
/// The same for the runs on shards.
const SEEDS_PER_FIND_ON_SHARDS: [(Mistake, u64); 2] =
    [(Mistake::NoRoundAfterFreeze, 3), (Mistake::SlotCheckedBeforeOutcome, 3)];
/// The rate is measured over so many finds.
const FINDS_COUNT: u64 = 10;
/// These may take so many times the stated number of seeds. By chance alone, that fails less than
/// once in 100,000 times.
const SLACK: u64 = 3;
/// The ordinary tests look for the mistakes that take at most so many seeds.
const COMMON_SEEDS_MAX: u64 = 2;

fn all() -> impl Iterator<Item = (Layout, Mistake, u64)> {
    let unsharded = SEEDS_PER_FIND.map(|(mistake, count)| (Layout::Unsharded, mistake, count));
    unsharded.into_iter().chain(SEEDS_PER_FIND_ON_SHARDS.map(|(mistake, count)| (Layout::Sharded, mistake, count)))
}

/// The one that `KV_PLANTED` names.
pub(crate) fn chosen() -> Option<Mistake> {
    let name = env::var("KV_PLANTED").ok()?;
    let found = all().find(|(_, mistake, _)| format!("{mistake:?}") == name);
    Some(found.unwrap_or_else(|| panic!("KV_PLANTED: there is no mistake {name}")).1)
}

fn finds(layout: Layout, seed: u64, mistake: Mistake) -> bool {
    run_apart(layout, seed, &settings_for(layout, seed), Some(mistake)).is_err()
}

#[test]
fn the_common_mistakes_are_found() {
    for (layout, mistake, _) in all().filter(|(.., count)| *count <= COMMON_SEEDS_MAX) {
        assert!((1..=20).any(|seed| finds(layout, seed, mistake)), "{mistake:?} was not found");
    }
}

/// That the mistake is the reason is shown by `seeds_pass` and `shards_pass`, which run the same
/// seeds without it.
#[test]
#[ignore = "runs about 600 seeds"]
#[expect(clippy::print_stdout, reason = "prints the rates to state")]
fn each_mistake_is_found_at_its_stated_rate() {
    let mut declined = Vec::new();
    for (layout, mistake, stated) in all().filter(|(_, it, _)| chosen().is_none_or(|chosen| chosen == *it)) {
        let tried = AtomicU64::new(0);
        let found = AtomicU64::new(0);
        let seeds = (1..=SLACK * FINDS_COUNT * stated).take_while(|_| found.load(Relaxed) < FINDS_COUNT);
        in_parallel(seeds, |seed| {
            found.fetch_add(finds(layout, seed, mistake).into(), Relaxed);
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
