//! What a job has written, summed up from the [mutations](Mutation) of its ops. A key, field or
//! member that it writes many times is noted once.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{Edit, ExpirySource, Kind, ListEdit, Mutation, Space};

/// Most memory for the elements of all keys. More would not fit into an entry, so beyond that each
/// key counts as replaced.
const ELEMENTS_BYTES_MAX: usize = 2 * COMMAND_BYTES_MAX;
/// About what a noted name takes, beside its bytes.
const NAME_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Writes {
    /// The mutations of whole spaces, in order.
    pub(super) wide: Vec<Mutation>,
    pub(super) messages: Vec<Mutation>,
    /// The keys that were written, where they are after the wide mutations.
    pub(super) keys: HashMap<(Space, Bytes), Written>,
    elements_bytes: usize,
    /// The size of all keys and names of fields with a TTL that were noted.
    names_bytes: usize,
    first_fixed_ms: Option<u64>,
    /// The earliest expiry time that was set, in any way.
    pub(super) first_expiry_ms: Option<u64>,
    /// Whether keys were written that are not among `keys`.
    has_other_keys: bool,
}

/// What a job has done to one key.
#[derive(Default)]
pub(super) struct Written {
    pub(super) elements: Elements,
    /// About how much memory these take.
    pub(super) elements_bytes: usize,
    /// How its expiry time was last given, if it was.
    pub(super) expiry: Option<ExpirySource>,
    /// The fields whose expiry time was last given as a TTL.
    pub(super) fields_with_ttl: BTreeSet<Bytes>,
}

/// The elements of a key that have changed.
#[derive(Default)]
pub(super) enum Elements {
    #[default]
    None,
    /// These fields or members.
    Named(BTreeSet<Bytes>),
    /// Those of a list or stream, by these edits.
    Edited(Vec<Edit>),
    All,
}

/// Whether the store has made a mutation by itself. Every replica does so too.
pub(super) fn is_expiry(mutation: &Mutation) -> bool {
    matches!(mutation, Mutation::Key { edit: Edit::Expired | Edit::FieldsExpired(_), .. })
}

impl Writes {
    pub(super) fn add(&mut self, mutation: Mutation) {
        let keys_count = self.keys.len();
        match mutation {
            _ if is_expiry(&mutation) => return,
            Mutation::Key { space, key, edit } => return self.add_edit(space, key, edit),
            Mutation::Published { .. } => return self.messages.push(mutation),
            Mutation::Cleared(cleared) => self.keys.retain(|(space, _), _| *space != cleared),
            Mutation::ClearedAll => self.keys.retain(|(space, _), _| *space == Space::SYSTEM),
            Mutation::Swapped(a, b) => {
                let swapped =
                    |space| [(a, b), (b, a)].into_iter().find(|(from, _)| *from == space).map_or(space, |(_, to)| to);
                self.keys = self.keys.drain().map(|((space, key), written)| ((swapped(space), key), written)).collect();
                self.has_other_keys = true;
            }
        }
        self.has_other_keys |= self.keys.len() < keys_count;
        self.wide.push(mutation);
    }

    fn add_edit(&mut self, space: Space, key: Bytes, edit: Edit) {
        let (expiry_ms, is_fixed) = match &edit {
            Edit::Expiry(at_ms, source) | Edit::FieldExpiry(_, at_ms, source) => {
                (*at_ms, *source == ExpirySource::Fixed)
            }
            Edit::Replaced(stored, source) => {
                (stored.as_ref().next_expiry_ms(), *source == ExpirySource::Fixed || stored.kind == Kind::Hash)
            }
            _ => (None, false),
        };
        self.first_expiry_ms = self.first_expiry_ms.into_iter().chain(expiry_ms).min();
        self.first_fixed_ms = self.first_fixed_ms.into_iter().chain(expiry_ms.filter(|_| is_fixed)).min();
        let mut copied = None;
        if let Edit::Copied { space, key, removes_source } = &edit {
            let source = self.keys.get(&(*space, key.clone()));
            copied =
                Some(source.map_or_else(Default::default, |source| (source.expiry, source.fields_with_ttl.clone())));
            removes_source.then(|| self.add_edit(*space, key.clone(), Edit::Removed));
        }
        let key_bytes = key.len();
        let written = self.keys.entry((space, key)).or_insert_with(|| {
            self.names_bytes += key_bytes;
            Written::default()
        });
        let noted = |name: &Bytes| NAME_BYTES + name.len();
        self.names_bytes += match (&edit, &copied) {
            (Edit::FieldExpiry(name, _, ExpirySource::Relative), _) if !written.fields_with_ttl.contains(name) => {
                noted(name)
            }
            (_, Some((_, fields))) => NAME_BYTES * BTreeSet::len(fields),
            _ => 0,
        };
        self.elements_bytes -= written.elements_bytes;
        written.add(edit);
        if let Some(copied) = copied {
            (written.expiry, written.fields_with_ttl) = copied;
        }
        self.elements_bytes += written.elements_bytes;
        if self.elements_bytes > ELEMENTS_BYTES_MAX {
            self.keys.values_mut().filter(|written| written.elements_bytes > 0).for_each(Written::replace);
            self.elements_bytes = 0;
        }
    }

    pub(super) fn names_bytes(&self) -> usize {
        self.names_bytes
    }

    pub(super) fn keys_count(&self) -> usize {
        self.keys.len() + self.wide.len()
    }

    /// The earliest expiry time that was given as such, and not as a TTL.
    pub(super) fn first_fixed_ms(&self) -> Option<u64> {
        self.first_fixed_ms
    }

    /// The written keys; `None` if not all of them are known.
    pub(super) fn keys(&self) -> Option<impl Iterator<Item = &(Space, Bytes)>> {
        (!self.has_other_keys).then(|| self.keys.keys())
    }
}

impl Written {
    fn add(&mut self, edit: Edit) {
        match edit {
            Edit::Replaced(_, ExpirySource::Kept) | Edit::Bytes(..) | Edit::RanksRemoved(_) | Edit::Copied { .. } => {
                self.replace()
            }
            Edit::Replaced(_, source) => {
                *self = Written { elements: Elements::All, expiry: Some(source), ..Written::default() }
            }
            Edit::Removed => *self = Written { elements: Elements::All, ..Written::default() },
            Edit::Expiry(_, source) => self.expiry = Some(source),
            Edit::Fields(fields) => self.add_names(fields.into_iter().map(|(name, _)| name)),
            Edit::FieldExpiry(name, _, source) => {
                match source {
                    ExpirySource::Relative => _ = self.fields_with_ttl.insert(name.clone()),
                    ExpirySource::Fixed => _ = self.fields_with_ttl.remove(&name),
                    ExpirySource::Kept => {}
                }
                self.add_names([name]);
            }
            Edit::Members(names) | Edit::NamesRemoved(_, names) => self.add_names(names),
            Edit::Scores(members) => self.add_names(members.into_iter().map(|(name, _)| name)),
            Edit::List(_) | Edit::Stream(_) => self.add_in_order(edit),
            Edit::Expired | Edit::FieldsExpired(_) => {}
        }
    }

    fn replace(&mut self) {
        (self.elements, self.elements_bytes) = (Elements::All, 0);
    }

    fn add_names(&mut self, names: impl IntoIterator<Item = Bytes>) {
        if let Elements::None = self.elements {
            self.elements = Elements::Named(BTreeSet::new());
        }
        let Elements::Named(all) = &mut self.elements else { return self.replace() };
        for name in names {
            let bytes = NAME_BYTES + name.len();
            self.elements_bytes += if all.insert(name) { bytes } else { 0 };
        }
    }

    fn add_in_order(&mut self, edit: Edit) {
        if let Elements::None = self.elements {
            self.elements = Elements::Edited(Vec::new());
        }
        let Elements::Edited(edits) = &mut self.elements else { return self.replace() };
        let is_overwritten = |last: &mut Edit| match (last, &edit) {
            (Edit::List(ListEdit::Replaced(before, _)), Edit::List(ListEdit::Replaced(rank, _))) => before == rank,
            _ => false,
        };
        self.elements_bytes -= edits.pop_if(is_overwritten).map_or(0, |last| last.bytes());
        self.elements_bytes += edit.bytes();
        edits.push(edit);
    }
}
