//! Mistakes that the simulations switch on one by one, to show that they find them. In other
//! builds this code does nothing.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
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

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Mistake>> = const { std::cell::Cell::new(None) };
}

pub(super) fn is(mistake: Mistake) -> bool {
    #[cfg(test)]
    let planted = PLANTED.get();
    #[cfg(not(test))]
    let planted = None;
    planted == Some(mistake)
}
