//! Rounds of scripts overlap and share a copy of the state. Whatever runs beside them, each script
//! sees all writes before it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, Setup, eventually};

/// It takes long enough that the next round begins during the commit.
const BUSY: &str =
    "for i = 1, 20000 do end redis.call('ZADD', 'z', 1, redis.call('GET', 'n') or 0) return redis.call('INCR', 'n')";
const DISCARDED: &str = "redis.call('INCR', 'n') return string.rep('x', 2^30)";
/// Counts once for each time that the key has expired.
const EXPIRING: &str = "if redis.call('SET', 'gate', 1, 'NX', 'PX', 3) then return redis.call('INCR', 'n') end";
const SHORT: &str = "return redis.call('INCR', 'n')";
const NUMBERS_EACH: usize = 20;

fn eval(script: &str) -> Vec<Vec<u8>> {
    vec![b"EVAL".to_vec(), script.as_bytes().to_vec(), b"0".to_vec()]
}

/// Tries to take the next number in one of several ways.
fn take(client: &mut Connection, way: usize) -> Option<i64> {
    let reply = match way {
        0 => client.ask("INCR n"),
        1 => {
            assert!(client.ask_all(&[eval(DISCARDED)])[0].is_error());
            client.ask_all(&[eval(SHORT)]).remove(0)
        }
        2 => client.ask_all(&[eval(EXPIRING)]).remove(0),
        3 => {
            let seen = client.ask_all(&several("WATCH n; GET n")).remove(1).text();
            let replies = client.ask_all(&[words("MULTI"), eval(SHORT), words("EXEC")]);
            let taken = replies[2].items().first().and_then(Reply::integer)?;
            assert_eq!(seen.map_or(0, |text| text.parse().unwrap()) + 1, taken, "a write came after WATCH");
            return Some(taken);
        }
        _ => client.ask_all(&[eval(BUSY)]).remove(0),
    };
    assert!(!reply.is_error(), "{reply:?}");
    reply.integer()
}

#[test]
fn each_number_is_taken_once_beside_plain_writes_failures_and_a_failover() {
    let arguments = ["--max-memory=1gb"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let leader = cluster.leader();
    let (is_over, counts) = (AtomicBool::new(false), [const { AtomicUsize::new(0) }; 12]);
    // `WATCH` may never succeed under this load, but nothing else starves.
    let await_progress = || {
        counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
        let lags = |way: &usize| *way != 3 && counts[*way].load(Ordering::Relaxed) < NUMBERS_EACH;
        eventually("progress", || (0..counts.len()).find(lags).map_or(Ok(()), Err));
    };
    let mut numbers: Vec<i64> = std::thread::scope(|scope| {
        let start = |way: usize| {
            let mut client = Connection::open(&cluster.address((leader + way % 2) % 3 + 1)).expect("it listens");
            let (is_over, count) = (&is_over, &counts[way]);
            scope.spawn(move || {
                let tries = std::iter::from_fn(|| (!is_over.load(Ordering::Relaxed)).then(|| take(&mut client, way)));
                tries.flatten().inspect(|_| _ = count.fetch_add(1, Ordering::Relaxed)).collect::<Vec<i64>>()
            })
        };
        let clients: Vec<_> = (0..counts.len()).map(start).collect();
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            await_progress();
            cluster.kill(leader);
            await_progress();
        }));
        is_over.store(true, Ordering::Relaxed);
        let numbers = clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect();
        ended.map(|()| numbers).expect("all made progress")
    });
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=numbers.len() as i64), "{numbers:?}");
    cluster.run(leader);
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_library_keeps_its_variables_until_it_is_loaded_again() {
    let cluster = Cluster::start_one();
    let mut client = Connection::open(&cluster.address(1)).expect("it listens");
    let library = b"#!lua name=l\nlocal n = 0 redis.register_function('next', function() n = n + 1 return n end)";
    let load = [words("FUNCTION LOAD REPLACE"), vec![library.to_vec()]].concat();
    for _ in 0..2 {
        assert!(!client.ask_all(std::slice::from_ref(&load))[0].is_error());
        assert_eq!(client.ask("FCALL next 0").integer(), Some(1));
        eventually("a second call", || client.ask("FCALL next 0").integer().filter(|n| *n > 1).ok_or("reset"));
        assert!(client.ask_all(&[eval(DISCARDED)])[0].is_error());
        assert_eq!(client.ask("FCALL next 0").integer(), Some(1), "nothing remembers a job that did not count");
    }
}
