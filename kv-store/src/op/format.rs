//! The encoding of an op. `decode.rs` reads it, and each type encodes its own ops.
//!
//! ```text
//! op               := version:u8 (2)  body
//! body             := tag:u8  fields
//!
//! Put              := tag 1   flags:u8  bytes(key)  bytes(value)  [deadline:varint]  [bytes(value) | version]
//!                       flags: bits 0-2 condition: Always, IfAbsent, IfPresent, IfValue, IfVersion
//!                              bits 3-4 deadline: None, Keep, At, In    bit 5 want previous
//! Delete           := tag 2   count:varint  count x bytes(key)
//! Increment        := tag 3   bytes(key)  by:signed
//! Append           := tag 4   bytes(key)  bytes(value)
//! PutMany          := tag 5   condition:u8 (Always, IfNonePresent, IfAllPresent)  many(bytes(key) bytes(value))
//! Clear            := tag 6
//! Take             := tag 7   bytes(key)
//! DeleteRange      := tag 8   flags:u8  bytes(from)  [bytes(to)]                 flags: bit 0 has an end
//! IncrementDecimal := tag 9   bytes(key)  mantissa:signed  scale:u8
//! SetRange         := tag 10  bytes(key)  offset:varint  bytes(value)
//! SetDeadline      := tag 11  flags:u8  bytes(key)  [deadline:varint]
//!                       flags: bits 0-2 condition: Always, IfNone, IfAny, IfLater, IfEarlier, IfAnyAndEarlier
//!                              bit 3 has a deadline    bit 4 want value
//! Copy             := tag 12  flags:u8  bytes(from)  bytes(to)                   flags: bit 0 if absent, bit 1 remove source
//! Get              := tag 13  bytes(key)
//! Scan             := tag 14  flags:u8  bytes(from)  [bytes(to)]  limit:varint   flags: bit 0 has an end
//! SetMemoryLimit   := tag 15  flags:u8  [bytes:varint]                           flags: bit 0 has a limit
//! Transaction      := tag 16  failure:u8  many(compare)  many(body)  many(body)
//!                       failure: Undo, GoOn, GoOnWithinLimits, UndoWithoutMemoryLimit, Strict,
//!                                StrictOnParts
//! GetRange         := tag 17  bytes(key)  first:signed  last:signed
//! ExpireIn         := tag 18  flags:u8  bytes(key)  after:signed                 flags: as for SetDeadline, without bit 3
//! Clock            := tag 19
//! SetSetting       := tag 20  flags:u8  bytes(name)  [bytes(value)]              flags: bit 0 has a value, bit 1 is a rule
//! UnderRules       := tag 21  rules:varint  body
//! InSpace          := tag 22  space:varint  body
//! ClearAll         := tag 23
//! SwapSpaces       := tag 24  a:varint  b:varint
//! CopyToSpace      := tag 25  flags:u8  bytes(from)  bytes(to)  space:varint     flags: as for Copy
//! PutManyUntil     := tag 26  flags:u8  many(bytes(key) bytes(value))  [deadline:varint]
//!                       flags: bits 0-1 condition, as for PutMany    bits 3-4 deadline, as for Put
//! ChangeBits       := tag 27  bytes(key)  many(step)
//! CombineBits      := tag 28  operator:u8 (as in `BitOperator`)  bytes(key)  many(bytes(source))
//! Collection       := tag 29  bytes(key)  kind:u8  op, as `collection.rs` has it
//! Publish          := tag 30  is sharded:u8  bytes(channel)  bytes(text)
//! Evict            := tag 31  count:varint  count x (bytes(key)  version)
//! Part             := tag 32  is last:u8  number:varint  many(body)
//! GetElements      := tag 33  bytes(key)
//! Rebuild          := tag 34  flags:u8  bytes(key)  many(body)
//!                       flags: bits 0-1 origin: Restore, Sort, GeoSearch, GeoRadius    bit 2 if absent
//! GetLength        := tag 35  kind:u8 (as in `Kind`)  bytes(key)
//!
//! step             := flags:u8  bits:u8  offset:varint  [number:signed]
//!                       flags: bits 0-1 change: None, Set, Add    bits 2-3 overflow: Wrap, Saturate, Fail
//!                              bit 4 is signed
//!
//! compare          := target:u8 (Value, Version, Created, Present, Range, VersionIn)
//!                     relation:u8 (Equal, NotEqual, Less, Greater)  bytes(key)
//!                     [bytes(value) | version | created:varint | nothing | range | space:varint version]
//! range            := flags:u8  [bytes(to)]  sum:32                              flags: bit 0 has an end
//! version          := index:varint  op:varint
//! many(x)          := count:varint  count x x
//! bytes(x)         := length:varint  x
//! ```
//!
//! Names in parentheses are numbered from 0. Numbers are encoded as in `wire.rs`, so every op has
//! exactly one encoding. A replica that cannot decode an op must treat it as invalid, like all
//! others. So new forms belong to a new feature level (`level.rs`).

use kv_wal::Index;

use super::Op;
use super::condition::{Compare, Target};
use crate::base::expiry::Expiry;
use crate::base::limits::{FORMAT_VERSION, OP_BYTES_MAX, OP_KEYS_MAX, OpError, TRANSACTION_OPS_MAX};
use crate::base::space::Space;
use crate::base::wire::{Counter, Sink};
use crate::types::string::bit_field::{BitStep, FieldChange};
use crate::types::string::put::Condition;

pub(super) const TAG_PUT: u8 = 1;
pub(super) const TAG_DELETE: u8 = 2;
pub(super) const TAG_INCREMENT: u8 = 3;
pub(super) const TAG_APPEND: u8 = 4;
pub(super) const TAG_PUT_MANY: u8 = 5;
pub(super) const TAG_CLEAR: u8 = 6;
pub(super) const TAG_TAKE: u8 = 7;
pub(super) const TAG_DELETE_RANGE: u8 = 8;
pub(super) const TAG_INCREMENT_DECIMAL: u8 = 9;
pub(super) const TAG_SET_RANGE: u8 = 10;
pub(super) const TAG_SET_EXPIRY: u8 = 11;
pub(super) const TAG_COPY: u8 = 12;
pub(super) const TAG_GET: u8 = 13;
pub(super) const TAG_SCAN: u8 = 14;
pub(super) const TAG_SET_MEMORY_LIMIT: u8 = 15;
pub(super) const TAG_TRANSACTION: u8 = 16;
pub(super) const TAG_GET_RANGE: u8 = 17;
pub(super) const TAG_EXPIRE_IN: u8 = 18;
pub(super) const TAG_CLOCK: u8 = 19;
pub(super) const TAG_SET_SETTING: u8 = 20;
pub(super) const TAG_UNDER_RULES: u8 = 21;
pub(super) const TAG_IN_SPACE: u8 = 22;
pub(super) const TAG_CLEAR_ALL: u8 = 23;
pub(super) const TAG_SWAP_SPACES: u8 = 24;
pub(super) const TAG_COPY_TO_SPACE: u8 = 25;
pub(super) const TAG_PUT_MANY_UNTIL: u8 = 26;
pub(super) const TAG_CHANGE_BITS: u8 = 27;
pub(super) const TAG_COMBINE_BITS: u8 = 28;
pub(super) const TAG_COLLECTION: u8 = 29;
pub(super) const TAG_PUBLISH: u8 = 30;
pub(super) const TAG_EVICT: u8 = 31;
pub(super) const TAG_PART: u8 = 32;
pub(super) const TAG_GET_ELEMENTS: u8 = 33;
pub(super) const TAG_REBUILD: u8 = 34;
pub(super) const TAG_GET_LENGTH: u8 = 35;

/// The bits of `Put` that say what it does to the expiry time, and their value for `Expiry::In`.
pub(super) const EXPIRY_BITS: u8 = 0b11 << 3;
pub(super) const EXPIRY_IN: u8 = 3 << 3;

/// Most bytes that [`write_under`] adds to an op.
pub const UNDER_RULES_BYTES_MAX: usize = 11;

/// Appends what [`Op::encode_under`] returns.
pub fn write_under(rules: Index, encoded: &[u8], out: &mut Vec<u8>) {
    out.extend([FORMAT_VERSION, TAG_UNDER_RULES]);
    out.varint(rules.get());
    out.extend_from_slice(encoded.get(1..).unwrap_or_default());
}

impl Op<'_> {
    /// Encodes the op as the bytes that replicas apply.
    ///
    /// # Errors
    ///
    /// The op exceeds a limit, or a transaction contains an op that it must not contain.
    pub fn encode(&self) -> Result<Vec<u8>, OpError> {
        self.check_limits()?;
        let mut count = Counter::default();
        self.write(&mut count);
        let bytes = 1 + count.0;
        if bytes > OP_BYTES_MAX {
            return Err(OpError::TooLong { bytes });
        }
        let mut out = Vec::with_capacity(bytes);
        out.push(FORMAT_VERSION);
        self.write(&mut out);
        Ok(out)
    }

    /// Encodes an [`Op::UnderRules`] of the bytes that [`Op::encode`] returned for another op. The
    /// result may be a little longer than [`OP_BYTES_MAX`]: then replicas refuse it as invalid.
    pub fn encode_under(rules: Index, encoded: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(encoded.len() + UNDER_RULES_BYTES_MAX);
        write_under(rules, encoded, &mut out);
        out
    }

    /// Encodes [`Op::in_space`] of the bytes that [`Op::encode`] returned for an op that is allowed
    /// there.
    pub(crate) fn encode_in(space: Space, encoded: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(encoded.len() + 6);
        out.push(FORMAT_VERSION);
        if space != Space::ZERO {
            out.push(TAG_IN_SPACE);
            write_space(&mut out, space);
        }
        out.extend_from_slice(encoded.get(1..).unwrap_or_default());
        out
    }

    /// Encodes the [`Op::Part`]s of the bytes that [`Op::encode`] returned for ops that are allowed
    /// there. Each part has ops of at most `bytes_max` together, or a single longer one.
    /// `bytes_max` counts up to 1 MiB.
    ///
    /// ```
    /// use kv_store::{Index, Op, Outcome, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.set_level(Store::LEVEL_MAX);
    /// let ops = [b"a", b"b"].map(|key| Op::Increment { key, by: 1 }.encode().unwrap());
    /// let parts = Op::encode_parts(&ops, 1);
    /// assert_eq!((store.apply(Index::new(1), 0, &parts[0]), store.len()), (Outcome::NotDone, 0));
    /// assert_eq!((store.apply(Index::new(2), 0, &parts[1]), store.len()), (Outcome::Done, 2));
    /// ```
    pub fn encode_parts(mut encoded: &[impl AsRef<[u8]>], bytes_max: usize) -> Vec<Vec<u8>> {
        // An op or a key takes at least a byte, so no part has too many.
        let bytes_max = bytes_max.min(OP_KEYS_MAX).min(TRANSACTION_OPS_MAX);
        let mut parts = Vec::new();
        while !encoded.is_empty() {
            let count = kv_wal::unstable::take_within(encoded.iter(), bytes_max, |op| op.as_ref().len()).count();
            let ops = encoded.split_off(..count).expect("they were counted");
            let mut out = vec![FORMAT_VERSION, TAG_PART, flag(0, encoded.is_empty())];
            out.number(parts.len() as u64).many(ops, |out, op| out.put(op.as_ref().get(1..).unwrap_or_default()));
            parts.push(out);
        }
        parts
    }

    pub(super) fn tag(&self) -> u8 {
        match self {
            Op::Put { .. } => TAG_PUT,
            Op::Delete { .. } => TAG_DELETE,
            Op::Increment { .. } => TAG_INCREMENT,
            Op::Append { .. } => TAG_APPEND,
            Op::PutMany { .. } => TAG_PUT_MANY,
            Op::Clear => TAG_CLEAR,
            Op::Take { .. } => TAG_TAKE,
            Op::DeleteRange { .. } => TAG_DELETE_RANGE,
            Op::IncrementDecimal { .. } => TAG_INCREMENT_DECIMAL,
            Op::SetRange { .. } => TAG_SET_RANGE,
            Op::SetDeadline { .. } => TAG_SET_EXPIRY,
            Op::ExpireIn { .. } => TAG_EXPIRE_IN,
            Op::Copy { .. } => TAG_COPY,
            Op::Get { .. } => TAG_GET,
            Op::GetRange { .. } => TAG_GET_RANGE,
            Op::Scan { .. } => TAG_SCAN,
            Op::Clock => TAG_CLOCK,
            Op::SetMemoryLimit { .. } => TAG_SET_MEMORY_LIMIT,
            Op::Transaction { .. } => TAG_TRANSACTION,
            Op::SetSetting { .. } => TAG_SET_SETTING,
            Op::UnderRules { .. } => TAG_UNDER_RULES,
            Op::InSpace { .. } => TAG_IN_SPACE,
            Op::ClearAll => TAG_CLEAR_ALL,
            Op::SwapSpaces { .. } => TAG_SWAP_SPACES,
            Op::CopyToSpace { .. } => TAG_COPY_TO_SPACE,
            Op::PutManyUntil { .. } => TAG_PUT_MANY_UNTIL,
            Op::ChangeBits { .. } => TAG_CHANGE_BITS,
            Op::CombineBits { .. } => TAG_COMBINE_BITS,
            Op::Collection { .. } => TAG_COLLECTION,
            Op::Publish { .. } => TAG_PUBLISH,
            Op::Evict { .. } => TAG_EVICT,
            Op::Part { .. } => TAG_PART,
            Op::GetElements { .. } => TAG_GET_ELEMENTS,
            Op::Rebuild { .. } => TAG_REBUILD,
            Op::GetLength { .. } => TAG_GET_LENGTH,
        }
    }

    /// Writes the tag and the fields.
    fn write<S: Sink>(&self, out: &mut S) {
        out.u8(self.tag());
        match self {
            Op::Put { key, value, condition, deadline, want_previous } => {
                write_put(out, key, value, *condition, *deadline, *want_previous);
            }
            Op::Delete { keys } => out.many(keys, |out, key| out.bytes(key)),
            Op::Evict { keys } => out.many(keys, |out, (key, version)| version.write(out.key(key))),
            Op::Take { key } | Op::Get { key } | Op::GetElements { key } => out.bytes(key),
            Op::GetLength { key, kind } => out.byte(*kind as u8).bytes(key),
            Op::Rebuild { key, origin, if_absent, ops } => {
                out.byte(*origin as u8 | flag(2, *if_absent)).key(key).many(ops, |out, op| op.write(out))
            }
            Op::DeleteRange { from, to } => write_range(out, from, *to),
            Op::Increment { key, by } => out.key(key).signed(*by),
            Op::IncrementDecimal { key, by } => by.write(out.key(key)),
            Op::Append { key, value } => out.key(key).bytes(value),
            Op::SetRange { key, offset, value } => out.key(key).number(*offset).bytes(value),
            Op::PutMany { pairs, condition } => write_pairs(out.byte(*condition as u8), pairs),
            Op::PutManyUntil { pairs, condition, deadline } => {
                write_pairs(out.byte(*condition as u8 | expiry_bits(*deadline)), pairs);
                write_expiry(out, *deadline);
            }
            Op::ChangeBits { key, steps } => out.key(key).many(steps, write_step),
            Op::Collection { key, op } => op.write(out.key(key)),
            Op::Publish { channel, text, is_sharded } => out.byte(flag(0, *is_sharded)).key(channel).bytes(text),
            Op::CombineBits { key, operator, sources } => {
                out.byte(*operator as u8).key(key).many(sources, |out, key| out.bytes(key));
            }
            Op::SetDeadline { key, deadline, condition, want_value } => {
                out.byte(*condition as u8 | flag(3, deadline.is_some()) | flag(4, *want_value)).bytes(key);
                deadline.iter().for_each(|deadline_ms| out.varint(*deadline_ms));
            }
            Op::ExpireIn { key, after_ms, condition, want_value } => {
                out.byte(*condition as u8 | flag(4, *want_value)).key(key).signed(*after_ms);
            }
            Op::Copy { from, to, if_absent, remove_source } => {
                out.byte(flag(0, *if_absent) | flag(1, *remove_source)).key(from).bytes(to);
            }
            Op::CopyToSpace { from, space, to, if_absent, remove_source } => {
                write_space(out.byte(flag(0, *if_absent) | flag(1, *remove_source)).key(from).key(to), *space);
            }
            Op::GetRange { key, first, last } => {
                out.key(key).signed(*first);
                out.signed(*last);
            }
            Op::Scan { from, to, limit } => {
                write_range(out, from, *to);
                out.varint(u64::from(*limit));
            }
            Op::Clock | Op::Clear | Op::ClearAll => {}
            Op::SwapSpaces { a, b } => [a, b].into_iter().for_each(|space| write_space(out, *space)),
            Op::InSpace { space, op } => op.write(out.number(space.get().into())),
            Op::SetMemoryLimit { bytes } => {
                out.u8(flag(0, bytes.is_some()));
                bytes.iter().for_each(|bytes| out.varint(*bytes));
            }
            Op::Transaction { conditions, then, otherwise, failure } => {
                out.byte(*failure as u8).many(conditions, |out, compare| write_compare(out, compare));
                out.many(then, |out, op| op.write(out));
                out.many(otherwise, |out, op| op.write(out));
            }
            Op::SetSetting { name, value, is_rule } => {
                out.byte(flag(0, value.is_some()) | flag(1, *is_rule)).bytes(name);
                value.iter().for_each(|value| out.bytes(value));
            }
            Op::UnderRules { rules, op } => op.write(out.number(rules.get())),
            Op::Part { number, is_last, ops } => {
                out.byte(flag(0, *is_last)).number((*number).into()).many(ops, |out, op| op.write(out));
            }
        }
    }
}

fn flag(bit: u8, is_set: bool) -> u8 {
    u8::from(is_set) << bit
}

fn write_space(out: &mut impl Sink, space: Space) {
    out.varint(space.get().into());
}

fn write_pairs(out: &mut impl Sink, pairs: &[(&[u8], &[u8])]) {
    out.many(pairs, |out, (key, value)| out.key(key).bytes(value));
}

fn write_step(out: &mut impl Sink, step: &BitStep) {
    let (change, number) = match step.change {
        FieldChange::None => (0, None),
        FieldChange::Set(number) => (1, Some(number)),
        FieldChange::Add(number) => (2, Some(number)),
    };
    out.u8(change | (step.overflow as u8) << 2 | flag(4, step.field.is_signed));
    out.byte(step.field.bits).varint(step.field.offset.into());
    number.into_iter().for_each(|number| out.signed(number));
}

fn expiry_bits(deadline: Expiry) -> u8 {
    match deadline {
        Expiry::None => 0,
        Expiry::Keep => 1 << 3,
        Expiry::At(_) => 2 << 3,
        Expiry::In(_) => EXPIRY_IN,
    }
}

fn write_expiry(out: &mut impl Sink, deadline: Expiry) {
    if let Expiry::At(ms) | Expiry::In(ms) = deadline {
        out.varint(ms);
    }
}

fn write_put(
    out: &mut impl Sink,
    key: &[u8],
    value: &[u8],
    condition: Condition<'_>,
    deadline: Expiry,
    want_previous: bool,
) {
    let condition_bits = match condition {
        Condition::Always => 0,
        Condition::IfAbsent => 1,
        Condition::IfPresent => 2,
        Condition::IfValue(_) => 3,
        Condition::IfVersion(_) => 4,
    };
    out.byte(condition_bits | expiry_bits(deadline) | flag(5, want_previous)).key(key).bytes(value);
    write_expiry(out, deadline);
    match condition {
        Condition::IfValue(value) => out.bytes(value),
        Condition::IfVersion(version) => version.write(out),
        Condition::Always | Condition::IfAbsent | Condition::IfPresent => {}
    }
}

fn write_range(out: &mut impl Sink, from: &[u8], to: Option<&[u8]>) {
    out.byte(flag(0, to.is_some())).bytes(from);
    to.iter().for_each(|to| out.bytes(to));
}

fn write_compare(out: &mut impl Sink, compare: &Compare<'_>) {
    out.u8(match compare.target {
        Target::Value(_) => 0,
        Target::Version(_) => 1,
        Target::Created(_) => 2,
        Target::Present => 3,
        Target::Range { .. } => 4,
        Target::VersionIn(..) => 5,
    });
    out.byte(compare.relation as u8).bytes(compare.key);
    match compare.target {
        Target::Value(value) => out.bytes(value),
        Target::Version(version) => version.write(out),
        Target::Created(index) => out.varint(index.get()),
        Target::Present => {}
        Target::VersionIn(space, version) => version.write(out.number(space.get().into())),
        Target::Range { to, sum } => {
            out.u8(flag(0, to.is_some()));
            to.iter().for_each(|to| out.bytes(to));
            out.put(&sum.to_bytes());
        }
    }
}
