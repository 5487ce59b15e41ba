//! A node asks the other shards what it has missed, before it serves slots or authenticates a
//! client. It does so when it starts, and after it was frozen or without a leader for a while.
//!
//! Its shard may have been put back to an earlier state, replaced or removed meanwhile, and users
//! may have changed. A shard that does not answer holds it up for a bounded time only.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::gossip::{introduce, learn};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Failure};
use crate::shards::common;
use crate::shards::common::patience::Patience;
use crate::shards::directory::registered;
use crate::shards::host::Host;

/// For this long, a node asks again the shards that have not answered. They may be starting too.
const ASKING_TIME: Duration = Duration::from_secs(3);
const ASKING_INTERVAL: Duration = Duration::from_millis(100);
/// The gate closes if the node has not run, or has not had a leader, for this long.
const ABSENCE_MAX: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Holds requests back until the node has checked in.
pub(crate) struct Gate {
    made_at: Instant,
    /// The time since `made_at` at which it closes; 0 if it has never been open.
    closes_at_ms: AtomicU64,
    /// Whether no other shard has answered since the node last checked in.
    is_isolated: AtomicBool,
}

impl Default for Gate {
    fn default() -> Gate {
        Gate { made_at: Instant::now(), closes_at_ms: AtomicU64::new(0), is_isolated: AtomicBool::new(false) }
    }
}

impl Gate {
    pub(crate) fn is_open(&self) -> bool {
        (self.made_at.elapsed().as_millis() as u64) < self.closes_at_ms.load(Relaxed)
    }

    /// How long ago the node has started.
    pub(super) fn age(&self) -> Duration {
        self.made_at.elapsed()
    }

    pub(crate) fn has_been_open(&self) -> bool {
        self.closes_at_ms.load(Relaxed) > 0
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated.load(Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn open_for_ever(&self) {
        self.closes_at_ms.store(u64::MAX, Relaxed);
    }

    fn open(&self) {
        self.closes_at_ms.store((self.made_at.elapsed() + ABSENCE_MAX).as_millis() as u64, Relaxed);
    }
}

pub(in crate::shards) async fn run(host: &dyn Host) -> Infallible {
    let gate = &host.memory().gate;
    let renew = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if gate.is_open() && host.knows_leader() {
                gate.open();
            }
        }
    };
    let ask = async {
        loop {
            if (!gate.is_open() || gate.is_isolated())
                && host.knows_leader()
                && let Ok(is_isolated) = check_in(host).await
            {
                // By the rules from before the replay of its log, it would refuse its own slots.
                host.reload_rules();
                gate.is_isolated.store(is_isolated, Relaxed);
                gate.open();
            }
            sleep(if gate.is_open() { ASKING_INTERVAL } else { LOOK_INTERVAL }).await;
        }
    };
    tokio::select! {
        biased;
        never = renew => never,
        never = ask => never,
    }
}

/// Returns whether there are other shards, and none has answered. It fails if this node's own shard
/// does.
async fn check_in(host: &dyn Host) -> Result<bool, Failure> {
    host.current().await?;
    let deadline = Instant::now() + ASKING_TIME;
    let mut reached = BTreeSet::new();
    let mut is_first_pass = true;
    loop {
        let own = host.ownership().filter(|own| host.stage_of(own).is_live() && !planted::is(Mistake::NoCheckIn));
        let Some(own) = own else { return Ok(false) };
        let mut shards: BTreeSet<u64> = registered(&host.local(), &own).into_iter().collect();
        shards.retain(|shard| own.seat(*shard).is_none_or(|seat| seat.is_held()));
        if is_first_pass && own.roster.is_some() {
            // A shard that was put back does not know those that were added since.
            shards.extend(host.options().numbers());
        }
        let shards: Vec<u64> = shards.into_iter().filter(|n| *n != own.shard && !reached.contains(n)).collect();
        if shards.is_empty() {
            return Ok(false);
        } else if Instant::now() >= deadline {
            return Ok(reached.is_empty());
        } else if !std::mem::take(&mut is_first_pass) {
            sleep(ASKING_INTERVAL).await;
        }
        let replies = join_all(shards.iter().map(|shard| introduce(host, &own, *shard))).await;
        learn(host, replies.iter().flatten()).await?;
        let is_live = |reply: &Result<_, _>| matches!(reply, Ok(Answer::Standing(other)) if other.is_live);
        let live: Vec<u64> =
            shards.into_iter().zip(&replies).filter(|(_, reply)| is_live(reply)).map(|(n, _)| n).collect();
        match common::catch_up_with(host, &live, Patience::None).await {
            Ok(missing) => reached.extend(live.into_iter().filter(|shard| !missing.contains(shard))),
            // This shard cannot take their users or settings. That must not keep it from serving.
            Err(Failure::Busy(_) | Failure::Refused(_)) => reached.extend(live),
            Err(failure) => return Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use kv_store::{Index, Outcome};

    use super::*;
    use crate::command::tests::{converse, node, until};
    use crate::node::options::{NodeOptions, ShardOptions};
    use crate::replication::backend::testing::TestBackend;
    use crate::shards::ownership::Ownership;

    #[tokio::test]
    async fn a_node_that_has_checked_in_serves_the_slots_that_it_has_replayed() {
        let peers = BTreeMap::from([(1, Vec::new())]);
        let shard = Some(ShardOptions { shard: 1, peers, is_listed: true, starts_divided: true });
        let node = node(Arc::new(TestBackend::new()), NodeOptions { shard, ..NodeOptions::default() });
        let raft = node.replication.cluster_id().expect("it is ready");
        let own = Ownership { is_undivided: false, ..Ownership::undivided(raft, None) };
        assert_eq!(node.replication.submit(vec![own.to_op()], Index::ZERO).await, [Ok(Outcome::Done)]);

        let shards = node.shards.as_ref().expect("it is a shard");
        tokio::select! {
            never = run(shards.host()) => match never {},
            () = until(|| shards.has_checked_in()) => {}
        }
        assert_eq!(String::from_utf8_lossy(&converse(node, b"SET a 1\r\n").await), "+OK\r\n");
    }
}
