//! The command that sets the replicated clock to another time, forward or back, and moves all
//! stored times with it. So each TTL and each idle time has as much left as before.
//!
//! It is no [`Op`](super::Op): only a leader can know that the clocks were set, and only its entry
//! may have an earlier stamp than the one before.
//!
//! ```text
//! step := version:u8  tag 255  from:u64  first:u64
//! ```
//!
//! The numbers are little-endian, and the entry's stamp is the new time. The times of a key that
//! has not changed since the entry `first` stay: the clock was right when they were set.

use std::sync::Arc;

use bytes::Bytes;
use kv_wal::Index;

use crate::base::kind::Kind;
use crate::base::limits::FORMAT_VERSION;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::base::wire::Reader;
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store::Store;
use crate::outcome::Outcome;
use crate::storage::value::StoredValueRef;

const HEADER: [u8; 2] = [FORMAT_VERSION, 255];
/// The key of the system space that has the [times of the last step](last_clock_step_ms).
const LAST_STEP_KEY: &[u8] = b"clock-step";
/// So many keys are looked up together, so that a step needs no list of all.
const PAGE_KEYS: usize = 1024;

/// The command for a step from this time to the stamp of its entry.
pub fn clock_step(from_ms: u64, first: Index) -> Bytes {
    [&HEADER[..], &from_ms.to_le_bytes(), &first.get().to_le_bytes()].concat().into()
}

/// The arguments of [`clock_step`], if the command is one.
pub(crate) fn read_step(command: &[u8]) -> Option<(u64, Index)> {
    read_pair(command.strip_prefix(&HEADER)?).map(|(from_ms, first)| (from_ms, Index::new(first)))
}

/// The times just before and after the last step.
pub fn last_clock_step_ms(view: &ReadView) -> Option<(u64, u64)> {
    read_pair(view.get_in(Space::SYSTEM, LAST_STEP_KEY)?.value)
}

/// The entry of the last step; zero if there was none.
pub fn last_clock_step(view: &ReadView) -> Index {
    view.get_in(Space::SYSTEM, LAST_STEP_KEY).map_or(Index::ZERO, |stored| stored.version.index)
}

fn read_pair(bytes: &[u8]) -> Option<(u64, u64)> {
    let mut reader = Reader::new(bytes);
    Some((reader.u64()?, reader.u64()?)).filter(|_| reader.remaining() == 0)
}

impl Store {
    /// Takes time in proportion to the number of keys, and to the size of those with an expiry
    /// time.
    pub(super) fn step_clock(&mut self, index: Index, (from_ms, first): (u64, Index), to_ms: u64) -> Outcome {
        // A step back must not revive what has expired.
        self.advance_clock(from_ms);
        self.remove_expired(usize::MAX);
        let from_ms = self.now_ms();
        let by_ms = to_ms.wrapping_sub(from_ms).cast_signed();

        // Nothing expires on the way: the clock has the earlier time until all has moved.
        self.state.clock_ms = self.state.clock_ms.min(to_ms);
        let mut recorder = self.journal.recorder.take();
        self.note_step(index, from_ms, to_ms);

        // A held clock replays another system, whose times do not depend on this clock.
        if !self.is_clock_held() {
            let spaces: Vec<Space> = self.spaces().map(|(space, _)| space).collect();
            for space in spaces {
                let selected = self.select(space);
                let has_changed = self.shift_space(first, by_ms, from_ms);
                self.select(selected);
                if has_changed && let Some(recorder) = &mut recorder {
                    recorder.unlisted(space, false);
                }
            }
        }
        self.journal.recorder = recorder;
        self.changes_count += 1;
        self.advance_clock(to_ms);

        // Ops that are on their way may have times from before the step.
        if let Some(settings) = self.state.settings.as_ref().and_then(|settings| settings.with_rules_renewed(index)) {
            self.state.settings = Some(Arc::new(settings));
        }
        Outcome::Done
    }

    /// An entry that reports nothing, and whose next change has this version.
    fn muted_entry(&mut self, version: Version) -> Applying<'_> {
        Applying { changes: version.op, is_muted: true, ..Applying::new(self, version.index) }
    }

    fn note_step(&mut self, index: Index, from_ms: u64, to_ms: u64) {
        let times = [from_ms, to_ms].map(u64::to_le_bytes);
        self.muted_entry(Version { index, op: 0 }).in_space(Space::SYSTEM, |entry| {
            entry.write(LAST_STEP_KEY, Draft::new(times.as_flattened(), None), entry.edited(&[], || []));
        });
    }

    /// Moves the times of the keys in the selected space. Returns whether any may have one.
    fn shift_space(&mut self, first: Index, by_ms: i64, from_ms: u64) -> bool {
        let mut next = Vec::new();
        loop {
            let timed = self
                .stored_range(&next, None)
                .filter(|(_, stored)| stored.version.index >= first && may_have_times(stored));
            let page: Vec<_> = timed.take(PAGE_KEYS).map(|(key, stored)| (key.to_vec(), stored.version)).collect();
            let Some((last, _)) = page.last() else { return !next.is_empty() };
            next = [last, &[0][..]].concat();

            // Another version, so that a write which was computed from the old times fails its
            // condition. The same index, because no client has written: a lease keeps its keys.
            for (key, Version { index, op }) in page {
                self.muted_entry(Version { index, op: op + 1 }).shift_key(&key, by_ms, from_ms);
            }
        }
    }
}

impl Applying<'_> {
    fn shift_key(&mut self, key: &[u8], by_ms: i64, from_ms: u64) {
        // Commands reply with expiry times as signed numbers.
        let shifted = |at_ms: u64| at_ms.saturating_add_signed(by_ms).min(at_ms.max(i64::MAX.unsigned_abs()));

        let stored = self.live(key).expect("expired keys were removed");
        if stored.kind() == Kind::Stream {
            self.shift_stream(key, by_ms, from_ms);
        } else if stored.due().field_ms.is_some() {
            self.shift_fields(key, shifted);
        }

        let stored = self.live(key).expect("a shift removes nothing");
        if let Some(deadline_ms) = stored.deadline_ms.map(shifted) {
            self.write(key, self.same_value(&stored, Some(deadline_ms)), self.edited(&[], || []));
        }
    }
}

fn may_have_times(stored: &StoredValueRef<'_>) -> bool {
    stored.deadline_ms.is_some() || stored.kind() == Kind::Stream || stored.due().field_ms.is_some()
}
