//! The handle of a simulated node, so that a whole program can run on it.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::SimNode;
use crate::driver::config::ReplicaConfig;
use crate::driver::event_loop::calls::calling_room;
use crate::driver::handle::replica::{Inner, Replica, room};
use crate::driver::peers::gate::{Answers, Gate, Phase};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::traits::StateMachine;

impl<S: StateMachine> SimNode<S> {
    /// A handle with the settings that `edit` leaves. From now on, the node answers calls on the
    /// present runtime.
    pub(crate) fn replica(&self, edit: impl FnOnce(&mut ReplicaConfig)) -> Replica<S> {
        let mut config = self.config.clone();
        edit(&mut config);
        let shared = Arc::clone(&self.task.shared);
        shared.receipts.limit_notes(config.notes_bytes_max);
        assert!(self.wires.runtime.set(Handle::current()).is_ok(), "a process has one program");

        // The simulation connects no nodes of different clusters, so the gate stays open.
        let answers = Answers::new(config.id, &[], Phase::Complete, true);
        let cluster = self.identity.bootstrap.as_ref().map(BootstrapRecord::cluster_id);
        Replica::background(Arc::new(Inner {
            me: self.me(),
            cluster: watch::channel(cluster).1,
            shared,
            host: Arc::clone(&self.host),
            gate: Arc::new(Gate::new(answers, self.core().configuration())),
            submissions: self.submissions.clone(),
            room: room(),
            reads: self.reads.clone(),
            core: self.core.clone(),
            log: Box::new(self.reader.clone()),
            calling: calling_room(),
            write_timeout: config.write_timeout,
            read_timeout: config.read_timeout,
            hopeless_timeout: config.hopeless_timeout,
            levels_known: config.levels::<S>(),
            own_runtime: false,
            #[cfg(feature = "store")]
            turns: Default::default(),
            #[cfg(feature = "store")]
            watch_bytes_max: config.watch_bytes_max,
            #[cfg(feature = "store")]
            store_level_seen: 1.into(),
            #[cfg(feature = "store")]
            runtime: Handle::current(),
            dir: config.dir,
        }))
    }

    /// How many requests and events of its handle the event loop has not taken yet.
    pub(crate) fn queued_count(&self) -> usize {
        self.inboxes.submissions.len() + self.inboxes.reads.len() + self.inboxes.events.len()
    }
}
