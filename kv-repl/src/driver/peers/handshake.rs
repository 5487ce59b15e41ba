//! What two nodes tell each other when a connection is opened, and whether they may talk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::gate::Answer;
use crate::codec::Hello;
use crate::driver::state::bootstrap::{BootstrapRecord, short};
use crate::driver::state::members::DesiredMembers;
use crate::driver::status::PeerProblem;
use crate::levels::{LEVEL_FLOOR, LEVEL_MAX};
use crate::types::{Incarnation, Member, NodeId, Place};

/// The end of a refusal that `member add` resolves. Other releases use the same words, so they must
/// not change.
const NOT_LET_IN: &str = "it has to be added first";
/// The advice if another node than the expected one runs at an address.
const WRONG_NODE: &str = "check --peers, and that this machine does not have the configuration of another";
/// In the refusal of a node that belongs to another cluster, after its id, in all releases.
const IN_CLUSTER: &str = " belongs to cluster ";
/// In the refusal of a node that was restored from another backup, after its id.
const OTHER_BACKUP: &str = " was restored from another backup";
/// The first bytes of an origin. They tell it from the id of a cluster, which is a hash.
const ORIGIN_PREFIX: [u8; 8] = *b"restored";

/// What a node tells its peers in a greeting, and compares with theirs.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) me: Member,
    pub(crate) listed: Vec<NodeId>,
    /// The address at which the others reach this node; empty if unknown.
    pub(crate) peer_address: String,
    pub(crate) client_address: String,
    pub(crate) bootstrap: Option<BootstrapRecord>,
    /// Names the state that this node was restored from, until its new cluster is complete. Without
    /// a bootstrap record, the node greets with it in place of a cluster id.
    pub(crate) origin: Option<[u8; 32]>,
    /// The members that were added or removed since the bootstrap.
    pub(crate) desired: DesiredMembers,
    /// The supported protocol versions, which are the feature levels from the cluster's up to the
    /// highest one known, and none below the floor.
    pub(crate) levels: RangeInclusive<u16>,
    /// The peers that were told that this node is empty, with the connection and the peer's
    /// incarnation.
    told_empty: BTreeMap<NodeId, (u64, Incarnation)>,
}

/// The relation of two nodes that accept each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// Both are members of the cluster: they exchange messages.
    Members,
    /// Neither has a cluster: one may be bootstrapped.
    BothEmpty,
    /// The peer may be a member, but has no bootstrap record yet. This node sends it.
    PeerEmpty,
    /// The peer has the bootstrap record, and will send it.
    PeerBootstrapped,
}

impl Identity {
    pub(crate) fn new(
        me: Member,
        listed: Vec<NodeId>,
        client_address: String,
        bootstrap: Option<BootstrapRecord>,
    ) -> Identity {
        let peer_address = String::new();
        Identity {
            me,
            listed,
            peer_address,
            client_address,
            bootstrap,
            origin: None,
            desired: DesiredMembers::default(),
            levels: LEVEL_FLOOR..=LEVEL_MAX,
            told_empty: BTreeMap::new(),
        }
    }

    /// The answer to a greeting on the accepted connection `number`. A peer that is told that this
    /// node is empty may found a cluster with it.
    pub(crate) fn answer(&mut self, to: Member, number: u64) -> Hello {
        let is_newer = self.told_empty.get(&to.id).is_none_or(|(before, _)| *before < number);
        if self.bootstrap.is_none() && is_newer {
            self.told_empty.insert(to.id, (number, to.incarnation));
        }
        self.hello(to.id)
    }

    /// Accepts a bootstrap record from `from`. Returns false if the record is outdated: `from` has
    /// lost its disk since, has greeted this node again, and was told that this node is empty too.
    /// Then it founds another cluster, unless a third node already belongs to one and sends its
    /// record.
    pub(crate) fn accept(&mut self, from: Member, record: &BootstrapRecord) -> bool {
        let told = self.told_empty.get(&from.id);
        let is_valid = told.is_none_or(|(_, incarnation)| *incarnation == from.incarnation);
        if is_valid {
            self.bootstrap = Some(record.clone());
        }
        is_valid
    }

    /// The cluster in this node's greeting.
    pub(crate) fn cluster(&self) -> Option<[u8; 32]> {
        self.bootstrap.as_ref().map(BootstrapRecord::cluster_id).or(self.origin)
    }

    /// Whether this node was restored, and has no cluster yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.bootstrap.is_none() && self.origin.is_some()
    }

    /// What the greeting of a dialed peer says about its cluster.
    pub(crate) fn classify(&self, hello: &Hello) -> Answer {
        match hello.cluster {
            None => Answer::Empty { has_same_peers: hello.listed == self.listed },
            Some(_) if self.is_waiting() && hello.cluster == self.origin => Answer::Restored,
            // A node of another cluster refuses this one instead.
            Some(_) => Answer::Harmless,
        }
    }

    pub(crate) fn hello(&self, to: NodeId) -> Hello {
        Hello {
            version_min: *self.levels.start(),
            version_max: *self.levels.end(),
            from: self.me,
            to,
            cluster: self.cluster(),
            listed: self.listed.clone(),
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
        }
    }

    /// Decides whether to accept the sender of `hello`.
    ///
    /// | this node | the peer | condition | verdict |
    /// |---|---|---|---|
    /// | any | any | no common version, or a greeting for another node or from itself | refused |
    /// | bootstrapped | bootstrapped | other cluster | refused |
    /// | bootstrapped | bootstrapped | same cluster: the core decides which members count | `Members` |
    /// | bootstrapped | empty | the peer was removed, or is neither a founder nor added yet | refused |
    /// | bootstrapped | empty | a founder or an added node; it may have lost its disk | `PeerEmpty` |
    /// | bootstrapped | waiting | this cluster is not forming from the same backup, or the peer has its founder's id | refused |
    /// | bootstrapped | waiting | | as for an empty peer |
    /// | waiting | bootstrapped | the peer decides whether it sends its record | `PeerBootstrapped` |
    /// | waiting | waiting | other backups, or other lists of peers | refused |
    /// | waiting | waiting, empty | | `BothEmpty` |
    /// | empty | bootstrapped, waiting | | `PeerBootstrapped` |
    /// | empty | empty | other lists of peers | refused |
    /// | empty | empty | | `BothEmpty` |
    ///
    /// A waiting node was restored, and has no cluster yet. The peer shows the error to its
    /// operator.
    pub(crate) fn judge(&self, hello: &Hello) -> Result<Relation, String> {
        let id = hello.from.id;
        if hello.version_max < LEVEL_FLOOR {
            return Err(format!(
                "node {id} runs a release before 0.1.6, which node {} does not work with; upgrade the cluster to 0.1.6 \
                 first, or stop all nodes and upgrade them together",
                self.me.id
            ));
        }
        if hello.version_min > *self.levels.end() || hello.version_max < *self.levels.start() {
            return Err(format!(
                "node {} speaks protocol versions {} to {}, you speak {} to {}; upgrade the older node",
                self.me.id,
                self.levels.start(),
                self.levels.end(),
                hello.version_min,
                hello.version_max
            ));
        }
        if hello.to != self.me.id {
            return Err(format!("this is node {}, not node {}; {WRONG_NODE}", self.me.id, hello.to));
        }
        if id == self.me.id {
            return Err(format!("this is node {id} itself; check --id and --peers"));
        }
        match (&self.bootstrap, hello.cluster) {
            (Some(record), theirs) => self.judge_bootstrapped(record, hello.from, theirs),
            (None, None) if self.is_waiting() => Ok(Relation::BothEmpty),
            (None, Some(theirs)) if !self.is_waiting() || !is_origin(&theirs) => Ok(Relation::PeerBootstrapped),
            (None, theirs) if theirs != self.origin => {
                Err(format!("node {}{OTHER_BACKUP}; restore the same backup on every node", self.me.id))
            }
            (None, _) if hello.listed != self.listed => Err(format!(
                "node {} was started with peers {:?}, you with {:?}; give every node the same list",
                self.me.id,
                numbers(&self.listed),
                numbers(&hello.listed)
            )),
            (None, _) => Ok(Relation::BothEmpty),
        }
    }

    /// The difference between the lists of two nodes, which keeps them from bootstrap a cluster.
    pub(crate) fn other_peers(&self, hello: &Hello) -> Option<PeerProblem> {
        let are_empty = self.bootstrap.is_none() && hello.cluster == self.origin;
        let differ = are_empty && hello.to == self.me.id && hello.listed != self.listed;
        differ.then(|| PeerProblem::OtherPeers { here: self.listed.clone(), there: hello.listed.clone() })
    }

    fn judge_bootstrapped(
        &self,
        record: &BootstrapRecord,
        from: Member,
        theirs: Option<[u8; 32]>,
    ) -> Result<Relation, String> {
        let mine = record.cluster_id();
        let is_founder = record.configuration.voter(from.id).is_some();
        // The founder's state would be lost if it joined its own cluster.
        let theirs = theirs.filter(|_| theirs != self.origin || is_founder);
        if let Some(theirs) = theirs.filter(|theirs| *theirs != mine) {
            let yours = if is_origin(&theirs) {
                "you were restored from a backup; to replace that cluster, stop and restore all of its nodes, and to \
                 join it, start with an empty directory"
                    .to_owned()
            } else {
                format!("you belong to {}; check --dir and --peers", short(&theirs))
            };
            return Err(format!("node {}{IN_CLUSTER}{}, {yours}", self.me.id, short(&mine)));
        }
        match self.desired.get(from.id).map(|wanted| wanted.place) {
            _ if theirs.is_some() => Ok(Relation::Members),
            Some(Place::Removed) => Err(format!("node {} was removed from cluster {}", from.id, short(&mine))),
            None if !is_founder => {
                Err(format!("node {} is not a member of cluster {}; {NOT_LET_IN}", from.id, short(&mine)))
            }
            _ => Ok(Relation::PeerEmpty),
        }
    }
}

/// Whether a refusal only means that the node has to be added first. A node may start before that,
/// and wait.
pub(crate) fn waits_to_be_let_in(refusal: &str) -> bool {
    refusal.ends_with(NOT_LET_IN)
}

/// What a refusal that this node has received says about the peer's cluster.
pub(crate) fn answer_in(refusal: &str) -> Answer {
    match refusal.strip_prefix("node ").map(|rest| rest.trim_start_matches(|digit: char| digit.is_ascii_digit())) {
        Some(rest) if rest.starts_with(IN_CLUSTER) => Answer::OtherCluster,
        Some(rest) if rest.starts_with(OTHER_BACKUP) => Answer::OtherBackup,
        _ => Answer::Silent,
    }
}

impl PeerProblem {
    /// Whether the peer refuses this node because it belongs to another cluster.
    pub fn is_other_cluster(&self) -> bool {
        matches!(self, PeerProblem::Refused { reason } if matches!(answer_in(reason), Answer::OtherCluster))
    }

    /// Whether both nodes run, but the one without data has not been added to the cluster of the
    /// other.
    pub fn awaits_addition(&self) -> bool {
        matches!(self, PeerProblem::Refused { reason } if waits_to_be_let_in(reason))
    }

    /// The first digits of the id of that cluster.
    pub(crate) fn other_cluster(&self) -> Option<&str> {
        let PeerProblem::Refused { reason } = self else { return None };
        reason.split_once(IN_CLUSTER)?.1.split(',').next().filter(|_| self.is_other_cluster())
    }
}

/// The origin of the restored state that has this hash.
pub(crate) fn origin_of(mut hash: [u8; 32]) -> [u8; 32] {
    hash[..ORIGIN_PREFIX.len()].copy_from_slice(&ORIGIN_PREFIX);
    hash
}

fn is_origin(cluster: &[u8; 32]) -> bool {
    cluster.starts_with(&ORIGIN_PREFIX)
}

fn numbers(ids: &[NodeId]) -> Vec<u64> {
    ids.iter().map(|id| id.get()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::members::DesiredMember;
    use crate::types::Configuration;

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id * 10))
    }

    fn record(secret: u8) -> BootstrapRecord {
        let configuration = Configuration::new(vec![member(1), member(2), member(3)]);
        BootstrapRecord { configuration, secret: [secret; 32] }
    }

    fn identity(id: u64, bootstrap: Option<BootstrapRecord>) -> Identity {
        let listed = [1, 2, 3].map(NodeId::new).to_vec();
        Identity::new(member(id), listed, String::new(), bootstrap)
    }

    /// Every row of the table above [`Identity::judge`].
    #[test]
    fn every_row_of_the_table() {
        let to = NodeId::new(1);
        let says = |bootstrap| identity(2, bootstrap).hello(to);
        let founded = identity(1, Some(record(7)));
        let empty = identity(1, None);

        assert_eq!(founded.judge(&says(Some(record(7)))), Ok(Relation::Members));
        assert_eq!(founded.judge(&says(None)), Ok(Relation::PeerEmpty));
        assert_eq!(empty.judge(&says(Some(record(7)))), Ok(Relation::PeerBootstrapped));
        assert_eq!(empty.judge(&says(None)), Ok(Relation::BothEmpty));

        for (identity, hello, words) in [
            (&founded, says(Some(record(8))), "belongs to cluster"),
            (&founded, identity(9, None).hello(to), "not a member"),
            (&empty, Hello { listed: vec![to], ..says(None) }, "same list"),
            (&empty, Hello { to: NodeId::new(3), ..says(None) }, "check --peers"),
            (&empty, identity(1, None).hello(to), "itself"),
            (&empty, Hello { version_min: LEVEL_MAX + 1, version_max: LEVEL_MAX + 2, ..says(None) }, "upgrade"),
            (&Identity { levels: LEVEL_MAX + 1..=LEVEL_MAX + 1, ..empty.clone() }, says(None), "the older node"),
            (&empty, Hello { version_min: 1, version_max: LEVEL_FLOOR - 1, ..says(None) }, "to 0.1.6 first"),
        ] {
            let refusal = identity.judge(&hello).unwrap_err();
            assert!(refusal.contains(words), "{refusal}");
            let problem = PeerProblem::Refused { reason: refusal };
            assert_eq!(problem.awaits_addition(), words == "not a member", "{problem}");
        }

        // Node 9 was added, but this node has not applied that yet.
        assert_eq!(founded.judge(&identity(9, Some(record(7))).hello(to)), Ok(Relation::Members));
        let mut aware = founded.clone();
        let gone = DesiredMember { place: Place::Removed, address: String::new() };
        aware.desired.apply(&DesiredMembers::payload(NodeId::new(2), &gone));
        assert!(aware.judge(&says(None)).unwrap_err().contains("was removed"));
        assert_eq!(
            aware.judge(&says(Some(record(7)))),
            Ok(Relation::Members),
            "it may have been added again, and be the leader"
        );

        // A founder with a new disk: the core replaces the old member.
        let wiped = Member::new(NodeId::new(2), Incarnation::new(999));
        for (cluster, relation) in [(None, Relation::PeerEmpty), (founded.cluster(), Relation::Members)] {
            assert_eq!(founded.judge(&Hello { from: wiped, cluster, ..says(None) }), Ok(relation));
        }
    }

    /// The rows with a waiting node.
    #[test]
    fn a_restored_node_meets_only_nodes_of_its_backup() {
        let to = NodeId::new(1);
        let restored =
            |id, backup, bootstrap| Identity { origin: Some(origin_of([backup; 32])), ..identity(id, bootstrap) };
        let (waiting, same, other) =
            (restored(1, 5, None), restored(2, 5, None).hello(to), restored(2, 6, None).hello(to));
        assert_eq!((waiting.judge(&same), waiting.classify(&same)), (Ok(Relation::BothEmpty), Answer::Restored));
        assert_eq!(waiting.judge(&identity(2, None).hello(to)), Ok(Relation::BothEmpty));
        assert_eq!(waiting.judge(&identity(2, Some(record(7))).hello(to)), Ok(Relation::PeerBootstrapped));
        assert_eq!(identity(1, None).judge(&same), Ok(Relation::PeerBootstrapped), "it must found no empty cluster");
        assert_eq!(answer_in(&waiting.judge(&other).unwrap_err()), Answer::OtherBackup);
        assert!(waiting.judge(&Hello { listed: vec![to], ..same.clone() }).unwrap_err().contains("same list"));

        let alone = BootstrapRecord { configuration: Configuration::new(vec![member(1)]), secret: [7; 32] };
        let mut forming = restored(1, 5, Some(alone));
        assert!(waits_to_be_let_in(&forming.judge(&same).unwrap_err()));
        let voter = DesiredMember { place: Place::Voter, address: String::new() };
        forming.desired.apply(&DesiredMembers::payload(NodeId::new(2), &voter));
        assert_eq!(forming.judge(&same), Ok(Relation::PeerEmpty));
        let complete = Identity { origin: None, ..forming.clone() };
        for (identity, hello) in [(&forming, &other), (&complete, &same), (&restored(1, 5, Some(record(7))), &same)] {
            assert_eq!(answer_in(&identity.judge(hello).unwrap_err()), Answer::OtherCluster);
        }
        let refusal = "node 12 belongs to cluster 0123456789ab, you belong to ba9876543210; check --dir and --peers";
        assert_eq!(answer_in(refusal), Answer::OtherCluster);
        assert_eq!(answer_in(&format!("this node refused the connection: {refusal}")), Answer::Silent);
    }

    /// A delayed record of a node that has lost its disk since, and founds a new cluster, would
    /// leave this node alone in the old one.
    #[test]
    fn a_record_from_a_lost_disk_is_refused() {
        let (old, new) = (member(1), Member::new(NodeId::new(1), Incarnation::new(999)));
        let mut node = identity(2, None);
        assert_eq!(node.answer(old, 1).cluster, None);
        node.answer(new, 3);
        node.answer(old, 2);
        assert!(!node.accept(old, &record(7)), "the last answered greeting was an old one");
        assert!(node.clone().accept(member(3), &record(7)), "another node belongs to that cluster");
        assert!(node.accept(new, &record(8)));
        assert_eq!(node.answer(new, 4).cluster, Some(record(8).cluster_id()));
    }
}
