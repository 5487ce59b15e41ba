//! Keeps what clients read out of the log.
//!
//! A receipt has all replies of its task since the last receipt, because a read must not run again
//! once a write behind it has run. So the replies to reads reach every log and the archive, if a
//! write follows them. Two rules bound that:
//!
//! - A [passenger](Passenger) whose reply is not [small](is_small) is returned.
//! - Behind a read-only job with such a reply, or behind many small replies, the task ends before
//!   its next write. The replies reach the client's node or proxy first, and need no receipt.

use kv_node_resp::{Frame, FrameExt, Protocol};

use super::task::Task;
use crate::jobs::{Item, Job, Passenger};
use crate::node::Node;
use crate::planted::{Mistake, rule};

/// Most bytes of the replies to the reads before a write, and to those behind the last one.
const READS_BYTES_MAX: usize = 4 << 10;

/// The replies to reads that the next receipt of a task would have.
#[derive(Default)]
pub(super) struct PendingReads {
    bytes: usize,
    has_large_reply: bool,
}

impl PendingReads {
    /// The pending reads that a task has from earlier rounds.
    pub(super) fn of(node: &Node, task: &Task) -> PendingReads {
        let mut reads = PendingReads::default();
        if task.receipts().is_some() {
            for (job, reply) in task.jobs().iter().zip(&task.replies).skip(task.receipted_count) {
                reads.add(node, job, reply);
            }
        }
        reads
    }

    /// Counts the reply to a job that has written nothing. That to a script or command that could
    /// have written does not count, or else a pipeline of them would take a round for each.
    pub(super) fn add(&mut self, node: &Node, job: &Job, reply: &Frame) {
        if self.fit_receipt() && (job.is_passenger() || only_reads(node, job)) {
            let bytes = encoded_bytes(reply, job.protocol);
            self.bytes += bytes;
            self.has_large_reply = bytes > Passenger::LOGGED_BYTES_MAX;
        }
    }

    pub(super) fn fit_receipt(&self) -> bool {
        rule(Mistake::LargeReadLogged, !self.has_large_reply && self.bytes <= READS_BYTES_MAX)
    }
}

/// Whether a passenger with this reply may be in a receipt.
pub(super) fn is_small(reply: &Frame, protocol: Protocol) -> bool {
    rule(Mistake::LargeReadLogged, encoded_bytes(reply, protocol) <= Passenger::LOGGED_BYTES_MAX)
}

/// Whether a job cannot write. Unlike [`Job::is_read_only`], it covers transactions such as one
/// with `KEYS`.
pub(super) fn only_reads(node: &Node, job: &Job) -> bool {
    let may_write = |item: &Item| match item {
        Item::Request(request) => node.catalog.resolve(request).command.is_some_and(|command| command.may_write()),
        Item::Reply(_) | Item::Database(_) | Item::ParkAs(_) => false,
    };
    job.is_read_only() || !job.work.items.iter().any(may_write)
}

/// About the length of a reply in a receipt. The memory of a list of short elements is several
/// times that.
fn encoded_bytes(reply: &Frame, protocol: Protocol) -> usize {
    /// The length in a note, and the type and line ends of a frame.
    const OVERHEAD_BYTES: usize = 12;

    match reply {
        Frame::Bulk(bytes) | Frame::Encoded(bytes) => OVERHEAD_BYTES + bytes.len(),
        Frame::Integer(_) | Frame::Null | Frame::NullArray => OVERHEAD_BYTES,
        Frame::Simple(text) => OVERHEAD_BYTES + text.len(),
        // It is far above the limits in any form.
        _ if reply.size_bytes() > Passenger::BYTES_MAX => reply.size_bytes(),
        _ => OVERHEAD_BYTES + reply.to_bytes(protocol).len(),
    }
}
