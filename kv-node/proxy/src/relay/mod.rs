//! Serves one client, over one link after the other.
//!
//! ```text
//!          .-- the link breaks, or there is a later leader --.
//!          v                                                 |
//! --> detached -- the leader has taken the token --------> attached
//!          |                                                 |
//!          '----------------------> closed <-----------------'
//! ```
//!
//! Three rules make resuming safe:
//!
//! - The client gets the bytes of an output frame only when the frame is whole, and its token is
//!   kept. So the token always says exactly what the client has got.
//! - Input is sent only on a link that has delivered a token. So a late attach executes nothing.
//! - The input of a client that has left is never sent again. It may have gone on elsewhere.

mod opening;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tracing::{debug, warn};

use self::opening::open_link;
use crate::checkpoint::Checkpoint;
use crate::discovery::{Leader, Leadership};
use crate::downstream::Downstream;
use crate::frame::{ClientHello, INPUT_BYTES_MAX, Malformed, Output, ToNode, ToProxy};
use crate::link::{FRAME_BYTES_MAX, Link};
use crate::metrics::Cause;
use crate::{Proxy, Stream};

/// The pause before another attach doubles from the first to the second of these.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// A client may close right after its requests, and expect them to run. If it has left and this
/// time has passed, it has more likely given up.
const TRUST_TIME: Duration = Duration::from_secs(1);
/// How often the timeouts of a link are checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A former leader that is silent for this long will not finish a request that cannot be resumed.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a client may read nothing while its output is full.
const STANDSTILL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the input of a client is still read after the last reply.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);
/// So many links to one leader may end in a row without an answer. That leader keeps refusing it.
const FRUITLESS_COUNT_MAX: u32 = 32;

pub(crate) struct Relay<'a> {
    proxy: &'a Proxy,
    leadership: watch::Receiver<Leadership>,
    client: Downstream<'a>,
    hello: ClientHello,
    checkpoint: Checkpoint,
    /// When a node has last served the client. A mere attach does not count.
    served_at: Instant,
    /// How many links have been opened since.
    attempts_count: u32,
    /// The term and the offset at which the last links have ended, and the number of these links.
    fruitless: ((u64, u64), u32),
}

/// Why the connection of a client ends.
enum End {
    /// The client or the node has ended it, as they would without a proxy.
    Ordinary,
    /// The proxy ends it.
    Failed(Cause, String),
}

/// Why a link is not used any more.
enum Detach {
    /// Another link may go on.
    Lost(io::Error),
    End(End),
}

/// The state of an attached link.
struct Attached {
    link: Link,
    leader: Leader,
    /// How many output frames are whole, and how many of them the node knows of.
    frames_count: u64,
    acknowledged_count: u64,
    /// Whether the node may be waiting for an acknowledgment.
    must_acknowledge: bool,
    /// The node takes input up to this offset.
    limit: u64,
    arriving: Option<Arriving>,
    /// The offset at the last look, if the input was full then, and whether it was the same before.
    full_at: Option<(u64, bool)>,
    sending: Sending,
    /// Whether there is a later leader.
    is_deposed: bool,
    /// Since when the client has read nothing of its full output, and the size of that.
    standstill: Option<(Instant, usize)>,
}

/// An output frame whose bytes are being passed on. That takes a while only if they are too many to
/// wait for.
struct Arriving {
    left_bytes: u64,
    is_resumable: bool,
    wants_acknowledgment: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Open,
    /// The last frame is queued.
    Ending,
    Closed,
}

impl Attached {
    fn new((link, leader): (Link, Leader)) -> Attached {
        Attached {
            link,
            leader,
            frames_count: 0,
            acknowledged_count: 0,
            must_acknowledge: false,
            limit: 0,
            arriving: None,
            full_at: None,
            sending: Sending::Open,
            is_deposed: false,
            standstill: None,
        }
    }
}

impl From<io::Error> for Detach {
    fn from(error: io::Error) -> Detach {
        Detach::Lost(error)
    }
}

impl From<Malformed> for Detach {
    fn from(error: Malformed) -> Detach {
        Detach::End(End::Failed(Cause::Refused, error.to_string()))
    }
}

/// An error of the client's own socket means that it is gone.
fn client_is_gone(_: io::Error) -> Detach {
    Detach::End(End::Ordinary)
}

fn closed_by_node(reason: &str) -> Detach {
    Detach::End(if reason.is_empty() { End::Ordinary } else { End::Failed(Cause::Refused, reason.to_owned()) })
}

impl<'a> Relay<'a> {
    pub(crate) fn new(proxy: &'a Proxy, client: Box<dyn Stream>, is_remote: bool) -> Self {
        let id = getrandom::u64().expect("the system has random numbers");
        Relay {
            proxy,
            leadership: proxy.leadership.subscribe(),
            client: Downstream::new(proxy, client),
            hello: ClientHello { id, attempt: 0, is_remote, resumes: false },
            checkpoint: Checkpoint::new(),
            served_at: Instant::now(),
            attempts_count: 0,
            fruitless: Default::default(),
        }
    }

    pub(crate) async fn run(mut self, address: &str) {
        if let End::Failed(cause, reason) = self.serve().await {
            warn!(client = address, cause = cause.name(), reason, "closed the connection of a client");
            self.proxy.metrics.count_closed(cause);
            if cause == Cause::SlowClient {
                return;
            }

            // No node has got its requests, so an error cannot be mistaken for an outcome.
            if !self.checkpoint.has_token() {
                let code = if cause == Cause::NoLeader { "CLUSTERDOWN" } else { "ERR" };
                let reply = format!("-{code} kv-node proxy: {}\r\n", reason.replace(['\r', '\n'], " "));
                self.client.output.extend_from_slice(reply.as_bytes());
            }
        }

        // The client may be gone; ignore the errors.
        if self.client.finish().await.is_ok() {
            let _ = timeout(LINGER_TIME_MAX, self.client.linger()).await;
        }
    }

    async fn serve(&mut self) -> End {
        loop {
            let detach = match self.attach().await {
                Ok(attached) => {
                    let term = attached.leader.term;
                    let began = Instant::now();
                    let detach = self.pump(attached).await;
                    self.count_fruitless(term, began.elapsed());
                    detach
                }
                Err(detach) => detach,
            };
            let error = match detach {
                Detach::Lost(error) => error,
                Detach::End(end) => return end,
            };
            debug!(%error, "a link has ended");

            let failed = |cause, what: &str| End::Failed(cause, format!("{what} ({error})"));
            if self.has_client_given_up() {
                return self.drop_input();
            } else if !self.is_resumable() {
                return failed(
                    Cause::NotResumable,
                    "it lost its node at a request or in a state that cannot be resumed",
                );
            } else if self.served_at.elapsed() >= self.proxy.options.pause_max {
                return failed(Cause::NoLeader, "no leader has served it within --max-pause");
            } else if self.fruitless.1 > FRUITLESS_COUNT_MAX {
                return failed(Cause::Refused, "the leader keeps refusing one of its requests");
            }
        }
    }

    /// A link of this term has ended, after this time. One that has lasted was not refused.
    fn count_fruitless(&mut self, term: u64, age: Duration) {
        let place = (term, self.checkpoint.offset);
        let is_same = self.fruitless.0 == place && self.checkpoint.sent_until > self.checkpoint.offset;
        self.fruitless = (place, if is_same && age < self.proxy.options.pause_max { self.fruitless.1 + 1 } else { 0 });
    }

    fn is_resumable(&self) -> bool {
        self.checkpoint.is_resumable && self.client.has_input_from(self.checkpoint.offset)
    }

    /// Whether the client has left, and its input must not be sent on a new link.
    fn has_client_given_up(&self) -> bool {
        let is_trusted = !self.checkpoint.has_token() && self.served_at.elapsed() < TRUST_TIME;
        self.client.has_ended && !is_trusted || self.proxy.stopping.is_cancelled()
    }

    fn drop_input(&mut self) -> End {
        self.client.rewind();
        if self.client.unsent().is_empty() {
            return End::Ordinary;
        }
        End::Failed(
            Cause::Abandoned,
            "it left, or the proxy stopped, while its requests waited for a leader".to_owned(),
        )
    }

    /// Opens the next link. The client is served meanwhile, so that it shows if it leaves.
    async fn attach(&mut self) -> Result<Attached, Detach> {
        self.hello.attempt += 1;
        self.hello.resumes = self.checkpoint.has_token();
        let pause = match self.attempts_count.max(self.fruitless.1) {
            0 => Duration::ZERO,
            count => (RETRY_PAUSE_MIN * (1 << count.min(8))).min(RETRY_PAUSE_MAX),
        };
        self.attempts_count += 1;

        let Relay { proxy, leadership, client, hello, checkpoint, served_at, .. } = self;
        let deadline = *served_at + proxy.options.pause_max;
        let opened = tokio::select! {
            biased;
            ended = wait_for_end(client, !hello.resumes) => ended.map(|()| None).map_err(client_is_gone),
            () = proxy.stopping.cancelled() => Ok(None),
            opened = open_link(proxy, leadership, *hello, checkpoint, pause, deadline) => opened.map(Attached::new).map(Some),
        };

        match opened? {
            Some(attached) if !self.has_client_given_up() => {
                self.client.rewind();
                self.proxy.metrics.resumes.fetch_add(self.hello.resumes.into(), Relaxed);
                Ok(attached)
            }
            _ => Err(Detach::End(self.drop_input())),
        }
    }

    /// Moves bytes in both directions until the link or the connection ends.
    async fn pump(&mut self, mut attached: Attached) -> Detach {
        let mut leadership = self.leadership.clone();
        let leader = attached.leader.clone();
        let mut deposed = pin!(leadership.wait_for(|now| now.replaces(&leader)));
        let mut stopping = pin!(self.proxy.stopping.cancelled());
        let mut looks = interval_at(Instant::now() + LOOK_INTERVAL, LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let pumping = poll_fn(|context| -> Poll<Result<Infallible, Detach>> {
            attached.is_deposed = attached.is_deposed || deposed.as_mut().poll(context).is_ready();
            self.client.has_ended = self.client.has_ended || stopping.as_mut().poll(context).is_ready();
            while self.step(&mut attached, context)? {}
            self.client.count(attached.link.received.len() + attached.link.unsent.len());

            if attached.is_deposed && self.is_resumable() {
                return Poll::Ready(Err(io::Error::other("there is a later leader").into()));
            }
            while looks.poll_tick(context).is_ready() {
                self.check_timeouts(&mut attached)?;
                while self.step(&mut attached, context)? {}
            }
            Poll::Pending
        });
        let Err(detach) = pumping.await;
        detach
    }

    /// Does all that is possible without waiting. Returns whether more may be possible.
    fn step(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Result<bool, Detach> {
        self.take_frames(attached)?;
        let _ = self.client.poll_send(context).map_err(client_is_gone)?;
        if self.client.is_output_full(0) {
            return Ok(false);
        }
        if !self.is_behind_messages() && attached.link.poll_receive(context)?.is_ready() {
            return Ok(true);
        }

        // A request that is too large to keep must still go through.
        let is_stuck = attached.full_at.is_some_and(|full_at| full_at == (self.checkpoint.offset, true));
        if is_stuck && self.client.is_input_full() && self.client.unsent().is_empty() {
            self.client.drop_until(self.client.sent_until());
        }
        let has_received = self.client.unsent().len() < INPUT_BYTES_MAX
            && self.client.poll_receive(context).map_err(client_is_gone)?.is_ready();
        // After an error, the frames that the node has sent before it can still be read.
        let has_sent = matches!(self.poll_send_frame(attached, context), Poll::Ready(Ok(true)));
        Ok(has_received || has_sent)
    }

    /// Whether the client has not read much of its output, and waits for no reply. Further messages
    /// stay on the node, which has a limit for them.
    fn is_behind_messages(&self) -> bool {
        self.client.is_output_large()
            && self.checkpoint.offset == self.client.sent_until()
            && self.client.unsent().is_empty()
    }

    /// Sends the next frame, if there is one. Returns whether there was.
    fn poll_send_frame(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        ready!(attached.link.poll_send(context))?;

        let has_input = !self.client.unsent().is_empty();
        let is_due = attached.must_acknowledge && attached.acknowledged_count < attached.frames_count;
        match attached.sending {
            Sending::Open if attached.frames_count == 0 => return Poll::Ready(Ok(false)),
            Sending::Open if has_input && self.client.sent_until() < attached.limit || is_due => {
                let bytes = self.client.take_unsent(attached.limit);
                ToNode::Input { acknowledged: attached.frames_count, bytes }.encode(&mut attached.link.unsent);
                attached.acknowledged_count = attached.frames_count;
                attached.must_acknowledge = false;
                self.checkpoint.sent_until = self.checkpoint.sent_until.max(self.client.sent_until());
            }
            Sending::Open if self.client.has_ended && !has_input => {
                ToNode::End.encode(&mut attached.link.unsent);
                attached.sending = Sending::Ending;
            }
            Sending::Ending => {
                ready!(attached.link.poll_shutdown(context))?;
                attached.sending = Sending::Closed;
            }
            Sending::Open | Sending::Closed => return Poll::Ready(Ok(false)),
        }
        attached.link.poll_send(context).map_ok(|()| true)
    }

    /// Passes the frames that have arrived on to the client's output.
    fn take_frames(&mut self, attached: &mut Attached) -> Result<(), Detach> {
        loop {
            if let Some(arriving) = &mut attached.arriving {
                let received = &mut attached.link.received;
                let bytes = received.len().min(usize::try_from(arriving.left_bytes).unwrap_or(usize::MAX));
                self.client.output.extend_from_slice(&received[..bytes]);
                received.advance(bytes);
                arriving.left_bytes -= bytes as u64;
                if arriving.left_bytes > 0 {
                    return Ok(());
                }

                // The node runs no write until it knows of this frame. Later input tells it.
                let has_unanswered = self.checkpoint.offset < self.client.sent_until();
                attached.must_acknowledge |= arriving.wants_acknowledgment || has_unanswered;
                self.checkpoint.is_resumable = arriving.is_resumable;
                attached.arriving = None;
                attached.frames_count += 1;
            }

            let Some((frame, length)) = ToProxy::decode(&attached.link.received, FRAME_BYTES_MAX)? else {
                return Ok(());
            };
            let output = match frame {
                ToProxy::Output(output) if output.offset <= self.client.sent_until() => output,
                ToProxy::Close(reason) => return Err(closed_by_node(reason)),
                ToProxy::Move => return Err(io::Error::other("the node cannot serve it now").into()),
                _ => return Err(Malformed.into()),
            };
            let following_bytes = usize::try_from(output.following_bytes).unwrap_or(usize::MAX);
            let is_whole = attached.link.received.len() - length >= following_bytes;
            if !is_whole && !self.client.is_output_full(following_bytes) {
                return Ok(());
            }

            let now = Instant::now();
            self.checkpoint.update(&output, &self.proxy.values, now)?;
            self.checkpoint.is_resumable = false;
            self.client.drop_until(output.offset);
            if attached.frames_count > 0 {
                self.served_at = now;
                self.attempts_count = 0;
            }
            let Output { following_bytes: left_bytes, limit, is_resumable, wants_acknowledgment, .. } = output;
            attached.limit = limit;
            attached.arriving = Some(Arriving { left_bytes, is_resumable, wants_acknowledgment });
            attached.link.received.advance(length);
        }
    }

    fn check_timeouts(&mut self, attached: &mut Attached) -> Result<(), Detach> {
        let offset = self.checkpoint.offset;
        let was_same = attached.full_at.is_some_and(|(before, _)| before == offset);
        let is_full = self.client.is_input_full() || !self.client.has_input_from(offset);
        attached.full_at = is_full.then_some((offset, was_same));

        let now = Instant::now();
        if !self.client.is_output_full(0) {
            attached.standstill = None;
        } else {
            // The link is not read, so its silence means nothing.
            self.served_at = now;
            return self.check_standstill(attached, now);
        }

        if self.is_behind_messages() {
            self.served_at = now;
        }

        // A leader that still answers discovery may just be busy with a long request.
        let silence = now - self.served_at;
        let is_absent = || !matches!(&*self.leadership.borrow(), Leadership::Known(_));
        if attached.is_deposed && silence > SILENCE_MAX || silence > self.proxy.options.pause_max && is_absent() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the node is silent").into());
        }
        Ok(())
    }

    /// A client that sends more before it reads would wait for ever.
    fn check_standstill(&self, attached: &mut Attached, now: Instant) -> Result<(), Detach> {
        let bytes = self.client.output.len();
        match attached.standstill {
            Some((since, then_bytes)) if then_bytes == bytes && now - since > STANDSTILL_TIME_MAX => {
                let reason = "it does not read its replies, which exceed the limit of the buffers";
                return Err(Detach::End(End::Failed(Cause::SlowClient, reason.to_owned())));
            }
            Some((_, then_bytes)) if then_bytes == bytes => {}
            _ => attached.standstill = Some((now, bytes)),
        }
        Ok(())
    }
}

/// Serves a client without a link, and returns when it has left. A client that `is_new` has a
/// moment more.
async fn wait_for_end(client: &mut Downstream<'_>, is_new: bool) -> io::Result<()> {
    poll_fn(|context| {
        let _ = client.poll_send(context)?;
        while client.poll_receive(context)?.is_ready() {}
        client.count(0);
        if client.has_ended { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
    })
    .await?;

    if is_new {
        tokio::time::sleep(TRUST_TIME).await;
    }
    Ok(())
}
