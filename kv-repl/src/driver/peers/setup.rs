//! Sets up a node's connections: its own greeting, the peers that it dials, and the port on which
//! it accepts peers.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::RwLock;
use tokio::sync::{Notify, mpsc, watch};

use super::connection::{self, Context, Link, PeerEvent, PeerSet};
use super::gate::Gate;
use super::handshake::Identity;
use super::presence::Presence;
use super::problems::PeerProblems;
use super::tasks::Tasks;
use crate::driver::config::ReplicaConfig;
use crate::driver::shared::Shared;
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::status::PeerView;
use crate::driver::traits::StateMachine;
use crate::levels::{LEVEL_FLOOR, LEVEL_MAX};
use crate::transport::any::AnyTransport;
use crate::types::{Member, NodeId};

/// The identity that a node sends in its greetings. `level` is the cluster's feature level.
pub(crate) fn identify(config: &ReplicaConfig, me: Member, bootstrap: Option<BootstrapRecord>, level: u16) -> Identity {
    let mut listed: Vec<NodeId> = config.peers.iter().map(|(id, _)| *id).collect();
    listed.sort();
    let own = config.peers.iter().find(|(id, _)| *id == me.id);
    let mut identity = Identity::new(me, listed, config.client_address.clone(), bootstrap);
    identity.peer_address = own.map(|(_, address)| address.clone()).unwrap_or_default();
    identity.levels = level.max(LEVEL_FLOOR)..=LEVEL_MAX;
    identity
}

/// Starts to dial and to accept peers.
pub(crate) fn connect<S: StateMachine>(
    config: &ReplicaConfig,
    identity: Identity,
    transport: AnyTransport,
    events: mpsc::Sender<PeerEvent>,
    shared: &Arc<Shared<S>>,
    gate: Arc<Gate>,
    tasks: Tasks,
) -> (Arc<Context>, Vec<Link>) {
    let me = identity.me;
    let greeted = shared.clone();
    let failed = shared.clone();
    let context = Arc::new(Context {
        transport,
        founded: watch::Sender::new(identity.bootstrap.is_some()),
        identity: RwLock::new(identity),
        events,
        arrivals: Notify::new(),
        on_greeting: Box::new(move |hello, dialed_at| {
            if let Some(view) = greeted.peers.lock().get_mut(&hello.from.id) {
                view.client_address = Some(hello.client_address.clone());
                view.problem = None;
                view.peer_address = dialed_at.map_or_else(|| std::mem::take(&mut view.peer_address), str::to_owned);
            }
        }),
        on_problem: Box::new(move |peer, problem| {
            if let Some(view) = failed.peers.lock().get_mut(&peer) {
                view.failed(problem);
            }
        }),
        gate,
        presence: Presence::default(),
        problems: PeerProblems::default(),
        patience: config.raft.bounded().election_timeout_max * 2,
        connections: AtomicU64::new(0),
        tasks: Arc::new(tasks),
    });
    let mut links = Vec::new();
    for (id, address) in config.peers.iter().filter(|(id, _)| *id != me.id) {
        let view = PeerView { peer_address: address.clone(), ..PeerView::default() };
        shared.peers.lock().insert(*id, view);
        links.push(context.dial(*id, vec![address.clone()]));
    }
    context.tasks.spawn(connection::accept(context.clone()));
    (context, links)
}
