//! The faults of a run: chooses them at random, injects them, and ends them.

use std::time::Duration;

use tracing::debug;

use super::{Event, FAULTS_OF_LEADER, Fault, SCRUB_WITHIN, Simulation, TARGETED_DELAY_MIN, Workload, trace};
use crate::driver::start::simulated::SimNode;
use crate::driver::state::epochs::Epoch;
use crate::raft::Role;
use crate::types::{Configuration, Index, Member, NodeId, Place};

const SECOND: Duration = Duration::from_secs(1);

impl<W: Workload> Simulation<W> {
    /// Injects a random fault, and plans the next one.
    pub(super) fn fault(&mut self) {
        if self.is_calm {
            return;
        }
        self.plan_within(SECOND * 2, Event::Fault);
        if self.hides_wrong_state() {
            return;
        }
        let drawn = self.settings.drawn();
        let fault = drawn[self.random.below(drawn.len() as u64) as usize];
        if !self.settings.allows(fault) {
            return;
        }
        let any = self.random.below(self.machines.len() as u64) as usize;
        // Faults of the leader find more mistakes.
        let node = if self.random.once_in(3) { self.leader().unwrap_or(any) } else { any };
        self.inject_and_count(fault, node);
    }

    /// Injects one of these faults at a node that has just begun something, such as a term or a
    /// transfer of leadership. Many mistakes show only at such a moment.
    pub(super) fn targeted_fault(&mut self, node: usize, faults: &[Fault]) {
        let fault = faults[self.random.below(faults.len() as u64) as usize];
        if !self.is_calm && !self.hides_wrong_state() && self.settings.allows(fault) {
            self.inject_and_count(fault, node);
        }
    }

    pub(super) fn inject_and_count(&mut self, fault: Fault, node: usize) {
        self.timeline.push((self.now, fault, node));
        trace::set_context(self.now, Some(node));
        debug!(?fault);
        // These three only set a rate. They are counted for each message that they affect.
        let is_message_fault = matches!(fault, Fault::Loss | Fault::Duplication | Fault::Delay);
        if self.inject(fault, node) {
            self.report.count(fault);
        } else if !is_message_fault {
            self.timeline.pop();
        }
    }

    /// Returns false if the fault is not possible now, or is counted later for each message.
    fn inject(&mut self, fault: Fault, node: usize) -> bool {
        let (now, lasting) = (self.now, self.duration_below(SECOND * 3));
        let rate = [0, 50, 10, 3][self.random.below(4) as usize];
        let other = (node + 1 + self.random.below(self.machines.len() as u64 - 1) as usize) % self.machines.len();
        match fault {
            Fault::Loss => self.network.loses_one_in = rate,
            Fault::Duplication => self.network.duplicates_one_in = rate,
            Fault::Delay => self.network.delays_one_in = rate,
            Fault::OneWayCut => self.cut(node, other, lasting),
            Fault::PartialPartition => {
                self.cut(node, other, lasting);
                self.cut(other, node, lasting);
            }
            Fault::Isolation => self.isolate(node, lasting),
            Fault::Reset => self.reset_connections(node, other),
            Fault::Split => return self.split(lasting),
            Fault::Pause => self.machines[node].paused_until = now + lasting,
            Fault::HungDisk => self.machines[node].disk_hangs_until = now + lasting * 3,
            Fault::FullDisk => self.machines[node].full_until = now + lasting,
            Fault::FailedSync => self.machines[node].fail_a_sync(&mut self.random),
            Fault::ClockJump => self.clock_jump(node),
            Fault::Kill => return self.kill_and_restart(node),
            Fault::PowerLoss => return self.lose_power(node),
            Fault::TotalPowerLoss => {
                for node in 0..self.machines.len() {
                    self.lose_power(node);
                }
            }
            Fault::BitFlip => return self.flip_a_bit(node),
            Fault::Wipe if !self.may_lose_disk(node) => return false,
            Fault::Wipe => self.replace_disk(node),
            Fault::Transfer => return self.transfer(),
            Fault::Membership => return self.change_membership(node),
            Fault::CheckpointLoss => return self.lose_a_checkpoint(node),
            Fault::OtherRelease => return self.change_release(node),
            Fault::OlderCopy => return self.restore_copy(node),
            Fault::WrongState => return self.make_state_wrong(node),
        }
        !matches!(fault, Fault::Loss | Fault::Duplication | Fault::Delay)
    }

    pub(super) fn isolate(&mut self, node: usize, lasting: Duration) {
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.cut(node, other, lasting);
            self.cut(other, node, lasting);
        }
    }

    /// Splits the nodes at random into two parts. Returns false if all are in one part.
    fn split(&mut self, lasting: Duration) -> bool {
        let sides: Vec<bool> = (0..self.machines.len()).map(|_| self.random.once_in(2)).collect();
        for (one, other) in (0..sides.len()).flat_map(|one| (0..sides.len()).map(move |other| (one, other))) {
            if sides[one] != sides[other] {
                self.cut(one, other, lasting);
            }
        }
        sides.iter().any(|side| *side != sides[0])
    }

    pub(super) fn kill_and_restart(&mut self, node: usize) -> bool {
        let runs = self.machines[node].is_up();
        if runs {
            self.kill(node);
            self.start_soon(node);
        }
        runs
    }

    fn lose_power(&mut self, node: usize) -> bool {
        let runs = self.machines[node].is_up();
        self.machines[node].lose_power(&mut self.random).expect("the directory can be used");
        if runs {
            self.after_exit(node);
            self.start_soon(node);
        }
        runs
    }

    /// Whether this node may lose its disk: all others run, no other disk has lost data that is not
    /// yet restored, and one voter can be missed.
    pub(super) fn may_lose_disk(&self, node: usize) -> bool {
        let is_available = |other: usize| other == node || self.machines[other].is_up();
        (0..self.machines.len()).all(is_available) && self.are_disks_sound() && self.is_settled()
    }

    fn are_disks_sound(&self) -> bool {
        // A node with a wrong state does not lead, so the others must have all entries.
        self.machines.iter().all(|machine| machine.must_reach.is_none() && !machine.state.is_wrong)
    }

    /// Whether all running nodes have the same configuration, with at least three voters, and no
    /// membership request is pending.
    fn is_settled(&self) -> bool {
        let known: Vec<&Configuration> = self.running().map(|node| node.core().configuration()).collect();
        let has_spare_voter = |one: &&Configuration| !one.is_joint() && one.voters().len() > 2;
        let has_no_pending_request =
            |node: &SimNode<W::Machine>| node.applied() >= self.requested && node.are_members_settled();
        known.first().is_some_and(has_spare_voter)
            && known.iter().all(|one| *one == known[0])
            && self.running().all(has_no_pending_request)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &SimNode<W::Machine>> {
        self.machines.iter().filter_map(|machine| machine.node.as_deref())
    }

    /// Notes that the disk has lost data. Other disks must not lose any before this node has caught
    /// up with all that is committed now.
    fn require_catch_up(&mut self, node: usize) {
        let committed = self.running().map(|node| node.core().committed()).max().unwrap_or(Index::ZERO);
        self.machines[node].must_reach = Some(committed);
    }

    /// Replaces the node's disk with an empty one, and restarts the node.
    pub(super) fn replace_disk(&mut self, node: usize) {
        self.require_catch_up(node);
        self.machines[node].wipe(&mut self.random).expect("the directory can be used");
        self.after_exit(node);
        self.start_soon(node);
    }

    fn flip_a_bit(&mut self, node: usize) -> bool {
        if !self.may_lose_disk(node) || self.machines[node].node.is_none() {
            return false;
        }
        if self.random.once_in(2) {
            self.kill(node);
            self.start_soon(node);
        } else {
            // The node runs on for a while, and may notice the flipped bit or not.
            self.plan_within(SECOND, Event::TargetedFault { node, faults: &[Fault::Kill] });
        }
        let is_hidden = self.settings.scrubs && self.scrub_random.once_in(2);
        let has_flipped = self.machines[node].flip_a_bit(&mut self.random, is_hidden).expect("the files can be read");
        if has_flipped {
            self.require_catch_up(node);
            // The lost data matters most while a node that still has it is unreachable.
            let other = self.random.below(self.machines.len() as u64) as usize;
            self.plan_within(SECOND * 3, Event::TargetedFault { node: other, faults: FAULTS_OF_LEADER });
        }
        has_flipped
    }

    /// Scrubbing is slow, so corruption is often found only by the next start.
    pub(super) fn scrub(&mut self) {
        let node = self.scrub_random.below(self.machines.len() as u64) as usize;
        let is_paused = self.machines[node].paused_until > self.now;
        if let Some(running) = self.machines[node].node.as_mut().filter(|_| !is_paused) {
            self.report.scrub_repairs += running.scrub();
            self.run_turns(node);
        }
        let after = SCRUB_WITHIN * self.scrub_random.below(100) as u32 / 100;
        self.plan(after, Event::Scrub);
    }

    fn transfer(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        self.machines[leader].node.as_ref().expect("the leader runs").transfer();
        self.run_turns(leader);
        if self.random.once_in(2) {
            let after = TARGETED_DELAY_MIN * 2u32.pow(self.random.below(8) as u32);
            self.plan(after, Event::TargetedFault { node: leader, faults: FAULTS_OF_LEADER });
        }
        true
    }

    /// A node that is the leader, or still believes so.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node: &SimNode<W::Machine>| node.core().role() == Role::Leader;
        self.machines.iter().position(|machine| machine.node.as_deref().is_some_and(leads))
    }

    /// Requests another role for a node: voter, learner or removed. The configuration does not
    /// change while a disk may have lost data, since the cluster could then come to depend on a
    /// single other disk.
    fn change_membership(&mut self, node: usize) -> bool {
        let Some(leader) = self.leader() else { return false };
        let (id, now) = (self.machines[node].id, self.configuration_of(leader));
        if !self.are_disks_sound() {
            return false;
        }
        let is_voter = now.voter(id).is_some();
        let places = if is_voter { [Place::Removed, Place::Learner] } else { [Place::Learner, Place::Voter] };
        let is_possible = !is_voter || now.voters().len() > 2 && self.running().all(SimNode::are_members_settled);
        let place = places[self.random.below(2) as usize];
        is_possible && self.request_member(leader, id, place)
    }

    fn configuration_of(&self, node: usize) -> Configuration {
        let running = self.machines[node].node.as_ref();
        running.map(|running| running.core().configuration().clone()).unwrap_or_default()
    }

    /// Requests a role from the leader. Returns false if the leader does not accept the request at
    /// once.
    pub(super) fn request_member(&mut self, leader: usize, id: NodeId, place: Place) -> bool {
        let mut answer = self.machines[leader].node.as_ref().expect("the leader runs").request_member(id, place);
        self.run_turns(leader);
        let requested = answer.try_recv().ok().and_then(Result::ok);
        self.requested = requested.map_or(self.requested, |entry| self.requested.max(entry.index));
        requested.is_some()
    }

    /// Asks the leader to make one removed or demoted node a voter again, and plans the next
    /// attempt. The attempts go on until all nodes are voters.
    pub(super) fn restore_voters(&mut self) {
        self.plan(SECOND / 5, Event::RestoreVoters);
        let Some(leader) = self.leader() else { return };
        let running = self.machines[leader].node.as_ref().expect("the leader runs");
        let is_missing = |id: &NodeId| running.place_of(*id).is_some_and(|place| place != Place::Voter);
        let missing = self.machines.iter().map(|machine| machine.id).find(is_missing);
        if let Some(id) = missing {
            // If the leader refuses, the next attempt repeats the request.
            self.request_member(leader, id, Place::Voter);
        }
    }

    /// Damages or removes the newest checkpoint of a node, and restarts the node. It has to start
    /// from the checkpoint before.
    fn lose_a_checkpoint(&mut self, node: usize) -> bool {
        let Some(running) = self.machines[node].node.as_ref() else { return false };
        let Some(path) = running.spare_checkpoint().expect("the directory can be read") else { return false };
        self.kill(node);
        let is_lost = self.machines[node].lose_a_checkpoint(&path, &mut self.random);
        self.start_soon(node);
        is_lost.expect("the checkpoint exists")
    }

    /// Restarts a node as the other release. If the older one does not support the cluster's
    /// feature level, it refuses to start, and the newer one is started again.
    fn change_release(&mut self, node: usize) -> bool {
        let machine = &mut self.machines[node];
        machine.is_former = !machine.is_former;
        self.kill_and_restart(node)
    }

    /// Copies a node's disk, or replaces the disk with an earlier copy. The copy is put back only
    /// when all other nodes know a later epoch of the disk, since they could not recognise it as
    /// old otherwise.
    fn restore_copy(&mut self, node: usize) -> bool {
        if !self.machines[node].has_copy() {
            let running = self.machines[node].node.as_ref().map(|running| (running.me(), running.epoch()));
            let Some((me, epoch)) = running else { return false };
            if self.random.once_in(2) {
                self.kill(node);
                self.start_soon(node);
            }
            self.machines[node].copy(me, epoch).expect("the files can be copied");
        }
        let others = || (0..self.machines.len()).filter(|other| *other != node);
        let know_later = |me: Member, epoch: Epoch| {
            others().all(|other| self.machines[other].node.as_ref().is_some_and(|node| node.knows_later(me, epoch)))
        };
        if !self.may_lose_disk(node) || !self.machines[node].has_older_copy(know_later) {
            self.plan_within(SECOND, Event::TargetedFault { node, faults: &[Fault::OlderCopy] });
            return false;
        }
        self.require_catch_up(node);
        self.machines[node].restore_copy(&mut self.random).expect("the files can be copied");
        self.after_exit(node);
        self.start_soon(node);
        // The lost data matters most while a node that still has it is unreachable.
        let other = self.random.below(self.machines.len() as u64) as usize;
        self.plan_within(SECOND * 3, Event::TargetedFault { node: other, faults: FAULTS_OF_LEADER });
        true
    }

    /// Draws the duration of a write and its sync.
    pub(super) fn disk_latency(&mut self) -> Duration {
        if let Some(delay) = self.network.fixed_delay {
            return delay / 20;
        }

        let is_slow = !self.is_calm && self.random.once_in(20);
        self.duration_below(if is_slow { SECOND / 4 } else { SECOND / 500 })
    }

    /// Lets no more faults happen, and undoes those that last.
    pub(super) fn begin_calm(&mut self) {
        self.is_calm = true;
        self.end_faults();
        self.restore_voters();
    }

    /// Ends all faults that last, and restarts nodes of the older release as the newer one.
    pub(super) fn end_faults(&mut self) {
        (self.network.loses_one_in, self.network.duplicates_one_in, self.network.delays_one_in) = (0, 0, 0);
        for (from, to) in self.network.cuts.clone() {
            self.heal(from, to);
        }
        for machine in &mut self.machines {
            machine.paused_until = machine.paused_until.min(self.now);
            machine.disk_hangs_until = machine.disk_hangs_until.min(self.now);
            machine.full_until = machine.full_until.min(self.now);
        }
        self.upgrade_all();
    }

    /// Restarts nodes of the older release as the newer one.
    pub(super) fn upgrade_all(&mut self) {
        for node in 0..self.machines.len() {
            if std::mem::take(&mut self.machines[node].is_former) {
                self.kill_and_restart(node);
            }
        }
    }
}
