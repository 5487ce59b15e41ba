//! The cursors of `SCAN`.
//!
//! A cursor is a number, and a key does not fit in one. The rank of a key would fit, but it changes
//! when an earlier key is removed, and the scan would then skip keys. So the node that makes a
//! cursor remembers its position, and the other nodes ask it. The lowest byte of a cursor is that
//! of the node's id. The others count up from a random number, so a forgotten cursor is not issued
//! again, and one from before a restart is almost certainly unknown.
//!
//! Cursors that no client has used yet are kept apart from used ones. So a scan, however long,
//! pushes out only the past positions of other scans.
//!
//! Replicated cursors would make every `SCAN` a write. A scan does not skip the keys that were
//! created meanwhile, because a transaction that deletes and rebuilds a key would hide it.
//!
//! ```text
//! call   := 5  cursor:u64  1
//! answer := 2  visited:u64  keys:u64  key | nothing
//! ```

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::{Buf, Bytes};
use kv_repl::NodeId;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::node::calls;
use crate::replication::backend::Backend;

/// Most cursors of unfinished scans that a node remembers, and most that were used already.
const OPEN_COUNT_MAX: usize = 1 << 16;
const USED_COUNT_MAX: usize = 1 << 12;
/// Most bytes of keys for each of the two kinds.
const KEYS_BYTES_MAX: usize = 16 << 20;
/// Cursors stay below this, because Lua's `tostring` and `cjson` keep 14 digits of a number.
pub(super) const CURSOR_MAX: u64 = 100_000_000_000_000;
/// The number of cursors of one node. None is 0, which ends a scan.
const SERIALS_COUNT: u64 = (CURSOR_MAX >> 8) - 1;
/// How long another node may take to tell the position of a cursor.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// Release 0.1.6 answers in another form without this byte.
const WANTS_COUNTS: u8 = 1;
const COUNTS_AND_KEY: u8 = 2;

/// How far a scan has come. By default it is at the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) next_key: Bytes,
    /// The number of keys that its calls have looked at.
    pub(crate) visited_count: u64,
    /// The most keys that the database had at any of its calls.
    pub(crate) keys_count_max: u64,
}

/// The position for each cursor that this node has made.
pub(crate) struct Cursors {
    remembered: Mutex<Remembered>,
    first_serial: u64,
}

impl Default for Cursors {
    fn default() -> Cursors {
        Cursors { remembered: Mutex::default(), first_serial: fastrand::u64(..SERIALS_COUNT) }
    }
}

#[derive(Default)]
struct Remembered {
    open: Newest,
    used: Newest,
    /// Counts all insertions.
    time: u64,
}

/// Cursors with their positions, of which the oldest are forgotten.
#[derive(Default)]
struct Newest {
    positions: HashMap<u64, (u64, Position)>,
    by_time: BTreeMap<u64, u64>,
    bytes: usize,
}

impl Cursors {
    /// A new cursor of this node, for a scan that continues at `position`.
    pub(crate) fn remember(&self, node: NodeId, position: Position) -> u64 {
        let Remembered { open, used, time } = &mut *self.remembered.lock();
        loop {
            *time += 1;
            let serial = 1 + (self.first_serial + *time) % SERIALS_COUNT;
            let cursor = (serial << 8) | (node.get() & 0xff);
            if !open.positions.contains_key(&cursor) && !used.positions.contains_key(&cursor) {
                open.insert(cursor, *time, position, OPEN_COUNT_MAX);
                return cursor;
            }
        }
    }

    /// Where the scan of `cursor` continues, if this node knows it. It may be asked again,
    /// for example after a lost reply.
    pub(crate) fn position(&self, cursor: u64) -> Option<Position> {
        let Remembered { open, used, time } = &mut *self.remembered.lock();
        let position = open.remove(cursor).or_else(|| used.remove(cursor))?;
        *time += 1;
        used.insert(cursor, *time, position.clone(), USED_COUNT_MAX);
        Some(position)
    }

    /// The answer to another node that asks for the position of a cursor, if this node knows it.
    pub(crate) fn answer_call(&self, call: &[u8]) -> Option<Bytes> {
        let cursor = call.first_chunk()?;
        let Position { next_key, visited_count, keys_count_max } = self.position(u64::from_le_bytes(*cursor))?;
        let counts = [visited_count, keys_count_max].map(u64::to_le_bytes);
        Some([&[COUNTS_AND_KEY], counts.as_flattened(), &next_key].concat().into())
    }
}

impl Position {
    fn of_answer(mut answer: Bytes) -> Option<Position> {
        let COUNTS_AND_KEY = answer.try_get_u8().ok()? else { return None };
        let visited_count = answer.try_get_u64_le().ok()?;
        let keys_count_max = answer.try_get_u64_le().ok()?;
        Some(Position { next_key: answer, visited_count, keys_count_max })
    }
}

impl Newest {
    fn insert(&mut self, cursor: u64, time: u64, position: Position, count_max: usize) {
        self.bytes += position.next_key.len();
        self.positions.insert(cursor, (time, position));
        self.by_time.insert(time, cursor);
        while (self.positions.len() > count_max || self.bytes > KEYS_BYTES_MAX)
            && let Some((_, &oldest)) = self.by_time.first_key_value()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, cursor: u64) -> Option<Position> {
        let (time, position) = self.positions.remove(&cursor)?;
        self.by_time.remove(&time);
        self.bytes -= position.next_key.len();
        Some(position)
    }
}

/// The position of a cursor that another node has made, if that node still tells it.
pub(crate) async fn ask_for_cursor(backend: &dyn Backend, cursor: u64) -> Option<Position> {
    let call = Bytes::from([&[calls::CURSOR][..], &cursor.to_le_bytes(), &[WANTS_COUNTS]].concat());
    let peers = backend.status().peers.into_iter().map(|peer| peer.id);
    for peer in peers.filter(|peer| peer.get() & 0xff == cursor & 0xff) {
        if let Ok(Ok(answer)) = timeout(CALL_TIME_MAX, backend.call_node(peer, call.clone())).await
            && let Some(position) = Position::of_answer(answer)
        {
            return Some(position);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(2);

    fn at(key: impl Into<Bytes>) -> Position {
        Position { next_key: key.into(), visited_count: 3, keys_count_max: 4 }
    }

    #[test]
    fn another_node_gets_the_position_with_its_counts() {
        let cursors = Cursors::default();
        let cursor = cursors.remember(NODE, at("key")).to_le_bytes();
        let answer = cursors.answer_call(&[&cursor[..], &[WANTS_COUNTS]].concat()).unwrap();
        assert_eq!(&answer[..], b"\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0key");
        assert_eq!(Position::of_answer(answer), Some(at("key")));
    }

    #[test]
    fn a_long_scan_pushes_out_only_used_cursors() {
        let cursors = Cursors::default();
        let [waiting, used] = ["a", "b"].map(|key| cursors.remember(NODE, at(key)));
        assert_eq!([used; 2].map(|cursor| cursors.position(cursor)), [Some(at("b")), Some(at("b"))]);
        for _ in 0..USED_COUNT_MAX {
            cursors.position(cursors.remember(NODE, at("k")));
        }
        assert_eq!([waiting, used].map(|cursor| cursors.position(cursor)), [Some(at("a")), None]);
    }

    #[test]
    fn a_cursor_has_at_most_14_digits_and_never_ends_a_scan() {
        let cursors = Cursors { first_serial: SERIALS_COUNT - 2, ..Cursors::default() };
        let made = [255, 256].map(|node| cursors.remember(NodeId::new(node), at("key")));
        assert_eq!(made, [99_999_999_999_999, 256]);
    }

    #[test]
    fn memory_is_bounded() {
        let (cursors, long) = (Cursors::default(), Bytes::from(vec![0; KEYS_BYTES_MAX / 4]));
        let made = [(); 5].map(|()| cursors.remember(NODE, at(long.clone())));
        assert_eq!(made.map(|cursor| cursors.position(cursor).is_some()), [false, true, true, true, true]);
    }
}
