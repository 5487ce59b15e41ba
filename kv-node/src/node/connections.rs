//! The open connections of a node, for `CLIENT LIST`, `CLIENT KILL` and `INFO`.
//!
//! A session notes what it does in its [`Connection`]. These are plain stores to atomics that only
//! this session writes, so a request costs no more for being observed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use kv_store::Index;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Node;
use super::calls;
use super::mailbox::Mailbox;
use super::parking::Lease;
use crate::auth::users::DEFAULT_USER;
use crate::spec::Catalog;

/// TCP keepalive probes a silent client after this time, as in Redis, so that one that has vanished
/// does not keep its connection.
pub(crate) const PROBE_AFTER: Duration = Duration::from_secs(300);

/// The open connections, by id.
#[derive(Default)]
pub(crate) struct Connections(Mutex<BTreeMap<u64, Open>>);

struct Open {
    connection: Arc<Connection>,
    /// Ends the session.
    stop: CancellationToken,
}

/// Removes a connection from the list when the session ends.
pub(crate) struct Listed<'a> {
    connections: &'a Connections,
    id: u64,
}

impl Connections {
    /// Lists a connection until the result is dropped. `stop` ends its session.
    pub(crate) fn add(&self, connection: Arc<Connection>, stop: CancellationToken) -> Listed<'_> {
        let id = connection.id;
        self.0.lock().insert(id, Open { connection, stop });
        Listed { connections: self, id }
    }

    /// All connections in the order of their ids.
    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        self.0.lock().values().map(|open| Arc::clone(&open.connection)).collect()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Connection>> {
        self.0.lock().get(&id).map(|open| Arc::clone(&open.connection))
    }

    /// Closes a connection after its present requests.
    pub(crate) fn end(&self, id: u64) {
        if let Some(open) = self.0.lock().get(&id) {
            open.stop.cancel();
        }
    }

    /// Closes a connection at once. Returns whether it was open.
    pub(crate) fn kill(&self, id: u64) -> bool {
        let open = self.0.lock();
        let Some(open) = open.get(&id) else { return false };
        open.connection.is_killed.store(true, Relaxed);
        open.connection.killed.notify_one();
        open.stop.cancel();
        true
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.connections.0.lock().remove(&self.id);
    }
}

/// Where a connection comes from and goes to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Endpoints {
    /// The address of the client.
    pub(crate) client: String,
    /// The address of this node that the client has connected to.
    pub(crate) local: String,
    /// The file descriptor.
    pub(crate) descriptor: i32,
    pub(crate) port: Port,
}

/// What a node is to the clients of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Port {
    #[default]
    Clients,
    /// A Sentinel, without data.
    Sentinel,
}

/// Who the client is, and what it has told about itself.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// The user of the connection.
    pub(crate) user: Bytes,
    /// When that user was added, as in [`User::since`](crate::auth::users::User::since).
    pub(crate) user_since: Index,
    /// Set by `CLIENT SETNAME`.
    pub(crate) name: Option<Bytes>,
    /// The client library.
    pub(crate) library: Bytes,
    /// The version of that library.
    pub(crate) library_version: Bytes,
}

/// What other connections can see of one.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Grows with each connection, and differs between nodes.
    pub(crate) id: u64,
    pub(crate) endpoints: Endpoints,
    started: Instant,
    names: Mutex<Names>,
    /// Whether it is closed by `CLIENT KILL`, or [evicted](super::buffers).
    is_killed: AtomicBool,
    killed: Notify,
    /// Whether its session ends, so that no command may block.
    is_ending: AtomicBool,
    /// Whether that is because its input has ended.
    has_hung_up: AtomicBool,
    blocked: Mutex<Option<oneshot::Sender<Unblocked>>>,
    pub(crate) activity: Activity,
    pub(crate) mailbox: Mailbox,
    /// Whether requests have arrived behind the present batch.
    has_more_input: AtomicBool,
    more_input: Notify,
    /// That of the pop whose reply the session has not taken yet.
    pub(crate) lease: Mutex<Option<Lease>>,
}

/// What a session is doing. Only the session itself writes it.
#[derive(Debug)]
pub(crate) struct Activity {
    /// When the last requests arrived, in milliseconds since the connection was opened.
    last_ms: AtomicU64,
    /// The number of the last command.
    pub(crate) command: AtomicU16,
    /// The version of the protocol.
    pub(crate) protocol: AtomicU8,
    /// The number of requests in the open transaction; -1 if none is open.
    pub(crate) queued: AtomicI64,
    pub(crate) database: AtomicU32,
    pub(crate) watched: AtomicUsize,
    /// The number of its channels, patterns and shard channels.
    pub(crate) subscriptions: [AtomicUsize; 3],
    /// The id of the client that gets its invalidations; 0 for itself, -1 if it tracks no keys.
    pub(crate) redirect: AtomicI64,
    /// Bytes of replies that the client has not read.
    pub(crate) unread_bytes: AtomicUsize,
    pub(crate) is_read_only: AtomicBool,
    /// Whether it has sent a command that needs a quorum.
    pub(crate) uses_data: AtomicBool,
    /// Set by `CLIENT NO-EVICT`.
    pub(crate) is_never_evicted: AtomicBool,
    /// Whether its requests do not count as uses of their keys.
    pub(crate) touches_nothing: AtomicBool,
}

/// The reply after `CLIENT UNBLOCK ... ERROR`.
pub(crate) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// How the command that a client waits for is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblocked {
    /// As if its timeout had passed.
    Timeout,
    /// With an error.
    Error,
    /// The connection ends. Nothing may claim that the timeout has passed.
    Closing,
}

impl Connection {
    /// What the slow log shows of it.
    pub(crate) fn address_and_name(&self) -> (String, Bytes) {
        (self.endpoints.client.clone(), self.names().name.clone().unwrap_or_default())
    }

    pub(crate) fn new(id: u64, endpoints: Endpoints) -> Connection {
        Connection {
            id,
            endpoints,
            started: Instant::now(),
            names: Mutex::new(Names {
                user: Bytes::from_static(DEFAULT_USER),
                user_since: Index::ZERO,
                name: None,
                library: Bytes::new(),
                library_version: Bytes::new(),
            }),
            is_killed: AtomicBool::new(false),
            killed: Notify::new(),
            is_ending: AtomicBool::new(false),
            has_hung_up: AtomicBool::new(false),
            blocked: Mutex::new(None),
            mailbox: Mailbox::default(),
            has_more_input: AtomicBool::new(false),
            more_input: Notify::new(),
            lease: Mutex::default(),
            activity: Activity {
                last_ms: AtomicU64::new(0),
                command: AtomicU16::new(u16::MAX),
                protocol: AtomicU8::new(2),
                queued: AtomicI64::new(-1),
                database: AtomicU32::new(0),
                watched: AtomicUsize::new(0),
                subscriptions: Default::default(),
                redirect: AtomicI64::new(-1),
                unread_bytes: AtomicUsize::new(0),
                is_read_only: AtomicBool::new(false),
                uses_data: AtomicBool::new(false),
                is_never_evicted: AtomicBool::new(false),
                touches_nothing: AtomicBool::new(false),
            },
        }
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock()
    }

    /// Forgets what `RESET` resets.
    pub(crate) fn reset(&self) {
        self.names().name = None;
        let activity = &self.activity;
        activity.subscriptions.iter().for_each(|count| count.store(0, Relaxed));
        activity.redirect.store(-1, Relaxed);
        self.mailbox.clear();
        activity.is_never_evicted.store(false, Relaxed);
        activity.touches_nothing.store(false, Relaxed);
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }

    /// Waits until it is killed. Only its session may call this.
    pub(crate) async fn killed(&self) {
        if !self.is_killed() {
            self.killed.notified().await;
        }
    }

    /// Notes that requests have arrived.
    pub(crate) fn is_active_at(&self, now: Instant) {
        self.activity.last_ms.store(now.saturating_duration_since(self.started).as_millis() as u64, Relaxed);
    }

    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// The time since the last requests arrived.
    pub(crate) fn idle(&self) -> Duration {
        self.age().saturating_sub(Duration::from_millis(self.activity.last_ms.load(Relaxed)))
    }

    /// Marks the client as blocked until the result is dropped or resolved.
    pub(crate) fn block(&self) -> oneshot::Receiver<Unblocked> {
        let (unblock, unblocked) = oneshot::channel();
        *self.blocked.lock() = Some(unblock);
        if self.is_ending.load(Relaxed) {
            self.unblock(Unblocked::Closing);
        }
        unblocked
    }

    /// Ends the command that the client waits for. Returns whether there was one.
    pub(crate) fn unblock(&self, how: Unblocked) -> bool {
        self.blocked.lock().take().is_some_and(|unblock| unblock.send(how).is_ok())
    }

    /// Whether its input has ended, or the node stops.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.lock().as_ref().is_some_and(|unblock| !unblock.is_closed())
    }

    pub(crate) fn set_more_input(&self, has_more: bool) {
        self.has_more_input.store(has_more, Relaxed);
        if has_more {
            self.more_input.notify_waiters();
        }
    }

    /// Waits until requests have arrived behind the present batch. Only its session may call this.
    pub(crate) async fn more_input(&self) {
        if !self.has_more_input.load(Relaxed) {
            self.more_input.notified().await;
        }
    }

    /// The client has closed its sending side, and may be gone.
    pub(crate) fn hang_up(&self) {
        self.has_hung_up.store(true, Relaxed);
        self.end_waits();
    }

    pub(crate) fn has_hung_up(&self) -> bool {
        self.has_hung_up.load(Relaxed)
    }

    pub(crate) fn is_sentinel(&self) -> bool {
        self.endpoints.port == Port::Sentinel
    }

    /// The session ends after its present requests: no command waits any longer.
    pub(crate) fn end_waits(&self) {
        self.is_ending.store(true, Relaxed);
        self.unblock(Unblocked::Closing);
    }
}

/// A connection in the form of Redis 7.4. Clients refuse fields that they do not know.
pub(crate) fn connection_line(catalog: &Catalog, connection: &Connection) -> String {
    let (endpoints, activity) = (&connection.endpoints, &connection.activity);
    let names = connection.names().clone();
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let command =
        catalog.by_number().get(usize::from(activity.command.load(Relaxed))).map_or("NULL", |command| command.name);
    let unread_bytes = activity.unread_bytes.load(Relaxed);
    let [sub, psub, ssub] = activity.subscriptions.each_ref().map(|count| count.load(Relaxed));
    let redirect = activity.redirect.load(Relaxed);
    let mut line = String::new();
    let written = writeln!(
        line,
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={sub} psub={psub} ssub={ssub} multi={} \
         watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll={} omem={unread_bytes} \
         tot-mem={unread_bytes} events=r cmd={command} user={} redir={redirect} resp={} lib-name={} lib-ver={}",
        connection.id,
        endpoints.client,
        endpoints.local,
        endpoints.descriptor,
        names.name.as_ref().map(text).unwrap_or_default(),
        connection.age().as_secs(),
        connection.idle().as_secs(),
        flags(connection),
        activity.database.load(Relaxed),
        activity.queued.load(Relaxed),
        activity.watched.load(Relaxed),
        usize::from(unread_bytes > 0),
        text(&names.user),
        activity.protocol.load(Relaxed),
        text(&names.library),
        text(&names.library_version),
    );
    written.expect("a string takes all that is written to it");
    line
}

fn flags(connection: &Connection) -> String {
    let activity = &connection.activity;
    let flags = [
        ('P', is_subscriber(connection)),
        ('x', activity.queued.load(Relaxed) >= 0),
        ('b', connection.is_blocked()),
        ('t', activity.redirect.load(Relaxed) >= 0),
        ('r', activity.is_read_only.load(Relaxed)),
        ('e', activity.is_never_evicted.load(Relaxed)),
        ('T', activity.touches_nothing.load(Relaxed)),
    ];
    let set: String = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect();
    if set.is_empty() { "N".to_owned() } else { set }
}

pub(crate) fn is_subscriber(connection: &Connection) -> bool {
    connection.activity.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
}

const LIST_TIME_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// The answer to another node that asks for the connections.
    pub(super) fn answer_about_clients(&self) -> Bytes {
        self.connections.all().iter().map(|one| connection_line(self.catalog, one)).collect::<String>().into()
    }

    /// The lines of the connections of all other nodes that answer in time.
    pub(crate) async fn lines_of_other_nodes(&self) -> String {
        let ask =
            |peer| timeout(LIST_TIME_MAX, self.backend.call_node(peer, Bytes::from_static(&[calls::CLIENT_LIST])));
        let answers = join_all(self.backend.status().peers.iter().map(|peer| ask(peer.id))).await;
        answers.iter().flatten().flatten().map(|lines| String::from_utf8_lossy(lines)).collect()
    }
}
