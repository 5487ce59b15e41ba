//! The receiving ends of a simulated node's links. The simulation delivers the messages.

use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::codec::Frame;
use crate::driver::peers::connection::{Link, PeerSet};
use crate::driver::state::members::DesiredMembers;
use crate::types::NodeId;

#[derive(Clone, Default)]
pub(super) struct Wires {
    pub(super) all: Arc<Mutex<Vec<Wire>>>,
    /// The runtime of the node's program, if it has one.
    pub(super) runtime: Arc<OnceLock<Handle>>,
}

pub(super) struct Wire {
    pub(super) to: NodeId,
    pub(super) frames: mpsc::Receiver<Frame>,
    is_new: bool,
}

impl Wires {
    pub(super) fn take_dialed(&self) -> Vec<NodeId> {
        let mut wires = self.all.lock();
        wires.retain(|wire| !wire.frames.is_closed());
        wires.iter_mut().filter_map(|wire| std::mem::take(&mut wire.is_new).then_some(wire.to)).collect()
    }
}

impl PeerSet for Wires {
    fn dial(&self, peer: NodeId, addresses: Vec<String>) -> Link {
        let (link, frames) = Link::to(peer, addresses);
        self.all.lock().push(Wire { to: peer, frames, is_new: true });
        link
    }

    fn set_members(&self, _desired: &DesiredMembers) {}

    fn set_level(&self, _level: u16) {}

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        match self.runtime.get() {
            Some(runtime) => drop(runtime.spawn(task)),
            None => task.now_or_never().expect("without a program, a node answers at once"),
        }
    }
}
