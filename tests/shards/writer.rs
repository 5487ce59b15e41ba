//! A cluster client that adds numbers to a set in each of three slots, all the time.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;

use redis::cluster::ClusterClient;

use crate::cluster::{eventually, paced};

pub(super) struct Writer {
    client: ClusterClient,
    keys: [&'static str; 3],
    progress: Arc<Progress>,
    /// Returns the acknowledged numbers.
    thread: Option<JoinHandle<Vec<usize>>>,
}

#[derive(Default)]
struct Progress {
    /// The acknowledged writes of each key.
    counts: [AtomicU64; 3],
    /// Whether the test waits for writes. Then the client does not rest.
    is_awaited: AtomicBool,
    ends: AtomicBool,
}

impl Writer {
    pub(super) fn start(addresses: impl Iterator<Item = String>, keys: [&'static str; 3]) -> Writer {
        let urls = addresses.map(|address| format!("redis://{address}"));
        // By default, it sleeps for minutes if a node is still loading at one of its last retries.
        let client = ClusterClient::builder(urls.collect::<Vec<_>>()).min_retry_wait(10).max_retry_wait(100).build();
        let (client, progress) = (client.expect("valid addresses"), Arc::new(Progress::default()));
        let shared = (client.clone(), Arc::clone(&progress));
        let thread = std::thread::spawn(move || write(&shared.0, keys, &shared.1));
        Writer { client, keys, progress, thread: Some(thread) }
    }

    /// Waits until ten more writes of each key are acknowledged.
    pub(super) fn expect_more(&self) {
        let counts = || self.progress.counts.each_ref().map(|count| count.load(Relaxed));
        let before = counts();

        self.progress.is_awaited.store(true, Relaxed);
        eventually("more writes", || match counts() {
            now if now.iter().zip(before).all(|(now, before)| *now > before + 10) => Ok(()),
            now => Err(format!("{now:?} after {before:?}")),
        });
        self.progress.is_awaited.store(false, Relaxed);
    }

    /// Stops the client, and expects all its acknowledged writes.
    pub(super) fn finish(mut self) {
        self.progress.ends.store(true, Relaxed);
        let acknowledged = self.thread.take().expect("it runs").join().expect("it does not panic");
        let mut connection = self.client.get_connection().expect("it connects");
        let members = self
            .keys
            .map(|key| redis::cmd("SMEMBERS").arg(key).query::<HashSet<usize>>(&mut connection).expect("read"));
        acknowledged.iter().for_each(|number| assert!(members[number % 3].contains(number), "{number} is lost"));
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The test may have failed.
        self.progress.ends.store(true, Relaxed);
    }
}

fn write(client: &ClusterClient, keys: [&str; 3], progress: &Progress) -> Vec<usize> {
    let (mut connection, mut acknowledged) = (client.get_connection().expect("it connects"), Vec::new());
    for number in (0..).take_while(|_| !progress.ends.load(Relaxed)) {
        let mut add = || redis::cmd("SADD").arg(keys[number % 3]).arg(number).exec(&mut connection).is_ok();
        let is_acknowledged = if progress.is_awaited.load(Relaxed) { add() } else { paced(add) };
        if is_acknowledged {
            acknowledged.push(number);
            progress.counts[number % 3].fetch_add(1, Relaxed);
        } else if let Ok(new) = client.get_connection() {
            // Without a redirect, this client keeps a dead node in its map.
            connection = new;
        }
    }
    acknowledged
}
