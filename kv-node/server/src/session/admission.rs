//! Ends the sessions that the node must not serve: in protected mode, and beyond its limit of
//! clients.

use tokio::time::timeout;

use super::outbox::Reply;
use super::socket::Interest;
use super::stream::ClientStream;
use super::{End, Session};
use crate::clients::places::OVERFLOW_SILENCE_MAX;
use crate::users::protection::Admission;

impl<S: ClientStream> Session<S> {
    /// Whether protected mode refuses the client. Then it has been told.
    pub(super) async fn is_refused(&mut self) -> bool {
        if !self.client.admission_pending {
            return false;
        }
        match self.client.node.access.admit().await {
            Admission::Admitted => self.client.admission_pending = false,
            Admission::Undecided => {}
            Admission::Refused => {
                let node = &self.client.node;
                let refusal = Reply::refusal(&self.client);
                node.access.log_refused(&self.client.connection.endpoints.client);
                node.counters.note(&refusal.frame);
                // The client may have disconnected; ignore the error.
                let _ = self.socket.outbox.put([refusal]);
                return true;
            }
        }
        false
    }

    /// Handles the next event of a connection in the [overflow](crate::clients::places), which has
    /// too few places for silent ones.
    pub(super) async fn wait_in_overflow(&mut self, interest: Interest) -> Result<(), End> {
        if let Ok(event) = timeout(OVERFLOW_SILENCE_MAX, self.socket.event(interest)).await {
            return self.handle(event);
        }
        self.socket.put([Reply::unasked(self.client.refuse_in_overflow(), self.client.protocol)])?;
        Err(End::Now)
    }
}
