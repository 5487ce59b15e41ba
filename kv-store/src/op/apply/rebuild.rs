//! Replaces a key by the value that several ops build: see [`Op::Rebuild`].

use crate::base::expiry::Expiry;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::{DEL, Notices, Report};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::op::Op;
use crate::op::condition::Origin;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(super) fn rebuild(&mut self, key: &[u8], origin: Origin, if_absent: bool, ops: &[Op<'_>]) -> Outcome {
        let was_present = self.live(key).is_some();
        if was_present && if_absent {
            return Outcome::NotDone;
        }
        let replaced = self.kind_to_replace(key);
        let savepoint = self.store.savepoint();
        let counts = (self.changes, self.value_bytes);
        let failure = self.muted(|entry| {
            entry.remove(key, &[]);
            ops.iter().map(|op| entry.run(op)).find(Outcome::is_failure)
        });
        if let Some(failure) = failure {
            self.store.restore(savepoint);
            (self.changes, self.value_bytes) = counts;
            return failure;
        }
        let notices: Notices = match origin {
            Origin::Restore => &["restore"],
            Origin::Sort => &["sortstore"],
            Origin::GeoSearch => &["geosearchstore"],
            Origin::GeoRadius => &["georadiusstore"],
        };
        let has_ttl = ops.iter().any(|op| matches!(op, Op::ExpireIn { .. } | Op::Put { deadline: Expiry::In(_), .. }));
        let expiry = if has_ttl { ExpirySource::Relative } else { ExpirySource::Fixed };
        match self.live(key) {
            // As in Redis, a restored key is new even if it replaces one, and that is said last.
            Some(_) if origin == Origin::Restore => {
                self.report(key, true, Report::whole(notices, expiry));
                self.notify_of_replacement(key, replaced);
            }
            Some(_) => {
                self.notify_of_replacement(key, replaced);
                self.report(key, !was_present, Report::whole(notices, expiry));
            }
            None if was_present => self.report_removal(key, DEL),
            None => {}
        }
        Outcome::Done
    }
}
