//! Finds the keys in which two nodes differ, by bisection over the states that they kept at a mark.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::hex::parse_hash;
use kv_store::diff::{self, DiffError, DifferenceKind, DigestSource, KeyRange, StoredValueSummary};
use kv_store::integrity::{RangeDigest, Sum};
use kv_store::{Index, Version};

use super::Difference;
use super::audit::MarkRecord;
use crate::cli::remote::client::{Client, ClientError};

/// The differences between `other` and `reference`, with at most `count_max` keys.
pub(super) fn differences(
    reference: &mut MarkRecord,
    other: &mut MarkRecord,
    index: Index,
    count_max: usize,
) -> Result<Vec<Difference>, DiffError<ClientError, ClientError>> {
    let node = other.id;
    let reference_id = reference.id;
    let mut found = Vec::new();
    if other.replication != reference.replication {
        found.push(Difference::ReplicationState { node, reference: reference_id });
    }
    if other.digest != reference.digest {
        let spaces: BTreeSet<u32> = reference.spaces.iter().chain(&other.spaces).copied().chain([0]).collect();
        let mut keys = Vec::new();
        for space in spaces {
            let mut a = StateAtMark { client: &mut reference.client, index, space };
            let mut b = StateAtMark { client: &mut other.client, index, space };
            let differing = diff::diff(&mut a, &mut b, count_max - keys.len())?;
            keys.extend(differing.into_iter().map(|difference| (space, difference)));
        }
        let count = keys.len();
        if count == 0 {
            found.push(Difference::Settings { node, reference: reference_id });
        }
        found.extend(keys.into_iter().map(|(db, difference)| Difference::Key {
            node,
            reference: reference_id,
            db,
            key: difference.key.escape_ascii().to_string(),
            how: match difference.kind {
                DifferenceKind::OnlyInA => "missing here",
                DifferenceKind::OnlyInB => "only here",
                DifferenceKind::Differs => "another value or version",
            },
        }));
        if count == count_max {
            found.push(Difference::MoreKeys { node, listed: count });
        }
    }
    Ok(found)
}

/// The state a node kept at a mark.
struct StateAtMark<'a> {
    client: &'a mut Client,
    index: Index,
    space: u32,
}

impl StateAtMark<'_> {
    fn ask(&mut self, command: &'static str, range: &KeyRange) -> Result<Frame, ClientError> {
        let index = if self.space == 0 { self.index.to_string() } else { format!("{}/{}", self.index, self.space) };
        let mut request = vec![command.as_bytes(), index.as_bytes(), &range.from];
        request.extend(range.to.as_deref());
        self.client.call(&request)
    }
}

impl DigestSource for StateAtMark<'_> {
    type Error = ClientError;

    fn digest_of(&mut self, range: &KeyRange) -> Result<RangeDigest, ClientError> {
        let reply = self.ask("KV.DIGEST", range)?;
        parse_digest(&reply).ok_or_else(|| self.client.nonsense("not a digest"))
    }

    fn middle_of(&mut self, range: &KeyRange) -> Result<Option<Bytes>, ClientError> {
        match self.ask("KV.SPLIT", range)? {
            Frame::Null => Ok(None),
            Frame::Bulk(key) => Ok(Some(key)),
            _ => Err(self.client.nonsense("not a key")),
        }
    }

    fn pairs_of(&mut self, range: &KeyRange) -> Result<Vec<StoredValueSummary>, ClientError> {
        let reply = self.ask("KV.PAIRS", range)?;
        parse_pairs(&reply).ok_or_else(|| self.client.nonsense("not a list of keys"))
    }
}

fn parse_digest(reply: &Frame) -> Option<RangeDigest> {
    let Frame::Array(fields) = reply else { return None };
    let [Frame::Integer(count), Frame::Integer(bytes), Frame::Bulk(sum)] = &fields[..] else { return None };
    Some(RangeDigest {
        count: u64::try_from(*count).ok()?,
        bytes: u64::try_from(*bytes).ok()?,
        sum: Sum::from_bytes(parse_hash(sum)?),
    })
}

fn parse_pairs(reply: &Frame) -> Option<Vec<StoredValueSummary>> {
    let Frame::Array(pairs) = reply else { return None };
    pairs.iter().map(parse_pair).collect()
}

fn parse_pair(stored: &Frame) -> Option<StoredValueSummary> {
    let Frame::Array(fields) = stored else { return None };
    let [Frame::Bulk(key), Frame::Integer(index), Frame::Integer(op), Frame::Bulk(sum)] = &fields[..] else {
        return None;
    };
    let version = Version { index: Index::new(u64::try_from(*index).ok()?), op: u32::try_from(*op).ok()? };
    Some(StoredValueSummary { key: key.clone(), version, contribution: Sum::from_bytes(parse_hash(sum)?) })
}
