//! What a write tells the [journal](crate::keyspace::journal).

use bytes::Bytes;

use super::Applying;
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, Mutation, owned};

/// Names of events in the keyspace notifications of Redis.
pub(crate) type Notices = &'static [&'static str];

pub(crate) const DEL: Notices = &["del"];

/// The report of one write. The notice `new` is added for a key that was absent.
pub(crate) struct Report {
    notices: Notices,
    /// The fields of a hash that the notices are about, if anything listens.
    fields: Vec<Bytes>,
    /// Whether the new value owes nothing to the previous one.
    pub(super) is_replacement: bool,
    /// If there are none, the whole value is recorded.
    edits: Vec<Edit>,
    /// What is noted in that whole value, for readers that need only the difference.
    changes: Option<Bytes>,
    expiry: ExpirySource,
}

impl Report {
    /// The key gets a new value.
    pub(crate) fn whole(notices: Notices, expiry: ExpirySource) -> Report {
        Report { expiry, ..Report::of_edits(notices, Vec::new()) }
    }

    /// The same for a value that replaces the previous one, whatever its type is.
    pub(crate) fn replacement(notices: Notices, expiry: ExpirySource) -> Report {
        Report { is_replacement: true, ..Report::whole(notices, expiry) }
    }

    /// The key gets these edits.
    pub(crate) fn of_edits(notices: Notices, edits: Vec<Edit>) -> Report {
        Report { notices, fields: Vec::new(), is_replacement: false, edits, changes: None, expiry: ExpirySource::Kept }
    }

    /// The key gets changes for which [`Edit`] has no variant, as its type encodes them.
    pub(crate) fn of_changes(notices: Notices, changes: Option<Bytes>) -> Report {
        Report { changes, ..Report::of_edits(notices, Vec::new()) }
    }

    pub(crate) fn about_fields(self, fields: Vec<Bytes>) -> Report {
        Report { fields, ..self }
    }
}

impl Applying<'_> {
    pub(crate) fn wants_edits(&self) -> bool {
        self.store.journal.mutations.is_some() && !self.is_muted
    }

    /// The report of a write with these edits. They are built only if anything listens.
    pub(crate) fn edited<I: IntoIterator<Item = Edit>>(&self, notices: Notices, edits: impl FnOnce() -> I) -> Report {
        Report::of_edits(notices, if self.wants_edits() { edits().into_iter().collect() } else { Vec::new() })
    }

    /// Reports a write after which `key` is present.
    pub(crate) fn report(&mut self, key: &[u8], is_new: bool, report: Report) {
        self.notify(key, if is_new { &["new"] } else { &[] });
        self.notify_of_fields(key, report.notices, &report.fields);
        if !self.wants_edits() {
            return;
        }
        if report.edits.is_empty() {
            let edit = match (self.live(key).map(|stored| stored.to_stored_with_elements()), report.changes) {
                (Some(whole), Some(changes)) => Edit::Replaced(whole.with_changes(changes), report.expiry),
                (Some(whole), None) => Edit::Replaced(whole, report.expiry),
                (None, _) => Edit::Removed,
            };
            self.store.record_edit(key, edit);
        }
        let space = self.space();
        let key = owned(key);
        for edit in report.edits {
            self.store.journal.record(|| Mutation::Key { space, key: key.clone(), edit });
        }
    }

    /// Reports a write that has left the collection of `key` empty, and removes the key.
    pub(super) fn remove_emptied(&mut self, key: &[u8], report: &Report) {
        self.notify_of_fields(key, report.notices, &report.fields);
        self.remove(key, DEL);
    }

    /// The type of a key that is about to be replaced, if it is present and anything listens.
    #[inline]
    pub(crate) fn kind_to_replace(&self, key: &[u8]) -> Option<Kind> {
        if self.store.wants_replacement_notices() { self.live(key).map(|stored| stored.kind()) } else { None }
    }

    /// Reports that `key` was replaced. `before` is the result of [`Self::kind_to_replace`].
    #[inline]
    pub(crate) fn notify_of_replacement(&mut self, key: &[u8], before: Option<Kind>) {
        let Some(before) = before else { return };
        let is_same_kind = self.live(key).is_some_and(|stored| stored.kind() == before);
        self.notify(key, if is_same_kind { &["overwritten"] } else { &["overwritten", "type_changed"] });
    }

    pub(crate) fn report_removal(&mut self, key: &[u8], notices: Notices) {
        self.notify(key, notices);
        if self.wants_edits() {
            self.store.record_edit(key, Edit::Removed);
        }
    }

    #[inline]
    pub(crate) fn notify(&mut self, key: &[u8], notices: Notices) {
        self.notify_of_fields(key, notices, &[]);
    }

    #[inline]
    fn notify_of_fields(&mut self, key: &[u8], notices: Notices, fields: &[Bytes]) {
        if self.store.notices_setting().is_some() && !self.is_muted && self.space() != Space::SYSTEM {
            notices.iter().for_each(|name| self.store.send_notice(key, name, fields));
        }
    }
}
