//! The streams of one connection, and the frames that wait to be sent on it. No I/O happens here.
//!
//! Two limits keep the streams from blocking each other:
//!
//! - A stream has at most [`WINDOW_BYTES`] that its receiver has not read. So the connection is
//!   always read, also while a group reads nothing.
//! - A stream has a limited share of each batch. So a heartbeat never waits behind a whole
//!   checkpoint.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::ReadBuf;
use tokio::time::Instant;

use super::frame::{HEADER_BYTES, Header, Kind, invalid};

/// The credit that each direction of a stream begins with. Part of the protocol.
pub(super) const WINDOW_BYTES: usize = 1 << 20;
/// The most data in one frame. Part of the protocol. Also the largest share of a batch.
pub(super) const DATA_BYTES_MAX: usize = 128 << 10;
/// The streams that wait for a batch divide this length. Beyond it, each has the small share.
const LONG_BATCH_BYTES: usize = 512 << 10;
const SMALL_SHARE_BYTES: usize = 4 << 10;
/// Most streams on a connection.
const STREAMS_MAX: usize = 1 << 17;
/// The connection is not read while so many answers to `Open` wait for the peer to read.
const ANSWERS_MAX: usize = 1024;
/// A stream keeps a receive buffer of this size while it is empty.
const KEPT_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Streams {
    all: BTreeMap<u64, Stream>,
    last_number: u64,
    batch: Batch,
    /// Why the connection has ended.
    ended: Option<(io::ErrorKind, String)>,
    /// The tasks to wake once the lock is released.
    pub(super) woken: Vec<Waker>,
}

/// The frames for the next write.
#[derive(Default)]
struct Batch {
    bytes: BytesMut,
    number: u64,
    /// How many `Open` frames it answers.
    answers: usize,
    /// The task that sends it, while it is empty.
    sender: Option<Waker>,
    /// The task that reads the connection, while there are too many answers.
    receiver: Option<Waker>,
    /// How many streams used up their share of the last batch.
    contenders: usize,
    /// The streams that have used up their share.
    blocked: Vec<u64>,
}

#[derive(Default)]
struct Stream {
    accepted_at: Option<Instant>,
    /// One of the ends has closed it. What was received can still be read.
    is_closed: bool,
    received: BytesMut,
    /// The bytes that were read since the last `Credit`.
    read_bytes: usize,
    /// The bytes that the peer has not given back as credit.
    sent_bytes: usize,
    /// The last batch with data of this stream, and their bytes.
    share: (u64, usize),
    reader: Option<Waker>,
    writer: Option<Waker>,
}

fn register(slot: &mut Option<Waker>, cx: &Context<'_>) {
    if !slot.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *slot = Some(cx.waker().clone());
    }
}

impl Streams {
    /// Queues a frame.
    pub(super) fn send(&mut self, kind: Kind, stream: u64, value: u64) {
        if self.ended.is_none() {
            Header { kind, stream, value }.encode(&mut self.batch.bytes);
            self.woken.extend(self.batch.sender.take());
        }
    }

    /// Opens a stream to a group of the peer, and returns its number.
    pub(super) fn open(&mut self, group: u64) -> u64 {
        self.last_number += 1;
        self.all.insert(self.last_number, Stream::default());
        self.send(Kind::Open, self.last_number, group);
        self.last_number
    }

    /// Accepts a stream that the peer has opened.
    pub(super) fn accept(&mut self, number: u64) {
        self.all.get_mut(&number).expect("it was just opened").accepted_at = Some(Instant::now());
        self.send(Kind::Accept, number, 0);
    }

    /// Whether the peer has accepted a stream that this node has opened.
    pub(super) fn poll_accepted(&mut self, number: u64, cx: &Context<'_>) -> Poll<io::Result<bool>> {
        let stream = self.all.get_mut(&number).expect("a stream stays until its handle is dropped");
        if stream.accepted_at.is_some() || stream.is_closed {
            return Poll::Ready(Ok(stream.accepted_at.is_some()));
        }
        register(&mut stream.reader, cx);
        self.check()?;
        Poll::Pending
    }

    pub(super) fn poll_read(&mut self, number: u64, cx: &Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let stream = self.all.get_mut(&number).expect("a stream stays until its handle is dropped");
        if stream.received.is_empty() && !stream.is_closed {
            register(&mut stream.reader, cx);
            self.check()?;
            return Poll::Pending;
        }
        let bytes = stream.received.len().min(buf.remaining());
        buf.put_slice(&stream.received[..bytes]);
        stream.received.advance(bytes);
        if stream.received.is_empty() && stream.received.try_reclaim(KEPT_BYTES + 1) {
            stream.received = BytesMut::new();
        }
        stream.read_bytes += bytes;
        if stream.read_bytes >= WINDOW_BYTES / 4 {
            let credit = mem::take(&mut stream.read_bytes);
            self.send(Kind::Credit, number, credit as u64);
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_write(&mut self, number: u64, cx: &Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let stream = self.all.get_mut(&number).expect("a stream stays until its handle is dropped");
        if stream.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let batch = &mut self.batch;
        let bytes = data.len().min(stream.room_bytes(batch));
        if bytes == 0 && !data.is_empty() {
            if stream.used_bytes(batch) >= batch.share_bytes() && batch.blocked.last() != Some(&number) {
                batch.blocked.push(number);
            }
            register(&mut stream.writer, cx);
            return Poll::Pending;
        }
        stream.count_sent(batch, bytes);
        self.send_data(number, &data[..bytes]);
        Poll::Ready(Ok(bytes))
    }

    /// Writes all of `data` if that is possible now. The stream's handle may have been dropped.
    pub(super) fn try_write(&mut self, number: u64, data: &[u8]) -> bool {
        let is_open = |stream: &&mut Stream| self.ended.is_none() && !stream.is_closed;
        let Some(stream) = self.all.get_mut(&number).filter(is_open) else { return false };
        let has_room = data.len() <= stream.room_bytes(&self.batch);
        if has_room {
            stream.count_sent(&self.batch, data.len());
            self.send_data(number, data);
        }
        has_room
    }

    fn send_data(&mut self, number: u64, data: &[u8]) {
        self.send(Kind::Data, number, data.len() as u64);
        self.batch.bytes.extend_from_slice(data);
    }

    /// Ends a stream in both directions, after the data that were written.
    pub(super) fn close(&mut self, number: u64) {
        if self.all.get_mut(&number).is_some_and(|stream| !mem::replace(&mut stream.is_closed, true)) {
            self.send(Kind::Close, number, 0);
        }
    }

    /// The handle of a stream was dropped.
    pub(super) fn remove(&mut self, number: u64) {
        self.close(number);
        self.all.remove(&number);
    }

    /// Takes the complete frames out of `wire`. Returns the streams that the peer has opened, each
    /// with its group. The caller accepts or removes them.
    pub(super) fn receive(&mut self, wire: &mut BytesMut, may_open: bool) -> io::Result<Vec<(u64, u64)>> {
        let mut opened = Vec::new();
        while let Some(header) = wire.first_chunk().map(Header::decode).transpose()? {
            let data_bytes = if header.kind == Kind::Data { header.value } else { 0 };
            if data_bytes > DATA_BYTES_MAX as u64 {
                return Err(invalid("a frame is too long"));
            }
            let end = HEADER_BYTES + data_bytes as usize;
            let Some(data) = wire.get(HEADER_BYTES..end) else { break };
            if header.kind == Kind::Open {
                self.check_open(header.stream, may_open)?;
                self.last_number = header.stream;
                self.all.insert(header.stream, Stream::default());
                opened.push((header.stream, header.value));
            } else if let Some(stream) = self.all.get_mut(&header.stream) {
                // Otherwise the stream was dropped while this frame was on its way.
                stream.receive(header, data, &mut self.woken)?;
            }
            wire.advance(end);
        }
        Ok(opened)
    }

    fn check_open(&mut self, number: u64, may_open: bool) -> io::Result<()> {
        self.batch.answers += 1;
        if !may_open || number <= self.last_number {
            return Err(invalid("the peer may not open this stream"));
        }
        if self.all.len() > STREAMS_MAX {
            return Err(invalid("too many streams"));
        }
        Ok(())
    }

    /// Ready when there is room for the answers to more frames.
    pub(super) fn poll_room(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.batch.answers < ANSWERS_MAX {
            return Poll::Ready(());
        }
        register(&mut self.batch.receiver, cx);
        Poll::Pending
    }

    /// The bytes that wait to be sent.
    pub(super) fn batch_bytes(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Ready when frames wait to be sent.
    pub(super) fn poll_batch(&mut self, cx: &Context<'_>) -> Poll<()> {
        if !self.batch.bytes.is_empty() {
            return Poll::Ready(());
        }
        register(&mut self.batch.sender, cx);
        Poll::Pending
    }

    /// Exchanges the frames that wait for an empty buffer.
    pub(super) fn take_batch(&mut self, empty: &mut BytesMut) {
        mem::swap(&mut self.batch.bytes, empty);
        (self.batch.number, self.batch.answers) = (self.batch.number + 1, 0);
        let before = self.woken.len();
        for number in self.batch.blocked.drain(..) {
            self.woken.extend(self.all.get_mut(&number).and_then(|stream| stream.writer.take()));
        }
        self.batch.contenders = self.woken.len() - before;
        self.woken.extend(self.batch.receiver.take());
    }

    /// The time since the oldest open stream was accepted.
    pub(super) fn oldest_age(&self) -> Option<Duration> {
        self.all
            .values()
            .filter(|stream| !stream.is_closed)
            .find_map(|stream| stream.accepted_at)
            .map(|at| at.elapsed())
    }

    /// The connection has ended. All streams fail, after what they have received.
    pub(super) fn end(&mut self, error: &io::Error) {
        self.ended.get_or_insert_with(|| (error.kind(), error.to_string()));
        self.batch = Batch::default();
        let wakers = self.all.values_mut().flat_map(|stream| [stream.reader.take(), stream.writer.take()]);
        self.woken.extend(wakers.flatten());
    }

    /// Fails if the connection has ended.
    pub(super) fn check(&self) -> io::Result<()> {
        self.ended.as_ref().map_or(Ok(()), |(kind, reason)| Err(io::Error::new(*kind, reason.clone())))
    }
}

impl Batch {
    /// How much data a stream may have in this batch.
    fn share_bytes(&self) -> usize {
        let divided = if self.bytes.len() < LONG_BATCH_BYTES { LONG_BATCH_BYTES } else { 0 };
        (divided / self.contenders.max(1)).clamp(SMALL_SHARE_BYTES, DATA_BYTES_MAX)
    }
}

impl Stream {
    /// How much of its share of this batch it has used.
    fn used_bytes(&self, batch: &Batch) -> usize {
        if self.share.0 == batch.number { self.share.1 } else { 0 }
    }

    /// How much it may write now.
    fn room_bytes(&self, batch: &Batch) -> usize {
        batch.share_bytes().saturating_sub(self.used_bytes(batch)).min(WINDOW_BYTES - self.sent_bytes)
    }

    fn count_sent(&mut self, batch: &Batch, bytes: usize) {
        self.share = (batch.number, self.used_bytes(batch) + bytes);
        self.sent_bytes += bytes;
    }

    fn receive(&mut self, header: Header, data: &[u8], woken: &mut Vec<Waker>) -> io::Result<()> {
        match header.kind {
            Kind::Accept => self.accepted_at = self.accepted_at.or(Some(Instant::now())),
            Kind::Close => self.is_closed = true,
            Kind::Data if self.received.len() + self.read_bytes + data.len() > WINDOW_BYTES => {
                return Err(invalid("more data than the credit allows"));
            }
            Kind::Data => self.received.extend_from_slice(data),
            Kind::Credit if header.value > self.sent_bytes as u64 => return Err(invalid("credit for unsent data")),
            Kind::Credit => self.sent_bytes -= header.value as usize,
            Kind::Heartbeat | Kind::Open => {}
        }
        woken.extend(self.reader.take_if(|_| header.kind != Kind::Credit));
        woken.extend(self.writer.take_if(|_| header.kind != Kind::Data));
        Ok(())
    }
}
