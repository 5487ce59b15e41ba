//! Moves data to real Redis servers: in files, key by key, and by replication.
//!
//! The same random requests go to a node and to a Redis, the reference. What the node exports must
//! then have the reference's `DEBUG DIGEST`. That digest lacks expiry times and consumer groups, so
//! the copy is also compared with the node, key by key.
//!
//! `KV_EXPORT_SERVER` names another program to export to, such as another release or Valkey.
//! `KV_EXPORT_SEED` chooses other requests. With some seeds only the digests differ: a large
//! sorted set of Redis keeps the score -0, which a node stores as 0.

mod contents;
mod files;
mod json;
mod keys;
mod replicas;

use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::cluster::{Cluster, Process, eventually, free_port};
use crate::redis::differential::redis_server;
use crate::redis::differential::requests::Requests;

/// A server that ends at the first replicated command that fails, and checks all that it loads.
struct Redis {
    port: u16,
    _process: Process,
    dir: TempDir,
}

fn other_server() -> Option<String> {
    std::env::var("KV_EXPORT_SERVER").ok()
}

fn is_valkey() -> bool {
    other_server().is_some_and(|program| program.contains("valkey"))
}

fn temporary_directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

impl Redis {
    /// A server to export to.
    fn start() -> Redis {
        Redis::start_as(&other_server().unwrap_or(redis_server().to_owned()), temporary_directory())
    }

    /// The same with the data of a file.
    fn load(file: &Path) -> Redis {
        let dir = temporary_directory();
        std::fs::copy(file, dir.path().join("dump.rdb")).expect("the file is copied");
        Redis::start_as(&other_server().unwrap_or(redis_server().to_owned()), dir)
    }

    fn start_as(program: &str, dir: TempDir) -> Redis {
        let port = free_port();
        let options = format!(
            "--port {port} --bind 127.0.0.1 --proto-max-bulk-len 16777216 --hz 500 --logfile log --enable-debug-command yes \
             --propagation-error-behavior panic --sanitize-dump-payload yes"
        );
        let mut command = Command::new(program);
        command.args(options.split(' ')).args(["--save", ""]).current_dir(dir.path());
        Redis { port, _process: Process::start(command.stdin(Stdio::null())), dir }
    }

    /// Waits until it has loaded its data.
    fn connect(&self) -> Connection {
        eventually("a connection to Redis", || {
            let mut connection = Connection::open(&format!("127.0.0.1:{}", self.port)).map_err(|_| self.log())?;
            if connection.ask("DBSIZE").is_error() { Err(self.log()) } else { Ok(connection) }
        })
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn has_field_ttls(&self) -> bool {
        !self.connect().ask("COMMAND INFO hexpire").items()[0].items().is_empty()
    }
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    eventually("a read", || redis::cmd("DBSIZE").exec(&mut cluster.client(id)));
    Connection::open(&cluster.address(id)).expect("the node listens")
}

/// Sends requests that are separated by semicolons, and expects no error.
#[track_caller]
fn run(connection: &mut Connection, requests: &str) -> Vec<Reply> {
    let replies = connection.ask_all(&several(requests));
    assert!(!replies.iter().any(Reply::is_error), "{requests}: {replies:?}");
    replies
}

/// Random requests of all kinds, for a node and for the reference.
struct Workload {
    reference: Redis,
    connections: [Connection; 2],
    kinds: [Requests; 3],
    has_field_ttls: bool,
}

impl Workload {
    fn new(node: Connection, has_field_ttls: bool) -> Workload {
        let seed = std::env::var("KV_EXPORT_SEED").map_or(1, |seed| seed.parse().expect("a number"));
        let reference = Redis::start_as(redis_server(), temporary_directory());
        let connections = [node, reference.connect()];
        let kinds = [Requests::new(seed), Requests::with_collections(seed), Requests::with_streams(seed)];
        Workload { reference, connections, kinds, has_field_ttls }
    }

    fn send(&mut self, requests: &[Request]) {
        self.connections.iter_mut().for_each(|connection| drop(connection.ask_all(requests)));
    }

    /// Sends so many pipelines of each kind. One of four is a transaction.
    fn write(&mut self, pipelines: usize) {
        for number in 0..3 * pipelines {
            let mut requests: Vec<Request> = (0..40).map(|_| self.kinds[number % 3].any()).collect();
            let sets_field_ttl = |word: &Vec<u8>| {
                let word = word.to_ascii_uppercase();
                word.starts_with(b"HEXPIRE") || word.starts_with(b"HPEXPIRE")
            };
            requests.retain(|request| self.has_field_ttls || !request.iter().any(sets_field_ttl));
            if number % 4 == 3 {
                requests.insert(32.min(requests.len()), words("MULTI"));
                requests.push(words("EXEC"));
            }
            self.send(&requests);
        }
    }

    /// Writes values at the limits of the encodings, which random requests do not reach.
    fn write_edges(&mut self) {
        let mut requests = several("SELECT 2; XGROUP CREATE empty group $ MKSTREAM; ZADD edges inf a -inf b 5e-324 c");
        // Releases disagree on how a stream stores a value of this length.
        let disputed = if other_server().is_none() { 16378 } else { 1 };
        for (length, id) in [0, 63, 64, 125, 126, 4095, 4096, 16377, disputed, 16379, 16384].into_iter().zip(1..) {
            let value = "x".repeat(length);
            requests.push(words(&format!("SET string{length} {value}")));
            requests.push(words(&format!("XADD lengths {id}-0 field {value} next 1")));
        }
        let ids = (0..64).flat_map(|bit| [(1u64 << bit, u64::MAX >> bit), ((1 << bit) + 1, 0)]);
        requests.extend(ids.map(|(ms, sequence)| words(&format!("XADD ids {ms}-{sequence} f{} 1", ms % 3))));
        requests.extend((1..250).map(|number| words(&format!("XADD long 7-{number} n {number}"))));
        requests
            .extend(several("XGROUP CREATE long g 0; XREADGROUP GROUP g c COUNT 120 STREAMS long >; XDEL long 7-5"));
        if self.has_field_ttls {
            requests
                .extend(several("HSET ttls a 1 b 2 c 3; HEXPIRE ttls 9000 FIELDS 1 a; HEXPIRE ttls 90000 FIELDS 1 b"));
            requests.push(words("EXPIRE ttls 5000"));
        }
        requests.push(words("SELECT 0"));
        self.send(&requests);
    }

    /// Expects that a server has the data of the reference, and of this node.
    #[track_caller]
    fn expect_copy(&self, copy: &Redis, node: &mut Connection) {
        contents::expect_equal(node, &mut copy.connect());
        // Other releases may compute it in another way.
        if other_server().is_none() {
            assert_eq!(copy.connect().ask("DEBUG DIGEST"), self.reference.connect().ask("DEBUG DIGEST"));
        }
    }
}
