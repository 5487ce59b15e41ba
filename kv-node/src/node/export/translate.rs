//! Turns an op that has changed something into commands of Redis.
//!
//! The commands carry results, so they need no clock, random number or arithmetic. An op without a
//! rule of its own sends the whole value of each key that it has changed. That is always right, and
//! the rules only make it cheaper.

use kv_store::{BitStep, CollectionOp, FieldChange, Kind, ListRef, Op, Outcome, PairRef, ParkOp, ReadView};
use kv_store::{End, Parked, SortedSetOp, SortedSetRef, Space, Store};

use super::BACKLOG_BYTES_MAX;
use super::commands::{Commands, text};
use super::mirror::MirrorError;
use crate::rdb::write::{Dialect, LIBRARY_PREFIX, payload};

/// What a rule needs of the state before its op.
pub(super) enum Before {
    Nothing,
    /// The ranks of the members that will be removed.
    Ranks(std::ops::Range<u64>),
    /// The parked items that will return to this end: elements, or members and scores in turn.
    Parked(End, Vec<Vec<u8>>),
}

impl Before {
    pub(super) fn of(state: &Store, space: Space, op: &Op<'_>) -> Before {
        let Op::Collection { key, op } = op else { return Before::Nothing };
        let before = match op {
            CollectionOp::SortedSet(SortedSetOp::RemoveRange(range)) => SortedSetRef::of(state.get_in(space, key))
                .ok()
                .map(|set| Before::Ranks(set.ranks_at(state.level(), *range))),
            CollectionOp::Park(ParkOp::Return { name }) => state.get_in(Space::SYSTEM, name).and_then(|copy| {
                let items = ListRef::of(Some(copy)).ok()?.range(1..u64::MAX);
                Some(Before::Parked(Parked::of(copy)?.end, items.map(Vec::from).collect()))
            }),
            _ => None,
        };
        before.unwrap_or(Before::Nothing)
    }
}

/// One op with all that is known of it.
pub(super) struct Change<'a> {
    /// The state after the op.
    pub(super) state: &'a ReadView,
    pub(super) space: Space,
    pub(super) before: Before,
    pub(super) outcome: Outcome,
    pub(super) out: &'a mut Commands,
    pub(super) dialect: Dialect,
}

impl<'a> Change<'a> {
    /// `keys` are those that the op has written or removed.
    pub(super) fn translate(mut self, op: &Op<'_>, mut keys: Vec<(Space, Vec<u8>)>) -> Result<(), MirrorError> {
        match *op {
            Op::SwapSpaces { a: Space::SYSTEM, .. } | Op::SwapSpaces { b: Space::SYSTEM, .. } => {
                return Err(MirrorError::NoEquivalent);
            }
            Op::SwapSpaces { a, b } => self.out.add_global(&[b"SWAPDB", &text(a), &text(b)]),
            Op::ClearAll => self.out.add_global(&[b"FLUSHALL", b"ASYNC"]),
            Op::Clear if self.space == Space::SYSTEM => self.out.add_global(&[b"FUNCTION", b"FLUSH"]),
            Op::Clear => self.add(&[b"FLUSHDB", b"ASYNC"]),
            Op::Publish { channel, text, is_sharded } => {
                self.out.add_global(&[if is_sharded { b"SPUBLISH" } else { b"PUBLISH" }, channel, text]);
            }
            // For example, parked elements were dropped, because their key has another type now.
            Op::Collection { .. } if keys.iter().all(|(space, _)| *space == Space::SYSTEM) => {}
            _ if self.space != Space::SYSTEM && self.by_rule(op).is_some() => {}
            _ => {
                keys.dedup();
                keys.iter().try_for_each(|(space, key)| self.whole(*space, key))?;
            }
        }
        Ok(())
    }

    pub(super) fn add(&mut self, words: &[&[u8]]) {
        self.out.add(self.space, words);
    }

    pub(super) fn pair(&self, key: &[u8]) -> Option<PairRef<'a>> {
        self.state.get_in(self.space, key)
    }

    /// Returns `None`, and adds nothing, if there is no rule for the op.
    fn by_rule(&mut self, op: &Op<'_>) -> Option<()> {
        match *op {
            Op::Append { key, value } => self.add(&[b"APPEND", key, value]),
            Op::SetRange { key, offset, value } => self.add(&[b"SETRANGE", key, &text(offset), value]),
            Op::ChangeBits { key, ref steps } => self.bits(key, steps)?,
            Op::SetDeadline { key, .. } | Op::ExpireIn { key, .. } => match self.pair(key)?.deadline_ms {
                Some(deadline_ms) => self.add(&[b"PEXPIREAT", key, &time(deadline_ms)]),
                None => self.add(&[b"PERSIST", key]),
            },
            Op::Copy { from, to, remove_source, .. } => self.copy(from, self.space, to, remove_source),
            Op::CopyToSpace { space: Space::SYSTEM, .. } => return None,
            Op::CopyToSpace { from, space, to, remove_source, .. } => self.copy(from, space, to, remove_source),
            Op::Collection { key, ref op } => self.collection(key, op)?,
            _ => return None,
        }
        Some(())
    }

    fn bits(&mut self, key: &[u8], steps: &[BitStep]) -> Option<()> {
        let value = self.pair(key)?.value;
        let written = steps.iter().filter(|step| step.change != FieldChange::None).map(|step| step.field.bytes());
        let parts: Option<Vec<_>> = written.map(|bytes| Some((bytes.start, value.get(bytes)?))).collect();
        parts?.into_iter().for_each(|(offset, part)| self.add(&[b"SETRANGE", key, &text(offset), part]));
        Some(())
    }

    fn copy(&mut self, from: &[u8], space: Space, to: &[u8], removes_source: bool) {
        if removes_source && space == self.space {
            self.add(&[b"RENAME", from, to]);
        } else if removes_source && from == to {
            self.out.add(space, &[b"DEL", to]);
            self.add(&[b"MOVE", from, &text(space)]);
        } else {
            self.add(&[b"COPY", from, to, b"DB", &text(space), b"REPLACE"]);
            if removes_source {
                self.add(&[b"DEL", from]);
            }
        }
    }

    /// Makes a key what it is now, whatever it was.
    pub(super) fn whole(&mut self, space: Space, key: &[u8]) -> Result<(), MirrorError> {
        let pair = self.state.get_in(space, key);
        if space == Space::SYSTEM {
            match (key.strip_prefix(LIBRARY_PREFIX), pair) {
                (Some(_), Some(source)) => self.out.add_global(&[b"FUNCTION", b"LOAD", b"REPLACE", source.value]),
                (Some(name), None) => self.out.add_global(&[b"FUNCTION", b"DELETE", name]),
                (None, _) => {}
            }
            return Ok(());
        }
        match pair.map(|pair| (pair, pair.kind(), pair.deadline_ms)) {
            None => self.out.add(space, &[b"DEL", key]),
            Some((pair, Kind::String, None)) => self.out.add(space, &[b"SET", key, pair.value]),
            Some((pair, Kind::String, Some(at_ms))) => {
                self.out.add(space, &[b"SET", key, pair.value, b"PXAT", &time(at_ms)]);
            }
            Some((pair, ..)) if pair.size_bytes() > BACKLOG_BYTES_MAX as u64 => return Err(MirrorError::TooLarge),
            Some((pair, _, deadline_ms)) => {
                let (at_ms, value) = (time(deadline_ms.unwrap_or(0)), payload(pair, self.dialect)?);
                self.out.add(space, &[b"RESTORE", key, &at_ms, &value, b"REPLACE", b"ABSTTL"]);
            }
        }
        Ok(())
    }
}

/// Redis has signed times.
fn time(time_ms: u64) -> Vec<u8> {
    text(i64::try_from(time_ms).unwrap_or(i64::MAX))
}
