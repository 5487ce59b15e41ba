//! `BITFIELD`: reads and writes integers of any width at any bit of a value.

use bytes::Bytes;
use kv_store::Op;

use super::KEY;
use super::bits::{READ_BITS, WRITE_BITS, check_offset};
use crate::command::args::Keyword;
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::resp::{Frame, parse_integer};
use crate::spec::keys::{self, Keys};
use crate::spec::{Argument, CommandError};

const ENCODING: Argument = Argument::string("encoding");
const OFFSET: Argument = Argument::integer("offset");
const GET: Argument = Argument::block("get-block", &[ENCODING, OFFSET]).after("GET");

const OVERFLOW: Argument = Argument::one_of(
    "overflow",
    &[Argument::word("wrap", "WRAP"), Argument::word("sat", "SAT"), Argument::word("fail", "FAIL")],
)
.after("OVERFLOW")
.optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "bitfield",
        arity: -2,
        keys: Keys::one(keys::READ_OR_CHANGE),
        since: "3.2.0",
        complexity: "O(log n) for each operation",
        summary: "Reads and writes integers of any width within a value.",
        arguments: &[
            KEY,
            Argument::one_of(
                "operation",
                &[
                    GET,
                    Argument::block(
                        "write",
                        &[
                            OVERFLOW,
                            Argument::one_of(
                                "write-operation",
                                &[
                                    Argument::block("set-block", &[ENCODING, OFFSET, Argument::integer("value")])
                                        .after("SET"),
                                    Argument::block(
                                        "incrby-block",
                                        &[ENCODING, OFFSET, Argument::integer("increment")],
                                    )
                                    .after("INCRBY"),
                                ],
                            ),
                        ],
                    ),
                ],
            )
            .optional_multiple(),
        ],
        run: |_, request| bitfield(request, true),
        ..WRITE_BITS
    },
    Command {
        name: "bitfield_ro",
        arity: -2,
        since: "6.0.0",
        complexity: "O(log n) for each operation",
        summary: "Reads integers of any width within a value.",
        arguments: &[KEY, GET.optional_multiple()],
        run: |_, request| bitfield(request, false),
        ..READ_BITS
    },
];

/// An integer within a value.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    bits: u32,
    is_signed: bool,
}

/// What happens to a number that does not fit.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Change {
    None,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy)]
struct Step {
    field: Field,
    change: Change,
    overflow: Overflow,
}

fn bitfield(request: &[Bytes], may_write: bool) -> Result<Action, CommandError> {
    let steps = read_steps(&request[2..])?;
    let key = request[1].clone();
    let writes = steps.iter().any(|step| !matches!(step.change, Change::None));
    if !writes {
        return Ok(Action::read(1, move |view| {
            let value = view.get(&key).map_or(&[][..], |pair| pair.value);
            run(&steps, &mut Window::new(&steps, value))
        }));
    }
    if !may_write {
        return Err(CommandError::other("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(Action::Update(Box::new(move |view| {
        let value = view.get(&key).map_or(&[][..], |pair| pair.value);
        let mut window = Window::new(&steps, value);
        let reply = run(&steps, &mut window);
        let ops = match window.changed(&steps, value) {
            Some((offset, value)) => vec![Op::SetRange { key: &key, offset: offset as u64, value }.encode()?.into()],
            None => Vec::new(),
        };
        Ok((ops, reply))
    })))
}

fn read_steps(mut arguments: &[Bytes]) -> Result<Vec<Step>, CommandError> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let [name, rest @ ..] = arguments {
        let change: fn(i64) -> Change = match (Keyword::new(name).upper(), rest) {
            (b"OVERFLOW", [kind, rest @ ..]) => {
                overflow = Overflow::read(kind)?;
                arguments = rest;
                continue;
            }
            (b"GET", [encoding, offset, rest @ ..]) => {
                steps.push(Step { field: Field::read(encoding, offset)?, change: Change::None, overflow });
                arguments = rest;
                continue;
            }
            (b"SET", _) => Change::Set,
            (b"INCRBY", _) => Change::Add,
            _ => return Err(CommandError::Syntax),
        };
        let [encoding, offset, number, rest @ ..] = rest else { return Err(CommandError::Syntax) };
        let field = Field::read(encoding, offset)?;
        steps.push(Step { field, change: change(integer(number)?), overflow });
        arguments = rest;
    }
    Ok(steps)
}

impl Overflow {
    fn read(name: &Bytes) -> Result<Overflow, CommandError> {
        match Keyword::new(name).upper() {
            b"WRAP" => Ok(Overflow::Wrap),
            b"SAT" => Ok(Overflow::Saturate),
            b"FAIL" => Ok(Overflow::Fail),
            _ => Err(CommandError::other("ERR Invalid OVERFLOW type specified")),
        }
    }
}

impl Field {
    /// Reads an encoding such as `u8`, and an offset in bits, or as `#3` in fields of this width.
    fn read(encoding: &[u8], offset: &[u8]) -> Result<Field, CommandError> {
        const ENCODING_ERROR: &str =
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (is_signed, bits) = match encoding {
            [b'i', bits @ ..] => (true, bits),
            [b'u', bits @ ..] => (false, bits),
            _ => return Err(CommandError::other(ENCODING_ERROR)),
        };
        let bits_max = if is_signed { 64 } else { 63 };
        let bits = parse_integer(bits).filter(|bits| (1..=bits_max).contains(bits));
        let bits = bits.ok_or(CommandError::other(ENCODING_ERROR))?;
        let offset = match offset {
            [b'#', number @ ..] => parse_integer(number).and_then(|number| number.checked_mul(bits)),
            number => parse_integer(number),
        };
        Ok(Field { offset: check_offset(offset)?, bits: bits as u32, is_signed })
    }

    fn end(self) -> usize {
        self.offset + self.bits as usize
    }

    fn limits(self) -> (i128, i128) {
        if self.is_signed { (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1) } else { (0, (1 << self.bits) - 1) }
    }

    /// The number that these bits, the lowest ones of `raw`, stand for.
    fn number(self, raw: u128) -> i128 {
        let raw = raw & ((1 << self.bits) - 1);
        let is_negative = self.is_signed && raw >> (self.bits - 1) == 1;
        raw as i128 - if is_negative { 1 << self.bits } else { 0 }
    }
}

impl Step {
    /// The new number; `None` if it does not fit and must not be changed.
    fn changed(self, before: i128) -> Option<i128> {
        let wanted = match self.change {
            Change::None => return Some(before),
            // As in Redis, a negative number counts as a very large one if the field has no sign.
            Change::Set(number) if self.field.is_signed => i128::from(number),
            Change::Set(number) => i128::from(number as u64),
            Change::Add(number) => before + i128::from(number),
        };
        let (least, greatest) = self.field.limits();
        match self.overflow {
            _ if (least..=greatest).contains(&wanted) => Some(wanted),
            Overflow::Wrap => Some(self.field.number(wanted as u128)),
            Overflow::Saturate => Some(wanted.clamp(least, greatest)),
            Overflow::Fail => None,
        }
    }
}

fn run(steps: &[Step], window: &mut Window) -> Frame {
    let one = |step: &Step| {
        let before = step.field.number(window.get(step.field));
        let Some(after) = step.changed(before) else { return Frame::Null };
        window.set(step.field, after);
        let reply = if matches!(step.change, Change::Set(_)) { before } else { after };
        Frame::Integer(reply as i64)
    };
    Frame::Array(steps.iter().map(one).collect())
}

/// The part of a value that has all the fields, so that a long value need not be copied.
struct Window {
    first_byte: usize,
    /// Zeros where the value has ended.
    bytes: Vec<u8>,
}

impl Window {
    fn new(steps: &[Step], value: &[u8]) -> Window {
        let first_byte = steps.iter().map(|step| step.field.offset / 8).min().unwrap_or(0);
        let end_byte = steps.iter().map(|step| step.field.end().div_ceil(8)).max().unwrap_or(0);
        let mut bytes = value.get(first_byte..end_byte.min(value.len())).unwrap_or_default().to_vec();
        bytes.resize(end_byte - first_byte, 0);
        Window { first_byte, bytes }
    }

    /// The bytes of a field, and how many bits follow it in the last one.
    fn bytes_of(&mut self, field: Field) -> (&mut [u8], u32) {
        let (first, end) = (field.offset / 8 - self.first_byte, field.end().div_ceil(8) - self.first_byte);
        (&mut self.bytes[first..end], (field.end().next_multiple_of(8) - field.end()) as u32)
    }

    fn get(&mut self, field: Field) -> u128 {
        let (bytes, bits_after) = self.bytes_of(field);
        bytes.iter().fold(0, |number, byte| number << 8 | u128::from(*byte)) >> bits_after
    }

    fn set(&mut self, field: Field, number: i128) {
        let (bytes, bits_after) = self.bytes_of(field);
        let mask = ((1u128 << field.bits) - 1) << bits_after;
        let mut changed = (number as u128) << bits_after & mask;
        let mut mask = mask;
        for byte in bytes.iter_mut().rev() {
            *byte = *byte & !(mask as u8) | changed as u8;
            (mask, changed) = (mask >> 8, changed >> 8);
        }
    }

    /// The changed bytes and their position. The value gets room for all fields that are written,
    /// even if their numbers do not change.
    fn changed(&self, steps: &[Step], value: &[u8]) -> Option<(usize, &[u8])> {
        let written = steps.iter().filter(|step| !matches!(step.change, Change::None));
        let length = written.map(|step| step.field.end().div_ceil(8)).max().unwrap_or(0);
        let differs = |at: usize| value.get(self.first_byte + at) != Some(&self.bytes[at]);
        let mut places = (0..length.saturating_sub(self.first_byte)).filter(|at| differs(*at));
        let first = places.next()?;
        let last = places.next_back().unwrap_or(first);
        Some((self.first_byte + first, &self.bytes[first..=last]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_is_set_is_read_again_and_the_rest_stays(
            value in proptest::collection::vec(any::<u8>(), 20),
            (offset, bits, is_signed) in (0usize..90, 1u32..64, any::<bool>()),
            number: i64,
        ) {
            let field = Field { offset, bits, is_signed };
            let step = Step { field, change: Change::Set(number), overflow: Overflow::Wrap };
            let whole = Step { field: Field { offset: 0, bits: 1, is_signed }, change: Change::None, ..step };
            let steps = [whole, step, Step { field: Field { offset: 159, ..whole.field }, ..whole }];
            let mut window = Window::new(&steps, &value);
            let number = step.changed(0).unwrap();
            window.set(field, number);
            prop_assert_eq!(field.number(window.get(field)), number);
            let bit = |bytes: &[u8], at: usize| bytes[at / 8] >> (7 - at % 8) & 1;
            for at in (0..160).filter(|at| !(offset..field.end()).contains(at)) {
                prop_assert_eq!(bit(&window.bytes, at), bit(&value, at), "bit {}", at);
            }
        }
    }
}
