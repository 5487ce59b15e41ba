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

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use kv_repl::Role;
use kv_repl::internal::{Announcement, intake_of};

use super::Session;
use super::input::Received;
use super::stream::ClientStream;
use crate::node::Node;
use crate::spec::{Group, OwnedRequest};

/// A connection no longer counts as shared after so many batches of writes with no input behind
/// them.
const SHARED_BATCHES: u16 = 256;

#[derive(Default)]
pub(super) struct Sharing {
    batches_left: u16,
    announcement: Option<Announcement>,
    /// Whether the batch that is about to run will get its outcomes from this node's next commit.
    joins_commit: bool,
}

impl Sharing {
    pub(super) fn is_shared(&self) -> bool {
        self.batches_left > 0
    }

    /// Whether the node may be waiting for this session, or should do so later.
    pub(super) fn is_announced(&self) -> bool {
        self.announcement.is_some() || self.joins_commit
    }

    /// The session has submitted all that it has, and now waits for the node or for its client.
    pub(super) fn note_wait(&mut self, node: &Node) {
        let replica = node.backend.replica().filter(|_| mem::take(&mut self.joins_commit));
        self.announcement = replica.map(|replica| intake_of(replica).announce_after_next());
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

        // A follower's scripts are calls to the leader, and no part of the follower's commits.
        let is_script =
            |request: &OwnedRequest| request.get().command.is_some_and(|command| command.group == Group::Scripting);
        self.sharing.joins_commit = node.backend.role() == Role::Leader || !received.requests.iter().any(is_script);
    }

    /// Looks for input behind a batch of writes. Call this before the client can have its replies.
    pub(super) async fn look_behind_writes(&mut self) {
        let has_input = poll_fn(|context| Poll::Ready(self.socket.has_input(context))).await;
        let Sharing { batches_left, .. } = &mut self.sharing;
        *batches_left = if has_input { SHARED_BATCHES } else { batches_left.saturating_sub(1) };
    }

    /// Takes the requests that have arrived behind the last batch. Without any, the node need not
    /// wait for this session.
    pub(super) async fn redeem_announcement(&mut self) {
        self.sharing.joins_commit = false;
        if !poll_fn(|context| Poll::Ready(self.socket.has_batch(context))).await {
            self.sharing.announcement = None;
        }
    }
}

fn may_write(request: &OwnedRequest) -> bool {
    request.get().command.is_some_and(|command| command.may_write())
}
