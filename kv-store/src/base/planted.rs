//! Mistakes that tests switch on one by one, to show that the simulator of kv-repl finds them
//! (feature `planted`). All replicas make the same mistake, so their state hashes agree: only what
//! clients see can show it. Without the feature, this code does nothing.

/// A mistake that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "public where tests can switch it on"))]
pub enum Mistake {
    /// A relative expiry time counts whole seconds. So a lock can be taken while another client
    /// still holds it.
    DeadlineInWholeSeconds,
    /// A transaction that fails keeps the writes before the failure.
    FailedTransactionKept,
    /// Only the first condition of a transaction is checked.
    FirstConditionOnly,
    /// The ops of a part take effect before the last part has arrived.
    PartRunsEarly,
}

impl Mistake {
    /// All mistakes.
    #[cfg(feature = "planted")]
    pub const ALL: [Mistake; 4] = [
        Mistake::DeadlineInWholeSeconds,
        Mistake::FailedTransactionKept,
        Mistake::FirstConditionOnly,
        Mistake::PartRunsEarly,
    ];
}

kv_wal::planted_switch!(feature = "planted");
