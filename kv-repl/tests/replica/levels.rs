//! A state machine is upgraded node by node. Its new commands are used once all nodes know them.

use std::io::{self, Read, Write};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::members::LevelError;
use kv_repl::transport::Transport;
use kv_repl::transport::memory::{Memory, MemoryNetwork, MemoryStream};
use kv_repl::types::Index;
use kv_repl::{BoxError, Consistency, Replica, ReplicaConfig, Role, StartError, StateMachine};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::eventually;

/// Adds numbers. Version 2 can double the sum as well.
#[derive(Clone)]
struct Sum<const VERSION: u16> {
    sum: u64,
    level: u16,
}

impl<const VERSION: u16> StateMachine for Sum<VERSION> {
    type Command = Bytes;
    type Outcome = Option<u64>;
    type View = Self;

    const LEVEL_MAX: u16 = VERSION;

    fn set_level(&mut self, level: u16) {
        assert!(level > self.level && level <= VERSION, "levels only rise, and not above the highest known one");
        self.level = level;
    }

    fn create(_secret: [u8; 32]) -> Self {
        Sum { sum: 0, level: 1 }
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) -> Option<u64> {
        self.sum = match &command[..] {
            b"double" if self.level >= 2 => self.sum * 2,
            number => self.sum + std::str::from_utf8(number).ok()?.parse::<u64>().ok()?,
        };
        Some(self.sum)
    }

    fn view(&self) -> Self {
        self.clone()
    }

    fn save(view: &Self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&view.sum.to_le_bytes())
    }

    fn load(input: &mut dyn Read) -> Result<Self, BoxError> {
        let mut sum = [0; 8];
        input.read_exact(&mut sum)?;
        Ok(Sum { sum: u64::from_le_bytes(sum), level: 1 })
    }
}

struct Place {
    dir: TempDir,
    network: MemoryNetwork,
}

impl Place {
    async fn open<const VERSION: u16>(&self, id: u64) -> Result<Replica<Sum<VERSION>>, StartError> {
        let address = |id: u64| format!("node-{id}");
        let peers = [1, 2, 3].map(|id| (id, address(id)));
        let mut config = ReplicaConfig::new(id, self.dir.path().join(address(id)), peers);
        config.raft.fast_failover = false;
        Replica::open(config, self.network.transport(&address(id))).await
    }
}

async fn expect<const VERSION: u16>(node: &Replica<Sum<VERSION>>, command: &'static str, outcome: Option<u64>) {
    assert_eq!(node.write(Bytes::from(command)).await, Ok(outcome), "{command}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_command_works_once_every_node_knows_it() {
    let place = Place { dir: tempfile::tempdir().expect("temporary directory"), network: MemoryNetwork::new() };
    let one = place.open::<2>(1).await.expect("starts");
    let two = place.open::<2>(2).await.expect("starts");
    let old = place.open::<1>(3).await.expect("starts");
    expect(&one, "5", Some(5)).await;
    expect(&one, "double", None).await;
    eventually("the node of the old version to be named", || {
        (one.status().level_held_by == [old.status().me.id]).then_some(())
    })
    .await;
    old.shutdown().await;

    let three = place.open::<2>(3).await.expect("starts");
    eventually("the new level", || (one.status().configuration.levels().machine == 2).then_some(())).await;
    expect(&two, "double", Some(10)).await;
    let index = one.marks().add().await.expect("a mark passes");
    let mut hashes = Vec::new();
    for node in [&one, &two, &three] {
        hashes.push(eventually("the mark is applied", || node.marks().get(index)).await.hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "equal states");

    // After a restart from a checkpoint, the state machine is told the level again.
    three.checkpoint().await.expect("written");
    three.shutdown().await;
    assert!(
        matches!(place.open::<1>(3).await, Err(StartError::Newer { .. })),
        "the old version does not know the level"
    );
    let three = place.open::<2>(3).await.expect("starts");
    expect(&three, "double", Some(20)).await;
    assert_eq!(three.read(Consistency::Linearizable, |state| state.sum).await, Ok(20));
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_level_is_raised_on_request() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "one")]);
    config.raises_level = false;
    let node: Replica<Sum<2>> = Replica::open(config, MemoryNetwork::new().transport("one")).await.expect("starts");
    expect(&node, "5", Some(5)).await;
    expect(&node, "double", None).await;
    let levels = node.members().raise_level().await.expect("the only member supports it");
    assert_eq!((levels.machine, node.status().configuration.levels()), (2, levels));
    expect(&node, "double", Some(10)).await;
    node.shutdown().await;
    assert!(!node.health().starts_again(), "it was asked to stop");
    assert_eq!(node.members().raise_level().await, Err(LevelError::NotRunning));
}

/// Accepts connections, but makes none until it may. So its node hears, and is not heard.
struct Shy(Memory, watch::Receiver<bool>);

impl Transport for Shy {
    type Stream = MemoryStream;

    async fn connect(&self, address: &str) -> io::Result<MemoryStream> {
        self.1.clone().wait_for(|may_connect| *may_connect).await.map_err(io::Error::other)?;
        self.0.connect(address).await
    }

    async fn accept(&self) -> io::Result<MemoryStream> {
        self.0.accept().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_the_levels_of_a_node_that_has_just_connected() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let (may_connect, shyness) = watch::channel(true);
    let open = async |id: u64, shyness| {
        let (address, peers) = (id.to_string(), [(1, "1"), (2, "2"), (3, "3")]);
        let mut config = ReplicaConfig::new(id, dir.path().join(&address), peers);
        (config.raises_level, config.write_timeout) = (false, Duration::from_secs(100));
        crate::keep_leader(&mut config);
        Replica::<Sum<2>>::open(config, Shy(network.transport(&address), shyness)).await.expect("starts")
    };
    let always = watch::channel(true).1;
    let (one, two) = (open(1, always.clone()).await, open(2, always.clone()).await);
    let three = open(3, always).await;
    expect(&three, "5", Some(5)).await;
    three.shutdown().await;
    let missing = |node: &Replica<Sum<2>>| -> Vec<u64> {
        node.status().peers.iter().filter(|peer| !peer.connected).map(|peer| peer.id.get()).collect()
    };
    let leader = eventually("a leader that misses only that node", || {
        [&one, &two].into_iter().find(|node| node.status().role == Role::Leader && missing(node) == [3])
    })
    .await;
    assert_eq!(leader.members().raise_level().await, Err(LevelError::Held { by: vec![3.into()] }));

    may_connect.send_replace(false);
    let three = open(3, shyness).await;
    eventually("the connection to the node", || missing(leader).is_empty().then_some(())).await;
    let mut raised = pin!(leader.members().raise_level());
    assert!(futures::poll!(&mut raised).is_pending());
    // The leader has seen the request when it has executed a later one.
    expect(leader, "1", Some(6)).await;
    may_connect.send_replace(true);
    assert_eq!(raised.await.map(|levels| levels.machine), Ok(2));
    for node in [&one, &two, &three] {
        node.shutdown().await;
    }
}
