//! `--drop-in`, and the settings that it turns on: those whose defaults hurt programs that were
//! written for Redis.

use std::sync::atomic::Ordering::Relaxed;

use clap::builder::BoolishValueParser;
use clap::{Arg, Args};
use kv_server::unstable::monitor::slow::Slow;

/// The settings that `--drop-in` turns on, unless they are set.
pub(in crate::cli) const PARTS: [&str; 4] =
    ["announce-as-redis", "list-all-clients", "disconnect-when-unavailable", "hide-cluster"];

#[derive(Debug, Args)]
pub(in crate::cli) struct DropIn {
    /// Behave as programs written for Redis expect. This is recommended. It turns on the next four
    /// settings. To turn one of them off, write --hide-cluster=no, for example.
    #[arg(long)]
    pub(in crate::cli) drop_in: bool,
    /// Name the server "redis" in HELLO. Some clients insist on that, such as redis-py with
    /// client-side caching.
    #[arg(long, switch = ())]
    announce_as_redis: Option<bool>,
    /// Make CLIENT LIST return the clients of all nodes. CLIENT KILL then ends any of them by its
    /// id or address.
    #[arg(long, switch = ())]
    list_all_clients: Option<bool>,
    /// Close connections while this node cannot serve them. Clients then reconnect to another node.
    /// A write that may have run still gets the error UNKNOWN. By default, other commands on keys
    /// get CLUSTERDOWN.
    #[arg(long, switch = ())]
    disconnect_when_unavailable: Option<bool>,
    /// Answer CLUSTER with an error, as a standalone Redis does. This has no effect with
    /// --follower-mode redirect.
    #[arg(long, switch = ())]
    hide_cluster: Option<bool>,
}

/// A flag that also takes `=yes` or `=no`.
pub(in crate::cli) trait Switch {
    fn switch(self, _: ()) -> Arg;
}

impl Switch for Arg {
    fn switch(self, (): ()) -> Arg {
        let optional = self.num_args(0..=1).require_equals(true).default_missing_value("true");
        optional.value_name("yes|no").value_parser(BoolishValueParser::new()).hide_possible_values(true)
    }
}

impl DropIn {
    /// Whether each of [`PARTS`] is on.
    pub(super) fn parts(&self) -> [bool; PARTS.len()] {
        let DropIn { announce_as_redis, list_all_clients, disconnect_when_unavailable, .. } = *self;
        [announce_as_redis, list_all_clients, disconnect_when_unavailable, self.hide_cluster]
            .map(|part| part.unwrap_or(self.drop_in))
    }

    /// As in Redis, `LATENCY` has no samples until a client asks for them.
    pub(super) fn set_defaults(&self, slow: &Slow) {
        if self.drop_in {
            slow.sampled_from_ms.store(0, Relaxed);
        }
    }

    pub(super) fn disconnects(&self) -> bool {
        self.disconnect_when_unavailable.unwrap_or(self.drop_in)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    #[test]
    fn the_latency_monitor_is_off_as_in_redis() {
        for (words, threshold_ms) in [(&["serve"][..], 100), (&["serve", "--drop-in"], 0)] {
            let (given, slow) = (DropIn::augment_args(Command::new("serve")).get_matches_from(words), Slow::default());
            DropIn::from_arg_matches(&given).unwrap().set_defaults(&slow);
            assert_eq!(slow.sampled_from_ms.load(Relaxed), threshold_ms);
        }
    }
}
