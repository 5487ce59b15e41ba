//! What applications see through `kv-node proxy`, with real processes.

mod access;
mod failover;
mod limits;
mod local_cluster;

use serde_json::Value;

use crate::cluster::resp::{Connection, several};

/// Sends requests that are separated by semicolons, and does not wait for their replies.
fn send(connection: &mut Connection, requests: &str) {
    connection.send(&several(requests));
}

/// The next reply as text.
fn receive(connection: &mut Connection) -> String {
    format!("{:?}", connection.receive())
}

/// The reply as text.
fn ask(connection: &mut Connection, request: &str) -> String {
    format!("{:?}", connection.ask(request))
}

/// The id of the node that serves this connection.
fn serving_node(connection: &mut Connection) -> usize {
    let status: Value = serde_json::from_str(&connection.ask("KV.STATUS").text().expect("a text")).expect("JSON");
    status["id"].as_u64().expect("a numeric id") as usize
}
