//! Why a command is refused before it reads or writes anything.

use std::borrow::Cow;

use bytes::Bytes;
use kv_node_resp::{Code, Frame, Refusal};
use kv_node_search::SearchError;
use kv_node_search::path::TooMuchWork;
use kv_store::{OpError, WrongType};
use thiserror::Error;

/// Why a command is refused before it reads or writes anything. The connection stays open.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum CommandError {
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
    /// A key has another type than the command needs.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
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
    /// This node does not serve the request, for example because another shard has its keys.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The command needs what this node lacks for now: its data, or disk space.
    #[error(transparent)]
    NotReady(Refusal),
    /// A script has used a key whose slot is being handed over. Its job has to run again.
    #[error("ERR Script attempted to access a non local key in a cluster node")]
    PausedSlot,
    /// Above a limit of the store.
    #[error("ERR {0}")]
    Op(#[from] OpError),
    /// A value would be longer than this server allows, although Redis allows it.
    #[error("{0}")]
    ValueLimit(&'static str),
    /// Libraries of functions take too much time or memory to load.
    #[error("{0}")]
    LoadLimit(String),
    /// The text of an error that only one command has, with its code.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        CommandError::WrongType
    }
}

impl From<SearchError> for CommandError {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::Mistake(_) => CommandError::other(error.to_string()),
            SearchError::Limit(text) => CommandError::ValueLimit(text),
        }
    }
}

impl From<TooMuchWork> for CommandError {
    fn from(excess: TooMuchWork) -> Self {
        SearchError::from(excess).into()
    }
}

impl CommandError {
    pub(crate) fn loading() -> CommandError {
        CommandError::NotReady(Code::Loading.because("this node is still loading its data from disk; retry shortly"))
    }

    pub(crate) fn other(text: impl Into<Cow<'static, str>>) -> Self {
        CommandError::Other(text.into())
    }

    /// Whether the command is valid, and a limit of the server refuses it. Unlike a mistake of the
    /// client, that undoes the whole transaction or script.
    pub(crate) fn is_limit(&self) -> bool {
        match self {
            Self::NotReady(_) | Self::Op(_) | Self::ValueLimit(_) | Self::LoadLimit(_) => true,
            Self::Unknown { .. }
            | Self::UnknownSubcommand { .. }
            | Self::Arity(_)
            | Self::Syntax
            | Self::NotAnInteger
            | Self::WrongType
            | Self::ExpireTime(_)
            | Self::NoSuchKeys
            | Self::NoPassword
            | Self::WrongPassword
            | Self::Denied(_)
            | Self::Refused(_)
            | Self::PausedSlot
            | Self::Other(_) => false,
        }
    }

    pub(crate) fn into_frame(self) -> Frame {
        match self {
            Self::Refused(refusal) | Self::NotReady(refusal) => Frame::Refused(refusal),
            other => Frame::error(other.to_string()),
        }
    }

    pub(crate) fn unknown(request: &[Bytes]) -> Self {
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

/// The first bytes of what a client sent, for an error text.
pub(crate) fn quote(text: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(&text[..text.len().min(bytes_max)]).into_owned()
}
