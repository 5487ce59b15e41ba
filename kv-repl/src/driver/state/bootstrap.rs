//! The bootstrap of a cluster, which happens once.
//!
//! An empty node never votes. When every listed peer has reported that it is empty, the node with
//! the lowest id writes the bootstrap record. The record names the incarnation of every node and
//! their shared secret, and its hash is the cluster's id. It is the first entry of every log. The
//! other nodes store it before they do anything else. Any node may crash meanwhile: a node with the
//! record sends it to every empty peer that the record names.
//!
//! A cluster cannot be bootstrapped twice: the founder needs an answer from *every* listed node,
//! and a node that has a record no longer answers that it is empty.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sha2::{Digest, Sha256};

use crate::configuration::{put_members, take_members};
use crate::planted::{self, Mistake};
use crate::types::{Configuration, Entry, EntryId, Incarnation, Index, Member, NodeId, Term, kind};

const RECORD_VERSION: u8 = 1;

/// The first voters of the cluster, and their shared secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapRecord {
    /// The first voters.
    pub(crate) configuration: Configuration,
    /// All nodes know it, and no client. It begins with the mark of the founder's program, if there
    /// is one.
    pub(crate) secret: [u8; 32],
}

/// The length of a mark. 24 random bytes of the secret are left.
const MARK_BYTES: usize = 8;

/// The secret of a new cluster with the mark of the program that founds it. The mark stands in the
/// secret so that releases which know no marks can read the record.
pub(crate) fn marked(mut secret: [u8; 32], mark: Option<[u8; MARK_BYTES]>) -> [u8; 32] {
    if let Some(mark) = mark {
        secret[..MARK_BYTES].copy_from_slice(&mark);
    }
    secret
}

impl BootstrapRecord {
    /// The position of the record in every log.
    pub(crate) const ENTRY_ID: EntryId = EntryId::new(Term::new(1), Index::new(1));

    /// Encodes the record as the payload of an entry.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(RECORD_VERSION);
        out.put_slice(&self.secret);
        put_members(self.configuration.voters(), &mut out);
        out.freeze()
    }

    /// Decodes a record; `None` if the bytes are not a record of this version.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<BootstrapRecord> {
        if bytes.try_get_u8().ok()? != RECORD_VERSION {
            return None;
        }
        let mut secret = [0; 32];
        bytes.try_copy_to_slice(&mut secret).ok()?;
        let voters = take_members(&mut bytes).filter(|voters| bytes.is_empty() && !voters.is_empty())?;
        Some(BootstrapRecord { configuration: Configuration::new(voters), secret })
    }

    /// The record as the first entry of a log. The bytes are the same on every node.
    pub(crate) fn entry(&self) -> Entry {
        Entry::encode(&mut BytesMut::new(), Self::ENTRY_ID, 0, kind::FOUNDING, &self.encode())
    }

    /// The mark of the program that bootstrapped the cluster; random bytes if it has none.
    pub(crate) fn mark(&self) -> [u8; MARK_BYTES] {
        self.secret[..MARK_BYTES].try_into().expect("the secret is longer")
    }

    /// The id of the cluster.
    pub(crate) fn cluster_id(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(b"kv-repl cluster id 1");
        hash.update(self.encode());
        hash.finalize().into()
    }
}

/// The first bytes of a cluster id or a state hash, for messages.
pub(crate) fn short(cluster: &[u8; 32]) -> String {
    hex(&cluster[..6])
}

/// Two digits for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The peers that have reported to an empty node that they are empty too.
pub(crate) struct Bootstrapping {
    me: Member,
    listed: Vec<NodeId>,
    empty: BTreeMap<NodeId, Incarnation>,
}

impl Bootstrapping {
    pub(crate) fn new(me: Member, listed: Vec<NodeId>) -> Bootstrapping {
        Bootstrapping { me, listed, empty: BTreeMap::from([(me.id, me.incarnation)]) }
    }

    /// A connected peer has reported that it is empty.
    pub(crate) fn heard_empty(&mut self, peer: Member) {
        if self.listed.contains(&peer.id) {
            self.empty.insert(peer.id, peer.incarnation);
        }
    }

    /// The connection to a peer has ended: its report no longer counts.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        if peer != self.me.id {
            self.empty.remove(&peer);
        }
    }

    /// The first voters, if this node has to found the cluster now.
    pub(crate) fn voters(&self) -> Option<Configuration> {
        let lowest = self.listed.iter().min() == Some(&self.me.id);
        let missing = self.listed.iter().filter(|id| !self.empty.contains_key(id)).count();
        let may_miss = if planted::is(Mistake::FoundedByMajority) { (self.listed.len() - 1) / 2 } else { 0 };
        let complete = missing <= may_miss;
        (lowest && complete)
            .then(|| Configuration::new(self.empty.iter().map(|(id, inc)| Member::new(*id, *inc)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id * 100))
    }

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().map(|id| NodeId::new(*id)).collect()
    }

    #[test]
    fn only_the_lowest_id_founds_and_only_with_all_listed_nodes() {
        let mut first = Bootstrapping::new(member(1), ids(&[1, 2, 3]));
        assert_eq!(first.voters(), None);
        first.heard_empty(member(3));
        assert_eq!(first.voters(), None, "node 2 is missing");
        first.heard_empty(member(2));
        assert_eq!(first.voters().unwrap().voters(), [member(1), member(2), member(3)]);
        first.forget(NodeId::new(3));
        assert_eq!(first.voters(), None, "node 3 went away again");

        let mut second = Bootstrapping::new(member(2), ids(&[1, 2, 3]));
        second.heard_empty(member(1));
        second.heard_empty(member(3));
        assert_eq!(second.voters(), None, "node 1 founds, not node 2");
    }

    #[test]
    fn unlisted_nodes_do_not_count() {
        let mut bootstrap = Bootstrapping::new(member(1), ids(&[1, 2]));
        bootstrap.heard_empty(member(7));
        assert_eq!(bootstrap.voters(), None);
    }

    #[test]
    fn a_single_node_founds_at_once() {
        assert!(Bootstrapping::new(member(1), ids(&[1])).voters().is_some());
    }

    #[test]
    fn record_round_trip_and_identity() {
        let configuration = Configuration::new(vec![member(1), member(2), member(3)]);
        let record = BootstrapRecord { configuration, secret: [9; 32] };
        assert_eq!(BootstrapRecord::decode(&record.encode()), Some(record.clone()));
        let other = BootstrapRecord { secret: [8; 32], ..record.clone() };
        assert_ne!(record.cluster_id(), other.cluster_id());
        for cut in 0..record.encode().len() {
            assert_eq!(BootstrapRecord::decode(&record.encode()[..cut]), None);
        }
    }

    #[test]
    fn a_mark_is_the_beginning_of_the_secret() {
        let configuration = Configuration::new(vec![member(1)]);
        let record = BootstrapRecord { configuration, secret: marked([9; 32], Some(*b"guarded!")) };
        let read = BootstrapRecord::decode(&record.encode()).unwrap();
        assert_eq!((read.mark(), &read.secret[8..]), (*b"guarded!", &[9; 24][..]));
        assert_eq!(marked([9; 32], None), [9; 32]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let _ = BootstrapRecord::decode(&bytes);
        }
    }
}
