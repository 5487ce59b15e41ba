//! Looks for the history of an earlier cluster in the archive of one that has begun empty. The
//! server [stores the finding](kv_server::unstable::replication::empty_start), and acts on it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use kv_node_archive::{Address, HistoryId, ReadError, Reader};
use kv_node_util::test_times::time_for_tests;
use kv_repl::Replica;
use kv_repl::unstable::Backoff;
use kv_server::Node;
use kv_server::unstable::ownership::Ownership;
use kv_server::unstable::replication::empty_start::{Stage, has_found_none, store_finding};
use kv_server::unstable::{NodeExt, NodeOptionsExt};
use kv_store::Store;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use crate::cli::archive_choice::{period_ms, short_name};

/// How often a node looks whether its new cluster has got further.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The pauses between two attempts while the check is unfinished.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Checks the archive if the cluster still needs that, and lifts the archive's suspension.
///
/// Until then, a new cluster must begin no history. That of a held cluster would stand between the
/// operator and the one to restore. That of a shard without its slots would look like the earlier
/// history of an unsharded cluster.
pub(super) async fn watch(node: &Node, replica: &Replica<Store>, address: Option<Address>) {
    let shard = node.options().shard().map(|options| options.shard);
    let resume = async {
        let Some(archive) = node.options().archive() else { return };
        let lacks_slots = || shard.is_some() && replica.local(|store, _| Ownership::of(store)).is_none();
        while node.replication().is_bootstrapping() || lacks_slots() {
            sleep(LOOK_INTERVAL).await;
        }
        if let Some(delay) = time_for_tests("KV_TEST_RESUME_DELAY_MS") {
            sleep(delay).await;
        }
        archive.set_suspended(false);
    };
    tokio::join!(resume, check(node, replica, address, shard));
}

async fn check(node: &Node, replica: &Replica<Store>, address: Option<Address>, shard: Option<u64>) {
    let mut backoff = RETRY;
    while let Some(cluster) = await_unchecked(node, replica).await {
        let address = address.clone().filter(|_| !has_found_none(replica));
        let search = move || address.map_or(Ok(None), |address| find(&address, cluster, shard));
        match spawn_blocking(search).await {
            Ok(Ok(history)) => store_finding(replica, history.map(short_name).as_deref()).await,
            Ok(Err(error)) => warn!(%error, "cannot tell yet whether the archive has data of an earlier cluster"),
            Err(panic) => warn!(%panic, "the search for earlier data in the archive has failed"),
        }
        sleep(backoff.advance()).await;
    }
}

/// Returns the id of the cluster once that needs a check; `None` if it never will.
async fn await_unchecked(node: &Node, replica: &Replica<Store>) -> Option<[u8; 32]> {
    loop {
        // In this order, because the end of the bootstrap makes the stage known.
        let is_bootstrapping = node.replication().is_bootstrapping();
        match replica.local(|store, _| Stage::of(store)) {
            Stage::Unchecked => return replica.status().cluster,
            Stage::Settled if is_bootstrapping => sleep(LOOK_INTERVAL).await,
            Stage::Settled | Stage::Unconfirmed(_) => return None,
        }
    }
}

/// The latest history of another cluster than `own` with data that a node of `shard` should have.
fn find(address: &Address, own: [u8; 32], shard: Option<u64>) -> Result<Option<HistoryId>, ReadError> {
    let reader = Reader::open_for_node(address)?;
    let mut others = Vec::new();
    for (id, history) in reader.last_copies()?.into_iter().filter(|(id, _)| id.cluster != own) {
        if let Some(period) = period_ms([&history]) {
            others.push((*period.end(), id, history));
        }
    }
    others.sort_by_key(|(end_ms, ..)| Reverse(*end_ms));

    let mut ends = Vec::new();
    for (_, id, history) in others {
        ends.push((id, Ownership::of_setting(&reader.slots_setting(id, &history)?)));
    }
    Ok(predecessor(ends, shard))
}

/// Chooses among histories with the ownerships at their ends, the latest first.
fn predecessor<T>(ends: Vec<(T, Option<Ownership>)>, shard: Option<u64>) -> Option<T> {
    let mut drained = BTreeSet::new();
    for (history, ownership) in ends {
        // An unsharded cluster becomes shard 1.
        let number = ownership.as_ref().map_or(1, |own| own.shard);
        match ownership.filter(|own| own.claim().is_empty()) {
            // It has handed on its keys, and so those of its own predecessors.
            Some(own) if own.waiting.is_none() => drop(drained.insert(number)),
            // It has never got into its cluster.
            Some(_) => {}
            None if drained.contains(&number) || shard.is_some_and(|shard| shard != number) => {}
            None => return Some(history),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::Slots;

    use super::*;

    #[test]
    fn only_the_histories_of_the_same_shard_count() {
        let second = || Some(Ownership { shard: 2, slots: Slots::all(), ..Ownership::default() });
        let drained = || Some(Ownership { shard: 2, ..Ownership::default() });
        let not_added = || {
            Some(Ownership {
                shard: 2,
                waiting: serde_json::from_str(r#"{"clusters":[],"is_lost":false}"#).unwrap(),
                ..Ownership::default()
            })
        };
        for (ends, expected) in [
            (vec![None], [Some(0), Some(0), None]),
            (vec![second(), None], [Some(0), Some(1), Some(0)]),
            (vec![drained(), second()], [None; 3]),
            (vec![not_added(), second()], [Some(1), None, Some(1)]),
        ] {
            let found = [None, Some(1), Some(2)].map(|shard| predecessor((0..).zip(ends.clone()).collect(), shard));
            assert_eq!(found, expected, "{ends:?}");
        }
    }
}
