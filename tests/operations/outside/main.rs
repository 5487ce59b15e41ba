//! Runs scripts in the debug build of a program that embeds kv-server. Lua has assertions there.

use std::time::Duration;

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{ReplicaConfig, ReplicatedStore};
use kv_server::embedded::{Options, serve};

const _: () = assert!(cfg!(debug_assertions), "this test is about debug builds");

/// Each script returns one more than the number of its arguments.
const SCRIPTS: [&str; 4] = [
    "return #{pcall(unpack, ARGV)}",
    "return #{xpcall(function() return unpack(ARGV) end, error)}",
    "return #{coroutine.resume(coroutine.create(function() return unpack(ARGV) end))}",
    "return #ARGV + 1, unpack(ARGV)",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
    let store = runtime.block_on(ReplicatedStore::open(config, MemoryNetwork::new().transport("here")))?;
    runtime.block_on(store.wait_ready(Duration::from_secs(60)))?;
    let server = runtime.block_on(serve(&store, Options::new("127.0.0.1:0")))?;

    let mut client = redis::Client::open(format!("redis://{}", server.address()))?.get_connection()?;
    for script in SCRIPTS {
        for count in [1, 25, 5000] {
            let reply: usize = redis::cmd("EVAL").arg(script).arg(0).arg(vec!["a"; count]).query(&mut client)?;
            assert_eq!(reply, count + 1, "{script}");
        }
    }

    runtime.block_on(server.shutdown());
    runtime.block_on(store.shutdown());
    println!("{} passed, 0 failed", SCRIPTS.len());
    Ok(())
}
