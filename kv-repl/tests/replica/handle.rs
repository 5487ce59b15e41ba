//! The handle of a node: changes, positions, and checkpoints on request.

use futures::StreamExt;
use kv_repl::changes::ChangesError;
use kv_repl::types::Index;
use kv_repl::{Consistency, ReplicaCheckpointError, Role};
use kv_store::Op;

use crate::{Cluster, PATIENCE, put, read, write};

/// The keys that were put from index `from` on, up to the key `end`, as a node reports them.
async fn keys_from(cluster: &Cluster, node: usize, from: Index) -> Vec<(Index, String)> {
    let mut changes = cluster.node(node).changes(from);
    let mut keys = Vec::new();
    loop {
        let next = tokio::time::timeout(PATIENCE, changes.next()).await.expect("in time");
        let change = next.expect("the node runs").expect("the log still has it");
        let Ok(Op::Put { key, .. }) = Op::decode(&change.command) else { panic!("only puts were made") };
        let key = String::from_utf8_lossy(key).into_owned();
        keys.push((change.index, key.clone()));
        if key == "end" {
            return keys;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_the_same_changes_even_after_a_restart() {
    let mut cluster = Cluster::start(64 << 20).await;
    for number in 0..50 {
        write(cluster.node(number % 3), put(&format!("key-{number}"), "value")).await.expect("confirmed");
    }
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    cluster.leader().await;
    write(cluster.node((leader + 1) % 3), put("key-50", "value")).await.expect("confirmed");
    cluster.run(leader).await.expect("it starts");
    write(cluster.node(leader), put("end", "value")).await.expect("confirmed");

    let all = keys_from(&cluster, 0, Index::new(1)).await;
    let expected: Vec<String> = (0..=50).map(|number| format!("key-{number}")).chain(["end".to_owned()]).collect();
    assert_eq!(all.iter().map(|(_, key)| key.clone()).collect::<Vec<_>>(), expected, "each once, in order");
    for node in 0..3 {
        assert_eq!(keys_from(&cluster, node, Index::new(1)).await, all);
        let (seen, _) = all[20];
        assert_eq!(
            keys_from(&cluster, node, seen.next()).await,
            all[21..],
            "a stream can continue where another has ended"
        );
    }
    let executed: Vec<u64> = (0..3).map(|node| cluster.node(node).stats().commands_executed).collect();
    assert!(executed.iter().all(|count| *count >= 51), "each node executes all commands: {executed:?}");
    let elections: u64 = (0..3).map(|node| cluster.node(node).stats().elections_won).sum();
    assert!(elections >= 1, "there was an election since the nodes were started");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_before_a_checkpoint_are_gone_and_the_stream_ends_with_the_node() {
    let mut cluster = Cluster::start(64 << 20).await;
    write(cluster.node(0), put("key", "value")).await.expect("confirmed");
    let last = cluster.node(0).checkpoint().await.expect("written");
    cluster.stop(0).await;
    cluster.run(0).await.expect("it starts");
    let gone = ChangesError::Gone { from: Index::new(1), oldest: last.next() };
    assert_eq!(cluster.node(0).changes(Index::new(1)).next().await, Some(Err(gone)));
    let mut after = cluster.node(0).changes(last.next());
    write(cluster.node(0), put("another", "value")).await.expect("confirmed");
    assert!(after.next().await.expect("the node runs").is_ok());
    let mut positions = cluster.node(0).watch();
    cluster.stop(0).await;
    assert_eq!(after.next().await, None);
    while positions.next().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_sees_changes_of_leader_and_applied_entries() {
    let cluster = Cluster::start(64 << 20).await;
    // An election may come between finding the leader and watching it.
    let (leader, mut watched, first) = loop {
        let leader = cluster.leader().await;
        let mut watched = cluster.node(leader).watch();
        let first = watched.next().await.expect("the present position");
        if first.role == Role::Leader {
            break (leader, watched, first);
        }
    };
    write(cluster.node(leader), put("key", "value")).await.expect("confirmed");
    let applied = cluster.node(leader).status().applied;
    cluster.cut(leader);
    let (mut before, mut has_applied) = (first, false);
    // No other node answers it any more, so it steps down.
    while before.role == Role::Leader {
        let now = tokio::time::timeout(PATIENCE, watched.next()).await.expect("in time").expect("the node runs");
        assert!(now.applied <= now.committed && now.applied >= before.applied && now.term >= before.term);
        assert_ne!(now, before, "only changes are reported");
        has_applied |= now.applied >= applied;
        before = now;
    }
    assert!(has_applied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_on_request_has_every_write_confirmed_before() {
    let mut cluster = Cluster::start(u64::MAX).await;
    for round in 0..5 {
        write(cluster.node(0), put("key", &format!("value {round}"))).await.expect("confirmed");
        let applied = cluster.node(0).local(|_, applied| applied);
        // Two callers at the same time may get different checkpoints.
        let (one, other) = tokio::join!(cluster.node(0).checkpoint(), cluster.node(0).checkpoint());
        assert!(one.expect("written") >= applied && other.expect("written") >= applied);
    }
    let node = cluster.node(0).clone();
    cluster.stop(0).await;
    assert_eq!(node.checkpoint().await, Err(ReplicaCheckpointError::NotRunning));
    drop(node);
    cluster.run(0).await.expect("it starts");
    assert_eq!(read(cluster.node(0), "key").await, Ok(Some("value 4".to_owned())));
}

/// Within `local`, the node's other methods must not wait for the applier, which waits for `local`
/// to end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes thousands of writes beside other threads"]
async fn all_methods_work_within_a_look_at_the_state() {
    let cluster = Cluster::start(64 << 20).await;
    let node = cluster.node(0);
    write(node, put("key", "0")).await.expect("confirmed");
    let writing = async {
        for number in 0..3000 {
            write(node, put("key", &number.to_string())).await.expect("confirmed");
        }
    };
    let looking = {
        let node = node.clone();
        let (ended, end) = tokio::sync::oneshot::channel();
        // Not a thread of the runtime, which would wait for it in a deadlock.
        std::thread::spawn(move || {
            let mut seen = 0;
            while seen < 2999 {
                let look = |store: &kv_store::Store, applied: Index| {
                    let elsewhere = std::thread::scope(|scope| {
                        // Another thread, which this look waits for.
                        let asked = (seen % 500 == 0).then(|| scope.spawn(|| node.local(|store, _| store.len())));
                        asked.map(|asked| asked.join().expect("it is answered"))
                    });
                    let status = node.status();
                    assert!(status.applied == applied && node.marks().get(applied).is_none());
                    assert!(elsewhere.is_none_or(|count| count == store.len()));
                    assert!(
                        !node.health().is_diverged()
                            && node.stats().entries_applied > 0
                            && !format!("{node:?}").is_empty()
                    );
                    drop((node.watch(), node.changes(applied), node.clone()));
                    node.local(|store, _| {
                        store.get(b"key").map(|pair| String::from_utf8_lossy(pair.value).into_owned())
                    })
                };
                seen = node.local(look).map_or(0, |value| value.parse::<u64>().expect("a number"));
            }
            ended.send(())
        });
        end
    };
    // In a deadlock, a write times out.
    writing.await;
    tokio::time::timeout(PATIENCE, looking).await.expect("it sees the last write").expect("no look has failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_releases_the_state_of_a_mark_and_of_no_other() {
    let cluster = Cluster::start(u64::MAX).await;
    let follower = cluster.node((cluster.leader().await + 1) % 3);
    let released = follower.marks().add().await.expect("confirmed");
    let kept = follower.marks().add().await.expect("confirmed");
    for index in [released, released] {
        follower.marks().release(index).await.expect("confirmed");
    }
    assert!(follower.marks().compare().await.expect("confirmed") > kept);
    for node in (0..3).map(|node| cluster.node(node)) {
        let last = node.barrier(Consistency::Linearizable).await.expect("confirmed");
        let marks: Vec<_> =
            (1..=last.get()).map(Index::new).filter(|index| node.marks().get(*index).is_some()).collect();
        assert_eq!(marks, [kept]);
    }
    cluster.expect_equal_states().await;
}
