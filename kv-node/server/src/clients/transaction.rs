//! The transaction that a connection has open.

use std::sync::Arc;

use bytes::Bytes;
use kv_store::Space;
use tokio::sync::Semaphore;

use crate::command::spec::{CommandError, Flags, Spec};

/// Most bytes of the requests of a transaction. More could not be replicated.
const BYTES_MAX: usize = kv_repl::COMMAND_BYTES_MAX;

/// The requests between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) requests: Vec<Vec<Bytes>>,
    bytes: usize,
    /// The memory of the batches that its requests came in.
    pub(crate) held_bytes: usize,
    /// Whether a request may change the state.
    pub(crate) writes: bool,
    /// Whether a request [needs room](Spec::needs_room).
    pub(crate) needs_room: bool,
    /// Whether a request other than a script may make the data larger.
    pub(crate) adds_data: bool,
    /// The [turns](super::threads::Threads::turns_for) of which `EXEC` needs one, for its requests.
    pub(crate) turns: Option<Arc<Semaphore>>,
    /// Whether a request has a line in the audit log.
    pub(crate) is_audited: bool,
    /// Whether a request was refused, so that nothing will be executed.
    pub(crate) is_refused: bool,
    /// The database of its last valid `SELECT`.
    pub(crate) selected: Option<Space>,
    /// In a sharded cluster: the slots of its requests.
    pub(crate) slots: UsedSlots,
}

/// The slots of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum UsedSlots {
    #[default]
    None,
    One(u16),
    Several,
}

impl UsedSlots {
    pub(crate) fn with(self, slot: u16) -> UsedSlots {
        if [UsedSlots::None, UsedSlots::One(slot)].contains(&self) { UsedSlots::One(slot) } else { UsedSlots::Several }
    }

    pub(crate) fn and(self, other: UsedSlots) -> UsedSlots {
        match other {
            UsedSlots::None => self,
            UsedSlots::One(slot) => self.with(slot),
            UsedSlots::Several => other,
        }
    }
}

impl Transaction {
    /// The number of requests so far.
    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Keeps a request, which is valid, for `EXEC`.
    pub(crate) fn queue(&mut self, request: &[Bytes], command: &Spec) -> Result<(), CommandError> {
        self.bytes += request.iter().map(Bytes::len).sum::<usize>();
        if self.bytes > BYTES_MAX {
            self.is_refused = true;
            self.requests.clear();
            self.writes = false;
            return Err(CommandError::other(format!("ERR the transaction exceeds the limit of {BYTES_MAX} bytes")));
        }
        self.requests.push(request.to_vec());
        self.writes |= command.may_write();
        self.needs_room |= command.needs_room();
        self.adds_data |= command.flags.contains(Flags::DENYOOM);
        Ok(())
    }
}
