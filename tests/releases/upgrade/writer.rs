//! A client that writes all the time, as a program with a Redis library would: through all nodes in
//! turn. If a node does not confirm a write, it repeats the write through the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use redis::{Commands, Connection, RedisResult};

use crate::cluster::{PATIENCE, eventually};

/// A TTL that outlasts the test.
const LONG_TTL_MS: i64 = 24 * 3_600_000;
/// Computes its write from the state: the number that the write before it has stored, plus one.
const SCRIPT: &str = "return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]) + 1)";

/// How a number is written. Each way can be repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Set,
    WithTtl,
    /// Also writes a key that expires during the test.
    Transaction,
    Script,
}

impl Way {
    fn of(number: u64) -> Way {
        let all = [Way::Set, Way::WithTtl, Way::Transaction, Way::Script];
        all[number as usize % all.len()]
    }
}

pub(crate) struct Writer {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Progress {
    /// The numbers below this are confirmed.
    confirmed: AtomicU64,
    ends: AtomicBool,
}

impl Writer {
    pub(crate) fn start(addresses: [String; 3]) -> Writer {
        let progress = Arc::new(Progress::default());
        let shared = progress.clone();
        let thread = std::thread::spawn(move || {
            let mut nodes = addresses.map(|address| Node { address, connection: None });
            while !shared.ends.load(Ordering::Relaxed) {
                let number = shared.confirmed.load(Ordering::Relaxed);
                let mut next = number as usize;
                eventually(&format!("write {number} confirmed"), || {
                    next += 1;
                    nodes[next % 3].write(number, Way::of(number))
                });
                shared.confirmed.fetch_add(1, Ordering::Relaxed);
            }
        });
        Writer { progress, thread: Some(thread) }
    }

    /// Waits until a hundred more writes are confirmed.
    pub(crate) fn expect_more(&self) {
        let confirmed = || self.progress.confirmed.load(Ordering::Relaxed);
        let wanted = confirmed() + 100;
        eventually("a hundred more writes", || if confirmed() >= wanted { Ok(()) } else { Err(confirmed()) });
    }

    /// Stops the client. Returns the key and the value of each confirmed write.
    pub(crate) fn stop(&mut self) -> Vec<(String, u64)> {
        self.progress.ends.store(true, Ordering::Relaxed);
        self.thread.take().expect("it runs").join().expect("each write was confirmed in the end");
        (0..self.progress.confirmed.load(Ordering::Relaxed)).map(|number| (key(number), number)).collect()
    }

    /// Stops the client, and expects all its confirmed writes on each node.
    pub(crate) fn finish(mut self, addresses: [String; 3]) {
        let keys: Vec<String> = self.stop().into_iter().map(|(key, _)| key).collect();
        let confirmed = keys.len() as u64;
        for address in addresses {
            let mut connection = connect(&address).expect("the node listens");
            let found: Vec<Option<u64>> = connection.mget(&keys).expect("readable");
            let lost: Vec<u64> = (0..confirmed).filter(|number| found[*number as usize] != Some(*number)).collect();
            assert_eq!(lost, Vec::<u64>::new(), "confirmed writes are missing at {address}");
            Writer::expect_ttls(&mut connection, confirmed);
        }
    }

    fn expect_ttls(connection: &mut Connection, confirmed: u64) {
        let mut pipeline = redis::pipe();
        (0..confirmed).for_each(|number| _ = pipeline.pttl(key(number)));
        let ttls_ms: Vec<i64> = pipeline.query(connection).expect("readable");
        for (number, ttl_ms) in (0..).zip(ttls_ms) {
            let is_right = match Way::of(number) {
                Way::WithTtl => (ttl_ms - LONG_TTL_MS).abs() < 3_600_000,
                _ => ttl_ms == -1,
            };
            assert!(is_right, "write {number} has a TTL of {ttl_ms} ms");
        }
        eventually("the expiry of all other keys", || match redis::cmd("DBSIZE").query::<u64>(connection) {
            Ok(count) if count == confirmed => Ok(()),
            other => Err(format!("{other:?} keys, not {confirmed}")),
        });
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The test may have failed.
        self.progress.ends.store(true, Ordering::Relaxed);
    }
}

/// A node as the client sees it.
struct Node {
    address: String,
    connection: Option<Connection>,
}

impl Node {
    fn write(&mut self, number: u64, way: Way) -> RedisResult<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(&self.address)?,
        };
        let mut request = redis::pipe();
        match way {
            Way::Set => request.set(key(number), number),
            Way::WithTtl => request.pset_ex(key(number), number, LONG_TTL_MS as u64),
            Way::Transaction => request.atomic().pset_ex(format!("brief:{number}"), "", 200).set(key(number), number),
            Way::Script => request.cmd("EVAL").arg(SCRIPT).arg(2).arg(key(number - 1)).arg(key(number)),
        };
        request.exec(&mut connection)?;
        // After an error it connects again.
        self.connection = Some(connection);
        Ok(())
    }
}

fn connect(address: &str) -> RedisResult<Connection> {
    let client = redis::Client::open(format!("redis://{address}/"))?;
    let connection = client.get_connection_with_timeout(Duration::from_secs(5))?;
    connection.set_read_timeout(Some(PATIENCE))?;
    Ok(connection)
}

fn key(number: u64) -> String {
    format!("written:{number}")
}
