//! What a proxy and a node tell each other about shards.
//!
//! ```text
//! roster := bytes(id)  seat...
//! seat   := shard:u64  generation:u64  is removed:u8  bytes(cluster)  bytes(bytes(address)...)
//! ports  := bytes(IP address as text)  (shard:u64  port:u64)...
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::BufMut;

use super::{Fields, Malformed, put_bytes};

/// The shards of a cluster, as one of its nodes knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The identity of the sharded cluster; empty if the node belongs to none.
    pub id: String,
    /// By the number of the shard.
    pub seats: BTreeMap<u64, Seat>,
}

/// What has become of one shard number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    /// It rises whenever the number is given to another Raft cluster.
    pub generation: u64,
    /// Whether the shard of this generation was removed.
    pub is_removed: bool,
    /// The identity of its Raft cluster; empty until a new shard has answered.
    pub cluster: String,
    /// The client addresses of its members, or without a login that of its leader.
    pub addresses: Vec<String>,
}

/// Where a client reaches the shards through its proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The address of the proxy.
    pub host: IpAddr,
    /// The port of each shard for which the proxy listens. Release 0.1.6 sends 0 if it cannot.
    pub by_shard: BTreeMap<u64, u16>,
}

impl Roster {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.id.as_bytes());
        for (shard, seat) in &self.seats {
            out.put_u64_le(*shard);
            out.put_u64_le(seat.generation);
            out.put_u8(seat.is_removed.into());
            put_bytes(&mut out, seat.cluster.as_bytes());

            let mut addresses = Vec::new();
            for address in &seat.addresses {
                put_bytes(&mut addresses, address.as_bytes());
            }
            put_bytes(&mut out, &addresses);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Roster, Malformed> {
        let mut fields = Fields(bytes);
        let id = fields.text()?;
        let seats = fields.all(|fields| {
            let shard = fields.number()?;
            let seat = Seat {
                generation: fields.number()?,
                is_removed: fields.flag()?,
                cluster: fields.text()?,
                addresses: Fields(fields.bytes()?).all(Fields::text)?,
            };
            Ok((shard, seat))
        })?;
        Ok(Roster { id, seats: seats.into_iter().collect() })
    }
}

impl Ports {
    /// The body of a [frame](super::ToNode::Ports).
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.host.to_string().as_bytes());
        for (shard, port) in &self.by_shard {
            out.put_u64_le(*shard);
            out.put_u64_le((*port).into());
        }
        out
    }

    /// Reads the body of a frame.
    ///
    /// # Errors
    ///
    /// It is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Ports, Malformed> {
        let mut fields = Fields(bytes);
        let host = fields.text()?.parse().map_err(|_| Malformed)?;
        let ports = fields.all(|fields| Ok((fields.number()?, fields.number()?.try_into().map_err(|_| Malformed)?)))?;
        Ok(Ports { host, by_shard: ports.into_iter().collect() })
    }
}
