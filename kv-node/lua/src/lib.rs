//! Scripts in Lua 5.1, as Redis 7 runs them.
//!
//! ```text
//! request --> Texts: the scripts that this node knows, for EVALSHA
//!                |
//!                v  executor, on the leader
//!             Engine --> Machine: interpreter, compiled scripts
//!                             |  redis.call
//!                             v
//!                        the executor runs the command on its copy of the state
//! ```
//!
//! A script has a limit of time and of memory, and another thread can stop it ([`KillSwitch`]).
//! [`pace`] and [`memory`] say how the limits hold within library functions, and
//! `tests/inventory.rs` lists every function with the reason why it obeys them.
//!
//! Nothing that a script changes in the interpreter is left for the next script.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "it has no API of its own")]
#![allow(rustdoc::private_intra_doc_links, reason = "its pages are for contributors")]

mod api;
mod arguments;
mod bits;
mod builtin;
mod callbacks;
mod compiler;
mod error;
mod json;
mod library;
mod machine;
mod memory;
mod msgpack;
pub mod number;
mod options;
mod pace;
mod packing;
mod pattern;
mod random;
mod reply;
mod request;
mod run;
mod strings;
mod tables;
#[cfg(test)]
mod tests;
mod texts;
mod values;

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_node_util::hex::{hex, parse_byte};
use sha1::{Digest as _, Sha1};

use machine::Machine;

pub use library::{Declaration, Library, LoadError};
pub use options::Options;
pub use run::KillSwitch;
pub use texts::ScriptCache;

/// Limits of a script.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub time_max: Duration,
    /// Memory of the interpreter, with what has not been collected yet.
    pub memory_bytes_max: usize,
}

impl Limits {
    /// This limit of time, and the usual one of memory.
    pub fn of(time_max: Duration) -> Limits {
        Limits { time_max, memory_bytes_max: 512 << 20 }
    }
}

/// The SHA-1 by which clients name a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Digest([u8; 20]);

impl Digest {
    pub fn of(text: &[u8]) -> Digest {
        Digest(Sha1::digest(text).into())
    }

    /// In lower case.
    pub fn to_hex(self) -> [u8; 40] {
        std::array::from_fn(|at| b"0123456789abcdef"[usize::from(self.0[at / 2] >> (4 - at % 2 * 4) & 15)])
    }

    /// Reads what a client has sent: 40 hexadecimal digits of either case.
    pub fn parse(name: &[u8]) -> Option<Digest> {
        let (pairs, []) = name.as_chunks::<2>() else { return None };
        let bytes: Option<Vec<u8>> = pairs.iter().copied().map(parse_byte).collect();
        Some(Digest(bytes?.try_into().ok()?))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

/// A script to run.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pub text: &'a [u8],
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    /// Whether commands that write are refused.
    pub is_read_only: bool,
    /// The function to call, if the text is a library.
    pub function: Option<Callee<'a>>,
}

/// A function of a library.
#[derive(Clone, Copy, Debug)]
pub struct Callee<'a> {
    pub declaration: &'a Declaration,
    /// The key of the library, and its version. Another version has new variables.
    pub library: &'a [u8],
    pub version: kv_store::Version,
}

impl Call<'_> {
    /// The flags of the script. It has none if its first line is malformed: it will not run then.
    pub fn options(&self) -> Options {
        let of_script = || Options::take(self.text).map(|(options, _)| options).unwrap_or_default();
        self.function.map_or_else(of_script, |function| function.declaration.options())
    }
}

impl Library {
    /// The name in the first line of a source. An error has the text of the reply.
    pub fn name_of(source: &[u8]) -> Result<String, String> {
        library::take_name(source).map(|(name, _)| name)
    }

    /// Runs the top levels of these sources in an interpreter of their own. The limits are for all
    /// of them together.
    pub fn load_all<'a>(
        sources: impl IntoIterator<Item = &'a [u8]>,
        limits: Limits,
    ) -> Result<Vec<(Library, &'a [u8])>, LoadError> {
        let machine = Machine::new(limits, &Arc::default()).expect("a new interpreter has enough memory");
        machine.load_all(sources)
    }
}

/// What a script can ask of the server.
pub trait Host {
    /// Runs a command, which must not write if `is_read_only` is set. The script expects the reply
    /// of this protocol. If it returns an error, the script has to end.
    fn call(&mut self, request: &[Bytes], is_read_only: bool, protocol: Protocol) -> Result<Frame, &'static str>;

    /// Whether the user of the script may run a command; `None` if there is no such command.
    fn may_call(&self, request: &[Bytes]) -> Option<bool>;
}

/// A host, as the functions of the interpreter hold it while a script runs.
pub(crate) type SharedHost = Rc<RefCell<dyn Host>>;

/// Runs scripts, one at a time.
pub struct Engine {
    limits: Limits,
    switch: Arc<KillSwitch>,
    /// Made for the first script.
    machine: Option<Machine>,
}

impl Engine {
    pub fn new(limits: Limits, switch: Arc<KillSwitch>) -> Engine {
        Engine { limits, switch, machine: None }
    }

    /// Sets the time limit of the next scripts.
    pub fn set_time_max(&mut self, time_max: Duration) {
        self.limits.time_max = time_max;
    }

    /// Gives all libraries new variables.
    pub fn reset_libraries(&mut self) {
        self.machine.iter_mut().for_each(Machine::reset_libraries);
    }

    /// Runs a script. `host` runs its commands, and is not kept afterwards.
    ///
    /// Returns the reply. It is an `Err` if the script had to be stopped, and then none of its
    /// writes may count. After any other error they do, as in Redis.
    pub fn run(&mut self, call: &Call<'_>, host: SharedHost) -> Result<Frame, Frame> {
        let machine = self.machine.get_or_insert_with(|| {
            Machine::new(self.limits, &self.switch).expect("a new interpreter has enough memory")
        });
        machine.set_time_max(self.limits.time_max);
        machine.run(call, host)
    }
}
