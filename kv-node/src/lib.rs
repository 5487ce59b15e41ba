#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

pub mod cli;
// For the binary only.
#[doc(hidden)]
pub mod system;

#[cfg(feature = "testing")]
#[doc(inline)]
pub use kv_server::testing;
#[doc(inline)]
pub use kv_server::{
    About, AnswerCall, ArchiveStatus, Backend, CLIENTS_COUNT_MAX, CallRefused, Condition, FollowerMode, ImportStatus,
    MakeCall, Membership, MemoryStatus, Node, NodeOptions, NodeStatus, PeerAddress, PeerProtection, REDIS_VERSION,
    SERVER_NAME, embedded, resp, server,
};
