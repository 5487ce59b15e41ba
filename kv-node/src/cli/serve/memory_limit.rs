//! `--max-memory`: the memory limit that a cluster begins with.

use bytes::Bytes;
use futures::StreamExt;
use kv_repl::{Consistency, ReadError, Replica, StatusSummary};
use kv_store::{Index, Op, Outcome, Store};
use tracing::{info, warn};

/// How often the founders try to set the limit. Each time they wait for a leader.
const ATTEMPTS_COUNT_MAX: usize = 10;

/// Sets the memory limit of a new cluster when it has a leader. The limit of an older one stays.
pub(crate) async fn set_first_limit(replica: Replica<Store>, bytes: u64) {
    let has_leader = |summary: &StatusSummary| std::future::ready(summary.leader.is_some());
    if replica.watch().filter(has_leader).boxed().next().await.is_none() {
        return;
    }
    if !replica.has_founded() {
        info!("--max-memory has no effect: it applies at bootstrap only. Use CONFIG SET maxmemory");
        return;
    }
    let op = Op::SetMemoryLimit { bytes: Some(bytes) }.encode().expect("within all limits");
    for _ in 0..ATTEMPTS_COUNT_MAX {
        // Another founder, or a client, may have been faster.
        let state = |store: &Store| (store.memory_limit_bytes(), store.rules());
        let command = match replica.read(Consistency::Linearizable, state).await {
            Ok((Some(_), _)) | Err(ReadError::Stopped) => return,
            Ok((None, Index::ZERO)) => op.clone(),
            // There are users already, and every op has to name them.
            Ok((None, users)) => Op::encode_under(users, &op),
            Err(_) => continue,
        };
        if replica.write(Bytes::from(command)).await == Ok(Outcome::Done) {
            return;
        }
    }
    warn!("could not apply --max-memory: timed out waiting for a leader. Use CONFIG SET maxmemory");
}
