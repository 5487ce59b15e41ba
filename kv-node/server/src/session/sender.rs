//! Whether the client still wants the requests that it has sent.
//!
//! A client that gets no reply closes its connection, and goes on at another node. If its old
//! request ran after that, it could undo a confirmed write. But a client may also close right after
//! sending, and expect its request to run. A [stall](crate::replication::stalls) of the node
//! tells the two apart:
//!
//! ```text
//! trusted --the node stalls--> in doubt --the connection is closed--> given up
//!    ^                            |
//!    '--a batch begins after the stall, and the connection is open
//! ```
//!
//! No write of a client that has given up is sent to a leader, for the first time or again.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use futures::FutureExt;
use kv_repl::unstable::Caller;
use tokio::time::{sleep, timeout};

use super::input::{Inbox, READ_BUFFER_BYTES, Received};
use super::socket::Socket;
use super::stream::{ClientStream, Observed};
use super::{PIPELINE_PAUSE, PIPELINE_TIME_MAX};
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::attachment::Departure;
use crate::replication::stalls::{STALL_TIME_MIN, Stalls};

/// Requests that an idle session reads this long after a stall count as sent after it. A node that
/// needed longer to get to all its sockets would be stalled again.
const DOUBT_TIME: Duration = Duration::from_secs(1);
/// How often a session waits for the rest of a pipeline. A client that still sends then is alive.
const READ_AHEAD_ROUNDS_MAX: usize = 20;

#[derive(Debug)]
pub(super) struct Sender {
    stalls: Arc<Stalls>,
    stream: Observed,
    /// Present for the client of a proxy, which says when that has left.
    departure: Option<Departure>,
    /// Stalls up to this moment do not concern its requests.
    trusted_at: AtomicU64,
    has_given_up: AtomicBool,
}

impl Caller for Sender {
    fn has_given_up(&self, now: Instant) -> bool {
        if self.is_in_doubt(now) {
            self.give_up_if_closed();
        }
        self.has_given_up.load(Relaxed) || self.departure.as_ref().is_some_and(Departure::drops_writes)
    }
}

impl Sender {
    pub(super) fn new(stream: Observed, client: &Client) -> Sender {
        let stalls = Arc::clone(&client.node.replication.stalls);
        let departure = client.attachment().map(|attachment| attachment.departure.clone());
        let trusted_at = client.connection.endpoints.opened_at.into();
        Sender { stalls, stream, departure, trusted_at, has_given_up: false.into() }
    }

    pub(super) fn is_in_doubt(&self, now: Instant) -> bool {
        self.stalls.has_stalled_since(self.trusted_at.load(Relaxed), now)
    }

    /// Call this before requests run that have waited for a reservation or for memory. To their
    /// client, a long wait is the same as a stall.
    pub(super) fn note_wait(&self, waited: Duration) {
        if waited >= STALL_TIME_MIN {
            self.give_up_if_closed();
        }
    }

    /// Call this before the last replies of a batch are sent. If the batch has outlasted a stall,
    /// old requests may wait behind it, however long ago the stall ended.
    pub(super) fn end_batch(&self) {
        if self.stalls.has_stall_ended_since(self.trusted_at.load(Relaxed)) {
            self.give_up_if_closed();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.stream.upgrade().is_none_or(|stream| stream.lock().is_closed())
    }

    fn give_up_if_closed(&self) {
        if self.is_closed() {
            self.has_given_up.store(true, Relaxed);
        }
    }

    /// Decides about a client in doubt, before the `received` requests run.
    pub(super) async fn resolve(&self, node: &Node, received: &Received, socket: &mut Socket<impl ClientStream>) {
        let now = Instant::now();
        node.replication.end_stall_if_working(now);

        if self.stalls.has_stalled_within(DOUBT_TIME, now) {
            // What follows a login cannot be read before it has succeeded.
            if self.has_given_up(now) || socket.inbox.is_locked() {
                return;
            }
            let is_held_back = socket.proxied.as_ref().is_some_and(|proxied| proxied.may_hold_back());
            if received.held_bytes() >= READ_BUFFER_BYTES || socket.inbox.is_within_request() || is_held_back {
                read_ahead(socket, node).await;
            }
            if socket.inbox.has_ended() || self.has_given_up(now) {
                self.has_given_up.store(true, Relaxed);
            }
        }
        self.trusted_at.store(self.stalls.moment(now), Relaxed);
    }
}

/// Reads the rest of a pipeline. If that did not fit into the socket, the client's machine or
/// proxy still holds it, and the end of the input behind it.
async fn read_ahead(socket: &mut Socket<impl ClientStream>, node: &Node) {
    let headroom = &node.buffers.headroom;
    let bytes_max = node.options.unread_bytes_max / 8;
    let wants_more = |inbox: &Inbox<_>| !inbox.has_ended() && inbox.bytes() < bytes_max && headroom.has_spare();
    let _turn = headroom.readers.acquire().await;
    for _ in 0..READ_AHEAD_ROUNDS_MAX {
        if !wants_more(&socket.inbox) {
            return;
        }
        // Without an answer, the pause below finds no input.
        let _ = timeout(PIPELINE_TIME_MAX, socket.ask_for_pipeline()).await;
        sleep(PIPELINE_PAUSE).await;

        let count = socket.inbox.batches_count();
        while wants_more(&socket.inbox) && poll_fn(|context| socket.poll_ahead(context)).now_or_never().is_some() {}
        if socket.inbox.batches_count() == count && !socket.inbox.is_within_request() {
            return;
        }
    }
}
