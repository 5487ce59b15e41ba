//! The cursors of `SCAN`.
//!
//! A cursor is a number, and a key does not fit in one. The rank of a key would fit, but it changes
//! when an earlier key is removed, and the scan would then skip keys. So the node that makes a
//! cursor remembers its next key, and the other nodes ask it. A cursor is random but for its lowest
//! byte, which is that of the node's id.
//!
//! Cursors that no client has used yet are kept apart from used ones. So a scan, however long,
//! pushes out only the past positions of other scans.
//!
//! ```text
//! call   := 5  cursor:u64
//! answer := 1  key | nothing
//! ```

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::NodeId;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::backend::Backend;
use crate::calls;

/// Most cursors of unfinished scans that a node remembers, and most that were used already.
const OPEN_COUNT_MAX: usize = 1 << 16;
const USED_COUNT_MAX: usize = 1 << 12;
/// Most bytes of keys for each of the two kinds.
const KEYS_BYTES_MAX: usize = 16 << 20;
/// Cursors stay below this, because some clients keep numbers as doubles.
pub(super) const CURSOR_MAX: u64 = 1 << 53;
/// How long another node may take to tell the key of a cursor.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

const KNOWN: u8 = 1;

/// The next key for each cursor that this node has made.
#[derive(Default)]
pub(crate) struct Cursors {
    remembered: Mutex<Remembered>,
    numbers: RandomState,
}

#[derive(Default)]
struct Remembered {
    open: Newest,
    used: Newest,
    /// Counts all insertions.
    time: u64,
}

/// Cursors with their keys, of which the oldest are forgotten.
#[derive(Default)]
struct Newest {
    keys: HashMap<u64, (u64, Bytes)>,
    by_time: BTreeMap<u64, u64>,
    bytes: usize,
}

impl Cursors {
    /// A new cursor of this node, for a scan that continues at `next_key`.
    pub(crate) fn remember(&self, node: NodeId, next_key: Bytes) -> u64 {
        let Remembered { open, used, time } = &mut *self.remembered.lock();
        loop {
            *time += 1;
            let cursor = ((self.numbers.hash_one(*time) % CURSOR_MAX) & !0xff) | (node.get() & 0xff);
            if cursor > 0xff && !open.keys.contains_key(&cursor) && !used.keys.contains_key(&cursor) {
                open.insert(cursor, *time, next_key, OPEN_COUNT_MAX);
                return cursor;
            }
        }
    }

    /// The key at which the scan of `cursor` continues, if this node knows it. It may be asked
    /// again, for example after a lost reply.
    pub(crate) fn next_key(&self, cursor: u64) -> Option<Bytes> {
        let Remembered { open, used, time } = &mut *self.remembered.lock();
        let key = open.remove(cursor).or_else(|| used.remove(cursor))?;
        *time += 1;
        used.insert(cursor, *time, key.clone(), USED_COUNT_MAX);
        Some(key)
    }

    /// The answer to another node that asks for the key of a cursor, if this node knows it.
    pub(crate) fn answer_call(&self, cursor: &[u8]) -> Option<Bytes> {
        let key = self.next_key(u64::from_le_bytes(cursor.try_into().ok()?))?;
        Some([&[KNOWN], &key[..]].concat().into())
    }
}

impl Newest {
    fn insert(&mut self, cursor: u64, time: u64, key: Bytes, count_max: usize) {
        self.bytes += key.len();
        self.keys.insert(cursor, (time, key));
        self.by_time.insert(time, cursor);
        while (self.keys.len() > count_max || self.bytes > KEYS_BYTES_MAX)
            && let Some((_, &oldest)) = self.by_time.first_key_value()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, cursor: u64) -> Option<Bytes> {
        let (time, key) = self.keys.remove(&cursor)?;
        self.by_time.remove(&time);
        self.bytes -= key.len();
        Some(key)
    }
}

/// The key of a cursor that another node has made, if that node still tells it.
pub(crate) async fn ask_for_cursor(backend: &dyn Backend, cursor: u64) -> Option<Bytes> {
    let request = Bytes::from([&[calls::CURSOR][..], &cursor.to_le_bytes()].concat());
    let peers = backend.status().peers.into_iter().map(|peer| peer.id);
    for peer in peers.filter(|peer| peer.get() & 0xff == cursor & 0xff) {
        if let Ok(Ok(answer)) = timeout(CALL_TIME_MAX, backend.call_node(peer, request.clone())).await
            && answer.first() == Some(&KNOWN)
        {
            return Some(answer.slice(1..));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(2);

    #[test]
    fn a_long_scan_pushes_out_only_used_cursors() {
        let cursors = Cursors::default();
        let [waiting, used] = ["a", "b"].map(|key| cursors.remember(NODE, key.into()));
        assert_eq!([used; 2].map(|cursor| cursors.next_key(cursor)), [Some("b".into()), Some("b".into())]);
        for _ in 0..USED_COUNT_MAX {
            cursors.next_key(cursors.remember(NODE, "k".into()));
        }
        assert_eq!([waiting, used].map(|cursor| cursors.next_key(cursor)), [Some("a".into()), None]);
    }

    #[test]
    fn memory_is_bounded() {
        let (cursors, long) = (Cursors::default(), Bytes::from(vec![0; KEYS_BYTES_MAX / 4]));
        let made = [(); 5].map(|()| cursors.remember(NODE, long.clone()));
        assert_eq!(made.map(|cursor| cursors.next_key(cursor).is_some()), [false, true, true, true, true]);
    }
}
