//! What applications see through `kv-node proxy`, with real processes.

mod access;
mod application;
mod buffers;
mod discovery;
mod failover;
mod limits;
mod local_cluster;
mod refusals;
mod requests;
mod service;
mod shards;
mod stopping;
mod subscribers;

use serde_json::Value;

use self::requests::{ask, receive, send};
use crate::cluster::resp::Connection;

/// The id of the node that serves this connection.
fn serving_node(connection: &mut Connection) -> usize {
    let status: Value = serde_json::from_str(&connection.ask("KV.STATUS").text().expect("a text")).expect("JSON");
    status["id"].as_u64().expect("a numeric id") as usize
}
