//! Counts the allocations of a request, from the socket to the log and back. This is a test program
//! of its own, because the counter replaces the allocator. It counts the thread of the runtime;
//! kv-wal's test of the same name covers the log's thread, which allocates nothing.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use allocation_counter::measure;
use kv_node::{About, Node, server};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig};
use kv_store::Store;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const REQUESTS_COUNT: usize = 640;
const VALUE_BYTES: usize = 4000;

/// Sends the request in pipelines of this depth. The value is 4 KB, so that its copies stand out.
fn send(address: SocketAddr, words: &[&str], reply_bytes: usize, depth: usize) {
    let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    let requests = format!("*{}\r\n{bulks}", words.len()).repeat(depth);
    let (mut client, mut replies) = (TcpStream::connect(address).unwrap(), vec![0; reply_bytes * depth]);
    for _ in 0..REQUESTS_COUNT / depth {
        client.write_all(requests.as_bytes()).unwrap();
        client.read_exact(&mut replies).unwrap();
        assert_ne!(replies[0], b'-', "{}", String::from_utf8_lossy(&replies));
    }
}

#[test]
fn a_request_allocates_and_copies_little() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (replica, address) = runtime.block_on(async {
        let config = ReplicaConfig::new(1, dir.path(), [(1, "a")]);
        let replica = Replica::<Store>::open(config, MemoryNetwork::new().transport("a")).await.unwrap();
        replica.wait_ready(Duration::from_secs(60)).await.unwrap();
        let about = About { client_address: String::new(), peer_address: String::new(), dir: dir.path().into() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(server::run(listener, Node::new(Arc::new(replica.clone()), about), CancellationToken::new()));
        (replica, address)
    });
    let value = "v".repeat(VALUE_BYTES).leak();
    let (set, get) = (vec!["SET", "k", value], vec!["GET", "k"]);
    // The request, the length of its reply, the depth, and the most allocations and bytes, in sizes
    // of the value.
    let cases = [
        (&set, 5, 1, 32, 6),
        (&set, 5, 16, 7, 3),
        (&get, VALUE_BYTES + 9, 1, 15, 2),
        (&get, VALUE_BYTES + 9, 16, 4, 2),
    ];
    for (words, reply_bytes, depth, allocations_max, copies_max) in cases {
        let run = || {
            let words = words.clone();
            runtime.block_on(runtime.spawn_blocking(move || send(address, &words, reply_bytes, depth))).unwrap();
        };
        run();
        let taken = measure(run);
        let allocations = taken.count_total as usize / REQUESTS_COUNT;
        let copies = taken.bytes_total as usize / REQUESTS_COUNT / VALUE_BYTES;
        assert!(allocations <= allocations_max && copies <= copies_max, "{} at depth {depth}: {taken:?}", words[0]);
    }
    runtime.block_on(replica.shutdown());
}
