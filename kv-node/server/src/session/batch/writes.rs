//! Submits consecutive writes of a batch, or its work for the executor.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame};
use kv_repl::Role;
use kv_store::Outcome;

use super::{Batch, Step};
use crate::clients::buffers::{Buffer, Share};
use crate::command::slots::is_moving;
use crate::command::{LONG, LoggedRead, Read, Sharing, Write};
use crate::jobs::trace::{JobTrace, Trace};
use crate::jobs::{Job, REPLIES_BYTES_MAX};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors;
use crate::replication::levels::Feature;
use crate::spec::Request;

/// Most keys that are read by ops in the log between two writes, and most cost of these reads. More
/// are cheaper with a barrier and a sync of their own.
const LOGGED_KEYS_MAX: usize = 64;
const LOGGED_COST_MAX: usize = 4096;

const REPLY_LOST: &str = "the command has run, but the replies before it exceed the size limit (--max-request-memory)";

const TOO_MANY_REPLIES: &str =
    "ERR the replies before this one exceed the size limit (--max-request-memory); nothing was written";

impl Batch<'_> {
    /// Submits all writes up to the next step of another kind. Reads between them become ops.
    pub(super) async fn write(&mut self, client: &mut Client) {
        await_eviction(&client.node).await;
        let end = self.end_of_writes(&client.node);

        let mut ops = Vec::with_capacity(end - self.done);
        for (record, request) in self.records[self.done..end].iter_mut().zip(&self.requests[self.done..]) {
            if let Some(Step::Read(read, _)) = record.step.take_if(|step| matches!(step, Step::Read(..))) {
                record.step = Some(Step::Write(logged(read, request.get(), &client.node)));
            }
            if let Some(Step::Write(write)) = &mut record.step {
                ops.push(mem::take(&mut write.op));
            }
        }

        let mut own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
        let entries = own.as_mut().map(|own| &mut own.entries);
        let outcomes = client.node.replication.submit_with_entries(ops, client.rules.version, entries).await;
        if let Some((own, tracking)) = own.zip(client.tracking.as_mut()) {
            tracking.end_writes(own);
        }

        let mut outcomes = outcomes.into_iter();
        let mut is_outdated = false;
        for record in &mut self.records[self.done..end] {
            let Some(Step::Write(write)) = record.step.take() else { continue };
            match outcomes.next().expect("one outcome for each op") {
                Ok(Outcome::OtherRules) => {
                    record.step = Some(Step::Outdated);
                    is_outdated = true;
                }
                Ok(outcome) => {
                    client.confirm_login();
                    match write.elements_cost {
                        Some(cost) => record.step = Some(Step::Answer(write.reply, outcome, cost)),
                        None => record.reply.frame = (write.reply)(outcome),
                    }
                }
                Err(refusal) => record.reply.frame = refusal,
            }
        }

        if self.skip_done() < end {
            self.make_answers(client).await;
        }
        if is_outdated {
            Box::pin(self.handle_again(client, true)).await;
        }
    }

    /// Makes the replies to logged reads of collections, until they have grown large.
    pub(super) async fn make_answers(&mut self, client: &Client) {
        let node = &client.node;
        let bytes_max = self.copied_bytes + REPLIES_BYTES_MAX;
        let end = self.end_of(|step| matches!(step, Step::Answer(..)));

        for record in &mut self.records[self.done..end] {
            let Some(Step::Answer(reply, outcome, cost)) = record.step.take() else { continue };
            if cost > LOGGED_COST_MAX && self.permit.is_none() {
                self.permit = Some(node.buffers.admit_read(cost >= LONG).await);
            }

            let lost = || Frame::Refused(Code::Unknown.because(REPLY_LOST).with(Effect::ReplyLost));
            record.reply.frame =
                if self.copied_bytes <= node.options.request_bytes_max { reply(outcome) } else { lost() };
            self.copied_bytes += record.reply.frame.owned_bytes();
            if self.copied_bytes > bytes_max {
                break;
            }
        }
    }

    /// Counts the collections that waiting answers share as memory of the connection. They cost
    /// nothing at first, but may be the last copies by now.
    pub(in crate::session) fn count_shared_collections(&mut self, client: &Client) {
        let mut sizes = HashMap::new();
        let answers = self.records[self.done..].iter().filter_map(|record| match record.step.as_ref()? {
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

        let new = || Share::new(&client.node.buffers, &client.connection, Buffer::Batch);
        self.share.get_or_insert_with(new).set(sizes.values().sum());
    }

    /// The end of the steps that can be submitted together with the first one, which is a write.
    fn end_of_writes(&self, node: &Node) -> usize {
        let mut end = self.done;
        let mut read_keys = 0;
        let mut read_cost = 0usize;
        let mut sharing = Sharing::default();

        for (position, record) in (self.done..).zip(&self.records[self.done..]) {
            match &record.step {
                None => {}
                Some(Step::Write(write)) => {
                    if write.elements_cost.is_some() {
                        sharing.add_transaction(&write.op)
                    } else {
                        sharing.add_write(&write.op)
                    }
                    if position > self.done && (sharing.is_full() || node.replication.is_worth_preparing(&write.op)) {
                        break;
                    }
                    (end, read_keys, read_cost) = (position + 1, 0, 0);
                }
                // Only a read between two writes has to be an op.
                Some(Step::Read(read, _)) => {
                    let request = self.requests[position].get();
                    let Some(keys) = read.keys(request).filter(|_| read.can_be_logged(node)) else { break };
                    (read_keys, read_cost) = (read_keys + keys.len(), read_cost.saturating_add(read.estimate(node)));
                    sharing.add_read(read, keys.len());
                    if read_keys > LOGGED_KEYS_MAX || read_cost > LOGGED_COST_MAX {
                        break;
                    }
                }
                Some(Step::Job(_) | Step::Answer(..) | Step::Outdated) => break,
            }
        }
        end
    }

    /// Gives consecutive jobs to the executor, until the replies have grown large.
    pub(super) async fn execute(&mut self, client: &mut Client) {
        let end = self.end_of(|step| matches!(step, Step::Job(_)));

        // The leader knows the permissions of the user, but not how this connection has logged in.
        if !client.login.is_certain() && client.node.replication.has(Feature::Settings) {
            if let Err(error) = client.node.backend.barrier().await {
                let refusal = errors::write_error(&client.node.replication, errors::for_write(error));
                return self.refuse_until(end, &refusal);
            }
            Box::pin(self.handle_again(client, false)).await;
            if !client.needs_auth {
                client.confirm_login();
            }
            return;
        }

        await_eviction(&client.node).await;
        let mut jobs = Vec::with_capacity(end - self.done);
        for record in &mut self.records[self.done..end] {
            if let Some(Step::Job(work)) = &mut record.step {
                let protocol = record.reply.protocol;
                let login = &client.login;
                jobs.push(Job { work: mem::take(work), protocol, user: login.user.clone(), user_since: login.since });
            }
        }
        let jobs: Arc<[Job]> = jobs.into();

        let mut own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
        let mut frames = if self.copied_bytes > client.node.options.request_bytes_max {
            vec![Frame::error(TOO_MANY_REPLIES); jobs.len()]
        } else {
            client.node.jobs.execute_some(&jobs).await
        };

        // A later request of the batch may have ended the tracking.
        let traced = frames.iter_mut().zip(&*jobs).filter(|(_, job)| job.work.trace != Trace::None);
        let traces: Vec<_> = traced.filter_map(|(reply, _)| JobTrace::split_off(reply)).collect();
        if let Some(tracking) = &mut client.tracking {
            // The invalidations for its own writes must leave with the replies.
            if client.node.backend.role() != Role::Leader {
                client.node.pubsub.catch_up_with_cluster().await;
            }
            own.iter_mut().for_each(|own| own.entries.extend(traces.iter().filter_map(|trace| trace.written_at)));
            tracking.note_script_reads(&client.node.pubsub, traces);
            own.into_iter().for_each(|own| tracking.end_writes(own));
        }

        // A job stays a step if it has not run yet, or has met a hand-over that is over by now.
        let repeats = frames.iter().any(is_moving) && Box::pin(Batch::may_repeat_jobs(client)).await;
        let mut frames = frames.into_iter();
        for (record, job) in self.records[self.done..end].iter_mut().filter(|record| record.is_pending()).zip(&*jobs) {
            match frames.next().filter(|reply| !(repeats && is_moving(reply))) {
                Some(reply) => {
                    self.copied_bytes += reply.size_bytes();
                    record.end_with(reply);
                }
                None => record.step = Some(Step::Job(job.work.clone())),
            }
        }
        if repeats {
            Box::pin(self.handle_again(client, false)).await;
        }
    }
}

async fn await_eviction(node: &Node) {
    if node.eviction.is_behind() {
        Box::pin(node.eviction.catch_up()).await;
    }
}

/// A read as an op.
fn logged(read: Read, request: Request<'_>, node: &Arc<Node>) -> Write {
    let elements_cost = (!read.is_on_strings()).then_some(0);
    let read = LoggedRead::new(read, request.keys().unwrap_or_default());
    let node = Arc::clone(node);
    Write {
        op: read.op(node.replication.transaction_failure()),
        reply: Box::new(move |outcome| read.reply(outcome, &node)),
        elements_cost,
    }
}
