//! The steps with which a node stops.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, join, maybe_done, pending};
use kv_node_archive::Archiving;
use kv_repl::Replica;
use kv_repl::unstable::{ReplicaExt, begin_shutdown};
use kv_store::Store;
use tokio::time::timeout;
use tracing::info;

use super::servers::Server;
use super::signals::Signals;

/// How long a leader keeps its role for its last clients. Those of a proxy wait for the next one.
const LEADING_TIME_MAX: Duration = Duration::from_secs(1);
/// A node that stops writes no checkpoint to save less time at its next start.
const REPLAY_TIME_MIN: Duration = Duration::from_millis(100);
/// How long it waits for that checkpoint, and the rate that it expects.
const LAST_CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(5);
const CHECKPOINT_BYTES_PER_SECOND: f64 = 200e6;

/// What is left of a node whose server has been told to stop.
pub(super) struct Ending<'a> {
    pub(super) server: Server,
    /// The shard's work and the rest of the bootstrap. Absent after a failure.
    pub(super) duty: Option<BoxFuture<'a, String>>,
    /// Absent after a failure. The other nodes then archive what this one has confirmed.
    pub(super) archiving: Option<Archiving>,
}

impl Ending<'_> {
    pub(super) async fn run(self, replica: &Replica<Store>, signals: &mut Signals) {
        let ending = async {
            // Clients first, because their last requests still need the replica.
            let serving = stop_serving(self.server, self.archiving.as_ref(), replica);
            // The duty goes on meanwhile: requests may wait for slots that it has frozen, and the
            // archive for the end of the bootstrap.
            tokio::select! {
                () = serving => {}
                never = OptionFuture::from(self.duty).then(|_| pending()) => never,
            }

            spare_replay(replica).await;
            match self.archiving {
                Some(archiving) => archiving.shut_down().await,
                None => replica.shutdown().await,
            }
        };
        tokio::select! {
            () = ending => info!("stopped"),
            () = signals.stop() => info!("stopped immediately after a second signal"),
        }
    }
}

/// Lets the clients finish, and hands over the leadership.
async fn stop_serving(mut server: Server, archiving: Option<&Archiving>, replica: &Replica<Store>) {
    let resumption = OptionFuture::from(archiving.map(Archiving::await_resumption));
    let mut waits = pin!(maybe_done(join(server.end(), resumption)));
    let _ = timeout(LEADING_TIME_MAX, &mut waits).await;
    // An election would interrupt that copy, and no node may be left to make another.
    if !archiving.is_some_and(Archiving::expects_first_copy) {
        join(&mut waits, begin_shutdown(replica)).await;
    }
    waits.await;
}

/// Writes a checkpoint if that is much faster than it would be to apply the log again.
async fn spare_replay(replica: &Replica<Store>) {
    let bytes = replica.local(|store, _| store.memory_bytes());
    let checkpoint_time = Duration::from_secs_f64(bytes as f64 / CHECKPOINT_BYTES_PER_SECOND);
    let is_quick = 2 * checkpoint_time < LAST_CHECKPOINT_TIME_MAX;
    if is_quick
        && replica.replay_time() > REPLAY_TIME_MIN + 2 * checkpoint_time
        && replica.health().obstacle().is_none_or(|obstacle| !obstacle.is_lasting())
    {
        // The log has everything anyway.
        let _ = timeout(LAST_CHECKPOINT_TIME_MAX, replica.checkpoint()).await;
    }
}
