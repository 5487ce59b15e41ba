//! Corruption of the shared log concerns only the groups whose records it hits, and they repair it
//! as a single cluster does.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use kv_repl::recovery::RecoverOptions;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::transport::shared::SharedPort;
use kv_repl::types::{Member, NodeId};
use kv_repl::{Replica, ReplicaConfig};
use kv_store::Store;

use super::{GROUPS, Nodes, PEERS};
use crate::disks::find_all;
use crate::{PATIENCE, eventually, increment, put, read, write};

impl Nodes {
    /// Three nodes whose groups have counted to 1, and write nothing by themselves.
    async fn start_quiet() -> Nodes {
        let all = Nodes::start_with(|config| {
            (config.compare_interval, config.balances_leaders) = (Duration::from_secs(3600), false)
        })
        .await;
        for group in GROUPS {
            for node in 0..3 {
                write(all.replica(node, group), put("early", "kept")).await.expect("confirmed");
            }
            write(all.replica(0, group), increment("count")).await.expect("confirmed");
        }
        all
    }

    /// Writes a key whose value is its name in angle brackets, and waits until all nodes have it.
    async fn put_everywhere(&self, group: u64, key: &str) {
        write(self.replica(0, group), put(key, &format!("<{key}>"))).await.expect("confirmed");
        for replica in [0, 1, 2].map(|node| self.replica(node, group)) {
            eventually("the write to be applied", || replica.local(|store, _| store.get(key.as_bytes()).map(drop)))
                .await;
        }
    }

    /// Flips a bit of each record with the value of this key: a write may have been sent again.
    fn corrupt(&self, node: usize, key: &str) {
        let mut flipped = 0;
        for file in fs::read_dir(self.home(node).join("log")).expect("the directory of the log") {
            let path = file.expect("a file of the log").path();
            let bytes = fs::read(&path).unwrap_or_default();
            for found in find_all(&bytes, format!("<{key}>").as_bytes()) {
                flip(&path, found);
                flipped += 1;
            }
        }
        assert!(flipped > 0, "{key}");
    }

    /// Whether the last entry of a group on a stopped node has the value of this key.
    fn is_last_entry(&self, node: usize, group: u64, key: &str) -> bool {
        // Opening a log writes to it.
        let copy = tempfile::tempdir().expect("temporary directory");
        for file in fs::read_dir(self.home(node).join("log")).expect("the directory of the log") {
            let file = file.expect("a file of the log");
            if file.path().extension().is_some_and(|found| found == "wal") {
                fs::copy(file.path(), copy.path().join(file.file_name())).expect("copied");
            }
        }
        let options = kv_wal::Options::default().with_segment_bytes(self.config(node).log_segment_bytes);
        let (log, _) = kv_wal::Log::open(copy.path(), options).expect("it opens");
        let records = log.reader().iter(log.base().index.next()..log.last().index.next());
        // The record of an entry has kind 1, and begins with its group.
        let last = records
            .map(|record| record.expect("readable"))
            .filter(|record| record.kind().0 == 1 && record.payload().starts_with(&group.to_le_bytes()))
            .last();
        !find_all(&last.expect("it has entries").payload(), format!("<{key}>").as_bytes()).is_empty()
    }

    fn members(&self, node: usize) -> [Member; GROUPS.len()] {
        GROUPS.map(|group| self.replica(node, group).status().me)
    }

    /// Stops all nodes, corrupts a key on some of them, and starts them. Returns the nodes and
    /// groups that have begun again as new members.
    async fn restart_with(&mut self, corrupt: &[(usize, &str)]) -> Vec<(usize, u64)> {
        let before = [0, 1, 2].map(|node| self.members(node));
        for node in 0..3 {
            self.stop(node).await;
        }
        corrupt.iter().for_each(|(node, key)| self.corrupt(*node, key));
        let mut new = Vec::new();
        for (node, before) in before.into_iter().enumerate() {
            self.run(node).await;
            let after = self.members(node);
            new.extend((0..GROUPS.len()).filter(|at| before[*at] != after[*at]).map(|at| (node, GROUPS[at])));
        }
        new
    }
}

/// Flips a bit in place, because a node may have mapped the file.
fn flip(path: &Path, at: usize) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).expect("writable"), [0]);
    file.read_exact_at(&mut byte, at as u64).expect("within the file");
    file.write_all_at(&[byte[0] ^ 1], at as u64).expect("written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_heals_when_each_node_has_lost_another_entry() {
    let mut all = Nodes::start_quiet().await;
    let keys = ["one", "a", "two", "b", "three", "c"];
    for key in keys {
        all.put_everywhere(7, key).await;
    }
    assert_eq!(all.restart_with(&[(0, "one"), (1, "two"), (2, "three")]).await, []);
    all.expect_equal("1").await;
    for node in 0..3 {
        assert!(all.replica(node, 7).stats().entries_repaired > 0, "node {node}");
    }

    // The repairs are durable.
    assert_eq!(all.restart_with(&[]).await, []);
    assert!((0..3).all(|node| !all.replica(node, 7).status().is_damaged));
    for key in keys {
        assert_eq!(read(all.replica(1, 7), key).await, Ok(Some(format!("<{key}>"))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_entry_of_the_log_concerns_only_its_group() {
    let mut all = Nodes::start_quiet().await;
    all.put_everywhere(7, "last").await;
    let new = all.restart_with(&[(0, "last"), (1, "last")]).await;
    // If an entry has followed after all, group 7 is repaired in place.
    assert!(new.iter().all(|(_, group)| *group == 7), "{new:?}");
    for group in GROUPS.into_iter().filter(|group| *group != 7) {
        write(all.replica(0, group), increment("count")).await.expect("confirmed");
        assert_eq!(read(all.replica(1, group), "count").await, Ok(Some("2".to_owned())));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_has_lost_its_last_entry_begins_again() {
    let mut all = Nodes::start_quiet().await;
    let member = all.replica(1, 7).status().me;
    // An election may append an entry before the node stops.
    for attempt in 0.. {
        let key = format!("last-{attempt}");
        all.put_everywhere(7, &key).await;
        all.stop(1).await;
        if all.is_last_entry(1, 7, &key) {
            all.corrupt(1, &key);
            break;
        }
        assert!(attempt < 20, "the group never stops appending entries");
        all.run(1).await;
        // A node that starts appends its epoch, at about the time at which it can write.
        write(all.replica(1, 7), put("started", "again")).await.expect("confirmed");
        tokio::time::sleep(Duration::from_millis(100 * attempt)).await;
    }
    all.run(1).await;
    assert_ne!(all.replica(1, 7).status().me, member, "the node goes on without its last entry");
    let home = all.home(1).join("groups");
    assert!(!home.join("1/log.given-up-1").exists());
    let given_up = home.join("7/log.given-up-1");
    expect_recoverable(&given_up, "early").await;
    all.replica(1, 7).wait_ready(PATIENCE).await.expect("it is a member again");
    all.expect_equal("1").await;

    let started = Instant::now();
    while given_up.exists() {
        assert!(started.elapsed() < PATIENCE, "the old log is not removed");
        all.replica(0, 7).marks().add().await.expect("a mark passes");
        all.replica(1, 7).checkpoint().await.expect("written");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Recovers a log that was set aside, as the docs of `Groups` say. It must have this key.
async fn expect_recoverable(given_up: &Path, key: &str) {
    let dir = tempfile::tempdir().expect("temporary directory");
    ["log", "checkpoints"].into_iter().for_each(|name| fs::create_dir(dir.path().join(name)).expect("created"));
    for file in fs::read_dir(given_up).expect("the log was set aside") {
        let file = file.expect("a file of the log");
        fs::copy(file.path(), dir.path().join("log").join(file.file_name())).expect("copied");
    }
    let network = MemoryNetwork::new();
    let mut options = RecoverOptions::new(dir.path());
    options.peers = PEERS.map(|(id, address)| (NodeId::new(id), address.to_owned())).into();
    let port = SharedPort::new(network.transport("two"));
    let recovered = kv_repl::recovery::recover::<Store>(options, port.group(7)).await.expect("recovered");
    let mut config = ReplicaConfig::new(recovered.id, dir.path(), [(2, "alone")]);
    (config.log_segment_bytes, config.read_timeout) = (1 << 20, PATIENCE);
    let node: Replica<Store> = Replica::open(config, network.transport("alone")).await.expect("it starts");
    assert_eq!(read(&node, key).await, Ok(Some("kept".to_owned())));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shared_log_and_the_checkpoints_are_repaired_while_the_groups_run() {
    let mut all = Nodes::start_quiet().await;
    for key in ["scrubbed", "later"] {
        all.put_everywhere(7, key).await;
    }
    // A node that was just started has the entries on the disk alone.
    assert_eq!(all.restart_with(&[]).await, []);
    all.expect_equal("1").await;
    all.corrupt(0, "scrubbed");
    all.replica(2, 1).checkpoint().await.expect("written");
    let home = all.home(2).join("groups/1");
    let checkpoints = || {
        let paths = fs::read_dir(&home).expect("a directory").map(|file| file.expect("readable").path());
        paths.filter(|path| path.extension().is_some_and(|found| found == "checkpoint")).collect::<Vec<_>>()
    };
    let path = checkpoints().pop().expect("just written");
    flip(&path, fs::read(&path).expect("readable").len() / 2);
    let corrupt = fs::read(&path).expect("readable");

    eventually("a copy from another node", || (all.replica(0, 7).stats().entries_repaired > 0).then_some(())).await;
    let is_replaced = || checkpoints().iter().any(|file| fs::read(file).is_ok_and(|found| found != corrupt));
    eventually("another checkpoint", || is_replaced().then_some(())).await;
    assert_eq!(GROUPS.map(|group| all.replica(0, group).stats().scrub_flaws > 0), GROUPS.map(|group| group == 7));

    // No peer runs that could repair it now.
    let members = all.members(0);
    for node in 0..3 {
        all.stop(node).await;
    }
    all.run(0).await;
    assert_eq!(all.members(0), members);
    eventually("its log to be loaded", || (all.replica(0, 7).status().last.get() > 1).then_some(())).await;
    assert!(!all.replica(0, 7).status().is_damaged);
}
