//! Leader priority together with the balancing of leaders.

use std::time::{Duration, Instant};

use super::{GROUPS, Nodes};
use crate::eventually;

/// Longer than the pause of a leader before its first transfer for the sake of balance.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_over_the_nodes_of_the_highest_priority_and_stay() {
    let all = Nodes::start_with(|config| {
        config.leader_priority = u8::from(config.id.get() != 2);
        config.leader_priority_delay = Duration::from_millis(500);
    })
    .await;

    // Without priorities, node 1 would lead the groups 0 and 7, and node 2 the others.
    let mut terms = None;
    let mut since = Instant::now();
    eventually("settled leaders", || {
        let statuses = GROUPS.map(|group| all.replica(0, group).status());
        let current = statuses.each_ref().map(|status| status.term);
        if terms.replace(current) != Some(current) {
            since = Instant::now();
        }

        let leaders = statuses.map(|status| status.leader.map_or(0, |leader| leader.get()));
        (matches!(leaders, [1, 1 | 3, 1, 1 | 3]) && since.elapsed() > SETTLED_AFTER).then_some(())
    })
    .await;
}
