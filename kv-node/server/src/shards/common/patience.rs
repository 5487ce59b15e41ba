//! Repeats the calls of a client's change while a shard may be electing a leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::shards::calls::Failure;

/// With the default timeouts, an election takes much less. A shard that is down delays a change by
/// this time.
pub(in crate::shards) const ELECTION_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Whether a call waits for a shard that has no leader.
#[derive(Clone, Copy)]
pub(in crate::shards) enum Patience<'a> {
    None,
    /// These shards have had their time.
    ForAllBut(&'a [u64]),
}

impl Patience<'_> {
    pub(super) const FOR_ALL: Patience<'static> = Patience::ForAllBut(&[]);

    /// Repeats a call to a shard until its leader answers. A refusal is an answer.
    pub(in crate::shards) async fn call<T, F>(self, shard: u64, call: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let is_awaited = matches!(self, Patience::ForAllBut(silent) if !silent.contains(&shard));
        let deadline = Instant::now() + ELECTION_WAIT;
        loop {
            match call().await {
                Err(failure) if is_awaited && is_unanswered(&failure) && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn is_unanswered(failure: &Failure) -> bool {
    matches!(failure, Failure::NotLeader | Failure::Interrupted(_)) && !failure.is_malformed()
}
