//! Ends a submission of a proxy's client where its
//! [allowance](crate::proxy::attachment::allowances) ends.
//!
//! This counts while the requests are admitted, because a batch cannot stop between all its steps.

use kv_store::Outcome;
use kv_store::unstable::description::whole_outcome;

use super::Replay;
use crate::command::spec::{Handling, Request};
use crate::node::client::Client;
use crate::proxy::attachment::allowances::Allowance;
use crate::session::batch::{Record, Records, Step};

/// About what a node keeps with an encoded result, and with one that shares memory with the store.
const ENCODED_NOTE_BYTES: usize = 12;
const SHARED_NOTE_BYTES: usize = 160;
/// So many records before a write are taken for reads that are logged with it.
const LOGGED_COUNT_MAX: usize = 64;

impl Replay {
    /// Whether the next request may write, and has to wait until the proxy has the replies so far.
    pub(crate) fn exceeds_allowance(&self, records: &Records<'_>, client: &Client, request: Request<'_>) -> bool {
        let may_write = || match &client.transaction {
            Some(_) => request.has_handling(Handling::RUNS_QUEUED),
            None => request.command.is_some_and(|command| command.may_write()),
        };
        if self.kept_bytes == 0 || !may_write() {
            return false;
        }

        // The rest of the batch is probably like its start.
        let pending_count = (records.len() - records.answered_count()).max(1);
        let rest_bytes = self.kept_bytes.div_ceil(pending_count).saturating_mul(records.unadmitted().len());
        !self.attachment.allowance.lock().covers(self.kept_bytes, self.kept_bytes + rest_bytes)
    }

    /// All admitted writes have run.
    pub(crate) fn begin_submission(&mut self) {
        self.kept_bytes = 0;
    }

    /// The writes that have waited for an acknowledgment go on.
    pub(crate) fn continue_submission(&self) {
        self.attachment.allowance.lock().go_on();
    }

    /// Counts the last request if it writes, with the reads before it.
    pub(crate) fn count_kept_bytes(&mut self, records: &Records<'_>) {
        let Some((last, earlier)) = records.undone().split_last() else { return };
        if records.unadmitted().is_empty() || !last.has_kept_result() {
            return;
        }

        let allowance = self.attachment.allowance.lock();
        let before = earlier.iter().rev().take(LOGGED_COUNT_MAX).take_while(|record| !record.has_kept_result());
        for record in before.filter(|record| matches!(record.step, Some(Step::Read(..)))).chain([last]) {
            let command_bytes = record.reply.command.map_or(0, |command| allowance.expected_bytes(command));
            self.kept_bytes += command_bytes * commands_count(record);
        }
    }

    /// Tells the allowance how large the outcomes of the next steps have turned out.
    pub(crate) fn note_outcomes<E>(&self, records: &Records<'_>, outcomes: &[Result<Outcome, E>]) {
        if records.requests.len() == 1 {
            return;
        }

        let mut allowance = self.attachment.allowance.lock();
        for (record, outcome) in records.undone().iter().filter(|record| record.is_pending()).zip(outcomes) {
            let bytes = match outcome {
                Ok(outcome) if whole_outcome::shares_much(outcome) => {
                    SHARED_NOTE_BYTES + whole_outcome::size_bytes(outcome) as usize
                }
                Ok(outcome) => ENCODED_NOTE_BYTES + outcome.encoded_bytes(),
                Err(_) => continue,
            };
            note_result(&mut allowance, record, bytes);
        }
    }

    /// The nodes keep so many bytes of the reply to a job.
    pub(crate) fn note_result(&self, record: &Record, bytes: usize) {
        note_result(&mut self.attachment.allowance.lock(), record, bytes);
    }
}

fn note_result(allowance: &mut Allowance, record: &Record, bytes: usize) {
    if let Some(command) = record.reply.command {
        allowance.note_result(command, bytes / commands_count(record));
    }
}

/// The result of a transaction grows with its length.
fn commands_count(record: &Record) -> usize {
    record.executed.as_ref().map_or(1, |executed| executed.commands.len().max(1))
}
