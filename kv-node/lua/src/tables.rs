//! The functions of the library `table` whose originals do not obey a script's limits.
//!
//! The length of a table says nothing about its size: one with the keys 1, 2, 4, ... 2^29 has 30
//! items and can have the length 2^29.

use std::rc::Rc;

use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, native};
use super::callbacks;
use super::error::{Raised, raise};
use super::run::{Run, VALUE_WORK};

/// The memory of an item of a list.
const ITEM_BYTES: usize = 16;
/// The original sorts without a hook if the square of the length, times the bytes that one
/// comparison reads, stays below this. Its worst case is quadratic.
const SORT_WORK_MAX: usize = 1 << 31;

/// Replaces them in the library.
pub(super) fn replace(lua: &Lua, run: &Rc<Run>, helpers: &Table) -> Result<()> {
    let table: Table = lua.globals().raw_get("table")?;
    let stock = |name| table.raw_get::<Function>(name);
    let stock_insert = stock("insert")?;
    let stock_remove = stock("remove")?;
    let stock_sort = stock("sort")?;
    let over_table: Function = helpers.raw_get("over_table")?;
    let less: Function = helpers.raw_get("less")?;
    table.raw_set("insert", native(lua, run, move |call| insert(call, &stock_insert))?)?;
    table.raw_set("remove", native(lua, run, move |call| remove(call, &stock_remove))?)?;
    for name in ["foreach", "foreachi"] {
        let stock = stock(name)?;
        let over_table = over_table.clone();
        let visit = move |call: &Arguments<'_>| {
            call.table(1)?;
            call_stock(call, &over_table, &stock, Some(call.function(2)?))
        };
        table.raw_set(name, native(lua, run, visit)?)?;
    }
    let sort = move |call: &Arguments<'_>| {
        let list = call.table(1)?;
        let comparison = match call.has(2) {
            true => Some(call.function(2)?),
            false => (!sorts_quickly(call.run, list)?).then_some(&less),
        };
        call_stock(call, &over_table, &stock_sort, comparison)
    };
    table.raw_set("sort", native(lua, run, sort)?)
}

/// Calls an original that takes a table and a callback.
fn call_stock(
    arguments: &Arguments<'_>,
    over_table: &Function,
    stock: &Function,
    callback: Option<&Function>,
) -> Result<MultiValue> {
    let is_native = callback.is_some_and(|callback| callback.info().what == "C");
    let results = callbacks::call(arguments, over_table, (stock, arguments.table(1)?, callback, is_native))?;
    results.as_table().into_iter().flat_map(Table::sequence_values).collect()
}

fn sorts_quickly(run: &Run, list: &Table) -> Result<bool> {
    let length = list.raw_len();
    let bytes_max = SORT_WORK_MAX / length.saturating_mul(length).max(1);
    let mut longest = ITEM_BYTES;
    for index in 1..=length {
        match list.raw_get(index)? {
            Value::Integer(_) | Value::Number(_) => {}
            Value::String(text) => longest = longest.max(text.as_bytes().len()),
            _ => return Ok(false),
        }
        if longest > bytes_max {
            return Ok(false);
        }
    }
    run.spend(length * length * longest).map(|()| true)
}

/// Whether moving this many items takes no longer than a pass over the heap.
fn fits_in_heap(lua: &Lua, count: i64) -> bool {
    count <= (lua.used_memory() / ITEM_BYTES) as i64
}

/// Copies the item at each of these indexes to its neighbor.
fn shift(run: &Run, list: &Table, indexes: impl Iterator<Item = i64>, distance: i64) -> Result<()> {
    for index in indexes {
        run.spend(VALUE_WORK)?;
        list.raw_set(index + distance, list.raw_get::<Value>(index)?)?;
    }
    Ok(())
}

/// `table.insert(list, [index,] value)`
fn insert(arguments: &Arguments<'_>, stock: &Function) -> Result<()> {
    let list = arguments.table(1)?;
    let length = list.raw_len();
    let index = match arguments.count() {
        2 => None,
        3 => Some(arguments.int(2)?),
        _ => return Err(raise(arguments.lua, "wrong number of arguments to 'insert'")),
    };
    if length == 0 && arguments.run.is_read_only(list) {
        return Err(Error::external(Raised::Text("Attempt to modify a readonly table".to_owned())));
    }
    let value = &arguments.values[arguments.count() - 1];
    match index {
        None => list.raw_seti(length + 1, value),
        Some(index) if fits_in_heap(arguments.lua, length as i64 - index) => stock.call((list, index, value)),
        Some(index) => {
            shift(arguments.run, list, (index..=length as i64).rev(), 1)?;
            list.raw_set(index, value)
        }
    }
}

/// `table.remove(list [, index])`
fn remove(arguments: &Arguments<'_>, stock: &Function) -> Result<MultiValue> {
    let list = arguments.table(1)?;
    let length = list.raw_len() as i64;
    let index = if arguments.has(2) { arguments.int(2)? } else { length };
    if !(1..=length).contains(&index) {
        return Ok(MultiValue::new());
    }
    if index < length && fits_in_heap(arguments.lua, length - index) {
        return stock.call((list, index));
    }
    let removed = list.raw_get(index)?;
    shift(arguments.run, list, index + 1..=length, -1)?;
    list.raw_seti(length as usize, Value::Nil)?;
    Ok(MultiValue::from_vec(vec![removed]))
}
