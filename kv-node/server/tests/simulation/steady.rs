//! A cluster without random faults or delays, for tests that need one exact course of events.

use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::Settings;

use crate::NODES_COUNT;
use crate::layout::Layout;
use crate::run::{begin, on_own_thread};
use crate::scenario::{await_proxy, await_shards, succeeds};
use crate::scene::{Route, Scene};

pub(crate) const SYNC: Duration = Duration::from_millis(2);
/// A client can resume during such a sync.
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(50);
/// A delay of messages that is nothing beside a sync.
pub(crate) const NEAR: Duration = Duration::from_micros(5);

#[derive(Clone, Copy)]
pub(crate) struct Routes {
    pub(crate) leader: Route,
    pub(crate) follower: Route,
}

/// Runs clients on a cluster whose messages take this `delay`.
pub(crate) fn play<F>(delay: Duration, clients: impl FnOnce(Arc<Scene>, Routes) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    play_seed(2, delay, clients)
}

/// The seed chooses the options of the nodes.
pub(crate) fn play_seed<F>(
    seed: u64,
    delay: Duration,
    clients: impl FnOnce(Arc<Scene>, Routes) -> F + Send + 'static,
) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    play_with(seed, Settings::default(), (delay, SYNC), clients)
}

pub(crate) fn play_with_slow_disks<F>(clients: impl FnOnce(Arc<Scene>, Routes) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    play_with(2, Settings::default(), (NEAR, SLOW_SYNC), clients)
}

/// One node has the previous release until the clients plan its upgrade.
pub(crate) fn play_before_upgrade<F>(clients: impl FnOnce(Arc<Scene>, Routes) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut settings = Settings::default();
    settings.versions = true;
    play_with(2, settings, (NEAR, SYNC), clients)
}

/// Runs clients on two shards. With an odd seed, the clocks of the second one are ahead.
pub(crate) fn play_on_shards<F>(seed: u64, clients: impl FnOnce(Arc<Scene>) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    on_own_thread(move || {
        let (scene, mut world) = begin(seed, &Settings::default(), Layout::Sharded);
        world.fix_times(NEAR, SYNC);
        world.play(async move {
            tokio::spawn(Arc::clone(&scene.proxy).run());
            await_shards(&scene).await;
            clients(scene).await
        })
    })
}

fn play_with<F>(
    seed: u64,
    settings: Settings,
    (delay, sync): (Duration, Duration),
    clients: impl FnOnce(Arc<Scene>, Routes) -> F + Send + 'static,
) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    on_own_thread(move || {
        let (scene, mut world) = begin(seed, &settings, Layout::Unsharded);
        world.fix_times(delay, sync);
        world.play(async move {
            tokio::spawn(Arc::clone(&scene.proxy).run());
            await_proxy(&scene).await;
            let mut node = 0;
            while !succeeds(&scene, Route::Node(node), "ROLE", |role| role.texts().first() == Some(&"master")).await {
                node = (node + 1) % NODES_COUNT;
            }
            let routes = Routes { leader: Route::Node(node), follower: Route::Node((node + 1) % NODES_COUNT) };
            clients(scene, routes).await
        })
    })
}
