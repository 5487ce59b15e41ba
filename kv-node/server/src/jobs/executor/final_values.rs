//! The ops that give each key of a job its final value. They are logged if the job's own ops cannot
//! be: because these are too many, or depend on time.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::journal::Mutation;
use kv_store::unstable::StoreExt;
use kv_store::unstable::description::{Strings, ops_of};
use kv_store::{Op, OpError, ReadView, Space, Store};

use super::writes::Writes;

/// Ops that turn `before` into `after`. They must also do so in any state that differs from
/// `before` only in keys that were not read.
pub(super) fn final_values(
    writes: &Writes,
    before: &ReadView,
    after: &Store,
    is_read: impl Fn(&(Space, Bytes)) -> bool,
    bytes_max: usize,
) -> Result<Vec<Bytes>, OpError> {
    let mut out = Encoded { ops: Vec::new(), bytes: 0, bytes_max, level: after.level(), now_ms: after.now_ms() };
    writes.wide.iter().try_for_each(|wide| out.repeat(wide))?;
    let mut written: Vec<_> = writes.keys.iter().collect();
    written.sort_unstable_by_key(|(place, _)| *place);
    let mut strings = BTreeMap::<Space, Strings<'_>>::new();
    for (place @ (space, key), written) in written {
        let old = before.get_in(*space, key);
        let new = after.get_in(*space, key);
        let is_known = writes.wide.is_empty() && is_read(place);
        if is_known && old.map(|stored| stored.version) == new.map(|stored| stored.version) {
            continue;
        }
        if let Some(collection) = new.filter(|_| !Strings::takes(new)) {
            for edit in written.final_edits(collection) {
                out.repeat(&Mutation::Key { space: *space, key: key.clone(), edit })?;
            }
            continue;
        }
        let of_space = strings.entry(*space).or_default();
        of_space.add(key, (old, new), is_known, written.ttls.is_for_key().then_some(out.now_ms));
        if of_space.is_full() {
            std::mem::take(of_space).into_ops(*space).try_for_each(|op| out.push(op))?;
        }
    }
    strings.into_iter().flat_map(|(space, strings)| strings.into_ops(space)).try_for_each(|op| out.push(op))?;
    writes.messages.iter().try_for_each(|message| out.repeat(message))?;
    Ok(out.ops)
}

struct Encoded {
    ops: Vec<Bytes>,
    bytes: usize,
    bytes_max: usize,
    level: u16,
    now_ms: u64,
}

impl Encoded {
    fn push(&mut self, op: Op<'_>) -> Result<(), OpError> {
        let op = op.encode()?;
        self.bytes += op.len();
        self.ops.push(op.into());
        if self.bytes > self.bytes_max { Err(OpError::TooLong { bytes: self.bytes }) } else { Ok(()) }
    }

    fn repeat(&mut self, mutation: &Mutation) -> Result<(), OpError> {
        ops_of(mutation, self.level, self.now_ms, &mut |op| self.push(op))
    }
}
