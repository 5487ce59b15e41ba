//! What `kv-node serve` does for a node of a sharded cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use futures::future::BoxFuture;
use kv_repl::transport::Transport;
use kv_repl::transport::shared::SharedPort;
use kv_repl::unstable::{AnyTransport, ReplicaExt};
use kv_repl::{Consistency, Replica, ReplicaConfig, ReplicatedStore, StartError};
use kv_server::Node;
use kv_server::unstable::options::{SHARDS_COUNT_MAX, ShardOptions};
use kv_server::unstable::ownership::Ownership;
use kv_server::unstable::shards::bus::{Bus, BusTransport};
use kv_server::unstable::shards::growth::await_division;
use kv_server::unstable::{NodeExt, NodeOptionsExt};
use kv_store::Store;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{ServeError, parse_peer};

/// On the peer port, the bus is this group. The Raft cluster has the number of its shard.
const BUS_GROUP: u64 = 0;
/// The empty file in the directory of a node that must not serve without `--shard`.
pub(in crate::cli) const MARKER: &str = "sharded";
/// How long a node with that file and without `--shard` waits for a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The two options are given together, or neither.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShardArgs {
    /// Run this node in the shard with this number. The keys of the cluster are then divided among
    /// several shards, and --peers lists the nodes of this one.
    #[arg(long, value_name = "NUMBER", required = false, requires = "shard_peers", value_parser = clap::value_parser!(u64).range(1..=SHARDS_COUNT_MAX))]
    shard: u64,
    /// Find the shards at these peer addresses. Each address has the number of its shard, as in
    /// 1=ADDR,1=ADDR,2=ADDR,2=ADDR. Use the same list on all nodes.
    #[arg(long, value_name = "SHARD=ADDR,...", required = false, requires = "shard", value_delimiter = ',', value_parser = parse_peer)]
    pub(super) shard_peers: Vec<(u64, String)>,
}

impl ShardArgs {
    /// The most sockets of the bus: for reports and for calls, one to each shard and one from each
    /// listed node.
    pub(super) fn sockets_count(&self) -> u64 {
        4 * self.shard_peers.len() as u64
    }
}

/// The work of a node for its shard. It ends only if the node must stop, and says why.
pub(super) type Duty = BoxFuture<'static, String>;

/// Checks the options against each other and against the data directory.
pub(in crate::cli) fn options(
    args: Option<&ShardArgs>,
    own: &[(u64, String)],
    dir: &Path,
) -> Result<Option<ShardOptions>, String> {
    let Some(&ShardArgs { shard, ref shard_peers }) = args else {
        return if has_run_divided(dir) { Ok(None) } else { check_unmarked(dir).map(|()| None) };
    };
    let mut peers = BTreeMap::<u64, Vec<String>>::new();
    shard_peers.iter().for_each(|(number, address)| peers.entry(*number).or_default().push(address.clone()));
    if peers.keys().any(|number| *number > SHARDS_COUNT_MAX) {
        return Err(format!("--shard-peers has a shard above {SHARDS_COUNT_MAX}"));
    }
    let listed = peers.get(&shard).ok_or_else(|| format!("--shard-peers does not list shard {shard}"))?;
    let is_listed = listed.iter().all(|listed| own.iter().any(|(_, address)| address == listed));
    let starts_divided = dir.join(MARKER).is_file() || !dir.join("log").exists();
    Ok(Some(ShardOptions { shard, peers, is_listed, starts_divided }))
}

/// An error if the directory was last used by a divided shard.
pub(in crate::cli) fn check_unmarked(dir: &Path) -> Result<(), String> {
    if dir.join(MARKER).is_file() { Err(needs_option(dir)) } else { Ok(()) }
}

fn needs_option(dir: &Path) -> String {
    format!("{} has the data of a shard: start the node with --shard", dir.display())
}

/// Whether the directory is that of a member of a divided shard. Only such a node can have missed
/// `kv-node shard disable`. A new or restored one must not form a cluster with unsharded nodes.
fn has_run_divided(dir: &Path) -> bool {
    dir.join(MARKER).is_file() && dir.join("log").exists() && !dir.join("checkpoints/restored").exists()
}

/// Starts the replica of a node. In a sharded cluster, it shares its transport with the bus.
pub(super) async fn start(
    node: &Arc<Node>,
    joins: bool,
    config: ReplicaConfig,
    transport: impl Transport,
) -> Result<(Replica<Store>, Duty), ServeError> {
    let dir = config.dir.clone();
    let marker = dir.join(MARKER);
    let (Some(shards), Some(options)) = (node.shards().cloned(), node.options().shard()) else {
        let replica = open(joins, config, transport).await?;
        if marker.is_file() {
            let confirmed = tokio::select! {
                confirmed = confirm_undivided(&replica, &dir) => confirmed.map_err(ServeError::Shard),
                failure = replica.stopped() => Err(stop_error(&replica, failure)),
            };
            if let Err(error) = confirmed {
                replica.shutdown().await;
                return Err(error);
            }
            mark(&marker, false).map_err(|source| ServeError::Directory { path: dir, source })?;
        }

        let node = Arc::clone(node);
        let duty = async move { await_division(node.replication(), node.access()).await };
        return Ok((replica, duty.boxed()));
    };
    let port = SharedPort::new(transport);
    let described = Arc::clone(node);
    let weak = Arc::downgrade(&shards);
    let may_be_undivided = move || {
        let Some(shards) = weak.upgrade() else { return false };
        !shards.needs_option() || shards.may_have_missed_disable() && has_run_divided(&dir)
    };
    let replica = open(joins, config, port.lenient_group(options.shard, may_be_undivided)).await?;
    let bus = Bus {
        transport: Arc::new(BusTransport::new(AnyTransport::new(port.group(BUS_GROUP)))),
        shards: Arc::clone(&shards),
        store: replica.for_background().into(),
        describe: Box::new(move || described.whole_shard()),
    };
    let marking = Arc::clone(&shards);
    let duty = async move {
        // Dropping the set ends them.
        let mut running = tokio::task::JoinSet::new();
        running.spawn(bus.run().map(|()| "the connections to other shards have ended".to_owned()).boxed());
        running.spawn(shards.run());
        running.spawn(
            async move { match marking.follow_division(|is_divided| mark(&marker, is_divided)).await {} }.boxed(),
        );
        running.join_next().await.expect("it has tasks").unwrap_or_else(|error| error.to_string())
    };
    Ok((replica, duty.boxed()))
}

/// Catches up with the other nodes, and succeeds if the shard has become undivided meanwhile.
/// Clients get `-LOADING` until then.
async fn confirm_undivided(replica: &Replica<Store>, dir: &Path) -> Result<(), String> {
    warn!("this node has the data of a shard but no --shard: it serves only if sharding was disabled meanwhile");
    let mut led_at = Instant::now();
    while !matches!(timeout(LEADERLESS_MAX, replica.barrier(Consistency::Linearizable)).await, Ok(Ok(_))) {
        if replica.summary().leader.is_some() {
            led_at = Instant::now();
        } else if led_at.elapsed() >= LEADERLESS_MAX {
            return Err(format!("{}. No leader has confirmed that sharding was disabled", needs_option(dir)));
        }
        sleep(RETRY_PAUSE).await;
    }

    if !replica.local(|store, _| Ownership::of(store)).is_some_and(|own| own.is_undivided) {
        return Err(needs_option(dir));
    }
    info!("sharding was disabled while this node was away, and it has caught up");
    Ok(())
}

/// A replica that is far behind stops in order to catch up.
fn stop_error(replica: &Replica<Store>, failure: Option<String>) -> ServeError {
    let reason = failure.unwrap_or_else(|| "the replica exited".to_owned());
    if replica.health().starts_again() { ServeError::MustRestart(reason) } else { ServeError::Stopped(reason) }
}

/// The change is durable: a marker that returned after a power loss would keep the node from
/// starting without `--shard`.
fn mark(marker: &Path, is_divided: bool) -> std::io::Result<()> {
    match (is_divided, marker.try_exists()?) {
        (true, false) => std::fs::write(marker, "")?,
        (false, true) => std::fs::remove_file(marker)?,
        _ => {}
    }
    std::fs::File::open(marker.with_file_name("."))?.sync_all()
}

async fn open(joins: bool, config: ReplicaConfig, over: impl Transport) -> Result<Replica<Store>, StartError> {
    // `Replica::open` is generic, and would compile the whole driver again in this crate.
    let store =
        if joins { ReplicatedStore::join(config, over).await? } else { ReplicatedStore::open(config, over).await? };
    Ok(Replica::clone(&store))
}
