//! A counter, a lock and a limiter, while leader after leader is killed with -9, and the clocks of
//! the nodes are an hour apart.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use redis::{Cmd, Connection, RedisResult, cmd};

use crate::cluster::{Cluster, Setup, eventually};

const CLIENTS: usize = 6;
/// As often as this the leader is killed.
const KILLS: usize = 3;
/// A lock is free again after this time, also if its holder is gone.
const LEASE_MS: u64 = 2000;
/// The clients go on until the lock was taken so many times.
const HOLDERS: usize = 12;
/// The limiter lets so many requests pass.
const LIMIT: u64 = 40;

mod timed {
    use super::*;

    #[test]
    fn counters_locks_and_limiters_survive_their_leaders() {
        // Leader after leader has another idea of the time.
        let mut cluster = Cluster::start_with(Setup { clock_offsets: [-3600, 0, 3600], ..Setup::timed() });
        let (done, seen) = (AtomicBool::new(false), Seen::default());
        let addresses: Vec<String> = (1..=3).map(|id| cluster.address(id)).collect();
        std::thread::scope(|scope| {
            for number in 0..CLIENTS {
                let (done, seen, addresses) = (&done, &seen, &addresses);
                scope.spawn(move || Client::new(number, addresses).run(done, seen));
            }
            for _ in 0..KILLS {
                let rounds = seen.rounds.load(Relaxed);
                eventually("clients go on", || {
                    if seen.rounds.load(Relaxed) > rounds + 60 { Ok(()) } else { Err("not yet") }
                });
                let leader = cluster.leader();
                cluster.kill(leader);
                cluster.leader();
                cluster.run(leader);
            }
            cluster.leader();
            eventually("clients take the lock", || {
                if seen.held.lock().len() >= HOLDERS { Ok(()) } else { Err("not yet") }
            });
            done.store(true, Relaxed);
        });
        seen.check(&mut cluster.client(1));
        cluster.settle();
        cluster.expect_match();
    }
}

const INCREMENT: &str = "return redis.call('incr', KEYS[1])";
const LIMITER: &str = "local n = redis.call('incr', KEYS[1])
    if n == 1 then redis.call('expire', KEYS[1], 600) end
    return n <= tonumber(ARGV[1]) and 1 or 0";
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// A script with one key and one argument.
fn script(text: &str, key: &str, argument: &str) -> Cmd {
    let mut command = cmd("EVAL");
    command.arg(text).arg(1).arg(key).arg(argument);
    command
}

/// What the clients have seen together.
#[derive(Default)]
struct Seen {
    rounds: AtomicU64,
    /// Replies of `INCR`, and of a script that does the same.
    counted: [parking_lot::Mutex<Vec<u64>>; 2],
    /// Increments whose fate is unknown, because their node was killed.
    unknown: [AtomicU64; 2],
    passed: AtomicU64,
    passed_perhaps: AtomicU64,
    /// From when to when a client held the lock.
    held: parking_lot::Mutex<Vec<(Instant, Instant)>>,
}

/// A client that goes to another node if its own is gone.
struct Client<'a> {
    number: usize,
    addresses: &'a [String],
    connection: Option<Connection>,
}

impl<'a> Client<'a> {
    fn new(number: usize, addresses: &'a [String]) -> Client<'a> {
        Client { number, addresses, connection: None }
    }

    /// Connects if needed, and calls the function. An error says nothing about what was done.
    fn ask<T>(&mut self, call: impl FnOnce(&mut Connection) -> RedisResult<T>) -> RedisResult<T> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => eventually("a connection", || {
                self.number += 1;
                let address = &self.addresses[self.number % self.addresses.len()];
                let client = redis::Client::open(format!("redis://{address}/"))?;
                let mut connection = client.get_connection_with_timeout(Duration::from_secs(5))?;
                connection.set_read_timeout(Some(Duration::from_secs(30)))?;
                cmd("GET").arg("none").exec(&mut connection)?;
                Ok::<_, redis::RedisError>(connection)
            }),
        };
        let answer = call(&mut connection)?;
        self.connection = Some(connection);
        Ok(answer)
    }

    fn run(mut self, done: &AtomicBool, seen: &Seen) {
        while !done.load(Relaxed) {
            let counts = [
                self.ask(|connection| cmd("INCR").arg("counter:0").query(connection)),
                self.ask(|connection| script(INCREMENT, "counter:1", "").query(connection)),
            ];
            for (which, count) in counts.into_iter().enumerate() {
                match count {
                    Ok(count) => seen.counted[which].lock().push(count),
                    Err(_) => drop(seen.unknown[which].fetch_add(1, Relaxed)),
                }
            }
            match self.ask(|connection| script(LIMITER, "limiter", &LIMIT.to_string()).query(connection)) {
                Ok(passed) => seen.passed.fetch_add(passed, Relaxed),
                Err(_) => seen.passed_perhaps.fetch_add(1, Relaxed),
            };
            self.lock(seen);
            seen.rounds.fetch_add(1, Relaxed);
        }
    }

    /// Takes the lock if it is free, and releases it; every fourth time it is left to expire.
    fn lock(&mut self, seen: &Seen) {
        let asked = Instant::now();
        let token = format!("{:?} {asked:?}", std::thread::current().id());
        let taken = self.ask(|connection| {
            let mut set = cmd("SET");
            set.arg("lock").arg(&token).arg("NX").arg("PX").arg(LEASE_MS).query::<Option<String>>(connection)
        });
        let Ok(Some(_)) = taken else { return };
        let taken = Instant::now();
        let abandoned = seen.held.lock().len() % 4 == 3;
        let until = asked + Duration::from_millis(LEASE_MS);
        if taken >= until {
            return;
        }
        if !abandoned {
            std::thread::sleep(Duration::from_millis(3));
        }
        let released = if abandoned { until } else { Instant::now().min(until) };
        seen.held.lock().push((taken, released));
        if !abandoned {
            // If it fails, the lock expires.
            let _ = self.ask(|connection| script(RELEASE, "lock", &token).query::<u64>(connection));
        }
    }
}

impl Seen {
    fn check(&self, connection: &mut Connection) {
        for (which, (counted, unknown)) in self.counted.iter().zip(&self.unknown).enumerate() {
            let mut counted = counted.lock().clone();
            let (confirmed, unknown) = (counted.len() as u64, unknown.load(Relaxed));
            counted.sort_unstable();
            counted.dedup();
            assert_eq!(counted.len() as u64, confirmed, "counter {which}: a number was given out twice");
            let total: u64 = cmd("GET").arg(format!("counter:{which}")).query(connection).expect("readable");
            let range = confirmed..=confirmed + unknown;
            assert!(range.contains(&total), "counter {which}: {total}, but {range:?} were counted");
        }
        let (passed, perhaps) = (self.passed.load(Relaxed), self.passed_perhaps.load(Relaxed));
        assert!(passed <= LIMIT && passed + perhaps >= LIMIT, "{passed} to {} passed, not {LIMIT}", passed + perhaps);
        let mut held = self.held.lock().clone();
        held.sort_unstable();
        assert!(held.len() >= 8, "the lock was taken {} times only", held.len());
        for pair in held.windows(2) {
            let overlap = pair[0].1.saturating_duration_since(pair[1].0);
            assert!(overlap.is_zero(), "the lock had two holders for {overlap:?}");
        }
    }
}
