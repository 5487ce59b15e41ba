//! Mistakes that tests switch on one by one, to show that the simulator finds them. Other Raft
//! implementations, or earlier versions of this one, have made them. They exist only in this
//! crate's unit tests, and with the feature `planted`.

#[cfg(feature = "planted")]
use std::cell::Cell;

use kv_wal::Index;

/// A mistake, named after the wrong behaviour of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "public where tests can switch it on"))]
pub enum Mistake {
    /// A node that starts to follow the leader of its term forgets its vote in that term (CCF
    /// #8094). This would have no effect if the node rejected vote requests while it knows a leader
    /// or has just heard one, so that rule is off too.
    VoteClearedOnStepDown,
    /// A feed reports no gap when its node receives a whole state.
    #[cfg_attr(not(any(feature = "store", feature = "planted")), expect(dead_code, reason = "feeds are of kv-store"))]
    FeedWithoutGap,
    /// A vote is sent before it is durable.
    VoteBeforeSync,
    /// An entry of an earlier term is committed as soon as a majority has it (Raft paper, figure
    /// 8).
    OldTermCommittedByCounting,
    /// Entries are acknowledged before they are durable.
    AcknowledgedBeforeSync,
    /// Stale acknowledgements count: those of an earlier term, of a connection that has ended, or
    /// of a round that this leader has not begun.
    StaleAcknowledgement,
    /// Entries that a follower acknowledged to one leader count as acknowledged to the next leader.
    AcknowledgedToAnother,
    /// When the sync of a replaced entry returns, the entry that replaced it counts as durable.
    SyncOfReplacedEntry,
    /// A leader answers a read without confirming that it still leads.
    ReadWithoutConfirmation,
    /// A majority needs one voter too few.
    QuorumOffByOne,
    /// The log keeps entries after a checkpoint that contradicts them.
    ConflictingSuffixKept,
    /// A node with a corrupt log acknowledges entries.
    DamagedAcknowledges,
    /// A configuration stays in force when its entry is replaced (openraft #1808).
    ConfigurationNotReverted,
    /// A node ignores the later term in a rejected pre-vote (openraft #1796).
    PreVoteTeachesNothing,
    /// A node whose disk was replaced with an empty one counts as the same member.
    WipedNodeVotes,
    /// Data that must have the same order on all replicas is in the order of a hash table.
    HashOrder,
    /// A command that arrives twice is executed twice.
    DoubledCommandExecuted,
    /// A command is executed although an earlier one of its session has not arrived.
    GapExecuted,
    /// A command of an ended session is executed.
    UnknownSessionExecuted,
    /// A command is retried outside its session.
    RetriedOutsideSession,
    /// A state restored from a checkpoint has no sessions.
    SessionsNotRestored,
    /// A new process continues the session of the previous one.
    SessionOfAnotherProcess,
    /// A node that cannot open its session retries without a pause.
    SessionRequestSpins,
    /// A leader answers reads on its lease after it has sent TimeoutNow (openraft #1747).
    LeaseKeptOnTransfer,
    /// The founder does not wait until every listed node has reported that it is empty.
    FoundedByMajority,
    /// Keys expire by each node's own clock.
    ExpiryByLocalClock,
    /// A leader stamps entries with its own clock, however far it is from those of the others.
    StampedByOwnClock,
    /// The clock of a peer counts as current, however long its message was on the way.
    DelayedClockCountsAsCurrent,
    /// A leader whose time is behind leaves TTLs as they are.
    TtlNotExtended,
    /// The time catches up in one step, although TTLs run that were extended by less.
    TimeStepsDuringSlew,
    /// The time only approaches clocks that were set, at half or double speed.
    TimeNeverSteps,
    /// The time jumps when nodes start with corrected clocks, after it has stepped back to wrong
    /// ones.
    CorrectionTakenForOutage,
    /// An older copy of a disk is accepted as the present one.
    OlderCopyCounts,
    /// A leader takes its own state hash for the majority's, so other nodes copy its state.
    AgreesWithItself,
    /// A node whose state differs from the majority's goes on answering.
    DifferingNodeServes,
    /// A state that replaces a wrong one is taken for that after the newest applied entry, although
    /// it is older.
    ReplacedStateMixesIndexes,
    /// A node acknowledges an entry that its disk has lost.
    UnreadableCountsAsDurable,
    /// The log is locked although some of its entries have not been applied.
    LockedBeforeApplied,
    /// Derived commands are appended although other entries came after their lock.
    AppendedAfterOthers,
    /// A lock is granted behind earlier derived commands although other entries came after them.
    LockedBehindOthers,
    /// A follower forgets its short promise when it loses the connection to the leader.
    PromiseEndsWithConnection,
    /// A derived command is sent to the next leader, like any other.
    DerivedCommandResent,
    /// A receipt counts although its command was not executed.
    ReceiptAlone,
    /// A follower gives its leader up when a connection closes, without trying a new one.
    ResetTakenForDeath,
    /// A follower that has lost its leader begins a term without asking the other voters.
    LostLeaderSkipsPreVote,
    /// The time in which a follower was paused counts as silence of its leader.
    OwnPauseBlamedOnLeader,
    /// A follower gives up a leader early that has not waived its lease.
    WaiverAssumed,
    /// A leader answers reads on a lease that it has waived.
    WaivedLeaseServed,
    /// A shared log is truncated although an idle group still needs its records.
    SharedLogCutPastIdleGroup,
    /// A group whose last entries are lost in a shared log goes on with the entries before them.
    LostEndOfGroupUnnoticed,
    /// A quiet leader keeps its lease, as if its followers still heard it.
    LeaseRunsWhileQuiet,
    /// A quiet node stays so when a connection falls silent or ends.
    SilenceIgnoredWhileQuiet,
    /// A request for a read index needs no round, although its sender and the leader are no quorum.
    AnyRequestConfirmsItself,
    /// A request for a read index counts as an answer to the leader's present round.
    RequestConfirmsOtherReads,
    /// A leader answers a follower's read before it has committed an entry of its term.
    ReadBeforeFirstCommit,
    /// A leader grants entries that are not on its own disk yet.
    GrantBeforeSync,
    /// A follower commits granted entries that are not on its own disk yet.
    GrantUsedBeforeSync,
    /// A follower gets a grant although it and the leader are no quorum.
    GrantWithoutQuorum,
    /// A leader grants before it has committed an entry of its term (Raft paper, figure 8).
    GrantBeforeFirstCommit,
    /// A leader grants during a change of members.
    GrantDuringChange,
    /// A leader grants although it serves reads by a lease.
    GrantBesideLease,
    /// A follower uses a grant that its leader has sent in an earlier term.
    GrantOfEarlierTerm,
    /// A node with a new disk uses a grant for its old one.
    GrantForAnotherDisk,
    /// A read index covers only the leader's commit index.
    ReadIndexWithoutGrants,
    /// A read is released at a granted index that may never be committed.
    ReadBeforeGrantIsCommitted,
    /// A receipt counts although its command has failed.
    ReceiptOfFailedCommand,
    /// An owned command is executed in an entry of a later term than it names.
    OwnedInLaterTerm,
    /// Notes that were dropped at their limit count as if there had been none.
    DroppedNotesPassForNone,
}

impl Mistake {
    /// All mistakes.
    #[cfg(feature = "planted")]
    pub const ALL: [Mistake; 68] = [
        Mistake::VoteClearedOnStepDown,
        Mistake::FeedWithoutGap,
        Mistake::VoteBeforeSync,
        Mistake::OldTermCommittedByCounting,
        Mistake::AcknowledgedBeforeSync,
        Mistake::StaleAcknowledgement,
        Mistake::AcknowledgedToAnother,
        Mistake::SyncOfReplacedEntry,
        Mistake::ReadWithoutConfirmation,
        Mistake::QuorumOffByOne,
        Mistake::ConflictingSuffixKept,
        Mistake::DamagedAcknowledges,
        Mistake::ConfigurationNotReverted,
        Mistake::PreVoteTeachesNothing,
        Mistake::WipedNodeVotes,
        Mistake::HashOrder,
        Mistake::DoubledCommandExecuted,
        Mistake::GapExecuted,
        Mistake::UnknownSessionExecuted,
        Mistake::RetriedOutsideSession,
        Mistake::SessionsNotRestored,
        Mistake::SessionOfAnotherProcess,
        Mistake::SessionRequestSpins,
        Mistake::LeaseKeptOnTransfer,
        Mistake::FoundedByMajority,
        Mistake::ExpiryByLocalClock,
        Mistake::StampedByOwnClock,
        Mistake::DelayedClockCountsAsCurrent,
        Mistake::TtlNotExtended,
        Mistake::TimeStepsDuringSlew,
        Mistake::TimeNeverSteps,
        Mistake::CorrectionTakenForOutage,
        Mistake::OlderCopyCounts,
        Mistake::AgreesWithItself,
        Mistake::DifferingNodeServes,
        Mistake::ReplacedStateMixesIndexes,
        Mistake::UnreadableCountsAsDurable,
        Mistake::LockedBeforeApplied,
        Mistake::AppendedAfterOthers,
        Mistake::LockedBehindOthers,
        Mistake::PromiseEndsWithConnection,
        Mistake::DerivedCommandResent,
        Mistake::ReceiptAlone,
        Mistake::ResetTakenForDeath,
        Mistake::LostLeaderSkipsPreVote,
        Mistake::OwnPauseBlamedOnLeader,
        Mistake::WaiverAssumed,
        Mistake::WaivedLeaseServed,
        Mistake::SharedLogCutPastIdleGroup,
        Mistake::LostEndOfGroupUnnoticed,
        Mistake::LeaseRunsWhileQuiet,
        Mistake::SilenceIgnoredWhileQuiet,
        Mistake::AnyRequestConfirmsItself,
        Mistake::RequestConfirmsOtherReads,
        Mistake::ReadBeforeFirstCommit,
        Mistake::GrantBeforeSync,
        Mistake::GrantUsedBeforeSync,
        Mistake::GrantWithoutQuorum,
        Mistake::GrantBeforeFirstCommit,
        Mistake::GrantDuringChange,
        Mistake::GrantBesideLease,
        Mistake::GrantOfEarlierTerm,
        Mistake::GrantForAnotherDisk,
        Mistake::ReadIndexWithoutGrants,
        Mistake::ReadBeforeGrantIsCommitted,
        Mistake::ReceiptOfFailedCommand,
        Mistake::OwnedInLaterTerm,
        Mistake::DroppedNotesPassForNone,
    ];
}

kv_wal::planted_switch!(any(test, feature = "planted"));

#[cfg(feature = "planted")]
thread_local! {
    /// The wall clock of the simulated node that runs at the moment.
    static LOCAL_CLOCK_MS: Cell<u64> = const { Cell::new(0) };
}

/// Checks that a directed test passes as it is, and fails with `mistake`. The message of the
/// failure must contain `expected`.
#[cfg(test)]
pub(crate) fn assert_found(mistake: Mistake, expected: &str, test: impl Fn() + std::panic::RefUnwindSafe) {
    test();
    PLANTED.set(Some(mistake));
    let result = std::panic::catch_unwind(&test);
    PLANTED.set(None);
    let Err(panic) = result else { panic!("{mistake:?} was not found") };
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let message = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(message.contains(expected), "{mistake:?} was not found by \"{expected}\", but: {message}");
}

/// The condition of a safety rule, which holds anyway if its mistake is switched on.
pub(crate) fn rule(mistake: Mistake, condition: bool) -> bool {
    condition || is(mistake)
}

/// The highest index that a safety rule allows. If its mistake is switched on, there is no bound.
pub(crate) fn bound(mistake: Mistake, index: Index) -> Index {
    if is(mistake) { Index::new(u64::MAX) } else { index }
}

/// Sets the wall clock of the simulated node that runs next.
#[cfg(feature = "testing")]
pub(crate) fn set_running_node(_wall_clock_ms: u64) {
    #[cfg(feature = "planted")]
    LOCAL_CLOCK_MS.set(_wall_clock_ms);
}

/// The time that decides which keys have expired, when the replicated clock is at `stamp_ms`.
pub(crate) fn stamp_ms(stamp_ms: u64) -> u64 {
    if is(Mistake::ExpiryByLocalClock) { local_clock_ms() } else { stamp_ms }
}

#[cfg(feature = "planted")]
fn local_clock_ms() -> u64 {
    LOCAL_CLOCK_MS.get()
}

#[cfg(not(feature = "planted"))]
fn local_clock_ms() -> u64 {
    unreachable!("no mistake is switched on")
}
