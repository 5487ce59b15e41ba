//! What can be said of an op without applying it. Every match here is exhaustive, so a new op does
//! not compile until it has an answer to each question.

use kv_wal::Index;

use super::Op;
use super::collection::CollectionOp;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::space::Space;
use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
use crate::outcome::Outcome;
use crate::types::stream::{GroupOp, StreamOp, TrimBy};
use crate::types::string::put::{Condition, PutManyCondition};

/// A write at this offset may have to fill a long gap.
const SLOW_OFFSET_BYTES_MIN: u64 = 256 << 10;

/// Something that an op may change: see
/// [`for_each_effect`](crate::unstable::OpExt::for_each_effect).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// It may write or remove this key.
    Key(Space, &'a [u8], NewExpiry<'a>),
    /// It removes the keys from the first one up to the second one; `None` means no end.
    Range(Space, &'a [u8], Option<&'a [u8]>),
    /// It exchanges the pairs of two spaces.
    Swap(Space, Space),
    /// It removes the pairs of all spaces but [`Space::SYSTEM`].
    AllSpaces,
    /// It sends a message.
    Message,
}

/// Where the expiry time of a written key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewExpiry<'a> {
    /// The key has none afterwards.
    None,
    /// It stays.
    Kept,
    /// The op has a fixed time.
    Fixed,
    /// The op has a TTL, which counts from the time of its entry.
    Relative,
    /// It is that of this key.
    Copied(Space, &'a [u8]),
}

impl From<Expiry> for NewExpiry<'_> {
    fn from(deadline: Expiry) -> Self {
        match deadline {
            Expiry::None => NewExpiry::None,
            Expiry::Keep => NewExpiry::Kept,
            Expiry::At(_) => NewExpiry::Fixed,
            Expiry::In(_) => NewExpiry::Relative,
        }
    }
}

/// Whether an op has a time that its sender has read from a clock: an expiry time, a time of
/// delivery, or an id at which a stream is trimmed.
pub fn has_absolute_time(op: &mut Op<'_>) -> bool {
    let is_absolute = |expiry: &Expiry| matches!(expiry, Expiry::At(1..));
    match op {
        Op::Put { deadline, .. } | Op::PutManyUntil { deadline, .. } => is_absolute(deadline),
        Op::SetDeadline { deadline, .. } => matches!(deadline, Some(1..)),
        Op::Collection { op: CollectionOp::Stream { op, .. }, .. } => match op {
            StreamOp::Add { trim: Some(trim), .. }
            | StreamOp::AddWith { trim: Some(trim), .. }
            | StreamOp::Trim(trim)
            | StreamOp::TrimWith(trim, _) => matches!(trim.by, TrimBy::Id(_)),
            StreamOp::Group { op: GroupOp::Claim { delivered_ms, .. }, .. } => matches!(delivered_ms, Some(0..)),
            _ => false,
        },
        Op::Collection { op, .. } => op.expiry_mut().is_some_and(|expiry| is_absolute(expiry)),
        Op::InSpace { op, .. } | Op::UnderRules { op, .. } => has_absolute_time(op),
        Op::Transaction { then, otherwise, .. } => then.iter_mut().chain(otherwise).any(has_absolute_time),
        Op::Part { ops, .. } | Op::Rebuild { ops, .. } => ops.iter_mut().any(has_absolute_time),
        _ => false,
    }
}

impl<'a> Op<'a> {
    /// This op in another space: [`Op::InSpace`], or the op itself for space 0.
    pub fn in_space(self, space: Space) -> Op<'a> {
        if space == Space::ZERO { self } else { Op::InSpace { space, op: Box::new(self) } }
    }

    /// This op under the [rules](crate::ReadView::rules) of a store: [`Op::UnderRules`], or the op
    /// itself if the store has never had a rule.
    pub(crate) fn under_rules(self, rules: Index) -> Op<'a> {
        if rules == Index::ZERO { self } else { Op::UnderRules { rules, op: Box::new(self) } }
    }

    /// Calls `visit` with everything that the op may change, in order. For a transaction, that is
    /// the effects of both branches. The last [`Op::Part`] also has the effects of the
    /// [earlier ones](crate::Store::parts_of), which it cannot name.
    ///
    /// ```
    /// # use kv_store::unstable::OpExt;
    /// use kv_store::unstable::{Effect, NewExpiry};
    /// use kv_store::{Op, Space};
    ///
    /// let mut effects = Vec::new();
    /// Op::Take { key: b"k" }.for_each_effect(&mut |effect| effects.push(effect));
    /// assert_eq!(effects, [Effect::Key(Space::ZERO, b"k", NewExpiry::None)]);
    /// ```
    pub(crate) fn for_each_effect(&self, visit: &mut dyn FnMut(Effect<'a>)) {
        self.effects_in(Space::ZERO, visit);
    }

    fn effects_in(&self, here: Space, visit: &mut dyn FnMut(Effect<'a>)) {
        let mut write = |key: &'a [u8], deadline| visit(Effect::Key(here, key, deadline));
        match self {
            Op::Put { key, deadline, .. } => write(key, (*deadline).into()),
            Op::PutMany { pairs, .. } => pairs.iter().for_each(|(key, _)| write(key, NewExpiry::None)),
            Op::PutManyUntil { pairs, deadline, .. } => {
                pairs.iter().for_each(|(key, _)| write(key, (*deadline).into()));
            }
            Op::Delete { keys } => keys.iter().for_each(|key| write(key, NewExpiry::None)),
            Op::Evict { keys } => keys.iter().for_each(|(key, _)| write(key, NewExpiry::None)),
            Op::Take { key } | Op::SetDeadline { key, deadline: None, .. } | Op::CombineBits { key, .. } => {
                write(key, NewExpiry::None);
            }
            Op::Increment { key, .. }
            | Op::IncrementDecimal { key, .. }
            | Op::Append { key, .. }
            | Op::SetRange { key, .. }
            | Op::ChangeBits { key, .. } => write(key, NewExpiry::Kept),
            Op::Collection { key, op } => op.for_each_effect(here, key, visit),
            Op::Rebuild { key, ops, .. } => {
                write(key, NewExpiry::None);
                ops.iter().for_each(|op| op.effects_in(here, visit));
            }
            Op::Publish { .. } => visit(Effect::Message),
            Op::SetDeadline { key, .. } => write(key, NewExpiry::Fixed),
            Op::ExpireIn { key, .. } => write(key, NewExpiry::Relative),
            Op::Copy { from, to, remove_source, .. } | Op::CopyToSpace { from, to, remove_source, .. } => {
                let target = if let Op::CopyToSpace { space, .. } = self { *space } else { here };
                visit(Effect::Key(target, to, NewExpiry::Copied(here, from)));
                if *remove_source {
                    visit(Effect::Key(here, from, NewExpiry::Kept));
                }
            }
            Op::DeleteRange { from, to } => visit(Effect::Range(here, from, *to)),
            Op::Clear => visit(Effect::Range(here, b"", None)),
            Op::ClearAll => visit(Effect::AllSpaces),
            Op::SwapSpaces { a, b } => visit(Effect::Swap(*a, *b)),
            Op::InSpace { space, op } => op.effects_in(*space, visit),
            Op::UnderRules { op, .. } => op.effects_in(here, visit),
            Op::Transaction { then, otherwise, .. } => {
                then.iter().chain(otherwise).for_each(|op| op.effects_in(here, visit));
            }
            Op::Part { is_last: true, ops, .. } => ops.iter().for_each(|op| op.effects_in(here, visit)),
            Op::Part { .. }
            | Op::Get { .. }
            | Op::GetElements { .. }
            | Op::GetLength { .. }
            | Op::GetRange { .. }
            | Op::Scan { .. }
            | Op::Clock => {}
            Op::SetMemoryLimit { .. } | Op::SetSetting { .. } => {}
        }
    }

    /// Whether it has the same outcome, and leaves its keys the same, whatever they were before.
    /// Only the memory limit may still refuse it.
    pub(crate) fn is_blind(&self) -> bool {
        match self {
            Op::Put { condition, deadline, want_previous, .. } => {
                *condition == Condition::Always && *deadline != Expiry::Keep && !want_previous
            }
            Op::PutMany { condition, .. } => *condition == PutManyCondition::Always,
            Op::PutManyUntil { condition, deadline, .. } => {
                *condition == PutManyCondition::Always && *deadline != Expiry::Keep
            }
            Op::Clear | Op::ClearAll | Op::Publish { .. } => true,
            Op::InSpace { op, .. } | Op::UnderRules { op, .. } => op.is_blind(),
            Op::Delete { .. } | Op::Take { .. } | Op::DeleteRange { .. } | Op::SwapSpaces { .. } => false,
            Op::Rebuild { .. } => false,
            Op::Increment { .. } | Op::IncrementDecimal { .. } | Op::Append { .. } | Op::SetRange { .. } => false,
            Op::ChangeBits { .. } | Op::CombineBits { .. } | Op::Copy { .. } | Op::CopyToSpace { .. } => false,
            Op::SetDeadline { .. } | Op::ExpireIn { .. } | Op::Transaction { .. } | Op::Collection { .. } => false,
            Op::Get { .. }
            | Op::GetElements { .. }
            | Op::GetLength { .. }
            | Op::GetRange { .. }
            | Op::Scan { .. }
            | Op::Clock
            | Op::Part { .. } => false,
            Op::SetMemoryLimit { .. } | Op::SetSetting { .. } | Op::Evict { .. } => false,
        }
    }

    /// Whether it can take long whatever its own length is.
    pub(super) fn is_slow(&self) -> bool {
        match self {
            Op::Clear | Op::ClearAll | Op::SwapSpaces { .. } | Op::DeleteRange { .. } | Op::Scan { .. } => true,
            Op::Part { number: 0, is_last: true, ops } => ops.iter().any(Op::is_slow),
            Op::CombineBits { .. } | Op::Part { .. } | Op::SetSetting { name: HASH_FUNCTION_SETTING, .. } => true,
            // These can add much, and a cache may have to evict as much.
            Op::SetRange { offset, .. } => *offset >= SLOW_OFFSET_BYTES_MIN,
            Op::ChangeBits { steps, .. } => {
                steps.iter().any(|step| step.field.bytes().end as u64 >= SLOW_OFFSET_BYTES_MIN)
            }
            Op::Copy { remove_source, .. } | Op::CopyToSpace { remove_source, .. } => !remove_source,
            Op::Collection { op, .. } => {
                op.is_slow(if let CollectionOp::HyperLogLog(_) = op { self.listed_keys() as u64 } else { 0 })
            }
            Op::Rebuild { ops, .. } => ops.iter().any(Op::is_slow),
            Op::InSpace { op, .. } | Op::UnderRules { op, .. } => op.is_slow(),
            Op::Transaction { then, otherwise, .. } => then.iter().chain(otherwise).any(Op::is_slow),
            Op::Put { .. } | Op::PutMany { .. } | Op::PutManyUntil { .. } | Op::Delete { .. } | Op::Take { .. } => {
                false
            }
            Op::Increment { .. } | Op::IncrementDecimal { .. } | Op::Append { .. } | Op::Publish { .. } => false,
            Op::SetDeadline { .. }
            | Op::ExpireIn { .. }
            | Op::Get { .. }
            | Op::GetElements { .. }
            | Op::GetLength { .. }
            | Op::GetRange { .. }
            | Op::Clock => false,
            Op::SetMemoryLimit { .. } | Op::SetSetting { .. } | Op::Evict { .. } => false,
        }
    }

    /// Replaces each TTL of the op, in milliseconds, by what `change` returns for it. Returns
    /// whether it has any.
    pub(crate) fn change_ttls(&mut self, change: &mut dyn FnMut(u64) -> u64) -> bool {
        let mut change_expiry = |expiry: &mut Expiry| {
            let Expiry::In(after_ms) = expiry else { return false };
            *after_ms = change(*after_ms);
            true
        };
        match self {
            Op::Put { deadline, .. } | Op::PutManyUntil { deadline, .. } => change_expiry(deadline),
            Op::Collection { op, .. } => op.expiry_mut().is_some_and(change_expiry),
            Op::ExpireIn { after_ms: after_ms @ 1.., .. } => {
                *after_ms = i64::try_from(change(after_ms.unsigned_abs())).unwrap_or(i64::MAX);
                true
            }
            Op::InSpace { op, .. } | Op::UnderRules { op, .. } => op.change_ttls(change),
            Op::Transaction { then, otherwise, .. } => {
                then.iter_mut().chain(otherwise).fold(false, |has_any, op| op.change_ttls(change) | has_any)
            }
            Op::Part { ops, .. } | Op::Rebuild { ops, .. } => {
                ops.iter_mut().fold(false, |has_any, op| op.change_ttls(change) | has_any)
            }
            Op::PutMany { .. } | Op::Delete { .. } | Op::Take { .. } | Op::DeleteRange { .. } => false,
            Op::SetDeadline { .. } | Op::Publish { .. } | Op::Evict { .. } => false,
            Op::Increment { .. } | Op::IncrementDecimal { .. } | Op::Append { .. } | Op::SetRange { .. } => false,
            Op::ChangeBits { .. } | Op::CombineBits { .. } | Op::Copy { .. } | Op::CopyToSpace { .. } => false,
            Op::Get { .. } | Op::GetElements { .. } | Op::GetLength { .. } | Op::GetRange { .. } => false,
            Op::Scan { .. } | Op::Clock => false,
            Op::Clear | Op::ClearAll | Op::SwapSpaces { .. } | Op::SetMemoryLimit { .. } => false,
            Op::SetSetting { .. } | Op::ExpireIn { after_ms: ..=0, .. } => false,
        }
    }

    /// Makes the idle times that the op starts in consumer groups begin later, by the milliseconds
    /// that `delay` returns. It delivers and claims the same entries as before, if it is applied at
    /// `clock_ms`. Returns whether it starts any.
    pub(crate) fn postpone_deliveries(&mut self, clock_ms: u64, delay: &mut dyn FnMut() -> u64) -> bool {
        match self {
            Op::Collection { op: CollectionOp::Stream { op: StreamOp::Group { op, .. }, at_ms }, .. } => {
                let Some(threshold_ms) = op.idle_threshold_mut() else { return false };
                let delay_ms = delay();
                *at_ms = Some(at_ms.unwrap_or(clock_ms).saturating_add(delay_ms));
                if let Some(threshold_ms @ 1..) = threshold_ms {
                    *threshold_ms = threshold_ms.saturating_add(delay_ms);
                }
                true
            }
            Op::InSpace { op, .. } | Op::UnderRules { op, .. } => op.postpone_deliveries(clock_ms, delay),
            Op::Transaction { then, otherwise, .. } => then
                .iter_mut()
                .chain(otherwise)
                .fold(false, |has_any, op| op.postpone_deliveries(clock_ms, delay) | has_any),
            Op::Part { ops, .. } => {
                ops.iter_mut().fold(false, |has_any, op| op.postpone_deliveries(clock_ms, delay) | has_any)
            }
            _ => false,
        }
    }

    /// Rewrites an op that has changed something at `clock_ms`, with this outcome, so that it does
    /// the same to the same keys at a later time, and with longer TTLs: it sets expiry times
    /// without comparing them, and streams see the earlier time. Returns whether the op has
    /// changed.
    pub(crate) fn pin(&mut self, outcome: &Outcome, clock_ms: u64) -> bool {
        match self {
            Op::ExpireIn { condition, .. } | Op::SetDeadline { condition, .. } => {
                std::mem::take(condition) != ExpiryCondition::Always
            }
            Op::Collection { op, .. } => op.pin(outcome, clock_ms),
            Op::InSpace { op, .. } => op.pin(outcome, clock_ms),
            _ => false,
        }
    }
}
