//! Accepts clients, and runs a session for each.
//!
//! On shutdown no more clients are accepted, and slow workers get a moment to record the jobs that
//! they have fetched. Then every session finishes its current batch and sends the replies. Sessions
//! that take too long are cut off.
//!
//! A panic in a session ends the server, and with it the node: an assumption about its data was
//! wrong.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::clients::backlog::{Backlog, Listener};
use crate::clients::connections::NODE_IDS;
use crate::clients::connections::{Endpoints, PROBE_AFTER, Port};
use crate::clients::places::{Place, PlaceKind, TOO_MANY_CLIENTS};
use crate::monitor::counters::increment;
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::stalls::Moment;
use crate::session;
use crate::users::protection::is_loopback;
use crate::users::rules::LOOK_INTERVAL;
use crate::users::tls::client_tls::ClientTls;

/// How long sessions may take to finish when the server stops.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after an accept that failed, so that a lack of file descriptors does not become a busy
/// loop.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_secs(100);
const PROBES: u32 = 3;

/// Serves clients until `stop` is cancelled and the sessions have ended.
///
/// ```
/// use std::sync::Arc;
///
/// use kv_server::{Node, server};
/// use tokio::net::TcpListener;
/// use tokio_util::sync::CancellationToken;
///
/// async fn serve(node: Arc<Node>) -> std::io::Result<()> {
///     let stop = CancellationToken::new();
///     let listener = TcpListener::bind("127.0.0.1:7001").await?;
///     let serving = tokio::spawn(server::run(listener, node, stop.clone()));
///     tokio::signal::ctrl_c().await?;
///     stop.cancel();
///     Ok(serving.await?)
/// }
/// ```
///
/// # Panics
///
/// If a session has panicked.
pub async fn run(listener: TcpListener, node: Arc<Node>, stop: CancellationToken) {
    run_port(Either::Left(listener), Port::Clients, node, stop).await;
}

type Stream = Either<TcpStream, UnixStream>;

async fn accept(listener: &Listener) -> io::Result<Stream> {
    match listener {
        Either::Left(listener) => listener.accept().await.map(|(stream, _)| Either::Left(stream)),
        Either::Right(listener) => listener.accept().await.map(|(stream, _)| Either::Right(stream)),
    }
}

/// Like [`run`], for one of the ports of `kv-node serve`. The future is boxed, so that the sessions
/// are compiled only in this crate, and not again in each one that polls it.
pub(crate) fn run_port(
    listener: Listener,
    port: Port,
    node: Arc<Node>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_clients(listener, port, node, stop))
}

async fn accept_clients(listener: Listener, port: Port, node: Arc<Node>, stop: CancellationToken) {
    let mut sessions = JoinSet::new();
    let closing = CancellationToken::new();
    let mut background = JoinSet::new();
    let ready = Arc::clone(&node.replication).hold_until_ready();
    background.spawn(join(ready, Arc::clone(&node).serve_in_background()).map(drop));
    let mut has_failed = false;
    let mut looks = interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut backlog = Backlog::new();
    loop {
        backlog.look(&listener);
        let accepted = tokio::select! {
            accepted = accept(&listener) => accepted,
            _ = looks.tick() => {
                look(&node);
                continue;
            }
            Some(ended) = sessions.join_next() => {
                expect_no_panic(ended);
                continue;
            }
            Some(ended) = background.join_next() => return expect_no_panic(ended),
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok(stream) => {
                has_failed = false;
                match node.places.take() {
                    Some(place) => {
                        let opened_at = backlog.opened_at(&node.replication);
                        let session =
                            Box::pin(serve(stream, port, opened_at, Arc::clone(&node), closing.clone(), place));
                        let gate = Arc::clone(&node.threads.gate);
                        sessions.spawn(async move { gate.pass(session).await });
                    }
                    None => refuse(&stream, port, &node),
                }
            }
            Err(error) => {
                if !has_failed {
                    warn!(%error, "cannot accept clients; retrying");
                    has_failed = true;
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    node.is_stopping.store(true, Relaxed);
    drop(listener);
    node.parking.begin_stop().await;
    closing.cancel();
    let all_ended =
        timeout(STOP_TIME_MAX, async { while sessions.join_next().await.map(expect_no_panic).is_some() {} });
    if all_ended.await.is_err() {
        warn!(sessions = sessions.len(), "shutdown timeout: disconnected clients with unfinished requests");
    }
    sessions.shutdown().await;
    background.shutdown().await;
    // Without a quorum, this shutdown is like a crash for the last pops.
    let _ = timeout(STOP_TIME_MAX, node.parking.end_stop()).await;
    info!("stopped serving clients");
}

/// Applies new rules and the idle timeout to the connections that send nothing.
pub(crate) fn look(node: &Node) {
    node.access.reload_rules();
    if let Some(time_max) = node.replication.idle_time_max() {
        node.connections.end_idle(time_max);
    }
}

/// An id that no other node gives. Behind a load balancer, `CLIENT TRACKING ... REDIRECT` can name
/// a client of another node. That must fail, and not reach a stranger.
pub(crate) fn next_client_id(node: &Node) -> u64 {
    increment(&node.counters.connection_ids) * NODE_IDS + node.replication.id().get() % NODE_IDS
}

fn expect_no_panic(ended: Result<(), JoinError>) {
    // The only other error is that the task was aborted, which never happens.
    if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_INTERVAL).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

fn endpoints(stream: &TcpStream, port: Port, opened_at: Moment) -> Endpoints {
    let text = |address: io::Result<SocketAddr>| address.map(|address| address.to_string()).unwrap_or_default();
    Endpoints {
        client: text(stream.peer_addr()),
        local: text(stream.local_addr()),
        descriptor: stream.as_raw_fd(),
        port,
        opened_at,
    }
}

/// Like Redis, it gives the path of the socket and port 0 for both ends.
fn unix_endpoints(stream: &UnixStream, port: Port, opened_at: Moment) -> Endpoints {
    let path = stream.local_addr().ok().and_then(|address| Some(format!("{}:0", address.as_pathname()?.display())));
    let path = path.unwrap_or_default();
    Endpoints { client: path.clone(), local: path, descriptor: stream.as_raw_fd(), port, opened_at }
}

async fn serve(stream: Stream, port: Port, opened_at: Moment, node: Arc<Node>, stop: CancellationToken, place: Place) {
    let id = next_client_id(&node);
    // The counters of clients leave out the connections beyond their limit.
    let counted = u64::from(place.kind == PlaceKind::Client);
    node.counters.connections_accepted.fetch_add(counted, Relaxed);
    let (endpoints, is_local) = match &stream {
        Either::Left(stream) => match prepare(stream) {
            // A client that has disconnected has no address, and counts as one from elsewhere.
            Ok(()) => {
                (endpoints(stream, port, opened_at), stream.peer_addr().is_ok_and(|address| is_loopback(&address)))
            }
            Err(error) => return debug!(%error, id, "the client disconnected immediately"),
        },
        Either::Right(stream) => (unix_endpoints(stream, port, opened_at), true),
    };
    node.counters.connections_open.fetch_add(counted, Relaxed);

    let mut tls = node.options.tls.as_ref();
    if let (Either::Left(stream), Some(offered)) = (&stream, tls)
        && port != Port::TlsClients
        && Box::pin(stop.run_until_cancelled(offered.is_plain(stream))).await == Some(true)
    {
        tls = None;
    }

    let is_authenticated = node.access.always_authenticates() || tls.is_some_and(ClientTls::asks_for_certificates);
    let new_client = || {
        let mut client = Client::with_endpoints(id, endpoints, Arc::clone(&node));
        client.place = Some(place);
        client.admission_pending = !is_local && !is_authenticated;
        client
    };
    match (stream, tls) {
        (Either::Left(stream), None) => session::serve(stream, new_client(), stop).await,
        // In a box, so that other connections take no memory for it.
        (stream, tls) => Box::pin(serve_other(tls, stream, new_client(), stop)).await,
    }
    node.counters.connections_open.fetch_sub(counted, Relaxed);
}

/// A connection with TLS, or one through a Unix socket, which never has it.
async fn serve_other(tls: Option<&ClientTls>, stream: Stream, client: Client, stop: CancellationToken) {
    let stream = match (stream, tls) {
        (Either::Left(stream), Some(tls)) => match stop.run_until_cancelled(tls.accept_client(stream)).await {
            Some(Ok(stream)) => Either::Left(stream),
            // TLS itself has told the client.
            Some(Err(error)) => return tls.refused.log(&client.connection.endpoints.client, &error),
            None => return,
        },
        (stream, _) => Either::Right(stream),
    };
    session::serve(stream, client, stop).await;
}

/// Sends Redis' error for too many clients, without waiting for the client to read it.
fn refuse(stream: &Stream, port: Port, node: &Node) {
    let refusal = format!("-{TOO_MANY_CLIENTS}\r\n");
    increment(&node.counters.connections_refused);
    let requires_tls = port == Port::TlsClients || node.options.tls.as_ref().is_some_and(|tls| !tls.is_optional);
    let written = match stream {
        // Without a handshake, the client could not read it.
        Either::Left(_) if requires_tls => return,
        Either::Left(stream) => stream.try_write(refusal.as_bytes()),
        Either::Right(stream) => stream.try_write(refusal.as_bytes()),
    };
    match written {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        Err(error) => debug!(%error, "the client disconnected before it was refused"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::node::options::About;
    use crate::replication::backend::testing::TestBackend;

    #[tokio::test]
    async fn a_silent_client_is_probed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connecting = TcpStream::connect(listener.local_addr().unwrap());
        let (_near, accepted) = tokio::try_join!(connecting, listener.accept()).unwrap();
        prepare(&accepted.0).unwrap();
        assert!(SockRef::from(&accepted.0).keepalive().unwrap(), "it is probed when it is silent");
    }

    #[tokio::test]
    async fn a_session_that_panics_ends_the_server() {
        let mut backend = TestBackend::new();
        backend.edit_stats = |_| panic!("a planted mistake");
        let about = About { client_address: String::new(), peer_address: String::new(), dir: "/data".into() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(run(listener, Node::new(Arc::new(backend), about), CancellationToken::new()));
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"INFO\r\n").await.unwrap();
        let ended = timeout(Duration::from_secs(60), server).await.expect("the server ends");
        assert!(ended.unwrap_err().is_panic());
    }
}
