//! A builder for the usual transactions: conditions, and ops that run if all of them hold.
//!
//! It makes an [`Op::Transaction`]. The other branch of that op reads the keys of the conditions,
//! so that the outcome shows which condition did not hold. Conditions on elements and on parts
//! of documents are its first ops.

use std::time::Duration;

use super::apply::transaction::holds;
use super::condition::{Compare, Failure, Relation, Target};
use super::{Op, strict};
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::version::Version;
use crate::keyspace::store_id::StoreId;
use crate::outcome::Outcome;
use crate::storage::digest::RangeDigest;
use crate::storage::value::StoredValue;
use crate::types::json::condition::PartCondition;
use crate::types::requirement::Requirement;
use crate::types::string::put::Condition;

/// A thousand years. Redis refuses the expiry times of much longer TTLs in commands and RDB files.
const TTL_MS_MAX: u64 = 1000 * 365 * 24 * 3600 * 1000;

/// A transaction: if all conditions hold, its ops run in order, with no other op in between. If an
/// op fails, none of them has changed anything. A write to a part of a document fails if that part
/// is absent or has another type. A delete or a pop that finds nothing does not fail, unless the
/// transaction is [strict](Transaction::strict). [`Op::Transaction`] can do more.
///
/// ```
/// use kv_store::{Index, Store, Transaction, TransactionOutcome, Version};
///
/// let mut store = Store::new([7; 32]);
/// let mut run = |index, transaction: &Transaction<'_>| {
///     let outcome = store.apply(Index::new(index), 0, &transaction.to_op().encode().expect("within the limits"));
///     transaction.outcome(outcome).expect("no op has failed")
/// };
/// let order = Transaction::new().if_absent(b"order:7").put(b"order:7", b"tea").increment(b"orders", 1);
/// assert!(run(1, &order).is_done());
///
/// let written = Version { index: Index::new(1), op: 0 };
/// assert_eq!(run(2, &order), TransactionOutcome::Refused { condition: 0, version: written });
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction<'a> {
    conditions: Vec<Compare<'a>>,
    /// The conditions on elements, each with its position among all conditions.
    requirements: Vec<(usize, Op<'a>)>,
    /// The conditions that hold in one store only, each with its position among all conditions.
    stores: Vec<(usize, StoreId)>,
    /// The conditions on parts of documents, each with its position among all conditions.
    parts: Vec<(usize, &'a PartCondition)>,
    ops: Vec<Op<'a>>,
    is_strict: bool,
}

/// The outcome of a [`Transaction`].
///
/// ```
/// use kv_store::{Outcome, Transaction, TransactionOutcome};
///
/// let transaction = Transaction::new().if_present(b"open").increment(b"visits", 1);
/// let outcome = Outcome::Transaction { held: true, outcomes: vec![Outcome::Integer(8)] };
/// let TransactionOutcome::Done { outcomes } = transaction.outcome(outcome).expect("no op has failed") else {
///     unreachable!("the condition held")
/// };
/// assert_eq!(outcomes, [Outcome::Integer(8)]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the transaction may have been refused; check `is_done`"]
pub enum TransactionOutcome {
    /// All conditions held, and all ops were executed.
    Done {
        /// The outcome of each op.
        outcomes: Vec<Outcome>,
    },
    /// A condition did not hold. Nothing has changed.
    Refused {
        /// The position of a condition that did not hold, from 0, in the order in which they were
        /// added. Those on keys are checked first, then those on
        /// [ranges](Transaction::if_unchanged), then those on elements, then those on documents.
        condition: usize,
        /// The version of that condition's key; 0.0 if it was absent, and for a range, an
        /// element or a part of a document.
        version: Version,
    },
}

impl TransactionOutcome {
    /// Whether the ops were executed.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, TransactionOutcome::Done { .. })
    }

    /// The version that the last op read: see [`Transaction::version_of`]. It is 0.0 if the key was
    /// absent. `None` if a condition did not hold, or if the last op was another one.
    #[must_use]
    pub fn last_version(&self) -> Option<Version> {
        match self {
            TransactionOutcome::Done { outcomes } => match outcomes.last() {
                Some(Outcome::Value(stored)) => Some(version(stored.as_ref())),
                _ => None,
            },
            TransactionOutcome::Refused { .. } => None,
        }
    }
}

fn version(stored: Option<&StoredValue>) -> Version {
    stored.map_or_else(Version::default, |stored| stored.version)
}

impl<'a> Transaction<'a> {
    /// A transaction without conditions and ops.
    pub fn new() -> Self {
        Transaction::default()
    }

    /// Makes every op of the transaction fail if it finds nothing, so that none takes effect. The
    /// error has [`Outcome::Failed`], with the position of the op and [`Outcome::NoSource`]. For a
    /// part of a document that has another type, it has [`Outcome::WrongType`].
    ///
    /// | op | fails without | in |
    /// |---|---|---|
    /// | `increment` and `push` of a [`Part`](crate::collections::Part) | its number or array | any transaction |
    /// | `set`, `set_new` and `merge` of a part | its parent | any transaction |
    /// | `remove`, every `pop`, `List::set`, `move_front_to` | the element | a strict one |
    /// | `delete`, `clear`, `expire_in` | the key | a strict one |
    ///
    /// Other ops are unchanged: they may create their key or element, find it present, or trim an
    /// empty range. So are ops in other [spaces](Op::InSpace), whose effects are not checked.
    ///
    /// In a cluster, every transaction is [one op](Transaction::to_op). A `DurableStore` first
    /// tries one on a copy of the state if it can fail by this table, or has a condition on a part.
    /// It logs only one that passes, without these checks, so earlier releases can read its log.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Requires that the key has this value.
    #[must_use]
    pub fn if_value(self, key: &'a [u8], value: &'a [u8]) -> Self {
        self.compare(key, Target::Value(value), Relation::Equal)
    }

    /// Requires that the key has this version. An absent key has version 0.0.
    #[must_use]
    pub fn if_version(self, key: &'a [u8], version: Version) -> Self {
        self.compare(key, Target::Version(version), Relation::Equal)
    }

    /// Requires that the key is present.
    #[must_use]
    pub fn if_present(self, key: &'a [u8]) -> Self {
        self.compare(key, Target::Present, Relation::Equal)
    }

    /// Requires that the key is absent.
    #[must_use]
    pub fn if_absent(self, key: &'a [u8]) -> Self {
        self.compare(key, Target::Present, Relation::NotEqual)
    }

    /// Requires that all pairs of a key range are as they were when
    /// [`ReadView::range_digest`](crate::ReadView::range_digest) returned this digest. `to` is the
    /// first key after the range; `None` means no end. See [`Target::Range`]. Since
    /// [level 2](Op#levels).
    #[must_use]
    pub fn if_unchanged(self, from: &'a [u8], to: Option<&'a [u8]>, digest: RangeDigest) -> Self {
        self.compare(from, Target::Range { to, sum: digest.sum }, Relation::Equal)
    }

    /// Requires that an element of the collection of `key` is as `requirement` says.
    #[must_use]
    pub fn if_element(mut self, key: &'a [u8], requirement: Requirement<'a>) -> Self {
        self.requirements.push((self.conditions_count(), requirement.on(key)));
        self
    }

    /// Like [`Transaction::if_element`], for an element that was read from this store.
    pub(crate) fn if_element_in(mut self, store: StoreId, key: &'a [u8], requirement: Requirement<'a>) -> Self {
        self.stores.push((self.conditions_count(), store));
        self.if_element(key, requirement)
    }

    pub(crate) fn if_part(mut self, condition: &'a PartCondition) -> Self {
        self.parts.push((self.conditions_count(), condition));
        self
    }

    fn conditions_count(&self) -> usize {
        self.conditions.len() + self.requirements.len() + self.parts.len()
    }

    /// Whether it settles a [`Delivery`](crate::collections::Delivery), which only the store of
    /// that job may do. Then ask [`Transaction::refusal_by`] before you execute its op yourself.
    pub fn is_bound_to_store(&self) -> bool {
        !self.stores.is_empty()
    }

    /// The outcome in `store`, if the transaction settles a job of another store. Its op cannot
    /// detect that, and must not be executed then.
    #[must_use]
    pub fn refusal_by(&self, store: StoreId) -> Option<TransactionOutcome> {
        let (condition, _) = *self.stores.iter().find(|(_, required)| *required != store)?;
        Some(TransactionOutcome::Refused { condition, version: Version::default() })
    }

    fn compare(mut self, key: &'a [u8], target: Target<'a>, relation: Relation) -> Self {
        self.conditions.push(Compare { key, target, relation });
        self
    }

    /// Sets a key that never expires, even if it had an expiry time before. To keep the expiry
    /// time, use [`Transaction::put_keeping_ttl`].
    #[must_use]
    pub fn put(self, key: &'a [u8], value: &'a [u8]) -> Self {
        self.put_with(key, value, Expiry::None)
    }

    /// Replaces the value of a key, which expires when it would have expired before (Redis: SET
    /// with KEEPTTL). A key that is absent is set and never expires.
    ///
    /// ```
    /// use kv_store::{Index, Store, Transaction};
    ///
    /// let mut store = Store::new([7; 32]);
    /// let login = Transaction::new().put_until(b"session", b"cart: 1", Some(60_000));
    /// store.apply(Index::new(1), 0, &login.to_op().encode()?);
    /// let change = Transaction::new().if_value(b"session", b"cart: 1").put_keeping_ttl(b"session", b"cart: 2");
    /// store.apply(Index::new(2), 0, &change.to_op().encode()?);
    /// let session = store.get(b"session").expect("it has not expired");
    /// assert_eq!((session.value, session.deadline_ms), (&b"cart: 2"[..], Some(60_000)));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    #[must_use]
    pub fn put_keeping_ttl(self, key: &'a [u8], value: &'a [u8]) -> Self {
        self.put_with(key, value, Expiry::Keep)
    }

    /// Sets a key that is absent again after this time, which is rounded up to milliseconds. Here
    /// and in all other calls, a TTL of more than a thousand years counts as a thousand years.
    #[must_use]
    pub fn put_with_ttl(self, key: &'a [u8], value: &'a [u8], ttl: Duration) -> Self {
        self.put_with(key, value, Expiry::In(ttl_ms(ttl)))
    }

    /// Sets a key with the expiry time of another one, as [`StoredValue::deadline_ms`] tells it: so
    /// both expire together. `None`: the key never expires.
    #[must_use]
    pub fn put_until(self, key: &'a [u8], value: &'a [u8], deadline_ms: Option<u64>) -> Self {
        self.put_with(key, value, deadline_ms.map_or(Expiry::None, Expiry::At))
    }

    /// Lets a key expire after this time, which is rounded up to milliseconds, whatever expiry time
    /// it had. An absent key stays absent.
    #[must_use]
    pub fn expire_in(self, key: &'a [u8], ttl: Duration) -> Self {
        let after_ms = ttl_ms(ttl).cast_signed();
        self.op(Op::ExpireIn { key, after_ms, condition: ExpiryCondition::Always, want_value: false })
    }

    fn put_with(self, key: &'a [u8], value: &'a [u8], deadline: Expiry) -> Self {
        self.op(Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false })
    }

    /// Removes a key, if it is present.
    #[must_use]
    pub fn delete(self, key: &'a [u8]) -> Self {
        self.op(Op::Delete { keys: vec![key] })
    }

    /// Adds to a whole number. An absent key counts as 0.
    #[must_use]
    pub fn increment(self, key: &'a [u8], by: i64) -> Self {
        self.op(Op::Increment { key, by })
    }

    /// Reads the version that a key has after the ops before this one. The outcome is
    /// [`Outcome::Value`], whose key has an empty value.
    #[must_use]
    pub fn version_of(self, key: &'a [u8]) -> Self {
        self.op(without_value(key))
    }

    /// Adds any op that a transaction may have: see [`Op::Transaction`].
    #[must_use]
    pub fn op(mut self, op: Op<'a>) -> Self {
        self.ops.push(op);
        self
    }

    /// The op that executes this transaction. [`Transaction::outcome`] reads its outcome.
    ///
    /// The op needs [level 8](Op#levels) if the transaction writes to a part of a document, has a
    /// condition on one, or is [strict](Transaction::strict) and has an op that can find nothing.
    ///
    /// It needs level 9 if it is not strict, and pops from a part, or combines a write to a part
    /// with an op that only a strict transaction would fail. Below that level, the outcome is
    /// [`Outcome::Invalid`], and nothing changes.
    pub fn to_op(&self) -> Op<'a> {
        let parts = self.parts.iter().map(|&(_, part)| Requirement::Part(part.requirement()).on(&part.key));
        self.to_op_with(parts.chain(self.ops.iter().cloned()), strict::lowest_mode(self.mode(), &self.ops))
    }

    /// The op without the checks that need level 8 or 9, if it has any. Where
    /// [`Transaction::to_op`] is done, this one has the same effect.
    #[cfg(feature = "durable")]
    pub(crate) fn to_unchecked_op(&self) -> Option<Op<'a>> {
        let has_checks = !self.parts.is_empty() || strict::lowest_mode(self.mode(), &self.ops) != Failure::Undo;
        has_checks.then(|| self.to_op_with(self.ops.iter().cloned(), Failure::Undo))
    }

    /// Like [`Transaction::outcome`], for [`Transaction::to_unchecked_op`].
    #[cfg(feature = "durable")]
    pub(crate) fn unchecked_outcome(&self, outcome: Outcome) -> Result<TransactionOutcome, Outcome> {
        self.outcome_with(&[], outcome)
    }

    fn mode(&self) -> Failure {
        if self.is_strict { Failure::Strict } else { Failure::StrictOnParts }
    }

    fn to_op_with(&self, ops: impl IntoIterator<Item = Op<'a>>, failure: Failure) -> Op<'a> {
        let read = |compare: &Compare<'a>| match compare.target {
            Target::Value(_) => Op::Get { key: compare.key },
            _ => without_value(compare.key),
        };
        Op::Transaction {
            conditions: self.conditions.clone(),
            then: self.requirements.iter().map(|(_, op)| op.clone()).chain(ops).collect(),
            otherwise: self.conditions.iter().map(read).collect(),
            failure,
        }
    }

    /// Reads the outcome of [`Transaction::to_op`].
    ///
    /// # Errors
    ///
    /// Returns the outcome if an op failed, or if the transaction exceeds a limit. Nothing has
    /// changed then.
    pub fn outcome(&self, outcome: Outcome) -> Result<TransactionOutcome, Outcome> {
        self.outcome_with(&self.parts, outcome)
    }

    /// Reads the outcome of an op that begins with the requirements and these conditions on parts.
    fn outcome_with(&self, parts: &[(usize, &PartCondition)], outcome: Outcome) -> Result<TransactionOutcome, Outcome> {
        let checks_count = self.requirements.len() + parts.len();
        if let Outcome::Failed { op, outcome } = outcome {
            let of_elements = self.requirements.iter().map(|(position, _)| position);
            let Some(condition) = of_elements.chain(parts.iter().map(|(position, _)| position)).nth(op as usize) else {
                return Err(Outcome::Failed { op: op - checks_count as u32, outcome });
            };
            let refused = TransactionOutcome::Refused { condition: *condition, version: Version::default() };
            return if *outcome == Outcome::NoSource { Ok(refused) } else { Err(*outcome) };
        }
        let Outcome::Transaction { held, mut outcomes } = outcome else { return Err(outcome) };
        if held {
            outcomes.drain(..checks_count.min(outcomes.len()));
            return Ok(TransactionOutcome::Done { outcomes });
        }
        let is_range = |compare: &Compare<'_>| matches!(compare.target, Target::Range { .. });
        let has_failed = |(compare, read): (&Compare<'_>, &Outcome)| match read {
            _ if is_range(compare) => None,
            Outcome::Value(stored) if !holds(compare, stored.as_ref().map(StoredValue::as_ref)) => {
                Some(version(stored.as_ref()))
            }
            _ => None,
        };
        let versions = self.conditions.iter().zip(&outcomes).map(has_failed);
        let refused = versions.enumerate().find_map(|(condition, version)| Some((condition, version?)));
        // No outcome tells whether a range has changed. If all other conditions hold, it has.
        let range = || Some((self.conditions.iter().position(is_range)?, Version::default()));
        let refused = refused.or_else(range);
        let Some((condition, version)) = refused else { return Err(Outcome::Transaction { held, outcomes }) };
        Ok(TransactionOutcome::Refused { condition: self.position_among_all(condition), version })
    }

    /// The position among all conditions of the one that is at `position` among those on keys.
    fn position_among_all(&self, position: usize) -> usize {
        let mut others: Vec<usize> = self.requirements.iter().map(|(other, _)| *other).collect();
        others.extend(self.parts.iter().map(|(other, _)| other));
        others.sort_unstable();
        others.into_iter().fold(position, |position, other| position + usize::from(other <= position))
    }
}

/// Rounds up, so that a short time is never rounded to nothing.
pub(crate) fn whole_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// A TTL as ops have it.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    whole_ms(ttl).min(TTL_MS_MAX)
}

/// Reads the pair of a key without its value.
fn without_value(key: &[u8]) -> Op<'_> {
    Op::GetRange { key, first: 1, last: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Index, Store};

    fn run(store: &mut Store, index: u64, transaction: &Transaction<'_>) -> Result<TransactionOutcome, Outcome> {
        let command = transaction.to_op().encode().expect("within the limits");
        transaction.outcome(store.apply(Index::new(index), 1_000, &command))
    }

    /// Breaks each condition of a transaction in turn. The first broken one is reported.
    #[test]
    fn the_outcome_names_the_first_condition_that_does_not_hold() {
        let mut store = Store::new([7; 32]);
        let setup =
            Transaction::new().put(b"value", b"v").put(b"version", b"").put(b"present", b"long").version_of(b"version");
        let done = run(&mut store, 1, &setup).expect("no op fails");
        let version = done.last_version().expect("it was read");
        assert_eq!(version, Version { index: Index::new(1), op: 1 });

        let all = Transaction::new()
            .if_value(b"value", b"v")
            .if_version(b"version", version)
            .if_present(b"present")
            .if_absent(b"absent")
            .put(b"done", b"");
        let breaking: [(Transaction<'_>, Version); 4] = [
            (Transaction::new().put(b"value", b"w"), Version { index: Index::new(2), op: 0 }),
            (Transaction::new().put(b"version", b""), Version { index: Index::new(2), op: 0 }),
            (Transaction::new().delete(b"present"), Version::default()),
            (Transaction::new().put(b"absent", b"no more"), Version { index: Index::new(2), op: 0 }),
        ];
        for (broken, (change, version)) in breaking.iter().enumerate() {
            let mut fork = store.fork();
            assert!(run(&mut fork, 2, change).expect("no op fails").is_done());
            let refused = TransactionOutcome::Refused { condition: broken, version: *version };
            assert_eq!(run(&mut fork, 3, &all), Ok(refused));
            assert!(fork.get(b"done").is_none());
        }
        for (change, _) in breaking.iter().rev() {
            assert!(run(&mut store, 2, change).expect("no op fails").is_done());
        }
        let first = run(&mut store, 3, &all).expect("no op fails");
        assert!(matches!(first, TransactionOutcome::Refused { condition: 0, .. }), "{first:?}");
    }

    #[test]
    #[deny(unfulfilled_lint_expectations)]
    #[expect(unused_must_use, reason = "this test does not compile without the warning")]
    fn the_compiler_warns_of_an_ignored_refusal() {
        let mut store = Store::new([7; 32]);
        run(&mut store, 1, &Transaction::new().if_present(b"lock").put(b"k", b"v")).expect("no op fails");
        assert!(store.is_empty());
    }

    #[test]
    fn a_failed_op_undoes_the_others() {
        let mut store = Store::new([7; 32]);
        let failing = Transaction::new().put(b"k", b"word").increment(b"k", 1);
        let failed = Outcome::Failed { op: 1, outcome: Box::new(Outcome::NotAnInteger) };
        assert_eq!(run(&mut store, 1, &failing), Err(failed));
        assert!(store.get(b"k").is_none());
    }

    /// A range counts after the other conditions, wherever it stands.
    #[test]
    fn a_changed_range_refuses_a_transaction() {
        let mut store = Store::new([7; 32]);
        store.set_level(2);
        let setup = Transaction::new().put(b"a1", b"").put(b"a2", b"").put(b"b", b"");
        assert!(run(&mut store, 1, &setup).expect("no op fails").is_done());
        let seen = store.range_digest(b"a", Some(b"b"));
        let guarded = Transaction::new().if_unchanged(b"a", Some(b"b"), seen).if_present(b"b").increment(b"count", 1);
        assert!(run(&mut store, 2, &guarded).expect("no op fails").is_done(), "other keys may change");

        assert!(run(&mut store, 3, &Transaction::new().delete(b"a2")).expect("no op fails").is_done());
        let refused = TransactionOutcome::Refused { condition: 0, version: Version::default() };
        assert_eq!(run(&mut store, 4, &guarded), Ok(refused));
        assert!(run(&mut store, 5, &Transaction::new().delete(b"b")).expect("no op fails").is_done());
        let refused = TransactionOutcome::Refused { condition: 1, version: Version::default() };
        assert_eq!(run(&mut store, 6, &guarded), Ok(refused));
        assert_eq!(store.get(b"count").expect("present").value, b"1");
    }

    #[test]
    fn each_put_has_its_deadline() {
        let mut store = Store::new([7; 32]);
        store.set_level(2);
        let puts = Transaction::new()
            .put_until(b"kept", b"1", Some(5_000))
            .put_keeping_ttl(b"kept", b"2")
            .put_until(b"lost", b"1", Some(5_000))
            .put(b"lost", b"2")
            .put_until(b"lasting", b"1", None)
            .put_keeping_ttl(b"absent", b"1")
            .put_until(b"moved", b"1", Some(5_000))
            .expire_in(b"moved", Duration::from_micros(500))
            .expire_in(b"nothing", Duration::MAX);
        assert!(run(&mut store, 1, &puts).expect("no op fails").is_done());
        let deadline_ms = |key: &str| store.get(key.as_bytes()).expect("present").deadline_ms;
        let found = ["kept", "lost", "lasting", "absent", "moved"].map(deadline_ms);
        assert_eq!(found, [Some(5_000), None, None, None, Some(1_001)]);
        assert_eq!((store.get(b"kept").expect("present").value, store.get(b"nothing").is_none()), (&b"2"[..], true));
    }

    #[test]
    fn a_time_to_live_is_never_rounded_to_nothing() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let short = Transaction::new().put_with_ttl(b"k", b"v", Duration::from_nanos(1));
        assert!(run(&mut store, 1, &short).expect("no op fails").is_done());
        assert_eq!(store.get(b"k").expect("present").deadline_ms, Some(1_001));
    }
}
