//! The requests of a batch with their records, and how far each has got.
//!
//! ```text
//! records  | sent | ready | counted | final | with steps, or behind one | not admitted
//!                                   ^ counted
//!                                           ^ done
//! ```

use std::mem;
use std::ops::{Deref, DerefMut, Range};
use std::time::Duration;

use kv_node_resp::Frame;
use kv_store::Space;

use super::{Record, Step};
use crate::command::spec::{OwnedRequest, Request};
use crate::node::Node;
use crate::session::invariants::invariant;
use crate::session::outbox::Reply;

/// As a slice, it has a record for each request that has been admitted.
pub(crate) struct Records<'a> {
    pub(crate) requests: &'a [OwnedRequest],
    /// The session keeps the memory of the list.
    admitted: &'a mut Vec<Record>,
    /// The records before this position have no steps left.
    done: usize,
    /// The records before this position are counted in the histograms of their commands.
    counted: usize,
    /// The records whose replies the session sends next.
    ready: Range<usize>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(requests: &'a [OwnedRequest], admitted: &'a mut Vec<Record>) -> Self {
        invariant(admitted.is_empty(), "a request would get the reply to an earlier one");
        admitted.reserve_exact(requests.len());
        Records { requests, admitted, done: 0, counted: 0, ready: 0..0 }
    }

    pub(crate) fn request(&self, position: usize) -> Request<'a> {
        self.requests[position].get()
    }

    /// The requests that have no record yet.
    pub(crate) fn unadmitted(&self) -> &'a [OwnedRequest] {
        &self.requests[self.len()..]
    }

    pub(super) fn push(&mut self, record: Record) {
        invariant(self.len() < self.requests.len(), "a reply would answer no request");
        self.admitted.push(record);
    }

    pub(super) fn pop(&mut self) -> Record {
        invariant(self.counted < self.len(), "a counted reply would be withdrawn");
        self.admitted.remove(self.len() - 1)
    }

    pub(crate) fn done(&self) -> usize {
        self.done
    }

    /// The records that may have steps left.
    pub(crate) fn undone(&self) -> &[Record] {
        &self[self.done..]
    }

    /// The records before `end` that may have steps left, with their requests.
    pub(crate) fn until(&self, end: usize) -> impl DoubleEndedIterator<Item = (&Record, Request<'a>)> + Clone {
        self[self.done..end].iter().zip(self.requests[self.done..end].iter().map(OwnedRequest::get))
    }

    pub(super) fn until_mut(&mut self, end: usize) -> impl Iterator<Item = (&mut Record, Request<'a>)> {
        self.admitted[self.done..end].iter_mut().zip(self.requests[self.done..end].iter().map(OwnedRequest::get))
    }

    /// Returns the position of the first record with a step, or else the number of records.
    pub(super) fn skip_done(&mut self) -> usize {
        self.done = self.end_of(|_| false);
        invariant(self.counted <= self.done, "a request with a step was counted as answered");
        self.done
    }

    /// The position of the first step that is not of a kind, or else the number of records.
    pub(super) fn end_of(&self, is_of_kind: impl Fn(&Step) -> bool) -> usize {
        let is_passed = |record: &&Record| record.step.as_ref().is_none_or(&is_of_kind);
        self.done + self.undone().iter().take_while(is_passed).count()
    }

    /// Refuses the pending requests before `end`.
    pub(super) fn refuse_until(&mut self, end: usize, refusal: &Frame) {
        for (record, _) in self.until_mut(end).filter(|(record, _)| record.is_pending()) {
            record.end_with(refusal.clone());
        }
    }

    /// Notes that the requests before `end` took this time, except those that are counted already.
    pub(super) fn count(&mut self, node: &Node, end: usize, took: Duration) {
        invariant(self.counted <= end, "a reply was counted before it was final");
        for same in self[self.counted..end].chunk_by(|one, next| one.reply.command == next.reply.command) {
            if let Some(command) = same[0].reply.command {
                node.latencies.add(command, same.len(), took);
            }
        }
        self.counted = end;
    }

    /// Makes the replies before `end` the next to be sent. The uncounted ones `took` this time.
    pub(super) fn make_ready(&mut self, node: &Node, end: usize, took: impl FnOnce() -> Duration) {
        if self.counted != end {
            self.count(node, end, took());
        }
        self.ready = self.ready.end..end;

        for (record, request) in self.admitted[self.ready.clone()].iter_mut().zip(&self.requests[self.ready.start..]) {
            invariant(record.step.is_none(), "a request would be answered before it has run");
            let reply = &mut record.reply;
            if node.counters.note(&reply.frame)
                && let Some(command) = reply.command.or(request.get().command.map(|command| command.number))
            {
                node.latencies.add_failed(command, reply.command.is_some());
            }
            if let Some(executed) = record.executed.take() {
                node.count_transaction(&executed.commands, &reply.frame);
            }
            if !record.is_wanted {
                reply.frame = Frame::Several(Vec::new());
            }
        }
    }

    /// The connection closes before the reply at this position.
    pub(super) fn cut_ready_at(&mut self, end: usize) {
        invariant(self.ready.start <= end, "a reply has left that the client must not get");
        self.ready.end = end;
    }

    /// The replies that the last run has made.
    pub(crate) fn ready(&self) -> impl ExactSizeIterator<Item = &Reply> {
        self[self.ready.clone()].iter().map(|record| &record.reply)
    }

    pub(crate) fn take_ready(&mut self) -> impl Iterator<Item = Reply> {
        let records = self.admitted[self.ready.clone()].iter_mut();
        records.map(|Record { reply, .. }| Reply { frame: mem::replace(&mut reply.frame, Frame::Null), ..*reply })
    }

    /// Writes the lines of the audit log for the replies that are ready.
    pub(crate) fn write_audit_lines(&mut self) {
        for record in &mut self.admitted[self.ready.clone()] {
            // A reply that the client does not want is gone, so the outcome stays unknown.
            if let Some(audited) = record.audited.take()
                && record.is_wanted
            {
                audited.end(&record.reply.frame);
            }
        }
    }

    /// How many requests have a reply, with those that are ready.
    pub(crate) fn answered_count(&self) -> usize {
        self.ready.end
    }

    /// The database that was selected before the next request without a reply, if that is admitted.
    pub(crate) fn next_database(&self) -> Option<Space> {
        self.get(self.ready.end).map(|record| record.database)
    }

    /// Whether writes are admitted that have not run yet.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self[self.ready.end..].iter().any(Record::has_kept_result)
    }
}

impl Deref for Records<'_> {
    type Target = [Record];

    fn deref(&self) -> &[Record] {
        self.admitted
    }
}

impl DerefMut for Records<'_> {
    fn deref_mut(&mut self) -> &mut [Record] {
        self.admitted
    }
}
