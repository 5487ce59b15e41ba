//! Applies ops. The outcome and the change depend only on the state, the index, the timestamp and
//! the op. There is no machine clock, no randomness and no hash map with a random order. So all
//! replicas agree.
//!
//! This folder has the dispatch, and the ops that contain others. The rest is in [`crate::types`].

mod eviction;
mod rebuild;
pub(crate) mod sequence;
mod settings;
pub(crate) mod transaction;

use bytes::Bytes;
use kv_wal::Index;

use crate::base::expiry::Expiry;
use crate::base::levels::CLOCK_STEPS_SINCE;
use crate::keyspace::applying::Applying;
use crate::keyspace::journal::message::Message;
use crate::keyspace::journal::mutation::{ExpirySource, Mutation};
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::op::clock_step::read_step;
use crate::op::collection::CollectionOp;
use crate::op::condition::Failure;
use crate::op::level::OP_LEVEL_MAX;
use crate::outcome::Outcome;
use crate::types::string::conditional::ConditionalOp;

impl Store {
    /// Applies the op encoded in `command`, as the entry at `index` with this timestamp, and
    /// returns its outcome. If `command` is not a valid op at the store's
    /// [level](Store::set_level), only the clock changes and the outcome is [`Outcome::Invalid`].
    /// This is no error, because the command is in the log and all replicas must agree on its
    /// effect.
    ///
    /// If the store has [rules](crate::ReadView::rules), and the op was checked against others,
    /// only the clock changes as well, and the outcome is [`Outcome::OtherRules`].
    ///
    /// First the clock advances, as in [`Store::advance_clock`]. Then the op runs at that time. At
    /// the end as many more expired keys are removed as the op has made changes, so that expired
    /// keys do not accumulate.
    ///
    /// Each command of a history needs an index of its own, and indexes must rise, because versions
    /// are made from them.
    ///
    /// One command is no op: when the clocks of a cluster were set, kv-repl has the store step to
    /// the timestamp, which may be an earlier one. All expiry times move by as much.
    pub fn apply(&mut self, index: Index, stamp_ms: u64, command: &[u8]) -> Outcome {
        if let Some(step) = read_step(command).filter(|_| self.level() >= CLOCK_STEPS_SINCE) {
            return self.step_clock(index, step, stamp_ms);
        }
        self.advance_clock(stamp_ms);
        match Op::decode(command) {
            Ok(op) => self.apply_entry(index, &op, command, None),
            Err(_) => Outcome::Invalid,
        }
    }

    /// As [`Store::apply`] at the present time, for a caller that has decoded `command` into `op`.
    ///
    /// It also returns the weight of the op: how much of the limits of a transaction it would use.
    /// Consecutive ops that weigh at most
    /// [`TRANSACTION_WEIGHT_MAX`](crate::unstable::TRANSACTION_WEIGHT_MAX) together would not
    /// exceed the limits on work and outcomes as one transaction either. An op that cannot be part
    /// of a transaction weighs `u64::MAX`.
    ///
    /// ```
    /// # use kv_store::unstable::StoreExt;
    /// use kv_store::unstable::TRANSACTION_WEIGHT_MAX;
    /// use kv_store::{Index, Op, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// let small = Op::SetRange { key: b"k", offset: 0, value: b"v" };
    /// let large = Op::SetRange { key: b"k", offset: 8 << 20, value: b"v" };
    /// assert!(store.apply_decoded(Index::new(1), &small, &small.encode()?).1 < 100);
    /// assert!(store.apply_decoded(Index::new(2), &large, &large.encode()?).1 > TRANSACTION_WEIGHT_MAX);
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub(crate) fn apply_decoded(&mut self, index: Index, op: &Op<'_>, command: &[u8]) -> (Outcome, u64) {
        self.advance_clock(0);
        let mut weight = u64::MAX;
        (self.apply_entry(index, op, command, Some(&mut weight)), weight)
    }

    fn apply_entry(&mut self, index: Index, op: &Op<'_>, command: &[u8], weight: Option<&mut u64>) -> Outcome {
        // A `DurableStore` of 0.1.4 has logged requirements on JSON documents as ops of level 5.
        let known_level = self.level().max(self.own_level);
        if known_level < OP_LEVEL_MAX && op.level() > known_level {
            return Outcome::Invalid;
        }

        let (rules, op, weight) = match op {
            Op::UnderRules { rules, op } => (*rules, &**op, None),
            op => (Index::ZERO, op, weight),
        };
        if !self.accepts_rules(rules) {
            return Outcome::OtherRules;
        }

        let mut entry = Applying::new(self, index);
        let outcome = match *op {
            Op::SetSetting { name, value, is_rule } => entry.set_setting(name, value, is_rule),
            Op::SetMemoryLimit { bytes } => entry.set_memory_limit(bytes),
            Op::Part { number, is_last: false, .. } => entry.keep_part(number, command),
            Op::Part { number, ref ops, .. } => entry.run_parts(number, ops),
            Op::Transaction { ref conditions, ref then, ref otherwise, failure } => {
                let held = entry.all_hold(conditions);
                let ops = if held { then } else { otherwise };
                let may_be_refused = failure != Failure::UndoWithoutMemoryLimit;
                entry.making_room(may_be_refused, |entry| entry.transaction(held, ops, failure))
            }
            _ => {
                let outcome = entry.making_room(!only_removes(op), |entry| entry.run(op));
                if let Some(weight) = weight {
                    *weight = entry.weight(&outcome);
                }
                outcome
            }
        };

        let changes = entry.changes;
        if let Some(recorder) = &mut self.journal.recorder {
            recorder.finish_entry(&self.state);
        }
        self.changes_count += u64::from(changes);
        self.remove_expired(changes as usize);
        outcome
    }
}

impl Applying<'_> {
    /// Runs an op of a kind that is allowed in a transaction.
    #[inline]
    fn run(&mut self, op: &Op<'_>) -> Outcome {
        let mut outcome = self.dispatch(op);
        // The types know only that there is no room. These ops reach other spaces, and say where.
        if matches!(outcome, Outcome::OutOfMemory)
            && !matches!(op, Op::InSpace { .. } | Op::SwapSpaces { .. } | Op::Copy { .. } | Op::CopyToSpace { .. })
        {
            outcome = self.refusal_in(self.space());
        }
        outcome
    }

    fn dispatch(&mut self, op: &Op<'_>) -> Outcome {
        match op {
            Op::Put { key, value, condition, deadline, want_previous } => {
                self.put(key, value, *condition, *deadline, *want_previous)
            }
            Op::PutMany { pairs, condition } => self.put_many(pairs, *condition, Expiry::None),
            Op::PutManyUntil { pairs, condition, deadline } => self.put_many(pairs, *condition, *deadline),
            Op::Delete { keys } => self.delete(keys),
            Op::Evict { keys } => self.evict(keys),
            Op::Take { key } => self.take(key),
            Op::DeleteRange { from, to } => self.delete_range(from, *to),
            Op::Clear => self.clear(),
            Op::ClearAll => self.clear_all(),
            Op::SwapSpaces { a, b } => self.swapping([*a, *b], |entry| entry.swap_spaces(*a, *b)),
            Op::InSpace { space, op } => self.in_space(*space, |entry| entry.run(op)),
            Op::ChangeBits { key, steps } => self.change_bits(key, steps),
            Op::CombineBits { key, operator, sources } => self.combine_bits(key, *operator, sources),
            Op::Collection { key, op } => op.apply(self, key),
            Op::Publish { channel, text, is_sharded } => self.publish(channel, text, *is_sharded),
            Op::Increment { key, by } => self.increment(key, *by),
            Op::IncrementDecimal { key, by } => self.increment_decimal(key, *by),
            Op::Append { key, value } => self.append(key, value),
            Op::SetRange { key, offset, value } => self.set_range(key, *offset, value),
            Op::SetDeadline { key, deadline, condition, want_value } => {
                self.set_expiry(key, (*deadline, ExpirySource::Fixed), *condition, *want_value)
            }
            Op::ExpireIn { key, after_ms, condition, want_value } => {
                let deadline_ms = self.store.now_ms().saturating_add_signed(*after_ms);
                self.set_expiry(key, (Some(deadline_ms), ExpirySource::Relative), *condition, *want_value)
            }
            Op::Copy { from, to, if_absent, remove_source } => {
                self.moving_keys(|entry| entry.copy(from, (None, to), *if_absent, *remove_source))
            }
            Op::CopyToSpace { from, space, to, if_absent, remove_source } => {
                self.moving_keys(|entry| entry.copy(from, (Some(*space), to), *if_absent, *remove_source))
            }
            Op::Get { key } => self.get(key),
            Op::GetElements { key } => self.get_elements(key),
            Op::GetLength { key, kind } => self.get_length(key, *kind),
            Op::Rebuild { key, origin, if_absent, ops } => self.rebuild(key, *origin, *if_absent, ops),
            Op::GetRange { key, first, last } => self.get_range(key, *first, *last),
            Op::Scan { from, to, limit } => self.scan(from, *to, *limit),
            Op::Clock => Outcome::Integer(i64::try_from(self.store.clock_ms()).unwrap_or(i64::MAX)),
            // Decoding refuses these in a transaction, and `apply` handles them outside of one.
            Op::SetMemoryLimit { .. }
            | Op::SetSetting { .. }
            | Op::UnderRules { .. }
            | Op::Transaction { .. }
            | Op::Part { .. } => Outcome::Invalid,
        }
    }

    /// A message counts as a change: the entry that has it must not be left out.
    fn publish(&mut self, channel: &[u8], text: &[u8], is_sharded: bool) -> Outcome {
        let [channel, text] = [channel, text].map(Bytes::copy_from_slice);
        self.store.journal.record(|| Mutation::Published { channel: channel.clone(), text: text.clone(), is_sharded });
        self.store.send(Message::Published { channel, text, is_sharded });
        self.changes += 1;
        Outcome::Done
    }
}

fn only_removes(op: &Op<'_>) -> bool {
    matches!(
        if let Op::InSpace { op, .. } = op { op } else { op },
        Op::Evict { .. }
            | Op::Delete { .. }
            | Op::Collection { op: CollectionOp::Conditional(ConditionalOp::Delete(_)), .. }
    )
}

#[cfg(test)]
mod tests;
