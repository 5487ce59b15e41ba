//! The course of a run: the setup, clients under faults, and a last read of everything.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cells::CellCommand;
use crate::clients::{self, Client};
use crate::history::Operation;
use crate::network::within;
use crate::requests::{Command, Form, Key, Limit, Outcome, Request};
use crate::resp::Value;
use crate::scene::{Disturbance, Phase, Route, Scene};
use crate::shards::mover;

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Plays a run, and returns its last reads. If it `evicts`, the memory limit removes keys
/// with a TTL.
pub(crate) async fn play(scene: Arc<Scene>, evicts: bool) -> Vec<Operation> {
    tokio::spawn(Arc::clone(&scene.proxy).run());
    set_up(&scene, evicts).await;

    scene.phase.send_replace(Phase::Faults);
    scene.plan(within(scene.settings.faults_for), Disturbance::Upgrade);
    let mut tasks: JoinSet<()> = (0..scene.settings.clients).map(|n| clients::run(Arc::clone(&scene), n)).collect();
    // The model has one memory limit and one set of users, and shards change theirs one by one.
    if scene.layout.is_sharded() {
        tasks.spawn(mover::run(Arc::clone(&scene)));
    } else if scene.settings.noise {
        tasks.spawn(operate(Arc::clone(&scene)));
    }
    sleep(scene.settings.faults_for).await;

    scene.phase.send_replace(Phase::Calm);
    while tasks.len() > scene.waiting_count.load(Relaxed) as usize {
        let _ = timeout(RETRY_PAUSE, tasks.join_next()).await;
    }
    let last = read_all(&scene).await;

    scene.phase.send_replace(Phase::Read);
    tasks.join_all().await;
    count_evictions(&scene).await;
    for node in 0..scene.layout.nodes_count() {
        await_departures(&scene, node).await;
    }
    last
}

/// Reads all keys, with one transaction for each slot.
async fn read_all(scene: &Arc<Scene>) -> Vec<Operation> {
    let mut commands = Key::ALL.map(Command::Get).to_vec();
    commands.extend([Command::ListQueue, Command::ListEntries, Command::CountPending]);
    commands.extend([CellCommand::Get, CellCommand::GetTtl, CellCommand::GetFields].map(Command::Cell));
    let stays = |command: &mut Command| scene.layout.is_sharded() && command.key() == Some(Key::Guarded);
    let staying: Vec<_> = commands.extract_if(.., stays).collect();

    let mut reads = Vec::new();
    for commands in [commands, staying].into_iter().filter(|commands| !commands.is_empty()) {
        reads.push(insist(scene, Request { form: Form::Transaction, commands }).await);
    }
    reads
}

async fn set_up(scene: &Scene, evicts: bool) {
    // Until then, a shard would keep a change of the users to itself.
    if scene.layout.is_sharded() {
        await_shards(scene).await;
    }

    let mut lines = vec![
        "ACL SETUSER app on >secret +@all &* ~free:* ~guarded".to_owned(),
        "CONFIG SET maxmemory 64mb".to_owned(),
        format!("CONFIG SET maxmemory-policy {}", if evicts { "volatile-lru" } else { "noeviction" }),
        "XGROUP CREATE free:stream workers 0 MKSTREAM".to_owned(),
    ];
    lines.extend(Key::ALL.map(|key| format!("SETRANGE {} {} ,", key.name(), key.first_bytes() - 1)));
    for line in lines {
        while !succeeds(scene, scene.any_node(), &scene.layout.tagged(&line), |_| true).await {
            sleep(RETRY_PAUSE).await;
        }
    }
    await_proxy(scene).await;
}

/// Returns when each node knows a leader for every slot.
pub(crate) async fn await_shards(scene: &Scene) {
    let is_complete = |info: &Value| info.texts().concat().contains("cluster_slots_ok:16384");
    for node in 0..scene.layout.nodes_count() {
        while !succeeds(scene, Route::Node(node), "CLUSTER INFO", is_complete).await {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns when the proxy has found a leader that serves.
pub(crate) async fn await_proxy(scene: &Scene) {
    while !succeeds(scene, Route::Proxy, "DBSIZE", |_| true).await {
        sleep(RETRY_PAUSE).await;
    }
}

/// Whether a request on a new connection gets a reply that `is_right`.
pub(crate) async fn succeeds(scene: &Scene, route: Route, line: &str, is_right: impl Fn(&Value) -> bool) -> bool {
    match scene.connect(route, "operator").ask(line).await {
        Ok(Value::Error(error)) => error.starts_with("BUSYGROUP"),
        reply => reply.is_ok_and(|reply| is_right(&reply)),
    }
}

/// Now and then lowers a memory limit or takes a permission away, for a moment.
async fn operate(scene: Arc<Scene>) {
    while scene.phase() == Phase::Faults {
        sleep(within(Duration::from_secs(1))).await;
        // Databases have limits only once the cluster is upgraded.
        let limit = if scene.settings.versions || fastrand::bool() { Limit::OfCluster } else { Limit::OfDatabase };
        let changes_limit = fastrand::bool();
        let change = |is_on| if changes_limit { Command::SetFull(is_on, limit) } else { Command::SetDenied(is_on) };
        insist(&scene, Request::plain(change(true))).await;
        sleep(within(Duration::from_millis(150))).await;
        insist(&scene, Request::plain(change(false))).await;
    }
}

/// Sends a request of the operator to random nodes, until one has run it.
async fn insist(scene: &Arc<Scene>, request: Request) -> Operation {
    loop {
        let mut operator = Client::connect(scene, "operator", scene.any_node()).await;
        // Each change whose outcome is unknown doubles the orders to try, so it looks first.
        if operator.set("DBSIZE").await.is_ok()
            && let Ok(operation) = operator.exchange(vec![request.clone()]).await
            && matches!(operation.outcome, Outcome::Replies(_))
        {
            return operation;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Counts the run if a node has evicted a key since its start.
async fn count_evictions(scene: &Scene) {
    let has_evicted = |info: &Value| !info.texts().concat().lines().any(|line| line == "evicted_keys:0");
    if succeeds(scene, Route::Proxy, "INFO stats", has_evicted).await {
        scene.count("evicting_runs");
    }
}

/// Waits until a node has ended the sessions of all clients that have left.
async fn await_departures(scene: &Scene, node: usize) {
    let is_alone = |list: &Value| list.texts().concat().lines().count() == 1;
    while !succeeds(scene, Route::Node(node), "CLIENT LIST", is_alone).await {
        sleep(RETRY_PAUSE).await;
    }
}
