//! A cluster of one node, with its log in memory.

use std::time::Duration;

use kv_repl::testing::MemoryLog;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A timeout that no benchmark reaches.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) struct Node {
    pub(crate) store: ReplicatedStore,
    pub(crate) runtime: Runtime,
    _dir: TempDir,
}

impl Node {
    pub(crate) fn start() -> Node {
        let dir = tempfile::tempdir().expect("a directory");
        let runtime = Runtime::new().expect("a runtime");
        let config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
        let starting = Replica::start(config, MemoryLog::default(), MemoryNetwork::new().transport("here"));
        let store = ReplicatedStore::from(runtime.block_on(starting).expect("it starts"));
        runtime.block_on(async { store.wait_ready(HOUR).await }).expect("it leads");
        Node { store, runtime, _dir: dir }
    }

    pub(crate) fn run<T>(&self, work: impl AsyncFnOnce(&ReplicatedStore) -> T) -> T {
        self.runtime.block_on(work(&self.store))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.run(async |store| store.shutdown().await);
    }
}
