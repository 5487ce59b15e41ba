//! The scripts that a node knows by their SHA-1.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_util::blocking::block;
use mlua::{Error, Lua, LuaOptions, StdLib};
use parking_lot::Mutex;

use super::compiler::{Compiler, SHORT_BYTES_MAX};
use super::{Digest, Limits};

/// Most scripts that a node remembers.
const COUNT_MAX: usize = 10_000;
/// Most bytes of them.
const BYTES_MAX: usize = 64 << 20;

/// The texts of scripts, for `EVALSHA`. The oldest are forgotten when there are too many.
#[derive(Default)]
pub struct ScriptCache(Mutex<Known>);

#[derive(Default)]
struct Known {
    texts: HashMap<Digest, Bytes>,
    oldest_first: VecDeque<Digest>,
    bytes: usize,
}

impl ScriptCache {
    pub fn get(&self, digest: Digest) -> Option<Bytes> {
        self.0.lock().texts.get(&digest).cloned()
    }

    /// Remembers a script. An error says why it cannot be compiled.
    pub fn add(&self, text: &[u8], time_max: Duration) -> Result<Digest, String> {
        let digest = Digest::of(text);
        if self.0.lock().texts.contains_key(&digest) {
            return Ok(digest);
        }
        check(text, Limits::of(time_max))?;
        self.insert(digest, text);
        Ok(digest)
    }

    /// The name of a script. An error says why it cannot be compiled.
    pub fn check(text: &[u8], time_max: Duration) -> Result<Digest, String> {
        check(text, Limits::of(time_max)).map(|()| Digest::of(text))
    }

    /// Remembers a script that was checked.
    pub fn insert(&self, digest: Digest, text: &[u8]) {
        let mut known = self.0.lock();
        // A copy, because a slice would keep the whole read buffer in memory.
        if known.texts.insert(digest, Bytes::copy_from_slice(text)).is_none() {
            known.oldest_first.push_back(digest);
            known.bytes += text.len();
        }
        while known.texts.len() > COUNT_MAX || known.bytes > BYTES_MAX {
            let Some(oldest) = known.oldest_first.pop_front() else { break };
            known.bytes -= known.texts.remove(&oldest).map_or(0, |text| text.len());
        }
    }

    /// The size of the texts.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    pub fn clear(&self) {
        *self.0.lock() = Known::default();
    }
}

/// Whether a script can be compiled within its limits.
fn check(text: &[u8], limits: Limits) -> Result<(), String> {
    thread_local! {
        static FOR_SHORT: Option<(Lua, Compiler)> = interpreter().ok();
    }
    /// Long scripts are compiled one at a time, so that the limit of memory holds for all clients.
    static TURN: Mutex<()> = Mutex::new(());
    const NO_MEMORY: &str = "ERR not enough memory to compile the script";

    if text.len() <= SHORT_BYTES_MAX {
        return FOR_SHORT.with(|made| {
            let (lua, compiler) = made.as_ref().ok_or(NO_MEMORY)?;
            compiler.script(lua, text, &|| Ok(())).map(drop)
        });
    }
    let started = Instant::now();
    let is_in_time = || match started.elapsed() < limits.time_max {
        true => Ok(()),
        false => Err(Error::runtime(format!("timed out after {} ms", limits.time_max.as_millis()))),
    };
    block(|| {
        let _turn = TURN.lock();
        let (lua, compiler) = interpreter().map_err(|_| NO_MEMORY)?;
        lua.set_memory_limit(limits.memory_bytes_max).map_err(|_| NO_MEMORY)?;
        compiler.script(&lua, text, &is_in_time).map(drop)
    })
}

fn interpreter() -> mlua::Result<(Lua, Compiler)> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new())?;
    Compiler::new(&lua).map(|compiler| (lua, compiler))
}
