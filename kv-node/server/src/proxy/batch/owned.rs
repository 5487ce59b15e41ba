//! What a batch adds to the ops of a proxy's client, so that a later leader can make their replies.

use bytes::Bytes;
use kv_repl::unstable::Ownership;

use super::Replay;
use super::label::{self, Label};
use crate::command::spec::{Flags, Handling, Request};
use crate::jobs::Passenger;
use crate::node::client::{Client, Planning};
use crate::planted::{self, Mistake};
use crate::proxy::planning::{Choices, Pinned};
use crate::session::batch::{Records, Step};
use crate::session::invariants::{broken, invariant};

impl Replay {
    /// The ownership of each of these ops, which are those of the next steps. An administrative
    /// command has none: it is a batch of its own, and is not resumed.
    pub(crate) fn ownerships(&self, records: &Records<'_>, client: &Client, ops: &[Bytes]) -> Option<Vec<Ownership>> {
        if matches!(records.requests, [only] if only.get().has_flag(Flags::ADMIN)) {
            return None;
        }
        invariant(!self.has_replies(), "a write would run behind a later one");

        let owner = &self.attachment;
        let term = match client.node.backend.replica() {
            Some(replica) if planted::is(Mistake::OpTakesPresentTerm) => replica.summary().term,
            _ => owner.term,
        };
        let first = self.number(records.done());
        invariant(first >= self.answered, "an answered write would run again");
        let pending = records.until(records.len()).enumerate().filter(|(_, (record, _))| record.is_pending());

        let mut ownerships = Vec::with_capacity(ops.len());
        for (op, (position, (record, request))) in ops.iter().zip(pending) {
            let position = u16::try_from(position).unwrap_or_else(|_| broken("two writes would have one number"));
            let choices = if let Some(Step::Write(write)) = &record.step { write.choices } else { Choices::default() };
            let transaction = record.executed.as_ref().map(|executed| &executed.transaction);
            let label = Label {
                salt: owner.salt,
                digest: label::digest(owner.salt, client, request, transaction),
                shape: choices.shape(op),
                receivers_count: choices.receivers_count.unwrap_or(0),
            };

            let mut ownership = Ownership { term, owner: owner.id, first, position, label: label.encode() };
            if planted::is(Mistake::OutcomesReplacedByRequest) {
                (ownership.first, ownership.position) = (first + u64::from(position), 0);
            }
            ownerships.push(ownership);
        }
        invariant(ownerships.len() == ops.len(), "an op would have no owner");
        Some(ownerships)
    }
}

/// How to handle the next request of a proxy's client, which has not run yet.
///
/// A read of a large collection cannot be logged for such a client. By itself, it would cost a
/// barrier and an acknowledgment before the write behind it. A job takes it along instead.
pub(super) fn planning_for(records: &Records<'_>, client: &Client, request: Request<'_>) -> Planning {
    let may_write = match &client.transaction {
        Some(transaction) => transaction.writes && request.has_handling(Handling::RUNS_QUEUED),
        None => request.has_flag(Flags::WRITE),
    };
    if !may_write {
        return Planning::Usual;
    }

    for (record, earlier) in records.until(records.len()).rev().take(Passenger::COUNT_MAX) {
        match &record.step {
            Some(Step::Read(read, _)) if !read.is_on_strings() => {
                let keys = read.keys(earlier).unwrap_or_default();
                if !Pinned::default().add(read, &keys, &client.node) {
                    return Planning::AsJob;
                }
            }
            Some(Step::Read(..)) | None => {}
            Some(_) => break,
        }
    }
    Planning::Usual
}
