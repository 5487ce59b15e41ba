//! The clients of a benchmark.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::BenchArgs;
use super::connection::{Connection, Failure};
use super::keys::Keys;
use super::report::{Report, Settings};
use super::routes::{Address, Routes};
use crate::cli::remote::access::Access;

/// Results are kept in so many parts, so that clients rarely wait for each other.
const PARTS: usize = 16;
/// Pause before a client connects again.
const PAUSE: Duration = Duration::from_millis(100);
/// A request that is redirected more often counts as an error.
const REDIRECTIONS_MAX: u8 = 5;

/// When the clients stop.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    Time(Duration),
    Requests(u64),
}

impl Goal {
    /// The length of the progress bar.
    pub(super) fn steps(self) -> u64 {
        match self {
            Goal::Time(time) => time.as_millis() as u64,
            Goal::Requests(count) => count,
        }
    }
}

/// What the clients have seen.
#[derive(Clone)]
pub(super) struct Results {
    /// Latencies of reads and of writes, in microseconds.
    pub(super) latencies: [Histogram<u64>; 2],
    pub(super) errors: BTreeMap<String, u64>,
}

impl Results {
    pub(super) fn new() -> Results {
        // Three digits. It grows with the longest latency.
        let empty = || Histogram::new(3).expect("valid digits");
        Results { latencies: [empty(), empty()], errors: BTreeMap::new() }
    }

    fn add(&mut self, is_write: bool, took: Duration) {
        self.latencies[usize::from(is_write)].record(took.as_micros() as u64).expect("it grows by itself");
    }

    fn fail(&mut self, failure: &Failure, count: u64) {
        *self.errors.entry(failure.kind().to_owned()).or_default() += count;
    }

    pub(super) fn merge(&mut self, other: &Results) {
        for (all, part) in self.latencies.iter_mut().zip(&other.latencies) {
            all.add(part).expect("it grows by itself");
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }
}

/// What all clients share.
pub(super) struct Load {
    pub(super) goal: Goal,
    pub(super) stop: CancellationToken,
    access: Access,
    keys: Keys,
    /// `None` unless the cluster is sharded.
    routes: Option<Arc<Routes>>,
    value: Bytes,
    pipeline: u64,
    reads_percent: u8,
    is_readonly: bool,
    /// The number of replicas that `WAITAOF` waits for.
    wait_aof: Option<String>,
    rate: Option<u64>,
    started: Instant,
    /// Requests that clients have taken on.
    taken: AtomicU64,
    done: AtomicU64,
    parts: [Mutex<Results>; PARTS],
}

impl Load {
    pub(super) fn new(args: &BenchArgs, goal: Goal, keys: Keys, routes: Option<Arc<Routes>>, value: Bytes) -> Load {
        Load {
            goal,
            stop: CancellationToken::new(),
            access: args.access.clone(),
            keys,
            routes,
            value,
            pipeline: args.pipeline.into(),
            reads_percent: args.reads,
            is_readonly: args.readonly,
            wait_aof: args.wait_aof.map(|replicas| replicas.to_string()),
            rate: args.rate,
            started: Instant::now(),
            taken: AtomicU64::new(0),
            done: AtomicU64::new(0),
            parts: std::array::from_fn(|_| Mutex::new(Results::new())),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Requests that have been answered, or have failed.
    pub(super) fn done(&self) -> u64 {
        self.done.load(Relaxed)
    }

    /// How much of [`Goal::steps`] is done.
    pub(super) fn progress(&self) -> u64 {
        match self.goal {
            Goal::Time(_) => self.elapsed().as_millis() as u64,
            Goal::Requests(_) => self.done(),
        }
    }

    pub(super) fn report(&self, args: &BenchArgs) -> Report {
        let took = self.elapsed();
        let mut results = Results::new();
        self.parts.iter().for_each(|part| results.merge(&part.lock()));
        Report { settings: Settings::of(args), took, results }
    }

    async fn connect(&self, address: &str) -> Result<Connection, Failure> {
        let mut connection = Connection::open(address, &self.access).await?;
        if self.is_readonly {
            connection.call(&[b"READONLY"]).await?;
        }
        Ok(connection)
    }

    fn random_request(&self) -> Request {
        let key = self.keys.name(fastrand::u64(..self.keys.count));
        Request { key, is_write: fastrand::u8(..100) >= self.reads_percent, redirections_count: 0 }
    }

    /// Divides the requests of a client among the nodes. `own` is its node in an unsharded cluster.
    fn divide(&self, requests: Vec<Request>, client: usize, own: &Address) -> BTreeMap<Address, Vec<Request>> {
        let Some(routes) = &self.routes else { return BTreeMap::from([(own.clone(), requests)]) };
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for request in requests {
            let may_use_follower = self.is_readonly && !request.is_write && request.redirections_count == 0;
            let node = routes.node(&request.key, if may_use_follower { client } else { 0 });
            by_node.entry(node).or_default().push(request);
        }
        by_node
    }

    /// How many requests a client sends next, and when; `None` if the goal is reached.
    fn next(&self) -> Option<(u64, Instant)> {
        if self.stop.is_cancelled() {
            return None;
        }
        let first = self.taken.fetch_add(self.pipeline, Relaxed);
        let due = match self.rate {
            // Due when the last of them is, so that the rate is never higher.
            Some(rate) => self.started + Duration::from_secs_f64((first + self.pipeline - 1) as f64 / rate as f64),
            None => Instant::now(),
        };
        match self.goal {
            Goal::Time(time) => (due < self.started + time && self.elapsed() < time).then_some((self.pipeline, due)),
            Goal::Requests(count) => (first < count).then(|| (self.pipeline.min(count - first), due)),
        }
    }
}

struct Request {
    key: String,
    is_write: bool,
    redirections_count: u8,
}

/// A client, which runs until the goal is reached. It connects again if a connection is lost.
pub(super) async fn run(load: Arc<Load>, number: usize, address: Address) {
    let mut connections = BTreeMap::new();
    let part = &load.parts[number % PARTS];
    while let Some((count, due)) = load.next() {
        // Even a timer that is due waits for the next millisecond.
        if due > Instant::now() && load.stop.run_until_cancelled(sleep_until(due)).await.is_none() {
            return;
        }
        let mut requests: Vec<Request> = (0..count).map(|_| load.random_request()).collect();
        let mut has_lost_connection = false;
        let mut was_redirected = false;
        while !requests.is_empty() {
            let mut pipelines = Vec::new();
            for (node, of_node) in load.divide(std::mem::take(&mut requests), number, &address) {
                let pipeline = Pipeline { load: &load, part, due, open_count: 0, redirected: Vec::new() };
                let connection = connections.remove(&node);
                pipelines.push(pipeline.run(node, connection, of_node));
            }
            for (kept, redirected) in join_all(pipelines).await {
                has_lost_connection |= kept.is_none();
                connections.extend(kept);
                requests.extend(redirected);
            }
            was_redirected |= !requests.is_empty();
        }
        if has_lost_connection {
            load.stop.run_until_cancelled(sleep(PAUSE)).await;
        }
        if let Some(routes) = load.routes.as_ref().filter(|_| has_lost_connection || was_redirected) {
            load.stop.run_until_cancelled(routes.refresh()).await;
        }
    }
}

/// The requests that a client sends to one node at once.
struct Pipeline<'a> {
    load: &'a Load,
    part: &'a Mutex<Results>,
    due: Instant,
    /// The requests that are neither counted nor redirected yet.
    open_count: u64,
    redirected: Vec<Request>,
}

impl Pipeline<'_> {
    /// Returns the connection unless it is lost, and the requests that belong to another node.
    async fn run(
        mut self,
        node: Address,
        connection: Option<Connection>,
        requests: Vec<Request>,
    ) -> (Option<(Address, Connection)>, Vec<Request>) {
        self.open_count = requests.len() as u64;
        match self.exchange(&node, connection, requests).await {
            Ok(connection) => (Some((node, connection)), self.redirected),
            Err(failure) => {
                self.part.lock().fail(&failure, self.open_count);
                self.load.done.fetch_add(self.open_count, Relaxed);
                (None, self.redirected)
            }
        }
    }

    /// Sends the requests, and waits for their replies. An error ends the connection.
    async fn exchange(
        &mut self,
        node: &str,
        connection: Option<Connection>,
        requests: Vec<Request>,
    ) -> Result<Connection, Failure> {
        let load = self.load;
        let mut connection = match connection {
            Some(connection) => connection,
            // Boxed, because a TLS handshake would make every pipeline's future large.
            None => Box::pin(load.connect(node)).await?,
        };
        for Request { key, is_write, .. } in &requests {
            match is_write {
                true => connection.add(&[b"SET", key.as_bytes(), &load.value]),
                false => connection.add(&[b"GET", key.as_bytes()]),
            }
        }
        let wait_aof = load.wait_aof.as_ref().filter(|_| requests.iter().any(|request| request.is_write));
        if let Some(replicas) = wait_aof {
            connection.add(&[b"WAITAOF", b"1", replicas.as_bytes(), b"0"]);
        }
        connection.send().await?;
        let mut unsynced_count = 0;
        for request in requests {
            let routes = load.routes.as_ref().filter(|_| request.redirections_count < REDIRECTIONS_MAX);
            match connection.reply().await {
                Ok(()) if request.is_write && wait_aof.is_some() => unsynced_count += 1,
                Err(failure) if routes.is_some_and(|routes| routes.follow(&failure)) => {
                    self.open_count -= 1;
                    self.redirected.push(Request { redirections_count: request.redirections_count + 1, ..request });
                }
                reply => self.record(reply, request.is_write, 1)?,
            }
        }
        if wait_aof.is_some() {
            self.record(connection.reply().await, true, unsynced_count)?;
        }
        Ok(connection)
    }

    /// Counts so many requests with this reply. Returns an error if the connection is lost.
    fn record(&mut self, reply: Result<(), Failure>, is_write: bool, count: u64) -> Result<(), Failure> {
        match reply {
            Ok(()) => (0..count).for_each(|_| self.part.lock().add(is_write, self.due.elapsed())),
            Err(refused @ Failure::Refused { .. }) => self.part.lock().fail(&refused, count),
            Err(lost) => return Err(lost),
        }
        self.open_count -= count;
        self.load.done.fetch_add(count, Relaxed);
        Ok(())
    }
}
