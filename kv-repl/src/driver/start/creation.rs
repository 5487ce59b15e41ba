//! Founds a cluster while some of its nodes are down, because the program has asked one node to.
//!
//! The usual bootstrap needs every node, since an absent one may have a cluster already (see
//! `state::bootstrap`). Here the program knows that there is none. The creator waits for a
//! majority, and names each absent node in the record with an incarnation that no disk has. When
//! that node comes, it is like one that has lost its disk: it gets the record, catches up as a
//! learner, and takes over the vote. The peers need nothing new for this.
//!
//! The creator greets with an origin of its own, as a restored node does (see `peers::handshake`).
//! So no peer takes it for empty and founds a cluster with it, and no cluster sends it a record. If
//! there are two creators, their majorities share a node, which accepts only one of the records.

use std::collections::BTreeMap;

use tracing::info;

use super::{Node, draw_secret};
use crate::driver::config::StartError;
use crate::driver::event_loop::Inboxes;
use crate::driver::events::NodeEvent;
use crate::driver::host::{Host, RealHost};
use crate::driver::peers::connection::PeerEvent;
use crate::driver::peers::gate::Answer;
use crate::driver::peers::handshake::origin_of;
use crate::driver::state::bootstrap::{BootstrapRecord, marked};
use crate::driver::traits::{Log, StateMachine};
use crate::types::{Configuration, Incarnation, Member, NodeId};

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
        while empty.len() <= listed.len() / 2 {
            tokio::select! {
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
        let voter = |id: NodeId| match empty.get(&id) {
            Some(member) => Ok(*member),
            None => RealHost.draw().map(|unused| Member::new(id, Incarnation::new(unused))),
        };
        let configuration = Configuration::new(listed.into_iter().map(voter).collect::<Result<_, _>>()?);
        let secret = marked(draw_secret()?, self.config.founding_mark);
        let record = self.store_bootstrap(BootstrapRecord { configuration, secret })?;
        self.context.identity.write().origin = None;
        Ok(Some(record))
    }

    /// A node with another list may be meant for another cluster. The dialer notes its answer
    /// before it reports the node as empty.
    fn has_same_peers(&self, peer: Member) -> bool {
        self.context.gate.answers().borrow().peers.get(&peer.id) == Some(&Answer::Empty { has_same_peers: true })
    }
}
