//! A JSON document as pieces, and its pieces as ops.
//!
//! A short value is one piece. A longer one is set empty first, and then gets its content in
//! batches. The pieces depend only on the value, and not on how it is stored.

use std::fmt;

use bytes::Bytes;

use super::apply::empty;
use super::binary::{BinaryRef, JsonKind, Writer, joined, take_bytes};
use super::op::{JsonChange, JsonOp};
use super::path::{PathRef, Step};
use super::read::JsonRef;
use crate::base::fields::{Fields, Source};
use crate::base::wire::{Reader, Sink};

/// Most bytes of the value of a piece, but for one name. Digests of shards depend on it.
const VALUE_BYTES_MAX: usize = if cfg!(test) { 200 } else { 32 << 10 };

/// A change at a plain path that owns its bytes. Those of descriptions and of the journal have no
/// conditions, and compute nothing.
#[derive(Clone, PartialEq, Eq)]
pub struct JsonPiece(Bytes);

type Visit<'v, E> = &'v mut dyn FnMut(JsonPiece) -> Result<(), E>;

impl JsonPiece {
    /// The change must be within the limits of an op.
    pub fn new(path: PathRef<'_>, change: JsonChange<'_>) -> JsonPiece {
        let mut bytes = Vec::new();
        change.write(&mut Fields::new(&mut bytes)).raw(|out| out.put(path.0));
        JsonPiece(bytes.into())
    }

    /// Its path and its change.
    ///
    /// # Panics
    ///
    /// If the change exceeds the limits of an op.
    pub fn parts(&self) -> (PathRef<'_>, JsonChange<'_>) {
        let mut reader = Reader::new(&self.0);
        let change = JsonChange::read(&mut Source::new(&mut reader)).expect("the change is within the limits");
        (PathRef(&self.0[self.0.len() - reader.remaining()..]), change)
    }

    pub(crate) fn op(&self) -> JsonOp<'_> {
        let (path, change) = self.parts();
        JsonOp::At { path, change }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Adds a piece to the changes of a journal's edit.
    pub(super) fn append(path: PathRef<'_>, change: JsonChange<'_>, changes: &mut Vec<u8>) {
        changes.bytes(&JsonPiece::new(path, change).0);
    }

    /// The pieces in the changes of a journal's edit.
    pub(crate) fn all_in(changes: &Bytes) -> impl Iterator<Item = JsonPiece> {
        let mut rest = &changes[..];
        std::iter::from_fn(move || take_bytes(&mut rest).map(|piece| JsonPiece(changes.slice_ref(piece))))
    }
}

impl fmt::Debug for JsonPiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, change) = self.parts();
        f.debug_list().entries(path.steps()).finish()?;
        match change.value() {
            Some(value) => write!(f, " {} {:?}", self.op().command_name(), value.json()),
            None => write!(f, " {change:?}"),
        }
    }
}

impl JsonOp<'_> {
    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        let JsonOp::At { change, .. } = self else { return false };
        matches!(
            change,
            JsonChange::Set { .. } | JsonChange::Extend(_) | JsonChange::Insert { .. } | JsonChange::Append(_)
        )
    }
}

impl JsonRef<'_> {
    /// Calls `visit` with the pieces that build a document with this value.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    pub(crate) fn describe<E>(self, visit: Visit<'_, E>) -> Result<(), E> {
        if let Ok(whole) = self.to_binary(VALUE_BYTES_MAX) {
            return visit(JsonPiece::new(PathRef::ROOT, JsonChange::set(whole.as_ref())));
        }
        visit(JsonPiece::new(PathRef::ROOT, JsonChange::set(empty(self.kind()).as_ref())))?;
        self.describe_content(PathRef::ROOT, visit)
    }

    /// The pieces that fill an empty value at `path`.
    fn describe_content<E>(self, path: PathRef<'_>, visit: Visit<'_, E>) -> Result<(), E> {
        if let Some(text) = self.string() {
            let mut rest = str::from_utf8(&text).expect("a string is UTF-8");
            while !rest.is_empty() {
                let (part, after) = rest.split_at(rest.floor_char_boundary(VALUE_BYTES_MAX));
                visit(JsonPiece::new(path, JsonChange::Append(part)))?;
                rest = after;
            }
            return Ok(());
        }
        let mut batch = Batch { kind: self.kind(), path, entries: Writer(Vec::new()) };
        for (index, (name, child)) in (0..).zip(self.children()) {
            if let Ok(whole) = child.to_binary(VALUE_BYTES_MAX) {
                batch.add(name, whole.as_ref(), visit)?;
                continue;
            }
            batch.add(name, empty(child.kind()).as_ref(), visit)?;
            batch.flush(visit)?;
            let step = if batch.kind == JsonKind::Object { Step::Member(name) } else { Step::Item(index) };
            child.describe_content(path.join(step).as_ref(), visit)?;
        }
        batch.flush(visit)
    }
}

/// The members or items for the next piece of an object or array.
struct Batch<'p> {
    kind: JsonKind,
    path: PathRef<'p>,
    entries: Writer,
}

impl Batch<'_> {
    fn add<E>(&mut self, name: &[u8], value: BinaryRef<'_>, visit: Visit<'_, E>) -> Result<(), E> {
        if self.entries.0.len() + name.len() + value.0.len() > VALUE_BYTES_MAX {
            self.flush(visit)?;
        }
        if self.kind == JsonKind::Object {
            self.entries.name(name);
        }
        self.entries.binary(value);
        Ok(())
    }

    fn flush<E>(&mut self, visit: Visit<'_, E>) -> Result<(), E> {
        if self.entries.0.is_empty() {
            return Ok(());
        }
        let value = joined(self.kind, &[&self.entries.0]);
        self.entries.0.clear();
        let change = match self.kind {
            JsonKind::Object => JsonChange::Extend(BinaryRef(&value)),
            _ => JsonChange::Insert { index: None, items: BinaryRef(&value) },
        };
        visit(JsonPiece::new(self.path, change))
    }
}
