//! How an unsharded cluster becomes a shard in place, and goes back.
//!
//! ```text
//!               enable                 divide
//!   unsharded ---------> undivided -------------> divided
//!                            ^                       |
//!                            +------- disable -------+
//! ```
//!
//! An *undivided* shard has all slots, and takes every request that an unsharded cluster takes. So
//! its nodes may run with or without `--shard`, and can restart one by one in either direction.
//! Slots move only after it is divided. The roster is never removed: without it, a shard that was
//! given up could come back with its claims.
//!
//! Being undivided is a rule, so no request that was checked before the division takes effect after
//! it.
//!
//! | instead | why not |
//! |---|---|
//! | `--shard` converts a cluster by itself | one node with a wrong configuration file would change the whole cluster |
//! | a shard with all slots is always undivided | its behavior would change when its last neighbour is removed |
//! | the first move divides by itself | programs that use several slots would break without warning |

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_node_resp::Frame;
use kv_store::{Op, Outcome, ReadView, Space};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Shards;
use super::calls::Failure;
use super::host::{CALL_TIME_MAX, Host, starting};
use super::membership::NO_ID;
use super::membership::seats::check_member;
use super::moves::source::parked;
use crate::node::calls;
use crate::replication::Replication;
use crate::shards::ownership::Ownership;
use crate::users::Access;
use crate::users::rules::Rules;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
pub(super) const NOT_ENABLED: &str = "start it without --shard, and run kv-node shard enable to make it a shard";

/// Makes an unsharded cluster an undivided shard, unless it is a shard. Returns its number.
pub(crate) async fn enable(replication: &Replication) -> Result<u64, Failure> {
    loop {
        replication.backend.barrier().await.map_err(|_| Failure::interrupted("the cluster has no leader"))?;
        let raft = replication.cluster_id().ok_or_else(starting)?;
        let (stored, rules) = replication.backend.with_state(|state| (Ownership::of(state), state.rules()));
        let restored = match stored {
            Some(own) if own.is_confirmed_by(Some(&raft)) => return Ok(own.shard),
            Some(own) if !own.is_undivided => return Err(Failure::Refused("this is a shard already".to_owned())),
            restored => restored.and_then(|own| own.roster),
        };
        let first = Ownership::undivided(raft, restored);
        match replication.submit(vec![first.to_op()], rules).await.remove(0) {
            Ok(Outcome::Done) => info!("this cluster is shard 1 now, and its nodes can restart with --shard"),
            Ok(Outcome::OtherRules) => {}
            Err(Frame::Refused(refusal)) => return Err(Failure::interrupted(refusal)),
            refusal => return Err(Failure::Interrupted(format!("the slots cannot be stored: {refusal:?}"))),
        }
    }
}

/// Makes the last shard of a cluster undivided.
pub(crate) async fn disable(host: &dyn Host) -> Result<(), Failure> {
    let undivide = |own: &mut Ownership, _: &ReadView| {
        check_member(host, own)?;
        let reason = match own.roster.as_ref().map(|roster| roster.registered().find(|other| *other != own.shard)) {
            None => NO_ID.to_owned(),
            Some(Some(other)) => format!("shard {other} is still in the cluster: use kv-node shard remove"),
            Some(None) if !own.has_all_slots() || own.outgoing.is_some() => {
                "the shard does not serve all slots: see kv-node shard status".to_owned()
            }
            Some(None) => {
                own.is_undivided = true;
                return Ok(());
            }
        };
        Err(Failure::Refused(reason))
    };
    host.update(undivide).await
}

/// The other databases than 0 that have keys, with the number of these. The elements of a parked
/// pop count as a key, because they may return.
pub(crate) fn other_databases(state: &ReadView) -> Vec<(u32, u64)> {
    let stored = state.spaces().map(|(space, all)| (space, all.count));
    let mut counts = BTreeMap::new();
    for (space, count) in stored.chain(parked(state).into_iter().map(|(_, space, _)| (space, 1))) {
        if ![Space::ZERO, Space::SYSTEM].contains(&space) && count > 0 {
            *counts.entry(space.get()).or_default() += count;
        }
    }
    counts.into_iter().collect()
}

/// An error while another database than 0 has keys. No move would take them along.
pub(super) fn check_databases(own: &Ownership, state: &ReadView) -> Result<(), Failure> {
    let Some((number, _)) = other_databases(state).first().copied() else { return Ok(()) };
    let advice = match own.is_undivided {
        true => "move or delete them first".to_owned(),
        false => format!(
            "save them with kv-node backup --shard {0}, and delete them with kv-node shard discard {0}",
            own.shard
        ),
    };
    Err(Failure::Refused(format!("database {number} has keys, but shards have only database 0: {advice}")))
}

/// Empties the other databases of a divided shard. It has them from a backup of an earlier time.
pub(super) async fn discard_databases(host: &dyn Host) -> Result<(), Failure> {
    let state = host.current().await?;
    if host.live_in(&state)?.is_undivided {
        return Ok(());
    }
    let clear = |(number, _)| Op::Clear.in_space(Space::new(number)).encode().expect("it is short").into();
    let ops: Vec<Bytes> = other_databases(&state).into_iter().map(clear).collect();
    drop(state);
    let check = |own: &Ownership, _: &ReadView| match own.is_undivided {
        true => Err(Failure::Refused("the shard is undivided now".to_owned())),
        false => Ok(()),
    };
    host.submit_while(&ops, check).await.map(drop)
}

/// Returns when a node without `--shard` has the state of a divided shard, and says so.
pub async fn await_division(replication: &Replication, access: &Access) -> String {
    next_division(replication, access, Some(false)).await;
    "this node belongs to a shard: start it with --shard".to_owned()
}

/// Waits until it is certain whether the shard is divided, and that differs from what is `known`.
async fn next_division(replication: &Replication, access: &Access, known: Option<bool>) -> bool {
    let news = |rules: &Rules| {
        rules.ownership.as_ref().map(|own| !own.is_undivided).filter(|is_divided| Some(*is_divided) != known)
    };
    loop {
        access.rules.wait_for(|rules| news(rules).is_some()).await;
        // A node that replays its log shows earlier states.
        if replication.backend.barrier().await.is_err() {
            sleep(RETRY_PAUSE).await;
        } else if let Some(is_divided) = news(&access.reload_rules()) {
            return is_divided;
        }
    }
}

impl Shards {
    /// Whether all nodes of this shard must run with `--shard`, as far as this one has recorded.
    pub fn needs_option(&self) -> bool {
        self.needs_option.load(Relaxed)
    }

    /// Whether this node has just started or has been without a leader, so that its shard may have
    /// become undivided without it.
    pub fn may_have_missed_disable(&self) -> bool {
        !self.has_checked_in()
    }

    /// Calls `record` whenever the shard is divided or undivided, and once at first.
    pub async fn follow_division(&self, record: impl Fn(bool) -> std::io::Result<()>) -> Infallible {
        let mut known = None;
        loop {
            let is_divided = next_division(&self.replication, &self.access, known).await;
            let recorded = record(is_divided).inspect_err(|error| {
                warn!(%error, "cannot record in the data directory whether it is that of a shard");
            });
            self.needs_option.store(is_divided || recorded.is_err(), Relaxed);
            known = Some(is_divided);
        }
    }

    /// Lets slots move. From now on, the keys of a request must be in one slot of database 0.
    pub(crate) async fn divide(&self) -> Result<(), Failure> {
        if self.host().current_ownership().await?.is_undivided {
            self.check_all_have_option().await?;
            let divide = |own: &mut Ownership, state: &ReadView| {
                check_databases(own, state)?;
                own.is_undivided = false;
                Ok(())
            };
            self.host().update(divide).await?;
        }
        // A write can come between the check and the change. None comes after it.
        let undo_if_overtaken = |own: &mut Ownership, state: &ReadView| {
            let keeps_all_slots = own.has_all_slots() && own.outgoing.is_none();
            own.is_undivided |= keeps_all_slots && !other_databases(state).is_empty();
            Ok(check_databases(own, state))
        };
        self.host().update(undo_if_overtaken).await??;
        info!("this shard is divided: it refuses requests with keys of several slots");
        Ok(())
    }

    async fn check_all_have_option(&self) -> Result<(), Failure> {
        for (id, is_sharded) in self.ask_nodes().await {
            let problem = match is_sharded {
                Some(true) => continue,
                Some(false) => "runs without --shard: restart it with that option",
                None => "does not answer: all nodes must run, and with --shard",
            };
            return Err(Failure::Refused(format!("node {id} {problem}")));
        }
        Ok(())
    }

    /// An error if this node has got `--shard` by mistake, and would found a shard in an unsharded
    /// cluster. That would stop the other nodes.
    pub(super) async fn check_other_nodes(&self) -> Result<(), String> {
        while !self.needs_option() && self.host().ownership().is_none() {
            match self.current().await {
                Ok(state) if Ownership::of(&state).is_some() => break,
                Ok(_) => {
                    let is_mistake = self.ask_nodes().await.iter().any(|(_, is_sharded)| *is_sharded == Some(false));
                    let refusal = || format!("this node belongs to an unsharded cluster: {NOT_ENABLED}");
                    return if is_mistake { Err(refusal()) } else { Ok(()) };
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
        Ok(())
    }

    /// Whether each other node of this shard runs with `--shard`; `None` if it does not answer.
    async fn ask_nodes(&self) -> Vec<(u64, Option<bool>)> {
        let backend = &self.replication.backend;
        let ask = async |id| {
            let answer = timeout(CALL_TIME_MAX, backend.call_node(id, Bytes::from_static(&[calls::OVERVIEW]))).await;
            let overview: Value = serde_json::from_slice(&answer.ok()?.ok()?).ok()?;
            Some(overview["status"]["shard"].is_u64())
        };
        let ids: Vec<_> = backend.status().configuration.members().map(|member| member.id).collect();
        let others = ids.into_iter().filter(|id| *id != self.replication.id());
        join_all(others.map(async |id| (id.get(), ask(id).await))).await
    }
}
