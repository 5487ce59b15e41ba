//! Feature levels: which forms of entries, checkpoints, messages and state hash all members of a
//! cluster know.
//!
//! Members may run different releases, so a node writes the forms of the cluster's level, whatever
//! its own release knows. The level is part of the configuration. So it changes by an entry, at the
//! same place in the log of every node. `driver/event_loop/levels.rs` raises it.
//!
//! Only the replicated state and its formats know levels below [`LEVEL_FLOOR`].
//!
//! A new form of the configuration needs a new form of the replication state as well, which an
//! older release refuses by name.
//!
//! | level | first in | what it brings |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | epochs: older copies of a disk are detected; calls between programs; the clocks of a majority stamp entries |
//! | 3 | 0.1.1 | removed nodes are told |
//! | 4 | 0.1.1 | nodes of kv-node do not vote while a leader may have a lease |
//! | 5 | 0.1.2 | clocks are measured by round trips, and a TTL is never cut short; receipts; fast failover; quiet groups |
//! | 6 | 0.1.3 | short leases |
//! | 7 | 0.1.5 | followers commit by grants |
//! | 8 | 0.1.6 | owned commands |

use std::fmt;

/// The highest level of replication that this release knows. The lowest is 1.
pub(crate) const LEVEL_MAX: u16 = 8;

/// The previous release's level, which every peer must support. See `driver/floor.rs`.
pub(crate) const LEVEL_FLOOR: u16 = 8;

/// Since this level the replicated state has the last epoch of each disk.
pub(crate) const EPOCHS_SINCE: u16 = 2;

/// Since this level the replicated state says how fast the cluster's time may catch up.
pub(crate) const SLEW_SINCE: u16 = 5;

/// The feature levels of a cluster: the highest that every member knows. They only rise.
///
/// ```
/// use kv_repl::types::{Configuration, Incarnation, Levels, Member, NodeId};
///
/// let founded = Configuration::new(vec![Member::new(NodeId::new(1), Incarnation::new(7))]);
/// assert_eq!(founded.levels(), Levels::default());
/// assert_eq!((founded.levels().replication, founded.levels().machine), (1, 1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Levels {
    /// The level of everything that kv-repl stores and sends.
    pub replication: u16,
    /// The level of the state machine's commands and state: see
    /// [`StateMachine::LEVEL_MAX`](crate::StateMachine::LEVEL_MAX).
    pub machine: u16,
}

impl Levels {
    /// The highest replication level that this release knows. It cannot read what a cluster with a
    /// higher one writes.
    pub const REPLICATION_MAX: u16 = LEVEL_MAX;

    /// The levels at which every cluster begins.
    pub(crate) const FIRST: Levels = Levels { replication: 1, machine: 1 };

    /// The levels that both sides know: the lower one of each.
    pub(crate) fn common(self, other: Levels) -> Levels {
        Levels { replication: self.replication.min(other.replication), machine: self.machine.min(other.machine) }
    }

    /// The higher one of each.
    pub(crate) fn at_least(self, other: Levels) -> Levels {
        Levels { replication: self.replication.max(other.replication), machine: self.machine.max(other.machine) }
    }

    /// Whether both levels are at least those of `other`.
    pub(crate) fn covers(self, other: Levels) -> bool {
        self.common(other) == other
    }
}

impl Default for Levels {
    fn default() -> Levels {
        Levels::FIRST
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.replication)?;
        if self.machine > 1 { write!(f, " (state machine {})", self.machine) } else { Ok(()) }
    }
}
