//! Lets the requests of a shared connection make the next commit.
//!
//! Many applications send the requests of all their handlers over one connection, without waiting
//! for replies. A session has one batch under way at a time. If it submitted that at once, the
//! batch would wait for the node's previous commit, and the requests behind it for both:
//!
//! ```text
//!   commits   | of others         | next              | next but one      |
//!   at once      a ..  b .......... a ................. b ................
//!   gathered     a ..  b .......... a and b ...........
//! ```
//!
//! So the session of such a connection waits until the node takes writes again, adds the requests
//! that have arrived by then, and only then begins its batch. The node waits for it a moment, and
//! again when that batch has its outcomes. Because nothing of a batch has happened before all of
//! its requests are there, none can pass a check or use an entry from before its arrival.
//!
//! Other clients would only pay for a further wake-up. So a connection counts as shared only after
//! input has arrived behind one of its writes.
//!
//! On a follower, a batch with a script is a call to the leader, and counts like a commit. If a
//! disk stalls, the refusal of a write on a shared connection comes up to half a second later.
//!
//! | instead | why not |
//! |---|---|
//! | add late requests to a batch that is submitted already | adding must be atomic with the event loop's taking, and each check at the start of a batch is needed twice |
//! | take the submission back, and submit it again | each arrival encodes all earlier requests again |
//! | read and parse the next batch during a commit | each arrival wakes the session, which costs as much as it saves |
//! | several batches of one session under way | a refusal of one batch would have to stop the next, which the event loop may have sent |

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use kv_repl::Role;
use kv_repl::unstable::{Announcement, Intake, WritingCall, begin_writing_call, intake_of};

use super::Session;
use super::input::Received;
use super::stream::ClientStream;
use crate::command::spec::{Group, OwnedRequest};

/// A connection no longer counts as shared after so many batches of writes with no input behind
/// them.
const SHARED_BATCHES: u16 = 256;

#[derive(Default)]
pub(super) struct Sharing {
    batches_left: u16,
    announcement: Option<Announcement>,
    /// Present if the batch that is about to run gets its outcomes from this intake's next commit.
    joins: Option<Arc<Intake>>,
    /// Present if that batch calls the leader.
    call: Option<WritingCall>,
}

impl Sharing {
    pub(super) fn is_shared(&self) -> bool {
        self.batches_left > 0
    }

    /// Runs a batch. Whenever that has to wait, it has submitted what it can, so the node need not
    /// wait for it.
    pub(super) fn run<F: Future>(&mut self, mut batch: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let polled = batch.as_mut().poll(context);
            if let Some(intake) = self.joins.take() {
                self.announcement = polled.is_pending().then(|| intake.announce_after_next());
            } else if polled.is_pending() {
                self.announcement.take_if(|announcement| announcement.is_due());
            }
            self.call.take_if(|_| polled.is_ready());
            polled
        })
    }

    /// Waits for an event between batches. If none has come yet, the node need not wait for this
    /// session.
    pub(super) fn idle<F: Future>(&mut self, mut event: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let polled = event.as_mut().poll(context);
            if polled.is_pending() {
                self.announcement = None;
            }
            polled
        })
    }
}

impl<S: ClientStream> Session<S> {
    /// Adds the requests that arrive until the node can send this batch.
    pub(super) async fn gather(&mut self, received: &mut Received) {
        let node = &*self.client.node;
        let Some(replica) = node.backend.replica() else { return };
        // A fence counts the batches that it refuses, and waiting replies must not wait longer.
        let may_wait = self.refusal.is_none() && self.socket.outbox.is_empty();
        if !may_wait || !received.is_plain() || !received.requests.iter().any(may_write) {
            return;
        }

        self.client.connection.activity.is_idle.store(false, Relaxed);
        if received.has_room()
            && let Some(announcement) = intake_of(replica).wait().await
        {
            self.sharing.announcement = Some(announcement);
            if poll_fn(|context| Poll::Ready(self.socket.extend(received, context))).await {
                self.sharing.batches_left = SHARED_BATCHES;
            }
        }

        let is_script =
            |request: &OwnedRequest| request.get().command.is_some_and(|command| command.group == Group::Scripting);
        let calls = node.backend.role() != Role::Leader && received.requests.iter().any(is_script);
        self.sharing.call = calls.then(|| begin_writing_call(replica));
        self.sharing.joins = Some(Arc::clone(intake_of(replica)));
    }

    /// Looks for input behind a batch of writes. Call this before the client can have its replies.
    /// Returns whether there is any.
    pub(super) async fn look_behind_writes(&mut self) -> bool {
        let has_input = poll_fn(|context| Poll::Ready(self.socket.has_input(context))).await;
        let Sharing { batches_left, .. } = &mut self.sharing;
        *batches_left = if has_input { SHARED_BATCHES } else { batches_left.saturating_sub(1) };
        self.client.connection.activity.is_shared.store(self.sharing.is_shared(), Relaxed);
        has_input
    }
}

fn may_write(request: &OwnedRequest) -> bool {
    request.get().command.is_some_and(|command| command.may_write())
}
