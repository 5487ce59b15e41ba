//! The operator who moves the slot, and the faults that aim at the steps of a move.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::Fault;
use tokio::time::{sleep, timeout};

use super::moving_slot;
use super::owners::Owners;
use crate::history::{Connection, Operation};
use crate::layout::{nodes_of, number_of};
use crate::network::{Cable, within};
use crate::requests::{Command, Key, Outcome};
use crate::resp::Value;
use crate::scenario::{RETRY_PAUSE, succeeds};
use crate::scene::{Disturbance, Phase, Route, Scene};
use crate::system::now;

/// The longest pause between two moves.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// The time from one step of an undisturbed move to the next.
const STEP_TIME: Duration = Duration::from_millis(10);
/// An undisturbed move takes less, so the client of a muted link can resume after it.
const MUTE_TIME_MAX: Duration = Duration::from_millis(400);
/// A leader deletes the copy of a delivered element within this time.
const JUST_POPPED: Duration = Duration::from_millis(500);

/// Moves the slot to the other shard again and again. Returns when the faults are over, and the
/// shards have tidied up.
pub(crate) async fn run(scene: Arc<Scene>) {
    let aiming = tokio::spawn(aim_at_steps(Arc::clone(&scene)));
    sleep(within(PAUSE_MAX)).await;
    while scene.phase() == Phase::Faults {
        move_slot(&scene).await;
        sleep(within(PAUSE_MAX)).await;
    }
    aiming.abort();
    wait_for(&scene, |owners| owners.are_tidy().then_some(())).await;
}

/// Returns when the move has ended.
pub(super) async fn move_slot(scene: &Scene) {
    let source = wait_for(scene, Owners::at_rest).await;
    let target = 1 - source;
    let order = format!("KV.SHARD MOVE {} {}", moving_slot(), number_of(target));
    let has_begun = || scene.owners.borrow().at_rest() != Some(source);

    // An order can take effect although it gets an error, or no reply.
    let mut ordered_at = now();
    while !has_begun() {
        ordered_at = now();
        let ordering = succeeds(scene, any_node_of(source), &order, |_| true);
        if timeout(PAUSE_MAX, ordering).await != Ok(true) {
            sleep(RETRY_PAUSE).await;
        }
    }

    if await_end(scene, source).await == source {
        return scene.count("moves_rolled_back");
    }
    scene.count("moves");
    let time = ordered_at..now();
    let history = scene.history.lock();
    let mut operations = history.connections.iter().flat_map(|connection| &connection.operations);
    if operations.any(|operation| has_written_slot_within(operation, &time)) {
        scene.count("moves_beside_writes");
    }
    if scene.lapses.lock().iter().any(|node| node.forgot_at.max(node.unreachable_at) >= ordered_at) {
        scene.count("moves_beside_outages");
    }
}

/// Returns the shard that has the slot after the move.
async fn await_end(scene: &Scene, source: usize) -> usize {
    loop {
        if let Ok(owner) = timeout(PAUSE_MAX, wait_for(scene, Owners::at_rest)).await {
            return owner;
        }
        if scene.phase() == Phase::Calm && waits_for_gone_client(scene, source).await {
            succeeds(scene, any_node_of(source), "KV.SHARD CANCEL", |_| true).await;
        }
    }
}

/// If a client of the proxy never resumes, an element that it had just popped returns to its queue
/// only after 90 seconds, and a move waits for that. No run is so long.
async fn waits_for_gone_client(scene: &Scene, source: usize) -> bool {
    let may_wait = scene.history.lock().connections.iter().any(has_ended_after_pop);
    let says_so = |status: &Value| status.texts().concat().contains("a blocking pop has not reached its client");
    may_wait && succeeds(scene, any_node_of(source), "KV.SHARD STATUS", says_so).await
}

fn has_ended_after_pop(connection: &Connection) -> bool {
    let Some(last) = connection.operations.last().filter(|_| connection.is_proxied) else { return false };
    let pops = connection.operations.iter().filter(|it| it.request.commands == [Command::BlockingPop]);
    pops.filter(|pop| last.sent_at.saturating_sub(pop.done_by) <= JUST_POPPED).any(|pop| match &pop.outcome {
        Outcome::Replies(replies) => replies[0] != Value::Nil,
        outcome => *outcome == Outcome::Unknown,
    })
}

fn any_node_of(shard: usize) -> Route {
    Route::Node(fastrand::usize(nodes_of(shard)))
}

fn has_written_slot_within(operation: &Operation, time: &Range<Duration>) -> bool {
    matches!(operation.outcome, Outcome::Replies(_))
        && time.contains(&operation.sent_at)
        && operation.steps().any(|(command, _)| matches!(command, Command::Append(key, _) if key != Key::Guarded))
}

pub(super) async fn wait_for<T>(scene: &Scene, find: impl Fn(&Owners) -> Option<T>) -> T {
    let mut owners = scene.owners.subscribe();
    let owners = owners.wait_for(|owners| find(owners).is_some()).await.expect("the scene has the sender");
    find(&owners).expect("it has waited for that")
}

/// Each step of a move changes the ownership of a shard. Faults at random times would seldom meet
/// the few milliseconds of a hand-over.
async fn aim_at_steps(scene: Arc<Scene>) {
    let mut owners = scene.owners.subscribe();
    while owners.changed().await.is_ok() {
        let disturbance = match fastrand::u8(..100) {
            0..15 => {
                tokio::spawn(mute_links(Arc::clone(&scene)));
                continue;
            }
            15..20 => Disturbance::CutBus,
            20..22 => Disturbance::PartitionShards,
            22..26 => Disturbance::AtLeader(Fault::Transfer),
            26 => Disturbance::AtLeader(Fault::Kill),
            27 => Disturbance::AtLeader(Fault::Isolation),
            28 => Disturbance::AtLeader(Fault::Pause),
            _ => continue,
        };
        scene.plan(within(STEP_TIME), disturbance);
    }
}

/// Some links of the proxy lose their replies for a while, and are then cut. So a write can have
/// run on a shard that no longer has its slot when the client resumes.
async fn mute_links(scene: Arc<Scene>) {
    if !scene.settings.noise || scene.phase() != Phase::Faults {
        return;
    }
    let muted: Vec<Cable> = scene.links.lock().extract_if(.., |link| link.is_connected() && fastrand::bool()).collect();
    muted.iter().for_each(Cable::withhold_input);
    sleep(within(MUTE_TIME_MAX)).await;
    muted.iter().for_each(Cable::cut);
}
