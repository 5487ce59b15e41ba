//! `kv-node import` and `RESTORE`, with data of a real Redis.
//!
//! `KV_IMPORT_REDIS=program` tests another release of Redis, or Valkey.

mod behaviour;
mod cutover;
mod data;
mod documents;
mod files;
mod forms;
mod grants;
mod idempotency;
pub(crate) mod importer;
mod indexes;
mod json;
mod live;
mod manual;
mod restore;
pub(crate) mod server;
mod settings;
mod shards;
mod sources;

use std::process::Output;

use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, run_kv_node};

pub(crate) fn one_node() -> Cluster {
    Cluster::start_one()
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    Connection::open(&cluster.address(id)).expect("the node listens")
}

/// Runs `kv-node import`, and expects this exit status and this text in its output.
#[track_caller]
pub(crate) fn import(address: &str, arguments: &[&str], code: i32, text: &str) -> String {
    let Output { status, stdout, stderr } = run_kv_node(&[&["import", "--addr", address], arguments].concat());
    let printed = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    assert!(
        status.code() == Some(code) && printed.contains(text),
        "{arguments:?}: {status}, no {text:?} in\n{printed}"
    );
    printed
}
