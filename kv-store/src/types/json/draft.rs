//! A copy of a document that an op changes.
//!
//! The copy takes O(1), and shares with the store what it does not change. So an op that fails
//! halfway has changed nothing, and the memory limit sees its exact result.

use bytes::Bytes;

use super::node::{INLINE_BYTES_MAX, Prefix, SLOTS_BYTES_MAX};
use super::op::JsonChange;
use super::page::OpenPage;
use super::path::PathRef;
use super::read::{Form, JsonRef};
use super::splice::Splice;
use super::store::NodeWriter;
use super::{DOCUMENT_BYTES_MAX, JsonKind, JsonPiece};
use crate::base::kind::Kind;
use crate::keyspace::editor::Content;
use crate::outcome::Outcome;
use crate::storage::digest::Secret;
use crate::storage::elements::Elements;
use crate::storage::large::LargeBuf;
use crate::storage::packed;
use crate::storage::value::StoredValueRef;

const _: () = assert!(INLINE_BYTES_MAX + 8 <= packed::BYTES_MAX);

/// By so much a draft may exceed the memory limit while it is changed, and its changes its size.
const SLACK_BYTES: u64 = 64 << 10;
/// Most steps along paths that the changes of one op take together.
const STEPS_COUNT_MAX: usize = 1 << 23;

/// What the drafts of one op have used together.
#[derive(Default)]
pub(super) struct Usage {
    grown_bytes: u64,
    steps_count: usize,
}

pub(super) struct Draft {
    /// `None` if the key is absent.
    content: Option<Content>,
    secret: Secret,
    room_bytes: u64,
    /// Its part of [`Usage::grown_bytes`].
    grown_bytes: u64,
    steps_count: usize,
    pub(super) is_changed: bool,
    /// The pieces that repeat its changes. `None` if the journal needs the whole document, or
    /// nothing.
    changes: Option<Vec<u8>>,
}

impl Draft {
    /// The memory limit has room for a document of `room_bytes`.
    pub(super) fn of(
        stored: Option<StoredValueRef<'_>>,
        secret: &Secret,
        room_bytes: u64,
        wants_changes: bool,
    ) -> Result<Draft, Outcome> {
        let mut content = match Elements::of(stored, Kind::Json)? {
            _ if stored.is_none() => None,
            Elements::Packed(bytes) => Some(Content::Packed(bytes.to_vec())),
            Elements::Large(large) => Some(Content::Large(large.to_buf(secret))),
        };
        if let Some(Content::Large(LargeBuf::Trees(trees))) = &mut content
            && secret.is_stopped()
        {
            trees.stop_hashing();
        }
        let changes = (wants_changes && matches!(content, Some(Content::Large(_)))).then(Vec::new);
        let room_bytes = room_bytes.saturating_add(SLACK_BYTES);
        Ok(Draft {
            content,
            secret: secret.clone(),
            room_bytes,
            grown_bytes: 0,
            steps_count: 0,
            is_changed: false,
            changes,
        })
    }

    pub(super) fn root(&self) -> Option<JsonRef<'_>> {
        self.content.as_ref().map(|content| JsonRef::root(content.elements()))
    }

    pub(super) fn at(&self, path: PathRef<'_>) -> Option<JsonRef<'_>> {
        self.root()?.at(path)
    }

    /// Whether the root is an array or object without entries.
    pub(super) fn is_emptied(&self) -> bool {
        self.root().is_some_and(|root| matches!(root.kind(), JsonKind::Array | JsonKind::Object) && root.is_empty())
    }

    /// What it counts against the memory limit; `None` if the key is absent.
    pub(super) fn size_bytes(&self) -> Option<u64> {
        self.content.as_ref().map(|content| content.elements().size_bytes())
    }

    /// Replaces the document by a binary value, or by none.
    pub(super) fn set_root(&mut self, value: Option<&[u8]>) -> Result<(), Outcome> {
        self.is_changed = true;
        self.changes = None;
        self.content = match value {
            None => None,
            Some(value) if value.len() <= INLINE_BYTES_MAX => {
                let mut bytes = packed::empty(Kind::Json).to_vec();
                packed::splice(&mut bytes, 0..0, Some((b"", value)));
                Some(Content::Packed(bytes))
            }
            Some(value) => {
                let mut elements = LargeBuf::new(Kind::Json, &self.secret);
                NodeWriter::create(&mut elements, self.room_bytes, Prefix::ROOT.0, value)?;
                Some(Content::Large(elements))
            }
        };
        Ok(())
    }

    /// Makes a change within what other drafts have left of the limits. All of them together may
    /// grow by as much as one document.
    pub(super) fn sharing<T>(
        &mut self,
        used: &mut Usage,
        change: impl FnOnce(&mut Draft) -> Result<T, Outcome>,
    ) -> Result<T, Outcome> {
        let before_bytes = self.size_bytes().unwrap_or(0);
        let room_bytes = self.room_bytes;
        self.room_bytes =
            room_bytes.saturating_sub(used.grown_bytes - self.grown_bytes).max(before_bytes + SLACK_BYTES);
        self.steps_count = used.steps_count;
        let result = change(self)?;
        let grown_bytes = self.size_bytes().unwrap_or(0).saturating_sub(before_bytes);
        self.room_bytes = room_bytes;
        self.grown_bytes += grown_bytes;
        *used = Usage { grown_bytes: used.grown_bytes + grown_bytes, steps_count: self.steps_count };
        if used.grown_bytes > DOCUMENT_BYTES_MAX { Err(Outcome::TooLarge) } else { Ok(result) }
    }

    /// Counts a walk along a path, and fails if the op has made too many.
    pub(super) fn count_walk(&mut self, path: PathRef<'_>) -> Result<(), Outcome> {
        self.steps_count += 1 + path.steps().count() + path.as_bytes().len() / 256;
        if self.steps_count > STEPS_COUNT_MAX { Err(Outcome::TooLarge) } else { Ok(()) }
    }

    /// Changes the value at a path, which must exist.
    pub(super) fn splice(&mut self, mut path: PathRef<'_>, splice: Splice<'_>) -> Result<(), Outcome> {
        self.is_changed = true;
        let mut node = match self.root().expect("the path exists").0 {
            Form::Inline(bytes) => return self.set_root(Some(&splice.applied(bytes, path))),
            Form::Node(node) => node,
        };
        // Below the last node on the path, the value in its slot is replaced as a whole.
        let child;
        let mut splice = splice;
        while let Some((step, rest)) = path.split_first() {
            match JsonRef(Form::Node(node)).child(step).expect("the path exists").0 {
                Form::Node(next) => node = next,
                Form::Inline(bytes) => {
                    child = splice.applied(bytes, rest);
                    splice = Splice::replacing(step, &child, || node.header().len);
                    break;
                }
            }
            path = rest;
        }
        let prefix = node.prefix.0.to_vec();
        let header = node.header().with_own_page();
        let Some(Content::Large(elements)) = &mut self.content else { unreachable!("only a large document has nodes") };
        NodeWriter::new(elements, self.room_bytes, &prefix, header).apply(splice)
    }

    /// Opens the page with the value at a path. Near a limit it opens none, so that each change is
    /// checked against that limit.
    pub(super) fn open_page<'p>(&self, path: PathRef<'p>) -> Option<OpenPage<'p>> {
        if self.size_bytes()? + SLOTS_BYTES_MAX as u64 > self.room_bytes.min(DOCUMENT_BYTES_MAX) {
            return None;
        }
        OpenPage::at(self.root()?, path)
    }

    /// Stores the changes of a page. The draft must not have changed since that was opened.
    pub(super) fn close_page(&mut self, page: Option<OpenPage<'_>>) {
        let Some(page) = page.filter(|page| page.is_changed) else { return };
        let Some(Content::Large(elements)) = &mut self.content else { unreachable!("only a large document has pages") };
        self.is_changed = true;
        if elements.as_ref().get(&page.key).is_none_or(|stored| stored.value != page.slots) {
            elements.insert(&page.key, &page.slots);
        }
    }

    /// Notes for the journal what has just been done.
    pub(super) fn record(&mut self, path: PathRef<'_>, change: JsonChange<'_>) {
        // In a copy, a removal that leaves the root empty would remove the key.
        if self.changes.is_some() && change == JsonChange::Remove && self.is_emptied() {
            self.changes = None;
        }
        if let Some(changes) = &mut self.changes {
            JsonPiece::append(path, change, changes);
        }
        // Each piece repeats its path, so they can be much longer than the document.
        let bytes_max = self.size_bytes().unwrap_or(0) + SLACK_BYTES;
        self.changes.take_if(|changes| changes.len() as u64 > bytes_max);
    }

    /// The new value unless the key is removed, and the changes for the journal.
    pub(super) fn finish(self) -> Option<(Content, Option<Bytes>)> {
        let content = match self.content? {
            Content::Large(LargeBuf::Trees(trees)) => {
                Content::Large(trees.to_flat_if_small().map_or(LargeBuf::Trees(trees), LargeBuf::Flat))
            }
            content => content,
        };
        Some((content, self.changes.map(Bytes::from)))
    }
}
