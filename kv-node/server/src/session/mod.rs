//! One connection: requests in, replies out, in order.
//!
//! A session takes all requests that have arrived, without waiting for more, and runs them as one
//! batch ([`batch`]). The replies are sent in the order of the requests, at the end of the batch
//! or before a request that waits ([`outbox`]).
//!
//! On a connection that is [shared](sharing), a batch first waits until the node can send it.
//!
//! Many clients send a long pipeline completely before they read the first reply. So when the
//! socket accepts no more replies, they wait here, and the session continues to read requests:
//!
//! ```text
//! replies that wait    requests
//! none, or few         run as they arrive
//! above a limit        wait, too: the client may have sent all of them, and read next
//! above a limit        too many wait: the client is disconnected
//! ```
//!
//! The memory of all connections together is limited by [`buffers`](crate::clients::buffers).
//!
//! The client of a proxy has the same session, with [some additions](crate::proxy).
//!
//! Most clients send one request at a time, so a batch has to be cheap. A session waits for its
//! [`socket`] in one place, and other tasks wake it through one [signal](crate::clients::signal).
//!
//! Most clients also wait most of the time, so a waiting session has to be small. It keeps only
//! short lists and buffers. A future is as large as its largest state, so those of the work of a
//! batch and of rare waits are boxed.

mod admission;
mod audit;
pub(crate) mod batch;
pub(crate) mod fence;
pub(crate) mod input;
pub(crate) mod invariants;
mod leaving;
mod order;
pub(crate) mod outbox;
pub(crate) mod reading;
mod replica;
mod sender;
mod sending;
mod sharing;
mod shortage;
pub(crate) mod socket;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod waiting;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_node_resp::{Frame, Oversized, Protocol, RequestError};
use kv_repl::unstable::on_behalf_of;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::clients::connections::Connection;
use crate::clients::crowd::replies_take_turns;
use crate::command::{Peer, listening_check, next_message, permitted_message};
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy;
use crate::proxy::session::Attaching;
#[cfg(feature = "testing")]
pub use crate::proxy::session::read_token_and_item;
use batch::{Batch, Next, Record, Records};
use fence::Fence;
use input::{KEPT_REQUESTS_MAX, Received};
use outbox::{Bound, Reply};
use sharing::Sharing;
use socket::{Event, Interest, Mail, Socket};
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "the simulation implements it"))]
pub use stream::ClientStream;
use stream::Half;

/// Most bytes of a client's requests that wait while the replies of all clients together are above
/// their limit, or behind a request that waits.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// How long a request still waits after the end of the input. A client that has only closed its
/// sending side looks like one that is gone.
const HANGUP_TIME: Duration = Duration::from_secs(1);
/// A pipeline has ended when no request follows for this time.
const PIPELINE_PAUSE: Duration = Duration::from_millis(10);
/// How long a refusal waits for the end of its pipeline. Then the connection ends.
const PIPELINE_TIME_MAX: Duration = Duration::from_millis(250);

/// Serves one connection until the client disconnects or violates the protocol, or the server
/// disconnects it, or `stop` is cancelled. In the last case the current batch is finished, and its
/// replies are sent.
pub(crate) fn serve<S: ClientStream>(stream: S, client: Client, stop: CancellationToken) -> impl Future<Output = ()> {
    let node = Arc::clone(&client.node);
    let connection = Arc::clone(&client.connection);
    connection.mailbox.limit_by(&node.options.message_limit);
    let socket = Socket::new(Half::new(stream), &client, None);
    let session = Session::new(socket, client).start();

    async move {
        let listed = node.connections.add(Arc::clone(&connection));
        let attaching = run_session(session, &node, &connection, &stop).await;
        drop(listed);

        if let Some(attaching) = attaching {
            Box::pin(proxy::session::serve(attaching, &stop)).await;
        }
    }
}

/// A session that has yet to be run. It returns its connection if that turns out to be a proxy's.
pub(crate) type Started<S> = BoxFuture<'static, Option<Box<Attaching<S>>>>;

/// Runs a session until it ends.
pub(crate) async fn run_session<S: ClientStream>(
    mut session: Started<S>,
    node: &Node,
    connection: &Connection,
    stop: &CancellationToken,
) -> Option<Box<Attaching<S>>> {
    let ended = invariants::contain(connection.signal.run(Pin::new(&mut session), stop)).await;
    drop(session);
    node.pubsub.report_lost_invalidations(connection);

    ended.map(Option::flatten).unwrap_or_else(|broken| {
        // Its proxy sees only that the link has ended. A resume would meet the same error again.
        if let Some(attachment) = &connection.attachment {
            node.access.barred.note_closed(attachment.id);
        }
        node.connections.interrupt(connection);
        broken.report(connection.id);
        None
    })
}

/// How a connection ends.
#[derive(Debug)]
pub(crate) enum End {
    /// At once, without the waiting replies.
    Now,
    /// At once, because its replies exceed this limit.
    Overrun(Bound),
    /// At once, because its user may no longer listen.
    Denied,
    /// After all replies have been sent.
    Answered,
    /// After all replies have been sent, but the client may still be sending.
    Disconnected,
    /// After all replies have been sent, it serves the peer that has sent this request.
    Switch(Peer, Box<[Bytes]>),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Now
    }
}

/// The task of one connection. An error of one of its methods says how the connection ends.
pub(crate) struct Session<S> {
    client: Client,
    socket: Socket<S>,
    /// The reply to the writes of so many of the waiting batches: see [`fence`].
    refusal: Option<(Frame, usize)>,
    /// Whether the next batch had arrived before the replies to earlier writes left. The client may
    /// take them all for one pipeline.
    follows_writes: bool,
    sharing: Sharing,
}

impl<S: ClientStream> Session<S> {
    pub(crate) fn new(socket: Socket<S>, mut client: Client) -> Self {
        client.role_at_open = Some(client.node.replication.role_at_open());
        Session { client, socket, refusal: None, follows_writes: false, sharing: Sharing::default() }
    }

    /// An `async fn` that takes the session would have room for it twice.
    pub(crate) fn start(mut self) -> Started<S> {
        let sender = Arc::clone(&self.socket.sender);
        Box::pin(on_behalf_of(sender, async move {
            let end = self.serve().await?;
            Box::pin(self.leave(end)).await
        }))
    }

    /// Returns the end of the connection, unless that is abrupt.
    async fn serve(&mut self) -> Option<End> {
        // A proxy sends no input before it has a token.
        if self.socket.proxied.is_some() {
            self.socket.put([]).ok()?;
        }

        let end = if Box::pin(self.is_refused()).await { End::Disconnected } else { self.run().await };
        if self.socket.proxied.is_some() && matches!(end, End::Now | End::Overrun(_) | End::Denied) {
            // Its proxy may not get the last frame, and must not resume it unless the link has
            // broken.
            self.client.connection.signal.stop();
            self.end_link(&end);
        }
        match end {
            // A client that does not take later replies may not have read that of its last pop.
            End::Now => self.client.node.connections.tickets.interrupt_recipient(&self.client.connection.recipient),
            End::Overrun(bound) => {
                self.interrupt();
                let client = self.client.id();
                let limit = bound.name();
                warn!(client, limit, "disconnected a client: output buffer limit exceeded");
            }
            End::Denied => self.interrupt(),
            End::Answered | End::Disconnected | End::Switch(..) => return Some(end),
        }
        None
    }

    fn interrupt(&self) {
        self.client.node.connections.interrupt(&self.client.connection);
    }

    async fn run(&mut self) -> End {
        let mut records = Vec::new();
        loop {
            let result = if self.socket.outbox.exceeded().is_none()
                && let Some(mut received) = self.socket.inbox.pop()
            {
                if self.sharing.is_shared() {
                    Box::pin(self.gather(&mut received)).await;
                }
                self.answer(&received, &mut records).await.and_then(|()| self.end_batch(received, &mut records))
            } else if self.client.is_in_overflow() {
                Box::pin(self.wait_in_overflow(self.begin_idle())).await
            } else {
                let interest = self.begin_idle();
                let event = if self.sends_changes() {
                    Box::pin(self.event_or_change(interest)).await
                } else {
                    self.sharing.idle(pin!(self.socket.event(interest))).await
                };
                self.handle(event)
            };
            if let Err(end) = result {
                return end;
            }
        }
    }

    /// Notes that no batch runs, and returns what the session waits for meanwhile.
    fn begin_idle(&self) -> Interest {
        let client = &self.client;
        let is_idle = self.socket.outbox.is_empty() && !client.expects_messages();
        client.connection.activity.is_idle.store(is_idle, Relaxed);
        client.connection.activity.runs_batch.store(false, Relaxed);
        let is_listening = client.protocol == Protocol::Resp3
            || !client.subscriptions.is_empty()
            || client.monitor.is_some()
            || client.has_confirmations;
        // A batch may have used up the signal's turn. A client that keeps sending would then win.
        let requests = !client.connection.signal.is_stopped();
        Interest { requests, mail: if is_listening { Mail::Always } else { Mail::Never }, ..Interest::ALL }
    }

    /// Whether messages of `KV.WATCH` are sent. A client that does not read them gets no more,
    /// until its watch ends.
    fn sends_changes(&self) -> bool {
        self.client.key_watch.is_some()
            && self.client.protocol == Protocol::Resp3
            && self.socket.outbox.exceeded().is_none()
    }

    /// Waits for an event, or sends the next message of `KV.WATCH`.
    async fn event_or_change(&mut self, interest: Interest) -> Event {
        let message = {
            let event = pin!(self.socket.event(interest));
            tokio::select! {
                event = self.sharing.idle(event) => return event,
                message = next_message(&mut self.client.key_watch) => message,
            }
        };
        let message = Reply::unasked(permitted_message(&mut self.client, message), self.client.protocol);
        if self.socket.put([message]).is_ok() { Event::Sent } else { Event::Broken }
    }

    /// Handles an event that has come while no request runs.
    fn handle(&mut self, event: Event) -> Result<(), End> {
        match event {
            Event::Broken => return Err(End::Now),
            Event::Stopped => return Err(self.end_when_stopped()),
            Event::Standstill if self.socket.outbox.is_total_exceeded() => return Err(End::Overrun(Bound::AllClients)),
            Event::Mail => self.send_mail()?,
            // That may have been the end of a long reply to a pop.
            Event::Sent if self.socket.inbox.is_empty() => self.client.connection.recipient.note_empty_pipeline(),
            Event::Received | Event::Sent | Event::Standstill => {}
        }
        match self.overrun() {
            Some(bound) => Err(End::Overrun(bound)),
            None => Ok(()),
        }
    }

    /// A listener that has lost a message is not waited for: it may have stopped reading.
    fn end_when_stopped(&self) -> End {
        let connection = &self.client.connection;
        if connection.signal.is_killed() || connection.mailbox.is_closed() { End::Now } else { End::Answered }
    }

    /// The limit that the client violates, if any: its replies are above it, and too many requests
    /// wait behind them.
    fn overrun(&self) -> Option<Bound> {
        let inbox = &self.socket.inbox;
        // A client that has sent everything reads next.
        if inbox.has_ended() || inbox.batches_count() < 2 {
            return None;
        }
        let bound = self.socket.outbox.exceeded()?;
        let bytes_max = match bound {
            Bound::Client => self.client.node.options.unread_bytes_max / 4,
            Bound::AllClients => WAITING_BYTES_MAX,
        };
        (inbox.bytes() > bytes_max).then_some(bound)
    }

    /// Runs a batch, and sends the replies or queues them.
    async fn answer(&mut self, received: &Received, records: &mut Vec<Record>) -> Result<(), End> {
        self.client.connection.activity.is_idle.store(false, Relaxed);
        self.client.connection.activity.runs_batch.store(true, Relaxed);
        if received.requests.iter().any(|request| request.get().command.is_some_and(fence::uses_data)) {
            self.client.connection.recipient.go_on();
        }

        if let Some(proxied) = &mut self.socket.proxied
            && proxied.begin_batch(received, &self.client, &mut self.socket.outbox)?
        {
            Box::pin(self.socket.await_acknowledgment()).await?;
        }

        let has_room = match self.growth_of(received) {
            Some(bytes) if !self.client.node.buffers.headroom.try_take(bytes) => {
                Box::pin(self.await_headroom(bytes)).await
            }
            _ => true,
        };

        let inherited = self.refusal.take();
        let is_resumable = self.socket.proxied.as_ref().is_some_and(|proxied| proxied.link.is_resumable());
        let refusal = inherited.as_ref().map(|(refusal, _)| refusal.clone());
        let fence = Fence::new(refusal, self.follows_writes, is_resumable);
        let replay = self.socket.proxied.as_mut().map(|proxied| proxied.replay.lend());
        let mut batch = Batch::new(Records::new(&received.requests, records), &self.client, fence, replay, !has_room);
        self.socket.sender.note_wait(received.waited);
        if self.socket.sender.is_in_doubt(batch.began) {
            let sender = Arc::clone(&self.socket.sender);
            Box::pin(sender.resolve(&self.client.node, received, &mut self.socket)).await;
        }

        let mut next = self.run_batch(&mut batch, false).await?;
        while next == Next::Wait {
            next = self.resume(&mut batch).await?;
        }
        let node = &self.client.node;
        if replies_take_turns(node.counters.connections_open.load(Relaxed), batch.began) {
            Box::pin(node.crowd.await_turn_to_reply()).await;
        }
        self.socket.sender.end_batch();

        match (inherited, batch.fence.refusal()) {
            (Some((refusal, count)), _) => self.refuse_batches(refusal, count - 1),
            (None, Some(refusal)) if next == Next::Requests => Box::pin(self.fence_pipeline(refusal)).await,
            (None, _) => {}
        }

        if batch.has_written() && next == Next::Requests {
            self.follows_writes = self.look_behind_writes().await;
        } else if self.follows_writes {
            self.follows_writes = poll_fn(|context| Poll::Ready(self.socket.has_input(context))).await;
        }

        let after = match next {
            Next::Abort => return Err(End::Now),
            Next::Close => Err(End::Disconnected),
            Next::Switch(peer, position) => Err(End::Switch(peer, received.requests[position].get().args.into())),
            Next::Requests | Next::Wait => Ok(()),
        };
        let put = match &mut self.socket.proxied {
            None => self.put(&mut batch),
            Some(proxied) => {
                let is_fenced = self.refusal.is_some();
                proxied.put_last(&mut batch, received, next, is_fenced, &mut self.client, &mut self.socket.outbox).await
            }
        };
        let mut result = put.and(after);
        if result.is_ok() && received.is_cut() {
            result = Box::pin(self.answer_rest(received)).await;
        }
        self.count_bytes();
        result
    }

    /// Answers what follows the requests of a batch: an oversized request, or the end of the input.
    async fn answer_rest(&mut self, received: &Received) -> Result<(), End> {
        // Nothing else may send the confirmations before the connection ends.
        self.send_confirmations().await?;

        match &received.end {
            Some(error @ RequestError::Protocol(_)) => {
                if let Some(proxied) = &mut self.socket.proxied {
                    proxied.link.forbid_resuming();
                }
                self.socket.put([Reply::unasked(Frame::error(format!("ERR {error}")), self.client.protocol)])?;
                Err(End::Disconnected)
            }
            Some(RequestError::Connection(_)) => Err(End::Answered),
            None => {
                let reply = received.oversized.as_ref().and_then(|oversized| self.refuse(oversized));
                if let Some((proxied, end_offset)) = self.socket.proxied.as_mut().zip(received.ends.last()) {
                    proxied.link.answer_oversized(*end_offset, &mut self.client);
                }
                Ok(self.socket.put(reply)?)
            }
        }
    }

    /// The reply to a request that is too large, if the client wants replies.
    fn refuse(&mut self, oversized: &Oversized) -> Option<Reply> {
        if let Some(transaction) = &mut self.client.transaction {
            transaction.is_refused = true;
        }
        self.client.publish();
        let frame = Frame::error(oversized.to_string());
        self.client.node.counters.note(&frame);
        self.client.takes_reply().then(|| Reply::unasked(frame, self.client.protocol))
    }

    /// Releases the memory of a batch that has been answered.
    fn end_batch(&mut self, received: Received, records: &mut Vec<Record>) -> Result<(), End> {
        let Socket { connection, inbox, outbox, .. } = &mut self.socket;
        if let Some(transaction) = &mut self.client.transaction {
            transaction.held_bytes += received.held_bytes();
        }
        records.clear();
        if records.capacity() > KEPT_REQUESTS_MAX {
            *records = Vec::new();
        }
        inbox.release(received.requests, &self.client);
        connection.activity.unread_bytes.store(outbox.bytes(), Relaxed);
        if inbox.batches_count() > 0 && connection.signal.is_stopped() { Err(self.end_when_stopped()) } else { Ok(()) }
    }

    /// Sends the replies of a batch that has stopped, and runs it up to its next wait.
    async fn resume(&mut self, batch: &mut Batch<'_>) -> Result<Next, End> {
        match &mut self.socket.proxied {
            None => self.put(batch)?,
            Some(proxied) => proxied.put_part(batch, &self.client, &mut self.socket.outbox)?,
        }
        batch.release_permit();
        if let Some(replay) = &mut batch.replay {
            Box::pin(self.socket.await_acknowledgment()).await?;
            replay.note_acknowledgment();
        }
        self.send_confirmations().await?;
        let is_waiting = !batch.waits_for_room();
        if !is_waiting {
            Box::pin(self.await_room(batch)).await?;
        }
        let is_popping = batch.waits_for_element();
        let next = self.run_batch(batch, is_waiting).await?;
        // Invalidations go ahead of the reply to a pop, which no client caches. A worker must not
        // find values in its cache that are older than its job.
        let has_invalidations = batch.has_invalidations(&self.client) && self.client.protocol == Protocol::Resp3;
        if is_popping && batch.records.ready().len() == 1 && has_invalidations {
            self.send_mail()?;
        }
        Ok(next)
    }

    /// Waits until the client has read enough for a batch to go on.
    async fn await_room(&mut self, batch: &mut Batch<'_>) -> Result<(), End> {
        while self.socket.outbox.exceeded().is_some() {
            self.client.connection.activity.unread_bytes.store(self.socket.outbox.bytes(), Relaxed);
            let event = self.socket.event(Interest { mail: Mail::Never, ..Interest::ALL }).await;
            self.handle(event)?;
            if event == Event::Standstill {
                batch.count_shared_collections(&self.client);
            }
        }
        if self.client.connection.signal.is_killed() { Err(End::Now) } else { Ok(()) }
    }

    /// Runs a batch up to its next wait.
    ///
    /// Meanwhile earlier replies are sent, because this may take as long as an election. If a
    /// request waits, further requests are read too: only that shows whether the client is gone.
    async fn run_batch(&mut self, batch: &mut Batch<'_>, is_waiting: bool) -> Result<Next, End> {
        let Session { client, socket, sharing, .. } = self;
        let is_popping = batch.waits_for_element();
        let is_subscriber = !client.subscriptions.is_empty();
        let protocol = client.protocol;
        // Messages pass only a blocked request.
        let mail = if is_popping && protocol == Protocol::Resp3 { Mail::WhileBlocked } else { Mail::Never };
        let needs_permissions = mail != Mail::Never && (is_subscriber || client.monitor.is_some());
        let mut may_listen = needs_permissions.then(|| Box::new(listening_check(client)));
        let may_read = (is_waiting || is_subscriber) && !socket.inbox.is_locked();
        let mut interest = Interest { requests: false, mail, standstill: is_waiting, stop: true };
        socket.connection.set_more_input(socket.inbox.batches_count() > 0);
        socket.inbox.set_running(!batch.waits_for_reply());
        let mut running = pin!(batch.run(client));
        let mut hangup = pin!(async {
            // A client that is gone must not take an element.
            if !is_popping {
                Box::pin(sleep(HANGUP_TIME)).await;
            }
        });
        let mut may_hang_up = is_waiting;
        loop {
            let has_ended = socket.inbox.has_ended();
            interest.requests = may_read && !has_ended && socket.inbox.bytes() < WAITING_BYTES_MAX;
            let event = tokio::select! {
                biased;
                next = sharing.run(running.as_mut()) => {
                    socket.inbox.set_running(false);
                    return Ok(next);
                }
                event = socket.event(interest) => event,
                () = &mut hangup, if may_hang_up && has_ended => {
                    may_hang_up = false;
                    socket.connection.hang_up();
                    continue;
                }
            };
            match event {
                Event::Received => socket.connection.set_more_input(true),
                Event::Broken => socket.outbox.clear(),
                Event::Standstill if socket.outbox.is_total_exceeded() => return Err(End::Overrun(Bound::AllClients)),
                Event::Sent | Event::Standstill => {}
                Event::Mail => {
                    if may_listen.as_mut().is_some_and(|may_listen| !may_listen()) {
                        return Err(End::Denied);
                    }
                    let letters = socket.letters(protocol);
                    socket.send_letters(letters)?;
                }
                Event::Stopped if socket.connection.signal.is_killed() => return Err(End::Now),
                Event::Stopped => {
                    interest.stop = false;
                    socket.connection.end_waits();
                }
            }
        }
    }

    /// Reads what the client sends before it can know of a refusal, and extends the refusal to
    /// that. A pipeline that is too long for this, or for the node's memory, ends the
    /// connection.
    async fn fence_pipeline(&mut self, refusal: Frame) {
        let started = Instant::now();
        let bytes_max = self.client.node.options.unread_bytes_max / 4;
        let headroom = &self.client.node.buffers.headroom;
        let socket = &mut self.socket;
        let is_asked = if headroom.has_spare() {
            matches!(timeout(PIPELINE_TIME_MAX, socket.ask_for_pipeline()).await, Ok(Ok(())))
        } else {
            !socket.proxied.as_ref().is_some_and(|proxied| proxied.may_hold_back())
        };
        while !socket.inbox.has_ended() && !socket.inbox.is_locked() {
            if timeout(PIPELINE_PAUSE, poll_fn(|context| socket.poll_ahead(context))).await.is_err() {
                break;
            }
            let inbox = &mut socket.inbox;
            let is_too_long =
                inbox.bytes() > if headroom.has_spare() { bytes_max } else { 4 * input::READ_BUFFER_BYTES };
            if (is_too_long || started.elapsed() > PIPELINE_TIME_MAX) && !inbox.has_ended() {
                inbox.end();
            }
        }
        // The proxy may have more of the pipeline, which it must not send yet.
        let may_have_more = !is_asked || socket.proxied.as_ref().is_some_and(|proxied| proxied.is_at_input_limit());
        if may_have_more && !socket.inbox.has_ended() {
            socket.inbox.end();
        }
        self.refuse_batches(refusal, 0);
    }

    /// Refuses the writes of the waiting batches, and of at least the next `count` ones. If the
    /// input then ends within a request, the pipeline goes on, and so does the refusal.
    fn refuse_batches(&mut self, refusal: Frame, count: usize) {
        let inbox = &self.socket.inbox;
        let count = count.max(inbox.batches_count()).max(inbox.is_within_request().into());
        self.refusal = (count > 0).then_some((refusal, count));
    }
}
