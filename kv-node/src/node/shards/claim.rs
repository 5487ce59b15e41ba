//! How a new shard gets its slots, in two writes to its own state. Neither is ever changed.
//!
//! 1. It stores its *plan*: its number, and the numbers of all shards.
//! 2. When it has heard that all other shards of the plan have stored the same numbers, it stores
//!    its slots: its even share, in the order of the numbers.
//!
//! So all shards that serve slots have one plan, and no slot has two owners. Only stored plans
//! count, because the options of a node can change with every start.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use kv_store::{Condition, Expiry, Index, Op, ReadView, Space};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Shards;
use super::map::{Shard, Slots};
use crate::resp::Frame;

/// The keys in the system space, with values in JSON. So backups have them, and `FLUSHALL` spares
/// them.
const PLAN: &[u8] = b"shards";
const SLOTS: &[u8] = b"slots";
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A shard logs why it waits only after this time, and again at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    shard: u64,
    /// In ascending order.
    pub(super) shards: Vec<u64>,
}

/// The number of the shard that a state belongs to, if any.
pub(crate) fn shard_of(state: &ReadView) -> Option<u64> {
    read::<Plan>(state, PLAN).map(|plan| plan.shard)
}

fn read<T: DeserializeOwned>(state: &ReadView, key: &[u8]) -> Option<T> {
    serde_json::from_slice(state.get_in(Space::SYSTEM, key)?.value).ok()
}

impl Shards {
    pub(super) fn plan(&self) -> Option<&Plan> {
        self.stored(PLAN, &self.plan)
    }

    /// The slots of this shard, if this node knows them.
    pub(crate) fn slots(&self) -> Option<&Slots> {
        self.plan().filter(|plan| plan.shard == self.options.shard).and_then(|_| self.stored(SLOTS, &self.slots))
    }

    fn stored<'a, T: DeserializeOwned>(&self, key: &[u8], known: &'a OnceLock<T>) -> Option<&'a T> {
        known.get().or_else(|| {
            let mut value = None;
            self.replication.backend.read(&mut |state| value = read(state, key));
            value.map(|value| known.get_or_init(|| value))
        })
    }

    /// Returns when this shard has its slots. An error says why the node must not run as this
    /// shard.
    pub(crate) async fn claim_slots(&self) -> Result<(), String> {
        let (shard, mut logged_at) = (self.options.shard, Instant::now());
        loop {
            if let Some(slots) = self.slots() {
                info!(shard, slots = ?slots.0, "this shard serves its slots");
                return Ok(());
            }
            let waits_for = match self.plan() {
                // Two clusters with one number would never hear of each other. The list names one.
                None if !self.options.is_listed => {
                    Some("--shard-peers has an address for it that is not in --peers".to_owned())
                }
                None => self.store(PLAN, &Plan { shard, shards: self.options.numbers() }).await?,
                Some(plan) if plan.shard != shard => {
                    return Err(format!("this node has the data of shard {}, but its --shard is {shard}", plan.shard));
                }
                Some(plan) => {
                    let share = plan.share(&self.others.read());
                    match share {
                        Ok(slots) => self.store(SLOTS, &slots).await?,
                        Err(reason) => Some(reason),
                    }
                }
            };
            if let Some(reason) = waits_for.filter(|_| logged_at.elapsed() > LOG_INTERVAL) {
                warn!(reason, "this shard has no slots yet");
                logged_at = Instant::now();
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Every node of the shard tries this, and the first one wins. The state shows whether it has
    /// to be repeated. Returns the reason of a refusal.
    async fn store(&self, key: &[u8], value: &impl Serialize) -> Result<Option<String>, String> {
        let value = &serde_json::to_vec(value).expect("it has only numbers");
        if self.replication.backend.barrier().await.is_err() {
            return Ok(Some("it has no leader".to_owned()));
        }
        let (mut is_stored, mut has_keys, mut users) = (false, false, Index::ZERO);
        self.replication.backend.read(&mut |state| {
            (is_stored, users) = (state.get_in(Space::SYSTEM, key).is_some(), state.rules());
            has_keys = state.total_len_and_bytes().0 > 0;
        });
        if has_keys && !is_stored {
            return Err("this node has the keys of an unsharded cluster: start it without --shard".to_owned());
        }
        if is_stored {
            return Ok(None);
        }
        let op = Op::Put { key, value, condition: Condition::IfAbsent, deadline: Expiry::None, want_previous: false };
        let op = op.in_space(Space::SYSTEM).encode().expect("within all limits");
        Ok(match self.replication.submit(vec![op.into()], users).await.remove(0) {
            Err(Frame::Error(refusal)) => Some(refusal.to_string()),
            _ => None,
        })
    }
}

impl Plan {
    /// The slots of this shard. An error says why it waits.
    fn share(&self, others: &BTreeMap<u64, Shard>) -> Result<Slots, String> {
        for number in self.shards.iter().filter(|number| **number != self.shard) {
            let other = others.get(number).filter(|other| !other.planned.is_empty());
            let other =
                other.ok_or_else(|| format!("shard {number} cannot be reached, or has not stored its plan yet"))?;
            if other.planned != self.shards {
                return Err(format!(
                    "it was founded as one of the shards {:?}, and shard {number} as one of {:?}; shards cannot be added \
                     or removed. Correct --shard-peers, and empty the directories of the shard that had it wrong",
                    self.shards, other.planned
                ));
            }
        }
        Ok(Slots::share(self.shards.partition_point(|number| *number < self.shard), self.shards.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_gets_slots_only_if_all_others_have_stored_its_plan() {
        let plan = Plan { shard: 5, shards: vec![1, 5] };
        let share = |planned: &[u64]| {
            let (slots, cluster, members) = Default::default();
            let other =
                Shard { number: 1, planned: planned.to_vec(), slots, cluster, term: 1, has_leader: true, members };
            plan.share(&BTreeMap::from([(1, other)])).ok()
        };
        assert_eq!(share(&[1, 5]), Some(Slots::share(1, 2)));
        assert_eq!(
            [share(&[]), share(&[1]), share(&[1, 5, 6]), plan.share(&BTreeMap::new()).ok()],
            [None, None, None, None]
        );
    }
}
