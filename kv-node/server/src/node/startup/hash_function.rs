//! Switches a cluster to the faster function of its state hash.
//!
//! The entry that does so pauses all requests while every node reads all its data. So only a small
//! store switches by itself: see [`kv_repl::ReplicaConfig::rehashes_existing_store`].

use std::time::{Duration, Instant};

use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
use kv_store::{Op, Space, Store};

use crate::replication::first_values::setting;

/// The estimate times the audit of so many slices of each space, of at most this size in all.
const SLICES_COUNT: u64 = 16;
const SAMPLE_BYTES: u64 = 16 << 20;
/// The switch verifies the old sums as an audit does, and also builds the trees and the new sums.
const SWITCH_PER_AUDIT: f64 = 1.6;

/// The op that chooses the faster function.
pub(crate) fn op() -> Op<'static> {
    setting(HASH_FUNCTION_SETTING, HashFunction::Highway.name())
}

/// How long the switch takes on this machine, judging by samples from all over the store.
pub(crate) fn estimate_pause(store: &Store) -> Duration {
    let total_bytes = store.data_bytes();
    let spaces: Vec<(Space, u64)> = store.spaces().map(|(space, digest)| (space, digest.count)).collect();
    let slice_bytes = SAMPLE_BYTES / SLICES_COUNT / spaces.len().max(1) as u64;
    let started = Instant::now();
    let mut sampled_bytes = 0;
    for (space, count) in spaces {
        let view = store.space(space);
        let slices_count = SLICES_COUNT.min(count);
        for (from, _) in (0..slices_count).filter_map(|slice| view.nth(slice * count / slices_count)) {
            sampled_bytes += store.audit_slice_in(space, from, slice_bytes).map_or(0, |slice| slice.bytes);
        }
    }
    started.elapsed().mul_f64(SWITCH_PER_AUDIT * total_bytes as f64 / sampled_bytes.max(1) as f64)
}
