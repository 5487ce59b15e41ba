//! Handles the requests that the client of a [proxy](crate::session::proxied) sends again.
//!
//! Each is handled as usual, so that it has its effects on the connection. Then:
//!
//! | the request | its step | its reply |
//! |---|---|---|
//! | has been answered | is dropped | is not sent |
//! | has a reply in a receipt | is dropped | is that one |
//! | is before one with a receipt | must not exist: the connection is closed | |
//! | is before one with a receipt, and is denied by newer rules | does not exist: the connection is closed | |
//! | any other | is taken | is sent |

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use kv_node_resp::Frame;
use kv_store::{Index, Space};

use super::{Batch, Record};
use crate::clients::attachment::{Attachment, Ending};
use crate::command::{self, SessionAction};
use crate::node::client::Client;
use crate::planted::{self, Mistake};
use crate::session::fence::moves_client;
use crate::session::proxied::Token;
use crate::session::waiting::is_pop;
use crate::spec::{Group, Handling, OwnedRequest, Request, Resuming};

/// What the batches of such a client know of its earlier links, and of their own replies.
pub(in crate::session) struct Replay {
    attachment: Arc<Attachment>,
    /// The requests before this number have been answered.
    answered: u64,
    /// Whether the client then knew that its open transaction will be discarded.
    is_refused: bool,
    /// The database that was selected then.
    database: Space,
    /// The other requests were first handled after this entry.
    floor: Index,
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
    /// For a link that begins with this token.
    pub(in crate::session) fn new(attachment: Arc<Attachment>, token: &Token, replies: BTreeMap<u64, Frame>) -> Replay {
        let &Token { answered, is_refused, database, floor, .. } = token;
        Replay {
            attachment,
            answered,
            is_refused,
            database,
            floor,
            replies,
            opened_at: None,
            has_unacknowledged: false,
        }
    }

    /// Whether a receipt has a reply that no batch has handled yet.
    pub(in crate::session) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(in crate::session) fn opened_at(&self) -> Option<usize> {
        self.opened_at
    }

    /// Hands what it knows to a new batch, which gives it back at its end.
    pub(in crate::session) fn lend(&mut self) -> Replay {
        let replies = mem::take(&mut self.replies);
        let attachment = Arc::clone(&self.attachment);
        Replay { attachment, replies, opened_at: None, has_unacknowledged: false, ..*self }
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

    /// The number of the request at this position of the present batch.
    fn number(&self, position: usize) -> u64 {
        self.attachment.first_request() + position as u64
    }

    /// Call this before the request at `position` is handled.
    pub(super) fn recall(&mut self, client: &mut Client, position: usize, request: Request<'_>) -> Known {
        if client.transaction.is_none() && request.command.is_some_and(|command| command.name == "multi") {
            self.opened_at = Some(position);
        }

        let number = self.number(position);
        if number < self.answered {
            return Known::Answered;
        }
        match self.replies.remove(&number) {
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

    /// Why the last of these records, which has no known reply, contradicts the receipts behind it.
    fn contradiction(&self, client: &Client, records: &[Record], requests: &[OwnedRequest]) -> Option<&'static str> {
        let (record, earlier) = records.split_last().filter(|_| self.has_replies())?;
        // A receipt has the replies to all steps before it, so this request had none then.
        if record.step.is_some() {
            return Some("a request that was refused before a write is accepted now");
        }
        match &record.reply.frame {
            Frame::Error(_) => {}
            Frame::Refused(refusal) if !moves_client(&client.node, refusal) => {}
            _ => return None,
        }

        // It may have been allowed then. If its `EXEC` has a receipt, it was, and an error would
        // tell the client that the transaction has not run.
        let ends_transaction = |position: &usize| {
            requests[*position].get().command.is_some_and(|command| matches!(command.name, "exec" | "discard"))
        };
        let end = (earlier.len()..requests.len()).find(ends_transaction);
        let may_have_run = client.transaction.as_ref().is_some_and(|open| open.is_refused)
            && end.is_none_or(|position| self.replies.contains_key(&self.number(position)));
        let have_rules_changed =
            client.rules.version > self.floor && command::is_refused(client, requests[earlier.len()].get());
        (may_have_run || have_rules_changed).then_some("a request before an executed write is refused now")
    }
}

impl Batch<'_> {
    /// Call this after the last request is handled. Returns the action that is left of it.
    pub(super) fn replay(
        &mut self,
        client: &mut Client,
        known: Known,
        action: Option<SessionAction>,
    ) -> Option<SessionAction> {
        let Some(replay) = &mut self.replay else { return action };
        let position = self.records.len() - 1;
        if matches!(known, Known::Nothing)
            && let Some(reason) = replay.contradiction(client, self.records, self.requests)
        {
            replay.attachment.end_with(Ending::Unsure(reason));
            self.fence.close_at(position);
            return None;
        }

        let record = &mut self.records[position];
        match known {
            Known::Nothing => return action,
            Known::Answered => {
                record.is_wanted = false;
                record.executed = None;
                record.end_with(Frame::Null);
                if replay.number(position) + 1 == replay.answered {
                    client.database = replay.database;
                    if let Some(open) = &mut client.transaction {
                        open.is_refused |= replay.is_refused;
                    }
                }
            }
            Known::Reply(_) if record.step.is_none() && planted::is(Mistake::ChecksBeforeReceipt) => {}
            Known::Reply(reply) => {
                // It may hold a ticket of the same name.
                drop(action);
                let request = self.requests[position].get();
                if is_pop(request) && request.command.is_some_and(|command| command.group != Group::Stream) {
                    let connection = &client.connection;
                    *connection.ticket.lock() = client.node.parking.ticket(client.login.user.clone(), connection);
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
}
