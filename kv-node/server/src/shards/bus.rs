//! The connections between shards. Each node follows one node of every other shard, which reports
//! that shard's slots and members, and passes on its published messages.
//!
//! ```text
//! follower --> Hello
//!          <-- 0 Report      at once, on every change, and once a second
//!          <-- 1 messages    see `recent`
//!          <-- 2 Card        instead of those, if one of the two is not in the other's roster
//!
//! caller   --> Hello         with `calls`
//!          --> request       see `calls`
//!          <-- answer        and so on
//! ```
//!
//! A gap is never silent. A report tells the follower if it has missed messages, because it was too
//! slow or began too late. It then disconnects the subscribers that should have got them.
//!
//! Each frame has a length of four bytes. `Hello` and `Report` are JSON, so a later release can add
//! fields; unknown kinds of frames are skipped. The bus shares the port and the TLS of the peers.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{SinkExt, StreamExt};
use kv_repl::unstable::{AnyStream, AnyTransport, Feed, FeedItem, Mismatch, ReplicatedStoreExt};
use kv_repl::{Consistency, Replica, ReplicatedStore};
use kv_store::{Index, ReadView, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::codec::LengthDelimitedCodec;
use tracing::{debug, info, warn};

use super::Shards;
use super::answer::check_caller;
use super::calls::KeysDigest;
use super::host::{Host, starting};
use super::link::{Frames, IDLE_MAX};
use super::map::Shard;
use super::recent::{self, Recent};
use super::reports::Noted;
use super::{directory, stored_members};
use crate::clients::shard_positions::ShardPosition;
use crate::pubsub::other_shards::Progress;
use crate::shards::ownership::{Card, Ownership, Stage};

const REPORT: u8 = 0;
const MESSAGES: u8 = 1;
const REFUSAL: u8 = 2;
const HELLO_BYTES_MAX: usize = 4 << 10;
/// More than the messages of one script.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// Most entries whose messages are sent without a look at the shard.
const ENTRIES_AT_ONCE: usize = 1024;

/// How often a node looks for changes of its own shard.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A node that is silent for this long is replaced by another one of its shard.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The same for one that has no leader, because it may be cut off from the others.
const LEADERLESS_MAX: Duration = Duration::from_millis(500);
/// How long a joining shard lets a follower wait for its first report: less than [`SILENCE_MAX`].
const JOINING_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause after all nodes of a shard were tried.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Hello {
    #[serde(flatten)]
    position: Position,
    /// Whether the connection is for calls instead.
    calls: bool,
    /// Who connects.
    card: Card,
}

/// The last entry of which a follower has all messages.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Position {
    cluster: String,
    after: u64,
    /// How often the follower has seen the shard put back to an earlier log.
    #[serde(skip)]
    put_backs_count: u64,
}

impl Position {
    fn in_log(&self, term: u64, epoch: u64) -> ShardPosition {
        let log = match self.put_backs_count {
            0 => self.cluster.clone(),
            count => format!("{}/{count}", self.cluster),
        };
        ShardPosition { log: log.into(), index: Index::new(self.after), term, epoch }
    }
}

#[derive(Serialize, Deserialize)]
struct Report {
    shard: Shard,
    /// The messages that follow are those after this entry. None follow while it is unknown.
    after: Option<u64>,
    /// Present if the follower may have missed messages before `after`: the least age of these.
    /// Release 0.1.6 does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed_age_ms: Option<u64>,
    /// The shard has published nothing from after this entry up to `after`. Release 0.1.6 does not
    /// send it, and reports no gaps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quiet_after: Option<u64>,
    /// In the first report: the other shards, in case that the follower cannot reach one.
    others: Vec<Shard>,
    keys: KeysDigest,
}

/// This node's end of the bus.
pub struct Bus {
    pub transport: Arc<BusTransport>,
    pub shards: Arc<Shards>,
    pub store: ReplicatedStore,
    /// Returns [`Shard::whole`] of this node.
    pub describe: Box<dyn Fn() -> Shard + Send + Sync>,
}

/// The transport of the bus. It logs why a node of another shard refuses this one.
pub struct BusTransport {
    inner: AnyTransport,
    /// The addresses whose mismatch was logged, and that have not been reached since.
    mismatched: Mutex<BTreeSet<String>>,
}

impl BusTransport {
    pub fn new(inner: AnyTransport) -> BusTransport {
        BusTransport { inner, mismatched: Mutex::default() }
    }

    async fn connect(&self, address: &str) -> io::Result<AnyStream> {
        let connected = self.inner.connect(address).await;
        if connected.is_ok() {
            self.mismatched.lock().remove(address);
        } else if let Some(mismatch) = connected.as_ref().err().and_then(Mismatch::of)
            && self.mismatched.lock().insert(address.to_owned())
        {
            warn!(address, "no connection to a node of another shard: {mismatch}");
        }
        connected
    }
}

/// What a node tells its followers.
struct Source {
    shard: watch::Sender<Shard>,
    feed: Feed,
    recent: watch::Sender<Recent>,
}

impl Bus {
    /// Never returns.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(self.serve())
    }

    async fn serve(self) {
        let shard = watch::Sender::new(self.shards.own((self.describe)()));
        let feed = self.store.feed();
        let (applied, state) = Replica::local(&self.store, |store, applied| (applied, ReadView::clone(store)));
        // A shard without slots has not served clients yet.
        let published_at = Ownership::of(&state).map(|_| Instant::now().into());
        drop(state);
        let source = Source { shard, feed, recent: watch::Sender::new(Recent::new(applied, published_at)) };
        let transport = Arc::clone(&self.transport);
        self.shards
            .dial
            .get_or_init(|| Box::new(move |address, card| Box::pin(dial(Arc::clone(&transport), address, card))));
        tokio::join!(self.record(&source), self.accept(&source), self.follow_all());
    }

    /// Follows each listed shard, for as long as it is listed.
    async fn follow_all(&self) {
        let mut followed = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        let mut look = interval(REDIAL_PAUSE);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = look.tick() => {
                    let listed = self.shards.listed();
                    self.shards.tidy_reports(&listed);
                    running.extend(listed.into_iter().filter(|number| followed.insert(*number)).map(|number| self.follow(number)));
                }
                Some(number) = running.next() => drop(followed.remove(&number)),
            }
        }
    }

    async fn record(&self, source: &Source) {
        let mut look = interval(LOOK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = source.feed.ready() => {
                    self.take_messages(source);
                    tokio::task::yield_now().await;
                }
                _ = look.tick() => {
                    let now = self.shards.own((self.describe)());
                    source.shard.send_if_modified(|shard| std::mem::replace(shard, now) != *shard);
                    self.take_messages(source);
                }
            }
        }
    }

    /// Adds the messages of all entries that this node has applied.
    fn take_messages(&self, source: &Source) {
        let replica: &Replica<Store> = &self.store;
        // The feed has the items of an entry before that counts as applied.
        let applied = replica.summary().applied;
        let items = source.feed.take_with_indexes();
        let has_gap = items.iter().any(|(_, item)| *item == FeedItem::Gap);

        let now = Instant::now().into();
        source.recent.send_if_modified(|recent| {
            if has_gap {
                // Under the lock of the state, which is being replaced while the gap is added.
                recent.note_gap(replica.local(|_, applied| applied), now);
            }
            recent.add(&items, applied, now) || has_gap
        });
    }

    /// Moves a follower's position to where its messages go on. Returns the least age of those that
    /// it has missed, if it may have missed any.
    async fn place(&self, after: &mut Option<Index>, source: &Source) -> Option<Duration> {
        if let Some(after) = after {
            let recent = source.recent.borrow();
            let has_gap = recent.has_gap_after(*after);
            *after = recent.skip(*after);
            return has_gap.then_some(Duration::ZERO);
        }
        if !source.shard.borrow().has_leader {
            return None;
        }

        // A new follower gets no old messages, even if this node has yet to replay them.
        let barrier = self.store.barrier(Consistency::Linearizable);
        *after = Some(timeout(HEARTBEAT_INTERVAL, barrier).await.ok()?.ok()?);
        self.take_messages(source);
        let published_at = source.recent.borrow().published_at?;
        Some(Instant::now().into_std().saturating_duration_since(published_at))
    }

    async fn accept(&self, source: &Source) {
        let mut followers = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.transport.inner.accept() => match accepted {
                    Ok(stream) => followers.push(self.report(stream, source)),
                    Err(_) => sleep(REDIAL_PAUSE).await,
                },
                // If the pattern did not match a result, no follower would be served until the next
                // connection arrives.
                Some(ended) = followers.next() => if let Err(error) = ended {
                    debug!(%error, "a node of another shard has disconnected");
                },
            }
        }
    }

    /// Serves one follower.
    async fn report(&self, stream: AnyStream, source: &Source) -> io::Result<()> {
        let mut frames = framed(stream, HELLO_BYTES_MAX);
        let hello: Hello = serde_json::from_slice(&receive(&mut frames).await?)?;
        frames.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        if hello.calls {
            // On a task of its own, because an answer can block its thread.
            let answering = answer_calls(Arc::clone(&self.shards), hello.card, frames);
            return JoinSet::from_iter([answering]).join_all().await.remove(0);
        }
        let mut shard = source.shard.subscribe();
        if self.shards.may_follow_soon(&hello.card) {
            // If they were refused at once, the redials of all other shards could take the CPU time
            // that this one needs to join.
            let _ = timeout(JOINING_WAIT_MAX, shard.wait_for(|own| own.is_live)).await;
        }
        let mut recent = source.recent.subscribe();
        let mut after = (hello.position.cluster == shard.borrow().cluster).then_some(Index::new(hello.position.after));
        let gaps_count = recent.borrow().gaps_count;
        let mut others: Vec<Shard> = self.shards.reports.all();
        let mut heartbeat = interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        shard.mark_changed();
        recent.mark_changed();
        loop {
            let has_messages = tokio::select! {
                biased;
                _ = shard.changed() => false,
                _ = heartbeat.tick() => false,
                _ = recent.changed() => true,
            };
            if recent.borrow().gaps_count != gaps_count {
                return Err(io::Error::other("this node has missed entries, which another one may have"));
            }
            let is_behind = after.is_some_and(|after| recent.borrow().has_gap_after(after));
            let is_report_due = !has_messages || is_behind;
            if is_report_due && !self.shards.may_follow(&hello.card) {
                let card = serde_json::to_vec(&self.shards.host().card())?;
                return within(frames.send(Bytes::from([&[REFUSAL], &card[..]].concat()))).await;
            }
            let mut bodies = Vec::new();
            if is_report_due {
                let own = shard.borrow().clone();
                let missed_age = self.place(&mut after, source).await;
                recent.mark_changed();
                let report = Report {
                    shard: own,
                    after: after.map(Index::get),
                    missed_age_ms: missed_age.map(|age| age.as_millis() as u64),
                    quiet_after: after.map(|after| recent.borrow().quiet_after(after).get()),
                    others: std::mem::take(&mut others),
                    keys: self.shards.host().keys_digest(),
                };
                bodies.push((REPORT, serde_json::to_vec(&report)?.into()));
            } else if let Some(after) = &mut after {
                for (index, messages) in recent.borrow().after(*after).take(ENTRIES_AT_ONCE) {
                    bodies.push((MESSAGES, messages));
                    *after = index;
                }
                if bodies.len() == ENTRIES_AT_ONCE {
                    recent.mark_changed();
                }
            }
            for (kind, body) in bodies {
                within(frames.feed(Bytes::from([&[kind], &body[..]].concat()))).await?;
            }
            within(SinkExt::<Bytes>::flush(&mut frames)).await?;
        }
    }

    /// Follows a shard, through one of its nodes after the other. Returns its number when it was
    /// removed.
    async fn follow(&self, number: u64) -> u64 {
        let mut position = Position::default();
        let mut is_lost = false;
        while self.shards.is_listed(number) {
            let mut was_heard = false;
            for address in self.shards.addresses_to_follow(number) {
                let Err(error) = self.follow_at(number, &address, &mut position, &mut was_heard).await else {
                    continue;
                };
                debug!(%error, shard = number, address, "cannot follow a node of another shard");
                self.shards.reports.note_unreachable(number, &address);
            }
            // At the start, the others may not run yet.
            let is_known = self.shards.reports.read().get(&number).is_some_and(|shard| shard.term > 0);
            match (std::mem::replace(&mut is_lost, !was_heard && is_known), is_lost) {
                (false, true) => warn!(shard = number, "no node of another shard can be reached"),
                (true, false) => info!(shard = number, "another shard can be reached again"),
                _ => {}
            }
            sleep(REDIAL_PAUSE).await;
        }
        self.shards.pubsub.forget_shard(number);
        number
    }

    /// Returns `Ok` if the node answers, but another one may know more.
    async fn follow_at(
        &self,
        number: u64,
        address: &str,
        position: &mut Position,
        was_heard: &mut bool,
    ) -> io::Result<()> {
        let invalid = |what: String| io::Error::new(ErrorKind::InvalidData, what);
        let mut frames = framed(within(self.transport.connect(address)).await?, FRAME_BYTES_MAX);
        let card = self.shards.host().card().ok_or_else(|| io::Error::other(starting()))?;
        let hello = Hello { position: position.clone(), calls: false, card };
        within(frames.send(Bytes::from(serde_json::to_vec(&hello)?))).await?;
        let mut led_at = Instant::now();
        loop {
            let mut frame = receive(&mut frames).await?;
            match frame.try_get_u8() {
                Ok(REPORT) => {
                    let Report { shard, after, missed_age_ms, quiet_after, others, keys } =
                        serde_json::from_slice(&frame)?;
                    if shard.number != number || !self.shards.belongs(&shard) {
                        return Err(invalid(format!(
                            "the node belongs to shard {} of {}",
                            shard.number, shard.cluster
                        )));
                    }
                    *was_heard = true;
                    self.shards.host().note_keys(number, &shard.cluster, keys);
                    led_at = if shard.has_leader { Instant::now() } else { led_at };
                    let heard = others.into_iter().filter(|other| other.is_live && self.shards.belongs(other));
                    heard.for_each(|other| self.shards.reports.fill_in(other));
                    let cluster = shard.cluster.clone();
                    let Shard { term, epoch, .. } = shard;
                    let noted = self.shards.reports.note(shard);
                    if noted == Noted::PutBack {
                        *position = Position { put_backs_count: position.put_backs_count + 1, ..Position::default() };
                    }
                    if noted != Noted::Newest || led_at.elapsed() > LEADERLESS_MAX {
                        return Ok(());
                    }
                    if let Some(after) = after {
                        *position = Position { cluster, after, put_backs_count: position.put_backs_count };
                        let progress = Progress {
                            position: position.in_log(term, epoch),
                            quiet_after: quiet_after.map(Index::new),
                            missed_age: missed_age_ms.map(Duration::from_millis),
                        };
                        self.shards.pubsub.note_progress_of_shard(number, progress);
                    }
                }
                Ok(REFUSAL) => {
                    if let Some(card) = serde_json::from_slice::<Option<Card>>(&frame)? {
                        self.shards.host().note_stranger(&card);
                    }
                    return Err(invalid("the node does not report to this shard".to_owned()));
                }
                Ok(MESSAGES) => {
                    let (index, messages) =
                        recent::decode(frame).ok_or_else(|| invalid("corrupt messages".to_owned()))?;
                    position.after = index.get();
                    self.shards.pubsub.deliver_from_shard(number, index, &messages);
                }
                _ => {}
            }
        }
    }
}

impl Shards {
    /// The ownership of this shard, if it exchanges reports and messages with others.
    fn live_ownership(&self) -> Option<Arc<Ownership>> {
        self.host().ownership().filter(|own| self.host().stage_of(own).is_live())
    }

    fn may_follow(&self, follower: &Card) -> bool {
        self.live_ownership().is_some_and(|own| check_caller(self, &own, follower).is_ok())
    }

    /// Whether the follower is in the roster, and this shard only has to confirm its slots.
    fn may_follow_soon(&self, follower: &Card) -> bool {
        let joining = self.host().ownership().filter(|own| self.host().stage_of(own) == Stage::Joining);
        let roster = joining.as_ref().and_then(|own| own.roster.as_ref());
        roster.is_some_and(|roster| roster.admits(follower))
    }

    /// The other shards that this node follows. Without a roster, those are the shards in the
    /// options or the directory, unless they were removed.
    fn listed(&self) -> BTreeSet<u64> {
        let Some(own) = self.live_ownership() else { return BTreeSet::new() };
        let known = self.options.numbers().into_iter().chain(directory::registered(&self.local(), &own));
        known.filter(|number| self.is_listed_in(&own, *number)).collect()
    }

    fn is_listed(&self, number: u64) -> bool {
        self.live_ownership().is_some_and(|own| self.is_listed_in(&own, number))
    }

    fn is_listed_in(&self, own: &Ownership, number: u64) -> bool {
        let is_in_directory = || match directory::entry(&self.local(), number) {
            Some(addresses) => !addresses.is_empty(),
            None => self.options.peers.contains_key(&number),
        };
        number != own.shard
            && if own.roster.is_some() {
                own.seat(number).is_some_and(|seat| seat.is_held())
            } else {
                is_in_directory()
            }
    }

    /// Whether a report is that of another shard of this cluster.
    fn belongs(&self, shard: &Shard) -> bool {
        self.live_ownership().is_some_and(|own| {
            let holds_seat = own.roster.as_ref().is_none_or(|roster| roster.is_held_by(shard.number, &shard.cluster));
            holds_seat && self.is_listed_in(&own, shard.number)
        })
    }

    /// Drops the reports of shards that have left, and fills in what is stored about those that
    /// have not reported. A shard that has left keeps its reports, and sends its last clients on.
    fn tidy_reports(&self, listed: &BTreeSet<u64>) {
        let Some(own) = self.live_ownership() else { return };
        let holds_seat =
            |shard: &Shard| own.roster.as_ref().is_none_or(|all| all.is_held_by(shard.number, &shard.cluster));
        self.reports.retain(|shard| listed.contains(&shard.number) && holds_seat(shard));
        let state = self.local();
        for number in listed {
            let has_reported = self.reports.read().get(number).is_some_and(|shard| shard.is_live && shard.term > 0);
            if !has_reported && let Some(stored) = stored_members::report_of(&state, &own, *number) {
                self.reports.fill_in(stored);
            }
        }
    }

    /// The leader comes last, because the other nodes report at once when it fails.
    fn addresses_to_follow(&self, number: u64) -> Vec<String> {
        let Some(own) = self.live_ownership() else { return Vec::new() };
        let mut addresses = self.host().route(&own, number).addresses;
        let members_count = self.reports.read().get(&number).map_or(0, |shard| shard.members.len());
        if let Some(members) = addresses.get_mut(..members_count).filter(|members| !members.is_empty()) {
            members.rotate_left(1);
        }
        addresses
    }
}

async fn dial(transport: Arc<BusTransport>, address: String, card: Card) -> io::Result<Frames> {
    let mut frames = framed(within(transport.connect(&address)).await?, FRAME_BYTES_MAX);
    let hello = Hello { position: Position::default(), calls: true, card };
    within(frames.send(Bytes::from(serde_json::to_vec(&hello)?))).await?;
    Ok(frames)
}

async fn answer_calls(shards: Arc<Shards>, caller: Card, mut frames: Frames) -> io::Result<()> {
    while let Some(request) = timeout(IDLE_MAX, frames.next()).await? {
        let answering = Box::pin(shards.answer(&caller, request?.freeze()));
        timeout(IDLE_MAX, frames.send(shards.gate.pass(answering).await)).await??;
    }
    Ok(())
}

fn framed(stream: AnyStream, bytes_max: usize) -> Frames {
    LengthDelimitedCodec::builder().max_frame_length(bytes_max).new_framed(stream)
}

async fn receive(frames: &mut Frames) -> io::Result<Bytes> {
    within(async { Ok(frames.next().await.ok_or(ErrorKind::UnexpectedEof)??.freeze()) }).await
}

async fn within<R>(step: impl Future<Output = io::Result<R>>) -> io::Result<R> {
    timeout(SILENCE_MAX, step).await?
}
