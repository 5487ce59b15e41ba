//! The dialing side of connections: connects to a peer, greets, sends messages, and dials again
//! when the connection ends.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use kv_wal::unstable::Backoff;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::Framed;
use tracing::{info, warn};

use super::bypass::Bypass;
use super::connection::{Context, GREETING_TIMEOUT, Link, PeerEvent, REDIAL_WAIT};
use super::gate::Answer;
use super::handshake::{Relation, answer_in, waits_to_be_let_in};
use super::problems::ProblemLog;
use super::route::{Announced, Route};
use super::sending::send_frames;
use crate::codec::pieces::LongMessages;
use crate::codec::{Frame, FrameCodec, Hello, WireError};
use crate::driver::status::PeerProblem;
use crate::transport::any::AnyStream;
use crate::transport::mismatch::Mismatch;
use crate::types::{Member, NodeId};

/// The pauses between attempts. A greeting from any peer ends one, but not before `REDIAL_WAIT`.
const REDIAL: Backoff = Backoff::new(REDIAL_WAIT, Duration::from_millis(500));
/// Most frames that wait for a peer. Further ones are dropped, as if the network had lost them.
pub(crate) const QUEUE_FRAMES: usize = 1024;
/// The number of frames that are written before a flush.
const FLUSH_FRAMES: usize = 64;
/// A peer that is unreachable for this long causes a warning. Before that it may still be starting.
const MISSING_AFTER: Duration = Duration::from_secs(30);
/// A connected peer should dial this node within this time.
const ANSWERED_AFTER: Duration = Duration::from_secs(10);
/// A shorter connection counts as brief: its successor is not logged again.
const BRIEF: Duration = Duration::from_secs(1);

/// Why a connection has ended.
enum Ended {
    /// This node has new data for its greeting: connect again at once.
    Regreet,
    /// The bootstrap record was sent: connect again soon.
    Founded,
    Refused(String),
    Mismatched(Mismatch),
    Failed(WireError),
    Closed,
    /// Another node answered at the address that a member had announced.
    NotTheMember(Member),
}

/// Returns a link to a peer, and the task that dials the peer until the link is dropped.
pub(crate) fn dial(
    context: Arc<Context>,
    peer: NodeId,
    addresses: Vec<String>,
) -> (Link, impl Future<Output = ()> + Send) {
    let (queue, frames) = mpsc::channel(QUEUE_FRAMES);
    let (announced, heard) = watch::channel(None);
    let since = context.connections.load(Ordering::Relaxed);
    let bypass = Arc::<Bypass>::default();
    let link = Link { peer, addresses: addresses.clone(), since, queue, bypass: bypass.clone(), announced };
    let route = Route::new(addresses);
    let dialer = Dialer {
        context,
        peer,
        route,
        frames,
        bypass,
        heard,
        greeted: None,
        missing_since: None,
        has_logged_move: false,
        interruptions: ProblemLog::default(),
        refusals: ProblemLog::default(),
        address: String::new(),
    };
    (link, dialer.run())
}

struct Dialer {
    context: Arc<Context>,
    peer: NodeId,
    route: Route,
    /// The address that is dialed now.
    address: String,
    frames: mpsc::Receiver<Frame>,
    bypass: Arc<Bypass>,
    /// The address that the peer has announced.
    heard: watch::Receiver<Option<Announced>>,
    /// The member that answered on the last connection, and when.
    greeted: Option<(Member, Instant)>,
    /// The peer has not answered since then.
    missing_since: Option<Instant>,
    has_logged_move: bool,
    /// Lost and failed connections. One restart of the peer can use up their lines.
    interruptions: ProblemLog,
    /// Refusals and mismatches, which the operator has to mend.
    refusals: ProblemLog,
}

impl Dialer {
    async fn run(mut self) {
        let mut backoff = REDIAL;
        let context = self.context.clone();
        let mut was_brief = false;
        loop {
            let arrival = context.arrivals.notified();
            self.take_announced();
            let ended = self.connect(was_brief).await;
            if self.frames.is_closed() {
                // The link was dropped, and its owner knows that the connection ends.
                return;
            }
            let greeted = self.greeted.take();
            if let Some((peer, at)) = greeted {
                was_brief = at.elapsed() < BRIEF;
                if !matches!(ended, Ended::Refused(_)) {
                    backoff = REDIAL;
                }
                self.context.tell(PeerEvent::Disconnected { peer }).await;
            }
            // Frames queued for the ended connection are lost with it.
            while self.frames.try_recv().is_ok() {}
            if matches!(ended, Ended::Regreet) {
                continue;
            }
            let answer = if let Ended::Refused(reason) = &ended { answer_in(reason) } else { Answer::Silent };
            self.context.gate.note(self.peer, answer);
            if greeted.is_none() && !matches!(ended, Ended::Founded) {
                self.context.tell(PeerEvent::Unreachable { peer: self.peer }).await;
            }
            let has_broken = greeted.is_some() && !was_brief && matches!(ended, Ended::Closed | Ended::Failed(_));
            if !has_broken {
                self.choose_address(&ended, greeted.is_some());
            }
            self.take_end(ended, greeted.is_some());
            if has_broken {
                // The next attempt at the same address tells a reset from a dead peer, and a
                // failover waits for that.
                continue;
            }
            sleep(REDIAL_WAIT).await;
            // Until the pause is over or any peer greets.
            let _ = timeout(backoff.advance() - REDIAL_WAIT, arrival).await;
        }
    }

    /// Notes an address that the peer has announced since the last attempt.
    fn take_announced(&mut self) {
        if !self.heard.has_changed().unwrap_or(false) {
            return;
        }
        let Some(announced) = self.heard.borrow_and_update().clone() else { return };
        if self.route.heard(&announced) {
            info!(
                peer = %self.peer, address = announced.address,
                "the peer advertised a new address; it will be tried if the configured ones fail"
            );
        }
    }

    /// Goes on to the next address if this one has failed.
    fn choose_address(&mut self, ended: &Ended, was_connected: bool) {
        let has_failed = matches!(ended, Ended::Refused(_) | Ended::Failed(_)) || !was_connected;
        if has_failed && !matches!(ended, Ended::Founded) {
            self.route.failed();
        }
    }

    /// Logs what went wrong.
    fn take_end(&mut self, ended: Ended, was_connected: bool) {
        if let Some(problem) = problem_of(&ended) {
            (self.context.on_problem)(self.peer, problem);
        }
        match ended {
            Ended::Regreet | Ended::Founded => {}
            Ended::Refused(reason) => self.log_refused(&reason),
            Ended::Mismatched(mismatch) => self.log_mismatch(mismatch),
            Ended::Failed(error) if was_connected => self.log_ended(&error.to_string()),
            Ended::Closed if was_connected => self.log_ended("closed by the peer"),
            Ended::Failed(error) => self.log_missing(&error.to_string()),
            Ended::Closed => self.log_missing("the peer closed the connection"),
            Ended::NotTheMember(other) => {
                info!(
                    peer = %self.peer, address = self.address, %other,
                    "another node answers at the peer's advertised address"
                );
                self.route.refuted();
            }
        }
    }

    async fn connect(&mut self, was_brief: bool) -> Ended {
        let (address, expected) = self.route.next();
        self.address = address;
        let mut founded = self.context.founded.subscribe();
        founded.mark_unchanged();
        let greeting = timeout(GREETING_TIMEOUT, self.greet());
        let (mut stream, hello, greeted_as) = match greeting.await {
            Ok(Ok(greeted)) => greeted,
            Ok(Err(ended)) => return ended,
            Err(_) => return Ended::Failed(std::io::Error::from(std::io::ErrorKind::TimedOut).into()),
        };
        if expected.is_some_and(|expected| expected != hello.from) {
            return Ended::NotTheMember(hello.from);
        }
        if greeted_as != self.context.identity.read().cluster() {
            // This node was bootstrapped meanwhile, but has greeted as one without a cluster.
            return Ended::Regreet;
        }
        let answer = self.context.identity.read().classify(&hello);
        self.context.gate.note(self.peer, answer);
        let relation = match self.context.identity.read().judge(&hello) {
            Ok(relation) => relation,
            Err(reason) => return Ended::Refused(format!("this node refused the connection: {reason}")),
        };
        if self.context.presence.is_copy(&hello) {
            return Ended::Refused(format!("a copy of node {} answers at this address; stop it", self.peer));
        }
        self.missing_since = None;
        self.route.worked();
        (self.context.on_greeting)(&hello, Some(&self.address));
        let unanswered = unanswered(self.context.clone(), self.peer, relation);
        let ended = async {
            match relation {
                Relation::Members => self.send_messages(&mut stream, &hello, expected.is_none(), was_brief).await,
                Relation::PeerEmpty => self.hand_over(&mut stream).await,
                Relation::BothEmpty => {
                    self.greeted = Some((hello.from, Instant::now()));
                    self.context.tell(PeerEvent::Empty { peer: hello.from }).await;
                    wait_for_change(&mut stream, &mut founded).await
                }
                Relation::PeerBootstrapped => wait_for_change(&mut stream, &mut founded).await,
            }
        };
        tokio::select! {
            ended = ended => ended,
            never = unanswered => match never {},
        }
    }

    /// Connects and exchanges greetings. Also returns the cluster in this node's greeting.
    async fn greet(&self) -> Result<(Framed<AnyStream, FrameCodec>, Hello, Option<[u8; 32]>), Ended> {
        let stream =
            self.context.transport.connect(&self.address).await.map_err(|error| ungreeted(error.into(), &[]))?;
        let mut stream = Framed::new(stream, FrameCodec::greeting());
        let hello = self.context.identity.read().hello(self.peer);
        let greeted_as = hello.cluster;
        stream.send(Frame::Hello(hello)).await.map_err(Ended::Failed)?;
        match stream.next().await {
            Some(Ok(Frame::Hello(hello))) if hello.from.id == self.peer => Ok((stream, hello, greeted_as)),
            Some(Ok(Frame::Hello(hello))) => {
                Err(Ended::Refused(format!("{} is node {}; check --peers", self.address, hello.from.id)))
            }
            Some(Ok(Frame::Refused(reason))) => Err(Ended::Refused(reason)),
            Some(Ok(_)) => Err(Ended::Refused("it did not reply with a handshake".to_owned())),
            Some(Err(error)) => Err(ungreeted(error, stream.read_buffer())),
            None => Err(Ended::Closed),
        }
    }

    async fn send_messages(
        &mut self,
        stream: &mut Framed<AnyStream, FrameCodec>,
        hello: &Hello,
        is_listed: bool,
        was_brief: bool,
    ) -> Ended {
        while self.frames.try_recv().is_ok() {}
        let peer = hello.from;
        let connection = self.context.connections.fetch_add(1, Ordering::Relaxed) + 1;
        self.greeted = Some((peer, Instant::now()));
        self.log_connected(peer, is_listed, was_brief);
        self.context.presence.answers(hello, connection);
        self.context.tell(PeerEvent::Connected { peer, connection, level_max: hello.version_max }).await;
        if stream.get_ref().silences.is_some() {
            self.context.tell(PeerEvent::Monitored { peer }).await;
        }
        let mut heard = self.heard.clone();
        let address = self.address.clone();
        let ended = tokio::select! {
            ended = self.pump(stream, hello.version_max) => ended,
            () = has_moved(&mut heard, &address), if !is_listed => Ended::Regreet,
        };
        if is_listed {
            // The listed address works, so the announced one is not needed.
            self.heard.mark_unchanged();
        }
        self.context.presence.ended(self.peer, connection);
        ended
    }

    /// Sends queued messages, as long as the peer supports the cluster's feature level. Between
    /// them it sends the long ones in pieces.
    async fn pump(&mut self, stream: &mut Framed<AnyStream, FrameCodec>, level_max: u16) -> Ended {
        let mut batch = Vec::with_capacity(FLUSH_FRAMES);
        let mut long = LongMessages::default();
        // The bypass does not check the level, so the peer must support every level of this node.
        let inlet = stream.get_mut().inlet.take().filter(|_| level_max >= *self.context.identity.read().levels.end());
        loop {
            let bypass = inlet.as_ref().map(|inlet| self.bypass.open(inlet, &self.frames));
            tokio::select! {
                count = self.frames.recv_many(&mut batch, FLUSH_FRAMES) => {
                    if count == 0 {
                        return Ended::Closed;
                    }
                    if level_max < *self.context.identity.read().levels.start() {
                        return Ended::Regreet;
                    }
                    long.take_from(&mut batch);
                }
                frame = stream.next() => return ended_by(frame),
                () = std::future::ready(()), if !long.is_empty() => {}
            }
            drop(bypass);
            batch.extend(long.next_piece());
            if let Err(error) = send_frames(stream, batch.drain(..), self.context.patience).await {
                return Ended::Failed(error);
            }
        }
    }
}

/// The end of a connection that has failed before the peer's greeting.
fn ungreeted(error: WireError, received: &[u8]) -> Ended {
    let of_transport = if let WireError::Io(error) = &error { Mismatch::of(error) } else { None };
    match of_transport.or(Mismatch::in_greeting(received)) {
        Some(mismatch) => Ended::Mismatched(mismatch),
        None => match error {
            // One end has refused the other's certificate, which does not mend itself.
            WireError::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
                Ended::Refused(format!("the TLS handshake failed: {error}"))
            }
            error => Ended::Failed(error),
        },
    }
}

/// The reason for the status of the peer.
fn problem_of(ended: &Ended) -> Option<PeerProblem> {
    let reason = match ended {
        Ended::Regreet | Ended::Founded => return None,
        Ended::Refused(reason) => return Some(PeerProblem::Refused { reason: reason.clone() }),
        Ended::Mismatched(mismatch) => return Some(PeerProblem::Refused { reason: mismatch.to_string() }),
        Ended::Failed(error) => error.to_string(),
        Ended::Closed => "the peer closed the connection".to_owned(),
        Ended::NotTheMember(other) => format!("node {other} answers at its address"),
    };
    Some(PeerProblem::Unreachable { reason })
}

/// The bootstrap record.
impl Dialer {
    async fn hand_over(&self, stream: &mut Framed<AnyStream, FrameCodec>) -> Ended {
        let record = self.context.identity.read().bootstrap.as_ref().map(|record| record.encode());
        let record = record.expect("only a founded node finds its peer empty");
        match stream.send(Frame::Found(record)).await {
            Ok(()) => Ended::Founded,
            Err(error) => Ended::Failed(error),
        }
    }
}

/// Log lines. It is normal that a peer starts, stops and returns. A peer that stays away or refuses
/// this node causes a warning.
impl Dialer {
    /// After a brief connection, the next one is not logged: a peer that keeps closing connections
    /// would fill the log. The first one at an announced address always is.
    fn log_connected(&mut self, peer: Member, is_listed: bool, was_brief: bool) {
        let is_first_move = !is_listed && !std::mem::replace(&mut self.has_logged_move, true);
        if was_brief && !is_first_move && self.interruptions.note(&format!("connected at {}", self.address)).is_none() {
            return;
        }
        if is_listed {
            info!(%peer, "connected");
        } else {
            info!(
                %peer, address = self.address,
                "connected at the peer's advertised address; its configured addresses do not work. To store the new \
                 address on all nodes, run: kv-node member add {}={}", self.peer, self.address
            );
        }
    }

    fn log_ended(&mut self, how: &str) {
        if let Some(repeats) = self.interruptions.note("connection closed") {
            info!(peer = %self.peer, how, repeats, "connection lost; reconnecting");
        }
    }

    fn log_refused(&mut self, reason: &str) {
        let Some(repeats) = self.refusals.note(reason) else { return };
        if waits_to_be_let_in(reason) {
            info!(peer = %self.peer, address = self.address, reason, repeats, "waiting to be added to the cluster");
        } else {
            warn!(peer = %self.peer, address = self.address, repeats, "no connection: refused by the peer: {reason}");
        }
    }

    fn log_mismatch(&mut self, mismatch: Mismatch) {
        if let Some(repeats) = self.refusals.note(&mismatch.to_string()) {
            warn!(peer = %self.peer, address = self.address, repeats, "no connection: {mismatch}");
        }
    }

    fn log_missing(&mut self, problem: &str) {
        let since = *self.missing_since.get_or_insert_with(Instant::now);
        let is_lasting = since.elapsed() >= MISSING_AFTER;
        let Some(repeats) = self.interruptions.note(&format!("{is_lasting} {problem}")) else { return };
        if is_lasting {
            let seconds = since.elapsed().as_secs();
            warn!(peer = %self.peer, address = self.address, repeats, "no connection for {seconds} s: {problem}");
        } else {
            info!(peer = %self.peer, address = self.address, repeats, "not connected yet: {problem}");
        }
    }
}

/// Returns when the peer has announced another address.
async fn has_moved(heard: &mut watch::Receiver<Option<Announced>>, address: &str) {
    let is_elsewhere = |heard: &Option<Announced>| heard.as_ref().is_some_and(|heard| heard.address != address);
    if heard.wait_for(is_elsewhere).await.is_err() {
        // The link was dropped, which also ends the connection.
        std::future::pending::<()>().await;
    }
}

/// Logs a warning while a connected peer has not dialed this node: the peer then gets no answers,
/// or dials another address.
async fn unanswered(context: Arc<Context>, peer: NodeId, relation: Relation) -> Infallible {
    loop {
        sleep(ANSWERED_AFTER).await;
        if context.presence.has_dialed(peer) {
            context.presence.until_hung_up(peer).await;
            continue;
        }
        let (me, address) = {
            let identity = context.identity.read();
            (identity.me.id, identity.peer_address.clone())
        };
        let help = match relation {
            Relation::BothEmpty => "compare the addresses in the peer lists".to_owned(),
            Relation::PeerBootstrapped => format!(
                "it may have another address for node {me}, or another process is running as node {me}. If this is the \
                 only one and its address is {address}, run: kv-node member add {me}={address}"
            ),
            Relation::Members | Relation::PeerEmpty => format!(
                "it may have another address for node {me}. If {address} is correct and this node was not removed, \
                 run: kv-node member add {me}={address}"
            ),
        };
        if let Some(repeats) = context.problems.note(Some(peer), &help) {
            warn!(%peer, repeats, "this node can reach the peer, but the peer does not connect to this node: {help}");
        }
    }
}

async fn wait_for_change<S>(stream: &mut Framed<S, FrameCodec>, founded: &mut watch::Receiver<bool>) -> Ended
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    tokio::select! {
        _ = founded.changed() => Ended::Regreet,
        frame = stream.next() => ended_by(frame),
    }
}

/// After its greeting, the accepting side sends nothing except a refusal.
fn ended_by(frame: Option<Result<Frame, WireError>>) -> Ended {
    match frame {
        None => Ended::Closed,
        Some(Ok(Frame::Refused(reason))) => Ended::Refused(reason),
        Some(Ok(_)) => Ended::Refused("it sent an unexpected frame".to_owned()),
        Some(Err(error)) => Ended::Failed(error),
    }
}
