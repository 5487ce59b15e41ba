//! The functions of the library `string` whose originals do not obey a script's limits.

use std::rc::Rc;

use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, native, type_name};
use super::callbacks;
use super::error::{lossy, raise};
use super::memory::{Buffer, OUT_OF_MEMORY, out_of_memory};
use super::number::truncated;
use super::pattern::{self, Capture, Fault, Matcher};
use super::run::{Run, VALUE_WORK};

/// Replaces them in the library, through which strings also find their methods.
pub(super) fn replace(lua: &Lua, run: &Rc<Run>, helpers: &Table) -> Result<()> {
    let string: Table = lua.globals().raw_get("string")?;
    let matches: Function = helpers.raw_get("matches")?;
    let replace_all: Function = helpers.raw_get("replace_all")?;
    let pcall: Function = lua.globals().raw_get("pcall")?;
    let stock_format: Function = string.raw_get("format")?;
    let gmatch = native(lua, run, move |call| matches.call::<Function>((call.string(1)?, call.string(2)?)))?;
    string.raw_set("gfind", &gmatch)?;
    string.raw_set("gmatch", gmatch)?;
    string.raw_set("find", native(lua, run, find)?)?;
    string.raw_set("match", native(lua, run, match_first)?)?;
    string.raw_set("gsub", native(lua, run, move |call| gsub(call, &replace_all))?)?;
    string.raw_set("format", native(lua, run, move |call| format(call, &pcall, &stock_format))?)?;
    string.raw_set("rep", native(lua, run, rep)?)?;
    string.raw_set("char", native(lua, run, char)?)
}

impl Fault {
    fn into_error(self, lua: &Lua) -> Error {
        match self {
            Fault::Invalid(text) => raise(lua, text),
            Fault::Other(error) => error,
        }
    }
}

/// Where a search begins, from 0. A negative argument counts from the end.
fn start_of_search(arguments: &Arguments<'_>, length: usize) -> Result<usize> {
    let given = if arguments.has(3) { truncated(arguments.number(3)?) } else { 1 };
    let start = if given < 0 { given + length as i64 } else { given - 1 };
    Ok(start.clamp(0, length as i64) as usize)
}

/// These numbers, followed by the captures of the last match; by `count_min` of them at least.
fn results(
    lua: &Lua,
    numbers: &[usize],
    matcher: &Matcher<'_>,
    count_min: usize,
) -> std::result::Result<MultiValue, Fault> {
    let count = matcher.captures_count().max(count_min);
    let mut values = Vec::with_capacity(numbers.len() + count);
    values.extend(numbers.iter().map(|number| Value::Integer(*number as i64)));
    for index in 0..count {
        values.push(capture(lua, matcher, index)?);
    }
    Ok(MultiValue::from_vec(values))
}

fn not_found() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

/// `string.find(subject, pattern [, start [, plain]])`
fn find(arguments: &Arguments<'_>) -> Result<MultiValue> {
    let lua = arguments.lua;
    let subject = arguments.string(1)?.as_bytes();
    let pattern = arguments.string(2)?.as_bytes();
    let from = start_of_search(arguments, subject.len())?;
    let wants_plain = !matches!(arguments.get(4), None | Some(Value::Nil | Value::Boolean(false)));
    if wants_plain || pattern::is_plain(&pattern) {
        let Some(offset) = pattern::find_plain(arguments.run, &subject[from..], &pattern)? else {
            return Ok(not_found());
        };
        let bounds = [from + offset + 1, from + offset + pattern.len()];
        return Ok(bounds.map(|bound| Value::Integer(bound as i64)).into_iter().collect());
    }
    let mut matcher = Matcher::new(arguments.run, &subject, &pattern, true);
    let values = matcher.search(from).and_then(|found| match found {
        Some((start, end)) => results(lua, &[start + 1, end], &matcher, 0),
        None => Ok(not_found()),
    });
    values.map_err(|fault| fault.into_error(lua))
}

/// `string.match(subject, pattern [, start])`
fn match_first(arguments: &Arguments<'_>) -> Result<MultiValue> {
    let lua = arguments.lua;
    let subject = arguments.string(1)?.as_bytes();
    let pattern = arguments.string(2)?.as_bytes();
    let mut matcher = Matcher::new(arguments.run, &subject, &pattern, true);
    let values = matcher.search(start_of_search(arguments, subject.len())?).and_then(|found| match found {
        Some(_) => results(lua, &[], &matcher, 1),
        None => Ok(not_found()),
    });
    values.map_err(|fault| fault.into_error(lua))
}

/// One step of `string.gmatch`, given subject, pattern and offset: the next offset, and the
/// captures.
pub(super) fn next_match(arguments: &Arguments<'_>) -> Result<MultiValue> {
    let lua = arguments.lua;
    let subject = arguments.string(1)?.as_bytes();
    let pattern = arguments.string(2)?.as_bytes();
    let mut matcher = Matcher::new(arguments.run, &subject, &pattern, false);
    let values = matcher.search(arguments.integer(3)? as usize).and_then(|found| match found {
        Some(_) => results(lua, &[matcher.resume_at()], &matcher, 1),
        None => Ok(MultiValue::new()),
    });
    values.map_err(|fault| fault.into_error(lua))
}

/// A call of `string.gsub` under way.
struct Substitution<'a> {
    matcher: Matcher<'a>,
    subject: &'a [u8],
    out: Buffer<'a>,
    /// The end of the last match.
    done: usize,
    count: i64,
    count_max: i64,
}

impl Substitution<'_> {
    /// Copies the subject up to the next match. Returns false if there is none.
    fn advance(&mut self) -> std::result::Result<bool, Fault> {
        if self.count >= self.count_max {
            return Ok(false);
        }
        let from = if self.count == 0 { 0 } else { self.matcher.resume_at() };
        let Some((start, end)) = self.matcher.search(from)? else { return Ok(false) };
        self.out.push(&self.subject[self.done..start])?;
        (self.done, self.count) = (end, self.count + 1);
        Ok(true)
    }

    /// Replaces all matches with a text, in which `%0` to `%9` are the match and its captures.
    fn with_template(&mut self, template: &[u8]) -> std::result::Result<(), Fault> {
        while self.advance()? {
            let mut rest = template;
            while let Some(escape) = rest.iter().position(|byte| *byte == b'%') {
                self.out.push(&rest[..escape])?;
                // After a last `%`, Lua reads the NUL that ends its string.
                match *rest.get(escape + 1).unwrap_or(&0) {
                    b'0' => self.out.push(self.matcher.matched())?,
                    digit @ b'1'..=b'9' => match self.matcher.capture((digit - b'1').into())? {
                        Capture::Text(text) => self.out.push(text)?,
                        Capture::Position(position) => self.out.push(position.to_string().as_bytes())?,
                    },
                    other => self.out.push(&[other])?,
                }
                rest = rest.get(escape + 2..).unwrap_or_default();
            }
            self.out.push(rest)?;
        }
        Ok(())
    }

    /// Replaces all matches with what a function returns or a table has for their captures.
    fn with_callback(&mut self, arguments: &Arguments<'_>, replace_all: &Function, replacement: &Value) -> Result<()> {
        let lua = arguments.lua;
        let is_table = replacement.is_table();
        // Raised afterwards, so that they name the line of the script.
        let mut fault = None;
        let mut invalid_type = None;
        lua.scope(|scope| {
            let step = scope.create_function_mut(|lua, value: Value| {
                match value {
                    _ if self.count == 0 => {}
                    Value::Nil | Value::Boolean(false) => self.out.push(self.matcher.matched())?,
                    Value::String(text) => self.out.push(&text.as_bytes())?,
                    other => match lua.coerce_string(other.clone())? {
                        Some(text) => self.out.push(&text.as_bytes())?,
                        None => invalid_type = Some(type_name(&other)),
                    },
                }
                if invalid_type.is_some() {
                    return Ok(MultiValue::new());
                }
                arguments.run.spend(VALUE_WORK)?;
                Ok(self.next_captures(lua, is_table).map_err(|error| fault = Some(error)).unwrap_or_default())
            })?;
            callbacks::call(arguments, replace_all, (step, replacement, is_table))
        })?;
        match invalid_type {
            Some(name) => Err(raise(lua, format_args!("invalid replacement value (a {name})"))),
            None => fault.map_or(Ok(()), |fault| Err(fault.into_error(lua))),
        }
    }

    /// The captures of the next match; none after the last.
    fn next_captures(&mut self, lua: &Lua, only_first: bool) -> std::result::Result<MultiValue, Fault> {
        if !self.advance()? {
            return Ok(MultiValue::new());
        }
        // The script runs next, and may nest a hundred substitutions.
        self.matcher.release_memory();
        if only_first {
            return Ok(MultiValue::from_vec(vec![capture(lua, &self.matcher, 0)?]));
        }
        results(lua, &[], &self.matcher, 1)
    }
}

fn capture(lua: &Lua, matcher: &Matcher<'_>, index: usize) -> std::result::Result<Value, Fault> {
    Ok(match matcher.capture(index)? {
        Capture::Text(text) => Value::String(lua.create_string(text)?),
        Capture::Position(position) => Value::Integer(position as i64),
    })
}

/// `string.gsub(subject, pattern, replacement [, count])`
fn gsub(arguments: &Arguments<'_>, replace_all: &Function) -> Result<(Value, i64)> {
    let lua = arguments.lua;
    let run = arguments.run;
    let original = arguments.string(1)?;
    let subject = original.as_bytes();
    let pattern = arguments.string(2)?.as_bytes();
    let count_max = if arguments.has(4) { arguments.int(4)? } else { i64::MAX };
    let matcher = Matcher::new(run, &subject, &pattern, true);
    let out = Buffer::new(lua, run);
    let mut substitution = Substitution { matcher, subject: &subject, out, done: 0, count: 0, count_max };
    match arguments.get(3) {
        Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => {
            substitution.with_template(&arguments.string(3)?.as_bytes()).map_err(|fault| fault.into_error(lua))?;
        }
        Some(callback @ (Value::Function(_) | Value::Table(_))) => {
            substitution.with_callback(arguments, replace_all, callback)?;
        }
        _ => return Err(arguments.refuse(3, "string/function/table expected")),
    }
    if substitution.count == 0 {
        return Ok((Value::String(original), 0));
    }
    substitution.out.push(&subject[substitution.done..])?;
    Ok((substitution.out.finish()?, substitution.count))
}

/// `string.format(format, ...)`: the original, which may read each argument once.
fn format(arguments: &Arguments<'_>, pcall: &Function, stock: &Function) -> Result<Value> {
    let bytes = arguments.string_bytes();
    if bytes > arguments.run.memory.output_bytes_max() {
        return Err(out_of_memory());
    }
    arguments.run.spend(bytes)?;
    let (has_succeeded, result): (bool, Value) = pcall.call((stock, &arguments.values))?;
    let (false, Value::String(error)) = (has_succeeded, &result) else { return Ok(result) };
    // The original has not seen the script's call, so its error lacks the name and the line.
    let error = lossy(&error.as_bytes());
    let about_argument = error.strip_prefix("bad argument #").and_then(|rest| {
        let (number, problem) = rest.split_once(" to '?' (")?;
        Some(arguments.refuse(number.parse().ok()?, problem.strip_suffix(')')?))
    });
    Err(match about_argument {
        Some(error) => error,
        None if error == OUT_OF_MEMORY => out_of_memory(),
        None => raise(arguments.lua, error),
    })
}

/// `string.rep(text, count)`
fn rep(arguments: &Arguments<'_>) -> Result<Value> {
    let text = arguments.string(1)?.as_bytes();
    let count = arguments.int(2)?;
    let mut out = Buffer::new(arguments.lua, arguments.run);
    if count > 0 {
        out.push(&text)?;
        out.repeat_to(text.len().saturating_mul(count as usize))?;
    }
    out.finish()
}

/// `string.char(...)`
fn char(arguments: &Arguments<'_>) -> Result<Value> {
    let byte = |number| u8::try_from(arguments.int(number)?).map_err(|_| arguments.refuse(number, "invalid value"));
    let bytes: Vec<u8> = (1..=arguments.count()).map(byte).collect::<Result<_>>()?;
    arguments.lua.create_string(bytes).map(Value::String)
}
