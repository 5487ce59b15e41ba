//! Three nodes in this process, with logs on disk and TCP on loopback. A write returns when a
//! majority has synced it and the node that received it has applied it.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::transport::tcp::Tcp;
use kv_repl::types::NodeId;
use kv_repl::{Replica, ReplicaConfig, Role};
use kv_store::{Condition, Expiry, Op, Store};

/// Bytes of a value.
pub(crate) const VALUE_BYTES: usize = 128;

/// Starts the nodes. The first one returned is the leader.
pub(crate) async fn start(dir: &Path) -> Vec<Replica<Store>> {
    let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
    let addresses = listeners.iter().map(|listener| listener.local_addr().expect("bound").to_string());
    let peers: Vec<_> = (1..).map(NodeId::new).zip(addresses).collect();
    let mut nodes = Vec::new();
    for ((id, _), listener) in peers.iter().zip(listeners) {
        let config = ReplicaConfig::new(*id, dir.join(id.to_string()), peers.clone());
        nodes.push(Replica::open(config, Tcp::new(listener).expect("within a runtime")).await.expect("node starts"));
    }
    while !nodes.iter().any(|node| node.status().role == Role::Leader) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    nodes.sort_by_key(|node| node.status().role != Role::Leader);
    nodes
}

/// One of a million keys.
pub(crate) fn key(number: u64) -> String {
    format!("key:{:012}", number.wrapping_mul(7919) % 1_000_000)
}

/// A put of a value under the key of this number.
pub(crate) fn put(number: u64) -> Bytes {
    let key = key(number);
    let value = [number as u8; VALUE_BYTES];
    let (condition, deadline) = (Condition::Always, Expiry::None);
    let op = Op::Put { key: key.as_bytes(), value: &value, condition, deadline, want_previous: false };
    Bytes::from(op.encode().expect("within limits"))
}
