//! The options that a node was given for settings of the whole cluster, and when an edit counts.
//!
//! Each node remembers its values, and marks those that differ from its last start as *edited*. The
//! cluster records the values on which all members last agreed. For each option:
//!
//! | the members | the record | edited on any node | result |
//! |---|---|---|---|
//! | differ, or one does not answer | | | nothing: the change is half done, or a file is stale |
//! | agree | has that value | | nothing: a `CONFIG SET` stays |
//! | all lack the option | has a value | | it is dropped from the record |
//! | agree | has another value, or none | no | recorded: the nodes are new, restored or upgraded |
//! | agree | has another value, or none | yes | recorded and applied |
//!
//! ```text
//! call := 33            answer := Given in JSON, or nothing if the node has no options
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_repl::NodeId;
use kv_store::ReadView;
use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::node::calls;
use crate::replication::Replication;

/// The setting with the record, in JSON.
pub(crate) const RECORD: &[u8] = b"agreed-options";
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// The values of options by their names, as `CONFIG GET` shows them.
pub type Values = BTreeMap<String, String>;

/// An option of a node for a setting of the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterOption {
    DatabaseLimits,
    Policy,
    MaxMemory,
    Notifications,
    ProtectedMode,
    ScriptTimeout,
}

impl ClusterOption {
    pub const ALL: [ClusterOption; 6] = [
        Self::DatabaseLimits,
        Self::Policy,
        Self::MaxMemory,
        Self::Notifications,
        Self::ProtectedMode,
        Self::ScriptTimeout,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::DatabaseLimits => SPACE_LIMITS_SETTING,
            Self::Policy => "maxmemory-policy",
            Self::MaxMemory => "max-memory",
            Self::Notifications => "notify-keyspace-events",
            Self::ProtectedMode => "protected-mode",
            Self::ScriptTimeout => "script-timeout-ms",
        }
    }
}

/// What one node was given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Given {
    pub(crate) values: Values,
    /// The options that were edited, with their earlier values, until the record has the new ones.
    pub(crate) edited: BTreeMap<String, Option<String>>,
}

/// What follows from the options of all members.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) record: Values,
    /// The values to apply.
    pub(crate) edits: Values,
}

#[derive(Default)]
pub(crate) struct GivenOptions {
    /// `None` until the node has compared its options with those of its last start. An embedded
    /// server has none.
    pub(crate) own: Mutex<Option<Given>>,
    /// Is held while this node decides as the leader.
    pub(crate) deciding: tokio::sync::Mutex<()>,
}

impl Given {
    /// For a start with these values. `last` is from the start before, if the node knows that.
    pub(crate) fn after(last: Option<&Given>, values: Values) -> Given {
        let edit = |name: &String| {
            let last = last?;
            let before = last.values.get(name);
            match last.edited.get(name) {
                Some(earlier) => Some((name.clone(), earlier.clone())),
                None if before == values.get(name) => None,
                None => Some((name.clone(), before.cloned())),
            }
        };
        Given { edited: values.keys().filter_map(edit).collect(), values }
    }

    /// Whether the option was edited. Until the record has a value, only this node can tell that it
    /// has merely come back from a stale file.
    fn has_edited(&self, name: &str, record: &Values) -> bool {
        self.edited
            .get(name)
            .is_some_and(|before| record.contains_key(name) || before.as_ref() != self.values.get(name))
    }

    /// These options, without the edits that this record has.
    pub(crate) fn settled_by(&self, record: &Values) -> Given {
        let mut settled = self.clone();
        settled.edited.retain(|name, _| record.get(name) != self.values.get(name));
        settled
    }
}

impl Decision {
    pub(crate) fn of(record: &Values, members: &[Given]) -> Decision {
        let mut decision = Decision { record: record.clone(), edits: Values::new() };
        let (first, others) = members.split_first().expect("the deciding node is a member");
        for name in ClusterOption::ALL.map(ClusterOption::name) {
            let value = first.values.get(name);
            if value == record.get(name) || others.iter().any(|other| other.values.get(name) != value) {
                continue;
            }
            let Some(value) = value else {
                decision.record.remove(name);
                continue;
            };

            decision.record.insert(name.to_owned(), value.clone());
            if members.iter().any(|member| member.has_edited(name, record)) {
                decision.edits.insert(name.to_owned(), value.clone());
            }
        }
        decision
    }
}

pub(crate) fn record_in(state: &ReadView) -> Values {
    state.setting(RECORD).and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

impl Replication {
    pub(crate) fn own_options(&self) -> Option<Given> {
        self.given_options.own.lock().clone()
    }

    pub(crate) fn answer_about_options(&self) -> Bytes {
        self.own_options()
            .map(|given| serde_json::to_vec(&given).expect("it has only strings"))
            .unwrap_or_default()
            .into()
    }

    /// The options of all members of this Raft cluster; `None` unless each has told them.
    pub(crate) async fn options_of_members(&self) -> Option<Vec<Given>> {
        let members: Vec<NodeId> = self.backend.status().configuration.members().map(|member| member.id).collect();
        let all: Option<Vec<Given>> =
            join_all(members.into_iter().map(|id| self.options_of(id))).await.into_iter().collect();
        all.filter(|all| !all.is_empty())
    }

    async fn options_of(&self, id: NodeId) -> Option<Given> {
        if id == self.id() {
            return self.own_options();
        }
        let call = self.backend.call_node(id, Bytes::from_static(&[calls::GIVEN_OPTIONS]));
        serde_json::from_slice(&timeout(ANSWER_TIME_MAX, call).await.ok()?.ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `-` stands for an absent option.
    fn values(value: char) -> Values {
        Values::from_iter((value != '-').then(|| ("max-memory".to_owned(), value.to_string())))
    }

    /// A node that was started with one value after the other.
    fn started_with(history: &str) -> Given {
        history.chars().fold(None, |last, value| Some(Given::after(last.as_ref(), values(value)))).expect("it has run")
    }

    #[test]
    fn only_an_edit_that_all_members_have_is_applied() {
        for (case, record, nodes, new_record, applied) in [
            ("edited everywhere", '1', "12 12 12", '2', '2'),
            ("edited, and restarted again", '1', "122 122 122", '2', '2'),
            ("added", '-', "-2 -2 -2", '2', '2'),
            ("edited, and one node replaced", '1', "12 12 2", '2', '2'),
            ("half done", '1', "12 12 11", '1', '-'),
            ("half added", '-', "-2 -2 --", '-', '-'),
            ("unchanged", '1', "11 11 11", '1', '-'),
            ("a stale file, corrected", '1', "121 11 11", '1', '-'),
            ("the same before the first record", '-', "121 11 11", '1', '-'),
            ("edited back at once", '2', "121", '1', '1'),
            ("emptied with a stale file, corrected", '1', "21 11 11", '1', '-'),
            ("removed", '1', "1- 1- 1-", '-', '-'),
            ("all nodes replaced", '1', "2 2 2", '2', '-'),
            ("upgraded or restored", '-', "2 2 2", '2', '-'),
        ] {
            let members: Vec<Given> = nodes.split(' ').map(started_with).collect();
            let expected = Decision { record: values(new_record), edits: values(applied) };
            assert_eq!(Decision::of(&values(record), &members), expected, "{case}");
            assert_eq!(Decision::of(&expected.record, &members).edits, Values::new(), "{case}: only once");
        }
    }

    #[test]
    fn an_edit_is_settled_when_the_record_has_it() {
        let edited = started_with("12");
        assert_eq!(edited.settled_by(&values('1')), edited);
        assert_eq!(edited.settled_by(&values('2')), started_with("2"));
    }
}
