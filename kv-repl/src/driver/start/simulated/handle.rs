//! The handle of a simulated node, so that a whole program can run on it.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::SimNode;
use crate::driver::config::ReplicaConfig;
use crate::driver::handle::inner::{Inner, Wiring};
use crate::driver::handle::replica::Replica;
use crate::driver::peers::gate::{Answers, Gate, Phase};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::traits::StateMachine;

impl<S: StateMachine> SimNode<S> {
    /// A handle with the settings that `edit` leaves. From now on, the node answers calls on the
    /// present runtime.
    pub(crate) fn replica(&self, edit: impl FnOnce(&mut ReplicaConfig)) -> Replica<S> {
        let mut config = self.config.clone();
        edit(&mut config);
        config.own_runtime = false;
        assert!(self.wires.runtime.set(Handle::current()).is_ok(), "a process has one program");

        // The simulation connects no nodes of different clusters, so the gate stays open.
        let answers = Answers::new(config.id, &[], Phase::Complete, true);
        let cluster = self.identity.bootstrap.as_ref().map(BootstrapRecord::cluster_id);
        let wiring = Wiring {
            me: self.me(),
            cluster: watch::channel(cluster).1,
            shared: Arc::clone(&self.task.shared),
            host: Arc::clone(&self.host),
            gate: Arc::new(Gate::new(answers, self.core().configuration())),
            submissions: self.submissions.clone(),
            reads: self.reads.clone(),
            core: self.core.clone(),
            log: Box::new(self.reader.clone()),
        };
        Replica::background(Arc::new(Inner::new(wiring, &config)))
    }

    /// How many requests and events of its handle the event loop has not taken yet.
    pub(crate) fn queued_count(&self) -> usize {
        self.inboxes.submissions.len() + self.inboxes.reads.len() + self.inboxes.events.len()
    }
}
