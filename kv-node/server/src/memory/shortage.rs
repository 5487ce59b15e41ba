//! Measures the real memory of a node, and reacts before the kernel does.
//!
//! `maxmemory` and the budgets of the clients count what they can compute. They do not see the
//! holes in the allocator's pages, or their own sum. So a thread compares the anonymous memory of
//! the process with two limits: what its container or machine has, and what the sizing rule of the
//! manual asks for its `maxmemory`.
//!
//! | left of a limit of 512 MiB | the node |
//! |---|---|
//! | 128 MiB: memory is short | defragments at full speed, reads less ahead, and paces writes during a checkpoint |
//! | 64 MiB: there is no room | also makes the writes that add data [wait](crate::memory::headroom) |
//!
//! If waiting does not help, it refuses these writes at the first limit. At the second one, each
//! runs after its wait, because the machine has room. In the end, it waives that limit.
//!
//! All of this happens before a write enters the log, so nothing replicated depends on it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use kv_node_util::memory::{anonymous_bytes, available_bytes};
use kv_repl::Role;
use kv_store::unstable::hurry_defragmentation;
use tracing::{info, warn};

use super::leader_room::LeaderRoom;
use crate::memory::headroom::Patience;
use crate::node::Node;

/// The manual gives a node twice `maxmemory`, and at least this.
const NODE_BYTES_MIN: u64 = 512 << 20;
/// The rule is waived after so many write timeouts without room. A checkpoint should have ended by
/// then: it keeps the data from being defragmented.
const RULE_TIMEOUTS_COUNT: u32 = 5;
/// The next measurement comes before writes at this speed have used up the room.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The limit of a container can change while it runs.
const AVAILABLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the container or the machine has; `u64::MAX` if that is unknown.
static AVAILABLE_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// The measurements end when this is dropped.
pub struct Watch {
    _running: mpsc::Sender<()>,
}

/// Starts to measure. A write waits for room for up to `write_timeout`.
pub fn watch(node: &Arc<Node>, write_timeout: Duration) -> io::Result<Watch> {
    read_available_bytes();
    let (running, ended) = mpsc::channel();
    let watched = Arc::downgrade(node);
    let mut leader = LeaderRoom::new();
    let measurer = thread::Builder::new().name("kv-headroom".to_owned()).spawn(move || {
        let mut judge = Judge::new(write_timeout);
        let mut read_at = Instant::now();
        while ended.try_recv() == Err(TryRecvError::Empty)
            && let Some(interval) = watched.upgrade().map(|node| measure(&node, &mut judge, &mut leader))
        {
            thread::park_timeout(interval);
            if read_at.elapsed() >= AVAILABLE_INTERVAL {
                read_available_bytes();
                read_at = Instant::now();
            }
        }
        hurry_defragmentation(false);
    })?;
    node.buffers.headroom.measurer.get_or_init(|| measurer.thread().clone());
    Ok(Watch { _running: running })
}

/// Whether the memory of this process is short, if its data has this limit.
pub fn is_short(maxmemory: Option<u64>) -> bool {
    Limits::of(AVAILABLE_BYTES.load(Relaxed), maxmemory).is_short(anonymous_bytes())
}

fn read_available_bytes() {
    // Without a free file descriptor, nothing can be read.
    if let Some(bytes) = available_bytes() {
        AVAILABLE_BYTES.store(bytes, Relaxed);
    }
}

/// Returns the time until the next measurement.
fn measure(node: &Node, judge: &mut Judge, leader: &mut LeaderRoom) -> Duration {
    let maxmemory = node.replication.with_store(|store| store.memory_limit_bytes()).flatten();
    let limits = Limits::of(AVAILABLE_BYTES.load(Relaxed), maxmemory);
    let usage = Usage { bytes: anonymous_bytes(), unread_bytes: node.buffers.unread_bytes() as u64 };
    hurry_defragmentation(limits.is_short(usage.bytes));

    let now = Instant::now();
    let mut room = judge.judge(limits, usage, now);
    let mut is_dormant = false;
    // The leader has the same data, so it has room while this node has much.
    if limits.is_short(usage.bytes + usage.bytes / 2) && node.backend.role() == Role::Follower {
        is_dormant = !leader.follow(node, now);
        room = leader.limit(room);
    } else {
        leader.pause();
    }

    let (room_bytes, patience) = room;
    node.buffers.reservations.set_memory_short(room_bytes < reserve_of(limits.available_bytes.min(NODE_BYTES_MIN)));
    if is_dormant {
        node.buffers.headroom.set_dormant(room_bytes, patience);
    } else {
        node.buffers.headroom.set(room_bytes, patience);
    }
    Duration::from_millis(room_bytes / GROWTH_BYTES_PER_MS).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// An absent limit is `u64::MAX`.
#[derive(Clone, Copy)]
struct Limits {
    available_bytes: u64,
    /// The node keeps to the rule even if it could have more, because other processes may count on
    /// the rest.
    rule_bytes: u64,
}

impl Limits {
    fn of(available_bytes: u64, maxmemory: Option<u64>) -> Limits {
        Limits {
            available_bytes,
            rule_bytes: maxmemory.map_or(u64::MAX, |bytes| bytes.saturating_mul(2).max(NODE_BYTES_MIN)),
        }
    }

    fn is_short(self, used_bytes: u64) -> bool {
        let limit_bytes = self.available_bytes.min(self.rule_bytes);
        used_bytes > limit_bytes - 2 * reserve_of(limit_bytes)
    }
}

/// What writes leave of a limit: for reads, for the writes that are under way, and for the kernel.
fn reserve_of(limit_bytes: u64) -> u64 {
    (limit_bytes.min(NODE_BYTES_MIN) / 8).max(limit_bytes / 16)
}

fn room_below(limit_bytes: u64, used_bytes: u64) -> u64 {
    (limit_bytes - reserve_of(limit_bytes)).saturating_sub(used_bytes)
}

#[derive(Clone, Copy)]
struct Usage {
    bytes: u64,
    /// The part in unread replies, which the rule leaves out.
    unread_bytes: u64,
}

/// Decides how much room the writes get.
struct Judge {
    write_timeout: Duration,
    /// Since when there is no room.
    full_since: Option<Instant>,
    is_refusing: bool,
    /// Whether the rule does not count, until memory is no longer short.
    is_rule_waived: bool,
}

impl Judge {
    fn new(write_timeout: Duration) -> Judge {
        Judge { write_timeout, full_since: None, is_refusing: false, is_rule_waived: false }
    }

    fn judge(&mut self, limits: Limits, usage: Usage, now: Instant) -> (u64, Patience) {
        self.is_rule_waived &= limits.is_short(usage.bytes);
        let rule_bytes = if self.is_rule_waived { u64::MAX } else { limits.rule_bytes };
        let real_room_bytes = room_below(limits.available_bytes, usage.bytes);
        let room_bytes = real_room_bytes.min(room_below(rule_bytes, usage.bytes.saturating_sub(usage.unread_bytes)));

        self.full_since = (room_bytes == 0).then(|| self.full_since.unwrap_or(now));
        let full_time = self.full_since.map_or(Duration::ZERO, |since| now - since);
        let ends_in_refusal = room_bytes == real_room_bytes;
        let wait_time_max = if ends_in_refusal {
            // Each batch of a pipeline would otherwise wait anew.
            self.write_timeout.saturating_sub(full_time)
        } else {
            // A write that runs in the end should still be answered before its client gives up.
            self.write_timeout / 2
        };

        self.note_refusing(ends_in_refusal && wait_time_max.is_zero(), usage.bytes);
        if !ends_in_refusal && full_time >= self.write_timeout * RULE_TIMEOUTS_COUNT {
            self.is_rule_waived = true;
            warn!(bytes = usage.bytes, "this node needs more memory than the sizing rule gives it for its maxmemory");
        }
        (room_bytes, Patience { wait_time_max, ends_in_refusal })
    }

    fn note_refusing(&mut self, is_refusing: bool, bytes: u64) {
        if is_refusing && !self.is_refusing {
            warn!(bytes, "out of memory: refusing writes that add data; add memory, delete keys, or lower maxmemory");
        } else if self.is_refusing && !is_refusing {
            info!(bytes, "there is memory for writes again");
        }
        self.is_refusing = is_refusing;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(available_mib: Option<u64>, maxmemory_mib: Option<u64>) -> Limits {
        Limits::of(available_mib.map_or(u64::MAX, |mib| mib << 20), maxmemory_mib.map(|mib| mib << 20))
    }

    /// Each step has a second and the used MiB, and expects the MiB of room, the seconds that a
    /// write waits, and whether it is refused then.
    fn check(limits: Limits, steps: &[(u64, u64, (u64, u64, bool))]) {
        let (mut judge, start) = (Judge::new(Duration::from_secs(4)), Instant::now());
        for &(second, used_mib, expected) in steps {
            let usage = Usage { bytes: used_mib << 20, unread_bytes: 0 };
            let (room_bytes, patience) = judge.judge(limits, usage, start + Duration::from_secs(second));
            let found = (room_bytes >> 20, patience.wait_time_max.as_secs(), patience.ends_in_refusal);
            assert_eq!(found, expected, "in second {second}");
        }
    }

    #[test]
    fn memory_is_short_near_the_limit_of_the_container_or_of_the_sizing_rule() {
        assert!(!limits(None, None).is_short(1 << 50));
        for (available, maxmemory, from_mib) in [
            (Some(512), None, 384),
            (Some(256), Some(128), 192),
            (Some(64_000), Some(10), 384),
            (Some(64_000), Some(4000), 7000),
            (Some(8000), Some(6000), 7000),
        ] {
            let limits = limits(available, maxmemory);
            assert_eq!([0, 1].map(|more| limits.is_short((from_mib << 20) + more)), [false, true], "{from_mib}");
        }
    }

    #[test]
    fn a_full_container_refuses_writes_after_the_timeout_until_there_is_room() {
        let steps = [(0, 400, (48, 4, true)), (1, 450, (0, 4, true)), (5, 450, (0, 0, true)), (6, 440, (8, 4, true))];
        check(limits(Some(512), Some(256)), &steps);
    }

    #[test]
    fn a_machine_with_room_slows_writes_only_for_a_while() {
        let steps = [
            (0, 450, (0, 2, false)),
            (19, 450, (0, 2, false)),
            (20, 450, (0, 2, false)),
            (21, 450, (14_550, 4, true)),
            (22, 400, (14_600, 4, true)),
            (23, 300, (148, 2, false)),
        ];
        check(limits(Some(16_000), Some(256)), &steps);
    }
}
