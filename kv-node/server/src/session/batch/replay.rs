//! Handles the requests that the client of a [proxy](crate::session::proxied) sends again.
//!
//! Each is handled as usual, so that it has its effects on the connection. Then:
//!
//! | the request | its step | its reply |
//! |---|---|---|
//! | has been answered | is dropped | is not sent |
//! | has a reply in a receipt | is dropped | is that one |
//! | is before one with a receipt | must not exist: the connection is closed | |
//! | is refused, but its `EXEC` has a receipt | does not exist: the connection is closed | |
//! | any other | is taken | is sent |

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_node_resp::Frame;
use kv_store::Space;

use super::Batch;
use crate::clients::attachment::Ending;
use crate::command::SessionAction;
use crate::node::client::Client;
use crate::planted::{self, Mistake};
use crate::session::waiting::is_pop;
use crate::spec::{Group, Handling, Request, Resuming};

/// What the batches of such a client know of its earlier links, and of their own replies.
#[derive(Default)]
pub(in crate::session) struct Replay {
    /// The requests before this number have been answered.
    answered: u64,
    /// Whether the client then knew that its open transaction will be discarded.
    is_refused: bool,
    /// The database that was selected then.
    database: Space,
    /// The replies in receipts that have not been handled, by the number of their request.
    replies: BTreeMap<u64, Frame>,
    /// The position of the last `MULTI` that has opened a transaction in the present batch.
    opened_at: Option<usize>,
    /// Whether the present batch has a reply that depends on data, and that the proxy may lack.
    has_unacknowledged: bool,
}

/// What is known of one request.
pub(super) enum Known {
    Nothing,
    Answered,
    Reply(Frame),
}

impl Replay {
    pub(in crate::session) fn new(
        answered: u64,
        is_refused: bool,
        database: Space,
        replies: BTreeMap<u64, Frame>,
    ) -> Replay {
        Replay { answered, is_refused, database, replies, ..Replay::default() }
    }

    /// Whether a receipt has a reply that no batch has handled yet.
    pub(in crate::session) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(in crate::session) fn opened_at(&self) -> Option<usize> {
        self.opened_at
    }

    pub(super) fn begin_batch(&mut self) {
        self.opened_at = None;
        self.has_unacknowledged = false;
    }

    /// The proxy has all replies of the batch so far.
    pub(in crate::session) fn note_acknowledgment(&mut self) {
        self.has_unacknowledged = false;
    }

    pub(super) fn note_replies(&mut self) {
        self.has_unacknowledged = true;
    }

    /// Whether a write has to wait until the replies so far are sent and acknowledged.
    pub(super) fn must_send_first(&self) -> bool {
        self.has_unacknowledged && !planted::is(Mistake::WriteBeforeAcknowledgment)
    }
}

impl Batch<'_> {
    /// Call this before the request at `position` is handled.
    pub(super) fn recall(&mut self, client: &mut Client, position: usize, request: Request<'_>) -> Known {
        let (Some(replay), Some(attachment)) = (&mut self.replay, client.attachment()) else { return Known::Nothing };
        if client.transaction.is_none() && request.command.is_some_and(|command| command.name == "multi") {
            replay.opened_at = Some(position);
        }

        let number = attachment.first_request() + position as u64;
        if number < replay.answered {
            return Known::Answered;
        }
        match replay.replies.remove(&number) {
            Some(reply) if is_pop(request) && Resuming::is_empty_attempt(&reply) => Known::Nothing,
            Some(reply) => {
                // A transaction that was executed has changed its own watched keys.
                if request.has_handling(Handling::RUNS_QUEUED) && !planted::is(Mistake::ChecksBeforeReceipt) {
                    client.watched.clear();
                }
                Known::Reply(reply)
            }
            None => Known::Nothing,
        }
    }

    /// Call this after it is handled. Returns the action that is left of it.
    pub(super) fn replay(
        &mut self,
        client: &mut Client,
        known: Known,
        action: Option<SessionAction>,
    ) -> Option<SessionAction> {
        let position = self.records.len() - 1;
        if self.refuses_executed_transaction(client, position) {
            let reason = "a command of a transaction that may have run is refused now";
            client.attachment().expect("the client is attached").end_with(Ending::Unsure(reason));
            self.fence.close_at(position);
            return None;
        }

        let record = &mut self.records[position];
        let replay = self.replay.as_mut().expect("the client is attached");
        let connection = Arc::clone(&client.connection);
        let attachment = connection.attachment.as_ref().expect("the client is attached");

        match known {
            Known::Nothing if record.step.is_none() || !replay.has_replies() => return action,
            Known::Nothing => {
                attachment.end_with(Ending::Unsure("a request that was refused before a write is accepted now"));
                self.fence.close_at(position);
            }
            Known::Answered => {
                record.is_wanted = false;
                record.executed = None;
                record.end_with(Frame::Null);
                if attachment.first_request() + position as u64 + 1 == replay.answered {
                    client.database = replay.database;
                    if let Some(open) = &mut client.transaction {
                        open.is_refused |= replay.is_refused;
                    }
                }
            }
            Known::Reply(_) if record.step.is_none() && planted::is(Mistake::ChecksBeforeReceipt) => {}
            Known::Reply(reply) => {
                // It may hold a lease of the same name.
                drop(action);
                let request = self.requests[position].get();
                if is_pop(request) && request.command.is_some_and(|command| command.group != Group::Stream) {
                    *connection.lease.lock() = client.node.parking.lease(client.login.user.clone(), &connection);
                }
                // Its values may have changed since, and nothing has told the client.
                if let Some(tracking) = &mut client.tracking {
                    tracking.invalidate_all(&client.node.pubsub);
                }

                record.end_with(reply);
                replay.note_replies();
                self.has_written = true;
            }
        }
        None
    }

    /// Whether the request at `position` has just been refused within a transaction whose `EXEC`
    /// may have a receipt. It was queued then, so the permissions have changed. Its error would
    /// tell the client that the transaction has not run.
    fn refuses_executed_transaction(&self, client: &Client, position: usize) -> bool {
        let (Some(replay), Some(attachment)) = (&self.replay, client.attachment()) else { return false };
        let is_refused = client.transaction.as_ref().is_some_and(|open| open.is_refused)
            && matches!(self.records[position].reply.frame, Frame::Error(_));
        if !is_refused || !replay.has_replies() {
            return false;
        }

        let is_exec = |at: &usize| self.requests[*at].get().has_handling(Handling::RUNS_QUEUED);
        let exec_at = (position..self.requests.len()).find(is_exec);
        exec_at.is_none_or(|at| replay.replies.contains_key(&(attachment.first_request() + at as u64)))
    }
}
