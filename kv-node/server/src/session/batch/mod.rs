//! Runs requests that arrived together as one batch.
//!
//! ```text
//! GET a | SET a 1 | GET a | SET b 2 | GET b | GET c | PING | EVAL ...
//! \read/  \_____ one submit ______/   \_ one read _/         \ executor
//! ```
//!
//! Writes are submitted to the replica together, with the reads between them: these become ops in
//! the log. Other consecutive reads share one barrier. Scripts and the like go to the executor
//! together. Each request sees the effects of those before it, and of none after it. Requests that
//! need none of this are answered immediately.
//!
//! A batch stops before a request that waits, such as `WAIT`, and when its replies have grown
//! large. The session sends the replies so far, and then lets it go on.
//!
//! Requests are checked against the [rules](crate::access::rules) that this node knows. If
//! others were in force when the work was done, it did not count. Then the requests are handled
//! once more.

mod again;
mod lists;
mod plan;
mod reads;
mod shards;
mod transaction;
mod writes;

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use kv_store::{Outcome, Space};
use tokio::sync::OwnedSemaphorePermit;

pub(super) use self::lists::Lists;
use kv_node_resp::{Code, Frame};

use self::plan::{Planned, plan};
use self::writes::Submitted;
use super::fence::{self, Fence};
use super::outbox::Reply;
use super::waiting::{admit, is_pop, later, watch};
use super::{HANGUP_TIME, order};
use crate::clients::buffers::{Buffer, Share};
use crate::clients::crowd::takes_turns;
use crate::clients::lease::PopLease;
use crate::command::common::CommonChange;
use crate::command::{self, Executed, Read, SessionAction, Write};
use crate::jobs::{REPLIES_BYTES_MAX, Work};
use crate::monitor::slow::Kind;
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::staleness::Staleness;
use crate::spec::{Handling, OwnedRequest, Request};

/// What happens to the connection after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It stays open for more requests.
    Requests,
    /// The batch is not finished: its next request waits, or its replies have to be sent first.
    Wait,
    /// It is closed after the replies have been sent.
    Close,
    /// After the replies it serves a Redis replica, whose request is at this place.
    Replicate(usize),
    /// It is closed at once, without replies.
    Abort,
}

/// The work for a request.
enum PendingWork {
    Write {
        write: Write,
        again: Again,
    },
    Read {
        read: Read,
        staleness: Staleness,
        again: Again,
    },
    Execute(Work),
    /// The op has been applied, and its outcome shares collections with the store. The reply is
    /// made when there is room for it.
    Answer {
        reply: command::Reply,
        outcome: Outcome,
        cost: usize,
    },
}

/// What a batch that has stopped waits for.
enum Wait {
    /// The end of `CLIENT PAUSE`.
    Pause,
    /// The reply to the last request that it has handled.
    Reply(BoxFuture<'static, Frame>),
    /// Room for more replies. All requests are handled, and some work is left.
    Room,
}

/// What is needed to handle a request once more, beside the request itself: the transaction, if it
/// is `EXEC`.
type Again = Option<Box<Executed>>;

/// The replies so far, and the work that waits, with the position of its reply.
pub(super) struct Batch<'a> {
    /// All requests. Each has its reply at the same place.
    requests: &'a [OwnedRequest],
    replies: &'a mut Vec<Reply>,
    /// How many of them have been moved to `ready`.
    taken: usize,
    /// The replies that the session sends next.
    pub(super) ready: &'a mut Vec<Reply>,
    /// Whether the mailbox may have invalidations that must leave with those replies.
    pub(super) has_invalidations: bool,
    /// The memory of the other replies, as far as it is not shared with the store.
    copied_bytes: usize,
    /// Reports that memory, if it is large and the batch cannot stop.
    share: Option<Share>,
    /// The permit of its last step, if this has read many elements. The session drops it once the
    /// replies count in the outbox.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    wait: Option<Wait>,
    steps: &'a mut VecDeque<(usize, PendingWork)>,
    /// The writes that wait for their outcomes.
    submitted: &'a mut Vec<Submitted>,
    /// The places of replies that the client does not want.
    unwanted: Vec<usize>,
    /// The places of the requests that have selected another database, each with the one before.
    deselected: Vec<(usize, Space)>,
    /// The places of transactions, each with the numbers of its commands.
    transactions: Vec<(usize, Vec<u16>)>,
    /// How many requests are counted in the histograms of their commands.
    counted: usize,
    pub(super) began: Instant,
    pub(super) fence: Fence,
    /// Whether it may have changed keys since the last replies were taken.
    has_written: bool,
    /// Whether the subscriptions have all messages from before the next request.
    has_messages: bool,
    /// Present once it has waited for its node to check in: whether it has waited for a leader too.
    check_in_wait: Option<bool>,
    /// The change of users, functions or settings that the present request makes on all shards.
    common_change: Option<Box<CommonChange>>,
}

impl<'a> Batch<'a> {
    /// A batch of these requests, which arrive now.
    pub(super) fn new(requests: &'a [OwnedRequest], client: &Client, fence: Fence, lists: &'a mut Lists) -> Batch<'a> {
        let began = Instant::now();
        client.connection.is_active_at(began);
        client.node.counters.commands.fetch_add(requests.len() as u64, Relaxed);
        lists.replies.reserve_exact(requests.len());
        lists.steps.reserve_exact(requests.len());
        Batch {
            requests,
            replies: &mut lists.replies,
            taken: 0,
            ready: &mut lists.ready,
            has_invalidations: false,
            copied_bytes: 0,
            share: None,
            permit: None,
            wait: None,
            steps: &mut lists.steps,
            submitted: &mut lists.submitted,
            unwanted: Vec::new(),
            deselected: Vec::new(),
            transactions: Vec::new(),
            counted: 0,
            began,
            fence,
            has_written: false,
            has_messages: false,
            check_in_wait: None,
            common_change: None,
        }
    }

    /// Whether it has stopped at a pop that waits for an element.
    pub(super) fn waits_for_element(&self) -> bool {
        matches!(self.wait, Some(Wait::Reply(_))) && is_pop(self.requests[self.replies.len() - 1].get())
    }

    pub(super) fn waits_for_room(&self) -> bool {
        matches!(self.wait, Some(Wait::Room))
    }

    /// Runs the requests up to the next one that waits. Adds the new replies to `ready`.
    pub(super) async fn run(&mut self, client: &mut Client) -> Next {
        let mut next = self.answer(client).await;
        if mem::take(&mut self.has_written) && client.tracking.is_some() {
            Box::pin(post_own_invalidations(client)).await;
            self.has_invalidations = true;
        }
        let end = match (&self.wait, self.steps.front()) {
            (Some(Wait::Room), Some((slot, _))) => *slot,
            (Some(Wait::Reply(_)), _) => self.replies.len() - 1,
            _ => self.replies.len(),
        };
        (self.copied_bytes, self.share) = (0, None);
        if self.counted < end {
            self.count(&client.node, end, self.began.elapsed());
        }
        client.publish();
        let first = mem::replace(&mut self.taken, end);
        for (reply, request) in self.replies[first..end].iter().zip(&self.requests[first..]) {
            if client.node.counters.note(&reply.frame)
                && let Some(command) = reply.command.or(request.get().command.map(|command| command.number))
            {
                client.node.latencies.add_failed(command, reply.command.is_some());
            }
        }
        for (slot, commands) in self.transactions.extract_if(.., |(slot, _)| *slot < end) {
            client.node.count_transaction(&commands, &self.replies[slot].frame);
        }
        for slot in self.unwanted.extract_if(.., |slot| *slot < end) {
            self.replies[slot].frame = Frame::Several(Vec::new());
        }
        let end = self.fence.closes_at.unwrap_or(end);
        if self.fence.closes_at.is_some() && next != Next::Abort {
            if !client.connection.has_hung_up() {
                client.node.connections.interrupt(&client.connection);
            }
            self.replies.truncate(end);
            if !matches!(next, Next::Replicate(_)) {
                next = Next::Close;
            }
        }
        if first == 0 && next != Next::Wait {
            mem::swap(self.replies, self.ready);
        } else {
            let take = |reply: &mut Reply| Reply { frame: mem::replace(&mut reply.frame, Frame::Null), ..*reply };
            self.ready.extend(self.replies[first..end].iter_mut().map(take));
        }
        next
    }

    async fn answer(&mut self, client: &mut Client) -> Next {
        if let Some(wait) = self.wait.take() {
            self.end_wait(client, wait).await;
        }
        if client.node.replication.is_bootstrapping()
            && !self.requests.iter().all(|one| command::is_for_anyone(one.get()))
        {
            Box::pin(client.node.replication.await_bootstrap()).await;
        }
        client.awaits_check_in = client.node.shards.as_ref().is_some_and(|shards| !shards.has_checked_in());
        while self.replies.len() < self.requests.len() && self.fence.closes_at.is_none() {
            let request = self.requests[self.replies.len()].get();
            if client.has_confirmations && !command::is_confirmed_by_mail(client, request) {
                // The session sends them first.
                return Next::Wait;
            }
            if request.command.is_some_and(takes_turns) {
                Box::pin(client.node.crowd.await_turn()).await;
            }
            if client.awaits_check_in {
                Box::pin(self.await_check_in(client, request)).await;
            }
            if client.admission_pending && !command::is_for_anyone(request) && !admit(client).await {
                self.finish(client, self.replies.len()).await;
                self.replies.push(Reply::refusal(client));
                return Next::Close;
            }
            if !is_ready(client, request) {
                if is_paused(client, request) {
                    self.finish(client, self.replies.len()).await;
                    self.wait = Some(Wait::Pause);
                    return Next::Wait;
                }
                self.prepare(client, request).await;
                if client.is_removed() {
                    return Next::Close;
                }
            }
            if let Some(change) = CommonChange::of(client, request) {
                Box::pin(self.begin_common_change(client, change)).await;
            }
            if let Some(next) = self.handle(client, request).await {
                return next;
            }
        }
        // Tracking expects the reply to a read to leave with those of the requests behind it.
        self.work(client, self.replies.len(), client.tracking.is_none()).await;
        if !self.steps.is_empty() {
            self.wait = Some(Wait::Room);
            return Next::Wait;
        }
        client.follow_rules();
        if client.is_removed() { Next::Close } else { Next::Requests }
    }

    /// Handles the next request. Returns what happens to the connection if the batch stops there.
    async fn handle(&mut self, client: &mut Client, request: Request<'a>) -> Option<Next> {
        let database = client.database;
        // The other requests are timed with their work, or are only queued.
        let is_local = client.transaction.is_none() && !request.command.is_some_and(fence::uses_data);
        let started = is_local.then(Instant::now);
        let (planned, command) = plan(client, request);
        let slot = self.add_reply(client, request, command);
        let mut subscribed_before = Vec::new();
        match planned {
            Planned::PendingWork(step) => self.steps.push_back((slot, step)),
            Planned::Reply(frame) => {
                if let Some(started) = started.filter(|_| command.is_some()) {
                    let requests = &self.requests[slot..=slot];
                    client.node.slow.log(started.elapsed(), requests, || client.connection.address_and_name());
                }
                self.reply_at_once(client, slot, frame);
            }
            Planned::Transaction(executed) => subscribed_before = self.add_transaction(client, slot, executed),
            Planned::Session(action) => return Box::pin(self.serve_session(client, slot, action)).await,
        }
        if self.common_change.is_some() {
            Box::pin(self.end_common_change(client, slot)).await;
        }
        if !subscribed_before.is_empty() {
            Box::pin(self.settle_subscriptions(client, slot, subscribed_before)).await;
        }
        (client.database != database && !self.deselect(client, slot, database).await).then_some(Next::Close)
    }

    async fn serve_session(&mut self, client: &mut Client, slot: usize, action: SessionAction) -> Option<Next> {
        match action {
            SessionAction::Wait(answer) => {
                self.finish(client, slot).await;
                self.wait = Some(Wait::Reply(answer));
                Some(Next::Wait)
            }
            SessionAction::Watch => {
                self.finish(client, slot).await;
                let started = Instant::now();
                self.replies[slot].frame = watch(client, self.requests[slot].get()).await;
                self.see_refusals(&client.node, slot..slot + 1);
                self.count(&client.node, slot + 1, started.elapsed());
                None
            }
            SessionAction::Close(frame) => {
                self.replies[slot].frame = frame;
                self.finish(client, slot).await;
                Some(Next::Close)
            }
            SessionAction::Replicate => {
                self.replies[slot].frame = Frame::Several(Vec::new());
                self.finish(client, slot).await;
                Some(Next::Replicate(slot))
            }
            // The pending requests of this batch do not run either: they came from the same web
            // page.
            SessionAction::Abort => Some(Next::Abort),
        }
    }

    async fn end_wait(&mut self, client: &mut Client, wait: Wait) {
        match wait {
            Wait::Pause => {
                client.connection.activity.is_paused.store(true, Relaxed);
                while is_paused(client, self.requests[self.replies.len()].get()) {
                    client.node.pause.changed().await;
                }
                client.connection.activity.is_paused.store(false, Relaxed);
                client.connection.is_active_at(Instant::now());
            }
            Wait::Reply(answer) => self.await_reply(client, answer).await,
            // A pause may have begun since the writes were handled.
            Wait::Room => {
                let has_writes = self
                    .steps
                    .iter()
                    .any(|(_, step)| matches!(step, PendingWork::Write { .. } | PendingWork::Execute(_)));
                while has_writes && client.node.pause.paused().is_some() {
                    client.node.pause.changed().await;
                }
            }
        }
    }

    /// Waits for the reply to the last request.
    async fn await_reply(&mut self, client: &mut Client, answer: BoxFuture<'static, Frame>) {
        let slot = self.replies.len() - 1;
        let started = Instant::now();
        let may_write = self.requests[slot].get().command.is_some_and(|command| command.may_write());
        self.replies[slot].frame = match self.fence.refusal_of(slot, may_write) {
            Some(refusal) => refusal,
            None => later(client, self.requests[slot].get(), answer).await,
        };
        if self.common_change.is_some() {
            Box::pin(self.end_common_change(client, slot)).await;
        }
        if may_write {
            self.has_written = true;
        }
        client.is_unsettled |= self.replies[slot].frame.is_unknown();
        self.see_refusals(&client.node, slot..slot + 1);
        if self.unwanted.contains(&slot) {
            client.connection.lease.lock().take().into_iter().for_each(PopLease::confirm);
        }
        // This client has given up, so the elements return. One that closes its sending side right
        // after its request still reads.
        let has_left = client.connection.has_hung_up() && started.elapsed() >= HANGUP_TIME;
        if has_left && client.connection.lease.lock().take().is_some() {
            self.fence.close_at(slot);
        }
        let took = started.elapsed().saturating_sub(client.connection.activity.blocked_time.take());
        // `KV.WATCH` and the commands for operators wait by design.
        if self.requests[slot].get().command.is_some_and(|command| !command.name.starts_with("kv.")) {
            client.node.slow.log(took, &self.requests[slot..=slot], || client.connection.address_and_name());
        }
        self.count(&client.node, slot + 1, took);
        client.connection.is_active_at(Instant::now());
    }

    fn reply_at_once(&mut self, client: &mut Client, slot: usize, frame: Frame) {
        let is_watch = self.requests[slot].get().command.is_some_and(|command| command.name == "watch");
        client.watched.is_incomplete |= match frame.refusal().map(|refusal| refusal.code).filter(|_| is_watch) {
            Some(Code::ClusterDown | Code::Loading) => true,
            Some(Code::Moved | Code::CrossSlot) => client.node.shards.is_some(),
            _ => false,
        };
        self.replies[slot].frame = frame;
        self.see_refusals(&client.node, slot..slot + 1);
    }

    fn see_refusals(&mut self, node: &Node, slots: Range<usize>) {
        for slot in slots {
            if let Some(refusal) = self.replies[slot].frame.refusal() {
                self.fence.see(&node.options, slot, self.requests[slot].get(), refusal);
            }
        }
    }

    /// Refuses the work that waits behind the fence.
    fn drop_fenced_steps(&mut self) {
        if !self.fence.is_open() {
            self.steps.retain(|(slot, step)| {
                if let PendingWork::Answer { .. } = step {
                    return true;
                }
                let refusal = self.fence.refusal_of(*slot, !matches!(step, PendingWork::Read { .. }));
                refusal.map(|refusal| self.replies[*slot].frame = refusal).is_none()
            });
        }
    }

    /// Does what must happen before a request is handled. All requests that wait together were
    /// checked for the same user, against the same users.
    async fn prepare(&mut self, client: &mut Client, request: Request<'_>) {
        let node = Arc::clone(&client.node);
        if request.has_handling(Handling::CHANGES_USER) || request.has_handling(Handling::AWAITS_EARLIER) {
            self.finish(client, self.replies.len()).await;
        }
        if request.has_handling(Handling::AWAITS_MESSAGES) && !client.needs_auth {
            self.finish(client, self.replies.len()).await;
            if command::ends_subscriptions(client, request) && !mem::replace(&mut self.has_messages, true) {
                self.await_last_messages(client).await;
            }
            node.pubsub.catch_up_with_messages();
        }
        if self.steps.is_empty() {
            client.follow_rules();
        }
        if command::is_refused(client, request) {
            // Another node may have allowed it meanwhile.
            self.finish(client, self.replies.len()).await;
            node.access.fetch_rules().await;
            client.follow_rules();
        }
        Box::pin(self.await_slots(client, request)).await;
    }

    /// Delivers what was published before the next request, which ends subscriptions. A
    /// `SUBSCRIBE` behind it would miss messages meanwhile, so this gives way to further requests.
    async fn await_last_messages(&mut self, client: &Client) {
        if self.requests[self.replies.len()..].iter().all(|request| command::ends_subscriptions(client, request.get()))
        {
            tokio::select! {
                biased;
                () = client.connection.more_input() => {}
                () = client.node.pubsub.catch_up_with_cluster() => {}
            }
        }
    }

    /// Adds the reply to a request that has been handled, and returns its place. It is empty yet.
    fn add_reply(&mut self, client: &mut Client, request: Request<'_>, command: Option<u16>) -> usize {
        let slot = self.replies.len();
        if request.command.is_some_and(fence::uses_data) {
            client.connection.activity.uses_data.store(true, Relaxed);
        }
        if !client.takes_reply() {
            self.unwanted.push(slot);
        }
        self.replies.push(Reply { frame: Frame::Null, protocol: client.protocol, command });
        slot
    }

    /// Does the work that waits, which belongs to the first `count` requests.
    async fn finish(&mut self, client: &mut Client, count: usize) {
        self.work(client, count, false).await;
    }

    /// The same, but if it `may_stop`, it leaves the rest once the replies have grown large.
    async fn work(&mut self, client: &mut Client, count: usize, may_stop: bool) {
        self.drop_fenced_steps();
        while let Some((first, step)) = self.steps.front() {
            if self.copied_bytes > REPLIES_BYTES_MAX {
                if may_stop && self.fence.closes_at.is_none() {
                    return;
                }
                let new = || Share::new(&client.node.buffers, &client.connection, Buffer::Batch);
                self.share.get_or_insert_with(new).set(self.copied_bytes);
            }
            self.permit = None;
            let first = *first;
            let started = Instant::now();
            let is_stale_read = matches!(step, PendingWork::Read { staleness, .. } if *staleness != Staleness::None);
            if client.is_unsettled && !is_stale_read && !matches!(step, PendingWork::Answer { .. }) {
                match Box::pin(order::settle(client)).await {
                    Ok(()) => client.is_unsettled = false,
                    Err(refusal) => {
                        self.steps.drain(..).for_each(|(slot, _)| self.replies[slot].frame = refusal.clone());
                        self.see_refusals(&client.node, first..count);
                    }
                }
                continue;
            }
            let kind = match step {
                PendingWork::Read { staleness, .. } => {
                    let staleness = *staleness;
                    self.read(client, staleness).await;
                    Kind::Read
                }
                PendingWork::Write { .. } => {
                    self.write(client).await;
                    self.has_written = true;
                    Kind::Write
                }
                PendingWork::Answer { .. } => {
                    self.make_answers(client).await;
                    Kind::Read
                }
                PendingWork::Execute(_) => {
                    self.execute(client).await;
                    (self.has_written, self.has_messages) = (true, false);
                    Kind::Update
                }
            };
            let end = self.steps.front().map_or(count, |(slot, _)| *slot);
            client.is_unsettled |= self.replies[first..end].iter().any(|reply| reply.frame.is_unknown());
            let took = started.elapsed();
            client.connection.is_active_at(started + took);
            client.node.slow.note(kind, took, &self.requests[first..end], || client.connection.address_and_name());
            self.count(&client.node, end, took);
            self.see_refusals(&client.node, first..end);
            self.drop_fenced_steps();
        }
    }

    /// Notes that the requests before `end` took this time, except those that are counted already.
    fn count(&mut self, node: &Node, end: usize, took: Duration) {
        for same in self.replies[self.counted..end].chunk_by(|one, next| one.command == next.command) {
            if let Some(command) = same[0].command {
                node.latencies.add(command, same.len(), took);
            }
        }
        self.counted = end;
    }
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

fn is_paused(client: &Client, request: Request<'_>) -> bool {
    !client.needs_auth && client.node.pause.paused().is_some_and(|paused| command::is_paused(client, request, paused))
}

/// Whether nothing has to happen before a request is handled, as is usual.
fn is_ready(client: &Client, request: Request<'_>) -> bool {
    let node = &client.node;
    let waiting = Handling::CHANGES_USER | Handling::AWAITS_MESSAGES | Handling::AWAITS_EARLIER;
    node.pause.paused().is_none()
        && node.access.rules.version() == client.rules.version
        && !request.command.is_some_and(|command| command.handling.intersects(waiting))
        && !command::is_refused(client, request)
        && again::unsettled(client, request).is_none()
}
