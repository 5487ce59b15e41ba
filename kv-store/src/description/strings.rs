//! The final values of many strings, in few ops.

use super::value::put;
use crate::base::expiry::Expiry;
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::op::Op;
use crate::storage::value::StoredValueRef;
use crate::types::string::put::PutManyCondition;

/// Most bytes that an op needs for a string, beside key and value.
const STRING_BYTES_MAX: usize = 32;
/// Most bytes of strings in one op, unless it has only one.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Of a shorter value, all is logged even if only a part has changed.
const PATCHED_BYTES_MIN: usize = 256;

/// Gathers the ops for the strings and the removed keys of one space.
#[derive(Debug, Default)]
pub struct Strings<'a> {
    removed: Vec<&'a [u8]>,
    without_expiry: Vec<(&'a [u8], &'a [u8])>,
    others: Vec<Op<'a>>,
    bytes: usize,
}

impl<'a> Strings<'a> {
    /// Whether it takes a key with this final value.
    pub fn takes(new: Option<StoredValueRef<'_>>) -> bool {
        new.is_none_or(|new| new.kind() == Kind::String)
    }

    /// Whether its ops should be taken before the next key is added.
    pub fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES_MAX
    }

    /// Adds a key that has changed from `old` to `new`. With `is_known`, the ops may rely on `old`.
    /// With `now_ms`, the expiry time becomes a TTL.
    pub fn add(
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
        self.others.push(put(key, value, deadline));
    }

    /// The ops, for keys of this space.
    pub fn into_ops(self, space: Space) -> impl Iterator<Item = Op<'a>> {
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
