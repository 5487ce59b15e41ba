//! Mistakes that the simulations switch on one by one, to show that they find them. Without the
//! feature `testing`, this code does nothing.

/// A mistake, named after the wrong behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    // Sessions.
    /// A linearizable read does not wait for a read index.
    ReadWithoutBarrier,
    /// A follower ends a subscription before it has applied the writes that the leader has run for
    /// the same batch.
    UnsubscribedBeforeOwnWrites,
    /// A subscription skips the message of an entry that a later read does not see yet.
    UncommittedMessageSkipped,
    /// A buffer that is dropped still counts against the limit of all clients' buffers.
    DroppedBufferCounts,

    // The executor.
    /// The replies of a round count although its entries were dropped.
    DroppedRoundCounts,
    /// A round without writes counts although another node may lead by now.
    ReadingRoundUnconfirmed,
    /// A job still runs after it was cancelled.
    CancelledJobRuns,
    /// A cancellation ends under a lock that was granted before it arrived, and may have lapsed.
    CancelledUnderOlderLock,
    /// The reply to a read beside a job enters the log, whatever its size.
    LargeReadLogged,

    // The clients of a proxy.
    /// A deposed leader forwards the jobs of its attached clients, as it does for others.
    JobsForwarded,
    /// A request that has a receipt is still refused by its `WATCH`, or by the cache of scripts.
    ChecksBeforeReceipt,
    /// A token's floor passes receipts whose replies the proxy does not have yet.
    FloorPassesReceipt,
    /// A write does not wait until the proxy has the replies before it.
    WriteBeforeAcknowledgment,
    /// A late request that changes the state of its connection joins a batch of plain ones.
    SettingJoinsBatch,
    /// An op carries the present term of its node, instead of that of its link.
    OpTakesPresentTerm,
    /// A resume in the same term does not wait for the ops that are under way.
    ResumedBeforeSettled,
    /// Each op of a submission replaces the outcomes of those before it.
    OutcomesReplacedByRequest,
    /// A client resumes although no node has all its outcomes.
    MissingOutcomesPassForNone,
    /// A leader that lacks outcomes or messages closes the client, although another node has them.
    ClosedWithoutRecall,
    /// An op that has met other permissions counts as executed.
    OtherRulesTakenForOutcome,
    /// A request that has an outcome is checked again.
    ChecksBeforeOutcome,
    /// An outcome is given to any user, for any request.
    OutcomeForOtherRequest,
    /// The reply to an executed `PUBLISH` counts the receivers anew.
    ReceiversCountedAgain,
    /// A resume takes only outcomes, and ignores receipts.
    ReceiptsIgnored,
    /// A write runs while the proxy still has a dormant token.
    WriteOnDormantToken,
    /// A request that has run is redirected, because its slot has moved since.
    SlotCheckedBeforeOutcome,
    /// A token begins behind a request that has no reply.
    TokenSkipsRequest,

    // Shards.
    /// The writes between the last round and the freeze stay behind.
    NoRoundAfterFreeze,
    /// Expiry times are copied as they are, whatever the clocks say.
    ClocksTakenForEqual,
    /// The source takes released slots back if the target does not answer.
    SilenceTakenForRefusal,
    /// The source does not look at the digests of the keys that it has edited.
    UncomparedCopyOwned,
    /// The target writes for an attempt that is over.
    LateWritesAccepted,
    /// The source's leader does not compare its frozen state with the majority's.
    UnconfirmedStateReleased,
    /// A change is confirmed although another turn has begun during its own.
    LostTurnConfirmed,
    /// A shard believes whoever answers at an address, and whoever calls it.
    AddressTakenForIdentity,
    /// An empty shard takes the seat of its number, and its first slots.
    EmptyShardServes,
    /// A shard keeps serving a slot when it hears of a later claim.
    LaterClaimIgnored,
    /// A shard serves at its start without asking the others.
    NoCheckIn,
    /// A restored shard gets its seat although its predecessor answers.
    PredecessorIgnored,
    /// A restored shard dials the addresses in its backup.
    CopyDialsOriginal,
    /// A shard changes a setting without asking the others for their stamps.
    StampedWithoutAsking,
    /// A change is confirmed without a shard that was just added through another one.
    NewcomerOverlooked,
    /// An added shard keeps the users and settings that its cluster lacks.
    NewcomerKeepsItems,
    /// A restored shard does not store that it was refused.
    RefusalForgotten,
    /// A shard from a copy of the cluster gets a seat by itself.
    DescendantAdmitted,
    /// No shard looks for others that serve its slots.
    RivalsIgnored,
}

kv_wal::planted_switch!(feature = "testing");

/// The condition of a safety rule, which holds anyway if its mistake is switched on.
pub(crate) fn rule(mistake: Mistake, condition: bool) -> bool {
    condition || is(mistake)
}
