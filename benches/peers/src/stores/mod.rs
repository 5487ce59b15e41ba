//! Key-value stores on a disk. Here an append is a put under a random key, which is durable when it
//! returns.
//!
//! Each store starts empty, and ends with at most [`KEYS`] pairs.

mod fjall;
mod kv_store;
mod redb;

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Engine;
use crate::maps::draws::Random;
use crate::maps::key;

/// Number of different keys.
pub const KEYS: u64 = 1_000_000;

/// The stores to compare, kv-store first.
pub const STORES: [Engine; 3] = [
    Engine { name: "kv-store", start: kv_store::start },
    Engine { name: "redb", start: redb::start },
    Engine { name: "fjall", start: fjall::start },
];

/// Draws keys, for all threads.
#[derive(Debug, Default)]
struct Keys(AtomicU64);

impl Keys {
    fn draw(&self) -> [u8; 16] {
        let mut random = Random(self.0.fetch_add(1, Ordering::Relaxed));
        key(random.below(KEYS))
    }
}
