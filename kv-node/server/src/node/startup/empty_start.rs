//! Keeps lost data from passing for absent data: a cluster that begins empty looks for an earlier
//! history in its archive.
//!
//! ```text
//!              no voter finds an earlier one
//!   Unchecked ---------------------------------> Settled
//!       |                                           ^
//!       +--> Unconfirmed --kv-node start-empty------+   (which also works while Unchecked)
//! ```
//!
//! The stage follows from settings. Each gets one value and keeps it, so a late or repeated write
//! cannot undo a later step. Only a bootstrap stores the policy, so a cluster that was restored, or
//! that an earlier release has bootstrapped, is always settled.
//!
//! One node is enough to find a history, but not to rule one out: on a machine that has not mounted
//! the archive, that looks empty.

use kv_repl::{Consistency, NodeId, Replica};
use kv_store::{Op, ReadView, Store};
use serde::{Deserialize, Serialize};

use super::rollback::Guard;
use crate::replication::Replication;
use crate::replication::first_values::{set_if_unset, setting};

/// How the names of the settings begin that get their values after the bootstrap.
pub(crate) const LATER_PREFIX: &[u8] = b"empty-start-";
/// The [`Policy`] of the founders.
const POLICY: &[u8] = b"empty-start";
/// The name of the earlier history; empty if the archive had none.
const HISTORY: &[u8] = b"empty-start-history";
/// Empty. An operator has said that the cluster is meant to be empty.
const CONFIRMED: &[u8] = b"empty-start-confirmed";

/// What a new cluster with an archive does until it is settled. The stricter policy is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Policy {
    /// It serves clients.
    Warn,
    /// It serves no client, and writes nothing to the archive.
    Hold,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Not all voters have read the archive yet.
    Unchecked,
    /// The archive has this history of an earlier cluster.
    Unconfirmed(String),
    Settled,
}

impl Policy {
    fn name(self) -> &'static str {
        match self {
            Policy::Warn => "warn",
            Policy::Hold => "hold",
        }
    }

    pub(crate) fn op(self) -> Op<'static> {
        setting(POLICY, self.name())
    }
}

impl Stage {
    pub fn of(state: &ReadView) -> Stage {
        if state.setting(POLICY).is_none() || state.setting(CONFIRMED).is_some() {
            return Stage::Settled;
        }
        match state.setting(HISTORY) {
            None => Stage::Unchecked,
            Some(name) if name.is_empty() => Stage::Settled,
            Some(name) => Stage::Unconfirmed(String::from_utf8_lossy(name).into_owned()),
        }
    }
}

/// Whether the cluster must not serve clients.
pub(crate) fn is_held(state: &ReadView) -> bool {
    let holds = state.setting(POLICY).is_some_and(|name| name == Policy::Hold.name());
    holds && Stage::of(state) != Stage::Settled
}

/// The empty setting which says that a node has found no earlier history.
fn none_found_by(id: NodeId) -> Vec<u8> {
    [LATER_PREFIX, format!("checked-{id}").as_bytes()].concat()
}

/// Whether this node has stored that it has found no earlier history.
pub fn has_found_none(replica: &Replica<Store>) -> bool {
    let name = none_found_by(replica.status().me.id);
    replica.local(|store, _| store.setting(&name).is_some())
}

/// Stores what this node has found in the archive. The stage shows whether it has worked.
pub async fn store_finding(replica: &Replica<Store>, history: Option<&str>) {
    if let Some(history) = history {
        set_if_unset(replica, &setting(HISTORY, history)).await;
        return;
    }

    set_if_unset(replica, &setting(&none_found_by(replica.status().me.id), "")).await;
    let names: Vec<_> = replica.status().configuration.all_voters().map(|voter| none_found_by(voter.id)).collect();
    let all_agree = |store: &Store| !names.is_empty() && names.iter().all(|name| store.setting(name).is_some());
    if replica.read(Consistency::Linearizable, all_agree).await == Ok(true) {
        set_if_unset(replica, &setting(HISTORY, "")).await;
    }
}

/// Stores that the cluster is meant to be empty. The stage shows whether it has worked.
pub(crate) async fn confirm(replica: &Replica<Store>) {
    set_if_unset(replica, &setting(CONFIRMED, "")).await;
}

impl Replication {
    /// The stage, as far as this node knows.
    pub(crate) fn empty_start(&self) -> Stage {
        self.with_store(|store| Stage::of(store)).unwrap_or(Stage::Settled)
    }

    /// Whether the cluster is held, and only an operator can release it.
    pub(crate) fn awaits_operator(&self) -> bool {
        self.rollback_guard() == Guard::Held
            || self.with_store(|store| is_held(store) && Stage::of(store) != Stage::Unchecked).unwrap_or(false)
    }

    /// Why the cluster serves no client; `None` if it is not held.
    pub(super) fn hold_reason(&self) -> Option<&'static str> {
        let stage = self.with_store(|store| is_held(store).then(|| Stage::of(store)))??;
        Some(if stage == Stage::Unchecked {
            "this new cluster serves once it has found no earlier data in its archive: if this lasts, the archive \
             cannot be read by one of the nodes. See their logs, or run kv-node start-empty"
        } else {
            "this cluster began empty, but its archive has earlier data: restore that, or run kv-node start-empty"
        })
    }
}

#[cfg(test)]
mod tests {
    use kv_store::Index;

    use super::*;

    #[test]
    fn the_stage_follows_from_the_settings() {
        let earlier = || Stage::Unconfirmed("ab/1".to_owned());
        for (policy, history, is_confirmed, stage, holds) in [
            (None, None, false, Stage::Settled, false),
            (Some(Policy::Warn), None, false, Stage::Unchecked, false),
            (Some(Policy::Warn), Some("ab/1"), false, earlier(), false),
            (Some(Policy::Hold), None, false, Stage::Unchecked, true),
            (Some(Policy::Hold), Some(""), false, Stage::Settled, false),
            (Some(Policy::Hold), Some("ab/1"), false, earlier(), true),
            (Some(Policy::Hold), Some("ab/1"), true, Stage::Settled, false),
            (Some(Policy::Hold), None, true, Stage::Settled, false),
        ] {
            let mut store = Store::new([0; 32]);
            store.set_level(Store::LEVEL_MAX);
            let confirmation = is_confirmed.then(|| setting(CONFIRMED, ""));
            let ops = [policy.map(Policy::op), history.map(|name| setting(HISTORY, name)), confirmation];
            for (index, op) in (1..).zip(ops.into_iter().flatten()) {
                store.apply(Index::new(index), 0, &op.encode().unwrap());
            }

            assert_eq!((Stage::of(&store), is_held(&store)), (stage, holds), "{policy:?} {history:?} {is_confirmed}");
        }
    }
}
