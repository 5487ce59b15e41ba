//! What all threads of a run share: the time, the history, and where the servers are.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{LineWriter, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::entrance::Entrance;
use crate::phases::Growth;

pub(crate) struct Stage {
    started: Instant,
    history: Mutex<LineWriter<File>>,
    last_id: AtomicU64,
    failures: Mutex<HashMap<SocketAddr, u64>>,
    /// The fault that waits for a worker to fetch a job.
    waiting_fault: Mutex<Option<Sender<SocketAddr>>>,
    /// How often the things have happened that the report counts, such as moves of slots.
    pub(crate) events: Mutex<BTreeMap<String, u64>>,
    pub(crate) entrance: Mutex<Entrance>,
    /// Only a run with `--grow` has phases.
    pub(crate) growth: Option<Mutex<Growth>>,
    /// The servers to which no client connects, because a fault will roll them back.
    pub(crate) avoided: Mutex<Vec<SocketAddr>>,
    /// By how much clients may prolong their pauses, because the machine is overloaded.
    pub(crate) backoff_ms: AtomicU64,
    pub(crate) is_over: AtomicBool,
    /// When the cluster has last recovered from the loss of its quorum; the maximum during one.
    outage_until: AtomicU64,
}

impl Stage {
    pub(crate) fn new(history: &Path, entrance: Entrance, grows: bool) -> Stage {
        Stage {
            started: Instant::now(),
            history: Mutex::new(LineWriter::new(File::create(history).expect("a file for the history"))),
            last_id: AtomicU64::new(0),
            failures: Mutex::default(),
            waiting_fault: Mutex::default(),
            events: Mutex::default(),
            entrance: Mutex::new(entrance),
            growth: grows.then(|| Mutex::new(Growth::new())),
            avoided: Mutex::default(),
            backoff_ms: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            outage_until: AtomicU64::new(0),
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

    /// A number that is used only once in the run, and is not 0.
    pub(crate) fn new_id(&self) -> u64 {
        self.last_id.fetch_add(1, Relaxed) + 1
    }

    pub(crate) fn count(&self, event: &str, count: u64) {
        *self.events.lock().entry(event.to_owned()).or_default() += count;
    }

    pub(crate) fn count_of(&self, event: &str) -> u64 {
        self.events.lock().get(event).copied().unwrap_or(0)
    }

    pub(crate) fn count_failure(&self, server: SocketAddr) {
        *self.failures.lock().entry(server).or_default() += 1;
    }

    /// How many requests to this server have failed.
    pub(crate) fn failures_at(&self, server: SocketAddr) -> u64 {
        self.failures.lock().get(&server).copied().unwrap_or(0)
    }

    /// Records that a fault is about to take the quorum away.
    pub(crate) fn begin_outage(&self) {
        self.outage_until.store(u64::MAX, Relaxed);
    }

    /// Records that the cluster serves again. Only the thread of the faults calls it.
    pub(crate) fn end_outage(&self) {
        if self.outage_until.load(Relaxed) == u64::MAX {
            self.outage_until.store(self.now(), Relaxed);
        }
    }

    /// Whether a quorum has been reachable ever since this time.
    pub(crate) fn has_had_quorum_since(&self, time: u64) -> bool {
        self.outage_until.load(Relaxed) < time
    }

    /// Waits until a worker has fetched a job, and returns the worker's server.
    pub(crate) fn await_fetch(&self, timeout: Duration) -> Option<SocketAddr> {
        let (sender, receiver) = channel();
        *self.waiting_fault.lock() = Some(sender);
        receiver.recv_timeout(timeout).ok()
    }

    /// Returns whether a fault has waited for this fetch.
    pub(crate) fn report_fetch(&self, server: SocketAddr) -> bool {
        self.waiting_fault.lock().take().is_some_and(|fault| fault.send(server).is_ok())
    }
}
