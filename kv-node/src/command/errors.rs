//! Error replies: every text that says why a request was not carried out.
//!
//! The first word of a reply is a code that client libraries act upon. Codes that make them retry
//! stand only where the write is certain to have entered no log.

use std::borrow::Cow;

use bytes::Bytes;
use kv_repl::{NodeId, Obstacle, ReadError, ReplicaStatus, WriteError};
use kv_store::OpError;
use thiserror::Error;

use crate::node::Node;
use crate::resp::Frame;

/// Why a command is refused before it reads or writes anything. The connection stays open.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum CommandError {
    /// No such command.
    #[error("ERR unknown command '{name}', with args beginning with: {arguments}")]
    Unknown {
        /// As the client wrote it, cut to a sensible length.
        name: String,
        /// The first arguments, quoted.
        arguments: String,
    },
    /// No such subcommand.
    #[error("ERR unknown subcommand '{name}'. Try {container} HELP.")]
    UnknownSubcommand {
        /// As the client wrote it.
        name: String,
        /// The command that has the subcommands, in capitals.
        container: String,
    },
    /// Too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    /// Options that do not exist or do not go together.
    #[error("ERR syntax error")]
    Syntax,
    /// Not a decimal 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// A time that is zero, negative or too far away.
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    /// The request says how many keys it has, and has not so many.
    #[error("ERR Invalid arguments specified for command")]
    NoSuchKeys,
    /// The client has not given the password.
    #[error("NOAUTH Authentication required.")]
    NoPassword,
    /// The user does not exist, is off, or has another password.
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    /// The user may not do this.
    #[error("NOPERM {0}")]
    Denied(String),
    /// The command needs the data, which is still being read.
    #[error("LOADING this node is still loading its data from disk; retry shortly")]
    Loading,
    /// The command adds data, and the last room on the disk is kept for others.
    #[error(
        "MISCONF this node's disk is full, so it accepts only commands that remove data: free disk space, or use \
         another node; nothing was written"
    )]
    NoDiskSpace,
    /// The same for the disks of so many nodes that another node could not take it either.
    #[error(
        "MISCONF no quorum has free disk space, so the cluster accepts only commands that remove data: free disk \
         space; nothing was written"
    )]
    NoDiskSpaceAnywhere,
    /// Above a limit of the store.
    #[error("ERR {0}")]
    Op(#[from] OpError),
    /// A value would be longer than this server allows, although Redis allows it.
    #[error("{0}")]
    ValueLimit(&'static str),
    /// The text of an error that only one command has, with its code.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl CommandError {
    pub(super) fn other(text: impl Into<Cow<'static, str>>) -> Self {
        CommandError::Other(text.into())
    }

    /// Whether the command is valid, and a limit of the server refuses it. Unlike a mistake of the
    /// client, that undoes the whole transaction or script.
    pub(crate) fn is_limit(&self) -> bool {
        match self {
            Self::Loading | Self::NoDiskSpace | Self::NoDiskSpaceAnywhere | Self::Op(_) | Self::ValueLimit(_) => true,
            Self::Unknown { .. }
            | Self::UnknownSubcommand { .. }
            | Self::Arity(_)
            | Self::Syntax
            | Self::NotAnInteger
            | Self::ExpireTime(_)
            | Self::NoSuchKeys
            | Self::NoPassword
            | Self::WrongPassword
            | Self::Denied(_)
            | Self::Other(_) => false,
        }
    }

    pub(crate) fn into_frame(self) -> Frame {
        Frame::error(self.to_string())
    }

    pub(super) fn unknown(request: &[Bytes]) -> Self {
        // As much of the request as Redis quotes: 128 bytes of the name, 128 of the arguments.
        let mut arguments = String::new();
        for argument in &request[1..] {
            if arguments.len() >= 128 {
                break;
            }
            arguments.push_str(&format!("'{}' ", quote(argument, 128 - arguments.len())));
        }
        CommandError::Unknown { name: quote(&request[0], 128), arguments }
    }
}

/// The reply to an `EXEC` that has executed nothing because of this error.
pub(crate) fn aborted(error: Frame) -> Frame {
    match error {
        Frame::Error(text) => Frame::error(format!("EXECABORT Transaction discarded because of: {text}")),
        other => other,
    }
}

/// The first bytes of what a client sent, for an error text.
pub(super) fn quote(text: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(&text[..text.len().min(bytes_max)]).into_owned()
}

/// The reply to a write that was not confirmed.
pub(crate) fn write_error(node: &Node, error: WriteError) -> Frame {
    let reason = match error {
        WriteError::Unknown => {
            return Frame::error("UNKNOWN not acknowledged in time: the write may or may not have been applied");
        }
        WriteError::TooLarge => "ERR the command is too large to be replicated".into(),
        WriteError::NoLeader => obstacle(node),
        WriteError::DiskFull => DISK_FULL.into(),
        WriteError::Diverged => DIVERGED.into(),
        WriteError::Stopped => STOPPING.into(),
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
pub(crate) fn read_error(node: &Node, error: ReadError) -> Frame {
    let reason = match error {
        ReadError::NoLeader => obstacle(node),
        ReadError::Diverged => DIVERGED.into(),
        ReadError::Stopped => STOPPING.into(),
        other => return Frame::error(format!("ERR {other}; nothing was read")),
    };
    Frame::error(format!("{reason}; nothing was read"))
}

const DISK_FULL: &str = "MISCONF this node's log cannot grow, because its disk is full or too many files are open: \
     free disk space, or use another node";
const DIVERGED: &str = "CLUSTERDOWN this node's state has diverged from the majority: use another node";
const STOPPING: &str = "CLUSTERDOWN this node is shutting down";

/// Why a request found no leader in time, as far as the node knows.
pub(super) fn obstacle(node: &Node) -> Cow<'static, str> {
    let status = node.backend.status();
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
        Some(Obstacle::Diverged) => DIVERGED,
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
