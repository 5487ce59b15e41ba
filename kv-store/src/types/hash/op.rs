//! The ops of hashes.
//!
//! ```text
//! Set              := 0  if absent:u8  many(bytes(field)  bytes(value))
//! Remove           := 1  many(bytes(field))
//! Increment        := 2  bytes(field)  by:signed
//! IncrementDecimal := 3  bytes(field)  mantissa:signed  scale:u8
//! Expire           := 4  condition:u8  deadline  many(bytes(field))
//! Take             := 5  many(bytes(field))
//! SetUntil         := 6  optional(key is present:u8)  condition:u8  deadline  many(bytes(field)  bytes(value))
//! GetUntil         := 7  deadline  many(bytes(field))
//! deadline         := 0 (none) | 1 (keep) | 2 at:varint | 3 in:varint
//! ```

use std::collections::BTreeSet;

use super::HashRef;
use super::editor::HashEditor;
use crate::base::decimal::Decimal;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::fields::{Fields, Source};
use crate::base::limits::OpError;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::outcome::Outcome;
use crate::types::shared::copies_for_outcome;
use crate::types::string::numbers::{add_decimal, add_integer};
use crate::types::string::put::PutManyCondition;

/// A change of a hash. See [`HashRef`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashOp<'a> {
    /// Sets fields, without expiry times (Redis: HSET, HSETNX). Outcome `Count`: the number of new
    /// ones.
    Set {
        /// The fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Whether present fields keep their values.
        if_absent: bool,
    },
    /// Removes fields (Redis: HDEL). Outcome `Count`: the number that were present.
    Remove {
        /// The fields.
        fields: Vec<&'a [u8]>,
    },
    /// Like [`Op::Increment`](crate::Op::Increment), for a field (Redis: HINCRBY).
    Increment {
        /// The field.
        field: &'a [u8],
        /// The number to add.
        by: i64,
    },
    /// Like [`Op::IncrementDecimal`](crate::Op::IncrementDecimal), for a field (Redis:
    /// HINCRBYFLOAT).
    IncrementDecimal {
        /// The field.
        field: &'a [u8],
        /// The number to add.
        by: Decimal,
    },
    /// Sets or removes the expiry times of fields (Redis: HEXPIRE, HPERSIST). Outcome `Integers`,
    /// with a code for each field: -2 if it is absent, 0 if the condition does not hold, 1 if it
    /// has the expiry time now, and 2 if it was removed because that has passed.
    Expire {
        /// The fields.
        fields: Vec<&'a [u8]>,
        /// Their expiry time.
        deadline: Expiry,
        /// What the present expiry time of a field must be like.
        condition: ExpiryCondition,
    },
    /// Removes fields and returns their values (Redis: HGETDEL). Outcome `Popped`, whose elements
    /// are each removed field followed by its value, in the order in which the op first names
    /// them; or `TooLarge` if they do not fit. Since [level 5](crate::Op#levels).
    Take {
        /// The fields.
        fields: Vec<&'a [u8]>,
    },
    /// Sets all fields with an expiry time, or none (Redis: HSETEX). Outcome `Done` or `NotDone`.
    /// Since [level 5](crate::Op#levels).
    SetUntil {
        /// The fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Their expiry time.
        deadline: Expiry,
        /// Which of them must be present.
        condition: PutManyCondition,
        /// Whether the key must be present, or absent.
        if_key_present: Option<bool>,
    },
    /// Returns the values of fields, and sets or removes their expiry times (Redis: HGETEX). The
    /// outcome is as for `Take`, but a field that stays is there each time it is named. Since
    /// [level 5](crate::Op#levels).
    GetUntil {
        /// The fields.
        fields: Vec<&'a [u8]>,
        /// Their expiry time.
        deadline: Expiry,
    },
}

impl<'a> HashOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            HashOp::Set { fields, if_absent } => {
                out.u8(0).u8((*if_absent).into()).many(fields, |out, (field, value)| out.value(field).value(value))
            }
            HashOp::Remove { fields } => out.u8(1).many(fields, |out, field| out.value(field)),
            HashOp::Increment { field, by } => out.u8(2).value(field).signed(*by),
            HashOp::IncrementDecimal { field, by } => out.u8(3).value(field).raw(|out| by.write(out)),
            HashOp::Expire { fields, deadline, condition } => {
                out.u8(4).u8(*condition as u8).expiry(*deadline).many(fields, |out, field| out.value(field))
            }
            HashOp::SetUntil { fields, deadline, condition, if_key_present } => {
                out.u8(6).optional(if_key_present.map(u8::from), Fields::u8).u8(*condition as u8).expiry(*deadline);
                out.many(fields, |out, (field, value)| out.value(field).value(value))
            }
            HashOp::GetUntil { fields, deadline } => {
                out.u8(7).expiry(*deadline).many(fields, |out, field| out.value(field))
            }
            HashOp::Take { fields } => out.u8(5).many(fields, |out, field| out.value(field)),
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => HashOp::Set { if_absent: from.flag()?, fields: from.many(|from| Ok((from.value()?, from.value()?)))? },
            1 => HashOp::Remove { fields: from.many(|from| from.value())? },
            2 => HashOp::Increment { field: from.value()?, by: from.signed()? },
            3 => HashOp::IncrementDecimal {
                field: from.value()?,
                by: Decimal::read(from.reader).ok_or(OpError::Malformed)?,
            },
            4 => HashOp::Expire {
                condition: from.one_of(&ExpiryCondition::ALL)?,
                deadline: from.expiry()?,
                fields: from.many(|from| from.value())?,
            },
            5 => HashOp::Take { fields: from.many(|from| from.value())? },
            6 => HashOp::SetUntil {
                if_key_present: from.optional(Source::flag)?,
                condition: from.one_of(&PutManyCondition::ALL)?,
                deadline: from.expiry()?,
                fields: from.many(|from| Ok((from.value()?, from.value()?)))?,
            },
            7 => HashOp::GetUntil { deadline: from.expiry()?, fields: from.many(|from| from.value())? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    /// The expiry that the op gives to fields, if it gives any.
    pub(crate) fn expiry_mut(&mut self) -> Option<&mut Expiry> {
        match self {
            HashOp::Expire { deadline, .. } | HashOp::SetUntil { deadline, .. } | HashOp::GetUntil { deadline, .. } => {
                Some(deadline)
            }
            HashOp::Set { .. }
            | HashOp::Remove { .. }
            | HashOp::Increment { .. }
            | HashOp::IncrementDecimal { .. }
            | HashOp::Take { .. } => None,
        }
    }

    pub(crate) fn has_fixed_expiry(&self) -> bool {
        matches!(
            self,
            HashOp::Expire { deadline: Expiry::At(_), .. }
                | HashOp::SetUntil { deadline: Expiry::At(_), .. }
                | HashOp::GetUntil { deadline: Expiry::At(_), .. }
        )
    }

    /// Keeps only the fields whose condition has held, and drops it. See [`Op::pin`].
    pub(crate) fn pin(&mut self, outcome: &Outcome) -> bool {
        if let HashOp::SetUntil { condition, if_key_present, .. } = self {
            return (std::mem::take(condition), if_key_present.take()) != Default::default();
        }
        let (HashOp::Expire { fields, condition, .. }, Outcome::Integers(codes)) = (self, outcome) else {
            return false;
        };
        let mut codes = codes.iter();
        fields.retain(|_| matches!(codes.next(), Some(Some(1 | 2))));
        *condition = ExpiryCondition::Always;
        true
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            HashOp::Set { .. } => "HSET",
            HashOp::Remove { .. } => "HDEL",
            HashOp::Take { .. } => "HGETDEL",
            HashOp::SetUntil { .. } => "HSETEX",
            HashOp::GetUntil { .. } => "HGETEX",
            HashOp::Expire { .. } => "HEXPIRE",
            HashOp::Increment { .. } | HashOp::IncrementDecimal { .. } => "HINCRBY",
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            HashOp::Set { .. }
            | HashOp::Remove { .. }
            | HashOp::Increment { .. }
            | HashOp::IncrementDecimal { .. }
            | HashOp::Expire { .. } => 4,
            HashOp::Take { .. } | HashOp::SetUntil { .. } | HashOp::GetUntil { .. } => 5,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match self {
            HashOp::Set { fields, if_absent } => {
                allow_fields(entry, key, fields)?;
                entry.edit_hash(key, &["hset"], |hash| Outcome::Count(hash.set_all(fields, *if_absent)))
            }
            HashOp::Remove { fields } => entry.edit_hash(key, &["hdel"], |hash| {
                Outcome::Count(fields.iter().filter(|field| hash.remove(field)).count() as u64)
            }),
            HashOp::SetUntil { fields, deadline, condition, if_key_present } => {
                let stored = entry.live(key);
                let hash = HashRef::of(stored)?;
                let holds = condition.holds(fields.iter().map(|(field, _)| hash.get(field).is_some()));
                if !holds || if_key_present.is_some_and(|is_present| is_present != stored.is_some()) {
                    return Ok(Outcome::NotDone);
                }
                allow_fields(entry, key, fields)?;
                entry.edit_hash(key, &[], |hash| hash.set_until(fields, *deadline)).map(|()| Outcome::Done)
            }
            HashOp::GetUntil { fields, deadline } => get_until(entry, key, fields, *deadline),
            HashOp::Take { fields } => entry.edit_hash(key, &["hdel"], |hash| take(hash, fields)),
            HashOp::Expire { fields, deadline, condition } => {
                let notices: Notices = if *deadline == Expiry::None { &["hpersist"] } else { &["hexpire"] };
                entry.edit_hash(key, notices, |hash| {
                    Outcome::Integers(
                        fields.iter().map(|field| Some(hash.expire(field, *deadline, *condition))).collect(),
                    )
                })
            }
            HashOp::Increment { field, by } => {
                write_number(entry, key, field, &["hincrby"], |old| add_integer(old, *by)).map(Outcome::Integer)
            }
            HashOp::IncrementDecimal { field, by } => {
                let level = entry.level();
                write_number(entry, key, field, &["hincrbyfloat"], |old| add_decimal(old, *by, level))
                    .map(Outcome::Decimal)
            }
        }
    }
}

/// Replaces a field by the number that `add` makes of its value. Its expiry time stays.
fn write_number<N: ToString>(
    entry: &mut Applying<'_>,
    key: &[u8],
    field: &[u8],
    notices: Notices,
    add: impl FnOnce(Option<&[u8]>) -> Result<N, Outcome>,
) -> Result<N, Outcome> {
    let before = HashRef::of(entry.live(key))?.get_with_expiry(field);
    let sum = add(before.map(|(old, _)| old))?;
    let text = sum.to_string();
    if before.is_none_or(|(old, _)| text.len() > old.len()) {
        entry.allow_growth(key, [field.len() + text.len()])?;
    }
    let deadline_ms = before.and_then(|(_, deadline_ms)| deadline_ms);
    entry.edit_hash(key, notices, |hash| hash.put(field, text.as_bytes(), deadline_ms))?;
    Ok(sum)
}

/// Copies before it removes, so that nothing has changed if the outcome is too large.
fn take(hash: &mut HashEditor<'_>, fields: &[&[u8]]) -> Outcome {
    let seen = hash.seen();
    let mut named = BTreeSet::new();
    let present = fields.iter().filter_map(|&field| Some([field, seen.get(field)?]));
    let distinct = present.filter(|[field, _]| named.insert(*field));
    let Some(elements) = copies_for_outcome(distinct.flatten()) else { return Outcome::TooLarge };
    for field in elements.iter().step_by(2) {
        hash.remove(field);
    }
    Outcome::Popped { key: 0, elements, scores: Vec::new() }
}

/// At the memory limit, fields may still get values that are no longer.
fn allow_fields(entry: &Applying<'_>, key: &[u8], fields: &[(&[u8], &[u8])]) -> Result<(), Outcome> {
    let sizes = fields.iter().map(|(field, value)| field.len() + value.len());
    entry.allow_growth(key, sizes).or_else(|full| {
        let hash = HashRef::of(entry.live(key))?;
        let fits = |(field, new): &(&[u8], &[u8])| hash.get(field).is_some_and(|old| new.len() <= old.len());
        if fields.iter().all(fits) { Ok(()) } else { Err(full) }
    })
}

fn get_until(entry: &mut Applying<'_>, key: &[u8], fields: &[&[u8]], deadline: Expiry) -> Result<Outcome, Outcome> {
    let (notices, condition): (Notices, _) = match deadline {
        Expiry::At(at_ms) if at_ms <= entry.clock_ms() => {
            return entry.edit_hash(key, &["hdel"], |hash| take(hash, fields));
        }
        Expiry::None => (&["hpersist"], ExpiryCondition::IfAny),
        _ => (&["hexpire"], ExpiryCondition::Always),
    };
    entry.edit_hash(key, notices, |hash| {
        let seen = hash.seen();
        let present = fields.iter().filter_map(|&field| Some([field, seen.get(field)?]));
        let Some(elements) = copies_for_outcome(present.flatten()) else { return Outcome::TooLarge };
        fields.iter().for_each(|field| _ = hash.expire(field, deadline, condition));
        Outcome::Popped { key: 0, elements, scores: Vec::new() }
    })
}
