//! Memory that native functions allocate outside of Lua's allocator.
//!
//! A small value can make a huge output, because a table or an argument list can hold the same
//! string many times. So native functions reserve memory before they take it. A reservation must
//! fit in the script's limit together with the heap, and all of them in half of the limit.

use std::cell::Cell;
use std::ffi::c_void;
use std::rc::Rc;

use mlua::{Error, Lua, Result, Value};

use super::pace;
use super::run::Run;

/// A buffer of this size needs no reservation: native functions nest only 200 deep.
const SMALL_BYTES: usize = 4096;
/// Caught errors are collected whenever they have taken this much.
const ERRORS_BYTES_MAX: usize = 16 << 20;
const STEPS_PER_CYCLE: usize = 16;
/// Far below Lua's limit of 200 nested native calls.
const SHALLOW_CALLS_MAX: usize = 64;

/// Most bytes of the heap that a byte of JSON or MessagePack becomes: a table, and its slot in
/// another.
pub(super) const DECODED_BYTES_MAX: usize = 256;

/// The text of Lua's own error.
pub(super) const OUT_OF_MEMORY: &str = "not enough memory";

pub(super) fn out_of_memory() -> Error {
    Error::MemoryError(OUT_OF_MEMORY.to_owned())
}

/// What the running script has taken.
pub(super) struct Memory {
    bytes_max: usize,
    main_thread: *const c_void,
    reserved_bytes: Cell<usize>,
    /// Caught errors since the last full collection.
    errors_bytes: Cell<usize>,
    /// All caught errors that are not small.
    large_errors_bytes: Cell<usize>,
    steps_count: Cell<usize>,
}

impl Memory {
    pub(super) fn new(lua: &Lua, bytes_max: usize) -> Memory {
        let zero = || Cell::new(0);
        Memory {
            bytes_max,
            main_thread: lua.current_thread().to_pointer(),
            reserved_bytes: zero(),
            errors_bytes: zero(),
            large_errors_bytes: zero(),
            steps_count: zero(),
        }
    }

    /// A new script starts.
    pub(super) fn reset(&self) {
        self.large_errors_bytes.set(0);
        self.steps_count.set(0);
    }

    /// `collectgarbage('step')`: returns whether a cycle has ended. The collector runs only whole
    /// cycles, so every so many steps make one.
    pub(super) fn step(&self, lua: &Lua) -> Result<bool> {
        self.steps_count.update(|count| (count + 1) % STEPS_PER_CYCLE);
        if self.steps_count.get() == 0 { lua.gc_collect().map(|()| true) } else { Ok(false) }
    }

    pub(super) fn has_large_errors(&self) -> bool {
        self.large_errors_bytes.get() > 0
    }

    /// The limit of all reservations, and that of a reply.
    pub(super) fn output_bytes_max(&self) -> usize {
        self.bytes_max / 2
    }

    pub(super) fn reserve(&self, lua: &Lua, bytes: usize) -> Result<Reservation<'_>> {
        let mut reservation = Reservation { memory: self, bytes: 0 };
        if bytes > SMALL_BYTES {
            reservation.grow(lua, bytes, bytes)?;
        }
        Ok(reservation)
    }

    /// Runs native code that adds at most `bytes` to the heap. If they are certain to fit, the heap
    /// has no limit meanwhile: under one, mlua wraps each allocation in a protected call, which
    /// takes longer than the allocation.
    pub(super) fn within<T>(&self, lua: &Lua, bytes: usize, run: impl FnOnce() -> Result<T>) -> Result<T> {
        if bytes > self.available_bytes(lua) || !self.is_shallow(lua) {
            return run();
        }
        let limit = lua.set_memory_limit(0)?;
        let result = run();
        lua.set_memory_limit(limit).and(result)
    }

    /// Whether the stack has room for the collector's finalizer. Its overflow in an unprotected
    /// allocation would jump past the native code, and leave the heap without a limit. A coroutine
    /// does not show the calls that have resumed it.
    fn is_shallow(&self, lua: &Lua) -> bool {
        lua.current_thread().to_pointer() == self.main_thread && lua.inspect_stack(SHALLOW_CALLS_MAX, |_| ()).is_none()
    }

    fn available_bytes(&self, lua: &Lua) -> usize {
        let beside_heap = self.bytes_max.saturating_sub(lua.used_memory());
        beside_heap.min(self.output_bytes_max()).saturating_sub(self.reserved_bytes.get())
    }

    /// Notes an error of a native function that the script has caught. Lua sees only a few of its
    /// bytes, so it would collect it too late; and never, while a dead coroutine holds it.
    pub(super) fn note_error(&self, lua: &Lua, bytes: usize) -> Result<()> {
        self.errors_bytes.update(|total| total + bytes);
        if self.errors_bytes.get() > ERRORS_BYTES_MAX {
            self.errors_bytes.set(0);
            lua.gc_collect()?;
        }
        if bytes > SMALL_BYTES {
            self.large_errors_bytes.update(|total| total + bytes);
        }
        if self.large_errors_bytes.get() > self.output_bytes_max() { Err(out_of_memory()) } else { Ok(()) }
    }
}

/// Counts against the script's limit until it is dropped.
pub(super) struct Reservation<'a> {
    memory: &'a Memory,
    bytes: usize,
}

impl Reservation<'_> {
    /// Grows to `wanted` bytes, or as far as the limit allows, which must be `needed` at least.
    fn grow(&mut self, lua: &Lua, needed: usize, wanted: usize) -> Result<()> {
        if self.bytes + self.memory.available_bytes(lua) < needed {
            lua.gc_collect()?;
        }
        let bytes = wanted.min(self.bytes + self.memory.available_bytes(lua));
        if bytes < needed {
            return Err(out_of_memory());
        }
        self.memory.reserved_bytes.update(|total| total + bytes - self.bytes);
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.memory.reserved_bytes.update(|total| total - self.bytes);
    }
}

/// The output of a native function. Writing to it obeys the limits of both memory and time.
pub(super) struct Buffer<'a> {
    pub(super) lua: &'a Lua,
    run: &'a Rc<Run>,
    bytes: Vec<u8>,
    reservation: Reservation<'a>,
}

impl<'a> Buffer<'a> {
    pub(super) fn new(lua: &'a Lua, run: &'a Rc<Run>) -> Buffer<'a> {
        Buffer { lua, run, bytes: Vec::new(), reservation: Reservation { memory: &run.memory, bytes: 0 } }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline]
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.make_room(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// The caller counts its work.
    #[inline]
    pub(super) fn push_byte(&mut self, byte: u8) -> Result<()> {
        if self.bytes.len() == self.bytes.capacity() {
            return self.push(&[byte]);
        }
        self.bytes.push(byte);
        Ok(())
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
    }

    /// Replaces the byte at a position, and inserts further ones behind it.
    pub(super) fn replace_byte(&mut self, at: usize, byte: u8, further: &[u8]) -> Result<()> {
        self.bytes[at] = byte;
        if further.is_empty() {
            return Ok(());
        }
        self.push(further)?;
        self.bytes[at + 1..].rotate_right(further.len());
        self.run.spend((self.bytes.len() - at) / 8)
    }

    /// Repeats the contents until they have this length.
    pub(super) fn repeat_to(&mut self, length: usize) -> Result<()> {
        self.make_room(length - self.bytes.len())?;
        while (1..length).contains(&self.bytes.len()) {
            self.bytes.extend_from_within(..self.bytes.len().min(length - self.bytes.len()));
        }
        Ok(())
    }

    #[inline]
    fn make_room(&mut self, bytes: usize) -> Result<()> {
        self.run.spend(1 + bytes / 8)?;
        let needed = self.bytes.len() + bytes;
        if needed > self.bytes.capacity() { self.grow(needed) } else { Ok(()) }
    }

    #[cold]
    fn grow(&mut self, needed: usize) -> Result<()> {
        let mut capacity = needed.max(2 * self.bytes.capacity()).max(256);
        if capacity > SMALL_BYTES {
            self.reservation.grow(self.lua, needed, capacity)?;
            capacity = self.reservation.bytes;
        }
        self.bytes.reserve_exact(capacity - self.bytes.len());
        Ok(())
    }

    /// The contents as a string of the script.
    pub(super) fn finish(&self) -> Result<Value> {
        let heap_bytes = self.bytes.len() + DECODED_BYTES_MAX;
        let text = self.run.memory.within(self.lua, heap_bytes, || self.lua.create_string(&self.bytes))?;
        pace::adjust(self.lua, self.run)?;
        Ok(Value::String(text))
    }
}
