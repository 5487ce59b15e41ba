#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "unstable"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the module `unstable` exports some items")
)]
#![cfg_attr(
    feature = "unstable",
    allow(missing_docs, rustdoc::private_intra_doc_links, reason = "the pages of `unstable` are for contributors")
)]

mod blocking;
mod clients;
mod command;
mod export;
mod jobs;
mod memory;
mod monitor;
mod node;
mod planted;
mod proxy;
mod pubsub;
mod replication;
mod session;
mod shards;
#[cfg(feature = "testing")]
mod simulated;
mod system;
mod users;

pub mod embedded;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "unstable")]
pub mod unstable;

pub use crate::node::options::{About, CLIENTS_COUNT_MAX, FollowerMode, NodeOptions};
pub use crate::replication::backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership};
#[doc(inline)]
pub use kv_node_resp::REDIS_VERSION;
pub use node::Node;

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
