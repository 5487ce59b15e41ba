//! A node that is sized by the manual stays within its memory, however large the writes are and
//! however many arrive at once.

mod container;
mod loads;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cluster::{Cluster, PATIENCE, Proxy, Setup, eventually, say};

/// Clients that all begin at once. Each sends a pipeline of `SET`s, and waits for its replies.
struct Load {
    addresses: Vec<String>,
    clients_count: usize,
    rounds_count: usize,
    pipeline_count: usize,
    value_bytes: usize,
    /// Whether each write has a key of its own. Otherwise all have the same.
    has_new_keys: bool,
}

impl Load {
    /// Returns the most anonymous memory of each node, in MiB. Every write must succeed.
    fn run(&self, cluster: &Cluster) -> [u64; 3] {
        let value = format!("${}\r\n{}\r\n", self.value_bytes, "v".repeat(self.value_bytes));
        let value = value.as_bytes();
        let mut peaks = [0; 3];
        thread::scope(|scope| {
            let clients: Vec<_> =
                (0..self.clients_count).map(|client| scope.spawn(move || self.write(client, value))).collect();
            while !clients.iter().all(|client| client.is_finished()) {
                for (id, peak) in (1..).zip(&mut peaks) {
                    *peak = anonymous_mib(cluster.pid(id)).max(*peak);
                }
                thread::sleep(Duration::from_millis(10));
            }
        });
        peaks
    }

    fn write(&self, client: usize, value: &[u8]) {
        let stream = TcpStream::connect(&self.addresses[client % self.addresses.len()]).expect("it listens");
        stream.set_read_timeout(Some(2 * PATIENCE)).expect("it can be set");
        stream.set_write_timeout(Some(2 * PATIENCE)).expect("it can be set");
        let mut replies = BufReader::new(&stream).lines();

        for _ in 0..self.rounds_count {
            for _ in 0..self.pipeline_count {
                let key = if self.has_new_keys { fastrand::u64(..) } else { 0 };
                let start = format!("*3\r\n$3\r\nSET\r\n$20\r\n{key:020}\r\n");
                let sent = (&stream).write_all(start.as_bytes()).and_then(|()| (&stream).write_all(value));
                sent.expect("the node reads the request");
            }
            for _ in 0..self.pipeline_count {
                assert_eq!(replies.next().expect("the client stays connected").expect("a reply"), "+OK");
            }
        }
    }
}

/// The memory that the kernel cannot take back.
fn anonymous_mib(pid: u32) -> u64 {
    anonymous_kib(pid) >> 10
}

fn anonymous_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.expect("the node is alive")
}

/// Opens connections that each have had a reply.
fn connect_clients(address: &str, count: usize) -> Vec<TcpStream> {
    let limit = getrlimit(Resource::Nofile);
    // If the system refuses, the present limit may still be enough.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });

    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("it can be set");
        stream.write_all(b"PING\r\n").and_then(|()| stream.read_exact(&mut [0; 7])).expect("a reply");
        stream
    };
    (0..count).map(connect).collect()
}

/// Each waits for a key of its own.
fn block(clients: &[TcpStream]) {
    for mut stream in clients {
        stream.write_all(format!("BLPOP inbox:{} 0\r\n", fastrand::u64(..)).as_bytes()).expect("the node reads");
    }
}

fn start(arguments: &str) -> Cluster {
    let arguments = format!("{arguments} --log-segment-bytes 64mb");
    Cluster::start_with(Setup { arguments: arguments.split(' ').map(str::to_owned).collect(), ..Setup::default() })
}

fn all_nodes(cluster: &Cluster) -> Vec<String> {
    (1..=3).map(|id| cluster.address(id)).collect()
}

/// The requests have more than the limit at which clients are evicted, and more than the memory
/// that any node may take.
#[test]
fn a_burst_of_large_writes_is_served_in_turn() {
    let cluster = start("--max-request-memory=64mb");
    let addresses = vec![cluster.address(cluster.leader() % 3 + 1)];
    let load = Load {
        addresses,
        clients_count: 64,
        rounds_count: 1,
        pipeline_count: 1,
        value_bytes: 3 << 20,
        has_new_keys: false,
    };
    let peaks = load.run(&cluster);
    assert!(peaks.iter().all(|mib| *mib < 190), "the nodes took {peaks:?} MiB");
}

#[test]
fn a_client_that_waits_takes_little_memory() {
    const CLIENTS_COUNT: u64 = 2000;

    let cluster = Cluster::start_one();
    let before_kib = anonymous_kib(cluster.pid(1));
    let bytes_of_each = || (anonymous_kib(cluster.pid(1)).saturating_sub(before_kib) << 10) / CLIENTS_COUNT;
    let clients = connect_clients(&cluster.address(1), CLIENTS_COUNT as usize);
    let idle_bytes = bytes_of_each();

    // Many at once would leave holes where they have waited for the same barrier.
    let mut observer = cluster.connect(1);
    for (number, some) in (1..).zip(clients.chunks(100)) {
        block(some);
        eventually("blocked clients", || {
            let info = observer.ask("INFO clients").text().expect("a text");
            if info.contains(&format!("blocked_clients:{}\r", number * 100)) { Ok(()) } else { Err(info) }
        });
    }
    let blocked_bytes = bytes_of_each();
    say(&format!("an idle client takes {idle_bytes} bytes, and a blocked one {blocked_bytes}"));
    assert!(idle_bytes < 7 << 10 && blocked_bytes < 14 << 10);
}

/// Each load replaces the data twice, so checkpoints run beside it. For a release build.
#[test]
#[ignore = "needs a release build"]
fn a_cache_needs_at_most_twice_its_limit() {
    // The allocator wastes the most on values of 4,096 and 66,000 bytes.
    for (value_bytes, pipeline_count) in [(100, 5000), (4096, 500), (66_000, 20), (7 << 20, 1), (16 << 20, 1)] {
        for is_proxied in [false, true] {
            let budgets = "--max-request-memory=128mb --max-unread-bytes=32mb --max-unread-bytes-total=64mb";
            let cluster = start(&format!("--max-memory=256mb --maxmemory-policy=allkeys-lru {budgets}"));
            let proxy = is_proxied.then(|| Proxy::start(&cluster, &[])).inspect(|proxy| proxy.await_readiness(200));
            let addresses = proxy.as_ref().map_or_else(|| all_nodes(&cluster), |one| vec![one.address.to_string()]);
            let term = || cluster.ask(cluster.leader()).expect("it answers")["term"].clone();
            let first_term = term();

            let clients_count = 12;
            let rounds_count = (768 << 20) / (clients_count * pipeline_count * (value_bytes + 84)) + 1;
            let load = Load { addresses, clients_count, rounds_count, pipeline_count, value_bytes, has_new_keys: true };
            let peaks = load.run(&cluster);

            let case = format!("values of {value_bytes} bytes, proxied: {is_proxied}");
            assert!(peaks.iter().all(|mib| *mib < 512), "{case}: the nodes took {peaks:?} MiB");
            assert_eq!(term(), first_term, "{case}");
        }
    }
}
