//! Founds a cluster while some of its nodes are down, because the program has asked one node to.
//!
//! The usual bootstrap needs every node, since an absent one may have a cluster already (see
//! `state::bootstrap`). Here the program knows that there is none. The creator waits for a
//! majority, and names each absent node in the record with a placeholder in place of its
//! incarnation, which holds the feature levels that it is taken to support. When
//! that node comes, it is like one that has lost its disk: it gets the record, catches up as a
//! learner, and takes over the vote. The peers need nothing new for this.
//!
//! The creator greets with an origin of its own, as a restored node does (see `peers::handshake`).
//! So no peer takes it for empty and founds a cluster with it, and no cluster sends it a record. If
//! there are two creators, their majorities share a node, which accepts only one of the records.
//!
//! The program may be wrong, for example after a lost disk. So the creator first dials every peer.
//! If one has a cluster that was not destroyed, it drops its origin and joins like any empty node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use tracing::info;

use super::{Node, draw_secret};
use crate::driver::config::StartError;
use crate::driver::event_loop::Inboxes;
use crate::driver::events::NodeEvent;
use crate::driver::peers::connection::PeerEvent;
use crate::driver::peers::gate::Answer;
use crate::driver::peers::handshake::origin_of;
use crate::driver::state::bootstrap::{BootstrapRecord, marked};
use crate::driver::status::PeerProblem;
use crate::driver::traits::{Log, StateMachine};
use crate::types::{Configuration, Incarnation, Member, NodeId};

const SURVEY_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a peer has the group already.
enum Survey {
    Exists,
    /// None of those that can be reached has it.
    Unknown,
    /// One has not been dialed yet.
    Unfinished,
}

/// What a creator greets with in place of a cluster id.
pub(super) fn origin(creator: Member) -> [u8; 32] {
    let mut origin = [0; 32];
    origin[24..].copy_from_slice(&creator.incarnation.get().to_le_bytes());
    origin_of(origin)
}

impl<S: StateMachine, L: Log> Node<S, L> {
    /// Founds the cluster when a majority is empty; `None` if the node is stopped before.
    pub(super) async fn create(
        &mut self,
        inboxes: &mut Inboxes<S::Outcome>,
    ) -> Result<Option<BootstrapRecord>, StartError> {
        info!("this node creates the group: waiting for a majority of its peers to start it without data");
        let listed = self.context.identity.read().listed.clone();
        let mut empty = BTreeMap::from([(self.node.me.id, self.node.me)]);
        let mut stale = BTreeSet::new();
        loop {
            match self.survey(&mut stale) {
                Survey::Exists => {
                    info!("a peer already has this group: joining it");
                    self.context.identity.write().origin = None;
                    return self.found(inboxes).await;
                }
                Survey::Unknown if empty.len() > listed.len() / 2 => break,
                Survey::Unknown | Survey::Unfinished => {}
            }
            tokio::select! {
                () = sleep(SURVEY_INTERVAL) => {}
                event = inboxes.peers.recv() => {
                    let Some(event) = event else { return Ok(None) };
                    match event {
                        PeerEvent::Empty { peer } if self.has_same_peers(peer) => empty.insert(peer.id, peer),
                        PeerEvent::Empty { peer } | PeerEvent::Disconnected { peer } => empty.remove(&peer.id),
                        _ => None,
                    };
                    self.show_connection(&event);
                }
                event = inboxes.events.recv() => match event {
                    None | Some(NodeEvent::Stop) => return Ok(None),
                    Some(NodeEvent::Failed(reason)) => return Err(StartError::Other(reason.into())),
                    Some(_) => {}
                },
            }
        }
        let assumed = |id| self.rules.creates.as_ref().and_then(|all| all.get(&id).copied()).unwrap_or_default();
        let voter =
            |id| empty.get(&id).copied().unwrap_or_else(|| Member::new(id, Incarnation::placeholder(assumed(id))));
        let configuration = Configuration::new(listed.into_iter().map(voter).collect());
        let secret = marked(draw_secret()?, self.config.founding_mark);
        let record = self.store_bootstrap(BootstrapRecord { configuration, secret })?;
        self.context.identity.write().origin = None;
        Ok(Some(record))
    }

    /// What the peers have answered. `stale` are those that were seen with a destroyed cluster.
    fn survey(&self, stale: &mut BTreeSet<NodeId>) -> Survey {
        let answers = self.context.gate.answers().borrow().peers.clone();
        let mut survey = Survey::Unknown;
        for (id, answer) in answers {
            let problem = self.shared.peers.lock().get(&id).and_then(|peer| peer.problem.clone());
            match (answer, problem.as_ref().and_then(PeerProblem::other_cluster)) {
                (Answer::OtherCluster, Some(cluster)) if self.rules.is_destroyed(cluster) => drop(stale.insert(id)),
                (Answer::OtherCluster, Some(_)) => return Survey::Exists,
                (Answer::OtherCluster, None) if !self.rules.is_destroyed("") => return Survey::Exists,
                (Answer::OtherCluster, None) if stale.contains(&id) => {}
                // The dialer notes its problem after its answer.
                (Answer::OtherCluster, None) | (Answer::NotDialed, _) => survey = Survey::Unfinished,
                _ => {}
            }
        }
        survey
    }

    /// A node with another list may be meant for another cluster. The dialer notes its answer
    /// before it reports the node as empty.
    fn has_same_peers(&self, peer: Member) -> bool {
        self.context.gate.answers().borrow().peers.get(&peer.id) == Some(&Answer::Empty { has_same_peers: true })
    }
}
