//! Undoes changes, and what they have added to the journal.
//!
//! A [`Savepoint`] shares the whole state. That takes O(1), but then each write copies its path of
//! the tree. Most transactions change few keys, so their [`UndoLog`] copies only those keys.
//!
//! Beyond 32 keys, or for a change that is not of single keys, a transaction takes a savepoint too.
//! From then on it copies the nodes that it changes, and each chunked value that it changes in
//! part, whether or not it rolls back. The undo log holds values, so it needs to know no op.

use bytes::Bytes;

use super::journal::JournalPosition;
use super::read_view::ReadView;
use super::store::Store;
use crate::base::space::{Space, SpaceMap};
use crate::storage::chunks::CHUNKED_BYTES_MIN;
use crate::storage::expiry::{Due, ExpiryIndex};
use crate::storage::key_tree::Footprint;
use crate::storage::value::{Body, StoredValueRef};

/// Most keys of an undo log, which is searched linearly. Unit tests also reach the limit.
const KEYS_MAX: usize = if cfg!(test) { 4 } else { 32 };

/// The state of a store at one moment.
pub(crate) struct Savepoint {
    snapshot: Snapshot,
    recorded: JournalPosition,
}

/// What a transaction has replaced so far.
#[derive(Debug)]
pub(crate) struct UndoLog {
    /// What each key had before its first change.
    keys: Vec<(Space, Box<[u8]>, Option<Stored>)>,
    /// The state before the first change that `keys` does not cover.
    snapshot: Option<Box<Snapshot>>,
    is_extended: bool,
    packed_level: u16,
    recorded: JournalPosition,
}

#[derive(Debug)]
struct Snapshot {
    state: ReadView,
    expiry: ExpiryIndex,
    other_expiry: SpaceMap<ExpiryIndex>,
}

/// A key as it is stored, even if it has expired. A large collection is shared.
#[derive(Debug)]
struct Stored {
    metadata: StoredValueRef<'static>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    String(Bytes),
    Inline(Box<[u8]>),
    Body(Body),
}

impl Stored {
    fn new(stored: StoredValueRef<'_>) -> Stored {
        let value = match (stored.body(), stored.inline_collection()) {
            (Some(body), _) => Value::Body(body),
            (None, Some(bytes)) => Value::Inline(bytes.into()),
            (None, _) => Value::String(stored.value_bytes()),
        };
        Stored { metadata: stored.metadata(), value }
    }

    fn stored(&self) -> StoredValueRef<'_> {
        let StoredValueRef { version, created, deadline_ms, .. } = self.metadata;
        match &self.value {
            Value::String(bytes) => StoredValueRef::new(bytes, version, created, deadline_ms),
            Value::Inline(bytes) => self.metadata.with_inline(bytes),
            Value::Body(body) => self.metadata.with_body(body),
        }
    }
}

impl Store {
    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint { snapshot: self.snapshot(), recorded: self.journal.end() }
    }

    /// Undoes all changes since the savepoint.
    pub(crate) fn restore(&mut self, savepoint: Savepoint) {
        self.restore_snapshot(savepoint.snapshot);
        self.journal.truncate(savepoint.recorded);
    }

    /// From now on, changes can be rolled back.
    pub(crate) fn begin_undo_log(&mut self) {
        let is_extended = self.state.is_extended;
        let packed_level = self.state.packed_level;
        let recorded = self.journal.end();
        self.undo_log = Some(UndoLog { keys: Vec::new(), snapshot: None, is_extended, packed_level, recorded });
    }

    /// Keeps the changes.
    pub(crate) fn end_undo_log(&mut self) {
        self.undo_log = None;
    }

    /// Undoes all changes since the undo log began, and ends it.
    pub(crate) fn roll_back(&mut self) {
        let log = self.undo_log.take().expect("it has begun");
        let selected = self.state.selected;
        if let Some(snapshot) = log.snapshot {
            self.restore_snapshot(*snapshot);
        }
        for (space, key, stored) in log.keys {
            self.select(space);
            self.put_back(&key, stored.as_ref().map(Stored::stored));
        }
        self.select(selected);
        self.state.is_extended = log.is_extended;
        self.state.packed_level = log.packed_level;
        self.journal.truncate(log.recorded);
    }

    /// Must precede each change of a key in the selected space.
    #[inline]
    pub(crate) fn before_change_of(&mut self, key: &[u8]) {
        if self.undo_log.is_some() {
            self.log_key(key);
        }
    }

    /// Must precede each change of a whole space.
    pub(crate) fn before_change_of_all(&mut self) {
        if let Some(mut log) = self.undo_log.take() {
            log.snapshot.get_or_insert_with(|| Box::new(self.snapshot()));
            self.undo_log = Some(log);
        }
    }

    fn log_key(&mut self, key: &[u8]) {
        let Some(UndoLog { keys, snapshot: None, .. }) = &mut self.undo_log else { return };
        let selected = self.state.selected;
        if keys.iter().any(|(space, logged, _)| *space == selected && **logged == *key) {
            return;
        }
        let stored = self.state.tree.get(key);
        // A large string would be hashed again by a rollback, or copied again after a snapshot.
        if keys.len() == KEYS_MAX || stored.is_some_and(|pair| pair.value.len() >= CHUNKED_BYTES_MIN) {
            return self.before_change_of_all();
        }
        keys.push((selected, key.into(), stored.map(Stored::new)));
    }

    fn put_back(&mut self, key: &[u8], stored: Option<StoredValueRef<'_>>) {
        let present = self.state.tree.get(key).map(|present| Footprint::of(&present));
        let due = stored.map_or_else(Due::default, |stored| stored.due());
        self.expiry.change(key, present.unwrap_or_default().due, due);
        match (stored, present) {
            (Some(stored), _) => self.state.change_key(key, |tree| tree.insert(key, stored)),
            (None, Some(present)) => self.state.change_key(key, |tree| tree.remove_present(key, present)),
            (None, None) => {}
        }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot { state: self.state.clone(), expiry: self.expiry.clone(), other_expiry: self.other_expiry.clone() }
    }

    fn restore_snapshot(&mut self, snapshot: Snapshot) {
        Snapshot { state: self.state, expiry: self.expiry, other_expiry: self.other_expiry } = snapshot;
    }
}
