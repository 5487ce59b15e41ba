//! The state of the script that runs, which its native functions share.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use kv_node_resp::Protocol;
use mlua::{Error, Lua, Result, Table};

use super::callbacks::Thrown;
use super::error::{Failure, Raised, size_of_error};
use super::library::Registry;
use super::memory::Memory;
use super::random::Random;
use super::request::Request;
use super::{Limits, SharedHost, json};

/// The work between two checks of the clock. The unit is about that of looking at one byte.
const WORK_PER_CHECK: usize = 1 << 14;
/// The work of creating or converting one value. It is rated high because Lua compares a new string
/// with all strings that have the same hash.
pub(super) const VALUE_WORK: usize = 1 << 8;

/// Stops the running script from another thread.
#[derive(Default)]
pub struct KillSwitch {
    /// The number of the script that runs; 0 if there is none.
    running: AtomicU64,
    killed: AtomicU64,
}

impl KillSwitch {
    /// Whether there was a script to stop.
    pub fn kill(&self) -> bool {
        let running = self.running.load(SeqCst);
        self.killed.store(running, SeqCst);
        running != 0
    }

    /// The number of the running script, from 1; 0 if none runs.
    pub fn running(&self) -> u64 {
        self.running.load(SeqCst)
    }

    /// Whether the running script has been killed; `None` if none runs.
    fn is_killed(&self) -> Option<bool> {
        let running = self.running.load(SeqCst);
        (running != 0).then(|| self.killed.load(SeqCst) == running)
    }
}

/// What native functions need to know of the running script, and what it has changed for itself.
/// Everything is set anew for the next script.
pub(super) struct Run {
    switch: Arc<KillSwitch>,
    runs_count: Cell<u64>,
    started: Cell<Instant>,
    pub(super) time_max: Cell<Duration>,
    /// The work until the next check of the clock.
    work_left: Cell<usize>,
    /// The instructions between two calls of the hook.
    pub(super) interval: Cell<u32>,
    pub(super) memory: Memory,
    /// The addresses of the global table and the libraries, as scripts see them.
    pub(super) read_only: RefCell<Vec<*const c_void>>,
    pub(super) thrown: RefCell<Thrown>,
    /// What runs its commands.
    pub(super) host: RefCell<Option<SharedHost>>,
    /// The memory for its next command.
    pub(super) request: Cell<Request>,
    /// Whether commands that write are refused.
    pub(super) refuses_writes: Cell<bool>,
    /// Why the script has to end.
    stopped: RefCell<Option<Raised>>,
    /// The first error that the script has not caught.
    pub(super) failure: RefCell<Option<Failure>>,
    /// How replies of commands are converted.
    pub(super) protocol: Cell<Protocol>,
    pub(super) registry: RefCell<Registry>,
    pub(super) json: Rc<json::Settings>,
    pub(super) random: RefCell<Option<Random>>,
}

impl Run {
    pub(super) fn new(lua: &Lua, switch: Arc<KillSwitch>, limits: Limits) -> Run {
        Run {
            switch,
            runs_count: Cell::new(0),
            started: Cell::new(Instant::now()),
            time_max: Cell::new(limits.time_max),
            work_left: Cell::new(WORK_PER_CHECK),
            interval: Cell::new(0),
            memory: Memory::new(lua, limits.memory_bytes_max),
            read_only: RefCell::default(),
            thrown: RefCell::default(),
            host: RefCell::new(None),
            request: Cell::default(),
            refuses_writes: Cell::new(true),
            stopped: RefCell::new(None),
            failure: RefCell::new(None),
            protocol: Cell::new(Protocol::Resp2),
            registry: RefCell::default(),
            json: Rc::default(),
            random: RefCell::new(None),
        }
    }

    /// A new script starts.
    pub(super) fn begin(&self) {
        self.started.set(Instant::now());
        *self.stopped.borrow_mut() = None;
        *self.failure.borrow_mut() = None;
        self.protocol.set(Protocol::Resp2);
        self.memory.reset();
        self.json.reset();
        *self.random.borrow_mut() = None;
        self.runs_count.set(self.runs_count.get() + 1);
        self.switch.running.store(self.runs_count.get(), SeqCst);
    }

    /// The script has ended. Returns why it had to, if it did not end by itself.
    pub(super) fn end(&self) -> Option<Raised> {
        self.switch.running.store(0, SeqCst);
        self.thrown.take();
        self.stopped.borrow_mut().take()
    }

    /// Fails if the script has to end now.
    pub(super) fn check(&self) -> Result<()> {
        if self.stopped.borrow().is_none() {
            let Some(is_killed) = self.switch.is_killed() else { return Ok(()) };
            let reason = if is_killed {
                "ERR Script killed by user with SCRIPT KILL...".to_owned()
            } else if self.started.get().elapsed() >= self.time_max.get() {
                format!(
                    "ERR Script killed: it ran for more than {} ms; nothing was written. CONFIG SET script-timeout-ms \
                     changes this limit",
                    self.time_max.get().as_millis()
                )
            } else {
                return Ok(());
            };
            *self.stopped.borrow_mut() = Some(Raised::Stopped(reason));
        }
        self.still_runs()
    }

    /// Counts work of a native function, during which no hook runs. Fails if the script has to end.
    #[inline]
    pub(super) fn spend(&self, work: usize) -> Result<()> {
        let left = self.work_left.get().checked_sub(work);
        self.work_left.set(left.unwrap_or(WORK_PER_CHECK));
        if left.is_some() { Ok(()) } else { self.check() }
    }

    /// Counts the memory of an error that has been caught. If that is too much, the script ends.
    pub(super) fn note_error(&self, lua: &Lua, error: &Error) -> Result<()> {
        let noted = self.memory.note_error(lua, size_of_error(error));
        noted.map_err(|_| self.stop("ERR Script killed: not enough memory for its errors; nothing was written"))
    }

    pub(super) fn host(&self) -> Result<SharedHost> {
        self.host.borrow().clone().ok_or_else(|| Error::runtime("no script runs"))
    }

    pub(super) fn is_read_only(&self, table: &Table) -> bool {
        self.read_only.borrow().contains(&table.to_pointer())
    }

    /// The script has to end for this reason.
    pub(super) fn stop(&self, reason: &str) -> Error {
        let reason = self.stopped.borrow_mut().get_or_insert(Raised::Stopped(reason.to_owned())).clone();
        Error::external(reason)
    }

    /// The same as [`check`](Run::check), without a look at the clock.
    pub(super) fn still_runs(&self) -> Result<()> {
        self.stopped.borrow().clone().map_or(Ok(()), |reason| Err(Error::external(reason)))
    }
}
