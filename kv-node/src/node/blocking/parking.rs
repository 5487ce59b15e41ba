//! Returns the elements of blocking pops that their clients did not get.
//!
//! A pop [parks](ParkOp) a copy of its elements under a name that a [`PopLease`] holds. When the
//! reply has been written, the node deletes the copy. A copy that no lease holds returns to its
//! queue. The two kinds of delivery differ in what counts as written, and in what happens after a
//! crash:
//!
//! | delivery | name | written | the copy of a dead process |
//! |---|---|---|---|
//! | at most once | `popped:` node, process, random | the first byte | is deleted |
//! | at least once | `parked:` node, random | the last byte | returns |

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::Role;
use kv_store::{OP_KEYS_MAX, Op, Outcome, ParkOp, Parked, Space};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::node::access::Access;
use crate::node::clients::lease::{AT_LEAST_ONCE, AT_MOST_ONCE, PopLease, PopLeases};
use crate::node::replication::Replication;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// How long a copy outlives its delivery. One entry then deletes many. And a worker has recorded
/// its job by then, as Celery does with its next write, unless the quorum was lost.
const RELEASE_DELAY: Duration = Duration::from_millis(20);
/// The leader takes another node for dead if a copy of it stays for this long.
const PARKED_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Parking {
    replication: Arc<Replication>,
    access: Arc<Access>,
    leases: Arc<PopLeases>,
    /// Distinguishes this run of the node from earlier ones.
    process: u64,
    is_at_least_once: bool,
}

impl Parking {
    pub(crate) fn new(replication: Arc<Replication>, access: Arc<Access>, is_at_least_once: bool) -> Parking {
        Parking { replication, access, leases: Arc::default(), process: fastrand::u64(..), is_at_least_once }
    }

    /// A lease for one pop.
    pub(crate) fn lease(&self) -> PopLease {
        let (node, random) = (self.replication.id().get().to_be_bytes(), fastrand::u128(..).to_be_bytes());
        let name = Bytes::from(match self.is_at_least_once {
            true => [AT_LEAST_ONCE, &node, &random].concat(),
            false => [AT_MOST_ONCE, &node, &self.process.to_be_bytes(), &random].concat(),
        });
        PopLease::new(&self.leases, name)
    }

    /// Deletes the copies that were delivered, and returns those that were not, for ever.
    pub(crate) async fn run(&self) {
        let release = async {
            loop {
                self.leases.news.notified().await;
                let names = self.delivered();
                sleep(RELEASE_DELAY).await;
                while !self.release(&names).await && !self.is_at_least_once {
                    sleep(SWEEP_INTERVAL).await;
                }
            }
        };
        let sweep = async {
            let mut first_seen = HashMap::new();
            loop {
                sleep(SWEEP_INTERVAL).await;
                self.sweep(&mut first_seen).await;
            }
        };
        tokio::join!(release, sweep);
    }

    /// The same once more, after the last client has left.
    pub(crate) async fn settle_pops(&self) {
        self.release(&self.delivered()).await;
        // This write follows all earlier pops of this node.
        if self.leases.has_abandoned.load(Relaxed)
            && self.replication.advance_clock(self.access.reload_rules().version).await.is_ok()
        {
            self.sweep(&mut HashMap::new()).await;
        }
    }

    fn delivered(&self) -> Vec<Bytes> {
        self.leases.delivered.lock().iter().cloned().collect()
    }

    /// Returns whether it has deleted these delivered copies. If not, those that may be delivered
    /// again are left to return.
    async fn release(&self, names: &[Bytes]) -> bool {
        let PopLeases { held, delivered, .. } = &*self.leases;
        let outcomes = loop {
            let outcomes = self.replication.submit(deletions(names), self.access.reload_rules().version).await;
            if !outcomes.iter().any(|outcome| matches!(outcome, Ok(Outcome::OtherRules))) {
                break outcomes;
            }
        };
        let is_done = outcomes.iter().all(|outcome| matches!(outcome, Ok(Outcome::Count(_))));
        if is_done || self.is_at_least_once {
            for set in [delivered, held] {
                let set = &mut *set.lock();
                names.iter().for_each(|name| _ = set.remove(name));
            }
        }
        is_done
    }

    /// Returns or deletes the copies that no process will deliver.
    async fn sweep(&self, first_seen: &mut HashMap<Bytes, Instant>) {
        let copies = self.replication.backend.with_state(|state| state.space(Space::SYSTEM));
        let (mut returns, mut dead, mut seen) = (Vec::new(), Vec::new(), HashMap::new());
        let ranges = [(AT_LEAST_ONCE, b"parked;"), (AT_MOST_ONCE, b"popped;")];
        for (name, copy) in ranges.iter().flat_map(|(from, to)| copies.range(from, Some(*to))) {
            let since = first_seen.get(name).copied().unwrap_or_else(Instant::now);
            let name = Bytes::copy_from_slice(name);
            match (self.fate_of(&name, since), Parked::of(copy)) {
                (Fate::Return, Some(from)) => {
                    returns.push(encode(&ParkOp::Return { name: &name }.on(from.key).in_space(from.space)));
                }
                (Fate::Delete, _) => dead.push(name.clone()),
                _ => {}
            }
            seen.insert(name, since);
        }
        *first_seen = seen;
        drop(copies);
        let outcomes =
            self.replication.submit([returns, deletions(&dead)].concat(), self.access.reload_rules().version).await;
        let count = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Outcome::Done))).count();
        if count > 0 {
            info!(pops = count, "returned the elements of undelivered pops to their queues");
        }
    }

    /// What this node does with a copy that it has seen `since` then.
    fn fate_of(&self, name: &[u8], since: Instant) -> Fate {
        let (kind, rest) = name.split_at(AT_LEAST_ONCE.len());
        let Some((node, rest)) = rest.split_first_chunk() else { return Fate::Stay };
        let node = u64::from_be_bytes(*node);
        let is_overdue = || since.elapsed() >= PARKED_TIME_MAX && self.replication.backend.role() == Role::Leader;
        let is_member =
            || self.replication.backend.status().configuration.members().any(|member| member.id.get() == node);
        match (kind, node == self.replication.id().get()) {
            (_, true) if self.leases.held.lock().contains(name) => Fate::Stay,
            (AT_MOST_ONCE, true) if !rest.starts_with(&self.process.to_be_bytes()) => Fate::Delete,
            (_, true) => Fate::Return,
            (AT_LEAST_ONCE, false) if is_overdue() => Fate::Return,
            (AT_MOST_ONCE, false) if is_overdue() && !is_member() => Fate::Delete,
            (_, false) => Fate::Stay,
        }
    }
}

enum Fate {
    Stay,
    Return,
    Delete,
}

fn deletions(names: &[Bytes]) -> Vec<Bytes> {
    let delete = |names: &[Bytes]| {
        encode(&Op::Delete { keys: names.iter().map(|name| &name[..]).collect() }.in_space(Space::SYSTEM))
    };
    names.chunks(OP_KEYS_MAX / 16).map(delete).collect()
}

fn encode(op: &Op<'_>) -> Bytes {
    op.encode().expect("it is within all limits").into()
}
