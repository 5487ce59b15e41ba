//! What a node without requests asks of its state machine.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, Replica, StateMachine};

use crate::NEVER;
use crate::documents::config;

/// Counts its views. Its size is that of the last command.
#[derive(Default)]
struct Blob<const TELLS_SIZE: bool> {
    bytes: u64,
    views_count: Arc<AtomicU64>,
}

impl<const TELLS_SIZE: bool> StateMachine for Blob<TELLS_SIZE> {
    type Command = Vec<u8>;
    type Outcome = ();
    type View = u64;

    fn create(_secret: [u8; 32]) -> Self {
        Blob::default()
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.bytes = command.len() as u64;
    }

    fn view(&self) -> u64 {
        self.views_count.fetch_add(1, Ordering::Relaxed);
        self.bytes
    }

    fn digest(&self) -> [u8; 32] {
        [self.bytes as u8; 32]
    }

    fn saved_bytes(bytes: &u64) -> Option<u64> {
        TELLS_SIZE.then_some(*bytes)
    }

    fn save(bytes: &u64, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&bytes.to_le_bytes())
    }

    fn load(_input: &mut dyn Read) -> Result<Self, BoxError> {
        Err("the node is not opened again".into())
    }
}

/// Returns the views in the half minute after a write of 1000 bytes, and the disk space needed.
async fn views_after_a_write<const TELLS_SIZE: bool>() -> (u64, u64) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = config(dir.path());
    config.compare_interval = NEVER;
    let node = Replica::<Blob<TELLS_SIZE>>::open(config, MemoryNetwork::new().transport("here")).await;
    let node = node.expect("it starts");
    node.write(Vec::new()).await.expect("confirmed");
    crate::eventually("the first measurement", || node.status().disk).await;
    node.write(vec![0; 1000]).await.expect("confirmed");

    let views_count = node.local(|blob, _| blob.views_count.clone());
    views_count.store(0, Ordering::Relaxed);
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(30)).await;
    tokio::time::resume();

    let needed_bytes = node.status().disk.expect("it was measured").needed_bytes;
    node.shutdown().await;
    (views_count.load(Ordering::Relaxed), needed_bytes)
}

#[tokio::test]
async fn the_size_of_a_state_takes_a_view_only_if_it_can_have_changed() {
    assert_eq!(views_after_a_write::<false>().await.0, 0);

    let (views_count, needed_bytes) = views_after_a_write::<true>().await;
    assert!(views_count <= 1, "{views_count} views");
    assert_eq!(needed_bytes, 2 * 1000 + (1 << 20));
}
