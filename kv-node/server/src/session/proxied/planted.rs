//! Mistakes that a test switches on one by one, to show that it finds them. In other builds this
//! code does nothing.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::session) enum Mistake {
    /// A deposed leader forwards the jobs of its attached clients, as it does for others.
    JobsForwarded,
    /// A request that has a receipt is still refused by its `WATCH`, or by the cache of scripts.
    ChecksBeforeReceipt,
    /// A token's floor passes receipts whose replies the proxy does not have yet.
    FloorPassesReceipt,
    /// A write does not wait until the proxy has the replies before it.
    WriteBeforeAcknowledgment,
}

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Mistake>> = const { std::cell::Cell::new(None) };
}

pub(in crate::session) fn is(mistake: Mistake) -> bool {
    #[cfg(test)]
    let planted = PLANTED.get();
    #[cfg(not(test))]
    let planted = None;
    planted == Some(mistake)
}
