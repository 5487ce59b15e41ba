//! A trunk: one connection that carries the streams of all groups from one node to another.
//!
//! Its task writes everything that the streams have queued at once, and sends one heartbeat for all
//! of them. If the dialing node falls silent, the accepting node tells all streams. If either
//! stays silent, the other one ends the connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::frame::Kind;
use super::streams::Streams;
use crate::transport::any::AnyStream;

/// The dialing node sends something at least this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The same for the accepting node. No group waits for that.
const ANSWER_INTERVAL: Duration = Duration::from_secs(1);
/// A silence of this length is reported to the streams.
pub(super) const SILENT_AFTER: Duration = Duration::from_millis(300);
/// A connection ends if the peer is silent for this long, or if it has not been in use.
pub(super) const DEAD_AFTER: Duration = Duration::from_secs(10);
/// A connection is in use while it has a stream of this age, which has outlasted the time limit of
/// its handshake. Younger ones prove nothing: a wrong peer causes them too.
const LASTING: Duration = Duration::from_secs(6);
const USE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The room for one read.
const READ_BYTES: usize = 64 << 10;
/// Other tasks run at most so many times before a write, as long as they add to its batch.
const GATHER_ROUNDS_MAX: usize = 4;

/// Finds the queue of the streams for a group.
pub(super) type Groups<'a> = &'a (dyn Fn(u64) -> Option<mpsc::Sender<AnyStream>> + Sync);

pub(super) struct Trunk {
    streams: Mutex<Streams>,
    silences: watch::Sender<()>,
}

/// The handle of a stream. Dropping it closes the stream.
struct Stream {
    trunk: Arc<Trunk>,
    number: u64,
}

/// Writes to a stream without its handle, and without waiting.
#[derive(Clone)]
pub(crate) struct Inlet {
    trunk: Arc<Trunk>,
    number: u64,
}

impl Inlet {
    /// Writes all of `data`, or nothing if the stream has no room for it now or has ended.
    pub(crate) fn try_write(&self, data: &[u8]) -> bool {
        self.trunk.with(|streams| streams.try_write(self.number, data))
    }
}

/// Fails the streams of a trunk, however its task ends.
pub(super) struct Running(pub(super) Arc<Trunk>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.with(|streams| streams.end(&io::ErrorKind::ConnectionAborted.into()));
    }
}

impl Running {
    pub(super) fn new() -> Running {
        Running(Arc::new(Trunk { streams: Mutex::default(), silences: watch::Sender::new(()) }))
    }

    /// Serves the streams until the connection ends. The accepting node passes its `groups`.
    pub(super) async fn serve(self, connection: AnyStream, groups: Option<Groups<'_>>) {
        let (reading, writing) = tokio::io::split(connection);
        let interval = if groups.is_some() { ANSWER_INTERVAL } else { HEARTBEAT_INTERVAL };
        let Err(error) = tokio::select! {
            biased;
            ended = self.0.receive(reading, groups) => ended,
            ended = self.0.send(writing, interval) => ended,
            ended = self.0.until_unused() => ended,
        };
        debug!(%error, "the connection that the groups share has ended");
        self.0.with(|streams| streams.end(&error));
    }
}

impl Trunk {
    pub(super) fn is_open(&self) -> bool {
        self.streams.lock().check().is_ok()
    }

    /// Opens a stream to a group of the peer. `None` if it does not have the group.
    pub(super) async fn open(self: &Arc<Self>, group: u64) -> io::Result<Option<AnyStream>> {
        let number = self.with(|streams| streams.open(group));
        let stream = self.handle(number);
        Ok(poll_fn(|cx| self.with(|streams| streams.poll_accepted(number, cx))).await?.then_some(stream))
    }

    fn handle(self: &Arc<Self>, number: u64) -> AnyStream {
        AnyStream {
            io: Box::new(Stream { trunk: self.clone(), number }),
            silences: Some(self.silences.subscribe()),
            inlet: Some(Inlet { trunk: self.clone(), number }),
        }
    }

    /// Works on the streams, and then wakes the tasks that this concerns.
    fn with<T>(&self, work: impl FnOnce(&mut Streams) -> T) -> T {
        let mut streams = self.streams.lock();
        let result = work(&mut streams);
        let woken = mem::take(&mut streams.woken);
        drop(streams);
        woken.into_iter().for_each(Waker::wake);
        result
    }

    async fn receive(
        self: &Arc<Self>,
        mut connection: impl AsyncRead + Unpin,
        groups: Option<Groups<'_>>,
    ) -> io::Result<Infallible> {
        let patience = if groups.is_some() { SILENT_AFTER } else { DEAD_AFTER };
        let mut wire = BytesMut::new();
        let mut heard_at = Instant::now();
        let mut timer = pin!(sleep(patience));
        loop {
            wire.reserve(READ_BYTES);
            let reading = async {
                poll_fn(|cx| self.streams.lock().poll_room(cx)).await;
                connection.read_buf(&mut wire).await
            };
            tokio::select! {
                // After a pause of this process, the peer's heartbeats are in the socket.
                biased;
                read = reading => {
                    if read? == 0 {
                        return Err(io::Error::new(io::ErrorKind::ConnectionReset, "the peer closed the connection"));
                    }
                    heard_at = Instant::now();
                    timer.as_mut().reset(heard_at + patience);
                    for (number, group) in self.with(|streams| streams.receive(&mut wire, groups.is_some()))? {
                        self.answer_open(number, groups.and_then(|groups| groups(group)));
                    }
                }
                () = &mut timer => {
                    if heard_at.elapsed() >= DEAD_AFTER {
                        return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer is silent"));
                    }
                    self.silences.send_replace(());
                    timer.as_mut().reset(heard_at + DEAD_AFTER);
                }
            }
        }
    }

    fn answer_open(self: &Arc<Self>, number: u64, group: Option<mpsc::Sender<AnyStream>>) {
        let Some(group) = group else { return self.with(|streams| streams.remove(number)) };
        self.with(|streams| streams.accept(number));
        // If the group has just ended or does not keep up, the peer dials again.
        let _ = group.try_send(self.handle(number));
    }

    async fn send(&self, mut connection: impl AsyncWrite + Unpin, interval: Duration) -> io::Result<Infallible> {
        let mut batch = BytesMut::new();
        let mut timer = pin!(sleep(interval));
        loop {
            tokio::select! {
                biased;
                () = poll_fn(|cx| self.streams.lock().poll_batch(cx)) => self.gather().await,
                () = &mut timer => self.with(|streams| streams.send(Kind::Heartbeat, 0, 0)),
            }
            self.with(|streams| streams.take_batch(&mut batch));
            connection.write_all(&batch).await?;
            connection.flush().await?;
            batch.clear();
            timer.as_mut().reset(Instant::now() + interval);
        }
    }

    /// Lets the tasks that are ready run first, since they may have frames for this write.
    async fn gather(&self) {
        let mut gathered = self.streams.lock().batch_bytes();
        for _ in 0..GATHER_ROUNDS_MAX {
            yield_now().await;
            let before = mem::replace(&mut gathered, self.streams.lock().batch_bytes());
            if gathered == before {
                return;
            }
        }
    }

    /// Fails when the connection has not been in use for a while. Then the address is resolved
    /// again, and a stranger loses its place.
    async fn until_unused(&self) -> io::Result<Infallible> {
        let mut used_at = Instant::now();
        loop {
            sleep(USE_CHECK_INTERVAL).await;
            let age = self.streams.lock().oldest_age();
            // A young stream gets the time to prove that it lasts.
            let patience = if age.is_some() { DEAD_AFTER * 2 } else { DEAD_AFTER };
            if age.is_some_and(|age| age >= LASTING) {
                used_at = Instant::now();
            } else if used_at.elapsed() >= patience {
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "no group uses the connection"));
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.trunk.with(|streams| streams.poll_read(self.number, cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.trunk.with(|streams| streams.poll_write(self.number, cx, buf))
    }

    /// The task of the trunk sends what was written without being asked.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.trunk.with(|streams| streams.close(self.number));
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.trunk.with(|streams| streams.remove(self.number));
    }
}
