//! The connection to a client, with its input and output.
//!
//! ```text
//! input:  ... dropped | kept, and sent on this link | kept, not sent yet | still in the socket
//!                     ^ kept_from                   ^ sent_until
//! ```

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::frame::INPUT_BYTES_MAX;
use crate::link::{make_room, poll_write_all};
use crate::{Proxy, Stream};

/// Most input that is kept for one client. It has room for the largest transaction.
const INPUT_KEPT_BYTES_MAX: usize = 64 << 20;
/// Most output that waits for one client. Clients send a whole pipeline before they read.
const OUTPUT_BYTES_MAX: usize = 256 << 20;
/// The limit of both while the buffers of all clients are too large.
const SMALL_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Downstream<'a> {
    proxy: &'a Proxy,
    stream: Box<dyn Stream>,
    input: BytesMut,
    kept_from: u64,
    sent_until: u64,
    /// Whether no more input is taken: the client has closed its side, or the proxy stops.
    pub(crate) has_ended: bool,
    has_closed: bool,
    pub(crate) output: BytesMut,
    /// This client's part in the total of the metrics.
    counted_bytes: usize,
}

impl<'a> Downstream<'a> {
    pub(crate) fn new(proxy: &'a Proxy, stream: Box<dyn Stream>) -> Self {
        let (input, output) = Default::default();
        Downstream {
            proxy,
            stream,
            input,
            kept_from: 0,
            sent_until: 0,
            has_ended: false,
            has_closed: false,
            output,
            counted_bytes: 0,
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
        make_room(&mut self.input);
        self.has_closed = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context))? == 0;
        self.has_ended |= self.has_closed;
        Poll::Ready(Ok(()))
    }

    /// Waits until the client has taken all output.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_write_all(&mut self.stream, &mut self.output, context)
    }

    /// Sends the rest of the output, and closes the sending side. Input is dropped meanwhile: a
    /// client that sends everything before it reads must be able to finish.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            while self.poll_discard(context)?.is_ready() {}
            self.poll_send(context)
        })
        .await?;
        self.stream.shutdown().await
    }

    /// Drops the input up to its end. To close a socket with unread input would reset the
    /// connection, and the client might never see the last replies.
    pub(crate) async fn linger(&mut self) -> io::Result<()> {
        while !self.has_closed {
            poll_fn(|context| self.poll_discard(context)).await?;
        }
        Ok(())
    }

    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.clear();
        if self.has_closed { Poll::Pending } else { self.poll_read(context) }
    }

    /// The input that the present link has not got yet.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.input[(self.sent_until - self.kept_from) as usize..]
    }

    /// Takes the input for the next frame, up to the offset `limit`.
    pub(crate) fn take_unsent(&mut self, limit: u64) -> &[u8] {
        let start = (self.sent_until - self.kept_from) as usize;
        let bytes_max = limit.saturating_sub(self.sent_until).min(INPUT_BYTES_MAX as u64) as usize;
        let end = self.input.len().min(start + bytes_max);
        self.sent_until += (end - start) as u64;
        &self.input[start..end]
    }

    pub(crate) fn sent_until(&self) -> u64 {
        self.sent_until
    }

    /// Drops the input before an offset, which must have been sent.
    pub(crate) fn drop_until(&mut self, offset: u64) {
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
        self.exceeds(self.input.len(), INPUT_KEPT_BYTES_MAX)
    }

    pub(crate) fn is_output_large(&self) -> bool {
        self.output.len() > SMALL_BYTES_MAX
    }

    /// Whether the output, with so many more bytes, is above its limit.
    pub(crate) fn is_output_full(&self, more_bytes: usize) -> bool {
        self.exceeds(self.output.len().saturating_add(more_bytes), OUTPUT_BYTES_MAX)
    }

    fn exceeds(&self, bytes: usize, bytes_max: usize) -> bool {
        let is_total_exceeded =
            || self.proxy.metrics.buffered_bytes.load(Relaxed) > self.proxy.options.buffer_bytes_max;
        bytes > SMALL_BYTES_MAX && (bytes > bytes_max || is_total_exceeded())
    }

    /// Updates the total of all clients. The link of this one holds so many bytes.
    pub(crate) fn count(&mut self, link_bytes: usize) {
        self.count_as(self.input.len() + self.output.len() + link_bytes);
    }

    fn count_as(&mut self, bytes: usize) {
        if bytes != self.counted_bytes {
            self.proxy.metrics.buffered_bytes.fetch_add(bytes.wrapping_sub(self.counted_bytes), Relaxed);
            self.counted_bytes = bytes;
        }
    }
}

impl Drop for Downstream<'_> {
    fn drop(&mut self) {
        self.count_as(0);
    }
}
