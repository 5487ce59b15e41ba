//! Keeps a transaction or script whole or absent at the limits of the server.
//!
//! A command that a limit refuses discards the unit. The exception is a script that has written
//! nothing yet: it gets the error, and may catch it.
//!
//! The memory limit is checked once, at the end: the unit is discarded if the state has grown and
//! is above the limit. Meanwhile each op must keep the
//! [budget](kv_store::Store::entry_budget_bytes), whatever the flags are. These change the rest, as
//! in Redis:
//!
//! | first line | first write | memory limit |
//! |---|---|---|
//! | `allow-oom` | | does not apply |
//! | other flags | | at the end |
//! | none | can add data (`denyoom`) | that write must fit, and the whole script at the end |
//! | none | cannot, like `DEL` | does not apply, so that a full queue can be drained |
//!
//! A single command is not checked at the end either if it cannot add data, or if it is an op. An
//! op decides by itself whether it works at the limit, as it does outside of a job.

use kv_node_lua::Options;
use kv_node_resp::Frame;
use kv_store::Outcome;
use kv_store::unstable::ReadViewExt;

use super::draft::Draft;
use crate::command::spec::{Flags, Request};
use crate::replication::errors::reply_to_write;

/// The requests of one job, while they run.
pub(super) struct Unit {
    pub(super) draft: Draft,
    is_transaction: bool,
    /// At the end, the state must be within the limit or must not have grown: one of these
    /// suffices.
    sizes_max: Sizes,
    script: Script,
    /// Whether the last command was an op, and not one whose writes only a job can compute.
    pub(super) was_op: bool,
}

/// How the memory limit applies to the running script.
#[derive(Clone, Copy)]
enum Script {
    /// The script's growth counts, or no script runs.
    Counted,
    /// The script's first write decides.
    Undecided,
    /// The limit has not applied since the state had this size.
    Exempt(Sizes),
}

#[derive(Clone, Copy)]
struct Sizes {
    memory_bytes: u64,
    growing_bytes: u64,
}

impl Sizes {
    fn of(draft: &Draft) -> Sizes {
        Sizes { memory_bytes: draft.state().memory_bytes(), growing_bytes: draft.state().growing_bytes() }
    }
}

impl Unit {
    pub(super) fn begin(mut draft: Draft, is_transaction: bool) -> Self {
        draft.limit_each_op(!is_transaction);
        let sizes_max = Sizes { memory_bytes: draft.ceiling_bytes().unwrap_or(u64::MAX), ..Sizes::of(&draft) };
        Unit { draft, is_transaction, sizes_max, script: Script::Counted, was_op: false }
    }

    pub(super) fn begin_script(&mut self, options: Options) {
        if options.are_given {
            self.decide(options.allow_oom);
        } else if self.draft.ceiling_bytes().is_some() {
            self.script = Script::Undecided;
        }
    }

    /// The script has sent this request, and no limit has refused it.
    pub(super) fn script_has_run(&mut self, request: Request<'_>) {
        if let Script::Undecided = self.script
            && request.has_flag(Flags::WRITE)
        {
            self.decide(!request.has_flag(Flags::DENYOOM));
        }
    }

    /// The unit consists of this request, which is no script, and no limit has refused its ops. A
    /// pop that parks a copy still makes the state larger.
    pub(super) fn command_has_run(&mut self, request: Request<'_>) {
        // An op that fits is not exempt: if it is slow, other writes may take its room meanwhile.
        let works_at_limit = !request.has_flag(Flags::DENYOOM) || self.was_op && !self.fits();
        // Only the tip can tell whether a full cache has enough to evict.
        let is_exempt = !self.is_transaction && works_at_limit && !self.draft.will_evict();
        if is_exempt && self.draft.is_limited() {
            self.draft.exempt();
            self.sizes_max.memory_bytes = u64::MAX;
        }
    }

    fn decide(&mut self, is_exempt: bool) {
        self.draft.limit_each_op(false);
        if is_exempt {
            self.draft.exempt();
            self.script = Script::Exempt(Sizes::of(&self.draft));
        } else {
            self.script = Script::Counted;
        }
    }

    pub(super) fn end_script(&mut self) {
        if let Script::Exempt(before) = std::mem::replace(&mut self.script, Script::Counted) {
            let after = Sizes::of(&self.draft);
            let most = &mut self.sizes_max;
            most.memory_bytes =
                most.memory_bytes.saturating_add(after.memory_bytes.saturating_sub(before.memory_bytes));
            most.growing_bytes += after.growing_bytes.saturating_sub(before.growing_bytes);
        }
    }

    /// A limit has refused a command with this error. Returns it as the reply to that command, or
    /// as the error for which the unit is discarded.
    pub(super) fn meet_limit(&self, error: Frame) -> Result<Frame, Frame> {
        if self.is_transaction || self.draft.has_written() { Err(error) } else { Ok(error) }
    }

    /// Returns the draft, or an error if the unit does not fit into the memory limit.
    pub(super) fn end(self) -> Result<Draft, Frame> {
        if self.fits() { Ok(self.draft) } else { Err(reply_to_write(Outcome::OutOfMemory)) }
    }

    fn fits(&self) -> bool {
        let sizes = Sizes::of(&self.draft);
        sizes.memory_bytes <= self.sizes_max.memory_bytes || sizes.growing_bytes <= self.sizes_max.growing_bytes
    }
}
