#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "the pages of the hidden modules are for contributors")]

// The command line uses the hidden modules. They are no API: any release may change them.
#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod backend;
#[doc(hidden)]
pub mod clients;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod monitor;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod options;
#[doc(hidden)]
pub mod ownership;
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod pubsub;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod shards;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod simulated;
#[doc(hidden)]
pub mod spec;
#[doc(hidden)]
pub mod status;

mod assemble;
mod blocking;
mod calls;
mod eviction;
mod executor;
mod indexes;
mod jobs;
mod process;
mod sentinel;
mod session;
mod system;

pub mod embedded;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;

#[doc(inline)]
pub use auth::peers::PeerProtection;
#[doc(inline)]
pub use backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership};
#[doc(inline)]
pub use kv_node_archive::ArchiveStatus;
#[doc(inline)]
pub use kv_node_resp::REDIS_VERSION;
#[doc(inline)]
pub use node::Node;
#[doc(inline)]
pub use options::{About, CLIENTS_COUNT_MAX, FollowerMode, NodeOptions};
#[doc(inline)]
pub use status::conditions::Condition;
#[doc(inline)]
pub use status::import::ImportStatus;
#[doc(inline)]
pub use status::memory::MemoryStatus;
#[doc(inline)]
pub use status::{NodeStatus, PeerAddress};

/// The Redis serialization protocol (RESP), versions 2 and 3.
///
/// A request is an array of bulk strings, or one line of words. A reply is a
/// [`Frame`](resp::Frame), encoded in the version that the client has chosen.
pub mod resp {
    #[doc(inline)]
    pub use kv_node_resp::{
        ARGUMENTS_COUNT_MAX, BULK_BYTES_MAX, Frame, LINE_BYTES_MAX, Protocol, ProtocolError, REQUEST_BYTES_MAX,
        ReplyEncoder, RequestDecoder, RequestError,
    };
}

/// The name that the server reports in `HELLO` and `INFO`.
pub const SERVER_NAME: &str = "kv-node";
