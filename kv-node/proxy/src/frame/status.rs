//! What a node tells discovery. The [parent module](super) has the bytes.

use bytes::{BufMut, BytesMut};

use super::{Fields, Malformed, Roster, put_bytes};

/// A proxy knows a Raft cluster by so many hexadecimal digits of its id.
pub const CLUSTER_DIGITS: usize = 12;

/// What a node tells discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// A later leader has a greater one.
    pub term: u64,
    /// Whether the node is the leader of that term.
    pub leads: bool,
    /// The identity of its Raft cluster; empty until that is bootstrapped, and for a shard without
    /// a seat.
    pub cluster: String,
    /// Why that cluster cannot be served through a proxy; empty if it can.
    pub refusal: String,
    /// The client address of the node; empty if the login was not accepted.
    pub address: String,
    /// The client addresses of the other members if the login was accepted, and otherwise that of
    /// the leader, which may be this node.
    pub members: Vec<String>,
    /// Present if the proxy has asked for it.
    pub roster: Option<Roster>,
    /// The Raft clusters whose successor an operator has declared this one. Present if the proxy
    /// has asked for them, and only together with a roster.
    pub predecessors: Option<Vec<String>>,
}

impl Status {
    pub(super) fn kind(&self) -> u8 {
        match (&self.roster, &self.predecessors) {
            (None, None) => 6,
            (Some(_), None) => 8,
            (Some(_), Some(_)) => 9,
            (None, Some(_)) => unreachable!("predecessors come with a roster"),
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        if let Some(predecessors) = &self.predecessors {
            let mut list = Vec::new();
            for cluster in predecessors {
                put_bytes(&mut list, cluster.as_bytes());
            }
            put_bytes(out, &list);
        }
        if let Some(roster) = &self.roster {
            put_bytes(out, &roster.encode());
        }

        out.put_u64_le(self.term);
        out.put_u8(self.leads.into());
        for text in [&self.cluster, &self.refusal, &self.address].into_iter().chain(&self.members) {
            put_bytes(out, text.as_bytes());
        }
    }

    pub(super) fn decode(kind: u8, mut fields: Fields<'_>) -> Result<Status, Malformed> {
        Ok(Status {
            predecessors: if kind == 9 { Some(Fields(fields.bytes()?).all(Fields::text)?) } else { None },
            roster: if kind >= 8 { Some(Roster::decode(fields.bytes()?)?) } else { None },
            term: fields.number()?,
            leads: fields.flag()?,
            cluster: fields.text()?,
            refusal: fields.text()?,
            address: fields.text()?,
            members: fields.all(Fields::text)?,
        })
    }
}
