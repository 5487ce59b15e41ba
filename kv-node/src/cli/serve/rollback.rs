//! Compares the log with the archive when a node starts, and moves the server's
//! [guard](kv_server::replication::rollback) accordingly.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::pending;
use kv_node_archive::Archive;
use kv_node_archive::lineage::{Lineage, Standing};
use kv_repl::{Consistency, Replica};
use kv_server::node::Node;
use kv_server::replication::rollback::{Guard, is_undecided, store_finding};
use kv_store::Store;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

/// How long clients wait for the archive. One that is unreachable must not take the cluster down.
const LOOK_TIME_MAX: Duration = Duration::from_secs(3);
/// How often a node looks for the finding or the decision of another one.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Call this before the node accepts clients.
pub(super) fn begin(node: &Node) {
    if node.options.archive.is_some() {
        node.replication.set_rollback_guard(Guard::Looking);
    }
}

pub(super) async fn watch(node: &Node, replica: &Replica<Store>) -> Infallible {
    let Some(archive) = &node.options.archive else { return pending().await };
    let lineage = loop {
        if let (Ok(_), Some(cluster)) = (replica.barrier(Consistency::Linearizable).await, replica.status().cluster) {
            break Lineage { cluster };
        }
        sleep(LOOK_INTERVAL / 10).await;
    };

    // A cluster that was founded just now has no past. After a failed look, the writer of the
    // archive makes the comparison.
    let mut needs_look = !replica.has_bootstrapped();
    loop {
        if needs_look {
            look(node, archive, replica, lineage).await;
        }
        set_guard(node, archive, if is_undecided(replica, lineage) { Guard::Held } else { Guard::Open });
        needs_look = timeout(LOOK_INTERVAL, archive.rollback_noticed()).await.is_ok();
    }
}

/// Returns when the state has the finding, if there is one.
async fn look(node: &Node, archive: &Archive, replica: &Replica<Store>, lineage: Lineage) {
    let is_first = node.replication.rollback_guard() == Guard::Looking;
    let time_max = if is_first { LOOK_TIME_MAX } else { Duration::MAX };
    let rollback = match timeout(time_max, archive.find_rollback(replica)).await {
        Ok(Ok(Some(rollback))) => rollback,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return debug!(error, "cannot compare the log with the archive yet"),
        Err(_) => return debug!("the archive has not answered in time"),
    };

    set_guard(node, archive, Guard::Held);
    while !is_recorded(replica, lineage, rollback.history) {
        store_finding(replica, lineage, rollback).await;
        sleep(LOOK_INTERVAL / 10).await;
    }
}

/// Whether the state knows that the cluster is behind this history, or has left it.
fn is_recorded(replica: &Replica<Store>, lineage: Lineage, history: u32) -> bool {
    match replica.local(|store, _| lineage.standing(store)) {
        Standing::Unrecorded => false,
        Standing::Writes(own) => own != history,
        Standing::Behind(_) => true,
    }
}

fn set_guard(node: &Node, archive: &Archive, guard: Guard) {
    match (node.replication.rollback_guard(), guard) {
        (Guard::Held, Guard::Held) => {}
        (_, Guard::Held) => {
            archive.set_held(true);
            error!(
                "the archive has writes that this cluster lacks, so it was started from an older copy, and serves no \
                 client. Start it from its newest directories, or restore the archive. To give those writes up, run \
                 kv-node accept-rollback (see docs/backup.md)"
            );
        }
        (Guard::Held, _) => {
            archive.set_held(false);
            info!("the rollback was accepted: serving clients");
        }
        _ => {}
    }
    node.replication.set_rollback_guard(guard);
}
