//! The faster hash and defragmentation as settings of a replicated store.

use std::time::Duration;

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Op, Replica, ReplicatedStore};
use kv_store::Store;
use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};

use crate::documents::{Result, config};
use crate::{Cluster, PATIENCE, eventually, keep_leader, put};

fn has_fast_hash(node: &Replica<Store>) -> bool {
    node.local(|state, _| state.hash_function() == HashFunction::Highway)
}

#[tokio::test]
async fn a_new_cluster_and_a_restored_one_get_the_faster_hash() -> Result {
    let dir = tempfile::tempdir()?;
    let [new, restored, backup] = ["new", "restored", "backup"].map(|name| dir.path().join(name));
    let store = ReplicatedStore::open(config(&new), MemoryNetwork::new().transport("here")).await?;
    eventually("the faster hash", || has_fast_hash(&store).then_some(())).await;

    let mut slow = config(&dir.path().join("slow"));
    slow.uses_fast_hash = false;
    let store = ReplicatedStore::open(slow, MemoryNetwork::new().transport("here")).await?;
    store.put(b"k", b"v").await?;
    store.backups().write_to(&backup).await?;
    kv_repl::backups::restore_from::<Store>(&restored, 1, &backup)?;
    let store = ReplicatedStore::open(config(&restored), MemoryNetwork::new().transport("here")).await?;
    eventually("the faster hash", || has_fast_hash(&store).then_some(())).await;
    Ok(())
}

/// Node 2 keeps its directory, and node 3 joins with an empty one. Each leads for a while.
#[tokio::test]
async fn an_existing_cluster_keeps_its_hash() -> Result {
    let mut cluster = Cluster::start_all(u64::MAX, PATIENCE, keep_leader).await;
    cluster.expect_equal_states().await;
    assert!(!has_fast_hash(cluster.node(0)));
    cluster.configure = |config| {
        keep_leader(config);
        config.uses_fast_hash = true;
    };

    for node in [1, 2] {
        cluster.stop(node).await;
        if node == 2 {
            std::fs::remove_dir_all(cluster.dir.path().join(&cluster.peers[node].1))?;
        }
        cluster.run(node).await?;
        let (id, address) = &cluster.peers[node];
        cluster.node(node).wait_ready(PATIENCE).await?;
        cluster.node(node).members().add(*id, address).await?;
        cluster.node(cluster.leader().await).members().transfer_leadership(*id).await?;
        cluster.node(node).write(put("key", "")).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!has_fast_hash(cluster.node(node)));
    }
    cluster.expect_equal_states().await;
    Ok(())
}

#[tokio::test]
async fn a_small_store_switches_its_hash_once_it_has_the_level() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = config(dir.path());
    config.rehashes_existing_store = true;
    let mut old = config.clone();
    kv_repl::testing::limit_machine_level(&mut old, 5);
    let store = ReplicatedStore::from(Replica::<Store>::open(old, MemoryNetwork::new().transport("here")).await?);
    store.put(b"k", b"v").await?;
    assert_eq!(store.view().await?.hash_function(), HashFunction::Sha256);
    store.shutdown().await;

    let store = ReplicatedStore::from(Replica::<Store>::open(config, MemoryNetwork::new().transport("here")).await?);
    eventually("the faster hash", || has_fast_hash(&store).then_some(())).await;
    store.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn a_large_store_and_a_chosen_function_are_left_alone() -> Result {
    let large = Op::SetRange { key: b"large", offset: 8 << 20, value: b"v" };
    let chosen = Op::SetSetting { name: HASH_FUNCTION_SETTING, value: Some(b"sha256"), is_rule: false };
    for op in [large, chosen] {
        let dir = tempfile::tempdir()?;
        for uses_fast_hash in [false, true] {
            let mut config = config(dir.path());
            config.uses_fast_hash = uses_fast_hash;
            config.rehashes_existing_store = true;
            let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
            store.put(b"k", b"v").await?;
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert_eq!(store.view().await?.hash_function(), HashFunction::Sha256, "{op:?}");

            store.apply(&op).await?;
            store.shutdown().await;
        }
    }
    Ok(())
}

/// kv-store tests the systems that do not report the resident memory.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn data_is_moved_when_memory_is_wasted() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = config(dir.path());
    // Data that a comparison of the states still refers to stays in place.
    config.compare_interval = crate::NEVER;
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
    store.put(b"k", b"v").await?;
    let address = || store.local(|state, _| state.get(b"k").expect("present").value.as_ptr());
    let first = address();

    let _ballast = std::hint::black_box(vec![1_u8; 32 << 20]);
    eventually("the value is moved", || (address() != first).then_some(())).await;
    assert_eq!(store.get(b"k").await?.expect("present"), "v");
    store.shutdown().await;
    Ok(())
}
