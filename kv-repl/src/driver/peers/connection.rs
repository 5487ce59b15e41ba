//! Connections between nodes: their shared parts, and the accepting side. `dialer` is the dialing
//! side.
//!
//! Each node dials every other one, and sends only on the connections that it dialed. It receives
//! on connections that the others dialed. So a connection has one sender, needs no multiplexing,
//! and can fail without the other direction. The dialing node greets first. The accepting node
//! answers with its own greeting, or with a refusal that says what to do. Messages may be lost with
//! their connection: the core expects that.
//!
//! A connection for both directions would need a rule for which node dials, and another for which
//! of two simultaneous connections survives. The price is two sockets for each pair of nodes. An
//! acknowledgement returns on the other connection, so it carries the number of the one that it
//! answers.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt};
use parking_lot::RwLock;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::Framed;
use tracing::{debug, info, warn};

use super::bypass::Bypass;
use super::dialer::dial;
use super::gate::Gate;
use super::handshake::{Identity, Relation, waits_to_be_let_in};
use super::presence::Presence;
use super::problems::PeerProblems;
use super::route::Announced;
use super::tasks::Tasks;
use crate::codec::pieces::Joined;
use crate::codec::{Frame, FrameCodec, Hello, WireError};
use crate::driver::state::members::DesiredMembers;
use crate::driver::status::PeerProblem;
use crate::message::Message;
use crate::transport::any::{AnyStream, AnyTransport};
use crate::transport::mismatch::Mismatch;
use crate::types::{Member, NodeId};

/// The time limit for connecting and greeting.
pub(crate) const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// The first pause after a failed connection. `dialer` makes later ones longer.
pub(crate) const REDIAL_WAIT: Duration = Duration::from_millis(20);
/// Most accepted connections from peers that have not greeted yet, or are empty nodes.
const STRANGERS_MAX: usize = 64;
/// How long a restarted node may look like a copy of itself, until its old connection has ended.
const RESTART_TIME: Duration = Duration::from_secs(1);
/// Well below the shortest time after which a silent leader is replaced.
const PART_INTERVAL: Duration = Duration::from_millis(25);

/// An event on a connection.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A message for the core.
    Message { from: Member, message: Message },
    /// A long frame from this peer is arriving. Its heartbeats wait behind that.
    Receiving { peer: Member },
    /// The connection to this peer is open. The peer supports protocol versions up to `level_max`.
    Connected { peer: Member, connection: u64, level_max: u16 },
    /// The connection to this peer, which was just reported, is monitored: see `raft::quiet`.
    Monitored { peer: Member },
    /// A monitored connection from this peer has fallen silent, or has ended.
    Silent { peer: Member },
    /// The connection to this peer has ended.
    Disconnected { peer: Member },
    /// This node could not connect to this peer.
    Unreachable { peer: NodeId },
    /// A peer has greeted, and has announced this address.
    Greeted { peer: Greeting, address: String },
    /// The peer has no cluster yet, like this node.
    Empty { peer: Member },
    /// A peer has sent the bootstrap record.
    Found { from: Member, record: Bytes },
}

/// The greeting of a peer that has dialed this node.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub(crate) member: Member,
    /// Whether it has no bootstrap record: it is new, or has lost its disk.
    pub(crate) is_empty: bool,
    pub(crate) client_address: String,
    /// Takes the reason if the peer has to be refused.
    pub(crate) refusal: oneshot::Sender<String>,
}

/// Called with each peer's greeting, and with the address if this node dialed the peer.
pub(crate) type OnGreeting = Box<dyn Fn(&Hello, Option<&str>) + Send + Sync>;

/// Called when this node and a peer have no connection, with the reason.
pub(crate) type OnProblem = Box<dyn Fn(NodeId, PeerProblem) + Send + Sync>;

/// The data that all connections share.
pub(crate) struct Context {
    pub(crate) transport: AnyTransport,
    pub(crate) identity: RwLock<Identity>,
    /// Becomes true when the bootstrap record is stored. All connections then greet again.
    pub(crate) founded: watch::Sender<bool>,
    pub(crate) events: mpsc::Sender<PeerEvent>,
    /// Notified when a peer greets: peers that could not be reached may be available now.
    pub(crate) arrivals: Notify,
    /// Called for peers that count as members. The core judges the peers that dial a bootstrapped
    /// node.
    pub(crate) on_greeting: OnGreeting,
    pub(crate) on_problem: OnProblem,
    pub(crate) gate: Arc<Gate>,
    pub(crate) presence: Presence,
    pub(crate) problems: PeerProblems,
    /// How long a peer may take to receive a mebibyte.
    pub(crate) patience: Duration,
    /// The number of the last connection. Numbers ascend over all peers.
    pub(crate) connections: AtomicU64,
    /// All tasks that hold this context.
    pub(crate) tasks: Arc<Tasks>,
}

/// The peers of a running node, which can change.
pub(crate) trait PeerSet: Send + Sync {
    /// Dials a peer at these addresses in turn, until the link is dropped.
    fn dial(&self, peer: NodeId, addresses: Vec<String>) -> Link;

    /// Sets the desired members. A requested member may connect even if it is empty; a removed one
    /// may not.
    fn set_members(&self, desired: &DesiredMembers);

    /// Sets the feature level of the cluster. Peers that do not support it are refused.
    fn set_level(&self, level: u16);

    /// Runs a task for a peer, until the node ends. A panic in it stops the node.
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

impl Context {
    /// Queues an event. If the event loop has ended, the event is dropped.
    pub(super) async fn tell(&self, event: PeerEvent) {
        let _ = self.events.send(event).await;
    }
}

impl PeerSet for Arc<Context> {
    fn dial(&self, peer: NodeId, addresses: Vec<String>) -> Link {
        self.presence.forget_copy(peer);
        let (link, dialing) = dial(self.clone(), peer, addresses);
        self.tasks.spawn(dialing);
        link
    }

    fn set_members(&self, desired: &DesiredMembers) {
        self.identity.write().desired = desired.clone();
        desired.iter().filter(|(id, _)| desired.is_removed(*id)).for_each(|(id, _)| self.gate.forget(id));
    }

    fn set_level(&self, level: u16) {
        let mut identity = self.identity.write();
        identity.levels = level..=*identity.levels.end();
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.tasks.spawn(task);
    }
}

/// The sending side of the connections to one peer.
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    pub(crate) addresses: Vec<String>,
    /// The number of the last connection before this link. All connections of this link have
    /// greater ones.
    pub(crate) since: u64,
    pub(crate) queue: mpsc::Sender<Frame>,
    pub(super) bypass: Arc<Bypass>,
    pub(crate) announced: watch::Sender<Option<Announced>>,
}

impl Link {
    /// A link without a connection, and the queue of frames sent on it.
    #[cfg(feature = "testing")]
    pub(crate) fn to(peer: NodeId, addresses: Vec<String>) -> (Link, mpsc::Receiver<Frame>) {
        let (queue, frames) = mpsc::channel(crate::driver::peers::dialer::QUEUE_FRAMES);
        (Link { peer, addresses, since: 0, queue, bypass: Arc::default(), announced: watch::Sender::new(None) }, frames)
    }

    /// The peer has announced this address. It is dialed there if its other addresses fail.
    pub(crate) fn announce(&self, member: Member, address: &str) {
        self.announced.send_replace(Some(Announced { member, address: address.to_owned() }));
    }

    /// Queues a message. Returns false if the queue is full and the message is lost.
    pub(crate) fn send(&self, message: Message) -> bool {
        self.bypass.send(&self.queue, message)
    }

    /// For other threads. This does not keep the link alive.
    pub(crate) fn downgrade(&self) -> WeakLink {
        WeakLink { queue: self.queue.downgrade(), bypass: self.bypass.clone() }
    }
}

/// Sends on a [`Link`] until that is dropped.
pub(crate) struct WeakLink {
    queue: mpsc::WeakSender<Frame>,
    bypass: Arc<Bypass>,
}

impl WeakLink {
    /// Queues a message. Returns false if the link is gone or its queue is full: then the message
    /// is lost.
    pub(crate) fn send(&self, message: Message) -> bool {
        self.queue.upgrade().is_some_and(|queue| self.bypass.send(&queue, message))
    }
}

/// Accepts connections from peers.
pub(crate) async fn accept(context: Arc<Context>) {
    let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
    for number in 0.. {
        match context.transport.accept().await {
            Ok(stream) => {
                let Ok(stranger) = strangers.clone().try_acquire_owned() else {
                    log_problem(&context, None, "dropped: too many pending handshakes");
                    continue;
                };
                let serving = context.clone();
                context.tasks.spawn(async move { serve(&serving, stream, number, stranger).await });
            }
            Err(error) => {
                log_problem(&context, None, &format!("not accepted: {error}"));
                sleep(REDIAL_WAIT).await;
            }
        }
    }
}

async fn serve(context: &Context, stream: AnyStream, number: u64, stranger: OwnedSemaphorePermit) {
    let mut stream = Framed::new(stream, FrameCodec::greeting());
    let greeted = match timeout(GREETING_TIMEOUT, stream.next()).await {
        Ok(Some(Ok(Frame::Hello(hello)))) => Ok(hello),
        Ok(Some(Ok(_))) => Err("the first frame must be a handshake".to_owned()),
        Ok(Some(Err(error))) => match (Mismatch::in_greeting(stream.read_buffer()), end_with(error)) {
            (Some(mismatch), _) => Err(mismatch.to_string()),
            (None, Ok(())) => return,
            (None, Err(reason)) => Err(reason),
        },
        Ok(None) | Err(_) => return,
    };
    let hello = match greeted {
        Ok(hello) => hello,
        Err(reason) => return refuse(context, &mut stream, None, &reason).await,
    };
    let from = hello.from;
    let relation = match judge(context, &hello).await {
        Ok(relation) => relation,
        Err(reason) => {
            let other_peers = context.identity.read().other_peers(&hello);
            other_peers.into_iter().for_each(|problem| (context.on_problem)(from.id, problem));
            return refuse(context, &mut stream, Some(from.id), &reason).await;
        }
    };
    context.arrivals.notify_waiters();
    let answer = context.identity.write().answer(from, number);
    if stream.send(Frame::Hello(answer)).await.is_err() {
        return;
    }
    let _incoming = context.presence.dialed_by(from.id);
    let (refusal, refused) = oneshot::channel();
    if matches!(relation, Relation::Members | Relation::PeerEmpty) {
        let is_empty = relation == Relation::PeerEmpty;
        let Hello { client_address, peer_address, .. } = hello;
        let peer = Greeting { member: from, is_empty, client_address, refusal };
        context.tell(PeerEvent::Greeted { peer, address: peer_address }).await;
    } else if !context.identity.read().is_waiting() {
        // A waiting node also answers peers that refuse it, and its status keeps their reason.
        (context.on_greeting)(&hello, None);
    }
    // A member no longer counts as a stranger; all others do.
    let _stranger = (relation != Relation::Members).then_some(stranger);
    stream.codec_mut().greeted();
    let silences = stream.get_mut().silences.take().filter(|_| relation == Relation::Members);
    let is_monitored = silences.is_some();
    let received = tokio::select! {
        biased;
        Ok(reason) = refused => Err(reason),
        received = receive(context, &mut stream, silences, from, relation) => received,
    };
    if is_monitored {
        context.tell(PeerEvent::Silent { peer: from }).await;
    }
    if let Err(reason) = received {
        refuse(context, &mut stream, Some(from.id), &reason).await;
    }
}

/// Waits until a connection falls silent. `None` if it is not monitored.
async fn next_silence(silences: Option<&mut watch::Receiver<()>>) -> Option<()> {
    silences?.changed().await.ok()
}

enum Arrival {
    /// `None` at the end of the connection.
    Frame(Option<Result<Frame, WireError>>),
    /// More of a frame that has been arriving for [`PART_INTERVAL`].
    Part,
}

/// Cancel safe.
async fn next_arrival(stream: &mut Framed<AnyStream, FrameCodec>) -> Arrival {
    let mut since = None;
    let mut bytes = stream.read_buffer().len();
    poll_fn(|context| {
        if let Poll::Ready(frame) = stream.poll_next_unpin(context) {
            return Poll::Ready(Arrival::Frame(frame));
        }
        let has_grown = std::mem::replace(&mut bytes, stream.read_buffer().len()) < bytes;
        let is_long = bytes > 0 && since.get_or_insert_with(Instant::now).elapsed() >= PART_INTERVAL;
        if has_grown && is_long { Poll::Ready(Arrival::Part) } else { Poll::Pending }
    })
    .await
}

/// Passes on the frames of a peer until the connection ends. An error is the reason to refuse the
/// peer.
async fn receive(
    context: &Context,
    stream: &mut Framed<AnyStream, FrameCodec>,
    mut silences: Option<watch::Receiver<()>>,
    from: Member,
    relation: Relation,
) -> Result<(), String> {
    let mut joined = Joined::default();
    loop {
        let frame = tokio::select! {
            // A silence is reported after the frames that came before it: one of them could make
            // a follower quiet again.
            biased;
            arrival = next_arrival(stream) => match arrival {
                Arrival::Frame(frame) => frame,
                Arrival::Part if relation != Relation::Members => continue,
                Arrival::Part => {
                    context.tell(PeerEvent::Receiving { peer: from }).await;
                    continue;
                }
            },
            Some(()) = next_silence(silences.as_mut()) => {
                context.tell(PeerEvent::Silent { peer: from }).await;
                continue;
            }
        };
        let Some(frame) = frame else { break };
        let event = match (frame, relation) {
            (Ok(Frame::Message(message)), Relation::Members) => PeerEvent::Message { from, message },
            (Ok(Frame::Piece { is_last, data }), Relation::Members) => match joined.add(is_last, &data) {
                Ok(Some(message)) => PeerEvent::Message { from, message },
                Ok(None) => continue,
                Err(error) => return end_with(error),
            },
            (Ok(Frame::Found(record)), Relation::PeerBootstrapped) => PeerEvent::Found { from, record },
            (Ok(_), _) => return Err("unexpected frame".to_owned()),
            (Err(error), _) => return end_with(error),
        };
        if context.events.send(event).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The end of a connection is normal. A malformed frame is an error that the peer is told.
fn end_with(error: WireError) -> Result<(), String> {
    match error {
        WireError::Io(error) => debug!(%error, "a connection to the peer port was closed"),
        error => return Err(error.to_string()),
    }
    Ok(())
}

/// Decides whether to accept a peer that greets. The error is shown in the peer's log.
async fn judge(context: &Context, hello: &Hello) -> Result<Relation, String> {
    let relation = context.identity.read().judge(hello)?;
    if context.presence.is_copy(hello) {
        sleep(RESTART_TIME).await;
        if context.presence.is_copy(hello) {
            return Err(format!(
                "node {id} is already running with the same data, so this node is a copy. Stop it: two nodes with one \
                 identity can lose acknowledged writes. To run both, start this one with an empty directory and a \
                 unique id",
                id = hello.from.id
            ));
        }
    }
    Ok(relation)
}

async fn refuse(context: &Context, stream: &mut Framed<AnyStream, FrameCodec>, from: Option<NodeId>, reason: &str) {
    log_problem(context, from, &format!("refused: {reason}"));
    // The peer may have closed the connection.
    let _ = stream.send(Frame::Refused(reason.to_owned())).await;
}

/// Logs a problem with a connection to the peer port. The number of lines is limited, because a
/// peer may retry for ever.
fn log_problem(context: &Context, from: Option<NodeId>, problem: &str) {
    let Some(repeats) = context.problems.note(from, problem) else { return };
    let from = from.map(NodeId::get);
    if waits_to_be_let_in(problem) {
        info!(from, repeats, "a connection to the peer port was {problem}");
    } else {
        warn!(from, repeats, "a connection to the peer port was {problem}");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, DuplexStream};

    use super::*;
    use crate::driver::peers::gate::{Answers, Phase};
    use crate::driver::state::bootstrap::BootstrapRecord;
    use crate::message::{Call, Forward, Proposal, TimeoutNow};
    use crate::transport::Transport;
    use crate::transport::memory::MemoryNetwork;
    use crate::types::{Configuration, Incarnation, Term, kind};

    /// Each connection is a pipe, and the test holds the other end.
    struct Pipes(mpsc::Sender<DuplexStream>);

    impl Transport for Pipes {
        type Stream = DuplexStream;

        async fn connect(&self, _address: &str) -> std::io::Result<DuplexStream> {
            let (near, far) = tokio::io::duplex(1024);
            self.0.send(far).await.map_err(|_| std::io::ErrorKind::ConnectionRefused)?;
            Ok(near)
        }

        async fn accept(&self) -> std::io::Result<DuplexStream> {
            std::future::pending().await
        }
    }

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id))
    }

    fn identity(id: u64) -> Identity {
        let configuration = Configuration::new(vec![member(1), member(2)]);
        let bootstrap = Some(BootstrapRecord { configuration, secret: [7; 32] });
        let listed = vec![NodeId::new(1), NodeId::new(2)];
        Identity::new(member(id), listed, String::new(), bootstrap)
    }

    fn context(transport: impl Transport, events: mpsc::Sender<PeerEvent>) -> Arc<Context> {
        Arc::new(Context {
            transport: AnyTransport::new(transport),
            identity: RwLock::new(identity(1)),
            founded: watch::Sender::new(true),
            events,
            arrivals: Notify::new(),
            on_greeting: Box::new(|_, _| {}),
            on_problem: Box::new(|_, _| {}),
            gate: Arc::new(Gate::new(
                Answers::new(member(1).id, &[], Phase::Complete, false),
                &Configuration::default(),
            )),
            presence: Presence::default(),
            problems: PeerProblems::default(),
            patience: Duration::from_millis(100),
            connections: AtomicU64::new(0),
            tasks: Arc::default(),
        })
    }

    #[tokio::test]
    async fn a_peer_that_stops_reading_is_dialed_again() {
        let (far_sender, mut far_ends) = mpsc::channel(8);
        let (event_sender, mut events) = mpsc::channel(8);
        let context = context(Pipes(far_sender), event_sender);
        let (link, dialing) = dial(context.clone(), NodeId::new(2), vec!["two".to_owned()]);
        let dialing = tokio::spawn(dialing);
        let mut silent = Vec::new();
        for connection in 1..=2 {
            let mut far = Framed::new(far_ends.recv().await.expect("it dials"), FrameCodec::default());
            assert!(matches!(far.next().await, Some(Ok(Frame::Hello(_)))));
            far.send(Frame::Hello(identity(2).hello(NodeId::new(1)))).await.expect("it listens");
            let connected = events.recv().await;
            assert!(matches!(connected, Some(PeerEvent::Connected { connection: c, .. }) if c == connection));
            let proposals = vec![Proposal { kind: kind::COMMAND, payload: vec![0; 4096].into() }];
            assert!(link.send(Message::Forward(Forward { term: Term::new(1), proposals })));
            let ended = timeout(Duration::from_secs(60), events.recv()).await.expect("it gives up");
            assert!(matches!(ended, Some(PeerEvent::Disconnected { .. })));
            // It neither reads nor closes the connection.
            silent.push(far);
        }
        dialing.abort();
    }

    /// Dials node 2, and answers as that node. Returns the link and the far end of its connection.
    async fn connect(
        context: Arc<Context>,
        far_ends: &mut mpsc::Receiver<DuplexStream>,
        events: &mut mpsc::Receiver<PeerEvent>,
    ) -> (Link, Framed<DuplexStream, FrameCodec>) {
        let (link, dialing) = dial(context, NodeId::new(2), vec!["two".to_owned()]);
        tokio::spawn(dialing);

        let mut far = Framed::new(far_ends.recv().await.expect("it dials"), FrameCodec::default());
        assert!(matches!(far.next().await, Some(Ok(Frame::Hello(_)))));
        far.send(Frame::Hello(identity(2).hello(NodeId::new(1)))).await.expect("it listens");
        assert!(matches!(events.recv().await, Some(PeerEvent::Connected { .. })));
        (link, far)
    }

    /// A failover waits for this event.
    #[tokio::test(start_paused = true)]
    async fn a_dead_peer_is_reported_as_unreachable_at_once() {
        let (far_sender, mut far_ends) = mpsc::channel(8);
        let (event_sender, mut events) = mpsc::channel(8);
        let (_link, far) = connect(context(Pipes(far_sender), event_sender), &mut far_ends, &mut events).await;
        // The dialer pauses after a connection that was brief.
        sleep(Duration::from_secs(10)).await;

        let died_at = Instant::now();
        drop((far, far_ends));
        assert!(matches!(events.recv().await, Some(PeerEvent::Disconnected { .. })));
        assert!(matches!(events.recv().await, Some(PeerEvent::Unreachable { .. })));
        assert_eq!(died_at.elapsed(), Duration::ZERO);
    }

    /// So a long call delays no heartbeat.
    #[tokio::test(start_paused = true)]
    async fn a_short_message_overtakes_a_call_that_is_being_sent() {
        let (far_sender, mut far_ends) = mpsc::channel(8);
        let (event_sender, mut events) = mpsc::channel(8);
        let (link, mut far) = connect(context(Pipes(far_sender), event_sender), &mut far_ends, &mut events).await;

        assert!(link.send(Message::Call(Call { id: 1, request: vec![7; 16 << 20].into() })));
        assert!(matches!(far.next().await, Some(Ok(Frame::Piece { is_last: false, .. }))));

        assert!(link.send(Message::TimeoutNow(TimeoutNow { term: Term::new(1) })));
        loop {
            match far.next().await.expect("it is open").expect("a frame") {
                Frame::Message(Message::TimeoutNow(_)) => break,
                frame => assert!(matches!(frame, Frame::Piece { is_last: false, .. }), "the call has ended first"),
            }
        }
    }

    /// One connection too many is closed at once, not after the time limit for greetings. The clock
    /// moves only while all tasks wait.
    #[tokio::test(start_paused = true)]
    async fn connections_without_a_greeting_are_limited() {
        let network = MemoryNetwork::new();
        let (events, _events) = mpsc::channel(8);
        let context = context(network.transport("one"), events);
        let accepting = tokio::spawn(accept(context.clone()));
        let caller = network.transport("two");
        let mut silent = Vec::new();
        for _ in 0..STRANGERS_MAX {
            silent.push(caller.connect("one").await.expect("it listens"));
        }
        let mut refused = caller.connect("one").await.expect("it listens");
        let read = timeout(GREETING_TIMEOUT / 2, refused.read_u8()).await.expect("closed at once");
        assert!(read.is_err(), "nothing was sent");
        accepting.abort();
        context.tasks.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_silence_does_not_overtake_frames_that_wait_for_the_event_loop() {
        let (network, (event_sender, mut events)) = (MemoryNetwork::new(), mpsc::channel(1));
        let context = context(network.transport("one"), event_sender);
        let far = network.transport("two").connect("one").await.expect("it listens");
        let near = context.transport.accept().await.expect("it was dialed");
        let (mut far, mut near) = (Framed::new(far, FrameCodec::default()), Framed::new(near, FrameCodec::default()));
        for _ in 0..3 {
            let proposals = vec![Proposal { kind: kind::COMMAND, payload: vec![0; 64].into() }];
            far.send(Frame::Message(Message::Forward(Forward { term: Term::new(1), proposals }))).await.expect("sent");
        }
        let (silence, silences) = watch::channel(());
        silence.send_replace(());
        let receiving =
            tokio::spawn(
                async move { receive(&context, &mut near, Some(silences), member(2), Relation::Members).await },
            );
        for _ in 0..3 {
            assert!(matches!(events.recv().await, Some(PeerEvent::Message { .. })));
        }
        assert!(matches!(events.recv().await, Some(PeerEvent::Silent { .. })));
        receiving.abort();
    }
}
