//! One connection: requests in, replies out, in order.
//!
//! A session takes all requests that have arrived, without waiting for more, and runs them as one
//! batch ([`batch`]). The replies are sent in the order of the requests, at the end of the batch
//! or before a request that waits ([`outbox`]).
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
//! The memory of all connections together is limited by [`buffers`](crate::node::clients::buffers).

mod batch;
mod fence;
mod input;
mod order;
mod outbox;
mod replica;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, WriteHalf, copy, sink};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::FramedRead;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use tracing::warn;

use crate::command::{listening_check, may_listen, next_message, permitted_message};
use crate::node::access::protection::Admission;
use crate::node::client::Client;
use crate::node::clients::connections::Connection;
use crate::resp::{Frame, Oversized, Protocol, RequestError};
use batch::{Batch, Next};
use fence::Fence;
use input::{BATCH_REQUESTS_MAX, Input, READ_BUFFER_BYTES, Received, Requests, discard, hold, receive, rewind};
use outbox::{Bound, Outbox, Reply};

/// Most bytes of a client's requests that wait while the replies of all clients together are above
/// their limit, or behind a request that waits.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// While the replies of all clients together are above their limit, a client that neither reads nor
/// sends for this time is disconnected, so that a few hanging clients do not block all others.
const STANDSTILL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the server still reads from a client that it disconnects, before it closes the
/// connection.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a request still waits after the end of the input. A client that has only closed its
/// sending side looks like one that is gone.
const HANGUP_TIME: Duration = Duration::from_secs(1);
/// A pipeline has ended when no request follows for this time.
const PIPELINE_PAUSE: Duration = Duration::from_millis(10);
/// How long a refusal waits for the end of its pipeline. Then the connection ends.
const PIPELINE_TIME_MAX: Duration = Duration::from_millis(250);

/// Ready from when the connection is told to stop, however often it is polled.
type Stopped<'f, 't> = Pin<&'f mut WaitForCancellationFuture<'t>>;

/// Serves one connection until the client disconnects or violates the protocol, or the server
/// disconnects it, or `stop` is cancelled. In the last case the current batch is finished, and its
/// replies are sent.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite>(stream: S, client: Client, stop: CancellationToken) {
    let (node, connection) = (Arc::clone(&client.node), Arc::clone(&client.connection));
    let stop = stop.child_token();
    let listed = node.connections.add(Arc::clone(&connection), stop.clone());
    tokio::select! {
        biased;
        () = Session::new(stream, client).serve(&stop) => {}
        () = connection.killed() => {}
    }
    drop(listed);
    node.pubsub.report_lost_invalidations(&connection);
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// At once, without the waiting replies.
    Now,
    /// The same, because its replies exceed this limit.
    Overrun(Bound),
    /// The same, because its user may no longer listen.
    Denied,
    /// After all replies have been sent.
    Answered,
    /// The same, but the client may still be sending.
    Disconnected,
}

struct Session<S> {
    client: Client,
    connection: Arc<Connection>,
    requests: Requests<S>,
    /// Whether no more requests follow on this connection.
    input_ended: bool,
    /// Whether the client has to give a password. Then only short requests are accepted, and each
    /// is run before the next one is decoded.
    needs_auth: bool,
    /// Batches that have not been run, in order. There is more than one only while too many replies
    /// wait, or a request does.
    waiting: VecDeque<Received>,
    waiting_bytes: usize,
    outbox: Outbox<WriteHalf<S>>,
    /// The reply to the writes of so many of the waiting batches: see [`fence`].
    refusal: Option<(Frame, usize)>,
}

impl<S: AsyncRead + AsyncWrite> Session<S> {
    fn new(stream: S, client: Client) -> Self {
        let (input, output) = tokio::io::split(stream);
        Session {
            requests: FramedRead::with_capacity(input, Input::new(&client), READ_BUFFER_BYTES),
            input_ended: false,
            needs_auth: client.needs_auth,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            outbox: Outbox::new(output, &client),
            refusal: None,
            connection: Arc::clone(&client.connection),
            client,
        }
    }

    async fn serve(mut self, stop: &CancellationToken) {
        let end = if self.is_refused().await { End::Disconnected } else { self.run(stop).await };
        match end {
            End::Now => {}
            End::Overrun(bound) => {
                self.interrupt();
                let (client, limit) = (self.connection.id, bound.name());
                warn!(client, limit, "disconnected a client: output buffer limit exceeded");
            }
            End::Denied => self.interrupt(),
            End::Answered => self.leave(false).await,
            End::Disconnected => match self.client.handshake.request.take() {
                Some(request) => Box::pin(self.hand_over(request, stop)).await,
                None => self.leave(true).await,
            },
        }
    }

    fn interrupt(&self) {
        self.client.node.connections.interrupt(&self.connection);
    }

    /// Whether protected mode refuses the client. Then it has been told.
    async fn is_refused(&mut self) -> bool {
        if !self.client.admission_pending {
            return false;
        }
        match self.client.node.access.admit().await {
            Admission::Admitted => self.client.admission_pending = false,
            Admission::Undecided => {}
            Admission::Refused => {
                let (node, refusal) = (&self.client.node, Reply::refusal(&self.client));
                node.access.log_refused(&self.connection.endpoints.client);
                node.counters.note(&refusal.frame);
                // The client may have disconnected; ignore the error.
                let _ = self.outbox.put(vec![refusal]);
                return true;
            }
        }
        false
    }

    async fn run(&mut self, stop: &CancellationToken) -> End {
        // One for the whole connection: each new one takes locks to register, and to leave.
        let mut stopped = pin!(stop.cancelled());
        loop {
            if self.outbox.exceeded().is_none()
                && let Some(received) = self.waiting.pop_front()
            {
                let held_bytes = received.held_bytes();
                self.waiting_bytes -= held_bytes;
                self.connection.activity.is_idle.store(false, Relaxed);
                self.connection.activity.has_fetched.store(false, Relaxed);
                if let Some(end) = self.answer(received, stopped.as_mut()).await {
                    return end;
                }
                rewind(self.requests.read_buffer_mut());
                self.client.transaction.iter_mut().for_each(|transaction| transaction.held_bytes += held_bytes);
                hold(&mut self.requests, self.waiting_bytes + self.client.held_bytes());
                if self.needs_auth && !self.client.needs_auth {
                    self.needs_auth = false;
                    self.requests.decoder_mut().decoder.lock(false);
                }
                self.connection.activity.unread_bytes.store(self.outbox.bytes(), Relaxed);
                if !self.waiting.is_empty() && stop.is_cancelled() {
                    return self.end_when_stopped();
                }
                continue;
            }
            let count_max = if self.needs_auth { 1 } else { BATCH_REQUESTS_MAX };
            let is_listening = self.client.protocol == Protocol::Resp3
                || !self.client.subscriptions.is_empty()
                || self.client.monitor.is_some()
                || self.client.has_confirmations;
            let may_get_messages = is_listening && self.outbox.is_empty();
            self.connection.activity.is_idle.store(self.outbox.is_empty() && !self.client.expects_messages(), Relaxed);
            tokio::select! {
                received = receive(&mut self.requests, self.input_ended, count_max) => self.queue(received),
                sent = self.outbox.send_some(), if !self.outbox.is_empty() => if sent.is_err() {
                    return End::Now;
                },
                () = mail(&self.connection, false), if may_get_messages => {
                    if !self.send_mail() {
                        return End::Now;
                    }
                }
                // A client that does not read its messages gets no more, until its watch ends.
                message = next_message(&mut self.client.key_watch),
                    if self.outbox.exceeded().is_none() && self.client.protocol == Protocol::Resp3 =>
                {
                    let message = permitted_message(&mut self.client, message);
                    if self.outbox.put(vec![Reply::unasked(message, self.client.protocol)]).is_err() {
                        return End::Now;
                    }
                }
                () = &mut stopped => return self.end_when_stopped(),
                () = standstill(), if !self.outbox.is_empty() => if self.outbox.is_total_exceeded() {
                    return End::Overrun(Bound::AllClients);
                },
            }
            if let Some(bound) = self.overrun() {
                return End::Overrun(bound);
            }
        }
    }

    /// A listener that has lost a message is not waited for: it may have stopped reading.
    fn end_when_stopped(&self) -> End {
        if self.connection.is_killed() || self.connection.mailbox.is_closed() { End::Now } else { End::Answered }
    }

    /// Sends the replies of a batch, or queues them.
    fn put(&mut self, mut replies: Vec<Reply>) -> std::io::Result<()> {
        // In one write with the replies. A connection that may not listen ends with its next mail.
        if std::mem::take(&mut self.client.has_invalidations)
            && self.client.protocol == Protocol::Resp3
            && may_listen(&mut self.client)
        {
            replies.extend(letters(&self.connection, Protocol::Resp3));
        }
        // A client whose input has ended may be gone, although writing to it succeeds.
        let lease = self.connection.lease.lock().take();
        match lease.filter(|lease| !(self.input_ended && lease.is_at_least_once())) {
            Some(lease) => {
                self.connection.activity.has_fetched.store(lease.is_at_least_once(), Relaxed);
                self.outbox.put_popped(replies, lease)?;
            }
            None => self.outbox.put(replies)?,
        }
        if let Some(tracking) = &mut self.client.tracking {
            tracking.repeat_invalidations(&self.client.node.pubsub);
        }
        Ok(())
    }

    /// Sends the mailbox if it may have replies. Returns `false` if the connection has to end.
    async fn send_confirmations(&mut self) -> bool {
        if !std::mem::take(&mut self.client.has_confirmations) {
            return true;
        }
        self.connection.mailbox.open_gates().await;
        self.send_mail()
    }

    /// Sends the invalidations ahead of the reply to a pop, which no client caches. A worker must
    /// not find values in its cache that are older than its job. Returns `false` if the connection
    /// has to end.
    fn send_invalidations(&mut self) -> bool {
        !self.client.has_invalidations || self.client.protocol != Protocol::Resp3 || self.send_mail()
    }

    /// Sends the letters that may be sent. Returns `false` if the connection has to end.
    fn send_mail(&mut self) -> bool {
        if !may_listen(&mut self.client) {
            self.interrupt();
            return false;
        }
        let is_sent = !self.connection.mailbox.is_closed()
            && self.outbox.put(letters(&self.connection, self.client.protocol)).is_ok();
        self.count_bytes();
        is_sent
    }

    fn queue(&mut self, received: Received) {
        self.input_ended = received.end.is_some();
        self.waiting_bytes += received.held_bytes();
        self.waiting.push_back(received);
    }

    /// Reads what the client sends before it can know of a refusal, and extends the refusal to
    /// that. A pipeline that is too long for this ends the connection.
    async fn fence_pipeline(&mut self, refusal: Frame) {
        let (started, bytes_max) = (Instant::now(), self.client.node.options.unread_bytes_max / 4);
        while !self.input_ended && !self.needs_auth {
            match timeout(PIPELINE_PAUSE, receive(&mut self.requests, false, BATCH_REQUESTS_MAX)).await {
                Ok(received) => self.queue(received),
                Err(_) => break,
            }
            if (self.waiting_bytes > bytes_max || started.elapsed() > PIPELINE_TIME_MAX) && !self.input_ended {
                self.queue(Received::end_of_input());
            }
        }
        self.refuse_batches(refusal, self.waiting.len());
    }

    /// Refuses the writes of the next `count` batches. If the input then ends within a request, the
    /// pipeline goes on, and so does the refusal.
    fn refuse_batches(&mut self, refusal: Frame, count: usize) {
        let is_unfinished =
            !self.requests.read_buffer().is_empty() || self.requests.decoder().decoder.is_within_request();
        let count = count.max(self.waiting.len()).max(is_unfinished.into());
        self.refusal = (count > 0).then_some((refusal, count));
    }

    fn count_bytes(&mut self) {
        let counters = &self.client.node.counters;
        counters.received_bytes.fetch_add(self.requests.decoder_mut().decoder.take_taken_bytes(), Relaxed);
        counters.sent_bytes.fetch_add(self.outbox.take_sent_bytes(), Relaxed);
    }

    /// Runs a batch, and sends the replies or queues them. Returns how the connection ends, if it
    /// ends.
    async fn answer(&mut self, received: Received, mut stopped: Stopped<'_, '_>) -> Option<End> {
        let inherited = self.refusal.take();
        let fence = Fence::new(inherited.as_ref().map(|(refusal, _)| refusal.clone()));
        let mut batch = Batch::new(&received.requests, &self.client, fence);
        let mut is_waiting = false;
        let (next, mut replies) = loop {
            let is_popping = batch.waits_for_element();
            let (next, replies) = match self.run_batch(&mut batch, is_waiting, stopped.as_mut()).await {
                Ok(step) => step,
                Err(end) => return Some(end),
            };
            if is_popping && replies.len() == 1 && !self.send_invalidations() {
                return Some(End::Now);
            }
            if next != Next::Wait {
                break (next, replies);
            }
            let sent = self.put(replies);
            batch.permit = None;
            if sent.is_err() || !self.send_confirmations().await {
                return Some(End::Now);
            }
            is_waiting = !batch.waits_for_room();
            if !is_waiting && let Some(end) = Box::pin(self.await_room(&mut batch, stopped.as_mut())).await {
                return Some(end);
            }
        };
        match (inherited, batch.fence.into_refusal()) {
            (Some((refusal, count)), _) => self.refuse_batches(refusal, count - 1),
            (None, Some(refusal)) if next == Next::Requests => Box::pin(self.fence_pipeline(refusal)).await,
            (None, _) => {}
        }
        // Nothing else may send them before the connection ends.
        if (received.end.is_some() || received.oversized.is_some())
            && next == Next::Requests
            && (self.put(std::mem::take(&mut replies)).is_err() || !self.send_confirmations().await)
        {
            return Some(End::Now);
        }
        let end = match (next, received.end) {
            (Next::Abort, _) => return Some(End::Now),
            (Next::Close, _) => Some(End::Disconnected),
            (_, Some(error @ RequestError::Protocol(_))) => {
                let frame = Frame::error(format!("ERR {error}"));
                replies.push(Reply::unasked(frame, self.client.protocol));
                Some(End::Disconnected)
            }
            (_, Some(RequestError::Connection(_))) => Some(End::Answered),
            (_, None) => {
                replies.extend(received.oversized.and_then(|oversized| self.refuse(oversized)));
                None
            }
        };
        let sent = self.put(replies);
        self.count_bytes();
        if sent.is_err() { Some(End::Now) } else { end }
    }

    /// The reply to a request that is too large, if the client wants replies.
    fn refuse(&mut self, oversized: Oversized) -> Option<Reply> {
        self.client.transaction.iter_mut().for_each(|transaction| transaction.is_refused = true);
        self.client.publish();
        let frame = Frame::error(oversized.to_string());
        self.client.node.counters.note(&frame);
        self.client.takes_reply().then(|| Reply::unasked(frame, self.client.protocol))
    }

    /// Waits until the client has read enough for a batch to go on. Returns how the connection
    /// ends, if it ends.
    async fn await_room(&mut self, batch: &mut Batch<'_>, mut stopped: Stopped<'_, '_>) -> Option<End> {
        while self.outbox.exceeded().is_some() {
            self.connection.activity.unread_bytes.store(self.outbox.bytes(), Relaxed);
            tokio::select! {
                received = receive(&mut self.requests, self.input_ended, BATCH_REQUESTS_MAX) => self.queue(received),
                sent = self.outbox.send_some() => if sent.is_err() {
                    return Some(End::Now);
                },
                () = &mut stopped => return Some(self.end_when_stopped()),
                () = standstill() => if self.outbox.is_total_exceeded() {
                    return Some(End::Overrun(Bound::AllClients));
                } else {
                    batch.count_shared_collections(&self.client);
                },
            }
            if let Some(bound) = self.overrun() {
                return Some(End::Overrun(bound));
            }
        }
        self.connection.is_killed().then_some(End::Now)
    }

    /// Runs a batch up to its next wait. An error says how the connection ends before that.
    ///
    /// Meanwhile earlier replies are sent, because this may take as long as an election. If a
    /// request waits, further requests are read too: only that shows whether the client is gone.
    async fn run_batch(
        &mut self,
        batch: &mut Batch<'_>,
        is_waiting: bool,
        mut stopped: Stopped<'_, '_>,
    ) -> Result<(Next, Vec<Reply>), End> {
        // A client that is gone must not take an element.
        let waits_for_hangup = !batch.waits_for_element();
        // Messages pass only a blocked request.
        let protocol = self.client.protocol;
        let may_pass = !waits_for_hangup && protocol == Protocol::Resp3;
        let needs_permissions = !self.client.subscriptions.is_empty() || self.client.monitor.is_some();
        let mut may_listen = (may_pass && needs_permissions).then(|| Box::new(listening_check(&self.client)));
        let is_subscriber = !self.client.subscriptions.is_empty();
        self.connection.set_more_input(!self.waiting.is_empty());
        let mut running = pin!(batch.run(&mut self.client));
        let mut hangup = pin!(async {
            if waits_for_hangup {
                sleep(HANGUP_TIME).await;
            }
        });
        let (mut is_ending, mut has_hung_up) = (false, false);
        loop {
            let may_read = (is_waiting || is_subscriber) && !self.needs_auth && self.waiting_bytes < WAITING_BYTES_MAX;
            tokio::select! {
                biased;
                result = &mut running => return Ok(result),
                sent = self.outbox.send_some(), if !self.outbox.is_empty() => if sent.is_err() {
                    self.outbox.clear();
                },
                () = mail(&self.connection, true), if may_pass && self.outbox.is_empty() => {
                    if may_listen.as_mut().is_some_and(|may_listen| !may_listen()) {
                        return Err(End::Denied);
                    }
                    self.outbox.put(letters(&self.connection, protocol)).map_err(|_| End::Now)?;
                }
                () = &mut stopped, if !is_ending => {
                    if self.connection.is_killed() {
                        return Err(End::Now);
                    }
                    is_ending = true;
                    self.connection.end_waits();
                }
                received = receive(&mut self.requests, false, BATCH_REQUESTS_MAX), if may_read && !self.input_ended => {
                    self.input_ended = received.end.is_some();
                    self.waiting_bytes += received.held_bytes();
                    self.waiting.push_back(received);
                    self.connection.set_more_input(true);
                }
                () = &mut hangup, if is_waiting && self.input_ended && !has_hung_up => {
                    has_hung_up = true;
                    self.connection.hang_up();
                }
                () = standstill(), if is_waiting && !self.outbox.is_empty() => if self.outbox.is_total_exceeded() {
                    return Err(End::Overrun(Bound::AllClients));
                },
            }
        }
    }

    /// The limit that the client violates, if any: its replies are above it, and too many requests
    /// wait behind them.
    fn overrun(&self) -> Option<Bound> {
        // A client that has sent everything reads next.
        if self.input_ended || self.waiting.len() < 2 {
            return None;
        }
        let bound = self.outbox.exceeded()?;
        let bytes_max = match bound {
            Bound::Client => self.client.node.options.unread_bytes_max / 4,
            Bound::AllClients => WAITING_BYTES_MAX,
        };
        (self.waiting_bytes > bytes_max).then_some(bound)
    }

    /// Sends the waiting replies, and then serves the client as a replica.
    async fn hand_over(mut self, request: Vec<Bytes>, stop: &CancellationToken) {
        while !self.outbox.is_empty() {
            if !matches!(timeout(STANDSTILL_TIME_MAX, self.outbox.send_some()).await, Ok(Ok(()))) {
                return;
            }
        }
        replica::serve(self.client, request, (self.requests, self.outbox.into_output()), stop).await;
    }

    /// Sends the waiting replies, and closes the connection.
    async fn leave(self, lingers: bool) {
        let (mut outbox, mut input) = (self.outbox, self.requests.into_inner());
        while !outbox.is_empty() {
            tokio::select! {
                sent = outbox.send_some() => if sent.is_err() {
                    return;
                },
                // A client that sends everything before it reads must be able to finish.
                never = discard(&mut input) => match never {},
                () = standstill() => if outbox.is_total_exceeded() {
                    return;
                },
            }
        }
        self.client.node.counters.sent_bytes.fetch_add(outbox.take_sent_bytes(), Relaxed);
        // The client may have disconnected; ignore the error.
        let _ = outbox.shutdown().await;
        if lingers {
            // Closing a socket with unread input resets the connection, and the client may never
            // see the last replies.
            let _ = timeout(LINGER_TIME_MAX, copy(&mut input, &mut sink())).await;
        }
    }
}

/// Waits until the mailbox has a letter to send, and the client is blocked if it `must_be_blocked`.
/// Cancel safe.
async fn mail(connection: &Connection, must_be_blocked: bool) {
    let is_open = || !must_be_blocked || connection.is_blocked();
    if poll_fn(|context| if is_open() { connection.mailbox.poll(context) } else { Poll::Pending }).await {
        connection.mailbox.open_gates().await;
    }
}

fn letters(connection: &Connection, protocol: Protocol) -> Vec<Reply> {
    connection.mailbox.take(protocol).map(|frame| Reply::unasked(frame, protocol)).collect()
}

/// Unlike `sleep`, this costs nothing in a branch of `select!` that is disabled.
async fn standstill() {
    sleep(STANDSTILL_TIME_MAX).await;
}
