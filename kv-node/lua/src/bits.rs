//! The library `bit`: operations on 32-bit integers.

use std::rc::Rc;

use mlua::{Lua, Result, Table};

use super::arguments::{Arguments, native};
use super::run::Run;

/// Added to a number, this moves its lowest 32 bits to the end of the mantissa, rounded to even.
const TO_MANTISSA: f64 = 6_755_399_441_055_744.0;

fn bits(arguments: &Arguments<'_>, number: usize) -> Result<u32> {
    Ok((arguments.number(number)? + TO_MANTISSA).to_bits() as u32)
}

/// An operation on all arguments, or on the first with the second as a count.
#[derive(Clone, Copy)]
enum Operation {
    One(fn(u32) -> u32),
    All(fn(u32, u32) -> u32),
    Shift(fn(u32, u32) -> u32),
}

const OPERATIONS: [(&str, Operation); 11] = [
    ("tobit", Operation::One(|value| value)),
    ("bnot", Operation::One(|value| !value)),
    ("bswap", Operation::One(u32::swap_bytes)),
    ("band", Operation::All(|one, other| one & other)),
    ("bor", Operation::All(|one, other| one | other)),
    ("bxor", Operation::All(|one, other| one ^ other)),
    ("lshift", Operation::Shift(u32::wrapping_shl)),
    ("rshift", Operation::Shift(u32::wrapping_shr)),
    ("arshift", Operation::Shift(|value, count| (value as i32).wrapping_shr(count) as u32)),
    ("rol", Operation::Shift(u32::rotate_left)),
    ("ror", Operation::Shift(u32::rotate_right)),
];

pub(super) fn library(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let library = lua.create_table()?;
    for (name, operation) in OPERATIONS {
        let function = move |arguments: &Arguments<'_>| {
            let first = bits(arguments, 1)?;
            let result = match operation {
                Operation::One(run) => run(first),
                Operation::Shift(run) => run(first, bits(arguments, 2)? % 32),
                Operation::All(run) => {
                    let rest = (2..=arguments.count()).map(|number| bits(arguments, number));
                    rest.collect::<Result<Vec<u32>>>()?.into_iter().fold(first, run)
                }
            };
            Ok(result as i32)
        };
        library.raw_set(name, native(lua, run, function)?)?;
    }
    library.raw_set("tohex", native(lua, run, to_hex)?)?;
    Ok(library)
}

/// `bit.tohex(x [, digits])`; a negative count gives capitals.
fn to_hex(arguments: &Arguments<'_>) -> Result<String> {
    let value = bits(arguments, 1)?;
    let count = if arguments.count() > 1 { bits(arguments, 2)? as i32 } else { 8 };
    let all = if count < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let digits = count.unsigned_abs().min(8) as usize;
    Ok(all[8 - digits..].to_owned())
}
