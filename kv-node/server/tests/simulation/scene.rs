//! What the clients, the operator and the world share.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kv_node_proxy::{Arrival, Connected, Dialer, Options, Proxy};
use kv_repl::testing::sim::{Fault, Settings};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::closings::Lapses;
use crate::history::History;
use crate::layout::{Layout, number_of, proxy_port_of};
use crate::network::{Cable, Network, within};
use crate::requests::Token;
use crate::resp::Socket;
use crate::run::Counts;
use crate::shards::bus::Bus;
use crate::shards::owners::Owners;
use crate::system::now;

/// The time in which a request is under way, if nothing disturbs it.
const REQUEST_TIME: Duration = Duration::from_millis(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Setup,
    Faults,
    /// The faults have ended, and the clients finish their pipelines.
    Calm,
    /// The final state has been read.
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The main port of the proxy.
    Proxy,
    /// The port of the proxy for a shard.
    ShardPort(usize),
    Node(usize),
}

impl Route {
    pub(crate) fn is_proxied(self) -> bool {
        !matches!(self, Route::Node(_))
    }
}

/// What the world does beside the faults that the cluster draws by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disturbance {
    /// Cuts some connections of the proxy.
    CutLinks,
    /// Cuts the newest one, whose client may just be resuming.
    CutNewestLink,
    /// The system does not run the executors for a moment.
    StallExecutors,
    /// Cuts some connections between the shards.
    CutBus,
    PartitionShards,
    /// At the leader of any one shard.
    AtLeader(Fault),
    AtNode(usize, Fault),
    Upgrade,
}

pub(crate) struct Scene {
    pub(crate) settings: Settings,
    pub(crate) layout: Layout,
    /// Whether the nodes have so little room for outcomes that they soon drop some.
    pub(crate) keeps_few_outcomes: bool,
    pub(crate) network: Arc<Network>,
    pub(crate) bus: Bus,
    pub(crate) owners: watch::Sender<Owners>,
    pub(crate) history: Mutex<History>,
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) phase: watch::Sender<Phase>,
    /// How many clients wait until the final state is read.
    pub(crate) waiting_count: AtomicU32,
    /// How many clients the proxy serves.
    pub(crate) relays_count: Arc<AtomicU32>,
    pub(crate) planned: Mutex<BTreeMap<Duration, Disturbance>>,
    /// The connections of the proxy to the nodes, the newest one last.
    pub(crate) links: Mutex<Vec<Cable>>,
    /// When each node has last been without a leader.
    pub(crate) leaderless_at: Mutex<Vec<Duration>>,
    /// When each node has last been in another role than that of the leader.
    pub(crate) followed_at: Mutex<Vec<Duration>>,
    pub(crate) lapses: Mutex<Vec<Lapses>>,
    pub(crate) executors_stalled_until: Mutex<Duration>,
    counts: Mutex<Counts>,
    last_token: AtomicU32,
}

impl Scene {
    pub(crate) fn new(settings: &Settings, layout: Layout, keeps_few_outcomes: bool) -> Arc<Scene> {
        let options = Options {
            addresses: (0..layout.nodes_count()).map(|node| layout.client_address(node)).collect(),
            pause_max: Duration::from_secs(30),
            buffer_bytes_max: 512 << 20,
            clients_count_max: 10_000,
            serves_shards: layout.is_sharded(),
        };
        let scene = Arc::new_cyclic(|scene| Scene {
            settings: settings.clone(),
            layout,
            keeps_few_outcomes,
            network: Arc::default(),
            bus: Bus::default(),
            owners: watch::Sender::default(),
            history: Mutex::default(),
            proxy: Proxy::new(options, Links(scene.clone())),
            phase: watch::Sender::new(Phase::Setup),
            waiting_count: 0.into(),
            relays_count: Arc::default(),
            planned: Mutex::default(),
            links: Mutex::default(),
            leaderless_at: vec![Duration::ZERO; layout.nodes_count()].into(),
            followed_at: vec![Duration::ZERO; layout.nodes_count()].into(),
            lapses: vec![Lapses::default(); layout.nodes_count()].into(),
            executors_stalled_until: Mutex::default(),
            counts: Mutex::default(),
            last_token: 0.into(),
        });
        if layout.is_sharded() {
            scene
                .proxy
                .set_ports((0..layout.shards_count()).map(|shard| (number_of(shard), proxy_port_of(shard))).collect());
        }
        scene
    }

    pub(crate) fn any_node(&self) -> Route {
        Route::Node(fastrand::usize(..self.layout.nodes_count()))
    }

    /// The port at which a client of the proxy begins.
    pub(crate) fn any_proxy_port(&self) -> Route {
        if self.layout.is_sharded() { Route::ShardPort(self.layout.any_shard()) } else { Route::Proxy }
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Waits until the final state has been read.
    pub(crate) async fn pass_last_read(&self) {
        self.waiting_count.fetch_add(1, Relaxed);
        self.phase.subscribe().wait_for(|phase| *phase == Phase::Read).await.expect("the scene has the sender");
    }

    /// Counts an event that the history does not show.
    pub(crate) fn count(&self, name: &str) {
        *self.counts.lock().entry(name.to_owned()).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    pub(crate) fn next_token(&self) -> Token {
        self.last_token.fetch_add(1, Relaxed) + 1
    }

    /// Opens a connection. If the node is down, that is closed at once.
    pub(crate) fn connect(&self, route: Route, name: &str) -> Socket {
        let (near, far) = self.network.pair();
        match route {
            Route::Proxy | Route::ShardPort(_) => {
                let arrival = Arrival {
                    address: name.to_owned(),
                    shard: if let Route::ShardPort(shard) = route { Some(number_of(shard)) } else { None },
                    ports_host: self.layout.is_sharded().then_some(Ipv4Addr::LOCALHOST.into()),
                    ..Arrival::default()
                };
                let relay = Arc::clone(&self.proxy).serve(Box::new(far), arrival);
                let count = Arc::clone(&self.relays_count);
                count.fetch_add(1, Relaxed);
                Socket::new(near, Some(tokio::spawn(relay.inspect(move |_| _ = count.fetch_sub(1, Relaxed)))))
            }
            Route::Node(node) => Socket::new(self.network.dial(node).unwrap_or(near), None),
        }
    }

    pub(crate) fn has_had_leader_since(&self, node: usize, since: Duration) -> bool {
        self.leaderless_at.lock()[node] < since
    }

    pub(crate) fn has_led_since(&self, route: Route, since: Duration) -> bool {
        matches!(route, Route::Node(node) if self.followed_at.lock()[node] < since)
    }

    pub(crate) fn plan(&self, after: Duration, disturbance: Disturbance) {
        self.planned.lock().insert(now() + after, disturbance);
    }

    pub(crate) fn stall_executors(&self, time: Duration) {
        *self.executors_stalled_until.lock() = now() + time;
    }

    /// A client is about to send a pipeline. Faults at random times would seldom meet it.
    pub(crate) fn disturb_soon(&self) {
        let disturbance = match fastrand::u16(..500) {
            0..30 => Disturbance::CutLinks,
            30..50 => Disturbance::StallExecutors,
            50..65 => Disturbance::AtLeader(Fault::Transfer),
            65..70 => Disturbance::AtLeader(Fault::Reset),
            70 => Disturbance::AtLeader(Fault::Kill),
            71 => Disturbance::AtLeader(Fault::Isolation),
            72 => Disturbance::AtLeader(Fault::Pause),
            _ => return,
        };
        self.plan(within(REQUEST_TIME), disturbance);
    }
}

struct Links(Weak<Scene>);

impl Dialer for Links {
    fn dial<'a>(&'a self, address: &'a str, _: Option<SocketAddr>) -> BoxFuture<'a, io::Result<Connected>> {
        Box::pin(async {
            let scene = self.0.upgrade().expect("the scene owns the proxy");
            let node = scene.layout.node_with_client_address(address).expect("the address of a node");
            let stream = scene.network.dial(node)?;
            scene.links.lock().push(stream.cable());
            if fastrand::u8(..4) == 0 {
                scene.plan(within(2 * REQUEST_TIME), Disturbance::CutNewestLink);
            }
            Ok(Connected { stream: Box::new(stream), endpoint: None })
        })
    }
}
