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
mod output;
mod pump;

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

#[cfg(test)]
pub(crate) use self::opening::OPENING_COUNT_MAX;
use self::opening::open_link;
pub(crate) use self::opening::{Openings, probe};
use self::pump::Attached;
use crate::bookmark::Bookmark;
use crate::discovery::{Leaders, Route};
use crate::downstream::Downstream;
use crate::frame::{ClientHello, Malformed, ToProxy};
use crate::link::LinkError;
use crate::metrics::Cause;
use crate::{Arrival, Closing, Proxy, Stream};

/// The pause before another attach doubles from the first to the second of these.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// A client may close right after its requests, and expect them to run. If it has left and this
/// time has passed, it has more likely given up.
const TRUST_TIME: Duration = Duration::from_secs(1);
/// So many links to one leader may end in a row without an answer. That leader keeps refusing it.
const FRUITLESS_COUNT_MAX: u32 = 32;

pub(crate) struct Relay<'a> {
    proxy: &'a Proxy,
    leaders: watch::Receiver<Leaders>,
    route: Route,
    /// See [`Arrival::ports_host`].
    ports_host: Option<IpAddr>,
    client: Downstream<'a>,
    hello: ClientHello,
    bookmark: Bookmark,
    /// What was left of [`TRUST_TIME`] when the client was accepted.
    trust_time: Duration,
    attempts: Attempts,
}

/// The links that have not helped a client. They decide how long it pauses, and when it is closed.
struct Attempts {
    /// When a node has last served the client. A mere attach does not count.
    served_at: Instant,
    /// How many links have been opened since the last answer.
    opened_count: u32,
    /// The term and the offset at which the last link has ended.
    ended_at: (u64, u64),
    /// How many links in a row have ended there again, with a request under way.
    fruitless_count: u32,
}

impl Attempts {
    /// Counts a new link, and returns the pause before it.
    fn begin(&mut self) -> Duration {
        // Each link may get some output, and still never get past one request.
        let failures_count = self.opened_count.max(self.fruitless_count);
        self.opened_count += 1;
        match failures_count {
            0 => Duration::ZERO,
            count => (RETRY_PAUSE_MIN * (1 << count.min(8))).min(RETRY_PAUSE_MAX),
        }
    }

    fn note_answer(&mut self, now: Instant) {
        self.served_at = now;
        self.opened_count = 0;
    }

    /// A link of this term has ended. One that has lasted was not refused.
    fn end(&mut self, term: u64, bookmark: &Bookmark, has_lasted: bool) {
        let place = (term, bookmark.offset);
        let is_fruitless = self.ended_at == place && bookmark.has_sent_more() && !has_lasted;
        self.fruitless_count = if is_fruitless { self.fruitless_count + 1 } else { 0 };
        self.ended_at = place;
    }
}

/// Why the connection of a client ends.
enum End {
    /// The client or the node has ended it, as they would without a proxy.
    Ordinary,
    /// The proxy ends it.
    Failed(Cause, String),
    /// The leader has answered a new client with this error, as it would without a proxy.
    Rejected(String),
}

/// Why a link is not used any more.
enum Detach {
    /// Another link may go on.
    Lost(LinkError),
    End(End),
}

impl From<io::Error> for Detach {
    fn from(error: io::Error) -> Detach {
        Detach::Lost(error.into())
    }
}

impl From<LinkError> for Detach {
    fn from(error: LinkError) -> Detach {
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

/// What a frame means if it ends its link, whether or not that is attached yet.
fn ended_by_node(frame: &ToProxy<'_>) -> Option<Detach> {
    match frame {
        ToProxy::Move => Some(io::Error::other("the node cannot serve it now").into()),
        ToProxy::Close(reason) => Some(closed_by_node(reason)),
        _ => None,
    }
}

fn new_hello(proxy: &Proxy, is_remote: bool) -> ClientHello {
    let id = getrandom::u64().expect("the system has random numbers");
    let serves_shards = proxy.options.serves_shards;
    ClientHello { id, attempt: 0, is_remote, resumes: false, serves_shards }
}

impl<'a> Relay<'a> {
    pub(crate) fn new(proxy: &'a Proxy, client: Box<dyn Stream>, arrival: &Arrival) -> Self {
        Relay {
            proxy,
            leaders: proxy.leaders.subscribe(),
            route: Route { shard: arrival.shard, cluster: None },
            ports_host: arrival.ports_host,
            client: Downstream::new(&proxy.budget, client),
            hello: new_hello(proxy, arrival.is_remote),
            bookmark: Bookmark::new(),
            trust_time: TRUST_TIME.saturating_sub(arrival.waited_max),
            attempts: Attempts { served_at: Instant::now(), opened_count: 0, ended_at: (0, 0), fruitless_count: 0 },
        }
    }

    pub(crate) async fn run(mut self, address: &str) -> Option<Closing> {
        let closing = match self.serve().await {
            End::Ordinary => None,
            End::Rejected(reply) => {
                self.proxy.metrics.refused_clients.fetch_add(1, Relaxed);
                self.client.put_error(&reply);
                None
            }
            End::Failed(cause, reason) => {
                let closing = self.proxy.report_closing(address, cause, reason);
                // An orderly close would wait for the client to read its output.
                if cause == Cause::SlowClient {
                    return Some(closing);
                }

                // No node has got its requests, so an error cannot be mistaken for an outcome.
                if !self.bookmark.has_token() {
                    let code = if cause == Cause::NoLeader { "CLUSTERDOWN" } else { "ERR" };
                    self.client.put_error(&format!("{code} kv-node proxy: {}", closing.reason));
                }
                Some(closing)
            }
        };

        // The client may be gone; ignore the error.
        let _ = self.client.close().await;
        closing
    }

    async fn serve(&mut self) -> End {
        loop {
            let detach = match self.attach().await {
                Ok(attached) => {
                    let leader = attached.leader.clone();
                    let began = Instant::now();
                    let detach = self.pump(attached).await;
                    let has_lasted = began.elapsed() >= self.proxy.options.pause_max;
                    self.attempts.end(leader.term, &self.bookmark, has_lasted);
                    // A token means nothing to another shard, or to a restored cluster.
                    if self.bookmark.has_token() {
                        self.route.cluster = Some(leader.cluster);
                    }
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
            } else if self.attempts.served_at.elapsed() >= self.proxy.options.pause_max {
                return failed(Cause::NoLeader, "no leader has served it within --max-pause");
            } else if self.attempts.fruitless_count > FRUITLESS_COUNT_MAX {
                return failed(Cause::Refused, "the leader keeps refusing one of its requests");
            }
        }
    }

    fn is_resumable(&self) -> bool {
        self.bookmark.is_resumable && self.client.has_input_from(self.bookmark.offset)
    }

    /// Whether the client has left, and its input must not be sent on a new link.
    fn has_client_given_up(&self) -> bool {
        let is_trusted = !self.bookmark.has_token() && self.attempts.served_at.elapsed() < self.trust_time;
        self.client.has_ended && !is_trusted || self.proxy.stopping.is_cancelled()
    }

    fn drop_input(&mut self) -> End {
        self.client.rewind();
        if self.client.unsent_bytes() == 0 {
            return End::Ordinary;
        }
        End::Failed(
            Cause::Abandoned,
            "it left, or the proxy stopped, while its requests waited for a leader".to_owned(),
        )
    }

    /// Opens the next link. The client is served meanwhile, so that it shows if it leaves.
    async fn attach(&mut self) -> Result<Attached, Detach> {
        assert!(self.is_resumable(), "a resume would repeat or lose requests or replies");
        assert_eq!(self.client.output.held_bytes(), 0, "the client would get a part of a frame twice");

        self.hello.attempt += 1;
        self.hello.resumes = self.bookmark.has_token();
        let pause = self.attempts.begin();
        let deadline = self.attempts.served_at + self.proxy.options.pause_max;

        let trust_time = if self.hello.resumes { Duration::ZERO } else { self.trust_time };
        let Relay { proxy, leaders, route, client, hello, bookmark, .. } = self;
        let opened = tokio::select! {
            biased;
            ended = wait_for_end(client, trust_time) => ended.map(|()| None).map_err(client_is_gone),
            () = proxy.stopping.cancelled() => Ok(None),
            opened = open_link(proxy, leaders, route, *hello, bookmark, pause, deadline) => opened.map(Some),
        };

        match opened? {
            // The client may have left while the link was being opened.
            Some((link, leader)) if !self.has_client_given_up() => {
                self.client.rewind();
                assert_eq!(self.client.sent_until(), self.bookmark.offset, "the node would read from a wrong offset");
                self.proxy.metrics.resumes.fetch_add(self.hello.resumes.into(), Relaxed);
                Ok(Attached::new(link, leader, self.proxy))
            }
            _ => Err(Detach::End(self.drop_input())),
        }
    }
}

/// Serves a client without a link, and returns `trust_time` after it has left.
async fn wait_for_end(client: &mut Downstream<'_>, trust_time: Duration) -> io::Result<()> {
    poll_fn(|context| {
        let _ = client.poll_send(context)?;
        while client.poll_receive(context)?.is_ready() {
            client.count(0);
        }
        client.count(0);
        if client.has_ended { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
    })
    .await?;

    if !trust_time.is_zero() {
        tokio::time::sleep(trust_time).await;
    }
    Ok(())
}
