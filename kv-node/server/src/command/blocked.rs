//! A client that waits for elements.
//!
//! It waits on its own node, which logs nothing meanwhile. When that node has applied an element,
//! and it is the client's [turn](crate::blocking::waiters), it submits an ordinary op. If
//! another node's client was faster, it waits again. So that op takes effect at most once, like any
//! write. For the client of a proxy, each attempt is a job with a receipt instead.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::values::stream::StreamOutcome;
use kv_store::{Kind, Outcome};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{catalog, check_permissions, slots};
use crate::blocking::waiters::{Claim, QueuePosition, Wanted};
use crate::clients::connections::{Connection, UNBLOCKED, Unblocked};
use crate::clients::transaction::UsedSlots;
use crate::command::spec::{CommandError, Resuming};
use crate::jobs::{Item, Job, Work};
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::attachment::Attachment;
use crate::pubsub::tracking::{Cache, OwnWrites};
use crate::replication::errors::{WAIT_CUT_SHORT, read_error};
use crate::replication::submit::entries_of;
use crate::shards::ownership::SlotState;

/// How often a waiting client makes sure that its node still follows a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A consumer that waits for idle entries looks for them at most this often.
const CLAIM_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Copies of arguments that are kept for long: a slice would keep the whole input buffer in memory.
pub(super) fn copies(arguments: &[Bytes]) -> Vec<Bytes> {
    arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect()
}

/// The end of a timeout in milliseconds; `None` if it has none.
pub(super) fn deadline(timeout_ms: i64) -> Result<Option<Instant>, CommandError> {
    match timeout_ms {
        0 => Ok(None),
        ..0 => Err(CommandError::other("ERR timeout is negative")),
        i64::MAX => Err(CommandError::other("ERR timeout is out of range")),
        ms => Ok(Instant::now().checked_add(Duration::from_millis(ms.unsigned_abs()))),
    }
}

pub(super) struct Blocked {
    until: Option<Instant>,
    request: Vec<Bytes>,
    pub(super) connection: Arc<Connection>,
    /// A client with the user and the permissions of the connection.
    client: Client,
    /// The cache of the connection, if it has `NOLOOP`.
    cache: Option<Arc<Cache>>,
    /// The slot of the request's keys, in a sharded cluster.
    slot: Option<u16>,
    /// Whether its keys are in several slots of an undivided shard.
    has_several_slots: bool,
    /// The name under which its op parks a copy of the elements.
    pub(super) parks_as: Option<Bytes>,
}

/// How an attempt to take elements has ended.
pub(super) enum Taken {
    Outcome(Outcome),
    /// The reply of the job that has made the attempt.
    Reply(Frame),
}

impl Taken {
    pub(super) const NOTHING: Taken = Taken::Outcome(Outcome::NotDone);

    pub(super) fn has_popped(&self) -> bool {
        match self {
            Taken::Outcome(outcome) => matches!(outcome, Outcome::Popped { .. }),
            Taken::Reply(reply) => reply.error_code().is_none(),
        }
    }

    pub(super) fn into_reply(self, reply: impl FnOnce(Outcome) -> Frame) -> Frame {
        match self {
            Taken::Outcome(Outcome::NotDone) => Frame::NullArray,
            Taken::Outcome(outcome) => reply(outcome),
            Taken::Reply(reply) => reply,
        }
    }
}

/// Why a wait has ended.
pub(super) enum Woken<T> {
    By(T),
    Timeout,
    Unblocked,
}

impl Blocked {
    pub(super) fn new(client: &Client, request: &[Bytes], until: Option<Instant>) -> Blocked {
        let connection = Arc::clone(&client.connection);
        let cache =
            client.tracking.as_ref().filter(|tracking| tracking.is_noloop).map(|tracking| Arc::clone(&tracking.cache));
        let database = client.database;
        let protocol = client.protocol;
        let proxy_ports = client.proxy_ports.clone();
        let mut client = Client::in_name_of(client.login.clone(), Arc::clone(&client.rules), Arc::clone(&client.node));
        client.database = database;
        client.protocol = protocol;
        client.proxy_ports = proxy_ports;
        let used = client.node.shards.as_ref().map(|_| slots::slots_of_request(catalog().resolve(request)));
        let slot = if let Some(UsedSlots::One(slot)) = used { Some(slot) } else { None };
        let has_several_slots = used == Some(UsedSlots::Several);

        let waited = connection.attachment.as_ref().map_or(Duration::ZERO, |attachment| attachment.begin_wait());
        let until = until.map(|until| until.checked_sub(waited).unwrap_or_else(Instant::now));
        Blocked { until, request: copies(request), connection, client, cache, slot, has_several_slots, parks_as: None }
    }

    pub(super) fn node(&self) -> Arc<Node> {
        Arc::clone(&self.client.node)
    }

    /// Whether the node closes this connection, where that is safe, instead of replying an error.
    pub(super) fn is_closed_when_unavailable(&self) -> bool {
        self.client.node.options.disconnects_when_unavailable && self.connection.attachment.is_none()
    }

    /// Submits `op` once a key has an element. Returns [`Taken::NOTHING`] if the wait has ended
    /// without one.
    pub(super) async fn take(&mut self, wanted: &Wanted, op: &Bytes) -> Result<Taken, Frame> {
        let node = self.node();
        // Taking needs no barrier, because the log decides. Finding nothing does.
        let mut is_current = wanted.kind != Kind::Stream && wanted.first_kind(&node.replication).is_none();
        let mut place = QueuePosition::new(&node.waiters, wanted);
        if is_current {
            place.show();
            self.catch_up().await?;
        }
        // The op tells of a wrong type, and a consumer counts as seen by it.
        if wanted.kind == Kind::Stream || wanted.first_kind(&node.replication).is_some_and(|kind| kind != wanted.kind) {
            if let Some(taken) = self.submit(op).await? {
                return Ok(taken);
            }
            is_current = true;
        }
        // A client that has left during the barrier must not take what was pushed meanwhile.
        let mut may_take_at_once = !(is_current && self.connection.is_ending()) && node.pause.paused().is_none();
        let mut checked_at = Instant::now();
        loop {
            if std::mem::take(&mut may_take_at_once)
                && let Some(_claim) = place.turn_now()
            {
                if let Some(taken) = self.submit(op).await? {
                    return Ok(taken);
                }
                is_current = true;
            }
            place.show();
            // An entry becomes idle without a change of its key.
            let due =
                wanted.time_to_next_claim(&node.replication).map(|time| time.clamp(CLAIM_PAUSE_MIN, CHECK_INTERVAL));
            let _claim = match self.wait_for_turn(&place, due).await? {
                Woken::By(Some(claim)) => claim,
                // Such waits end before their own check.
                Woken::By(None) => {
                    if checked_at.elapsed() >= CHECK_INTERVAL {
                        self.catch_up().await?;
                        checked_at = Instant::now();
                    }
                    continue;
                }
                Woken::Unblocked => return Ok(Taken::NOTHING),
                Woken::Timeout => {
                    if !is_current {
                        self.catch_up().await?;
                    }
                    // It may have been waiting only for its turn.
                    let may_take = wanted.is_there(&node.replication) && node.pause.paused().is_none();
                    if may_take && let Some(taken) = self.submit(op).await? {
                        return Ok(taken);
                    }
                    return Ok(Taken::NOTHING);
                }
            };
            if let Some(taken) = self.submit(op).await? {
                return Ok(taken);
            }
            is_current = true;
        }
    }

    /// Waits for its turn while no pause is in force. The claim is absent if `due` has passed.
    async fn wait_for_turn<'a>(
        &self,
        place: &'a QueuePosition<'_>,
        due: Option<Duration>,
    ) -> Result<Woken<Option<Claim<'a>>>, Frame> {
        let pause = &self.client.node.pause;
        // Pinned, because each future that took it would have room for it twice.
        let turn = pin!(async {
            let claim = place.turn().await;
            while pause.paused().is_some() {
                pause.changed().await;
            }
            claim
        });
        let turn = async {
            match due {
                Some(due) => Box::pin(timeout(due, turn)).await.ok(),
                None => Some(turn.await),
            }
        };
        self.wait(turn).await
    }

    /// Waits for `event` as a blocked client. It fails if the node cannot reach a leader.
    pub(super) async fn wait<T>(&self, event: impl Future<Output = T>) -> Result<Woken<T>, Frame> {
        let unblocked = self.connection.block();
        let _timer = self.connection.activity.blocked_time.start();
        let cut_off = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if let Err(refusal) = self.catch_up().await {
                    return refusal;
                }
            }
        };
        let moved = async {
            let node = &self.client.node;
            if self.has_several_slots {
                node.access.rules.wait_for(|rules| !rules.is_undivided()).await;
                return Frame::Refused(slots::CROSSSLOT);
            }
            let Some(slot) = self.slot else { return std::future::pending().await };
            let rules = node.access.rules.wait_for(|rules| slots::has_left(rules, slot)).await;
            slots::check_slot(&self.client, &rules, slot).expect_err("it has left").into_frame()
        };
        tokio::select! {
            biased;
            how = unblocked => match how {
                Ok(Unblocked::Error) => Err(Frame::error(UNBLOCKED)),
                Ok(Unblocked::Closing) => Err(Frame::Refused(WAIT_CUT_SHORT)),
                Ok(Unblocked::Timeout) | Err(_) => Ok(Woken::Unblocked),
            },
            () = sleep_until(self.until.unwrap_or_else(Instant::now)), if self.until.is_some() => Ok(Woken::Timeout),
            happened = event => Ok(Woken::By(happened)),
            refusal = cut_off => Err(refusal),
            refusal = moved => Err(refusal),
        }
    }

    pub(super) async fn catch_up(&self) -> Result<(), Frame> {
        let node = &self.client.node;
        node.backend.barrier().await.map_err(|error| read_error(&node.replication, error))?;
        if self.slot.is_some() { Box::pin(self.await_slot()).await } else { Ok(()) }
    }

    /// Waits while its slot is being handed over. An error sends the client to the new owner.
    async fn await_slot(&self) -> Result<(), Frame> {
        let node = &self.client.node;
        let Some((slot, shards)) = self.slot.zip(node.shards.as_ref()) else { return Ok(()) };
        let mut rules = node.access.reload_rules();
        while rules.state_of(slot) == SlotState::Paused && shards.await_handover().await {
            rules = node.access.rules.current();
        }
        slots::check_slot(&self.client, &rules, slot).map_err(CommandError::into_frame)
    }

    /// An error unless the user may still send the request, by the users that this node knows.
    pub(super) fn check_permissions(&mut self) -> Result<(), Frame> {
        self.client.follow_rules();
        if self.client.needs_auth || self.client.is_removed() {
            return Err(CommandError::NoPassword.into_frame());
        }
        check_permissions(&self.client, catalog().resolve(&self.request)).map_err(CommandError::into_frame)
    }

    /// Submits the op, if the user may still send it. `None` if it has found no element: this node
    /// then sees that too.
    fn submit(&mut self, op: &Bytes) -> impl Future<Output = Result<Option<Taken>, Frame>> {
        // In a box, so that the client has no memory for it while it waits.
        Box::pin(self.attempt(op))
    }

    async fn attempt(&mut self, op: &Bytes) -> Result<Option<Taken>, Frame> {
        let node = self.node();
        loop {
            while self.slot.is_some_and(|slot| self.client.rules.state_of(slot) != SlotState::Served) {
                self.await_slot().await?;
                self.check_permissions()?;
            }
            if self.has_several_slots && !self.client.rules.is_undivided() {
                return Err(Frame::Refused(slots::CROSSSLOT));
            }
            if let Some(attachment) = &self.connection.attachment {
                let taken = Box::pin(self.run_as_job(attachment)).await;
                // The executor has met a hand-over that this client had not heard of.
                if taken.as_ref().is_err_and(slots::is_moving)
                    && node.access.fetch_rules().await.version != self.client.rules.version
                {
                    self.check_permissions()?;
                    continue;
                }
                return taken;
            }

            let mut own = self.cache.as_ref().map(|cache| OwnWrites::begin(&node.pubsub, cache));
            let submit = async |ops| {
                let written = node.replication.write(ops, None, self.client.rules.version).await;
                if let Some(own) = &mut own {
                    own.entries.extend(entries_of(&written));
                }
                node.replication.outcomes_of(written)
            };
            let outcome = node.parking.submit_behind_release(&self.connection.recipient, op.clone(), submit).await;
            drop(own);
            match outcome? {
                Outcome::OtherRules => node.access.fetch_rules().await,
                Outcome::NotDone => break,
                Outcome::Stream(StreamOutcome::Delivered { streams, .. }) if streams.iter().all(Vec::is_empty) => break,
                outcome => return Ok(Some(Taken::Outcome(outcome))),
            };
            self.check_permissions()?;
        }
        self.catch_up().await.map(|()| None)
    }

    /// Makes one attempt for the client of a proxy. In a job, the request does not wait.
    async fn run_as_job(&self, attachment: &Attachment) -> Result<Option<Taken>, Frame> {
        let Client { login, database, protocol, node, .. } = &self.client;
        let mut work = Work { request: attachment.first_request(), ..Work::one(*database, self.request.clone()) };
        work.items.splice(..0, self.parks_as.clone().map(Item::ParkAs));
        let job = Job { work, protocol: *protocol, user: login.user.clone(), user_since: login.since };

        let reply = node.jobs.execute_attached(&Arc::from([job]), attachment).await.remove(0);
        match reply.refusal() {
            Some(_) => Err(reply),
            None => Ok((!Resuming::is_empty_attempt(&reply)).then_some(Taken::Reply(reply))),
        }
    }
}
