//! This node as the [`Host`] of its shard: its store, and its calls to the leaders of other shards.
//!
//! An [outdated](Card::is_outdated) shard gets and gives only greetings. So it never counts as
//! gone, and otherwise it is like a shard that does not answer.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, SinkExt, StreamExt};
use kv_node_resp::Frame;
use kv_repl::Role;
use kv_repl::unstable::{AnyStream, ReplicaExt, ReplicatedStoreExt};
use kv_store::integrity::Corruption;
use kv_store::{Index, Outcome, ReadView, Store};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::Shards;
use super::answer::{answer, check_caller};
use super::calls::{Answer, CallResult, Failure, Greeting, Message, Request};
use super::host::{CALL_TIME_MAX, Changes, Host, Memory, Route, starting};
use crate::node::options::ShardOptions;
use crate::shards::ownership::Card;
use crate::users::acl::Users;

/// Most memory of the changes that a move has not looked at yet.
const CHANGES_BYTES_MAX: usize = 256 << 20;
/// A node closes a connection for calls after this time without one. The caller uses it for half
/// as long.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(120);
/// How often a caller looks whether the other shard has another leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// After this time without a connection, a caller tries the next address as well. A node that hangs
/// must not hide the others.
const HEAD_START: Duration = Duration::from_millis(100);

pub(super) type Frames = Framed<AnyStream, LengthDelimitedCodec>;

/// Opens a connection for calls to a peer address, for the caller with this card.
pub(super) type Dial = Box<dyn Fn(String, Card) -> BoxFuture<'static, io::Result<Frames>> + Send + Sync>;

/// A connection for calls, whose ends have introduced themselves.
struct Line {
    frames: Frames,
    address: String,
    caller: Card,
    callee: Greeting,
    used_at: Instant,
}

impl Line {
    /// An unused connection has nothing to read, unless it has ended, as after a key rotation.
    fn is_open(&mut self) -> bool {
        self.frames.next().now_or_never().is_none()
    }

    fn leads_to(&self, route: &Route<'_>) -> bool {
        route.accepts(&self.callee.card)
    }
}

/// The unused connections to each shard. Each search that runs at the same time needs one.
#[derive(Default)]
pub(super) struct Idle(Mutex<BTreeMap<u64, Vec<Line>>>);

impl Idle {
    const COUNT_MAX: usize = 32;

    /// Closes those that are not usable.
    fn take(&self, shard: u64, is_usable: impl Fn(&Line) -> bool) -> Option<Line> {
        loop {
            let mut line = self.0.lock().get_mut(&shard)?.pop()?;
            if is_usable(&line) && line.is_open() {
                return Some(line);
            }
        }
    }

    fn put(&self, shard: u64, line: Line) {
        let mut all = self.0.lock();
        let lines = all.entry(shard).or_default();
        lines.retain(|line| line.used_at.elapsed() < IDLE_MAX / 2);
        if lines.len() < Idle::COUNT_MAX {
            lines.push(Line { used_at: Instant::now(), ..line });
        }
    }
}

impl Shards {
    pub(crate) fn host(&self) -> &dyn Host {
        self
    }

    /// Answers the call of another shard.
    pub(super) async fn answer(&self, caller: &Card, request: Bytes) -> Bytes {
        let reply = match Message::decode(request) {
            Ok(Message { head, .. }) if head != Request::Greet && caller.is_outdated() => {
                Err(Failure::outdated(caller))
            }
            Ok(request @ Message { head: Request::Search { .. }, .. }) => match self.admit_as_leader(caller) {
                Ok(()) => self.answer_search(request).await,
                Err(failure) => Err(failure),
            },
            Ok(Message { head: Request::Options, .. }) => match self.admit_as_leader(caller) {
                Ok(()) => self.answer_about_options().await,
                Err(failure) => Err(failure),
            },
            Ok(Message { head: Request::Kill, items }) => match self.admit(caller) {
                Ok(()) => self.answer_kill(&items).await,
                Err(failure) => Err(failure),
            },
            Ok(request) => answer(self, caller, request).await,
            Err(failure) => Err(failure),
        };
        match reply {
            Ok(Message { head, items }) => Message { head: Ok::<_, Failure>(head), items }.encode(),
            Err(failure) => Message::from(Err::<Answer, _>(failure)).encode(),
        }
    }

    fn admit_as_leader(&self, caller: &Card) -> Result<(), Failure> {
        if !self.is_leader() {
            return Err(Failure::NotLeader);
        }
        self.admit(caller)
    }

    fn admit(&self, caller: &Card) -> Result<(), Failure> {
        check_caller(self, &*self.host().ownership().ok_or_else(starting)?, caller)
    }

    async fn connect(&self, address: &str, caller: Option<Card>) -> Result<Line, Failure> {
        let (dial, caller) = self.dial.get().zip(caller).ok_or_else(starting)?;
        let failed = |error| Failure::Interrupted(format!("{address}: {error}"));
        let mut frames = dial(address.to_owned(), caller.clone()).await.map_err(failed)?;
        let callee = match exchange(&mut frames, Message::from(Request::Greet).encode()).await.map_err(failed)? {
            Ok(Message { head: Answer::Greeting(greeting), .. }) => *greeting,
            Err(Failure::Busy(reason)) => return Err(Failure::Interrupted(format!("{address}: {reason}"))),
            _ => return Err(Failure::outdated(format_args!("the shard at {address}"))),
        };
        Ok(Line { frames, address: address.to_owned(), caller, callee, used_at: Instant::now() })
    }

    /// Tries the nodes of a shard until one leads. A `Write` that may have arrived is not repeated.
    async fn call_leader(&self, route: &Route<'_>, request: &Message<Request>) -> CallResult {
        let bytes = request.encode();
        let is_usable = |line: &Line| {
            let is_leader = route.addresses.first() == Some(&line.address) || !self.hears_from(route.shard);
            let is_fresh = line.used_at.elapsed() < IDLE_MAX / 2 && self.host().card().as_ref() == Some(&line.caller);
            is_fresh && is_leader && route.addresses.contains(&line.address) && line.leads_to(route)
        };
        let mut idle = self.idle.take(route.shard, is_usable);
        let mut addresses = route.addresses.iter();
        let mut connecting = FuturesUnordered::new();
        let mut failure = Failure::interrupted("its address is unknown: list it in --shard-peers");
        loop {
            let connected = match idle.take() {
                Some(line) => Ok(line),
                None => {
                    connecting.extend(addresses.next().map(|address| self.connect(address, self.host().card())));
                    match timeout(HEAD_START, connecting.next()).await {
                        Ok(Some(connected)) => connected,
                        Ok(None) => return Err(failure),
                        Err(_) => continue,
                    }
                }
            };
            let mut line = match connected {
                Ok(line) if !line.leads_to(route) => {
                    failure = Failure::Interrupted(format!("another cluster answers at {}", line.address));
                    continue;
                }
                // That is no refusal, because this node may only lag behind its shard.
                Ok(line) if line.callee.card.is_outdated() => {
                    failure = Failure::interrupted(Failure::outdated(&line.callee.card));
                    continue;
                }
                Ok(line) => line,
                Err(Failure::Refused(reason)) => {
                    failure = Failure::Interrupted(reason);
                    continue;
                }
                Err(error) => {
                    failure = error;
                    continue;
                }
            };
            match exchange(&mut line.frames, bytes.clone()).await {
                Ok(Err(Failure::NotLeader)) => failure = Failure::interrupted("it has no leader"),
                Ok(reply) => {
                    self.idle.put(route.shard, line);
                    return reply;
                }
                Err(error) => {
                    failure = Failure::Interrupted(format!("{}: {error}", line.address));
                    if matches!(request.head, Request::Write { .. }) {
                        return Err(failure);
                    }
                }
            }
        }
    }

    /// Returns when a shard reports a leader of a later term than now.
    async fn next_term_of(&self, number: u64) {
        let now = self.reports.read().get(&number).map(|shard| shard.term).filter(|term| *term > 0);
        loop {
            sleep(LOOK_INTERVAL).await;
            if self.reports.led_term_of(number).zip(now).is_some_and(|(term, now)| term > now) {
                return;
            }
        }
    }
}

async fn exchange(frames: &mut Frames, request: Bytes) -> io::Result<CallResult> {
    frames.send(request).await?;
    let answer = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??.freeze();
    let decoded = Message::<Result<Answer, Failure>>::decode(answer);
    Ok(decoded.and_then(|Message { head, items }| Ok(Message { head: head?, items })))
}

impl Host for Shards {
    fn options(&self) -> &ShardOptions {
        &self.options
    }

    fn memory(&self) -> &Memory {
        &self.memory
    }

    fn store_level(&self) -> u16 {
        self.replication.with_store(Store::level).unwrap_or(0)
    }

    fn knows_leader(&self) -> bool {
        self.replication.backend.replica().is_some_and(|replica| replica.summary().leader.is_some())
    }

    fn cluster(&self) -> Option<String> {
        // That is cheaper than the status of the replica.
        let confirmed_by = self.access.rules.current().ownership.as_ref().and_then(|own| own.confirmed_by.clone());
        confirmed_by.or_else(|| self.replication.cluster_id())
    }

    fn is_leader(&self) -> bool {
        self.replication.backend.role() == Role::Leader
    }

    fn is_short_of_disk(&self) -> bool {
        self.replication.backend.is_short_of_disk()
    }

    fn clock_ms(&self) -> u64 {
        self.replication.backend.clock_ms()
    }

    fn clock_lag_ms(&self) -> Option<u64> {
        self.replication.backend.replica()?.clock_lag_ms()
    }

    fn local(&self) -> ReadView {
        self.replication.local_view()
    }

    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>> {
        Box::pin(async {
            self.replication.backend.barrier().await.map_err(Failure::interrupted)?;
            Ok(self.local())
        })
    }

    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>> {
        Box::pin(async move {
            let outcomes = self.replication.submit(ops, rules).await;
            // Requests that wait for a change of slots learn of it at once.
            self.access.reload_rules();
            let failure = |refusal| match refusal {
                Frame::Error(text) => Failure::interrupted(text),
                Frame::Refused(refusal) => Failure::interrupted(refusal),
                other => Failure::Interrupted(format!("{other:?}")),
            };
            outcomes.into_iter().map(|outcome| outcome.map_err(failure)).collect()
        })
    }

    fn reload_rules(&self) {
        self.access.reload_rules();
    }

    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let store = self.replication.store().ok_or_else(|| Failure::interrupted("this node has no data yet"))?;
            store.marks().confirm().await.map_err(Failure::interrupted)
        })
    }

    fn report_corruption(&self, found: Corruption) {
        self.replication.backend.report_corruption(found);
    }

    fn follow(&self) -> Changes {
        let tail = self.replication.store().map(|store| store.tail_of_mutations(CHANGES_BYTES_MAX));
        Box::new(move || {
            let tail = tail.as_ref().ok_or_else(|| Failure::interrupted("this node has no data yet"))?;
            let (entries, store, _) = tail.take_with_state().map_err(Failure::interrupted)?;
            Ok((entries.into_iter().flat_map(|entry| entry.mutations).collect(), store.view()))
        })
    }

    fn check_users(&self, text: &[u8]) -> Result<(), Failure> {
        let unreadable = || Failure::Refused("the users were written by a newer release".to_owned());
        Users::decode(self.access.catalog, Index::ZERO, text).map(drop).ok_or_else(unreadable)
    }

    fn reported_addresses(&self, shard: u64) -> Vec<String> {
        if shard != self.options.shard {
            return self.reports.addresses_of(shard);
        }
        let status = self.replication.backend.status();
        let leader = status.peers.iter().filter(|peer| Some(peer.id) == status.leader);
        leader.map(|peer| peer.peer_address.clone()).collect()
    }

    fn hears_from(&self, shard: u64) -> bool {
        self.reports.led_term_of(shard).is_some()
    }

    fn greet<'a>(&'a self, address: &'a str, caller: Card) -> BoxFuture<'a, Result<Greeting, Failure>> {
        Box::pin(async move {
            Ok(timeout(CALL_TIME_MAX, self.connect(address, Some(caller))).await.map_err(Failure::interrupted)??.callee)
        })
    }

    fn send<'a>(
        &'a self,
        route: Route<'a>,
        request: Message<Request>,
        time_max: Duration,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            let shard = route.shard;
            let reply = timeout(time_max, self.call_leader(&route, &request));
            // A leader that hangs keeps its connections, so only the report of its successor shows
            // it.
            tokio::select! {
                biased;
                reply = reply => reply.unwrap_or_else(|_| Err(Failure::Interrupted(format!("shard {shard} has not answered in time")))),
                () = self.next_term_of(shard) => Err(Failure::Interrupted(format!("shard {shard} has another leader"))),
            }
        })
    }
}
