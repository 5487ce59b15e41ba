//! Submits consecutive writes of a batch, with the small reads before and between them.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame, FrameExt};
use kv_repl::unstable::ReplicaExt;
use kv_store::{Outcome, Space};

use super::{Batch, Step, is_hindered, may_have_run};
use crate::command::spec::Request;
use crate::command::{LONG, LoggedRead, MakeReply, Read, SharedCollections};
use crate::jobs::REPLIES_BYTES_MAX;
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::planning::Pinned;
use crate::replication::staleness::Staleness;
use crate::replication::submit::{WriteResult, entries_of};
use crate::session::invariants::invariant;

/// Most keys that are read by ops in the log before a write, and most cost of these reads. More are
/// cheaper with a barrier and a sync of their own.
const LOGGED_KEYS_MAX: usize = 64;
const LOGGED_COST_MAX: usize = 4096;

const REPLY_LOST: &str = "the command has run, but the replies before it exceed the size limit (--max-request-memory)";

impl Batch<'_> {
    /// Submits the steps before `end`. The reads among them become ops.
    pub(super) async fn write(&mut self, client: &mut Client, end: usize) {
        await_eviction(&client.node, client.database).await;

        let mut ops = Vec::with_capacity(end - self.records.done());
        for (record, request) in self.records.until_mut(end) {
            match &mut record.step {
                Some(Step::Write(write)) => ops.push(mem::take(&mut write.op)),
                Some(Step::Read(read, _)) => {
                    let keys = request.keys().unwrap_or_default();
                    ops.push(read.op(&keys));
                }
                _ => {}
            }
        }

        let own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
        let owners = self.replay.as_ref().and_then(|replay| replay.ownerships(&self.records, client, &ops));
        let ops_count = ops.len();
        let mut stopwatch = client.node.slow.stopwatch();
        let written = client.node.replication.write(ops, owners, client.rules.version).await;
        invariant(written.len() == ops_count, "a write would get no reply, or that of another");

        // None of them was executed for longer than all have taken.
        if client.node.slow.is_slow(stopwatch.lap()) {
            self.log_slow_writes(client, end, &written);
        }
        self.written.entry = written.last().and_then(|last| last.as_ref().ok()).map(|(_, entry)| *entry);
        if let Some((mut own, tracking)) = own.zip(client.tracking.as_mut()) {
            own.entries = entries_of(&written).collect();
            tracking.end_writes(own);
        }

        let outcomes = client.node.replication.outcomes_of(written);
        if let Some(replay) = &self.replay {
            replay.note_outcomes(&self.records, &outcomes);
        }
        let last_run = outcomes.iter().rposition(|outcome| outcome.as_ref().err().is_none_or(may_have_run));
        let records = self.records.until_mut(end);
        let submitted = records.filter(|(record, _)| record.is_pending());
        let mut is_outdated = false;
        for (number, ((record, request), outcome)) in submitted.zip(outcomes).enumerate() {
            let (reply, elements_cost) = match record.step.take() {
                Some(Step::Write(write)) => (write.reply, write.elements_cost),
                Some(Step::Read(read, _)) if Some(number) <= last_run => {
                    let elements_cost = (!read.is_on_strings()).then_some(0);
                    (reply_to(read, request, &client.node), elements_cost)
                }
                // The writes were refused, for example by a full disk. This read needs no disk, so
                // it keeps its step and runs by itself.
                read => {
                    record.step = read;
                    continue;
                }
            };

            match outcome {
                Ok(Outcome::OtherRules) => {
                    record.step = Some(Step::Outdated);
                    is_outdated = true;
                }
                Ok(outcome) => {
                    client.confirm_login();
                    match elements_cost {
                        Some(cost) => record.step = Some(Step::Answer(reply, outcome, cost)),
                        None => record.reply.frame = reply(outcome),
                    }
                }
                Err(refusal) => record.reply.frame = refusal,
            }
        }

        if self.records.skip_done() < end {
            self.make_answers(client).await;
        }
        if is_outdated {
            Box::pin(self.handle_again(client, true)).await;
        }
    }

    /// Logs the requests before `end` whose entries this node has taken long to apply.
    #[cold]
    fn log_slow_writes(&self, client: &Client, end: usize, written: &[WriteResult]) {
        let replica = client.node.backend.replica();
        let submitted = self.records.until(end).filter(|(record, _)| record.is_pending());
        for ((record, request), result) in submitted.zip(written) {
            // A read of elements does its work when its answer is made.
            let is_answered_later = matches!(&record.step, Some(Step::Read(read, _)) if !read.is_on_strings());
            if let Ok((_, entry)) = result
                && !is_answered_later
            {
                client.log_if_slow(replica.map(|replica| replica.apply_time(*entry)).unwrap_or_default(), request);
            }
        }
    }

    /// Makes the replies to logged reads of collections, until they have grown large.
    pub(super) async fn make_answers(&mut self, client: &Client) {
        let node = &client.node;
        let bytes_max = self.memory.copied_bytes + REPLIES_BYTES_MAX;
        let end = self.records.end_of(|step| matches!(step, Step::Answer(..)));

        for (record, request) in self.records.until_mut(end) {
            let Some(Step::Answer(reply, outcome, cost)) = record.step.take() else { continue };
            if cost > LOGGED_COST_MAX && self.memory.permit.is_none() {
                self.memory.permit = Some(node.buffers.admit_read(cost >= LONG).await);
            }

            let lost = || Frame::Refused(Code::Unknown.because(REPLY_LOST).with(Effect::ReplyLost));
            let mut stopwatch = node.slow.stopwatch();
            record.reply.frame =
                if self.memory.copied_bytes <= node.options.request_bytes_max { reply(outcome) } else { lost() };
            client.log_if_slow(stopwatch.lap(), request);
            self.memory.copied_bytes += record.reply.frame.owned_bytes();
            if self.memory.copied_bytes > bytes_max {
                break;
            }
        }
    }

    /// Counts the collections that waiting answers share as memory of the connection. They cost
    /// nothing at first, but may be the last copies by now.
    pub(in crate::session) fn count_shared_collections(&mut self, client: &Client) {
        let mut sizes = HashMap::new();
        let answers = self.records.undone().iter().filter_map(|record| match record.step.as_ref()? {
            Step::Answer(_, Outcome::Transaction { outcomes, .. }, _) => Some(&outcomes[..]),
            Step::Answer(_, outcome, _) => Some(std::slice::from_ref(outcome)),
            _ => None,
        });
        for outcome in answers.flatten() {
            if let Outcome::Value(Some(stored)) = outcome {
                // Versions of one key share most of their memory.
                sizes.insert(stored.created, stored.as_ref().size_bytes() as usize);
            }
        }

        self.memory.report(client, sizes.values().sum());
    }

    /// The end of the writes that the next steps, which are reads, can join to save a barrier.
    pub(super) fn end_of_reads_and_writes(&self, node: &Node) -> Option<usize> {
        let behind = self.records.get(self.records.end_of(|step| matches!(step, Step::Read(_, Staleness::None))))?;
        let can_join =
            matches!(behind.step, Some(Step::Write(_))) && !self.is_state_current(node) && !is_hindered(node);
        can_join.then(|| self.end_of_writes(node)).filter(|end| *end > self.records.done())
    }

    /// The end of the last write that can be submitted together with the next step.
    pub(super) fn end_of_writes(&self, node: &Node) -> usize {
        let mut end = self.records.done();
        let mut read_keys = 0;
        let mut read_cost = 0usize;
        let mut sharing = SharedCollections::default();
        let mut pinned = self.replay.as_ref().map(|_| Pinned::default());

        for (position, record) in (self.records.done()..).zip(self.records.undone()) {
            match &record.step {
                None if self.ends_trip(record) => break,
                None => {}
                Some(Step::Write(write)) => {
                    if write.elements_cost.is_some() {
                        sharing.add_transaction(&write.op, node)
                    } else {
                        sharing.add_write(&write.op, node)
                    }
                    if position > self.records.done()
                        && (sharing.is_full() || node.replication.is_worth_preparing(&write.op))
                    {
                        break;
                    }
                    (end, read_keys, read_cost) = (position + 1, 0, 0);
                }
                // A read behind the last write need not be an op.
                Some(Step::Read(read, _)) => {
                    let request = self.records.request(position);
                    let Some(keys) = read.keys(request).filter(|_| read.can_be_logged()) else { break };
                    (read_keys, read_cost) = (read_keys + keys.len(), read_cost.saturating_add(read.estimate(node)));
                    sharing.add_read(read, keys.len());
                    if read_keys > LOGGED_KEYS_MAX || read_cost > LOGGED_COST_MAX {
                        break;
                    }
                    if pinned.as_mut().is_some_and(|pinned| !pinned.add(read, &keys, node)) {
                        break;
                    }
                }
                Some(Step::Job(_) | Step::Answer(..) | Step::Outdated) => break,
            }
        }
        end
    }
}

pub(super) async fn await_eviction(node: &Node, database: Space) {
    if node.eviction.is_behind(database) {
        Box::pin(node.eviction.catch_up(database)).await;
    }
}

/// Makes the reply to a logged read from the outcome of its op.
pub(crate) fn reply_to(read: Read, request: Request<'_>, node: &Arc<Node>) -> MakeReply {
    let read = LoggedRead::new(read, request.keys().unwrap_or_default());
    let node = Arc::clone(node);
    Box::new(move |outcome| read.reply(outcome, &node))
}
