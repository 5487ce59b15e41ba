//! The library `struct`: values in the layout of C structures.

use std::rc::Rc;

use mlua::{BorrowedBytes, Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, RESULTS_MAX, native};
use super::error::raise;
use super::memory::Buffer;
use super::run::{Run, VALUE_WORK};

/// Longest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;
/// Alignment that `!` sets.
const ALIGNMENT_DEFAULT: usize = 8;

pub(super) fn library(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", native(lua, run, pack)?)?;
    library.raw_set("unpack", native(lua, run, unpack)?)?;
    library.raw_set("size", native(lua, run, size)?)?;
    Ok(library)
}

/// One item of a format, such as `i4`.
struct Item {
    option: u8,
    size: usize,
    /// Zeros before it.
    padding: usize,
}

/// A format that is read item by item.
struct Format<'a> {
    arguments: &'a Arguments<'a>,
    rest: BorrowedBytes,
    position: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(arguments: &'a Arguments<'a>) -> Result<Format<'a>> {
        let rest = arguments.string(1)?.as_bytes();
        Ok(Format { arguments, rest, position: 0, is_big_endian: false, alignment: 1 })
    }

    /// The number that follows in the format, or `default`.
    fn number(&mut self, default: usize) -> Result<usize> {
        let start = self.position;
        let mut number = 0;
        while let Some(digit @ b'0'..=b'9') = self.rest.get(self.position) {
            number = number * 10 + usize::from(digit - b'0');
            if number > i32::MAX as usize {
                return Err(raise(self.arguments.lua, "integral size overflow"));
            }
            self.position += 1;
            self.arguments.run.spend(1)?;
        }
        Ok(if self.position == start { default } else { number })
    }

    /// The next item, for data that has so many bytes before it.
    fn next(&mut self, before: usize) -> Result<Option<Item>> {
        let Some(option) = self.rest.get(self.position).copied().filter(|option| *option != 0) else {
            return Ok(None);
        };
        self.position += 1;
        self.arguments.run.spend(VALUE_WORK)?;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.number(1)?,
            b'i' | b'I' => self.number(4)?,
            _ => 0,
        };
        if matches!(option, b'i' | b'I') && size > INTEGER_BYTES_MAX {
            let problem = format_args!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}");
            return Err(raise(self.arguments.lua, problem));
        }
        let unit = if option == b'c' { 0 } else { size.min(self.alignment) };
        // As in the original, which masks even if the size is no power of two.
        let padding = unit.checked_sub(1).map_or(0, |mask| (unit - (before & mask)) & mask);
        Ok(Some(Item { option, size, padding }))
    }

    /// Byte order and alignment.
    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let alignment = self.number(ALIGNMENT_DEFAULT)?;
                if !alignment.is_power_of_two() {
                    let problem = format_args!("alignment {alignment} is not a power of 2");
                    return Err(raise(self.arguments.lua, problem));
                }
                self.alignment = alignment;
            }
            _ => {
                let problem = format!("invalid format option '{}'", char::from(option));
                return Err(self.arguments.refuse(1, &problem));
            }
        }
        Ok(())
    }

    /// Little-endian bytes in the order of the format, or back.
    fn ordered(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

/// `struct.pack(format, ...)`
fn pack(given: &Arguments<'_>) -> Result<Value> {
    // As in the original, one argument too few counts as nil.
    let values = given.values.iter().cloned().chain((given.count() > 0).then_some(Value::Nil)).collect();
    let arguments = &Arguments { values, ..*given };
    let mut format = Format::new(arguments)?;
    let mut out = Buffer::new(arguments.lua, arguments.run);
    let mut argument = 1;
    while let Some(Item { option, size, padding }) = format.next(out.as_bytes().len())? {
        out.push(&[0; INTEGER_BYTES_MAX][..padding])?;
        let takes_argument =
            matches!(option, b'b'..=b'd' | b'f' | b'h' | b'i' | b'l' | b's' | b'B' | b'H' | b'I' | b'L' | b'T');
        argument += usize::from(takes_argument);
        match option {
            b'x' => out.push(&[0])?,
            b'f' => out.push(&format.ordered((arguments.number(argument)? as f32).to_le_bytes().to_vec()))?,
            b'd' => out.push(&format.ordered(arguments.number(argument)?.to_le_bytes().to_vec()))?,
            b'c' | b's' => {
                let text = arguments.string(argument)?;
                let text = text.as_bytes();
                let length = if size == 0 { text.len() } else { size };
                let Some(text) = text.get(..length) else {
                    return Err(arguments.refuse(argument + 1, "string too short"));
                };
                out.push(text)?;
                out.push(if option == b's' { &[0] } else { &[] })?;
            }
            _ if takes_argument => {
                let number = arguments.number(argument)?;
                let bits = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                let mut bytes = bits.to_le_bytes().to_vec();
                bytes.resize(size, 0);
                out.push(&format.ordered(bytes))?;
            }
            _ => format.control(option)?,
        }
    }
    out.finish()
}

/// `struct.unpack(format, data [, position])`: the values, and the position after them.
fn unpack(arguments: &Arguments<'_>) -> Result<MultiValue> {
    let lua = arguments.lua;
    let mut format = Format::new(arguments)?;
    let data = arguments.string(2)?;
    let data = data.as_bytes();
    let start = if arguments.get(3).is_some_and(|value| !value.is_nil()) { arguments.integer(3)? } else { 1 };
    if start < 1 {
        return Err(arguments.refuse(3, "offset must be 1 or greater"));
    }
    let mut position = start as usize - 1;
    let mut results: Vec<Value> = Vec::new();
    let slice = |from: usize, length: usize| {
        let bytes = from.checked_add(length).and_then(|to| data.get(from..to));
        bytes.ok_or_else(|| arguments.refuse(2, "data string too short"))
    };
    while let Some(Item { option, size, padding }) = format.next(position)? {
        if results.len() >= RESULTS_MAX {
            return Err(raise(lua, "stack overflow (too many results)"));
        }
        position += padding;
        let mut bytes = slice(position, size)?;
        match option {
            b'x' => {}
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                results.push(Value::Number(integer(&format.ordered(bytes.to_vec()), option.is_ascii_lowercase())));
            }
            b'f' => {
                let bytes = format.ordered(bytes.to_vec()).try_into().expect("4 bytes");
                results.push(Value::Number(f32::from_le_bytes(bytes).into()));
            }
            b'd' => {
                let bytes = format.ordered(bytes.to_vec()).try_into().expect("8 bytes");
                results.push(Value::Number(f64::from_le_bytes(bytes)));
            }
            b'c' => {
                if size == 0 {
                    let length = results.pop().map(|length| lua.coerce_number(length)).transpose()?.flatten();
                    let length = length.ok_or_else(|| raise(lua, "format 'c0' needs a previous size"))?;
                    bytes = slice(position, if length < 0.0 { usize::MAX } else { length as usize })?;
                }
                results.push(Value::String(lua.create_string(bytes)?));
                position += bytes.len() - size;
            }
            b's' => {
                let rest = &data[position..];
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| raise(lua, "unfinished string in data"))?;
                results.push(Value::String(lua.create_string(&rest[..end])?));
                position += end + 1;
            }
            _ => format.control(option)?,
        }
        position += size;
    }
    results.push(Value::Integer(position as i64 + 1));
    Ok(MultiValue::from_vec(results))
}

/// The number that little-endian bytes have. Of longer ones the lowest 8 bytes count.
fn integer(bytes: &[u8], is_signed: bool) -> f64 {
    let bits = bytes.iter().take(8).rev().fold(0u64, |bits, byte| bits << 8 | u64::from(*byte));
    let unused = 64 - 8 * bytes.len().clamp(1, 8) as u32;
    if is_signed { (((bits << unused) as i64) >> unused) as f64 } else { bits as f64 }
}

/// `struct.size(format)`
fn size(arguments: &Arguments<'_>) -> Result<usize> {
    let mut format = Format::new(arguments)?;
    let mut total = 0;
    while let Some(Item { option, size, padding }) = format.next(total)? {
        match option {
            b's' => return Err(arguments.refuse(1, "option 's' has no fixed size")),
            b'c' if size == 0 => return Err(arguments.refuse(1, "option 'c0' has no fixed size")),
            _ if option.is_ascii_alphanumeric() => {}
            _ => format.control(option)?,
        }
        total += padding + size;
    }
    Ok(total)
}
