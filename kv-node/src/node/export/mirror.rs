//! The state that a replica will have once it has executed all commands so far.
//!
//! An op says too little for Redis: it may fail, pick at random, or compute with other rounding.
//! So each op is applied once more, to a fork of the state, and its result is
//! [translated](super::translate). That happens outside of apply, which only queues the entries.
//!
//! A fork needs memory for all that has changed since it was made. So it is replaced by a new one
//! from time to time. Both must then have the same number and size of keys: otherwise a change was
//! missed, and the replica has to begin again.
//!
//! A replica never expires anything itself. It gets `DEL` or `HDEL` before the first entry at which
//! a key or a field has expired.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kv_repl::Applied;
use kv_store::{CollectionOp, Event, GroupOp, Index, Op, OpError, Outcome, Space, Store, StreamOp};
use thiserror::Error;

use super::BACKLOG_BYTES_MAX;
use super::commands::Commands;
use super::translate::{Before, Change};
use crate::node::submit::LEVEL_OF_DATABASES;
use crate::rdb::write::Dialect;

/// Entries are translated until their commands have this size.
const PART_BYTES: usize = 1 << 20;

pub(crate) struct Mirror {
    store: Store,
    /// The last entry that it has.
    index: Index,
    dialect: Dialect,
    waiting: VecDeque<Applied>,
    /// The node's state after the entries that wait.
    successor: Option<Store>,
    commands: Commands,
    /// The stream whose consumers this entry is restoring. No command does that, so the stream is
    /// sent whole, once, after the last of these ops.
    restoring: Option<(Space, Vec<u8>)>,
}

/// Why a replica cannot be kept up to date.
#[derive(Debug, Error)]
pub(crate) enum MirrorError {
    #[error("the commands for one write exceed {} MiB", BACKLOG_BYTES_MAX >> 20)]
    TooLarge,
    #[error("a write has no equivalent in Redis")]
    NoEquivalent,
    #[error("the commands that it got do not add up to this node's state")]
    Differs,
    #[error(transparent)]
    Op(#[from] OpError),
    #[error(transparent)]
    Rdb(#[from] io::Error),
}

impl Mirror {
    /// The mirror of a replica that has loaded this state, whose last entry is `index`.
    pub(crate) fn new(store: Store, index: Index, dialect: Dialect) -> Result<Mirror, MirrorError> {
        let (waiting, commands) = Default::default();
        Ok(Mirror { store: prepare(store)?, index, dialect, waiting, successor: None, commands, restoring: None })
    }

    /// Whether all entries are translated.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.successor.is_none()
    }

    /// Gives an idle mirror the next entries, and perhaps the state after them.
    pub(crate) fn feed(&mut self, entries: Vec<Applied>, state: Option<Store>) {
        assert!(self.is_idle(), "the earlier entries come first");
        (self.waiting, self.successor) = (entries.into(), state);
    }

    /// The commands for some of the entries, and the last of these. May take long.
    pub(crate) fn next_part(&mut self) -> Result<(Bytes, Index), MirrorError> {
        while self.commands.bytes() < PART_BYTES
            && let Some(entry) = self.waiting.pop_front()
        {
            self.follow(&entry)?;
        }
        if let Some(successor) = self.successor.take_if(|_| self.waiting.is_empty()) {
            let successor = prepare(successor)?;
            if !sizes(&successor).eq(sizes(&self.store)) {
                return Err(MirrorError::Differs);
            }
            self.store = successor;
        }
        Ok((self.commands.take(), self.index))
    }

    fn follow(&mut self, entry: &Applied) -> Result<(), MirrorError> {
        self.index = entry.index;
        // Its own deletions name their space.
        self.store.set_level(entry.level.max(LEVEL_OF_DATABASES));
        self.store.for_each_expired_at(entry.clock_ms, |space, key, field| match field {
            Some(field) => self.commands.add(space, &[b"HDEL", key, field]),
            None => self.commands.add(space, &[b"DEL", key]),
        });
        remove_expired(&mut self.store, entry.clock_ms);
        let start = self.commands.start();
        entry.ops().iter().try_for_each(|op| self.apply(op))?;
        for (space, key) in &entry.removed {
            if self.store.get_in(*space, key).is_some() {
                self.apply(&Op::Delete { keys: vec![key] }.in_space(*space))?;
            }
        }
        self.send_restored()?;
        self.commands.make_atomic(start);
        Ok(())
    }

    fn apply(&mut self, whole: &Op<'_>) -> Result<(), MirrorError> {
        let (space, op) = match whole {
            Op::SetMemoryLimit { .. } | Op::SetSetting { .. } => return Ok(()),
            Op::InSpace { space, op } => (*space, &**op),
            op => (Space::ZERO, op),
        };
        let restored = self.restored_by(space, op);
        if restored != self.restoring {
            self.send_restored()?;
        }
        let (before, changes_count) = (Before::of(&self.store, space, op), self.store.changes_count());
        let outcome = self.store.apply(self.index, 0, &whole.encode()?);
        let keys = take_changed_keys(&mut self.store);
        if restored.is_some() {
            self.restoring = restored;
        } else if self.store.changes_count() != changes_count {
            let (state, out, dialect) = (&self.store, &mut self.commands, self.dialect);
            Change { state, space, before, outcome, out, dialect }.translate(op, keys)?;
        }
        self.check_size()
    }

    /// The stream, if the op restores a consumer, or creates the next group between such ops.
    fn restored_by(&self, space: Space, op: &Op<'_>) -> Option<(Space, Vec<u8>)> {
        let Op::Collection { key, op: CollectionOp::Stream { op: StreamOp::Group { op, .. }, .. } } = op else {
            return None;
        };
        match op {
            GroupOp::Restore { .. } => Some((space, key.to_vec())),
            GroupOp::Create { .. } => self.restoring.clone().filter(|stream| stream.0 == space && stream.1 == *key),
            _ => None,
        }
    }

    fn send_restored(&mut self) -> Result<(), MirrorError> {
        let Some((space, key)) = self.restoring.take() else { return Ok(()) };
        let (state, out, dialect) = (&self.store, &mut self.commands, self.dialect);
        Change { state, space, before: Before::Nothing, outcome: Outcome::Done, out, dialect }.whole(space, &key)?;
        self.check_size()
    }

    fn check_size(&self) -> Result<(), MirrorError> {
        if self.commands.bytes() > BACKLOG_BYTES_MAX { Err(MirrorError::TooLarge) } else { Ok(()) }
    }
}

/// Makes a fork accept every op that the node has accepted, and report the keys that change.
fn prepare(mut store: Store) -> Result<Store, OpError> {
    store.set_level(Store::LEVEL_MAX);
    store.ignore_rules();
    store.drop_parts();
    store.apply(Index::ZERO, 0, &Op::SetMemoryLimit { bytes: None }.encode()?);
    remove_expired(&mut store, 0);
    store.record_events(0, Arc::default());
    Ok(store)
}

/// Advances the clock, and removes all that has expired, whatever that costs.
fn remove_expired(store: &mut Store, clock_ms: u64) {
    while store.advance_clock(clock_ms) > 0 {
        take_changed_keys(store);
    }
}

/// The keys of the events since the last call. Spaces that changed as a whole have none.
fn take_changed_keys(store: &mut Store) -> Vec<(Space, Vec<u8>)> {
    store.take_messages();
    let Some(events) = store.events_mut() else { return Vec::new() };
    let key_of = |event| if let Event::Changed { space, key, .. } = event { Some((space, key.to_vec())) } else { None };
    let keys = events.iter().filter_map(key_of).collect();
    events.clear();
    keys
}

fn sizes(store: &Store) -> impl Iterator<Item = (Space, u64, u64)> {
    store.spaces().map(|(space, pairs)| (space, pairs.count, pairs.bytes))
}

#[cfg(test)]
mod tests {
    use kv_store::{End, Kind, ListOp, ParkOp, Score, ScoreCondition, SortedSetOp};

    use super::*;

    fn mirror() -> Mirror {
        Mirror::new(Store::new([7; 32]), Index::new(1), Dialect::Redis).expect("valid")
    }

    /// Expects the words of the commands for an op.
    #[track_caller]
    fn check(mirror: &mut Mirror, op: Op<'_>, expected: &str) {
        mirror.apply(&op).expect("it has an equivalent");
        let bytes = mirror.commands.take();
        let text = String::from_utf8_lossy(&bytes);
        let words: Vec<&str> = text.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
        assert_eq!(words.join(" "), expected);
    }

    #[test]
    fn of_the_system_space_only_libraries_are_sent_and_keys_that_leave_it() {
        let (mirror, system) = (&mut mirror(), |op: Op<'static>| op.in_space(Space::SYSTEM));
        check(
            mirror,
            system(Op::Append { key: b"function:shop", value: b"code" }),
            "SELECT 0 FUNCTION LOAD REPLACE code",
        );
        check(mirror, system(Op::Append { key: b"other", value: b"v" }), "");
        let out =
            Op::CopyToSpace { from: b"other", space: Space::new(2), to: b"k", if_absent: false, remove_source: true };
        check(mirror, system(out), "SELECT 2 SET k v");
        check(mirror, system(Op::DeleteRange { from: b"f", to: None }), "FUNCTION DELETE shop");
        assert!(mirror.apply(&Op::SwapSpaces { a: Space::ZERO, b: Space::SYSTEM }).is_err());
    }

    #[test]
    fn parked_elements_leave_and_return() {
        let mirror = &mut mirror();
        let pop =
            |kind| ParkOp::Pop { name: b"copy", kind, end: End::Back, count: 2, others: vec![b"k"] }.on(b"absent");
        let back = || ParkOp::Return { name: b"copy" }.on(b"k");
        let push = ListOp::Push { end: End::Back, values: vec![b"a", b"b", b"c"], if_present: false };
        check(mirror, push.on(b"k"), "SELECT 0 RPUSH k a b c");
        check(mirror, pop(Kind::List), "RPOP k 2");
        check(mirror, back(), "RPUSH k b c");
        check(mirror, pop(Kind::List), "RPOP k 2");
        check(mirror, Op::Delete { keys: vec![b"k"] }, "DEL k");

        let members = vec![(&b"m"[..], Score::new(0.1).expect("a number"))];
        check(mirror, SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(b"k"), "ZADD k 0.1 m");
        check(mirror, back(), "");
        check(mirror, pop(Kind::SortedSet), "ZREM k m");
        check(mirror, back(), "ZADD k 0.1 m");
    }

    #[test]
    fn the_consumers_of_a_stream_are_sent_at_once() {
        let mirror = &mut mirror();
        let create = || GroupOp::Create { after: None, read_count: None, creates_stream: true };
        let restore = |consumer| GroupOp::Restore { consumer, seen_ms: 0, active_ms: None, pending: Vec::new() };
        for name in [b"g", b"h"] {
            for op in [create(), restore(b"a"), restore(b"b")] {
                mirror.apply(&StreamOp::Group { name, op }.on(b"k")).expect("it has an equivalent");
            }
        }
        mirror.apply(&Op::Delete { keys: vec![b"k"] }).expect("it has an equivalent");
        let bytes = mirror.commands.take();
        let text = String::from_utf8_lossy(&bytes);
        let names: Vec<&str> = text.lines().filter(|line| ["XGROUP", "RESTORE", "DEL"].contains(line)).collect();
        assert_eq!(names, ["XGROUP", "RESTORE", "DEL"]);
    }

    #[test]
    fn a_missed_change_is_found() {
        let (mut mirror, mut state) = (mirror(), Store::new([7; 32]));
        state.apply(Index::new(2), 0, &Op::Append { key: b"k", value: b"v" }.encode().expect("valid"));
        mirror.feed(Vec::new(), Some(state));
        assert!(matches!(mirror.next_part(), Err(MirrorError::Differs)));
    }
}
