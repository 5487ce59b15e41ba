//! Runs consecutive reads of a batch, after one barrier.

use std::sync::Arc;
use std::vec::IntoIter;

use kv_store::{ReadView, Space};

use super::{Again, Batch, Outdated, PendingWork};
use crate::command::read::needs_time;
use crate::command::{CountedView, LONG, QUICK_COST_MAX, Read};
use crate::node::client::Client;
use crate::node::jobs::REPLIES_BYTES_MAX;
use crate::node::replication::errors;
use crate::node::replication::staleness::Staleness;
use crate::spec::Request;
use crate::util::blocking::block;

impl<'a> Batch<'a> {
    /// Runs all reads up to the next work of another kind. All accept the same staleness.
    pub(super) async fn read(&mut self, client: &mut Client, accepted: Staleness) {
        let node = Arc::clone(&client.node);
        let is_read = |(_, step): &(usize, PendingWork<'a>)| matches!(step, PendingWork::Read { staleness, .. } if *staleness == accepted);
        let count = self.steps.iter().take_while(|step| is_read(step)).count();
        let mut reads = Vec::with_capacity(count);
        for (slot, step) in self.steps.drain(..count) {
            if let PendingWork::Read { read, request, again, .. } = step {
                reads.push(Reading { slot, read, request, again });
            }
        }
        for preparation in reads.iter_mut().filter_map(|one| one.read.preparation.take()) {
            preparation.await;
        }
        let mut waited = node
            .replication
            .wait_for_state(accepted)
            .await
            .map_err(|error| errors::read_error(&node.replication, error));
        let needs_time = waited.is_ok() && needs_time(&*node.backend, reads.iter().map(|one| (&one.read, one.request)));
        if needs_time && accepted == Staleness::None {
            waited = node.replication.advance_clock(client.rules.version).await;
        }
        if let Err(refusal) = waited {
            reads.iter().for_each(|one| self.replies[one.slot].frame = refusal.clone());
            return;
        }
        // Reads that accept an old state need no entry: they use this node's clock.
        let is_late = needs_time && accepted != Staleness::None;
        let cost = reads.iter().fold(0usize, |count, one| count.saturating_add(one.read.estimate(&node)));
        let is_long = is_late || cost > QUICK_COST_MAX;
        self.permit = match is_long && !reads.iter().all(|one| one.read.is_on_strings()) {
            true => Some(node.buffers.admit_read(cost >= LONG).await),
            false => None,
        };
        let mut reads = reads.into_iter();
        let is_current = self.read_some(client, &mut reads, is_long, is_late);
        if !is_current {
            let outdated = reads.map(|one| Outdated { slot: one.slot, again: one.again, staleness: accepted });
            return Box::pin(self.handle_again(client, outdated.collect())).await;
        }
        for Reading { slot, read, request, again } in reads.rev() {
            self.steps.push_front((slot, PendingWork::Read { read, request, staleness: accepted, again }));
        }
        if accepted == Staleness::None {
            client.confirm_login();
        }
    }

    /// Runs reads on the local state until their replies have grown large, with the time of this
    /// node's clock if `is_late` is set. Runs none, and returns `false`, if they were checked
    /// against other users than those of the state.
    fn read_some(&mut self, client: &Client, reads: &mut IntoIter<Reading<'a>>, is_long: bool, is_late: bool) -> bool {
        let (node, mut is_current) = (&client.node, false);
        let mut read_some = |view: &ReadView| {
            is_current = view.rules() == client.rules.version;
            if !is_current {
                return;
            }
            view.prefetch(reads.as_slice().iter().flat_map(Reading::likely_keys).take(QUICK_COST_MAX));
            let view = CountedView::new(view, node).after(self.copied_bytes);
            for one in reads.by_ref() {
                self.replies[one.slot].frame = one.read.run(&view);
                if view.copied_bytes() > self.copied_bytes + REPLIES_BYTES_MAX {
                    break;
                }
            }
            self.copied_bytes = view.copied_bytes();
        };
        if is_long {
            let view = node.replication.local_view();
            let view = if is_late { view.at(node.backend.clock_ms()) } else { view };
            // Others must not wait for `KEYS` or `LCS`.
            block(|| read_some(&view));
        } else {
            node.backend.read(&mut read_some);
        }
        is_current
    }
}

/// A read that waits.
struct Reading<'a> {
    slot: usize,
    read: Read,
    request: Request<'a>,
    again: Again,
}

impl Reading<'_> {
    /// The keys of nearly all reads are their first arguments.
    fn likely_keys(&self) -> impl Iterator<Item = &[u8]> {
        let count = match self.read.space {
            Space::ZERO if self.read.is_on_strings() => self.read.fixed_cost().unwrap_or(1),
            Space::ZERO => 1,
            _ => 0,
        };
        self.request.args[1..].iter().take(count).map(|key| &key[..])
    }
}
