//! Changes the fields of a hash, and reports each change.

use super::HashRef;
use crate::base::expiry::{Expiry, ExpiryCondition, expiry_condition_holds};
use crate::base::kind::Kind;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::editor::{Editor, Named};
use crate::keyspace::journal::mutation::{Edit, ExpirySource, owned};
use crate::outcome::Outcome;
use crate::storage::elements::Elements;
use crate::storage::large::element::{NAME_HASH_BYTES, name_key};

/// Changes a hash as it is seen at one time.
pub(super) struct HashEditor<'e> {
    stored: &'e mut Editor,
    clock_ms: u64,
    /// The time at which TTLs begin.
    now_ms: u64,
    /// The size of the values that it has stored again, with another expiry time.
    copied_bytes: usize,
}

impl HashEditor<'_> {
    pub(super) fn seen(&self) -> HashRef<'_> {
        HashRef { elements: self.stored.elements(), clock_ms: self.clock_ms }
    }

    /// Sets a field, which has this expiry time already, or none afterwards.
    pub(super) fn put(&mut self, field: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        self.store(field, value, deadline_ms);
        self.stored.note_field(field);
        self.stored.note(|| Edit::Fields(vec![(owned(field), owned(value))]));
        if deadline_ms.is_some() {
            self.stored.note(|| Edit::FieldExpiry(owned(field), deadline_ms, ExpirySource::Kept));
        }
    }

    fn store(&mut self, field: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        match deadline_ms {
            None => _ = self.stored.put(field, value),
            Some(_) => self.stored.large().insert_until(&name_key(field), value, deadline_ms),
        }
    }

    /// Returns how many fields are new.
    pub(super) fn set_all(&mut self, fields: &[(&[u8], &[u8])], if_absent: bool) -> u64 {
        if self.stored.fill(fields.iter().map(|(name, value)| Named::field(name, value))) {
            return fields.len() as u64;
        }
        fields.iter().filter(|(name, value)| self.set(name, value, if_absent)).count() as u64
    }

    /// Returns whether the field is new.
    fn set(&mut self, field: &[u8], value: &[u8], if_absent: bool) -> bool {
        let len = self.seen().len();
        if !(if_absent && self.seen().get(field).is_some()) {
            self.put(field, value, None);
        }
        self.seen().len() > len
    }

    pub(super) fn set_until(&mut self, fields: &[(&[u8], &[u8])], deadline: Expiry) {
        for (field, value) in fields {
            let kept = self.seen().get_with_expiry(field).filter(|_| deadline == Expiry::Keep);
            self.put(field, value, kept.and_then(|(_, deadline_ms)| deadline_ms));
        }
        let mut notices: Notices = &["hset"];
        for (field, _) in fields.iter().filter(|_| matches!(deadline, Expiry::At(_) | Expiry::In(_))) {
            let stays = self.change_expiry(field, deadline, ExpiryCondition::Always) == 1;
            notices = if stays { &["hset", "hexpire"] } else { &["hset", "hdel"] };
        }
        self.stored.notices = notices;
    }

    /// Returns whether the field was present.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let was_present = self.seen().get(field).is_some() && self.stored.remove(field);
        if was_present {
            self.stored.note_field(field);
        }
        was_present
    }

    /// Returns the code of [`HashOp::Expire`].
    pub(super) fn expire(&mut self, field: &[u8], deadline: Expiry, condition: ExpiryCondition) -> i64 {
        let code = self.change_expiry(field, deadline, condition);
        if code > 0 {
            self.stored.note_field(field);
        }
        code
    }

    fn change_expiry(&mut self, field: &[u8], deadline: Expiry, condition: ExpiryCondition) -> i64 {
        let Some((value, before)) = self.seen().get_with_expiry(field) else { return -2 };
        let deadline_ms = match deadline {
            Expiry::None => None,
            Expiry::Keep => before,
            Expiry::At(at_ms) => Some(at_ms),
            Expiry::In(after_ms) => Some(self.now_ms.saturating_add(after_ms)),
        };
        if !expiry_condition_holds(condition, before, deadline_ms) {
            return 0;
        }
        if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.clock_ms) {
            self.stored.remove(field);
            self.stored.notices = &["hdel"];
            return 2;
        }
        if before != deadline_ms {
            let value = Vec::from(value);
            self.copied_bytes += value.len();
            self.store(field, &value, deadline_ms);
        }
        self.stored.mark_changed();
        self.stored.note(|| Edit::FieldExpiry(owned(field), deadline_ms, deadline.into()));
        1
    }
}

impl Applying<'_> {
    /// Gives each field with an expiry time the one that `shifted` returns for it.
    pub(crate) fn shift_fields(&mut self, key: &[u8], shifted: impl Fn(u64) -> u64) {
        let shift = |hash: &mut HashEditor<'_>| {
            let Elements::Large(fields) = hash.stored.elements() else { return };
            let fields: Vec<_> = fields.by_expiry().map(|(at_ms, name)| (at_ms, owned(name))).collect();
            for (at_ms, name) in fields {
                hash.change_expiry(&name[NAME_HASH_BYTES..], Expiry::At(shifted(at_ms)), ExpiryCondition::Always);
            }
        };
        self.edit_hash(key, &[], shift).expect("only hashes have fields that expire");
    }

    pub(super) fn edit_hash<T>(
        &mut self,
        key: &[u8],
        notices: Notices,
        change: impl FnOnce(&mut HashEditor<'_>) -> T,
    ) -> Result<T, Outcome> {
        let clock_ms = self.clock_ms();
        let now_ms = self.now_ms();
        let (result, copied_bytes) = self.edit(key, Kind::Hash, notices, |stored| {
            let mut hash = HashEditor { stored, clock_ms, now_ms, copied_bytes: 0 };
            let result = change(&mut hash);
            // If only expired fields are left, the key goes with them.
            if hash.seen().is_empty() {
                hash.stored.remove_ranks(0..hash.stored.elements().len());
            }
            (result, hash.copied_bytes)
        })?;
        self.copied_bytes += copied_bytes;
        Ok(result)
    }
}
