//! Repeats the steps of a change while a shard may be electing a leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// An election takes much less. A shard that is down delays a change by this time.
pub(in crate::shards) const ELECTION_TIME_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns the first result of `step` that is final, or else the last one.
pub(super) async fn through_election<F: Future>(
    step: impl Fn() -> F,
    is_final: impl Fn(&F::Output) -> bool,
) -> F::Output {
    let deadline = Instant::now() + ELECTION_TIME_MAX;
    loop {
        let result = step().await;
        if is_final(&result) || Instant::now() >= deadline {
            return result;
        }
        sleep(RETRY_PAUSE).await;
    }
}
