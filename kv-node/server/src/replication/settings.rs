//! The settings that all nodes have together, and that a backup keeps.

use std::time::Duration;

use kv_node_resp::parse_integer;
use kv_store::journal::NOTICES_SETTING;
use kv_store::memory::{EVICTION_SETTING, MEMORY_FORMULA_SETTING};
use kv_store::unstable::SLOTS_SETTING;
use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
use kv_store::{Op, ReadView};

use super::Replication;

/// The name of the script timeout, in the store and in `CONFIG`. It overrides the flag of each
/// node.
pub const SCRIPT_TIMEOUT: &str = "script-timeout-ms";
/// Longer timeouts are refused.
pub(crate) const SCRIPT_TIMEOUT_MS_MAX: i64 = i32::MAX as i64;

/// The name of the time after which idle clients are disconnected, in seconds.
pub const IDLE_TIMEOUT: &str = "timeout";

/// An empty setting that only backups have. It says that the cluster had no users, which tells its
/// backup from one whose users were left out.
pub const NO_USERS_MARK: &[u8] = b"no-users";

/// Protected mode is not among them, because a restored cluster begins closed. Nor are the users,
/// which a backup or a restore can leave out.
pub const KEPT: [&[u8]; 7] = [
    EVICTION_SETTING,
    SPACE_LIMITS_SETTING.as_bytes(),
    MEMORY_FORMULA_SETTING,
    NOTICES_SETTING,
    SCRIPT_TIMEOUT.as_bytes(),
    IDLE_TIMEOUT.as_bytes(),
    SLOTS_SETTING,
];

/// Orders ops that change settings one after the other, so that no state between them evicts a key
/// that both the old and the new settings keep. So the policies precede the limit, and nothing is
/// evicted by the cluster's old policy once a database has lost its own.
pub(crate) fn in_safe_order(mut ops: Vec<Op<'_>>) -> Vec<Op<'_>> {
    let policies = [SPACE_LIMITS_SETTING.as_bytes(), EVICTION_SETTING];
    let sets = |op: &Op<'_>, wanted: &[u8]| matches!(op, Op::SetSetting { name, .. } if *name == wanted);
    ops.sort_by_key(|op| policies.iter().position(|name| sets(op, name)).unwrap_or(policies.len()));

    if policies.iter().all(|name| ops.iter().any(|op| sets(op, name))) {
        ops.insert(0, Op::SetSetting { name: EVICTION_SETTING, value: None, is_rule: false });
    }
    ops
}

impl Replication {
    /// How long a script may run, as far as this node knows.
    pub(crate) fn script_time_max(&self) -> Duration {
        self.backend.with_state(|state| self.script_time_max_in(state))
    }

    pub(crate) fn idle_time_max(&self) -> Option<Duration> {
        let seconds = self.backend.with_state(|state| parse_integer(state.setting(IDLE_TIMEOUT.as_bytes())?));
        seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs()))
    }

    pub(crate) fn script_time_max_in(&self, state: &ReadView) -> Duration {
        let set_ms = state.setting(SCRIPT_TIMEOUT.as_bytes()).and_then(|text| parse_integer(text));
        let set_ms = set_ms.filter(|ms| (1..=SCRIPT_TIMEOUT_MS_MAX).contains(ms));
        set_ms.map_or(self.script_time_default, |ms| Duration::from_millis(ms.unsigned_abs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::first_values::setting;

    #[test]
    fn nothing_evicts_while_both_kinds_of_policies_change() {
        let limit = Op::SetMemoryLimit { bytes: Some(1) };
        let policy = setting(EVICTION_SETTING, "volatile-lru");
        let databases = setting(SPACE_LIMITS_SETTING.as_bytes(), "");
        let no_policy = Op::SetSetting { name: EVICTION_SETTING, value: None, is_rule: false };

        assert_eq!(in_safe_order(vec![limit.clone(), policy.clone()]), [policy.clone(), limit.clone()]);
        let all = vec![limit.clone(), policy.clone(), databases.clone()];
        assert_eq!(in_safe_order(all), [no_policy, databases, policy, limit]);
    }
}
