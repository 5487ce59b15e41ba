//! Admits the requests of a batch one by one: each waits for what must come before it, is handled,
//! and gets its record.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use kv_node_resp::{Code, Frame, FrameExt};
use tokio::sync::Semaphore;

use super::prerequisites::{Prerequisite, is_ready};
use super::{Batch, Next, Record, Step, Wait};
use crate::clients::crowd::takes_turns;
use crate::command::common::CommonChange;
use crate::command::spec::{Handling, Request};
use crate::command::{self, SessionAction, Subscribed};
use crate::jobs::REPLIES_BYTES_MAX;
use crate::memory::headroom::OUT_OF_MEMORY;
use crate::node::client::{Client, Planning};
use crate::proxy::batch::{Known, Replay, Unsure};
use crate::session::audit::Audited;
use crate::session::fence;
use crate::session::outbox::Reply;
use crate::session::waiting::{passes_protection, watch};

impl Batch<'_> {
    /// Admits the requests that have no record yet. Returns what happens to the connection if the
    /// batch stops at one of them.
    pub(super) async fn admit(&mut self, client: &mut Client) -> Option<Next> {
        let must_wait = |request: Request<'_>| match request.command {
            _ if client.node.replication.is_bootstrapping() => !command::is_for_anyone(request),
            command => command.is_some_and(|command| command::is_held_back(client, command, request.args)),
        };
        if client.node.replication.holds_clients() && self.records.requests.iter().any(|one| must_wait(one.get())) {
            Box::pin(client.node.replication.await_bootstrap()).await;
        }
        client.awaits_check_in = client.node.shards.as_ref().is_some_and(|shards| !shards.has_checked_in());

        while self.fence.closes_at.is_none() {
            let request = self.records.unadmitted().first()?.get();
            if client.is_in_overflow() && !request.has_handling(Handling::IN_OVERFLOW) {
                let refusal = Reply::unasked(client.refuse_in_overflow(), client.protocol);
                return Some(Box::pin(self.close_with(client, refusal)).await);
            }
            if client.has_confirmations && !command::is_confirmed_by_mail(client, request) {
                // The session sends them first.
                return Some(Next::Wait);
            }

            let exceeds_allowance = |replay: &Replay| replay.exceeds_allowance(&self.records, client, request);
            if self.memory.immediate_bytes > REPLIES_BYTES_MAX || self.replay.as_ref().is_some_and(exceeds_allowance) {
                return Box::pin(self.stops_for_room(client)).await.then_some(Next::Wait);
            }
            if request.command.is_some_and(takes_turns) {
                Box::pin(client.node.crowd.await_turn()).await;
            }
            if client.awaits_check_in {
                Box::pin(self.await_check_in(client, request)).await;
            }
            if client.admission_pending && !command::is_for_anyone(request) && !passes_protection(client).await {
                let refusal = Reply::refusal(client);
                return Some(Box::pin(self.close_with(client, refusal)).await);
            }

            if self.replay.is_some()
                && (runs_at_once(client, request) || !is_ready(client, request))
                && Box::pin(self.stops_for_proxy(client, request)).await
            {
                return Some(Next::Wait);
            }
            if !is_ready(client, request) {
                if is_paused(client, request) {
                    Box::pin(self.meet(client, request, Prerequisite::EarlierReplies)).await;
                    self.wait = Some(Wait::Pause);
                    return Some(Next::Wait);
                }
                Box::pin(self.prepare(client, request)).await;
                if client.is_removed() {
                    return Some(Next::Close);
                }
                if self.fence.closes_at.is_some() {
                    return None;
                }
            }

            if let Some(change) = CommonChange::of(client, request) {
                Box::pin(self.meet(client, request, Prerequisite::CommonChange(Box::new(change)))).await;
            }
            if let Some(next) = self.handle(client, request).await {
                return Some(next);
            }
        }
        None
    }

    /// Answers the requests so far, and the next one with a refusal that ends the connection.
    async fn close_with(&mut self, client: &mut Client, refusal: Reply) -> Next {
        self.records.push(Record::new(refusal, client.database));
        self.finish_before_last(client).await;
        Next::Close
    }

    /// Finishes the requests before one that the session answers itself. That one must not be
    /// timed with their steps.
    async fn finish_before_last(&mut self, client: &mut Client) {
        let last = self.records.pop();
        self.finish(client).await;
        self.records.push(last);
    }

    /// Takes the steps so far, so that their replies can be sent before more requests are
    /// admitted. Returns false if the connection has to close instead.
    async fn stops_for_room(&mut self, client: &mut Client) -> bool {
        self.take_steps(client, true).await;

        if !self.waits_for_room() && self.fence.closes_at.is_none() {
            self.memory.immediate_bytes = 0;
            if let Some(replay) = &mut self.replay {
                replay.begin_submission();
            }
            self.wait = Some(Wait::Room);
        }
        self.waits_for_room()
    }

    /// Some requests [finish](Batch::finish) the batch so far, which cannot stop for the proxy's
    /// acknowledgment. So this takes those steps first. Returns whether the batch has stopped.
    async fn stops_for_proxy(&mut self, client: &mut Client, request: Request<'_>) -> bool {
        self.take_steps(client, true).await;

        let must_send = self.replay.as_ref().is_some_and(|replay| replay.must_send_first());
        if must_send && runs_at_once(client, request) && self.fence.closes_at.is_none() {
            self.wait = Some(Wait::Room);
        }
        self.waits_for_room()
    }

    /// Handles the next request. Returns what happens to the connection if the batch stops there.
    async fn handle(&mut self, client: &mut Client, request: Request<'_>) -> Option<Next> {
        let uses_data = request.command.is_some_and(fence::uses_data);
        if uses_data {
            client.connection.activity.uses_data.store(true, Relaxed);
        }
        let turn = match turns_for(client, request) {
            Some(turns) => Box::pin(turns.acquire_owned()).await.ok(),
            None => None,
        };
        // The other requests are timed with their steps, or are only queued.
        let started = (client.transaction.is_none() && !uses_data).then(Instant::now);

        let position = self.records.len();
        let (known, planning) = match self.replay.as_mut().map(|replay| replay.recall(&self.records, client, request)) {
            None => (Known::Nothing, Planning::Usual),
            Some(Ok(recalled)) => recalled,
            Some(Err(Unsure)) => {
                self.fence.close_at(position);
                return None;
            }
        };
        self.records.push(Record::new(Reply::unasked(Frame::Null, client.protocol), client.database));
        let record = &mut self.records[position];
        let audited = Audited::of(client, request);
        let (command, mut action) = record.plan(client, request, planning);
        drop(turn);
        match audited {
            Some(audited) if command.is_none() => audited.cancel(),
            Some(audited) => record.audited = Some(audited),
            None => {}
        }
        record.reply.command = command;
        // `HELLO` and `CLIENT REPLY` apply to their own replies.
        record.reply.protocol = client.protocol;
        record.is_wanted = client.takes_reply();

        if let Some(replay) = &mut self.replay {
            let has_run = matches!(known, Known::Executed(_));
            match replay.reconcile(&mut self.records, client, known, &mut action) {
                Ok(()) => self.written.has_changed_keys |= has_run,
                Err(Unsure) => self.fence.close_at(position),
            }
        }
        if let Some(action) = action {
            return Box::pin(self.serve_session(client, position, action)).await;
        }

        let record = &mut self.records[position];
        if self.is_out_of_memory && record.may_add_data(request) {
            record.end_with(Frame::Refused(OUT_OF_MEMORY));
        }
        if matches!(record.step, Some(Step::Job(_))) {
            self.job_calls.end = position + 1;
        }
        self.memory.immediate_bytes += record.executed.as_ref().map_or(0, |executed| executed.effects.reply_bytes);
        let subscribed = record.executed.as_mut().map(|executed| mem::take(&mut executed.effects.subscribed_before));
        if record.step.is_none() {
            if let Some(started) = started.filter(|_| command.is_some()) {
                client.log_if_slow(started.elapsed(), request);
                self.memory.immediate_bytes += record.reply.frame.owned_bytes();
            }
            client.watched.is_incomplete |= is_failed_watch(client, request, &record.reply.frame);
            self.see_refusals(client, position..position + 1);
        }
        if let Some(replay) = &mut self.replay {
            replay.count_kept_bytes(&self.records);
        }

        // The next request depends on the outcome of this one.
        let is_provisional = |before: &Vec<_>| !before.is_empty() || client.database != self.records[position].database;
        let subscribed = subscribed.filter(is_provisional);
        if self.common_change.is_some() || subscribed.is_some() {
            Box::pin(self.finish_last(client)).await;
        }
        self.settle_transaction(client, position, subscribed?)
    }

    async fn serve_session(&mut self, client: &mut Client, position: usize, action: SessionAction) -> Option<Next> {
        // The pending requests do not run before an abort: they came from the same web page.
        if !matches!(action, SessionAction::Abort) {
            self.finish_before_last(client).await;
        }

        let request = self.records.request(position);
        let record = &mut self.records[position];
        match action {
            SessionAction::Wait(answer) => {
                self.wait = Some(Wait::Reply(answer));
                Some(Next::Wait)
            }
            SessionAction::Watch => {
                let started = Instant::now();
                record.reply.frame = watch(client, request).await;
                self.see_refusals(client, position..position + 1);
                self.records.count(&client.node, position + 1, started.elapsed());
                None
            }
            SessionAction::Close(frame) => {
                record.reply.frame = frame;
                Some(Next::Close)
            }
            SessionAction::Switch(peer) => {
                record.is_wanted = false;
                Some(Next::Switch(peer, position))
            }
            SessionAction::Abort => Some(Next::Abort),
        }
    }

    /// A transaction has its reply, whose commands have changed the subscriptions or the database
    /// while `EXEC` handled them. That counts only if it was executed.
    fn settle_transaction(&self, client: &mut Client, at: usize, before: Vec<Subscribed>) -> Option<Next> {
        let record = &self.records[at];
        let is_database_unknown = client.database != record.database && record.reply.frame.is_unknown();
        if !record.reply.frame.is_array() {
            if !before.is_empty() {
                command::restore_subscriptions(client, before);
            }
            client.database = record.database;
        }
        is_database_unknown.then_some(Next::Close)
    }

    /// Finishes all requests, with the last one. If that was a change for all shards, its reply
    /// waits until they have it.
    pub(super) async fn finish_last(&mut self, client: &mut Client) {
        self.finish(client).await;
        if let Some((change, record)) = self.common_change.take().zip(self.records.last_mut()) {
            change.end(&client.node, &mut record.reply.frame).await;
        }
    }
}

/// The turns of which a request needs one. A queued request is parsed only by `EXEC`, which
/// therefore takes its turn.
#[inline]
fn turns_for(client: &mut Client, request: Request<'_>) -> Option<Arc<Semaphore>> {
    let turns = client.node.threads.turns_for(request, &client.node.scripts).cloned();
    let Some(transaction) = &mut client.transaction else { return turns };
    if turns.is_some() {
        transaction.turns = turns;
    }
    let is_exec = request.command.is_some_and(|command| command.handling.contains(Handling::RUNS_QUEUED));
    transaction.turns.as_ref().filter(|_| is_exec).cloned()
}

pub(super) fn is_paused(client: &Client, request: Request<'_>) -> bool {
    !client.needs_auth && client.node.pause.paused().is_some_and(|paused| command::is_paused(client, request, paused))
}

/// Whether a request runs before the next one is handled: the `EXEC` of a transaction with
/// `SELECT`, or a change for all shards.
fn runs_at_once(client: &Client, request: Request<'_>) -> bool {
    let selects = request.has_handling(Handling::RUNS_QUEUED)
        && client.transaction.as_ref().is_some_and(|open| open.selected.is_some());
    selects || CommonChange::of(client, request).is_some()
}

/// Whether a `WATCH` has not reached its keys, so that the next transaction must not run.
fn is_failed_watch(client: &Client, request: Request<'_>, reply: &Frame) -> bool {
    let is_unserved = match reply.refusal().map(|refusal| refusal.code) {
        Some(Code::ClusterDown | Code::Loading) => true,
        Some(Code::Moved | Code::CrossSlot) => client.node.shards.is_some(),
        _ => false,
    };
    is_unserved && request.command.is_some_and(|command| command.name == "watch")
}
