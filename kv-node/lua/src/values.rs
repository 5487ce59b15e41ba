//! Cheap ways for strings to cross mlua.
//!
//! mlua normally holds each string by a reference, which takes longer than copying a short one. It
//! makes none for a `str` that it stores in a table, or for a `BString` that it reads from one.

use bstr::{BStr, BString};
use mlua::{Either, Error, Lua, Result, Table, Value};

use super::run::{Run, VALUE_WORK};

/// Checking or copying a longer string may cost more than its reference.
const SHORT_BYTES_MAX: usize = 256;
/// In such a heap, the copy of one key needs no reservation, and one table is walked quickly.
const SMALL_HEAP_BYTES_MAX: usize = 8 << 20;
/// The quick way to walk a table is a native call, and Lua nests only 200 of them.
const NESTED_CALLS_MAX: usize = 16;
const END_OF_PASS: Error = Error::StackError;

/// A string to store in a table.
pub(super) type Text<'a> = Either<&'a str, &'a BStr>;

#[inline]
pub(super) fn text(bytes: &[u8]) -> Text<'_> {
    let short = (bytes.len() <= SHORT_BYTES_MAX).then(|| str::from_utf8(bytes).ok()).flatten();
    short.map_or(Either::Right(BStr::new(bytes)), Either::Left)
}

/// The key of a table.
#[derive(Clone, Copy)]
pub(super) enum Key<'a> {
    Text(&'a [u8]),
    Any(&'a Value),
}

/// Visits all pairs of a table once, in Lua's order, and counts that work. `depth` is the number
/// of walks that are under way.
pub(super) fn for_each_pair(
    lua: &Lua,
    run: &Run,
    table: &Table,
    depth: usize,
    mut visit: impl FnMut(Key<'_>, &Value) -> Result<()>,
) -> Result<()> {
    let is_heap_small = lua.used_memory() <= SMALL_HEAP_BYTES_MAX;
    // In a large heap, even a table without items can have millions of slots to walk.
    if is_heap_small { run.spend(VALUE_WORK) } else { run.check() }?;
    let mut visit = |key: Key<'_>, value: &Value| run.spend(VALUE_WORK).and_then(|()| visit(key, value));
    if depth > NESTED_CALLS_MAX {
        return table.pairs().try_for_each(|pair| pair.and_then(|(key, value)| visit(Key::Any(&key), &value)));
    }
    let mut visited_count = 0;
    // A weak table can lose pairs between two passes.
    if is_heap_small && table.raw_len() == 0 && table.metatable().is_none() {
        // mlua turns a number into a string here, and fails on other types. So this pass ends at
        // the first key that may be no string, and the next one goes on there.
        let mut failure = None;
        let pass = table.for_each(|key: BString, value: Value| {
            if key.len() > SHORT_BYTES_MAX || matches!(key[..], [b'0'..=b'9' | b'-', ..]) || key == "inf" {
                return Err(END_OF_PASS);
            }
            visited_count += 1;
            visit(Key::Text(&key), &value).map_err(|error| {
                failure = Some(error);
                END_OF_PASS
            })
        });
        match (failure, pass) {
            (Some(error), _) => return Err(error),
            (None, Err(Error::StackError | Error::FromLuaConversionError { .. })) => {}
            (None, result) => return result,
        }
    }
    table.for_each(|key: Value, value: Value| {
        if visited_count == 0 {
            return visit(Key::Any(&key), &value);
        }
        visited_count -= 1;
        Ok(())
    })
}
