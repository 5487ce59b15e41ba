//! Starts a node of a group, which shares its log with other groups of this process.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use kv_wal::fs::RealFs;
use tracing::warn;

use super::adopt::adopt;
use super::boot::{Boot, Inherited, read_disk};
use super::in_use::{InUse, wait_for_earlier};
use super::open::{interrupted, set_aside, unneeded_later};
use super::resume::bootstrap_entry;
use crate::driver::auditor::Turn;
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::reserve::Reserve;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::handle::replica::Replica;
use crate::driver::machines::Machines;
use crate::driver::state::bootstrap::{BootstrapRecord, hex};
use crate::driver::state::node_state::NodeState;
use crate::driver::traits::{Log, LogError, LogReader, StateMachine};
use crate::driver::workers::log_thread::LogThread;
use crate::driver::workers::scrub_thread::{LogStep, ScrubThread};
use crate::transport::any::AnyTransport;
use crate::types::{EntryId, Levels, Member, NodeId};

/// The directory of a copy that is being written.
const UNFINISHED: &str = "log.unfinished";
/// Most groups are small.
const COPY_SEGMENT_BYTES: u64 = 1 << 20;
/// The bytes of entries that are copied at once.
const COPIED_AT_ONCE: usize = 4 << 20;

/// What all groups of a process share, beside their log and their port.
pub(crate) struct Common {
    pub(super) log_thread: LogThread,
    pub(super) scrub_thread: ScrubThread,
    pub(super) reserve: Arc<Reserve>,
    pub(super) audit_turn: Turn,
}

impl Common {
    /// Starts the threads that write and scrub the log. They call `when_idle` and `scrub`.
    pub(crate) fn start(
        config: &ReplicaConfig,
        when_idle: impl Fn() -> bool + Send + 'static,
        scrub: LogStep,
    ) -> io::Result<(Common, Vec<JoinHandle<()>>)> {
        let (log_thread, writing) = LogThread::start(when_idle)?;
        let (scrub_thread, scrubbing) = ScrubThread::start(scrub, config.scrub_bytes_per_second)?;
        let common =
            Common { log_thread, scrub_thread, reserve: Reserve::new(&config.dir), audit_turn: Turn::default() };
        Ok((common, [writing].into_iter().chain(scrubbing).collect()))
    }
}

/// How a node without a cluster gets one, if it differs from a plain node in that.
#[derive(Default)]
pub(crate) struct BootstrapRules {
    /// Set if it founds a cluster with a majority of its peers: see `creation`. These are the
    /// levels that it assumes for each peer that is away.
    pub(crate) creates: Option<BTreeMap<NodeId, Levels>>,
    /// The ids of the clusters that it must not join, in hexadecimal.
    destroyed: BTreeSet<String>,
    has_warned: bool,
}

impl BootstrapRules {
    pub(crate) fn new(creates: Option<BTreeMap<NodeId, Levels>>, destroyed: BTreeSet<String>) -> BootstrapRules {
        BootstrapRules { creates, destroyed, has_warned: false }
    }

    /// Whether a cluster whose id begins with these digits was destroyed.
    pub(super) fn is_destroyed(&self, digits: &str) -> bool {
        self.destroyed.iter().any(|cluster| cluster.starts_with(digits))
    }

    /// Whether a peer offers a cluster that was destroyed. The first refusal is logged.
    pub(super) fn refuses(&mut self, from: Member, record: &BootstrapRecord) -> bool {
        let is_destroyed = self.destroyed.contains(&hex(&record.cluster_id()));
        if is_destroyed && !std::mem::replace(&mut self.has_warned, true) {
            warn!(peer = %from.id, "a peer still has the destroyed group; destroy it there too");
        }
        is_destroyed
    }
}

/// The id of the cluster of a group with this directory and log, in hexadecimal. `None` if it has
/// none, or if that cannot be read.
pub(crate) fn stored_cluster<L: Log>(dir: &Path, log: &L) -> Option<String> {
    let in_checkpoint = |dir: &Path| {
        let newest = CheckpointDir::for_reading(dir, Arc::new(RealFs)).newest_replication_state();
        newest.ok().flatten().and_then(|state| state.bootstrap())
    };
    let record = in_checkpoint(dir).or_else(|| bootstrap_entry(&log.reader()).ok().flatten());
    // Until its first start, a restored group has the directory of a plain node.
    let record = record.or_else(|| in_checkpoint(&dir.join("checkpoints")))?;
    Some(hex(&record.cluster_id()))
}

/// Whether a group has entries, checkpoints or logs in its directory, even corrupt ones.
pub(crate) fn has_data<L: Log>(dir: &Path, log: &L) -> io::Result<bool> {
    let mut has_data = log.reader().last() != EntryId::ZERO;
    if dir.try_exists()? {
        for entry in std::fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            has_data |= name.starts_with("log") || name.contains("checkpoint");
        }
    }
    Ok(has_data)
}

/// Waits for an earlier node of this process in the same directory, if it is about to end.
pub(crate) async fn wait_for_end(dir: &Path) {
    wait_for_earlier(dir, false).await;
}

impl<S: StateMachine> Replica<S> {
    /// Starts a node of a group. `log` opens its part of the log. Its argument is whether that must
    /// be empty: if the log has lost the latest vote, the node begins again as a new member. The
    /// old part is copied to a log of its own before, as [`Replica::open`] keeps it. The transport
    /// is opened, and the rules are read, when nothing else can use the group.
    pub(crate) async fn open_group<L: Log>(
        config: ReplicaConfig,
        log: impl Fn(bool) -> Result<L, LogError> + Clone + Send + 'static,
        transport: impl FnOnce() -> AnyTransport,
        machines: Arc<Machines<S>>,
        rules: impl FnOnce() -> BootstrapRules,
        common: Arc<Common>,
    ) -> Result<Replica<S>, StartError> {
        config.validate()?;
        let home = config.dir.clone();
        wait_for_earlier(&home, machines.have_homes()).await;
        let (_wanted, in_use) = InUse::by_call(&home);
        let old = log.clone();
        let dir = home.clone();
        let open = move || adopt(&dir, &old).and_then(|()| Ok(old(false)?));
        let part = in_use.blocking(open).await.map_err(|panic| StartError::Other(panic.into()))??;
        let interrupted = interrupted(&home, &part);
        let mut booted = match read_disk(&config, part, interrupted, &machines, &in_use).await? {
            Boot::Ready(booted) => booted,
            Boot::BeyondRepair { reason, inherited: None } => return Err(StartError::Damaged(reason)),
            Boot::BeyondRepair { reason, inherited: Some(inherited) } => {
                let dir = home.clone();
                let renew = move || {
                    let path = copy_aside(&log(false)?, &dir, &inherited)?;
                    Ok((path, log(true)?, inherited))
                };
                let (path, part, inherited) = blocking(&in_use, renew).await?;
                warn!(
                    group = config.group, %reason, copy = %path.display(),
                    "this group's log was set aside; its node rejoins as a new member"
                );
                match read_disk(&config, part, Some(inherited), &machines, &in_use).await? {
                    Boot::Ready(booted) => booted,
                    Boot::BeyondRepair { reason, .. } => return Err(StartError::Damaged(reason)),
                }
            }
        };
        booted.given_up = unneeded_later(&home, booted.bootstrap.as_ref());
        booted.rules = rules();
        Ok(Replica::run(config, *booted, transport(), Some(common)))
    }
}

async fn blocking<T: Send + 'static>(
    in_use: &InUse,
    work: impl FnOnce() -> Result<T, LogError> + Send + 'static,
) -> Result<T, StartError> {
    Ok(in_use.blocking(work).await.map_err(|panic| StartError::Other(panic.into()))??)
}

/// Copies a group's part of the log to a log of its own, which is durable when this returns its
/// path. Entries after a lost one are left out.
fn copy_aside<L: Log>(part: &L, home: &Path, inherited: &Inherited) -> Result<PathBuf, LogError> {
    let copy = home.join(UNFINISHED);
    if copy.exists() {
        std::fs::remove_dir_all(&copy).map_err(LogError::new)?;
    }
    let mut options = kv_wal::Options::default().with_segment_bytes(COPY_SEGMENT_BYTES);
    options.prepare_ahead = false;
    let (mut log, _) = kv_wal::Log::open(&copy, options).map_err(LogError::new)?;
    let reader = part.reader();
    if reader.base() != EntryId::ZERO {
        Log::reset(&mut log, reader.base())?;
    }
    // The old member must not come back with this log: it may have forgotten a vote.
    let node = part.state().and_then(|blob| NodeState::decode(&blob));
    if let Some(node) = node {
        Log::append(&mut log, &[], Some(&NodeState { is_given_up: true, ..node }.encode()))?;
    }
    let mut next = reader.base().index.next();
    let end = reader.last().index.next();
    while next < end {
        let entries = match reader.read(next..end, COPIED_AT_ONCE) {
            Ok(entries) if !entries.is_empty() => entries,
            unreadable => {
                warn!(%next, %end, error = ?unreadable.err(), "skipped unreadable entries while copying a group");
                break;
            }
        };
        Log::append(&mut log, &entries, None)?;
        Log::sync(&mut log)?;
        next = next.plus(entries.len() as u64);
    }
    log.close().map_err(LogError::new)?;
    set_aside(home, &copy, inherited)
}
