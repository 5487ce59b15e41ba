//! Runs consecutive reads of a batch, after one barrier.

use kv_node_util::blocking::block;
use kv_store::{ReadView, Space};

use super::{Batch, Step};
use crate::command::read::needs_time;
use crate::command::{CountedView, LONG, QUICK_COST_MAX, Read};
use crate::jobs::REPLIES_BYTES_MAX;
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors;
use crate::replication::staleness::Staleness;
use crate::spec::Request;

impl Batch<'_> {
    /// Runs all reads up to the next step of another kind. All accept the same staleness.
    pub(super) async fn read(&mut self, client: &mut Client, accepted: Staleness) {
        let node = &*client.node;
        let end = self.end_of(|step| matches!(step, Step::Read(_, staleness) if *staleness == accepted));
        for record in &mut self.records[self.done..end] {
            if let Some(Step::Read(read, _)) = &mut record.step
                && let Some(preparation) = read.preparation.take()
            {
                preparation.await;
            }
        }

        let waited = node.replication.wait_for_state(accepted).await;
        let mut waited = waited.map_err(|error| errors::read_error(&node.replication, error));
        let needs_time = waited.is_ok() && needs_time(&*node.backend, self.reads(end));
        if needs_time && accepted == Staleness::None {
            waited = Box::pin(node.replication.advance_clock(client.rules.version)).await;
        }
        if let Err(refusal) = waited {
            return self.refuse_until(end, &refusal);
        }

        // Reads that accept an old state need no entry: they use this node's clock.
        let is_late = needs_time && accepted != Staleness::None;
        let cost = self.reads(end).fold(0usize, |cost, (read, _)| cost.saturating_add(read.estimate(node)));
        let is_long = is_late || cost > QUICK_COST_MAX;
        if is_long && !self.reads(end).all(|(read, _)| read.is_on_strings()) {
            self.permit = Some(Box::pin(node.buffers.admit_read(cost >= LONG)).await);
        }

        let mut is_current = false;
        let mut read_some = |view: &ReadView| {
            // The reads may have been checked against other users than those of this state. After
            // a panic in apply, their next attempt is refused.
            let is_poisoned = node.backend.replica().is_some_and(|replica| replica.health().is_poisoned());
            is_current = view.rules() == client.rules.version && !is_poisoned;
            if is_current {
                self.read_some(node, view, end);
            }
        };
        if is_long {
            let view = node.replication.local_view();
            let view = if is_late { view.at(node.backend.clock_ms()) } else { view };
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

    /// The reads before `end`, with their requests.
    fn reads(&self, end: usize) -> impl Iterator<Item = (&Read, Request<'_>)> + Clone {
        let records = self.records[self.done..end].iter().zip(&self.requests[self.done..]);
        records.filter_map(|(record, request)| match &record.step {
            Some(Step::Read(read, _)) => Some((read, request.get())),
            _ => None,
        })
    }

    /// Runs the reads before `end`, until their replies have grown large. The others stay steps.
    fn read_some(&mut self, node: &Node, view: &ReadView, end: usize) {
        view.prefetch(self.reads(end).flat_map(|(read, request)| likely_keys(read, request)).take(QUICK_COST_MAX));

        let view = CountedView::new(view, node).after(self.copied_bytes);
        for record in &mut self.records[self.done..end] {
            let Some(Step::Read(read, _)) = record.step.take() else { continue };
            record.reply.frame = read.run(&view);
            if view.copied_bytes() > self.copied_bytes + REPLIES_BYTES_MAX {
                break;
            }
        }
        self.copied_bytes = view.copied_bytes();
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
