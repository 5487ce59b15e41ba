//! The simulated network: connections, and the messages that are lost, duplicated, delayed or cut
//! off.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

use super::{Event, Fault, Random, Simulation, Workload};
use crate::codec::{Frame, FrameCodec};
use crate::driver::peers::connection::PeerEvent;
use crate::levels::LEVEL_MAX;
use crate::message::Message;
use crate::types::{Member, NodeId};

pub(super) struct Network {
    /// For messages that have random choices of their own.
    random: Random,
    /// The number of the last connection.
    pub(super) connections: u64,
    /// Pairs of nodes. Messages from the first do not reach the second.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// One in so many messages is lost, duplicated or delayed; 0 for none.
    pub(super) loses_one_in: u64,
    pub(super) duplicates_one_in: u64,
    pub(super) delays_one_in: u64,
    /// The delay of every reply with a clock, instead of a random one. Scenarios set it.
    pub(super) clock_reply_delay: Option<Duration>,
    /// The delay of every message, instead of a random one. Disks are then much faster than that.
    pub(super) fixed_delay: Option<Duration>,
    /// Whether messages that meet a cut are queued until it heals, as in the buffers of a
    /// connection. Otherwise they are lost.
    pub(super) queues_at_cuts: bool,
    pub(super) queued: Vec<QueuedMessage>,
    /// Messages that arrive when their receiver next becomes the leader. Replies among them answer
    /// requests of an earlier term.
    pub(super) outdated: Vec<QueuedMessage>,
}

impl Network {
    pub(super) fn new(seed: u64) -> Network {
        Network {
            random: Random::new(!seed),
            connections: 0,
            cuts: BTreeSet::new(),
            loses_one_in: 0,
            duplicates_one_in: 0,
            delays_one_in: 0,
            clock_reply_delay: None,
            fixed_delay: None,
            queues_at_cuts: seed % 3 == 1,
            queued: Vec::new(),
            outdated: Vec::new(),
        }
    }
}

/// A message that is queued until a cut heals.
pub(super) struct QueuedMessage {
    from: usize,
    to: usize,
    event: Event,
    is_call: bool,
}

/// The longest delay of most messages.
const DELAY: Duration = Duration::from_micros(600);
/// The longest delay of most delayed messages.
const DELAY_MAX: Duration = Duration::from_millis(400);
/// The longest delay of the others. Several terms may pass meanwhile.
const LONG_DELAY_MAX: Duration = Duration::from_secs(5);

/// When a node dials a peer again, after their connection has ended. Later attempts are left out.
const REDIALS_MS: [u64; 3] = [1, 21, 61];

/// Encodes and decodes a message. The receiver must not share memory with the sender, whose entries
/// may lie in a map of its files.
fn encode_and_decode(message: Message) -> Message {
    let mut wire = BytesMut::new();
    FrameCodec::default().encode(Frame::Message(message), &mut wire).expect("what the core sends fits in a frame");
    match FrameCodec::default().decode(&mut wire) {
        Ok(Some(Frame::Message(message))) => message,
        other => panic!("a message was changed by its encoding: {other:?}"),
    }
}

impl<W: Workload> Simulation<W> {
    /// Sends a message. The network may lose, duplicate or delay it.
    pub(super) fn transmit(&mut self, from: usize, me: Member, to: NodeId, message: Message) {
        // It only changes what a removed node tells its clients, and there they ask others anyway.
        // Without it, seeds in which nodes are removed stay as they are.
        if matches!(message, Message::Removed(_)) {
            return;
        }
        // What happens to messages with clocks has random choices of its own. They are sent every
        // second, and would change everything else that a seed does.
        let has_clock = matches!(message, Message::ReadClock(_) | Message::ReadClockReply(_));
        if has_clock {
            std::mem::swap(&mut self.random, &mut self.network.random);
        }
        self.transmit_or_lose(from, me, to, message);
        if has_clock {
            std::mem::swap(&mut self.random, &mut self.network.random);
        }
    }

    fn transmit_or_lose(&mut self, from: usize, me: Member, to: NodeId, message: Message) {
        let to = to.get() as usize - 1;
        self.report.messages += 1;

        // Raft copes with any network. Programs count on their connection, which delivers each
        // message once unless it ends.
        let is_call = matches!(message, Message::Call(_) | Message::CallReply(_));
        if self.network.cuts.contains(&(from, to)) {
            self.report.cut_off += 1;
            if self.network.queues_at_cuts || is_call {
                let event = self.arrival(me, to, message);
                self.network.queued.push(QueuedMessage { from, to, event, is_call });
            }
            return;
        }
        if !self.can_connect(from, to) {
            return;
        }
        if !is_call && self.happens(self.network.loses_one_in) {
            self.report.count(Fault::Loss);
            return;
        }
        if !is_call && self.happens(self.network.duplicates_one_in) {
            self.report.count(Fault::Duplication);
            self.schedule_delivery(me, to, message.clone());
        }
        self.schedule_delivery(me, to, message);
    }

    fn schedule_delivery(&mut self, from: Member, to: usize, message: Message) {
        let fixed = self.network.clock_reply_delay.filter(|_| matches!(message, Message::ReadClockReply(_)));
        let event = self.arrival(from, to, message);
        if let Some(delay) = fixed.or(self.network.fixed_delay) {
            return self.plan(delay, event);
        }
        let is_late = self.happens(self.network.delays_one_in);
        if is_late {
            self.report.count(Fault::Delay);
        }
        let is_very_late = is_late && self.random.once_in(10);
        let bound = if is_very_late { LONG_DELAY_MAX } else { DELAY_MAX };
        let after = self.duration_below(if is_late { bound } else { DELAY });
        self.plan(after, event);
    }

    /// The arrival of a message that is sent now. It is void if the receiver restarts before.
    fn arrival(&self, from: Member, to: usize, message: Message) -> Event {
        let message = encode_and_decode(message);
        let event = Box::new(PeerEvent::Message { from, message });
        Event::Arrive { node: to, life: self.machines[to].life, event }
    }

    fn happens(&mut self, once_in: u64) -> bool {
        once_in > 0 && self.random.once_in(once_in)
    }

    pub(super) fn connect_all(&mut self, node: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.connect(node, other);
            self.connect(other, node);
        }
    }

    /// Connects `from` to `to`, unless the way is cut or one of them would refuse.
    pub(super) fn connect(&mut self, from: usize, to: usize) {
        if !self.can_connect(from, to) || self.network.cuts.contains(&(from, to)) {
            return;
        }
        let peer = self.machines[to].me.expect("the peer runs");
        self.network.connections += 1;
        let connection = self.network.connections;
        self.notify(from, PeerEvent::Connected { peer, connection, level_max: LEVEL_MAX });
        let nodes = self.machines[from].node.as_ref().zip(self.machines[to].node.as_ref());
        if let Some((dialer, peer)) = nodes {
            dialer.note_client_address(peer);
        }
        if let Some(greeting) = nodes.and_then(|(dialer, peer)| dialer.greeting_to(peer)) {
            self.notify(to, greeting);
        }
    }

    /// Whether both nodes run, and belong to the same cluster.
    fn can_connect(&self, one: usize, other: usize) -> bool {
        let Some((one, other)) = self.machines[one].node.as_ref().zip(self.machines[other].node.as_ref()) else {
            return false;
        };
        one.identity.bootstrap == other.identity.bootstrap
    }

    pub(super) fn disconnect_all(&mut self, node: usize) {
        let Some(peer) = self.machines[node].me else { return };
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.disconnect(other, peer, Duration::MAX);
        }
    }

    /// Ends the connection of a node to a peer. Its attempts to connect again fail for a while.
    pub(super) fn disconnect(&mut self, node: usize, peer: Member, failing_for: Duration) {
        self.notify(node, PeerEvent::Disconnected { peer });
        let life = self.machines[node].life;
        for after in REDIALS_MS.map(Duration::from_millis).into_iter().filter(|after| *after < failing_for) {
            self.plan(after, Event::Arrive { node, life, event: Box::new(PeerEvent::Unreachable { peer: peer.id }) });
        }
    }

    /// Reports a new or ended connection to a node. Reports arrive in the order of their causes.
    fn notify(&mut self, node: usize, event: PeerEvent) {
        let life = self.machines[node].life;
        self.plan(Duration::ZERO, Event::Arrive { node, life, event: Box::new(event) });
    }

    /// Cuts the way from one node to another for a while. Half of the time the sender notices, and
    /// its connection ends.
    pub(super) fn cut(&mut self, from: usize, to: usize, duration: Duration) {
        if !self.network.cuts.insert((from, to)) {
            return;
        }
        if let Some(peer) = self.machines[to].me.filter(|_| self.random.once_in(2)) {
            self.disconnect(from, peer, duration);
        }
        self.plan(duration, Event::Heal { from, to });
    }

    /// Ends a cut, delivers the messages queued there, and connects the nodes again.
    pub(super) fn heal(&mut self, from: usize, to: usize) {
        if self.network.cuts.remove(&(from, to)) {
            let arriving: Vec<QueuedMessage> =
                self.network.queued.extract_if(.., |message| (message.from, message.to) == (from, to)).collect();
            for message in arriving {
                if !message.is_call && self.random.once_in(2) {
                    self.network.outdated.push(message);
                } else {
                    self.plan(Duration::ZERO, message.event);
                }
            }
            self.connect(from, to);
        }
    }

    /// Delivers outdated messages to a new leader.
    pub(super) fn deliver_outdated(&mut self, leader: usize) {
        let arriving: Vec<QueuedMessage> =
            self.network.outdated.extract_if(.., |message| message.to == leader).collect();
        arriving.into_iter().for_each(|message| self.plan_within(DELAY, message.event));
    }
}
