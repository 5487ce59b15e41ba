//! Whether a node can serve clients, and why not: for `/readyz`, `KV.STATUS` and the metrics.

use std::sync::atomic::Ordering::Relaxed;

use kv_node_resp::{Code, Refusal};
use kv_repl::health::Obstacle;
use kv_repl::status::ReplicaStatus;

use crate::node::Node;
use crate::replication::errors;

/// A node that lacks more entries is still catching up, and its reads would wait. Under load, a
/// healthy follower lacks some thousands at most.
const LAG_ENTRIES_MAX: u64 = 100_000;

/// The obstacles that fail the check `member`.
const OF_MEMBERSHIP: [Obstacle; 5] =
    [Obstacle::NotFounded, Obstacle::Removed, Obstacle::OtherCluster, Obstacle::CheckingPeers, Obstacle::OtherBackup];

/// One condition for serving clients.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// What is wrong; `None` if the condition holds.
    pub(crate) problem: Option<String>,
}

/// All conditions for serving clients, in a fixed order. Cheap, and needs no other node.
pub(crate) fn checks(node: &Node) -> Vec<Check> {
    let is_stopping = node.is_stopping.load(Relaxed);
    let is_loading = node.backend.is_loading();
    let mut checks = check(&node.backend.status(), is_stopping, is_loading);
    if checks.iter().all(|check| check.problem.is_none()) {
        let data = checks.iter_mut().find(|check| check.name == "data").expect("it is among them");
        if !node.replication.has_caught_up() {
            data.problem = Some(Obstacle::CatchingUp.to_string());
        } else if node.replication.holds_clients() {
            data.problem = Some(node.replication.bootstrap_reason().to_owned());
        } else if node.replication.availability.is_timing_out() {
            data.problem = Some("requests on this node time out".to_owned());
        } else {
            data.problem = node.indexes.unreadiness();
        }
    }
    if let Some(shards) = &node.shards {
        let problem = if node.access.reload_rules().ownership.is_none() {
            Some("this node's shard has not confirmed its slots yet".to_owned())
        } else if !shards.host().memory().gate.has_been_open() {
            Some("this node is still asking the other shards what it has missed".to_owned())
        } else {
            None
        };
        checks.push(Check { name: "slots", problem });
    }
    checks
}

/// What is wrong, one line each. Empty if the node can serve clients.
pub(crate) fn problems(node: &Node) -> Vec<String> {
    checks(node).into_iter().filter_map(|check| check.problem).collect()
}

/// The error with which `PING` tells a load balancer to use other nodes.
///
/// Libraries also send it when they connect. They retry after `LOADING`, but Celery exits after
/// `CLUSTERDOWN`.
pub(crate) fn ping_refusal(node: &Node) -> Option<Refusal> {
    let mut refusal = match node.backend.obstacle() {
        Some(Obstacle::Removed) => errors::obstacle(&node.replication),
        _ if node.options.has_strict_ping => Code::ClusterDown.because(problems(node).into_iter().next()?),
        _ => return None,
    };

    if node.options.disconnects_when_unavailable && refusal.code == Code::ClusterDown {
        refusal.code = Code::Loading;
    }
    Some(refusal)
}

/// How many committed entries a node has not applied yet.
pub(crate) fn lag_entries(status: &ReplicaStatus) -> u64 {
    status.leader_committed.get().saturating_sub(status.applied.get())
}

/// Whether the disk is so full that the node accepts at most commands that remove data. While it
/// accepts those it can serve clients: they can read, and make room.
pub(crate) fn is_disk_full(node: &Node, status: &ReplicaStatus) -> bool {
    node.backend.is_short_of_disk() || status.obstacle == Some(Obstacle::DiskFull)
}

fn check(status: &ReplicaStatus, is_stopping: bool, is_loading: bool) -> Vec<Check> {
    // `Obstacle::CatchingUp` is not among them: under load there is often a read that waits for a
    // moment.
    let obstacle = |those: &[Obstacle]| status.obstacle.filter(|one| those.contains(one)).map(|one| one.to_string());
    let lag_entries = lag_entries(status);
    let data = if is_loading {
        Some("this node is still loading its data from disk".to_owned())
    } else if lag_entries > LAG_ENTRIES_MAX {
        Some(format!("this node is still catching up with the leader: it is {lag_entries} entries behind"))
    } else {
        obstacle(&[Obstacle::NoData, Obstacle::Restoring, Obstacle::LevelTooLow])
    };
    let no_leader = || obstacle(&[Obstacle::NoLeader]).unwrap_or_else(|| "this node has no known leader".to_owned());
    let lost = || "this node has lost log entries and is waiting to fetch them from its peers".to_owned();
    let checks = [
        ("process", is_stopping.then(|| "this node is shutting down".to_owned())),
        ("data", data),
        ("member", obstacle(&OF_MEMBERSHIP)),
        ("leader", status.leader.is_none().then(no_leader)),
        ("disk", obstacle(&[Obstacle::DiskFull, Obstacle::DiskStalled])),
        ("log", status.is_damaged.then(lost)),
        ("state", obstacle(&[Obstacle::Diverged, Obstacle::OlderCopy, Obstacle::Halted])),
    ];
    checks.into_iter().map(|(name, problem)| Check { name, problem }).collect()
}

#[cfg(test)]
mod tests {
    use kv_repl::NodeId;
    use kv_repl::types::{Incarnation, Member};
    use kv_store::Index;

    use super::*;

    fn serving() -> ReplicaStatus {
        let mut status = ReplicaStatus::initial(Member::new(NodeId::new(1), Incarnation::new(1)));
        status.leader = Some(NodeId::new(2));
        status
    }

    fn failed(status: &ReplicaStatus) -> Vec<&'static str> {
        check(status, false, false)
            .into_iter()
            .filter(|check| check.problem.is_some())
            .map(|check| check.name)
            .collect()
    }

    #[test]
    fn each_obstacle_fails_one_check() {
        for (obstacle, name) in [
            (Obstacle::NotFounded, "member"),
            (Obstacle::NoData, "data"),
            (Obstacle::Removed, "member"),
            (Obstacle::OtherCluster, "member"),
            (Obstacle::CheckingPeers, "member"),
            (Obstacle::OtherBackup, "member"),
            (Obstacle::Restoring, "data"),
            (Obstacle::LevelTooLow, "data"),
            (Obstacle::DiskFull, "disk"),
            (Obstacle::DiskStalled, "disk"),
            (Obstacle::Diverged, "state"),
            (Obstacle::OlderCopy, "state"),
            (Obstacle::Halted, "state"),
        ] {
            let mut status = serving();
            status.obstacle = Some(obstacle);
            assert_eq!(failed(&status), [name], "{obstacle:?}");
            status.leader = None;
            assert_eq!(failed(&status).len(), 2, "{obstacle:?}, and no leader");
        }
    }

    #[test]
    fn a_read_that_waits_for_a_moment_is_no_problem() {
        let mut status = serving();
        assert_eq!(failed(&status), [""; 0]);
        status.obstacle = Some(Obstacle::CatchingUp);
        assert_eq!(failed(&status), [""; 0]);
        status.leader_committed = Index::new(LAG_ENTRIES_MAX + 5);
        status.applied = Index::new(5);
        assert_eq!(failed(&status), [""; 0]);
        status.applied = Index::new(4);
        assert_eq!(failed(&status), ["data"]);
    }

    #[test]
    fn a_node_that_starts_or_stops_does_not_serve() {
        let mut status = serving();
        let text = |status: &ReplicaStatus, is_stopping, is_loading| {
            let problems = check(status, is_stopping, is_loading).into_iter().filter_map(|check| check.problem);
            problems.collect::<Vec<_>>().join("; ")
        };
        assert_eq!(text(&status, true, false), "this node is shutting down");
        assert_eq!(text(&status, false, true), "this node is still loading its data from disk");
        status.is_damaged = true;
        assert!(text(&status, false, false).contains("waiting to fetch them"));
        (status.leader, status.obstacle, status.is_damaged) = (None, Some(Obstacle::NoLeader), false);
        assert!(text(&status, false, false).contains("cannot reach a quorum"));
    }
}
