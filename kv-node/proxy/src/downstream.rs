//! The connection to a client, with its input and output.
//!
//! ```text
//! input:  ... dropped | kept, and sent on this link | kept, not sent yet | still in the socket
//!                     ^ kept_from                   ^ sent_until
//! ```

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use crate::Stream;
use crate::backlog::{Backlog, Content};
use crate::budget::{Budget, SMALL_BYTES, Share};
use crate::queue::{IDLE_BYTES, Queue};

/// Most input that is kept for one client. It has room for the largest transaction.
const INPUT_KEPT_BYTES_MAX: usize = 64 << 20;
/// Most replies, and most messages, that wait for one client. Clients send a whole pipeline before
/// they read.
const OUTPUT_BYTES_MAX: usize = 256 << 20;
/// How long a client may read nothing while its output is full.
pub(crate) const STANDSTILL_TIME_MAX: Duration = Duration::from_secs(10);
/// A client that has sent nothing for this time is not in the middle of a pipeline.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Downstream<'a> {
    budget: &'a Budget,
    share: Share<'a>,
    stream: Box<dyn Stream>,
    input: Queue,
    kept_from: u64,
    sent_until: u64,
    /// Since when the client is known to have sent nothing. The time in which the proxy does not
    /// read must not count.
    silent_since: Option<Instant>,
    /// Whether no more input is taken: the client has closed its side, or the proxy stops.
    pub(crate) has_ended: bool,
    /// How long the client was silent before it closed its side, once it has.
    pub(crate) closed_after: Option<Duration>,
    pub(crate) output: Backlog,
}

impl<'a> Downstream<'a> {
    pub(crate) fn new(budget: &'a Budget, stream: Box<dyn Stream>) -> Self {
        Downstream {
            budget,
            share: Share::new(budget),
            stream,
            input: Queue::default(),
            kept_from: 0,
            sent_until: 0,
            silent_since: None,
            has_ended: false,
            closed_after: None,
            output: Backlog::default(),
        }
    }

    /// Waits for more input, or its end. It is never ready while the input is full, or has ended.
    pub(crate) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_ended || self.is_input_full() {
            return Poll::Pending;
        }
        self.poll_read(context)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let read = pin!(self.stream.read_buf(&mut self.input.room(IDLE_BYTES / 2))).poll(context)?;
        let Poll::Ready(bytes) = read else {
            self.silent_since.get_or_insert_with(Instant::now);
            return Poll::Pending;
        };

        let silent_since = self.silent_since.take();
        if bytes == 0 {
            self.closed_after = Some(silent_since.map_or(Duration::ZERO, |since| since.elapsed()));
            self.has_ended = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Call this instead of [`poll_receive`](Downstream::poll_receive) while no input is wanted.
    pub(crate) fn skip_input(&mut self) {
        self.silent_since = None;
    }

    /// Waits until the client has taken all output that is released.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output.poll_write(&mut self.stream, context)
    }

    /// Sends the rest of the output, and closes the connection. Input is dropped meanwhile: a
    /// client that sends everything before it reads must be able to finish.
    pub(crate) async fn close(mut self) -> io::Result<()> {
        loop {
            let written_bytes = self.output.written_bytes();
            if let Ok(sent) = timeout(STANDSTILL_TIME_MAX, poll_fn(|context| self.poll_finish(context))).await {
                break sent?;
            }
            // No leader limits these messages any more, and other subscribers need the room.
            if self.output.written_bytes() == written_bytes && self.output.bytes_of(Content::Messages) > SMALL_BYTES {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        self.stream.shutdown().await?;

        // To close a socket with unread input would reset the connection, and the client might
        // never see the last replies.
        let deadline = self.silent_since.unwrap_or_else(Instant::now) + LINGER_TIME_MAX;
        let lingering = async {
            while self.closed_after.is_none() {
                poll_fn(|context| self.poll_discard(context)).await?;
            }
            Ok(())
        };
        timeout_at(deadline, lingering).await?
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.poll_discard(context)?.is_ready() {}
        let sent = self.poll_send(context);
        self.count(0);
        sent
    }

    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.truncate(0);
        if self.closed_after.is_some() { Poll::Pending } else { self.poll_read(context) }
    }

    /// Queues an error of the proxy itself, or one that a node has given instead of a link.
    pub(crate) fn put_error(&mut self, text: &str) {
        assert_eq!(self.output.held_bytes(), 0, "the client would get a part of a frame before the error");
        self.output.hold(format!("-{}\r\n", text.replace(['\r', '\n'], " ")).as_bytes());
        self.output.release(Content::Replies);
    }

    /// The length of the input that the present link has not got yet.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.input.len() - self.sent_bytes()
    }

    /// The length of the input that the present link has got, and that is still kept.
    fn sent_bytes(&self) -> usize {
        assert!(self.kept_from <= self.sent_until, "the link would skip requests");
        let bytes = (self.sent_until - self.kept_from) as usize;
        assert!(bytes <= self.input.len(), "a resume would lack requests that were sent");
        bytes
    }

    /// Takes some input for the next frame, up to the offset `limit`.
    pub(crate) fn take_unsent(&mut self, limit: u64) -> &[u8] {
        let start = self.sent_bytes();
        let bytes_max = limit.saturating_sub(self.sent_until).min(self.unsent_bytes() as u64) as usize;
        let bytes = self.input.start_of(start..start + bytes_max);
        self.sent_until += bytes.len() as u64;
        bytes
    }

    pub(crate) fn sent_until(&self) -> u64 {
        self.sent_until
    }

    /// Drops the input before an offset, which must have been sent.
    pub(crate) fn drop_until(&mut self, offset: u64) {
        assert!(offset <= self.sent_until, "requests would be dropped before any node has got them");
        // A request that was too large to keep is dropped before its answer.
        let bytes = offset.saturating_sub(self.kept_from);
        self.input.advance(bytes as usize);
        self.kept_from += bytes;
    }

    /// Whether the input from this offset on can be sent again.
    pub(crate) fn has_input_from(&self, offset: u64) -> bool {
        offset >= self.kept_from
    }

    /// Begins a new link with all input that is kept.
    pub(crate) fn rewind(&mut self) {
        self.sent_until = self.kept_from;
    }

    pub(crate) fn is_input_full(&self) -> bool {
        self.input.len() > INPUT_KEPT_BYTES_MAX || !self.budget.allows(self.input.len())
    }

    /// Whether the output of one kind is above its limit.
    pub(crate) fn is_output_full(&self, content: Content) -> bool {
        !self.may_have(self.output.bytes_of(content), content)
    }

    fn may_have(&self, bytes: usize, content: Content) -> bool {
        bytes <= OUTPUT_BYTES_MAX
            && match content {
                Content::Replies => self.budget.allows(bytes),
                Content::Messages => self.budget.allows_messages(bytes),
            }
    }

    /// Reserves the memory for a whole frame, if the limits allow that. The link holds
    /// `link_bytes`.
    pub(crate) fn try_reserve(&mut self, frame_bytes: u64, content: Content, link_bytes: usize) -> bool {
        if frame_bytes > OUTPUT_BYTES_MAX as u64 {
            return false;
        }

        // It is counted first, so that two clients cannot both get the last room.
        self.output.reserve(frame_bytes as usize);
        self.count(link_bytes);
        // A subscriber that has read everything is not slow, and must stay able to resume.
        let fits = if self.output.is_empty() {
            self.budget.allows(frame_bytes as usize)
        } else {
            self.may_have(self.output.bytes_of(content) + frame_bytes as usize, content)
        };
        if !fits {
            self.output.reserve(0);
            self.count(link_bytes);
        }
        fits
    }

    /// Updates the total of all clients. The link of this one holds so many bytes.
    pub(crate) fn count(&mut self, link_bytes: usize) {
        self.share.set(self.input.memory_bytes() + self.output.memory_bytes() + link_bytes);
    }

    /// Frees the buffers that are empty.
    pub(crate) fn shrink(&mut self) {
        self.input.shrink();
        self.output.shrink();
    }
}
