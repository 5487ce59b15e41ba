//! The options for settings that all nodes have together. They are only the first values: a restart
//! with an old file must not undo a `CONFIG SET`.

use clap::Args;
use kv_server::node::bootstrap;
use kv_server::pubsub::notifications::{Classes, LETTERS};
use kv_server::replication::empty_start::Policy;
use kv_store::EvictionPolicy;

use crate::cli::settings::units::bytes;

#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct FirstSettings {
    /// Limit the size of the data. Give a size such as 100mb or 1gb, or 0 for no limit. This
    /// applies only at bootstrap. Later, CONFIG SET maxmemory changes the limit on all nodes.
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = bytes)]
    pub(in crate::cli) max_memory: u64,
    /// Evict keys by this policy at the memory limit. An example is allkeys-lru. This applies at
    /// bootstrap, and after a restore that has brought no policy. Later, use CONFIG SET.
    #[arg(long, value_name = "POLICY", default_value = "noeviction", value_parser = policy)]
    maxmemory_policy: EvictionPolicy,
    /// Send these classes of keyspace notifications, such as Ex. This applies at bootstrap, and
    /// after a restore that has brought no classes. Later, use CONFIG SET.
    #[arg(long, value_name = "CLASSES", default_value = "", value_parser = classes)]
    notify_keyspace_events: String,
}

fn policy(text: &str) -> Result<EvictionPolicy, String> {
    let names: Vec<_> = EvictionPolicy::ALL.iter().map(|policy| policy.name()).collect();
    EvictionPolicy::of_name(text.as_bytes()).ok_or_else(|| format!("expected one of {}", names.join(", ")))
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
            memory_limit_bytes: Some(self.max_memory).filter(|bytes| *bytes > 0),
            policy: policy.map(|policy| policy.name().to_owned()),
            classes: Some(self.notify_keyspace_events.clone()).filter(|classes| !classes.is_empty()),
            empty_start,
        }
    }
}
