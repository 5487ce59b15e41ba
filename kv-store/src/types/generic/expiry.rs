//! Expiry times of present keys.

use crate::base::expiry::{ExpiryCondition, expiry_condition_holds};
use crate::keyspace::applying::report::{DEL, Notices};
use crate::keyspace::applying::{Applying, is_collection};
use crate::keyspace::journal::mutation::{Edit, ExpirySource};
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn set_expiry(
        &mut self,
        key: &[u8],
        (deadline, source): (Option<u64>, ExpirySource),
        condition: ExpiryCondition,
        want_value: bool,
    ) -> Outcome {
        self.count_lent(key);
        let present = self.live(key);
        if want_value && is_collection(present) {
            return Outcome::WrongType;
        }
        let done = present.is_some_and(|stored| expiry_condition_holds(condition, stored.deadline_ms, deadline));
        let outcome = match (want_value, done) {
            (true, done) => Outcome::Previous { value: present.map(|stored| stored.value_bytes()), done },
            (false, true) => Outcome::Done,
            (false, false) => Outcome::NotDone,
        };
        match present.filter(|_| done) {
            // A short op must not copy a large value only to drop it.
            Some(_) if self.has_passed(deadline) => {
                self.remove(key, DEL);
                outcome
            }
            Some(stored) => {
                let notices: Notices = if deadline.is_some() { &["expire"] } else { &["persist"] };
                let report = self.edited(notices, || [Edit::Expiry(deadline, source)]);
                self.write_if_allowed(key, self.same_value(&stored, deadline), report, outcome)
            }
            None => outcome,
        }
    }
}
