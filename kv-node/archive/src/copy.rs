//! Sends a copy of the whole state to the archive, part by part.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_repl::machine::StateCorruption;
use kv_repl::unstable::{Backoff, ReplicatedStoreExt};
use kv_repl::{Replica, ReplicatedStore};
use kv_store::Store;
use kv_store::backup::Backup;
use kv_store::unstable::ReadViewExt;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::format::{Copy, Part};
use super::names::{CopyName, HistoryId, Object};
use super::place::{Location, is_transient};
use super::writer::WriteError;

/// Size of all parts but the last. One of them is in memory at a time.
const PART_BYTES: usize = 8 << 20;
/// How long it looks for a moment at which no expired key is stored.
const MOMENT_TIME_MAX: Duration = Duration::from_secs(60);
const MOMENT_PAUSE: Duration = Duration::from_millis(10);
/// How long the nodes may take to compare their states. A comparison can be lost, so it is
/// repeated.
const AGREEMENT_TIME_MAX: Duration = Duration::from_secs(50);
/// How often a part is sent again before the copy is given up.
const ATTEMPTS_MAX: u32 = 5;
/// The pauses between these attempts.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(16));

/// A state that is about to be copied.
pub(super) struct Frozen {
    pub(super) name: CopyName,
    cluster: [u8; 32],
    backup: Backup,
    state: Bytes,
    /// How often this node's state had been found wrong or replaced.
    invalidations: u64,
}

/// Takes a read view of the present state. Waits for a moment at which no expired key is stored.
pub(super) async fn freeze(replica: &Replica<Store>, cluster: [u8; 32]) -> Result<Frozen, WriteError> {
    for _ in 0..MOMENT_TIME_MAX.as_millis() / MOMENT_PAUSE.as_millis() {
        if let Some(frozen) = try_freeze(replica, cluster) {
            return Ok(frozen);
        }
        sleep(MOMENT_PAUSE).await;
    }
    Err(WriteError::Expiring)
}

/// The same, if this is such a moment.
pub(super) fn try_freeze(replica: &Replica<Store>, cluster: [u8; 32]) -> Option<Frozen> {
    let invalidations = replica.stats().state_invalidations();
    let (backup, state) = ReplicatedStore::from(replica.clone()).backup_for_replay()?;
    // During an import, the store's clock does not tell when this state was reached.
    let clock_ms = if backup.view().is_clock_held() { replica.clock_ms() } else { backup.view().clock_ms() };
    let name = CopyName { last: backup.last_entry(), clock_ms, run: draw() };
    Some(Frozen { name, cluster, backup, state, invalidations })
}

/// A number that no other copy has.
fn draw() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::process::id())
}

/// Sends the copy. It counts when this has returned. If it fails, its parts are removed.
pub(super) async fn send(
    replica: Replica<Store>,
    place: Location,
    history: HistoryId,
    frozen: Frozen,
) -> Result<CopyName, WriteError> {
    let name = frozen.name;
    let mut parts = Vec::new();
    let sent = send_parts(&replica, &place, history, frozen, &mut parts).await;
    if sent.is_err() {
        let names = (0..=parts.len() as u32).map(|number| format!("{history}/{}", Object::Part(name, number)));
        // What stays is removed with old copies.
        let _ = place.delete(&names.collect::<Vec<_>>()).await;
    }
    sent.map(|()| name)
}

async fn send_parts(
    replica: &Replica<Store>,
    place: &Location,
    history: HistoryId,
    frozen: Frozen,
    parts: &mut Vec<Part>,
) -> Result<(), WriteError> {
    let Frozen { name, cluster, mut backup, state, invalidations } = frozen;
    let settings = backup.view().settings_bytes();
    loop {
        // Making a part takes milliseconds of processor time.
        let made = spawn_blocking(move || {
            let part = next_part(&mut backup);
            (backup, part)
        });
        let (rest, part) = made.await?;
        backup = rest;
        if let Some(found) = backup.corruption() {
            replica.health().report_corruption(&StateCorruption::new(found));
            return Err(WriteError::Differs);
        }
        if part.is_empty() {
            break;
        }
        let object = Object::Part(name, parts.len() as u32);
        parts.push(Part::of(&part));
        put(place, &format!("{history}/{object}"), part).await?;
    }
    confirm(replica, invalidations).await?;
    let whole = Copy { cluster, last: name.last, clock_ms: name.clock_ms, parts: parts.clone(), state, settings };
    put(place, &format!("{history}/{}", Object::Whole(name)), whole.encode()).await
}

/// Waits until a majority has agreed on a state hash at a later entry, and this node had the same.
/// Otherwise a replica with faulty memory could give its state to the archive before a comparison
/// finds the fault.
async fn confirm(replica: &Replica<Store>, invalidations: u64) -> Result<(), WriteError> {
    let started = Instant::now();
    loop {
        match replica.marks().confirm().await {
            _ if !is_still_valid(replica, invalidations) => return Err(WriteError::Differs),
            Err(kv_repl::WriteError::Unknown) if started.elapsed() < AGREEMENT_TIME_MAX => sleep(MOMENT_PAUSE).await,
            confirmed => return confirmed.map_err(WriteError::Unconfirmed),
        }
    }
}

/// Whether the state has not been found wrong, or replaced, since `invalidations` were counted.
pub(super) fn is_still_valid(replica: &Replica<Store>, invalidations: u64) -> bool {
    replica.stats().state_invalidations() == invalidations && !replica.health().is_diverged()
}

fn next_part(backup: &mut Backup) -> Bytes {
    let mut part = BytesMut::new();
    while part.len() < PART_BYTES
        && let Some(piece) = backup.next()
    {
        part.extend_from_slice(&piece);
    }
    part.freeze()
}

/// Sends an object, and tries again after growing pauses: beginning anew would cost more.
async fn put(place: &Location, name: &str, object: Bytes) -> Result<(), WriteError> {
    let mut attempt = 1;
    loop {
        match place.put(name, object.clone()).await {
            Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error) => {
                sleep(RETRY.after(attempt - 1).pause()).await
            }
            sent => return Ok(sent?),
        }
        attempt += 1;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use kv_repl::ReplicaConfig;
    use kv_repl::transport::memory::MemoryNetwork;
    use kv_repl::unstable::testing::{alter_checkpoint, newest_checkpoint};
    use kv_store::{Index, Op};

    use super::*;
    use crate::place::Address;

    const PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_copy_of_a_diverged_state_is_discarded_although_the_node_has_recovered() {
        let (dir, network) = (tempfile::tempdir().unwrap(), MemoryNetwork::new());
        let open = async |id: u64| {
            let peers = (1..=3).map(|id: u64| (id, id.to_string()));
            let config = ReplicaConfig::new(id, dir.path().join(id.to_string()), peers);
            Replica::<Store>::open(config, network.transport(&id.to_string())).await.unwrap()
        };
        let nodes = join_all([1, 2, 3].map(&open)).await;
        nodes[2].wait_ready(PATIENCE).await.unwrap();
        ReplicatedStore::from(nodes[2].clone()).put(b"k", b"v").await.unwrap();
        nodes[2].checkpoint().await.unwrap();
        join_all(nodes.iter().map(Replica::shutdown)).await;
        let newest = newest_checkpoint(&dir.path().join("3")).unwrap();
        let delete = Op::Delete { keys: vec![b"k"] }.encode().unwrap();
        alter_checkpoint(&newest, |store: &mut Store| drop(store.apply(Index::new(1), 0, &delete))).unwrap();

        // Alone, the node cannot learn that its state is wrong.
        let node = open(3).await;
        let history = HistoryId { cluster: [1; 32], number: 1 };
        let wrong = freeze(&node, history.cluster).await.unwrap();
        let others = join_all([1, 2].map(&open)).await;
        let started = Instant::now();
        while node.marks().confirm().await.is_err() {
            assert!(started.elapsed() < PATIENCE, "the state is replaced");
            sleep(MOMENT_PAUSE).await;
        }

        let place = Address::Directory(dir.path().join("archive")).open(true).unwrap();
        let sent = send(node.clone(), place.clone(), history, wrong).await;
        assert!(matches!(sent, Err(WriteError::Differs)), "{sent:?}");
        assert_eq!(place.list(&history.to_string()).await.unwrap(), [""; 0]);
        let right = freeze(&node, history.cluster).await.unwrap();
        send(node.clone(), place.clone(), history, right).await.unwrap();
        assert_ne!(place.list(&history.to_string()).await.unwrap(), [""; 0]);
        join_all(others.iter().chain([&node]).map(Replica::shutdown)).await;
    }
}
