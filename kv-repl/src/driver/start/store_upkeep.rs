//! The background work of a node whose state machine is the key-value store: room for the rise to
//! the floor, the switch to the faster state hash, and defragmentation. It holds no handle, so it
//! keeps no node running.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kv_store::memory::MemoryFormula;
use kv_store::unstable::defrag::{self, Compactable};
use kv_store::unstable::{LEVEL_FLOOR, OpExt, ReadViewExt, limit_for_floor};
use kv_store::{Op, Store};
use tokio::time::sleep;
use tracing::warn;

use crate::driver::config::ReplicaConfig;
use crate::driver::events::CoreSender;
use crate::driver::handle::log_lock::LockRequest;
use crate::driver::lock::DerivedCommand;
use crate::driver::shared::{Shared, Stage};
use crate::driver::traits::StateMachine;
use crate::raft::Role;

/// The switch pauses a store of this size for about a fifth of a second on a slow processor.
const SMALL_BYTES_MAX: u64 = 8 << 20;
/// How long other writes wait for the leader's check at most.
const HOLD_TIME_MAX: Duration = Duration::from_millis(100);
/// The least time between two looks at the state.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The tasks that the settings ask for. Other state machines have none.
pub(super) fn tasks<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    core: &CoreSender,
    config: &ReplicaConfig,
    is_restored: bool,
) -> Vec<BoxFuture<'static, ()>> {
    let mut tasks = Vec::new();
    let Some(shared) = (shared as &dyn Any).downcast_ref::<Arc<Shared<Store>>>() else { return tasks };

    tasks.push(make_room_for_floor(shared.clone(), core.clone()).boxed());
    if config.uses_fast_hash && (is_restored || config.rehashes_existing_store) {
        tasks.push(switch_if_small(shared.clone(), core.clone()).boxed());
    } else if config.uses_fast_hash {
        tasks.push(switch_if_new(shared.clone(), core.clone()).boxed());
    }
    if config.defragments {
        tasks.push(defragment(shared.clone()).boxed());
    }
    tasks
}

/// Raises the memory limit of a store that would otherwise evict keys at the floor. The leader
/// [waits](crate::driver::floor::keeps_all_data) for that.
async fn make_room_for_floor(shared: Arc<Shared<Store>>, core: CoreSender) {
    let mut views = shared.core.subscribe();
    // The sender is part of `shared`, so the wait cannot fail.
    while views.wait_for(|view| view.has_floor || view.role == Role::Leader).await.is_ok_and(|view| !view.has_floor) {
        if limit_for_floor(&shared.look().machine).is_none() {
            sleep(LOOK_INTERVAL).await;
        } else if let Some(bytes) = raise_limit(&shared, &core).await {
            warn!(
                maxmemory = bytes,
                "raised the memory limit, so that the upgrade evicts no keys: search indexes count against it now"
            );
        } else {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the new limit once it is in force.
async fn raise_limit(shared: &Arc<Shared<Store>>, core: &CoreSender) -> Option<u64> {
    let (lock, granted) = LockRequest::send(core, HOLD_TIME_MAX, None);
    granted.await.ok()?;
    let (bytes, rules) = {
        let store = &shared.look().machine;
        (limit_for_floor(store)?, store.rules())
    };

    let op = Op::SetMemoryLimit { bytes: Some(bytes) }.under_rules(rules);
    lock.append(shared, vec![command_of(&op)]).await.ok()?.await.ok()?;
    (shared.look().machine.memory_limit_bytes() == Some(bytes)).then_some(bytes)
}

fn command_of(op: &Op<'_>) -> DerivedCommand {
    DerivedCommand::new(op.encode().expect("within all limits"))
}

/// Where a store stands with the switch to the faster hash.
enum Switch {
    Chosen,
    LevelTooLow,
    TooLarge,
    Possible(DerivedCommand),
}

impl Switch {
    fn of(shared: &Shared<Store>) -> Switch {
        let store = &shared.look().machine;
        match store.fast_hash_op() {
            None => Switch::Chosen,
            Some(_) if store.level() < LEVEL_FLOOR => Switch::LevelTooLow,
            Some(_) if store.memory_bytes() - store.reserved_bytes() > SMALL_BYTES_MAX => Switch::TooLarge,
            Some(op) => Switch::Possible(command_of(&op)),
        }
    }
}

async fn switch_if_new(shared: Arc<Shared<Store>>, core: CoreSender) {
    // A node has its cluster before it has a leader. The sender is part of `shared`, so the wait
    // cannot fail.
    drop(shared.core.subscribe().wait_for(|view| view.leader.is_some()).await);
    if shared.has_bootstrapped.load(Ordering::Acquire) {
        switch_if_small(shared, core).await;
    }
}

async fn switch_if_small(shared: Arc<Shared<Store>>, core: CoreSender) {
    let mut moved = shared.moved.subscribe();
    loop {
        let view = shared.core.borrow().clone();
        let is_current = view.leader.is_some() && shared.applied() >= view.leader_committed;
        match Switch::of(&shared) {
            Switch::Chosen => return,
            Switch::TooLarge if is_current => {
                return warn!(
                    "this cluster has the slower state hash of earlier releases, with which some writes to hashes \
                     take many times as long; see kv-node rehash"
                );
            }
            Switch::Possible(_) if view.role == Role::Leader => {
                let is_forming = shared.is_forming.load(Ordering::Acquire);
                if !is_forming && switch_as_leader(&shared, &core).await.is_some() {
                    sleep(RETRY_PAUSE).await;
                }
            }
            // The sender is part of `shared`, so this cannot fail.
            _ => drop(moved.changed().await),
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Returns `None` if it has appended nothing. With the end of the log locked, no other write can
/// choose a function or grow the store between the check and the switch.
async fn switch_as_leader(shared: &Arc<Shared<Store>>, core: &CoreSender) -> Option<()> {
    let (lock, granted) = LockRequest::send(core, HOLD_TIME_MAX, None);
    granted.await.ok()?;
    let Switch::Possible(command) = Switch::of(shared) else { return None };
    lock.append(shared, vec![command]).await.ok().map(drop)
}

/// The store of a node, for as long as the node runs.
struct RunningStore(Arc<Shared<Store>>);

impl Compactable for RunningStore {
    fn data_bytes(&self) -> u64 {
        self.0.look().machine.memory_bytes_by(MemoryFormula::V2)
    }

    fn compact(&self, position: u64, bytes: u32) -> Option<u64> {
        // A writer that waits holds up the readers.
        match self.0.state.try_write_for(Duration::from_millis(1)) {
            Some(_) if self.0.lifecycle.is(Stage::Poisoned) => None,
            Some(mut state) => state.machine.compact(position, bytes),
            None => Some(position),
        }
    }
}

async fn defragment(shared: Arc<Shared<Store>>) {
    let store: Arc<dyn Compactable> = Arc::new(RunningStore(shared));
    match defrag::register(Arc::downgrade(&store)) {
        Ok(()) => std::future::pending().await,
        Err(error) => warn!(%error, "could not start a thread; this node does not defragment its memory"),
    }
}
