//! The state of one client connection.

mod login;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_repl::changes::Watch;
use kv_store::Space;
use tokio::time::Interval;

use crate::clients::connections::{Connection, Endpoints};
use crate::clients::places::{Place, PlaceKind, TOO_MANY_CLIENTS};
use crate::clients::transaction::{Transaction, UsedSlots};
use crate::clients::watched::Watches;
use crate::command::spec::Request;
use crate::export::Handshake;
use crate::export::backups::OpenBackup;
use crate::monitor::counters::increment;
use crate::node::Node;
use crate::proxy::attachment::Attachment;
use crate::proxy::attachment::ports::ProxyPorts;
use crate::pubsub::subscriptions::Subscriptions;
use crate::pubsub::tracking::Tracking;
use crate::replication::staleness::{RoleAtOpen, Staleness};
use crate::users::login::Login;
use crate::users::rules::Rules;

/// The memory of a subscription, beside its name.
const SUBSCRIPTION_BYTES: usize = 200;

/// The state of a connection. Commands change it; the session owns it.
///
/// It has only what outlasts a request. A handler returns everything else.
pub struct Client {
    /// What other connections can see of this one.
    pub(crate) connection: Arc<Connection>,
    /// Present if a listener has accepted the connection.
    pub(crate) place: Option<Place>,
    /// Whether the client has to give a password before it can do anything else.
    pub(crate) needs_auth: bool,
    /// Whether it runs on another machine, and the node does not know yet whether it may serve it:
    /// see [`protection`](crate::users::protection).
    pub(crate) admission_pending: bool,
    /// Whether its node has yet to [check in](crate::shards::membership::check_in) with the
    /// other shards.
    pub(crate) awaits_check_in: bool,
    /// The user of the connection.
    pub(crate) login: Login,
    /// The users and slots that its requests are checked against.
    pub(crate) rules: Arc<Rules>,
    /// The version of the protocol for replies.
    pub(crate) protocol: Protocol,
    /// Which replies the client wants.
    pub(crate) replies: Replies,
    /// Whether a write has got `UNKNOWN`, and could still be executed.
    pub(crate) is_unsettled: bool,
    /// Whether another node has run plain writes for it, which this node may not have applied.
    pub(crate) has_remote_passengers: bool,
    /// Only [`set_staleness`](Client::set_staleness) changes it.
    pub(crate) staleness: Staleness,
    /// Present if it has a session.
    pub(crate) role_at_open: Option<RoleAtOpen>,
    pub(crate) subscriptions: Subscriptions,
    /// Whether its mailbox may have replies, which later ones must not overtake.
    pub(crate) has_confirmations: bool,
    pub(crate) tracking: Option<Tracking>,
    /// The transaction that is open, if any.
    pub(crate) transaction: Option<Transaction>,
    pub(crate) watched: Watches,
    /// The selected database.
    pub database: Space,
    /// Whether its requests run together with others, so that none can wait.
    pub in_transaction_or_script: bool,
    /// Whether a script sends its requests.
    pub(crate) in_script: bool,
    pub(crate) planning: Planning,
    /// Present if its proxy has a port for each shard.
    pub(crate) proxy_ports: Option<Arc<ProxyPorts>>,
    /// The name under which the pop of its job parks a copy of the elements.
    pub(crate) parks_as: Option<Bytes>,
    /// The slots that its script has used on an undivided shard.
    pub(crate) script_slots: UsedSlots,
    /// Its running `KV.WATCH`.
    pub(crate) key_watch: Option<Box<KeyWatch>>,
    pub(crate) monitor: Option<crate::clients::monitors::Monitor>,
    /// The backup that it reads.
    pub(crate) backup: Option<Arc<OpenBackup>>,
    /// Its `REPLCONF` options.
    pub(crate) handshake: Handshake,
    /// The node it is connected to.
    pub node: Arc<Node>,
}

/// How the present request is handled. Only the client of a proxy has other ways than the usual
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planning {
    Usual,
    /// This client only stands in for that of a proxy.
    ForProxy,
    /// A write becomes a job, so that the reads before it can travel with it.
    AsJob,
    /// An earlier leader has handled it, and its step is not taken here. Its slot may have left.
    Replayed,
    /// An earlier leader has accepted it, so its commands on data pass no check again. If it was an
    /// op, it becomes that again, and a `PUBLISH` has had so many receivers.
    Repeated {
        receivers_count: u32,
    },
}

/// What `KV.WATCH` has begun.
pub(crate) struct KeyWatch {
    pub(crate) changes: Watch,
    /// The request, and the database that was selected then.
    pub(crate) request: Vec<Bytes>,
    pub(crate) database: Space,
    /// When a quiet watch tells its position.
    pub(crate) progress: Option<Interval>,
}

/// Which replies are sent, as set by `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Replies {
    #[default]
    On,
    Off,
    /// Neither to the present request nor to the next one.
    SkipTwo,
    /// Not to the present request.
    SkipOne,
}

impl Client {
    pub fn new(id: u64, node: Arc<Node>) -> Client {
        Client::with_endpoints(id, Endpoints::default(), node)
    }

    /// Whether it may be silent for long because it waits for messages.
    pub(crate) fn expects_messages(&self) -> bool {
        !self.subscriptions.is_empty() || self.monitor.is_some() || self.key_watch.is_some()
    }

    pub(crate) fn with_endpoints(id: u64, endpoints: Endpoints, node: Arc<Node>) -> Client {
        Client::of(Arc::new(Connection::new(id, endpoints)), node)
    }

    pub(crate) fn of(connection: Arc<Connection>, node: Arc<Node>) -> Client {
        let rules = node.access.rules.current();
        Client {
            connection,
            place: None,
            needs_auth: !node.access.accepts_anyone(&rules),
            admission_pending: false,
            awaits_check_in: false,
            login: Login::anonymous(),
            rules,
            protocol: Protocol::default(),
            replies: Replies::default(),
            is_unsettled: false,
            has_remote_passengers: false,
            staleness: Staleness::default(),
            role_at_open: None,
            subscriptions: Subscriptions::default(),
            has_confirmations: false,
            tracking: None,
            transaction: None,
            watched: Watches::default(),
            database: Space::ZERO,
            in_transaction_or_script: false,
            in_script: false,
            planning: Planning::Usual,
            proxy_ports: None,
            parks_as: None,
            script_slots: UsedSlots::None,
            key_watch: None,
            monitor: None,
            backup: None,
            handshake: Handshake::default(),
            node,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.connection.id
    }

    /// Whether it is beyond the limit of clients, and has only a place in the overflow.
    pub(crate) fn is_in_overflow(&self) -> bool {
        self.place.as_ref().is_some_and(|place| place.kind == PlaceKind::Overflow)
    }

    /// Counts it as refused for that reason. Returns the error with which its connection ends.
    pub(crate) fn refuse_in_overflow(&self) -> Frame {
        increment(&self.node.counters.connections_refused);
        Frame::error(TOO_MANY_CLIENTS)
    }

    /// Present if it is behind a proxy.
    pub(crate) fn attachment(&self) -> Option<&Attachment> {
        self.connection.attachment.as_deref()
    }

    /// About how much memory its earlier requests still take.
    pub(crate) fn held_bytes(&self) -> usize {
        let queued_bytes = self.transaction.as_ref().map_or(0, |transaction| transaction.held_bytes);
        queued_bytes
            + self.watched.held_bytes
            + self.subscriptions.bytes
            + self.subscriptions.len() * SUBSCRIPTION_BYTES
    }

    /// Adds a request of this client to `SLOWLOG`, if its execution took so long that it is slow.
    pub(crate) fn log_if_slow(&self, took: Duration, request: Request<'_>) {
        self.node.slow.log(took, request, || self.connection.address_and_name());
    }

    /// Whether there are users other than the one that everyone is at first.
    pub(crate) fn has_acl(&self) -> bool {
        self.rules.has_acl
    }

    pub(crate) fn is_behind_proxy(&self) -> bool {
        self.attachment().is_some() || self.planning == Planning::ForProxy
    }

    /// Whether the present request is [repeated](Planning::Repeated).
    pub(crate) fn is_repeating(&self) -> bool {
        matches!(self.planning, Planning::Repeated { .. })
    }

    /// Whether an earlier leader has handled the present request, and so has checked its slot.
    pub(crate) fn is_replaying(&self) -> bool {
        self.planning == Planning::Replayed || self.is_repeating()
    }

    /// How old the state may be that the client reads.
    pub(crate) fn staleness(&self) -> Staleness {
        self.staleness
    }

    pub(crate) fn set_staleness(&mut self, staleness: Staleness) {
        self.staleness = staleness;
        self.connection.activity.is_read_only.store(staleness != Staleness::None, Relaxed);
    }

    /// Ends a plain `READONLY` if the client may take this node for the primary.
    pub(crate) fn end_stale_reads_if_node_has_led(&mut self) {
        if self.staleness == Staleness::Any
            && self.role_at_open.is_some_and(|role| self.node.replication.has_led_since(role))
        {
            self.set_staleness(Staleness::None);
        }
    }

    /// Whether the present request, which has been handled, gets a reply.
    pub(crate) fn takes_reply(&mut self) -> bool {
        let replies = self.replies;
        self.replies = match replies {
            Replies::SkipTwo => Replies::SkipOne,
            Replies::SkipOne => Replies::On,
            same => same,
        };
        replies == Replies::On
    }

    /// Shows the state of the connection to the others.
    pub(crate) fn publish(&self) {
        let activity = &self.connection.activity;
        activity.protocol.store(self.protocol.number() as u8, Relaxed);
        activity.queued.store(self.transaction.as_ref().map_or(-1, |open| open.len() as i64), Relaxed);
        activity.database.store(self.database.get(), Relaxed);
        activity.watched.store(self.watched.iter().len(), Relaxed);
    }
}
