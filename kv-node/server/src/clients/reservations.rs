//! Bounds the large writes that a node has in flight.
//!
//! A write is in memory several times until it is applied: as a request, as an op, as an entry, and
//! in the buffer of the log. So a connection reserves the length of a large write before it reads
//! it, and holds that until the reply. At the bound it reads no further, and TCP holds the client
//! back. Connections get their turns in the order in which their requests began.
//!
//! No client can make the others wait for long:
//!
//! | a holder that | counts against the bound |
//! |---|---|
//! | runs its requests, or has just begun to receive them | yes |
//! | receives them slowly | only beyond an allowance for such holders, and for a few seconds |
//! | is stalled: it sends nothing, reads nothing, or is blocked | no, but it can be [evicted](super::buffers) |
//!
//! A request or a transaction reserves argument by argument, so all holders may be waiting for
//! more. Then the oldest one exceeds the bound. It stays the oldest until it has finished, so there
//! is no deadlock, and the excess is that of one request or transaction.
//!
//! The client's socket is the one place where waiting disturbs no one else. A slow follower does
//! not hold up the commit, so the leader's window limits what that costs.
//!
//! | instead | why not |
//! |---|---|
//! | a limit on each copy | it would refuse a write that is half done, or stop reading a peer, whose heartbeats come on the same connection |
//! | count the bytes as they arrive | many senders fill the bound with the beginnings of their values, and none can finish |
//! | evict clients at the bound | a burst of ordinary writes would fail, although Redis serves it |
//! | a bound that grows with the memory | replication takes 8 MiB of a node's writes at a time, and more would only wait ahead of small writes |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// A connection may hold so many bytes of requests without a reservation.
const UNRESERVED_BYTES_MAX: usize = 32 << 10;
/// Replaces that while memory is short, because thousands of connections may each hold as much.
const SHORT_UNRESERVED_BYTES_MAX: usize = 2 << 10;
/// The bound. Replication takes 8 MiB of a node's writes at a time, so more would only wait there,
/// ahead of small writes.
pub(crate) const RESERVED_BYTES_MAX: usize = 24 << 20;
/// The most of the bound that pipelines share, in equal parts. They only use it for longer batches.
const PIPELINES_BYTES_MAX: usize = 8 << 20;
/// Reservations are multiples of this, so that a request of many short arguments rarely asks.
const STEP_BYTES: usize = 64 << 10;
/// A holder is slow once it has been receiving for this time.
const SLOW_TIME: Duration = Duration::from_millis(500);
/// A slow holder counts as stalled after this time, however steadily it sends.
const SLOW_TIME_MAX: Duration = Duration::from_secs(5);
/// A holder is stalled if it has received less than so many bytes in this time.
const PROGRESS_BYTES_MIN: usize = 16 << 10;
const STALL_TIME: Duration = Duration::from_secs(1);
/// How often the holders are judged again while a connection waits.
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// The reservations of all connections.
pub(crate) struct Reservations {
    table: Mutex<Table>,
    /// Notified when a connection begins to wait.
    waiting: Notify,
    is_memory_short: AtomicBool,
}

impl Reservations {
    /// What slow holders and pipelines get follows the memory limit of a request, and so that of a
    /// container.
    pub(crate) fn new(request_bytes_max: usize) -> Reservations {
        let table = Table {
            slow_bytes_max: request_bytes_max / 8,
            pipelines_bytes_max: (request_bytes_max / 64).min(PIPELINES_BYTES_MAX),
            ..Table::default()
        };
        Reservations { table: Mutex::new(table), waiting: Notify::new(), is_memory_short: false.into() }
    }

    pub(crate) fn set_memory_short(&self, is_short: bool) {
        self.is_memory_short.store(is_short, Relaxed);
    }

    /// Passes on the room of holders that become slow or stalled. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.waiting.notified().await;
            while !self.table.lock().waiters.is_empty() {
                sleep(REVIEW_INTERVAL).await;
                self.table.lock().serve_waiters(Instant::now());
            }
        }
    }
}

/// What one connection has reserved, until it is dropped.
pub(crate) struct Reservation {
    all: Arc<Reservations>,
    /// Present while the connection holds or waits.
    ticket: Option<Ticket>,
    /// What it holds, apart from a grant that it has not polled yet.
    bytes: usize,
    /// What it has received since it last reported progress.
    received_bytes: usize,
    /// How long it has waited since that was last taken.
    waited: Duration,
    waiting_since: Option<Instant>,
}

impl Reservation {
    pub(crate) fn new(all: &Arc<Reservations>) -> Reservation {
        let all = Arc::clone(all);
        Reservation { all, ticket: None, bytes: 0, received_bytes: 0, waited: Duration::ZERO, waiting_since: None }
    }

    /// Whether the connection may hold so many bytes.
    #[inline]
    pub(crate) fn covers(&self, bytes: usize) -> bool {
        bytes <= self.covered_bytes()
    }

    #[inline]
    pub(crate) fn covered_bytes(&self) -> usize {
        self.bytes.max(self.unreserved_bytes_max())
    }

    /// A write of more than so many bytes is large.
    #[inline]
    pub(crate) fn unreserved_bytes_max(&self) -> usize {
        if self.all.is_memory_short.load(Relaxed) { SHORT_UNRESERVED_BYTES_MAX } else { UNRESERVED_BYTES_MAX }
    }

    /// Grows to `bytes` for a longer batch, if that is within its part, and no connection waits.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        let now = Instant::now();
        let bytes = in_steps(bytes);
        let mut table = self.all.table.lock();
        let part_bytes = (table.pipelines_bytes_max / table.holders.len().max(1)).max(STEP_BYTES);
        if bytes > part_bytes || !table.waiters.is_empty() || !table.has_room(bytes - self.bytes, now) {
            return false;
        }

        let ticket = *self.ticket.get_or_insert_with(|| table.next_ticket());
        self.bytes = table.grant(ticket, bytes, now);
        true
    }

    /// Grows to `bytes` at once, even beyond the bound.
    pub(crate) fn overdraw(&mut self, bytes: usize) {
        let mut table = self.all.table.lock();
        let ticket = *self.ticket.get_or_insert_with(|| table.next_ticket());
        self.bytes = table.grant(ticket, in_steps(bytes), Instant::now());
    }

    /// Grows to `bytes` in its turn. It keeps its place if it is no longer polled.
    pub(crate) fn poll_grow(&mut self, bytes: usize, context: &Context<'_>) -> Poll<()> {
        let now = Instant::now();
        let mut table = self.all.table.lock();
        let ticket = *self.ticket.get_or_insert_with(|| table.next_ticket());
        if table.bytes_of(ticket) < bytes {
            table.enqueue(ticket, in_steps(bytes), now);
            table.serve_waiters(now);
        }

        self.bytes = table.bytes_of(ticket);
        if let Some(waiter) = table.waiters.get_mut(&ticket) {
            waiter.task = Some(context.waker().clone());
            self.waiting_since.get_or_insert(now);
            self.all.waiting.notify_one();
            return Poll::Pending;
        }
        self.waited += self.waiting_since.take().map_or(Duration::ZERO, |since| now - since);
        Poll::Ready(())
    }

    /// How long the connection has waited for its turns since the last call.
    #[inline]
    pub(crate) fn take_waited(&mut self) -> Duration {
        std::mem::take(&mut self.waited)
    }

    /// Notes that the client has sent so many bytes.
    #[inline]
    pub(crate) fn note_received(&mut self, bytes: usize) {
        let Some(ticket) = self.ticket else { return };
        self.received_bytes += bytes;
        if self.received_bytes >= PROGRESS_BYTES_MIN {
            self.received_bytes = 0;
            self.all.table.lock().change(ticket, |holder| holder.progressed_at = Instant::now());
        }
    }

    /// Notes whether the requests wait only for the node, and not for their client or for others.
    #[inline]
    pub(crate) fn set_running(&mut self, is_running: bool) {
        let Some(ticket) = self.ticket else { return };
        self.all.table.lock().change(ticket, |holder| {
            let now = Instant::now();
            if holder.is_running && holder.waiting_since.is_none() {
                holder.began_at += now - holder.progressed_at;
            }
            holder.is_running = is_running;
            holder.progressed_at = now;
        });
    }

    /// Gives up all but `bytes`, after requests have been answered. Unless it keeps its age, it has
    /// to ask for anything more as the youngest.
    #[inline]
    pub(crate) fn shrink(&mut self, bytes: usize, keeps_age: bool) {
        if let Some(ticket) = self.ticket {
            self.shrink_held(ticket, bytes, keeps_age);
        }
    }

    fn shrink_held(&mut self, ticket: Ticket, bytes: usize, keeps_age: bool) {
        let now = Instant::now();
        let mut table = self.all.table.lock();
        self.bytes = table.bytes_of(ticket).min(if keeps_age { in_steps(bytes) } else { bytes });

        if bytes <= UNRESERVED_BYTES_MAX {
            table.remove(ticket);
            self.ticket = None;
            self.bytes = 0;
            self.waiting_since = None;
        } else if keeps_age || table.waiters.contains_key(&ticket) {
            table.change(ticket, |holder| holder.bytes = self.bytes);
        } else {
            table.remove(ticket);
            let ticket = *self.ticket.insert(table.next_ticket());
            table.grant(ticket, self.bytes, now);
        }
        table.serve_waiters(now);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(0, false);
    }
}

fn in_steps(bytes: usize) -> usize {
    bytes.next_multiple_of(STEP_BYTES)
}

/// Orders the connections by the age of their requests.
type Ticket = u64;

#[derive(Default)]
struct Table {
    holders: BTreeMap<Ticket, Holder>,
    waiters: BTreeMap<Ticket, Waiter>,
    last_ticket: Ticket,
    slow_bytes_max: usize,
    pipelines_bytes_max: usize,
}

struct Holder {
    bytes: usize,
    is_running: bool,
    /// When it began to receive. The time that it has waited for the node is left out.
    began_at: Instant,
    progressed_at: Instant,
    /// Present while it waits for more. It becomes neither slow nor stalled meanwhile.
    waiting_since: Option<Instant>,
}

struct Waiter {
    /// All that it needs, with what it holds.
    bytes: usize,
    task: Option<Waker>,
}

/// What counts against the bound.
#[derive(Default)]
struct Usage {
    bytes: usize,
    /// Whether some of that will be given up without a further grant.
    will_shrink: bool,
}

impl Table {
    fn next_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn bytes_of(&self, ticket: Ticket) -> usize {
        self.holders.get(&ticket).map_or(0, |holder| holder.bytes)
    }

    fn change(&mut self, ticket: Ticket, change: impl FnOnce(&mut Holder)) {
        if let Some(holder) = self.holders.get_mut(&ticket) {
            change(holder);
        }
    }

    fn remove(&mut self, ticket: Ticket) {
        self.holders.remove(&ticket);
        self.waiters.remove(&ticket);
    }

    fn enqueue(&mut self, ticket: Ticket, bytes: usize, now: Instant) {
        self.waiters.insert(ticket, Waiter { bytes, task: None });
        self.change(ticket, |holder| _ = holder.waiting_since.get_or_insert(now));
    }

    /// Lets a connection hold at least `bytes`, and ends its wait. Returns what it holds.
    fn grant(&mut self, ticket: Ticket, bytes: usize, now: Instant) -> usize {
        if let Some(Waiter { task: Some(task), .. }) = self.waiters.remove(&ticket) {
            task.wake();
        }

        let new = Holder { bytes, is_running: false, began_at: now, progressed_at: now, waiting_since: None };
        let holder = self.holders.entry(ticket).or_insert(new);
        holder.bytes = holder.bytes.max(bytes);
        holder.progressed_at = now;
        if let Some(since) = holder.waiting_since.take() {
            holder.began_at += now - since;
        }
        holder.bytes
    }

    fn has_room(&self, added_bytes: usize, now: Instant) -> bool {
        self.usage(now).bytes + added_bytes <= RESERVED_BYTES_MAX
    }

    /// Grants what the oldest waiters need, up to the first one that has to wait on.
    fn serve_waiters(&mut self, now: Instant) {
        while let Some((&ticket, &Waiter { bytes, .. })) = self.waiters.first_key_value() {
            let usage = self.usage(now);
            let fits = usage.bytes + bytes.saturating_sub(self.bytes_of(ticket)) <= RESERVED_BYTES_MAX;
            if !fits && usage.will_shrink {
                return;
            }
            self.grant(ticket, bytes, now);
        }
    }

    /// Judges the holders by the table at the top of this file.
    fn usage(&self, now: Instant) -> Usage {
        let mut fast = Usage::default();
        let mut slow = Usage::default();
        for holder in self.holders.values() {
            let is_waiting = holder.waiting_since.is_some();
            let receiving_time = holder.waiting_since.unwrap_or(now) - holder.began_at;
            let is_silent = !is_waiting && now - holder.progressed_at >= STALL_TIME;
            if !holder.is_running && (is_silent || receiving_time >= SLOW_TIME_MAX) {
                continue;
            }

            let is_slow = !holder.is_running && receiving_time >= SLOW_TIME;
            let class = if is_slow { &mut slow } else { &mut fast };
            class.bytes += holder.bytes;
            class.will_shrink |= holder.is_running || !is_waiting;
        }

        let excess_bytes = slow.bytes.saturating_sub(self.slow_bytes_max);
        Usage {
            bytes: fast.bytes + excess_bytes,
            will_shrink: fast.will_shrink || excess_bytes > 0 && slow.will_shrink,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MIB: usize = 1 << 20;

    fn connections<const COUNT: usize>(slow_mib: usize) -> [Reservation; COUNT] {
        let table = Table { slow_bytes_max: slow_mib * MIB, pipelines_bytes_max: 8 * MIB, ..Table::default() };
        let all = Arc::new(Reservations { table: Mutex::new(table), ..Reservations::new(0) });
        [(); COUNT].map(|()| Reservation::new(&all))
    }

    fn gets(one: &mut Reservation, mib: usize) -> bool {
        one.poll_grow(mib * MIB, &Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn writers_wait_at_the_bound_and_are_served_in_turn() {
        let [mut first, mut large, mut smaller, mut pipeline] = connections(0);
        assert!(gets(&mut first, 16));
        assert!(!gets(&mut large, 16));
        assert!(!gets(&mut smaller, 1), "it fits, but it is not its turn");
        assert!(!pipeline.try_grow(MIB) && pipeline.covers(UNRESERVED_BYTES_MAX));

        first.shrink(0, false);
        assert!(!gets(&mut first, 16), "its next write comes last");
        assert!(gets(&mut large, 16) && gets(&mut smaller, 1));
        drop(large);
        assert!(gets(&mut first, 16));
    }

    #[tokio::test(start_paused = true)]
    async fn pipelines_get_equal_parts() {
        let mut pipelines: [_; 8] = connections(0);
        assert!(pipelines[0].try_grow(4 * MIB));
        assert!(pipelines[1..].iter_mut().all(|one| one.try_grow(MIB) && !one.try_grow(5 * MIB)));
        pipelines[0].shrink(0, false);
        assert!(pipelines[0].try_grow(MIB) && !pipelines[0].try_grow(2 * MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_oldest_exceeds_the_bound_when_all_holders_need_more() {
        let [mut old, mut young, mut new] = connections(0);
        assert!(gets(&mut old, 12) && gets(&mut young, 12));
        assert!(!gets(&mut new, 1) && !gets(&mut old, 24), "the younger one may still finish");
        assert!(!gets(&mut young, 24));
        assert!(gets(&mut old, 24) && gets(&mut old, 48));
        assert!(!gets(&mut young, 24));

        drop(old);
        assert!(gets(&mut young, 24) && !gets(&mut new, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_transaction_keeps_its_age_and_a_pipeline_does_not() {
        for is_transaction in [true, false] {
            let [mut first, mut second] = connections(0);
            assert!(gets(&mut first, 12) && !gets(&mut second, 16));
            first.shrink(10 * MIB, is_transaction);
            assert_eq!(gets(&mut first, 20), is_transaction);
            assert_eq!(gets(&mut second, 16), !is_transaction);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_holder_holds_up_no_other_but_a_running_one_does() {
        let [mut holder, mut waiter] = connections(0);
        assert!(gets(&mut holder, 16) && !gets(&mut waiter, 16));
        holder.set_running(true);
        advance(10 * STALL_TIME).await;
        assert!(!gets(&mut waiter, 16));

        holder.set_running(false);
        advance(STALL_TIME / 2).await;
        holder.note_received(PROGRESS_BYTES_MIN - 1);
        assert!(!gets(&mut waiter, 16));
        advance(STALL_TIME / 2).await;
        assert!(gets(&mut waiter, 16));
        assert_eq!(waiter.take_waited(), 11 * STALL_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_senders_hold_up_others_only_beyond_their_allowance_and_not_for_long() {
        let [mut first, mut second, mut third] = connections(16);
        assert!(gets(&mut first, 16) && !gets(&mut second, 16) && !gets(&mut third, 16));
        advance(SLOW_TIME).await;
        assert!(gets(&mut second, 16));

        for number in 2..=10 {
            first.note_received(PROGRESS_BYTES_MIN);
            second.note_received(PROGRESS_BYTES_MIN);
            advance(SLOW_TIME).await;
            assert_eq!(gets(&mut third, 16), number * SLOW_TIME == SLOW_TIME_MAX);
        }
    }
}
