//! The ops that give each key of a job its final value. They are logged if the job's own ops cannot
//! be: because these are too many, depend on time, or are unknown to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::{
    Condition, Edit, Expiry, ExpirySource, HashRef, Kind, Mutation, Op, OpError, PutManyCondition, ReadView, SetRef,
    SortedSetRef, Space, Store, StoredValueRef,
};

use super::writes::{Elements, Writes, Written};
use crate::node::replication::levels::Feature;

/// Most bytes that an op needs for a string, beside key and value.
const STRING_BYTES_MAX: usize = 32;
/// Most bytes of strings in one op, unless it has only one.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Of a shorter value, all is logged even if only a part has changed.
const PATCHED_BYTES_MIN: usize = 256;

/// Ops that turn `before` into `after`. They must also do so in any state that differs from
/// `before` only in keys that were not read.
pub(super) fn final_values(
    writes: &Writes,
    before: &ReadView,
    after: &Store,
    is_read: impl Fn(&(Space, Bytes)) -> bool,
    bytes_max: usize,
) -> Result<Vec<Bytes>, OpError> {
    let mut out = Encoded { ops: Vec::new(), bytes: 0, bytes_max, now_ms: after.now_ms() };
    // Without databases, only a restored state has other spaces. It has to wait for the upgrade.
    let lowers = !Feature::Databases.exists_at(after.level()) && before.spaces().all(|(space, _)| space == Space::ZERO);
    for wide in &writes.wide {
        out.repeat(if lowers && *wide == Mutation::ClearedAll { &Mutation::Cleared(Space::ZERO) } else { wide })?;
    }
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
        match new {
            Some(new) if new.kind() != Kind::String => {
                let repeat = |edit| out.repeat(&Mutation::Key { space: *space, key: key.clone(), edit });
                edits_of_collection(new, written).into_iter().try_for_each(repeat)?;
            }
            _ => {
                let is_ttl = written.expiry == Some(ExpirySource::Relative);
                let of_space = strings.entry(*space).or_default();
                of_space.add(key, (old, new), is_known, is_ttl.then_some(out.now_ms));
                if of_space.bytes > BATCH_BYTES_MAX {
                    std::mem::take(of_space).into_ops(*space).try_for_each(|op| out.push(op))?;
                }
            }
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
        mutation.for_each_op(self.now_ms, &mut |op| self.push(op))
    }
}

/// The edits that leave a collection as `pair` is. Expiry times come last, because one that has
/// passed removes what it is for.
fn edits_of_collection(stored: StoredValueRef<'_>, written: &Written) -> Vec<Edit> {
    let source = written.expiry.unwrap_or(ExpirySource::Kept);
    // The whole value also keeps the order of a small collection.
    let is_small = stored.is_packed() || stored.size_bytes() <= written.elements_bytes as u64;
    let mut edits = match &written.elements {
        Elements::None => Vec::new(),
        Elements::Named(names) if !is_small => edits_of_names(stored, names, &written.fields_with_ttl),
        Elements::Edited(edits) if !is_small => edits.clone(),
        _ => {
            let ttls =
                written.fields_with_ttl.iter().filter_map(|name| expiry_of_field(stored, name, ExpirySource::Relative));
            return [Edit::Replaced(stored.to_stored_with_elements(), source)].into_iter().chain(ttls).collect();
        }
    };
    edits.extend(written.expiry.map(|source| Edit::Expiry(stored.deadline_ms, source)));
    edits
}

/// Removals follow additions, so the collection is never empty in between.
fn edits_of_names(stored: StoredValueRef<'_>, names: &BTreeSet<Bytes>, with_ttl: &BTreeSet<Bytes>) -> Vec<Edit> {
    let mut fields = Vec::new();
    let mut members = Vec::new();
    let mut scores = Vec::new();
    let mut removed = Vec::new();
    for name in names.iter().cloned() {
        if let Some(value) = HashRef::of(Some(stored)).ok().and_then(|hash| hash.get(&name)) {
            fields.push((name, Bytes::copy_from_slice(value)));
        } else if let Some(score) = SortedSetRef::of(Some(stored)).ok().and_then(|set| set.score(&name)) {
            scores.push((name, score));
        } else if SetRef::of(Some(stored)).is_ok_and(|set| set.contains(&name)) {
            members.push(name);
        } else {
            removed.push(name);
        }
    }
    let source = |name| if with_ttl.contains(name) { ExpirySource::Relative } else { ExpirySource::Fixed };
    let expiries = names.iter().filter_map(|name| expiry_of_field(stored, name, source(name)));
    let values = [
        Edit::Fields(fields),
        Edit::Members(members),
        Edit::Scores(scores),
        Edit::NamesRemoved(stored.kind(), removed),
    ];
    values.into_iter().chain(expiries).collect()
}

fn expiry_of_field(stored: StoredValueRef<'_>, name: &Bytes, source: ExpirySource) -> Option<Edit> {
    let (_, at_ms) = HashRef::of(Some(stored)).ok()?.get_with_expiry(name)?;
    at_ms.map(|at_ms| Edit::FieldExpiry(name.clone(), Some(at_ms), source))
}

/// The ops for the strings and the removed keys of one space.
#[derive(Default)]
struct Strings<'a> {
    removed: Vec<&'a [u8]>,
    without_expiry: Vec<(&'a [u8], &'a [u8])>,
    others: Vec<Op<'a>>,
    bytes: usize,
}

impl<'a> Strings<'a> {
    /// With `now_ms`, the expiry time becomes a TTL.
    fn add(
        &mut self,
        key: &'a [u8],
        (old, new): (Option<StoredValueRef<'_>>, Option<StoredValueRef<'a>>),
        is_known: bool,
        now_ms: Option<u64>,
    ) {
        self.bytes += key.len() + STRING_BYTES_MAX;
        if let Some((offset, value)) = old.zip(new).filter(|_| is_known).and_then(|(old, new)| changed_part(old, new)) {
            self.bytes += value.len();
            return self.others.push(Op::SetRange { key, offset, value });
        }
        // A key that was absent in between counts as created anew.
        if new.is_none_or(|new| old.is_some_and(|old| old.created != new.created)) {
            self.removed.push(key);
        }
        let Some(StoredValueRef { value, deadline_ms, .. }) = new else { return };
        self.bytes += value.len();
        let deadline = match (deadline_ms, now_ms) {
            (None, _) => return self.without_expiry.push((key, value)),
            (Some(at_ms), Some(now_ms)) => Expiry::In(at_ms.saturating_sub(now_ms)),
            (Some(at_ms), None) => Expiry::At(at_ms),
        };
        self.others.push(Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false });
    }

    fn into_ops(self, space: Space) -> impl Iterator<Item = Op<'a>> {
        let Strings { removed: keys, without_expiry: pairs, others, .. } = self;
        let delete = (!keys.is_empty()).then_some(Op::Delete { keys });
        let put = (!pairs.is_empty()).then_some(Op::PutMany { pairs, condition: PutManyCondition::Always });
        delete.into_iter().chain(put).chain(others).map(move |op| op.in_space(space))
    }
}

/// The offset and the bytes that turn one value into the other, if nothing else of the key
/// differs.
fn changed_part<'a>(old: StoredValueRef<'_>, new: StoredValueRef<'a>) -> Option<(u64, &'a [u8])> {
    let is_same_value = (old.created, old.deadline_ms) == (new.created, new.deadline_ms);
    if !is_same_value || !(PATCHED_BYTES_MIN..=new.value.len()).contains(&old.value.len()) {
        return None;
    }
    let mut changed = (0..new.value.len()).filter(|at| old.value.get(*at) != Some(&new.value[*at]));
    let first = changed.next()?;
    let last = changed.next_back().unwrap_or(first);
    // A Redis replica may have cached a count of its own in the header of a HyperLogLog.
    let first = if new.value.starts_with(b"HYLL") { 0 } else { first };
    Some((first as u64, &new.value[first..=last]))
}
