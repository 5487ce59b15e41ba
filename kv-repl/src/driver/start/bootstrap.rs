//! Forms one cluster of the nodes that were restored from one state, and of empty ones.
//!
//! Each restored directory is a whole cluster of one node, with a secret of its own. A node that is
//! listed alone runs as that. Otherwise only one of these clusters is kept:
//!
//! ```text
//!   Waiting --all peers answer: restored from the same state, or empty; this node has the lowest
//!      |      id of the restored ones--> runs its cluster, and requests the peers as voters --+
//!      |                                                                                      v
//!      +--that node sends its founding record--> gives up its own state, and joins-------> Forming
//!                                                                                             |
//!                               Complete: serves clients <--the requested voters are in place-+
//! ```
//!
//! A waiting node greets with the origin of its state in place of a cluster id (see
//! `peers::handshake`). So no node takes it for an empty one, and only a cluster that is forming
//! from the same state sends it a record. It never joins a cluster that has served clients.
//!
//! If two nodes keep their clusters, because one answer was outdated, one waits for the other to
//! join, and never serves.
//!
//! The note in `restored` has the phase. A node that joins first resets its log, and then removes
//! its checkpoint: after a crash it is still waiting, or it is an empty node.
//!
//! Operators restore one backup on every node, as they do with etcd. The price of this protocol is
//! that the first start needs every listed node, and that the state crosses the network again.
//!
//! | instead | why not |
//! |---|---|
//! | derive the secret and the cluster id from the backup | anyone with the backup could forge hash collisions, and two restores would be one cluster |
//! | bootstrap with all nodes as voters, and send the state afterwards | two nodes without the state could elect a leader |
//! | let the lowest id serve at once | it would confirm writes with one copy, possibly beside the old cluster |

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use super::Node;
use super::boot::{Booted, Known};
use super::restored::Restored;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::error::MembershipError;
use crate::driver::event_loop::Inboxes;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::peers::connection::{Context, PeerEvent};
use crate::driver::peers::gate::{Answer, Answers, Phase};
use crate::driver::shared::Shared;
use crate::driver::state::bootstrap::{BootstrapRecord, short};
use crate::driver::state::members::DesiredMember;
use crate::driver::state::replicated::Replicated;
use crate::driver::traits::{Log, LogReader, StateMachine};
use crate::types::{EntryId, Index, NodeId, Place};

/// How often a forming node checks the membership.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Reads the note of a restore into `booted`. A note that no longer applies is removed.
pub(super) fn read_note<S: StateMachine, L: Log>(config: &ReplicaConfig, booted: &mut Booted<S, L>) -> io::Result<()> {
    let Some(note) = Restored::read(&config.dir)? else { return Ok(()) };
    // A release that does not know the note may have run the node.
    let has_not_run = booted.log.reader().last().index == note.last;
    let waits = has_not_run && config.peers.len() > 1;
    booted.is_newly_restored = has_not_run || note.awaits.is_some();
    if booted.bootstrap.is_some() && (waits || note.awaits.is_some()) {
        booted.restored = Some(note);
        return Ok(());
    }
    Restored::remove(&config.dir)
}

pub(super) fn phase(note: Option<&Restored>) -> Phase {
    match note {
        Some(Restored { awaits: None, .. }) => Phase::Waiting,
        Some(_) => Phase::Forming,
        None => Phase::Complete,
    }
}

/// The peers to add, if this node has to keep its cluster now. An empty node with another list of
/// peers is left for the operator to add.
fn peers_to_add(config: &ReplicaConfig, answers: &Answers) -> Option<Vec<NodeId>> {
    let mut added = Vec::new();
    for (id, answer) in &answers.peers {
        match answer {
            Answer::Restored if *id > config.id => added.push(*id),
            Answer::Empty { has_same_peers: true } => added.push(*id),
            Answer::Empty { has_same_peers: false } => {}
            Answer::OtherCluster if config.ignores_other_clusters => {}
            _ => return None,
        }
    }
    Some(added)
}

impl<S: StateMachine, L: Log> Node<S, L> {
    /// Waits until this restored node has a cluster, and returns its record; `None` if the node is
    /// stopped before. The cluster is completed while the event loop runs.
    pub(super) async fn bootstrap(
        &mut self,
        mut note: Restored,
        inboxes: &mut Inboxes<S::Outcome>,
    ) -> Result<Option<BootstrapRecord>, StartError> {
        if note.awaits.is_none() && !self.wait_for_cluster(&mut note, inboxes).await? {
            return Ok(None);
        }
        let awaits = note.awaits.unwrap_or_default();
        self.context.gate.set_phase(Phase::Forming);
        self.shared.is_forming.store(true, Ordering::Release);
        let forming = Forming {
            me: self.config.id,
            awaits: self.config.peers.iter().filter(|(id, _)| awaits.contains(id)).cloned().collect(),
            dir: self.config.dir.clone(),
            shared: self.shared.clone(),
            context: self.context.clone(),
            core: self.core.clone(),
        };
        self.context.tasks.spawn(forming.complete());
        Ok(self.context.identity.read().bootstrap.clone())
    }

    /// Returns false if the node is stopped before it has a cluster.
    async fn wait_for_cluster(
        &mut self,
        note: &mut Restored,
        inboxes: &mut Inboxes<S::Outcome>,
    ) -> Result<bool, StartError> {
        info!(
            "this node was restored: waiting until all of its peers are running, each restored from the same backup or \
             with an empty directory. To bootstrap with this node alone, list no other peers"
        );
        let mut answers = self.context.gate.answers();
        loop {
            let added = peers_to_add(&self.config, &answers.borrow_and_update());
            if let Some(added) = added {
                return self.keep_cluster(note, added).map(|()| true);
            }
            tokio::select! {
                _ = answers.changed() => {}
                event = inboxes.peers.recv() => match event {
                    Some(PeerEvent::Found { from, record }) => {
                        let record = BootstrapRecord::decode(&record);
                        if let Some(record) = record.filter(|record| !self.rules.refuses(from, record)) {
                            return self.join_cluster(note, record).map(|()| true);
                        }
                    }
                    Some(event) => self.show_connection(&event),
                    None => return Ok(false),
                },
                event = inboxes.events.recv() => match event {
                    None | Some(NodeEvent::Stop) => return Ok(false),
                    Some(NodeEvent::Failed(reason)) => return Err(StartError::Other(reason.into())),
                    // The caller retries.
                    Some(NodeEvent::RequestMember { reply, .. }) => drop(reply.send(Err(MembershipError::TryAgain))),
                    Some(_) => {}
                },
            }
        }
    }

    fn keep_cluster(&mut self, note: &mut Restored, added: Vec<NodeId>) -> Result<(), StartError> {
        let record = self.shared.look().bootstrap.clone().expect("a restored state has a record");
        let nodes: Vec<u64> = added.iter().map(|id| id.get()).collect();
        note.awaits = Some(added);
        note.store(&self.config.dir).map_err(|source| self.failed(source))?;
        info!(cluster = %short(&record.cluster_id()), ?nodes, "bootstrapping the restored cluster");
        self.announce(record);
        Ok(())
    }

    /// Gives up this node's state. The cluster has the same one, and sends it with its own secret.
    fn join_cluster(&mut self, note: &mut Restored, record: BootstrapRecord) -> Result<(), StartError> {
        info!("joining the cluster that a peer bootstrapped from the same backup, and fetching the data from it");
        self.booted_log.reset(EntryId::ZERO)?;
        self.booted_log.sync()?;
        self.remove_checkpoints().map_err(|source| self.failed(source))?;
        let machines = self.shared.look().machines().clone();
        let mut empty = Replicated::begin(&machines)?;
        empty.commit().map_err(|reason| StartError::Other(reason.into()))?;
        empty.keep();
        let own = replace_state(&self.shared, empty);
        // Data that stay on the state machine's own disk are set aside by the next start.
        drop(spawn_blocking(move || own.remove()));
        self.known = Known::default();
        note.awaits = Some(vec![self.config.id]);
        note.store(&self.config.dir).map_err(|source| self.failed(source))?;
        self.store_bootstrap(record).map(drop)
    }

    fn remove_checkpoints(&self) -> io::Result<()> {
        self.checkpoints.list()?.into_iter().try_for_each(|last| fs::remove_file(self.checkpoints.path(last)))?;
        kv_wal::unstable::directory::sync(&self.config.dir)
    }

    fn failed(&self, source: io::Error) -> StartError {
        StartError::Checkpoints { path: self.config.dir.clone(), source }
    }
}

/// Shows the handle an empty state, and returns the former one. The event loop must not run yet.
fn replace_state<S: StateMachine>(shared: &Shared<S>, empty: Replicated<S>) -> Replicated<S> {
    let mut state = shared.state.write();
    let former = std::mem::replace(&mut *state, empty);
    if let Some(observer) = shared.observation.observer() {
        observer.state_replaced(Index::ZERO);
    }
    drop(state);
    *shared.checkpoint.lock() = EntryId::ZERO;
    shared.committed_on_disk.store(0, Ordering::Release);
    shared.set_next_deadline_ms(None);
    shared.changes.restart(Index::ZERO.next());
    shared.advance_applied(Index::ZERO);
    former
}

/// A restored node that has a cluster, and does not serve yet.
struct Forming<S: StateMachine> {
    me: NodeId,
    /// The nodes that have to be requested, with their addresses. A node that joins awaits itself.
    awaits: Vec<(NodeId, String)>,
    dir: PathBuf,
    shared: Arc<Shared<S>>,
    context: Arc<Context>,
    core: CoreSender,
}

impl<S: StateMachine> Forming<S> {
    /// Requests the awaited nodes, and lets clients in when the membership matches all requests.
    async fn complete(self) {
        loop {
            match self.progress() {
                Some((None, true)) => break,
                Some((Some((id, address)), _)) if *id != self.me => self.request(*id, address).await,
                _ => {}
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.context.identity.write().origin = None;
        let dir = self.dir;
        if let Ok(Err(error)) = spawn_blocking(move || Restored::remove(&dir)).await {
            return self.core.tell(NodeEvent::Failed(format!("cannot remove the restore marker: {error}")));
        }
        info!("bootstrap of the restored cluster completed");
        self.shared.is_forming.store(false, Ordering::Release);
        self.context.gate.set_phase(Phase::Complete);
    }

    /// An awaited node without a request, and whether all requests have been carried out. `None`
    /// while entries are applied.
    fn progress(&self) -> Option<(Option<&(NodeId, String)>, bool)> {
        let state = self.shared.state.try_read()?;
        let desired = state.desired_members();
        Some((
            self.awaits.iter().find(|(id, _)| desired.get(*id).is_none()),
            desired.are_settled(state.configuration()),
        ))
    }

    async fn request(&self, id: NodeId, address: &str) {
        let (reply, proposed) = oneshot::channel();
        let wanted = DesiredMember { place: Place::Voter, address: address.to_owned() };
        self.core.tell(NodeEvent::RequestMember { id, wanted, reply });
        // The state shows whether the request has to be repeated.
        let _ = proposed.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_restored_node_keeps_its_cluster_when_all_peers_have_answered() {
        let (empty, stranger) = (Answer::Empty { has_same_peers: true }, Answer::Empty { has_same_peers: false });
        let added = |one, three, ignores_other_clusters| {
            let config = ReplicaConfig { ignores_other_clusters, ..ReplicaConfig::new(2, "", [(2, "")]) };
            let mut answers = Answers::new(config.id, &[], Phase::Waiting, false);
            answers.peers.extend([(NodeId::new(1), one), (NodeId::new(3), three)]);
            peers_to_add(&config, &answers).map(|ids| ids.into_iter().map(NodeId::get).collect::<Vec<_>>())
        };
        assert_eq!(added(empty, Answer::Restored, false), Some(vec![1, 3]));
        assert_eq!(added(stranger, empty, false), Some(vec![3]));
        assert_eq!(added(Answer::Restored, empty, false), None, "node 1 keeps its cluster");
        assert_eq!(added(empty, Answer::OtherCluster, false), None);
        assert_eq!(added(empty, Answer::OtherCluster, true), Some(vec![1]));
        for answer in [Answer::NotDialed, Answer::Silent, Answer::Harmless, Answer::OtherBackup] {
            assert_eq!(added(empty, answer, true), None, "{answer:?}");
        }
    }
}
