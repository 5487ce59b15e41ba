//! The queue of replies to one client.
//!
//! If the client reads its replies, those of a batch are sent with one write, and the queue is
//! empty afterwards. Bytes that the socket does not accept wait in pieces, while the session
//! continues to read requests:
//!
//! ```text
//! pieces: | encoded replies | value | value | encoded replies |   tail: | encoded replies |
//! ```
//!
//! A large value is a separate piece that shares the memory of the store, so a reply may be longer
//! than the free memory.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_node_resp::{Frame, FrameExt, Protocol};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use crate::clients::buffers::{Buffer, Share};
use crate::clients::tickets::ParkingTicket;
use crate::node::client::Client;
use crate::users::protection::REFUSAL;

/// The reply to a request.
pub(crate) struct Reply {
    pub(crate) frame: Frame,
    pub(super) protocol: Protocol,
    /// The number of the command that has run; `None` if the request was refused before, or queued.
    pub(crate) command: Option<u16>,
}

impl Reply {
    /// A frame that answers no request.
    pub(crate) fn unasked(frame: Frame, protocol: Protocol) -> Reply {
        Reply { frame, protocol, command: None }
    }

    /// What protected mode tells a client that it refuses.
    pub(super) fn refusal(client: &Client) -> Reply {
        Reply { frame: Frame::error(REFUSAL), protocol: client.protocol, command: None }
    }
}

/// Replies are sent before the end of the batch when they have this many bytes.
const SEND_BYTES_MIN: usize = 1 << 20;
/// Length of the pieces that replies are encoded into. Growing a longer buffer would copy it each
/// time.
const PIECE_BYTES: usize = 64 << 10;
/// Values of at least this length are sent without a copy. Shorter ones are cheaper to copy.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The same, while many replies are already waiting.
const WAITING_SHARED_BYTES_MIN: usize = 512;
/// Upper bound on the bytes of most replies beside the value.
const FRAME_OVERHEAD_BYTES: usize = 64;
/// Shared values count as a client's own memory once it has read nothing for this time. The store
/// may have replaced them.
const STALL_TIME: Duration = Duration::from_secs(1);
/// An idle connection keeps a buffer for replies of at most this size.
const KEPT_BYTES_MAX: usize = 256;
/// Most pieces of one write.
const SLICES_COUNT_MAX: usize = 64;

/// A limit on the bytes of replies that wait until a client reads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    /// [`unread_bytes_max`](crate::NodeOptions::unread_bytes_max).
    Client,
    /// [`unread_bytes_total_max`](crate::NodeOptions::unread_bytes_total_max).
    AllClients,
}

impl Bound {
    /// The name of the option.
    pub(super) fn name(self) -> &'static str {
        match self {
            Bound::Client => "unread_bytes_max",
            Bound::AllClients => "unread_bytes_total_max",
        }
    }
}

struct Piece {
    bytes: Bytes,
    /// Whether the store, or another connection, had the same memory when it was queued.
    is_shared: bool,
}

/// Replies that have not been sent yet, and the connection to send them on.
pub(crate) struct Outbox<W> {
    output: W,
    pieces: VecDeque<Piece>,
    pieces_bytes: usize,
    /// The part of those in shared pieces.
    shared_bytes: usize,
    /// When the client counts as stalled, unless it reads.
    stalls_at: Option<Instant>,
    /// Whether it has stalled since the queue was empty.
    has_stalled: bool,
    tail: BytesMut,
    /// Whether the tail is only a part of its allocation, whose size is then unknown.
    is_tail_cut: bool,
    /// Number of waiting bytes at which the next write is tried.
    send_at: usize,
    unread: UnreadBytes,
    share: Share,
    /// The bytes that were sent since the last look.
    sent_bytes: u64,
    /// The tickets of the pops whose replies wait, each with the bytes that are left to send before
    /// its reply counts as written.
    tickets: Vec<(ParkingTicket, usize)>,
    bytes_max: usize,
    total_bytes_max: usize,
}

impl<W: AsyncWrite + Unpin> Outbox<W> {
    pub(super) fn new(output: W, client: &Client) -> Self {
        let options = &client.node.options;
        Outbox {
            output,
            pieces: VecDeque::new(),
            pieces_bytes: 0,
            shared_bytes: 0,
            stalls_at: None,
            has_stalled: false,
            tail: BytesMut::new(),
            is_tail_cut: false,
            send_at: 0,
            unread: UnreadBytes::default(),
            share: Share::new(&client.node.buffers, &client.connection, Buffer::Outbox),
            sent_bytes: 0,
            tickets: Vec::new(),
            bytes_max: options.unread_bytes_max,
            total_bytes_max: options.unread_bytes_total_max,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.pieces_bytes + self.tail.len()
    }

    /// The limit that is exceeded by the replies of this client, or by those of all clients if this
    /// one has some waiting.
    pub(super) fn exceeded(&self) -> Option<Bound> {
        if self.is_empty() {
            None
        } else if self.bytes() > self.bytes_max {
            Some(Bound::Client)
        } else {
            self.is_total_exceeded().then_some(Bound::AllClients)
        }
    }

    /// Whether the replies of all clients together are above their limit, and this client has some
    /// waiting.
    pub(super) fn is_total_exceeded(&self) -> bool {
        !self.is_empty() && UNREAD_BYTES_TOTAL.load(Relaxed) > self.total_bytes_max
    }

    /// Makes room for replies that are about to be put, so that the buffer grows only once.
    pub(crate) fn reserve<'a>(&mut self, replies: impl Iterator<Item = &'a Reply>) {
        if self.is_empty() {
            let likely_bytes = replies.map(|reply| value_bytes(&reply.frame) + FRAME_OVERHEAD_BYTES);
            self.tail.reserve(likely_bytes.filter(|bytes| *bytes < SHARED_BYTES_MIN).sum::<usize>().min(PIECE_BYTES));
        }
    }

    /// Takes replies. Sends as much as the socket accepts at once, and keeps the rest.
    pub(crate) fn put(&mut self, replies: impl IntoIterator<Item = Reply>) -> io::Result<()> {
        self.send_at = self.bytes() + SEND_BYTES_MIN;
        replies.into_iter().try_for_each(|reply| self.encode(reply.frame, reply.protocol))?;
        self.write_ready()?;
        self.count();
        Ok(())
    }

    /// The same behind a head that says how long the replies are. `set_length` gets the bytes from
    /// the start of the head on.
    pub(crate) fn put_behind(
        &mut self,
        encode_head: impl FnOnce(&mut BytesMut),
        replies: impl IntoIterator<Item = Reply>,
        set_length: fn(&mut [u8], u64),
    ) -> io::Result<()> {
        let piece = self.pieces.len();
        let start = self.tail.len();
        encode_head(&mut self.tail);
        let before = self.bytes();
        self.send_at = usize::MAX;
        replies.into_iter().try_for_each(|reply| self.encode(reply.frame, reply.protocol))?;

        let length = (self.bytes() - before) as u64;
        match self.pieces.get_mut(piece) {
            None => set_length(&mut self.tail[start..], length),
            Some(Piece { bytes, .. }) => {
                let mut head = bytes.to_vec();
                set_length(&mut head[start..], length);
                *bytes = head.into();
            }
        }
        self.put([])
    }

    /// Takes replies of which the first is that to a pop with this ticket. The ticket is confirmed
    /// in the same step as the write, so no error or cancellation can come between them.
    pub(super) fn put_popped(&mut self, replies: impl Iterator<Item = Reply>, ticket: ParkingTicket) -> io::Result<()> {
        if !ticket.is_at_least_once() {
            self.tickets.push((ticket, self.bytes() + 1));
            return self.put(replies);
        }
        self.put(replies)?;
        self.tickets.push((ticket, self.bytes()));
        self.confirm_tickets(0);
        Ok(())
    }

    fn confirm_tickets(&mut self, sent_bytes: usize) {
        self.tickets.iter_mut().for_each(|(_, left)| *left = left.saturating_sub(sent_bytes));
        self.tickets.extract_if(.., |(_, left)| *left == 0).for_each(|(ticket, _)| ticket.confirm());
    }

    fn encode(&mut self, frame: Frame, protocol: Protocol) -> io::Result<()> {
        // If the client does not keep up, share more values, so that the waiting replies take less
        // memory.
        let shared_bytes_min = if self.bytes() > SEND_BYTES_MIN { WAITING_SHARED_BYTES_MIN } else { SHARED_BYTES_MIN };
        if self.tail.len() + value_bytes(&frame).min(shared_bytes_min) + FRAME_OVERHEAD_BYTES > PIECE_BYTES {
            self.end_tail();
        }
        match frame {
            Frame::Bulk(value) if value.len() >= shared_bytes_min => {
                Frame::encode_bulk_header(value.len(), &mut self.tail);
                self.end_tail();
                self.push_value(value);
                self.tail.put_slice(b"\r\n");
            }
            Frame::Encoded(reply) if reply.len() >= shared_bytes_min => {
                self.end_tail();
                self.push_value(reply);
            }
            Frame::Array(items) => {
                Frame::encode_array_header(items.len(), &mut self.tail);
                items.into_iter().try_for_each(|item| self.encode(item, protocol))?;
            }
            frame => frame.encode(protocol, &mut self.tail),
        }
        if self.bytes() >= self.send_at {
            self.write_ready()?;
            self.send_at = self.bytes() + SEND_BYTES_MIN;
        }
        Ok(())
    }

    fn end_tail(&mut self) {
        let bytes = self.tail.split().freeze();
        self.is_tail_cut = true;
        self.pieces_bytes += bytes.len();
        self.pieces.push_back(Piece { bytes, is_shared: false });
    }

    fn push_value(&mut self, bytes: Bytes) {
        let is_shared = !bytes.is_unique();
        self.pieces_bytes += bytes.len();
        self.shared_bytes += if is_shared { bytes.len() } else { 0 };
        self.pieces.push_back(Piece { bytes, is_shared });
    }

    fn write_ready(&mut self) -> io::Result<()> {
        while !self.is_empty() {
            match self.poll_write(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(written) => written?,
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// Waits until the socket accepts some bytes. Cancel safe.
    pub(super) async fn send_some(&mut self) -> io::Result<()> {
        if self.shared_bytes > 0 && !self.has_stalled {
            let stalls_at = *self.stalls_at.get_or_insert_with(|| Instant::now() + STALL_TIME);
            if let Ok(written) = timeout_at(stalls_at, poll_fn(|context| self.poll_write(context))).await {
                return written.map(|()| self.count());
            }
            self.has_stalled = true;
            self.count();
        }
        poll_fn(|context| self.poll_write(context)).await.map(|()| self.count())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = Pin::new(&mut self.output);
        let bytes = if self.pieces.is_empty() {
            ready!(output.poll_write(context, &self.tail))?
        } else {
            let mut slices = [IoSlice::new(&[]); SLICES_COUNT_MAX];
            let waiting = self.pieces.iter().map(|piece| &piece.bytes[..]).chain([&self.tail[..]]);
            let count = slices.iter_mut().zip(waiting).map(|(slice, piece)| *slice = IoSlice::new(piece)).count();
            ready!(output.poll_write_vectored(context, &slices[..count]))?
        };
        if bytes == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.sent_bytes += bytes as u64;
        self.stalls_at = None;
        self.confirm_tickets(bytes);
        self.advance(bytes);
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(Piece { bytes: piece, is_shared }) = self.pieces.front_mut() {
            let taken = bytes.min(piece.len());
            piece.advance(taken);
            bytes -= taken;
            self.pieces_bytes -= taken;
            self.shared_bytes -= if *is_shared { taken } else { 0 };
            if !piece.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
        if bytes == self.tail.len() {
            self.tail.clear();
        } else {
            self.tail.advance(bytes);
            self.is_tail_cut = true;
        }
    }

    fn count(&mut self) {
        if self.is_empty() {
            if self.is_tail_cut || self.tail.capacity() > KEPT_BYTES_MAX {
                self.tail = BytesMut::new();
                self.is_tail_cut = false;
                self.pieces = VecDeque::new();
            }
            self.has_stalled = false;
        }
        let free_bytes = if self.has_stalled { 0 } else { self.shared_bytes };
        self.share.set(self.bytes() - free_bytes + self.pieces.len() * size_of::<Piece>());
        // Bytes above the client's own limit belong to one long reply or batch. They do not count
        // towards the total, so that they do not take room from other clients.
        self.unread.set(self.bytes().min(self.bytes_max));
    }

    /// The bytes that were sent since the last call.
    pub(super) fn take_sent_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.sent_bytes)
    }

    /// Drops all replies that have not been sent.
    pub(super) fn clear(&mut self) {
        self.tickets.clear();
        self.pieces.clear();
        (self.pieces_bytes, self.shared_bytes) = (0, 0);
        self.tail.clear();
        self.count();
    }

    /// The connection, for another protocol.
    pub(super) fn into_output(self) -> W {
        self.output
    }

    /// Closes the connection for writing.
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.output.shutdown().await
    }
}

/// The length of the value, if the reply is one.
fn value_bytes(frame: &Frame) -> usize {
    if let Frame::Bulk(value) | Frame::Encoded(value) = frame { value.len() } else { 0 }
}

/// The bytes that wait for all clients together. There is one sum for the whole process, because
/// the limit protects its memory.
static UNREAD_BYTES_TOTAL: AtomicUsize = AtomicUsize::new(0);

/// The part of one connection in [`UNREAD_BYTES_TOTAL`].
#[derive(Default)]
struct UnreadBytes(usize);

impl UnreadBytes {
    fn set(&mut self, bytes: usize) {
        // For a client that reads its replies both are 0, and the shared sum is not touched.
        if bytes > self.0 {
            UNREAD_BYTES_TOTAL.fetch_add(bytes - self.0, Relaxed);
        } else if bytes < self.0 {
            UNREAD_BYTES_TOTAL.fetch_sub(self.0 - bytes, Relaxed);
        }
        self.0 = bytes;
    }
}

impl Drop for UnreadBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::tests::node;
    use crate::node::options::NodeOptions;
    use crate::replication::backend::testing::TestBackend;

    #[tokio::test]
    async fn only_a_small_buffer_is_kept_for_the_next_replies() {
        let client = Client::new(1, node(Arc::new(TestBackend::new()), NodeOptions::default()));
        let mut outbox = Outbox::new(tokio::io::sink(), &client);
        let mut keeps_buffer = |bytes: usize| {
            outbox.put([Reply::unasked(Frame::Bulk(vec![0; bytes].into()), Protocol::Resp2)]).unwrap();
            assert!(outbox.is_empty());
            outbox.tail.capacity() > 0
        };
        assert_eq!([100, KEPT_BYTES_MAX, 100, SHARED_BYTES_MIN].map(&mut keeps_buffer), [true, false, true, false]);
    }
}
