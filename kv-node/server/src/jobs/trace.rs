//! What a job tells the node of a client that [caches keys](crate::pubsub::tracking). Only
//! the leader knows which keys a script reads, and which entry has its writes.
//!
//! The trace follows the reply, so it also reaches that node in a receipt. An error has none.
//!
//! ```text
//! traced reply := reply  (length:u32  key)...  seen:u64  written:u64  keys bytes:u32  end:u8
//! ```
//!
//! `end` is 0, or 1 if the keys are too many to list. A reply alone ends with a line feed.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_node_resp::{Frame, FrameExt, Protocol};
use kv_store::Index;

const KEYS_BYTES_MAX: usize = 64 << 10;
const FOOTER_BYTES: usize = 21;

/// What the client's node wants to know of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trace {
    #[default]
    None,
    Writes,
    ReadsAndWrites,
}

/// The distinct keys that the scripts of a job have read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadKeys {
    keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl ReadKeys {
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.bytes <= KEYS_BYTES_MAX && self.keys.insert(Bytes::copy_from_slice(key)) {
            self.bytes += size_of::<u32>() + key.len();
        }
    }

    /// `None` if they are too many to list.
    pub(crate) fn listed(&self) -> Option<&BTreeSet<Bytes>> {
        (self.bytes <= KEYS_BYTES_MAX).then_some(&self.keys)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct JobTrace {
    /// The job has seen at least the entries up to this one.
    pub(crate) seen: Index,
    /// The entry with its writes, if it has one and that is known.
    pub(crate) written_at: Option<Index>,
    pub(crate) reads: ReadKeys,
}

impl JobTrace {
    pub(crate) fn append_to(&self, reply: Frame, protocol: Protocol) -> Frame {
        if reply.error_code().is_some() {
            return reply;
        }
        let mut out = BytesMut::new();
        reply.encode(protocol, &mut out);
        let reply_bytes = out.len();
        for key in self.reads.listed().into_iter().flatten() {
            out.put_u32_le(key.len() as u32);
            out.put_slice(key);
        }
        let keys_bytes = out.len() - reply_bytes;
        out.put_u64_le(self.seen.get());
        out.put_u64_le(self.written_at.map_or(0, Index::get));
        out.put_u32_le(keys_bytes as u32);
        out.put_u8(self.reads.listed().is_none().into());
        Frame::Encoded(out.freeze())
    }

    /// Removes the trace from a reply, if it has one.
    pub(crate) fn split_off(reply: &mut Frame) -> Option<JobTrace> {
        let Frame::Encoded(bytes) = reply else { return None };
        let (rest, footer) =
            bytes.split_last_chunk::<FOOTER_BYTES>().filter(|(_, footer)| footer[FOOTER_BYTES - 1] <= 1)?;
        let mut footer = &footer[..];
        let seen = footer.get_u64_le();
        let written = footer.get_u64_le();
        let keys_bytes = footer.get_u32_le();
        let reply_bytes = rest.len().checked_sub(keys_bytes as usize)?;
        let mut listed = &rest[reply_bytes..];
        let mut reads = ReadKeys::default();
        while let Ok(length) = listed.try_get_u32_le() {
            reads.add(listed.split_off(..length as usize)?);
        }
        if footer.get_u8() == 1 {
            reads.bytes = usize::MAX;
        }
        bytes.truncate(reply_bytes);
        Some(JobTrace { seen: Index::new(seen), written_at: (written > 0).then_some(Index::new(written)), reads })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_is_told_from_its_reply() {
        let reply = || Frame::Bulk(vec![0; 40].into());
        let plain = || Frame::Encoded(reply().to_bytes(Protocol::Resp3));
        assert_eq!(JobTrace::split_off(&mut plain()), None);
        for keys_count in [0, 2, 70] {
            let mut reads = ReadKeys::default();
            (0..keys_count).for_each(|number| reads.add(&[number; 1000]));
            let trace = JobTrace { seen: Index::new(7), written_at: (keys_count > 0).then_some(Index::new(9)), reads };
            let mut traced = trace.append_to(reply(), Protocol::Resp3);
            let read = JobTrace::split_off(&mut traced).expect("it has one");
            assert_eq!((traced, read.seen, read.written_at), (plain(), trace.seen, trace.written_at));
            assert_eq!((read.reads.listed(), read.reads.listed().is_none()), (trace.reads.listed(), keys_count == 70));
        }
    }
}
