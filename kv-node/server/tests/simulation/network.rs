//! The connections of clients, of the proxy and between shards. Those within a shard belong to
//! kv-repl's simulator.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use kv_server::unstable::simulated::ClientStream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::system::now;

/// The longest delay of most segments, and of the others.
const DELAY_MAX: Duration = Duration::from_micros(400);
const LONG_DELAY_MAX: Duration = Duration::from_millis(8);

/// A random time up to `bound`.
pub(crate) fn within(bound: Duration) -> Duration {
    Duration::from_nanos(fastrand::u64(..=bound.as_nanos() as u64))
}

#[derive(Default)]
pub(crate) struct Network {
    /// Whether segments arrive without a delay.
    pub(crate) is_instant: AtomicBool,
    /// A word of the proxy, and one of the same length that arrives in its place.
    pub(crate) forgery: Mutex<Option<(&'static str, &'static str)>>,
    /// The pipes that have segments on their way.
    busy: Mutex<Vec<Arc<Mutex<Pipe>>>>,
    /// The connections that each running node has not accepted yet, with their start.
    backlogs: Mutex<BTreeMap<usize, Backlog>>,
    /// Covers all bytes that have arrived, and their times.
    transcript: Mutex<DefaultHasher>,
}

type Backlog = Vec<(Stream, Instant)>;

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The segments on their way, with their times of arrival. An empty one ends the stream.
    segments: VecDeque<(Duration, Vec<u8>)>,
    /// No segment arrives before this time.
    held_until: Duration,
    arrived: BytesMut,
    /// How many segments have arrived.
    arrivals_count: usize,
    has_ended: bool,
    is_reset: bool,
    reader: Option<Waker>,
}

impl Pipe {
    fn next_at(&self) -> Option<Duration> {
        self.segments.front().map(|(at, _)| self.held_until.max(*at))
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn reset(&mut self) {
        self.segments.clear();
        self.is_reset = true;
        self.wake();
    }
}

impl Network {
    /// Both ends of a new connection.
    pub(crate) fn pair(self: &Arc<Self>) -> (Stream, Stream) {
        let [one, other] = [Arc::default(), Arc::default()];
        let end = |input, output| Stream { network: Arc::clone(self), input, output, is_shut: false };
        (end(Arc::clone(&one), Arc::clone(&other)), end(other, one))
    }

    /// Connects to the client port of a node.
    pub(crate) fn dial(self: &Arc<Self>, node: usize) -> io::Result<Stream> {
        let mut backlogs = self.backlogs.lock();
        let backlog = backlogs.get_mut(&node).ok_or(io::ErrorKind::ConnectionRefused)?;
        let (near, far) = self.pair();
        backlog.push((far, Instant::now()));
        Ok(near)
    }

    pub(crate) fn set_listening(&self, node: usize, is_listening: bool) {
        let mut backlogs = self.backlogs.lock();
        backlogs.remove(&node);
        if is_listening {
            backlogs.insert(node, Vec::new());
        }
    }

    pub(crate) fn accept(&self, node: usize) -> Backlog {
        self.backlogs.lock().get_mut(&node).map(std::mem::take).unwrap_or_default()
    }

    /// When the next segment arrives.
    pub(crate) fn next_at(&self) -> Option<Duration> {
        self.busy.lock().iter().filter_map(|pipe| pipe.lock().next_at()).min()
    }

    /// Delivers the segments that are due.
    pub(crate) fn deliver(&self) {
        self.busy.lock().retain(|pipe| {
            let mut pipe = pipe.lock();
            while pipe.next_at().is_some_and(|at| at <= now()) {
                let (_, bytes) = pipe.segments.pop_front().expect("it is due");
                (now(), &bytes).hash(&mut *self.transcript.lock());
                pipe.has_ended |= bytes.is_empty();
                pipe.arrived.extend_from_slice(&bytes);
                pipe.arrivals_count += 1;
                pipe.wake();
            }
            !pipe.segments.is_empty()
        });
    }

    pub(crate) fn transcript(&self) -> u64 {
        self.transcript.lock().finish()
    }
}

/// One end of a connection. Its writes never wait.
pub(crate) struct Stream {
    network: Arc<Network>,
    input: Arc<Mutex<Pipe>>,
    output: Arc<Mutex<Pipe>>,
    is_shut: bool,
}

impl Stream {
    pub(crate) fn cable(&self) -> Cable {
        Cable { input: Arc::downgrade(&self.input), output: Arc::downgrade(&self.output) }
    }

    /// Sends one segment.
    pub(crate) fn send(&self, bytes: &[u8]) {
        let mut pipe = self.output.lock();
        if pipe.is_reset {
            return;
        }

        if pipe.segments.is_empty() {
            self.network.busy.lock().push(Arc::clone(&self.output));
        }
        let delay_max = if fastrand::u8(..20) == 0 { LONG_DELAY_MAX } else { DELAY_MAX };
        let delay = if self.network.is_instant.load(Relaxed) { Duration::ZERO } else { within(delay_max) };
        pipe.segments.push_back((now() + delay, bytes.to_vec()));
    }

    fn shut(&mut self) {
        if !std::mem::replace(&mut self.is_shut, true) {
            self.send(b"");
        }
    }
}

/// The means to cut a connection, as seen from the end that has opened it.
pub(crate) struct Cable {
    input: Weak<Mutex<Pipe>>,
    output: Weak<Mutex<Pipe>>,
}

impl Cable {
    pub(crate) fn is_connected(&self) -> bool {
        self.input.upgrade().is_some_and(|input| !input.lock().is_reset)
    }

    /// How many segments have arrived at the near end.
    pub(crate) fn arrivals_count(&self) -> usize {
        self.input.upgrade().expect("it is connected").lock().arrivals_count
    }

    /// No more segments arrive at the near end.
    pub(crate) fn withhold_input(&self) {
        self.input.upgrade().expect("it is connected").lock().held_until = Duration::MAX;
    }

    /// No segment arrives at either end before this time.
    pub(crate) fn hold_until(&self, until: Duration) {
        for pipe in [&self.input, &self.output].into_iter().filter_map(Weak::upgrade) {
            pipe.lock().held_until = until;
        }
    }

    /// Resets the near end. The far end is reset too, or still gets all that was sent, but late.
    pub(crate) fn cut(&self) {
        let Some((input, output)) = self.input.upgrade().zip(self.output.upgrade()) else { return };
        input.lock().reset();
        match fastrand::u8(..3) {
            0 => output.lock().reset(),
            1 => output.lock().held_until = now() + within(Duration::from_millis(5)),
            _ => output.lock().held_until = now() + within(Duration::from_millis(300)),
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shut();
    }
}

impl ClientStream for Stream {
    fn is_closed(&self) -> bool {
        let input = self.input.lock();
        input.has_ended || input.is_reset
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut input = self.input.lock();
        if input.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if input.arrived.is_empty() && !input.has_ended {
            input.reader = Some(context.waker().clone());
            return Poll::Pending;
        }

        let bytes = input.arrived.len().min(buffer.remaining());
        buffer.put_slice(&input.arrived[..bytes]);
        input.arrived.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.input.lock().is_reset {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }

        if let Some((word, forged)) = *self.network.forgery.lock()
            && let Some(at) = bytes.windows(word.len()).position(|window| window == word.as_bytes())
        {
            self.send(&[&bytes[..at], forged.as_bytes()].concat());
            return Poll::Ready(Ok(at + word.len()));
        }

        // Now and then a request or a frame arrives in parts.
        let count = if fastrand::u8(..6) == 0 { fastrand::usize(1..=bytes.len()) } else { bytes.len() };
        self.send(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut();
        Poll::Ready(Ok(()))
    }
}
