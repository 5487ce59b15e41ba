//! The phases of a run with `--grow`, and the kinds of client that work in each.
//!
//! `faults/growth.rs` takes the cluster through them. A client looks at the phase between two
//! operations, and reconnects if it must change its kind.

use std::collections::BTreeMap;

use clap::ValueEnum;

use crate::options::name;

/// In the order of the manual's "Grow into shards".
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Phase {
    Unsharded,
    Enable,
    /// The nodes restart one by one with `--shard`.
    RestartWith,
    Undivided,
    Add,
    /// The first move.
    Divide,
    Rebalance,
    /// The operator moves slots back and forth.
    Sharded,
    Remove,
    Disable,
    UndividedAgain,
    /// The nodes restart one by one without `--shard`.
    RestartWithout,
    UnshardedAgain,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum ClientKind {
    /// It knows nothing of slots, and takes a redirection for a violation.
    Plain,
    /// It cannot connect without `CLUSTER SLOTS`, and follows redirections.
    Cluster,
}

impl Phase {
    pub(crate) fn client_kinds(self) -> &'static [ClientKind] {
        match self {
            Phase::Unsharded | Phase::Enable | Phase::RestartWith => &[ClientKind::Plain],
            Phase::RestartWithout | Phase::UnshardedAgain => &[ClientKind::Plain],
            Phase::Undivided | Phase::UndividedAgain => &[ClientKind::Plain, ClientKind::Cluster],
            Phase::Add | Phase::Divide | Phase::Rebalance => &[ClientKind::Cluster],
            Phase::Sharded | Phase::Remove | Phase::Disable => &[ClientKind::Cluster],
        }
    }

    /// Whether it consists of orders. A fault then counts only if it begins before one succeeds.
    pub(crate) fn has_orders(self) -> bool {
        matches!(self, Phase::Enable | Phase::Add | Phase::Divide | Phase::Rebalance | Phase::Remove | Phase::Disable)
    }

    /// With its number, so that the report lists the phases in order.
    pub(crate) fn title(self) -> String {
        format!("phase {:02} ({})", self as u8 + 1, name(&self))
    }

    /// The event that counts the faults that have bitten.
    pub(crate) fn faults(self) -> String {
        format!("faults in {}", self.title())
    }

    /// The event that counts the confirmed writes of the workload `pairs`.
    pub(crate) fn writes(self, kind: ClientKind) -> String {
        format!("pairs in {} from {} clients", self.title(), name(&kind))
    }

    /// The events without which a run is inconclusive.
    pub(crate) fn required_events() -> Vec<String> {
        let mut events = Vec::new();
        for phase in Phase::value_variants() {
            events.push(phase.faults());
            events.extend(phase.client_kinds().iter().map(|kind| phase.writes(*kind)));
        }
        events
    }
}

/// Where a run is, and which clients have followed it there.
pub(crate) struct Growth {
    pub(crate) phase: Phase,
    /// When the phase began, as a time of the history.
    pub(crate) since: u64,
    /// The present kind of each client that works throughout the run, by its name.
    clients: BTreeMap<String, ClientKind>,
}

impl Growth {
    pub(crate) fn new() -> Growth {
        Growth { phase: Phase::Unsharded, since: 0, clients: BTreeMap::new() }
    }

    /// The kind for the client with this number. If both kinds work, every workload has both.
    pub(crate) fn kind_for(&self, number: usize) -> ClientKind {
        let kinds = self.phase.client_kinds();
        kinds[number % kinds.len()]
    }

    /// Records that a client, which is between two operations, takes its kind. Returns that kind.
    pub(crate) fn switch(&mut self, client: &str, number: usize) -> ClientKind {
        let kind = self.kind_for(number);
        self.clients.insert(client.to_owned(), kind);
        kind
    }

    /// Fails while a client is of a kind that does not work in this phase.
    pub(crate) fn check_switched(&self) -> Result<(), String> {
        match self.clients.iter().find(|(_, kind)| !self.phase.client_kinds().contains(kind)) {
            Some((client, kind)) => Err(format!("{client} is still a {} client", name(kind))),
            None => Ok(()),
        }
    }
}
