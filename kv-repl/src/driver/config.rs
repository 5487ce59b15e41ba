//! The settings that a node is started with, and the errors that keep it from starting.

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use tracing::{Span, info_span};

use crate::driver::traits::{BoxError, LogError, StateMachine};
use crate::levels::LEVEL_MAX;
use crate::raft;
use crate::types::{EntryId, Levels, NodeId};

/// Longest command accepted, in bytes.
pub const COMMAND_BYTES_MAX: usize = 17 << 20;
/// Most voters in a cluster.
pub(crate) const VOTERS_MAX: usize = 7;

/// The settings of a node. They are the same on the first start and on every restart.
///
/// | field | default |
/// |---|---|
/// | `write_timeout`, `read_timeout` | 10 s. Without a majority, writes and reads fail after this time |
/// | `hopeless_timeout` | none |
/// | `raft`: a follower stands for election without a leader for | 500 ms to 1 s, or less with [`fast_failover`](raft::Options::fast_failover) |
/// | `raft`: heartbeats | every 100 ms, or 50 ms with `fast_failover` |
/// | `checkpoint_log_bytes`, `log_segment_bytes` | 64 MiB |
/// | `checkpoint_bytes_per_second` | 64 MiB |
/// | `changes_bytes_max`, `watch_bytes_max` | 16 MiB |
/// | `compare_interval` | 10 s |
/// | `raises_level`, `balances_leaders` | `true` |
/// | `leader_priority`, `leader_priority_delay` | 0, and 10 s |
/// | `uses_fast_hash`, `defragments` | `true` |
/// | `rehashes_existing_store`, `own_runtime`, `trusts_older_copy`, `ignores_other_clusters` | `false` |
///
/// Any timeout may be `Duration::MAX`, which means decades.
///
/// ```
/// use std::time::Duration;
/// use kv_repl::ReplicaConfig;
///
/// let mut config = ReplicaConfig::recommended(1, "/var/lib/ledger", [(1, "10.0.0.1:7101"), (2, "10.0.0.2:7101")]);
/// config.client_address = "10.0.0.1:8080".to_owned(); // shown in the status of the other nodes
/// config.raft.election_timeout_min = Duration::from_secs(2);
/// config.raft.election_timeout_max = Duration::from_secs(4);
/// assert_eq!(config.raft.validate(), Ok(()));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicaConfig {
    /// The id of this node; it must be in `peers`.
    pub id: NodeId,
    /// The directory for this node's files: log and checkpoints with
    /// [`Replica::open`](crate::Replica::open), only checkpoints with
    /// [`Replica::start`](crate::Replica::start).
    pub dir: PathBuf,
    /// All nodes of the cluster, including this one, each with the address at which the transport
    /// reaches it.
    pub peers: Vec<(NodeId, String)>,
    /// The address for this node's clients. The other nodes show it in their status.
    pub client_address: String,
    /// Settings of the Raft core.
    pub raft: raft::Options,
    /// How long a write waits for its outcome before it fails, for example without a majority: 10 s
    /// by default.
    pub write_timeout: Duration,
    /// How long a read waits for a leader's confirmation before it fails: 10 s by default.
    pub read_timeout: Duration,
    /// How long a read or write waits while this node has a lasting obstacle: see
    /// [`Obstacle::is_lasting`](crate::health::Obstacle::is_lasting). By default only the other
    /// timeouts apply.
    pub hopeless_timeout: Duration,
    /// A checkpoint is written after this many bytes of log have been applied since the last one,
    /// or after half the size of that one if that is more. If the entries are few and the disk has
    /// room for four more checkpoints, it waits for the whole size. From a size of 16 MiB on, it
    /// waits for at least three times this setting, if the disk has room for eight such logs.
    /// Groups do neither.
    ///
    /// The log is kept back to the second newest checkpoint, so it takes up to three times as many
    /// bytes. On a leader whose followers are catching up, it takes up to four times as many, or
    /// ten times this setting if that is more.
    pub checkpoint_log_bytes: u64,
    /// How fast a leader sends checkpoints to followers while commands arrive, so that commands get
    /// the disks and the network first. Without commands there is no limit. Values below 1 MiB/s
    /// act like 1 MiB/s.
    pub checkpoint_bytes_per_second: u64,
    /// How fast a node verifies its log and its checkpoints on the disk while it runs. It reads
    /// them over and over, so that corruption is found and repaired while other copies exist. Zero
    /// turns this off. The groups of a process share the rate of
    /// [`Groups::open`](crate::Groups::open).
    pub scrub_bytes_per_second: u64,
    /// How fast a node verifies its state in memory, over and over: see
    /// [`StateMachine::audit`](crate::StateMachine::audit). The groups of a process share this
    /// rate. Zero turns this off.
    pub audit_bytes_per_second: u64,
    /// How many bytes of the newest commands are kept for
    /// [`Replica::changes`](crate::Replica::changes). Zero keeps none.
    pub changes_bytes_max: usize,
    /// How many bytes of the newest changes of keys are kept for watches of a
    /// [`ReplicatedStore`](crate::ReplicatedStore), from the first watch on. Values of 16 KiB or
    /// more have as many bytes again. A watch that falls further behind ends with an error.
    pub watch_bytes_max: usize,
    /// About how many bytes of recent receipts and outcomes are kept for clients outside the
    /// cluster.
    pub(crate) notes_bytes_max: usize,
    /// Tells whether the process is short of memory, given the limit of the state's data. Then
    /// commands wait for a checkpoint, because that keeps the old version of what they change.
    pub(crate) is_memory_short: Option<fn(Option<u64>) -> bool>,
    /// How often the replicas compare their states, if anything has been written: each notes its
    /// state hash at the same entry. A replica whose hash differs from the majority's refuses all
    /// requests and logs an error. The first comparison can follow the first write at once.
    /// Values below 10 ms act like 10 ms.
    pub compare_interval: Duration,
    /// The number of the group, if the node shares its process with other groups.
    pub(crate) group: Option<u64>,
    /// This node never founds a cluster. It waits until the leader of an existing one adds it.
    pub(crate) joins: bool,
    /// The size of a log segment, for [`Replica::open`](crate::Replica::open).
    pub log_segment_bytes: u64,
    /// Whether this node, as the leader, raises the cluster's feature level as soon as every member
    /// supports a higher one. Otherwise call
    /// [`Members::raise_level`](crate::members::Members::raise_level). The previous release can use
    /// the same data until the level is raised. A cluster below that release's level always rises
    /// to it.
    pub raises_level: bool,
    /// Whether the leaders of [`Groups`](crate::Groups) spread over the nodes. The number of a
    /// group determines one of its voters as the preferred leader. Another leader hands over to
    /// that voter a few seconds after it is connected and has caught up. Only its log counts: if it
    /// is slow to apply that, requests wait for it after the transfer.
    ///
    /// [`Members::transfer_leadership`](crate::members::Members::transfer_leadership) overrides
    /// this until the next election, the next change of the voters, or until the new leader's
    /// connection to a voter ends or begins. Set this to false on all nodes to place the leaders
    /// yourself. It has no effect outside `Groups`.
    pub balances_leaders: bool,
    /// How much this node is preferred as the leader. A leader hands over to the voter with the
    /// highest priority above its own that has been healthy and caught up for
    /// `leader_priority_delay`. Elections ignore priorities, so any voter can win one. A voter
    /// is passed over while it cannot reach another one that the leader reaches.
    ///
    /// A leader that [`Members::transfer_leadership`](crate::members::Members::transfer_leadership)
    /// or `transfer_to_successor` has chosen ignores priorities until the next election.
    /// `balances_leaders` only moves a leader among the voters of the highest priority.
    pub leader_priority: u8,
    /// How long a voter of a higher priority must have been healthy and caught up before this node
    /// hands over to it. The time doubles with each such transfer, up to five minutes, until there
    /// has been none for ten minutes.
    pub leader_priority_delay: Duration,
    /// Whether a new or restored key-value store gets the faster function of the state hash, which
    /// makes writes cheaper. Its leader switches it once all members support that, unless a
    /// function has been chosen. An existing cluster keeps its function. Set it on all nodes.
    ///
    /// The switch pauses the cluster while every node reads all its data, so a store of more than
    /// 8 MiB is left alone. Switch that one at a time of your choice, with the op that
    /// `kv_store::integrity::HashFunction` shows.
    pub uses_fast_hash: bool,
    /// Whether `uses_fast_hash` also switches a cluster that existed before this node was started.
    pub rehashes_existing_store: bool,
    /// Whether the data of a key-value store is moved to new allocations while the process has much
    /// more memory than its stores need, so that the allocator can return pages to the system. This
    /// takes at most a tenth of a core for the whole process. On other systems than Linux, it only
    /// happens after the data has shrunk.
    pub defragments: bool,
    /// Runs this node on a tokio runtime of its own, with two threads. Use this if your program may
    /// block the runtime in which it opens the node, for example with slow computations or blocking
    /// calls: otherwise the node misses heartbeats meanwhile, and loses its leadership.
    pub own_runtime: bool,
    /// Most [bytes of outcomes](crate::StateMachine::outcome_bytes) that one call of
    /// [`write_all`](crate::Replica::write_all) collects, beside the
    /// [size of the state](crate::StateMachine::saved_bytes), from which they may have moved. Its
    /// further commands are executed, but get [`Unknown`](crate::WriteError::Unknown) in place of a
    /// large outcome. No limit by default.
    pub outcome_bytes_max: u64,
    /// Whether a node that has died twice while applying the same command halts there, in place of
    /// dying at every start: see [`Health::halt`](crate::health::Health::halt). It copies the state
    /// of a member that has applied the command. If none has, the cluster can
    /// [skip](crate::health::Health::skip_entry) it. In both cases the node stops, and the program
    /// has to [open it again](crate::health::Health::starts_again). Set it on all nodes. Off by
    /// default.
    pub halts_at_fatal_entries: bool,
    /// A follower loads a checkpoint from the leader while it arrives, beside its present state. If
    /// that state has at least so many [saved bytes](crate::StateMachine::saved_bytes), it only
    /// stores the checkpoint and stops, and the program has to [open it
    /// again](crate::health::Health::starts_again). So it never holds two large states. `None` by
    /// default.
    pub reopens_to_catch_up_from_bytes: Option<u64>,
    /// Accepts this node's directory although the other nodes know that it is an older copy. Use
    /// this only if all nodes of the cluster were restored from copies, so that no newer data
    /// exists. Writes confirmed after the copies were made are lost.
    pub trusts_older_copy: bool,
    /// Serves clients although nodes in `peers` belong to another cluster: see
    /// [`Obstacle::OtherCluster`](crate::health::Obstacle::OtherCluster). Both clusters may then
    /// confirm writes that the other never sees.
    pub ignores_other_clusters: bool,
    /// Bytes that a cluster keeps for ever if this node founds it. They tell your program later, on
    /// every node, how it was bootstrapped: see
    /// [`Replica::bootstrap_mark`](crate::Replica::bootstrap_mark).
    pub founding_mark: Option<[u8; 8]>,
    /// The highest level of the state machine that this node supports, if a test gives it an
    /// earlier version of the state machine.
    pub(crate) machine_level_max: Option<u16>,
    /// The cluster's time, if a test sets it.
    #[cfg(feature = "testing")]
    pub(crate) manual_clock: Option<crate::driver::manual_clock::ManualClock>,
    /// How often this node's disk begins a new epoch while commands are executed.
    pub(crate) epoch_interval: Duration,
}

impl ReplicaConfig {
    /// The recommended settings, which are the defaults: the same as [`ReplicaConfig::new`].
    pub fn recommended<I: Into<NodeId>, A: Into<String>>(
        id: impl Into<NodeId>,
        dir: impl Into<PathBuf>,
        peers: impl IntoIterator<Item = (I, A)>,
    ) -> ReplicaConfig {
        ReplicaConfig::new(id, dir, peers)
    }

    /// The default settings for node `id` with its files in `dir`. `peers` lists all nodes of
    /// the cluster, including this one, each with the address at which the transport reaches it.
    /// Give every node the same list. All fields can be changed.
    pub fn new<I: Into<NodeId>, A: Into<String>>(
        id: impl Into<NodeId>,
        dir: impl Into<PathBuf>,
        peers: impl IntoIterator<Item = (I, A)>,
    ) -> ReplicaConfig {
        ReplicaConfig {
            id: id.into(),
            dir: dir.into(),
            peers: peers.into_iter().map(|(id, address)| (id.into(), address.into())).collect(),
            client_address: String::new(),
            raft: raft::Options::default(),
            write_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(10),
            hopeless_timeout: Duration::MAX,
            checkpoint_log_bytes: 64 << 20,
            checkpoint_bytes_per_second: 64 << 20,
            scrub_bytes_per_second: 256 << 10,
            audit_bytes_per_second: 4 << 20,
            changes_bytes_max: 16 << 20,
            watch_bytes_max: 16 << 20,
            notes_bytes_max: 64 << 20,
            is_memory_short: None,
            compare_interval: Duration::from_secs(10),
            group: None,
            joins: false,
            log_segment_bytes: 64 << 20,
            raises_level: true,
            balances_leaders: true,
            leader_priority: 0,
            leader_priority_delay: Duration::from_secs(10),
            uses_fast_hash: true,
            rehashes_existing_store: false,
            defragments: true,
            own_runtime: false,
            outcome_bytes_max: u64::MAX,
            halts_at_fatal_entries: false,
            reopens_to_catch_up_from_bytes: None,
            trusts_older_copy: false,
            ignores_other_clusters: false,
            founding_mark: None,
            machine_level_max: None,
            #[cfg(feature = "testing")]
            manual_clock: None,
            epoch_interval: Duration::from_secs(600),
        }
    }

    /// The highest feature levels that this node supports.
    pub(crate) fn levels<S: StateMachine>(&self) -> Levels {
        Levels { replication: LEVEL_MAX, machine: self.machine_level_max.unwrap_or(S::LEVEL_MAX) }
    }

    /// The span for all log lines of this node: several nodes can run in one process.
    pub(crate) fn span(&self) -> Span {
        info_span!("node", id = self.id.get(), group = self.group)
    }

    pub(crate) fn validate(&self) -> Result<(), StartError> {
        let mut ids: Vec<NodeId> = self.peers.iter().map(|(id, _)| *id).collect();
        ids.sort();
        let listed = ids.binary_search(&self.id).is_ok();
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(StartError::Peers { reason: "duplicate node id in the peer list" });
        }
        if ids.iter().any(|id| id.get() == 0) {
            return Err(StartError::Peers { reason: "node ids start at 1" });
        }
        if !listed {
            return Err(StartError::Peers { reason: "this node's id is not in the peer list" });
        }
        if ids.len() > VOTERS_MAX && !self.joins {
            return Err(StartError::Peers { reason: "at most 7 voters are supported" });
        }
        Ok(self.raft.validate()?)
    }
}

/// Why a node did not start. Its data is still on disk: at most, a corrupt log has been renamed.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let config = ReplicaConfig::recommended(4, "/var/lib/ledger", [(1, "one"), (2, "two"), (3, "three")]);
/// let refused = Replica::<Ledger>::open(config, MemoryNetwork::new().transport("four")).await;
/// assert!(matches!(refused, Err(StartError::Peers { .. })), "node 4 is not in the list");
/// # });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The list of peers is invalid.
    #[error("{reason}; give every node the same list, for example 1=host:7101,2=host:7102,3=host:7103")]
    Peers {
        /// What is wrong.
        reason: &'static str,
    },
    /// The settings of the Raft core are invalid.
    #[error("options: {0}")]
    Options(#[from] raft::OptionsError),
    /// The log could not be read or written.
    #[error("log: {0}")]
    Log(#[from] LogError),
    /// Reading or writing checkpoints failed.
    #[error("checkpoints in {path}: {source}", path = path.display())]
    Checkpoints {
        /// Their directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The data was written by a newer version.
    #[error(
        "{path} holds data of a newer version ({what}); start this node with that version. Nothing was changed",
        path = path.display()
    )]
    Newer {
        /// The directory of the checkpoints.
        path: PathBuf,
        /// The part that this version cannot read.
        what: String,
    },
    /// This version of the state machine cannot load a checkpoint that is not corrupt.
    #[error(
        "checkpoints in {path}: {source}. Start this node with the version that wrote them; nothing was changed",
        path = path.display()
    )]
    Unloadable {
        /// The directory of the checkpoints.
        path: PathBuf,
        /// The error of [`StateMachine::load`].
        source: std::io::Error,
    },
    /// The directory holds the data of another node.
    #[error(
        "this directory belongs to node {found}, not to node {expected}; start it with that id or another directory"
    )]
    OtherNode {
        /// The id given.
        expected: NodeId,
        /// The id in the directory.
        found: NodeId,
    },
    /// The stored node state cannot be read.
    #[error("the node state in the log is unreadable ({0}); was it written by a newer version?")]
    State(&'static str),
    /// Entries between the newest checkpoint and the start of the log are missing.
    #[error(
        "the log starts after entry {base}, but no valid checkpoint reaches that far; restore the checkpoint files \
         from a copy of this disk. If you have no copy and the other nodes are healthy, move this directory away and \
         start the node with an empty one: it then rejoins the cluster as a new member"
    )]
    Gap {
        /// The entry before the first one in the log.
        base: EntryId,
    },
    /// The log has lost data that this node had acknowledged.
    #[error(
        "this node cannot use its log, and must not vote with it: {0}. Move its directory away and start the node with \
         an empty one: it then rejoins the cluster as a new member"
    )]
    Damaged(String),
    /// The directory is from a restore or a recovery that was interrupted.
    #[error(
        "{path} is from an unfinished restore or recovery: wait for it to finish, or run it again",
        path = path.display()
    )]
    Unfinished {
        /// The directory of the node.
        path: PathBuf,
    },
    /// An operation of the operating system failed.
    #[error("{0}")]
    Other(#[from] BoxError),
    /// The directory has the files of a restore, and this node cannot begin with them. They are
    /// unchanged.
    #[error("cannot use the restored files in {path}: {reason}", path = path.display())]
    Restored {
        /// The directory of the node.
        path: PathBuf,
        /// Why not, and what to do.
        reason: &'static str,
    },
}
