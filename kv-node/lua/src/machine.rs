//! An interpreter, and the scripts that it has compiled.
//!
//! It is kept from script to script, because a new one takes longer than most scripts.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::Version;
use mlua::{Function, Lua, LuaOptions, RegistryKey, Result, StdLib, Table, Value};
use xxhash_rust::xxh3::Xxh3Builder;

use super::compiler::{Compiler, SCRIPT_NAME};
use super::error::{Failure, error_for_client, text_for_client};
use super::library::{self, Library, LoadError, Registry};
use super::memory::{DECODED_BYTES_MAX, OUT_OF_MEMORY};
use super::options::Options;
use super::reply::Names;
use super::run::{KillSwitch, Run, VALUE_WORK};
use super::{Call, Callee, Digest, Limits, SharedHost, api, bits, builtin, json, msgpack, pace, packing, values};

/// The name of the chunks that set up what scripts see.
pub(super) const PRELUDE_NAME: &str = "=(prelude)";
/// Above this, what a script has left is collected at once. Otherwise that happens by and by.
const GARBAGE_BYTES_MAX: usize = 16 << 20;
/// Most compiled scripts.
const COMPILED_COUNT_MAX: usize = 4096;
/// Most bytes of their texts.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// Most bytes that the libraries of one request declare.
const DECLARED_BYTES_MAX: usize = 16 << 20;

/// Each call hashes the whole text, and the scripts of job queues have tens of kilobytes.
type Compiled = HashMap<Box<[u8]>, (RegistryKey, Options), Xxh3Builder>;

pub(super) struct Machine {
    lua: Lua,
    run: Rc<Run>,
    names: Rc<Names>,
    /// The fields of the global table.
    globals: Table,
    /// Calls a script with its `KEYS` and `ARGV`; returns whether it has succeeded, and its result.
    enter: Function,
    /// The same for the top level of a library.
    enter_library: Function,
    /// The same for a function, with its keys and arguments.
    enter_function: Function,
    compiler: Rc<Compiler>,
    /// By their texts. In the registry: a `Function` would take one of the 8,000 references that
    /// the arguments of a call need too.
    compiled: Compiled,
    /// The same for libraries, whose sources are no valid scripts.
    libraries: Compiled,
    compiled_bytes: usize,
    /// The functions of the libraries whose top level has run, by their keys.
    loaded: HashMap<Bytes, Loaded>,
}

struct Loaded {
    /// The source, and the version of its key.
    source: Box<[u8]>,
    version: Version,
    /// A table, in the order of their registration.
    callbacks: RegistryKey,
}

impl Machine {
    pub(super) fn new(limits: Limits, switch: &Arc<KillSwitch>) -> Result<Machine> {
        let lua = Lua::new_with(
            StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS,
            // A panic must end the node, even within `pcall`.
            LuaOptions::new().catch_rust_panics(false),
        )?;
        let run = Rc::new(Run::new(&lua, Arc::clone(switch), limits));
        let compiler = Rc::new(Compiler::new(&lua)?);
        let globals = lua.globals();
        let names = Rc::new(Names::new(&lua)?);
        let redis = api::library(&lua, &run, &names)?;
        let native = builtin::replace(&lua, &run, &compiler)?;
        let libraries = lua.create_table()?;
        libraries.raw_set("redis", &redis)?;
        libraries.raw_set("cjson", json::library(&lua, &run, &run.json)?)?;
        libraries.raw_set("cmsgpack", msgpack::library(&lua, &run)?)?;
        libraries.raw_set("struct", packing::library(&lua, &run)?)?;
        libraries.raw_set("bit", bits::library(&lua, &run)?)?;
        native.raw_set("libraries", libraries)?;
        native.raw_set("loading", library::api(&lua, &run)?)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(PRELUDE_NAME);
        let (shown, enter, enter_library, enter_function, read_only): (Table, _, _, _, Vec<Table>) =
            prelude.call((&globals, native))?;
        lua.set_globals(shown)?;
        run.read_only.replace(read_only.iter().map(Table::to_pointer).collect());
        pace::install(&lua, &run)?;
        lua.set_memory_limit(limits.memory_bytes_max)?;
        let hasher = Xxh3Builder::new().with_seed(fastrand::u64(..));
        Ok(Machine {
            lua,
            run,
            names,
            globals,
            enter,
            enter_library,
            enter_function,
            compiler,
            compiled: HashMap::with_hasher(hasher),
            libraries: HashMap::with_hasher(hasher),
            compiled_bytes: 0,
            loaded: HashMap::new(),
        })
    }

    /// What these sources declare.
    pub(super) fn load_all<'a>(
        self,
        sources: impl IntoIterator<Item = &'a [u8]>,
    ) -> std::result::Result<Vec<(Library, &'a [u8])>, LoadError> {
        self.run.begin();
        let mut libraries = Vec::new();
        let mut bytes = 0;
        for source in sources {
            let library = self.load(source).map_err(|text| {
                let is_limit = self.run.still_runs().is_err() || text.ends_with(OUT_OF_MEMORY);
                if is_limit { LoadError::Limit(text) } else { LoadError::Mistake(text) }
            })?;
            // Declarations are outside the interpreter, and so outside its memory limit.
            bytes += library.declared_bytes();
            if bytes > DECLARED_BYTES_MAX {
                return Err(LoadError::Limit(format!(
                    "ERR the names and descriptions of the functions exceed the limit of {DECLARED_BYTES_MAX} bytes"
                )));
            }
            libraries.push((library, source));
        }
        Ok(libraries)
    }

    fn load(&self, source: &[u8]) -> std::result::Result<Library, String> {
        let name = Library::name_of(source)?;
        let top_level = self.compiler.library(&self.lua, source, &|| self.run.check())?;
        self.run.registry.replace(Registry::Collecting { functions: Vec::new(), names: HashSet::new(), bytes: 0 });
        let result = self.run.check().and_then(|()| self.enter_library.call::<(bool, Value)>(top_level));
        let reason = match (result, self.run.registry.take()) {
            (Ok((true, _)), Registry::Collecting { functions, .. }) if !functions.is_empty() => {
                return Ok(Library { name, functions });
            }
            (Ok((true, _)), _) => return Err("ERR No functions registered".to_owned()),
            (Ok((false, value)), _) => {
                self.run.failure.take().map_or_else(|| text_for_client(&value), |failure| failure.text)
            }
            (Err(error), _) => error_for_client(&error),
        };
        Err(format!("ERR Error registering functions: {}", super::reply::text_line(&reason)))
    }

    /// The compiled script, or the reply that says why it cannot be compiled.
    fn compile(&mut self, text: &[u8], is_library: bool) -> std::result::Result<(Function, Options), Frame> {
        let known = if is_library { &self.libraries } else { &self.compiled };
        if let Some((key, options)) = known.get(text)
            && let Ok(function) = self.lua.registry_value(key)
        {
            return Ok((function, *options));
        }
        let (function, options) = match is_library {
            true => self.compiler.library(&self.lua, text, &|| self.run.check()).map(|top| (top, Options::default())),
            false => self.compiler.script(&self.lua, text, &|| self.run.check()),
        }
        .map_err(Frame::error)?;
        if self.compiled.len() + self.libraries.len() >= COMPILED_COUNT_MAX
            || self.compiled_bytes + text.len() > COMPILED_BYTES_MAX
        {
            self.compiled.clear();
            self.libraries.clear();
            self.loaded.clear();
            self.compiled_bytes = 0;
            self.lua.expire_registry_values();
        }
        // Without memory for that, it is compiled again the next time.
        if let Ok(key) = self.lua.create_registry_value(&function) {
            self.compiled_bytes += text.len();
            let known = if is_library { &mut self.libraries } else { &mut self.compiled };
            known.insert(text.into(), (key, options));
        }
        Ok((function, options))
    }

    pub(super) fn set_time_max(&self, time_max: std::time::Duration) {
        self.run.time_max.set(time_max);
    }

    /// Runs a script. `Err` has the reply if it had to be stopped.
    pub(super) fn run(&mut self, script: &Call<'_>, host: SharedHost) -> std::result::Result<Frame, Frame> {
        self.run.begin();
        let reply = self.reply_to(script, host);
        let stopped = self.run.end();
        self.leave(stopped.is_some());
        if stopped.is_some() { Err(reply) } else { Ok(reply) }
    }

    fn reply_to(&mut self, script: &Call<'_>, host: SharedHost) -> Frame {
        let (function, options) = match self.compile(script.text, script.function.is_some()) {
            Ok(compiled) => compiled,
            Err(refusal) => {
                return self.run.still_runs().map_or_else(|stop| Frame::error(error_for_client(&stop)), |()| refusal);
            }
        };
        let options = script.function.map_or(options, |function| function.declaration.options());
        if script.is_read_only && options.are_given && !options.no_writes {
            return Frame::error("ERR Can not execute a script with write flag using *_ro command.");
        }
        let result = self.enter(script, function, host, script.is_read_only || options.no_writes);
        let failure = self.run.failure.borrow_mut().take();
        let reply = match result {
            Ok((true, value)) => self.names.to_reply(&value, &self.run),
            Ok((false, value)) => return self.error(script, failure, &value),
            Err(error) => Err(error),
        };
        reply.unwrap_or_else(|error| Frame::error(self.stop_if_out_of_memory(error_for_client(&error))))
    }

    /// A script that fails at a limit must not be applied in part. Returns the text of its error.
    fn stop_if_out_of_memory(&self, text: String) -> String {
        if text.strip_prefix("ERR ") == Some(OUT_OF_MEMORY) {
            self.run.stop(&text);
        }
        text
    }

    fn enter(
        &mut self,
        script: &Call<'_>,
        function: Function,
        host: SharedHost,
        is_read_only: bool,
    ) -> Result<(bool, Value)> {
        let keys = self.strings(script.keys)?;
        let arguments = self.strings(script.arguments)?;
        pace::reset(&self.lua, &self.run)?;
        self.run.refuses_writes.set(is_read_only);
        self.run.host.replace(Some(host));
        let result = match script.function {
            None => self.enter.call((function, keys, arguments)),
            Some(wanted) => self.call_function(function, script.text, wanted, keys, arguments),
        };
        self.run.host.take();
        result
    }

    fn call_function(
        &mut self,
        top_level: Function,
        source: &[u8],
        wanted: Callee<'_>,
        keys: Table,
        arguments: Table,
    ) -> Result<(bool, Value)> {
        let is_same = |loaded: &&Loaded| loaded.version == wanted.version && *loaded.source == *source;
        let callbacks: Table = match self.loaded.get(wanted.library).filter(is_same) {
            Some(loaded) => self.lua.registry_value(&loaded.callbacks)?,
            None => {
                let callbacks = self.lua.create_table()?;
                self.run.registry.replace(Registry::Keeping(callbacks.clone()));
                let result = self.enter_library.call(top_level);
                self.run.registry.take();
                if let failed @ (false, _) = result? {
                    return Ok(failed);
                }
                let source = source.into();
                let version = wanted.version;
                let loaded = Loaded { source, version, callbacks: self.lua.create_registry_value(&callbacks)? };
                self.loaded.insert(Bytes::copy_from_slice(wanted.library), loaded);
                callbacks
            }
        };
        match callbacks.raw_get::<Option<Function>>(wanted.declaration.number + 1)? {
            Some(callback) => self.enter_function.call((callback, keys, arguments)),
            None => Err(mlua::Error::runtime("the library has not registered the function")),
        }
    }

    fn strings(&self, texts: &[Bytes]) -> Result<Table> {
        let heap_bytes = texts.iter().map(|text| text.len() + DECODED_BYTES_MAX).sum();
        self.run.memory.within(&self.lua, heap_bytes, || {
            let table = self.lua.create_table_with_capacity(texts.len(), 0)?;
            for (position, text) in texts.iter().enumerate() {
                self.run.spend(VALUE_WORK)?;
                table.raw_seti(position + 1, values::text(text))?;
            }
            Ok(table)
        })
    }

    /// The reply for an error that the script has not caught.
    fn error(&self, script: &Call<'_>, failure: Option<Failure>, value: &Value) -> Frame {
        // There is no failure if no memory was left to note it.
        let failure = failure.unwrap_or_else(|| Failure { text: text_for_client(value), place: None });
        let (source, line) = failure.place.unwrap_or_else(|| (SCRIPT_NAME.to_owned(), 1));
        Frame::error(format!(
            "{} script: {}, on {source}:{line}.",
            super::reply::text_line(&self.stop_if_out_of_memory(failure.text)),
            script
                .function
                .map_or_else(|| Digest::of(script.text).to_string(), |function| function.declaration.name.clone())
        ))
    }

    /// Their top levels run again before the next call.
    pub(super) fn reset_libraries(&mut self) {
        self.loaded.clear();
        self.lua.expire_registry_values();
    }

    /// Removes what the script has left.
    fn leave(&mut self, was_stopped: bool) {
        // The variables of a library may be half changed, fill the heap, or hold errors outside of
        // it.
        let may_hold_errors = self.run.memory.has_large_errors() && !self.loaded.is_empty();
        if was_stopped || may_hold_errors {
            self.reset_libraries();
        }
        if may_hold_errors || self.lua.used_memory() > GARBAGE_BYTES_MAX {
            // A failure has no consequence: the next script replaces them, and the collector runs
            // again.
            let _ = ["KEYS", "ARGV"].map(|name| self.globals.raw_set(name, Value::Nil));
            let _ = self.lua.gc_collect();
            if self.lua.used_memory() > GARBAGE_BYTES_MAX && !self.loaded.is_empty() {
                self.leave(true);
            }
        }
    }
}
