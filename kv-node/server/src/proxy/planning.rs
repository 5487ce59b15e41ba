//! Which writes of a proxy's client are ops, as those of a direct client are. The others are jobs,
//! whose receipts have their replies. Decision 53 has the reasons.
//!
//! | these are jobs | why |
//! |---|---|
//! | scripts, and all else that is a job for a direct client | no op can compute it |
//! | blocking pops | their reply depends on a parked copy, and an attempt that finds nothing is no outcome |
//! | `SCRIPT LOAD` and `FUNCTION`; a transaction with several `PUBLISH` | their ops or replies depend on more of the node than an entry says |
//! | a write behind the read of a collection of over 16 KiB; a transaction that reads as much at once, or 256 KiB in all | the outcome would pin these keys, while a receipt has only the replies |
//! | ops of over 12 MiB | a job may span entries |
//! | a transaction with a refused command | the digest in its label would vouch for a command that was never allowed |

use bytes::Bytes;
use kv_store::unstable::kind_of_op;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::command::Read;
use crate::command::slots::uses_data;
use crate::command::spec::{Flags, Group, Handling, Request, Resuming, Spec};
use crate::node::Node;
use crate::node::client::{Client, Planning};

/// Most bytes of the ops in one entry. A job may span entries.
pub(crate) const OPS_BYTES_MAX: usize = 12 << 20;

/// What a handler has chosen, beyond what its request says. The entry has it, because another node
/// may have to make the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Choices {
    /// For a transaction, a digest of what each of its commands has become.
    parts: u16,
    /// For `PUBLISH`, or a transaction with one.
    pub(crate) receivers_count: Option<u32>,
}

impl Choices {
    /// Adds a command of a transaction, with its op if it writes, and the number of the ops so far.
    pub(crate) fn add_part(&mut self, write: Option<&[u8]>, ops_count: usize) {
        let part = [write.map_or(u8::MAX, kind_of_op), ops_count as u8];
        self.parts = xxh3_64_with_seed(&part, self.parts.into()) as u16;
    }

    /// Says which outcomes the reply to this op expects.
    pub(crate) fn shape(self, op: &[u8]) -> u16 {
        self.parts ^ u16::from(kind_of_op(op))
    }
}

/// Whether a client is behind a proxy, and needs a receipt for this write. Administrative commands
/// are not resumed, so they need none.
pub(crate) fn write_needs_job(client: &Client, request: Request<'_>, op: &[u8]) -> bool {
    if !client.is_behind_proxy() || request.has_flag(Flags::ADMIN) || client.is_repeating() {
        return false;
    }

    // Whether these have an op at all depends on the memory and the settings of a node.
    let loads_scripts = request.command.is_some_and(|command| command.group == Group::Scripting);
    client.planning == Planning::AsJob || loads_scripts || op.len() > OPS_BYTES_MAX
}

/// Whether a command is [repeated](Planning::Repeated), and its handler only plans. Any other
/// handler could act or report now, so its user must still be allowed to call it.
pub(crate) fn needs_no_check(client: &Client, command: &Spec) -> bool {
    let is_on_data =
        || uses_data(command) && command.group != Group::Scripting && Resuming::of_command(command) != Resuming::Never;
    client.is_repeating() && (is_on_data() || command.handling.contains(Handling::RUNS_QUEUED))
}

/// Bounds what the kept outcomes of logged reads pin on every node, as far as this node's state
/// tells.
#[derive(Default)]
pub(crate) struct Pinned {
    bytes: u64,
}

impl Pinned {
    /// The limit for one read, and for all of a submission or transaction.
    const READ_BYTES_MAX: u64 = 16 << 10;
    const BYTES_MAX: u64 = 256 << 10;

    /// Returns whether this read fits too.
    pub(crate) fn add(&mut self, read: &Read, keys: &[Bytes], node: &Node) -> bool {
        let bytes = node.backend.with_state(|state| read.logged_bytes(keys, state));
        self.bytes += bytes;
        bytes <= Pinned::READ_BYTES_MAX && self.bytes <= Pinned::BYTES_MAX
    }
}
