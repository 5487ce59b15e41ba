#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

pub mod resp;

mod command;

mod archive;
mod backend;
mod backups;
mod blocking;
mod client;
mod client_tls;
mod connections;
mod counters;
mod executor;
mod followers;
mod health;
mod hex;
mod history;
mod http;
mod latencies;
mod login;
mod node;
mod node_status;
mod overview;
mod passwords;
mod pause;
mod protection;
mod refused_tls;
mod script;
mod session;
#[cfg(test)]
mod single;
mod slots;
mod slow;
mod staleness;
mod starting;
mod submit;
mod units;
mod users;
mod witness;

pub mod cli;
pub mod server;

pub use archive::ArchiveStatus;
pub use backend::{AnswerCall, Backend, CallRefused, MakeCall};
pub use node::{About, CLIENTS_COUNT_MAX, FollowerMode, Node, NodeOptions};
pub use node_status::{NodeStatus, PeerAddress};

/// The version of Redis that the server reports. Clients use it to decide which features they can
/// expect.
pub const REDIS_VERSION: &str = "7.2.4";

/// The name that the server reports in `HELLO` and `INFO`.
pub const SERVER_NAME: &str = "kv-node";
