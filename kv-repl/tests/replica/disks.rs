//! Nodes whose disks are damaged, wrong or lost. They recover by themselves, and no confirmed write
//! is lost.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kv_repl::types::{Index, Member};
use kv_repl::unstable::testing::alter_checkpoint;
use kv_repl::{ReadError, WriteError};
use kv_store::Store;

use crate::{Cluster, PATIENCE, eventually, put, read, write};

impl Cluster {
    pub(crate) fn home(&self, node: usize) -> PathBuf {
        self.dir.path().join(&self.peers[node].1)
    }

    fn me(&self, node: usize) -> Member {
        self.node(node).status().me
    }

    /// Waits until all nodes see this member as a voter, and there are three voters.
    async fn until_voter(&self, member: Member) {
        eventually("it votes", || {
            let all = (0..3).map(|node| self.node(node).status().configuration);
            all.into_iter().all(|one| !one.is_joint() && one.is_voter(member) && one.voters().len() == 3).then_some(())
        })
        .await;
    }

    /// Flips one bit in every copy of `value` in the log of a stopped node. Returns how many copies
    /// there were.
    fn spoil(&self, node: usize, value: &str) -> usize {
        let mut spoiled = 0;
        for file in fs::read_dir(self.home(node).join("log")).expect("its log") {
            let path = file.expect("readable").path();
            if !path.is_file() {
                continue;
            }
            let mut bytes = fs::read(&path).expect("readable");
            let found: Vec<usize> = find_all(&bytes, value.as_bytes());
            for at in &found {
                bytes[*at] ^= 1;
            }
            if !found.is_empty() {
                fs::write(&path, bytes).expect("writable");
            }
            spoiled += found.len();
        }
        spoiled
    }
}

pub(crate) fn find_all(bytes: &[u8], pattern: &[u8]) -> Vec<usize> {
    let windows = bytes.windows(pattern.len()).enumerate();
    windows.filter(|(_, window)| *window == pattern).map(|(at, _)| at).collect()
}

pub(crate) async fn fill(cluster: &Cluster, node: usize, count: usize) {
    for number in 0..count {
        write(cluster.node(node), put(&format!("key-{number}"), &format!("<value-{number}>")))
            .await
            .expect("confirmed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_disk_comes_back_as_a_new_member() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let leader = cluster.leader().await;
    fill(&cluster, leader, 100).await;
    for node in [(leader + 1) % 3, leader] {
        let old = cluster.me(node);
        cluster.stop(node).await;
        fs::remove_dir_all(cluster.home(node)).expect("removed");
        cluster.run(node).await.expect("it starts");
        let new = cluster.me(node);
        assert_ne!(new, old, "it is not the member that once acknowledged entries");
        cluster.until_voter(new).await;
        assert_eq!(read(cluster.node(node), "key-99").await, Ok(Some("<value-99>".to_owned())));
    }
    cluster.expect_equal_states().await;
    // It counts as a voter: with another node away it is needed.
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    cluster.stop(away).await;
    write(cluster.node(leader), put("key", "two are enough")).await.expect("confirmed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_entries_of_a_log_come_back_from_the_others() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let leader = cluster.leader().await;
    fill(&cluster, leader, 200).await;
    for node in [(leader + 1) % 3, leader] {
        let me = cluster.me(node);
        cluster.stop(node).await;
        assert_eq!(cluster.spoil(node, "<value-70>") + cluster.spoil(node, "<value-120>"), 2);
        cluster.run(node).await.expect("it starts");
        eventually("its log is whole", || (!cluster.node(node).status().is_damaged).then_some(())).await;
        assert_eq!(cluster.me(node), me, "it is still the same member");
        assert_eq!(read(cluster.node(node), "key-120").await, Ok(Some("<value-120>".to_owned())));
    }
    cluster.expect_equal_states().await;
    for node in 0..3 {
        cluster.stop(node).await;
        let (log, recovery) = kv_wal::Log::open(&cluster.home(node).join("log"), segments()).expect("it opens");
        assert!(!recovery.is_damaged(), "{recovery}");
        drop(log);
    }
}

pub(crate) fn segments() -> kv_wal::Options {
    kv_wal::Options::default().with_segment_bytes(1 << 20)
}

/// No node can lead before they have repaired each other's logs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_damaged_logs_repair_each_other() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let leader = cluster.leader().await;
    fill(&cluster, leader, 150).await;
    for node in 0..3 {
        cluster.stop(node).await;
        assert_eq!(cluster.spoil(node, &format!("<value-{}>", 40 + 30 * node)), 1);
    }
    for node in 0..3 {
        cluster.run(node).await.expect("it starts");
    }
    cluster.leader().await;
    for node in 0..3 {
        for number in [40, 70, 100, 149] {
            let value = read(cluster.node(node), &format!("key-{number}")).await;
            assert_eq!(value, Ok(Some(format!("<value-{number}>"))));
        }
    }
    cluster.expect_equal_states().await;
}

/// Makes the state of a stopped node wrong, as a bug or faulty memory would.
fn make_wrong(cluster: &Cluster, node: usize) {
    for file in fs::read_dir(cluster.home(node).join("checkpoints")).expect("its checkpoints") {
        let path = file.expect("readable").path();
        if path.extension().is_none_or(|extension| extension != "checkpoint") {
            continue;
        }
        let make_wrong = |store: &mut Store| drop(store.apply(Index::new(7), 0, &put("key-7", "wrong")));
        alter_checkpoint(&path, make_wrong).expect("a sound checkpoint");
    }
}

/// A leader, and another node that has detected that its state is wrong.
async fn with_a_wrong_state(cluster: &mut Cluster) -> (usize, usize) {
    let leader = cluster.leader().await;
    fill(cluster, leader, 200).await;
    let node = (leader + 1) % 3;
    // The log would correct a checkpoint from before that key.
    read(cluster.node(node), "key-7").await.expect("answered");
    cluster.node(node).checkpoint().await.expect("written");
    cluster.stop(node).await;
    make_wrong(cluster, node);
    cluster.run(node).await.expect("it starts");
    assert_eq!(read(cluster.node(node), "key-7").await, Ok(Some("wrong".to_owned())), "not detected yet");
    cluster.node(leader).marks().add().await.expect("a mark passes");
    eventually("it is detected", || cluster.node(node).health().is_diverged().then_some(())).await;
    assert_eq!(read(cluster.node(node), "key-7").await, Err(ReadError::Diverged));
    (leader, node)
}

/// Appends marks until one shows that the state of this node is right.
async fn until_equal(cluster: &Cluster, node: usize) {
    let started = Instant::now();
    while cluster.node(node).health().is_diverged() {
        assert!(started.elapsed() < PATIENCE, "its state is not replaced");
        cluster.node(node).marks().add().await.expect("a mark passes");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A node with a wrong state votes and acknowledges as before, but refuses reads and writes, even
/// after a restart. It gets the state from the leader, and its own checkpoints are gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_state_is_remembered_until_it_has_been_replaced() {
    let mut cluster = Cluster::start(4 << 10).await;
    let (leader, node) = with_a_wrong_state(&mut cluster).await;
    let (me, third) = (cluster.me(node), (leader + 2) % 3);
    cluster.stop(node).await;
    cluster.run(node).await.expect("it starts");
    assert_eq!((cluster.me(node), cluster.node(node).health().is_diverged()), (me, true));
    assert_eq!(read(cluster.node(node), "key-7").await, Err(ReadError::Diverged));
    assert_eq!(write(cluster.node(node), put("key-7", "new")).await, Err(WriteError::Diverged));
    cluster.stop(third).await;
    fill(&cluster, leader, 20).await;
    assert!(cluster.node(node).health().is_diverged(), "no mark has shown yet that its state is right");
    cluster.run(third).await.expect("it starts");
    until_equal(&cluster, node).await;
    let committed = cluster.node(leader).status().committed;
    eventually("the third has caught up", || (cluster.node(third).status().applied >= committed).then_some(())).await;
    assert_eq!(cluster.me(node), me, "it is still the same member");
    assert_eq!(read(cluster.node(node), "key-7").await, Ok(Some("<value-7>".to_owned())));
    cluster.expect_equal_states().await;
    cluster.stop(node).await;
    cluster.run(node).await.expect("it starts");
    assert!(!cluster.node(node).health().is_diverged(), "this is remembered as well");
    assert_eq!(read(cluster.node(node), "key-7").await, Ok(Some("<value-7>".to_owned())));
    cluster.expect_equal_states().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_wrong_state_comes_back_with_an_empty_disk() {
    let mut cluster = Cluster::start(4 << 10).await;
    let (_, node) = with_a_wrong_state(&mut cluster).await;
    cluster.stop(node).await;
    fs::remove_dir_all(cluster.home(node)).expect("removed");
    cluster.run(node).await.expect("it starts");
    cluster.until_voter(cluster.me(node)).await;
    assert_eq!(read(cluster.node(node), "key-7").await, Ok(Some("<value-7>".to_owned())));
    cluster.expect_equal_states().await;
}

/// The end of the log is lost, and with it the last acknowledged entries. The node begins again as
/// a new member, and keeps the old log aside.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_beyond_repair_is_set_aside() {
    for _ in 0..5 {
        if sets_its_log_aside().await {
            return;
        }
    }
    panic!("the damaged log was never set aside");
}

/// Returns false if another entry has followed the damaged ones: then the log could be repaired.
async fn sets_its_log_aside() -> bool {
    let mut cluster = Cluster::start(u64::MAX).await;
    let leader = cluster.leader().await;
    let node = (leader + 1) % 3;
    let old = cluster.me(node);
    fill(&cluster, leader, 50).await;
    eventually("it has all", || {
        (cluster.node(node).status().applied == cluster.node(leader).status().applied).then_some(())
    })
    .await;
    cluster.stop(node).await;
    fill(&cluster, leader, 60).await;
    // All of the newest batches.
    let spoiled: usize = (0..50).map(|number| cluster.spoil(node, &format!("<value-{number}>"))).sum();
    assert_eq!(spoiled, 50);
    cluster.run(node).await.expect("it starts");
    let new = cluster.me(node);
    if new == old {
        return false;
    }
    let given_up = cluster.home(node).join("log.given-up-1");
    cluster.until_voter(new).await;
    cluster.expect_equal_states().await;
    assert!(given_up.is_dir(), "no checkpoint has its entries");
    let started = Instant::now();
    while given_up.exists() {
        assert!(started.elapsed() < PATIENCE, "the log is not removed");
        cluster.node(leader).marks().add().await.expect("a mark passes");
        cluster.node(node).checkpoint().await.expect("written");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Another restart changes nothing.
    cluster.stop(node).await;
    cluster.run(node).await.expect("it starts");
    assert_eq!(cluster.me(node), new);
    true
}
