//! kv-node as a library: a program serves its own store, and a test has its own cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kv_node::embedded::{Options, Server, serve};
use kv_node::testing::TestCluster;
use kv_repl::backups::BackupInfo;
use kv_repl::concurrency::{Election, Lease, Mutex};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::transport::tcp::Tcp;
use kv_repl::{NodeId, ReplicaConfig, ReplicatedStore, Role, Store};
use redis::{Commands, Connection, RedisResult};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

use crate::cluster::LONG_ELECTION_TIMEOUT;

const PATIENCE: Duration = Duration::from_secs(60);
const PEERS: [(u64, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];

/// Three nodes of a program, each with a server.
struct Program {
    servers: Vec<Server>,
    stores: Vec<ReplicatedStore>,
    runtime: Runtime,
    dir: TempDir,
}

impl Program {
    fn start(options: &Options) -> Program {
        let (runtime, dir) = (Runtime::new().expect("a runtime"), tempfile::tempdir().expect("a directory"));
        let (network, mut stores, mut servers) = (MemoryNetwork::new(), Vec::new(), Vec::new());
        runtime.block_on(async {
            for (id, address) in PEERS {
                let mut config = ReplicaConfig::new(id, dir.path().join(address), PEERS);
                (config.write_timeout, config.read_timeout) = (PATIENCE, PATIENCE);
                config.raft.election_timeout_min = LONG_ELECTION_TIMEOUT;
                config.raft.election_timeout_max = 2 * LONG_ELECTION_TIMEOUT;
                config.raft.campaigns_at_start = id == 1;
                config.client_address = "the address of the program's own service".to_owned();
                stores.push(ReplicatedStore::open(config, network.transport(address)).await.expect("it opens"));
            }
            for store in &stores {
                store.wait_ready(PATIENCE).await.expect("ready");
                store.calls().serve(|_, _| Box::pin(async { "the program".into() }));
                servers.push(serve(store, options.clone()).await.expect("it listens"));
            }
            stores[0].list("jobs").push_back("first").await.expect("written");
        });
        Program { servers, stores, runtime, dir }
    }

    fn follower(&self) -> SocketAddr {
        let node = self.stores.iter().position(|store| store.summary().role != Role::Leader);
        self.servers[node.expect("two are followers")].address()
    }
}

fn connect(url: &str) -> Connection {
    redis::Client::open(url).and_then(|client| client.get_connection()).expect("it connects")
}

fn call<T: redis::FromRedisValue>(client: &mut Connection, words: &[&str]) -> RedisResult<T> {
    redis::cmd(words[0]).arg(&words[1..]).query(client)
}

fn tool(words: &[&str]) -> String {
    let output = Command::new(crate::cluster::kv_node()).args(words).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{words:?}: {text}");
    text
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

#[test]
fn the_tools_inspect_a_read_only_program() {
    let program = Program::start(&Options::new("127.0.0.1:0").http("127.0.0.1:0").read_only());
    let address = program.follower().to_string();
    let mut client = connect(&format!("redis://{address}"));
    assert_eq!(client.lrange::<_, Vec<String>>("jobs", 0, -1).expect("it reads"), ["first"]);
    assert_eq!(call(&mut client, &["EVAL_RO", "return redis.call('LLEN', 'jobs')", "0"]), Ok(1));
    for write in [&["LPOP", "jobs"][..], &["EVAL", "return 1", "0"], &["CONFIG", "SET", "maxmemory", "1"]] {
        assert_eq!(call::<()>(&mut client, write).expect_err("refused").code(), Some("READONLY"), "{write:?}");
    }
    let status = tool(&["status", "--addr", &address]);
    program.servers.iter().for_each(|server| assert!(status.contains(&server.address().to_string()), "{status}"));
    tool(&["verify", "--addr", &address]);
    tool(&["backup", "--addr", &address, "--to", text(&program.dir.path().join("backup"))]);

    for (path, expected) in [("/metrics", "kv_"), ("/", "<html"), ("/cluster.json", &address)] {
        let mut page = String::new();
        program.runtime.block_on(async {
            let http = program.servers[0].http_address().expect("it was asked for");
            let mut stream = tokio::net::TcpStream::connect(http).await.expect("it connects");
            let request = format!("GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.expect("sent");
            stream.read_to_string(&mut page).await.expect("answered");
        });
        assert!(page.starts_with("HTTP/1.1 200") && page.contains(expected), "{path}: {page}");
    }
}

#[test]
fn clients_write_beside_the_program_and_cannot_lock_it_out() {
    let mut program = Program::start(&Options::new("127.0.0.1:0").password("a long enough password"));
    let address = program.follower();
    assert!(connect(&format!("redis://{address}")).llen::<_, u64>("jobs").is_err(), "it needs the password");
    let mut client = connect(&format!("redis://:a%20long%20enough%20password@{address}"));
    assert_eq!(call(&mut client, &["EVAL", "return redis.call('RPUSH', 'jobs', 'second')", "0"]), Ok(2));
    let refusal = call::<()>(&mut client, &["ACL", "SETUSER", "ada", "on"]).expect_err("refused");
    assert!(refusal.to_string().contains("embedded"), "{refusal}");

    program.runtime.block_on(async {
        let store = &program.stores[0];
        assert_eq!(store.calls().send(NodeId::new(2), vec![3].into()).await.expect("answered"), "the program");
        let open = serve(store, Options::new("0.0.0.0:0")).await.expect_err("it has no password");
        assert_eq!(open.kind(), std::io::ErrorKind::InvalidInput);
        let second = serve(store, Options::new("127.0.0.1:0")).await.expect_err("it has one");
        assert_eq!(second.kind(), std::io::ErrorKind::AlreadyExists);
        for server in program.servers.drain(..) {
            server.shutdown().await;
        }
        assert_eq!(store.list("jobs").pop_back().await, Ok(Some("second".into())));
    });
    assert!(std::net::TcpStream::connect(address).is_err() || client.llen::<_, u64>("jobs").is_err());
}

#[test]
fn a_script_without_a_time_limit_runs_through_a_follower() {
    let mut options = Options::new("127.0.0.1:0");
    options.node_mut().script_time_max = Duration::MAX;
    let program = Program::start(&options);
    let mut client = connect(&format!("redis://{}", program.follower()));
    assert_eq!(call(&mut client, &["EVAL", "return redis.call('RPUSH', 'jobs', 'second')", "0"]), Ok(2));
}

#[test]
fn eviction_leaves_the_leases_and_locks_of_the_program() -> Result<(), Box<dyn std::error::Error>> {
    let program = Program::start(&Options::new("127.0.0.1:0"));
    let (store, runtime) = (&program.stores[0], &program.runtime);
    let lease = runtime.block_on(Lease::grant(store, Duration::from_secs(3600)))?;
    let mutex = Mutex::new(&lease, b"invoices");
    let guard = runtime.block_on(mutex.lock())?;
    let leadership = runtime.block_on(Election::new(store, b"scheduler").campaign(&lease, b"one"))?;
    runtime.block_on(lease.put(b"workers/7", b"here"))?;
    let waiter = runtime.spawn(async move { mutex.lock().await });
    let mut client = connect(&format!("redis://{}", program.follower()));
    client.del::<_, ()>("jobs")?;
    let wait_for_keys = |client: &mut Connection| {
        crate::cluster::eventually("only the keys of the lease", || match call::<u64>(client, &["DBSIZE"]) {
            Ok(5) => Ok(()),
            other => Err(format!("{other:?}")),
        })
    };
    wait_for_keys(&mut client);

    for policy in
        kv_store::memory::EvictionPolicy::ALL.iter().map(|policy| policy.name()).filter(|name| *name != "noeviction")
    {
        call::<()>(&mut client, &["CONFIG", "SET", "maxmemory", "0", "maxmemory-policy", policy])?;
        client.set_ex::<_, _, ()>("cached", "", 7200)?;
        call::<()>(&mut client, &["CONFIG", "SET", "maxmemory", "1"])?;
        wait_for_keys(&mut client);
        assert_eq!((client.exists("cached"), client.exists("workers/7")), (Ok(false), Ok(true)), "{policy}");
    }
    call::<()>(&mut client, &["CONFIG", "SET", "maxmemory", "0"])?;
    let fence = leadership.fence();
    assert!(runtime.block_on(store.transact(&guard.transaction().only_if(&fence)))?.is_done() && !waiter.is_finished());
    let token = guard.token();
    runtime.block_on(guard.unlock())?;
    assert!(runtime.block_on(waiter)??.token() > token);
    Ok(())
}

#[test]
fn every_reader_takes_both_kinds_of_backup() {
    let program = Program::start(&Options::new("127.0.0.1:0"));
    let (store, at) = (&program.stores[0], |name: &str| program.dir.path().join(name));
    program.runtime.block_on(store.backups().write_to(&at("machine"))).expect("written");
    std::fs::write(at("store"), store.backup().flatten().collect::<Vec<u8>>()).expect("written");
    for kind in ["machine", "store"] {
        let (file, dirs) = (at(kind), ["tool", "reader", "path"].map(|way| at(&format!("{kind}-{way}"))));
        assert_eq!(
            BackupInfo::verify(&file).expect("it is whole").cluster,
            store.status().cluster.expect("it has one")
        );
        tool(&["backup", "verify", text(&file)]);
        tool(&["backup", "inspect", text(&file)]);
        tool(&["restore", text(&file), "--dir", text(&dirs[0]), "--id", "1", "--with-users=no"]);
        ReplicatedStore::restore(&dirs[1], 1, &mut std::fs::File::open(&file).expect("it is there")).expect("restored");
        kv_repl::backups::restore_from::<Store>(&dirs[2], 1, &file).expect("restored");
        for dir in dirs {
            program.runtime.block_on(async {
                let config = ReplicaConfig::new(1, &dir, [(1, "new")]);
                let new = ReplicatedStore::open(config, MemoryNetwork::new().transport("new")).await.expect("it opens");
                assert_eq!(new.list("jobs").pop_front().await, Ok(Some("first".into())), "{}", dir.display());
                new.shutdown().await;
            });
        }
        let mut flipped = std::fs::read(&file).expect("readable");
        let middle = flipped.len() / 2;
        flipped[middle] ^= 1;
        assert!(ReplicatedStore::restore(&at("corrupt"), 1, &mut &flipped[..]).is_err(), "{kind}");
    }
    let refusal =
        kv_repl::backups::restore_from::<kv_repl::testing::Counter>(&at("other"), 1, &at("store")).expect_err("no");
    assert!(refusal.to_string().contains("not of this state machine"), "{refusal}");
}

#[test]
fn a_test_cluster_keeps_its_data_through_kills_and_partitions() {
    let mut cluster = TestCluster::start(3);
    let first = cluster.leader();
    let mut isolated = connect(&cluster.url(first));
    isolated.set::<_, _, ()>("k", "before").expect("written");

    cluster.partition(first);
    let second = cluster.leader();
    connect(&cluster.url(second)).set::<_, _, ()>("k", "after").expect("two nodes are a quorum");
    assert!(isolated.get::<_, String>("k").is_err(), "a stale read");
    cluster.heal(first);

    (0..3).for_each(|node| cluster.kill(node));
    assert!(isolated.get::<_, String>("k").is_err() && std::net::TcpStream::connect(cluster.address(0)).is_err());
    (0..3).for_each(|node| cluster.restart(node));
    assert_eq!(connect(&cluster.url(cluster.leader())).get("k"), Ok("after".to_owned()));
}

#[tokio::test]
async fn the_clock_of_a_test_server_moves_only_on_request() {
    let server = TestCluster::start(1);
    let (mut client, hour) = (connect(&server.url(0)), Duration::from_secs(3600));
    client.set_ex::<_, _, ()>("session", "ada", 3600).expect("written");
    let queue = server.store(0).queue("jobs", hour);
    call::<String>(&mut client, &["XADD", "jobs", "*", "value", "first"]).expect("added");
    assert_eq!(queue.take(PATIENCE).await.expect("taken").expect("there is one").id().ms, server.now_ms());

    server.advance(hour - Duration::from_millis(1));
    assert_eq!(client.pttl("session"), Ok(1));
    assert!(queue.take(Duration::ZERO).await.expect("asked").is_none());
    let (again, ()) = tokio::join!(queue.take(PATIENCE), async { server.advance(Duration::from_millis(1)) });
    assert_eq!(again.expect("taken").expect("its time is up").deliveries_count(), 2);
    assert_eq!(client.exists("session"), Ok(false));
}

/// The runtime has one thread, so no task ends between the drop and the next call.
#[tokio::test]
async fn a_dropped_store_and_server_leave_their_ports_and_directory_free() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut peers = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut clients = peers;
    for round in 1..=3 {
        let listener = std::net::TcpListener::bind(peers).expect("the port is free");
        peers = listener.local_addr().expect("bound");
        let mut config = ReplicaConfig::new(1, dir.path(), [(1, peers.to_string())]);
        config.write_timeout = PATIENCE;
        let store = ReplicatedStore::open(config, Tcp::new(listener).expect("a transport")).await.expect("it opens");
        assert_eq!(store.increment(b"rounds", 1).await, Ok(round));

        clients = serve(&store, Options::new(clients.to_string())).await.expect("it listens").address();
        let _server = serve(&store, Options::new(clients.to_string())).await.expect("the first one was dropped");
        drop(store);

        let mut client = tokio::net::TcpStream::connect(clients).await.expect("it connects");
        client.write_all(b"INCR other\r\n").await.expect("sent");
        assert_eq!(client.read_u8().await.expect("a reply"), b':', "the server keeps its node alive");
    }
}

#[test]
fn the_first_request_to_a_new_store_may_need_the_newest_level() {
    let runtime = Runtime::new().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let network = MemoryNetwork::new();
    let open = |(id, address): (u64, &str)| {
        let mut config = ReplicaConfig::new(id, dir.path().join(address), PEERS);
        (config.write_timeout, config.read_timeout, config.hopeless_timeout) = (PATIENCE, PATIENCE, PATIENCE);
        runtime.block_on(async { ReplicatedStore::open(config, network.transport(address)).await }).expect("it opens")
    };
    let first = open(PEERS[0]);
    let server = runtime.block_on(serve(&first, Options::new("127.0.0.1:0"))).expect("it listens");

    // The request is there before the cluster is.
    let mut client = connect(&format!("redis://{}", server.address()));
    client.send_packed_command(&redis::cmd("DELIFEQ").arg(&["k", "v"]).get_packed_command()).expect("it is sent");
    let _others = [PEERS[1], PEERS[2]].map(open);
    assert_eq!(client.recv_response(), Ok(redis::Value::Int(0)));

    let cluster = TestCluster::start(3);
    for node in 0..3 {
        assert_eq!(call(&mut connect(&cluster.url(node)), &["DELIFEQ", "k", "v"]), Ok(0));
    }
}
