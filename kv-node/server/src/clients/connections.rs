//! The open connections of a node, for `CLIENT LIST`, `CLIENT KILL` and `INFO`.
//!
//! A session notes what it does in its [`Connection`]. These are plain stores to atomics that only
//! this session writes, so a request costs no more for being observed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::health::Obstacle;
use kv_store::Index;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::warn;

use super::mailbox::{Gate, Letter};
use super::recipient::Recipient;
use super::signal::Signal;
use super::tickets::{ParkingTicket, ParkingTickets};
use crate::clients::mailbox::Mailbox;
use crate::monitor::slow::BlockedTime;
use crate::proxy::attachment::{Attachment, Ending};
use crate::replication::stalls::Moment;
use crate::users::acl::DEFAULT_USER;

/// The last three digits of a client id are those of its node.
pub(crate) const NODE_IDS: u64 = 1000;

/// TCP keepalive probes a silent client after this time, as in Redis, so that one that has vanished
/// does not keep its connection.
pub(crate) const PROBE_AFTER: Duration = Duration::from_secs(300);

/// How often a node that disconnects its clients looks for those whose requests have ended.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(20);

/// The open connections.
#[derive(Default)]
pub(crate) struct Connections {
    /// By id.
    open: Mutex<BTreeMap<u64, Arc<Connection>>>,
    /// Notified when the client of a proxy is added.
    attached: Notify,
    /// The tickets of their blocking pops.
    pub(crate) tickets: Arc<ParkingTickets>,
}

/// Removes a connection from the list when the session ends.
pub(crate) struct Listed<'a> {
    connections: &'a Connections,
    id: u64,
}

impl Connections {
    /// Lists a connection until the result is dropped.
    pub(crate) fn add(&self, connection: Arc<Connection>) -> Listed<'_> {
        let id = connection.id;
        self.open.lock().insert(id, connection);
        Listed { connections: self, id }
    }

    /// Like [`add`](Connections::add), but returns the connection that has the same id, if any.
    pub(crate) fn add_unless_present(&self, connection: &Arc<Connection>) -> Result<Listed<'_>, Arc<Connection>> {
        match self.open.lock().entry(connection.id) {
            Entry::Occupied(other) => return Err(Arc::clone(other.get())),
            Entry::Vacant(place) => place.insert(Arc::clone(connection)),
        };
        self.attached.notify_waiters();
        Ok(Listed { connections: self, id: connection.id })
    }

    /// Waits until a client is listed. Only that of a proxy can return with the same id.
    pub(crate) async fn await_listing(&self, id: u64) {
        loop {
            let attached = self.attached.notified();
            if self.get(id).is_some() {
                return;
            }
            attached.await;
        }
    }

    /// All connections in the order of their ids.
    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        self.open.lock().values().cloned().collect()
    }

    /// Visits all connections. None can open or close meanwhile, so `visit` must be quick.
    pub(super) fn for_each(&self, visit: impl FnMut(&Connection)) {
        self.open.lock().values().map(Arc::as_ref).for_each(visit);
    }

    /// Those with these ids, or all if there are none.
    pub(crate) fn among(&self, ids: &[u64]) -> Vec<Arc<Connection>> {
        if ids.is_empty() {
            return self.all();
        }
        BTreeSet::from_iter(ids).into_iter().filter_map(|id| self.get(*id)).collect()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Connection>> {
        self.open.lock().get(&id).cloned()
    }

    /// Closes a connection after its present requests.
    pub(crate) fn end(&self, id: u64) {
        if let Some(connection) = self.open.lock().get(&id) {
            self.interrupt(connection);
            connection.signal.stop();
        }
    }

    /// Call this before the node ends a connection: the jobs that its user has just fetched may not
    /// be recorded yet.
    pub(crate) fn interrupt(&self, connection: &Connection) {
        if connection.attachment.as_ref().is_some_and(|attachment| attachment.is_moving()) {
            return;
        }
        let user = connection.names().user.clone();
        self.tickets.interrupt(user);
    }

    /// Closes the connections that have been idle for longer than this. That interrupts no work.
    pub(crate) fn end_idle(&self, time_max: Duration) {
        let is_due = |one: &Connection| {
            one.activity.is_idle.load(Relaxed) && !one.activity.awaits_turn.load(Relaxed) && one.idle() > time_max
        };
        self.open.lock().values().filter(|one| is_due(one)).for_each(|one| one.signal.stop());
    }

    /// Closes a connection at once. Returns whether it was open.
    pub(crate) fn kill(&self, id: u64) -> bool {
        let open = self.open.lock();
        let Some(connection) = open.get(&id) else { return false };
        self.interrupt(connection);
        connection.signal.kill();
        true
    }

    /// Gives a message to a connection, or disconnects it if too many wait.
    pub(crate) fn post(&self, connection: &Connection, letter: &Arc<Letter>) {
        self.post_behind(None, connection, letter);
    }

    /// The same, to be sent when a gate has opened.
    pub(crate) fn post_behind(&self, gate: Option<Gate>, connection: &Connection, letter: &Arc<Letter>) {
        if !connection.mailbox.put(letter, gate) && connection.mailbox.close() {
            self.end(connection.id);
            warn!(client = connection.id, limit = %connection.mailbox.limit(), "disconnected a client: too many unread messages");
        }
    }

    /// Closes the connections that need a quorum, also idle ones: each one in a client's pool
    /// would cost it a timeout. Returns when all are closed.
    ///
    /// A direct client is left alone while its requests run. It would resend a write that may still
    /// be applied.
    pub(crate) async fn disconnect_users_of_data(&self, obstacle: Obstacle) {
        let mut users = self.all();
        users.retain(|one| one.activity.uses_data.load(Relaxed));
        if !users.is_empty() {
            warn!(clients = users.len(), reason = %obstacle, "disconnecting clients, so that they use another node");
        }

        users.retain(|one| !one.move_at_once());
        while !users.is_empty() {
            for waiting in users.extract_if(.., |one| !one.activity.runs_batch.load(Relaxed) || one.is_blocked()) {
                // If a batch has begun just now, it still gets its replies.
                self.end(waiting.id);
            }
            users.retain(|one| self.get(one.id).is_some());
            sleep(DISCONNECT_INTERVAL).await;
        }
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.connections.open.lock().remove(&self.id) {
            connection.recipient.leave();
            if let Some(attachment) = &connection.attachment {
                attachment.unlisted.set(()).expect("an attachment is listed once");
            }
        }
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
    /// When the client connected; an earlier time if it may have waited long to be accepted.
    pub(crate) opened_at: Moment,
}

/// What a node is to the clients of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    #[default]
    Clients,
    /// A server for clients that use TLS, beside a port that does not require it.
    TlsClients,
    /// A Sentinel, without data.
    Sentinel,
}

/// Who the client is, and what it has told about itself.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// The user of the connection.
    pub(crate) user: Bytes,
    /// When that user was added, as in [`User::since`](crate::users::acl::User::since).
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
    /// Wakes, stops or kills its session.
    pub(crate) signal: Arc<Signal>,
    /// Whether its session ends, so that no command may block.
    is_ending: AtomicBool,
    /// Whether that is because its input has ended.
    has_hung_up: AtomicBool,
    blocked: Mutex<Option<oneshot::Sender<Unblocked>>>,
    /// Most connections never block, and `INFO` need not take their lock to find that out.
    has_blocked: AtomicBool,
    pub(crate) activity: Activity,
    pub(crate) mailbox: Mailbox,
    /// Whether requests have arrived behind the present batch.
    has_more_input: AtomicBool,
    /// The ticket of the pop whose reply the session has not taken yet.
    pub(crate) ticket: Mutex<Option<ParkingTicket>>,
    pub(crate) recipient: Arc<Recipient>,
    /// Present if its client is behind a proxy.
    pub(crate) attachment: Option<Arc<Attachment>>,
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
    pub(crate) blocked_time: BlockedTime,
    pub(crate) is_read_only: AtomicBool,
    /// Whether it has sent a command that needs a quorum.
    pub(crate) uses_data: AtomicBool,
    /// Whether it has used a key of an undivided shard.
    pub(crate) uses_keys: AtomicBool,
    /// Set by `CLIENT NO-EVICT`.
    pub(crate) is_never_evicted: AtomicBool,
    /// Whether its requests do not count as uses of their keys.
    pub(crate) touches_nothing: AtomicBool,
    /// Set by `CLIENT CAPA`.
    pub(crate) follows_redirects: AtomicBool,
    /// Whether `CLIENT PAUSE` holds one of its requests.
    pub(crate) is_paused: AtomicBool,
    /// Whether it waits for requests, and for nothing else.
    pub(crate) is_idle: AtomicBool,
    /// Whether a large write waits for its [reservation](super::reservations).
    pub(crate) awaits_turn: AtomicBool,
    /// Whether it has begun a batch, and has not waited for requests since.
    pub(crate) runs_batch: AtomicBool,
    /// Whether it sends requests without waiting for the replies to its writes. Its session
    /// decides that, and publishes it here for the executor's thread.
    pub(crate) is_shared: AtomicBool,
    /// Whether another node has run jobs for it since its last `WAIT`. This node may not have
    /// applied their writes.
    pub(crate) has_remote_writes: AtomicBool,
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
        let signal = Arc::new(Signal::default());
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
            signal: Arc::clone(&signal),
            is_ending: AtomicBool::new(false),
            has_hung_up: AtomicBool::new(false),
            blocked: Mutex::new(None),
            has_blocked: AtomicBool::new(false),
            mailbox: Mailbox::new(signal),
            has_more_input: AtomicBool::new(false),
            ticket: Mutex::default(),
            recipient: Arc::default(),
            attachment: None,
            activity: Activity {
                last_ms: AtomicU64::new(0),
                blocked_time: BlockedTime::default(),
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
                uses_keys: AtomicBool::new(false),
                is_never_evicted: AtomicBool::new(false),
                touches_nothing: AtomicBool::new(false),
                follows_redirects: AtomicBool::new(false),
                is_paused: AtomicBool::new(false),
                is_idle: AtomicBool::new(false),
                awaits_turn: AtomicBool::new(false),
                runs_batch: AtomicBool::new(false),
                is_shared: AtomicBool::new(false),
                has_remote_writes: AtomicBool::new(false),
            },
        }
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock()
    }

    /// Ends the session at once if its client is behind a proxy, which will resume it. Returns
    /// whether it is.
    pub(crate) fn move_at_once(&self) -> bool {
        let Some(attachment) = &self.attachment else { return false };
        attachment.end_with(Ending::Move);
        self.signal.kill();
        true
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

    /// Notes that requests have arrived, or a long one has ended.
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
        self.has_blocked.store(true, Relaxed);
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

    /// Whether it ends although the client has not closed its side.
    pub(crate) fn is_ended_by_node(&self) -> bool {
        self.is_ending() && !self.has_hung_up()
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.has_blocked.load(Relaxed) && self.blocked.lock().as_ref().is_some_and(|unblock| !unblock.is_closed())
    }

    pub(crate) fn set_more_input(&self, has_more: bool) {
        self.has_more_input.store(has_more, Relaxed);
        if has_more {
            self.signal.notify();
        }
    }

    /// Waits until requests have arrived behind the present batch. Only its session may call this.
    pub(crate) async fn more_input(&self) {
        poll_fn(|_| if self.has_more_input.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending }).await;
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

pub(crate) fn is_subscriber(connection: &Connection) -> bool {
    connection.activity.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
}
