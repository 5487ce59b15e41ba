//! The calls that start a node: after an earlier one in each state, and after a cancelled call.
//!
//! These tests have one thread, so no task of the earlier node runs before the next call begins.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use futures::future::LocalBoxFuture;
use futures::{FutureExt, TryFutureExt};
use kv_repl::testing::MemoryLog;
use kv_repl::transport::tcp::Tcp;
use kv_repl::{Groups, Replica, ReplicaConfig, ReplicatedStore, StartError, Store};

use super::{PEERS, State, Trap, cancel, config};

type Opening<'a> = LocalBoxFuture<'a, Result<ReplicatedStore, StartError>>;
type Open = fn(ReplicaConfig, Tcp) -> Opening<'static>;
type StartGroup = fn(&Groups<Tcp>, ReplicaConfig) -> Opening<'_>;

const ON_FILES: [(&str, Open); 6] = [
    ("Replica::open", |config, tcp| boxed(Replica::open(config, tcp))),
    ("Replica::open_with", |config, tcp| boxed(Replica::open_with(config, tcp, Trap::default()))),
    ("Replica::join", |config, tcp| boxed(Replica::join(config, tcp))),
    ("Replica::join_with", |config, tcp| boxed(Replica::join_with(config, tcp, Trap::default()))),
    ("ReplicatedStore::open", |config, tcp| ReplicatedStore::open(config, tcp).boxed_local()),
    ("ReplicatedStore::join", |config, tcp| ReplicatedStore::join(config, tcp).boxed_local()),
];
const ON_OWN_LOG: [(&str, Open); 2] = [
    ("Replica::start", |config, tcp| boxed(Replica::start(config, MemoryLog::default(), tcp))),
    ("Replica::start_with", |config, tcp| {
        boxed(Replica::start_with(config, MemoryLog::default(), tcp, Trap::default()))
    }),
];
const IN_GROUPS: [(&str, StartGroup); 5] = [
    ("Groups::start", |groups, config| boxed(groups.start(1, config))),
    ("Groups::start_with", |groups, config| boxed(groups.start_with(1, config, Trap::default()))),
    ("Groups::join", |groups, config| boxed(groups.join(1, config))),
    ("Groups::create", |groups, config| boxed(groups.create(1, config))),
    ("Groups::create_with", |groups, config| boxed(groups.create_with(1, config, Trap::default()))),
];
const ENDED: [State; 3] = [State::Failed, State::Stopped, State::Dropped];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let others = "Groups::open list restore remove destroy shutdown, ReplicatedStore::restore";
    ON_FILES.into_iter().chain(ON_OWN_LOG).map(|row| row.0).chain(IN_GROUPS.map(|row| row.0)).chain([others])
}

fn boxed<'a>(opening: impl Future<Output = Result<Replica<Store>, StartError>> + 'a) -> Opening<'a> {
    opening.ok_into().boxed_local()
}

/// A cluster of one node, which elects itself soon after each of its many starts.
fn single(dir: &Path) -> ReplicaConfig {
    let mut config = config(1, dir, &PEERS[..1]);
    config.raft.heartbeat_interval /= 20;
    config.raft.election_timeout_min /= 20;
    config.raft.election_timeout_max /= 20;
    config
}

/// A free port, which stays the same after its first use.
struct Port(SocketAddr);

impl Port {
    fn new() -> Port {
        Port(([127, 0, 0, 1], 0).into())
    }

    #[track_caller]
    fn bind(&mut self) -> Tcp {
        let listener = TcpListener::bind(self.0).expect("the port is free");
        self.0 = listener.local_addr().expect("bound");
        Tcp::new(listener).expect("a transport")
    }
}

async fn end(node: ReplicatedStore, trap: &Trap, state: State) {
    node.put(b"key", b"kept").await.expect("confirmed");
    match state {
        State::Failed => trap.fail(&node).await,
        State::Stopped => node.shutdown().await,
        _ => drop(node),
    }
}

#[tokio::test]
async fn a_node_opens_at_once_after_an_earlier_one_or_a_cancelled_call() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = single(dir.path());
    let mut port = Port::new();
    for (name, open) in ON_FILES {
        for state in ENDED {
            config.own_runtime = !config.own_runtime;
            let trap = Trap::default();
            let earlier = Replica::open_with(config.clone(), port.bind(), trap.clone()).await.expect(name);
            end(earlier.into(), &trap, state).await;

            for polls in 1..=3 {
                cancel(open(config.clone(), port.bind()), polls).await;
            }
            let node = open(config.clone(), port.bind()).await.expect(name);
            assert_eq!(node.get(b"key").await, Ok(Some("kept".into())), "{name} after {state:?}");
        }
    }
}

#[tokio::test]
async fn a_cancelled_first_start_leaves_the_port_and_the_directory_free() {
    let mut port = Port::new();
    for (name, open) in ON_FILES.into_iter().chain(ON_OWN_LOG) {
        for own_runtime in [false, true] {
            let dir = tempfile::tempdir().expect("temporary directory");
            let mut config = single(dir.path());
            config.own_runtime = own_runtime;

            cancel(open(config.clone(), port.bind()), 1).await;
            open(config, port.bind()).await.expect(name).shutdown().await;
        }
    }
}

#[tokio::test]
async fn a_node_that_still_runs_is_not_taken_for_another_process() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = single(dir.path());
    let node = ReplicatedStore::open(config.clone(), Port::new().bind()).await.expect("it starts");
    for (name, open) in ON_FILES {
        let refused = open(config.clone(), Port::new().bind()).await.expect_err(name);
        assert!(refused.to_string().contains("a node of this process"), "{name}: {refused}");
    }

    node.put(b"key", b"kept").await.expect("it goes on");
    let backup: Vec<u8> = node.backup().flatten().collect();
    ReplicatedStore::restore(&config.dir, 1, &mut &backup[..]).expect_err("the directory has data");
    node.shutdown().await;
}

#[tokio::test]
async fn a_group_starts_at_once_after_an_earlier_one_or_a_cancelled_call() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = single(dir.path());
    let mut port = Port::new();
    // Each round drops the groups without a shutdown.
    for (name, start) in IN_GROUPS {
        cancel(Groups::open(&config, port.bind()), 1).await;
        let groups = Groups::open(&config, port.bind()).await.expect(name);
        let refused = Groups::open(&config, Port::new().bind()).await.expect_err("they are open");
        assert!(refused.to_string().contains("a node of this process"), "{refused}");

        for state in ENDED {
            let trap = Trap::default();
            let earlier = groups.start_with(1, config.clone(), trap.clone()).await.expect(name);
            end(earlier.into(), &trap, state).await;

            for polls in 1..=3 {
                cancel(start(&groups, config.clone()), polls).await;
            }
            let node = start(&groups, config.clone()).await.expect(name);
            assert_eq!(node.get(b"key").await, Ok(Some("kept".into())), "{name} after {state:?}");
        }
    }
}

#[tokio::test]
async fn a_group_is_removed_and_restored_after_cancelled_calls() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = single(dir.path());
    let file = dir.path().join("backup");
    let mut port = Port::new();
    for state in ENDED {
        let groups = Groups::open(&config, port.bind()).await.expect("they open");
        let trap = Trap::default();
        let node = groups.start_with(1, config.clone(), trap.clone()).await.expect("it starts");
        let cluster = node.backups().write_to(&file).await.expect("written").cluster;
        end(node.into(), &trap, state).await;

        cancel(groups.destroy(1, cluster), 2).await;
        groups.destroy(1, cluster).await.expect("destroyed");
        cancel(groups.restore::<Store>(1, 1, &file), 1).await;
        cancel(groups.remove(1), 2).await;
        groups.remove(1).await.expect("removed");
        cancel(groups.list(), 1).await;
        assert!(groups.list().await.expect("readable").is_empty());

        groups.restore::<Store>(1, 1, &file).await.expect("restored");
        cancel(groups.shutdown(), 1).await;
    }
}
