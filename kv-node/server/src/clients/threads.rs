//! How many threads the requests of clients may take.
//!
//! Blocking work runs on the runtime's pool. Each kind has a limit of its own, and the pool has
//! room for their sum. So no kind waits for another, and the node's own work finds a thread. With
//! `C` for the number of [CPUs](cpus_count):
//!
//! | work | threads | limited by |
//! |---|---|---|
//! | sessions and the calls of peers, while they run or block | 6 C + 4 | [`Threads::gate`] |
//! | of these: large reads, slow reads, searches | C each | [`Buffers`](super::buffers::Buffers) |
//! | of these: parsing large arguments or merging searches, compiling scripts | C each | [`Threads::turns_for`] |
//! | calls of other shards, and their parts of searches | 2 C + 1 | `Shards` |
//! | TLS handshakes of clients and monitors | C + 3 | `Handshakes` |
//! | backups and Redis replicas | 8 | `BACKUPS_COUNT_MAX`, with two each |
//! | results of large set operations, search tables | 5 | `Preparations`, `Indexes` |
//! | audits, checks of the setup, name lookups of `MIGRATE` | 4 | the lanes of [`Threads`] |
//! | HTTP requests, and their look at the disk | 3 | `http` |
//! | name lookups of peers | 8 | kv-repl |
//! | the node's own: log reads for peers, archive, moves, eviction, spare threads | 18 | a few tasks |
//!
//! The turns within the gate leave at least C + 4 of its places to all other requests. These fill
//! up only while something brief holds up many sessions, such as the lock of the state.
//!
//! | if the system refuses | then |
//! |---|---|
//! | a thread of the pool | the work waits for one of the others, of which there are always some |
//! | `kv-apply`, `kv-snapshot` | a thread of the pool does the work |
//! | `kv-script` | the job gets an error, and the next one tries again |
//! | `kv-checkpoint`, `kv-load`, `kv-hash`, `kv-defrag` | the checkpoint, its transfer, the comparison or the pass fails, and is repeated later |
//! | `kv-sync`, `kv-store-hash`, `kv-store-free` | the caller does the work |
//! | a thread that always runs | the node does not start |

use std::sync::Arc;
use std::thread::available_parallelism;

use kv_node_lua::{Digest, ScriptCache};
use kv_node_util::blocking::Lane;
use kv_node_util::gate::Gate;
use tokio::sync::Semaphore;

use crate::command::spec::{Group, Request};

/// Longer arguments are parsed, and longer scripts compiled, while the session blocks.
const QUICK_ARGUMENT_BYTES_MAX: usize = 64 << 10;
const QUICK_SCRIPT_BYTES_MAX: usize = 8 << 10;

/// The number of CPUs, but at least two, so that one long request holds up no other of its kind.
pub(crate) fn cpus_count() -> usize {
    available_parallelism().map_or(1, usize::from).max(2)
}

/// The threads that the runtime of a node needs for blocking work: the sum of all limits.
pub fn blocking_threads_max() -> usize {
    9 * cpus_count() + 54
}

pub(crate) struct Threads {
    pub(crate) gate: Arc<Gate>,
    /// A request that holds such a turn waits for nothing else, so it causes no deadlock.
    pub(crate) parses: Arc<Semaphore>,
    compiles: Arc<Semaphore>,
    /// For work that reads the whole state.
    pub(crate) audits: Lane,
    pub(crate) setups: Lane,
    pub(crate) lookups: Lane,
}

impl Threads {
    pub(crate) fn new() -> Threads {
        let cpus_count = cpus_count();
        Threads {
            gate: Arc::new(Gate::new(6 * cpus_count + 4)),
            parses: Arc::new(Semaphore::new(cpus_count)),
            compiles: Arc::new(Semaphore::new(cpus_count)),
            audits: Lane::new(1),
            setups: Lane::new(1),
            lookups: Lane::new(2),
        }
    }

    /// The turns of which a request needs one while its handler runs, if that may block for long.
    #[inline]
    pub(crate) fn turns_for(&self, request: Request<'_>, scripts: &ScriptCache) -> Option<&Arc<Semaphore>> {
        let command = request.command?;
        let is_large = || request.args.iter().any(|argument| argument.len() > QUICK_ARGUMENT_BYTES_MAX);
        let is_long = |at: usize| request.args.get(at).is_some_and(|script| script.len() > QUICK_SCRIPT_BYTES_MAX);
        let has_pattern = || request.args.iter().any(|path| path.starts_with(b"$") && path.contains(&b'~'));
        let is_cached = || scripts.get(Digest::of(&request.args[1])).is_some();
        match (command.group, command.name) {
            (Group::Json, _) if has_pattern() => Some(&self.parses),
            (Group::Json, _) | (Group::Generic, "restore") if is_large() => Some(&self.parses),
            (Group::Scripting, "eval" | "eval_ro") if is_long(1) && !is_cached() => Some(&self.compiles),
            (Group::Scripting, "script|load") if is_long(2) => Some(&self.compiles),
            _ => None,
        }
    }
}
