//! Why an import does not go on.

use std::fmt::Display;

use kv_node_rdb::read::{Cause, ReadError};
use thiserror::Error;

use crate::cli::remote::client::ClientError;

/// The codes of error replies after which a request may succeed, here or on another node.
const TEMPORARY: [&str; 8] =
    ["MOVED", "CLUSTERDOWN", "LOADING", "TRYAGAIN", "UNKNOWN", "NOMASTERLINK", "MASTERDOWN", "BUSY"];

#[derive(Debug, Error)]
pub(in crate::cli) enum Error {
    /// A server cannot be reached, or is not ready.
    #[error("{0}")]
    Temporary(String),
    #[error("another kv-node import has taken over")]
    TakenOver,
    /// The streams of two shards have no order, so a key that has moved may be lost or stale.
    #[error(
        "slots of the Redis Cluster are moving or have moved. When that has ended, start the import over with --flush"
    )]
    SlotsMoved,
    /// The user has to act.
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    pub(super) fn fatal(text: impl Display) -> Error {
        Error::Fatal(text.to_string())
    }

    /// For a key or command that the cluster cannot take.
    pub(super) fn unless_skipped(what: &str) -> Error {
        Error::Fatal(format!("{what}. The import is incomplete; --skip-unsupported skips this"))
    }

    /// For a value that the cluster can take only with a change.
    pub(super) fn unless_accepted(change: &str) -> Error {
        Error::Fatal(format!(
            "{change}. The import is incomplete. Change that value in Redis and start over with --flush, or accept the \
             change with --skip-unsupported"
        ))
    }
}

/// An error of a batch, after earlier ones were applied.
pub(super) fn midway(error: &Error) -> String {
    error.to_string().replace("; nothing was written", "")
}

/// The code of an error reply, or that of its cause if a transaction was discarded.
pub(super) fn code_of(reply: &str) -> &str {
    let cause = reply.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(reply);
    cause.split_once(' ').map_or(cause, |(code, _)| code)
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let is_temporary = match &error {
            ClientError::Connection { .. } => true,
            ClientError::Refused { text, .. } if code_of(text) == "ASK" => return Error::SlotsMoved,
            ClientError::Refused { text, .. } => TEMPORARY.contains(&code_of(text)),
            ClientError::Nonsense { .. } => false,
        };
        if is_temporary { Error::Temporary(error.to_string()) } else { Error::fatal(error) }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        match error.cause {
            Cause::Io(_) | Cause::Truncated => Error::Temporary(error.to_string()),
            Cause::Corrupt(_) | Cause::Unsupported(_) | Cause::TooLarge => Error::fatal(error),
            Cause::UnknownVersion(_) => Error::Fatal(format!(
                "{error}. Use a later release of kv-node, or copy the keys from a running server with --from URL --scan"
            )),
        }
    }
}
