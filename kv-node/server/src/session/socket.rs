//! Both directions of a connection, and the one place where a session waits for them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kv_node_resp::Protocol;
use tokio::io::{AsyncWrite, copy, sink};
use tokio::time::{sleep, timeout};

use super::input::{Inbox, Received};
use super::outbox::{Outbox, Reply};
use super::reading::poll_discard;
use super::sender::Sender;
use super::stream::{ClientStream, Half};
use crate::clients::connections::Connection;
use crate::node::client::Client;
use crate::proxy::session::{Following, Frames, Proxied};

/// While the replies of all clients together are above their limit, a client that neither reads nor
/// sends for this time is disconnected, so that a few hanging clients do not block all others.
const STANDSTILL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the server still reads from a client that it disconnects, before it closes the
/// connection.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Socket<S> {
    pub(super) connection: Arc<Connection>,
    pub(super) inbox: Inbox<Half<S>>,
    pub(super) outbox: Outbox<Half<S>>,
    pub(super) sender: Arc<Sender>,
    /// Present if the client is behind a proxy.
    pub(super) proxied: Option<Box<Proxied>>,
    /// The source that is polled first. They take turns, so that none can starve another.
    turn: Source,
}

/// The events that a session waits for. Waiting replies are always sent.
#[derive(Clone, Copy)]
pub(super) struct Interest {
    pub(super) requests: bool,
    pub(super) mail: Mail,
    pub(super) standstill: bool,
    pub(super) stop: bool,
}

impl Interest {
    pub(super) const ALL: Interest = Interest { requests: true, mail: Mail::Always, standstill: true, stop: true };
}

/// When letters may be sent. They always wait until the outbox is empty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mail {
    Never,
    WhileBlocked,
    Always,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The inbox has another batch.
    Received,
    /// The socket has accepted some replies.
    Sent,
    /// Sending has failed.
    Broken,
    /// Replies wait, and nothing has happened for [`STANDSTILL_TIME_MAX`].
    Standstill,
    /// The mailbox has a letter to send.
    Mail,
    /// The session is stopped or killed.
    Stopped,
}

#[derive(Clone, Copy)]
enum Source {
    Output,
    Signal,
    Input,
}

impl Source {
    const COUNT: usize = 3;

    fn next(self) -> Source {
        match self {
            Source::Output => Source::Signal,
            Source::Signal => Source::Input,
            Source::Input => Source::Output,
        }
    }
}

impl<S: ClientStream> Socket<S> {
    pub(crate) fn new(stream: Half<S>, client: &Client, proxied: Option<Box<Proxied>>) -> Self {
        let (input, output, observed) = stream.split();
        Socket {
            connection: Arc::clone(&client.connection),
            inbox: Inbox::new(input, client),
            outbox: Outbox::new(output, client),
            sender: Arc::new(Sender::new(observed, client)),
            proxied,
            turn: Source::Output,
        }
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn event(&mut self, interest: Interest) -> Event {
        let Socket { connection, inbox, outbox, proxied, turn, .. } = self;
        // Replies rarely wait, so the timers for that are in a box.
        let mut sending = if outbox.is_empty() { None } else { Some(Box::pin(send(outbox, interest.standstill))) };
        let mut mail = pin!(mail(connection, interest.mail));
        let event = poll_fn(|context| {
            for _ in 0..Source::COUNT {
                let polled = match (*turn, &mut sending) {
                    (Source::Output, Some(sending)) => sending.as_mut().poll(context),
                    (Source::Output, None) if interest.mail != Mail::Never => mail.as_mut().poll(context),
                    (Source::Signal, _) if interest.stop && connection.signal.is_stopped() => {
                        Poll::Ready(Event::Stopped)
                    }
                    (Source::Input, _) if interest.requests => {
                        inbox.poll_receive(frames_of(proxied), context).map(|()| Event::Received)
                    }
                    // Only the frames show whether the client of a slow batch has left.
                    (Source::Input, _)
                        if let Some(Proxied { frames, link, .. }) = proxied.as_deref_mut()
                            && link.is_batch_slow() =>
                    {
                        while !frames.has_ended() && inbox.poll_frames(frames, context).is_ready() {}
                        Poll::Pending
                    }
                    _ => Poll::Pending,
                };
                *turn = turn.next();
                if polled.is_ready() {
                    return polled.map(Some);
                }
            }
            // `None` says that a link needs a new token.
            match proxied {
                Some(proxied) if sending.is_none() => proxied.poll_refresh(context).map(|()| None),
                _ => Poll::Pending,
            }
        })
        .await;
        drop(sending);

        let event = event.unwrap_or_else(|| {
            let proxied = proxied.as_deref_mut().expect("only a link has tokens");
            if proxied.refresh(outbox).is_ok() { Event::Sent } else { Event::Broken }
        });
        if event == Event::Broken {
            connection.move_at_once();
        }
        event
    }

    /// See [`Inbox::poll_ahead`].
    pub(super) fn poll_ahead(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.inbox.poll_ahead(frames_of(&mut self.proxied), context)
    }

    /// See [`Inbox::has_input`].
    pub(super) fn has_input(&mut self, context: &mut Context<'_>) -> bool {
        self.inbox.has_input(frames_of(&mut self.proxied), context)
    }

    /// Whether no input has arrived behind the batch that was taken, and more can follow.
    pub(super) fn is_pipeline_empty(&mut self) -> bool {
        // The session polls its input again before it waits for any.
        !self.inbox.has_ended() && !self.has_input(&mut Context::from_waker(Waker::noop()))
    }

    /// Whether the client has closed at least its sending side, even if some input is unread.
    pub(super) fn has_client_closed(&self) -> bool {
        self.inbox.has_ended() || self.sender.is_closed()
    }

    /// See [`Inbox::extend`].
    pub(super) fn extend(&mut self, received: &mut Received, context: &mut Context<'_>) -> bool {
        self.inbox.extend(received, frames_of(&mut self.proxied), context)
    }

    /// Waits until the client's proxy, if it has one, has all replies that a write must wait for.
    pub(super) async fn await_acknowledgment(&mut self) -> std::io::Result<()> {
        let Some(proxied) = &mut self.proxied else { return Ok(()) };
        while !proxied.is_acknowledged() {
            let sent = tokio::select! {
                () = poll_fn(|context| self.inbox.poll_frames(&mut proxied.frames, context)) => continue,
                sent = self.outbox.send_some(), if !self.outbox.is_empty() => sent,
            };
            sent.inspect_err(|_| _ = self.connection.move_at_once())?;
        }
        Ok(())
    }

    /// Makes the client's proxy, if it has one, send a pipeline that is longer than its window.
    pub(super) async fn ask_for_pipeline(&mut self) -> std::io::Result<()> {
        let Some(proxied) = &mut self.proxied else { return Ok(()) };
        if proxied.ask_for_pipeline(&mut self.outbox)? { self.await_acknowledgment().await } else { Ok(()) }
    }

    /// Sends or queues frames that answer no request of a batch.
    pub(super) fn put(&mut self, replies: impl IntoIterator<Item = Reply>) -> std::io::Result<()> {
        match &mut self.proxied {
            None => self.outbox.put(replies),
            Some(proxied) => proxied.link.put(&mut self.outbox, replies, Following::Replies),
        }
    }

    /// Takes the letters that may be sent.
    pub(super) fn letters(&mut self, protocol: Protocol) -> Vec<Reply> {
        let unasked = |frame| Reply::unasked(frame, protocol);
        match &mut self.proxied {
            None => self.connection.mailbox.take(protocol).map(unasked).collect(),
            Some(proxied) => proxied.link.take_some_letters(protocol).into_iter().map(unasked).collect(),
        }
    }

    pub(super) fn send_letters(&mut self, letters: Vec<Reply>) -> std::io::Result<()> {
        self.outbox.reserve(letters.iter());
        match &mut self.proxied {
            None => self.outbox.put(letters),
            Some(proxied) => proxied.link.put_letters(&mut self.outbox, letters),
        }
    }

    /// Sends the waiting replies. Returns `false` if the client does not take them.
    pub(super) async fn send_all(&mut self) -> bool {
        while !self.outbox.is_empty() {
            if send(&mut self.outbox, true).await != Event::Sent {
                return false;
            }
        }
        true
    }

    /// Sends the waiting replies, and closes the connection. Adds to `sent_bytes`.
    pub(super) async fn close(self, lingers: bool, sent_bytes: &AtomicU64) {
        let mut outbox = self.outbox;
        let mut input = self.inbox.into_input();
        while !outbox.is_empty() {
            let event = tokio::select! {
                event = send(&mut outbox, true) => event,
                // A client that sends everything before it reads must be able to finish.
                () = poll_fn(|context| poll_discard(&mut input, context)) => continue,
            };
            if event == Event::Broken || event == Event::Standstill && outbox.is_total_exceeded() {
                return;
            }
        }
        sent_bytes.fetch_add(outbox.take_sent_bytes(), Relaxed);
        // The client may have disconnected; ignore the error.
        let _ = outbox.shutdown().await;
        if lingers {
            // Closing a socket with unread input resets the connection, and the client may never
            // see the last replies.
            let _ = timeout(LINGER_TIME_MAX, copy(&mut input, &mut sink())).await;
        }
    }
}

/// The frames in which the requests arrive, if the client is behind a proxy.
fn frames_of(proxied: &mut Option<Box<Proxied>>) -> Option<&mut Frames> {
    proxied.as_mut().map(|proxied| &mut proxied.frames)
}

/// Waits until the socket accepts some replies. Cancel safe.
async fn send(outbox: &mut Outbox<impl AsyncWrite + Unpin>, reports_standstill: bool) -> Event {
    tokio::select! {
        biased;
        sent = outbox.send_some() => if sent.is_ok() { Event::Sent } else { Event::Broken },
        () = sleep(STANDSTILL_TIME_MAX), if reports_standstill => Event::Standstill,
    }
}

/// Waits until the mailbox has a letter that may be sent. Cancel safe.
async fn mail(connection: &Connection, when: Mail) -> Event {
    let is_open = || when == Mail::Always || connection.is_blocked();
    if poll_fn(|_| if is_open() { connection.mailbox.poll() } else { Poll::Pending }).await {
        Box::pin(connection.mailbox.open_gates()).await;
    }
    Event::Mail
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::clients::mailbox::Letter;
    use crate::command::tests::node;
    use crate::node::options::NodeOptions;
    use crate::replication::backend::testing::TestBackend;

    #[tokio::test]
    async fn sources_that_are_always_ready_take_turns() {
        let client = Client::new(1, node(Arc::new(TestBackend::new()), NodeOptions::default()));
        let (mut near, far) = tokio::io::duplex(1024);
        let mut socket = Socket::new(Half::new(far), &client, None);
        client.node.connections.post(&client.connection, &Letter::new(Vec::new()));
        client.connection.signal.stop();
        for _ in 0..3 {
            near.write_all(b"PING\r\n").await.unwrap();
            let events = [(); 3].map(|()| socket.event(Interest::ALL).now_or_never());
            assert_eq!(events, [Event::Mail, Event::Stopped, Event::Received].map(Some));
        }
        near.write_all(b"PING\r\n").await.unwrap();
        let nothing = Interest { requests: false, mail: Mail::WhileBlocked, standstill: true, stop: false };
        assert_eq!(socket.event(nothing).now_or_never(), None);
    }
}
