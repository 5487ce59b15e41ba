//! Tests of the core, alone or several on one thread: with a simulated clock, disks with a live and
//! a durable image, and a network that loses, doubles, reorders and delays messages. The same seed
//! gives the same run.

mod agreement;
mod asking;
mod damage;
mod driving;
mod failover;
mod follower_reads;
mod grants;
mod heal;
mod lease;
mod limits;
mod lone;
mod membership;
mod mend;
mod quiet;
mod random;
mod rules;
mod scenario;
mod sim;

use bytes::BytesMut;

use crate::types::{Entry, EntryId, Index, Term, kind};

pub(crate) fn index(index: u64) -> Index {
    Index::new(index)
}

pub(crate) fn id(term: u64, at: u64) -> EntryId {
    EntryId::new(Term::new(term), index(at))
}

pub(crate) fn entry(term: u64, at: u64) -> Entry {
    Entry::encode(&mut BytesMut::new(), id(term, at), 0, kind::COMMAND, b"payload")
}

pub(crate) fn entries(term: u64, range: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    range.map(|at| entry(term, at)).collect()
}
