//! Asks a node for the state hash that it recorded at a mark.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_node_util::hex::parse_hash;
use kv_repl::marks::state_hash;
use kv_store::Index;

use super::{ANSWER_TIME_MAX, Difference};
use crate::cli::remote::access::Access;
use crate::cli::remote::client::Client;
use crate::cli::remote::nodes::NodeReport;

/// How long a node may take to apply everything up to the mark.
const APPLY_TIME_MAX: Duration = Duration::from_secs(30);
/// Time between two requests while a node has not applied the mark yet.
const ASK_PAUSE: Duration = Duration::from_millis(20);

/// What a node recorded at a mark, with a connection for further requests.
#[derive(Debug)]
pub(super) struct MarkRecord {
    pub(super) id: u64,
    pub(super) client: Client,
    /// The state hash.
    pub(super) hash: [u8; 32],
    /// The part of the state hash that covers the replication state.
    pub(super) replication: [u8; 32],
    /// The part that covers the keys.
    pub(super) digest: [u8; 32],
    /// `digest`, computed again from every stored byte.
    pub(super) audit: [u8; 32],
    /// The spaces that have keys.
    pub(super) spaces: Vec<u32>,
}

/// Waits until the node has applied the mark at `index`, and returns its record. An error says why
/// there is none.
pub(super) fn record_at(node: &NodeReport, index: Index, access: &Access) -> Result<MarkRecord, String> {
    let address = node.addr.as_ref().filter(|_| node.reachable).ok_or("cannot be reached")?;
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX, access).map_err(|error| error.to_string())?;
    let deadline = Instant::now() + APPLY_TIME_MAX;
    let question = ["KV.HASH".to_owned(), index.to_string(), "AUDIT".to_owned()];
    let fields = loop {
        match client.call(&question).map_err(|error| error.to_string())? {
            Frame::Null if Instant::now() < deadline => sleep(ASK_PAUSE),
            Frame::Null => return Err(format!("did not reach index {index} within {APPLY_TIME_MAX:?}")),
            Frame::Array(fields) => break fields,
            _ => return Err("sent an unexpected reply".to_owned()),
        }
    };
    let field = |name: &str| hash_field(&fields, name).ok_or_else(|| format!("its reply has no valid field {name}"));
    Ok(MarkRecord {
        id: node.id,
        hash: field("hash")?,
        replication: field("replication")?,
        digest: field("digest")?,
        audit: field("audit")?,
        spaces: spaces(&fields),
        client,
    })
}

fn spaces(fields: &[Frame]) -> Vec<u32> {
    let numbers = fields.as_chunks::<2>().0.iter().flat_map(|pair| match pair {
        [Frame::Bulk(name), Frame::Array(numbers)] if name == "spaces" => &numbers[..],
        _ => &[],
    });
    numbers
        .filter_map(|number| if let Frame::Integer(number) = number { u32::try_from(*number).ok() } else { None })
        .collect()
}

fn hash_field(fields: &[Frame], name: &str) -> Option<[u8; 32]> {
    let (pairs, _) = fields.as_chunks::<2>();
    pairs.iter().find_map(|pair| match pair {
        [Frame::Bulk(key), Frame::Bulk(value)] if key == name => parse_hash(value),
        _ => None,
    })
}

impl MarkRecord {
    /// Where the parts of the record contradict each other.
    pub(super) fn contradictions(&self, index: Index) -> impl Iterator<Item = Difference> {
        let audit = (self.audit != self.digest).then_some(Difference::Audit { node: self.id });
        let made = state_hash(index, &self.digest, &self.replication);
        let hash = (made != self.hash).then_some(Difference::Hash { node: self.id });
        audit.into_iter().chain(hash)
    }
}
