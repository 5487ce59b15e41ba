//! Reads the requests of a connection, in batches.

use std::convert::Infallible;
use std::future::pending;

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, ReadHalf, copy, sink};
use tokio_util::codec::{Decoder, FramedRead};

use crate::node::client::Client;
use crate::node::clients::buffers::{Buffer, Share};
use crate::resp::{Oversized, RequestDecoder, RequestError};

/// Most requests of a batch.
pub(super) const BATCH_REQUESTS_MAX: usize = 4096;
/// A batch ends when its requests have this many bytes together.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Initial size of the read buffer.
pub(super) const READ_BUFFER_BYTES: usize = 16 << 10;
/// A read buffer that has grown beyond this is released when it is empty.
const KEPT_BUFFER_BYTES_MAX: usize = 256 << 10;

pub(super) type Requests<S> = FramedRead<ReadHalf<S>, Input>;

/// Decodes requests, and reports the memory that those of the connection take.
pub(super) struct Input {
    pub(super) decoder: RequestDecoder,
    share: Share,
    /// The memory of complete requests.
    held_bytes: usize,
    /// What it has taken from the read buffer for the next batch.
    wire_bytes: usize,
}

impl Input {
    pub(super) fn new(client: &Client) -> Input {
        let mut decoder = RequestDecoder::default();
        decoder.lock(client.needs_auth);
        let share = Share::new(&client.node.buffers, &client.connection, Buffer::Requests);
        Input { decoder, share, held_bytes: 0, wire_bytes: 0 }
    }

    fn report(&mut self, buffered_bytes: usize) {
        self.share.set(self.held_bytes + self.decoder.held_bytes() + buffered_bytes);
    }
}

impl Decoder for Input {
    type Item = Result<Vec<Bytes>, Oversized>;
    type Error = RequestError;

    fn decode(&mut self, source: &mut BytesMut) -> Result<Option<Self::Item>, RequestError> {
        let (before, is_skipping) = (source.len(), self.decoder.is_skipping());
        let request = self.decoder.decode_or_skip(source)?;
        self.wire_bytes += if is_skipping { 0 } else { before - source.len() };
        if request.is_none() && self.decoder.is_within_request() {
            self.report(source.len());
        }
        Ok(request)
    }

    /// A client may disconnect in the middle of a request. That is not an error.
    fn decode_eof(&mut self, source: &mut BytesMut) -> Result<Option<Self::Item>, RequestError> {
        self.decode(source)
    }
}

/// Reports the memory that the complete requests of a connection take now.
pub(super) fn hold<S>(requests: &mut Requests<S>, bytes: usize) {
    let buffered_bytes = requests.read_buffer().len();
    requests.decoder_mut().held_bytes = bytes;
    requests.decoder_mut().report(buffered_bytes);
}

/// Requests that arrived together, and the error or end of input after them, if any.
#[derive(Default)]
pub(super) struct Received {
    pub(super) requests: Vec<Vec<Bytes>>,
    /// Length of all arguments.
    bytes: usize,
    arguments_count: usize,
    /// Their length with all that was between them. Their arguments keep that in memory too.
    wire_bytes: usize,
    /// The request behind these, if it is too large.
    pub(super) oversized: Option<Oversized>,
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
        self.wire_bytes.max(self.bytes + self.arguments_count * size_of::<Bytes>()) + lists_bytes
    }

    fn is_full(&self, count_max: usize) -> bool {
        self.end.is_some()
            || self.oversized.is_some()
            || self.requests.len() >= count_max
            || self.bytes >= BATCH_BYTES_MAX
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
            Some(Ok(Err(oversized))) => received.oversized = Some(oversized),
            Some(Ok(Ok(request))) => {
                received.bytes += request.iter().map(Bytes::len).sum::<usize>();
                received.arguments_count += request.len();
                received.requests.push(request);
            }
            Some(Err(error)) => received.end = Some(error),
            None => received.end = Received::end_of_input().end,
        }
        if received.is_full(count_max) {
            break;
        }
        let Some(arrived) = requests.next().now_or_never() else { break };
        next = arrived;
    }
    received.wire_bytes = std::mem::take(&mut requests.decoder_mut().wire_bytes);
    hold(requests, requests.decoder().held_bytes + received.held_bytes());
    received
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
