//! What only kv-node and our tests need. Any release may change or remove these items.
//!
//! The modules have the names of the private ones in which the items are defined.

mod fields;

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use self::fields::{NodeExt, NodeOptionsExt};
use crate::Node;
use crate::clients::backlog::Listener;
use crate::clients::connections::Port;

/// Like [`server::run`](crate::server::run), for any port of a node.
pub fn run_port(listener: Listener, port: Port, node: Arc<Node>, stop: CancellationToken) -> BoxFuture<'static, ()> {
    crate::server::run_port(listener, port, node, stop)
}

pub mod access {
    pub use crate::users::Access;

    pub mod protection {
        pub use crate::users::protection::{Admission, BOOTSTRAP_MARK, OpenTo, SETTING, is_loopback};
    }

    pub mod reset {
        pub use crate::users::reset::{FILE, Request, serve};
    }
}

pub mod auth {
    pub mod client_tls {
        pub use crate::users::tls::client_tls::ClientTls;
    }

    pub mod passwords {
        pub use crate::users::passwords::{PasswordError, PasswordFile, Passwords};
    }

    pub mod peers {
        pub use crate::users::tls::peers::{PeerProtection, PeerSecurity};
    }

    pub mod users {
        pub use crate::users::acl::{
            DEFAULT_USER, RuleError, SETTING, User, Users, has_command, has_spaces, hash_of, merge_selectors,
            restricts_databases,
        };
    }
}

pub mod backend {
    pub use crate::replication::backend::wall_clock_ms;

    pub mod server {
        pub use crate::replication::backend::server::ServerBackend;
    }

    #[cfg(feature = "testing")]
    pub mod testing {
        pub use crate::replication::backend::testing::TestBackend;
    }
}

pub mod clients {
    pub mod connections {
        pub use crate::clients::connections::Port;
    }

    pub mod places {
        pub use crate::clients::places::places_beyond;
    }

    pub mod threads {
        pub use crate::clients::threads::blocking_threads_max;
    }

    pub mod uncertainty {
        pub use crate::proxy::attachment::uncertainty::Uncertainty;
    }
}

pub mod command {
    pub use crate::command::{catalog, hold_clock, syntax_error};
}

pub mod export {
    pub use crate::export::IDEMPOTENCY_CAPABILITY;
}

pub mod http {
    pub use crate::monitor::http::run;
}

pub mod monitor {
    pub mod certificates {
        pub use crate::monitor::certificates::{Chain, Port};
    }

    pub mod counters {
        pub use crate::monitor::counters::EARLIER_CORRUPTIONS;
    }

    pub mod slow {
        pub use crate::monitor::slow::Slow;
    }
}

pub mod node {
    pub mod bootstrap {
        pub use crate::node::startup::bootstrap::{FirstSettings, RESTORED, begin, complete, mark_if_new, start_alone};
    }

    pub mod client {
        pub use crate::node::client::Client;
    }

    pub mod edited_options {
        pub use crate::node::startup::edited_options::follow;
    }

    pub mod memory {
        pub use crate::memory::shortage::{Watch, is_short, watch};
    }
}

pub mod options {
    pub use crate::node::options::{
        Configured, MessageLimit, SHARDS_COUNT_MAX, ShardOptions, join_address, split_address,
    };
}

pub mod ownership {
    pub use crate::shards::ownership::{CONTESTED, Claims, Outgoing, Ownership, Phase, Roster, Seat, Stage, as_text};
}

pub mod planted {
    pub use crate::planted::Mistake;
    #[cfg(feature = "testing")]
    pub use crate::planted::PLANTED;
}

pub mod pubsub {
    pub mod notifications {
        pub use crate::pubsub::notifications::{Classes, LETTERS};
    }
}

pub mod replication {
    pub mod empty_start {
        pub use crate::node::startup::empty_start::{Policy, Stage, has_found_none, store_finding};
    }

    pub mod given_options {
        pub use crate::node::startup::given_options::{ClusterOption, Values};
    }

    pub mod rollback {
        pub use crate::node::startup::rollback::{Guard, is_undecided, store_finding};
    }

    pub mod settings {
        pub use crate::replication::settings::{IDLE_TIMEOUT, KEPT, NO_USERS_MARK, SCRIPT_TIMEOUT};
    }
}

pub mod shards {
    pub mod bus {
        pub use crate::shards::bus::{Bus, BusTransport};
    }

    pub mod census {
        pub use crate::shards::census::Sighting;
    }

    pub mod common {
        pub mod items {
            pub use crate::shards::common::items::forgetting_ops;
        }
    }

    pub mod growth {
        pub use crate::shards::growth::await_division;
    }

    pub mod map {
        pub use crate::shards::map::Member;
    }

    pub mod moves {
        pub mod progress {
            pub use crate::shards::moves::progress::Progress;
        }
    }
}

#[cfg(feature = "testing")]
pub mod simulated {
    pub use crate::simulated::{ClientStream, SimulatedServer};
}

pub mod spec {
    pub use crate::command::spec::Group;
}

pub mod status {
    pub use crate::monitor::status::{NodeStatus, PeerAddress};

    pub mod conditions {
        pub use crate::monitor::status::conditions::{
            CLOCK_DIFFERENCE_MS_MAX, Condition, cluster_time_text, unarchived_text,
        };
    }

    pub mod history {
        pub use crate::monitor::status::sampling::record;
    }

    pub mod import {
        pub use crate::monitor::status::import::ImportStatus;
    }

    pub mod memory {
        pub use crate::monitor::status::memory::MemoryStatus;
    }

    pub mod setup {
        pub use crate::monitor::status::endangered::Endangered;
        pub use crate::monitor::status::setup::{Protections, Setup, Storage};
        pub use crate::proxy::registry::SeenProxy;
    }

    pub mod shard {
        pub use crate::monitor::status::shard::ShardStatus;
    }
}

pub mod system {
    pub use crate::system::has_backlog;
}

#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::jobs::executor::AROUND_JOB;
    pub use crate::session::read_token_and_item;
}
