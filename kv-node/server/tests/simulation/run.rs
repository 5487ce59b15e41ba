//! One run, from its seed to its verdict.

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::{Fault, Settings, traced};
use kv_server::unstable::planted::{Mistake, PLANTED};
use tracing::Level;

use crate::cells::Tolerance;
use crate::facts::Facts;
use crate::history::History;
use crate::layout::Layout;
use crate::model::Model;
use crate::requests::{Command, Form, Outcome};
use crate::scene::Scene;
use crate::shards::refusals::has_failed_watch;
use crate::world::World;
use crate::{order, scenario, system};

/// Lua needs this much, as on the executor's own thread.
const STACK_BYTES: usize = 64 << 20;

/// With this seed and every seventh one after it, the nodes keep few outcomes.
pub(crate) const FEW_OUTCOMES_SEED: u64 = 4;

/// What has happened in a run, by name.
pub(crate) type Counts = BTreeMap<String, u64>;

/// Runs a seed on a new thread. It must be the first run of its process, because tokio seeds each
/// runtime from a counter of the process.
///
/// # Panics
///
/// If a check fails.
pub(crate) fn run(
    seed: u64,
    settings: Settings,
    layout: Layout,
    mistake: Option<Mistake>,
    trace: Option<impl Write + Send + 'static>,
) -> Counts {
    on_own_thread(move || {
        PLANTED.set(mistake);
        match trace {
            Some(trace) => traced(Level::TRACE, trace, || simulate(seed, &settings, layout)),
            None => simulate(seed, &settings, layout),
        }
    })
}

/// Only the thread of a simulation has its clock.
pub(crate) fn on_own_thread<T: Send + 'static>(simulate: impl FnOnce() -> T + Send + 'static) -> T {
    let running = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulate);
    running.expect("a thread").join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Starts the clock and the clusters.
pub(crate) fn begin(seed: u64, settings: &Settings, layout: Layout) -> (Arc<Scene>, World) {
    system::set_time(Duration::ZERO);
    system::seed(seed);
    let _ = RandomState::new();
    let clusters = World::clusters(seed, settings, layout);
    // A directory has taken more random numbers if another run of this seed had the same name.
    system::seed(seed);

    let scene = Scene::new(settings, layout, seed % 7 == FEW_OUTCOMES_SEED);
    (Arc::clone(&scene), World::new(clusters, scene, seed % 2 == 1))
}

fn simulate(seed: u64, settings: &Settings, layout: Layout) -> Counts {
    let (scene, mut world) = begin(seed, settings, layout);
    let evicts = seed % 4 >= 2;
    let last = world.play(scenario::play(Arc::clone(&scene), evicts));

    let history = scene.history.lock();
    let facts = Facts::of(&history, &last);
    let early = world.time_tolerance();
    let has_faults = Fault::ALL.iter().any(|fault| !settings.without.contains(fault));
    let tolerance = Tolerance { early, late: if has_faults { Duration::MAX } else { early } };
    let model = Model { history: &history, facts: &facts, parks_pops: world.is_drop_in, evicts, tolerance };
    let positions_count = order::search(&model)
        .unwrap_or_else(|attempt| panic!("no order of the requests explains the replies\n{attempt}"));

    assert_eq!(world.buffered_bytes(), 0, "the buffers of clients that have left still count");
    let logged_count = world.logged.check(&history);
    world.finish();

    let mut counts = count(&history);
    counts.insert("positions".to_owned(), positions_count as u64);
    counts.insert("logged_reads".to_owned(), logged_count as u64);
    counts.extend(scene.counts());
    counts.insert("simulated_ms".to_owned(), system::now().as_millis() as u64);
    counts.insert("transcript".to_owned(), scene.network.transcript());
    counts
}

/// Counts what shows that a run has tested something.
fn count(history: &History) -> Counts {
    let mut counts = Counts::new();
    let mut add = |name: &str, count: usize| *counts.entry(name.to_owned()).or_default() += count as u64;
    add("messages", history.subscriptions.iter().map(|subscription| subscription.messages.len()).sum());
    add("cached", history.cached.len());

    for connection in &history.connections {
        let mut is_watching = false;
        for operation in &connection.operations {
            let name = match operation.outcome {
                Outcome::Replies(_) if connection.is_proxied => "proxied",
                Outcome::Replies(_) => "direct",
                Outcome::Denied => "denied",
                Outcome::Full => "full",
                Outcome::Aborted => "aborted",
                Outcome::Refused(_) => "refused",
                Outcome::Unordered => "unordered",
                Outcome::Unknown => "unknown",
            };
            add(name, 1);

            is_watching |= matches!(operation.request.commands[0], Command::Watch { .. });
            let was_watching = operation.request.form == Form::Transaction && std::mem::take(&mut is_watching);
            assert!(was_watching || name != "aborted", "a transaction without WATCH was aborted\n{operation}");
            assert!(was_watching || !has_failed_watch(operation), "a WATCH that was not sent has failed\n{operation}");
            add("watched", usize::from(was_watching && matches!(operation.outcome, Outcome::Replies(_))));
        }
    }
    counts
}
