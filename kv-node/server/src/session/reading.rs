//! Reads from a socket without a buffer that waits with it.
//!
//! Most connections wait most of the time. So the bytes are read to the stack, and get memory of
//! their own size only when they have arrived.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, ReadBuf};

/// Appends at most `bytes_max` and `STACK_BYTES` bytes to `buffer`, and returns their number. An
/// empty buffer gives up its memory, even if nothing has arrived.
pub(crate) fn poll_append<const STACK_BYTES: usize>(
    input: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    bytes_max: usize,
    context: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    release_if_empty(buffer);
    let mut bytes = [MaybeUninit::uninit(); STACK_BYTES];
    let mut read = ReadBuf::uninit(&mut bytes[..bytes_max.min(STACK_BYTES)]);
    ready!(Pin::new(input).poll_read(context, &mut read))?;

    if buffer.is_empty() {
        *buffer = BytesMut::from(read.filled());
    } else {
        buffer.extend_from_slice(read.filled());
    }
    Poll::Ready(Ok(read.filled().len()))
}

/// The requests that were taken from the buffer keep its memory for as long as they need it.
pub(crate) fn release_if_empty(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

/// Reads and drops all input. It is never ready: if the client has disconnected, sending the
/// replies fails.
#[cold]
pub(super) fn poll_discard(input: &mut (impl AsyncRead + Unpin), context: &mut Context<'_>) -> Poll<()> {
    let mut bytes = [MaybeUninit::uninit(); 8 << 10];
    loop {
        let mut buffer = ReadBuf::uninit(&mut bytes);
        if ready!(Pin::new(&mut *input).poll_read(context, &mut buffer)).is_err() || buffer.filled().is_empty() {
            return Poll::Pending;
        }
    }
}
