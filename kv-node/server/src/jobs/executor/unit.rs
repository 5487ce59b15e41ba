//! Keeps a transaction or script whole or absent at the limits of the server.
//!
//! A command that a limit refuses discards the unit. The exception is a script that has written
//! nothing yet: it gets the error, and may catch it.
//!
//! The memory limits are checked once, at the end: the unit is discarded if the state or a database
//! has grown and is above its limit. Meanwhile each op must keep the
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
use kv_store::unstable::memory::Allowance;

use super::draft::Draft;
use crate::command::spec::{Flags, Request};
use crate::replication::errors::reply_to_write;

/// The requests of one job, while they run.
pub(super) struct Unit {
    pub(super) draft: Draft,
    is_transaction: bool,
    allowance: Allowance,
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
    /// The allowance is suspended until the script ends.
    Exempt,
}

impl Unit {
    pub(super) fn begin(mut draft: Draft, is_transaction: bool) -> Self {
        draft.limit_each_op(!is_transaction);
        let allowance = Allowance::new(draft.state(), draft.ceiling_bytes());
        Unit { draft, is_transaction, allowance, script: Script::Counted, was_op: false }
    }

    pub(super) fn begin_script(&mut self, options: Options) {
        if options.are_given {
            self.decide(options.allow_oom);
        } else if self.draft.is_limited() {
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
        let is_above_limit = || self.allowance.refusal(self.draft.state()).is_some();
        let works_at_limit = !request.has_flag(Flags::DENYOOM) || self.was_op && is_above_limit();
        // Only the tip can tell whether a full cache has enough to evict.
        let is_exempt = !self.is_transaction && works_at_limit && !self.draft.will_evict();
        if is_exempt && self.draft.is_limited() {
            self.draft.exempt();
            self.allowance = Allowance::default();
        }
    }

    fn decide(&mut self, is_exempt: bool) {
        self.draft.limit_each_op(false);
        if is_exempt {
            self.draft.exempt();
            self.allowance.suspend(self.draft.state());
            self.script = Script::Exempt;
        } else {
            self.script = Script::Counted;
        }
    }

    pub(super) fn end_script(&mut self) {
        if let Script::Exempt = std::mem::replace(&mut self.script, Script::Counted) {
            self.allowance.resume(self.draft.state());
        }
    }

    /// A limit has refused a command with this error. Returns it as the reply to that command, or
    /// as the error for which the unit is discarded.
    pub(super) fn meet_limit(&self, error: Frame) -> Result<Frame, Frame> {
        if self.is_transaction || self.draft.has_written() { Err(error) } else { Ok(error) }
    }

    /// Returns the draft, or an error if the unit does not fit into a memory limit.
    pub(super) fn end(self) -> Result<Draft, Frame> {
        match self.allowance.refusal(self.draft.state()) {
            None => Ok(self.draft),
            Some(refusal) => Err(reply_to_write(refusal)),
        }
    }
}
