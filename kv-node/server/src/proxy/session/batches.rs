//! What a session does around each batch if its client is behind a proxy.

use std::task::{Context, Poll};
use std::{io, mem};

use kv_node_resp::{Frame, Protocol};
use tokio::io::AsyncWrite;

use super::window::Window;
use super::{Following, Proxied};
use crate::command::may_listen;
use crate::node::client::Client;
use crate::session::End;
use crate::session::batch::{Batch, Next};
use crate::session::input::Received;
use crate::session::outbox::{Outbox, Reply};

impl Proxied {
    /// Whether the proxy has all replies that the next write must wait for.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.frames.has_acknowledged(self.link.awaited_count())
    }

    /// Whether the proxy has sent all the input that it may send.
    pub(crate) fn is_at_input_limit(&self) -> bool {
        self.frames.window().is_used_up(self.link.sent_limit())
    }

    pub(crate) fn may_hold_back(&self) -> bool {
        self.frames.window().may_hold_back(self.link.sent_limit())
    }

    /// Asks for the rest of a pipeline, if the window may hold that back. Returns whether it has:
    /// then the rest follows the proxy's acknowledgment.
    pub(crate) fn ask_for_pipeline(&mut self, outbox: &mut Outbox<impl AsyncWrite + Unpin>) -> io::Result<bool> {
        if !self.may_hold_back() {
            return Ok(false);
        }
        self.frames.change_window(Window::overdraw);
        self.link.put_awaited(outbox).map(|()| true)
    }

    /// Ready when a frame without replies is due.
    pub(crate) fn poll_refresh(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.frames.window().is_outdated(self.link.sent_limit()) {
            return Poll::Ready(());
        }
        self.link.poll_refresh(context)
    }

    /// Puts such a frame.
    pub(crate) fn refresh(&mut self, outbox: &mut Outbox<impl AsyncWrite + Unpin>) -> io::Result<()> {
        // A limit that is about to rise is in use.
        let is_raised = self.frames.window().is_outdated(self.link.sent_limit());
        let frames_count = self.link.frames_count() + 1;
        let is_lowered = !is_raised && self.frames.change_window(|window| window.lower_if_unused(frames_count));
        self.link.refresh(outbox, if is_lowered { Following::Awaited } else { Following::Replies })
    }

    /// Prepares a batch. Returns whether it has to wait until the proxy has the earlier replies.
    pub(crate) fn begin_batch(
        &mut self,
        received: &Received,
        client: &Client,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    ) -> Result<bool, End> {
        let may_write = self.link.begin_batch(received, client, outbox)?;
        Ok(may_write && !self.is_acknowledged())
    }

    /// Puts the replies of a batch that has stopped before its end.
    pub(crate) fn put_part(
        &mut self,
        batch: &mut Batch<'_>,
        client: &Client,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    ) -> Result<(), End> {
        if batch.records.ready().len() == 0 {
            return Ok(());
        }
        // The next leader would not know that the rest of the pipeline is refused.
        if batch.fence.refuses_writes_behind(batch.records.answered_count()) {
            self.link.forbid_resuming();
        }
        match batch.records.next_database() {
            Some(database) => self.link.answer_part(batch.records.answered_count(), database, false),
            None => {
                let is_refused = client.transaction.as_ref().is_some_and(|open| open.is_refused);
                self.link.answer_part(batch.records.answered_count(), client.database, is_refused);
            }
        }

        // Its own invalidations must wait, because the keys of its further reads are tracked
        // already. But the client must not use its cache after the reply to a write.
        let mut letters = Vec::new();
        if batch.has_invalidations(client) && client.protocol == Protocol::Resp3 {
            letters.push(Frame::Push(vec![Frame::text("invalidate"), Frame::Null]));
        }
        self.put_frame(batch, letters, client, outbox)
    }

    /// Puts the last replies of a batch. Its confirmations go with them, because the token has
    /// their subscriptions. It `is_fenced` if the writes of later batches will be refused.
    pub(crate) async fn put_last(
        &mut self,
        batch: &mut Batch<'_>,
        received: &Received,
        next: Next,
        is_fenced: bool,
        client: &mut Client,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    ) -> Result<(), End> {
        if let Some(replay) = batch.replay.take() {
            self.replay = replay;
        }
        if batch.fence.closes_at.is_some() {
            return self.put_part(batch, client, outbox);
        }
        if batch.records.answered_count() == 0 {
            return Ok(());
        }

        let has_confirmations = mem::take(&mut client.has_confirmations);
        if has_confirmations {
            Box::pin(client.connection.mailbox.open_gates()).await;
        }
        if next == Next::Requests {
            self.link.answer_all(received, client, &self.replay);
        }
        if next != Next::Requests || is_fenced {
            self.link.forbid_resuming();
        }

        let protocol = client.protocol;
        let wants_letters = has_confirmations || batch.has_invalidations(client) && protocol == Protocol::Resp3;
        let (letters, are_all) = match wants_letters && may_listen(client) {
            true => self.link.take_letters(protocol),
            false => Default::default(),
        };
        if has_confirmations && !are_all {
            return Err(End::Now);
        }
        self.link.store_lost_channels(client);
        self.put_frame(batch, letters, client, outbox)?;

        if let Some(tracking) = &mut client.tracking {
            tracking.repeat_invalidations(&client.node.pubsub);
        }
        Ok(())
    }

    fn put_frame(
        &mut self,
        batch: &mut Batch<'_>,
        letters: Vec<Frame>,
        client: &Client,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    ) -> Result<(), End> {
        let letters = letters.into_iter().map(|frame| Reply::unasked(frame, client.protocol));
        let ticket = client.connection.ticket.lock().take();

        batch.records.write_audit_lines();
        outbox.reserve(batch.records.ready());
        let last_frame = if batch.records.has_pending_writes() { None } else { Some(self.link.frames_count() + 1) };
        let is_grant_wanted = self.link.attachment().allowance.lock().note_replies(last_frame);
        let following = if ticket.is_some() || is_grant_wanted { Following::Awaited } else { Following::Replies };
        self.link.put(outbox, batch.records.take_ready().chain(letters), following)?;
        if let Some(ticket) = ticket {
            self.frames.confirm_at(ticket, self.link.frames_count());
        }
        Ok(())
    }
}
