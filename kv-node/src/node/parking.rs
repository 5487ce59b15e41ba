//! At-least-once delivery of blocking pops.
//!
//! The pop [parks](ParkOp) a copy of its elements under a name that a [`Lease`] holds. When the
//! reply has been written, the node deletes the copy. A copy that no lease holds returns to its
//! queue: by its own node at once, and by the leader if it stays for long.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::Role;
use kv_store::{OP_KEYS_MAX, Op, Outcome, ParkOp, Parked, Space};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::Node;

/// Names are this, the node's id, and a random number.
const PREFIX: &[u8] = b"parked:";
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The leader takes another node for dead if a copy of it stays for this long.
const PARKED_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(crate) struct Parking(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The names of leases, until their copies are deleted.
    held: Mutex<HashSet<Bytes>>,
    delivered: Mutex<Vec<Bytes>>,
    news: Notify,
}

/// Keeps parked elements from returning while their reply is on its way.
#[derive(Debug)]
pub(crate) struct Lease {
    parking: Parking,
    pub(crate) name: Bytes,
}

impl Lease {
    /// The reply has been written, so the elements must not return.
    pub(crate) fn confirm(mut self) {
        self.parking.0.delivered.lock().push(std::mem::take(&mut self.name));
        self.parking.0.news.notify_one();
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.parking.0.held.lock().remove(&self.name);
    }
}

impl Node {
    /// A lease for one pop, if this node delivers at least once.
    pub(crate) fn lease(&self) -> Option<Lease> {
        self.options.parks_pops.then(|| {
            let name = Bytes::from([&self.parking_prefix()[..], &fastrand::u128(..).to_be_bytes()].concat());
            self.parking.0.held.lock().insert(name.clone());
            Lease { parking: self.parking.clone(), name }
        })
    }

    fn parking_prefix(&self) -> Vec<u8> {
        [PREFIX, &self.id().get().to_be_bytes()].concat()
    }

    /// Deletes the copies that were delivered, and returns those that were not, for ever.
    pub(crate) async fn serve_parking(&self) {
        let release = async {
            loop {
                self.parking.0.news.notified().await;
                while !self.release_delivered().await {
                    sleep(SWEEP_INTERVAL).await;
                }
            }
        };
        let sweep = async {
            let mut first_seen = HashMap::new();
            loop {
                sleep(SWEEP_INTERVAL).await;
                self.return_abandoned(&mut first_seen).await;
            }
        };
        tokio::join!(release, sweep);
    }

    /// Returns whether it has deleted all copies that were delivered before this call.
    pub(crate) async fn release_delivered(&self) -> bool {
        let Shared { held, delivered, .. } = &*self.parking.0;
        let names = delivered.lock().clone();
        let delete = |names: &[Bytes]| {
            encode(&Op::Delete { keys: names.iter().map(|name| &name[..]).collect() }.in_space(Space::SYSTEM))
        };
        let outcomes =
            self.submit(names.chunks(OP_KEYS_MAX / 16).map(delete).collect(), self.renew_users().version).await;
        let is_done = outcomes.iter().all(|outcome| matches!(outcome, Ok(Outcome::Count(_))));
        if is_done {
            delivered.lock().drain(..names.len());
            names.iter().for_each(|name| _ = held.lock().remove(name));
        }
        is_done
    }

    async fn return_abandoned(&self, first_seen: &mut HashMap<Bytes, Instant>) {
        let mut copies = None;
        self.backend.read(&mut |state| copies = Some(state.space(Space::SYSTEM)));
        let (mut ops, mut seen) = (Vec::new(), HashMap::new());
        for (name, copy) in copies.iter().flat_map(|copies| copies.range(PREFIX, Some(b"parked;"))) {
            let since = *seen
                .entry(Bytes::copy_from_slice(name))
                .or_insert(first_seen.get(name).copied().unwrap_or_else(Instant::now));
            let is_abandoned = match name.starts_with(&self.parking_prefix()) {
                true => !self.parking.0.held.lock().contains(name),
                false => since.elapsed() >= PARKED_TIME_MAX && self.backend.role() == Role::Leader,
            };
            let from = Parked::of(copy).filter(|_| is_abandoned);
            ops.extend(from.map(|from| encode(&ParkOp::Return { name }.on(from.key).in_space(from.space))));
        }
        *first_seen = seen;
        drop(copies);
        if !ops.is_empty() {
            let outcomes = self.submit(ops, self.renew_users().version).await;
            let count = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Outcome::Done))).count();
            info!(pops = count, "returned the elements of undelivered pops to their queues");
        }
    }
}

fn encode(op: &Op<'_>) -> Bytes {
    op.encode().expect("it is within all limits").into()
}
