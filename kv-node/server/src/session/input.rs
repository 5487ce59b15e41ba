//! Reads the requests of a connection, and queues them in batches.
//!
//! Beyond a few kilobytes, it reads only what it has [reserved](crate::clients::reservations).
//! Without room, a pipeline runs in shorter batches, and a large write waits for its turn.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use kv_node_resp::{Oversized, RequestDecoder, RequestDecoderExt, RequestError};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::reading::{poll_append, poll_discard, release_if_empty};
use crate::clients::buffers::{Buffer, Share};
use crate::clients::connections::Connection;
use crate::clients::reservations::Reservation;
use crate::command::spec::{Catalog, OwnedRequest, Resuming};
use crate::node::client::Client;
use crate::planted::{Mistake, rule};
use crate::proxy::session::Frames;

/// Most requests of a batch.
const BATCH_REQUESTS_MAX: usize = 4096;
/// A batch ends when its requests have this many bytes together.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Most bytes of one read, unless it is for a longer argument.
pub(super) const READ_BUFFER_BYTES: usize = 16 << 10;
/// After a request of more than this length, the bytes behind it get a buffer of their own.
const SHARED_BUFFER_BYTES_MAX: usize = 64 << 10;
/// Between two batches, a connection keeps lists with room for at most so many requests.
pub(super) const KEPT_REQUESTS_MAX: usize = 4;

/// The requests that have arrived and have not been run, and the connection that they come from.
/// For the client of a proxy, all methods that read need its `frames`.
pub(super) struct Inbox<R> {
    input: R,
    buffer: BytesMut,
    decoder: RequestDecoder,
    catalog: &'static Catalog,
    /// What the decoder has taken from the buffer for the next batch.
    wire_bytes: usize,
    /// Batches in order. There is more than one only while too many replies wait, or a request
    /// does.
    waiting: VecDeque<Received>,
    waiting_bytes: usize,
    /// The empty list of an earlier batch, for the next one.
    spare: Vec<OwnedRequest>,
    has_ended: bool,
    is_locked: bool,
    /// The memory of complete requests, whether they wait, run or are kept by the client's state.
    held_bytes: usize,
    share: Share,
    /// The memory of the complete requests that have not been answered.
    unanswered_bytes: usize,
    /// The memory of the open transaction, if it writes.
    queued_bytes: usize,
    reservation: Reservation,
    connection: Arc<Connection>,
}

/// What an inbox does if it needs more than it can reserve.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortage {
    /// It ends the batch, which has a request already.
    EndBatch,
    /// It waits if the request is a large write, or belongs to a large transaction.
    Wait,
    /// It exceeds the bound.
    Overdraw,
}

impl<R: AsyncRead + Unpin> Inbox<R> {
    pub(super) fn new(input: R, client: &Client) -> Self {
        let mut decoder = RequestDecoder::default();
        decoder.lock(client.needs_auth);
        Inbox {
            input,
            buffer: BytesMut::new(),
            decoder,
            catalog: client.node.catalog,
            wire_bytes: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            spare: Vec::new(),
            has_ended: false,
            is_locked: client.needs_auth,
            held_bytes: 0,
            share: Share::new(&client.node.buffers, &client.connection, Buffer::Requests),
            unanswered_bytes: 0,
            queued_bytes: 0,
            reservation: Reservation::new(&client.node.buffers.reservations),
            connection: Arc::clone(&client.connection),
        }
    }

    /// Waits for the next frames of a proxy. The requests in them are decoded later.
    pub(super) fn poll_frames(&mut self, frames: &mut Frames, context: &mut Context<'_>) -> Poll<()> {
        ready!(frames.poll_receive(&mut self.input, &mut self.buffer, context));
        self.report();
        Poll::Ready(())
    }

    /// Whether no more requests follow on this connection.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the client has yet to give its first password. Then only short requests are
    /// accepted, and each is a batch of its own.
    pub(super) fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// Whether a part of a request has arrived behind the waiting batches.
    pub(super) fn is_within_request(&self) -> bool {
        !self.buffer.is_empty() || self.decoder.is_within_request()
    }

    /// Whether nothing has been read that is not taken yet.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && !self.is_within_request()
    }

    /// The number of waiting batches.
    pub(super) fn batches_count(&self) -> usize {
        self.waiting.len()
    }

    /// The memory of the waiting batches.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// The bytes of all requests since the last call.
    pub(super) fn take_received_bytes(&mut self) -> u64 {
        self.decoder.take_taken_bytes()
    }

    /// Takes the first waiting batch. It counts as memory of the connection until it is released.
    pub(super) fn pop(&mut self) -> Option<Received> {
        let received = self.waiting.pop_front()?;
        self.waiting_bytes -= received.held_bytes();
        Some(received)
    }

    /// Adds the requests that have arrived to the batch that was taken, if they are plain and fit.
    /// Returns whether it has.
    pub(super) fn extend(
        &mut self,
        received: &mut Received,
        frames: Option<&mut Frames>,
        context: &mut Context<'_>,
    ) -> bool {
        if self.waiting.is_empty()
            && (self.has_ended || self.poll_batch(frames, context, Shortage::EndBatch).is_pending())
        {
            return false;
        }

        let fits = |later: &Received| {
            // The next leader of a proxy's client must be able to begin at any other request.
            rule(Mistake::SettingJoinsBatch, later.is_plain())
                && received.requests.len() + later.requests.len() <= BATCH_REQUESTS_MAX
                && received.bytes + later.bytes <= BATCH_BYTES_MAX
        };
        if !self.waiting.front().is_some_and(fits) {
            return false;
        }
        received.append(self.pop().expect("a batch waits"));
        true
    }

    /// Whether any input has arrived behind the batch that was taken. It decodes nothing.
    pub(super) fn has_input(&mut self, frames: Option<&mut Frames>, context: &mut Context<'_>) -> bool {
        if self.has_ended || !self.is_empty() {
            return !self.has_ended;
        }

        match frames {
            Some(frames) => {
                while self.buffer.is_empty() && !frames.has_ended() && self.poll_frames(frames, context).is_ready() {}
            }
            // The next read finds an error or the end of the input again.
            None => drop(self.poll_read(context)),
        }
        self.reservation.note_received(self.buffer.len());
        !self.buffer.is_empty()
    }

    /// Notes whether the batch that was taken waits only for the node.
    pub(super) fn set_running(&mut self, is_running: bool) {
        self.reservation.set_running(is_running);
    }

    /// Takes back a batch that has been run.
    pub(super) fn release(&mut self, mut requests: Vec<OwnedRequest>, client: &Client) {
        requests.clear();
        if requests.capacity() <= KEPT_REQUESTS_MAX {
            self.spare = requests;
        }
        self.held_bytes = self.waiting_bytes + client.held_bytes();
        self.report();

        self.shrink_reservation(client);
        if self.is_locked && !client.needs_auth {
            self.is_locked = false;
            self.decoder.lock(false);
        }
    }

    /// Only a transaction that goes on keeps its turn. Any other request has to ask again, even if
    /// it has begun to arrive: otherwise a pipeline without end would never let others in.
    fn shrink_reservation(&mut self, client: &Client) {
        let batch_bytes = mem::replace(&mut self.unanswered_bytes, self.waiting_bytes) - self.waiting_bytes;
        let writing = client.transaction.as_ref().filter(|transaction| transaction.writes);
        self.queued_bytes = writing.map_or(0, |transaction| transaction.held_bytes);

        let goes_on = self.queued_bytes > batch_bytes;
        let kept_bytes = self.needed_bytes() - if goes_on { 0 } else { self.missing_bytes() };
        self.reservation.shrink(kept_bytes, goes_on);
    }

    /// Goes on as if the client had closed its sending side.
    pub(super) fn end(&mut self) {
        self.queue(Received { end: Some(end_of_input()), ..Received::default() });
    }

    /// Waits for one request, and queues it as a batch with the others that have arrived. After the
    /// end of the input it is never ready, and discards further input. For the client of a proxy,
    /// only [plain](Resuming::Plain) requests share a batch.
    pub(super) fn poll_receive(&mut self, frames: Option<&mut Frames>, context: &mut Context<'_>) -> Poll<()> {
        self.poll_batch(frames, context, Shortage::Wait)
    }

    /// Like [`Inbox::poll_receive`], for a caller that must see the end of a pipeline. It waits for
    /// no reservation, so the caller has to limit the bytes.
    pub(super) fn poll_ahead(&mut self, frames: Option<&mut Frames>, context: &mut Context<'_>) -> Poll<()> {
        self.poll_batch(frames, context, Shortage::Overdraw)
    }

    fn poll_batch(
        &mut self,
        mut frames: Option<&mut Frames>,
        context: &mut Context<'_>,
        shortage: Shortage,
    ) -> Poll<()> {
        if self.has_ended {
            return poll_discard(&mut self.input, context);
        }
        let mut next = ready!(self.poll_request(frames.as_deref_mut(), context, shortage));
        let mut count_max = if self.is_locked { 1 } else { BATCH_REQUESTS_MAX };
        let mut received = Received { requests: mem::take(&mut self.spare), ..Received::default() };
        loop {
            match next {
                Ok(Ok(args)) => {
                    let request = OwnedRequest::new(self.catalog, args);
                    if frames.is_some() && Resuming::of(request.get()) != Resuming::Plain {
                        count_max = 1;
                        if !received.requests.is_empty() {
                            self.complete(mem::take(&mut received));
                        }
                    }
                    received.add(request);
                }
                Ok(Err(oversized)) => received.oversized = Some(oversized),
                Err(error) => received.end = Some(error),
            }
            if let Some(frames) = &frames {
                received.ends.push(frames.offset);
            }
            if received.is_cut() || received.requests.len() >= count_max || received.bytes >= BATCH_BYTES_MAX {
                break;
            }
            let Poll::Ready(arrived) = self.poll_request(frames.as_deref_mut(), context, Shortage::EndBatch) else {
                break;
            };
            next = arrived;
        }
        self.complete(received);
        Poll::Ready(())
    }

    fn complete(&mut self, mut received: Received) {
        received.wire_bytes = mem::take(&mut self.wire_bytes);
        received.waited = self.reservation.take_waited();
        self.held_bytes += received.held_bytes();
        self.report();
        self.queue(received);
    }

    /// Waits for the next request, without queueing it. `None` if there is no valid one.
    pub(super) async fn next_request(&mut self) -> Option<Vec<Bytes>> {
        poll_fn(|context| self.poll_request(None, context, Shortage::Wait)).await.ok()?.ok()
    }

    /// The connection. All requests are dropped.
    pub(super) fn into_input(self) -> R {
        self.input
    }

    /// A client may disconnect in the middle of a request. That is no protocol error.
    fn poll_request(
        &mut self,
        mut frames: Option<&mut Frames>,
        context: &mut Context<'_>,
        shortage: Shortage,
    ) -> Poll<Result<Result<Vec<Bytes>, Oversized>, RequestError>> {
        loop {
            if !self.buffer.is_empty() {
                let before = self.buffer.len();
                let is_skipping = self.decoder.is_skipping();
                let request = self.decoder.decode_or_skip(&mut self.buffer)?;
                let taken_bytes = before - self.buffer.len();
                self.wire_bytes += if is_skipping { 0 } else { taken_bytes };
                if let Some(frames) = &mut frames {
                    frames.offset += taken_bytes as u64;
                }
                if taken_bytes > SHARED_BUFFER_BYTES_MAX && taken_bytes > self.buffer.len() {
                    self.leave_long_buffer();
                }
                match request {
                    Some(request) => return Poll::Ready(Ok(request)),
                    None if self.decoder.is_within_request() => self.report(),
                    None => {}
                }
            }

            ready!(self.poll_room(frames.as_deref_mut(), context, shortage));
            let before = self.buffer.len();
            let has_ended = match &mut frames {
                Some(frames) if frames.has_ended() => true,
                Some(frames) => {
                    // The reservation of a batch that only grows ends with that batch.
                    frames.ask_for_more(if shortage == Shortage::Wait { self.missing_bytes() } else { 0 });
                    ready!(frames.poll_receive(&mut self.input, &mut self.buffer, context));
                    false
                }
                None => ready!(self.poll_read(context))? == 0,
            };
            if has_ended {
                return Poll::Ready(Err(end_of_input()));
            }
            self.reservation.note_received(self.buffer.len() - before);
        }
    }

    /// Reads from a direct client. Only a long argument goes straight to its buffer.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.is_within_long_argument() && self.buffer.capacity() > self.buffer.len() {
            return pin!(self.input.read_buf(&mut self.buffer)).poll(context);
        }
        poll_append::<READ_BUFFER_BYTES>(&mut self.input, &mut self.buffer, self.reservation.covered_bytes(), context)
    }

    fn is_within_long_argument(&self) -> bool {
        self.decoder.awaited_bytes() > READ_BUFFER_BYTES
    }

    /// The memory of all requests in flight, once the present argument has arrived.
    fn needed_bytes(&self) -> usize {
        let decoded_bytes = self.wire_bytes.max(self.decoder.held_bytes());
        self.queued_bytes + self.unanswered_bytes + decoded_bytes + self.buffer.len() + self.missing_bytes()
    }

    /// What has yet to arrive of the present argument.
    fn missing_bytes(&self) -> usize {
        self.decoder.awaited_bytes().saturating_sub(self.buffer.len())
    }

    /// Waits until more may be read, and makes room for it in the buffer.
    fn poll_room(
        &mut self,
        mut frames: Option<&mut Frames>,
        context: &mut Context<'_>,
        shortage: Shortage,
    ) -> Poll<()> {
        if !self.is_within_long_argument() {
            release_if_empty(&mut self.buffer);
        }

        let needed_bytes = self.needed_bytes();
        if !self.reservation.covers(needed_bytes) {
            match shortage {
                // The batch is ready, so the session needs no wake-up.
                Shortage::EndBatch if !self.reservation.try_grow(needed_bytes) => return Poll::Pending,
                Shortage::EndBatch => {}
                Shortage::Wait | Shortage::Overdraw if !self.is_large_write() => {
                    self.decoder.reserve_ahead(&mut self.buffer);
                    return Poll::Ready(());
                }
                Shortage::Wait => ready!(self.poll_turn(frames.as_deref_mut(), needed_bytes, context)),
                Shortage::Overdraw => self.reservation.overdraw(needed_bytes),
            }
        }

        // All at once, because a buffer that doubles leaves as much again behind it. The last frame
        // of a proxy may reach beyond the argument.
        if self.is_within_long_argument() {
            let missing_bytes = self.missing_bytes();
            self.buffer.reserve(missing_bytes + if frames.is_some() { missing_bytes / 16 } else { 0 });
        }
        Poll::Ready(())
    }

    fn is_large_write(&self) -> bool {
        let small_bytes_max = self.reservation.unreserved_bytes_max();
        if self.queued_bytes > small_bytes_max {
            return true;
        }
        let arguments = self.decoder.arguments();
        self.decoder.held_bytes() + self.decoder.awaited_bytes() > small_bytes_max
            && !arguments.is_empty()
            && self.catalog.resolve(arguments).command.is_some_and(|command| command.may_write())
    }

    #[cold]
    fn poll_turn(&mut self, frames: Option<&mut Frames>, needed_bytes: usize, context: &mut Context<'_>) -> Poll<()> {
        let turn = self.reservation.poll_grow(needed_bytes, context);
        // The wait is the node's, so it must not run into the client's idle timeout.
        self.connection.activity.awaits_turn.store(turn.is_pending(), Relaxed);
        self.connection.is_active_at(Instant::now());

        // The element of a pop would return if its acknowledgment waited too.
        if let Some(frames) = frames.filter(|_| turn.is_pending()) {
            while frames.has_tickets() && !frames.has_ended() && self.poll_frames(frames, context).is_ready() {}
        }
        turn
    }

    /// Moves the unread bytes to a new buffer, so that the memory of a long argument ends with its
    /// request.
    #[cold]
    fn leave_long_buffer(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
    }

    fn queue(&mut self, received: Received) {
        self.has_ended = received.end.is_some();
        let held_bytes = received.held_bytes();
        self.waiting_bytes += held_bytes;
        self.unanswered_bytes += held_bytes;
        if self.waiting.capacity() == 0 {
            // Most connections never have a second batch.
            self.waiting.reserve_exact(1);
        }
        self.waiting.push_back(received);
    }

    fn report(&mut self) {
        self.share.set(self.held_bytes + self.decoder.held_bytes() + self.buffer.len());
    }
}

/// Requests that arrived together, and the error or end of input after them, if any.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) requests: Vec<OwnedRequest>,
    /// Length of all arguments.
    bytes: usize,
    arguments_count: usize,
    /// Their length with all that was between them. Their arguments keep that in memory too.
    wire_bytes: usize,
    /// How long they have waited for a reservation before they were read.
    pub(super) waited: Duration,
    /// The request behind these, if it is too large.
    pub(super) oversized: Option<Oversized>,
    pub(super) end: Option<RequestError>,
    /// For the client of a proxy: the place in its input at which each request ends, and then the
    /// oversized one.
    pub(crate) ends: Vec<u64>,
}

impl Received {
    fn add(&mut self, request: OwnedRequest) {
        let args = request.get().args;
        self.bytes += args.iter().map(Bytes::len).sum::<usize>();
        self.arguments_count += args.len();
        self.requests.push(request);
    }

    fn append(&mut self, mut later: Received) {
        assert!(!self.is_cut(), "no request joins a batch that is cut");
        self.requests.append(&mut later.requests);
        self.ends.append(&mut later.ends);
        self.bytes += later.bytes;
        self.arguments_count += later.arguments_count;
        self.wire_bytes += later.wire_bytes;
        self.waited += later.waited;
        self.oversized = later.oversized;
        self.end = later.end;
    }

    /// Whether all requests are [plain](Resuming::Plain), and none of them waits by itself.
    pub(super) fn is_plain(&self) -> bool {
        self.requests.iter().all(|request| Resuming::of(request.get()) == Resuming::Plain)
    }

    /// Whether later requests may join these.
    pub(super) fn has_room(&self) -> bool {
        !self.is_cut() && self.requests.len() < BATCH_REQUESTS_MAX && self.bytes < BATCH_BYTES_MAX
    }

    /// Memory that the requests take. The room that an earlier batch has left in their list does
    /// not count.
    pub(super) fn held_bytes(&self) -> usize {
        let places_count = self.requests.capacity().min(2 * self.requests.len());
        let lists_bytes = size_of::<Received>() + places_count * size_of::<OwnedRequest>();
        self.wire_bytes.max(self.bytes + self.arguments_count * size_of::<Bytes>()) + lists_bytes
    }

    /// Whether an oversized request or the end of the input follows the requests.
    pub(super) fn is_cut(&self) -> bool {
        self.end.is_some() || self.oversized.is_some()
    }
}

fn end_of_input() -> RequestError {
    RequestError::Connection(io::ErrorKind::UnexpectedEof.into())
}
