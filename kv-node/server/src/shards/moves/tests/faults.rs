//! When the shards have faults: those of the simulator in spells, and others that aim at moves.

use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::{Cluster, Fault};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::world::{Shard, World};

const SPELL_MS_MAX: u64 = 6000;
/// One in so many faults is a restore.
const RESTORE_ONCE_IN: u64 = 8;
const FAULTS_OF_LEADER: [Fault; 8] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::Isolation,
    Fault::Pause,
    Fault::Transfer,
    Fault::HungDisk,
    Fault::FullDisk,
    Fault::FailedSync,
];

/// Until `end`, spells of the simulator's faults alternate with calm ones of up to `calm_ms_max`.
/// Without those, two shards are rarely both available for as long as a move takes.
pub(super) async fn alternate(world: &World, shard: u64, calm_ms_max: u64, end: Instant) {
    let spells = async {
        loop {
            world.pause(calm_ms_max).await;
            world.with_cluster(shard, Cluster::resume_faults);
            world.pause(SPELL_MS_MAX).await;
            world.with_cluster(shard, Cluster::end_faults);
        }
    };
    let _ = timeout_at(end, spells).await;
    world.with_cluster(shard, Cluster::end_faults);
}

/// Until `end`, harms the leader of a shard while slots are handed over from it or to it.
pub(super) async fn harm(world: &Arc<World>, shard: u64, end: Instant) {
    let is_handing_over = |source: &Shard| {
        let own = &source.ownership;
        own.paused().and(own.outgoing.as_ref()).is_some_and(|outgoing| [own.shard, outgoing.to].contains(&shard))
    };
    loop {
        let _ = timeout_at(end, world.pause(8000)).await;
        while Instant::now() < end && !world.state.lock().shards.iter().any(is_handing_over) {
            world.pause(5).await;
        }
        world.pause(20).await;
        if Instant::now() >= end {
            return;
        }
        if world.below(RESTORE_ONCE_IN) == 0 {
            restore(world, shard).await;
        } else if let Some(leader) = world.leader(shard) {
            let fault = FAULTS_OF_LEADER[world.below(FAULTS_OF_LEADER.len() as u64) as usize];
            leader.with(|cluster, process| cluster.inject(process, fault));
        }
    }
}

/// What moves see of a restore from the newest state: all processes end, and the next ones have
/// another cluster id.
async fn restore(world: &Arc<World>, shard: u64) {
    let node = world.nodes(shard).pop().filter(|node| node.with(|cluster, _| cluster.takes_faults()));
    let Some(node) = node else { return };
    node.with(|cluster, process| cluster.inject(process, Fault::TotalPowerLoss));
    world.with(shard, |shard| shard.is_being_restored = true);
    // After a read, no write of an earlier process can take effect any more.
    let begin_read = |shard: &mut Shard| {
        let leader = shard.cluster.processes().find(|process| shard.cluster.is_leader(*process))?;
        Some(shard.cluster.barrier(leader))
    };
    loop {
        sleep(Duration::from_millis(20)).await;
        let Some(read) = world.with(shard, begin_read) else { continue };
        if timeout(Duration::from_millis(200), read).await == Ok(true) {
            break;
        }
    }
    world.with(shard, |shard| {
        (shard.restores_count, shard.is_being_restored) = (shard.restores_count + 1, false);
        shard.note_served();
    });
    world.state.lock().counts.restores += 1;
}
