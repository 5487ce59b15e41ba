//! Mistakes that the simulation switches on one by one, to show that it finds them. In other builds
//! this code does nothing.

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
