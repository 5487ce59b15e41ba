//! Replaces a key by the value that several ops build: see [`Op::Rebuild`].

use crate::base::expiry::Expiry;
use crate::base::levels::JOINED_SINCE;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::{DEL, Notices, Report};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::op::Op;
use crate::op::collection::CollectionOp;
use crate::op::condition::Origin;
use crate::outcome::Outcome;
use crate::types::hash::op::HashOp;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::SortedSetOp;
use crate::types::stream;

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
            let (first, rest) = entry.run_joined(key, ops);
            first.into_iter().chain(rest.iter().map(|op| entry.run(op))).find(Outcome::is_failure)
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

    /// Runs the first ops as one if they add alike, so that they build the collection at once.
    /// Returns the outcome of that, and the other ops.
    fn run_joined<'o, 'a>(&mut self, key: &[u8], ops: &'o [Op<'a>]) -> (Option<Outcome>, &'o [Op<'a>]) {
        if self.level() < JOINED_SINCE {
            return (None, ops);
        }
        let mut parts = ops.iter().map_while(|op| if let Op::Collection { op, .. } = op { Some(op) } else { None });

        let (outcome, count) = match parts.clone().next() {
            Some(CollectionOp::Stream { .. }) => {
                let ops = parts.map_while(|op| if let CollectionOp::Stream { op, .. } = op { Some(op) } else { None });
                let entries = stream::Entries::of(ops);
                (entries.fill(self, key), entries.len())
            }
            Some(CollectionOp::Hash(_) | CollectionOp::Set(_) | CollectionOp::SortedSet(_)) if ops.len() > 1 => {
                let mut joined = parts.next().expect("it is there").clone();
                let count = 1 + parts.take_while(|next| join(&mut joined, next)).count();
                (Some(joined.apply(self, key)), count)
            }
            _ => (None, 0),
        };
        (outcome, &ops[count..])
    }
}

/// Adds the elements of `next` to `joined`. Returns `false` if no op can do the work of both.
fn join<'a>(joined: &mut CollectionOp<'a>, next: &CollectionOp<'a>) -> bool {
    use CollectionOp::{Hash, Set, SortedSet};

    match (joined, next) {
        (Set(SetOp::Add { members }), Set(SetOp::Add { members: more })) => members.extend(more),
        (Hash(HashOp::Set { fields, if_absent }), Hash(HashOp::Set { fields: more, if_absent: other }))
            if if_absent == other =>
        {
            fields.extend(more);
        }
        (
            SortedSet(SortedSetOp::Add { members, condition }),
            SortedSet(SortedSetOp::Add { members: more, condition: other }),
        ) if condition == other => {
            members.extend(more);
        }
        _ => return false,
    }
    true
}
