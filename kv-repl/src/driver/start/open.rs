//! Starts a node that keeps its log and checkpoints as files in one directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::warn;

use super::boot::{Boot, Inherited, read_disk};
use super::in_use::{InUse, locked_here, wait_for_earlier};
use super::{MACHINES, addresses, given_up, recover, restore, runtime};
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::handle::replica::Replica;
use crate::driver::machines::{MachineFactory, Machines};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::traits::{BoxError, Log, LogError, StateMachine};
use crate::transport::Transport;
use crate::transport::any::AnyTransport;

impl<S: StateMachine> Replica<S> {
    /// Starts a node that keeps its log and its checkpoints as files in `config.dir`. The call is
    /// the same on the first start and on every restart. The cluster is bootstrapped when every
    /// node of `config.peers` has been started once. Call this within a tokio runtime. It returns
    /// when the disk has been read. Reads and writes wait until the cluster is bootstrapped and has
    /// a leader.
    ///
    /// If the disk of a node was lost or replaced, start the node as before, with an empty
    /// directory. The cluster gives it all data and its vote again.
    ///
    /// If an earlier node of this process has been told to stop, and still uses the directory, this
    /// waits until it has ended. Drop all handles to it: with a state machine that has a disk of
    /// its own, they keep its data open.
    ///
    /// If the log has lost the latest vote, or entries that no other node has, it is renamed to
    /// `log.given-up-1` and so on, and the node joins the cluster as a new member. It removes that
    /// log when its state is proven to have all of it. All other lost entries come back from the
    /// other nodes.
    ///
    /// # Errors
    ///
    /// As for [`Replica::start`]. The log may also be locked by another process, or be written by a
    /// newer version.
    pub async fn open<T: Transport>(config: ReplicaConfig, transport: T) -> Result<Self, StartError> {
        Self::open_as(config, AnyTransport::new(transport), Machines::plain()).await
    }

    /// As [`Replica::open`], with state machines that a factory makes. It can give them settings,
    /// channels, or a disk of their own: see [`MachineFactory`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`]. Also if the factory fails.
    pub async fn open_with<T: Transport>(
        config: ReplicaConfig,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Self, StartError> {
        let machines = Machines::of(factory, config.dir.join(MACHINES));
        Self::open_as(config, AnyTransport::new(transport), machines).await
    }

    /// Starts a new node that joins an existing cluster. It waits until
    /// [`Members::add`](crate::members::Members::add) or
    /// [`Members::add_learner`](crate::members::Members::add_learner) is called on a member, before
    /// or after this call. `config.peers` lists this node and at least one member of the cluster:
    /// the new node learns the others from that member.
    ///
    /// For later starts, use [`Replica::open`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`].
    pub async fn join<T: Transport>(config: ReplicaConfig, transport: T) -> Result<Self, StartError> {
        Self::open_as(ReplicaConfig { joins: true, ..config }, AnyTransport::new(transport), Machines::plain()).await
    }

    /// As [`Replica::join`], with state machines that a factory makes: see [`Replica::open_with`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::open_with`].
    pub async fn join_with<T: Transport>(
        config: ReplicaConfig,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Self, StartError> {
        Self::open_with(ReplicaConfig { joins: true, ..config }, transport, factory).await
    }

    pub(crate) async fn open_as(
        config: ReplicaConfig,
        transport: AnyTransport,
        machines: Arc<Machines<S>>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let own_runtime = config.own_runtime;
        let (_wanted, in_use) = InUse::by_call(&config.dir.join(CHECKPOINTS));
        let opening = |transport, in_use| Self::open_here(config, transport, machines, in_use);
        if own_runtime { runtime::open(transport, in_use, opening).await } else { opening(transport, in_use).await }
    }

    async fn open_here(
        mut config: ReplicaConfig,
        transport: AnyTransport,
        machines: Arc<Machines<S>>,
        in_use: InUse,
    ) -> Result<Self, StartError> {
        let home = config.dir.clone();
        if restore::is_unfinished(&home) || recover::is_unfinished(&home) {
            return Err(StartError::Unfinished { path: home });
        }
        config.dir = home.join(CHECKPOINTS);
        wait_for_earlier(&config.dir, machines.have_homes() || config.reopens_to_catch_up_from_bytes.is_some()).await;
        let log = open_log(&home, &config, &in_use).await?;
        let interrupted = interrupted(&home, &log);
        let mut booted = match read_disk(&config, log, interrupted, &machines, &in_use).await? {
            Boot::Ready(booted) => booted,
            Boot::BeyondRepair { reason, inherited: None } => return Err(StartError::Damaged(reason)),
            Boot::BeyondRepair { reason, inherited: Some(inherited) } => {
                let path = set_aside(&home, &home.join("log"), &inherited)?;
                warn!(%reason, log = %path.display(), "the log was set aside; this node rejoins as a new member");
                let log = open_log(&home, &config, &in_use).await?;
                match read_disk(&config, log, Some(inherited), &machines, &in_use).await? {
                    Boot::Ready(booted) => booted,
                    Boot::BeyondRepair { reason, .. } => return Err(StartError::Damaged(reason)),
                }
            }
        };
        booted.given_up = unneeded_later(&home, booted.bootstrap.as_ref());
        Ok(Replica::run(config, *booted, transport, None))
    }
}

const CHECKPOINTS: &str = "checkpoints";

async fn open_log(home: &Path, config: &ReplicaConfig, in_use: &InUse) -> Result<kv_wal::Log, StartError> {
    let dir = home.join("log");
    let options = kv_wal::Options::default().with_segment_bytes(config.log_segment_bytes);
    let own_home = home.to_owned();
    let peers = config.peers.clone();
    let open = move || {
        let opened = kv_wal::Log::open(&dir, options)?;
        if let Err(error) = addresses::store(&own_home, &peers) {
            warn!(%error, "could not save the peer list; it is needed only for disaster recovery");
        }
        Ok::<_, kv_wal::Error>(opened)
    };
    let opened = in_use.blocking(open).await.map_err(|panic| StartError::Other(BoxError::from(panic)))?;
    let (log, recovery) = opened.map_err(|error| match error {
        kv_wal::Error::Locked { .. } if in_use.has_rival_in(&config.dir) => locked_here(home),
        error => LogError::new(error),
    })?;
    if recovery.is_damaged() {
        warn!(%recovery, "the log is corrupt");
    }
    Ok(log)
}

/// The names for logs that no longer count, in the order of their use.
pub(super) fn given_up_logs(home: &Path) -> impl Iterator<Item = PathBuf> {
    (1..).map(move |number| home.join(format!("log.given-up-{number}")))
}

/// The logs that a node of this cluster has set aside, and removes when its state has all of them.
pub(super) fn unneeded_later(home: &Path, bootstrap: Option<&BootstrapRecord>) -> Vec<PathBuf> {
    let Some(record) = bootstrap else { return Vec::new() };
    let logs = given_up_logs(home).take_while(|path| path.exists()).collect();
    given_up::of_cluster(logs, &record.cluster_id())
}

/// What a new log takes over, if a crash came after the log before it was set aside.
pub(super) fn interrupted<L: Log>(home: &Path, log: &L) -> Option<Inherited> {
    let last = given_up_logs(home).take_while(|path| path.exists()).last();
    let is_diverged = log.state().is_none() && last.is_some_and(|last| given_up::has_difference(&last));
    is_diverged.then_some(Inherited { bootstrap: None, is_diverged })
}

/// Renames a log, and returns its new path.
pub(super) fn set_aside(home: &Path, log: &Path, inherited: &Inherited) -> Result<PathBuf, LogError> {
    if let Some(record) = &inherited.bootstrap {
        given_up::note_cluster(log, &record.cluster_id());
    }
    if inherited.is_diverged {
        given_up::note_difference(log).map_err(LogError::new)?;
    }
    let path = given_up_logs(home).find(|path| !path.exists()).expect("some number is free");
    fs::rename(log, &path).map_err(LogError::new)?;
    kv_wal::unstable::directory::sync(home).map_err(LogError::new)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::node_state::NodeState;
    use crate::testing::Counter;
    use crate::transport::memory::MemoryNetwork;

    async fn open(dir: &Path) -> Replica<Counter> {
        let mut config = ReplicaConfig::new(1, dir, [(1, "one")]);
        config.log_segment_bytes = 1 << 20;
        Replica::open(config, MemoryNetwork::new().transport("one")).await.expect("it starts")
    }

    /// The checkpoints of the wrong state are still there.
    #[tokio::test]
    async fn a_crash_while_a_log_is_given_up_does_not_make_a_wrong_state_right() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let node = open(dir.path()).await;
        node.write(bytes::Bytes::from_static(b"count")).await.expect("confirmed");
        node.checkpoint().await.expect("written");
        node.shutdown().await;
        assert!(!node.health().is_diverged());
        drop(node);
        let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
        let (mut log, _) = kv_wal::Log::open(&dir.path().join("log"), options).expect("it opens");
        let state = NodeState::decode(&log.state().expect("some")).expect("readable");
        let wrong = NodeState { is_given_up: true, is_diverged: true, ..state };
        log.append(&[], Some(&wrong.encode())).expect("staged");
        log.close().expect("synced");
        for _ in 0..2 {
            let node = open(dir.path()).await;
            assert!(node.health().is_diverged());
            node.shutdown().await;
            drop(node);
            // As if the next log had not been written.
            fs::remove_dir_all(dir.path().join("log")).expect("removed");
        }
    }
}
