//! Sends the same random requests to a real Redis and to a node of a cluster, and compares the
//! replies byte for byte, and the data at the end.
//!
//! `KV_DIFFERENTIAL_SEED=n` runs one seed, `KV_DIFFERENTIAL_SEEDS=n` the seeds 1 to n. With
//! `KV_TEST_PROXY=1`, the requests go through `kv-node proxy`.

mod allowed;
pub(crate) mod collections;
mod directives;
mod failover;
mod forms;
pub(crate) mod functions;
pub(crate) mod geo;
mod grammar;
pub(crate) mod hyperloglog;
mod messages;
pub(crate) mod newer;
mod order;
mod pipelines;
mod process;
mod proxied;
pub(crate) mod requests;
mod rules;
mod samples;
pub(crate) mod scripts;
mod sentinel;
mod table;
mod ways;

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::resp::{Connection, Reply, Request, show_request, words};
use crate::cluster::{Cluster, Process, eventually, free_port, missing, say};
use requests::{FORMS, NEWER_FORMS, Requests};
use rules::{DIFFERENT, agree};
use scripts::sent_by;

/// How many seeds run by default. They use all nodes, and both protocols.
const SEEDS: u64 = 4;
/// How many pipelines a seed has.
const PIPELINES: usize = 40;
/// The same with collections, whose requests take longer.
const COLLECTION_PIPELINES: usize = 30;
const COMMAND: &str = "cargo test --test system differential";
/// Where `.ci/setup` installs Redis.
const INSTALLED: &str = "/usr/local/lib/redis-7.4/bin/redis-server";

/// The program to compare with. It must be of the release that the server announces.
pub(crate) fn redis_server() -> &'static str {
    let (release, _) = kv_node::REDIS_VERSION.rsplit_once('.').expect("a version has three parts");
    let program = if Path::new(INSTALLED).exists() { INSTALLED } else { "redis-server" };
    let output = Command::new(program).arg("--version").output();
    let output = output.unwrap_or_else(|_| missing(&format!("redis-server {release}")));
    let version = String::from_utf8_lossy(&output.stdout);
    assert!(
        version.contains(&format!(" v={release}.")),
        "these tests compare with Redis {release}, but {program} is `{}`: run .ci/setup with micromamba installed, \
         or put redis-server {release} first in PATH",
        version.trim()
    );
    program
}

/// A Redis with the limits of this server.
struct Redis {
    port: u16,
    _process: Process,
    _dir: TempDir,
}

impl Redis {
    fn start() -> Redis {
        Redis::start_program(redis_server())
    }

    fn start_program(program: &str) -> Redis {
        let (port, dir) = (free_port(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
        let options =
            format!("--port {port} --bind 127.0.0.1 --databases 16 --proto-max-bulk-len 16777216 --appendonly no");
        let mut command = Command::new(program);
        // Redis looks for timeouts that have passed `hz` times a second.
        command.args(options.split(' ')).args(["--hz", "500"]).args(["--save", ""]).arg("--dir").arg(dir.path());
        let process = Process::start(command.stdin(Stdio::null()).stdout(Stdio::null()));
        Redis { port, _process: process, _dir: dir }
    }

    fn connect(&self) -> Connection {
        eventually("a connection to Redis", || Connection::open(&format!("127.0.0.1:{}", self.port)))
    }
}

/// A Redis and a single node, with a connection to each.
struct Pair {
    redis: Connection,
    kv: Connection,
    server: Redis,
    node: Cluster,
}

impl Pair {
    fn start() -> Pair {
        Pair::start_with(&[])
    }

    fn start_with(arguments: &[&str]) -> Pair {
        let (server, mut node) = (Redis::start(), Cluster::prepare_one());
        node.run_with(1, arguments);
        node.leader();
        let kv = Connection::open(&node.front(1)).expect("the node listens");
        Pair { redis: server.connect(), kv, server, node }
    }

    /// Another connection to the node.
    fn connect(&self) -> Connection {
        eventually("a connection to the node", || Connection::open(&self.node.front(1)))
    }

    #[track_caller]
    fn compare(&mut self, pipeline: &[Request]) {
        let (redis, kv) = (self.redis.ask_all(pipeline), self.kv.ask_all(pipeline));
        let replies = pipeline.iter().zip(&redis).zip(&kv);
        let differences: Vec<String> =
            replies.filter_map(|((request, redis), kv)| compare(request, redis, kv).err()).collect();
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

#[test]
fn random_requests_get_the_replies_of_redis() {
    run_seeds(Requests::new, PIPELINES);
}

#[test]
fn random_requests_on_collections_get_the_replies_of_redis() {
    run_seeds(Requests::with_collections, COLLECTION_PIPELINES);
}

#[test]
fn random_requests_on_streams_get_the_replies_of_redis() {
    run_seeds(Requests::with_streams, COLLECTION_PIPELINES);
}

fn run_seeds(requests: fn(u64) -> Requests, pipelines: usize) {
    run_up_to(SEEDS, requests, pipelines);
}

/// The same for a family with few commands: one seed for each protocol.
fn run_family(forms: &'static [&'static str]) {
    run_up_to(2, |seed| Requests::with_forms(seed, forms), 10);
}

fn run_up_to(last_seed: u64, requests: impl Fn(u64) -> Requests, pipelines: usize) {
    let (redis, cluster) = (Redis::start(), Cluster::start());
    let seeds = match number("KV_DIFFERENTIAL_SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number("KV_DIFFERENTIAL_SEEDS").unwrap_or(last_seed),
    };
    let mut failures = Vec::new();
    for seed in seeds {
        let mut run = Run {
            redis: redis.connect(),
            kv: Connection::open(&cluster.front(1 + seed as usize % 3)).expect("the node listens"),
            requests: requests(seed),
            said: String::new(),
        };
        if let Err(difference) = run.run(seed, pipelines) {
            let lines: Vec<&str> = run.said.lines().collect();
            say(&format!(
                "--- the last requests of seed {seed}\n{}",
                lines[lines.len().saturating_sub(40)..].join("\n")
            ));
            failures.push(format!("{difference}\nagain:   KV_DIFFERENTIAL_SEED={seed} {COMMAND}"));
        }
    }
    assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
}

struct Run {
    redis: Connection,
    kv: Connection,
    requests: Requests,
    /// What was sent, for the report of a failure.
    said: String,
}

impl Run {
    fn run(&mut self, seed: u64, pipelines: usize) -> Result<(), String> {
        let start = [words(if seed.is_multiple_of(2) { "HELLO 3" } else { "HELLO 2" }), words("FLUSHALL")];
        self.redis.ask_all(&start);
        self.kv.ask_all(&start);
        self.compare(&[words("SET text word")])?;
        for number in 1..=pipelines {
            let pipeline = self.pipeline();
            self.compare(&pipeline)?;
            // Not only at the end, because `FLUSHALL` hides differences.
            if number % 10 == 0 {
                (0..16).rev().try_for_each(|database| self.compare_data(database))?;
            }
        }
        Ok(())
    }

    /// Requests that are sent at once. One of three pipelines is a transaction.
    fn pipeline(&mut self) -> Vec<Request> {
        let count = self.requests.rng.usize(1..30);
        let mut pipeline: Vec<Request> = (0..count).map(|_| self.requests.any()).collect();
        if self.requests.rng.u32(..3) > 0 {
            return pipeline;
        }
        let count = self.requests.rng.usize(..4.min(count + 1));
        let mut before: Vec<Request> = pipeline.drain(..count).collect();
        if self.requests.rng.bool() {
            let watch = ["WATCH k k", "SELECT db", "WATCH k", "SELECT db"];
            before.splice(..0, watch.map(|form| self.requests.of(form)));
        }
        before.push(words("MULTI"));
        let end = if self.requests.rng.u32(..8) == 0 { "DISCARD" } else { "EXEC" };
        before.into_iter().chain(pipeline).chain([words(end)]).collect()
    }

    fn compare(&mut self, pipeline: &[Request]) -> Result<(), String> {
        let (redis, kv) = (self.redis.ask_all(pipeline), self.kv.ask_all(pipeline));
        let mut queued: Vec<&Request> = Vec::new();
        self.said.push_str("---\n");
        for ((request, redis), kv) in pipeline.iter().zip(&redis).zip(&kv) {
            writeln!(self.said, "{}", show_request(request)).expect("a string takes it");
            if request[0] == b"MULTI" {
                queued.clear();
            }
            if redis == &Reply::Line("+QUEUED".to_owned()) {
                queued.push(request);
            }
            if request[0].eq_ignore_ascii_case(b"exec") && redis.items().len() == queued.len() {
                let parts = queued.drain(..).zip(redis.items()).zip(kv.items());
                for ((request, redis), kv) in parts {
                    compare(request, redis, kv)?;
                }
                if kv.items().len() == redis.items().len() {
                    continue;
                }
            }
            compare(request, redis, kv)?;
        }
        Ok(())
    }

    /// Both have the same keys, values and deadlines in this database.
    fn compare_data(&mut self, database: u32) -> Result<(), String> {
        self.compare(&[words(&format!("SELECT {database}")), words("KEYS *")])?;
        let keys = self.redis.ask("KEYS *");
        let reads = collections::reads_of(&mut self.redis, &keys);
        let deadlines = reads.iter().map(collections::deadline_of).collect();
        self.compare(&[reads, deadlines].concat())
    }
}

fn compare(request: &Request, redis: &Reply, kv: &Reply) -> Result<(), String> {
    let sent = sent_by(request);
    if !sent.is_empty() && redis.items().len() == sent.len() && kv.items().len() == sent.len() {
        let mut parts = sent.iter().zip(redis.items()).zip(kv.items());
        return parts.try_for_each(|((request, redis), kv)| compare(request, redis, kv));
    }
    let is_pure_count =
        request[0].eq_ignore_ascii_case(b"pfcount") && format!("{redis:?}").contains("read-only scripts");
    if is_pure_count || agree(request, redis, kv) || normalized(request, redis) == normalized(request, kv) {
        return Ok(());
    }
    Err(format!("request: {}\nRedis:   {redis:?}\nkv-node: {kv:?}", show_request(request)))
}

/// A reply without what may differ in HyperLogLogs, stored distances and lists of functions.
fn normalized(request: &Request, reply: &Reply) -> Reply {
    // Redis does not always print the fewest digits of a number.
    let shortest = |text: &[u8]| Some(str::from_utf8(text).ok()?.parse::<f64>().ok()?.to_string());
    let name = request[0].to_ascii_uppercase();
    let has_distances = name == b"ZRANGE" && [&b"found"[..], b"text2"].contains(&&request[1][..]);
    let mut reply = reply.clone();
    match &mut reply {
        Reply::Bulk(_, value) if name == b"GET" => hyperloglog::forget_count(value),
        Reply::Bulk(_, text) if has_distances => *text = shortest(text).map_or(text.clone(), String::into_bytes),
        Reply::Line(line) if has_distances => *line = shortest(&line.as_bytes()[1..]).unwrap_or(line.clone()),
        Reply::Many(_, items) => {
            *items = items.iter().map(|item| normalized(request, item)).collect();
            if name == b"FUNCTION" && items.iter().all(|item| matches!(item, Reply::Many(..))) {
                items.sort();
            }
        }
        Reply::Bulk(..) | Reply::Line(_) => {}
    }
    reply
}

/// What the tests do not compare exactly is documented as a difference.
#[test]
fn differences_are_documented() {
    let node = Cluster::start_one();
    let mut kv = Connection::open(&node.front(1)).expect("the node listens");
    for (name, _) in DIFFERENT {
        let docs = format!("{:?}", kv.ask(&format!("COMMAND DOCS {name}")));
        assert!(docs.contains("\"differs\""), "{name} has no text that says how it differs from Redis: {docs}");
    }
}

/// A new command needs a form among the random requests.
#[test]
fn every_command_on_data_is_compared() {
    let node = Cluster::start_one();
    let mut kv = Connection::open(&node.front(1)).expect("the node listens");
    let compared: Vec<String> = FORMS
        .iter()
        .chain(NEWER_FORMS)
        .chain(collections::FORMS)
        .chain(collections::STREAM_FORMS)
        .chain(geo::FORMS)
        .chain(hyperloglog::FORMS)
        .copied()
        .chain([newer::OF_REDIS, newer::ON_STREAMS, newer::OF_VALKEY].into_iter().flat_map(|forms| forms.split("; ")))
        .flat_map(|form| form.split(' ').next())
        .flat_map(|name| name.split('|'))
        .map(str::to_lowercase)
        .collect();
    for category in ["string", "bitmap", "keyspace", "hash", "list", "set", "sortedset", "stream", "geo", "hyperloglog"]
    {
        let names = kv.ask(&format!("COMMAND LIST FILTERBY ACLCAT {category}"));
        assert!(!names.items().is_empty(), "no command is in {category}");
        for name in names.items().iter().filter_map(Reply::text) {
            let container = name.split('|').next().unwrap_or(&name);
            assert!(compared.iter().any(|form| form == container), "{name} is not among the FORMS of random requests");
        }
    }
}
