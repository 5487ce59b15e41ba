//! The options for settings that all nodes have together. They give a new cluster its first values.
//! Later they count only when they are [edited](super::given_options).

use clap::Args;
use kv_node_util::memory::{available_bytes, cgroup_limit_bytes};
use kv_server::unstable::node::bootstrap;
use kv_server::unstable::pubsub::notifications::{Classes, LETTERS};
use kv_server::unstable::replication::empty_start::Policy;
use kv_store::memory::EvictionPolicy;
use kv_store::unstable::memory::{SpaceLimits, SpaceLimitsError};

use crate::cli::settings::units::bytes;

#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct FirstSettings {
    /// Limit the size of the data. Give a size such as 100mb or 1gb, or 0 for no limit. With auto,
    /// a new cluster takes half of the cgroup's memory limit, if there is one. A changed value
    /// applies once all nodes have it.
    #[arg(long, value_name = "SIZE", default_value = "auto", value_parser = memory_limit)]
    pub(in crate::cli) max_memory: MemoryLimit,
    /// Evict keys by this policy at the memory limit. An example is allkeys-lru. A changed value
    /// applies once all nodes have it.
    #[arg(long, value_name = "POLICY", default_value = "noeviction", value_parser = policy)]
    maxmemory_policy: EvictionPolicy,
    /// Give databases a memory limit or a policy of their own. An example is
    /// 1=256mb:allkeys-lru,2=1gb. A changed value applies once all nodes have it.
    #[arg(long, value_name = "DB=SIZE:POLICY,...", default_value = "", value_parser = database_limits)]
    pub(in crate::cli) maxmemory_databases: SpaceLimits,
    /// Send these classes of keyspace notifications, such as Ex. A changed value applies once all
    /// nodes have it.
    #[arg(long, value_name = "CLASSES", default_value = "", value_parser = classes)]
    notify_keyspace_events: String,
}

/// The value of `--max-memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum MemoryLimit {
    Auto,
    /// 0 stands for no limit.
    Bytes(u64),
}

impl MemoryLimit {
    pub(in crate::cli) fn bytes(self) -> Option<u64> {
        match self {
            MemoryLimit::Auto => None,
            MemoryLimit::Bytes(bytes) => Some(bytes),
        }
    }
}

/// The most data that fits into this process's cgroup by the sizing rule; `None` if that has no
/// memory limit.
pub(in crate::cli) fn automatic_limit_bytes() -> Option<u64> {
    cgroup_limit_bytes().and(available_bytes()).map(|bytes| bytes / 2)
}

fn memory_limit(text: &str) -> Result<MemoryLimit, String> {
    if text.eq_ignore_ascii_case("auto") { Ok(MemoryLimit::Auto) } else { bytes(text).map(MemoryLimit::Bytes) }
}

fn policy(text: &str) -> Result<EvictionPolicy, String> {
    let names: Vec<_> = EvictionPolicy::ALL.iter().map(|policy| policy.name()).collect();
    EvictionPolicy::of_name(text.as_bytes()).ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

pub(in crate::cli) fn database_limits(text: &str) -> Result<SpaceLimits, SpaceLimitsError> {
    SpaceLimits::parse(text, |size| bytes(size).ok())
}

fn classes(text: &str) -> Result<String, String> {
    Classes::parse(text.as_bytes())
        .map(|classes| classes.text())
        .ok_or_else(|| format!("expected letters of {LETTERS}"))
}

impl FirstSettings {
    pub(super) fn without_defaults(&self, empty_start: Option<Policy>) -> bootstrap::FirstSettings {
        let policy = Some(self.maxmemory_policy).filter(|policy| *policy != EvictionPolicy::NoEviction);
        bootstrap::FirstSettings {
            memory_limit_bytes: self.max_memory.bytes().filter(|bytes| *bytes > 0),
            is_unlimited: self.max_memory == MemoryLimit::Bytes(0),
            automatic_limit_bytes: automatic_limit_bytes(),
            policy: policy.map(|policy| policy.name().to_owned()),
            database_limits: Some(self.maxmemory_databases.to_string()).filter(|limits| !limits.is_empty()),
            classes: Some(self.notify_keyspace_events.clone()).filter(|classes| !classes.is_empty()),
            empty_start,
        }
    }
}
