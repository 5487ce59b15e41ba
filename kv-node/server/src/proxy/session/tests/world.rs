//! Three nodes and a proxy in one thread, with a wire between them that fails at a chosen frame.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, join_all};
use kv_node_proxy::frame::{ClientHello, Hello, ToNode, ToProxy};
use kv_node_proxy::{Arrival, Connected, Dialer, Options, Proxy};
use kv_repl::testing::MemoryLog;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::unstable::{ReplicaConfigExt, ReplicatedStoreExt};
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore, Role};
use kv_store::{Outcome, Store};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::monitor::counters::increment;
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{About, NodeOptions, ShardOptions};
use crate::replication::backend::Backend;
use crate::replication::backend::testing::PATIENCE;
use crate::session;

const MEMBERS: [(u64, &str); 3] = [(1, "0"), (2, "1"), (3, "2")];
const PIPE_BYTES: usize = 1 << 20;
/// The least length of a client's hello. That of discovery is shorter.
const CLIENT_HELLO_BYTES: usize = 48;

/// What happens at a frame. In each case, the proxy loses the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The frame is lost.
    Lost,
    /// The frame arrives, and the node does not notice that the link is gone.
    Unnoticed,
    /// The frame is lost, and the node does not notice that the link is gone.
    LostUnnoticed,
    /// The frame is lost, and another node becomes the leader.
    NewTerm,
    /// The frame is lost, and the next leader has no earlier notes and messages.
    FreshLeader,
    /// The frame is lost, and no node has any earlier notes and messages.
    AllFresh,
    /// Another node becomes the leader. Then the frame still arrives.
    Late,
}

/// When a fault happens.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    /// At the frame after so many further ones.
    After(usize),
    /// At the first input of the next link, which has got a new token by then.
    NextInput,
    /// At the next frame with bytes for the client.
    NextReply,
    /// At the next frame that closes a client.
    NextClose,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Arc<Node>>,
    replicas: Vec<Replica<Store>>,
    /// The faults that have not happened yet, the next one first.
    pub(super) faults: Mutex<Vec<(Moment, Fault)>>,
    /// What an operator sends during the next fault.
    pub(super) meanwhile: Mutex<&'static str>,
    /// The ops that are logged during the next fault.
    pub(super) ops_meanwhile: Mutex<Vec<Bytes>>,
    /// The reasons for closed clients that have reached the proxy.
    pub(super) close_reasons: Mutex<Vec<String>>,
    network: MemoryNetwork,
    /// The wires of clients' links.
    wires: Mutex<JoinSet<()>>,
    _dir: TempDir,
}

pub(super) struct World {
    pub(super) cluster: Arc<Cluster>,
    pub(super) proxy: Arc<Proxy>,
    _background: JoinSet<()>,
}

impl World {
    pub(super) async fn start() -> World {
        World::start_as(None).await
    }

    /// The nodes of a `shard` do none of its work, so only the test changes its slots.
    pub(super) async fn start_as(shard: Option<ShardOptions>) -> World {
        World::start_with(shard, |_| {}).await
    }

    /// Each node keeps so many bytes of results.
    pub(super) async fn start_keeping(bytes_max: usize) -> World {
        World::start_with(None, |config| *config.notes_bytes_max_mut() = bytes_max).await
    }

    async fn start_with(shard: Option<ShardOptions>, configure: impl Fn(&mut ReplicaConfig)) -> World {
        let (dir, network) = (tempfile::tempdir().expect("a directory"), MemoryNetwork::new());
        let transports = MEMBERS.map(|(_, address)| network.transport(address));
        let replicas = join_all(MEMBERS.into_iter().zip(transports).map(|((id, address), transport)| {
            let mut config = ReplicaConfig::new(id, dir.path().join(address), MEMBERS);
            // The switch would lock the log at a moment that no test controls.
            config.uses_fast_hash = false;
            config.raft.fast_failover = false;
            // A busy machine must not cause an election.
            config.raft.election_timeout_min = Duration::from_millis(2500);
            config.raft.election_timeout_max = Duration::from_millis(3500);
            (config.write_timeout, config.read_timeout) = (PATIENCE, PATIENCE);
            configure(&mut config);
            Replica::<Store>::start(config, MemoryLog::default(), transport)
        }));
        let replicas: Vec<_> = replicas.await.into_iter().map(|replica| replica.expect("it starts")).collect();

        let mut background = JoinSet::new();
        let mut nodes = Vec::new();
        for (replica, (_, address)) in replicas.iter().zip(MEMBERS) {
            replica.wait_ready(PATIENCE).await.expect("it gets ready");
            let about = About { client_address: address.into(), peer_address: address.into(), dir: dir.path().into() };
            let options = NodeOptions { script_time_max: PATIENCE, ..NodeOptions::default() };
            let options = NodeOptions { shard: shard.clone(), ..options };
            let node = Node::with_options(Arc::new(replica.clone()), about, options);
            if let Some(shards) = &node.shards {
                shards.skip_check_in();
            }
            until(|| replica.level() == Store::LEVEL_MAX).await;
            background.spawn(Arc::clone(&node).serve_in_background());
            nodes.push(node);
        }

        let (faults, meanwhile, ops_meanwhile, close_reasons, wires) = Default::default();
        let cluster = Arc::new(Cluster {
            nodes,
            replicas,
            faults,
            meanwhile,
            ops_meanwhile,
            close_reasons,
            network,
            wires,
            _dir: dir,
        });
        let addresses = MEMBERS.map(|(_, address)| address.to_owned()).into();
        let options = Options {
            addresses,
            pause_max: PATIENCE,
            buffer_bytes_max: usize::MAX,
            clients_count_max: usize::MAX,
            serves_shards: shard.is_some(),
        };
        let proxy = Proxy::new(options, Wires(Arc::clone(&cluster)));
        background.spawn(Arc::clone(&proxy).run());
        World { cluster, proxy, _background: background }
    }

    /// A client behind the proxy.
    pub(super) fn proxied(&self) -> Connection {
        let (near, far) = duplex(PIPE_BYTES);
        let ports_host = self.cluster.nodes[0].shards.as_ref().map(|_| Ipv4Addr::LOCALHOST.into());
        tokio::spawn(Arc::clone(&self.proxy).serve(Box::new(far), Arrival { ports_host, ..Arrival::default() }));
        Connection(near)
    }

    /// A client of the first node.
    pub(super) fn direct(&self) -> Connection {
        Connection(connect(&self.cluster.nodes[0]))
    }

    /// Waits until no node has a link of a client any more.
    pub(super) async fn await_wires(&self) {
        let wires = std::mem::take(&mut *self.cluster.wires.lock());
        timeout(PATIENCE, wires.join_all()).await.expect("all links end");
    }

    pub(super) async fn stop(self) {
        join_all(self.cluster.replicas.iter().map(Replica::shutdown)).await;
    }
}

struct Wires(Arc<Cluster>);

impl Dialer for Wires {
    fn dial<'a>(&'a self, address: &'a str, _: Option<SocketAddr>) -> BoxFuture<'a, io::Result<Connected>> {
        let cluster = Arc::clone(&self.0);
        let mut node = connect(&cluster.nodes[address.parse::<usize>().expect("a number")]);
        let (near, mut proxy) = duplex(PIPE_BYTES);
        tokio::spawn(async move {
            let mut hello = Vec::with_capacity(2 * CLIENT_HELLO_BYTES);
            if proxy.read_buf(&mut hello).await.is_err() || node.write_all(&hello).await.is_err() {
                return;
            }
            if hello.len() >= CLIENT_HELLO_BYTES {
                cluster.wires.lock().spawn(Arc::clone(&cluster).carry(proxy, node));
            } else {
                let _ = tokio::io::copy_bidirectional(&mut proxy, &mut node).await;
            }
        });
        Box::pin(async { Ok(Connected { stream: Box::new(near), endpoint: None }) })
    }
}

impl Cluster {
    async fn leader(&self) -> &Replica<Store> {
        let leader = || self.replicas.iter().find(|replica| replica.summary().role == Role::Leader);
        until(|| leader().is_some()).await;
        leader().expect("there is one")
    }

    /// Makes the followers, and maybe the leader, forget what a checkpoint does not have.
    async fn forget(&self, includes_leader: bool) {
        let leader = self.leader().await;
        for replica in self.replicas.iter().filter(|one| includes_leader || !std::ptr::eq(*one, leader)) {
            Backend::barrier(replica).await.expect("it has a quorum");
            ReplicatedStore::from(replica.clone()).forget_messages_and_notes();
        }
    }

    /// Makes another node the leader.
    pub(super) async fn change_leader(&self) {
        let old = self.leader().await;
        let term = old.summary().term;
        while Backend::transfer_leadership(old, None).await.is_err() && old.summary().term == term {
            sleep(Duration::from_millis(10)).await;
        }
        until(|| self.replicas.iter().all(|one| one.summary().term > term && one.summary().leader.is_some())).await;
    }

    /// Cuts a node off from the others.
    pub(super) fn isolate(&self, node: &Node) {
        for (_, other) in MEMBERS {
            self.network.cut(&node.about.peer_address, other);
        }
    }

    /// The fault at the next frame, if one is due.
    fn fault_at(&self, is_input: bool, is_reply: bool, is_close: bool) -> Option<Fault> {
        let faults = &mut *self.faults.lock();
        match faults.first_mut()? {
            (Moment::After(count @ 1..), _) => *count -= 1,
            (Moment::NextInput, _) if !is_input => {}
            (Moment::NextReply, _) if !is_reply => {}
            (Moment::NextClose, _) if !is_close => {}
            _ => return Some(faults.remove(0).1),
        }
        None
    }

    /// Returns when all nodes have applied these ops, and know the rules after them.
    pub(super) async fn log(&self, ops: Vec<Bytes>) {
        for op in ops {
            let rules = self.nodes[0].access.fetch_rules().await.version;
            assert_eq!(self.nodes[0].replication.submit(vec![op], rules).await, [Ok(Outcome::Done)]);
            for node in &self.nodes {
                node.access.fetch_rules().await;
            }
        }
    }

    async fn act_meanwhile(&self) {
        let ops = std::mem::take(&mut *self.ops_meanwhile.lock());
        self.log(ops).await;
        let requests = std::mem::take(&mut *self.meanwhile.lock());
        if !requests.is_empty() {
            Connection(connect(&self.nodes[0])).ask(requests).await;
        }
    }

    /// Carries the frames of one link, until it ends or fails.
    async fn carry(self: Arc<Cluster>, mut proxy: DuplexStream, mut node: DuplexStream) {
        let (mut up, mut down) = (BytesMut::new(), BytesMut::new());
        let mut is_sending = true;
        loop {
            let (is_up, is_input, frame) = if let Some((frame, length)) = ToNode::decode(&up, usize::MAX).unwrap() {
                (true, matches!(frame, ToNode::Input { .. }), up.split_to(length))
            } else if let Some(length) = whole_frame_bytes(&down) {
                (false, false, down.split_to(length))
            } else {
                tokio::select! {
                    read = proxy.read_buf(&mut up), if is_sending => if read.unwrap_or(0) == 0 {
                        is_sending = false;
                        let _ = node.shutdown().await;
                    },
                    read = node.read_buf(&mut down) => if read.unwrap_or(0) == 0 { return },
                }
                continue;
            };

            let head = if is_up { None } else { ToProxy::decode(&frame, usize::MAX).unwrap() };
            let is_reply = head.as_ref().is_some_and(|(_, head_bytes)| *head_bytes < frame.len());
            let reason = if let Some((ToProxy::Close(reason), _)) = head { Some(reason.to_owned()) } else { None };
            let fault = self.fault_at(is_input, is_reply, reason.is_some());
            if fault.is_none() {
                self.close_reasons.lock().extend(reason);
            } else {
                self.act_meanwhile().await;
            }
            if matches!(fault, Some(Fault::FreshLeader | Fault::AllFresh)) {
                self.forget(fault == Some(Fault::AllFresh)).await;
            }
            if matches!(fault, Some(Fault::NewTerm | Fault::FreshLeader | Fault::Late)) {
                self.change_leader().await;
            }
            if matches!(fault, Some(Fault::Lost | Fault::NewTerm | Fault::FreshLeader | Fault::AllFresh)) {
                return;
            }
            if fault == Some(Fault::LostUnnoticed) {
                drop(proxy);
                return std::future::pending().await;
            }
            let _ = if is_up { node.write_all(&frame).await } else { proxy.write_all(&frame).await };
            if fault.is_some() {
                drop(proxy);
                // The node's end stays open for a moment, so that it does what it would with the
                // frame.
                let _ = timeout(Duration::from_millis(if is_input { 100 } else { 10 }), node.read_u8()).await;
                return;
            }
        }
    }
}

/// The length of a node's first frame with the bytes behind it, once they are all there.
fn whole_frame_bytes(buffer: &[u8]) -> Option<usize> {
    let (frame, length) = ToProxy::decode(buffer, usize::MAX).unwrap()?;
    let following = if let ToProxy::Output(output) = frame { output.following_bytes as usize } else { 0 };
    Some(length + following).filter(|bytes| *bytes <= buffer.len())
}

pub(super) fn connect(node: &Arc<Node>) -> DuplexStream {
    let (near, far) = duplex(PIPE_BYTES);
    let client = Client::new(increment(&node.counters.connection_ids), Arc::clone(node));
    tokio::spawn(session::serve(far, client, CancellationToken::new()));
    near
}

pub(super) async fn until(holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, polling).await.expect("the condition holds in time");
}

pub(super) struct Connection(pub(super) DuplexStream);

impl Connection {
    /// Opens a link as a proxy would, always for the same client.
    pub(super) async fn link(node: &Arc<Node>, attempt: u64, resumes: bool) -> Connection {
        let hello = ClientHello { id: 7, attempt, resumes, ..ClientHello::default() };
        let mut link = connect(node);
        link.write_all(&Hello::Client(hello).to_request()).await.expect("the node reads");
        Connection(link)
    }

    /// Sends bytes of the client on such a link.
    pub(super) async fn send_input(&mut self, acknowledged: u64, input: &str) {
        let mut frame = BytesMut::new();
        ToNode::Input { acknowledged, bytes: input.as_bytes() }.encode(&mut frame);
        self.0.write_all(&frame).await.expect("the node reads");
    }

    /// Sends requests that are separated by semicolons.
    pub(super) async fn send(&mut self, requests: &str) {
        let lines: String =
            requests.split("; ").filter(|line| !line.is_empty()).map(|line| format!("{line}\r\n")).collect();
        // If the connection is closed, the next read shows that.
        let _ = self.0.write_all(lines.as_bytes()).await;
    }

    /// Reads up to the end of this text, or of the connection. Line ends become spaces.
    pub(super) async fn read_to(&mut self, end: &str) -> String {
        let mut received = Vec::new();
        while !received.ends_with(format!("{end}\r\n").as_bytes()) {
            let read = timeout(PATIENCE, self.0.read_buf(&mut received)).await;
            if read.unwrap_or_else(|_| panic!("no {end:?} in {:?}", String::from_utf8_lossy(&received))).unwrap() == 0 {
                received.extend(b"(closed)");
                break;
            }
        }
        String::from_utf8_lossy(&received).replace("\r\n", " ")
    }

    /// Reads so many frames of a link, with the bytes behind them.
    pub(super) async fn skip_frames(&mut self, count: usize) {
        for _ in 0..count {
            let mut frame = Vec::new();
            while whole_frame_bytes(&frame).is_none() {
                frame.push(self.0.read_u8().await.expect("the link stays"));
            }
        }
    }

    /// Sends requests, and returns all their replies.
    pub(super) async fn ask(&mut self, requests: &str) -> String {
        self.send(&format!("{requests}; ECHO end")).await;
        self.read_to("end").await.trim_end_matches("$3 end ").trim_end().to_owned()
    }
}
