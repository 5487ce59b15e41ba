//! Holds a batch back while the node has no [room](crate::memory::headroom) for its writes.
//!
//! It waits before its requests are handled, because that copies them. Only the requests that may
//! add data are refused in the end, so a client can always read and delete.

use std::pin::pin;

use tokio::time::Instant;

use super::Session;
use super::input::Received;
use super::socket::{Event, Interest, Mail};
use super::stream::ClientStream;
use crate::command::spec::{Handling, OwnedRequest, Spec};

impl<S: ClientStream> Session<S> {
    /// The size of the requests that need room before this batch runs, if there are any.
    pub(super) fn growth_of(&self, received: &Received) -> Option<usize> {
        let has = |holds: fn(&Spec) -> bool| {
            received.requests.iter().any(|request: &OwnedRequest| request.get().command.is_some_and(holds))
        };
        let Some(open) = &self.client.transaction else {
            return has(Spec::needs_room).then(|| received.held_bytes());
        };
        // Requests that are only queued take their room with `EXEC`.
        let is_due = open.needs_room && has(|command| command.handling.contains(Handling::RUNS_QUEUED))
            || has(Spec::needs_room) && has(|command| command.handling.contains(Handling::AT_ONCE));
        is_due.then(|| open.held_bytes + received.held_bytes())
    }

    /// Waits for that room, and sends earlier replies meanwhile. Returns false if there is none.
    pub(super) async fn await_headroom(&mut self, request_bytes: usize) -> bool {
        let started = Instant::now();
        // Otherwise it would count as stalled, and further large writes would be read.
        self.socket.inbox.set_running(true);

        let mut taking = pin!(self.client.node.buffers.headroom.take(request_bytes));
        let interest = Interest { requests: false, mail: Mail::Never, standstill: false, stop: false };
        let has_room = loop {
            tokio::select! {
                biased;
                has_room = &mut taking => break has_room,
                event = self.socket.event(interest) => if event == Event::Broken {
                    self.socket.outbox.clear();
                },
            }
        };
        self.socket.sender.note_wait(started.elapsed());
        has_room
    }
}
