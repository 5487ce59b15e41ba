//! The clusters whose successor an operator has declared this one. Their proxies then follow it.
//!
//! ```text
//! setting `predecessors` := id of this cluster  (" "  id of a predecessor)...        latest first
//! ```
//!
//! A recovery keeps all settings. The first id makes sure that it does not inherit a declaration:
//! a drill must not attract the proxies of its original's predecessor.

use std::iter::once;

use kv_node_proxy::frame::CLUSTER_DIGITS;
use kv_repl::{Consistency, Replica};
use kv_store::{ReadView, Store};

use crate::replication::first_values::{setting, under_rules_of};

const SETTING: &[u8] = b"predecessors";
/// Beyond this, the earliest declaration is forgotten.
const PREDECESSORS_COUNT_MAX: usize = 16;
/// A write fails if the store's rules have just changed.
const ATTEMPTS_COUNT_MAX: usize = 10;

/// The digits by which proxies know a cluster, if `id` is its id or at least that part of it.
pub(crate) fn short_id(id: &[u8]) -> Option<String> {
    let digits = id.get(..CLUSTER_DIGITS).filter(|_| id.iter().all(u8::is_ascii_hexdigit))?;
    Some(String::from_utf8_lossy(digits).to_ascii_lowercase())
}

/// The declared predecessors of the cluster with the short id `own`.
pub(crate) fn predecessors(state: &ReadView, own: &str) -> Vec<String> {
    let text = state.setting(SETTING).and_then(|text| str::from_utf8(text).ok()).unwrap_or_default();
    let mut ids = text.split(' ');
    if ids.next() == Some(own) { ids.map(str::to_owned).collect() } else { Vec::new() }
}

/// Adds a predecessor. Returns `false` if that may not be stored.
pub(crate) async fn declare(replica: &Replica<Store>, own: &str, predecessor: &str) -> bool {
    let command_for = |store: &Store| {
        let earlier = predecessors(store, own);
        if earlier.iter().any(|id| id == predecessor) {
            return None;
        }
        let latest = once(predecessor).chain(earlier.iter().map(String::as_str)).take(PREDECESSORS_COUNT_MAX);
        let ids: Vec<&str> = once(own).chain(latest).collect();
        Some(under_rules_of(store, &setting(SETTING, &ids.join(" "))))
    };

    for _ in 0..ATTEMPTS_COUNT_MAX {
        match replica.read(Consistency::Linearizable, command_for).await {
            Ok(None) => return true,
            // The next read shows whether it has taken effect.
            Ok(Some(command)) => drop(replica.write(command).await),
            Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use kv_repl::ReplicaConfig;
    use kv_repl::transport::memory::MemoryNetwork;

    use super::*;

    #[tokio::test]
    async fn declarations_add_up_and_a_recovered_cluster_inherits_none() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ReplicaConfig::new(1, dir.path(), [(1, "1")]);
        config.log_segment_bytes = 1 << 20;
        let replica = Replica::<Store>::open(config, MemoryNetwork::new().transport("1")).await.unwrap();
        replica.wait_ready(std::time::Duration::from_secs(60)).await.unwrap();
        let declared = |own| replica.local(|store, _| predecessors(store, own));

        for predecessor in ["first", "second", "first"] {
            assert!(declare(&replica, "third", predecessor).await);
        }
        assert_eq!(declared("third"), ["second", "first"]);
        assert!(declared("recovered").is_empty());

        assert!(declare(&replica, "recovered", "third").await);
        assert_eq!(declared("recovered"), ["third"]);
    }
}
