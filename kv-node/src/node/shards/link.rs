//! This node as the [`Host`] of moves: its store, and its calls to the leaders of other shards.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt};
use kv_repl::Role;
use kv_store::{Corruption, Index, Outcome, ReadView};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::Shards;
use super::moves::calls::{Answer, Failure, Message, Reply, Request};
use super::moves::host::{Changes, Host};
use super::moves::target;
use crate::node::replication::levels::Feature;
use crate::resp::Frame;

/// Most memory of the changes that a move has not looked at yet.
const CHANGES_BYTES_MAX: usize = 256 << 20;
/// A node closes a connection for calls after this time without one. The caller uses it for half
/// as long.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(120);

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub(super) type Frames = Framed<Box<dyn Stream>, LengthDelimitedCodec>;

/// Opens a connection for calls to a peer address.
pub(super) type Dial = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Frames>> + Send + Sync>;

/// The unused connection to each shard, with its address and the time of its last call.
#[derive(Default)]
pub(super) struct Idle(Mutex<BTreeMap<u64, (Frames, String, Instant)>>);

impl Shards {
    pub(crate) fn host(&self) -> &dyn Host {
        self
    }

    /// Answers the call of another shard.
    pub(super) async fn answer(&self, request: Bytes) -> Bytes {
        let reply = match Message::decode(request) {
            _ if !self.is_leader() => Err(Failure::NotLeader),
            Ok(Message { head: Request::Exchange { digest }, items }) => self.answer_exchange(digest, &items).await,
            Ok(request) => target::answer(self, request).await,
            Err(failure) => Err(failure),
        };
        match reply {
            Ok(Message { head, items }) => Message { head: Ok::<_, Failure>(head), items }.encode(),
            Err(failure) => Message::from(Err::<Answer, _>(failure)).encode(),
        }
    }

    /// Tries the nodes of a shard until one leads. A `Write` that may have arrived is not repeated.
    async fn call_leader(&self, shard: u64, request: &Message<Request>) -> Reply {
        let (addresses, bytes) = (self.addresses_of(shard, true), request.encode());
        let is_usable = |(_, address, used_at): &(Frames, String, Instant)| {
            used_at.elapsed() < IDLE_MAX / 2 && (addresses.first() == Some(address) || !self.knows_leader_of(shard))
        };
        let idle = self.idle.0.lock().remove(&shard).filter(is_usable);
        let idle = idle.map(|(frames, address, _)| (Some(frames), address));
        let mut failure = Failure::interrupted("its address is unknown: list it in --shard-peers");
        for (frames, address) in idle.into_iter().chain(addresses.into_iter().map(|address| (None, address))) {
            let dialed = match (frames, self.dial.get()) {
                (Some(frames), _) => Ok(frames),
                (None, Some(dial)) => dial(address.clone()).await,
                (None, None) => Err(io::Error::other("this node is still starting")),
            };
            let mut frames = match dialed {
                Ok(frames) => frames,
                Err(error) => {
                    failure = Failure::Interrupted(format!("{address}: {error}"));
                    continue;
                }
            };
            match exchange(&mut frames, bytes.clone()).await {
                Ok(Err(Failure::NotLeader)) => failure = Failure::interrupted("it has no leader"),
                Ok(reply) => {
                    self.idle.0.lock().insert(shard, (frames, address, Instant::now()));
                    return reply;
                }
                Err(error) => {
                    failure = Failure::Interrupted(format!("{address}: {error}"));
                    if matches!(request.head, Request::Write { .. }) {
                        break;
                    }
                }
            }
        }
        Err(failure)
    }
}

async fn exchange(frames: &mut Frames, request: Bytes) -> io::Result<Reply> {
    frames.send(request).await?;
    let answer = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??.freeze();
    let decoded = Message::<Result<Answer, Failure>>::decode(answer);
    Ok(decoded.and_then(|Message { head, items }| Ok(Message { head: head?, items })))
}

impl Host for Shards {
    fn cluster(&self) -> Option<String> {
        self.replication.cluster_id()
    }

    fn is_leader(&self) -> bool {
        self.replication.backend.role() == Role::Leader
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
            let has_level = self.replication.has(Feature::Shards);
            has_level.then(|| self.local()).ok_or_else(|| Failure::Busy("the feature level is too low".to_owned()))
        })
    }

    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>> {
        Box::pin(async move {
            let outcomes = self.replication.submit(ops, rules).await;
            // Requests that wait for a change of slots learn of it at once.
            self.access.reload_rules();
            let failure = |refusal| match refusal {
                Frame::Error(text) => Failure::interrupted(text),
                other => Failure::Interrupted(format!("{other:?}")),
            };
            outcomes.into_iter().map(|outcome| outcome.map_err(failure)).collect()
        })
    }

    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let store = self.replication.store().ok_or_else(|| Failure::interrupted("this node has no data yet"))?;
            store.confirm_state().await.map_err(Failure::interrupted)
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

    fn call(&self, shard: u64, request: Message<Request>, time_max: Duration) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            let reply = timeout(time_max, self.call_leader(shard, &request));
            // A leader that hangs keeps its connections, so only the report of its successor shows
            // it.
            tokio::select! {
                biased;
                reply = reply => reply.unwrap_or_else(|_| Err(Failure::Interrupted(format!("shard {shard} has not answered in time")))),
                () = self.next_term_of(shard) => Err(Failure::Interrupted(format!("shard {shard} has another leader"))),
            }
        })
    }

    fn inherit(&self, shard: u64) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.take_items_of(shard))
    }
}
