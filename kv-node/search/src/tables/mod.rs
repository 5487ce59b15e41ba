//! The tables that a node derives from the documents of an index. They only narrow down which
//! documents a search reads.
//!
//! The tables describe exactly the documents in their [`Excerpt`] of some state. A search may have
//! any other state: a later one, an earlier one, or that of a script. So it compares the two, and
//! reads each document that differs, or of which something has expired, from its own view. For all
//! other documents, the tables say what a scan would find.
//!
//! ```text
//! state --excerpt--> Indexer --changes--> Tables: directory, columns
//!                                            |
//! view ---excerpt--> changes ------------> Lookup --filter, order--> candidates --> scan
//! ```
//!
//! A document is in one of three sets:
//!
//! | set | the columns have it | a search |
//! |---|---|---|
//! | `listed` | yes | reads it if the columns say that it may be in the result |
//! | `unfit` | no: a value does not fit its field | skips it |
//! | `unlisted` | no: it is too large, or the reserved memory is used up | always reads it |

mod column;
mod directory;
mod indexer;
mod lookup;
mod postings;
mod selection;
mod vectors;
mod words;

use kv_store::{ChangedKey, Excerpt, Rates, StoredValueRef};
use roaring::RoaringBitmap;

use self::column::{Column, Content};
use self::directory::Directory;
pub(crate) use self::directory::Key;
pub(crate) use self::indexer::SharedTables;
pub use self::indexer::{Indexer, Progress};
pub(crate) use self::lookup::{Candidates, Lookup, Order, Wanted};
use self::postings::{Edit, Id};
use crate::budget::Budget;
use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::document::Document;
use crate::error::Result;
use crate::planted::{self, Mistake};

/// A document stays unlisted if reading it takes more memory, as a text of over 1 MiB does.
const DOCUMENT_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };
/// For the roots of the trees, and the definition.
const BASE_BYTES: usize = 4096;
const FIELD_BASE_BYTES: usize = 2048;
/// About what a short key takes in the directory.
const KEY_BYTES: usize = 160;

pub(crate) struct Tables {
    excerpt: Excerpt,
    directory: Directory,
    /// One for each field.
    columns: Vec<Column>,
    listed: RoaringBitmap,
    unfit: RoaringBitmap,
    unlisted: RoaringBitmap,
    /// The unlisted documents that only wait for memory.
    postponed: RoaringBitmap,
}

/// The memory that the tables have for a state.
#[derive(Clone, Copy)]
struct Allowance {
    /// What counts against the memory limit.
    reserved_bytes: usize,
    keys_count: usize,
}

/// The formula for the memory that is reserved for the tables of a definition.
pub(crate) fn rates_of(definition: &Definition) -> Rates {
    /// For a longer key or tag.
    const NAME_BYTES: usize = 128;
    let mut base_bytes = BASE_BYTES;
    let mut key_bytes = KEY_BYTES;
    let mut factor = 1;
    let mut scaled_bytes_max = 2 * NAME_BYTES;
    let is_looked_at = |field: &&Field| !field.has(Flag::NoIndex) || matches!(field.kind, FieldKind::Numeric);
    for field in definition.fields.iter().filter(is_looked_at) {
        let (fixed_bytes, bytes_max) = match field.kind {
            FieldKind::Text { .. } => (16, usize::MAX),
            FieldKind::Tag { .. } => (64, NAME_BYTES),
            FieldKind::Numeric | FieldKind::Geo => (48, 0),
            FieldKind::Vector { shape, .. } => {
                base_bytes += vectors::BLOCK_BYTES_MAX;
                factor = factor.max(shape.decoded_bytes() / shape.bytes());
                (64, shape.decoded_bytes())
            }
        };
        let may_have_many = definition.is_json && field.identifier.contains(&b'*');
        key_bytes += fixed_bytes;
        scaled_bytes_max = scaled_bytes_max.saturating_add(if may_have_many { usize::MAX } else { bytes_max });
    }
    base_bytes += definition.fields.len() * FIELD_BASE_BYTES;
    let [base_bytes, key_bytes, factor, scaled_bytes_max] =
        [base_bytes, key_bytes, factor, scaled_bytes_max].map(|number| u32::try_from(number).unwrap_or(u32::MAX));
    Rates { base_bytes, key_bytes, factor, scaled_bytes_max }
}

impl Tables {
    fn new(definition: &Definition) -> Tables {
        Tables {
            excerpt: Excerpt::default(),
            directory: Directory::default(),
            columns: definition.fields.iter().map(Column::new).collect(),
            listed: RoaringBitmap::new(),
            unfit: RoaringBitmap::new(),
            unlisted: RoaringBitmap::new(),
            postponed: RoaringBitmap::new(),
        }
    }

    /// An upper estimate of their memory, in O(fields).
    pub(crate) fn size_bytes(&self) -> usize {
        let columns = self.columns.iter().map(|column| FIELD_BASE_BYTES + column.size_bytes());
        BASE_BYTES + self.directory.size_bytes() + columns.sum::<usize>()
    }

    /// What the columns may still take. Every key needs a place in the directory, so that comes
    /// first, also for the keys that have yet to be added.
    fn room_bytes(&self, allowance: Allowance) -> Option<usize> {
        let key_bytes = self.directory.size_bytes().checked_div(self.directory.count()).unwrap_or(KEY_BYTES);
        let due_bytes = allowance.keys_count.saturating_sub(self.directory.count()) * key_bytes.min(2 * KEY_BYTES);
        (allowance.reserved_bytes + allowance.reserved_bytes / 5).checked_sub(self.size_bytes() + due_bytes)
    }

    /// Whether they take more than 1.3 times the reserved memory.
    fn exceed(&self, allowance: Allowance) -> bool {
        self.size_bytes() > allowance.reserved_bytes + allowance.reserved_bytes * 3 / 10
    }

    /// The caller brings the excerpt up to date.
    fn change(&mut self, change: ChangedKey<'_>, definition: &Definition, allowance: Allowance) {
        let document = |stored: Option<_>| {
            let stored: StoredValueRef<'_> = stored?;
            Some((Document::of(definition, change.key, stored)?, stored.next_expiry_ms()))
        };
        if let Some((before, expiry_ms)) = document(change.before) {
            let id = self.directory.remove(change.key, expiry_ms);
            if self.listed.remove(id) && !planted::is(Mistake::OldValuesKept) {
                let content = self.read(&before, definition).ok().flatten().expect("it was read before");
                content.edit(Edit::Remove, &mut self.columns, id);
            }
            for set in [&mut self.unfit, &mut self.unlisted, &mut self.postponed] {
                set.remove(id);
            }
        }
        if let Some((after, expiry_ms)) = document(change.after) {
            let id = self.directory.add(change.key, expiry_ms);
            self.place(id, &after, definition, allowance);
        }
    }

    /// Puts a document into its set. Returns `false` if it is postponed.
    fn place(&mut self, id: Id, document: &Document<'_>, definition: &Definition, allowance: Allowance) -> bool {
        match self.read(document, definition) {
            Ok(None) => self.unfit.insert(id),
            Err(_) => self.unlisted.insert(id),
            Ok(Some(content)) if self.list(id, &content, allowance) => self.listed.insert(id),
            Ok(Some(_)) => self.unlisted.insert(id) && self.postponed.insert(id),
        };
        !self.postponed.contains(id)
    }

    /// Adds a document to the columns, unless they have no room for it.
    fn list(&mut self, id: Id, content: &Content, allowance: Allowance) -> bool {
        if self.room_bytes(allowance).is_none() {
            return false;
        }
        content.edit(Edit::Add, &mut self.columns, id);
        let fits = self.room_bytes(allowance).is_some();
        if !fits {
            content.edit(Edit::Remove, &mut self.columns, id);
        }
        fits
    }

    /// The result depends only on the document, so that it is the same when that is removed.
    fn read(&self, document: &Document<'_>, definition: &Definition) -> Result<Option<Content>> {
        Content::of(document, definition, &self.columns, &Budget::untimed(DOCUMENT_BYTES_MAX))
    }

    /// Tries to list a postponed document. Returns whether that has worked.
    fn resume(&mut self, id: Id, excerpt: &Excerpt, definition: &Definition, allowance: Allowance) -> bool {
        let key = Key::clone(self.directory.key(id));
        let document = excerpt.get(&key).and_then(|stored| Document::of(definition, &key, stored));
        self.unlisted.remove(id);
        self.postponed.remove(id);
        self.place(id, &document.expect("the excerpt has the documents of the tables"), definition, allowance)
    }
}
