//! How the ops of collections reach their key: a packed collection is written anew, and a large one
//! changes in place.

use super::report::{DEL, Notices, Report};
use super::{Applying, Draft, Value, memory};
use crate::base::kind::Kind;
use crate::keyspace::editor::{Content, Editor};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::keyspace::mutate::FoundCollection;
use crate::keyspace::results::Results;
use crate::outcome::Outcome;
use crate::storage::digest::Secret;
use crate::storage::elements::Elements;
use crate::storage::large::LargeBuf;
use crate::storage::packed;
use crate::storage::value::Body;

/// About what an element counts against the memory limit, beside its bytes.
const ELEMENT_BYTES: usize = 24;

impl Applying<'_> {
    /// Fails if the memory limit has no room for elements of these sizes in the collection of
    /// `key`.
    pub(crate) fn allow_growth(&self, key: &[u8], sizes: impl IntoIterator<Item = usize>) -> Result<(), Outcome> {
        if self.limits.are_absent() {
            return Ok(());
        }
        let bytes: u64 = sizes.into_iter().map(|bytes| (bytes + ELEMENT_BYTES) as u64).sum();
        // Only near the limit does it matter whether the key is new.
        let fits = bytes == 0
            || self.may_grow_by(bytes + memory::counted_bytes(key, 0))
            || self.live(key).is_some() && self.may_grow_by(bytes);
        if fits { Ok(()) } else { Err(Outcome::OutOfMemory) }
    }

    /// An empty collection.
    pub(crate) fn editor(&self, kind: Kind) -> Editor {
        Editor::new(Content::Packed(packed::empty(kind).to_vec()), self.store.secret().clone()).at_level(self.level())
    }

    pub(crate) fn editor_of(&self, collection: LargeBuf) -> Editor {
        Editor::new(Content::Large(collection), self.store.secret().clone())
    }

    pub(crate) fn secret(&self) -> &Secret {
        self.store.secret()
    }

    pub(crate) fn level(&self) -> u16 {
        self.store.level()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.store.memory_bytes()
    }

    pub(crate) fn results(&mut self) -> &mut Results {
        &mut self.store.results
    }

    /// Changes the collection of `key`, which is empty if the key is absent. If it is empty
    /// afterwards, the key is removed. Fails if the key has another type. The notices are sent only
    /// if something has changed.
    pub(crate) fn edit<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        notices: Notices,
        change: impl FnOnce(&mut Editor) -> T,
    ) -> Result<T, Outcome> {
        let stored = self.store.state.tree.get(key);
        let present = stored.and_then(|stored| stored.seen_at(self.clock_ms()));
        let secret = self.store.secret().clone();
        let wants_edits = self.wants_edits();
        let deadline_ms = present.and_then(|stored| stored.deadline_ms);
        let wants_fields = kind.has_expiring_elements() && self.store.wants_field_notices();
        let level = self.level();
        let editor_of =
            |content| Editor::new(content, secret).at_level(level).reporting(notices, wants_edits, wants_fields);
        if let Elements::Packed(bytes) = Elements::of(present, kind)? {
            let mut editor = editor_of(Content::Packed(bytes.to_vec()));
            let result = change(&mut editor);
            if editor.is_changed && editor.elements().len() == 0 {
                self.remove_emptied(key, &editor.take_report());
            } else if editor.is_changed {
                let report = editor.take_report();
                self.write(key, Draft { value: value_of(editor.content), deadline_ms }, report);
            }
            return Ok(result);
        }
        let version = self.version();
        let mut changed = None;
        let found = FoundCollection::of(stored.expect("the key is live"), self.store.secret());
        self.store.change_collection(key, found, |collection| {
            let mut editor = editor_of(Content::Large(collection));
            let result = change(&mut editor);
            changed = Some((result, editor.is_changed, editor.elements().len(), editor.take_report()));
            let Content::Large(collection) = editor.content else { unreachable!("it never becomes packed again") };
            (collection, editor.is_changed.then_some(version))
        });
        let (result, is_changed, len, report) = changed.expect("the store has called the closure");
        self.changes += u32::from(is_changed);
        if len == 0 {
            self.remove_emptied(key, &report);
        } else if is_changed {
            self.report(key, false, report);
        }
        Ok(result)
    }

    /// Makes a changed copy of its collection the value of `key`, which keeps its expiry time. The
    /// memory limit must allow it.
    pub(crate) fn write_copy(&mut self, key: &[u8], content: Content, report: Report) {
        let deadline_ms = self.live(key).and_then(|stored| stored.deadline_ms);
        self.write(key, Draft { value: value_of(content), deadline_ms }, report);
    }

    /// Makes a new collection the value of `key`, without an expiry time. Returns its length.
    pub(crate) fn replace(&mut self, key: &[u8], notices: Notices, editor: Editor) -> Result<Outcome, Outcome> {
        let len = editor.elements().len();
        let size_bytes = editor.elements().size_bytes();
        if len > 0 && !self.has_memory_for(key, size_bytes as usize, 0) {
            return Err(Outcome::OutOfMemory);
        }
        match len {
            0 => drop(self.remove(key, DEL)),
            _ => self.write(
                key,
                Draft { value: value_of(editor.content), deadline_ms: None },
                Report::replacement(notices, ExpirySource::Fixed),
            ),
        }
        Ok(Outcome::Length(len))
    }
}

fn value_of(content: Content) -> Value<'static> {
    match content {
        Content::Packed(bytes) => Value::Inline(bytes),
        Content::Large(LargeBuf::Flat(flat)) => Value::Inline(flat.into_bytes()),
        Content::Large(LargeBuf::Trees(collection)) => Value::Shared(Body::Collection(collection)),
    }
}
