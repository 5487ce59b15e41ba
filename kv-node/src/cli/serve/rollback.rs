//! Compares the log with the archive when a node starts, and moves the server's
//! [guard](kv_server::unstable::replication::rollback) accordingly.

use std::convert::Infallible;
use std::time::Duration;

use kv_node_archive::Archive;
use kv_node_archive::lineage::{Finding, Lineage, Standing};
use kv_repl::{Consistency, Replica};
use kv_server::Node;
use kv_server::unstable::replication::rollback::{Guard, is_undecided, store_finding};
use kv_server::unstable::{NodeExt, NodeOptionsExt};
use kv_store::Store;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

/// How long clients wait for the archive. One that is unreachable must not take the cluster down.
const LOOK_TIME_MAX: Duration = Duration::from_secs(3);
/// How often a node looks for the finding or the decision of another one.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Call this before the node accepts clients.
pub(super) fn begin(node: &Node) {
    if node.options().archive().is_some() {
        node.replication().set_rollback_guard(Guard::Looking);
    }
}

/// A node without an archive looks at none, but obeys what the others have found.
pub(super) async fn watch(node: &Node, replica: &Replica<Store>) -> Infallible {
    let lineage = await_leader(node, replica).await;
    let archive = node.options().archive().map(|archive| &**archive);
    if let Some(archive) = archive {
        // A cluster that was founded just now has no past. If the archive does not answer, its
        // writer makes the comparison later.
        let finding = if replica.has_bootstrapped() {
            Some(Finding::Continues(1))
        } else {
            timeout(LOOK_TIME_MAX, look(archive, replica)).await.ok()
        };
        record(node, replica, lineage, finding).await;
    }

    loop {
        set_guard(node, if is_undecided(replica, lineage) { Guard::Held } else { Guard::Open });
        let Some(archive) = archive else {
            sleep(LOOK_INTERVAL).await;
            continue;
        };
        if timeout(LOOK_INTERVAL, archive.rollback_noticed()).await.is_ok() {
            record(node, replica, lineage, archive.find_lineage(replica).await.ok()).await;
        }
    }
}

/// Meanwhile the node goes by its own state.
async fn await_leader(node: &Node, replica: &Replica<Store>) -> Lineage {
    loop {
        let has_leader = replica.barrier(Consistency::Linearizable).await.is_ok();
        match replica.status().cluster.map(|cluster| Lineage { cluster }) {
            Some(lineage) if has_leader => return lineage,
            Some(lineage) if is_undecided(replica, lineage) => set_guard(node, Guard::Held),
            _ => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn look(archive: &Archive, replica: &Replica<Store>) -> Finding {
    loop {
        match archive.find_lineage(replica).await {
            Ok(finding) => return finding,
            Err(error) => debug!(error, "cannot compare the log with the archive yet"),
        }
        sleep(LOOK_INTERVAL).await;
    }
}

async fn record(node: &Node, replica: &Replica<Store>, lineage: Lineage, finding: Option<Finding>) {
    match finding {
        None => {}
        // A leader of release 0.1.6 does not store it. The next start tries again.
        Some(finding @ Finding::Continues(_)) => store_finding(replica, lineage, finding).await,
        Some(finding @ Finding::Behind(rollback)) => {
            set_guard(node, Guard::Held);
            while !is_recorded(replica, lineage, rollback.history) {
                store_finding(replica, lineage, finding).await;
                sleep(RETRY_PAUSE).await;
            }
        }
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

fn set_guard(node: &Node, guard: Guard) {
    let set_held = |is_held| node.options().archive().iter().for_each(|archive| archive.set_held(is_held));
    match (node.replication().rollback_guard(), guard) {
        (Guard::Held, Guard::Held) => {}
        (_, Guard::Held) => {
            set_held(true);
            error!(
                "the archive has writes that this cluster lacks, so it was started from an older copy, and serves no \
                 client. Start it from its newest directories, or restore the archive. To give those writes up, run \
                 kv-node accept-rollback (see docs/backup.md)"
            );
        }
        (Guard::Held, _) => {
            set_held(false);
            info!("the rollback was accepted: serving clients");
        }
        _ => {}
    }
    node.replication().set_rollback_guard(guard);
}
