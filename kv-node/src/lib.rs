#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

pub mod resp;

mod archive;
mod auth;
mod backend;
mod command;
mod executor;
mod http;
mod monitor;
mod node;
mod rdb;
mod script;
mod spec;
mod util;

pub mod cli;
pub mod embedded;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;

pub use archive::ArchiveStatus;
pub use backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership};
pub use node::Node;
pub use node::options::{About, CLIENTS_COUNT_MAX, FollowerMode, NodeOptions};
pub use node::status::conditions::Condition;
pub use node::status::import::ImportStatus;
pub use node::status::memory::MemoryStatus;
pub use node::status::{NodeStatus, PeerAddress};

/// The version of Redis that the server reports. Clients use it to decide which features they can
/// expect.
pub const REDIS_VERSION: &str = "7.4.0";

/// The name that the server reports in `HELLO` and `INFO`.
pub const SERVER_NAME: &str = "kv-node";
