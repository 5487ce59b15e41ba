//! Sums up many edits of one key, and describes what they have left. An element that is written
//! many times is noted once.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ops::partial;
use super::value::Value;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, Mutation};
use crate::storage::value::StoredValueRef;

/// About what a noted name takes, beside its bytes.
const NAME_BYTES: usize = 64;

/// What some edits have done to one key.
#[derive(Debug, Default)]
pub struct Written {
    elements: Elements,
    /// About how much memory `elements` takes.
    elements_bytes: usize,
    /// Which expiry times were given as TTLs. A copy of the key inherits them.
    pub ttls: Ttls,
}

/// How the expiry times of a key and of its elements were last given.
#[derive(Clone, Debug, Default)]
pub struct Ttls {
    /// How the key's own expiry time was given, if it was.
    key: Option<ExpirySource>,
    /// The elements whose expiry time was given as a TTL.
    elements: BTreeSet<Bytes>,
}

/// The elements of a key that have changed.
#[derive(Debug, Default)]
enum Elements {
    #[default]
    None,
    /// The elements with these names.
    Named(BTreeSet<Bytes>),
    /// Elements without names, which these edits have changed.
    Edited(Vec<Edit>),
    All,
}

/// Whether the store has made a mutation by itself. Every replica does so too.
pub fn is_expiry(mutation: &Mutation) -> bool {
    matches!(mutation, Mutation::Key { edit: Edit::Expired | Edit::FieldsExpired(_), .. })
}

/// The first expiry time that an edit sets, and whether it may have been given as a time and not as
/// a TTL.
pub fn expiry_set_by(edit: &Edit) -> Option<(u64, bool)> {
    match edit {
        Edit::Expiry(at_ms, source) | Edit::FieldExpiry(_, at_ms, source) => {
            Some(((*at_ms)?, *source == ExpirySource::Fixed))
        }
        Edit::Replaced(stored, source) => {
            let is_fixed = *source == ExpirySource::Fixed || stored.kind.has_expiring_elements();
            Some((stored.as_ref().next_expiry_ms()?, is_fixed))
        }
        _ => None,
    }
}

impl Ttls {
    /// Whether the key's own expiry time was given as a TTL.
    pub fn is_for_key(&self) -> bool {
        self.key == Some(ExpirySource::Relative)
    }

    /// About the memory that a clone takes. It shares the names.
    pub fn clone_bytes(&self) -> usize {
        NAME_BYTES * self.elements.len()
    }

    /// Notes how an element's expiry time was given. Returns the memory that this adds.
    fn note(&mut self, name: &Bytes, source: ExpirySource) -> usize {
        let is_new = match source {
            ExpirySource::Relative => self.elements.insert(name.clone()),
            ExpirySource::Fixed => {
                self.elements.remove(name);
                false
            }
            ExpirySource::Kept => false,
        };
        if is_new { NAME_BYTES + name.len() } else { 0 }
    }
}

impl Written {
    /// Adds the next edit. Returns the memory that it adds to the [TTLs](Written::ttls).
    pub fn add(&mut self, edit: Edit) -> usize {
        match edit {
            Edit::Replaced(ref stored, _) if stored.changes().is_some() => {
                partial(edit).into_iter().for_each(|changes| self.add_in_order(changes));
            }
            Edit::Replaced(_, ExpirySource::Kept) | Edit::Bytes(..) | Edit::RanksRemoved(_) | Edit::Copied { .. } => {
                self.forget_elements();
            }
            Edit::Replaced(_, source) => {
                self.forget_elements();
                self.ttls = Ttls { key: Some(source), elements: BTreeSet::new() };
            }
            Edit::Removed => {
                self.forget_elements();
                self.ttls = Ttls::default();
            }
            Edit::Expiry(_, source) => self.ttls.key = Some(source),
            Edit::Fields(fields) => self.add_names(fields.into_iter().map(|(name, _)| name)),
            Edit::FieldExpiry(name, _, source) => {
                self.add_names([name.clone()]);
                return self.ttls.note(&name, source);
            }
            Edit::Members(names) | Edit::NamesRemoved(_, names) => self.add_names(names),
            Edit::Scores(members) => self.add_names(members.into_iter().map(|(name, _)| name)),
            Edit::List(_) | Edit::Stream(_) => self.add_in_order(edit),
            Edit::Expired | Edit::FieldsExpired(_) => {}
        }
        0
    }

    /// About how much memory the changed elements take.
    pub fn elements_bytes(&self) -> usize {
        self.elements_bytes
    }

    /// Frees the memory of the changed elements. The whole value then counts as changed.
    pub fn forget_elements(&mut self) {
        self.elements = Elements::All;
        self.elements_bytes = 0;
    }

    /// The edits that leave a collection as `stored` is. Expiry times come last, because one that
    /// has passed removes what it is for.
    pub fn final_edits(&self, stored: StoredValueRef<'_>) -> Vec<Edit> {
        let value = Value::of(stored);
        // The whole value also keeps the order of a small collection.
        let is_small = stored.is_packed() || stored.size_bytes() <= self.elements_bytes as u64;
        let changes = match &self.elements {
            Elements::None => Some(Vec::new()),
            Elements::Named(names) if !is_small => value.describe_names(names, &self.ttls.elements),
            Elements::Edited(edits) if !is_small => Some(edits.clone()),
            Elements::Named(_) | Elements::Edited(_) | Elements::All => None,
        };
        let Some(mut edits) = changes else {
            let whole = Edit::Replaced(stored.to_stored_with_elements(), self.ttls.key.unwrap_or(ExpirySource::Kept));
            return [whole].into_iter().chain(value.describe_ttls(&self.ttls.elements)).collect();
        };
        edits.extend(self.ttls.key.map(|source| Edit::Expiry(stored.deadline_ms, source)));
        edits
    }

    fn add_names(&mut self, names: impl IntoIterator<Item = Bytes>) {
        if let Elements::None = self.elements {
            self.elements = Elements::Named(BTreeSet::new());
        }
        let Elements::Named(all) = &mut self.elements else { return self.forget_elements() };
        for name in names {
            let bytes = NAME_BYTES + name.len();
            self.elements_bytes += if all.insert(name) { bytes } else { 0 };
        }
    }

    fn add_in_order(&mut self, edit: Edit) {
        if let Elements::None = self.elements {
            self.elements = Elements::Edited(Vec::new());
        }
        let Elements::Edited(edits) = &mut self.elements else { return self.forget_elements() };
        let is_overwritten = |last: &mut Edit| match (last, &edit) {
            (Edit::List(earlier), Edit::List(later)) => later.overwrites(earlier),
            _ => false,
        };
        self.elements_bytes -= edits.pop_if(is_overwritten).map_or(0, |last| last.bytes());
        self.elements_bytes += edit.bytes();
        edits.push(edit);
    }
}
