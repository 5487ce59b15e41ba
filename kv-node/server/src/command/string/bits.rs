//! Commands on single bits of values: `SETBIT`, `BITCOUNT` and others. Bit 0 is the highest bit of
//! the first byte.

use std::ops::Range;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kv_store::values::string::{BitField, BitOperator, BitStep, FieldChange, FieldOverflow};
use kv_store::{Op, Outcome, StoredValueRef};
use multiversion::multiversion;

use super::{KEY, READ_ONE, WRITE_ONE};
use crate::command::args::Keyword;
use crate::command::spec::flags::{READ, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Group};
use crate::command::table::Command;
use crate::command::{Action, REDIS_VALUE_BYTES_MAX, Read, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(crate) const READ_BITS: Command = Command { group: Group::Bitmap, ..READ_ONE };
pub(crate) const WRITE_BITS: Command = Command { group: Group::Bitmap, flags: WRITE, ..WRITE_ONE };

const UNIT: Argument =
    Argument::one_of("unit", &[Argument::word("byte", "BYTE"), Argument::word("bit", "BIT")]).optional();
const END: Argument = Argument::block("end-unit-block", &[Argument::integer("end"), UNIT]).optional();
const RANGE: Argument = Argument::block("range", &[Argument::integer("start"), END]).optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "getbit",
        arity: 3,
        since: "2.2.0",
        summary: "Returns one bit of a value.",
        arguments: &[KEY, Argument::integer("offset")],
        run: get_bit,
        ..READ_BITS
    },
    Command {
        name: "setbit",
        arity: 4,
        since: "2.2.0",
        summary: "Sets one bit of a value, and returns the previous bit.",
        arguments: &[KEY, Argument::integer("offset"), Argument::integer("value")],
        run: set_bit,
        ..WRITE_BITS
    },
    Command {
        name: "bitcount",
        arity: -2,
        flags: READ,
        since: "2.6.0",
        complexity: "O(log n + length of the range)",
        summary: "Counts the 1 bits in a value, or in a range of it.",
        arguments: &[KEY, RANGE],
        run: bit_count,
        ..READ_BITS
    },
    Command {
        name: "bitpos",
        arity: -3,
        flags: READ,
        since: "2.8.7",
        complexity: "O(log n + length of the range)",
        summary: "Returns the position of the first 1 or 0 bit in a value.",
        arguments: &[KEY, Argument::integer("bit"), RANGE],
        run: bit_position,
        ..READ_BITS
    },
    Command {
        name: "bitop",
        arity: -4,
        keys: Keys::at(keys::REPLACE, 2).then(keys::READ, 3, -1),
        since: "2.6.0",
        complexity: "O(log n + length of the values)",
        summary: "Combines values with a bitwise operator, and stores the result.",
        arguments: &[
            Argument::one_of(
                "operation",
                &[
                    Argument::word("and", "AND"),
                    Argument::word("or", "OR"),
                    Argument::word("xor", "XOR"),
                    Argument::word("not", "NOT"),
                    Argument::word("diff", "DIFF"),
                    Argument::word("diff1", "DIFF1"),
                    Argument::word("andor", "ANDOR"),
                    Argument::word("one", "ONE"),
                ],
            ),
            Argument::key("destkey"),
            KEY.at(1).multiple(),
        ],
        run: combine,
        ..WRITE_BITS
    },
];

const OFFSET_ERROR: &str = "ERR bit offset is not an integer or out of range";

/// Reads the position of a bit. It must be within the longest possible value.
pub(crate) fn offset(text: &[u8]) -> Result<u32, CommandError> {
    check_offset(parse_integer(text))
}

pub(crate) fn check_offset(offset: Option<i64>) -> Result<u32, CommandError> {
    match offset.and_then(|offset| usize::try_from(offset).ok()) {
        Some(offset) if offset / 8 < VALUE_BYTES_MAX => Ok(offset as u32),
        Some(offset) if offset / 8 < REDIS_VALUE_BYTES_MAX => Err(CommandError::ValueLimit(OFFSET_ERROR)),
        _ => Err(CommandError::other(OFFSET_ERROR)),
    }
}

fn get_bit(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let offset = offset(&request[2])?;
    let byte = (offset / 8).into();
    let field = BitField { offset: offset % 8, bits: 1, is_signed: false };
    Ok(Action::Read(Read::of_part(key, (byte, byte), move |part| {
        Frame::Integer(part.map_or(0, |part| field.read(part.value)))
    })))
}

fn set_bit(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let field = BitField { offset: offset(&request[2])?, bits: 1, is_signed: false };
    let change = match &request[3][..] {
        b"0" => FieldChange::Set(0),
        b"1" => FieldChange::Set(1),
        _ => return Err(CommandError::other("ERR bit is not an integer or out of range")),
    };
    let steps = vec![BitStep { field, change, overflow: FieldOverflow::Wrap }];
    Action::write(&Op::ChangeBits { key: &request[1], steps }, |outcome| match outcome {
        Outcome::Integers(before) => before[0].map_or(Frame::Null, Frame::Integer),
        refused => reply_to_write(refused),
    })
}

/// Which part of a value is meant.
#[derive(Clone, Copy)]
struct Part {
    first: i64,
    /// `None` for the end of the value.
    last: Option<i64>,
    is_in_bits: bool,
}

impl Part {
    const WHOLE: Part = Part { first: 0, last: None, is_in_bits: false };

    /// Reads `start end unit`, of which the later ones may be absent.
    fn read(arguments: &[Bytes]) -> Result<Part, CommandError> {
        if arguments.len() > 3 {
            return Err(CommandError::Syntax);
        }
        let Some((first, rest)) = arguments.split_first() else { return Ok(Part::WHOLE) };
        let first = integer(first)?;
        let last = rest.first().map(|last| integer(last)).transpose()?;
        let is_in_bits = match rest.get(1..).unwrap_or_default() {
            [] => false,
            [unit] if unit.eq_ignore_ascii_case(b"bit") => true,
            [unit] if unit.eq_ignore_ascii_case(b"byte") => false,
            _ => return Err(CommandError::Syntax),
        };
        Ok(Part { first, last, is_in_bits })
    }

    /// The bits of a value that are meant.
    fn bits(self, value: &[u8]) -> Range<usize> {
        let unit_bits = if self.is_in_bits { 1 } else { 8 };
        let length = (value.len() * 8 / unit_bits) as i64;
        // Negative positions count from the end. Those before the first byte mean the first byte.
        let place = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
        let end = place(self.last.unwrap_or(-1)).saturating_add(1).min(length);
        let first = place(self.first).min(end);
        first as usize * unit_bits..end as usize * unit_bits
    }

    /// The first and the last byte that it needs, and the same part within these. `None` if these
    /// may be many, because an outcome copies a part but shares a whole value.
    fn narrowed(self) -> Option<((i64, i64), Part)> {
        const NARROW_MAX: u64 = 1024;
        let last =
            self.last.filter(|last| (*last < 0) == (self.first < 0) && last.abs_diff(self.first) < NARROW_MAX)?;
        match self.is_in_bits {
            false => Some(((self.first, last), Part::WHOLE)),
            true if self.first < 0 || last < self.first => None,
            true => {
                let skipped = self.first / 8 * 8;
                Some((
                    (self.first / 8, last / 8),
                    Part { first: self.first - skipped, last: Some(last - skipped), ..self },
                ))
            }
        }
    }

    fn count_in(self, stored: Option<StoredValueRef<'_>>) -> Frame {
        // Both may mean the first byte if the value is shorter.
        let is_backward = self.last.is_some_and(|last| last < self.first && self.first < 0);
        let stored = stored.filter(|_| !is_backward);
        Frame::Integer(stored.map_or(0, |stored| count_bits(stored.value, self.bits(stored.value))))
    }
}

fn bit_count(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let part = Part::read(&request[2..])?;
    // A proxy's request must become the same op in every release, so it reads the whole value. That
    // is logged only if it is small.
    if let Some((bytes, within)) = part.narrowed().filter(|_| !client.is_behind_proxy()) {
        return Ok(Action::Read(Read::of_part(request[1].clone(), bytes, move |stored| within.count_in(stored))));
    }
    Ok(Action::read_string(&request[1], move |stored| part.count_in(stored)))
}

fn count_bits(value: &[u8], bits: Range<usize>) -> i64 {
    if bits.is_empty() {
        return 0;
    }
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;
    let count = count_ones(&value[first..=last]) as i64;
    let before = value[first] & !(0xff >> (bits.start % 8));
    let after = value[last] & (0x7f >> ((bits.end - 1) % 8));
    count - i64::from(before.count_ones() + after.count_ones())
}

#[multiversion(targets("x86_64+avx512f+avx512vpopcntdq", "x86_64+avx2+popcnt", "x86_64+popcnt"))]
fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let in_words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    in_words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The position of the first byte that differs from `skipped`.
fn first_other_than(skipped: u8, bytes: &[u8]) -> Option<usize> {
    /// The compiler compares so many bytes with a few vector instructions.
    const BLOCK_BYTES: usize = 128;
    let is_skipped =
        |block: &&[u8; BLOCK_BYTES]| block.iter().fold(0, |differing, byte| differing | byte ^ skipped) == 0;
    let start = bytes.as_chunks().0.iter().take_while(is_skipped).count() * BLOCK_BYTES;
    Some(start + bytes[start..].iter().position(|byte| *byte != skipped)?)
}

fn bit_position(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let is_set = match integer(&request[2])? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::other("ERR The bit argument must be 1 or 0.")),
    };
    // Redis looks at the unit before the end.
    let unit_checked = match &request[3..] {
        [first, _, unit] => Part::read(&[first.clone(), first.clone(), unit.clone()]).map(drop),
        _ => Ok(()),
    };
    let part = unit_checked.and_then(|()| Part::read(&request[3..]))?;
    Ok(Action::read_string(&request[1], move |stored| {
        let Some(stored) = stored else { return Frame::Integer(if is_set { -1 } else { 0 }) };
        let bits = part.bits(stored.value);
        let found = find_bit(stored.value, bits.clone(), is_set);
        // Clear bits follow after the end of a value, unless the client gives an end.
        let is_after = !is_set && part.last.is_none() && !bits.is_empty();
        Frame::Integer(found.or(is_after.then_some(bits.end)).map_or(-1, |position| position as i64))
    }))
}

fn find_bit(value: &[u8], bits: Range<usize>, is_set: bool) -> Option<usize> {
    if bits.is_empty() {
        return None;
    }
    let first = bits.start / 8;
    let flip = if is_set { 0 } else { 0xff };
    let in_first = (value[first] ^ flip) & (0xff >> (bits.start % 8));
    let (byte, wanted) = match in_first {
        0 => {
            let byte = first + 1 + first_other_than(flip, &value[first + 1..=(bits.end - 1) / 8])?;
            (byte, value[byte] ^ flip)
        }
        wanted => (first, wanted),
    };
    Some(byte * 8 + wanted.leading_zeros() as usize).filter(|found| *found < bits.end)
}

fn combine(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let operator = match Keyword::new(&request[1]).upper() {
        b"AND" => BitOperator::And,
        b"OR" => BitOperator::Or,
        b"XOR" => BitOperator::Xor,
        b"NOT" if request.len() == 4 => BitOperator::Nor,
        b"NOT" => return Err(CommandError::other("ERR BITOP NOT must be called with a single source key.")),
        b"ONE" => BitOperator::One,
        name @ (b"DIFF" | b"DIFF1" | b"ANDOR") if request.len() == 4 => {
            let name = String::from_utf8_lossy(name);
            return Err(CommandError::other(format!("ERR BITOP {name} must be called with at least two source keys.")));
        }
        b"DIFF" => BitOperator::OnlyFirst,
        b"DIFF1" => BitOperator::OnlyOthers,
        b"ANDOR" => BitOperator::FirstAndOthers,
        _ => return Err(CommandError::Syntax),
    };
    // A key above the limit cannot exist, and an absent value does not change these results.
    let ignores_absent = matches!(operator, BitOperator::Or | BitOperator::Xor | BitOperator::Nor | BitOperator::One);
    let counts = |key: &&[u8]| key.len() <= KEY_BYTES_MAX || !ignores_absent;
    let sources = request[3..].iter().map(|key| &key[..]).filter(counts).collect();
    Action::write(&Op::CombineBits { key: &request[2], operator, sources }, reply_to_write)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bit_of(value: &[u8], offset: usize) -> bool {
        value[offset / 8] & 0x80 >> (offset % 8) != 0
    }

    #[test]
    fn every_place_of_a_long_value_is_found() {
        for at in 0..300 {
            let mut value = [0; 300];
            value[at] = 1;
            assert_eq!((count_bits(&value, 0..2400), find_bit(&value, 0..2400, true)), (1, Some(at * 8 + 7)));
        }
    }

    proptest! {
        #[test]
        fn a_narrowed_part_has_the_same_bits(
            value in proptest::collection::vec(any::<u8>(), 0..6),
            (first, last, is_in_bits) in (-50i64..50, -50i64..50, any::<bool>()),
        ) {
            let stored = kv_store::StoredValue::new(value.into(), Default::default(), kv_store::Index::ZERO);
            let scale = if is_in_bits { 1 } else { 6 };
            let part = Part { first: first / scale, last: Some(last / scale), is_in_bits };
            if let Some(((first, last), within)) = part.narrowed() {
                prop_assert_eq!(within.count_in(Some(stored.as_ref().part(first, last))), part.count_in(Some(stored.as_ref())));
            }
        }

        #[test]
        fn parts_are_counted_and_searched_bit_by_bit(
            value in proptest::collection::vec(prop_oneof![Just(0), Just(0xff), any::<u8>()], 0..6),
            (from, to) in (0usize..48, 0usize..48),
            is_set: bool,
        ) {
            let bits = from.min(value.len() * 8)..to.min(value.len() * 8);
            let count = bits.clone().filter(|bit| bit_of(&value, *bit)).count();
            prop_assert_eq!(count_bits(&value, bits.clone()), count as i64);
            let first = bits.clone().find(|bit| bit_of(&value, *bit) == is_set);
            prop_assert_eq!(find_bit(&value, bits, is_set), first);
        }
    }
}
