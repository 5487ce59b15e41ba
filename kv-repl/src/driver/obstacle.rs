//! The reasons why a node cannot answer reads and writes.

use std::fmt;

/// Why a node cannot answer reads and writes: see
/// [`Health::obstacle`](crate::health::Health::obstacle).
///
/// ```
/// use kv_repl::health::Obstacle;
///
/// assert!(Obstacle::Removed.is_lasting() && !Obstacle::NoLeader.is_lasting());
/// assert!(Obstacle::DiskFull.to_string().contains("disk space"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The node belongs to no cluster yet.
    NotFounded,
    /// The node is new or has lost its disk, and the leader has not sent it the data yet.
    NoData,
    /// The node was removed from its cluster.
    Removed,
    /// The node's log has no room, so the node cannot follow the leader.
    DiskFull,
    /// The node's state differs from the majority's.
    Diverged,
    /// The node's data directory is an older copy: the cluster knows a later one of this node.
    OlderCopy,
    /// The node has not yet applied all entries that a waiting read needs.
    CatchingUp,
    /// The node knows no leader: it cannot reach a majority, or an election is under way.
    NoLeader,
    /// The node has stopped or failed. [`Replica::stopped`](crate::Replica::stopped) says why.
    Stopped,
    /// Nodes in the list of peers belong to another cluster, and this node's cluster has no
    /// majority of the list. Clients would take both for one. See
    /// [`ReplicaConfig::ignores_other_clusters`](crate::ReplicaConfig::ignores_other_clusters).
    OtherCluster,
    /// The node has just started, its cluster has no majority of the list of peers, and it does not
    /// know yet whether the others belong to another cluster.
    CheckingPeers,
    /// The node was [restored](crate::backups::restore), and waits until its peers run and have the
    /// data.
    Restoring,
    /// The node was restored from another state than one of its peers, so they form no cluster.
    OtherBackup,
    /// A write to the node's log has been waiting for the disk for
    /// [`write_stall_max`](crate::raft::Options::write_stall_max) while the others commit without
    /// it, or for twice as long.
    DiskStalled,
    /// The node has died twice while applying an entry, and [applies no
    /// more](crate::health::Health::halt).
    Halted,
    /// The cluster is below the [feature level](crate::types::Levels) of the previous release. A
    /// leader of this release raises it by itself; one of the previous release may have to be
    /// [asked](crate::members::Members::raise_level).
    LevelTooLow,
}

impl Obstacle {
    /// Whether the obstacle lasts until an operator acts, so that waiting does not help.
    pub fn is_lasting(self) -> bool {
        !matches!(
            self,
            Obstacle::CatchingUp
                | Obstacle::NoLeader
                | Obstacle::CheckingPeers
                | Obstacle::DiskStalled
                | Obstacle::LevelTooLow
        )
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::NotFounded => "this node is not part of a cluster yet",
            Obstacle::NoData => "this node has no data yet; waiting for the leader to send it",
            Obstacle::Removed => "this node was removed from its cluster",
            Obstacle::DiskFull => "this node's log cannot grow; free up disk space",
            Obstacle::DiskStalled => "this node's disk has stalled: a sync of its log does not return",
            Obstacle::Diverged => "this node's state has diverged from the majority",
            Obstacle::OlderCopy => "this node's data directory is a stale copy; see its log messages for what to do",
            Obstacle::CatchingUp => "this node is still catching up with the leader",
            Obstacle::OtherCluster => {
                "peers of this node belong to another cluster; correct the peer list or the data directories"
            }
            Obstacle::CheckingPeers => "this node is still checking whether its peers belong to another cluster",
            Obstacle::Restoring => {
                "this node was restored; waiting until all of its peers are running and have the data"
            }
            Obstacle::OtherBackup => {
                "this node and its peers were restored from different backups; restore the same one on every node"
            }
            Obstacle::Halted => "this node has halted at a log entry that it cannot apply",
            Obstacle::LevelTooLow => {
                "this node serves only once the cluster has the feature level of release 0.1.6; if this lasts, run \
                 kv-node upgrade, or make this node the leader"
            }
            Obstacle::Stopped => "this node has stopped",
            Obstacle::NoLeader => "this node has no leader; it cannot reach a quorum",
        })
    }
}
