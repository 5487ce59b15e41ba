//! The keys of a benchmark. They begin with a prefix that no other program uses.

use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use tokio::time::sleep;

use super::connection::{Connection, Failure};
use crate::cli::remote::access::Access;

/// Most keys, and about the most bytes, that one request writes or deletes.
const BATCH_KEYS: u64 = 1000;
const BATCH_BYTES: usize = 256 << 10;
/// How often the keys are tried to be deleted: the cluster may just elect a leader.
pub(super) const ATTEMPTS: usize = 10;
pub(super) const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Keys {
    prefix: String,
    pub(super) count: u64,
}

impl Keys {
    pub(super) fn new(count: u64) -> Keys {
        // Two benchmarks at a time must not delete each other's keys.
        Keys { prefix: format!("kv-bench:{:08x}:", fastrand::u32(..)), count }
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// A key by its number.
    pub(super) fn name(&self, number: u64) -> String {
        format!("{}{number:012}", self.prefix)
    }

    /// Writes all keys.
    pub(super) async fn write(
        &self,
        address: &str,
        access: &Access,
        value: &Bytes,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut connection = Connection::open(address, access).await?;
        let batch = batch_keys(value.len());
        for first in (0..self.count).step_by(batch as usize) {
            let names: Vec<String> = (first..self.count.min(first + batch)).map(|number| self.name(number)).collect();
            let pairs = names.iter().flat_map(|name| [name.as_bytes(), value]);
            connection.call(&[&b"MSET"[..]].into_iter().chain(pairs).collect::<Vec<_>>()).await?;
            bar.inc(names.len() as u64);
        }
        Ok(())
    }

    /// Deletes all keys, through any of these nodes.
    pub(super) async fn remove(&self, addresses: &[String], access: &Access, bar: &ProgressBar) -> Result<(), Failure> {
        let mut next = 0;
        let mut failure = None;
        for attempt in 0..ATTEMPTS {
            match self.remove_from(&mut next, &addresses[attempt % addresses.len()], access, bar).await {
                Ok(()) => return Ok(()),
                Err(error) => failure = Some(error),
            }
            sleep(PAUSE).await;
        }
        Err(failure.expect("each attempt has failed"))
    }

    async fn remove_from(
        &self,
        next: &mut u64,
        address: &str,
        access: &Access,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut connection = Connection::open(address, access).await?;
        while *next < self.count {
            let end = self.count.min(*next + BATCH_KEYS);
            let names: Vec<String> = (*next..end).map(|number| self.name(number)).collect();
            connection
                .call(&[&b"DEL"[..]].into_iter().chain(names.iter().map(String::as_bytes)).collect::<Vec<_>>())
                .await?;
            *next = end;
            bar.set_position(end);
        }
        Ok(())
    }
}

/// How many keys with values of this size are sent at once.
pub(super) fn batch_keys(value_bytes: usize) -> u64 {
    (BATCH_BYTES / (value_bytes + 1)).clamp(1, BATCH_KEYS as usize) as u64
}

/// A value of this size. It is random, so that nothing on the way can make it shorter.
pub(super) fn value(bytes: usize) -> Bytes {
    std::iter::repeat_with(fastrand::alphanumeric).take(bytes).map(|character| character as u8).collect()
}
