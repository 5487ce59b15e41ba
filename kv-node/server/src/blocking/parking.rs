//! Returns the elements of blocking pops that their clients did not get.
//!
//! A pop [parks](ParkOp) a copy of its elements under a name that a [`ParkingTicket`] holds. When
//! the reply has been written, the node deletes the copy. A copy that no ticket holds returns to
//! its queue. The two kinds of delivery differ in what counts as written, and in what happens after
//! a crash:
//!
//! | delivery | name | written | the copy of a dead process |
//! |---|---|---|---|
//! | at most once | `popped:` node, process, random | the first byte | is deleted |
//! | at least once | `parked:` node, random | the last byte | returns |
//! | the same through a proxy | `parked:` 0, client, request | acknowledged | waits for the client |
//!
//! At least once, a copy also returns if the node stops, ends a connection or loses its quorum
//! before the deletion, because the worker may not have recorded its job. The same holds if the
//! worker leaves when another [member](super::members) is lost. It does not return once the worker
//! has [proven](crate::clients::recipient) that it has the job.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::Role;
use kv_store::limits::OP_KEYS_MAX;
use kv_store::unstable::Parked;
use kv_store::values::ParkOp;
use kv_store::{Op, Outcome, Space};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::members::Members;
use crate::clients::connections::{Connection, Connections};
use crate::clients::recipient::{Fetch, Recipient};
use crate::clients::tickets::{
    AT_LEAST_ONCE, AT_MOST_ONCE, PROOF_TIME_MAX, ParkingTicket, ParkingTickets, REACTION_TIME, THROUGH_PROXY,
};
use crate::proxy::attachment::Attachment;
use crate::replication::Replication;
use crate::users::Access;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node that stops looks at its workers.
const DRAIN_INTERVAL: Duration = Duration::from_millis(2);
/// The leader takes another node for dead if a copy of it stays for this long.
const PARKED_TIME_MAX: Duration = Duration::from_secs(5);
/// The leader takes the client of a proxy for gone after this time. No node has its receipt by
/// then, so it cannot get the element twice.
pub(crate) const PROXIED_TIME_MAX: Duration = Duration::from_secs(90);

pub(crate) struct Parking {
    replication: Arc<Replication>,
    access: Arc<Access>,
    connections: Arc<Connections>,
    members: Members,
    /// Distinguishes this run of the node from earlier ones.
    process: u64,
    is_at_least_once: bool,
}

impl Parking {
    pub(crate) fn new(
        replication: Arc<Replication>,
        access: Arc<Access>,
        connections: Arc<Connections>,
        is_at_least_once: bool,
    ) -> Parking {
        let members = Members::new(Arc::clone(&replication.backend), Arc::clone(&connections.tickets));
        Parking { replication, access, connections, members, process: fastrand::u64(..), is_at_least_once }
    }

    /// A ticket for the present pop of a connection. The client of a proxy needs none if an element
    /// may be lost: it gets the reply from the receipt.
    pub(crate) fn ticket(&self, user: Bytes, connection: &Connection) -> Option<ParkingTicket> {
        let node = self.replication.id().get().to_be_bytes();
        let random = fastrand::u128(..).to_be_bytes();
        let name = match (&connection.attachment, self.is_at_least_once) {
            (None, true) => [AT_LEAST_ONCE, &node, &random].concat(),
            (None, false) => [AT_MOST_ONCE, &node, &self.process.to_be_bytes(), &random].concat(),
            (Some(attachment), true) => return Some(self.ticket_of_request(attachment, connection)),
            (Some(_), false) => return None,
        };
        Some(ParkingTicket::new(self.tickets(), name.into(), user, Arc::clone(&connection.recipient)))
    }

    /// The ticket for the present request of a proxy's client. An earlier leader may have executed
    /// it.
    pub(crate) fn ticket_of_request(&self, attachment: &Attachment, connection: &Connection) -> ParkingTicket {
        let name = proxied_name(attachment, attachment.first_request());
        ParkingTicket::new(self.tickets(), name.into(), Bytes::new(), Arc::clone(&connection.recipient))
    }

    /// Deletes the copies that an earlier leader has left of pops before the request `answered`.
    pub(crate) fn confirm_answered(&self, attachment: &Attachment, answered: u64) {
        let [from, to] = [0, answered].map(|number| proxied_name(attachment, number));
        let names: Vec<Bytes> = self.replication.backend.with_state(|state| {
            state.space(Space::SYSTEM).range(&from, Some(&to)).map(|(name, _)| Bytes::copy_from_slice(name)).collect()
        });
        for name in names {
            ParkingTicket::new(self.tickets(), name, Bytes::new(), Arc::default()).confirm();
        }
    }

    /// Submits the op of a blocked client, behind the deletion of its last copy if that is proven.
    /// So once a worker has a job, not even a crash returns the one before. `submit` returns an
    /// outcome for each op.
    pub(crate) async fn submit_behind_release(
        &self,
        recipient: &Recipient,
        op: Bytes,
        submit: impl AsyncFnOnce(Vec<Bytes>) -> Vec<Result<Outcome, Frame>>,
    ) -> Result<Outcome, Frame> {
        let proven = self.tickets().last_proven(recipient);
        let mut ops = deletions(proven.as_slice());
        ops.push(op);

        let mut outcomes = submit(ops).await;
        let outcome = outcomes.pop().expect("an outcome for each op");
        if matches!(outcomes[..], [Ok(Outcome::Count(_))]) {
            self.tickets().forget(proven.as_slice());
        }
        outcome
    }

    /// Deletes the copies that were delivered, and returns those that were not, for ever.
    pub(crate) async fn run(&self) {
        let release = async {
            loop {
                self.tickets().news.notified().await;
                let until = Instant::now();
                // One entry then deletes many.
                sleep(*REACTION_TIME).await;
                if self.is_at_least_once {
                    self.release_recorded(until).await;
                } else {
                    while !self.release(until).await {
                        sleep(SWEEP_INTERVAL).await;
                    }
                }
            }
        };
        let sweep = async {
            let mut first_seen = HashMap::new();
            loop {
                sleep(SWEEP_INTERVAL).await;
                // Some copies may be held for their connections.
                if self.tickets().has_deliveries() {
                    self.tickets().news.notify_one();
                }
                self.sweep(&mut first_seen).await;
            }
        };
        let watch = async {
            if self.is_at_least_once {
                self.members.watch().await;
            }
        };
        tokio::join!(release, sweep, watch);
    }

    /// Prepares for a stop. It delivers no more jobs, and waits a moment until the workers have
    /// gone on, here and on other nodes.
    pub(crate) async fn begin_stop(&self) {
        self.tickets().begin_stop();
        if !self.is_at_least_once {
            return;
        }

        for connection in self.connections.all() {
            connection.end_waits();
        }
        let last_pops = async {
            while self.tickets().has_open_pops() {
                sleep(DRAIN_INTERVAL).await;
            }
        };
        let drain = async {
            // Without a quorum, their elements return anyway.
            let _ = timeout(PROOF_TIME_MAX, last_pops).await;
            self.await_workers().await;
        };
        tokio::join!(self.members.announce_stop(), drain);
    }

    /// Another member is about to close its connections, which workers of this node may need to
    /// record their jobs. Returns when it may do so.
    pub(crate) async fn await_workers_of_stopping_member(&self) {
        self.tickets().note_lost_member();
        self.await_workers().await;
    }

    /// Waits until the jobs that were fetched lately are proven, also those whose copies are gone.
    async fn await_workers(&self) {
        let may_be_recording =
            |fetch: &Fetch| !fetch.is_proven() && !fetch.has_recipient_left() && fetch.age() < PROOF_TIME_MAX;
        let fetches: Vec<Fetch> = self.connections.all().iter().filter_map(|one| one.recipient.last_fetch()).collect();
        for fetch in &fetches {
            while may_be_recording(fetch) {
                sleep(DRAIN_INTERVAL).await;
            }
        }
    }

    /// Settles all copies, after the last connection has ended.
    pub(crate) async fn end_stop(&self) {
        self.tickets().end_stop();
        self.release(Instant::now()).await;
        if self.tickets().has_abandoned() && self.follow_earlier_writes().await {
            self.sweep(&mut HashMap::new()).await;
        }
    }

    fn tickets(&self) -> &Arc<ParkingTickets> {
        &self.connections.tickets
    }

    /// Deletes the copies that were delivered `until` then. An unproven one returns instead if a
    /// request since its delivery has found no quorum: that may have been the write that records
    /// the job.
    async fn release_recorded(&self, until: Instant) {
        if self.tickets().has_doubts_until(until) {
            self.members.check_serving().await;
            if !self.follow_earlier_writes().await {
                return self.tickets().interrupt_until(until);
            }
            if let Some(failed_at) = self.replication.availability.last_failure() {
                self.tickets().interrupt_until(failed_at);
            }
        }
        self.release(until).await;
    }

    /// Returns `true` when each earlier write of this node is applied, or never will be.
    async fn follow_earlier_writes(&self) -> bool {
        self.replication.advance_clock(self.access.reload_rules().version).await.is_ok()
    }

    /// Returns whether it has deleted the copies that were delivered `until` then. If not, those
    /// that are in doubt are left to return.
    async fn release(&self, until: Instant) -> bool {
        let (names, outcomes) = loop {
            // First, because other rules may end connections, and so interrupt deliveries.
            let rules = self.access.reload_rules().version;
            let names = self.tickets().settle_until(until);
            let outcomes = self.replication.submit(deletions(&names), rules).await;
            if !outcomes.iter().any(|outcome| matches!(outcome, Ok(Outcome::OtherRules))) {
                break (names, outcomes);
            }
        };
        let is_done = outcomes.iter().all(|outcome| matches!(outcome, Ok(Outcome::Count(_))));
        if is_done {
            self.tickets().forget(&names);
        } else {
            self.tickets().forget_unproven(&names);
        }
        is_done
    }

    /// Returns or deletes the copies that no process will deliver.
    async fn sweep(&self, first_seen: &mut HashMap<Bytes, Instant>) {
        let copies = self.replication.backend.with_state(|state| state.space(Space::SYSTEM));
        let mut returns = Vec::new();
        let mut dead = Vec::new();
        let mut seen = HashMap::new();
        let ranges = [(AT_LEAST_ONCE, b"parked;"), (AT_MOST_ONCE, b"popped;")];
        for (name, copy) in ranges.iter().flat_map(|(from, to)| copies.range(from, Some(*to))) {
            let since = first_seen.get(name).copied().unwrap_or_else(Instant::now);
            let name = Bytes::copy_from_slice(name);
            match (self.fate_of(&name, since), Parked::of(copy)) {
                (Fate::Return, Some(from)) => {
                    returns.push(encode(&ParkOp::Return { name: &name }.on(from.key).in_space(from.space)));
                }
                (Fate::Delete, _) => dead.push(name.clone()),
                _ => {}
            }
            seen.insert(name, since);
        }
        *first_seen = seen;
        drop(copies);
        let outcomes =
            self.replication.submit([returns, deletions(&dead)].concat(), self.access.reload_rules().version).await;
        let count = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Outcome::Done))).count();
        if count > 0 {
            info!(pops = count, "returned the elements of undelivered pops to their queues");
        }
    }

    /// What this node does with a copy that it has seen `since` then.
    fn fate_of(&self, name: &[u8], since: Instant) -> Fate {
        let (kind, rest) = name.split_at(AT_LEAST_ONCE.len());
        let Some((node, rest)) = rest.split_first_chunk() else { return Fate::Stay };
        let node = u64::from_be_bytes(*node);
        let is_proxied = name.starts_with(THROUGH_PROXY);
        let time_max = if is_proxied { PROXIED_TIME_MAX } else { PARKED_TIME_MAX };
        let is_overdue = || since.elapsed() >= time_max && self.replication.backend.role() == Role::Leader;
        let is_member =
            || self.replication.backend.status().configuration.members().any(|member| member.id.get() == node);
        match (kind, node == self.replication.id().get()) {
            (_, is_own) if (is_own || is_proxied) && self.tickets().holds(name) => Fate::Stay,
            (AT_MOST_ONCE, true) if !rest.starts_with(&self.process.to_be_bytes()) => Fate::Delete,
            (_, true) => Fate::Return,
            (AT_LEAST_ONCE, false) if is_overdue() => Fate::Return,
            (AT_MOST_ONCE, false) if is_overdue() && !is_member() => Fate::Delete,
            (_, false) => Fate::Stay,
        }
    }
}

fn proxied_name(attachment: &Attachment, request: u64) -> Vec<u8> {
    [THROUGH_PROXY, &attachment.id.to_be_bytes(), &request.to_be_bytes()].concat()
}

enum Fate {
    Stay,
    Return,
    Delete,
}

fn deletions(names: &[Bytes]) -> Vec<Bytes> {
    let delete = |names: &[Bytes]| {
        encode(&Op::Delete { keys: names.iter().map(|name| &name[..]).collect() }.in_space(Space::SYSTEM))
    };
    names.chunks(OP_KEYS_MAX / 16).map(delete).collect()
}

fn encode(op: &Op<'_>) -> Bytes {
    op.encode().expect("it is within all limits").into()
}
