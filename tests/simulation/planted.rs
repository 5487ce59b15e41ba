//! Shows that the simulator finds planted mistakes with random faults.
//!
//! No seed is stored, because any change of the event loop gives every seed another run. Each
//! mistake has a fault mix instead. If one seed in twenty finds it there, a search of [`SEEDS`]
//! misses it less than once in a million times. A mistake without such a mix has a directed test.
//!
//! `KV_PLANTED=name`, or `all`, measures these rates; it also searches for a mistake that has a
//! directed test, if it is named. `KV_SETTINGS` replaces the mix.

use std::fmt;
use std::panic::catch_unwind;

use kv_repl::testing::sim::{Fault, Settings, run, shrink};
use kv_repl::unstable::planted::{self, Mistake};
use kv_store::unstable::planted::Mistake as StoreMistake;
use kv_wal::unstable::planted::Mistake as LogMistake;

use crate::store::StoreWorkload;

/// The bound of a search.
const SEEDS: u64 = 300;
/// A rate is measured until so many seeds have found the mistake.
const FINDINGS_FOR_RATE: usize = 8;

/// The usual mix, with few clients so that a run is quick.
const ALL_FAULTS: &str = "clients=6 noise=false";

/// A mistake of replication, of the store, or of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Planted {
    Repl(Mistake),
    Store(StoreMistake),
    Log(LogMistake),
}

/// Mistakes of the log that the simulator can find too. The tests of the log find these and all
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
            Planted::Repl(mistake) => planted::PLANTED.set(Some(mistake).filter(|_| is_on)),
            Planted::Store(mistake) => kv_store::unstable::planted::PLANTED.set(Some(mistake).filter(|_| is_on)),
            Planted::Log(mistake) => kv_wal::unstable::planted::PLANTED.set(Some(mistake).filter(|_| is_on)),
        }
    }

    /// The settings that find it, in their text form; `None` if it has a directed test instead.
    fn mix(self) -> Option<&'static str> {
        Some(match self {
            Planted::Repl(mistake) => return mix_for_replication(mistake),
            // kv-wal/src/tests/planted.rs.
            Planted::Log(LogMistake::OpenedWithoutWritingAgain | LogMistake::DamagedTakenForTorn) => return None,
            Planted::Store(_) | Planted::Log(_) => ALL_FAULTS,
        })
    }

    /// Only mistakes of the store, of TTLs and of messages need clients with locks and groups.
    fn workload(self) -> StoreWorkload {
        match self {
            Planted::Store(_)
            | Planted::Repl(
                Mistake::DelayedClockCountsAsCurrent
                | Mistake::FeedWithoutGap
                | Mistake::TtlNotExtended
                | Mistake::TimeStepsDuringSlew
                | Mistake::TimeNeverSteps
                | Mistake::CorrectionTakenForOutage,
            ) => StoreWorkload::default(),
            Planted::Repl(_) | Planted::Log(_) => StoreWorkload::simple(),
        }
    }

    fn settings(self) -> Settings {
        let requested = std::env::var("KV_SETTINGS").ok();
        requested.as_deref().or(self.mix()).unwrap_or_default().parse().expect("valid settings")
    }

    /// The message of the failure that a seed finds with this mistake, if any.
    fn find(self, seed: u64, settings: &Settings) -> Option<String> {
        let found = catch_unwind(|| {
            self.set(true);
            run(self.workload(), seed, settings)
        });
        self.set(false);
        found.err().map(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "no message".to_owned()))
    }

    /// The seeds that find this mistake, each with its message.
    fn findings(self) -> impl Iterator<Item = (u64, String)> {
        let settings = self.settings();
        (1..=SEEDS).filter_map(move |seed| Some((seed, self.find(seed, &settings)?)))
    }
}

fn mix_for_replication(mistake: Mistake) -> Option<&'static str> {
    Some(match mistake {
        Mistake::DoubledCommandExecuted
        | Mistake::ExpiryByLocalClock
        | Mistake::FeedWithoutGap
        | Mistake::GapExecuted
        | Mistake::HashOrder
        | Mistake::QuorumOffByOne
        | Mistake::RetriedOutsideSession
        | Mistake::SessionsNotRestored
        | Mistake::WipedNodeVotes => ALL_FAULTS,
        Mistake::AcknowledgedBeforeSync | Mistake::SyncOfReplacedEntry => "clients=20",
        Mistake::AgreesWithItself | Mistake::DifferingNodeServes => "clients=6 noise=false wrong=true",
        Mistake::AppendedAfterOthers | Mistake::LockedBeforeApplied | Mistake::LockedBehindOthers => {
            "noise=false ms=6000 only=Delay"
        }
        Mistake::FoundedByMajority => "clients=2 noise=false ms=4000",
        Mistake::ReadWithoutConfirmation => "noise=false ms=10000 only=Isolation,OneWayCut,Pause",
        Mistake::LostLeaderSkipsPreVote | Mistake::ResetTakenForDeath => "clients=2 noise=false only=Reset",
        Mistake::WaiverAssumed => "clients=2 noise=false only=Isolation,Pause,Reset",
        Mistake::SessionOfAnotherProcess => "clients=5 noise=false only=Wipe,Delay",
        Mistake::SharedLogCutPastIdleGroup => "clients=2 noise=false groups=true",
        Mistake::LostEndOfGroupUnnoticed => "clients=2 noise=false groups=true only=BitFlip,Kill",
        Mistake::StampedByOwnClock => "clients=3 noise=false only=ClockJump,Transfer",
        // `scenarios_find_planted_mistakes` in kv-repl/src/raft/tests/scenario.rs.
        Mistake::AcknowledgedToAnother
        | Mistake::ConfigurationNotReverted
        | Mistake::ConflictingSuffixKept
        | Mistake::DamagedAcknowledges
        | Mistake::LeaseKeptOnTransfer
        | Mistake::OldTermCommittedByCounting
        | Mistake::PreVoteTeachesNothing
        | Mistake::StaleAcknowledgement
        | Mistake::VoteBeforeSync
        | Mistake::VoteClearedOnStepDown => return None,
        // kv-repl/src/driver/event_loop/origin.rs.
        Mistake::DerivedCommandResent => return None,
        // kv-repl/src/driver/state/replicated.rs.
        Mistake::UnknownSessionExecuted => return None,
        // kv-repl/src/driver/workers/applier.rs.
        Mistake::ReplacedStateMixesIndexes => return None,
        // kv-repl/src/driver/receipts.rs.
        Mistake::ReceiptAlone | Mistake::ReceiptOfFailedCommand => return None,
        Mistake::OwnedInLaterTerm | Mistake::DroppedNotesPassForNone => return None,
        // kv-repl/src/raft/tests/quiet.rs.
        Mistake::LeaseRunsWhileQuiet | Mistake::SilenceIgnoredWhileQuiet => return None,
        // kv-repl/src/raft/tests/follower_reads.rs.
        Mistake::AnyRequestConfirmsItself | Mistake::RequestConfirmsOtherReads | Mistake::ReadBeforeFirstCommit => {
            return None;
        }
        // kv-repl/src/raft/tests/grants.rs.
        Mistake::GrantBeforeSync
        | Mistake::GrantUsedBeforeSync
        | Mistake::GrantWithoutQuorum
        | Mistake::GrantBeforeFirstCommit
        | Mistake::GrantDuringChange
        | Mistake::GrantBesideLease
        | Mistake::GrantOfEarlierTerm
        | Mistake::GrantForAnotherDisk
        | Mistake::ReadIndexWithoutGrants
        | Mistake::ReadBeforeGrantIsCommitted => return None,
        // kv-repl/src/raft/tests/mend.rs.
        Mistake::UnreadableCountsAsDurable => return None,
        // kv-repl/src/testing/sim/scenarios/failover.rs.
        Mistake::OwnPauseBlamedOnLeader | Mistake::PromiseEndsWithConnection | Mistake::WaivedLeaseServed => {
            return None;
        }
        // kv-repl/src/testing/sim/scenarios/mod.rs.
        Mistake::DelayedClockCountsAsCurrent
        | Mistake::OlderCopyCounts
        | Mistake::SessionRequestSpins
        | Mistake::TimeStepsDuringSlew
        | Mistake::TimeNeverSteps
        | Mistake::CorrectionTakenForOutage
        | Mistake::TtlNotExtended => return None,
    })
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

#[test]
#[expect(clippy::print_stdout, reason = "prints the table of findings")]
fn mistakes_are_found() {
    let requested = std::env::var("KV_PLANTED").ok();
    let is_wanted = |mistake: &Planted| match requested.as_deref() {
        None | Some("all") => mistake.mix().is_some(),
        Some(name) => name == format!("{mistake:?}"),
    };
    let wanted: Vec<Planted> = Planted::all().filter(is_wanted).collect();
    assert!(!wanted.is_empty(), "KV_PLANTED names no known mistake");
    let findings_max = if requested.is_some() { FINDINGS_FOR_RATE } else { 1 };
    let mut missed = Vec::new();
    println!("| mistake | found by | first failure |\n|---|---|---|");
    for mistake in wanted {
        let findings: Vec<(u64, String)> = mistake.findings().take(findings_max).collect();
        let Some((seed, message)) = findings.first() else {
            missed.push(mistake);
            continue;
        };
        // The failure must be due to the mistake, not to the mix.
        run(mistake.workload(), *seed, &mistake.settings());
        let tried = findings.get(findings_max - 1).map_or(SEEDS, |(last, _)| *last);
        let failure: String = message.lines().next().unwrap_or_default().chars().take(110).collect();
        println!("| `{mistake:?}` | {} of {tried} seeds | {failure} |", findings.len());
    }
    assert_eq!(missed, [], "mistakes that {SEEDS} seeds have not found");
}

/// A failing run can be shrunk until a developer can read it. This mistake needs no fault, so any
/// schedule shrinks as far.
#[test]
fn a_run_that_finds_a_mistake_can_be_shrunk() {
    let mistake = Planted::Repl(Mistake::ExpiryByLocalClock);
    let seed = (1..=SEEDS).find(|seed| mistake.find(*seed, &Settings::default()).is_some()).expect("a seed finds it");
    let mut find = |seed, settings: &Settings| mistake.find(seed, settings);
    let smallest = shrink(seed, &Settings::default(), &mut find).expect("the seed finds the mistake");
    let left = Fault::ALL.len() - smallest.settings.without.len();
    let clients_max = Settings::default().clients / 2;
    assert!(left <= 6 && smallest.settings.clients <= clients_max, "{}", smallest.settings);
    assert!(smallest.said.contains("the end:"), "the message lists the faults");
    let again = find(smallest.seed, &smallest.settings.to_string().parse().expect("valid settings"));
    assert_eq!(again, Some(smallest.said), "the smaller run fails in the same way again");
}
