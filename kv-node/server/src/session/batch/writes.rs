//! Submits consecutive writes of a batch, or its work for the executor.

use std::collections::HashMap;
use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame};
use kv_repl::Role;
use kv_store::Outcome;

use super::again::Outdated;
use super::{Again, Batch, PendingWork};
use crate::clients::buffers::{Buffer, Share};
use crate::command::slots::is_moving;
use crate::command::{LONG, LoggedRead, Read, Reply, Sharing, Write};
use crate::jobs::trace::{JobTrace, Trace};
use crate::jobs::{Job, REPLIES_BYTES_MAX};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors;
use crate::replication::levels::Feature;
use crate::replication::staleness::Staleness;
use crate::spec::Request;

/// Most keys that are read by ops in the log between two writes, and most cost of these reads. More
/// are cheaper with a barrier and a sync of their own.
const LOGGED_KEYS_MAX: usize = 64;
const LOGGED_COST_MAX: usize = 4096;

const REPLY_LOST: &str = "the command has run, but the replies before it exceed the size limit (--max-request-memory)";

const TOO_MANY_REPLIES: &str =
    "ERR the replies before this one exceed the size limit (--max-request-memory); nothing was written";

/// A [`Write`] whose op has been submitted.
pub(super) struct Submitted {
    slot: usize,
    reply: Reply,
    elements_cost: Option<usize>,
    again: Again,
}

impl Batch<'_> {
    /// Submits all writes up to the next work of another kind. Reads between them become ops.
    pub(super) async fn write(&mut self, client: &mut Client) {
        await_eviction(&client.node).await;
        let count = self.writes_count(&client.node);
        let mut ops = Vec::with_capacity(count);
        self.submitted.reserve_exact(count);
        for (slot, step) in self.steps.drain(..count) {
            let (Write { op, reply, elements_cost }, again) = match step {
                PendingWork::Write { write, again } => (write, again),
                PendingWork::Read { read, again, .. } => (logged(read, self.requests[slot].get(), &client.node), again),
                PendingWork::Execute(_) | PendingWork::Answer { .. } => unreachable!("not among the writes"),
            };
            ops.push(op);
            self.submitted.push(Submitted { slot, reply, elements_cost, again });
        }
        let mut own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
        let outcomes = client
            .node
            .replication
            .submit_with_entries(ops, client.rules.version, own.as_mut().map(|own| &mut own.entries))
            .await;
        if let Some((own, tracking)) = own.zip(client.tracking.as_mut()) {
            tracking.end_writes(own);
        }
        assert_eq!(outcomes.len(), count, "one outcome for each op");
        let mut outdated = Vec::new();
        let mut answers = Vec::new();
        for (Submitted { slot, reply, elements_cost, again }, outcome) in self.submitted.drain(..).zip(outcomes) {
            match outcome {
                Ok(Outcome::OtherRules) => outdated.push(Outdated { slot, again, staleness: Staleness::None }),
                Ok(outcome) => {
                    client.confirm_login();
                    match elements_cost {
                        Some(cost) => answers.push((slot, PendingWork::Answer { reply, outcome, cost })),
                        None => self.replies[slot].frame = reply(outcome),
                    }
                }
                Err(refusal) => self.replies[slot].frame = refusal,
            }
        }
        while let Some(answer) = answers.pop() {
            self.steps.push_front(answer);
        }
        self.make_answers(client).await;
        if !outdated.is_empty() {
            Box::pin(self.handle_again(client, outdated)).await;
        }
    }

    /// Makes the replies to logged reads of collections, until they have grown large.
    pub(super) async fn make_answers(&mut self, client: &Client) {
        let node = &client.node;
        let bytes_max = self.copied_bytes + REPLIES_BYTES_MAX;
        let is_answer = |(_, step): &mut (usize, PendingWork)| matches!(step, PendingWork::Answer { .. });
        while self.copied_bytes <= bytes_max
            && let Some((slot, PendingWork::Answer { reply, outcome, cost })) = self.steps.pop_front_if(is_answer)
        {
            if cost > LOGGED_COST_MAX && self.permit.is_none() {
                self.permit = Some(node.buffers.admit_read(cost >= LONG).await);
            }
            let has_room = self.copied_bytes <= node.options.request_bytes_max;
            self.replies[slot].frame = if has_room {
                reply(outcome)
            } else {
                Frame::Refused(Code::Unknown.because(REPLY_LOST).with(Effect::ReplyLost))
            };
            self.copied_bytes += self.replies[slot].frame.owned_bytes();
        }
    }

    /// Counts the collections that waiting answers share as memory of the connection. They cost
    /// nothing at first, but may be the last copies by now.
    pub(in crate::session) fn count_shared_collections(&mut self, client: &Client) {
        let mut sizes = HashMap::new();
        let answers = self.steps.iter().filter_map(|(_, step)| match step {
            PendingWork::Answer { outcome: Outcome::Transaction { outcomes, .. }, .. } => Some(&outcomes[..]),
            PendingWork::Answer { outcome, .. } => Some(std::slice::from_ref(outcome)),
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

    /// How many steps from the first one, which is a write, can be submitted together.
    fn writes_count(&self, node: &Node) -> usize {
        let mut count = 0;
        let mut read_keys = 0;
        let mut read_cost = 0usize;
        let mut sharing = Sharing::default();
        for (position, (slot, step)) in self.steps.iter().enumerate() {
            match step {
                PendingWork::Write { write, .. } => {
                    if write.elements_cost.is_some() {
                        sharing.add_transaction(&write.op)
                    } else {
                        sharing.add_write(&write.op)
                    }
                    if position > 0 && (sharing.is_full() || node.replication.is_worth_preparing(&write.op)) {
                        return count;
                    }
                    (count, read_keys, read_cost) = (position + 1, 0, 0);
                }
                // Only a read between two writes has to be an op.
                PendingWork::Read { read, .. } => {
                    let request = self.requests[*slot].get();
                    let Some(keys) = read.keys(request).filter(|_| read.can_be_logged(node)) else { return count };
                    (read_keys, read_cost) = (read_keys + keys.len(), read_cost.saturating_add(read.estimate(node)));
                    sharing.add_read(read, keys.len());
                    if read_keys > LOGGED_KEYS_MAX || read_cost > LOGGED_COST_MAX {
                        return count;
                    }
                }
                PendingWork::Execute(_) | PendingWork::Answer { .. } => return count,
            }
        }
        count
    }

    /// Gives consecutive work for the executor to it, until the replies have grown large.
    pub(super) async fn execute(&mut self, client: &mut Client) {
        let is_work = |(_, step): &(usize, PendingWork)| matches!(step, PendingWork::Execute(_));
        let count = self.steps.iter().take_while(|step| is_work(step)).count();
        // The leader knows the permissions of the user, but not how this connection has logged in.
        if !client.login.is_certain() && client.node.replication.has(Feature::Settings) {
            if let Err(error) = client.node.backend.barrier().await {
                let refusal = errors::write_error(&client.node.replication, errors::for_write(error));
                self.steps.drain(..count).for_each(|(slot, _)| self.replies[slot].frame = refusal.clone());
                return;
            }
            Box::pin(self.handle_again(client, Vec::new())).await;
            if !client.needs_auth {
                client.confirm_login();
            }
            return;
        }
        await_eviction(&client.node).await;
        let mut slots = Vec::with_capacity(count);
        let mut jobs = Vec::with_capacity(count);
        for (slot, step) in self.steps.drain(..count) {
            if let PendingWork::Execute(work) = step {
                slots.push(slot);
                let protocol = self.replies[slot].protocol;
                let login = &client.login;
                jobs.push(Job { work, protocol, user: login.user.clone(), user_since: login.since });
            }
        }
        let jobs: Arc<[Job]> = jobs.into();
        let mut own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
        let mut frames = match self.copied_bytes > client.node.options.request_bytes_max {
            true => vec![Frame::error(TOO_MANY_REPLIES); count],
            false => client.node.jobs.execute_some(&jobs).await,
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
        let repeats = client.node.shards.is_some()
            && frames.iter().any(is_moving)
            && Box::pin(Batch::may_repeat_jobs(client)).await;
        for (number, (slot, job)) in slots.into_iter().zip(&*jobs).enumerate().rev() {
            let reply = if number < frames.len() { frames.pop() } else { None };
            match reply.filter(|reply| !(repeats && is_moving(reply))) {
                Some(reply) => {
                    self.copied_bytes += reply.size_bytes();
                    self.replies[slot].frame = reply;
                }
                None => self.steps.push_front((slot, PendingWork::Execute(job.work.clone()))),
            }
        }
        if repeats {
            Box::pin(self.handle_again(client, Vec::new())).await;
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
