//! The part of AppendEntries that allows a fast failover.

use std::time::Duration;

/// The leader serves no lease reads in this term, so its followers may replace it before
/// `election_timeout_min`: see [`Options::fast_failover`](crate::raft::Options::fast_failover).
/// Sent since feature level 5.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseWaiver {
    /// How long a majority takes to answer the leader, on average.
    pub round_trip_us: u32,
    /// The longest recent silence of an earlier leader that turned out to be alive. After a
    /// needless election, perhaps only its winner knows of that. Ahead of a long entry, the
    /// silence that its transfer may cause.
    pub silence_us: u32,
    /// The exception: it serves reads under a [short lease](crate::raft::Options::short_lease), so
    /// the receiver helps to elect no other leader for 40 ms. Sent since feature level 6.
    pub asks_short_promise: bool,
}

impl LeaseWaiver {
    pub(crate) fn new(round_trip: Duration, silence: Duration, asks_short_promise: bool) -> LeaseWaiver {
        let micros = |time: Duration| time.as_micros().try_into().unwrap_or(u32::MAX);
        LeaseWaiver { round_trip_us: micros(round_trip), silence_us: micros(silence), asks_short_promise }
    }

    pub(crate) fn with_silence(self, silence: Duration) -> LeaseWaiver {
        LeaseWaiver::new(self.round_trip(), silence, self.asks_short_promise)
    }

    pub(crate) fn round_trip(self) -> Duration {
        Duration::from_micros(self.round_trip_us.into())
    }

    pub(crate) fn silence(self) -> Duration {
        Duration::from_micros(self.silence_us.into())
    }
}
