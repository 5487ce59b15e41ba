//! Hands a session's replies and letters to its socket.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use kv_node_resp::Protocol;

use super::batch::Batch;
use super::socket::Socket;
use super::stream::ClientStream;
use super::{End, Session};
use crate::command::may_listen;

impl<S: ClientStream> Session<S> {
    /// Takes the replies of a batch, and sends them or queues them.
    pub(super) fn put(&mut self, batch: &mut Batch<'_>) -> Result<(), End> {
        // In one write with the replies. A connection that may not listen ends with its next mail.
        let has_letters = batch.has_invalidations(&self.client)
            && self.client.protocol == Protocol::Resp3
            && may_listen(&mut self.client);
        let letters = if has_letters { self.socket.letters(Protocol::Resp3) } else { Vec::new() };

        batch.records.write_audit_lines();
        let ticket = self.socket.connection.ticket.lock().take();
        // Before the write, because the worker's next request can follow it at once.
        let awaits_proof = ticket.is_some() || self.socket.connection.recipient.has_unprovable();
        let is_pipeline_empty = awaits_proof && self.socket.is_pipeline_empty();
        // A client that has closed its sending side may be gone, although writing to it succeeds.
        let may_be_gone = ticket.is_some() && self.socket.has_client_closed();

        let Socket { connection, outbox, .. } = &mut self.socket;
        outbox.reserve(batch.records.ready());
        let replies = batch.records.take_ready().chain(letters);

        match ticket.filter(|ticket| !(may_be_gone && ticket.is_at_least_once())) {
            Some(ticket) => outbox.put_popped(replies, ticket)?,
            None => outbox.put(replies)?,
        }
        if is_pipeline_empty {
            connection.recipient.note_empty_pipeline();
        }

        if let Some(tracking) = &mut self.client.tracking {
            tracking.repeat_invalidations(&self.client.node.pubsub);
        }
        Ok(())
    }

    /// Sends the mailbox if it may have replies.
    pub(super) async fn send_confirmations(&mut self) -> Result<(), End> {
        if !mem::take(&mut self.client.has_confirmations) {
            return Ok(());
        }
        self.client.connection.mailbox.open_gates().await;
        self.send_mail()
    }

    /// Sends the letters that may be sent.
    pub(super) fn send_mail(&mut self) -> Result<(), End> {
        if !may_listen(&mut self.client) {
            return Err(End::Denied);
        }
        if self.client.connection.mailbox.is_closed() {
            return Err(End::Now);
        }

        let letters = self.socket.letters(self.client.protocol);
        if let Some(proxied) = &mut self.socket.proxied {
            proxied.link.store_lost_channels(&mut self.client);
        }
        let sent = self.socket.send_letters(letters);
        self.count_bytes();
        Ok(sent?)
    }

    pub(super) fn count_bytes(&mut self) {
        let counters = &self.client.node.counters;
        counters.received_bytes.fetch_add(self.socket.inbox.take_received_bytes(), Relaxed);
        counters.sent_bytes.fetch_add(self.socket.outbox.take_sent_bytes(), Relaxed);
    }
}
