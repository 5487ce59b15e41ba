//! Tells this node's subscribers when another shard has a new leader. The Sentinel service does so
//! for its own shard.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::Shards;

/// How often a node looks for new leaders in the reports.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

impl Shards {
    pub(super) async fn announce_other_leaders(&self) -> Infallible {
        // The term and the id of each shard's leader, for as long as the map has shown it.
        let mut announced: BTreeMap<u64, (u64, String)> = BTreeMap::new();
        loop {
            sleep(LOOK_INTERVAL).await;
            for shard in self.reports.read().values().filter(|shard| shard.is_live) {
                let Some(master) = shard.master() else { continue };
                if announced.get(&shard.number).is_some_and(|(term, id)| *term == shard.term && *id == master.id) {
                    continue;
                }

                // During an election, the map shows a follower as the master.
                if shard.has_leader {
                    announced.insert(shard.number, (shard.term, master.id.clone()));
                    self.pubsub.announce_primary(&master.host, master.port);
                } else {
                    announced.remove(&shard.number);
                }
            }
        }
    }
}
