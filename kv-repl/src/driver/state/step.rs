//! The entry with which the cluster's time steps to clocks that were set. `event_loop/time` has the
//! rules.

use bytes::{BufMut, BytesMut};
use kv_wal::record::HEADER_BYTES;

use crate::message::Proposal;
use crate::types::{Entry, Index, kind};

/// An entry of the kind `STEP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The time just before it.
    pub from_ms: u64,
    /// The time just after it, which is its stamp.
    pub to_ms: u64,
    pub(crate) command: &'a [u8],
}

impl<'a> Step<'a> {
    /// `None` for any other entry.
    pub fn of(entry: &'a Entry) -> Option<Step<'a>> {
        if entry.kind() != kind::STEP {
            return None;
        }
        let (from, command) = entry.frame().get(HEADER_BYTES..)?.split_first_chunk()?;
        Some(Step { from_ms: u64::from_le_bytes(*from), to_ms: entry.stamp_ms(), command })
    }

    pub(crate) fn proposal(from_ms: u64, command: &[u8]) -> Proposal {
        let mut payload = BytesMut::new();
        payload.put_u64_le(from_ms);
        payload.put_slice(command);
        Proposal { kind: kind::STEP, payload: payload.freeze() }
    }

    pub(crate) fn by_ms(self) -> i64 {
        self.to_ms.wrapping_sub(self.from_ms).cast_signed()
    }
}

/// A time that is off by more is far from a clock. A smaller difference passes soon, at half or
/// double speed.
pub(crate) const FAR_MS: u64 = 10_000;

/// What a node knows of the steps and leaps of the time in its state and its log. That may include
/// entries that were replaced.
#[derive(Clone, Debug, Default)]
pub(crate) struct Steps {
    /// A state that has applied this entry has all steps.
    pub(crate) last: Index,
    /// The times before and after the last step.
    last_ms: Option<(u64, u64)>,
    /// The index and the stamp of the last entry.
    newest: (Index, u64),
    /// Each is shorter than those before it, so there are few.
    leaps: Vec<Leap>,
}

/// An entry whose stamp is far after that of the entry before it, without a step. The cluster was
/// down or idle, or it has started with clocks that are ahead.
#[derive(Clone, Copy, Debug)]
struct Leap {
    index: Index,
    from_ms: u64,
    /// Without the part that steps have taken back.
    by_ms: u64,
}

impl Steps {
    /// Notes a state, and what its machine says of the last step.
    pub(crate) fn see_state(&mut self, applied: Index, stamp_ms: u64, last_ms: Option<(u64, u64)>) {
        if last_ms.is_some() && applied >= self.last {
            (self.last, self.last_ms) = (applied, last_ms);
        }
        if applied > self.newest.0 {
            self.newest = (applied, stamp_ms);
        }
    }

    /// Notes an entry that replaces all from its index on.
    pub(crate) fn see(&mut self, entry: &Entry) {
        let index = entry.index();
        let stamp_ms = entry.stamp_ms();
        let mut before_ms = std::mem::replace(&mut self.newest, (index, stamp_ms)).1;
        while let Some(replaced) = self.leaps.pop_if(|leap| leap.index >= index) {
            before_ms = replaced.from_ms;
        }

        let by_ms = stamp_ms.saturating_sub(before_ms);
        if let Some(step) = Step::of(entry) {
            (self.last, self.last_ms) = (index, Some((step.from_ms, step.to_ms)));
            let back_ms = step.from_ms.saturating_sub(step.to_ms);
            self.leaps.iter_mut().for_each(|leap| leap.by_ms = leap.by_ms.saturating_sub(back_ms));
        } else if by_ms > FAR_MS {
            self.leaps.retain(|leap| leap.by_ms > by_ms);
            self.leaps.push(Leap { index, from_ms: before_ms, by_ms });
        }
    }

    /// Notes an entry that was lost and is back, before the end of the log.
    pub(crate) fn see_repaired(&mut self, entry: &Entry) {
        if let Some(step) = Step::of(entry).filter(|_| entry.index() > self.last) {
            (self.last, self.last_ms) = (entry.index(), Some((step.from_ms, step.to_ms)));
        }
    }

    /// The time from which the last step went back, and by how much.
    pub(crate) fn last_back_ms(&self) -> Option<(u64, u64)> {
        self.last_ms.and_then(|(from_ms, to_ms)| Some((from_ms, from_ms.checked_sub(to_ms)?)))
    }

    /// The first entry whose deadlines move with a step. A step back may undo a leap, which has
    /// moved no deadline. So those from before the last leap of that length must stay.
    pub(crate) fn first_moved(&self, from_ms: u64, to_ms: u64) -> Index {
        let undone = |back_ms: u64| self.leaps.iter().rfind(|leap| leap.by_ms + FAR_MS / 2 >= back_ms);
        from_ms.checked_sub(to_ms).and_then(undone).map_or(Index::ZERO, |leap| leap.index)
    }
}
