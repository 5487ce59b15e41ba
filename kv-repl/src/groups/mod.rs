//! Many small clusters in one process of each node, for example one for each shard or tenant.
//!
//! They share a port, a log with its syncs, and threads.

mod home;
mod levels;
pub(crate) mod log;

use std::any::TypeId;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::home::Home;
use self::levels::Shown;
use crate::driver::checkpoint::backup::BackupInfo;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::handle::replica::Replica;
use crate::driver::machines::{MachineFactory, Machines};
use crate::driver::start::group::{BootstrapRules, Common, wait_for_end};
use crate::driver::start::in_use::{InUse, Wanted, locked_here};
use crate::driver::start::restore::RestoreError;
use crate::driver::state::bootstrap::hex;
use crate::driver::traits::{Log, LogError, StateMachine};
use crate::transport::Transport;
use crate::transport::any::AnyTransport;
use crate::transport::mux::MuxPort;
use crate::types::{Levels, NodeId};

/// The data of state machines that have a disk of their own.
const MACHINES: &str = "machines";
/// How long [`Groups::shutdown`] waits for a disk that hangs.
const LOG_ENDS_WITHIN: Duration = Duration::from_secs(10);
/// How long [`Groups::create`] waits until the other groups show their feature levels.
const OTHERS_START_WITHIN: Duration = Duration::from_secs(2);

/// Runs many groups of nodes in one process, each with its own data, leader and members.
///
/// A group is a cluster like any other, and its node a [`Replica`] like any other. But the groups
/// of a process share a port, a log and its thread: one sync makes the writes of all groups
/// durable. Use it on all nodes, also on one that has a single group.
///
/// If the log fails, for example because of its disk, all groups stop
/// ([`Replica::stopped`] has the reason). Then call [`Groups::shutdown`], and open them again.
///
/// One connection to each peer carries the messages of all groups. An idle group sends heartbeats
/// only rarely, and the leaders [spread](ReplicaConfig::balances_leaders) over the nodes.
///
/// # The life of a group
///
/// | to | call |
/// |---|---|
/// | make a new group | [`start`](Groups::start) on all of its nodes |
/// | do that while a node is down | [`create`](Groups::create) on one node, `start` on the others |
/// | start the groups after a restart | [`list`](Groups::list), then `start` for each |
/// | back it up | [`Backups::write_to`](crate::backups::Backups::write_to) on any node |
/// | go back to a backup | `destroy` on all nodes, [`restore`](Groups::restore) on one or on each, then `start` on all |
/// | drop one node's copy of it | [`remove`](Groups::remove) on that node |
/// | delete it for good | [`destroy`](Groups::destroy) on all nodes |
///
/// Each call acts on this node only. Your program tells the other nodes, for example through a
/// group that lists the others.
///
/// # Corrupt disks
///
/// Each group repairs its part of the log as a [single node](Replica::open) does, at its start or
/// when scrubbing finds the corruption. Lost entries come back from the other nodes, even if each
/// node has lost some. A lost vote is restored from a copy in the log.
///
/// A group that has lost its last entry begins again on this node as a new member, and gets its
/// data from the other nodes. The other groups go on. The old entries are copied to
/// `groups/NUMBER/log.given-up-1` and so on, up to the first lost one. The node removes that copy
/// when its state is proven to have all of it. In three cases, other groups begin again too:
///
/// | corrupt | the groups that begin again |
/// |---|---|
/// | the last batch, if the process crashed within 100 ms of writing it, or the disk has been full since | those with records in it, and those whose numbers differ from theirs by a multiple of 541 |
/// | the 512-byte header of the last batch | all |
/// | two batches in a row near the end: within 6 KiB of the log for each group | those that have not written since |
///
/// If a group begins again on a majority of its nodes at once, it has no leader. Then make a
/// directory with a copy of `log.given-up-1`, named `log`, and with the `.checkpoint` files of
/// `groups/NUMBER` in a directory `checkpoints`. [`recovery::recover`](crate::recovery::recover)
/// makes a cluster of a single node from it, from which your program can read the data. Give it a
/// transport from [`SharedPort::group`](crate::transport::shared::SharedPort::group), and the
/// addresses of the nodes.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path();
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let mut config = ReplicaConfig::recommended(1, dir, [(1, "one")]);
/// config.checkpoint_log_bytes = 4 << 20; // for each group
/// let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await?;
///
/// // Each group has a number, which is the same on all nodes.
/// let europe = groups.start::<Ledger>(1, config.clone()).await?;
/// let asia = groups.start::<Ledger>(2, config.clone()).await?;
/// europe.write("alice 5".to_owned()).await?;
/// assert!(asia.read(Consistency::Linearizable, |ledger| ledger.0.is_empty()).await?);
///
/// let cluster = asia.status().cluster.expect("it has answered");
/// groups.destroy(2, cluster).await?;
/// assert_eq!(groups.list().await?, [1]);
/// groups.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
pub struct Groups<T: Transport> {
    home: Arc<Home>,
    segment_bytes: u64,
    port: MuxPort,
    transport: PhantomData<fn() -> T>,
    common: Arc<Common>,
    threads: Vec<JoinHandle<()>>,
    running: Mutex<BTreeMap<u64, Running>>,
    _wanted: Arc<Wanted>,
}

/// A group that was started, whatever its state machine is.
struct Running {
    /// Stops it, if it still runs.
    stop: Box<dyn Fn() -> BoxFuture<'static, ()> + Send>,
    /// Whether it certainly is not in this cluster, and cannot join it.
    is_apart_from: Box<dyn Fn([u8; 32]) -> bool + Send>,
    machine: TypeId,
    shown: Box<dyn Fn() -> Shown + Send>,
}

impl<T: Transport> fmt::Debug for Groups<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").field("dir", &self.home.dir).field("port", &self.port).finish_non_exhaustive()
    }
}

impl<T: Transport> Groups<T> {
    /// Opens the log of all groups in `config.dir`, with segments of `config.log_segment_bytes`.
    /// One thread scrubs that log and the checkpoints of all running groups, at
    /// `config.scrub_bytes_per_second`. The other settings are not used here. Then start each
    /// group.
    ///
    /// # Errors
    ///
    /// The directory is in use or cannot be written, or it has the log of a single node.
    pub async fn open(config: &ReplicaConfig, transport: T) -> Result<Groups<T>, StartError> {
        let groups_dir = config.dir.join(home::GROUPS);
        let (wanted, in_use) = InUse::by_call(&groups_dir);
        if in_use.has_rival_in(&groups_dir) {
            return Err(locked_here(&config.dir).into());
        }
        // If the earlier log does not close, its lock refuses the directory.
        let _ = timeout(LOG_ENDS_WITHIN, wait_for_end(&groups_dir)).await;

        let dir = config.dir.clone();
        let segment_bytes = config.log_segment_bytes;
        let opened = in_use.blocking(move || Home::open(&dir, segment_bytes)).await;
        let home = Arc::new(opened.map_err(|panic| StartError::Other(panic.into()))??);
        home.log.hold(in_use);

        let mut scrubber = home.log.scrubber();
        let started = Common::start(config, home.log.sealer(), Box::new(move |bytes_max| scrubber.step(bytes_max)));
        let (common, threads) = started.map_err(|error| StartError::Other(error.into()))?;
        let port = MuxPort::new(AnyTransport::new(transport));
        let common = Arc::new(common);
        Ok(Groups {
            home,
            segment_bytes,
            port,
            transport: PhantomData,
            common,
            threads,
            running: Mutex::default(),
            _wanted: wanted,
        })
    }

    /// Starts this node's part of a group. The call is the same on the first start and on every
    /// restart. `config` is as for [`Replica::open`], but the files are in a directory of the group
    /// below that of [`Groups::open`]. `config.peers` lists the nodes that have this group, each
    /// with its address for all groups. The call does not wait for them: see
    /// [`Replica::wait_ready`].
    ///
    /// `config.own_runtime` has no effect: a group uses the tokio runtime in which this is called,
    /// which must not be blocked. Neither has `config.scrub_bytes_per_second`: see
    /// [`Groups::open`].
    ///
    /// With many groups, lower two settings. Up to `config.changes_bytes_max` of commands are kept
    /// in memory for each group. And up to three times `config.checkpoint_log_bytes` of entries are
    /// kept in the log, or more if the group's checkpoint is larger: if an idle group holds back
    /// old segments, its entries are written again in one go, while the other groups wait. The log
    /// takes up to about four times what its groups keep.
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`], or the group runs already. If its log is corrupt beyond repair,
    /// [remove](Groups::remove) the group from this node and start it again: it then joins as a new
    /// member.
    pub async fn start<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(group, config, false, |_| Machines::plain()).await
    }

    /// As [`Groups::start`], with state machines that a factory makes: see [`Replica::open_with`].
    ///
    /// # Errors
    ///
    /// As for [`Groups::start`]. Also if the factory fails.
    pub async fn start_with<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        factory: impl MachineFactory<S>,
    ) -> Result<Replica<S>, StartError> {
        self.run(group, config, false, |dir| Machines::of(factory, dir.join(MACHINES))).await
    }

    /// Starts a new node of a group that exists on other nodes: see [`Replica::join`]. For later
    /// starts, use [`Groups::start`].
    ///
    /// # Errors
    ///
    /// As for [`Groups::start`].
    pub async fn join<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.start(group, ReplicaConfig { joins: true, ..config }).await
    }

    /// Makes a new group, as soon as a majority of `config.peers` runs it with no data. A group
    /// from [`Groups::start`] alone serves only when all of them have started it.
    ///
    /// Call this on **one** node, and `start` on the others, in any order. A node that was down
    /// calls `start` when it is back, and gets the data and its vote by itself. Until then the
    /// group has one copy less.
    ///
    /// The group starts at this node's [feature level](StateMachine::set_level), unless another
    /// group of the absent node is at a lower one: then an upgrade may be under way, and the new
    /// group waits at that level too. So start this node's other groups first.
    ///
    /// If this node has the group already, or a peer that runs it can be reached, this is the same
    /// as `start`. But **prefer `start` after a lost disk**: if no node with the data answers, and
    /// a majority has none, nothing shows that the group exists, and `create` makes a second one.
    ///
    /// Only nodes with the same ids in `config.peers` count. If two nodes create a group, at most
    /// one of them gets a quorum. Then [remove](Groups::remove) it from the other one, and `start`
    /// it there.
    ///
    /// # Errors
    ///
    /// As for [`Groups::start`].
    pub async fn create<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(group, config, true, |_| Machines::plain()).await
    }

    /// As [`Groups::create`], with state machines that a factory makes: see [`Replica::open_with`].
    ///
    /// # Errors
    ///
    /// As for [`Groups::start_with`].
    pub async fn create_with<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        factory: impl MachineFactory<S>,
    ) -> Result<Replica<S>, StartError> {
        self.run(group, config, true, |dir| Machines::of(factory, dir.join(MACHINES))).await
    }

    async fn run<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        creates: bool,
        machines: impl FnOnce(&Path) -> Arc<Machines<S>>,
    ) -> Result<Replica<S>, StartError> {
        let dir = self.home.directory(group);
        let machines = machines(&dir);
        let config = ReplicaConfig {
            dir,
            group: Some(group),
            log_segment_bytes: self.segment_bytes,
            // The groups share a port: it must not depend on the runtime of one of them.
            own_runtime: false,
            ..config
        };
        let home = self.home.clone();
        let open = move |is_empty| {
            if is_empty {
                home.log.remove(group)?;
            }
            home.claim(group)
        };
        let port = self.port.clone();
        let transport = move || port.group(group);
        let refused = self.home.destroyed(group);
        let creates = if creates { Some(self.assumed_levels::<S>(group, &config).await) } else { None };
        let rules = || BootstrapRules::new(creates, self.home.destroyed(group));
        let replica = Replica::open_group(config, open, transport, machines, rules, self.common.clone()).await?;
        let node = Arc::downgrade(&replica.inner);
        let own = replica.inner.cluster.clone();
        let is_apart_from = Box::new(move |cluster: [u8; 32]| match *own.borrow() {
            Some(own) => own != cluster,
            None => refused.contains(&hex(&cluster)),
        });
        let weak = node.clone();
        let shown = Box::new(move || {
            weak.upgrade().map_or(Shown::Stopped, |inner| Shown::of(&Replica::background(inner).status()))
        });
        let stop = Box::new(move || stop(node.clone()).boxed());
        self.running.lock().insert(group, Running { stop, is_apart_from, machine: TypeId::of::<S>(), shown });
        Ok(replica)
    }

    /// The levels that each peer of a new group is taken to support: see [`levels`].
    async fn assumed_levels<S: StateMachine>(&self, group: u64, config: &ReplicaConfig) -> BTreeMap<NodeId, Levels> {
        let stored = self.list().await;
        let is_starting = || self.running.lock().values().any(|other| matches!((other.shown)(), Shown::Starting));
        let started = async {
            while is_starting() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        // A group that is still starting then counts as unknown.
        let _ = timeout(OTHERS_START_WITHIN, started).await;
        let running = self.running.lock();
        let mut are_all =
            stored.is_ok_and(|all| all.iter().all(|other| *other == group || running.contains_key(other)));
        let mut others = Vec::new();
        for (_, other) in running.iter().filter(|(number, _)| **number != group) {
            match (other.shown)() {
                Shown::Configuration(configuration) => others.push((configuration, other.machine == TypeId::of::<S>())),
                Shown::Starting | Shown::Stopped => are_all = false,
                Shown::NoCluster => {}
            }
        }
        config.peers.iter().map(|(id, _)| (*id, levels::assume(*id, config.levels::<S>(), &others, are_all))).collect()
    }

    /// The numbers of the groups that this node has on its disk, in ascending order, whether they
    /// run or not. Their state machine types and settings are not stored. After a lost disk, or if
    /// a group was created while this node was down, your program must know that it is missing.
    ///
    /// # Errors
    ///
    /// The directory cannot be read.
    pub async fn list(&self) -> io::Result<Vec<u64>> {
        let home = self.home.clone();
        spawn_blocking(move || home.list()).await?
    }

    /// Gives a group the state in a file of
    /// [`Backups::write_to`](crate::backups::Backups::write_to), which may be from another group or
    /// from a plain cluster. `id` is that of this node. The other groups go on meanwhile.
    ///
    /// No node may have other data for the group: [destroy](Groups::destroy) it first, after you
    /// have [verified](BackupInfo::verify) the file. Restore it on one node or on each, then
    /// [start](Groups::start) it on all. It serves when all of them have the data.
    ///
    /// For a state in another form, call [`backups::restore`](crate::backups::restore) with the
    /// directory `groups/NUMBER`.
    ///
    /// # Errors
    ///
    /// As for [`backups::restore_from`](crate::backups::restore_from). Also if the group runs on
    /// this node, or has data here.
    pub async fn restore<S: StateMachine>(
        &self,
        group: u64,
        id: impl Into<NodeId>,
        file: &Path,
    ) -> Result<BackupInfo, RestoreError> {
        let home = self.home.clone();
        let dir = self.home.directory(group);
        let id = id.into();
        let file = file.to_owned();
        wait_for_end(&dir).await;
        let (_wanted, in_use) = InUse::by_call(&dir);
        let restore = move || {
            // The group cannot start meanwhile.
            let part = home.claim(group);
            let part = part.map_err(|error| RestoreError::Directory { path: dir.clone(), source: error.into() })?;
            if part.state().is_some() || !part.damage().is_none() {
                return Err(RestoreError::NotEmpty { path: dir, found: "records in the shared log".into() });
            }
            crate::driver::start::restore::restore_from::<S>(&dir, id, &file)
        };
        in_use.blocking(restore).await.map_err(|panic| RestoreError::State(panic.into()))?
    }

    /// Stops a group on this node, and removes this node's copy of it. Does nothing if the group is
    /// not here. If it is started again, it **gets its data back** from the nodes that still have
    /// it: to delete a group, use [`Groups::destroy`]. To leave a group, first take this node out
    /// of it with [`Members::remove`](crate::members::Members::remove).
    ///
    /// This works on a full disk. It frees the group's files first. Its records in the log are
    /// freed when the other groups' older ones have been written again, while these groups wait.
    /// One segment of the disk is reserved for that: if they keep more in the log than fits there
    /// and in the freed room, the log does not shrink yet, and a warning says so.
    ///
    /// # Errors
    ///
    /// The log or the directory cannot be written. Call it again later. The next start finishes a
    /// removal that has begun.
    pub async fn remove(&self, group: u64) -> io::Result<()> {
        self.stop_and(group, Home::remove).await
    }

    /// Like [`Groups::remove`], but the data never returns to this node, even if other nodes still
    /// have it. The number can be used for a new group at once. Call this on all nodes of the
    /// group, also on those that have lost it or never had it.
    ///
    /// `cluster` is the group's [id](crate::status::ReplicaStatus::cluster) on any node that has
    /// it. A group with the same number and another id keeps its data and goes on running, so the
    /// call can be repeated after the number was used again. A group that is still waiting for its
    /// cluster is stopped, unless it was started after an earlier such call.
    ///
    /// When a majority has destroyed the group, the other nodes can no longer serve it, except by
    /// [`Replica::local`]. They keep their copy, and take no part in a new group with that number,
    /// until they destroy it too. Meanwhile, only [`Groups::create`] makes a new one.
    ///
    /// An empty file `groups/NUMBER.destroyed-CLUSTER` stays. Deleting it lifts the ban at the next
    /// [`Groups::open`].
    ///
    /// # Errors
    ///
    /// As for [`Groups::remove`]. Also if the group has data here whose id cannot be read from a
    /// corrupt disk. Then the cluster is banned, but the data stay until you call `remove`.
    pub async fn destroy(&self, group: u64, cluster: [u8; 32]) -> io::Result<()> {
        let home = self.home.clone();
        spawn_blocking(move || home.ban(group, &hex(&cluster))).await?.map_err(io_error)?;
        if self.running.lock().get(&group).is_some_and(|running| (running.is_apart_from)(cluster)) {
            return Ok(());
        }
        self.stop_and(group, Home::remove_banned).await
    }

    async fn stop_and(&self, group: u64, remove: fn(&Home, u64) -> Result<(), LogError>) -> io::Result<()> {
        let running = self.running.lock().remove(&group);
        if let Some(Running { stop, .. }) = running {
            stop().await;
        }
        // All handles may have been dropped just before.
        wait_for_end(&self.home.directory(group)).await;
        let home = self.home.clone();
        let (_wanted, in_use) = InUse::by_call(&home.directory(group));
        in_use.blocking(move || remove(&home, group)).await?.map_err(io_error)
    }

    /// Stops all groups of this node. When this returns, the directory and the port are free,
    /// and remaining handles fail as stopped. Locks stay until their lease is revoked or expires.
    pub async fn shutdown(self) {
        let running = std::mem::take(&mut *self.running.lock());
        join_all(running.values().map(|running| (running.stop)())).await;
        for group in running.keys() {
            wait_for_end(&self.home.directory(*group)).await;
        }
        let Groups { threads, common, home, port, .. } = self;
        port.close().await;
        drop(common);
        let end = move || {
            home.log.seal();
            drop(home);
            // They end when nothing can give them work any more, and have reported their failures.
            for thread in threads {
                let _ = thread.join();
            }
        };
        let _ = timeout(LOG_ENDS_WITHIN, spawn_blocking(end)).await;
    }
}

/// Stops a node, if there is still a handle to it. Otherwise it stops by itself.
async fn stop<S: StateMachine>(node: Weak<crate::driver::handle::inner::Inner<S>>) {
    if let Some(inner) = node.upgrade() {
        Replica::background(inner).shutdown().await;
    }
}

fn io_error(error: LogError) -> io::Error {
    let kind = if error.is_disk_full() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::node_state::NodeState;
    use crate::testing::Counter;
    use crate::transport::memory::{Memory, MemoryNetwork};

    const GROUP: u64 = 7;

    async fn open(dir: &Path) -> (Groups<Memory>, Replica<Counter>) {
        let mut config = ReplicaConfig::new(1, dir, [(1, "one")]);
        config.log_segment_bytes = 1 << 20;
        let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("it opens");
        let node = groups.start(GROUP, config).await.expect("it starts");
        (groups, node)
    }

    /// The checkpoints of the wrong state are still there.
    #[tokio::test]
    async fn a_crash_while_a_group_begins_again_does_not_make_a_wrong_state_right() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (groups, node) = open(dir.path()).await;
        node.write(bytes::Bytes::from_static(b"count")).await.expect("confirmed");
        node.checkpoint().await.expect("written");
        groups.shutdown().await;
        assert!(!node.health().is_diverged());
        drop(node);
        let log = Home::open(dir.path(), 1 << 20).expect("it opens").log;
        let mut part = log.group(GROUP).expect("a log");
        let state = NodeState::decode(&part.state().expect("some")).expect("readable");
        let wrong = NodeState { is_given_up: true, is_diverged: true, ..state };
        part.append(&[], Some(&wrong.encode())).expect("written");
        part.sync().expect("synced");
        drop((part, log));
        for _ in 0..2 {
            let (groups, node) = open(dir.path()).await;
            assert!(node.health().is_diverged());
            groups.shutdown().await;
            drop(node);
            // As if the group had written nothing since its old records were removed.
            Home::open(dir.path(), 1 << 20).expect("it opens").log.remove(GROUP).expect("removed");
        }
    }
}
