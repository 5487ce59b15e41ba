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
//! A batch stops before a request that waits, such as `WAIT`. The session sends the replies so far,
//! and then lets it go on.
//!
//! Requests are checked against the users that this node knows ([`users`](crate::auth::users)). If
//! others were in force when the work was done, it did not count. Then the requests are handled
//! once more.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_store::{Outcome, ReadView, Space};

use super::order;
use super::outbox::Reply;
use super::waiting::{admit, is_pop, later, watch};
use crate::command::{self, Action, CountedView, LoggedRead, Read, receive};
use crate::monitor::slow::Kind;
use crate::node::client::Client;
use crate::node::jobs::{Job, Work};
use crate::node::staleness::Staleness;
use crate::node::transaction::Executed;
use crate::node::{Node, errors};
use crate::resp::{Frame, Protocol};
use crate::spec::{CommandError, Handling, Request};
use crate::util::blocking::block;

/// Reads of up to this many keys run on the live state. Longer ones run on a view of it, so that
/// they do not delay apply.
const READ_IN_PLACE_KEYS_MAX: usize = 256;
/// Most keys that are read by ops in the log between two writes. More are cheaper with a barrier
/// and a sync of their own.
const LOGGED_KEYS_MAX: usize = 64;

/// What happens to the connection after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It stays open for more requests.
    Requests,
    /// The batch is not finished: its next request waits.
    Wait,
    /// It is closed after the replies have been sent.
    Close,
    /// It is closed at once, without replies.
    Abort,
}

/// The work for a request.
enum Step<'a> {
    Write { op: Bytes, reply: command::Reply, again: Again },
    Read { read: Read, request: Request<'a>, staleness: Staleness, again: Again },
    Execute(Work),
}

/// What a batch that has stopped waits for.
enum Wait {
    /// The end of `CLIENT PAUSE`.
    Pause,
    /// The reply to the last request that it has handled.
    Reply(BoxFuture<'static, Frame>),
}

/// What is needed to handle a request once more, beside the request itself: the transaction, if it
/// is `EXEC`.
type Again = Option<Box<Executed>>;

/// The replies so far, and the work that waits, with the position of its reply.
pub(super) struct Batch<'a> {
    /// All requests. Each has its reply at the same place.
    requests: Vec<Request<'a>>,
    replies: Vec<Reply>,
    /// How many of them the session has taken.
    taken: usize,
    wait: Option<Wait>,
    steps: VecDeque<(usize, Step<'a>)>,
    /// The places of replies that the client does not want.
    unwanted: Vec<usize>,
    /// The places of the requests that have selected another database, each with the one before.
    deselected: Vec<(usize, Space)>,
    /// How many requests are counted in the histograms of their commands.
    counted: usize,
    began: Instant,
}

impl<'a> Batch<'a> {
    /// A batch of these requests, which arrive now.
    pub(super) fn new(requests: &'a [Vec<Bytes>], client: &Client) -> Batch<'a> {
        let began = Instant::now();
        client.connection.is_active_at(began);
        client.node.counters.commands.fetch_add(requests.len() as u64, Relaxed);
        Batch {
            requests: requests.iter().map(|request| client.node.catalog.resolve(request)).collect(),
            replies: Vec::with_capacity(requests.len()),
            taken: 0,
            wait: None,
            steps: VecDeque::with_capacity(requests.len()),
            unwanted: Vec::new(),
            deselected: Vec::new(),
            counted: 0,
            began,
        }
    }

    /// Whether it has stopped at a pop that waits for an element.
    pub(super) fn waits_for_element(&self) -> bool {
        matches!(self.wait, Some(Wait::Reply(_))) && is_pop(self.requests[self.replies.len() - 1])
    }

    /// Runs the requests up to the next one that waits. Returns the new replies too.
    pub(super) async fn run(&mut self, client: &mut Client) -> (Next, Vec<Reply>) {
        let next = self.answer(client).await;
        let end = self.replies.len() - usize::from(matches!(self.wait, Some(Wait::Reply(_))));
        if self.counted < end {
            self.count(&client.node, end, self.began.elapsed());
        }
        client.publish();
        let first = mem::replace(&mut self.taken, end);
        for (reply, request) in self.replies[first..end].iter().zip(&self.requests[first..]) {
            if client.node.counters.note(&reply.frame)
                && let Some(command) = reply.command.or(request.command.map(|command| command.number))
            {
                client.node.latencies.add_failed(command, reply.command.is_some());
            }
        }
        for slot in self.unwanted.extract_if(.., |slot| *slot < end) {
            self.replies[slot].frame = Frame::Several(Vec::new());
        }
        if first == 0 && next != Next::Wait {
            return (next, mem::take(&mut self.replies));
        }
        let take = |reply: &mut Reply| Reply { frame: mem::replace(&mut reply.frame, Frame::Null), ..*reply };
        (next, self.replies[first..end].iter_mut().map(take).collect())
    }

    async fn answer(&mut self, client: &mut Client) -> Next {
        let node = Arc::clone(&client.node);
        match self.wait.take() {
            None => {}
            Some(Wait::Pause) => {
                while is_paused(client, self.requests[self.replies.len()]) {
                    node.pause.changed().await;
                }
            }
            Some(Wait::Reply(answer)) => {
                let (slot, started) = (self.replies.len() - 1, Instant::now());
                self.replies[slot].frame = later(client, self.requests[slot], answer).await;
                client.is_unsettled |= self.replies[slot].frame.is_unknown();
                self.count(&node, slot + 1, started.elapsed());
            }
        }
        while let Some(&request) = self.requests.get(self.replies.len()) {
            if client.has_confirmations && !command::is_confirmed_by_mail(client, request) {
                // The session sends them first.
                return Next::Wait;
            }
            if client.is_undecided && !command::is_for_anyone(request) && !admit(client).await {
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
            let database = client.database;
            let action = receive(client, request);
            let slot = self.add_reply(client);
            match action {
                Action::Later(answer) => {
                    self.finish(client, slot).await;
                    self.wait = Some(Wait::Reply(answer));
                    return Next::Wait;
                }
                Action::Watch => {
                    self.finish(client, slot).await;
                    let started = Instant::now();
                    self.replies[slot].frame = watch(client, request).await;
                    self.count(&node, slot + 1, started.elapsed());
                }
                Action::Close(frame) => {
                    self.replies[slot].frame = frame;
                    self.finish(client, slot).await;
                    return Next::Close;
                }
                // The pending requests of this batch do not run either: they came from the same web
                // page.
                Action::Abort => return Next::Abort,
                action => {
                    let (staleness, again) = (client.staleness(), client.executed.take());
                    match step(action, request, staleness, again) {
                        Ok(step) => self.steps.push_back((slot, step)),
                        Err(frame) => self.replies[slot].frame = frame,
                    }
                    if client.database != database && !self.deselect(client, slot, database).await {
                        return Next::Close;
                    }
                }
            }
        }
        self.finish(client, self.replies.len()).await;
        client.follow_users();
        if client.is_removed() { Next::Close } else { Next::Requests }
    }

    /// Does what must happen before a request is handled. All requests that wait together were
    /// checked for the same user, against the same users.
    async fn prepare(&mut self, client: &mut Client, request: Request<'_>) {
        let node = Arc::clone(&client.node);
        if request.has_handling(Handling::CHANGES_USER) {
            self.finish(client, self.replies.len()).await;
        }
        if request.has_handling(Handling::AWAITS_LEVEL) {
            node.await_first_level().await;
        }
        if request.has_handling(Handling::AWAITS_MESSAGES) && !client.is_locked {
            self.finish(client, self.replies.len()).await;
            node.catch_up_with_messages();
        }
        if self.steps.is_empty() {
            client.follow_users();
        }
        if command::is_refused(client, request) {
            // Another node may have allowed it meanwhile.
            self.finish(client, self.replies.len()).await;
            node.learn_users().await;
            client.follow_users();
        }
    }

    /// The request at `slot` has selected another database. Within a transaction, that counts only
    /// if the transaction is executed. Returns `false` if that is unknown.
    async fn deselect(&mut self, client: &mut Client, slot: usize, before: Space) -> bool {
        self.deselected.push((slot, before));
        if self.requests[slot].has_handling(Handling::RUNS_QUEUED) {
            self.finish(client, slot + 1).await;
            if !self.replies[slot].frame.is_array() {
                client.database = before;
            }
        }
        !self.replies[slot].frame.is_unknown()
    }

    /// Adds the reply to a request that has been handled, and returns its place. It is empty yet.
    fn add_reply(&mut self, client: &mut Client) -> usize {
        let slot = self.replies.len();
        if !client.takes_reply() {
            self.unwanted.push(slot);
        }
        self.replies.push(Reply { frame: Frame::Null, protocol: client.protocol, command: client.ran.take() });
        slot
    }

    /// Does the work that waits, which belongs to the first `count` requests.
    async fn finish(&mut self, client: &mut Client, count: usize) {
        let node = Arc::clone(&client.node);
        while let Some((first, step)) = self.steps.front() {
            let (first, started) = (*first, Instant::now());
            let is_stale_read = matches!(step, Step::Read { staleness, .. } if *staleness != Staleness::None);
            if client.is_unsettled && !is_stale_read {
                match Box::pin(order::settle(client)).await {
                    Ok(()) => client.is_unsettled = false,
                    Err(refusal) => {
                        self.steps.drain(..).for_each(|(slot, _)| self.replies[slot].frame = refusal.clone())
                    }
                }
                continue;
            }
            let kind = match step {
                Step::Read { staleness, .. } => {
                    let staleness = *staleness;
                    self.read(client, staleness).await;
                    Kind::Read
                }
                Step::Write { .. } => {
                    self.write(client).await;
                    Kind::Write
                }
                Step::Execute(_) => {
                    self.execute(client).await;
                    Kind::Update
                }
            };
            let end = self.steps.front().map_or(count, |(slot, _)| *slot);
            client.is_unsettled |= self.replies[first..end].iter().any(|reply| reply.frame.is_unknown());
            let took = started.elapsed();
            node.slow.note(kind, took, &self.requests[first..end], || client.connection.address_and_name());
            self.count(&node, end, took);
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

    /// Submits all writes up to the next work of another kind. Reads between them become ops.
    async fn write(&mut self, client: &mut Client) {
        let count = self.writes_count(client);
        let mut ops = Vec::with_capacity(count);
        let mut replies: Vec<(usize, command::Reply, Again)> = Vec::with_capacity(count);
        for (slot, step) in self.steps.drain(..count) {
            match step {
                Step::Write { op, reply, again } => {
                    ops.push(op);
                    replies.push((slot, reply, again));
                }
                Step::Read { read, request, again, .. } => {
                    let read = LoggedRead::new(read, request.keys().unwrap_or_default());
                    ops.push(read.op(client.node.transaction_failure()));
                    let node = Arc::clone(&client.node);
                    let reply = move |outcome: Outcome| read.reply(outcome, &node.counters.lookups);
                    replies.push((slot, Box::new(reply), again));
                }
                Step::Execute(_) => unreachable!("not among the writes"),
            }
        }
        let outcomes = client.node.submit(ops, client.users.version).await;
        assert_eq!(outcomes.len(), replies.len(), "one outcome for each op");
        let mut outdated = Vec::new();
        for ((slot, reply, again), outcome) in replies.into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome::OtherRules) => outdated.push(Outdated { slot, again, staleness: Staleness::None }),
                Ok(outcome) => {
                    client.confirm_login();
                    self.replies[slot].frame = reply(outcome);
                }
                Err(refusal) => self.replies[slot].frame = refusal,
            }
        }
        if !outdated.is_empty() {
            self.handle_again(client, outdated);
        }
    }

    /// Handles requests once more, because other users were in force than those that they were
    /// checked against. So were those that wait after them.
    fn handle_again(&mut self, client: &mut Client, outdated: Vec<Outdated>) {
        let before = client.users.version;
        client.node.renew_users();
        client.follow_users();
        if client.users.version == before && outdated.is_empty() && !client.is_locked {
            return;
        }
        let mut steps: Vec<(usize, Result<Work, Outdated>)> =
            outdated.into_iter().map(|one| (one.slot, Err(one))).collect();
        steps.extend(self.steps.drain(..).map(|(slot, step)| match step {
            Step::Execute(work) => (slot, Ok(work)),
            Step::Write { again, .. } => (slot, Err(Outdated { slot, again, staleness: Staleness::None })),
            Step::Read { again, staleness, .. } => (slot, Err(Outdated { slot, again, staleness })),
        }));
        for (slot, waiting) in steps {
            let handled = match waiting {
                Ok(_) if client.is_locked => Err(CommandError::NoPassword.into_frame()),
                // It is checked where it runs.
                Ok(work) => Ok(Step::Execute(work)),
                Err(outdated) => {
                    let next_change = self.deselected.iter().find(|(at, _)| *at >= slot);
                    let database = next_change.map_or(client.database, |(_, before)| *before);
                    once_more(client, self.requests[slot], outdated, (self.replies[slot].protocol, database))
                }
            };
            match handled {
                Ok(step) => self.steps.push_back((slot, step)),
                Err(frame) => self.replies[slot].frame = frame,
            }
        }
    }

    /// How many steps from the first one, which is a write, can be submitted together.
    fn writes_count(&self, client: &Client) -> usize {
        let (mut count, mut read_keys) = (0, 0);
        for (position, (_, step)) in self.steps.iter().enumerate() {
            match step {
                Step::Write { op, .. } if position > 0 && client.node.is_worth_preparing(op) => return count,
                Step::Write { .. } => (count, read_keys) = (position + 1, 0),
                // Only a read between two writes has to be an op.
                Step::Read { read, request, .. } if read_keys + read.keys_count <= LOGGED_KEYS_MAX => {
                    if !read.can_be_logged() || read.keys(*request).is_none() {
                        return count;
                    }
                    read_keys += read.keys_count;
                }
                _ => return count,
            }
        }
        count
    }

    /// Runs all reads up to the next work of another kind. All accept the same staleness.
    async fn read(&mut self, client: &mut Client, accepted: Staleness) {
        let node = Arc::clone(&client.node);
        let is_read =
            |(_, step): &(usize, Step<'a>)| matches!(step, Step::Read { staleness, .. } if *staleness == accepted);
        let count = self.steps.iter().take_while(|step| is_read(step)).count();
        let mut reads = Vec::with_capacity(count);
        for (slot, step) in self.steps.drain(..count) {
            if let Step::Read { read, request, again, .. } = step {
                reads.push(Reading { slot, read, request, again });
            }
        }
        for preparation in reads.iter_mut().filter_map(|one| one.read.preparation.take()) {
            preparation.await;
        }
        let mut waited = node.wait_for_state(accepted).await.map_err(|error| errors::read_error(&node, error));
        let needs_time = waited.is_ok() && node.needs_time(reads.iter().map(|one| (&one.read, one.request)));
        if needs_time && accepted == Staleness::None {
            waited = node.advance_clock(client.users.version).await;
        }
        if let Err(refusal) = waited {
            reads.iter().for_each(|one| self.replies[one.slot].frame = refusal.clone());
            return;
        }
        // Reads that accept an old state need no entry: they use this node's clock.
        let is_late = needs_time && accepted != Staleness::None;
        let outdated = self.read_all(client, reads, is_late);
        if !outdated.is_empty() {
            let outdated = outdated.into_iter();
            let outdated = outdated.map(|one| Outdated { slot: one.slot, again: one.again, staleness: accepted });
            self.handle_again(client, outdated.collect());
        } else if accepted == Staleness::None {
            client.confirm_login();
        }
    }

    /// Runs reads on the local state, with the time of this node's clock if `is_late` is set.
    /// Returns them if they were checked against other users than those of the state.
    fn read_all(&mut self, client: &Client, reads: Vec<Reading<'a>>, is_late: bool) -> Vec<Reading<'a>> {
        let (node, users) = (&client.node, client.users.version);
        let keys_count: usize = reads.iter().map(|one| one.read.keys_count).sum();
        let mut waiting = reads;
        let mut read_all = |view: &ReadView| {
            if view.rules() == users {
                view.prefetch(waiting.iter().flat_map(Reading::likely_keys).take(READ_IN_PLACE_KEYS_MAX));
                let view = CountedView::new(view, &node.counters.lookups);
                for one in waiting.drain(..) {
                    self.replies[one.slot].frame = one.read.run(&view);
                }
            }
        };
        if keys_count <= READ_IN_PLACE_KEYS_MAX && !is_late {
            node.backend.read(&mut read_all);
        } else {
            let mut view = None;
            node.backend.read(&mut |now| view = Some(now.clone()));
            let view = view.expect("the backend has called the closure");
            let view = if is_late { view.at(node.backend.clock_ms()) } else { view };
            // Others must not wait for `KEYS` or `LCS`.
            block(|| read_all(&view));
        }
        waiting
    }

    /// Gives all consecutive work for the executor to it.
    async fn execute(&mut self, client: &mut Client) {
        let is_work = |(_, step): &(usize, Step<'a>)| matches!(step, Step::Execute(_));
        let count = self.steps.iter().take_while(|step| is_work(step)).count();
        // The leader knows the rights of the user, but not how this connection has logged in.
        if !client.login.is_certain() && client.node.may_have_settings() {
            if let Err(error) = client.node.backend.barrier().await {
                let refusal = errors::write_error(&client.node, errors::for_write(error));
                self.steps.drain(..count).for_each(|(slot, _)| self.replies[slot].frame = refusal.clone());
                return;
            }
            self.handle_again(client, Vec::new());
            if !client.is_locked {
                client.confirm_login();
            }
            return;
        }
        let (mut slots, mut jobs) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for (slot, step) in self.steps.drain(..count) {
            if let Step::Execute(work) = step {
                slots.push(slot);
                let (protocol, login) = (self.replies[slot].protocol, &client.login);
                jobs.push(Job { work, protocol, user: login.user.clone(), user_since: login.since });
            }
        }
        for (slot, frame) in slots.into_iter().zip(client.node.execute(jobs).await) {
            self.replies[slot].frame = frame;
        }
    }
}

fn is_paused(client: &Client, request: Request<'_>) -> bool {
    !client.is_locked && client.node.pause.paused().is_some_and(|paused| command::is_paused(client, request, paused))
}

/// Whether nothing has to happen before a request is handled, as is usual.
fn is_ready(client: &Client, request: Request<'_>) -> bool {
    let node = &client.node;
    node.pause.paused().is_none()
        && node.users.version() == client.users.version
        && !request
            .command
            .is_some_and(|command| command.handling.intersects(Handling::CHANGES_USER | Handling::AWAITS_MESSAGES))
        && !(request.has_handling(Handling::AWAITS_LEVEL) && node.may_be_new())
        && !command::is_refused(client, request)
}

/// A request that has to be handled once more.
struct Outdated {
    slot: usize,
    again: Again,
    staleness: Staleness,
}

/// Handles a request once more. The connection may have gone on since, for example with another
/// transaction.
fn once_more<'a>(
    client: &Client,
    request: Request<'a>,
    outdated: Outdated,
    (protocol, database): (Protocol, Space),
) -> Result<Step<'a>, Frame> {
    let (login, users) = (client.login.clone(), Arc::clone(&client.users));
    let mut then = Client::in_name_of(login, users, Arc::clone(&client.node));
    (then.protocol, then.database, then.is_executing) = (protocol, database, false);
    then.set_staleness(outdated.staleness);
    if let Some(executed) = outdated.again {
        (then.transaction, then.watched) = (Some(executed.transaction), executed.watched);
    }
    let action = receive(&mut then, request);
    step(action, request, outdated.staleness, then.executed.take())
}

/// A read that waits.
struct Reading<'a> {
    slot: usize,
    read: Read,
    request: Request<'a>,
    again: Again,
}

impl Reading<'_> {
    /// The keys of nearly all reads are their first arguments.
    fn likely_keys(&self) -> impl Iterator<Item = &[u8]> {
        let count = match self.read.space {
            Space::ZERO if self.read.can_be_logged() => self.read.keys_count,
            Space::ZERO => 1,
            _ => 0,
        };
        self.request.args[1..].iter().take(count).map(|key| &key[..])
    }
}

/// The work for a request that was handled, or its reply.
fn step(action: Action, request: Request<'_>, staleness: Staleness, again: Again) -> Result<Step<'_>, Frame> {
    match action {
        Action::Reply(frame) | Action::Reset(frame) | Action::Close(frame) => Err(frame),
        Action::Write { op, reply } => Ok(Step::Write { op, reply, again }),
        Action::Read(read) => Ok(Step::Read { read, request, staleness, again }),
        Action::Execute(work) => Ok(Step::Execute(*work)),
        Action::Derive(_) | Action::Watch | Action::Later(_) | Action::Abort => {
            unreachable!("neither a write nor a read")
        }
    }
}
