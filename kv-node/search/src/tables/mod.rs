//! The tables that a node derives from the documents of an index. They match, rank and count
//! documents, so that a search reads only those that it returns.
//!
//! The tables describe exactly the documents in their [`Excerpt`] of some state. A search may have
//! any other state: a later one, an earlier one, or that of a script. So it compares the two, and
//! reads each document that differs, or of which something has expired, from its own view. For all
//! other documents, the tables say what a scan would find.
//!
//! ```text
//! state --excerpt--> Indexer --changes--> Tables: directory, columns
//!                                            |
//! view ---excerpt--> changes ------------> Lookup --select, score, collect--> candidates --> scan
//! ```
//!
//! A document is in one of three sets:
//!
//! | set | the columns have it | a search |
//! |---|---|---|
//! | `listed` | yes | reads it if the columns say that it may be in the result |
//! | `unfit` | no: a value does not fit its field | skips it |
//! | `unlisted` | no: it is too large, or a memory limit leaves no room | always reads it |
//!
//! An index that decides results can lag, be incomplete after a restart, or differ between
//! replicas. A view cannot, so a search is linearizable and exact on every node. Tables and scan
//! compute a score with the same arithmetic in the same order, so it has the same bits.
//!
//! The journal could tell the changes too, but only those of applied entries, and only until it has
//! a gap. A comparison works for any two states, and needs no queue that would slow writes down. It
//! also has the old value of each document. The price is that writes copy the keys which an excerpt
//! shares.
//!
//! Only the definition of an index is replicated, with a formula for its memory. It is a key of the
//! system space, because a setting can be neither large nor part of a transaction. A flush removes
//! the definitions in its own entry, because the node that gets it may not know of a new index yet.

mod collectors;
mod column;
mod directory;
mod id_set;
mod indexer;
mod lookup;
mod occurrences;
mod postings;
mod scorer;
mod selection;
mod sorting;
mod vectors;
mod words;

use kv_store::StoredValueRef;
use kv_store::unstable::{ChangedKey, Excerpt};
use roaring::RoaringBitmap;

pub(crate) use self::collectors::Groups;
use self::column::{Column, Content, Values};
use self::directory::Directory;
pub(crate) use self::directory::Key;
pub(crate) use self::indexer::SharedTables;
pub use self::indexer::{Figures, Indexer, Progress};
pub(crate) use self::lookup::{Candidates, Lookup, Order, Wanted};
use self::postings::{Edit, Id};
pub(crate) use self::vectors::BLOCK_BYTES_MAX as VECTOR_BLOCK_BYTES_MAX;
use self::words::Words;
use crate::budget::Budget;
use crate::definition::Definition;
use crate::document::Document;
use crate::error::Result;
use crate::planted::{self, Mistake};

/// Under a memory limit, a document stays unlisted if reading it takes more memory, as a text of
/// over 1 MiB does.
const DOCUMENT_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };
/// For the roots of the trees, and the definition.
pub(crate) const BASE_BYTES: usize = 4096;
pub(crate) const FIELD_BASE_BYTES: usize = 2048;
/// About what a short key takes in the directory.
pub(crate) const KEY_BYTES: usize = 160;
/// Tables with fewer ids are never rebuilt because most of them are free.
const SPARE_IDS_COUNT: usize = if cfg!(test) { 256 } else { 1 << 16 };

pub(crate) struct Tables {
    excerpt: Excerpt,
    directory: Directory,
    /// One for each field.
    columns: Vec<Column>,
    /// The sum of the weights of the tokens of each listed document that has any, by its id.
    lengths: Vec<f64>,
    listed: RoaringBitmap,
    unfit: RoaringBitmap,
    unlisted: RoaringBitmap,
    /// The unlisted documents that only wait for memory.
    postponed: RoaringBitmap,
    /// Whether there was a memory limit in the last step.
    is_limited: bool,
}

/// The memory that the tables have for a state.
#[derive(Clone, Copy)]
struct Allowance {
    /// What counts against the memory limit.
    reserved_bytes: usize,
    /// Without a memory limit, the tables take what they need.
    is_limited: bool,
    keys_count: usize,
    /// The memory for reading one document.
    document_bytes_max: usize,
}

impl Tables {
    fn new(definition: &Definition) -> Tables {
        Tables {
            excerpt: Excerpt::default(),
            directory: Directory::default(),
            columns: definition.fields.iter().map(|field| Column::new(field, definition)).collect(),
            lengths: Vec::new(),
            listed: RoaringBitmap::new(),
            unfit: RoaringBitmap::new(),
            unlisted: RoaringBitmap::new(),
            postponed: RoaringBitmap::new(),
            is_limited: false,
        }
    }

    /// An upper estimate of their memory, in O(fields).
    pub(crate) fn size_bytes(&self) -> usize {
        let columns = self.columns.iter().map(|column| FIELD_BASE_BYTES + column.size_bytes());
        let lengths_bytes = self.lengths.capacity() * size_of::<f64>();
        BASE_BYTES + self.directory.size_bytes() + lengths_bytes + columns.sum::<usize>()
    }

    /// The columns of words, each with the place of its field.
    fn words(&self) -> impl Iterator<Item = (usize, &Words)> {
        self.columns.iter().enumerate().filter_map(|(field, column)| match &column.values {
            Values::Words(words) => Some((field, words)),
            _ => None,
        })
    }

    /// What the columns may still take. Every key needs a place in the directory, so that comes
    /// first, also for the keys that have yet to be added.
    fn room_bytes(&self, allowance: Allowance) -> Option<usize> {
        if !allowance.is_limited {
            return Some(usize::MAX);
        }

        let key_bytes = self.directory.size_bytes().checked_div(self.directory.count()).unwrap_or(KEY_BYTES);
        let due_bytes = allowance.keys_count.saturating_sub(self.directory.count()) * key_bytes.min(2 * KEY_BYTES);
        (allowance.reserved_bytes + allowance.reserved_bytes / 5).checked_sub(self.size_bytes() + due_bytes)
    }

    /// Whether they take more than 1.3 times the reserved memory under a limit. Without one,
    /// whether they have places for far more documents than are left.
    fn exceed(&self, allowance: Allowance) -> bool {
        if allowance.is_limited {
            self.size_bytes() > allowance.reserved_bytes + allowance.reserved_bytes * 3 / 10
        } else {
            self.directory.ids_count() > 4 * allowance.keys_count + SPARE_IDS_COUNT
        }
    }

    /// The caller brings the excerpt up to date.
    fn change(&mut self, change: ChangedKey<'_>, definition: &Definition, allowance: Allowance) {
        let document = |stored: Option<_>| {
            let stored: StoredValueRef<'_> = stored?;
            Some((Document::of(definition, change.key, stored)?, stored.next_expiry_ms()))
        };
        let before = document(change.before);
        let after = document(change.after);
        if let (Some((before, before_ms)), Some((after, after_ms))) = (&before, &after)
            && Content::is_same(before, after, definition)
        {
            return self.directory.set_expiry(change.key, *before_ms, *after_ms);
        }

        if let Some((before, expiry_ms)) = before {
            let id = self.directory.remove(change.key, expiry_ms);
            if self.listed.remove(id) && !planted::is(Mistake::OldValuesKept) {
                let content = self.read(&before, definition, usize::MAX).ok().flatten().expect("it was read before");
                content.edit(Edit::Remove, &mut self.columns, id, 0);
            }
            for set in [&mut self.unfit, &mut self.unlisted, &mut self.postponed] {
                set.remove(id);
            }
        }
        if let Some((after, expiry_ms)) = after {
            let id = self.directory.add(change.key, expiry_ms);
            self.place(id, &after, definition, allowance);
        }
    }

    /// Puts a document into its set. Returns `false` if it is postponed.
    fn place(&mut self, id: Id, document: &Document<'_>, definition: &Definition, allowance: Allowance) -> bool {
        match self.read(document, definition, allowance.document_bytes_max) {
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

        // The formula has no term for copies of sort texts, so they get a small share of it.
        let share_bytes = allowance.reserved_bytes / 16 / self.columns.len();
        content.edit(Edit::Add, &mut self.columns, id, if allowance.is_limited { share_bytes } else { usize::MAX });
        if content.has_words() {
            self.lengths.resize(self.lengths.len().max(id as usize + 1), 0.0);
            self.lengths[id as usize] = content.length();
        }

        let fits = self.room_bytes(allowance).is_some();
        if !fits {
            content.edit(Edit::Remove, &mut self.columns, id, 0);
        }
        fits
    }

    /// The content depends only on the document, so that it is the same when that is removed.
    fn read(&self, document: &Document<'_>, definition: &Definition, bytes_max: usize) -> Result<Option<Content>> {
        Content::of(document, definition, &self.columns, &Budget::untimed(bytes_max))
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
