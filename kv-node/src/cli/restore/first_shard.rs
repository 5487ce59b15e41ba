//! Makes shard 1 of a state that was saved before `kv-node shard enable`.

use kv_node_util::hex::hex;
use kv_repl::BoxError;
use kv_server::unstable::ownership::Ownership;
use kv_store::unstable::{LEVEL_FLOOR, StoreExt};
use kv_store::{Outcome, Store};

use crate::cli::backup::{Contents, SavedShard};

/// Gives the state of an unsharded cluster the roster that `shard enable` has given or would give
/// that cluster. So its later shards recognize it, and other clusters do not. `wanted` is
/// `--shard`.
pub(super) fn convert(store: &mut Store, contents: &mut Contents, wanted: Option<u64>) -> Result<(), BoxError> {
    let raft = hex(&contents.summary.cluster);
    let restored = match Ownership::of(store) {
        None if wanted == Some(1) => None,
        // An unsharded cluster that was restored from an undivided shard still has that one's
        // roster.
        Some(own)
            if own.is_undivided && own.confirmed_by.as_ref() != Some(&raft) && wanted.unwrap_or(own.shard) == 1 =>
        {
            own.roster
        }
        _ => return Ok(()),
    };

    store.set_level(store.level().max(LEVEL_FLOOR));
    store.ignore_rules();
    let op = Ownership::undivided(raft, restored).to_op();
    if store.apply(contents.summary.last.index, store.clock_ms(), &op) != Outcome::Done {
        return Err("the users and settings exceed their total size limit".into());
    }
    contents.shard = SavedShard::of(store);
    Ok(())
}
