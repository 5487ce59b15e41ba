//! Runs consecutive reads of a batch, after at most one barrier.

use std::time::Duration;

use kv_node_util::blocking::block;
use kv_repl::unstable::HealthExt;
use kv_store::{Index, ReadView, Space};
use tokio::time::Instant;

use super::jobs::await_passengers;
use super::{Batch, Step, is_hindered};
use crate::command::read::needs_time;
use crate::command::spec::Request;
use crate::command::{CountedView, LONG, QUICK_COST_MAX, Read};
use crate::jobs::REPLIES_BYTES_MAX;
use crate::node::Node;
use crate::node::client::Client;
use crate::planted::{Mistake, rule};
use crate::replication::errors;
use crate::replication::staleness::Staleness;

impl Batch<'_> {
    /// Runs all reads up to the next step of another kind. All accept the same staleness.
    pub(super) async fn read(&mut self, client: &mut Client, accepted: Staleness) {
        if accepted != Staleness::None && client.has_remote_passengers {
            Box::pin(await_passengers(client)).await;
        }

        let node = &*client.node;
        let end = self.records.end_of(|step| matches!(step, Step::Read(_, staleness) if *staleness == accepted));
        for (record, _) in self.records.until_mut(end) {
            if let Some(Step::Read(read, _)) = &mut record.step
                && let Some(preparation) = read.preparation.take()
            {
                preparation.await;
            }
        }

        let is_current = rule(Mistake::ReadWithoutBarrier, self.has_own_entry(node));
        let waited = if is_current { Ok(()) } else { node.replication.wait_for_state(accepted).await };
        let mut waited = waited.map_err(|error| errors::read_error(&node.replication, error));
        let needs_time = waited.is_ok() && needs_time(&*node.backend, self.reads(end));
        if needs_time && accepted == Staleness::None {
            waited = Box::pin(node.replication.advance_clock(client.rules.version)).await;
        }
        if let Err(refusal) = waited {
            return self.records.refuse_until(end, &refusal);
        }

        // Reads that accept an old state need no entry: they use this node's clock.
        let is_late = needs_time && accepted != Staleness::None;
        let cost = self.reads(end).fold(0usize, |cost, (read, _)| cost.saturating_add(read.estimate(node)));
        let is_long = is_late || cost > QUICK_COST_MAX;
        let mut queued = Duration::ZERO;
        if self.reads(end).any(|(read, _)| read.question.is_some()) {
            queued = Box::pin(self.queue_searches(node, end)).await;
        }
        let needs_turn = |(read, _): (&Read, _)| (cost >= LONG || !read.is_on_strings()) && read.question.is_none();
        if is_long && self.memory.permit.is_none() && self.reads(end).any(needs_turn) {
            self.memory.permit = Some(Box::pin(node.buffers.admit_read(cost >= LONG)).await);
        }

        let mut is_current = false;
        let mut read_some = |view: &ReadView| {
            // The reads may have been checked against other users than those of this state. After
            // a panic in apply, their next attempt is refused.
            let is_poisoned = node.backend.replica().is_some_and(|replica| replica.health().is_poisoned());
            is_current = view.rules() == client.rules.version && !is_poisoned;
            if is_current {
                self.read_some(client, view, end, queued);
            }
        };
        if is_long {
            let view = node.replication.local_view();
            let view = if is_late { view.at(node.backend.clock_ms_for(&view)) } else { view };
            // Others must not wait for `KEYS` or `LCS`.
            block(|| read_some(&view));
        } else {
            node.backend.read(&mut read_some);
        }

        if !is_current {
            Box::pin(self.handle_again(client, true)).await;
        } else if accepted == Staleness::None {
            client.confirm_login();
        }
    }

    /// Waits for a turn for the searches before `end`, and returns how long that has taken. It
    /// gives up when none of them has time left. They then fail at once.
    async fn queue_searches(&mut self, node: &Node, end: usize) -> Duration {
        let queued_at = Instant::now();
        let searches: Vec<_> =
            self.reads(end).filter_map(|(read, request)| Some((read.question?, &request.args[2..]))).collect();
        let time = || searches.iter().map(|(question, words)| node.indexes.time_of(*question, words)).max();
        self.memory.permit = node.buffers.admit_search(|| time().unwrap_or_default()).await;
        queued_at.elapsed()
    }

    /// Whether the next reads need no other node.
    pub(super) fn is_state_current(&self, node: &Node) -> bool {
        self.has_own_entry(node) || node.replication.has_lease()
    }

    /// Whether this node's state has an entry of this batch. That was appended after all requests
    /// of the batch had arrived, so every write that was confirmed before them precedes it.
    fn has_own_entry(&self, node: &Node) -> bool {
        let Some(entry) = self.written.entry.filter(|entry| *entry != Index::ZERO) else { return false };
        // A state that has diverged is replaced by an older one.
        !is_hindered(node) && node.backend.replica().is_some_and(|replica| replica.summary().applied >= entry)
    }

    /// The reads before `end`, with their requests.
    fn reads(&self, end: usize) -> impl Iterator<Item = (&Read, Request<'_>)> + Clone {
        self.records.until(end).filter_map(|(record, request)| match &record.step {
            Some(Step::Read(read, _)) => Some((read, request)),
            _ => None,
        })
    }

    /// Runs the reads before `end`, until their replies have grown large. The others stay steps.
    fn read_some(&mut self, client: &Client, view: &ReadView, end: usize, queued: Duration) {
        view.prefetch(self.reads(end).flat_map(|(read, request)| likely_keys(read, request)).take(QUICK_COST_MAX));

        let mut view = CountedView::new(view, &client.node).after(self.memory.copied_bytes);
        view.waited = queued;
        let mut stopwatch = client.node.slow.stopwatch();
        for (record, request) in self.records.until_mut(end) {
            let Some(Step::Read(read, _)) = record.step.take() else { continue };
            record.reply.frame = read.run(&view);
            client.log_if_slow(stopwatch.lap(), request);
            if view.copied_bytes() > self.memory.copied_bytes + REPLIES_BYTES_MAX {
                break;
            }
        }
        self.memory.copied_bytes = view.copied_bytes();
    }
}

/// The keys of nearly all reads are their first arguments.
fn likely_keys<'a>(read: &Read, request: Request<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let count = match read.space {
        Space::ZERO if read.is_on_strings() => read.fixed_cost().unwrap_or(1),
        Space::ZERO => 1,
        _ => 0,
    };
    request.args[1..].iter().take(count).map(|key| &key[..])
}
