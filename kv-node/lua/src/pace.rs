//! How often the interpreter checks the time limit.
//!
//! A hook checks it after a number of instructions. But one instruction, such as `a .. b`, `a < b`
//! or a call of `string.upper`, takes time in proportion to its operands. Those fit in the heap, so
//! the interval shrinks as the heap grows, and a script overruns its limit by a bounded time.
//!
//! The heap can grow a thousandfold within one interval. So the collector runs a whole cycle
//! whenever the heap has doubled, and a finalizer in the prelude then calls [`adjust`].
//!
//! Functions that can take longer than a pass over the heap count their work with [`Run::spend`].

use std::rc::Rc;

use mlua::state::{GcIncParams, GcMode};
use mlua::{HookTriggers, Lua, Result, VmState};

use super::run::Run;

/// The interval for a small heap, in instructions.
const INTERVAL_MAX: u32 = 1024;
/// The interval once a script has a coroutine. Each coroutine has a counter of its own, which
/// cannot be adjusted while another one runs.
const INTERVAL_OF_COROUTINES: u32 = 16;
/// The most that the interval times the size of the heap may be.
const WORK_BYTES_MAX: usize = 1 << 31;

/// Prepares a new interpreter.
pub(super) fn install(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    // Lua reads a multiplier of 0 as "no limit for a step".
    lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().step_multiplier(0)));
    set(lua, run, INTERVAL_MAX)
}

/// A new script starts.
pub(super) fn reset(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    let interval = interval_for_heap(lua);
    if interval == run.interval.get() { Ok(()) } else { set(lua, run, interval) }
}

/// Shortens the interval if the heap has grown.
pub(super) fn adjust(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    shorten(lua, run, interval_for_heap(lua))
}

/// The script is about to create a coroutine, which inherits the interval and starts counting anew.
pub(super) fn before_coroutine(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    run.check()?;
    shorten(lua, run, INTERVAL_OF_COROUTINES)
}

fn interval_for_heap(lua: &Lua) -> u32 {
    (WORK_BYTES_MAX >> lua.used_memory().next_power_of_two().ilog2()).clamp(1, INTERVAL_MAX as usize) as u32
}

fn shorten(lua: &Lua, run: &Rc<Run>, interval: u32) -> Result<()> {
    if interval < run.interval.get() { set(lua, run, interval) } else { Ok(()) }
}

fn set(lua: &Lua, run: &Rc<Run>, interval: u32) -> Result<()> {
    run.interval.set(interval);
    let run = Rc::clone(run);
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(interval), move |lua, _| {
        run.check()?;
        adjust(lua, &run).map(|()| VmState::Continue)
    })
}
