//! Mutual exclusion of the locks of `kv_repl::concurrency`, in the simulator's true time.
//!
//! Processes run the same sessions as the async API. They grant leases, wait for locks, hold and
//! release them, leave queues, revoke, and stall. Each attempt of a write goes to a random node,
//! and is repeated if its answer is slow. So writes arrive twice and out of order.
//!
//! The checks: no two processes are certain of one lock at the same time; a lock's tokens rise; a
//! key exists for as long as its process is certain of it; a released key never returns.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Random, Request, Settings, Workload, run};
use kv_repl::unstable::leases::{Grant, Next, Queue, Session, Turn, Write};
use kv_store::{Outcome, Store};

use crate::{SEEDS, SEEDS_FOR_COVERAGE, number};

const PROCESSES: usize = 5;
const LOCKS: usize = 2;
const TTLS_MS: [u64; 3] = [1000, 1500, 4000];
/// A process repeats a write that has had no answer for so long.
const REPEAT_AFTER: Duration = Duration::from_millis(150);
/// The simulator's clients have given up by then.
const NO_ANSWER_AFTER: Duration = Duration::from_millis(2100);
/// The bound of the search for a mistake.
const SEARCHED_SEEDS: u64 = 300;

#[derive(Debug, PartialEq)]
enum Input {
    Write,
    Look {
        lock: usize,
        key: Bytes,
    },
    /// The simulator's own read at the end.
    Last,
}

#[derive(Clone, Debug, PartialEq)]
enum Output {
    Written(Outcome),
    Seen { turn: Turn, level: u16 },
    Last,
}

/// Accepts every history: the workload has the checks.
struct Unchecked;

impl Model for Unchecked {
    type Input = Input;
    type Output = Output;
    type State = ();

    fn apply((): &(), _: &Input) -> ((), Output) {
        ((), Output::Written(Outcome::Done))
    }

    fn explain((): &(), _: &Input, _: &Output) -> Option<()> {
        Some(())
    }

    fn is_read(_: &Input) -> bool {
        true
    }
}

/// What a process has asked its session for.
enum Asked {
    Enqueue,
    Remove(Bytes),
    Replace,
}

#[derive(Default)]
struct Process {
    session: Option<Session<Asked>>,
    /// The id of its last grant. Answers that concern earlier leases are ignored.
    lease: u64,
    place: Option<Place>,
    /// The last key whose removal was confirmed.
    released: Bytes,
    /// It waits for the answer to a write until this time.
    quiet_until: Duration,
    /// It does nothing before this time, but remains as certain as it was.
    stalled_until: Duration,
    /// The outcomes that have arrived during the stall.
    unread: Vec<(What, Outcome)>,
}

struct Place {
    lock: usize,
    key: Bytes,
    is_confirmed: bool,
    is_holder: bool,
}

/// A request that may still be answered. Its position in the list is the number of its object.
struct Sent {
    at: Duration,
    process: usize,
    lease: u64,
    what: What,
}

enum What {
    Grant(Grant),
    Write(Write),
    /// The position of a key that was confirmed before.
    Look(Bytes),
    LookAtReleased,
}

/// How often the cases have occurred that make the checks meaningful.
#[derive(Debug, Default)]
struct Counts {
    acquired: AtomicU64,
    /// The previous holder never released the lock.
    taken_over: AtomicU64,
    /// A write that another attempt had executed.
    repeated: AtomicU64,
}

struct Locks<'a> {
    now: Duration,
    /// A mistake that the checks must find: a holder goes on whatever became of its lease.
    ignores_loss: bool,
    has_level: bool,
    processes: [Process; PROCESSES],
    sent: Vec<Option<Sent>>,
    tokens: [u64; LOCKS],
    unreleased: BTreeSet<usize>,
    counts: &'a Counts,
}

fn queue(lock: usize) -> Queue {
    Queue::of_mutex(lock.to_string().as_bytes())
}

impl Process {
    fn is_certain(&self, key: &[u8], now: Duration) -> bool {
        self.session.as_ref().is_some_and(|session| session.key_certain_until(key, now).is_ok())
    }

    /// Stalls for up to two TTLs, once in so many calls.
    fn may_stall(&mut self, random: &mut Random, now: Duration, once_in: u64) {
        if let Some(session) = self.session.as_ref().filter(|_| random.once_in(once_in)) {
            let within_ms = session.ttl().as_millis() as u64 * [1, 4][random.below(2) as usize] / 2;
            self.stalled_until = now + Duration::from_millis(random.below(within_ms));
        }
    }

    /// Does what an application might do next. Returns the lock if it has released one.
    fn decide(&mut self, random: &mut Random, now: Duration) -> Option<usize> {
        let session = self.session.as_mut()?;
        let Some(place) = &self.place else {
            let lock = random.below(LOCKS as u64) as usize;
            let key = session.enqueue(&queue(lock), Bytes::new(), Asked::Enqueue).expect("one key fits");
            self.place = Some(Place { lock, key, is_confirmed: false, is_holder: false });
            return None;
        };
        match random.below(if place.is_holder { 40 } else { 400 }) {
            0..4 => session.remove(place.key.clone(), Asked::Remove(place.key.clone())),
            4 => session.revoke(now),
            5..8 => {
                session.replace(place.key.clone(), "value".into(), Asked::Replace).expect("one key fits");
                return None;
            }
            _ => return None,
        }
        self.place.take().filter(|place| place.is_holder).map(|place| place.lock)
    }
}

impl<'a> Locks<'a> {
    fn new(ignores_loss: bool, counts: &'a Counts) -> Self {
        Locks {
            now: Duration::ZERO,
            ignores_loss,
            has_level: false,
            processes: Default::default(),
            sent: Vec::new(),
            tokens: [0; LOCKS],
            unreleased: BTreeSet::new(),
            counts,
        }
    }

    fn next_write(&mut self, number: usize, random: &mut Random) -> Option<(What, Bytes)> {
        if !self.has_level || self.now < self.processes[number].stalled_until {
            return None;
        }
        for (what, outcome) in std::mem::take(&mut self.processes[number].unread) {
            self.note_written(number, what, outcome);
        }
        let (now, process) = (self.now, &mut self.processes[number]);
        process.may_stall(random, now, 150);
        if let Some(lock) = process.decide(random, now) {
            self.unreleased.remove(&lock);
        }
        if now < process.quiet_until {
            return None;
        }
        let write = match process.session.as_mut().map(|session| session.next(now)) {
            Some(Next::WaitUntil(_)) => return None,
            Some(Next::Write(write)) => (What::Write(write.clone()), write.command),
            Some(Next::Over) | None => {
                (process.session, process.place, process.lease) = (None, None, random.draw());
                let ttl = Duration::from_millis(TTLS_MS[random.below(TTLS_MS.len() as u64) as usize]);
                let grant = Grant::new(process.lease, ttl, now).expect("a valid TTL");
                let command = grant.command();
                (What::Grant(grant), command)
            }
        };
        process.quiet_until = now + REPEAT_AFTER;
        process.may_stall(random, now, 20);
        Some(write)
    }

    fn note_written(&mut self, number: usize, what: What, outcome: Outcome) {
        let (now, process) = (self.now, &mut self.processes[number]);
        if now < process.stalled_until {
            return process.unread.push((what, outcome));
        }
        process.quiet_until = now;
        match (what, &mut process.session) {
            (What::Grant(grant), None) => process.session = grant.answer(outcome, now).ok(),
            (What::Write(write), Some(session)) => {
                let is_repeated = matches!(outcome, Outcome::Transaction { held: false, .. });
                self.counts.repeated.fetch_add(is_repeated.into(), Relaxed);
                match (session.answer(&write, outcome, now), &mut process.place) {
                    (Some((_, Err(error))), _) => panic!("process {number}: a request has failed: {error}"),
                    (Some((Asked::Remove(key), _)), _) => process.released = key,
                    (Some((Asked::Enqueue, _)), Some(place)) => {
                        place.is_confirmed = session.key_certain_until(&place.key, now).is_ok();
                    }
                    _ => {}
                }
            }
            _ => unreachable!("a lease has one grant, and writes after it"),
        }
    }

    fn note_turn(&mut self, number: usize, key: &[u8], turn: &Turn) {
        let process = &mut self.processes[number];
        if !process.is_certain(key, self.now) {
            return;
        }
        let Some(place) = process.place.as_mut().filter(|place| place.key == key) else { return };
        let lock = place.lock;
        match *turn {
            Turn::Absent => panic!("mutual exclusion: process {number} is certain of a key that has expired"),
            Turn::After(_) => {}
            Turn::First { token } if place.is_holder => assert_eq!(token, self.tokens[lock], "a token has changed"),
            Turn::First { token } => {
                place.is_holder = true;
                let holders: Vec<usize> = (0..PROCESSES).filter(|other| self.holds(*other, lock)).collect();
                assert_eq!(holders, [number], "mutual exclusion: the holders of lock {lock}");
                assert!(token > self.tokens[lock], "token {token} of lock {lock} follows {}", self.tokens[lock]);
                self.tokens[lock] = token;
                self.counts.acquired.fetch_add(1, Relaxed);
                self.counts.taken_over.fetch_add(u64::from(!self.unreleased.insert(lock)), Relaxed);
            }
        }
    }

    fn holds(&self, number: usize, lock: usize) -> bool {
        let process = &self.processes[number];
        let is_certain = |key| self.ignores_loss || process.is_certain(key, self.now);
        process.place.as_ref().is_some_and(|place| place.is_holder && place.lock == lock && is_certain(&place.key))
    }
}

impl Workload for Locks<'_> {
    type Machine = Store;
    type Model = Unchecked;

    fn note_time(&mut self, now: Duration) {
        self.now = now;
    }

    fn next(&mut self, random: &mut Random) -> Request<Input> {
        let number = random.below(PROCESSES as u64) as usize;
        let write = self.next_write(number, random);
        let process = &self.processes[number];
        let (what, input, command) = match (write, process.place.as_ref().filter(|place| place.is_confirmed)) {
            (Some((what, command)), _) => (what, Input::Write, Some(command)),
            (None, Some(Place { lock, key, .. })) => {
                (What::Look(key.clone()), Input::Look { lock: *lock, key: key.clone() }, None)
            }
            (None, None) => (What::LookAtReleased, Input::Look { lock: 0, key: process.released.clone() }, None),
        };
        let is_free = |sent: &Option<Sent>| sent.as_ref().is_none_or(|sent| sent.at + NO_ANSWER_AFTER < self.now);
        let object = self.sent.iter().position(is_free).unwrap_or(self.sent.len());
        self.sent.resize_with(self.sent.len().max(object + 1), || None);
        self.sent[object] = Some(Sent { at: self.now, process: number, lease: process.lease, what });
        Request { object: object as u64, input, command }
    }

    fn note_answer(&mut self, object: u64, output: &Output) {
        if *output == Output::Last {
            return;
        }
        let Sent { process, lease, what, .. } = self.sent[object as usize].take().expect("it was sent");
        match (what, output) {
            (What::LookAtReleased, Output::Seen { turn, level }) => {
                assert_eq!(*turn, Turn::Absent, "a released key has returned");
                self.has_level |= *level == Store::LEVEL_MAX;
            }
            _ if lease != self.processes[process].lease => {}
            (What::Look(key), Output::Seen { turn, .. }) => self.note_turn(process, &key, turn),
            (what, Output::Written(outcome)) => self.note_written(process, what, outcome.clone()),
            _ => unreachable!("a write has an outcome"),
        }
    }

    fn outcome(outcome: Outcome) -> Output {
        Output::Written(outcome)
    }

    fn look(store: &Store, _object: u64, input: &Input) -> Output {
        match input {
            Input::Look { lock, key } => {
                Output::Seen { turn: queue(*lock).turn(&store.view(), key), level: store.level() }
            }
            Input::Last => Output::Last,
            Input::Write => unreachable!("it has a command"),
        }
    }

    fn last_read(_object: u64) -> Input {
        Input::Last
    }
}

fn settings(seed: u64) -> Settings {
    let mut settings = crate::settings_for(seed);
    settings.clients = 8;
    settings
}

/// Returns the message of a failure.
fn find(seed: u64, settings: &Settings, ignores_loss: bool, counts: &Counts) -> Option<String> {
    let panic = catch_unwind(|| run(Locks::new(ignores_loss, counts), seed, settings)).err()?;
    Some(panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "no message".to_owned()))
}

#[test]
#[expect(clippy::print_stdout, reason = "prints the counts")]
fn locks_have_one_holder_whatever_else_happens() {
    let count = number("KV_SEEDS").unwrap_or(SEEDS);
    let counts = Counts::default();
    for seed in number("KV_SEED").map_or(1..=count.div_ceil(4), |seed| seed..=seed) {
        if let Some(message) = find(seed, &settings(seed), false, &counts) {
            panic!("{message}\nseed {seed} failed\nagain:   KV_SEED={seed} {} locks_have", crate::COMMAND);
        }
    }
    println!("{counts:?}");
    if count >= SEEDS_FOR_COVERAGE && number("KV_SEED").is_none() {
        let all = [&counts.acquired, &counts.taken_over, &counts.repeated];
        assert!(all.iter().all(|cases| cases.load(Relaxed) > count / 25), "too few cases: {counts:?}");
    }
}

#[test]
fn a_holder_that_ignores_the_loss_of_its_lease_is_found() {
    let settings: Settings = "clients=8 versions=true ms=8000 only=Delay".parse().expect("valid settings");
    let counts = Counts::default();
    let found = (1..=SEARCHED_SEEDS).find_map(|seed| Some((seed, find(seed, &settings, true, &counts)?)));
    let (seed, message) = found.expect("a seed finds the mistake");
    assert!(message.contains("mutual exclusion"), "{message}");
    assert_eq!(find(seed, &settings, false, &counts), None, "the failure must be due to the mistake");
}
