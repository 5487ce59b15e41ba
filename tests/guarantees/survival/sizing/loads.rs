//! The sizing rule as a property: no load makes a cache of 256 MiB need more than 512 MiB.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use super::container::Container;
use super::{anonymous_mib, block, connect_clients};
use crate::cluster::{Cluster, PATIENCE, Proxy, Setup, eventually, say};

const NODE_MIB: u64 = 512;
/// The budgets are those of such a container, also on a machine that has none.
const OPTIONS: [&str; 6] = [
    "--max-memory=256mb",
    "--maxmemory-policy=allkeys-lru",
    "--max-request-memory=128mb",
    "--max-unread-bytes=32mb",
    "--max-unread-bytes-total=64mb",
    "--max-clients=4096",
];

/// Clients that all begin at once. Each sends pipelines of `SET`s with new keys.
#[derive(Clone, Copy, Debug)]
struct Load {
    is_proxied: bool,
    clients_count: usize,
    pipeline_count: usize,
    value_bytes: usize,
    /// About what all clients write together.
    total_mib: usize,
    /// So many further clients are blocked meanwhile.
    blocked_count: usize,
}

impl Load {
    /// Fills the cache.
    const FIRST: Load = Load {
        is_proxied: false,
        clients_count: 2,
        pipeline_count: 250,
        value_bytes: 4000,
        total_mib: 260,
        blocked_count: 0,
    };

    /// Each order of magnitude is equally likely.
    fn random(rng: &mut Rng, total_mib: usize) -> Load {
        let is_proxied = rng.bool();
        let mut between = |min: usize, max: usize| (min as f64 * (max as f64 / min as f64).powf(rng.f64())) as usize;
        let value_bytes = between(500, 8 << 20);
        let values_count = (total_mib << 20) / value_bytes;
        let clients_count = between(1, values_count.min(600));
        let pipeline_count = between(1, (values_count / clients_count).min(10_000));
        Load { is_proxied, clients_count, pipeline_count, value_bytes, total_mib, blocked_count: between(1, 1200) }
    }

    /// Returns how many writes were refused for lack of memory. All others must succeed.
    fn write(&self, address: &str, value: &[u8]) -> usize {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_nodelay(true).expect("it can be set");
        stream.set_read_timeout(Some(2 * PATIENCE)).expect("it can be set");
        stream.set_write_timeout(Some(2 * PATIENCE)).expect("it can be set");
        let mut replies = BufReader::new(stream.try_clone().expect("a free descriptor")).lines();

        let mut refused_count = 0;
        let round_bytes = self.clients_count * self.pipeline_count * self.value_bytes;
        for _ in 0..(self.total_mib << 20).div_ceil(round_bytes) {
            let mut pipeline = Vec::new();
            for _ in 0..self.pipeline_count {
                write!(pipeline, "*3\r\n$3\r\nSET\r\n$20\r\n{:020}\r\n", fastrand::u64(..)).expect("it has room");
                pipeline.extend_from_slice(value);
            }
            stream.write_all(&pipeline).expect("the node reads the requests");
            for _ in 0..self.pipeline_count {
                let reply = replies.next().expect("the client stays connected").expect("a reply");
                assert!(reply == "+OK" || reply.starts_with("-OOM this node"), "{reply}");
                refused_count += usize::from(reply != "+OK");
            }
        }
        refused_count
    }
}

/// The fields are dropped in this order.
struct Cache {
    proxy: Proxy,
    cluster: Cluster,
    nodes_count: usize,
    _containers: Vec<Container>,
}

impl Cache {
    /// Its nodes run in containers, if it wants that and the machine has them.
    fn start(nodes_count: usize, wants_containers: bool) -> Cache {
        let containers: Vec<_> =
            (0..nodes_count).filter(|_| wants_containers).filter_map(|_| Container::new(NODE_MIB)).collect();
        let mut cluster = if nodes_count == 1 { Cluster::prepare_one() } else { Cluster::prepare(Setup::default()) };
        for id in 1..=nodes_count {
            match containers.get(id - 1) {
                Some(container) => container.run(&mut cluster, id, &OPTIONS),
                None => cluster.run_with(id, &OPTIONS),
            }
        }
        cluster.leader();
        let proxy = Proxy::start(&cluster, &[]);
        proxy.await_readiness(200);
        Cache { proxy, cluster, nodes_count, _containers: containers }
    }

    fn address(&self, load: &Load, client: usize) -> String {
        if load.is_proxied {
            self.proxy.address.to_string()
        } else {
            self.cluster.address(client % self.nodes_count + 1)
        }
    }

    /// Runs loads at the same time. Returns how many writes were refused.
    fn run(&self, loads: &[Load]) -> usize {
        let blocked: Vec<_> =
            loads.iter().flat_map(|load| connect_clients(&self.address(load, 0), load.blocked_count)).collect();
        block(&blocked);
        let values: Vec<_> =
            loads.iter().map(|load| format!("${}\r\n{}\r\n", load.value_bytes, "v".repeat(load.value_bytes))).collect();

        let mut peak_mib = 0;
        let refused_count = thread::scope(|scope| {
            let mut clients = Vec::new();
            for (load, value) in loads.iter().zip(&values) {
                let addresses = (0..load.clients_count).map(|client| self.address(load, client));
                clients.extend(addresses.map(|address| scope.spawn(move || load.write(&address, value.as_bytes()))));
            }
            while !clients.iter().all(|client| client.is_finished()) {
                peak_mib =
                    (1..=self.nodes_count).map(|id| anonymous_mib(self.cluster.pid(id))).fold(peak_mib, u64::max);
                thread::sleep(Duration::from_millis(10));
            }
            clients.into_iter().map(|client| client.join().expect("the client has all its replies")).sum()
        });
        say(&format!("{peak_mib} MiB and {refused_count} refusals with {loads:?}"));
        assert!(peak_mib < NODE_MIB, "a node took {peak_mib} MiB");
        refused_count
    }
}

/// Runs two random loads at a time, which change so many times.
fn check_random_loads(nodes_count: usize, changes_count: usize, load_mib: usize) {
    let seed = std::env::var("KV_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().expect("a number"));
    say(&format!("to repeat these loads, set KV_SEED={seed}"));
    let mut rng = Rng::with_seed(seed);

    let cache = Cache::start(nodes_count, true);
    cache.run(&[Load::FIRST]);
    for _ in 0..changes_count {
        cache.run(&[(); 2].map(|()| Load::random(&mut rng, load_mib)));
    }

    // A node that refuses all writes would keep to any limit.
    for id in 1..=nodes_count {
        eventually("a confirmed write", || cache.cluster.connect(id).expect_success("SET k v").map(drop));
    }
}

#[test]
fn random_loads_keep_a_node_within_its_container() {
    check_random_loads(1, 3, 40);
}

#[test]
#[ignore = "needs a release build"]
fn a_cache_needs_at_most_twice_its_limit_under_random_loads() {
    check_random_loads(3, 30, 150);
}

/// The leader has the table of uses, and is the first to be short of memory.
#[test]
#[ignore = "needs a release build"]
fn a_cache_needs_at_most_twice_its_limit_while_the_clients_of_followers_write() {
    let cache = Cache::start(3, true);
    cache.run(&[Load::FIRST]);
    let small = Load { is_proxied: true, clients_count: 45, pipeline_count: 24, value_bytes: 900, ..Load::FIRST };
    cache.run(&[small]);
    cache.run(&[Load { clients_count: 95, value_bytes: 2800, total_mib: 300, ..Load::FIRST }]);
}

#[test]
fn a_full_cache_serves_pipelines_of_many_proxied_clients() {
    let cache = Cache::start(1, false);
    cache.run(&[Load::FIRST]);
    thread::scope(|scope| {
        // After a stall, the node reads ahead to find the clients that have left.
        scope.spawn(|| {
            eventually("the clients", || {
                let clients = cache.cluster.connect(1).ask("CLIENT LIST").text().expect("a text");
                Some(()).filter(|()| clients.lines().count() > 100).ok_or("too few")
            });
            cache.cluster.pause(1);
            thread::sleep(Duration::from_millis(1500));
            cache.cluster.resume(1);
        });
        assert_eq!(cache.run(&[Load { is_proxied: true, clients_count: 250, total_mib: 230, ..Load::FIRST }]), 0);
    });
}

/// Eviction leaves holes in the pages of the small values, which the large ones cannot use.
#[test]
fn a_full_cache_takes_larger_values() {
    let cache = Cache::start(1, false);
    cache.run(&[Load { value_bytes: 1100, ..Load::FIRST }]);
    assert_eq!(cache.run(&[Load { pipeline_count: 10, value_bytes: 100_000, total_mib: 240, ..Load::FIRST }]), 0);
}
