//! Answers questions about an encoded op from its first bytes, so that only apply decodes it. The
//! answers about a transaction need all of its ops.

use super::Op;
use super::clock_step::read_step;
use super::collection::CollectionOp;
use super::decode::read_space;
use super::format::*;
use crate::base::fields::{Source, read_key};
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::base::wire::Reader;

/// An op of this length can name ten thousand keys.
const SLOW_BYTES_MIN: usize = 64 << 10;

impl Op<'_> {
    /// Like [`Op::level`], but for the bytes that [`Op::encode`] returned. It does not decode the
    /// most frequent ops. For any other bytes, the result has no meaning.
    pub(crate) fn level_of(encoded: &[u8]) -> u16 {
        match encoded {
            [_, TAG_PUT, flags, ..] => 1 + u16::from(flags & EXPIRY_BITS == EXPIRY_IN),
            [_, TAG_DELETE | TAG_INCREMENT | TAG_APPEND | TAG_GET, ..] | [_, TAG_PUT_MANY, 0 | 1, ..] => 1,
            [_, TAG_PUBLISH, ..] => 4,
            _ => match unwrapped(encoded).filter(|(_, tag, _)| *tag == TAG_COLLECTION) {
                Some((.., reader)) => head_of(reader).map_or(4, |(op, _)| op.level()),
                None => Op::decode(encoded).map_or(1, |op| op.level()),
            },
        }
    }

    /// Whether the op in the bytes that [`Op::encode`] returned can take long whatever its keys
    /// are: it is long itself, or works on a range or on many values.
    pub(crate) fn may_be_slow(encoded: &[u8]) -> bool {
        match unwrapped(encoded) {
            _ if encoded.len() >= SLOW_BYTES_MIN => true,
            Some((_, TAG_PUT | TAG_DELETE | TAG_INCREMENT | TAG_APPEND | TAG_GET | TAG_PUT_MANY, _)) => false,
            Some((_, TAG_GET_ELEMENTS | TAG_GET_RANGE | TAG_EXPIRE_IN | TAG_SET_EXPIRY | TAG_PUBLISH, _)) => false,
            Some((_, TAG_COLLECTION, reader)) => head_of(reader).is_some_and(|(op, count)| op.is_slow(count)),
            _ => read_step(encoded).is_some() || Op::decode(encoded).is_ok_and(|op| op.is_slow()),
        }
    }

    /// Whether an encoded op may combine collections, and so be worth
    /// [preparing](crate::Store::prepare). It decodes only the beginning.
    pub(crate) fn may_combine(encoded: &[u8]) -> bool {
        match unwrapped(encoded) {
            Some((_, TAG_COLLECTION, reader)) => head_of(reader).is_some_and(|(op, _)| op.reach().replaces),
            other => matches!(other, Some((_, TAG_TRANSACTION, _))),
        }
    }

    /// The first key in the bytes that [`Op::encode`] returned, for
    /// [`ReadView::prefetch`](crate::ReadView::prefetch). It decodes nothing after the key. Ranges,
    /// transactions and ops in other spaces than 0 have `None`. For any other bytes, the result has
    /// no meaning.
    pub(crate) fn first_key_of(encoded: &[u8]) -> Option<&[u8]> {
        let (Space::ZERO, tag, mut reader) = unwrapped(encoded)? else { return None };
        // Flags are below 128, so they read as numbers.
        let numbers_before = match tag {
            TAG_GET | TAG_GET_ELEMENTS | TAG_GET_RANGE | TAG_TAKE | TAG_APPEND | TAG_SET_RANGE => 0,
            TAG_INCREMENT | TAG_INCREMENT_DECIMAL | TAG_CHANGE_BITS | TAG_COLLECTION => 0,
            TAG_PUT | TAG_DELETE | TAG_SET_EXPIRY | TAG_EXPIRE_IN | TAG_COPY | TAG_COPY_TO_SPACE | TAG_COMBINE_BITS => {
                1
            }
            TAG_GET_LENGTH => 1,
            TAG_PUT_MANY | TAG_PUT_MANY_UNTIL => 2,
            _ => return None,
        };
        for _ in 0..numbers_before {
            reader.varint()?;
        }
        read_key(&mut reader).ok()
    }

    /// The number of an encoded [`Op::Part`] that ends its sequence.
    pub(crate) fn last_part_number_of(encoded: &[u8]) -> Option<u32> {
        let (_, TAG_PART, mut reader) = unwrapped(encoded)? else { return None };
        reader.u8().filter(|is_last| *is_last == 1).and_then(|_| reader.varint_u32())
    }

    /// The key of an encoded [`Op::Collection`] in space 0, and the bytes that follow it.
    pub(crate) fn collection_key_of(encoded: &[u8]) -> Option<(&[u8], Reader<'_>)> {
        let (Space::ZERO, TAG_COLLECTION, mut reader) = unwrapped(encoded)? else { return None };
        Some((read_key(&mut reader).ok()?, reader))
    }
}

/// A number for the kind of an encoded op, in any space. All ops on collections have the same one.
/// A read of a length has that of the op which stands for it below level 9.
pub fn kind_of_op(encoded: &[u8]) -> u8 {
    let Some((_, tag, mut fields)) = unwrapped(encoded) else { return u8::MAX };
    match tag {
        TAG_GET_LENGTH if fields.u8() == Some(Kind::String as u8) => TAG_GET,
        TAG_GET_LENGTH => TAG_GET_ELEMENTS,
        _ => tag,
    }
}

/// The space, the tag and the fields of the op within `UnderRules` and `InSpace`.
fn unwrapped(encoded: &[u8]) -> Option<(Space, u8, Reader<'_>)> {
    let mut reader = Reader::new(encoded.get(1..)?);
    let mut space = Space::ZERO;
    let mut tag = reader.u8()?;
    if tag == TAG_UNDER_RULES {
        tag = reader.varint().and_then(|_| reader.u8())?;
    }
    if tag == TAG_IN_SPACE {
        (space, tag) = (read_space(&mut reader).ok()?, reader.u8()?);
    }
    Some((space, tag, reader))
}

/// The [head](Source::of_head) of an op on a collection, and the length of its first list.
fn head_of(mut reader: Reader<'_>) -> Option<(CollectionOp<'_>, u64)> {
    let mut from = Source::of_head(&mut reader);
    Some((from.key().and_then(|_| CollectionOp::read(&mut from)).ok()?, from.skipped_count?))
}
