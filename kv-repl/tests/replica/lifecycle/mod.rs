//! Makes and cancels every documented call in each state of `guides/lifecycle.md`.
//!
//! `table` has the calls of a node, and `opening` those that start one. `coverage` checks that they
//! miss none. The blocking types only wait for the same calls.

mod coverage;
mod faults;
mod opening;
mod table;

use std::io::Read;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt, stream};
use kv_repl::health::Obstacle;
use kv_repl::machine::MachineFactory;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{BoxError, Replica, ReplicaConfig, ReplicatedStore, StateMachine, Store};
use tokio::time::timeout;

use crate::{NEVER, PATIENCE, SHORT_TIMEOUT, eventually};

/// How long a call that should wait is watched.
const MOMENT: Duration = Duration::from_millis(20);
const PEERS: [(u64, &str); 2] = [(1, "one"), (2, "two")];

/// The columns of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Starting,
    Serving,
    Removed,
    Failed,
    Stopped,
    Dropped,
}

/// A call that has not begun. It returns the `Debug` form of its result.
type Call = LocalBoxFuture<'static, String>;

struct Row {
    /// The methods that it calls, as `Type::first second, Other::third`.
    names: &'static str,
    /// For each state, a part of the result, `waits` or `panics`. Only a call that needs no handle
    /// has a word for `Dropped`.
    expected: &'static str,
    /// Runs before the node enters the state.
    prepare: fn(Scene) -> LocalBoxFuture<'static, Result<Call, BoxError>>,
}

/// What one call gets. No other call has its key or its file.
struct Scene {
    node: ReplicatedStore,
    key: Bytes,
    file: PathBuf,
}

/// Makes stores, and panics in the middle of a batch once it is armed.
#[derive(Clone, Default)]
struct Trap(Arc<AtomicBool>);

impl Trap {
    async fn fail(&self, node: &ReplicatedStore) {
        self.0.store(true, Ordering::Relaxed);
        node.put(b"torn", b"").await.expect_err("the node fails");
        assert!(node.stopped().await.is_some());
    }
}

impl MachineFactory<Store> for Trap {
    fn create(&self, _home: &Path, secret: [u8; 32]) -> Result<Store, BoxError> {
        Ok(StateMachine::create(secret))
    }

    fn load(&self, _home: &Path, input: &mut dyn Read) -> Result<Store, BoxError> {
        StateMachine::load(input)
    }

    fn commit(&self, _store: &mut Store, _position: &Bytes) -> Result<(), BoxError> {
        assert!(!self.0.load(Ordering::Relaxed), "told to");
        Ok(())
    }
}

fn config(id: u64, dir: &Path, peers: &[(u64, &str)]) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(id, dir.join(id.to_string()), peers.iter().copied());
    config.log_segment_bytes = 1 << 20;
    config.write_timeout = PATIENCE;
    config.read_timeout = PATIENCE;
    config.compare_interval = NEVER;
    config.raft.fast_failover = false;
    config
}

/// Drops a call after so many polls, or when it waits for long.
async fn cancel(call: impl Future, mut polls_left: usize) {
    let mut call = Box::pin(call);
    let polling = std::future::poll_fn(|context| {
        polls_left -= 1;
        match call.poll_unpin(context) {
            Poll::Pending if polls_left > 0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    });
    let _ = timeout(MOMENT, polling).await;
}

/// A row in one state, with two calls to cancel, one to finish, and one to begin early.
struct Case {
    names: &'static str,
    expected: &'static str,
    calls: Vec<Call>,
}

impl Case {
    async fn prepare(row: Row, state: State, node: &ReplicatedStore, dir: &Path) -> Option<Case> {
        let expected = row.expected.split(' ').nth(state as usize);
        assert!(expected.is_some() || state == State::Dropped, "{} lacks a column", row.names);
        let mut case = Case { names: row.names, expected: expected?, calls: Vec::new() };

        let started = std::time::Instant::now();
        while case.calls.len() < 4 {
            let key = format!("{} {:?}", row.names, started.elapsed());
            match (row.prepare)(Scene { node: node.clone(), file: dir.join(&key), key: key.into() }).await {
                Ok(call) => case.calls.push(call),
                Err(error) if state == State::Starting => {
                    case.calls.push(async move { format!("{error:?}") }.boxed_local())
                }
                Err(error) => assert!(started.elapsed() < PATIENCE, "{}: {error}", row.names),
            }
        }
        Some(case)
    }

    /// Begins a call before the node enters the state. Returns it unless it has ended.
    fn begin_early(&mut self) -> Option<(&'static str, Call)> {
        let mut call = self.calls.pop()?;
        call.as_mut().now_or_never().is_none().then_some((self.names, call))
    }

    /// Returns what differs from the table.
    async fn run(self) -> Option<String> {
        let mut calls = self.calls.into_iter().map(|call| AssertUnwindSafe(call).catch_unwind());
        for polls in 1..=2 {
            cancel(calls.next().expect("prepared"), polls).await;
        }

        let within = if self.expected == "waits" { MOMENT } else { PATIENCE };
        let seen = match timeout(within, calls.next().expect("prepared")).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => "panics".to_owned(),
            Err(_) => "waits".to_owned(),
        };
        (!seen.contains(self.expected)).then(|| format!("{}: {seen}, not {}", self.names, self.expected))
    }
}

async fn check(state: State) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let trap = Trap::default();
    let peers = if matches!(state, State::Starting | State::Removed) { &PEERS[..] } else { &PEERS[..1] };
    let mut own = config(1, dir.path(), peers);
    own.raft.lease = Some(Duration::from_millis(300));
    match state {
        State::Starting => {
            own.write_timeout = MOMENT;
            own.read_timeout = MOMENT;
        }
        State::Removed => own.write_timeout = SHORT_TIMEOUT,
        _ => {}
    }

    let opened = Replica::open_with(own, network.transport("one"), trap.clone()).await;
    let node = ReplicatedStore::from(opened.expect("it starts"));
    let mut other = None;
    if state == State::Removed {
        other = ReplicatedStore::open(config(2, dir.path(), peers), network.transport("two")).await.ok();
    }
    if state != State::Starting {
        node.wait_ready(PATIENCE).await.expect("ready");
    }

    let prepare = |rows| stream::iter(rows).filter_map(|row| Case::prepare(row, state, &node, dir.path()));
    let mut cases: Vec<Case> = prepare(table::rows()).collect().await;
    let last_cases: Vec<Case> = prepare(table::ending_rows()).collect().await;

    let mut under_way = Vec::new();
    if matches!(state, State::Failed | State::Stopped | State::Dropped) {
        under_way.extend(cases.iter_mut().filter_map(Case::begin_early));
    }
    match state {
        State::Starting | State::Serving => {}
        State::Removed => remove(&node, other.as_ref().expect("it starts")).await,
        State::Failed => trap.fail(&node).await,
        State::Stopped => node.shutdown().await,
        State::Dropped => drop(node),
    }

    for (names, call) in under_way {
        assert!(timeout(PATIENCE, call).await.is_ok(), "{names} goes on waiting after the end of its node");
    }

    // Calls that take effect run in their order. The others wait for their timeouts together.
    let at_once = if state == State::Serving { 1 } else { cases.len() };
    let results = stream::iter(cases).map(Case::run).buffered(at_once).chain(stream::iter(last_cases).then(Case::run));
    let wrong: Vec<String> = results.filter_map(std::future::ready).collect().await;
    assert!(wrong.is_empty(), "{state:?}: {wrong:#?}");
}

/// Removes node 1, and waits until it knows that.
async fn remove(node: &ReplicatedStore, other: &ReplicatedStore) {
    let removing = async { while other.members().remove(1).await.is_err() {} };
    timeout(PATIENCE, removing).await.expect("it is removed");
    let knows = || node.health().obstacle() == Some(Obstacle::Removed) && node.summary().leader.is_none();
    eventually("it knows", || knows().then_some(())).await;
}

#[tokio::test]
async fn every_call_on_a_starting_node() {
    check(State::Starting).await;
}

#[tokio::test]
async fn every_call_on_a_serving_node() {
    check(State::Serving).await;
}

#[tokio::test]
async fn every_call_on_a_removed_node() {
    check(State::Removed).await;
}

#[tokio::test]
async fn every_call_on_a_failed_node() {
    check(State::Failed).await;
}

#[tokio::test]
async fn every_call_on_a_stopped_node() {
    check(State::Stopped).await;
}

#[tokio::test]
async fn every_call_on_a_dropped_node() {
    check(State::Dropped).await;
}
