//! Checks that a majority of disks holds every entry when it is committed, and that a disk keeps
//! its entries or its node reports their loss. All other guarantees depend on these two.

use super::{Simulation, Workload};
use crate::types::{Index, Member};

impl<W: Workload> Simulation<W> {
    /// Checks a node that has just restarted. Its last durable entry is still on the disk, or was
    /// replaced in a later term, or the node knows that its log is corrupt.
    pub(super) fn check_last_durable(&mut self, node: usize) {
        let newest = self.running().map(|running| running.core().last().index).max();
        let machine = &mut self.machines[node];
        machine.cluster_last_at_start = newest.unwrap_or(Index::ZERO);
        let (Some(running), Some(last_durable)) = (&machine.node, machine.last_durable) else { return };
        let core = running.core();
        assert!(
            core.is_damaged() || core.holds(last_durable) || core.term() > last_durable.term,
            "node {} has lost entry {last_durable} without noticing",
            machine.id
        );
    }

    /// When the commit index of the cluster advances, checks that a majority of disks holds the
    /// entry.
    pub(super) fn check_commitment(&mut self, node: usize) {
        let Some(running) = &self.machines[node].node else { return };
        let core = running.core();
        if core.committed() <= self.committed {
            return;
        }
        self.committed = core.committed();
        let id = core.id_at(self.committed).expect("the commit index is in the log, or at its base");
        let holds = |member: Member| {
            let machine = &self.machines[member.id.get() as usize - 1];
            // The member is down or was replaced. It may have had the entry when it acknowledged
            // it.
            let Some(other) = machine.node.as_deref().filter(|other| other.me() == member) else { return true };
            // A node with a corrupt log does not acknowledge entries that are newer than its start,
            // so it does not count for them.
            let is_excluded = other.core().is_damaged() && id.index > machine.cluster_last_at_start;
            !is_excluded && (machine.must_reach.is_some() || other.core().holds(id))
        };
        // The entry may have been committed under the previous configuration, and the new one
        // appended in the same turn.
        let is_on_majority = core.configuration().reached(holds)
            || !core.is_configuration_committed() && running.applied_configuration().reached(holds);
        assert!(is_on_majority, "entry {id} is committed, but not on a majority of disks:\n{}", self.describe());
    }
}
