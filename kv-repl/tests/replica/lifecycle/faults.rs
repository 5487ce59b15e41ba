//! A state machine that panics or cannot be saved, and a node that is removed during a call.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::backups::{BackupError, BackupInfo};
use kv_repl::health::Obstacle;
use kv_repl::members::MembershipError;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, ReadError, Replica, ReplicaConfig, ReplicatedStore, Role, StateMachine, WriteError};
use tokio::time::timeout;

use super::{PEERS, config, remove};
use crate::{PATIENCE, eventually};

thread_local! {
    /// A test's own thread is also the only one of its runtime.
    static SAVES_COUNT: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// Set by the command that waits, until its test clears it.
static IS_WAITING: AtomicBool = AtomicBool::new(false);

/// Each command moves a coin. It has the default digest.
#[derive(Clone, Copy, Default)]
struct Accounts {
    debits: u8,
    credits: u8,
    is_unsavable: bool,
}

impl StateMachine for Accounts {
    type Command = &'static str;
    type Outcome = ();
    type View = Accounts;

    fn create(_secret: [u8; 32]) -> Accounts {
        Accounts::default()
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.debits += 1;
        if command.starts_with(b"slow waiting") {
            IS_WAITING.store(true, Ordering::Relaxed);
            while IS_WAITING.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        assert!(!command.ends_with(b"panic"), "told to");
        self.credits += 1;
        self.is_unsavable = command == "unsavable";
    }

    fn is_slow(command: &[u8]) -> bool {
        command.starts_with(b"slow")
    }

    fn view(&self) -> Accounts {
        *self
    }

    fn save(view: &Accounts, out: &mut dyn Write) -> io::Result<()> {
        SAVES_COUNT.set(SAVES_COUNT.get() + 1);
        if view.is_unsavable {
            return Err(io::Error::other("told to"));
        }
        out.write_all(&[view.debits, view.credits])
    }

    fn load(input: &mut dyn Read) -> Result<Accounts, BoxError> {
        let mut bytes = [0; 2];
        input.read_exact(&mut bytes)?;
        Ok(Accounts { debits: bytes[0], credits: bytes[1], is_unsavable: false })
    }
}

async fn open(config: ReplicaConfig) -> Replica<Accounts> {
    Replica::open(config, MemoryNetwork::new().transport("one")).await.expect("it starts")
}

#[tokio::test]
async fn half_of_a_command_is_neither_shown_nor_backed_up() {
    for command in ["panic", "slow panic"] {
        let dir = tempfile::tempdir().expect("temporary directory");
        let file = dir.path().join("backup");
        let node = open(config(1, dir.path(), &PEERS[..1])).await;
        node.write("move").await.expect("confirmed");
        let good = node.backups().write_to(&file).await.expect("written");

        let error = node.write(command).await.expect_err("it panics");
        assert_eq!(error, WriteError::Unknown);
        assert!(!error.to_string().contains("timed out"), "{error}");
        assert_eq!(node.health().obstacle(), Some(Obstacle::Stopped));
        assert_eq!(node.status().role, Role::Follower);

        let refused = node.backups().write_local_to(&file).await;
        assert!(matches!(refused, Err(BackupError::Read(ReadError::Stopped))), "{refused:?}");
        assert_eq!(BackupInfo::verify(&file).expect("it is whole"), good);
        assert!(catch_unwind(AssertUnwindSafe(|| node.local(|accounts, _| accounts.debits))).is_err());
    }
}

#[tokio::test]
async fn a_panic_during_a_shutdown_is_a_failure() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = open(config(1, dir.path(), &PEERS[..1])).await;
    node.wait_ready(PATIENCE).await.expect("ready");
    node.write("move").await.expect("confirmed");

    let stopping = async {
        eventually("it is being applied", || IS_WAITING.load(Ordering::Relaxed).then_some(())).await;
        node.shutdown().await;
    };
    let releasing = async {
        eventually("the event loop ends", || node.health().obstacle().filter(|it| *it == Obstacle::Stopped)).await;
        IS_WAITING.store(false, Ordering::Relaxed);
    };

    let (written, (), ()) = tokio::join!(node.write("slow waiting panic"), stopping, releasing);
    assert_eq!(written, Err(WriteError::Unknown));
    assert!(node.stopped().await.is_some());
}

#[tokio::test]
async fn the_default_digest_never_saves_on_the_runtime() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = config(1, dir.path(), &PEERS[..1]);
    config.compare_interval = Duration::from_millis(1);
    let node = open(config).await;
    let mut earlier_hash = node.status().state_hash;
    for _ in 0..10 {
        let ((), index) = node.write_all_with_indexes(["move"]).await.remove(0).expect("confirmed");
        let status =
            eventually("a comparison", || Some(node.status()).filter(|status| status.hash_index > index)).await;
        assert_ne!(status.state_hash, earlier_hash);
        earlier_hash = status.state_hash;
    }

    assert_eq!(SAVES_COUNT.get(), 0);
    node.shutdown().await;
}

#[tokio::test]
async fn a_state_that_cannot_be_saved_only_misses_its_comparisons() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = open(config(1, dir.path(), &PEERS[..1])).await;
    node.write("unsavable").await.expect("confirmed");
    let missed = node.marks().add().await.expect("the node goes on");
    assert!(node.marks().get(missed).is_none());
    assert!(node.status().hash_index < missed);

    node.write("move").await.expect("confirmed");
    node.marks().confirm().await.expect("it has a hash again");
    node.shutdown().await;
    assert_eq!(node.stopped().await, None);
}

#[tokio::test]
async fn a_change_of_members_returns_when_its_own_node_is_removed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let mut nodes = Vec::new();
    for (id, address) in PEERS {
        let opening = ReplicatedStore::open(config(id, dir.path(), &PEERS), network.transport(address));
        nodes.push(opening.await.expect("it starts"));
    }
    nodes[0].wait_ready(PATIENCE).await.expect("ready");

    // Node 3 never starts, so the call waits.
    let adding = timeout(PATIENCE, nodes[0].members().add(3, "three"));
    let removing = async {
        eventually("node 3 is dialed", || nodes[0].status().peers.iter().position(|peer| peer.id.get() == 3)).await;
        remove(&nodes[0], &nodes[1]).await;
    };
    let (added, ()) = tokio::join!(adding, removing);
    assert_eq!(added, Ok(Err(MembershipError::Removed)));
}
