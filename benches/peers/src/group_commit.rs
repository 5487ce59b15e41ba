//! Group commit for engines that leave it to the application, so that their appenders share a sync
//! as those of kv-wal and kv-store do.
//!
//! The first appender of a batch waits until the engine is free, and then commits the payloads of
//! all appenders that have joined meanwhile. A single appender never waits for another thread.

use std::sync::mpsc::{SyncSender, sync_channel};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::Rival;

/// An engine that stores a batch of payloads with one sync.
pub(crate) trait Batches: Send + 'static {
    /// Returns when all payloads are durable.
    fn commit_synced(&self, payloads: &[Bytes]);
}

/// An engine, and the batch that waits for it.
pub(crate) struct GroupCommit<E> {
    engine: Mutex<E>,
    next: Mutex<Batch>,
}

#[derive(Default)]
struct Batch {
    payloads: Vec<Bytes>,
    /// The appenders after the first one.
    waiters: Vec<SyncSender<()>>,
}

impl<E: Batches> GroupCommit<E> {
    pub(crate) fn start(engine: E) -> Box<dyn Rival> {
        Box::new(GroupCommit { engine: Mutex::new(engine), next: Mutex::default() })
    }
}

impl<E: Batches> Rival for GroupCommit<E> {
    fn append_synced(&self, _: usize, payload: &Bytes) {
        let mut next = self.next.lock();
        next.payloads.push(payload.clone());
        if next.payloads.len() > 1 {
            let (waiter, durable) = sync_channel(1);
            next.waiters.push(waiter);
            drop(next);
            durable.recv().expect("the first appender has committed");
            return;
        }
        drop(next);

        let engine = self.engine.lock();
        let batch = std::mem::take(&mut *self.next.lock());
        engine.commit_synced(&batch.payloads);
        drop(engine);

        for waiter in batch.waiters {
            waiter.send(()).expect("the appender waits");
        }
    }
}
