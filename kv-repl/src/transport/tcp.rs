//! Connections between nodes over TCP.
//!
//! A partition that drops packets looks like silence. So idle connections are probed: they end on
//! both sides, and are opened anew when the network is whole again.
//!
//! A name may have several addresses, and some of them may be dead. They are tried in the
//! resolver's order. The next one is tried as well as soon as one has failed, or has not answered
//! for a moment (as in RFC 8305, "Happy Eyeballs"). The first one that answers is used.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::Transport;
use super::lazy::Lazy;
use super::names::Names;
use crate::system::limit_unacknowledged;

/// When to try the next address of a name, if the ones before it have not answered.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// How long one address may take to answer.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses of one name that are tried, at most.
const ADDRESSES_MAX: usize = 8;

/// An idle connection is probed after this time, and then at every interval.
const PROBE_AFTER: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection ends when so many probes have no answer, or when sent data is not acknowledged for
/// as long as they take.
const PROBES: u32 = 3;
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5 + 2 * 3);

/// Connections over TCP; addresses are `host:port`.
///
/// ```
/// # use kv_repl::transport::{Transport, tcp::Tcp};
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
/// let address = listener.local_addr()?.to_string();
/// let node = Tcp::new(listener)?;
/// let (out, into) = tokio::try_join!(node.connect(&address), node.accept())?;
/// assert_eq!(out.local_addr()?, into.peer_addr()?);
/// # Ok::<(), std::io::Error>(()) })?;
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Tcp {
    listener: Lazy<std::net::TcpListener, TcpListener>,
    names: Names,
}

impl fmt::Debug for Tcp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tcp").field("listener", &self.listener).finish_non_exhaustive()
    }
}

impl Tcp {
    /// Accepts peers on this listener.
    ///
    /// The caller binds the listener, so it can report a port that is in use.
    ///
    /// # Errors
    ///
    /// The system does not allow non-blocking use of the listener.
    pub fn new(listener: std::net::TcpListener) -> io::Result<Tcp> {
        listener.set_nonblocking(true)?;
        Ok(Tcp { listener: Lazy::new(listener), names: Names::of_the_system() })
    }
}

impl Transport for Tcp {
    type Stream = TcpStream;

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let addresses = self.names.resolve(address).await?;
        prepared(first_to_answer(&addresses, TcpStream::connect).await?)
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        let listener = self.listener.get(|bound| TcpListener::from_std(bound.try_clone()?))?;
        let (stream, _) = listener.accept().await?;
        prepared(stream)
    }
}

/// Tries each address. The next one is due when the ones before it have failed or are late.
async fn first_to_answer<S, F: Future<Output = io::Result<S>>>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<S> {
    let mut untried = addresses.iter().take(ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    loop {
        attempts.extend(untried.next().map(|address| timeout(ADDRESS_TIMEOUT, connect(*address))));
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(Ok(stream))) => return Ok(stream),
                Some(Ok(Err(error))) => failure = error,
                Some(Err(late)) => failure = late.into(),
                None => return Err(failure),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
        }
    }
}

fn prepared(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let probes = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_INTERVAL).with_retries(PROBES);
    socket.set_tcp_keepalive(&probes)?;
    limit_unacknowledged(&socket, UNACKNOWLEDGED_MAX)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use tokio::time::Instant;

    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// Port 1 is silent, port 2 refuses, any other answers.
    async fn connect(to: SocketAddr) -> io::Result<u16> {
        match to.port() {
            1 => std::future::pending().await,
            2 => Err(io::ErrorKind::ConnectionRefused.into()),
            port => Ok(port),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_address_does_not_delay_the_others_for_long() {
        let (began, tried) = (Instant::now(), [1, 2, 1, 3].map(address));
        assert_eq!(first_to_answer(&tried, connect).await.expect("one answers"), 3);
        assert_eq!(began.elapsed(), 2 * NEXT_ADDRESS_AFTER, "an address that refuses costs no time");
        let failed = first_to_answer(&[2, 1].map(address), connect).await.expect_err("none answers");
        assert_eq!(failed.kind(), io::ErrorKind::TimedOut);
        assert!(first_to_answer(&[], connect).await.is_err());
    }

    /// Nothing listens at the first address of the name.
    #[tokio::test]
    async fn a_name_with_two_addresses_is_connected_to_the_one_that_listens() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0").expect("bound").local_addr().expect("an address");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
        let addresses = vec![unused, listener.local_addr().expect("an address")];
        let mut node = Tcp::new(listener).expect("within a runtime");
        node.names = Names::new(Arc::new(move |_| {
            let addresses = addresses.clone();
            async move { Ok(addresses) }.boxed()
        }));
        let (out, into) = tokio::try_join!(node.connect("node:7101"), node.accept()).expect("connected");
        assert_eq!(out.local_addr().expect("an address"), into.peer_addr().expect("an address"));
    }
}
