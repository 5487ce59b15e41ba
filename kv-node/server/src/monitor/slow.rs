//! Requests that took long, for `SLOWLOG` and `LATENCY`.
//!
//! `SLOWLOG` has the time for which one request was executed, as in Redis. Waiting does not count,
//! so a slow request is listed and those behind it are not:
//!
//! | request | timed by | on |
//! |---|---|---|
//! | a read | its session, while it reads | its client's node |
//! | a write | the applier, if the op may be slow | its client's node |
//! | a script, and the commands that travel with it | the executor | the node that runs it |
//! | any other | its session, while it polls the reply | its client's node |
//!
//! `LATENCY` has the time that clients wait. Requests that arrive together run in groups, so a
//! group is timed until its replies are ready, with the confirmation by other nodes.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::command::spec::Request;
use crate::replication::backend::wall_clock_ms;

/// Most words of a request that the log keeps.
const WORDS_MAX: usize = 32;
/// Most bytes of a word that the log keeps.
const WORD_BYTES_MAX: usize = 128;
/// Most samples of each kind of work.
const SAMPLES_MAX: usize = 160;

/// What a group of requests does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Read,
    Write,
    /// The leader computes the change from the data, as for scripts.
    Update,
}

impl Kind {
    /// The name of the event in `LATENCY`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Read => "read",
            Kind::Write => "write",
            Kind::Update => "update",
        }
    }
}

/// The slow requests of a node, and the settings that say what is slow.
#[derive(Debug)]
pub struct Slow {
    /// Requests that take so many microseconds are logged; none if it is negative.
    pub(crate) logged_from_us: AtomicI64,
    pub(crate) entries_max: AtomicI64,
    /// Requests that take so many milliseconds are samples for `LATENCY`; none if it is 0.
    pub sampled_from_ms: AtomicI64,
    log: Mutex<Log>,
    events: Mutex<BTreeMap<Kind, Event>>,
}

#[derive(Debug, Default)]
struct Log {
    /// The newest one first.
    entries: VecDeque<Entry>,
    next_id: u64,
}

/// A slow request.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// When it was ready, in seconds since 1970.
    pub(crate) at_s: u64,
    pub(crate) took: Duration,
    /// Long requests are cut.
    pub(crate) request: Vec<Bytes>,
    pub(crate) address: String,
    pub(crate) client_name: Bytes,
}

/// The slowest requests of one kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Event {
    /// Second since 1970, and the longest time in milliseconds within it. The newest one last.
    pub(crate) samples: VecDeque<(u64, u64)>,
    /// The longest time since the last reset.
    pub(crate) worst_ms: u64,
}

/// For how long the present request of a client has been blocked, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct BlockedTime(AtomicU64);

/// Adds the time until it is dropped to a [`BlockedTime`].
pub(crate) struct BlockedTimer<'a> {
    total: &'a BlockedTime,
    started: Instant,
}

impl BlockedTime {
    pub(crate) fn start(&self) -> BlockedTimer<'_> {
        BlockedTimer { total: self, started: Instant::now() }
    }

    /// Returns the time, and starts over for the next request.
    pub(crate) fn take(&self) -> Duration {
        Duration::from_micros(self.0.swap(0, Relaxed))
    }
}

impl Drop for BlockedTimer<'_> {
    fn drop(&mut self) {
        self.total.0.fetch_add(self.started.elapsed().as_micros() as u64, Relaxed);
    }
}

/// Reads the clock once for each request, and never while the log is off.
pub(crate) struct Stopwatch(Option<Instant>);

impl Stopwatch {
    /// The time since the last call, or since the start.
    pub(crate) fn lap(&mut self) -> Duration {
        self.0.as_mut().map_or(Duration::ZERO, |last| {
            let now = Instant::now();
            now - std::mem::replace(last, now)
        })
    }
}

/// Awaits a future. Returns its output, and the time that it has spent on work and not on waiting.
pub(crate) async fn working_time<T>(mut future: impl Future<Output = T> + Unpin) -> (T, Duration) {
    let mut took = Duration::ZERO;
    let output = poll_fn(|context| {
        let started = Instant::now();
        let polled = future.poll_unpin(context);
        took += started.elapsed();
        polled
    })
    .await;
    (output, took)
}

impl Default for Slow {
    fn default() -> Slow {
        Slow {
            logged_from_us: AtomicI64::new(10_000),
            entries_max: AtomicI64::new(128),
            sampled_from_ms: AtomicI64::new(100),
            log: Mutex::default(),
            events: Mutex::default(),
        }
    }
}

impl Slow {
    /// Notes how long a group of requests has taken, if that is long.
    pub(crate) fn sample(&self, kind: Kind, took: Duration) {
        let took_ms = took.as_millis() as u64;
        let sampled_from_ms = self.sampled_from_ms.load(Relaxed);
        if sampled_from_ms > 0 && took_ms >= sampled_from_ms as u64 {
            self.events.lock().entry(kind).or_default().add(wall_clock_ms() / 1000, took_ms);
        }
    }

    /// Begins to time the execution of requests.
    pub(crate) fn stopwatch(&self) -> Stopwatch {
        Stopwatch((self.logged_from_us.load(Relaxed) >= 0).then(Instant::now))
    }

    /// Whether a request that is executed for so long belongs in the log.
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        u64::try_from(self.logged_from_us.load(Relaxed)).is_ok_and(|from_us| took >= Duration::from_micros(from_us))
    }

    /// Logs a request that was executed for so long, if that is slow. `client` gives the address
    /// and the name of its connection.
    pub(crate) fn log(&self, took: Duration, request: Request<'_>, client: impl FnOnce() -> (String, Bytes)) {
        if !self.is_slow(took) {
            return;
        }
        let request = cut(request.redacted());
        let (address, client_name) = client();
        let mut log = self.log.lock();
        let id = log.next_id;
        log.next_id += 1;
        log.entries.push_front(Entry { id, at_s: wall_clock_ms() / 1000, took, request, address, client_name });
        log.entries.truncate(usize::try_from(self.entries_max.load(Relaxed)).unwrap_or(0));
    }

    /// The newest entries of the log, the last one first.
    pub(crate) fn entries(&self, count: usize) -> Vec<Entry> {
        self.log.lock().entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn entries_count(&self) -> usize {
        self.log.lock().entries.len()
    }

    pub(crate) fn clear_log(&self) {
        self.log.lock().entries.clear();
    }

    /// The slowest requests by kind. Kinds without any are left out.
    pub(crate) fn events(&self) -> BTreeMap<Kind, Event> {
        self.events.lock().clone()
    }

    /// Forgets the samples of these kinds, and returns how many kinds had some.
    pub(crate) fn clear_events(&self, is_meant: impl Fn(Kind) -> bool) -> usize {
        let mut events = self.events.lock();
        let count = events.len();
        events.retain(|kind, _| !is_meant(*kind));
        count - events.len()
    }
}

impl Event {
    fn add(&mut self, now_s: u64, took_ms: u64) {
        self.worst_ms = self.worst_ms.max(took_ms);
        match self.samples.back_mut() {
            Some((at_s, worst_ms)) if *at_s == now_s => *worst_ms = took_ms.max(*worst_ms),
            _ => self.samples.push_back((now_s, took_ms)),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

/// A copy of the first words of a request, and of their first bytes.
fn cut<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Bytes> {
    let kept = if words.len() > WORDS_MAX { WORDS_MAX - 1 } else { words.len() };
    let word = |word: &[u8]| match word.len().checked_sub(WORD_BYTES_MAX) {
        None | Some(0) => Bytes::copy_from_slice(word),
        Some(more) => [&word[..WORD_BYTES_MAX], format!("... ({more} more bytes)").as_bytes()].concat().into(),
    };
    let rest = words.len() - kept;
    let rest = (rest > 0).then(|| format!("... ({rest} more arguments)").into());
    words.take(kept).map(word).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::spec::OwnedRequest;

    fn request(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn resolve(request: &[Bytes]) -> OwnedRequest {
        OwnedRequest::new(crate::command::catalog(), request.to_vec())
    }

    #[test]
    fn the_log_keeps_what_is_slow_and_newest() {
        let slow = Slow::default();
        let note = |us, text| slow.log(Duration::from_micros(us), resolve(&request(text)).get(), Default::default);
        note(9_999, "get fast");
        assert_eq!(slow.entries_count(), 0);
        note(10_000, "mget a b");
        note(10_000, "keys *");
        let shown = |count| -> Vec<_> { slow.entries(count).into_iter().map(|one| (one.id, one.request)).collect() };
        assert_eq!(shown(9), [(1, request("keys *")), (0, request("mget a b"))]);
        assert_eq!(shown(1), [(1, request("keys *"))]);
        slow.entries_max.store(1, Relaxed);
        note(10_000, "get d");
        assert_eq!(shown(9), [(2, request("get d"))]);
        slow.logged_from_us.store(-1, Relaxed);
        note(u64::MAX, "get e");
        assert_eq!(shown(9), [(2, request("get d"))]);
    }

    #[test]
    fn samples_are_the_worst_of_each_second() {
        let mut event = Event::default();
        for (at_s, took_ms) in [(1, 200), (1, 300), (1, 250), (2, 100)] {
            event.add(at_s, took_ms);
        }
        assert_eq!((event.samples.make_contiguous(), event.worst_ms), (&mut [(1, 300), (2, 100)][..], 300));
        (3..1000).for_each(|at_s| event.add(at_s, 1));
        assert_eq!((event.samples.len(), event.samples[0].0, event.worst_ms), (SAMPLES_MAX, 840, 300));
    }

    #[test]
    fn passwords_are_not_kept() {
        for text in [
            "AUTH ?",
            "auth ? ? ?",
            "hello",
            "Hello 3 AUTH ? ? setname me",
            "HELLO 3 ? ? ?",
            "ACL setuser ? ? ?",
            "ACL DRYRUN ada AUTH ?",
            "ACL ? ? ?",
            "? ?",
            "MIGRATE host 1 key 0 0 COPY auth ? KEYS a",
            "MIGRATE host 1 key 0 0 AUTH2 ? ? REPLACE",
            "MIGRATE ? ?",
            "COMMAND GETKEYS MIGRATE host 1 key 0 0 AUTH ?",
            "CONFIG SET maxmemory 1 RequirePass ? masterauth ?",
            "SET auth value",
        ] {
            let (slow, sent) = (Slow::default(), request(&text.replace('?', "secret")));
            slow.log(Duration::from_secs(1), resolve(&sent).get(), Default::default);
            assert_eq!(slow.entries(1)[0].request, request(&text.replace('?', "(redacted)")));
        }
    }

    #[test]
    fn long_requests_are_cut() {
        assert_eq!(cut([&[b'x'; 130][..]].into_iter())[0], "x".repeat(128) + "... (2 more bytes)");
        let words = |count: usize| std::iter::repeat_n(&b"a"[..], count);
        assert_eq!(cut(words(32)), vec!["a"; 32]);
        let long = cut(words(34));
        assert_eq!((long.len(), &long[31][..]), (32, &b"... (3 more arguments)"[..]));
    }
}
