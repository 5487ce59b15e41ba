//! What a job has written, and the ops that say so if its own cannot be logged: because they are
//! too many, or the cluster does not know them yet.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{
    Condition, Deadline, Effect, NewDeadline, Op, OpError, PairRef, PutManyCondition, ReadView, Space, Store,
};

use crate::node::submit::LEVEL_OF_DATABASES;

/// Most bytes that an op needs for a pair, beside key and value.
const PAIR_BYTES_MAX: usize = 32;
/// Of a shorter value, all is logged even if only a part has changed.
const PATCHED_BYTES_MIN: usize = 256;

#[derive(Default)]
pub(super) struct Writes {
    /// The encoded ops on ranges and whole spaces, in order.
    wide_ops: Vec<Bytes>,
    /// Those that send messages.
    messages: Vec<Bytes>,
    /// The keys that were written since, each with whether its deadline was given as a TTL.
    keys: HashMap<(Space, Bytes), bool>,
    has_fixed_deadline: bool,
    /// Whether keys were written that are not among `keys`.
    has_other_keys: bool,
}

impl Writes {
    /// Notes an op that has changed something. `was_absent` says whether a key is absent now, and
    /// was so when the job began.
    pub(super) fn add(&mut self, op: &Op<'_>, encoded: &Bytes, was_absent: impl Fn(Space, &[u8]) -> bool) {
        op.for_each_effect(&mut |effect| {
            let keys_count = self.keys.len();
            match effect {
                // As one of several keys of `DEL`.
                Effect::Key(space, key, _) if self.wide_ops.is_empty() && !op.is_blind() && was_absent(space, key) => {
                    return;
                }
                Effect::Key(space, key, deadline) => return self.add_key(space, key, deadline),
                Effect::Message => return self.messages.push(encoded.clone()),
                Effect::Range(space, from, to) => {
                    self.keys.retain(|(at, key), _| *at != space || **key < *from || to.is_some_and(|to| **key >= *to));
                }
                Effect::AllSpaces => self.keys.retain(|(space, _), _| *space == Space::SYSTEM),
                Effect::Swap(a, b) => {
                    let swapped = |space| {
                        if space == a {
                            b
                        } else if space == b {
                            a
                        } else {
                            space
                        }
                    };
                    self.keys = self.keys.drain().map(|((space, key), ttl)| ((swapped(space), key), ttl)).collect();
                }
            }
            self.has_other_keys |= self.keys.len() < keys_count || matches!(effect, Effect::Swap(..));
            self.wide_ops.push(encoded.clone());
        });
    }

    fn add_key(&mut self, space: Space, key: &[u8], deadline: NewDeadline<'_>) {
        self.has_fixed_deadline |= deadline == NewDeadline::Fixed;
        let is_ttl = match deadline {
            NewDeadline::Kept => None,
            NewDeadline::None | NewDeadline::Fixed => Some(false),
            NewDeadline::Relative => Some(true),
            NewDeadline::Copied(space, from) => {
                Some(self.keys.get(&(space, Bytes::copy_from_slice(from))) == Some(&true))
            }
        };
        // A copy, because a slice would keep the value in memory.
        let noted = self.keys.entry((space, Bytes::copy_from_slice(key))).or_default();
        *noted = is_ttl.unwrap_or(*noted);
    }

    pub(super) fn keys_count(&self) -> usize {
        self.keys.len() + self.wide_ops.len()
    }

    /// Whether an op has set a deadline that does not count from the time of its entry.
    pub(super) fn has_fixed_deadline(&self) -> bool {
        self.has_fixed_deadline
    }

    /// Whether `holds` is true of a key that was written after the last wide op that removed it.
    pub(super) fn any(&self, holds: impl Fn(Space, &[u8]) -> bool) -> bool {
        self.keys.keys().any(|(space, key)| holds(*space, key))
    }

    /// The written keys; `None` if not all of them are known.
    pub(super) fn keys(&self) -> Option<impl Iterator<Item = &(Space, Bytes)>> {
        (!self.has_other_keys).then(|| self.keys.keys())
    }

    /// Ops that turn `before` into `after`. They must also do so in any state that differs from
    /// `before` only in keys that were not read.
    pub(super) fn final_values<'a>(
        &'a self,
        before: &ReadView,
        after: &'a Store,
        is_read: impl Fn(&(Space, Bytes)) -> bool,
    ) -> Result<Vec<Op<'a>>, OpError> {
        let mut written: Vec<_> = self.keys.iter().collect();
        written.sort_unstable();
        let (mut spaces, mut bytes) = (BTreeMap::<Space, FinalValues<'a>>::new(), 0);
        for (place @ (space, key), is_ttl) in written {
            let (old, new) = (before.get_in(*space, key), after.get_in(*space, key));
            let is_known = self.wide_ops.is_empty() && is_read(place);
            if is_known && old.map(|pair| pair.version) == new.map(|pair| pair.version) {
                continue;
            }
            let values = spaces.entry(*space).or_default();
            bytes += key.len() + PAIR_BYTES_MAX;
            if let Some((offset, value)) =
                old.zip(new).filter(|_| is_known).and_then(|(old, new)| changed_part(old, new))
            {
                bytes += value.len();
                values.others.push(Op::SetRange { key, offset, value });
                continue;
            }
            // A key that was absent in between counts as created anew.
            if new.is_none_or(|new| old.is_some_and(|old| old.created != new.created)) {
                values.removed.push(key);
            }
            if let Some(new) = new {
                bytes += new.value.len();
                values.put(key, new, is_ttl.then(|| after.now_ms()));
            }
        }
        if bytes > COMMAND_BYTES_MAX {
            return Err(OpError::TooLong { bytes });
        }
        // Below that level only a restored state has other spaces. It has to wait for the upgrade.
        let lowers = after.level() < LEVEL_OF_DATABASES && before.spaces().all(|(space, _)| space == Space::ZERO);
        let wide = self
            .wide_ops
            .iter()
            .map(|op| Op::decode(op).map(|op| if lowers && op == Op::ClearAll { Op::Clear } else { op }));
        wide.chain(spaces.into_iter().flat_map(|(space, values)| values.into_ops(space)).map(Ok))
            .chain(self.messages.iter().map(|op| Op::decode(op)))
            .collect()
    }
}

/// The ops for one space.
#[derive(Default)]
struct FinalValues<'a> {
    removed: Vec<&'a [u8]>,
    without_deadline: Vec<(&'a [u8], &'a [u8])>,
    others: Vec<Op<'a>>,
}

impl<'a> FinalValues<'a> {
    /// With `now_ms`, the deadline becomes a TTL.
    fn put(&mut self, key: &'a [u8], pair: PairRef<'a>, now_ms: Option<u64>) {
        let deadline = match (pair.deadline_ms, now_ms) {
            (None, _) => return self.without_deadline.push((key, pair.value)),
            (Some(deadline_ms), Some(now_ms)) => Deadline::In(deadline_ms.saturating_sub(now_ms)),
            (Some(deadline_ms), None) => Deadline::At(deadline_ms),
        };
        self.others.push(Op::Put {
            key,
            value: pair.value,
            condition: Condition::Always,
            deadline,
            want_previous: false,
        });
    }

    fn into_ops(self, space: Space) -> impl Iterator<Item = Op<'a>> {
        let FinalValues { removed: keys, without_deadline: pairs, others } = self;
        let delete = (!keys.is_empty()).then_some(Op::Delete { keys });
        let put = (!pairs.is_empty()).then_some(Op::PutMany { pairs, condition: PutManyCondition::Always });
        delete.into_iter().chain(put).chain(others).map(move |op| op.in_space(space))
    }
}

/// The offset and the bytes that turn one value into the other, if nothing else of the pair
/// differs.
fn changed_part<'a>(old: PairRef<'_>, new: PairRef<'a>) -> Option<(u64, &'a [u8])> {
    let is_same_pair = (old.created, old.deadline_ms) == (new.created, new.deadline_ms);
    if !is_same_pair || !(PATCHED_BYTES_MIN..=new.value.len()).contains(&old.value.len()) {
        return None;
    }
    let mut changed = (0..new.value.len()).filter(|at| old.value.get(*at) != Some(&new.value[*at]));
    let first = changed.next()?;
    Some((first as u64, &new.value[first..=changed.next_back().unwrap_or(first)]))
}
