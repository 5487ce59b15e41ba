//! A replicated key-value store: kv-store as the state machine, and a method for each common op.

mod calls;
mod channel;
mod collections;
mod elements;
mod error;
mod feed;
mod history;
mod machine;
pub(crate) mod messages;
mod recent;
mod subscribers;
mod tail;
mod tracker;
mod watch;

use std::fmt;
use std::ops::Deref;

use futures::future::BoxFuture;
use kv_store::Store;
use kv_store::backup::Backup;

use crate::driver::handle::replica::Replica;
use crate::driver::machines::Machines;
use crate::driver::shared::Stage;
use crate::driver::start::restore::restore_saved;
use crate::driver::start::saved::SavedState;
use crate::transport::any::AnyTransport;

pub use self::channel::{Channel, MessageError, Subscription};
pub use self::elements::{ElementUpdate, ElementWatch};
pub use self::error::StoreError;
pub use self::feed::{Feed, FeedCause, FeedItem};
pub use self::history::Update;
pub use self::tail::{Applied, Tail, TailError};
pub use self::tracker::KeyTracker;
pub use self::watch::Watch;

/// A node of a cluster that replicates a key-value store. Clones are handles to the same node.
///
/// It dereferences to its [`Replica`], so it has all methods of that too. When a write returns, it
/// is durable on a majority and has been executed once. A read sees every write that was confirmed
/// before it. Both work on every node.
///
/// ```
/// use kv_repl::transport::memory::MemoryNetwork;
/// use kv_repl::{ReplicaConfig, ReplicatedStore};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path();
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let config = ReplicaConfig::recommended(1, dir, [(1, "here")]);
/// let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
/// store.put(b"greeting", b"hello").await?;
/// assert_eq!(store.get(b"greeting").await?.unwrap(), "hello");
/// assert_eq!(store.increment(b"visits", 2).await?, 2);
/// assert!(store.delete(b"greeting").await?);
/// store.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
#[derive(Clone)]
pub struct ReplicatedStore {
    replica: Replica<Store>,
}

impl ReplicatedStore {
    /// Starts a node whose log and checkpoints are files in `config.dir`: see [`Replica::open`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`].
    pub async fn open<T: crate::transport::Transport>(
        config: crate::ReplicaConfig,
        transport: T,
    ) -> Result<Self, crate::StartError> {
        Self::start(config, AnyTransport::new(transport)).await
    }

    /// Starts a new node that joins an existing cluster: see [`Replica::join`]. For later starts,
    /// use [`ReplicatedStore::open`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::open`].
    pub async fn join<T: crate::transport::Transport>(
        config: crate::ReplicaConfig,
        transport: T,
    ) -> Result<Self, crate::StartError> {
        Self::start(crate::ReplicaConfig { joins: true, ..config }, AnyTransport::new(transport)).await
    }

    /// A box, so that all code of the node is compiled with this crate and not with each program.
    fn start(
        config: crate::ReplicaConfig,
        transport: AnyTransport,
    ) -> BoxFuture<'static, Result<Self, crate::StartError>> {
        Box::pin(async { Ok(Replica::open_as(config, transport, Machines::plain()).await?.into()) })
    }

    /// One step of [`Store::compact`] on this node's state: it defragments about `bytes` of its
    /// memory. Returns the next position, or `None` at the end. If the state stays in use for a
    /// millisecond, it does nothing and returns `position`.
    pub fn compact(&self, position: u64, bytes: u32) -> Option<u64> {
        if self.inner.shared.lifecycle.is(Stage::Poisoned) {
            return None;
        }
        self.replica.rearrange(|store| store.compact(position, bytes)).unwrap_or(Some(position))
    }

    /// A backup of this node's state, as an iterator over its bytes. Commands go on meanwhile. The
    /// state may be older than that of other nodes: call [`Replica::barrier`] first if the backup
    /// must have every write that was confirmed.
    ///
    /// ```
    /// use std::fs::File;
    /// use std::io::Write;
    ///
    /// use kv_repl::transport::memory::MemoryNetwork;
    /// use kv_repl::{Consistency, ReplicaConfig, ReplicatedStore};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let dir = dir.path();
    /// # tokio::runtime::Runtime::new()?.block_on(async {
    /// let (network, config) = (MemoryNetwork::new(), ReplicaConfig::recommended(1, dir.join("old"), [(1, "old")]));
    /// let store = ReplicatedStore::open(config, network.transport("old")).await?;
    /// store.put(b"greeting", b"hello").await?;
    ///
    /// store.barrier(Consistency::Linearizable).await?;
    /// let mut file = File::create(dir.join("backup"))?;
    /// for piece in store.backup() {
    ///     file.write_all(&piece)?;
    /// }
    /// file.sync_all()?;
    /// store.shutdown().await;
    ///
    /// ReplicatedStore::restore(&dir.join("new"), 1, &mut File::open(dir.join("backup"))?)?;
    /// let config = ReplicaConfig::recommended(1, dir.join("new"), [(1, "new")]);
    /// let store = ReplicatedStore::open(config, network.transport("new")).await?;
    /// assert_eq!(store.get(b"greeting").await?.unwrap(), "hello");
    /// # store.shutdown().await;
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// If the state is poisoned, as [`Replica::local`] does.
    pub fn backup(&self) -> Backup {
        let cluster = self.replica.cluster().unwrap_or_default();
        self.replica.local_at(|store, last| Backup::new(store.view(), last, cluster))
    }

    /// A [backup](ReplicatedStore::backup) to which later entries can be applied, with the
    /// replication state for [`Replay::begin`](crate::unstable::Replay::begin).
    ///
    /// `None` while expired keys are stored. A backup has none of them, but they count against the
    /// memory limit, so a replay without them could accept a write that the cluster refused. The
    /// next entries remove them: ask again after a moment.
    pub(crate) fn backup_for_replay(&self) -> Option<(Backup, bytes::Bytes)> {
        let cluster = self.replica.cluster().unwrap_or_default();
        let has_expired = |store: &Store| store.next_expiry_ms().is_some_and(|next| next <= store.clock_ms());
        let (view, last, state) = self.replica.copy_for_replay(|store| (!has_expired(store)).then(|| store.view()));
        Some((Backup::new(view?, last, cluster), state))
    }

    /// Makes the directory of a node of a new cluster, with the data of a backup:
    /// see [`backups::restore`](crate::backups::restore). The whole backup is verified before the
    /// directory is touched. Returns what is in it. It also takes a file of
    /// [`Backups::write_to`](crate::backups::Backups::write_to), without its settings:
    /// [`backups::restore_from`](crate::backups::restore_from) keeps those.
    ///
    /// To restore a service of three nodes, restore the same backup on each, and start them as
    /// usual. It is enough to restore one of them: the others can have empty directories.
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// # store.put(b"greeting", b"hello").await?;
    /// # let backup: Vec<u8> = store.backup().flatten().collect();
    /// # let (home, network) = (tempfile::tempdir()?, MemoryNetwork::new());
    /// # let dir = home.path();
    /// let peers = [(1, "one"), (2, "two"), (3, "three")];
    /// let mut nodes = Vec::new();
    /// for (id, address) in peers {
    ///     ReplicatedStore::restore(&dir.join(address), id, &mut &backup[..])?;
    ///     let config = ReplicaConfig::recommended(id, dir.join(address), peers);
    ///     nodes.push(ReplicatedStore::open(config, network.transport(address)).await?);
    /// }
    /// assert_eq!(nodes[2].get(b"greeting").await?.unwrap(), "hello");
    /// # for node in nodes { node.shutdown().await; }
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`backups::restore`](crate::backups::restore).
    /// [`RestoreError::State`](crate::backups::RestoreError::State) has the
    /// [`BackupError`](kv_store::backup::BackupError).
    pub fn restore(
        dir: &std::path::Path,
        id: impl Into<crate::NodeId>,
        backup: &mut dyn std::io::Read,
    ) -> Result<kv_store::backup::BackupSummary, crate::driver::start::restore::RestoreError> {
        let mut summary = None;
        restore_saved(dir, id, None, |secret| {
            let (machine, read) = kv_store::backup::read(&mut Self::open_backup(backup, &[])?, secret)?;
            summary = Some(read);
            Ok(SavedState::of_backup(machine, &read))
        })?;
        Ok(summary.expect("the backup was read"))
    }

    /// Makes any backup of a store readable for [`kv_store::backup`]. One of
    /// [`backup`](ReplicatedStore::backup) is passed through. One of
    /// [`Backups::write_to`](crate::backups::Backups::write_to) is loaded into memory and
    /// converted, and keeps only these [settings](crate::Op::SetSetting).
    ///
    /// # Errors
    ///
    /// The input cannot be read, or is a corrupt file of `Backups::write_to`.
    pub(crate) fn open_backup<'a>(
        input: impl std::io::Read + 'a,
        settings: &[&[u8]],
    ) -> std::io::Result<Box<dyn std::io::Read + 'a>> {
        crate::driver::checkpoint::store_backup::convert(input, settings)
    }
}

impl SavedState<Store> {
    /// The state of a backup, from what [`kv_store::backup::read`] returns. See
    /// [`backups::restore_saved`](crate::backups::restore_saved).
    pub fn of_backup(machine: Store, backup: &kv_store::backup::BackupSummary) -> Self {
        Self::of_summary(machine, backup)
    }
}

impl From<Replica<Store>> for ReplicatedStore {
    fn from(replica: Replica<Store>) -> Self {
        ReplicatedStore { replica }
    }
}

impl Deref for ReplicatedStore {
    type Target = Replica<Store>;

    fn deref(&self) -> &Replica<Store> {
        &self.replica
    }
}

impl fmt::Debug for ReplicatedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}
