//! `BITFIELD`: reads and writes integers of any width at any bit of a value.

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::Op;
use kv_store::values::string::{BitField, BitStep, FieldChange, FieldOverflow};

use super::KEY;
use super::bits::{READ_BITS, WRITE_BITS, check_offset};
use crate::command::args::Keyword;
use crate::command::spec::keys::{self, Keys, Reach};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, Read, integer};
use crate::replication::errors::reply_to_write;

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
        reach: Reach::KeysAs(|request| {
            if keys::has_option(request, 2, &["set", "incrby"]) { keys::READ_AND_CHANGE } else { keys::READ }
        }),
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
        arguments: &[KEY, GET.repeated_option()],
        run: |_, request| bitfield(request, false),
        ..READ_BITS
    },
];

fn bitfield(request: &[Bytes], may_write: bool) -> Result<Action, CommandError> {
    let steps = read_steps(&request[2..])?;
    if steps.iter().all(|step| step.change == FieldChange::None) {
        return Ok(Action::Read(read_fields(request[1].clone(), steps.into_iter().map(|step| step.field).collect())));
    }
    if !may_write {
        return Err(CommandError::other("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Action::write(&Op::ChangeBits { key: &request[1], steps }, reply_to_write)
}

/// Reads only the part of the value that has the fields.
fn read_fields(key: Bytes, fields: Vec<BitField>) -> Read {
    let first = fields.iter().map(|field| field.offset / 8).min().unwrap_or(0);
    let last = fields.iter().map(|field| field.bytes().end as i64 - 1).max().unwrap_or(0);
    Read::of_part(key, (first.into(), last), move |part| {
        let part = part.map_or(&[][..], |part| part.value);
        let number = |field: BitField| BitField { offset: field.offset - 8 * first, ..field }.read(part);
        Frame::Array(fields.into_iter().map(number).map(Frame::Integer).collect())
    })
}

fn read_steps(mut arguments: &[Bytes]) -> Result<Vec<BitStep>, CommandError> {
    let mut steps = Vec::new();
    let mut overflow = FieldOverflow::Wrap;
    while let [name, rest @ ..] = arguments {
        let change: fn(i64) -> FieldChange = match (Keyword::new(name).upper(), rest) {
            (b"OVERFLOW", [kind, rest @ ..]) => {
                overflow = read_overflow(kind)?;
                arguments = rest;
                continue;
            }
            (b"GET", [encoding, offset, rest @ ..]) => {
                steps.push(BitStep { field: read_field(encoding, offset)?, change: FieldChange::None, overflow });
                arguments = rest;
                continue;
            }
            (b"SET", _) => FieldChange::Set,
            (b"INCRBY", _) => FieldChange::Add,
            _ => return Err(CommandError::Syntax),
        };
        let [encoding, offset, number, rest @ ..] = rest else { return Err(CommandError::Syntax) };
        let field = read_field(encoding, offset)?;
        steps.push(BitStep { field, change: change(integer(number)?), overflow });
        arguments = rest;
    }
    Ok(steps)
}

fn read_overflow(name: &Bytes) -> Result<FieldOverflow, CommandError> {
    match Keyword::new(name).upper() {
        b"WRAP" => Ok(FieldOverflow::Wrap),
        b"SAT" => Ok(FieldOverflow::Saturate),
        b"FAIL" => Ok(FieldOverflow::Fail),
        _ => Err(CommandError::other("ERR Invalid OVERFLOW type specified")),
    }
}

/// Reads an encoding such as `u8`, and an offset in bits, or as `#3` in fields of this width.
fn read_field(encoding: &[u8], offset: &[u8]) -> Result<BitField, CommandError> {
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
    Ok(BitField { offset: check_offset(offset)?, bits: bits as u8, is_signed })
}
