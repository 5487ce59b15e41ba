//! Makes a new cluster from one surviving data directory, after a majority of the old one was lost.
//!
//! ```text
//!   read the directory, | ask the old | write the new   | move the old files
//!   apply the whole log | members     | directory aside | away, the new ones in
//!                       |             |                 |
//!             the old directory is unchanged            | unfinished: the node does not start,
//!             and can be recovered again                | and the next attempt moves the rest
//! ```
//!
//! `survivor` reads, `members` asks, `replace` moves. The new directory is written as that of a
//! restore (see `restore`).

mod members;
mod replace;
mod secret;
mod survivor;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_wal::Damage;
use thiserror::Error;

use self::replace::Locks;
use self::survivor::Survivor;
use crate::driver::traits::{BoxError, StateMachine};
use crate::transport::Transport;
use crate::transport::any::AnyTransport;
use crate::types::{EntryId, Index, NodeId};

pub(crate) use self::replace::is_unfinished;

/// What a data directory has, and what [`recover`] would keep of it. Made by
/// [`plan`].
///
/// If several directories survive, recover the one with the newest `last`: the highest term, and
/// among these the highest index. [`EntryId`]s compare in this way.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// The node that used the directory.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: [u8; 32],
    /// The members of the cluster, as far as this node knew them.
    pub members: Vec<RecoveryMember>,
    /// The last entry of the newest readable checkpoint.
    pub checkpoint: Option<EntryId>,
    /// The last entry whose effect is kept.
    pub last: EntryId,
    /// The time of that entry, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The entries up to this one were committed. Later ones may or may not have been confirmed to
    /// clients. All of them are kept up to `last`.
    pub committed: Index,
    /// The last entry in the log. It differs from `last` if the log is corrupt, or older than the
    /// checkpoint.
    pub log_last: EntryId,
    /// Entries after the checkpoint that are corrupt or missing. Later ones cannot be used without
    /// them.
    pub lost: Vec<Damage>,
    /// The entry at which the node has [halted](crate::health::Health::halt). The plan ends before
    /// it. [`recover`] applies it, and may die there, unless it is [given
    /// up](RecoverOptions::give_up_from).
    pub fatal: Option<Index>,
    /// Logs that the node has set aside, because it could not use them when it was last started.
    /// They may have later entries. To recover one of them, give it the name `log`.
    pub given_up_logs: Vec<PathBuf>,
    /// Whether the state of this node differed from the majority's when it stopped. Prefer another
    /// directory then.
    pub is_diverged: bool,
}

/// A member of the cluster in a [`RecoveryPlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryMember {
    /// The node.
    pub id: NodeId,
    /// Whether it votes. Otherwise it is a learner.
    pub is_voter: bool,
    /// Its addresses for other nodes. Empty if the directory does not have them: earlier versions
    /// did not store all addresses.
    pub addresses: Vec<String>,
}

/// How to recover a data directory: see [`recover`] for an example.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecoverOptions {
    /// The data directory of a node, as in [`ReplicaConfig::dir`](crate::ReplicaConfig::dir).
    pub dir: PathBuf,
    /// More addresses of the old members. Necessary only if the directory does not have them.
    pub peers: Vec<(NodeId, String)>,
    /// Gives up this entry and all later ones. It must be the first one in [`RecoveryPlan::lost`],
    /// or the [fatal](RecoveryPlan::fatal) one.
    pub give_up_from: Option<Index>,
}

impl RecoverOptions {
    /// Recovers this directory, and gives up nothing.
    pub fn new(dir: impl Into<PathBuf>) -> RecoverOptions {
        RecoverOptions { dir: dir.into(), peers: Vec::new(), give_up_from: None }
    }
}

/// The result of [`recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// The id of the new cluster's only node.
    pub id: NodeId,
    /// The last entry of the old cluster whose effect it has. Its own entries have far greater
    /// indexes.
    pub last: EntryId,
    /// Where the old files are now. They are a whole data directory.
    pub old_files: PathBuf,
}

/// Why a directory was not read or recovered. See [`recover`] for an example.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// A node or another recovery uses the directory.
    #[error("{path} is locked: stop the node that uses this directory", path = path.display())]
    InUse {
        /// The locked file or directory.
        path: PathBuf,
    },
    /// The directory is from a restore or a recovery that was interrupted.
    #[error("{path} is from an unfinished restore or recovery: run it again", path = path.display())]
    Unfinished {
        /// The directory.
        path: PathBuf,
    },
    /// The directory cannot be read. It is unchanged.
    #[error("cannot read {path}: {source}", path = path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: BoxError,
    },
    /// Entries of the log are lost. Set [`RecoverOptions::give_up_from`] to go on without them and
    /// without all later ones.
    #[error("the log is corrupt: {lost}. Later entries cannot be used without them")]
    Damaged {
        /// The first lost entries.
        lost: Damage,
        /// The last entry in the log.
        log_last: EntryId,
    },
    /// There is nothing to give up from this entry on.
    #[error("entry {given} is not the first lost entry of this log; nothing was discarded")]
    NotLost {
        /// The value of [`RecoverOptions::give_up_from`].
        given: Index,
    },
    /// The addresses of these members are neither in the directory nor in the options.
    #[error(
        "the directory has no addresses for these members: {}. They are needed to check whether a quorum is still \
         running",
        listed(nodes)
    )]
    UnknownAddress {
        /// The members.
        nodes: Vec<NodeId>,
    },
    /// The old cluster runs, or it will if this node is started.
    #[error(
        "these members are still reachable: {}. They form a quorum with this node: start it normally, and the cluster \
         resumes. If their data is lost, stop them first",
        listed(nodes)
    )]
    MajorityRuns {
        /// The members that answer.
        nodes: Vec<NodeId>,
    },
    /// The directory could not be written. It can be recovered again.
    #[error("cannot write to {path}: {source}", path = path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: BoxError,
    },
}

fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Tells what a node's data directory has, to decide whether to [`recover`] it.
/// Changes nothing. No node may run with the directory. The call blocks, and reads all data
/// into memory.
///
/// # Errors
///
/// See [`RecoverError`].
pub fn plan<S: StateMachine>(dir: &Path) -> Result<RecoveryPlan, RecoverError> {
    let _locks = replace::lock(dir)?;
    Ok(Survivor::<S>::read(dir)?.plan)
}

/// Makes a new cluster of one node from the data directory of an old one, of which a majority
/// is lost for ever. Start it with [`Replica::open`](crate::Replica::open) and the id in
/// [`Recovered`]. Other nodes then [join](crate::Replica::join) it with empty directories.
///
/// The new cluster has the effect of every entry in the log, whether it was committed or not:
/// it may have been confirmed to a client. Its identity is new, so nodes of the old cluster do
/// not mix with it. Terms and the clock go on. Indexes begin far after those of the old
/// cluster, as after a [restore](crate::backups::restore): entries that only lost disks had may
/// have been seen.
///
/// The old files are moved into a subdirectory, and none is removed. If this call is
/// interrupted, repeat it.
///
/// `transport` connects to the old members. The call refuses if they and this node are a
/// majority, because then the cluster can go on.
///
/// ```
#[doc = include_str!("../../../doc/ledger.md")]
/// # let dir = tempfile::tempdir()?;
/// # let home = |id: u64| dir.path().join(id.to_string());
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let network = MemoryNetwork::new();
/// let peers = [(1, "one"), (2, "two"), (3, "three")];
/// let open = |id: u64, at| Replica::<Ledger>::open(ReplicaConfig::recommended(id, home(id), peers), network.transport(at));
/// let nodes = [open(1, "one").await?, open(2, "two").await?, open(3, "three").await?];
/// nodes[0].write("alice 5".to_owned()).await?;
/// for node in nodes {
///     node.shutdown().await;
/// }
///
/// // The disks of nodes 2 and 3 are lost.
/// let plan = recovery::plan::<Ledger>(&home(1))?;
/// assert!(plan.committed <= plan.last.index && plan.lost.is_empty());
/// let recovered = recovery::recover::<Ledger>(RecoverOptions::new(home(1)), network.transport("one")).await?;
/// println!("the old files are in {}", recovered.old_files.display());
///
/// let config = ReplicaConfig::recommended(recovered.id, home(1), [(1, "one")]);
/// let node = Replica::<Ledger>::open(config, network.transport("one")).await?;
/// assert_eq!(node.write("alice 1".to_owned()).await?, Some(6));
/// # node.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// See [`RecoverError`].
pub async fn recover<S: StateMachine>(
    options: RecoverOptions,
    transport: impl Transport,
) -> Result<Recovered, RecoverError> {
    recover_if::<S, RecoverError>(options, transport, |_| Ok(())).await
}

/// Like [`recover`], but `approve` can refuse what would be kept. It is called after all other
/// checks and before any change, and not if an interrupted recovery is only finished.
pub async fn recover_if<S: StateMachine, E: From<RecoverError>>(
    options: RecoverOptions,
    transport: impl Transport,
    approve: impl FnOnce(&RecoveryPlan) -> Result<(), E>,
) -> Result<Recovered, E> {
    let transport = AnyTransport::new(transport);
    let RecoverOptions { dir, peers, give_up_from } = options;
    let locks = Arc::new(replace::lock(&dir)?);
    let mut last = None;
    if !is_unfinished(&dir) {
        let mut survivor = blocking(&dir, &locks, Survivor::<S>::read).await?;
        if survivor.plan.fatal.is_some_and(|fatal| give_up_from != Some(fatal)) {
            drop(survivor);
            survivor = blocking(&dir, &locks, |dir| Survivor::<S>::read_with(dir, true)).await?;
        }
        survivor.check_lost(give_up_from)?;
        members::check(&survivor.plan, survivor.state.configuration(), &peers, &transport).await?;
        drop(transport);
        approve(&survivor.plan)?;
        last = Some(survivor.plan.last);
        blocking(&dir, &locks, |dir| replace::write_new(dir, survivor)).await?;
    }
    let mut recovered = blocking(&dir, &locks, replace::finish).await?;
    if last.is_none() {
        // This call has finished an earlier one. The old files still tell it.
        let old = recovered.old_files.clone();
        last = blocking(&old, &locks, Survivor::<S>::read).await.ok().map(|survivor| survivor.plan.last);
    }
    recovered.last = last.unwrap_or(recovered.last);
    Ok(recovered)
}

/// Runs work on a thread that may block. The directory stays locked until it ends.
async fn blocking<R: Send + 'static>(
    dir: &Path,
    locks: &Arc<Locks>,
    work: impl FnOnce(&Path) -> Result<R, RecoverError> + Send + 'static,
) -> Result<R, RecoverError> {
    let path = dir.to_owned();
    let locks = locks.clone();
    let work = move || {
        let done = work(&path);
        drop(locks);
        done
    };
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| Err(RecoverError::Unreadable { path: dir.to_owned(), source: panic.into() }))
}
