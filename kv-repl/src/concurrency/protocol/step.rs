//! The transactions of a lease. All have one shape:
//!
//! ```text
//!   if     the record has the version that the session knows,
//!          and no other client has written the keys of this step
//!   then   change the keys; store the number of this write in the record; read the record
//!   else   read the keys; read the record
//! ```
//!
//! So a write can be sent any number of times and is executed at most once, the record tells
//! whether it was, and nothing is written after the record has expired.

use bytes::Bytes;
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::{Condition, Expiry, ExpiryCondition, Op, Version};

use crate::types::Index;

/// What one write does. `R` identifies the caller that waits for it.
pub(super) enum LockWrite<R> {
    Renew,
    Revoke,
    Request(Request<R>),
    /// Both in one transaction.
    RenewWith(Request<R>),
}

pub(super) struct Request<R> {
    pub(super) key: Bytes,
    pub(super) change: KeyEdit,
    pub(super) reply: R,
}

pub(super) enum KeyEdit {
    /// Sets and attaches a key, whichever client has written it before.
    Put(Bytes),
    /// Sets an attached key, but never creates it again.
    Replace(Bytes),
    Remove,
}

/// The key that represents a lease, as its last known write has left it.
pub(super) struct Record {
    pub(super) key: Bytes,
    pub(super) version: Version,
    pub(super) deadline_ms: u64,
}

impl<R> Request<R> {
    /// The size of the pair that it stores, if it stores one.
    pub(super) fn bytes(&self) -> Option<usize> {
        match &self.change {
            KeyEdit::Put(value) | KeyEdit::Replace(value) => Some(self.key.len() + value.len()),
            KeyEdit::Remove => None,
        }
    }
}

impl<R> LockWrite<R> {
    pub(super) fn renews(&self) -> bool {
        matches!(self, LockWrite::Renew | LockWrite::RenewWith(_))
    }

    pub(super) fn request(&self) -> Option<&Request<R>> {
        if let LockWrite::Request(request) | LockWrite::RenewWith(request) = self { Some(request) } else { None }
    }

    fn change_of(&self, key: &[u8]) -> Option<&KeyEdit> {
        self.request().filter(|request| request.key == key).map(|request| &request.change)
    }

    /// `keys` are those that the step changes, each with the entry of the lease's last write.
    pub(super) fn command(&self, number: u64, record: &Record, ttl_ms: u64, keys: &[(Bytes, Index)]) -> Bytes {
        let is_current =
            Compare { key: &record.key, target: Target::Version(record.version), relation: Relation::Equal };
        let mut conditions = vec![is_current];
        let guarded = keys.iter().filter(|(key, _)| !matches!(self.change_of(key), Some(KeyEdit::Put(_))));
        conditions.extend(guarded.map(|(key, written)| is_unwritten_after(key, *written)));
        let number = number.to_be_bytes();
        let on_record = match self {
            LockWrite::Renew | LockWrite::RenewWith(_) => {
                put(&record.key, &number, Condition::Always, Expiry::In(ttl_ms))
            }
            LockWrite::Revoke => Op::Delete { keys: vec![&record.key] },
            LockWrite::Request(_) => put(&record.key, &number, Condition::Always, Expiry::Keep),
        };
        let changes = keys.iter().map(|(key, _)| self.op(key, record, ttl_ms));
        let reads = keys.iter().map(|(key, _)| Op::GetRange { key, first: 1, last: 0 });
        let then = changes.chain([on_record, Op::Get { key: &record.key }]).collect();
        let otherwise = reads.chain([Op::Get { key: &record.key }]).collect();
        encode(&Op::Transaction { conditions, then, otherwise, failure: Failure::Undo })
    }

    fn op<'a>(&'a self, key: &'a [u8], record: &Record, ttl_ms: u64) -> Op<'a> {
        let deadline = if self.renews() { Expiry::In(ttl_ms) } else { Expiry::At(record.deadline_ms) };
        match self.change_of(key) {
            Some(KeyEdit::Put(value)) => put(key, value, Condition::Always, deadline),
            Some(KeyEdit::Replace(value)) => put(key, value, Condition::IfPresent, deadline),
            None if self.renews() => {
                Op::ExpireIn { key, after_ms: ttl_ms as i64, condition: ExpiryCondition::Always, want_value: false }
            }
            Some(KeyEdit::Remove) | None => Op::Delete { keys: vec![key] },
        }
    }
}

/// The write that creates a record. It has the number 0.
pub(super) fn grant(key: &[u8], ttl_ms: u64) -> Bytes {
    let conditions = vec![Compare { key, target: Target::Present, relation: Relation::NotEqual }];
    let then = vec![put(key, &[0; 8], Condition::Always, Expiry::In(ttl_ms)), Op::Get { key }];
    encode(&Op::Transaction { conditions, then, otherwise: Vec::new(), failure: Failure::Undo })
}

/// Also holds if the key is absent.
fn is_unwritten_after(key: &[u8], written: Index) -> Compare<'_> {
    Compare { key, target: Target::Version(Version { index: written.next(), op: 0 }), relation: Relation::Less }
}

fn put<'a>(key: &'a [u8], value: &'a [u8], condition: Condition<'a>, deadline: Expiry) -> Op<'a> {
    Op::Put { key, value, condition, deadline, want_previous: false }
}

fn encode(op: &Op<'_>) -> Bytes {
    op.encode().expect("the limits of a lease are within those of an op").into()
}
