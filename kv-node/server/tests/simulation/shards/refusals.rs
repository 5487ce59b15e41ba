//! The errors that a move may cause, also through the proxy. `docs/sharding.md` lists
//! them under "What clients see".

use std::time::Duration;

use crate::history::Operation;
use crate::layout::Layout;
use crate::requests::Outcome;
use crate::scene::Route;

/// A request waits this long for a hand-over.
const STUCK_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Moved {
        slot: u16,
        to: Route,
    },
    /// The slot of a watched key was elsewhere.
    FailedWatch,
    /// The hand-over has not ended in time.
    Stuck,
}

impl Refusal {
    /// The one that an operation has got on this route, if any.
    pub(crate) fn of(operation: &Operation, route: Route) -> Option<Refusal> {
        let Outcome::Refused(error) = &operation.outcome else { return None };
        if let ["MOVED", slot, address] = error.split(' ').collect::<Vec<_>>()[..] {
            // A client of the proxy must stay behind it.
            let to = match route.is_proxied() {
                true => Layout::Sharded.shard_with_proxy_address(address).map(Route::ShardPort),
                false => Layout::Sharded.node_with_client_address(address).map(Route::Node),
            };
            let to = to.unwrap_or_else(|| panic!("a client is sent to a wrong address\nat {route:?}: {operation}"));
            return Some(Refusal::Moved { slot: slot.parse().expect("a slot"), to });
        }

        if has_failed_watch(operation) {
            return Some(Refusal::FailedWatch);
        }
        let has_waited = operation.done_by - operation.sent_at >= STUCK_AFTER;
        (has_waited && error.starts_with("TRYAGAIN the slot is being moved")).then_some(Refusal::Stuck)
    }

    /// The name under which a run counts it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Refusal::Moved { .. } => "redirected",
            Refusal::FailedWatch => "failed_watches",
            Refusal::Stuck => "stuck_requests",
        }
    }
}

pub(crate) fn has_failed_watch(operation: &Operation) -> bool {
    matches!(&operation.outcome, Outcome::Refused(error) if error.ends_with("a WATCH before it has failed."))
}
