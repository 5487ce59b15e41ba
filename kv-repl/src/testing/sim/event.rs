//! What can happen in a run.

use bytes::Bytes;

use super::Fault;
use crate::driver::peers::connection::PeerEvent;
use crate::types::Member;

/// An event of the simulation. The `life` is that of the machine when the event was planned; the
/// event is void if the machine has started or ended a process since.
pub(super) enum Event {
    /// The node runs its event loop, because a timer is due.
    Turn { node: usize, life: u64 },
    /// The node's disk carries out the queued writes, and syncs.
    Disk { node: usize, life: u64 },
    /// A message or a change of connection reaches the node.
    Arrive { node: usize, life: u64, event: Box<PeerEvent> },
    /// The node's process starts.
    Start { node: usize },
    /// A client sends its next operation.
    Client { client: usize },
    /// The leader takes the next step of the script that this client waits for.
    ScriptStep { client: usize, operation: u64 },
    /// A node gets a burst of commands.
    Noise,
    /// A node gets a command with a TTL.
    Lease,
    /// A node gets a command that publishes a message.
    #[cfg(feature = "store")]
    Publish,
    /// A client stops waiting for the answer to this operation.
    GiveUp { client: usize, operation: u64 },
    /// A random fault happens, at a random node or the leader.
    Fault,
    /// The state of a random node becomes wrong.
    WrongState,
    /// One of these faults hits this node, at a moment when its work is incomplete.
    TargetedFault { node: usize, faults: &'static [Fault] },
    /// A node without a bootstrap record greets the others.
    Greet { node: usize, life: u64 },
    /// A node without a bootstrap record receives one from a peer.
    ReceiveRecord { from: Member, node: usize, life: u64, record: Bytes },
    /// Messages pass from one node to the other again.
    Heal { from: usize, to: usize },
    /// A random node writes a checkpoint.
    Checkpoint,
    /// A random node verifies a part of its disk.
    Scrub,
    /// The leader is asked to make every node a voter.
    RestoreVoters,
}
