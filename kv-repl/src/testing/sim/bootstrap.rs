//! Simulates the bootstrap of the cluster. Empty nodes greet all others until one of them founds
//! the cluster. Every node with the bootstrap record sends it to the empty ones.

use std::time::Duration;

use super::{Event, Fault, Simulation, TARGETED_DELAY_MIN, Workload};
use crate::driver::peers::handshake::Relation;
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::types::Member;

/// The longest time between two rounds of greetings of an empty node, and the longest delay of a
/// bootstrap record.
const GREETING_EVERY: Duration = Duration::from_millis(200);

/// Faults that hit the founder just after the bootstrap. `Wipe` is there twice to be more likely.
const FAULTS_OF_FOUNDER: &[Fault] = &[Fault::Wipe, Fault::Wipe, Fault::PowerLoss, Fault::Kill, Fault::Isolation];

impl<W: Workload> Simulation<W> {
    /// Exchanges greetings between an empty node and all others, and founds the cluster if it can.
    /// Otherwise plans the next round.
    pub(super) fn greet_all(&mut self, node: usize, life: u64) {
        if self.machines[node].life != life || self.machines[node].empty.is_none() {
            return;
        }
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.greet(node, other);
            self.greet(other, node);
        }
        let voters = self.machines[node].empty.as_ref().and_then(|empty| empty.bootstrap.voters());
        let Some(configuration) = voters else { return self.plan_within(GREETING_EVERY, Event::Greet { node, life }) };
        let record = BootstrapRecord { configuration, secret: [self.random.draw() as u8; 32] };
        assert!(self.hashes.is_empty(), "node {} founds a second cluster:\n{}", node + 1, self.describe());
        self.report.foundings += 1;
        self.join(node, &record);
        if self.random.once_in(2) {
            let after = TARGETED_DELAY_MIN * 2u32.pow(self.random.below(13) as u32);
            self.plan(after, Event::TargetedFault { node, faults: FAULTS_OF_FOUNDER });
        }
    }

    /// Exchanges greetings on a new connection, and returns the relation of the two nodes as `from`
    /// sees it. `None` if they are separated, or one of them refuses the other.
    fn dial(&mut self, from: usize, to: usize) -> Option<Relation> {
        let is_paused = |node: usize| self.machines[node].paused_until > self.now;
        let is_cut = [(from, to), (to, from)].iter().any(|way| self.network.cuts.contains(way));
        if is_cut || is_paused(from) || is_paused(to) {
            return None;
        }
        self.network.connections += 1;
        let answerer = self.machines[to].identity()?.me;
        let dialer = self.machines[from].identity()?;
        let (me, hello) = (dialer.me, dialer.hello(answerer.id));
        let answering = self.machines[to].identity()?;
        answering.judge(&hello).ok()?;
        let answer = answering.answer(me, self.network.connections);
        self.machines[from].identity()?.judge(&answer).ok()
    }

    fn greet(&mut self, from: usize, to: usize) {
        match self.dial(from, to) {
            Some(Relation::BothEmpty) => {
                let answerer = self.machines[to].me.expect("the peer has answered");
                let empty = self.machines[from].empty.as_mut().expect("the dialing node is empty");
                empty.bootstrap.heard_empty(answerer);
            }
            Some(Relation::PeerEmpty) => {
                let dialer = self.machines[from].identity().expect("the dialing node runs");
                let record = dialer.bootstrap.as_ref().expect("the dialing node has the record").encode();
                let (from, life, after) = (dialer.me, self.machines[to].life, self.duration_below(GREETING_EVERY));
                self.plan(after, Event::ReceiveRecord { from, node: to, life, record });
            }
            Some(Relation::Members | Relation::PeerBootstrapped) | None => {}
        }
    }

    /// An empty node receives the bootstrap record from a peer.
    pub(super) fn receive_record(&mut self, from: Member, node: usize, life: u64, record: &[u8]) {
        let machine = &mut self.machines[node];
        if machine.life == life
            && let Some(empty) = &mut machine.empty
            && let Some(record) = BootstrapRecord::decode(record)
            && empty.identity.accept(from, &record)
        {
            self.join(node, &record);
        }
    }

    /// Makes an empty node a member of the cluster. Its connections end first, so that no peer
    /// still counts it as empty.
    fn join(&mut self, node: usize, record: &BootstrapRecord) {
        self.disconnect_all(node);
        match self.machines[node].join_cluster(record, self.now) {
            Ok(()) => {
                self.connect_all(node);
                self.run_turns(node);
            }
            Err(error) => self.restart_after_error(node, &error.to_string()),
        }
    }
}
