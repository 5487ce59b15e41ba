//! Where the proxy accepts clients: at the addresses of its options, and on the sockets that
//! systemd has opened for it. Those stay open during a restart, so new clients only wait.

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::FutureExt;
use futures::future::select_all;
use kv_node_proxy::{Arrival, Stream};
use kv_server::unstable::access::protection::is_loopback;
use listenfd::ListenFd;
use socket2::SockRef;
use tokio::net::{TcpListener, UnixListener};

use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::unix_socket::{SocketFile, UnixSocket};

/// Where clients with default settings look for Redis.
const DEFAULT_LISTEN: &str = "localhost:6379";
const UNIX_SOCKET: &str = "a Unix socket";

enum Listener {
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
        let mut all = (0..inherited.len()).map(|at| inherit(&mut inherited, at)).collect::<io::Result<Vec<_>>>()?;
        let mut names: Vec<String> = all.iter().map(Listener::name).collect();
        let (socket, socket_file) = unix_socket.listen().await.map_err(io::Error::other)?.unzip();

        let default = ListenAddress::parse(DEFAULT_LISTEN).expect("it is an address");
        let address = address.or(Some(&default).filter(|_| all.is_empty() && socket.is_none()));
        let own: Vec<Listener> = listen("--listen", address).await?.into_iter().map(Listener::Tcp).collect();
        let tcp_addresses = if own.is_empty() { &all } else { &own }.iter().filter_map(Listener::tcp_address).collect();
        all.extend(own);
        names.extend(address.map(ListenAddress::to_string));
        if names.is_empty() {
            names.push(UNIX_SOCKET.to_owned());
        }
        all.extend(socket.map(Listener::Unix));
        Ok(Listeners { _socket_file: socket_file, all, description: names.join(", "), tcp_addresses })
    }

    /// Whether other machines can connect.
    pub(super) fn has_remote_address(&self) -> bool {
        self.all.iter().any(|listener| match listener {
            Listener::Tcp(listener) => !listener.local_addr().is_ok_and(|address| is_loopback(&address)),
            Listener::Unix(_) => false,
        })
    }

    /// Waits for the next client. Cancel safe.
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        select_all(self.all.iter().map(|listener| listener.accept().boxed())).await.0
    }
}

impl Listener {
    fn name(&self) -> String {
        match self {
            Listener::Tcp(listener) => listener.local_addr().map(|address| address.to_string()).unwrap_or_default(),
            Listener::Unix(_) => UNIX_SOCKET.to_owned(),
        }
    }

    fn tcp_address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Tcp(listener) => listener.local_addr().ok(),
            Listener::Unix(_) => None,
        }
    }

    async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Listener::Tcp(listener) => accept_tcp(listener, None).await,
            Listener::Unix(listener) => {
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

    let arrival = Arrival { address: address.to_string(), is_remote: !is_loopback(&address), shard, ports_host: None };
    Ok(Accepted { stream: Box::new(stream), arrival, local })
}

/// Takes one of the sockets from systemd. One of the wrong kind stays in its place.
fn inherit(inherited: &mut ListenFd, at: usize) -> io::Result<Listener> {
    if let Ok(Some(listener)) = inherited.take_tcp_listener(at) {
        listener.set_nonblocking(true)?;
        return TcpListener::from_std(listener).map(Listener::Tcp);
    }
    if let Ok(Some(listener)) = inherited.take_unix_listener(at) {
        listener.set_nonblocking(true)?;
        return UnixListener::from_std(listener).map(Listener::Unix);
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
