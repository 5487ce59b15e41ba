//! Which history of its archive a cluster writes, and whether it was rolled back behind that.
//!
//! A cluster whose disks were all replaced by old copies looks healthy to itself. Only its archive
//! has the later entries. The finding and the operator's decision are settings of the store:
//!
//! ```text
//! archive-CLUSTER-first      N   the history that the cluster has begun with
//! archive-CLUSTER-behind-N   M   history N is ahead of the log, or differs; M would follow it
//! archive-CLUSTER-left-N         the operator has accepted that, so the cluster writes M
//! ```
//!
//! Each gets one value and keeps it. So a late write undoes no decision, and a decision covers no
//! later rollback: the old copy does not have it. A recovered cluster has another id, and so none
//! of these settings.

use kv_node_util::hex::hex;
use kv_store::ReadView;

/// How the names of these settings begin.
pub const PREFIX: &str = "archive-";

/// The settings of one cluster.
#[derive(Clone, Copy, Debug)]
pub struct Lineage {
    pub cluster: [u8; 32],
}

/// What a state says about its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// No node of this release has read the archive yet. The cluster writes the history that agrees
    /// with its log.
    Unrecorded,
    Writes(u32),
    /// This history has entries that the cluster lacks, and the operator has not decided yet.
    Behind(u32),
}

/// A history that has entries which the cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    pub history: u32,
    /// The number of a history that the archive does not have yet.
    pub successor: u32,
}

/// What a node has found in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The log continues this history.
    Continues(u32),
    Behind(Rollback),
}

impl Lineage {
    pub fn standing(self, state: &ReadView) -> Standing {
        let number = |name: String| std::str::from_utf8(state.setting(name.as_bytes())?).ok()?.parse::<u32>().ok();
        let Some(mut history) = number(self.name("first")) else { return Standing::Unrecorded };
        while let Some(successor) = number(self.behind(history)).filter(|successor| *successor > history) {
            if state.setting(self.acceptance(history).as_bytes()).is_none() {
                return Standing::Behind(history);
            }
            history = successor;
        }
        Standing::Writes(history)
    }

    /// The settings that record a finding, in the order in which they are stored.
    pub fn settings_of(self, finding: Finding) -> Vec<(String, String)> {
        let first = |history: u32| (self.name("first"), history.to_string());
        match finding {
            Finding::Continues(history) => vec![first(history)],
            Finding::Behind(Rollback { history, successor }) => {
                vec![first(history), (self.behind(history), successor.to_string())]
            }
        }
    }

    /// The name of the empty setting with which the operator gives up the rest of a history.
    pub fn acceptance(self, history: u32) -> String {
        self.name(&format!("left-{history}"))
    }

    fn behind(self, history: u32) -> String {
        self.name(&format!("behind-{history}"))
    }

    fn name(self, rest: &str) -> String {
        format!("{PREFIX}{}-{rest}", hex(&self.cluster[..8]))
    }
}

#[cfg(test)]
mod tests {
    use kv_store::{Index, Op, Store};

    use super::*;

    #[test]
    fn each_rollback_needs_a_decision_of_its_own() {
        let lineage = Lineage { cluster: [7; 32] };
        let mut store = Store::new([0; 32]);
        store.set_level(Store::LEVEL_MAX);
        assert_eq!(lineage.standing(&store), Standing::Unrecorded);

        let settings = |history, successor| lineage.settings_of(Finding::Behind(Rollback { history, successor }));
        let [first, behind] = settings(1, 3).try_into().unwrap();
        let [_, behind_again] = settings(3, 4).try_into().unwrap();
        let steps = [
            (first, Standing::Writes(1)),
            (behind, Standing::Behind(1)),
            ((lineage.acceptance(1), String::new()), Standing::Writes(3)),
            (behind_again, Standing::Behind(3)),
        ];
        for (index, ((name, value), standing)) in (1..).zip(steps) {
            let op = Op::SetSetting { name: name.as_bytes(), value: Some(value.as_bytes()), is_rule: false };
            store.apply(Index::new(index), 0, &op.encode().unwrap());
            assert_eq!(lineage.standing(&store), standing);
        }
        assert_eq!(Lineage { cluster: [8; 32] }.standing(&store), Standing::Unrecorded);
    }
}
