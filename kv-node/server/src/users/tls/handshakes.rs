//! Runs TLS handshakes outside of the runtime, a few at a time.
//!
//! After a failover, all clients of a node connect to the others at once, and each handshake takes
//! up to some milliseconds of CPU time. On the runtime, heartbeats and the requests of connected
//! clients would wait behind all of them.
//!
//! A handshake is a series of *steps*, each of which handles the bytes that have arrived. Only a
//! step takes a place, so a silent client holds none. Later steps have places of their own:
//! otherwise no handshake of a crowd would end before all have begun.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::available_parallelism;
use std::time::Duration;

use futures::FutureExt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::system::has_peer_closed;

/// How long a handshake may wait for its client. The wait for places does not count.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// There is one place of each kind for so many CPUs.
const CPUS_PER_PLACE: usize = 4;

/// The places for the handshakes of one port.
pub(super) struct Handshakes {
    first_steps: Arc<Semaphore>,
    later_steps: Arc<Semaphore>,
}

impl Handshakes {
    pub(super) fn new() -> Handshakes {
        Handshakes::with_places(available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(CPUS_PER_PLACE)))
    }

    fn with_places(count: usize) -> Handshakes {
        Handshakes { first_steps: Arc::new(Semaphore::new(count)), later_steps: Arc::new(Semaphore::new(count)) }
    }

    /// Runs the handshake that `begin` makes for a stream.
    pub(super) async fn run<F>(&self, stream: TcpStream, begin: impl FnOnce(TcpStream) -> F) -> io::Result<F::Output>
    where
        F: Future<Output: Send> + Unpin + Send + 'static,
    {
        let mut deadline = Instant::now() + HANDSHAKE_TIME_MAX;
        timeout_at(deadline, stream.readable()).await??;
        let (mut place, has_waited) = match Arc::clone(&self.first_steps).try_acquire_owned() {
            Ok(place) => (place, false),
            Err(_) => (take_place(&self.first_steps, &mut deadline).await, true),
        };
        // Clients that time out and connect again must not fill the queue with useless work.
        if has_waited && has_peer_closed(&stream) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut handshake = begin(stream);
        let progress = Arc::new(Progress::default());
        loop {
            let waker = Waker::from(Arc::clone(&progress));
            let step = spawn_blocking(move || {
                let polled = handshake.poll_unpin(&mut Context::from_waker(&waker));
                drop(place);
                (polled, handshake)
            });
            handshake = match step.await? {
                (Poll::Ready(result), _) => return Ok(result),
                (Poll::Pending, unfinished) => unfinished,
            };

            timeout_at(deadline, progress.0.notified()).await?;
            place = take_place(&self.later_steps, &mut deadline).await;
        }
    }
}

/// Waits for a place, and postpones the deadline by that time.
async fn take_place(places: &Arc<Semaphore>, deadline: &mut Instant) -> OwnedSemaphorePermit {
    let began = Instant::now();
    let place = Arc::clone(places).acquire_owned().await.expect("it is never closed");
    *deadline += began.elapsed();
    place
}

/// Notified when a handshake can take its next step.
#[derive(Default)]
struct Progress(Notify);

impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;

    use super::*;
    use crate::replication::backend::testing::PATIENCE;

    /// Both ends of a connection whose client has sent these bytes.
    async fn connection(sent: &[u8]) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(sent).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        if !sent.is_empty() {
            server.readable().await.unwrap();
        }
        (client, server)
    }

    /// A handshake that ends after two bytes.
    async fn two_bytes(handshakes: Arc<Handshakes>, stream: TcpStream) -> io::Result<u16> {
        handshakes.run(stream, |mut stream| async move { stream.read_u16().await }.boxed()).await?
    }

    #[tokio::test]
    async fn a_silent_client_holds_no_place() {
        let handshakes = Arc::new(Handshakes::with_places(1));
        let mut silent = Vec::new();
        for sent in [&b""[..], b"a"] {
            let (client, server) = connection(sent).await;
            silent.push((client, tokio::spawn(two_bytes(handshakes.clone(), server))));
        }
        let (_client, server) = connection(b"ab").await;
        two_bytes(handshakes, server).await.unwrap();

        for (mut client, handshake) in silent {
            client.write_all(b"bc").await.unwrap();
            handshake.await.unwrap().expect("it has not timed out");
        }
    }

    #[tokio::test]
    async fn a_long_step_delays_other_handshakes_but_not_the_runtime() {
        let handshakes = Arc::new(Handshakes::with_places(1));
        let (begin, begun) = oneshot::channel();
        let (end, ended) = mpsc::channel();
        let step = async move {
            begin.send(()).unwrap();
            ended.recv_timeout(PATIENCE)
        };
        let (_client, server) = connection(b"a").await;

        let meanwhile = async {
            begun.await.unwrap();
            let (client, server) = connection(b"ab").await;
            drop(client);
            while !has_peer_closed(&server) {}
            let mut waiting = Box::pin(two_bytes(handshakes.clone(), server));
            assert!(futures::poll!(&mut waiting).is_pending());
            end.send(()).unwrap();
            waiting.await
        };
        let (long, waiting) = tokio::join!(handshakes.run(server, |_| step.boxed()), meanwhile);
        assert_eq!(long.unwrap(), Ok(()));
        assert_eq!(waiting.unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "its client has left meanwhile");
    }
}
