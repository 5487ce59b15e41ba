//! Reads the requests of a connection, in batches.

use std::convert::Infallible;
use std::future::pending;

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, ReadHalf, copy, sink};
use tokio_util::codec::FramedRead;

use crate::resp::{RequestDecoder, RequestError};

/// Most requests of a batch.
pub(super) const BATCH_REQUESTS_MAX: usize = 4096;
/// A batch ends when its requests have this many bytes together.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Initial size of the read buffer.
pub(super) const READ_BUFFER_BYTES: usize = 16 << 10;
/// A read buffer that has grown beyond this is released when it is empty.
const KEPT_BUFFER_BYTES_MAX: usize = 256 << 10;

pub(super) type Requests<S> = FramedRead<ReadHalf<S>, RequestDecoder>;

/// Requests that arrived together, and the error or end of input after them, if any.
#[derive(Default)]
pub(super) struct Received {
    pub(super) requests: Vec<Vec<Bytes>>,
    /// Length of all arguments.
    bytes: usize,
    arguments_count: usize,
    pub(super) end: Option<RequestError>,
}

impl Received {
    /// As if the client had closed its sending side.
    pub(super) fn end_of_input() -> Received {
        Received {
            end: Some(RequestError::Connection(std::io::ErrorKind::UnexpectedEof.into())),
            ..Received::default()
        }
    }

    /// Memory that the requests take.
    pub(super) fn held_bytes(&self) -> usize {
        let lists_bytes = size_of::<Received>() + self.requests.capacity() * size_of::<Vec<Bytes>>();
        self.bytes + self.arguments_count * size_of::<Bytes>() + lists_bytes
    }

    fn is_full(&self, count_max: usize) -> bool {
        self.end.is_some() || self.requests.len() >= count_max || self.bytes >= BATCH_BYTES_MAX
    }
}

/// Waits for one request, and takes others that have arrived, up to a count. Cancel safe. After the
/// end of the input it waits forever, and discards further input.
pub(super) async fn receive<S: AsyncRead>(requests: &mut Requests<S>, has_ended: bool, count_max: usize) -> Received {
    if has_ended {
        match discard(requests.get_mut()).await {}
    }
    let mut received = Received::default();
    let mut next = requests.next().await;
    loop {
        match next {
            Some(Ok(request)) => {
                received.bytes += request.iter().map(Bytes::len).sum::<usize>();
                received.arguments_count += request.len();
                received.requests.push(request);
            }
            Some(Err(error)) => received.end = Some(error),
            None => received.end = Received::end_of_input().end,
        }
        if received.is_full(count_max) {
            return received;
        }
        next = match requests.next().now_or_never() {
            Some(next) => next,
            None => return received,
        };
    }
}

/// Lets the next requests begin at the start of a read buffer that nothing uses any more. That part
/// is in the processor's cache, and the end of the buffer would cut a batch in two.
pub(super) fn rewind(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(buffer.capacity() + 1) && buffer.capacity() > KEPT_BUFFER_BYTES_MAX {
        *buffer = BytesMut::with_capacity(READ_BUFFER_BYTES);
    }
}

pub(super) async fn discard<S: AsyncRead>(input: &mut ReadHalf<S>) -> Infallible {
    // The result does not matter: if the client has disconnected, sending the replies fails.
    let _ = copy(input, &mut sink()).await;
    pending().await
}
