//! A client that records when it called, when the call returned, and what it knows of the outcome.

use std::collections::HashMap;
use std::fs::File;
use std::io::{LineWriter, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::Mutex;

use crate::servers::Entrance;
use crate::wire::{Reply, Wire, words};

/// The errors that promise that nothing was applied. The last two are those of Redis.
const REFUSALS: [&str; 7] = ["CLUSTERDOWN", "LOADING", "TRYAGAIN", "MISCONF", "EXECABORT", "READONLY", "MASTERDOWN"];
/// The errors that promise nothing. Any other error is a violation.
const DOUBTS: [&str; 2] = ["UNKNOWN", "UNBLOCKED"];
/// A client waits up to this long between two operations.
const PAUSE_MS_MAX: u64 = 120;

/// What all threads of a run share.
pub(crate) struct Stage {
    started: Instant,
    history: Mutex<LineWriter<File>>,
    last_id: AtomicU64,
    failures: Mutex<HashMap<SocketAddr, u64>>,
    pub(crate) entrance: Mutex<Entrance>,
    pub(crate) is_over: AtomicBool,
}

impl Stage {
    pub(crate) fn new(history: &Path) -> Stage {
        Stage {
            started: Instant::now(),
            history: Mutex::new(LineWriter::new(File::create(history).expect("a file for the history"))),
            last_id: AtomicU64::new(0),
            failures: Mutex::default(),
            entrance: Mutex::new(Entrance::Nodes(Vec::new())),
            is_over: AtomicBool::new(false),
        }
    }

    /// Microseconds since the start of the run.
    pub(crate) fn now(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Adds a line to the history.
    pub(crate) fn note(&self, line: &str) {
        let line = format!("{:>10} {line}\n", self.now());
        self.history.lock().write_all(line.as_bytes()).expect("the history is written");
    }

    /// How many requests to this server have failed.
    pub(crate) fn failures_at(&self, server: SocketAddr) -> u64 {
        self.failures.lock().get(&server).copied().unwrap_or(0)
    }
}

/// What the clients of one workload count.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) confirmed: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) unknown: AtomicU64,
    /// Operations that show that the workload works, such as a lock that was granted.
    pub(crate) progress: AtomicU64,
    /// The first error that the manual does not allow here.
    pub(crate) surprise: Mutex<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Failure {
    /// It had no effect, and never will.
    Refused,
    /// It may have taken effect, or may do so later.
    Unknown,
}

/// A request, with the times of [`Stage::now`].
#[derive(Clone, Debug)]
pub(crate) struct Call<T = ()> {
    pub(crate) called: u64,
    pub(crate) returned: u64,
    pub(crate) result: Result<T, Failure>,
}

impl<T> Call<T> {
    pub(crate) fn new(called: u64, returned: u64, result: Result<T, Failure>) -> Call<T> {
        Call { called, returned, result }
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Call<U> {
        Call::new(self.called, self.returned, self.result.map(convert))
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.result, Err(Failure::Refused))
    }

    /// Whether this call was confirmed before that time.
    pub(crate) fn precedes(&self, time: u64) -> bool {
        self.result.is_ok() && self.returned < time
    }
}

/// It keeps its connection until a call fails or it [rests](Client::rest).
pub(crate) struct Client<'a> {
    pub(crate) stage: &'a Stage,
    pub(crate) random: Rng,
    tally: &'a Tally,
    name: String,
    wire: Option<Wire>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(stage: &'a Stage, tally: &'a Tally, name: String, seed: u64) -> Client<'a> {
        Client { stage, random: Rng::with_seed(seed), tally, name, wire: None }
    }

    /// A client of the same workload, with another connection.
    pub(crate) fn another(&mut self) -> Client<'a> {
        Client::new(self.stage, self.tally, format!("{}b", self.name), self.random.u64(..))
    }

    /// Waits before the next operation, and sometimes moves to another server. Returns false when
    /// the run is over.
    pub(crate) fn rest(&mut self) -> bool {
        sleep(Duration::from_millis(self.random.u64(..PAUSE_MS_MAX)));
        if self.random.u8(..50) == 0 {
            self.disconnect();
        }
        !self.stage.is_over.load(Relaxed)
    }

    pub(crate) fn disconnect(&mut self) {
        self.wire = None;
    }

    /// The server that it is connected to.
    pub(crate) fn server(&self) -> Option<SocketAddr> {
        self.wire.as_ref().map(|wire| wire.address)
    }

    /// A number that is used only once in the run, and is not 0.
    pub(crate) fn new_id(&self) -> u64 {
        self.stage.last_id.fetch_add(1, Relaxed) + 1
    }

    pub(crate) fn count_progress(&self) {
        self.tally.progress.fetch_add(1, Relaxed);
    }

    /// Sends a request whose words are separated by blanks.
    pub(crate) fn call(&mut self, request: &str) -> Call<Reply> {
        self.pipeline(&[words(request)])
    }

    /// `arguments` begins with the number of keys.
    pub(crate) fn eval(&mut self, script: &str, arguments: &str) -> Call<Reply> {
        self.pipeline(&[[vec!["EVAL", script], words(arguments)].concat()])
    }

    /// Runs the requests in a transaction. Returns the reply of `EXEC`.
    pub(crate) fn transaction(&mut self, requests: &[impl AsRef<str>]) -> Call<Reply> {
        // If `MULTI` were refused in a pipeline, the other requests would run one by one.
        let begun = self.call("MULTI");
        if begun.result.is_err() {
            return Call { result: Err(Failure::Refused), ..begun };
        }
        let requests = requests.iter().map(AsRef::as_ref).chain(["EXEC"]);
        self.pipeline(&requests.map(words).collect::<Vec<_>>())
    }

    /// Whether a message has arrived together with the last reply.
    pub(crate) fn has_message(&self) -> bool {
        self.wire.as_ref().is_some_and(Wire::has_more)
    }

    /// The next pushed message, or `None` after a quiet while. Fails if the connection has ended.
    pub(crate) fn listen(&mut self) -> Result<Option<Reply>, Failure> {
        let wire = self.wire.as_mut().ok_or(Failure::Unknown)?;
        let message = wire.listen();
        self.stage.note(&format!("{} at {} hears {message:?}", self.name, wire.address));
        message.map_err(|_| Failure::Unknown).inspect_err(|_| self.disconnect())
    }

    /// The outcome is that of the last request.
    fn pipeline(&mut self, requests: &[Vec<&str>]) -> Call<Reply> {
        let wire = self.wire.take().or_else(|| self.connect());
        let called = self.stage.now();
        let Some(mut wire) = wire else { return Call::new(called, called, Err(Failure::Refused)) };
        let reply = wire.exchange(requests).map(|mut replies| replies.pop().expect("one for each request"));
        let returned = self.stage.now();
        let shown = |word: &&str| format!("{:.48}", word.lines().next().unwrap_or(""));
        let shown = requests.iter().map(|words| words.iter().map(shown).collect::<Vec<_>>().join(" "));
        let shown = shown.collect::<Vec<_>>().join("; ");
        self.stage.note(&format!("{} at {} called {called}: {shown} -> {reply:?}", self.name, wire.address));
        let result = reply.map_err(|_| Failure::Unknown).and_then(|reply| self.classify(reply, &shown));
        let counter = match result {
            Ok(_) => &self.tally.confirmed,
            Err(Failure::Refused) => &self.tally.refused,
            Err(Failure::Unknown) => &self.tally.unknown,
        };
        counter.fetch_add(1, Relaxed);
        match result {
            Ok(_) => self.wire = Some(wire),
            Err(_) => self.count_failure(wire.address),
        }
        Call::new(called, returned, result)
    }

    fn classify(&self, reply: Reply, request: &str) -> Result<Reply, Failure> {
        let Some(error) = reply.error().or_else(|| reply.items().iter().find_map(Reply::error)) else {
            return Ok(reply);
        };
        let code = error.split(' ').next().unwrap_or("");
        if REFUSALS.contains(&code) {
            // Within the reply of `EXEC`, it says nothing of the other commands.
            return Err(if reply.error().is_some() { Failure::Refused } else { Failure::Unknown });
        }
        if !DOUBTS.contains(&code) {
            self.tally.surprise.lock().get_or_insert_with(|| format!("unexpected reply to {request}: {reply:?}"));
        }
        Err(Failure::Unknown)
    }

    fn connect(&mut self) -> Option<Wire> {
        let entrance = self.stage.entrance.lock().clone();
        let server = entrance.choose(&mut self.random)?;
        Wire::open(server).inspect_err(|_| self.count_failure(server)).ok()
    }

    fn count_failure(&self, server: SocketAddr) {
        *self.stage.failures.lock().entry(server).or_default() += 1;
    }
}
