//! The connections between shards. Each node follows one node of every other shard, which reports
//! that shard's slots and members, and passes on its published messages.
//!
//! ```text
//! follower --> Hello
//!          <-- 0 Report      at once, on every change, and once a second
//!          <-- 1 messages    see `recent`
//!
//! caller   --> Hello         with `calls`
//!          --> request       see `moves::calls`
//!          <-- answer        and so on
//! ```
//!
//! Each frame has a length of four bytes. `Hello` and `Report` are JSON, so a later release can add
//! fields; unknown kinds of frames are skipped. The bus shares the port and the TLS of the peers.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::stream::FuturesUnordered;
use futures::{SinkExt, StreamExt};
use kv_repl::transport::Transport;
use kv_repl::{Consistency, ReplicatedStore};
use kv_store::Index;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tracing::{debug, info, warn};

use super::Shards;
use super::link::{Frames, IDLE_MAX, Stream};
use super::map::Shard;
use super::recent::{self, Recent};

const REPORT: u8 = 0;
const MESSAGES: u8 = 1;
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
/// The pause after all nodes of a shard were tried.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

/// The last entry of which a follower has all messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Hello {
    cluster: String,
    after: u64,
    /// Whether the connection is for calls instead.
    calls: bool,
}

#[derive(Serialize, Deserialize)]
struct Report {
    shard: Shard,
    /// The messages that follow are those after this entry. None follow while it is unknown.
    after: Option<u64>,
    /// In the first report: the other shards, in case that the follower cannot reach one.
    others: Vec<Shard>,
}

/// This node's end of the bus.
pub(crate) struct Bus<T> {
    pub(crate) transport: Arc<T>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) store: ReplicatedStore,
    /// Returns [`Shard::whole`] of this node.
    pub(crate) describe: Box<dyn Fn() -> Shard + Send + Sync>,
}

/// What a node tells its followers.
struct Source {
    shard: watch::Sender<Shard>,
    recent: watch::Sender<Recent>,
}

impl<T: Transport> Bus<T> {
    /// Never returns.
    pub(crate) async fn run(self) {
        let shard = watch::Sender::new(self.shards.own((self.describe)()));
        let source = Source { shard, recent: watch::Sender::default() };
        let transport = Arc::clone(&self.transport);
        self.shards.dial.get_or_init(|| Box::new(move |address| Box::pin(dial(Arc::clone(&transport), address))));
        tokio::join!(self.record(&source), self.accept(&source), self.follow_all());
    }

    /// Follows each listed shard, for as long as it is listed.
    async fn follow_all(&self) {
        let (mut followed, mut running, mut look) = (BTreeSet::new(), FuturesUnordered::new(), interval(REDIAL_PAUSE));
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = look.tick() => {
                    let listed = self.shards.listed();
                    self.shards.others.write().retain(|number, _| listed.contains_key(number));
                    running.extend(listed.into_keys().filter(|number| followed.insert(*number)).map(|number| self.follow(number)));
                }
                Some(number) = running.next() => drop(followed.remove(&number)),
            }
        }
    }

    async fn record(&self, source: &Source) {
        let (feed, mut look) = (self.store.feed(), interval(LOOK_INTERVAL));
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = feed.ready() => {
                    source.recent.send_if_modified(|recent| recent.add(&feed.take_with_indexes(), Instant::now().into()));
                    tokio::task::yield_now().await;
                }
                _ = look.tick() => {
                    let now = self.shards.own((self.describe)());
                    source.shard.send_if_modified(|shard| std::mem::replace(shard, now) != *shard);
                    source.recent.send_if_modified(|recent| recent.add(&[], Instant::now().into()));
                }
            }
        }
    }

    async fn accept(&self, source: &Source) {
        let mut followers = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.transport.accept() => match accepted {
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
    async fn report(&self, stream: T::Stream, source: &Source) -> io::Result<()> {
        let mut frames = framed(Box::new(stream) as Box<dyn Stream>, HELLO_BYTES_MAX);
        let hello: Hello = serde_json::from_slice(&receive(&mut frames).await?)?;
        frames.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        if hello.calls {
            // On a task of its own, because an answer can block its thread.
            return JoinSet::from_iter([answer_calls(Arc::clone(&self.shards), frames)]).join_all().await.remove(0);
        }
        let (mut shard, mut recent) = (source.shard.subscribe(), source.recent.subscribe());
        let mut after = (hello.cluster == shard.borrow().cluster).then_some(Index::new(hello.after));
        let gaps_count = recent.borrow().gaps_count;
        let mut others: Vec<Shard> = self.shards.others.read().values().cloned().collect();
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
            let mut bodies = Vec::new();
            if !has_messages {
                let own = shard.borrow().clone();
                if after.is_none() && own.has_leader {
                    // A new follower gets no old messages, even if this node has yet to replay
                    // them.
                    let barrier = self.store.barrier(Consistency::Linearizable);
                    after = timeout(HEARTBEAT_INTERVAL, barrier).await.ok().and_then(Result::ok);
                    recent.mark_changed();
                }
                let report = Report { shard: own, after: after.map(Index::get), others: std::mem::take(&mut others) };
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
        let (mut position, mut is_lost) = (Hello::default(), false);
        while self.shards.is_listed(number) {
            let mut was_heard = false;
            for address in self.shards.addresses_of(number, false) {
                let Err(error) = self.follow_at(number, &address, &mut position, &mut was_heard).await else {
                    continue;
                };
                debug!(%error, shard = number, address, "cannot follow a node of another shard");
                self.shards.note_unreachable(number, &address);
            }
            // At the start, the others may not run yet.
            let is_known = self.shards.others.read().contains_key(&number);
            match (std::mem::replace(&mut is_lost, !was_heard && is_known), is_lost) {
                (false, true) => warn!(shard = number, "no node of another shard can be reached"),
                (true, false) => info!(shard = number, "another shard can be reached again"),
                _ => {}
            }
            sleep(REDIAL_PAUSE).await;
        }
        number
    }

    /// Returns `Ok` if the node answers, but another one may know more.
    async fn follow_at(
        &self,
        number: u64,
        address: &str,
        position: &mut Hello,
        was_heard: &mut bool,
    ) -> io::Result<()> {
        let invalid = |what: String| io::Error::new(ErrorKind::InvalidData, what);
        let mut frames = framed(within(self.transport.connect(address)).await?, FRAME_BYTES_MAX);
        within(frames.send(Bytes::from(serde_json::to_vec(position)?))).await?;
        let mut led_at = Instant::now();
        loop {
            let mut frame = receive(&mut frames).await?;
            match frame.try_get_u8() {
                Ok(REPORT) => {
                    let Report { shard, after, others } = serde_json::from_slice(&frame)?;
                    if shard.number != number {
                        return Err(invalid(format!("the node belongs to shard {}", shard.number)));
                    }
                    *was_heard = true;
                    led_at = if shard.has_leader { Instant::now() } else { led_at };
                    let cluster = shard.cluster.clone();
                    let is_new = self.shards.note(shard, others);
                    if !is_new || led_at.elapsed() > LEADERLESS_MAX {
                        return Ok(());
                    }
                    if let Some(after) = after {
                        *position = Hello { cluster, after, calls: false };
                    }
                }
                Ok(MESSAGES) => {
                    let (index, messages) =
                        recent::decode(frame).ok_or_else(|| invalid("corrupt messages".to_owned()))?;
                    position.after = index.get();
                    messages
                        .iter()
                        .for_each(|[channel, text]| self.shards.pubsub.deliver_from_other_shard(channel, text));
                }
                _ => {}
            }
        }
    }
}

impl Shards {
    /// The peer addresses of a shard: its members, and the listed ones. Calls try the leader first.
    /// A follower of the shard tries it last, because the other nodes report at once when it fails.
    pub(super) fn addresses_of(&self, number: u64, is_leader_first: bool) -> Vec<String> {
        let listed = self.listed().remove(&number).unwrap_or_default();
        let others = self.others.read();
        let mut members: Vec<_> = others.get(&number).into_iter().flat_map(|shard| &shard.members).collect();
        fastrand::shuffle(&mut members);
        members.sort_by_key(|member| member.is_master != is_leader_first);
        let mut seen = BTreeSet::new();
        let all = members.iter().map(|member| member.peer_address.clone()).chain(listed);
        all.filter(|address| seen.insert(address.clone())).collect()
    }

    fn led_term_of(&self, number: u64) -> Option<u64> {
        self.others.read().get(&number).filter(|shard| shard.has_leader).map(|shard| shard.term)
    }

    pub(super) fn knows_leader_of(&self, number: u64) -> bool {
        self.led_term_of(number).is_some()
    }

    /// Returns when a shard reports a leader of a later term than now.
    pub(super) async fn next_term_of(&self, number: u64) {
        let now = self.others.read().get(&number).map_or(u64::MAX, |shard| shard.term);
        loop {
            sleep(LOOK_INTERVAL).await;
            if self.led_term_of(number).is_some_and(|term| term > now) {
                return;
            }
        }
    }

    /// Notes the report of a shard, and what its node has heard of others. Returns `false` if the
    /// report is older than what is known, or its shard was removed.
    fn note(&self, shard: Shard, mut heard: Vec<Shard>) -> bool {
        let is_listed = self.is_listed(shard.number);
        heard.retain(|other| other.is_live && self.is_listed(other.number));
        let mut others = self.others.write();
        for other in heard {
            if others.get(&other.number).is_none_or(|known| !known.is_live) {
                others.insert(other.number, other);
            }
        }
        // A node that is starting, or has lost its disk, does not know its slots yet.
        let is_older = !is_listed
            || others.get(&shard.number).is_some_and(|known| {
                known.is_live && !shard.is_live
                    || known.cluster == shard.cluster && (known.term > shard.term || known.epoch > shard.epoch)
            });
        if !is_older {
            if others.get(&shard.number).is_some_and(|known| known.is_live && known.cluster != shard.cluster) {
                warn!(
                    shard = shard.number,
                    "another cluster runs as this shard now: make sure that the former one is stopped"
                );
            }
            others.insert(shard.number, shard);
        }
        !is_older
    }

    fn note_unreachable(&self, number: u64, address: &str) {
        let mut others = self.others.write();
        let Some(shard) = others.get_mut(&number) else { return };
        for member in shard.members.iter_mut().filter(|member| member.peer_address == address) {
            member.is_connected = false;
            shard.has_leader &= !member.is_master;
        }
    }
}

async fn dial<T: Transport>(transport: Arc<T>, address: String) -> io::Result<Frames> {
    let mut frames = framed(Box::new(within(transport.connect(&address)).await?) as Box<dyn Stream>, FRAME_BYTES_MAX);
    within(frames.send(Bytes::from(serde_json::to_vec(&Hello { calls: true, ..Hello::default() })?))).await?;
    Ok(frames)
}

async fn answer_calls(shards: Arc<Shards>, mut frames: Frames) -> io::Result<()> {
    while let Some(request) = timeout(IDLE_MAX, frames.next()).await? {
        timeout(IDLE_MAX, frames.send(shards.answer(request?.freeze()).await)).await??;
    }
    Ok(())
}

fn framed<S: AsyncRead + AsyncWrite>(stream: S, bytes_max: usize) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(bytes_max).new_framed(stream)
}

async fn receive<S: AsyncRead + Unpin>(frames: &mut Framed<S, LengthDelimitedCodec>) -> io::Result<Bytes> {
    within(async { Ok(frames.next().await.ok_or(ErrorKind::UnexpectedEof)??.freeze()) }).await
}

async fn within<R>(step: impl Future<Output = io::Result<R>>) -> io::Result<R> {
    timeout(SILENCE_MAX, step).await?
}
