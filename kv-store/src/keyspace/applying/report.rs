//! What a write tells the [journal](crate::keyspace::journal).

use super::Applying;
use crate::base::space::Space;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, Mutation, owned};

/// Names of events in the keyspace notifications of Redis.
pub(crate) type Notices = &'static [&'static str];

pub(crate) const DEL: Notices = &["del"];

/// The report of one write. The notice `new` is added for a key that was absent.
pub(crate) struct Report {
    notices: Notices,
    /// If there are none, the whole value is recorded.
    edits: Vec<Edit>,
    expiry: ExpirySource,
}

impl Report {
    /// The key gets a new value.
    pub(crate) fn whole(notices: Notices, expiry: ExpirySource) -> Report {
        Report { notices, edits: Vec::new(), expiry }
    }

    /// The key gets these edits.
    pub(crate) fn of_edits(notices: Notices, edits: Vec<Edit>) -> Report {
        Report { notices, edits, expiry: ExpirySource::Kept }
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
        self.notify(key, report.notices);
        if !self.wants_edits() {
            return;
        }
        if report.edits.is_empty() {
            let whole = self.live(key).map(|stored| Edit::Replaced(stored.to_stored_with_elements(), report.expiry));
            self.store.record_edit(key, whole.unwrap_or(Edit::Removed));
        }
        let (space, key) = (self.space(), owned(key));
        for edit in report.edits {
            self.store.journal.record(|| Mutation::Key { space, key: key.clone(), edit });
        }
    }

    pub(crate) fn report_removal(&mut self, key: &[u8], notices: Notices) {
        self.notify(key, notices);
        if self.wants_edits() {
            self.store.record_edit(key, Edit::Removed);
        }
    }

    #[inline]
    pub(crate) fn notify(&mut self, key: &[u8], notices: Notices) {
        if self.store.notices_setting().is_some() && !self.is_muted && self.space() != Space::SYSTEM {
            notices.iter().for_each(|name| self.store.send_notice(self.store.selected, key, name));
        }
    }
}
