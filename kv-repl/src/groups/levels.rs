//! The feature levels that a node is taken to support, if it is away when a group is created.
//!
//! A node refuses a group above its levels. Its release is unknown, but the other groups show it:
//! none has risen above what all of its members support.
//!
//! | the other groups of that node | it is taken to support |
//! |---|---|
//! | some have the same state machine | their highest levels |
//! | none does, but some groups of the creator do not run | the first levels |
//! | all have another one, at the creator's replication level | the creator's levels |
//! | all have another one, at a lower level: an upgrade is under way | their replication level |
//! | there are none | the creator's levels |

use crate::driver::status::ReplicaStatus;
use crate::types::{Configuration, Levels, NodeId};

/// What a group of this node shows of its members and their levels.
pub(super) enum Shown {
    NoCluster,
    Starting,
    Configuration(Configuration),
    Stopped,
}

impl Shown {
    pub(super) fn of(status: &ReplicaStatus) -> Shown {
        match status.cluster {
            None => Shown::NoCluster,
            Some(_) if status.configuration.voters().is_empty() => Shown::Starting,
            Some(_) => Shown::Configuration(Configuration::clone(&status.configuration)),
        }
    }
}

/// `others` are the creator's groups, each with whether it has the same state machine.
pub(super) fn assume(node: NodeId, own: Levels, others: &[(Configuration, bool)], are_all: bool) -> Levels {
    let highest = |needs_same: bool| {
        let shown = others.iter().filter(|(_, is_same)| *is_same || !needs_same).filter_map(|(configuration, _)| {
            let member = configuration.members().find(|member| member.id == node)?;
            // A group that was just created may not have risen yet.
            Some(configuration.levels().at_least(member.incarnation.assumed_levels().unwrap_or_default()))
        });
        shown.reduce(Levels::at_least)
    };
    match (highest(true), highest(false)) {
        (Some(same), _) => same.common(own),
        (None, _) if !are_all => Levels::FIRST,
        (None, Some(other)) if other.replication < own.replication => Levels { machine: 1, ..other },
        (None, _) => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Member};

    #[test]
    fn every_row() {
        let levels = |replication, machine| Levels { replication, machine };
        let (node, own, disk) = (NodeId::new(3), levels(6, 5), Incarnation::new(77));
        let group = |id, incarnation, levels, is_same| {
            (Configuration::new(vec![Member::new(NodeId::new(id), incarnation)]).with_levels(levels), is_same)
        };
        let table = [
            (vec![group(3, disk, levels(1, 1), true), group(3, disk, levels(5, 4), true)], true, levels(5, 4)),
            (vec![group(3, Incarnation::placeholder(own), levels(1, 1), true)], true, own),
            (vec![group(3, disk, levels(6, 1), false)], true, own),
            (vec![group(3, disk, levels(5, 9), false)], true, levels(5, 1)),
            (vec![group(2, disk, own, true)], false, Levels::FIRST),
            (vec![group(2, disk, levels(1, 1), true)], true, own),
        ];
        for (others, are_all, expected) in table {
            assert_eq!(assume(node, own, &others, are_all), expected, "{others:?}");
        }
    }
}
