//! The cursors of `FT.AGGREGATE`.
//!
//! A cursor has the rest of a result that was computed at once, and lives on one node. Its id is
//! random, so another node, or this one after a restart, does not take it for one of its own.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_node_search::{Paging, Rows};
use kv_store::Index;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cursors::CURSOR_MAX;

const COUNT_MAX: usize = 1024;
/// An unused cursor ends after this time, unless its request has named a shorter one.
const IDLE_TIME_MAX: Duration = Duration::from_secs(300);

/// The open cursors of a node. Each use of one drops those that have ended.
pub(crate) struct Aggregations {
    open: Mutex<HashMap<u64, Cursor>>,
    bytes_max: usize,
}

/// Only this user finds a cursor, and only under a name of its index.
pub(crate) struct Owner {
    pub(crate) user: Bytes,
    /// Tells the user from a later one of the same name.
    pub(crate) user_since: Index,
    /// The name in the request, and that of the index. They differ if the first is an alias, which
    /// may move to another index while the cursor is open.
    pub(crate) names: [Bytes; 2],
}

struct Cursor {
    owner: Owner,
    /// The prefixes of the keys that its rows come from.
    prefixes: Vec<Bytes>,
    rows: Rows,
    paging: Paging,
    /// Its memory when it was opened.
    bytes: usize,
    last_used: Instant,
}

impl Owner {
    fn is(&self, other: &Owner) -> bool {
        let is_same_user = self.user == other.user && self.user_since == other.user_since;
        is_same_user && self.names.iter().any(|name| other.names.contains(name))
    }
}

impl Cursor {
    fn has_ended(&self) -> bool {
        self.last_used.elapsed() >= self.paging.idle_time_max.map_or(IDLE_TIME_MAX, |time| time.min(IDLE_TIME_MAX))
    }
}

impl Aggregations {
    pub(crate) fn new(bytes_max: usize) -> Aggregations {
        Aggregations { open: Mutex::default(), bytes_max }
    }

    /// Returns the id of a new cursor; `None` if there is no room for it.
    pub(crate) fn open(&self, owner: Owner, prefixes: Vec<Bytes>, rows: Rows, paging: Paging) -> Option<u64> {
        let bytes = rows.size_bytes() + prefixes.iter().map(|prefix| size_of::<Bytes>() + prefix.len()).sum::<usize>();
        let mut open = self.open.lock();
        open.retain(|_, cursor| !cursor.has_ended());
        let used_bytes: usize = open.values().map(|cursor| cursor.bytes).sum();
        if open.len() == COUNT_MAX || used_bytes + bytes > self.bytes_max {
            return None;
        }
        let id = std::iter::repeat_with(|| fastrand::u64(1..CURSOR_MAX)).find(|id| !open.contains_key(id))?;
        open.insert(id, Cursor { owner, prefixes, rows, paging, bytes, last_used: Instant::now() });
        Some(id)
    }

    /// The prefixes of a cursor's index; `None` unless it is open and has this owner.
    pub(crate) fn prefixes(&self, id: u64, owner: &Owner) -> Option<Vec<Bytes>> {
        let mut open = self.open.lock();
        open.retain(|_, cursor| !cursor.has_ended());
        open.get(&id).filter(|cursor| cursor.owner.is(owner)).map(|cursor| cursor.prefixes.clone())
    }

    /// Returns the next rows, and whether more follow. A `count` also holds for later reads.
    pub(crate) fn read(&self, id: u64, count: Option<usize>, protocol: Protocol) -> Option<(Frame, bool)> {
        let mut open = self.open.lock();
        let cursor = open.get_mut(&id)?;
        cursor.paging.count = count.unwrap_or(cursor.paging.count);
        cursor.last_used = Instant::now();
        let page = cursor.rows.take(cursor.paging.count, protocol);
        let has_more = !cursor.rows.is_empty();
        if !has_more {
            open.remove(&id);
        }
        Some((page, has_more))
    }

    pub(crate) fn close(&self, id: u64) {
        self.open.lock().remove(&id);
    }
}
