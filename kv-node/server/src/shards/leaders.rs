//! Tells this node's subscribers when another shard has a new leader. The Sentinel service does so
//! for its own shard.
//!
//! They also hear when this shard is divided, and when another one gets its first slots or loses
//! its last. A client that has connected to an undivided shard takes it for a standalone server
//! until it looks again.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::Shards;

/// How often a node looks for new leaders in the reports.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The state in which a shard was last announced.
#[derive(PartialEq, Eq)]
struct Announced {
    term: u64,
    master_id: String,
    has_slots: bool,
    /// Whether this node's own shard was divided.
    is_divided: bool,
}

impl Shards {
    pub(super) async fn announce_other_leaders(&self) -> Infallible {
        // A shard stays here for as long as the map shows its leader.
        let mut announced = BTreeMap::new();
        loop {
            sleep(LOOK_INTERVAL).await;
            let is_divided = self.access.rules.current().is_divided();
            for shard in self.reports.read().values().filter(|shard| shard.is_live) {
                let Some(master) = shard.master() else { continue };
                let has_slots = !shard.slots.is_empty();
                let now = Announced { term: shard.term, master_id: master.id.clone(), has_slots, is_divided };
                if announced.get(&shard.number) == Some(&now) {
                    continue;
                }

                // During an election, the map shows a follower as the master.
                if shard.has_leader {
                    announced.insert(shard.number, now);
                    self.pubsub.announce_primary(&master.host, master.port);
                } else {
                    announced.remove(&shard.number);
                }
            }
        }
    }
}
