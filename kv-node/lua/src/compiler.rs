//! Compiles Lua source within a time limit.
//!
//! Lua's parser takes quadratic time for some sources, such as a long chain of `or`, and runs no
//! hook. So it gets a long source in pieces, and no further piece once the time is over.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaString, Result};

use super::error::{lossy, plain_text};
use super::library::{LIBRARY_NAME, take_name};
use super::options::Options;

/// The name of every script, as error texts have it.
pub(super) const SCRIPT_NAME: &str = "@user_script";
/// A source of this length compiles within milliseconds, whatever it says.
pub(super) const SHORT_BYTES_MAX: usize = 8 << 10;
const PIECE_BYTES: usize = 512;
/// The first byte of precompiled code.
const BYTECODE: u8 = 0x1b;

pub(super) struct Compiler {
    /// Lua's own `load`.
    load: Function,
}

impl Compiler {
    /// The interpreter must still have its original globals.
    pub(super) fn new(lua: &Lua) -> Result<Compiler> {
        Ok(Compiler { load: lua.globals().raw_get("load")? })
    }

    /// Compiles a chunk, unless `check` fails first. Precompiled code, which could crash the
    /// interpreter, is refused.
    pub(super) fn chunk(&self, lua: &Lua, text: &[u8], name: &str, check: &dyn Fn() -> Result<()>) -> Result<Function> {
        if text.len() <= SHORT_BYTES_MAX || text[0] == BYTECODE {
            return lua.load(text).set_name(name).set_mode(ChunkMode::Text).into_function();
        }
        let mut pieces = text.chunks(PIECE_BYTES).take_while(|_| check().is_ok());
        let (function, error): (Option<Function>, Option<LuaString>) = lua.scope(|scope| {
            let next =
                scope.create_function_mut(|lua, ()| pieces.next().map(|piece| lua.create_string(piece)).transpose());
            self.load.call((next?, name))
        })?;
        // A source that was cut off may have compiled, too.
        check()?;
        let message = || error.map(|error| lossy(&error.as_bytes())).unwrap_or_default();
        function.ok_or_else(|| Error::SyntaxError { message: message(), incomplete_input: false })
    }

    /// Compiles the top level of a library. An error has the text of the reply.
    pub(super) fn library(
        &self,
        lua: &Lua,
        source: &[u8],
        check: &dyn Fn() -> Result<()>,
    ) -> std::result::Result<Function, String> {
        let refusal = |error| format!("ERR Error compiling function: {}", plain_text(&error));
        self.chunk(lua, take_name(source)?.1, LIBRARY_NAME, check).map_err(refusal)
    }

    /// Compiles a script. An error has the text of the reply.
    pub(super) fn script(
        &self,
        lua: &Lua,
        script: &[u8],
        check: &dyn Fn() -> Result<()>,
    ) -> std::result::Result<(Function, Options), String> {
        let (options, body) = Options::take(script)?;
        let refusal = |error| format!("ERR Error compiling script (new function): {}", plain_text(&error));
        Ok((self.chunk(lua, body, SCRIPT_NAME, check).map_err(refusal)?, options))
    }
}
