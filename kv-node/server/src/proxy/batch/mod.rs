//! Handles the requests that the client of a [proxy](crate::proxy::session) sends again.
//!
//! Each is handled as usual, so that it has its effects on the connection. Then:
//!
//! | the request | its step | its reply |
//! |---|---|---|
//! | has been answered | is dropped | is not sent |
//! | has a reply in a receipt | is dropped | is that one |
//! | has a kept outcome | is made without checks, and dropped | is made from that outcome |
//! | is before an executed one | must not exist: the connection is closed | |
//! | is before an executed one, and is denied by newer rules | does not exist: the connection is closed | |
//! | any other | is taken | is sent |
//!
//! Only the last kind is checked against the slots. One before an executed request has passed that
//! check, because a write waits until the proxy has each error before it.

mod allowance;
pub(crate) mod label;
mod owned;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use kv_node_resp::{Frame, FrameExt};
use kv_store::{Index, Outcome, Space};

use self::label::Label;
use crate::command::spec::{Group, Handling, Request, Resuming};
use crate::command::{self, SessionAction};
use crate::node::Node;
use crate::node::client::{Client, Planning};
use crate::planted::{self, Mistake, rule};
use crate::proxy::attachment::uncertainty::Uncertainty;
use crate::proxy::attachment::{Attachment, Ending};
use crate::proxy::planning::Choices;
use crate::proxy::session::Token;
use crate::session::batch::writes::reply_to;
use crate::session::batch::{Record, Records, Step};
use crate::session::fence::moves_client;
use crate::session::waiting::is_pop;

/// With these mistakes, a new refusal replaces the result of an executed request.
const CHECKS_AGAIN: [Mistake; 3] =
    [Mistake::ChecksBeforeReceipt, Mistake::ChecksBeforeOutcome, Mistake::SlotCheckedBeforeOutcome];

/// What the batches of such a client know of its earlier links, and of their own replies.
pub(crate) struct Replay {
    attachment: Arc<Attachment>,
    /// The requests before this number have been answered.
    answered: u64,
    /// Whether the client then knew that its open transaction will be discarded.
    is_refused: bool,
    /// The database that was selected then.
    database: Space,
    /// The other requests were first handled after this entry.
    floor: Index,
    /// The results of the executed requests that have not been handled, by their numbers.
    replies: BTreeMap<u64, Recalled>,
    /// The position of the last `MULTI` that has opened a transaction in the present batch.
    opened_at: Option<usize>,
    /// Whether the present batch has a reply that depends on data, and that the proxy may lack.
    has_unacknowledged: bool,
    /// The memory that the nodes will probably keep for the writes of the present submission.
    kept_bytes: usize,
}

/// What the nodes have kept of an executed request.
pub(crate) enum Recalled {
    /// It was a job.
    Reply(Frame),
    /// It was an op.
    Outcome(Label, Outcome),
}

impl Recalled {
    /// Whether this is a blocking pop that has found nothing, and has gone on waiting.
    fn is_empty_attempt_of(&self, request: Request<'_>) -> bool {
        matches!(self, Recalled::Reply(reply) if is_pop(request) && Resuming::is_empty_attempt(reply))
    }
}

/// What is known of one request.
pub(crate) enum Known {
    Nothing,
    Answered,
    Executed(Box<Recalled>),
}

/// The reply to a request is not certain, so the connection closes before it.
pub(crate) struct Unsure;

impl Replay {
    /// For a link that begins with this token.
    pub(crate) fn new(attachment: Arc<Attachment>, token: &Token, replies: BTreeMap<u64, Recalled>) -> Replay {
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
            kept_bytes: 0,
        }
    }

    /// Whether a request was executed that no batch has handled yet.
    pub(crate) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(crate) fn opened_at(&self) -> Option<usize> {
        self.opened_at
    }

    /// Hands what it knows to a new batch, which gives it back at its end.
    pub(crate) fn lend(&mut self) -> Replay {
        let replies = mem::take(&mut self.replies);
        let attachment = Arc::clone(&self.attachment);
        Replay { attachment, replies, opened_at: None, has_unacknowledged: false, kept_bytes: 0, ..*self }
    }

    /// The proxy has all replies of the batch so far.
    pub(crate) fn note_acknowledgment(&mut self) {
        self.has_unacknowledged = false;
    }

    pub(crate) fn note_replies(&mut self) {
        self.has_unacknowledged = true;
    }

    /// Whether the proxy must have this reply before a later write runs. No node keeps a refusal
    /// such as `MISCONF`, and the next leader may accept that request. On shards, that leader skips
    /// the check of the slots, which has other errors too.
    pub(crate) fn is_lost_in_replay(&self, reply: &Frame) -> bool {
        reply.refusal().is_some() || self.attachment.ports.is_some() && matches!(reply, Frame::Error(_))
    }

    /// Whether a write has to wait until the replies so far are sent and acknowledged.
    pub(crate) fn must_send_first(&self) -> bool {
        self.has_unacknowledged && !planted::is(Mistake::WriteBeforeAcknowledgment)
    }

    /// The number of the request at this position of the present batch.
    pub(crate) fn number(&self, position: usize) -> u64 {
        self.attachment.first_request() + position as u64
    }

    /// Whether an earlier leader has handled the request at this position, and the requests from it
    /// on have left a trace.
    fn is_replayed(&self, position: usize) -> bool {
        self.number(position) < self.answered || self.has_replies()
    }

    /// Whether this request is not checked against the slots, and so need not wait for a hand-over.
    /// A pop that has only found nothing is checked like a new request.
    pub(crate) fn skips_slots(&self, position: usize, request: Request<'_>) -> bool {
        let number = self.number(position);
        let runs_again = self.replies.get(&number).is_some_and(|recalled| recalled.is_empty_attempt_of(request));
        number < self.answered || self.has_replies() && !runs_again
    }

    /// Call this before the next request is handled. Returns what is known of it, and how to handle
    /// it.
    pub(crate) fn recall(
        &mut self,
        records: &Records<'_>,
        client: &mut Client,
        request: Request<'_>,
    ) -> Result<(Known, Planning), Unsure> {
        let position = records.len();
        if client.transaction.is_none() && request.command.is_some_and(|command| command.name == "multi") {
            self.opened_at = Some(position);
        }
        if !self.is_replayed(position) {
            return Ok((Known::Nothing, owned::planning_for(records, client, request)));
        }

        let number = self.number(position);
        if number < self.answered {
            // The outcome of its `EXEC` needs all commands. Without one, `EXEC` checks them again.
            let is_queued = client.transaction.is_some() && !request.has_handling(Handling::AT_ONCE);
            let planning = if is_queued && self.has_replies() {
                Planning::Repeated { receivers_count: 0 }
            } else {
                Planning::Replayed
            };
            return Ok((Known::Answered, planning));
        }

        let Some(recalled) = self.replies.remove(&number) else { return Ok((Known::Nothing, Planning::Replayed)) };
        let (planning, is_checked_again) = match &recalled {
            // The pop has found nothing, so it waits on as a new request.
            _ if recalled.is_empty_attempt_of(request) => {
                return Ok((Known::Nothing, owned::planning_for(records, client, request)));
            }
            Recalled::Reply(_) => (Planning::Replayed, planted::is(Mistake::ChecksBeforeReceipt)),
            Recalled::Outcome(label, _) => {
                let digest = label::digest(label.salt, client, request, client.transaction.as_ref());
                if !rule(Mistake::OutcomeForOtherRequest, digest == label.digest) {
                    return Err(self.close(Uncertainty::OtherRequest));
                }
                match planted::is(Mistake::ChecksBeforeOutcome) {
                    true => (Planning::Replayed, true),
                    false => (Planning::Repeated { receivers_count: label.receivers_count }, false),
                }
            }
        };
        // A transaction that was executed has changed its own watched keys.
        if request.has_handling(Handling::RUNS_QUEUED) && !is_checked_again {
            client.watched.clear();
        }
        Ok((Known::Executed(Box::new(recalled)), planning))
    }

    /// The link ends within the batch. The proxy resumes the client, unless it was closed.
    pub(crate) fn move_client(&self) {
        self.attachment.end_with(Ending::Move);
    }

    fn close(&self, reason: Uncertainty) -> Unsure {
        self.attachment.end_with(Ending::Unsure(reason));
        Unsure
    }

    /// Why the last of these records, which has no known reply, contradicts the results behind it.
    fn contradiction(&self, client: &Client, records: &Records<'_>, has_action: bool) -> Option<Uncertainty> {
        let requests = records.requests;
        let (record, earlier) = records.split_last().filter(|_| self.has_replies())?;
        // The results of all steps before an executed request are kept, so this had none then.
        let may_write = requests[earlier.len()].get().command.is_some_and(|command| command.may_write());
        if record.step.is_some() || has_action && may_write {
            return Some(Uncertainty::AcceptedNow);
        }
        match &record.reply.frame {
            Frame::Error(_) => {}
            Frame::Refused(refusal) if !moves_client(client, refusal) => {}
            _ => return None,
        }

        // It may have been allowed then. If its `EXEC` has a result, it was, and an error would
        // tell the client that the transaction has not run.
        let ends_transaction = |position: &usize| {
            requests[*position].get().command.is_some_and(|command| matches!(command.name, "exec" | "discard"))
        };
        let end = (earlier.len()..requests.len()).find(ends_transaction);
        let may_have_run = client.transaction.as_ref().is_some_and(|open| open.is_refused)
            && end.is_none_or(|position| self.replies.contains_key(&self.number(position)));
        let have_rules_changed =
            client.rules.version > self.floor && command::is_refused(client, requests[earlier.len()].get());
        (may_have_run || have_rules_changed).then_some(Uncertainty::RefusedNow)
    }

    /// Call this after the last request is handled. Its record gets the known reply, if there is
    /// one. The `action` of its handler remains only if the request has to run.
    pub(crate) fn reconcile(
        &mut self,
        records: &mut Records<'_>,
        client: &mut Client,
        known: Known,
        action: &mut Option<SessionAction>,
    ) -> Result<(), Unsure> {
        let position = records.len() - 1;
        let request = records.request(position);
        let handled = action.take();
        match known {
            Known::Nothing => match self.contradiction(client, records, handled.is_some()) {
                Some(reason) => return Err(self.close(reason)),
                None => *action = handled,
            },
            Known::Answered => {
                let record = &mut records[position];
                record.is_wanted = false;
                record.executed = None;
                record.end_with(Frame::Null);
                if self.number(position) + 1 == self.answered {
                    client.database = self.database;
                    if let Some(open) = &mut client.transaction {
                        open.is_refused |= self.is_refused;
                    }
                }
            }
            Known::Executed(_) if records[position].step.is_none() && CHECKS_AGAIN.into_iter().any(planted::is) => {}
            Known::Executed(recalled) => {
                // It may hold a ticket of the same name.
                drop(handled);
                let record = &mut records[position];
                let reply = reply_of(*recalled, record, request, &client.node)
                    .ok_or_else(|| self.close(Uncertainty::OtherOp))?;
                if is_pop(request) && request.command.is_some_and(|command| command.group != Group::Stream) {
                    let connection = &client.connection;
                    *connection.ticket.lock() = client.node.parking.ticket(client.login.user.clone(), connection);
                }
                // Its values may have changed since, and nothing has told the client.
                if let Some(tracking) = &mut client.tracking {
                    tracking.invalidate_all(&client.node.pubsub);
                }

                record.end_with(reply);
                self.note_replies();
            }
        }
        Ok(())
    }
}

/// The reply to an executed request. `None` if its step has another shape than the op that has run.
fn reply_of(recalled: Recalled, record: &mut Record, request: Request<'_>, node: &Arc<Node>) -> Option<Frame> {
    let (label, outcome) = match recalled {
        Recalled::Reply(reply) => return Some(reply),
        Recalled::Outcome(label, outcome) => (label, outcome),
    };

    let (shape, reply) = match record.step.take()? {
        Step::Write(write) => (write.choices.shape(&write.op), write.reply),
        Step::Read(read, _) => {
            let op = read.op(&read.keys(request)?);
            (Choices::default().shape(&op), reply_to(read, request, node))
        }
        Step::Job(_) | Step::Answer(..) | Step::Outdated => return None,
    };
    (shape == label.shape).then(|| reply(outcome))
}
