//! Finds keys that look like locks or job queues in databases whose policy can evict them.

use kv_store::memory::EvictionPolicy;
use kv_store::unstable::StoreExt;
use kv_store::{Space, Store};
use serde::{Deserialize, Serialize};

/// How the frameworks of the manual begin the names of such keys, with their default settings.
const PREFIXES: [(&str, &[&str]); 8] = [
    ("Sidekiq", &["queue:"]),
    ("Laravel's queues", &["queues:"]),
    ("BullMQ", &["bull:"]),
    ("Celery", &["_kombu.binding."]),
    ("RQ", &["rq:"]),
    ("Asynq", &["asynq:"]),
    ("Redisson's locks", &["redisson_lock"]),
    ("locks", &["lock:", "locks:", "mutex:", "redlock:", ":1:lock:"]),
];
/// Under a `volatile` policy, so many keys of a prefix are searched for one with a TTL.
const KEYS_COUNT_MAX: usize = 10_000;

/// Keys of one kind that a database may evict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endangered {
    pub database: u32,
    pub policy: String,
    /// Whose keys they seem to be.
    pub owner: String,
    /// The beginning of their names.
    pub prefix: String,
}

/// A policy counts also without a limit, because one `CONFIG SET` would make it evict.
pub(super) fn find(store: &Store) -> Vec<Endangered> {
    let mut found = Vec::new();
    for (space, _) in store.spaces().filter(|(space, _)| *space != Space::SYSTEM) {
        let policy = store.eviction_policy_of(space);
        if policy == EvictionPolicy::NoEviction {
            continue;
        }

        let database = store.space(space);
        let has_victim = |prefix: &&&str| {
            let mut keys = database.prefix(prefix.as_bytes()).take(KEYS_COUNT_MAX);
            keys.any(|(_, stored)| !policy.is_volatile() || stored.deadline_ms.is_some())
        };
        for (owner, prefixes) in PREFIXES {
            found.extend(prefixes.iter().find(has_victim).map(|prefix| Endangered {
                database: space.get(),
                policy: policy.name().to_owned(),
                owner: owner.to_owned(),
                prefix: (*prefix).to_owned(),
            }));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
    use kv_store::{Condition, Expiry, Index, Op};

    use super::*;
    use crate::replication::first_values::setting;

    #[test]
    fn only_keys_that_their_policy_can_evict_are_endangered() {
        let put = |key: &'static str, deadline| Op::Put {
            key: key.as_bytes(),
            value: b"",
            condition: Condition::Always,
            deadline,
            want_previous: false,
        };
        let keys = [put("queue:mail", Expiry::None), put("lock:order", Expiry::In(9)), put("page:1", Expiry::In(9))];
        let everywhere = (0..3).flat_map(|number| keys.clone().map(|op| op.in_space(Space::new(number))));
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let limits = setting(SPACE_LIMITS_SETTING.as_bytes(), "1=allkeys-lru,2=volatile-lru");
        for (index, op) in (1..).zip(everywhere.chain([limits])) {
            store.apply(Index::new(index), 0, &op.encode().unwrap());
        }

        let found: Vec<_> = find(&store).into_iter().map(|one| format!("{} {}", one.database, one.owner)).collect();
        assert_eq!(found, ["1 Sidekiq", "1 locks", "2 locks"]);
    }
}
