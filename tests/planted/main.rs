//! Shows that the simulator finds planted mistakes with its usual faults, none of which was made
//! for them. With `--nocapture` the test prints a table: mistake, seed, failure.
//!
//! The test runs the seed that is known to find a mistake, and others only if that one no longer
//! does. `KV_PLANTED=all` tries all mistakes from the first seed on, and `KV_PLANTED=name` one of
//! them. `KV_SEEDS=n` limits the seeds for each.

#[path = "../simulation/store.rs"]
mod store;

use std::fmt;
use std::panic::catch_unwind;

use kv_repl::planted::{self, Mistake};
use kv_repl::testing::sim::{Fault, Settings, run, shrink};
use kv_store::planted::Mistake as StoreMistake;
use kv_wal::planted::Mistake as LogMistake;

use self::store::StoreWorkload;

/// A mistake of replication, of the store, or of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Planted {
    Repl(Mistake),
    Store(StoreMistake),
    Log(LogMistake),
}

/// Mistakes of the log that the simulator must find too. The tests of the log find these and all
/// others.
const LOG_MISTAKES: [LogMistake; 4] = [
    LogMistake::NoSync,
    LogMistake::OpenedWithoutWritingAgain,
    LogMistake::DamagedTakenForTorn,
    LogMistake::NewFileNotSynced,
];

impl Planted {
    fn all() -> impl Iterator<Item = Planted> {
        let of_store = StoreMistake::ALL.into_iter().map(Planted::Store);
        Mistake::ALL.into_iter().map(Planted::Repl).chain(of_store).chain(LOG_MISTAKES.map(Planted::Log))
    }

    fn set(self, is_on: bool) {
        match self {
            Planted::Repl(mistake) => planted::plant(Some(mistake).filter(|_| is_on)),
            Planted::Store(mistake) => kv_store::planted::plant(Some(mistake).filter(|_| is_on)),
            Planted::Log(mistake) => kv_wal::planted::plant(Some(mistake).filter(|_| is_on)),
        }
    }
}

/// Mistakes that cut TTLs short.
const OF_TTLS: [Mistake; 3] =
    [Mistake::DelayedClockCountsAsCurrent, Mistake::TtlNotExtended, Mistake::TimeStepsDuringSlew];

/// What the clients do that find the mistake.
fn workload(mistake: Planted) -> StoreWorkload {
    match mistake {
        Planted::Store(_) => StoreWorkload::default(),
        Planted::Repl(mistake) if OF_TTLS.contains(&mistake) => StoreWorkload::default(),
        Planted::Repl(_) | Planted::Log(_) => StoreWorkload::simple(),
    }
}

impl fmt::Debug for Planted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Planted::Repl(mistake) => mistake.fmt(f),
            Planted::Store(mistake) => mistake.fmt(f),
            Planted::Log(mistake) => mistake.fmt(f),
        }
    }
}

/// How many seeds are tried for a mistake.
const SEEDS: u64 = 3000;

/// The mistakes that are found, each with a seed that finds it.
const FOUND: [(Planted, u64); 37] = [
    (Planted::Repl(Mistake::AcknowledgedBeforeSync), 1),
    (Planted::Repl(Mistake::ExpiryByLocalClock), 1),
    (Planted::Repl(Mistake::HashOrder), 1),
    (Planted::Repl(Mistake::QuorumOffByOne), 1),
    (Planted::Repl(Mistake::RetriedOutsideSession), 1),
    (Planted::Repl(Mistake::SessionsNotRestored), 1),
    (Planted::Repl(Mistake::DoubledCommandExecuted), 1),
    (Planted::Repl(Mistake::GapExecuted), 1),
    (Planted::Repl(Mistake::SyncOfReplacedEntry), 3),
    (Planted::Repl(Mistake::StampedByOwnClock), 4),
    (Planted::Repl(Mistake::DelayedClockCountsAsCurrent), 6),
    (Planted::Repl(Mistake::WipedNodeVotes), 1),
    (Planted::Repl(Mistake::FoundedByMajority), 4),
    (Planted::Repl(Mistake::AgreesWithItself), 2),
    (Planted::Repl(Mistake::DifferingNodeServes), 1),
    (Planted::Repl(Mistake::ReplacedStateMixesIndexes), 1),
    (Planted::Repl(Mistake::DamagedAcknowledges), 19),
    (Planted::Repl(Mistake::ReadWithoutConfirmation), 2),
    (Planted::Repl(Mistake::SessionRequestSpins), 123),
    (Planted::Repl(Mistake::FormOfOwnRelease), 1),
    (Planted::Repl(Mistake::UnknownSessionExecuted), 97),
    (Planted::Repl(Mistake::SessionOfAnotherProcess), 83),
    (Planted::Repl(Mistake::ConfigurationNotReverted), 52),
    (Planted::Repl(Mistake::OlderCopyCounts), 425),
    (Planted::Repl(Mistake::LeaseKeptOnTransfer), 166),
    (Planted::Repl(Mistake::AcknowledgedToAnother), 100),
    (Planted::Repl(Mistake::PreVoteTeachesNothing), 129),
    (Planted::Repl(Mistake::VoteClearedOnStepDown), 2181),
    (Planted::Repl(Mistake::VoteBeforeSync), 37),
    (Planted::Repl(Mistake::ConflictingSuffixKept), 765),
    (Planted::Store(StoreMistake::FailedTransactionKept), 2),
    (Planted::Store(StoreMistake::FirstConditionOnly), 1),
    (Planted::Store(StoreMistake::DeadlineInWholeSeconds), 2),
    (Planted::Log(LogMistake::NoSync), 1),
    (Planted::Log(LogMistake::NewFileNotSynced), 2),
    (Planted::Log(LogMistake::DamagedTakenForTorn), 4),
    (Planted::Log(LogMistake::OpenedWithoutWritingAgain), 133),
];

/// The message of the failure that a seed finds with a mistake, if any.
fn find(mistake: Planted, seed: u64, settings: &Settings) -> Option<String> {
    let found = catch_unwind(|| {
        mistake.set(true);
        run(workload(mistake), seed, settings)
    });
    mistake.set(false);
    found.err().map(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "no message".to_owned()))
}

/// What happens in the runs that find the mistake.
fn settings(mistake: Planted, seed: u64) -> Settings {
    let mut settings = Settings::for_seed(seed);
    let of_wrong_states = [Mistake::AgreesWithItself, Mistake::DifferingNodeServes, Mistake::ReplacedStateMixesIndexes]
        .map(Planted::Repl);
    if of_wrong_states.contains(&mistake) {
        (settings.wrong_states, settings.clients) = (true, 20);
    }
    // These take hundreds of seeds, and a run with few clients is four times faster.
    let of_elections = [
        Mistake::AcknowledgedToAnother,
        Mistake::OlderCopyCounts,
        Mistake::PreVoteTeachesNothing,
        Mistake::VoteBeforeSync,
        Mistake::VoteClearedOnStepDown,
    ];
    if of_elections.map(Planted::Repl).contains(&mistake) {
        (settings.clients, settings.noise) = (3, false);
    }
    if mistake == Planted::Repl(Mistake::ConflictingSuffixKept) {
        settings.clients = 3;
    }
    // These need a rare fault at a moment when the cluster is otherwise sound.
    let all_but = |kept: [Fault; 3]| Fault::ALL.into_iter().filter(|fault| !kept.contains(fault)).collect();
    if mistake == Planted::Repl(Mistake::OlderCopyCounts) {
        settings.without = all_but([Fault::OlderCopy, Fault::Isolation, Fault::Kill]);
    }
    if mistake == Planted::Repl(Mistake::LeaseKeptOnTransfer) {
        settings.without = all_but([Fault::Transfer, Fault::Isolation, Fault::Delay]);
        (settings.clients, settings.noise) = (10, false);
    }
    if OF_TTLS.map(Planted::Repl).contains(&mistake) {
        settings.without = all_but([Fault::ClockJump, Fault::TotalPowerLoss, Fault::Delay]);
        (settings.clients, settings.noise) = (2, false);
    }
    settings
}

/// The first of these seeds that finds the mistake, and the beginning of the message.
fn find_first(mistake: Planted, mut seeds: impl Iterator<Item = u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| {
        let said = find(mistake, seed, &settings(mistake, seed))?;
        Some((seed, said.lines().next().unwrap_or_default().chars().take(110).collect()))
    })
}

#[test]
#[expect(clippy::print_stdout, reason = "prints the table of findings")]
fn mistakes_are_found() {
    let requested = std::env::var("KV_PLANTED").ok();
    let count = std::env::var("KV_SEEDS").ok().map_or(SEEDS, |text| text.parse().expect("a number of seeds"));
    let (wanted, known): (Vec<Planted>, _) = match &requested {
        None => (FOUND.iter().map(|(mistake, _)| *mistake).collect(), &FOUND[..]),
        Some(name) => {
            let is_requested = |mistake: &Planted| name == "all" || *name == format!("{mistake:?}");
            (Planted::all().filter(is_requested).collect(), &[][..])
        }
    };
    assert!(!wanted.is_empty(), "KV_PLANTED names no known mistake");
    let mut missed = Vec::new();
    println!("| mistake | seed | caught by |\n|---|---|---|");
    for mistake in wanted {
        let seed = known.iter().find(|(known, _)| *known == mistake).map(|(_, seed)| *seed);
        match find_first(mistake, seed.into_iter().chain(1..=count)) {
            Some((seed, by)) => println!("| `{mistake:?}` | {seed} | {by} |"),
            None => missed.push(mistake),
        }
    }
    assert_eq!(missed, [], "mistakes that {count} seeds have not found");
}

/// A failing run can be shrunk until a developer can read it.
#[test]
fn a_run_that_finds_a_mistake_can_be_shrunk() {
    let mut find = |seed, settings: &Settings| find(Planted::Repl(Mistake::RetriedOutsideSession), seed, settings);
    let (_, seed) = FOUND
        .into_iter()
        .find(|(mistake, _)| *mistake == Planted::Repl(Mistake::RetriedOutsideSession))
        .expect("the mistake is listed");
    let smallest = shrink(seed, &Settings::for_seed(seed), &mut find).expect("the seed finds the mistake");
    let left = Fault::ALL.len() - smallest.settings.without.len();
    let clients_max = Settings::default().clients / 2;
    assert!(left <= 6 && smallest.settings.clients <= clients_max, "{}", smallest.settings);
    assert!(smallest.said.contains("the end:"), "the message lists the faults");
    let again = find(smallest.seed, &smallest.settings.to_string().parse().expect("valid settings"));
    assert_eq!(again, Some(smallest.said), "the smaller run fails in the same way again");
}

/// Without a mistake, the same seeds pass.
#[test]
fn seeds_pass_without_planted_mistakes() {
    for (mistake, seed) in FOUND {
        run(workload(mistake), seed, &settings(mistake, seed));
    }
}
