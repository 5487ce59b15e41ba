//! The greeting that opens a connection.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::take_bool;
use crate::types::{ADDRESS_BYTES_MAX, Incarnation, Member, NodeId};

/// The greeting that opens a connection. The dialing node sends it first, then the accepting one.
///
/// ```
/// use kv_repl::unstable::message::Hello;
/// use kv_repl::types::{Incarnation, Member, NodeId};
///
/// let from = Member::new(NodeId::new(1), Incarnation::new(0x7f3a));
/// let mut hello = Hello::new(1..=1, from, NodeId::new(2)); // without a cluster: its disk is empty
/// hello.listed = [1, 2, 3].map(NodeId::new).to_vec();
/// hello.peer_address = "10.0.0.1:7101".to_owned();
/// hello.client_address = "10.0.0.1:6379".to_owned();
/// assert!(hello.listed.contains(&hello.to));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hello {
    /// Lowest protocol version the sender speaks.
    pub version_min: u16,
    /// Highest protocol version the sender speaks.
    pub version_max: u16,
    /// The sender.
    pub from: Member,
    /// The node that the sender means to talk to.
    pub to: NodeId,
    /// The sender's cluster; `None` while its disk is empty.
    pub cluster: Option<[u8; 32]>,
    /// The nodes that the sender was started with, sorted.
    pub listed: Vec<NodeId>,
    /// The address at which other nodes reach the sender, as far as it knows.
    pub peer_address: String,
    /// The address for the sender's clients.
    pub client_address: String,
}

impl Hello {
    /// The greeting of a node that speaks these protocol versions and has no cluster yet. Set the
    /// other fields afterwards.
    pub fn new(versions: RangeInclusive<u16>, from: Member, to: NodeId) -> Hello {
        Hello {
            version_min: *versions.start(),
            version_max: *versions.end(),
            from,
            to,
            cluster: None,
            listed: Vec::new(),
            peer_address: String::new(),
            client_address: String::new(),
        }
    }
}

/// First bytes of the head of a Hello, to recognise connections that are not from a node.
const MAGIC: u64 = u64::from_le_bytes(*b"KVREPL\r\n");

/// Nodes in a Hello, at most.
const LISTED_MAX: usize = 64;

pub(super) fn put_hello(hello: &Hello, out: &mut BytesMut) {
    out.put_u64_le(MAGIC);
    out.put_u16_le(hello.version_min);
    out.put_u16_le(hello.version_max);
    out.put_u64_le(hello.from.id.get());
    out.put_u64_le(hello.from.incarnation.get());
    out.put_u64_le(hello.to.get());
    out.put_u8(u8::from(hello.cluster.is_some()));
    out.put_slice(&hello.cluster.unwrap_or_default());
    out.put_u16_le(hello.listed.len() as u16);
    for id in &hello.listed {
        out.put_u64_le(id.get());
    }
    for address in [&hello.peer_address, &hello.client_address] {
        out.put_u16_le(address.len() as u16);
        out.put_slice(address.as_bytes());
    }
}

fn take_address(head: &mut Bytes) -> Option<String> {
    let count = usize::from(head.try_get_u16_le().ok()?);
    let fits = count <= ADDRESS_BYTES_MAX && count <= head.len();
    String::from_utf8(fits.then(|| head.split_to(count))?.to_vec()).ok()
}

pub(super) fn take_hello(head: &mut Bytes) -> Option<Hello> {
    if head.try_get_u64_le().ok()? != MAGIC {
        return None;
    }
    let version_min = head.try_get_u16_le().ok()?;
    let version_max = head.try_get_u16_le().ok()?;
    let id = NodeId::new(head.try_get_u64_le().ok()?);
    let incarnation = Incarnation::new(head.try_get_u64_le().ok()?);
    let to = NodeId::new(head.try_get_u64_le().ok()?);
    let founded = take_bool(head)?;
    let mut cluster = [0; 32];
    head.try_copy_to_slice(&mut cluster).ok()?;
    let count = usize::from(head.try_get_u16_le().ok()?);
    if count > LISTED_MAX {
        return None;
    }
    let mut listed = Vec::with_capacity(count);
    for _ in 0..count {
        listed.push(NodeId::new(head.try_get_u64_le().ok()?));
    }
    let peer_address = take_address(head)?;
    let client_address = take_address(head)?;
    let from = Member::new(id, incarnation);
    let cluster = founded.then_some(cluster);
    Some(Hello { version_min, version_max, from, to, cluster, listed, peer_address, client_address })
}
