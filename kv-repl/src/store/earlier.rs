//! What serves only a cluster below the newest level: it has a node of an earlier release, or is
//! new and does not know the release of every node yet.

use kv_store::{Expiry, Op};

use super::{ReplicatedStore, StoreError};
use crate::driver::reads::Consistency;

/// Rewrites a transaction that is above the level of the cluster, as far as that is possible.
pub(super) async fn lower(store: &ReplicatedStore, op: &mut Op<'_>) -> Result<(), StoreError> {
    // A node that has just started knows neither the level nor the time.
    store.replica.barrier(Consistency::Linearizable).await?;

    if store.is_below(op.level()) {
        use_absolute_expiry(op, store.replica.latest_clock_ms());
    }
    Ok(())
}

/// Replaces expiry times that count from the time of the entry. Release 0.1.0 does not know them.
fn use_absolute_expiry(op: &mut Op<'_>, now_ms: u64) {
    match op {
        Op::Put { deadline, .. } => {
            if let Expiry::In(after_ms) = *deadline {
                *deadline = Expiry::At(now_ms.saturating_add(after_ms));
            }
        }
        &mut Op::ExpireIn { key, after_ms, condition, want_value } => {
            let deadline = Some(now_ms.saturating_add_signed(after_ms));
            *op = Op::SetDeadline { key, deadline, condition, want_value };
        }
        Op::Transaction { then, .. } => then.iter_mut().for_each(|op| use_absolute_expiry(op, now_ms)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kv_store::{Store, Transaction};

    use super::*;

    #[test]
    fn a_time_to_live_works_before_the_feature_level_rises() {
        let ttl = Duration::from_secs(2);
        let puts = Transaction::new().put(b"k", b"v").put_with_ttl(b"lock", b"", ttl).put(b"later", b"");
        let mut op = puts.expire_in(b"later", ttl).to_op();
        assert_eq!(op.level(), 2);
        use_absolute_expiry(&mut op, 5_000);
        assert_eq!(op.level(), 1);
        let mut store = Store::new([7; 32]);
        store.apply(crate::types::Index::new(1), 5_000, &op.encode().expect("within the limits"));
        let deadline_ms = |key: &str| store.get(key.as_bytes()).map(|stored| stored.deadline_ms);
        assert_eq!(["k", "lock", "later"].map(deadline_ms), [Some(None), Some(Some(7_000)), Some(Some(7_000))]);
    }
}
