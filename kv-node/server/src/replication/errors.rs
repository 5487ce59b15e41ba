//! Error replies: why the cluster or the store has not carried out a request.
//!
//! The first word of a reply is a code that client libraries act upon. Codes that make them retry
//! stand only where the write is certain to have entered no log.

use std::borrow::Cow;

use kv_node_resp::{Frame, Protocol};
use kv_repl::{NodeId, Obstacle, ReadError, ReplicaStatus, WriteError};
use kv_store::{HyperLogLogError, Outcome};

use super::Replication;

/// The reply to an `EXEC` that has executed nothing because of this error.
pub(crate) fn aborted(error: Frame) -> Frame {
    match error {
        Frame::Error(text) => Frame::error(format!("EXECABORT Transaction discarded because of: {text}")),
        other => other,
    }
}

/// The reply to a write that was not confirmed.
pub(crate) fn write_error(replication: &Replication, error: WriteError) -> Frame {
    let reason = match error {
        WriteError::Unknown => {
            replication.availability.note_failure();
            return Frame::error("UNKNOWN not acknowledged in time: the write may or may not have been applied");
        }
        WriteError::TooLarge => "ERR the command is too large to be replicated".into(),
        WriteError::NoLeader => obstacle(replication),
        WriteError::DiskFull => DISK_FULL.into(),
        WriteError::Diverged => DIVERGED.into(),
        WriteError::Stopped => STOPPING.into(),
        WriteError::GivenUp => GIVEN_UP.into(),
        // An error without a line here may come from a write that was made.
        other => return Frame::error(format!("UNKNOWN the write may or may not have been applied: {other}")),
    };
    Frame::error(format!("{reason}; nothing was written"))
}

/// The error of a write that was not made, because a read before it failed.
pub(crate) fn for_write(error: ReadError) -> WriteError {
    match error {
        ReadError::Diverged => WriteError::Diverged,
        ReadError::Stopped => WriteError::Stopped,
        _ => WriteError::NoLeader,
    }
}

/// The reply to a read that failed.
pub(crate) fn read_error(replication: &Replication, error: ReadError) -> Frame {
    let reason = match error {
        ReadError::NoLeader => obstacle(replication),
        ReadError::Diverged => DIVERGED.into(),
        ReadError::Stopped => STOPPING.into(),
        other => return Frame::error(format!("ERR {other}; nothing was read")),
    };
    Frame::error(format!("{reason}; nothing was read"))
}

/// Whether this reply to a script or transaction makes its client send the whole pipeline again.
/// The jobs behind it must then get the same.
pub(crate) fn is_retryable_refusal(reply: &Frame) -> bool {
    matches!(reply.error_code(), Some(b"CLUSTERDOWN" | b"LOADING" | b"TRYAGAIN"))
        && reply.to_bytes(Protocol::Resp2).ends_with(b"; nothing was written\r\n")
}

/// Stands for the reply to a request that was still waiting when its connection had to end. It is
/// never sent.
pub(crate) const WAIT_CUT_SHORT: &str = "CLOSING the connection ends";

const DISK_FULL: &str = "MISCONF this node's log cannot grow, because its disk is full or too many files are open: \
     free disk space, or use another node";
const DIVERGED: &str = "CLUSTERDOWN this node's state has diverged from the majority: use another node";
const GIVEN_UP: &str = "CLUSTERDOWN this node was paused or had no leader, and the client has closed the connection";
const STOPPING: &str = "CLUSTERDOWN this node is shutting down";

/// Why a request found no leader in time, as far as the node knows.
pub(crate) fn obstacle(replication: &Replication) -> Cow<'static, str> {
    replication.availability.note_failure();
    let status = replication.backend.status();
    let reason = match status.obstacle.or(status.cluster.is_none().then_some(Obstacle::NotFounded)) {
        Some(Obstacle::NotFounded) => {
            "LOADING this node is not in a cluster yet: start every node in its --peers list or, if it was started \
             with --join, add it with kv-node member add"
        }
        Some(Obstacle::NoData) => "LOADING this node has no data yet: it is waiting for a snapshot from the leader",
        Some(Obstacle::CatchingUp) => {
            "LOADING this node is still catching up with the leader: retry, or use another node"
        }
        Some(Obstacle::Removed) => {
            return format!("CLUSTERDOWN this node was removed from its cluster: use {}", others(&status)).into();
        }
        Some(Obstacle::DiskFull) => DISK_FULL,
        Some(Obstacle::DiskStalled) => "CLUSTERDOWN this node's disk has stalled: use another node",
        Some(Obstacle::Stopped) => STOPPING,
        Some(Obstacle::Diverged) => DIVERGED,
        Some(Obstacle::Halted) => {
            "CLUSTERDOWN this node has halted at a log entry that it cannot apply: see kv-node status"
        }
        Some(Obstacle::OlderCopy) => {
            "CLUSTERDOWN this node's data directory is a stale copy (see its log for what to do): use another node"
        }
        Some(Obstacle::Restoring) => {
            "LOADING this node was restored, and is waiting for the rest of its new cluster: start every node in its \
             --peers list"
        }
        Some(Obstacle::OtherBackup) => {
            "CLUSTERDOWN the nodes were restored from different backups: restore the same one on every node"
        }
        Some(Obstacle::OtherCluster) => {
            "CLUSTERDOWN nodes in this node's --peers list belong to another cluster (its log names them): correct \
             --peers or --dir"
        }
        Some(Obstacle::CheckingPeers) => "LOADING this node is still checking its --peers: retry",
        _ => "CLUSTERDOWN no leader: could not reach a quorum in time",
    };
    reason.into()
}

/// The addresses of the members that this node is connected to, for its clients.
fn others(status: &ReplicaStatus) -> String {
    let is_member = |id: NodeId| status.configuration.members().any(|member| member.id == id);
    let there = status.peers.iter().filter(|peer| peer.connected && is_member(peer.id));
    let addresses: Vec<&str> = there.filter_map(|peer| peer.client_address.as_deref()).collect();
    if addresses.is_empty() { "another node".to_owned() } else { addresses.join(" or ") }
}

/// Turns an outcome into Redis' reply to the command that it came from. One function is enough,
/// because an outcome means the same for every command.
pub(crate) fn reply_to_write(outcome: Outcome) -> Frame {
    match outcome {
        Outcome::Done => Frame::OK,
        Outcome::NotDone => Frame::Null,
        Outcome::Previous { value, .. } => value.map_or(Frame::Null, Frame::Bulk),
        Outcome::Count(count) | Outcome::Length(count) => Frame::count(count),
        Outcome::Integer(number) => Frame::Integer(number),
        Outcome::Integers(numbers) => {
            Frame::Array(numbers.into_iter().map(|number| number.map_or(Frame::Null, Frame::Integer)).collect())
        }
        Outcome::Decimal(number) => Frame::Bulk(number.to_string().into()),
        Outcome::Value(stored) => stored.map_or(Frame::Null, |stored| Frame::Bulk(stored.value)),
        Outcome::Pairs(pairs) => {
            let items = pairs.into_iter().flat_map(|(key, stored)| [key, stored.value]);
            Frame::Array(items.map(Frame::Bulk).collect())
        }
        Outcome::Transaction { outcomes, .. } => Frame::Array(outcomes.into_iter().map(reply_to_write).collect()),
        Outcome::Failed { outcome, .. } => reply_to_write(*outcome),
        Outcome::NotAnInteger => Frame::error("ERR value is not an integer or out of range"),
        Outcome::NotANumber => Frame::error("ERR value is not a valid float"),
        Outcome::WrongType => Frame::error("WRONGTYPE Operation against a key holding the wrong kind of value"),
        Outcome::NotHyperLogLog(HyperLogLogError::OtherString) => {
            Frame::error("WRONGTYPE Key is not a valid HyperLogLog string value.")
        }
        Outcome::NotHyperLogLog(HyperLogLogError::Corrupt) => Frame::error("INVALIDOBJ Corrupted HLL object detected"),
        Outcome::NoSource => Frame::error("ERR no such key"),
        Outcome::OutOfMemory => Frame::error("OOM command not allowed when used memory > 'maxmemory'."),
        Outcome::Overflow => Frame::error("ERR increment or decrement would overflow"),
        Outcome::TooLarge => Frame::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        Outcome::Invalid => Frame::error("ERR the replicas do not support this operation; nothing was written"),
        other => Frame::error(format!(
            "ERR the operation was executed, but this release cannot report its outcome: {other:?}"
        )),
    }
}
