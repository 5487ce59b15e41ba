//! Gives a setting its first value, without overwriting one that a client sets at the same moment.
//!
//! No op sets a value only if there is none. So the leader checks and writes while it has locked
//! the end of the log.
//!
//! ```text
//! call := 20  op            answer := is settled:u8
//! ```

use std::time::Duration;

use bytes::Bytes;
use kv_node_archive::lineage;
use kv_repl::unstable::{Derived, DerivedCommand, ReplicaExt};
use kv_repl::{Consistency, Replica};
use kv_store::integrity::HASH_FUNCTION_SETTING;
use kv_store::unstable::OpExt;
use kv_store::{Op, Outcome, Store};
use tokio::time::sleep;

use super::Replication;
use crate::node::calls;
use crate::node::startup::empty_start;
use crate::replication::backend::Backend;

/// The setting that ends the bootstrap. After it, only the hash function and the settings of an
/// empty start or a rollback still get first values.
pub(crate) const BOOTSTRAPPED: &[u8] = b"bootstrapped";
/// How often a node tries to apply a setting. Each time it waits for a leader.
const ATTEMPTS_COUNT_MAX: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long other writes wait for the leader's check at most.
pub(crate) const HOLD_TIME_MAX: Duration = Duration::from_millis(100);

pub(crate) fn setting<'a>(name: &'a [u8], value: &'a str) -> Op<'a> {
    Op::SetSetting { name, value: Some(value.as_bytes()), is_rule: false }
}

/// Applies `SetMemoryLimit` or `SetSetting`, unless there is a value. Returns `false` if it has
/// given up.
pub(crate) async fn set_if_unset(replica: &Replica<Store>, op: &Op<'_>) -> bool {
    let call = Bytes::from([vec![calls::FIRST_VALUE], op.encode().expect("within all limits")].concat());
    for attempt in 1..=ATTEMPTS_COUNT_MAX {
        let command = match replica.read(Consistency::Linearizable, |store| command_for(store, op)).await {
            Ok(None) => return true,
            Ok(Some(command)) => command,
            Err(_) => continue,
        };
        let is_settled = match Backend::call_leader(replica, Box::new(|| call.clone())).await.as_deref() {
            Ok([is_settled]) => *is_settled == 1,
            Err(_) if attempt < ATTEMPTS_COUNT_MAX => set_as_leader(replica, op).await,
            // The leader is a program that takes no such calls.
            _ => replica.write(command).await == Ok(Outcome::Done),
        };
        if is_settled {
            return true;
        }
        sleep(RETRY_PAUSE).await;
    }
    false
}

impl Replication {
    pub(crate) async fn answer_about_first_value(&self, op: &[u8]) -> Bytes {
        let is_settled = match (self.backend.replica(), Op::decode(op)) {
            (Some(replica), Ok(op)) => set_as_leader(replica, &op).await,
            _ => false,
        };
        vec![u8::from(is_settled)].into()
    }
}

/// Returns whether the setting certainly has a value now.
async fn set_as_leader(replica: &Replica<Store>, op: &Op<'_>) -> bool {
    let Ok(lock) = replica.lock_log(HOLD_TIME_MAX).await else { return false };
    let Some(command) = replica.local(|store, _| command_for(store, op)) else { return true };
    matches!(lock.append(vec![DerivedCommand::new(command)]).await[..], [Derived::Executed(Outcome::Done)])
}

/// `None` if there is nothing to set.
fn command_for(store: &Store, op: &Op<'_>) -> Option<Bytes> {
    let is_new = store.setting(BOOTSTRAPPED).is_none();
    let is_unset = match op {
        Op::SetSetting { name, is_rule: false, .. } => {
            let is_set_later = *name == HASH_FUNCTION_SETTING
                || [empty_start::LATER_PREFIX, lineage::PREFIX.as_bytes()]
                    .iter()
                    .any(|prefix| name.starts_with(prefix));
            (is_new || is_set_later) && store.setting(name).is_none()
        }
        Op::SetMemoryLimit { .. } => is_new && store.memory_limit_bytes().is_none(),
        _ => false,
    };
    is_unset.then(|| under_rules_of(store, op))
}

/// Encodes a small op for the entry that follows this state.
pub(crate) fn under_rules_of(store: &Store, op: &Op<'_>) -> Bytes {
    op.clone().under_rules(store.rules()).encode().expect("within all limits").into()
}

#[cfg(test)]
mod tests {
    use kv_repl::ReplicaConfig;
    use kv_repl::transport::memory::MemoryNetwork;

    use super::*;

    #[tokio::test]
    async fn a_simultaneous_change_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ReplicaConfig::new(1, dir.path(), [(1, "1")]);
        config.log_segment_bytes = 1 << 20;
        let replica = Replica::<Store>::open(config, MemoryNetwork::new().transport("1")).await.unwrap();
        let set = |bytes| replica.write(Bytes::from(Op::SetMemoryLimit { bytes }.encode().unwrap()));
        let limit = || replica.local(|store, _| store.memory_limit_bytes());
        let first = Op::SetMemoryLimit { bytes: Some(1) };
        assert!(set_if_unset(&replica, &first).await);
        assert_eq!(limit(), Some(1));
        for yields_count in 0..10 {
            set(None).await.unwrap();
            let client = async {
                for _ in 0..yields_count {
                    tokio::task::yield_now().await;
                }
                set(Some(2)).await
            };
            assert_eq!(tokio::join!(set_if_unset(&replica, &first), client), (true, Ok(Outcome::Done)));
            assert_eq!(limit(), Some(2), "{yields_count}");
        }

        // After the bootstrap, even a value that a client has removed stays so.
        replica.wait_ready(Duration::from_secs(60)).await.unwrap();
        assert!(set_if_unset(&replica, &setting(BOOTSTRAPPED, "")).await);
        set(None).await.unwrap();
        assert!(set_as_leader(&replica, &first).await);
        assert_eq!(limit(), None);
    }
}
