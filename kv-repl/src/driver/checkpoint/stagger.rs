//! Keeps the voters from writing their checkpoints at the same time.
//!
//! A checkpoint slows the syncs of its node, which a quorum hides only if the other nodes write
//! none. But all nodes apply the same log by the same rule. So after a point that they may have in
//! common, each voter takes its next checkpoint after another share of the usual log. From then on,
//! the equal rule keeps them apart:
//!
//! ```text
//!   voter 1   |...........X...........X...........X
//!   voter 2   |.......X...........X...........X....
//!   voter 3   |...X...........X...........X........
//! ```
//!
//! Such points are a new directory, a received checkpoint, and one that was requested. A restart is
//! none, because the log since the last checkpoint still counts.

use crate::types::{Configuration, NodeId};

/// The voters form so many groups. With up to seven voters, each group is a minority.
const GROUPS_COUNT: u64 = 3;

pub(super) struct Stagger {
    me: NodeId,
    is_at_common_point: bool,
}

impl Stagger {
    pub(super) fn new(me: NodeId, is_at_common_point: bool) -> Stagger {
        Stagger { me, is_at_common_point }
    }

    /// Notes the newest checkpoint, and whether other nodes may have one at the same entry.
    pub(super) fn note_checkpoint(&mut self, is_common: bool) {
        self.is_at_common_point = is_common;
    }

    /// How much log makes the next checkpoint due, if `usual_bytes` do so on average.
    pub(super) fn due_after(&self, usual_bytes: u64, configuration: &Configuration) -> u64 {
        match self.group(configuration) {
            Some(group) if self.is_at_common_point => usual_bytes - usual_bytes / GROUPS_COUNT * group,
            _ => usual_bytes,
        }
    }

    /// By how much the log may grow while a checkpoint is written: until the next group begins.
    pub(super) fn written_within(&self, usual_bytes: u64, configuration: &Configuration) -> u64 {
        usual_bytes / if self.group(configuration).is_some() { GROUPS_COUNT } else { 2 }
    }

    /// `None` if no quorum can do without this node, or none needs it.
    fn group(&self, configuration: &Configuration) -> Option<u64> {
        let voters = configuration.voters();
        let position = voters.iter().position(|voter| voter.id == self.me)? as u64;
        (voters.len() as u64 >= GROUPS_COUNT).then_some(position % GROUPS_COUNT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Member};

    /// How much log makes the first two checkpoints of each node due. The last node is no voter.
    fn schedules(voters_count: u64) -> Vec<[u64; 2]> {
        let voters = (1..=voters_count).map(|id| Member::new(NodeId::new(id), Incarnation::new(1)));
        let configuration = Configuration::new(voters.collect());
        let schedule = |id| {
            let mut stagger = Stagger::new(NodeId::new(id), true);
            let first = stagger.due_after(90, &configuration);
            stagger.note_checkpoint(false);
            [first, first + stagger.due_after(90, &configuration)]
        };
        (1..=voters_count + 1).map(schedule).collect()
    }

    #[test]
    fn only_a_minority_is_due_at_a_time_and_no_node_is_late() {
        assert_eq!(schedules(1), [[90, 180]; 2]);
        assert_eq!(schedules(3), [[90, 180], [60, 150], [30, 120], [90, 180]]);
        assert_eq!(schedules(5)[..5], [[90, 180], [60, 150], [30, 120], [90, 180], [60, 150]]);
    }
}
