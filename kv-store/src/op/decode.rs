//! Decodes ops, as `format.rs` describes them.

use kv_wal::Index;

use super::Op;
use super::collection::CollectionOp;
use super::condition::{Compare, Failure, Origin, Relation, Target};
use super::format::*;
use super::limits::check_ranges;
use crate::base::decimal::Decimal;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::fields::{Source, read_bytes, read_key, read_many, read_value, some};
use crate::base::kind::Kind;
use crate::base::limits::{self, FORMAT_VERSION, OP_BYTES_MAX, OpError};
use crate::base::space::Space;
use crate::base::version::Version;
use crate::base::wire::Reader;
use crate::storage::digest::Sum;
use crate::types::string::bit_field::{BitField, BitOperator, BitStep, FieldChange, FieldOverflow};
use crate::types::string::put::{Condition, PutManyCondition};

impl<'a> Op<'a> {
    /// Decodes an op. It borrows its keys and values from `bytes`.
    ///
    /// # Errors
    ///
    /// The bytes are not exactly one op within the limits, in a format that this release knows.
    pub fn decode(bytes: &'a [u8]) -> Result<Op<'a>, OpError> {
        if bytes.len() > OP_BYTES_MAX {
            return Err(OpError::TooLong { bytes: bytes.len() });
        }
        let mut reader = Reader::new(bytes);
        let version = reader.u8().ok_or(OpError::Malformed)?;
        if version != FORMAT_VERSION {
            return Err(OpError::UnknownVersion { found: version });
        }
        let op = match reader.u8().ok_or(OpError::Malformed)? {
            TAG_UNDER_RULES => {
                let rules = Index::new(some(reader.varint())?);
                let tag = some(reader.u8())?;
                Op::UnderRules { rules, op: Box::new(read_whole(&mut reader, tag)?) }
            }
            tag => read_whole(&mut reader, tag)?,
        };
        match reader.remaining() {
            0 => Ok(op),
            bytes => Err(OpError::Trailing { bytes }),
        }
    }
}

/// Reads the fields of any op but `UnderRules`.
fn read_whole<'a>(reader: &mut Reader<'a>, tag: u8) -> Result<Op<'a>, OpError> {
    match tag {
        TAG_SET_MEMORY_LIMIT => read_set_memory_limit(reader),
        TAG_TRANSACTION => read_transaction(reader),
        TAG_SET_SETTING => read_set_setting(reader),
        TAG_PART => read_part(reader),
        tag => read_simple(reader, tag),
    }
}

/// Reads the fields of an op of a kind that is allowed in a transaction.
fn read_simple<'a>(reader: &mut Reader<'a>, tag: u8) -> Result<Op<'a>, OpError> {
    Ok(match tag {
        TAG_PUT => read_put(reader)?,
        TAG_DELETE => Op::Delete { keys: read_many(reader, limits::check_key_count, read_key)? },
        TAG_EVICT => {
            let read = |reader: &mut Reader<'a>| Ok((read_key(reader)?, some(Version::read(reader))?));
            Op::Evict { keys: read_many(reader, limits::check_key_count, read)? }
        }
        TAG_TAKE => Op::Take { key: read_key(reader)? },
        TAG_DELETE_RANGE => {
            let (from, to) = read_range(reader)?;
            Op::DeleteRange { from, to }
        }
        TAG_INCREMENT => Op::Increment { key: read_key(reader)?, by: some(reader.signed())? },
        TAG_INCREMENT_DECIMAL => Op::IncrementDecimal { key: read_key(reader)?, by: some(Decimal::read(reader))? },
        TAG_APPEND => Op::Append { key: read_key(reader)?, value: read_value(reader)? },
        TAG_SET_RANGE => {
            Op::SetRange { key: read_key(reader)?, offset: some(reader.varint())?, value: read_value(reader)? }
        }
        TAG_PUT_MANY => {
            let condition = put_many_condition(read_flags(reader, 0b11)?)?;
            Op::PutMany { pairs: read_pairs(reader)?, condition }
        }
        TAG_PUT_MANY_UNTIL => {
            let flags = read_flags(reader, 0b11 | EXPIRY_BITS)?;
            let condition = put_many_condition(flags)?;
            let pairs = read_pairs(reader)?;
            Op::PutManyUntil { pairs, condition, deadline: read_expiry(reader, flags)? }
        }
        TAG_CHANGE_BITS => {
            Op::ChangeBits { key: read_key(reader)?, steps: read_many(reader, limits::check_key_count, read_step)? }
        }
        TAG_COMBINE_BITS => read_combine_bits(reader)?,
        TAG_COLLECTION => Op::Collection { key: read_key(reader)?, op: CollectionOp::read(&mut Source::new(reader))? },
        TAG_PUBLISH => {
            let is_sharded = read_flags(reader, 1)? != 0;
            Op::Publish { channel: read_key(reader)?, text: read_value(reader)?, is_sharded }
        }
        TAG_SET_EXPIRY => read_set_expiry(reader)?,
        TAG_COPY | TAG_COPY_TO_SPACE => read_copy(reader, tag)?,
        TAG_GET_ELEMENTS => Op::GetElements { key: read_key(reader)? },
        TAG_GET_LENGTH => Op::GetLength { kind: some(reader.u8().and_then(Kind::of_byte))?, key: read_key(reader)? },
        TAG_REBUILD => read_rebuild(reader)?,
        TAG_GET => Op::Get { key: read_key(reader)? },
        TAG_GET_RANGE => {
            Op::GetRange { key: read_key(reader)?, first: some(reader.signed())?, last: some(reader.signed())? }
        }
        TAG_SCAN => {
            let (from, to) = read_range(reader)?;
            Op::Scan { from, to, limit: some(reader.varint_u32())? }
        }
        TAG_EXPIRE_IN => {
            let flags = read_flags(reader, 0b0001_0111)?;
            let condition = expiry_condition(flags)?;
            let key = read_key(reader)?;
            let after_ms = some(reader.signed())?;
            Op::ExpireIn { key, after_ms, condition, want_value: flags >> 4 != 0 }
        }
        TAG_CLOCK => Op::Clock,
        TAG_CLEAR => Op::Clear,
        TAG_CLEAR_ALL => Op::ClearAll,
        TAG_SWAP_SPACES => Op::SwapSpaces { a: read_space(reader)?, b: read_space(reader)? },
        TAG_IN_SPACE => {
            let space = read_space(reader)?;
            let tag = some(reader.u8())?;
            if tag == TAG_IN_SPACE {
                return Err(OpError::NotInTransaction { tag });
            }
            Op::InSpace { space, op: Box::new(read_contained(reader, tag)?) }
        }
        found => return Err(OpError::UnknownTag { found }),
    })
}

fn read_put<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let flags = read_flags(reader, 0b0011_1111)?;
    let key = read_key(reader)?;
    let value = read_value(reader)?;
    let deadline = read_expiry(reader, flags)?;
    let condition = match flags & 0b111 {
        0 => Condition::Always,
        1 => Condition::IfAbsent,
        2 => Condition::IfPresent,
        3 => Condition::IfValue(read_value(reader)?),
        4 => Condition::IfVersion(some(Version::read(reader))?),
        _ => return Err(OpError::UnknownFlags { found: flags }),
    };
    Ok(Op::Put { key, value, condition, deadline, want_previous: flags >> 5 != 0 })
}

fn read_expiry(reader: &mut Reader<'_>, flags: u8) -> Result<Expiry, OpError> {
    Ok(match (flags & EXPIRY_BITS) >> 3 {
        0 => Expiry::None,
        1 => Expiry::Keep,
        2 => Expiry::At(some(reader.varint())?),
        _ => Expiry::In(some(reader.varint())?),
    })
}

fn put_many_condition(flags: u8) -> Result<PutManyCondition, OpError> {
    PutManyCondition::ALL.get(usize::from(flags & 0b11)).copied().ok_or(OpError::UnknownFlags { found: flags })
}

type Pairs<'a> = Vec<(&'a [u8], &'a [u8])>;

fn read_pairs<'a>(reader: &mut Reader<'a>) -> Result<Pairs<'a>, OpError> {
    read_many(reader, limits::check_key_count, |reader| Ok((read_key(reader)?, read_value(reader)?)))
}

fn read_step(reader: &mut Reader<'_>) -> Result<BitStep, OpError> {
    let flags = read_flags(reader, 0b1_1111)?;
    let bits = some(reader.u8())?;
    let offset = some(reader.varint_u32())?;
    let field = BitField { offset, bits, is_signed: flags >> 4 != 0 };
    field.check()?;
    let unknown = OpError::UnknownFlags { found: flags };
    let change = match flags & 0b11 {
        0 => FieldChange::None,
        1 => FieldChange::Set(some(reader.signed())?),
        2 => FieldChange::Add(some(reader.signed())?),
        _ => return Err(unknown),
    };
    let overflows = [FieldOverflow::Wrap, FieldOverflow::Saturate, FieldOverflow::Fail];
    Ok(BitStep { field, change, overflow: *overflows.get(usize::from(flags >> 2 & 0b11)).ok_or(unknown)? })
}

fn read_combine_bits<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let operator = BitOperator::ALL[usize::from(read_flags(reader, 0b111)?)];
    let key = read_key(reader)?;
    Ok(Op::CombineBits { key, operator, sources: read_many(reader, limits::check_key_count, read_key)? })
}

fn read_copy<'a>(reader: &mut Reader<'a>, tag: u8) -> Result<Op<'a>, OpError> {
    let flags = read_flags(reader, 0b11)?;
    let from = read_key(reader)?;
    let to = read_key(reader)?;
    let if_absent = flags & 1 != 0;
    let remove_source = flags & 2 != 0;
    Ok(match tag {
        TAG_COPY => Op::Copy { from, to, if_absent, remove_source },
        _ => Op::CopyToSpace { from, space: read_space(reader)?, to, if_absent, remove_source },
    })
}

pub(crate) fn read_space(reader: &mut Reader<'_>) -> Result<Space, OpError> {
    some(reader.varint_u32()).map(Space::new)
}

fn read_set_expiry<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let flags = read_flags(reader, 0b0001_1111)?;
    let condition = expiry_condition(flags)?;
    let key = read_key(reader)?;
    let deadline = if flags & 0b1000 != 0 { Some(some(reader.varint())?) } else { None };
    Ok(Op::SetDeadline { key, deadline, condition, want_value: flags >> 4 != 0 })
}

fn expiry_condition(flags: u8) -> Result<ExpiryCondition, OpError> {
    ExpiryCondition::ALL.get(usize::from(flags & 0b111)).copied().ok_or(OpError::UnknownFlags { found: flags })
}

fn read_set_memory_limit<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let bytes = if read_flags(reader, 1)? != 0 { Some(some(reader.varint())?) } else { None };
    Ok(Op::SetMemoryLimit { bytes })
}

fn read_set_setting<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let flags = read_flags(reader, 0b11)?;
    let name = read_bytes(reader, limits::check_setting_name)?;
    let value = if flags & 1 != 0 { Some(read_bytes(reader, limits::check_setting)?) } else { None };
    Ok(Op::SetSetting { name, value, is_rule: flags & 2 != 0 })
}

fn read_transaction<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let failure = match some(reader.u8())? {
        0 => Failure::Undo,
        1 => Failure::GoOn,
        2 => Failure::GoOnWithinLimits,
        3 => Failure::UndoWithoutMemoryLimit,
        4 => Failure::Strict,
        5 => Failure::StrictOnParts,
        found => return Err(OpError::UnknownFlags { found }),
    };
    let conditions = read_many(reader, limits::check_condition_count, read_compare)?;
    check_ranges(&conditions)?;
    let mut read_op = ops_reader();
    let then = read_many(reader, limits::check_op_count, &mut read_op)?;
    let check_rest = |count: usize| limits::check_op_count(then.len().saturating_add(count));
    let otherwise = read_many(reader, check_rest, &mut read_op)?;
    Ok(Op::Transaction { conditions, then, otherwise, failure })
}

fn read_part<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let is_last = read_flags(reader, 1)? != 0;
    let number = some(reader.varint_u32())?;
    Ok(Op::Part { number, is_last, ops: read_many(reader, limits::check_op_count, ops_reader())? })
}

fn read_rebuild<'a>(reader: &mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let flags = read_flags(reader, 0b111)?;
    let key = read_key(reader)?;
    let mut keys_count = 0;
    let ops = read_many(reader, limits::check_op_count, |reader| {
        // The tag is checked first, so that ops cannot nest.
        let op = match some(reader.u8())? {
            tag @ (TAG_PUT | TAG_SET_EXPIRY | TAG_EXPIRE_IN | TAG_COLLECTION) => read_simple(reader, tag)?,
            tag => return Err(OpError::NotInTransaction { tag }),
        };
        keys_count += op.listed_keys();
        limits::check_key_count(keys_count).and(op.check_builds(key)).map(|()| op)
    })?;
    let origin = [Origin::Restore, Origin::Sort, Origin::GeoSearch, Origin::GeoRadius][usize::from(flags & 0b11)];
    Ok(Op::Rebuild { key, origin, if_absent: flags >> 2 != 0, ops })
}

/// Reads ops that share the limit on keys.
fn ops_reader<'a>() -> impl FnMut(&mut Reader<'a>) -> Result<Op<'a>, OpError> {
    let mut keys = 0;
    move |reader| {
        let tag = some(reader.u8())?;
        let op = read_contained(reader, tag)?;
        keys += op.listed_keys();
        limits::check_key_count(keys)?;
        Ok(op)
    }
}

/// Reads the fields of an op within another one.
fn read_contained<'a>(reader: &mut Reader<'a>, tag: u8) -> Result<Op<'a>, OpError> {
    match tag {
        TAG_TRANSACTION | TAG_SET_MEMORY_LIMIT | TAG_SET_SETTING | TAG_UNDER_RULES | TAG_PART => {
            Err(OpError::NotInTransaction { tag })
        }
        tag => read_simple(reader, tag),
    }
}

fn read_compare<'a>(reader: &mut Reader<'a>) -> Result<Compare<'a>, OpError> {
    let target = read_flags(reader, 0b111)?;
    let relation = match read_flags(reader, 0b11)? {
        0 => Relation::Equal,
        1 => Relation::NotEqual,
        2 => Relation::Less,
        _ => Relation::Greater,
    };
    let key = read_key(reader)?;
    let target = match target {
        0 => Target::Value(read_value(reader)?),
        1 => Target::Version(some(Version::read(reader))?),
        2 => Target::Created(Index::new(some(reader.varint())?)),
        3 => Target::Present,
        4 => {
            let has_end = read_flags(reader, 1)? != 0;
            let to = if has_end { Some(read_key(reader)?) } else { None };
            Target::Range { to, sum: Sum::from_bytes(some(reader.array())?) }
        }
        5 => Target::VersionIn(read_space(reader)?, some(Version::read(reader))?),
        found => return Err(OpError::UnknownFlags { found }),
    };
    Ok(Compare { key, target, relation })
}

fn read_flags(reader: &mut Reader<'_>, known: u8) -> Result<u8, OpError> {
    let flags = some(reader.u8())?;
    if flags & !known == 0 { Ok(flags) } else { Err(OpError::UnknownFlags { found: flags }) }
}

fn read_range<'a>(reader: &mut Reader<'a>) -> Result<(&'a [u8], Option<&'a [u8]>), OpError> {
    let has_end = read_flags(reader, 1)? != 0;
    let from = read_key(reader)?;
    Ok((from, if has_end { Some(read_key(reader)?) } else { None }))
}
