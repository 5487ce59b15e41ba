//! Many small clusters in one process of each node, for example one for each shard or tenant.
//!
//! They share a port, a log with its syncs, and threads.

mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use kv_wal::fs::RealFs;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::log::SharedLog;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::handle::replica::Replica;
use crate::driver::machines::{MachineFactory, Machines};
use crate::driver::start::group::{Common, wait_for_end};
use crate::driver::traits::{BoxError, LogError, StateMachine};
use crate::transport::Transport;
use crate::transport::shared::SharedPort;

/// The directory with the log, and that with a directory for each group.
const LOG: &str = "log";
const GROUPS: &str = "groups";
/// The end of the name of a group's directory that is being removed.
const REMOVED: &str = ".removed";
/// The data of state machines that have a disk of their own.
const MACHINES: &str = "machines";
/// How long [`Groups::shutdown`] waits for a disk that hangs.
const LOG_ENDS_WITHIN: Duration = Duration::from_secs(10);

/// Runs many groups of nodes in one process, each with its own data, leader and members.
///
/// A group is a cluster like any other, and its node a [`Replica`] like any other. But the groups
/// of a process share a port, a log and its thread: one sync makes the writes of all groups
/// durable. Use it on all nodes, also on one that has a single group.
///
/// If the log fails, for example because of its disk, all groups stop
/// ([`Replica::stopped`] has the reason). Then call [`Groups::shutdown`], and open them again.
///
/// # Restoring a group
///
/// [Remove](Groups::remove) the group from every node. Then [restore](Replica::restore) its state
/// into the directory `groups/NUMBER`, on one node or on each, and start the group as usual. A
/// group that still has other data on a node refuses to start there.
///
/// # Damaged disks
///
/// A group that has lost a record of the log, or may have, begins again on this node as a new
/// member, and gets its data from the other nodes. If the end of the log is damaged, that concerns
/// every group that was idle since. The old entries are copied to `groups/NUMBER/log.given-up-1`
/// and so on, up to the first lost one. The node removes that copy when its state is proven to have
/// all of it.
///
/// If the disks of a majority are damaged at the same time, such a group has no leader. Then make a
/// directory with a copy of `log.given-up-1`, named `log`, and with the `.checkpoint` files of
/// `groups/NUMBER` in a directory `checkpoints`. [`Replica::recover`] makes a cluster of a single
/// node from it, from which your program can read the data. Give it a transport from
/// [`SharedPort::group`], and the addresses of the nodes.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path();
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let mut config = ReplicaConfig::new(1, dir, [(1, "one")]);
/// config.checkpoint_log_bytes = 4 << 20; // for each group
/// let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await?;
///
/// // Each group has a number, which is the same on all nodes.
/// let europe = groups.start::<Ledger>(1, config.clone()).await?;
/// let asia = groups.start::<Ledger>(2, config.clone()).await?;
/// europe.write("alice 5".to_owned()).await?;
/// assert!(asia.read(Consistency::Linearizable, |ledger| ledger.0.is_empty()).await?);
///
/// groups.remove(2).await?;
/// groups.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
pub struct Groups<T: Transport> {
    dir: PathBuf,
    segment_bytes: u64,
    port: SharedPort<T>,
    log: SharedLog,
    common: Arc<Common>,
    log_thread: JoinHandle<()>,
    /// Stops each group, if it still runs.
    running: Mutex<BTreeMap<u64, Stop>>,
}

type Stop = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

impl<T: Transport> fmt::Debug for Groups<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").field("dir", &self.dir).field("port", &self.port).finish_non_exhaustive()
    }
}

impl<T: Transport> Groups<T> {
    /// Opens the log of all groups in `config.dir`, with segments of `config.log_segment_bytes`.
    /// The other settings are not used here. Then start each group.
    ///
    /// # Errors
    ///
    /// The directory is in use or cannot be written, or it has the log of a single node.
    pub async fn open(config: &ReplicaConfig, transport: T) -> Result<Groups<T>, StartError> {
        let (dir, segment_bytes) = (config.dir.clone(), config.log_segment_bytes);
        let home = dir.clone();
        let opened = spawn_blocking(move || open_log(&home, segment_bytes)).await;
        let log = opened.map_err(|panic| StartError::Other(panic.into()))??;
        let (common, log_thread) = Common::start(&dir).map_err(|error| StartError::Other(error.into()))?;
        let (port, common) = (SharedPort::new(transport), Arc::new(common));
        Ok(Groups { dir, segment_bytes, port, log, common, log_thread, running: Mutex::default() })
    }

    /// Starts this node's part of a group. The call is the same on the first start and on every
    /// restart. `config` is as for [`Replica::open`], but the files are in a directory of the group
    /// below that of [`Groups::open`]. `config.peers` lists the nodes that have this group, each
    /// with its address for all groups.
    ///
    /// `config.own_runtime` has no effect: a group uses the tokio runtime in which this is called,
    /// which must not be blocked. Damage of the disk is found when the groups are opened, not while
    /// they run.
    ///
    /// With many groups, lower two settings. Up to `config.changes_bytes_max` of commands are kept
    /// in memory for each group. And up to three times `config.checkpoint_log_bytes` of entries are
    /// kept in the log: if an idle group holds back old segments, its entries are written again in
    /// one go, while the other groups wait. The log takes up to about four times what its groups
    /// keep.
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`], or the group runs already. If its log is damaged beyond repair,
    /// [remove](Groups::remove) the group from this node and start it again: it then joins as a new
    /// member.
    pub async fn start<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(group, config, |_| Machines::plain()).await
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
        self.run(group, config, |dir| Machines::of(factory, dir.join(MACHINES))).await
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

    async fn run<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        machines: impl FnOnce(&Path) -> Arc<Machines<S>>,
    ) -> Result<Replica<S>, StartError> {
        let dir = self.directory(group);
        let (machines, removed) = (machines(&dir), removed_name(&dir));
        let config = ReplicaConfig {
            dir,
            group: Some(group),
            log_segment_bytes: self.segment_bytes,
            // Each group would have a thread for it.
            scrub_bytes_per_second: 0,
            // The groups share a port: it must not depend on the runtime of one of them.
            own_runtime: false,
            ..config
        };
        let log = self.log.clone();
        let open = move |is_empty| {
            if is_empty {
                log.remove(group)?;
            } else if removed.exists() {
                // A removal has failed halfway. The next opening would remove what is written here.
                log.remove(group)?;
                fs::remove_dir_all(&removed).map_err(LogError::new)?;
            }
            log.group(group)
        };
        let port = self.port.clone();
        let transport = move || port.group(group);
        let replica = Replica::open_group(config, open, transport, machines, self.common.clone()).await?;
        let node = Arc::downgrade(&replica.inner);
        self.running.lock().insert(group, Box::new(move || stop(node.clone()).boxed()));
        Ok(replica)
    }

    /// Stops a group on this node, and removes its data here. The other nodes keep theirs: call
    /// this on all nodes, or first take this node out of the group with
    /// [`Replica::remove_member`]. Does nothing if the group is not here.
    ///
    /// # Errors
    ///
    /// The log or the directory cannot be written. Call it again later.
    pub async fn remove(&self, group: u64) -> io::Result<()> {
        let stop = self.running.lock().remove(&group);
        if let Some(stop) = stop {
            stop().await;
        }
        let dir = self.directory(group);
        // All handles may have been dropped just before.
        wait_for_end(&dir).await;
        let log = self.log.clone();
        spawn_blocking(move || remove(&log, group, &dir)).await?
    }

    /// Stops all groups of this node. When this returns, the directory and the port are free.
    pub async fn shutdown(self) {
        let running = std::mem::take(&mut *self.running.lock());
        join_all(running.values().map(|stop| stop())).await;
        for group in running.keys() {
            wait_for_end(&self.directory(*group)).await;
        }
        let Groups { log_thread, common, log, port, .. } = self;
        drop((common, log, port));
        // It ends when nothing can give it work any more, and has reported its own failure.
        let _ = timeout(LOG_ENDS_WITHIN, spawn_blocking(move || log_thread.join())).await;
    }

    fn directory(&self, group: u64) -> PathBuf {
        self.dir.join(GROUPS).join(group.to_string())
    }
}

/// Stops a node, if there is still a handle to it. Otherwise it stops by itself.
async fn stop<S: StateMachine>(node: Weak<crate::driver::handle::replica::Inner<S>>) {
    if let Some(inner) = node.upgrade() {
        Replica { inner }.shutdown().await;
    }
}

/// Opens the log, and finishes removals that were interrupted.
fn open_log(home: &Path, segment_bytes: u64) -> Result<SharedLog, StartError> {
    let groups = home.join(GROUPS);
    let failed = |error: io::Error| StartError::Other(BoxError::from(error));
    kv_wal::directory::create(&groups).map_err(failed)?;
    let (mut known, mut removed) = (BTreeSet::new(), Vec::new());
    for entry in fs::read_dir(&groups).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        match name.strip_suffix(REMOVED) {
            Some(group) => removed.extend(group.parse::<u64>()),
            None => known.extend(name.parse::<u64>()),
        }
    }
    let options = kv_wal::Options::default().with_segment_bytes(segment_bytes);
    let log = SharedLog::open(Arc::new(RealFs), &home.join(LOG), options, &known)?;
    for group in removed {
        remove(&log, group, &groups.join(group.to_string())).map_err(failed)?;
    }
    Ok(log)
}

/// Removes the data of a group. If this is interrupted, the next opening or start finishes it: the
/// directory has another name until the log has nothing of the group.
fn remove(log: &SharedLog, group: u64, dir: &Path) -> io::Result<()> {
    let removed = removed_name(dir);
    // The group cannot start meanwhile.
    let mut part = log.group(group).map_err(io_error)?;
    if dir.exists() {
        if removed.exists() {
            fs::remove_dir_all(&removed)?;
        }
        fs::rename(dir, &removed)?;
        kv_wal::directory::sync(dir.parent().expect("the directory of all groups"))?;
    }
    part.remove().map_err(io_error)?;
    if removed.exists() { fs::remove_dir_all(&removed) } else { Ok(()) }
}

/// The name of a group's directory while it is being removed.
fn removed_name(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().expect("the number of the group").to_owned();
    name.push(REMOVED);
    dir.with_file_name(name)
}

fn io_error(error: LogError) -> io::Error {
    let kind = if error.is_disk_full() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::node_state::NodeState;
    use crate::driver::traits::Log;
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
        assert!(!node.is_diverged());
        drop(node);
        let log = open_log(dir.path(), 1 << 20).expect("it opens");
        let mut part = log.group(GROUP).expect("a log");
        let state = NodeState::decode(&part.state().expect("some")).expect("readable");
        let wrong = NodeState { is_given_up: true, is_diverged: true, ..state };
        part.append(&[], Some(&wrong.encode())).expect("written");
        part.sync().expect("synced");
        drop((part, log));
        for _ in 0..2 {
            let (groups, node) = open(dir.path()).await;
            assert!(node.is_diverged());
            groups.shutdown().await;
            drop(node);
            // As if the group had written nothing since its old records were removed.
            open_log(dir.path(), 1 << 20).expect("it opens").remove(GROUP).expect("removed");
        }
    }
}
