//! Ends a submission of a proxy's client where its
//! [allowance](crate::proxy::attachment::allowances) ends.
//!
//! This counts while the requests are admitted, because a batch cannot stop between all its steps.

use kv_store::Outcome;
use kv_store::unstable::description::whole_outcome;

use crate::command::spec::{Handling, Request};
use crate::node::client::Client;
use crate::proxy::attachment::allowances::Allowance;
use crate::session::batch::{Batch, Record, Step};

/// About what a node keeps with an encoded result, and with one that shares memory with the store.
const ENCODED_NOTE_BYTES: usize = 12;
const SHARED_NOTE_BYTES: usize = 160;
/// So many records before a write are taken for reads that are logged with it.
const LOGGED_COUNT_MAX: usize = 64;

impl Batch<'_> {
    /// Whether the next request may write, and has to wait until the proxy has the replies so far.
    pub(crate) fn exceeds_allowance(&self, client: &Client, request: Request<'_>) -> bool {
        let Some(attachment) = client.attachment().filter(|_| self.kept_bytes > 0) else { return false };
        let may_write = match &client.transaction {
            Some(_) => request.has_handling(Handling::RUNS_QUEUED),
            None => request.command.is_some_and(|command| command.may_write()),
        };
        if !may_write {
            return false;
        }

        // The rest of the batch is probably like its start.
        let pending_count = (self.records.len() - self.ready.end).max(1);
        let rest_count = self.requests.len() - self.records.len();
        let wanted_bytes = self.kept_bytes + self.kept_bytes.div_ceil(pending_count).saturating_mul(rest_count);
        !attachment.allowance.lock().covers(self.kept_bytes, wanted_bytes)
    }

    /// Whether it has admitted writes that have not run yet.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self.records[self.ready.end..].iter().any(Record::has_kept_result)
    }

    /// Counts the last request if it writes, with the reads before it.
    pub(crate) fn count_kept_bytes(&mut self, client: &Client) {
        let Some(attachment) = client.attachment() else { return };
        let Some((last, earlier)) = self.records.split_last() else { return };
        let is_followed = self.records.len() < self.requests.len();
        if !is_followed || !last.has_kept_result() {
            return;
        }

        let allowance = attachment.allowance.lock();
        let before = earlier[self.done.min(earlier.len())..].iter().rev().take(LOGGED_COUNT_MAX);
        let reads = before.take_while(|record| !record.has_kept_result());
        let reads = reads.filter(|record| matches!(record.step, Some(Step::Read(..))));
        self.kept_bytes += reads.chain([last]).map(|record| record.expected_bytes(&allowance)).sum::<usize>();
    }

    /// Tells the allowance how large the outcomes of the next steps have turned out.
    pub(crate) fn note_outcomes<E>(&self, client: &Client, outcomes: &[Result<Outcome, E>]) {
        let Some(attachment) = client.attachment().filter(|_| self.requests.len() > 1) else { return };
        let mut allowance = attachment.allowance.lock();
        let submitted = self.records[self.done..].iter().filter(|record| record.is_pending());

        for (record, outcome) in submitted.zip(outcomes) {
            let bytes = match outcome {
                Ok(outcome) if whole_outcome::shares_much(outcome) => {
                    SHARED_NOTE_BYTES + whole_outcome::size_bytes(outcome) as usize
                }
                Ok(outcome) => ENCODED_NOTE_BYTES + outcome.encoded_bytes(),
                Err(_) => continue,
            };
            record.note_result(&mut allowance, bytes);
        }
    }
}

impl Record {
    /// The nodes keep so many bytes of its result.
    pub(crate) fn note_result(&self, allowance: &mut Allowance, bytes: usize) {
        if let Some(command) = self.reply.command {
            allowance.note_result(command, bytes / self.commands_count());
        }
    }

    fn expected_bytes(&self, allowance: &Allowance) -> usize {
        self.reply.command.map_or(0, |command| allowance.expected_bytes(command) * self.commands_count())
    }

    /// The result of a transaction grows with its length.
    fn commands_count(&self) -> usize {
        self.executed.as_ref().map_or(1, |executed| executed.commands.len().max(1))
    }
}
