//! Error replies: why the cluster or the store has not carried out a request.
//!
//! The first word of a reply is a code that client libraries act upon. Codes that make them retry
//! stand only where the write is certain to have entered no log.

use std::borrow::Cow;

use kv_node_resp::{Code, Effect, Frame, Refusal};
use kv_repl::health::Obstacle;
use kv_repl::status::ReplicaStatus;
use kv_repl::{NodeId, ReadError, WriteError};
use kv_store::Outcome;
use kv_store::values::hyperloglog::HyperLogLogError;

use super::Replication;

/// The reply to an `EXEC` that has executed nothing because of this error.
pub(crate) fn aborted(error: Frame) -> Frame {
    match error {
        Frame::Error(text) => Frame::error(format!("EXECABORT Transaction discarded because of: {text}")),
        Frame::Refused(refusal) => aborted(Frame::error(refusal.to_string())),
        other => other,
    }
}

/// The reply to a write that was not confirmed.
pub(crate) fn write_error(replication: &Replication, error: WriteError) -> Frame {
    let refusal = match error {
        WriteError::Unknown => {
            replication.availability.note_failure();
            return unknown("not acknowledged in time: the write may or may not have been applied");
        }
        WriteError::TooLarge => {
            return Frame::error("ERR the command is too large to be replicated; nothing was written");
        }
        WriteError::NoLeader => obstacle(replication),
        WriteError::DiskFull => Code::DiskFull.because(DISK_FULL),
        WriteError::Diverged => Code::ClusterDown.because(DIVERGED),
        WriteError::Stopped => Code::ClusterDown.because(STOPPING),
        WriteError::GivenUp => Code::ClusterDown.because(GIVEN_UP),
        // An error without a line here may come from a write that was made.
        other => return unknown(format!("the write may or may not have been applied: {other}")),
    };
    Frame::Refused(refusal.with(Effect::NotWritten))
}

/// The reply to a request that may or may not have been applied.
pub(crate) fn unknown(reason: impl Into<Cow<'static, str>>) -> Frame {
    Frame::Refused(Code::Unknown.because(reason))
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
    let refusal = match error {
        ReadError::NoLeader => obstacle(replication),
        ReadError::Diverged => Code::ClusterDown.because(DIVERGED),
        ReadError::Stopped => Code::ClusterDown.because(STOPPING),
        other => return Frame::error(format!("ERR {other}; nothing was read")),
    };
    Frame::Refused(refusal.with(Effect::NotRead))
}

/// Stands for the reply to a request that was still waiting when its connection had to end. It is
/// never sent.
pub(crate) const WAIT_CUT_SHORT: Refusal = Refusal::new(Code::Closing, "the connection ends", Effect::NotApplied);

/// The reply if a hand-over takes too long. The executor also has it for a job that meets one.
pub(crate) const MOVING: Refusal = Refusal::new(Code::SlotMoving, "the slot is being moved", Effect::NotWritten);

const DISK_FULL: &str = "this node's log cannot grow, because its disk is full or too many files are open: \
     free disk space, or use another node";
const DIVERGED: &str = "this node's state has diverged from the majority: use another node";
const GIVEN_UP: &str = "this node was paused or had no leader, and the client has closed the connection";
const STOPPING: &str = "this node is shutting down";

/// Why a request found no leader in time, as far as the node knows.
pub(crate) fn obstacle(replication: &Replication) -> Refusal {
    replication.availability.note_failure();
    let status = replication.backend.status();
    let obstacle = status.obstacle.or(status.cluster.is_none().then_some(Obstacle::NotFounded));

    let loading = |reason| Code::Loading.because(reason);
    let down = |reason| Code::ClusterDown.because(reason);
    match obstacle.unwrap_or(Obstacle::NoLeader) {
        Obstacle::NotFounded => loading(
            "this node is not in a cluster yet: start every node in its --peers list or, if it was started with \
             --join, add it with kv-node member add",
        ),
        Obstacle::NoData => loading("this node has no data yet: it is waiting for a snapshot from the leader"),
        Obstacle::CatchingUp => loading("this node is still catching up with the leader: retry, or use another node"),
        Obstacle::Removed => {
            Code::ClusterDown.because(format!("this node was removed from its cluster: use {}", others(&status)))
        }
        Obstacle::DiskFull => Code::DiskFull.because(DISK_FULL),
        Obstacle::DiskStalled => down("this node's disk has stalled: use another node"),
        Obstacle::Stopped => down(STOPPING),
        Obstacle::Diverged => down(DIVERGED),
        Obstacle::Halted => down("this node has halted at a log entry that it cannot apply: see kv-node status"),
        Obstacle::OlderCopy => {
            down("this node's data directory is a stale copy (see its log for what to do): use another node")
        }
        Obstacle::Restoring => loading(
            "this node was restored, and is waiting for the rest of its new cluster: start every node in its \
             --peers list",
        ),
        Obstacle::OtherBackup => {
            down("the nodes were restored from different backups: restore the same one on every node")
        }
        Obstacle::OtherCluster => down(
            "nodes in this node's --peers list belong to another cluster (its log names them): correct --peers or --dir",
        ),
        Obstacle::CheckingPeers => loading("this node is still checking its --peers: retry"),
        Obstacle::LevelTooLow => Code::Loading.because(Obstacle::LevelTooLow.to_string()),
        _ if obstacle.is_none() && replication.holds_clients() => loading(replication.bootstrap_reason()),
        _ => down("no leader: could not reach a quorum in time"),
    }
}

/// The addresses of the members that this node is connected to, for its clients.
fn others(status: &ReplicaStatus) -> String {
    let is_member = |id: NodeId| status.configuration.members().any(|member| member.id == id);
    let there = status.peers.iter().filter(|peer| peer.connected && is_member(peer.id));
    let addresses: Vec<&str> = there.filter_map(|peer| peer.client_address.as_deref()).collect();
    if addresses.is_empty() { "another node".to_owned() } else { addresses.join(" or ") }
}

/// A replica serves only at a level that has every op. The store of another backend may be lower.
const UNKNOWN_OP: &str = "ERR the replicas do not support this operation: finish the upgrade, or raise the level of \
    the backend's store with Store::set_level; nothing was written";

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
        Outcome::SpaceFull(database) => {
            Frame::error(format!("OOM command not allowed when used memory > 'maxmemory' of database {database}."))
        }
        Outcome::Overflow => Frame::error("ERR increment or decrement would overflow"),
        Outcome::TooLarge => Frame::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        Outcome::Invalid => Frame::error(UNKNOWN_OP),
        other => Frame::error(format!(
            "ERR the operation was executed, but this release cannot report its outcome: {other:?}"
        )),
    }
}
