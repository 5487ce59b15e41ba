//! The connections between the nodes of different shards, and their faults.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_repl::transport::Transport;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use crate::network::{Cable, Stream};
use crate::scene::Scene;
use crate::system::now;

#[derive(Default)]
pub(crate) struct Bus {
    /// The backlog of each node's last process. It is closed if that has ended.
    backlogs: Mutex<BTreeMap<usize, UnboundedSender<Stream>>>,
    cables: Mutex<Vec<Cable>>,
    partitioned_until: Mutex<Duration>,
}

impl Bus {
    /// Cuts about half of the connections.
    pub(crate) fn cut(&self) {
        let mut cables = self.cables.lock();
        cables.retain(Cable::is_connected);
        cables.iter().filter(|_| fastrand::bool()).for_each(Cable::cut);
    }

    /// Nothing passes between the shards for this time. What was sent meanwhile arrives afterwards.
    pub(crate) fn partition(&self, time: Duration) {
        let until = now() + time;
        *self.partitioned_until.lock() = until;
        self.cables.lock().iter().for_each(|cable| cable.hold_until(until));
    }
}

/// The end of the bus in one process.
pub(crate) struct BusPort {
    scene: Arc<Scene>,
    backlog: tokio::sync::Mutex<UnboundedReceiver<Stream>>,
}

impl BusPort {
    pub(crate) fn listen(scene: &Arc<Scene>, node: usize) -> BusPort {
        let (sender, backlog) = unbounded_channel();
        scene.bus.backlogs.lock().insert(node, sender);
        BusPort { scene: Arc::clone(scene), backlog: backlog.into() }
    }
}

impl Transport for BusPort {
    type Stream = Stream;

    async fn connect(&self, address: &str) -> io::Result<Stream> {
        let Scene { bus, layout, network, .. } = &*self.scene;
        let node = layout.node_with_peer_address(address).unwrap_or_else(|| panic!("no node is at {address:?}"));
        while let Some(left) = { bus.partitioned_until.lock().checked_sub(now()).filter(|left| !left.is_zero()) } {
            sleep(left).await;
        }

        let (near, far) = network.pair();
        let backlogs = bus.backlogs.lock();
        backlogs.get(&node).and_then(|backlog| backlog.send(far).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;
        bus.cables.lock().push(near.cable());
        Ok(near)
    }

    async fn accept(&self) -> io::Result<Stream> {
        Ok(self.backlog.lock().await.recv().await.expect("only the node's next process replaces the sender"))
    }
}
