//! The connection of a Redis replica, after `SYNC` or `PSYNC`.
//!
//! ```text
//! node     +FULLRESYNC id 0   RDB file                commands, PING, REPLCONF GETACK ...
//! replica                              REPLCONF ACK 0      REPLCONF ACK offset ...
//! ```
//!
//! Every connection begins with the whole state. So whatever goes wrong, it is closed, and the
//! replica connects again: it never goes on after a gap. A change of leader does not concern it,
//! because every node applies the whole log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_rdb::Extension;
use kv_node_rdb::write::{Dialect, Snapshot};
use kv_node_resp::{Frame, FrameExt, Protocol, parse_integer};
use kv_node_util::blocking::block;
use kv_repl::collections::TailError;
use kv_repl::unstable::{ReplicatedStoreExt, Tail};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{info, warn};

use super::input::Inbox;
use crate::command;
use crate::command::spec::CommandError;
use crate::export::large::Large;
use crate::export::pieces::Pieces;
use crate::export::translator::{TranslationError, Translator};
use crate::export::{Attached, BACKLOG_BYTES_MAX, Handshake, REPLICAS_COUNT_MAX, probes};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::split_address;
use crate::replication::errors;
use crate::users::login::Login;

/// A replica that reads nothing or acknowledges nothing for this time is dropped, as in Redis.
/// Only its first acknowledgement has no limit, because loading the file may take any time.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// It has that time to read each part of this size.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// Time between two signs of life, and between two looks at the replica's health.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that is behind is asked for its offset this often. By itself, it tells it each second.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

const _: () = assert!(probes::ANSWERS_COUNT > 4 * SILENCE_MAX.as_secs(), "a stalled replica could pass a probe");

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const ASK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// Why the connection ends.
#[derive(Debug, Error)]
enum Lost {
    #[error("it has closed the connection")]
    Closed,
    #[error("it has not responded for {} s", SILENCE_MAX.as_secs())]
    Silent,
    #[error("its user may no longer replicate")]
    Denied,
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Tail(#[from] TailError),
    #[error(transparent)]
    Translation(#[from] TranslationError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// What the parts of a connection share.
struct ReplicaConnection<'a> {
    node: &'a Node,
    login: Login,
    request: Vec<Bytes>,
    address: String,
    handshake: Handshake,
    /// Whether the replica knows offsets, as all do that send `PSYNC`.
    acknowledges: bool,
    tail: Tail,
    attached: Attached<'a>,
    /// Is notified when the replica has loaded the file.
    loaded: Notify,
    /// Is notified when this node has made sure that it is up to date.
    current: Notify,
}

/// Serves a client that has sent `request`, until the connection has to end.
pub(super) async fn serve(
    mut client: Client,
    request: Vec<Bytes>,
    mut input: Inbox<impl AsyncRead + Unpin>,
    mut output: impl AsyncWrite + Unpin,
) {
    let node = Arc::clone(&client.node);
    let signal = Arc::clone(&client.connection.signal);
    let address = client.connection.endpoints.client.clone();
    let link = match ReplicaConnection::open(&node, &mut client, &request).await {
        Ok(link) => link,
        Err(refusal) => {
            let refusal = refusal.to_bytes(Protocol::Resp2);
            // The client may have disconnected; ignore the error.
            let _ = timeout(PING_INTERVAL, async { output.write_all(&refusal).await.and(output.flush().await) }).await;
            return;
        }
    };
    info!(replica = address, "sending the data to a Redis replica");
    let ended = tokio::select! {
        sent = link.send(&mut output) => sent,
        lost = link.listen(&mut input) => Err(lost),
        lost = link.supervise() => Err(lost),
        () = link.confirm_currency() => Ok(()),
        () = signal.stopped() => Ok(()),
    };
    match ended {
        Ok(()) | Err(Lost::Closed) => info!(replica = address, "the connection of a Redis replica has ended"),
        Err(reason) => warn!(replica = address, %reason, "disconnected a Redis replica: it needs a full resync"),
    }
    // Its tail may hold millions of entries.
    block(|| drop(link));
}

/// An error unless the user may send the request, by the newest users that this node has.
fn check_permissions(client: &mut Client, request: &[Bytes]) -> Result<(), CommandError> {
    client.node.access.reload_rules();
    client.follow_rules();
    if client.needs_auth || client.is_removed() {
        return Err(CommandError::NoPassword);
    }
    command::check_permissions(client, client.node.catalog.resolve(request))
}

/// An id of replication, or the mark at the end of a file.
fn random_id() -> String {
    std::iter::repeat_with(|| fastrand::digit(16)).take(40).collect()
}

impl<'a> ReplicaConnection<'a> {
    async fn open(node: &'a Node, client: &mut Client, request: &[Bytes]) -> Result<ReplicaConnection<'a>, Frame> {
        node.backend.barrier().await.map_err(|error| errors::read_error(&node.replication, error))?;
        check_permissions(client, request).map_err(CommandError::into_frame)?;
        client.confirm_login();
        let store = node.replication.store().ok_or(Frame::error("ERR this node does not support replicas"))?;
        let handshake = std::mem::take(&mut client.handshake);
        let (host, _) = split_address(&client.connection.endpoints.client);
        let attached = node.replicas.attach(client.id(), host, handshake.listening_port).ok_or_else(|| {
            Frame::error(format!("ERR this node already has {REPLICAS_COUNT_MAX} Redis replicas: use another node"))
        })?;
        let acknowledges = request[0].eq_ignore_ascii_case(b"psync");
        let tail = store.tail_of_mutations(BACKLOG_BYTES_MAX);
        let loaded = Notify::new();
        let current = Notify::new();
        let address = client.connection.endpoints.client.clone();
        Ok(ReplicaConnection {
            node,
            login: client.login.clone(),
            request: request.to_vec(),
            address,
            handshake,
            acknowledges,
            tail,
            attached,
            loaded,
            current,
        })
    }

    fn expect_permission(&self) -> Result<(), Lost> {
        let access = &self.node.access;
        self.login.check(access, &access.reload_rules(), &self.request).map_err(|_| Lost::Denied)
    }

    /// The replica stays connected, because it would exit at a snapshot with such data.
    fn warn_of_skipped(&self, extension: Extension) {
        let (data, servers) = extension.names();
        warn!(
            replica = self.address,
            "a Redis replica skips {data}, so its copy is incomplete, and KV.WAITREDIS does not count it. Replicate \
             to {servers}. Or remove all {data}, and run CLIENT KILL TYPE master on the replica for a new snapshot"
        );
    }

    async fn send(&self, output: &mut (impl AsyncWrite + Unpin)) -> Result<(), Lost> {
        let Handshake { dialect, is_functions_only, is_rdb_only, knows_end_mark, .. } = self.handshake;
        let (view, index) = self.tail.take_with_state().map(|(_, state, index)| (state.view(), index))?;
        let view = Large::new(view);
        let snapshot = Snapshot { view: view.clone(), dialect, has_keys: !is_functions_only };
        if self.acknowledges {
            self.write(output, format!("+FULLRESYNC {} 0\r\n", random_id()).as_bytes()).await?;
        }
        let searched = Large::new(snapshot.clone());
        if spawn_blocking(move || searched.needs_json_module()).await? {
            warn!(
                replica = self.address,
                "sending JSON documents to a Redis replica: unless it has the JSON module, it refuses the snapshot"
            );
        }
        self.send_file(output, snapshot).await?;
        if is_rdb_only {
            return Ok(output.shutdown().await?);
        }
        let translator = Large::new(spawn_blocking(move || Translator::new(&view, index, dialect)).await?);
        // A replica finds the mark only at the end of what it has read, so nothing may follow yet.
        if knows_end_mark {
            self.loaded.notified().await;
        }
        self.send_changes(output, translator).await
    }

    async fn send_file(&self, output: &mut (impl AsyncWrite + Unpin), snapshot: Snapshot) -> Result<(), Lost> {
        let mut pieces = match self.handshake.knows_end_mark {
            true => Pieces::with_end_mark(snapshot, random_id()),
            false => Pieces::with_length(snapshot),
        };
        let mut piece = loop {
            match timeout(PING_INTERVAL, pieces.next()).await {
                Ok(first) => break first?,
                Err(_) => self.write(output, b"\n").await?,
            }
        };
        while !piece.is_empty() {
            self.write(output, &piece).await?;
            piece = pieces.next().await?;
        }
        Ok(())
    }

    async fn send_changes(
        &self,
        output: &mut (impl AsyncWrite + Unpin),
        mut translator: Large<Translator>,
    ) -> Result<(), Lost> {
        let mut offset = 0;
        let mut ask = interval(ASK_INTERVAL);
        ask.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let bytes = tokio::select! {
                () = self.tail.ready(), if translator.is_idle() => {
                    let entries = self.tail.take()?;
                    // After the entries were taken, so that none follows a revocation.
                    self.expect_permission()?;
                    translator.feed(entries);
                    continue;
                }
                () = std::future::ready(()), if !translator.is_idle() => {
                    let part;
                    (part, translator) = spawn_blocking(move || (translator.next_part(), translator)).await?;
                    let (commands, index) = part?;
                    for extension in translator.take_new_extensions() {
                        offset += self.probe(output, extension, offset).await?;
                    }
                    self.attached.expect(offset + commands.len() as u64, index);
                    commands
                }
                () = self.current.notified() => Bytes::from_static(PING),
                _ = ask.tick(), if self.acknowledges && self.attached.is_behind() => Bytes::from_static(ASK),
            };
            offset += bytes.len() as u64;
            self.write(output, &bytes).await?;
        }
    }

    /// Sends a probe that begins at `offset`, and returns its length.
    async fn probe(
        &self,
        output: &mut (impl AsyncWrite + Unpin),
        extension: Extension,
        offset: u64,
    ) -> Result<u64, Lost> {
        // Only `kv-node import` asks for this dialect. It stops by itself at a command that fails.
        if self.handshake.dialect == Dialect::Redis8 {
            return Ok(0);
        }
        let probe = probes::encode(extension, &random_id());
        self.attached.expect_probe(extension, offset);
        self.write(output, &probe).await.map(|()| probe.len() as u64)
    }

    async fn write(&self, output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), Lost> {
        for part in bytes.chunks(WRITE_BYTES_MAX) {
            let written = timeout(SILENCE_MAX, async { output.write_all(part).await.and(output.flush().await) });
            written.await.map_err(|_| Lost::Silent)??;
        }
        self.node.counters.sent_bytes.fetch_add(bytes.len() as u64, Relaxed);
        Ok(())
    }

    /// Takes the acknowledgements. Other requests get no reply, which would corrupt the stream.
    async fn listen(&self, input: &mut Inbox<impl AsyncRead + Unpin>) -> Lost {
        while let Some(request) = input.next_request().await {
            if let [name, option, offset, ..] = &request[..]
                && name.eq_ignore_ascii_case(b"replconf")
                && option.eq_ignore_ascii_case(b"ack")
                && let Some(offset) = parse_integer(offset).and_then(|offset| u64::try_from(offset).ok())
            {
                for extension in self.attached.acknowledge(offset) {
                    self.warn_of_skipped(extension);
                }
                self.loaded.notify_one();
            }
        }
        Lost::Closed
    }

    /// Returns when the connection must end, even if a write to it hangs.
    async fn supervise(&self) -> Lost {
        loop {
            sleep(PING_INTERVAL).await;
            if self.handshake.is_rdb_only {
                // It gets no changes, so they only take memory.
                drop(self.tail.take());
            } else if let Some(error) = self.tail.error() {
                return error.into();
            }
            if let Err(denied) = self.expect_permission() {
                return denied;
            }
            if self.acknowledges && self.attached.silence() > SILENCE_MAX {
                return Lost::Silent;
            }
        }
    }

    /// Never returns. A node that is cut off sends no pings, so its replica reports the silence.
    async fn confirm_currency(&self) {
        loop {
            sleep(PING_INTERVAL).await;
            if self.node.backend.barrier().await.is_ok() {
                self.current.notify_one();
            }
        }
    }
}
