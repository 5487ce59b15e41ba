//! Runs requests that arrived together as one batch.
//!
//! Each request is [admitted](admit) in its turn, and gets a [`Record`] at the same position, with
//! its reply or the step that makes it. Each sees the effects of those before it, and of none after
//! it. Whatever a batch mixes, it usually waits for the other nodes only once:
//!
//! ```text
//! GET a | GET b | PING                 the reads share one barrier
//! GET a | SET a 1 | GET a | SET b 2    one submit, in which the reads are ops
//! SET a 1 | KEYS *                     the entry of the write serves as the barrier
//! GET a | EVAL ... | SET b 2           one round of the executor runs all three
//! ```
//!
//! A batch stops before a request that waits, such as `WAIT`, and when its replies have grown
//! large. The session sends the replies so far, and then lets it go on.
//!
//! Requests are checked against the [rules](crate::users::rules) that this node knows. If
//! others were in force when the work was done, it did not count. Then the requests are handled
//! once more.

mod admit;
mod again;
mod jobs;
mod prerequisites;
mod reads;
mod record;
mod records;
pub(crate) mod writes;

use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use kv_node_resp::{Frame, FrameExt};
use kv_repl::health::Obstacle;
use kv_store::Index;
use tokio::sync::OwnedSemaphorePermit;
use tracing::debug;

use self::jobs::JobCalls;
use self::prerequisites::Awaited;
pub(crate) use self::record::Record;
pub(crate) use self::record::Step;
pub(crate) use self::records::Records;
use super::fence::Fence;
use super::invariants::broken;
use super::waiting::{is_pop, later};
use super::{HANGUP_TIME, order};
use crate::clients::buffers::{Buffer, Share};
use crate::command::Peer;
use crate::command::common::CommonChange;
use crate::command::spec::{Group, Handling, Spec};
use crate::jobs::REPLIES_BYTES_MAX;
use crate::monitor::slow::{Kind, working_time};
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::batch::Replay;
use crate::replication::staleness::Staleness;

/// What happens to the connection after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// It stays open for more requests.
    Requests,
    /// The batch is not finished: its next request waits, or its replies have to be sent first.
    Wait,
    /// It is closed after the replies have been sent.
    Close,
    /// After the replies it serves this peer, whose request is at this position.
    Switch(Peer, usize),
    /// It is closed at once, without replies.
    Abort,
}

/// What a batch that has stopped waits for.
enum Wait {
    /// The end of `CLIENT PAUSE`.
    Pause,
    /// The reply to the last request that it has handled.
    Reply(BoxFuture<'static, Frame>),
    /// Room for more replies, and the acknowledgment of a proxy.
    Room,
}

/// Steps that are taken together, from the next one on.
enum Trip {
    Reads(Staleness),
    Writes { end: usize },
    Jobs { end: usize },
    Answers,
}

pub(crate) struct Batch<'a> {
    pub(crate) records: Records<'a>,
    pub(crate) fence: Fence,
    /// Present if the client is behind a proxy.
    pub(crate) replay: Option<Replay>,
    pub(super) began: Instant,
    /// Whether the requests that may add data are [refused](super::shortage).
    is_out_of_memory: bool,
    wait: Option<Wait>,
    memory: ReplyMemory,
    written: Written,
    job_calls: JobCalls,
    awaited: Awaited,
    /// The change of users, functions or settings that the present request makes on all shards.
    common_change: Option<Box<CommonChange>>,
}

/// The memory of the replies that the session has not taken yet.
#[derive(Default)]
struct ReplyMemory {
    /// The bytes of the replies to steps, as far as they share nothing with the store.
    copied_bytes: usize,
    /// The bytes of the replies made on admission, since the batch last stopped to send them.
    immediate_bytes: usize,
    /// Reports the memory, if it is large and the batch cannot stop.
    share: Option<Share>,
    /// The permit of the last step, if this has read many elements.
    permit: Option<OwnedSemaphorePermit>,
}

/// What the writes of a batch mean for the requests behind them.
#[derive(Default)]
struct Written {
    /// Whether the last run may have changed keys.
    has_changed_keys: bool,
    /// The entry of the last write, unless the batch has waited for anything else since.
    entry: Option<Index>,
    /// Whether the subscriptions have all messages from before the next request.
    are_messages_delivered: bool,
}

impl ReplyMemory {
    /// Counts so many bytes as memory of the connection.
    fn report(&mut self, client: &Client, bytes: usize) {
        let new = || Share::new(&client.node.buffers, &client.connection, Buffer::Batch);
        self.share.get_or_insert_with(new).set(bytes);
    }
}

impl<'a> Batch<'a> {
    /// A batch of these requests, which arrive now.
    pub(super) fn new(
        records: Records<'a>,
        client: &Client,
        fence: Fence,
        replay: Option<Replay>,
        is_out_of_memory: bool,
    ) -> Self {
        let began = Instant::now();
        client.connection.is_active_at(began);
        client.node.counters.commands.fetch_add(records.requests.len() as u64, Relaxed);

        Batch {
            records,
            fence,
            replay,
            began,
            is_out_of_memory,
            wait: None,
            memory: ReplyMemory::default(),
            written: Written::default(),
            job_calls: JobCalls::NONE,
            awaited: Awaited::Nothing,
            common_change: None,
        }
    }

    /// Call this once the replies so far count in the outbox.
    pub(super) fn release_permit(&mut self) {
        self.memory.permit = None;
    }

    /// Whether it has stopped at a pop that waits for an element.
    pub(super) fn waits_for_element(&self) -> bool {
        matches!(self.wait, Some(Wait::Reply(_))) && is_pop(self.records.request(self.records.len() - 1))
    }

    /// Whether it has stopped at a request that waits by itself, possibly for ever.
    pub(super) fn waits_for_reply(&self) -> bool {
        matches!(self.wait, Some(Wait::Reply(_)))
    }

    pub(super) fn waits_for_room(&self) -> bool {
        matches!(self.wait, Some(Wait::Room))
    }

    /// Whether the last run may have changed keys.
    pub(super) fn has_written(&self) -> bool {
        self.written.has_changed_keys
    }

    /// Whether the mailbox may have invalidations that must leave with the replies that are ready.
    pub(crate) fn has_invalidations(&self, client: &Client) -> bool {
        self.written.has_changed_keys && client.tracking.is_some()
    }

    /// Runs the requests up to the next one that waits. The caller must take the replies that are
    /// ready before the next run.
    pub(super) async fn run(&mut self, client: &mut Client) -> Next {
        // The client of a proxy has not got its invalidations at a stop.
        self.written.has_changed_keys &= self.replay.is_some();
        self.written.entry = None;
        if let Some(wait) = self.wait.take() {
            self.end_wait(client, wait).await;
        }
        // In a box, so that a connection that waits has no memory for it.
        Box::pin(self.go_on(client)).await
    }

    async fn go_on(&mut self, client: &mut Client) -> Next {
        client.end_stale_reads_if_node_has_led();

        let next = if let Some(next) = self.admit(client).await {
            next
        } else {
            self.take_steps(client, true).await;
            if self.waits_for_room() {
                Next::Wait
            } else {
                client.follow_rules();
                if client.is_removed() { Next::Close } else { Next::Requests }
            }
        };

        if self.has_invalidations(client) {
            Box::pin(post_own_invalidations(client)).await;
        }
        self.make_ready(client);

        let Some(end) = self.fence.closes_at.filter(|_| next != Next::Abort) else { return next };
        debug!(client = client.id(), answered_count = end, "closing a connection within a batch");
        self.records.cut_ready_at(end);
        if !client.connection.has_hung_up() {
            if let Some(replay) = &self.replay {
                replay.move_client();
            }
            client.node.connections.interrupt(&client.connection);
        }
        if matches!(next, Next::Switch(..)) { next } else { Next::Close }
    }

    /// Counts the replies that have become final, and makes them the next to be sent.
    fn make_ready(&mut self, client: &Client) {
        let end = if self.waits_for_reply() { self.records.len() - 1 } else { self.records.skip_done() };
        self.records.make_ready(&client.node, end, || self.began.elapsed());
        self.memory.copied_bytes = 0;
        self.memory.share = None;
        client.publish();
    }

    async fn end_wait(&mut self, client: &mut Client, wait: Wait) {
        match wait {
            Wait::Pause => {
                client.connection.activity.is_paused.store(true, Relaxed);
                while admit::is_paused(client, self.records.request(self.records.len())) {
                    client.node.pause.changed().await;
                }
                client.connection.activity.is_paused.store(false, Relaxed);
                client.connection.is_active_at(Instant::now());
            }
            Wait::Reply(answer) => self.await_reply(client, answer).await,
            // A pause may have begun since the writes were handled.
            Wait::Room => {
                let has_writes = self.records.undone().iter().any(Record::will_write);
                while has_writes && client.node.pause.paused().is_some() {
                    client.node.pause.changed().await;
                }
                if let Some(replay) = &self.replay {
                    replay.continue_submission();
                }
            }
        }
    }

    /// Waits for the reply to the last request.
    async fn await_reply(&mut self, client: &mut Client, answer: BoxFuture<'static, Frame>) {
        let position = self.records.len() - 1;
        let request = self.records.request(position);
        let may_write = request.command.is_some_and(|command| command.may_write());
        // The clock of the timer that notices a hangup.
        let started = tokio::time::Instant::now();

        let (reply, worked) = match self.fence.refusal_of(position, may_write) {
            Some(refusal) => (refusal, Duration::ZERO),
            None => working_time(pin!(later(client, request, answer))).await,
        };
        self.records[position].reply.frame = reply;
        if self.common_change.is_some() {
            Box::pin(self.finish_last(client)).await;
        }
        self.written.has_changed_keys |= may_write;
        if let Some(replay) = &mut self.replay {
            replay.note_replies();
        }
        self.see_refusals(client, position..position + 1);

        if !self.records[position].is_wanted
            && let Some(ticket) = client.connection.ticket.lock().take()
        {
            ticket.confirm();
        }
        // This client has given up, so the elements return. One that closes its sending side right
        // after its request still reads.
        let has_left = client.connection.has_hung_up() && started.elapsed() >= HANGUP_TIME;
        if has_left && client.connection.ticket.lock().take().is_some() {
            self.fence.close_at(position);
        }

        let took = started.elapsed().saturating_sub(client.connection.activity.blocked_time.take());
        // `KV.WATCH` and the commands for operators work for long by design.
        if let Some(command) = request.command.filter(|command| !command.name.starts_with("kv.")) {
            // A search on shards is executed by other threads and nodes.
            client.log_if_slow(if command.group == Group::Search { took } else { worked }, request);
        }
        self.records.count(&client.node, position + 1, took);
        client.connection.is_active_at(Instant::now());
    }

    /// Takes the steps of all requests that have been admitted.
    async fn finish(&mut self, client: &mut Client) {
        self.take_steps(client, false).await;
    }

    /// Takes the steps in order, as many together as can be. If the batch `may_stop`, it waits
    /// for room once the replies have grown large.
    async fn take_steps(&mut self, client: &mut Client, may_stop: bool) {
        loop {
            self.refuse_fenced();
            let first = self.records.skip_done();
            let Some(Record { step: Some(step), .. }) = self.records.get(first) else { return };

            if self.memory.copied_bytes > REPLIES_BYTES_MAX {
                // Tracking expects the reply to a read to leave with those of the requests behind
                // it.
                if may_stop && client.tracking.is_none() && self.fence.closes_at.is_none() {
                    self.wait = Some(Wait::Room);
                    return;
                }
                self.memory.report(client, self.memory.copied_bytes);
            }
            self.memory.permit = None;

            if matches!(step, Step::Outdated) {
                Box::pin(self.fetch_rules(client, first)).await;
                Box::pin(self.handle_again(client, true)).await;
                continue;
            }
            if client.is_unsettled && matches!(step, Step::Read(_, Staleness::None) | Step::Write(_) | Step::Job(_)) {
                if let Err(refusal) = Box::pin(order::settle(client)).await {
                    self.records.refuse_until(self.records.len(), &refusal);
                    self.see_refusals(client, first..self.records.len());
                }
                continue;
            }

            let trip = self.next_trip(client, step);
            if self.must_send_before(&trip) {
                if may_stop && self.fence.closes_at.is_none() {
                    self.wait = Some(Wait::Room);
                    return;
                }
                // The replies so far are sent, and the proxy sends the other requests again.
                self.fence.close_at(first);
                continue;
            }

            let started = Instant::now();
            let kind = match trip {
                Trip::Reads(staleness) => {
                    self.read(client, staleness).await;
                    Kind::Read
                }
                Trip::Writes { end } => {
                    self.write(client, end).await;
                    self.see_early_refusals(client, end);
                    Kind::Write
                }
                Trip::Jobs { end } => {
                    self.execute(client, end).await;
                    self.see_early_refusals(client, end);
                    self.written.are_messages_delivered = false;
                    self.written.entry = None;
                    Kind::Update
                }
                Trip::Answers => {
                    self.make_answers(client).await;
                    Kind::Read
                }
            };
            self.written.has_changed_keys |= !matches!(kind, Kind::Read);

            let end = self.records.skip_done();
            if let Some(replay) = self.replay.as_mut().filter(|_| end > first) {
                replay.note_replies();
            }
            let took = started.elapsed();
            client.connection.is_active_at(started + took);
            client.node.slow.sample(kind, took);
            self.records.count(&client.node, end, took);
            self.see_refusals(client, first..end);
        }
    }

    /// Chooses the steps to take together with the next one.
    fn next_trip(&self, client: &Client, step: &Step) -> Trip {
        // A request that was handled again may have become a job.
        let has_jobs = self.records.done() < self.job_calls.end || matches!(step, Step::Job(_));
        match *step {
            _ if has_jobs && let Some(end) = self.end_of_jobs(client) => Trip::Jobs { end },
            Step::Read(..) if let Some(end) = self.end_of_reads_and_writes(&client.node) => Trip::Writes { end },
            Step::Read(_, staleness) => Trip::Reads(staleness),
            Step::Write(_) => Trip::Writes { end: self.end_of_writes(&client.node) },
            Step::Answer(..) => Trip::Answers,
            Step::Job(_) => broken("a job would never reach the executor"),
            Step::Outdated => broken("a request would run under outdated rules"),
        }
    }

    /// Whether a trip must end before this record, because the proxy has to acknowledge its reply.
    fn ends_trip(&self, record: &Record) -> bool {
        self.replay
            .as_ref()
            .is_some_and(|replay| record.step.is_none() && replay.is_lost_in_replay(&record.reply.frame))
    }

    /// Whether a trip may write while the proxy of the client lacks an earlier reply.
    fn must_send_before(&self, trip: &Trip) -> bool {
        let writes = Record::has_kept_result;
        self.replay.as_ref().is_some_and(|replay| replay.must_send_first())
            && matches!(trip, Trip::Jobs { end } | Trip::Writes { end } if self.records[self.records.done()..*end].iter().any(writes))
    }

    /// Notes what the refusals among these replies mean for the requests behind them.
    fn see_refusals(&mut self, client: &mut Client, positions: Range<usize>) {
        for (Record { reply, .. }, position) in self.records[positions.clone()].iter().zip(positions) {
            if let Some(refusal) = reply.frame.refusal() {
                client.is_unsettled |= reply.frame.is_unknown();
                let may_have_written = || may_write_despite_close(&self.records, position);
                self.fence.see(client, (position, self.records.request(position)), refusal, may_have_written);
            }
            if let Some(replay) = self.replay.as_mut().filter(|replay| replay.is_lost_in_replay(&reply.frame)) {
                replay.note_replies();
            }
        }
    }

    /// Sees the refusals before `end` that stand behind a read that has kept its step. That read
    /// must not take later writes along past them.
    fn see_early_refusals(&mut self, client: &mut Client, end: usize) {
        if self.records.skip_done() < end {
            self.see_refusals(client, self.records.done()..end);
        }
    }

    /// Refuses the pending requests behind the fence.
    fn refuse_fenced(&mut self) {
        if self.fence.is_open() {
            return;
        }
        let first = self.records.done();
        for (position, record) in self.records.iter_mut().enumerate().skip(first) {
            if record.is_pending()
                && let Some(refusal) = self.fence.refusal_of(position, record.will_write())
            {
                record.end_with(refusal);
            }
        }
    }
}

/// Whether the request with this reply may have taken effect. A read before it must not be repeated
/// then, because it could see that effect.
fn may_have_run(reply: &Frame) -> bool {
    reply.refusal().is_none() || reply.is_unknown()
}

/// Whether a write of a batch may have run, or runs even if the connection closes at `position`.
fn may_write_despite_close(records: &Records<'_>, position: usize) -> bool {
    let writes = |command: &Spec| command.may_write() || command.handling.contains(Handling::RUNS_QUEUED);
    records.iter().zip(records.requests).enumerate().any(|(at, (record, request))| {
        // A request that was only queued, or was refused by its handler, has no command.
        let is_write = record.reply.command.is_some() && request.get().command.is_some_and(writes);
        is_write && if record.is_pending() { at < position } else { may_have_run(&record.reply.frame) }
    })
}

/// Whether a node knows a reason why its requests may fail. On a busy follower, some read nearly
/// always waits for entries, so that is none.
fn is_hindered(node: &Node) -> bool {
    node.backend.obstacle().is_some_and(|obstacle| obstacle != Obstacle::CatchingUp)
}

/// Puts the invalidations for a client's own writes into its mailbox. They leave with the replies,
/// so its cache never has a value from before its write.
async fn post_own_invalidations(client: &mut Client) {
    client.node.pubsub.catch_up_with_messages();
    client.connection.mailbox.open_gates().await;
    if client.connection.activity.redirect.load(Relaxed) > 0 {
        // So that the other connection usually sends first.
        tokio::task::yield_now().await;
    }
}
