#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

// The command line uses the hidden modules. They are no API: any release may change them.
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "its pages are for contributors")]
pub mod auth;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "its pages are for contributors")]
pub mod backend;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "its pages are for contributors")]
pub mod command;
mod executor;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod monitor;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "its pages are for contributors")]
pub mod node;
#[doc(hidden)]
pub mod spec;
mod system;

pub mod embedded;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;

#[doc(inline)]
pub use backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership};
#[doc(inline)]
pub use kv_node_archive::ArchiveStatus;
#[doc(inline)]
pub use kv_node_resp::REDIS_VERSION;
#[doc(inline)]
pub use node::Node;
#[doc(inline)]
pub use node::options::{About, CLIENTS_COUNT_MAX, FollowerMode, NodeOptions};
#[doc(inline)]
pub use node::status::conditions::Condition;
#[doc(inline)]
pub use node::status::import::ImportStatus;
#[doc(inline)]
pub use node::status::memory::MemoryStatus;
#[doc(inline)]
pub use node::status::{NodeStatus, PeerAddress};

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
