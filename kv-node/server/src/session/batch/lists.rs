//! The lists that a connection keeps from one batch to the next.

use std::collections::VecDeque;

use super::PendingWork;
use super::writes::Submitted;
use crate::session::input::KEPT_REQUESTS_MAX;
use crate::session::outbox::Reply;

/// The memory of the fields of a [`Batch`](super::Batch) that have the same names.
#[derive(Default)]
pub(in crate::session) struct Lists {
    pub(super) replies: Vec<Reply>,
    pub(super) ready: Vec<Reply>,
    pub(super) steps: VecDeque<(usize, PendingWork)>,
    pub(super) submitted: Vec<Submitted>,
}

impl Lists {
    /// Empties the lists after a batch, and releases their memory if they have grown long.
    pub(in crate::session) fn clear(&mut self) {
        let capacities =
            [self.replies.capacity(), self.ready.capacity(), self.steps.capacity(), self.submitted.capacity()];
        if capacities.iter().any(|capacity| *capacity > KEPT_REQUESTS_MAX) {
            *self = Lists::default();
        }
        // A batch that ends regularly has emptied the others.
        self.replies.clear();
    }
}
