//! Keeps a node from serving clients while its list of peers does not describe one cluster.
//!
//! Clients take the listed nodes for one cluster. If some of them belong to another one, both
//! confirm writes that the other never sees. So the dialers note how each listed peer answers, and
//! requests wait here unless the first matching row says that the node serves:
//!
//! | the listed peers | the node |
//! |---|---|
//! | one was restored from another backup than this node | `OtherBackup` |
//! | one is in another cluster, and this node is restored and has no cluster yet | `OtherCluster` |
//! | this node is restored, and its new cluster is not complete | `Restoring` |
//! | so many voters are in another cluster that there is no quorum, and no leader is known | `OtherCluster` |
//! | the members of this cluster are a majority of the listed nodes and the members together | serves |
//! | one that is no member is in another cluster | `OtherCluster` |
//! | one that is no member has not been dialed yet | `CheckingPeers` |
//! | otherwise | serves |
//!
//! So a stray node stops no cluster that has a majority of the list. Only answers on connections
//! that this node has dialed count, not greetings that anyone can send. A peer of another cluster
//! counts until it gives another answer: a partition must not open the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{error, info};

use super::problems::ProblemLog;
use crate::driver::obstacle::Obstacle;
use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::types::{Configuration, NodeId};

/// How often the membership is compared with the answers, while one of them may close the gate.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While a cluster forms, its nodes may refuse each other for a moment. That is not logged.
const LOGGED_AFTER: Duration = Duration::from_secs(1);

/// How a listed peer has answered this node's last attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The first attempt has not ended.
    NotDialed,
    /// There is no connection, for a reason that says nothing about the peer's cluster.
    Silent,
    /// It has no data.
    Empty { has_same_peers: bool },
    /// It was restored from the same backup as this node, and has no cluster yet.
    Restored,
    /// It is in this node's cluster, or serves no clients.
    Harmless,
    /// It belongs to another cluster.
    OtherCluster,
    /// Both nodes are restored and have no cluster yet, but their backups differ.
    OtherBackup,
}

/// How far a restored node is with its new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It waits for the answers of its peers.
    Waiting,
    /// It has a cluster, whose members are being added.
    Forming,
    /// The cluster is complete, or the node was never restored.
    Complete,
}

/// What the gate decides by, apart from the membership.
#[derive(Clone, Debug)]
pub(crate) struct Answers {
    me: NodeId,
    /// The listed peers, without those that were removed from the cluster.
    pub(crate) peers: BTreeMap<NodeId, Answer>,
    phase: Phase,
    ignores_other_clusters: bool,
}

impl Answers {
    pub(crate) fn new(me: NodeId, listed: &[NodeId], phase: Phase, ignores_other_clusters: bool) -> Answers {
        let peers = listed.iter().filter(|id| **id != me).map(|id| (*id, Answer::NotDialed)).collect();
        Answers { me, peers, phase, ignores_other_clusters }
    }

    fn those(&self, answer: Answer) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(move |(_, given)| **given == answer).map(|(id, _)| *id)
    }

    /// The table at the top of this file. A node without a configuration has no cluster to guard.
    fn obstacle(&self, configuration: &Configuration, has_leader: bool) -> Option<Obstacle> {
        let foreign: Vec<NodeId> = self.those(Answer::OtherCluster).filter(|_| !self.ignores_other_clusters).collect();
        match self.phase {
            Phase::Waiting if self.those(Answer::OtherBackup).next().is_some() => return Some(Obstacle::OtherBackup),
            Phase::Waiting if !foreign.is_empty() => return Some(Obstacle::OtherCluster),
            Phase::Waiting | Phase::Forming => return Some(Obstacle::Restoring),
            Phase::Complete if self.ignores_other_clusters || configuration.voters().is_empty() => return None,
            Phase::Complete => {}
        }
        if !has_leader && !configuration.is_majority(|voter| !foreign.contains(&voter.id)) {
            return Some(Obstacle::OtherCluster);
        }
        let members: BTreeSet<NodeId> = configuration.members().map(|member| member.id).collect();
        let is_outside = |id: &NodeId| !members.contains(id);
        if self.peers.keys().chain([&self.me]).filter(|id| is_outside(id)).count() < members.len() {
            None
        } else if foreign.iter().any(is_outside) {
            Some(Obstacle::OtherCluster)
        } else {
            self.those(Answer::NotDialed).any(|id| is_outside(&id)).then_some(Obstacle::CheckingPeers)
        }
    }

    /// Whether the gate is open with any membership.
    fn are_harmless(&self) -> bool {
        let is_harmless = |answer: &Answer| !matches!(answer, Answer::NotDialed | Answer::OtherCluster);
        self.phase == Phase::Complete && (self.ignores_other_clusters || self.peers.values().all(is_harmless))
    }
}

/// The answers of the listed peers, and whether the node serves clients.
#[derive(Debug)]
pub(crate) struct Gate {
    answers: watch::Sender<Answers>,
    obstacle: watch::Sender<Option<Obstacle>>,
    /// Whether there is no obstacle. Each request reads it.
    is_open: AtomicBool,
}

impl Gate {
    /// The gate of a node that starts with this configuration.
    pub(crate) fn new(answers: Answers, configuration: &Configuration) -> Gate {
        let obstacle = answers.obstacle(configuration, false);
        let is_open = AtomicBool::new(obstacle.is_none());
        Gate { answers: watch::Sender::new(answers), obstacle: watch::Sender::new(obstacle), is_open }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Why the gate is closed.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        if self.is_open() { None } else { *self.obstacle.borrow() }
    }

    /// Waits until the gate is open.
    pub(crate) async fn opened(&self) {
        // The sender is a field of this gate.
        let _ = self.obstacle.subscribe().wait_for(Option::is_none).await;
    }

    pub(crate) fn answers(&self) -> watch::Receiver<Answers> {
        self.answers.subscribe()
    }

    /// Notes the answer of a peer, if it is listed.
    pub(crate) fn note(&self, peer: NodeId, answer: Answer) {
        self.answers.send_if_modified(|answers| match answers.peers.get_mut(&peer) {
            None => false,
            Some(Answer::OtherCluster) if answer == Answer::Silent => false,
            Some(before) => std::mem::replace(before, answer) != answer,
        });
    }

    /// A node was removed from the cluster: whatever runs at its address no longer counts.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.answers.send_if_modified(|answers| answers.peers.remove(&peer).is_some());
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.answers.send_modify(|answers| answers.phase = phase);
    }

    /// Returns the obstacle that there was before.
    fn set_obstacle(&self, obstacle: Option<Obstacle>) -> Option<Obstacle> {
        self.is_open.store(obstacle.is_none(), Ordering::Release);
        self.obstacle.send_replace(obstacle)
    }
}

/// Opens and closes the gate until the node ends. `first` is the configuration until the event loop
/// shows one.
pub(crate) async fn keep<S: StateMachine>(gate: Arc<Gate>, shared: Arc<Shared<S>>, first: Configuration) {
    let mut changes = gate.answers();
    let mut since = Instant::now();
    // `Some` while the log says that the node does not serve.
    let mut logged: Option<ProblemLog> = None;
    loop {
        let answers = changes.borrow_and_update().clone();
        let (shown, has_leader) = {
            let core = shared.core.borrow();
            (core.configuration.clone(), core.leader.is_some())
        };
        let obstacle = answers.obstacle(if shown.voters().is_empty() { &first } else { &shown }, has_leader);
        if gate.set_obstacle(obstacle) != obstacle {
            since = Instant::now();
        }
        match obstacle {
            Some(obstacle @ (Obstacle::OtherCluster | Obstacle::OtherBackup)) if since.elapsed() >= LOGGED_AFTER => {
                let answer = if obstacle == Obstacle::OtherBackup { Answer::OtherBackup } else { Answer::OtherCluster };
                let nodes: Vec<u64> = answers.those(answer).map(NodeId::get).collect();
                if logged.get_or_insert_default().note(&format!("{obstacle} {nodes:?}")).is_some() {
                    error!(?nodes, "this node refuses all requests: {obstacle}");
                }
            }
            None if logged.take().is_some() => {
                info!("the conflict with this node's peers is resolved and no longer blocks requests")
            }
            _ => {}
        }
        // The sender is a field of the gate.
        if answers.are_harmless() {
            let _ = changes.changed().await;
        } else {
            let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Harmless, NotDialed, OtherBackup, OtherCluster, Silent};
    use super::*;
    use crate::types::{Incarnation, Member};

    fn voters(ids: &[u64]) -> Configuration {
        Configuration::new(ids.iter().map(|id| Member::new(NodeId::new(*id), Incarnation::new(*id))).collect())
    }

    /// Node 1, with these answers of nodes 2, 3 and so on.
    fn answers(phase: Phase, given: &[Answer]) -> Answers {
        let peers = (2..).map(NodeId::new).zip(given.iter().copied()).collect();
        Answers { me: NodeId::new(1), peers, phase, ignores_other_clusters: false }
    }

    #[test]
    fn every_row_of_the_table() {
        let (split, checking) = (Some(Obstacle::OtherCluster), Some(Obstacle::CheckingPeers));
        for (phase, members, given, has_leader, expected) in [
            (Phase::Waiting, &[1][..], &[OtherBackup, OtherCluster][..], false, Some(Obstacle::OtherBackup)),
            (Phase::Waiting, &[1], &[Silent, OtherCluster], false, split),
            (Phase::Waiting, &[1], &[Silent, Silent], false, Some(Obstacle::Restoring)),
            (Phase::Forming, &[1, 2], &[Harmless, OtherCluster], true, Some(Obstacle::Restoring)),
            (Phase::Complete, &[1, 2, 3], &[OtherCluster, OtherCluster], false, split),
            (Phase::Complete, &[1, 2, 3], &[Silent, OtherCluster], false, None),
            (Phase::Complete, &[1, 2, 3], &[NotDialed, OtherCluster], true, None),
            (Phase::Complete, &[1, 2], &[Harmless, OtherCluster], true, None),
            (Phase::Complete, &[1, 4, 5], &[OtherCluster, OtherCluster], true, None),
            (Phase::Complete, &[1, 2], &[Harmless, OtherCluster, Silent], true, split),
            (Phase::Complete, &[1], &[NotDialed, OtherCluster], true, split),
            (Phase::Complete, &[1], &[NotDialed, Silent], true, checking),
            (Phase::Complete, &[1], &[Harmless, Silent], true, None),
        ] {
            let mut answers = answers(phase, given);
            assert_eq!(answers.obstacle(&voters(members), has_leader), expected, "{members:?} {answers:?}");
            assert!(expected.is_none() || !answers.are_harmless());
            answers.ignores_other_clusters = true;
            assert_ne!(answers.obstacle(&voters(members), has_leader), split, "{members:?} {answers:?}");
        }
        assert_eq!(answers(Phase::Complete, &[NotDialed]).obstacle(&Configuration::default(), false), None);
    }

    #[test]
    fn another_cluster_counts_until_its_node_answers_otherwise_or_is_removed() {
        let (gate, two) = (Gate::new(answers(Phase::Complete, &[NotDialed]), &voters(&[1])), NodeId::new(2));
        let obstacle = || gate.answers.borrow().obstacle(&voters(&[1]), true);
        gate.note(NodeId::new(9), OtherCluster);
        assert_eq!(obstacle(), Some(Obstacle::CheckingPeers), "node 9 is not listed");
        gate.note(two, OtherCluster);
        gate.note(two, Silent);
        assert_eq!(obstacle(), Some(Obstacle::OtherCluster));
        gate.note(two, Answer::Empty { has_same_peers: true });
        assert_eq!(obstacle(), None);
        gate.forget(two);
        gate.note(two, OtherCluster);
        assert_eq!(obstacle(), None);
    }
}
