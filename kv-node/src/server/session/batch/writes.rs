//! Submits consecutive writes of a batch, or its work for the executor.

use std::sync::Arc;

use kv_store::Outcome;

use super::{Again, Batch, Outdated, Step};
use crate::command::{self, LoggedRead};
use crate::node::client::Client;
use crate::node::jobs::Job;
use crate::node::staleness::Staleness;
use crate::node::{Node, errors};
use crate::resp::Frame;

/// Most keys that are read by ops in the log between two writes. More are cheaper with a barrier
/// and a sync of their own.
const LOGGED_KEYS_MAX: usize = 64;

const TOO_MANY_REPLIES: &str =
    "ERR the replies before this one exceed the size limit (--max-request-memory); nothing was written";

impl<'a> Batch<'a> {
    /// Submits all writes up to the next work of another kind. Reads between them become ops.
    pub(super) async fn write(&mut self, client: &mut Client) {
        await_eviction(&client.node).await;
        let count = self.writes_count(client);
        let mut ops = Vec::with_capacity(count);
        let mut replies: Vec<(usize, command::Reply, Again)> = Vec::with_capacity(count);
        for (slot, step) in self.steps.drain(..count) {
            match step {
                Step::Write { op, reply, again } => {
                    ops.push(op);
                    replies.push((slot, reply, again));
                }
                Step::Read { read, request, again, .. } => {
                    let read = LoggedRead::new(read, request.keys().unwrap_or_default());
                    ops.push(read.op(client.node.transaction_failure()));
                    let node = Arc::clone(&client.node);
                    let reply = move |outcome: Outcome| read.reply(outcome, &node);
                    replies.push((slot, Box::new(reply), again));
                }
                Step::Execute(_) => unreachable!("not among the writes"),
            }
        }
        let outcomes = client.node.submit(ops, client.users.version).await;
        assert_eq!(outcomes.len(), replies.len(), "one outcome for each op");
        let mut outdated = Vec::new();
        for ((slot, reply, again), outcome) in replies.into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome::OtherRules) => outdated.push(Outdated { slot, again, staleness: Staleness::None }),
                Ok(outcome) => {
                    client.confirm_login();
                    self.replies[slot].frame = reply(outcome);
                }
                Err(refusal) => self.replies[slot].frame = refusal,
            }
        }
        if !outdated.is_empty() {
            self.handle_again(client, outdated);
        }
    }

    /// How many steps from the first one, which is a write, can be submitted together.
    fn writes_count(&self, client: &Client) -> usize {
        let (mut count, mut read_keys) = (0, 0);
        for (position, (_, step)) in self.steps.iter().enumerate() {
            match step {
                Step::Write { op, .. } if position > 0 && client.node.is_worth_preparing(op) => return count,
                Step::Write { .. } => (count, read_keys) = (position + 1, 0),
                // Only a read between two writes has to be an op.
                Step::Read { read, request, .. } if read_keys + read.keys_count <= LOGGED_KEYS_MAX => {
                    if !read.can_be_logged() || read.keys(*request).is_none() {
                        return count;
                    }
                    read_keys += read.keys_count;
                }
                _ => return count,
            }
        }
        count
    }

    /// Gives consecutive work for the executor to it, until the replies have grown large.
    pub(super) async fn execute(&mut self, client: &mut Client) {
        let is_work = |(_, step): &(usize, Step<'a>)| matches!(step, Step::Execute(_));
        let count = self.steps.iter().take_while(|step| is_work(step)).count();
        // The leader knows the rights of the user, but not how this connection has logged in.
        if !client.login.is_certain() && client.node.may_have_settings() {
            if let Err(error) = client.node.backend.barrier().await {
                let refusal = errors::write_error(&client.node, errors::for_write(error));
                self.steps.drain(..count).for_each(|(slot, _)| self.replies[slot].frame = refusal.clone());
                return;
            }
            self.handle_again(client, Vec::new());
            if !client.is_locked {
                client.confirm_login();
            }
            return;
        }
        await_eviction(&client.node).await;
        let (mut slots, mut jobs) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for (slot, step) in self.steps.drain(..count) {
            if let Step::Execute(work) = step {
                slots.push(slot);
                let (protocol, login) = (self.replies[slot].protocol, &client.login);
                jobs.push(Job { work, protocol, user: login.user.clone(), user_since: login.since });
            }
        }
        let jobs: Arc<[Job]> = jobs.into();
        let frames = match self.copied_bytes > client.node.options.request_bytes_max {
            true => vec![Frame::error(TOO_MANY_REPLIES); count],
            false => client.node.execute_some(&jobs).await,
        };
        for (slot, job) in slots.iter().zip(&*jobs).skip(frames.len()).rev() {
            self.steps.push_front((*slot, Step::Execute(job.work.clone())));
        }
        for (slot, frame) in slots.into_iter().zip(frames) {
            self.copied_bytes += frame.size_bytes();
            self.replies[slot].frame = frame;
        }
    }
}

async fn await_eviction(node: &Node) {
    if node.is_eviction_behind() {
        Box::pin(node.await_eviction()).await;
    }
}
