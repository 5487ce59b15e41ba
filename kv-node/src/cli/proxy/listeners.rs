//! Where the proxy accepts clients: at the addresses of its options, and on the sockets that
//! systemd has opened for it. Those stay open during a restart, so new clients only wait.
//!
//! The kernel also keeps the requests of a client that has timed out and left meanwhile, and has
//! perhaps sent them again. So the first clients of each listener arrive with the time that they
//! may have waited, which decides whether the requests of a closed connection still run.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::select_all;
use kv_node_proxy::{Arrival, Stream};
use kv_server::unstable::access::protection::is_loopback;
use kv_server::unstable::system::has_backlog;
use listenfd::ListenFd;
use socket2::SockRef;
use tokio::net::{TcpListener, UnixListener};

use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::unix_socket::{SocketFile, UnixSocket};

/// Where clients with default settings look for Redis.
const DEFAULT_LISTEN: &str = "localhost:6379";
const UNIX_SOCKET: &str = "a Unix socket";

struct Listener {
    socket: Socket,
    /// `None` for a socket from systemd, which can have been open for any time.
    opened_at: Option<Instant>,
    /// Whether all clients that came before the proxy was ready have been accepted.
    has_caught_up: AtomicBool,
}

enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Dropping it frees all addresses.
pub(super) struct Listeners {
    /// It is removed while its socket still listens. Afterwards a successor may have replaced it.
    _socket_file: Option<SocketFile>,
    all: Vec<Listener>,
    /// The addresses, for the log.
    pub(super) description: String,
    /// Those of `--listen`, or else of the TCP sockets from systemd.
    pub(super) tcp_addresses: Vec<SocketAddr>,
}

pub(super) struct Accepted {
    pub(super) stream: Box<dyn Stream>,
    pub(super) arrival: Arrival,
    /// The address to which it has connected, unless that is a Unix socket.
    pub(super) local: Option<IpAddr>,
}

impl Listeners {
    pub(super) async fn open(
        mut inherited: ListenFd,
        address: Option<&ListenAddress>,
        unix_socket: &UnixSocket,
    ) -> io::Result<Listeners> {
        let own_listener = |socket| Listener::new(socket, Some(Instant::now()));
        let inherited_count = inherited.len();
        let inherit_at = |at| Ok(Listener::new(inherit(&mut inherited, at)?, None));
        let mut all = (0..inherited_count).map(inherit_at).collect::<io::Result<Vec<_>>>()?;
        let mut names: Vec<String> = all.iter().map(Listener::name).collect();
        let (socket, socket_file) = unix_socket.listen().await.map_err(io::Error::other)?.unzip();

        let default = ListenAddress::parse(DEFAULT_LISTEN).expect("it is an address");
        let address = address.or(Some(&default).filter(|_| all.is_empty() && socket.is_none()));
        let own: Vec<Listener> =
            listen("--listen", address).await?.into_iter().map(Socket::Tcp).map(own_listener).collect();
        let tcp_addresses = if own.is_empty() { &all } else { &own }.iter().filter_map(Listener::tcp_address).collect();
        all.extend(own);
        names.extend(address.map(ListenAddress::to_string));
        if names.is_empty() {
            names.push(UNIX_SOCKET.to_owned());
        }
        all.extend(socket.map(Socket::Unix).map(own_listener));
        Ok(Listeners { _socket_file: socket_file, all, description: names.join(", "), tcp_addresses })
    }

    /// Whether other machines can connect.
    pub(super) fn has_remote_address(&self) -> bool {
        self.all.iter().any(|listener| match &listener.socket {
            Socket::Tcp(listener) => !listener.local_addr().is_ok_and(|address| is_loopback(&address)),
            Socket::Unix(_) => false,
        })
    }

    /// Waits for the next client. Cancel safe.
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        select_all(self.all.iter().map(|listener| listener.accept().boxed())).await.0
    }
}

impl Listener {
    fn new(socket: Socket, opened_at: Option<Instant>) -> Listener {
        Listener { socket, opened_at, has_caught_up: AtomicBool::new(false) }
    }

    fn name(&self) -> String {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().map(|address| address.to_string()).unwrap_or_default(),
            Socket::Unix(_) => UNIX_SOCKET.to_owned(),
        }
    }

    fn tcp_address(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(_) => None,
        }
    }

    async fn accept(&self) -> io::Result<Accepted> {
        let waited_max = self.longest_wait();
        let mut client = self.socket.accept().await?;
        client.arrival.waited_max = waited_max;
        Ok(client)
    }

    /// How long the next client may have waited for the proxy to start.
    fn longest_wait(&self) -> Duration {
        if self.has_caught_up.load(Relaxed) || !self.socket.has_backlog() {
            self.has_caught_up.store(true, Relaxed);
            return Duration::ZERO;
        }
        self.opened_at.map_or(Duration::MAX, |opened_at| opened_at.elapsed())
    }
}

impl Socket {
    fn has_backlog(&self) -> bool {
        match self {
            Socket::Tcp(listener) => has_backlog(listener),
            Socket::Unix(listener) => has_backlog(listener),
        }
    }

    async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Socket::Tcp(listener) => accept_tcp(listener, None).await,
            Socket::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let arrival = Arrival { address: "Unix socket".to_owned(), ..Arrival::default() };
                Ok(Accepted { stream: Box::new(stream), arrival, local: None })
            }
        }
    }
}

/// Waits for a client at the port of this shard, or of any.
pub(super) async fn accept_tcp(listener: &TcpListener, shard: Option<u64>) -> io::Result<Accepted> {
    let (stream, address) = listener.accept().await?;
    // These fail only for a client that is gone already, which its relay notices.
    let _ = (stream.set_nodelay(true), SockRef::from(&stream).set_keepalive(true));
    let local = stream.local_addr().ok().map(|local| local.ip().to_canonical());

    let arrival =
        Arrival { address: address.to_string(), is_remote: !is_loopback(&address), shard, ..Arrival::default() };
    Ok(Accepted { stream: Box::new(stream), arrival, local })
}

/// Takes one of the sockets from systemd. One of the wrong kind stays in its place.
fn inherit(inherited: &mut ListenFd, at: usize) -> io::Result<Socket> {
    if let Ok(Some(listener)) = inherited.take_tcp_listener(at) {
        listener.set_nonblocking(true)?;
        return TcpListener::from_std(listener).map(Socket::Tcp);
    }
    if let Ok(Some(listener)) = inherited.take_unix_listener(at) {
        listener.set_nonblocking(true)?;
        return UnixListener::from_std(listener).map(Socket::Unix);
    }
    Err(io::Error::other(
        "systemd has passed a file that is no stream socket: use only ListenStream= in the socket unit",
    ))
}

/// Opens the listeners for the address in an option.
pub(super) async fn listen(option: &str, address: Option<&ListenAddress>) -> io::Result<Vec<TcpListener>> {
    let Some(address) = address else { return Ok(Vec::new()) };
    let advice = format!("stop the process or the socket unit that uses the address, or set another {option}");
    address.bind().await.map_err(|error| io::Error::other(format!("cannot listen on {address}: {error}; {advice}")))
}
