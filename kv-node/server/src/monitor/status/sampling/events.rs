//! Finds events: what has changed between two looks at a node.

use std::collections::BTreeSet;

use kv_repl::status::ReplicaStatus;
use kv_repl::{NodeId, Role};

use crate::monitor::status::health::problems;
use crate::node::Node;

/// What a node's events are made from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// The term in which the node leads.
    leads_in: Option<u64>,
    /// Why it has its role.
    cause: String,
    connected: BTreeSet<NodeId>,
    /// `None` before the first look.
    problems: Option<Vec<String>>,
}

impl View {
    pub(super) fn of(node: &Node, status: &ReplicaStatus) -> View {
        View {
            leads_in: (status.role == Role::Leader).then(|| status.term.get()),
            cause: status.cause.to_string(),
            connected: status.peers.iter().filter(|peer| peer.connected).map(|peer| peer.id).collect(),
            problems: Some(problems(node)),
        }
    }

    /// What has happened since `before`, one sentence each.
    pub(super) fn since(&self, before: &View) -> Vec<String> {
        let mut events = Vec::new();
        if before.problems.is_none() {
            events.push("started".to_owned());
        }
        match (before.leads_in, self.leads_in) {
            (was, Some(term)) if was != Some(term) => {
                events.push(format!("became leader in term {term}: {}", self.cause))
            }
            (Some(_), None) => events.push(format!("stepped down as leader: {}", self.cause)),
            _ => {}
        }
        events.extend(self.connected.difference(&before.connected).map(|id| format!("connected to node {id}")));
        events
            .extend(before.connected.difference(&self.connected).map(|id| format!("lost the connection to node {id}")));
        let was = before.problems.as_deref().unwrap_or_default();
        let is = self.problems.as_deref().unwrap_or_default();
        events.extend(is.iter().filter(|problem| !was.contains(problem)).cloned());
        if is.is_empty() && !was.is_empty() {
            events.push("can serve clients again".to_owned());
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_changes() {
        let view = |leads_in: Option<u64>, connected: &[u64], problems: &[&str]| View {
            leads_in,
            cause: "a reason".to_owned(),
            connected: connected.iter().map(|id| NodeId::new(*id)).collect(),
            problems: Some(problems.iter().map(|problem| (*problem).to_owned()).collect()),
        };
        let calm = view(None, &[2], &[]);
        for (before, after, expected) in [
            (View::default(), view(None, &[2], &["no leader"]), &["started", "connected to node 2", "no leader"][..]),
            (calm.clone(), calm.clone(), &[]),
            (calm.clone(), view(Some(3), &[2], &[]), &["became leader in term 3: a reason"]),
            (view(Some(3), &[2], &[]), view(Some(5), &[2], &[]), &["became leader in term 5: a reason"]),
            (view(Some(3), &[2], &[]), calm.clone(), &["stepped down as leader: a reason"]),
            (calm.clone(), view(None, &[3], &[]), &["connected to node 3", "lost the connection to node 2"]),
            (view(None, &[2], &["no leader"]), calm, &["can serve clients again"]),
        ] {
            assert_eq!(after.since(&before), expected, "{before:?} {after:?}");
        }
    }
}
