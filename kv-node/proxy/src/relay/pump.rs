//! Moves the bytes of a client over one link, and checks that link's timeouts.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::output::{Arrivals, Flow};
use super::{Detach, Relay, client_is_gone};
use crate::discovery::{Leader, Leadership};
use crate::frame::{INPUT_BYTES_MAX, Ports, ToNode};
use crate::link::Link;
use crate::queue::BLOCK_BYTES;
use crate::{Proxy, ShardPorts};

/// How often the timeouts of a link are checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A former leader that is silent for this long will not finish a request that cannot be resumed.
const SILENCE_MAX: Duration = Duration::from_secs(3);

const _: () = assert!(BLOCK_BYTES <= INPUT_BYTES_MAX, "a block of input becomes one frame");

/// The state of an attached link.
pub(super) struct Attached {
    pub(super) link: Link,
    pub(super) leader: Leader,
    pub(super) arrivals: Arrivals,
    congestion: Congestion,
    sending: Sending,
    /// Whether there is a later leader.
    is_deposed: bool,
    /// It has changed if the node lacks the present ports.
    ports: watch::Receiver<ShardPorts>,
}

/// Whether the client's input was full at the last looks, and the bookmark's offset then.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Congestion {
    Clear,
    /// It was full at the last look. An answer may still make room.
    Full(u64),
    /// It was full at two looks, and nothing was answered between them.
    Stuck(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Open,
    /// The last frame is queued.
    Ending,
    Closed,
}

impl Attached {
    pub(super) fn new(link: Link, leader: Leader, proxy: &Proxy) -> Attached {
        let mut ports = proxy.ports.subscribe();
        ports.mark_changed();
        Attached {
            link,
            leader,
            arrivals: Arrivals::default(),
            congestion: Congestion::Clear,
            sending: Sending::Open,
            is_deposed: false,
            ports,
        }
    }

    /// Queues the ports of the shards, unless the node has them.
    fn put_ports(&mut self, host: IpAddr) {
        if self.leader.takes_ports && self.ports.has_changed().expect("the proxy has the sender") {
            let by_shard = self.ports.borrow_and_update().clone();
            self.link.put(ToNode::Ports(&Ports { host, by_shard }.encode()));
        }
    }
}

impl Relay<'_> {
    /// Moves bytes in both directions until the link or the connection ends.
    pub(super) async fn pump(&mut self, mut attached: Attached) -> Detach {
        let mut leaders = self.leaders.clone();
        let leader = attached.leader.clone();
        let shard = self.route.shard;
        let mut deposed = pin!(leaders.wait_for(|now| now.replace(&leader, shard)));
        let mut stopping = pin!(self.proxy.stopping.cancelled());
        let mut looks = interval_at(Instant::now() + LOOK_INTERVAL, LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let pumping = poll_fn(|context| -> Poll<Result<Infallible, Detach>> {
            // A future that has completed must not be polled again.
            attached.is_deposed = attached.is_deposed || deposed.as_mut().poll(context).is_ready();
            self.client.has_ended = self.client.has_ended || stopping.as_mut().poll(context).is_ready();
            self.step_until_idle(&mut attached, context)?;

            // A client that cannot resume stays, because the former leader may still answer it.
            if attached.is_deposed && self.is_resumable() {
                return Poll::Ready(Err(io::Error::other("there is a later leader").into()));
            }
            while looks.poll_tick(context).is_ready() {
                self.check_timeouts(&mut attached)?;
                self.client.shrink();
                attached.link.shrink();
                self.step_until_idle(&mut attached, context)?;
            }
            Poll::Pending
        });
        let Err(detach) = pumping.await;

        // The token of a frame that is not whole was not kept, so the next link sends it again.
        self.client.output.drop_held();
        self.client.count(0);
        detach
    }

    fn step_until_idle(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Result<(), Detach> {
        loop {
            let may_go_on = self.step(attached, context)?;
            self.client.count(attached.link.memory_bytes());
            if !may_go_on {
                return Ok(());
            }
        }
    }

    /// Does all that is possible without waiting. Returns whether more may be possible.
    fn step(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Result<bool, Detach> {
        self.pass_output(attached, context)?;
        match self.flow(attached) {
            Flow::Full => {
                self.client.skip_input();
                return Ok(false);
            }
            Flow::Open if attached.link.poll_receive(context)?.is_ready() => return Ok(true),
            Flow::Open | Flow::Paused => {}
        }

        // A request that is too large to keep must still go through.
        let is_stuck = attached.congestion == Congestion::Stuck(self.bookmark.offset);
        if is_stuck && self.client.is_input_full() && self.client.unsent_bytes() == 0 {
            self.client.drop_until(self.client.sent_until());
        }
        // The input of a paused client is read on, because it may read only once it has sent all.
        let wants_input = self.client.unsent_bytes() < BLOCK_BYTES || self.flow(attached) == Flow::Paused;
        let has_received = wants_input && self.client.poll_receive(context).map_err(client_is_gone)?.is_ready();
        // After an error, the frames that the node has sent before it can still be read.
        let has_sent = matches!(self.poll_send_frame(attached, context), Poll::Ready(Ok(true)));
        Ok(has_received || has_sent)
    }

    /// Sends the next frame, if there is one. Returns whether there was.
    fn poll_send_frame(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        ready!(attached.link.poll_send(context))?;

        let Arrivals { frames_count, must_acknowledge, input_limit, .. } = attached.arrivals;
        let has_input = self.client.unsent_bytes() > 0;
        match attached.sending {
            // A link without a token may be a late attach, which must execute nothing.
            Sending::Open if frames_count == 0 => return Poll::Ready(Ok(false)),
            Sending::Open if has_input && self.client.sent_until() < input_limit || must_acknowledge => {
                if let Some(host) = self.ports_host {
                    attached.put_ports(host);
                }
                let bytes = self.client.take_unsent(input_limit);
                attached.link.put(ToNode::Input { acknowledged: attached.arrivals.acknowledge(), bytes });
                self.bookmark.sent_until = self.bookmark.sent_until.max(self.client.sent_until());
            }
            Sending::Open if self.client.has_ended && !has_input => {
                let silence_ms = self.client.closed_after.unwrap_or_default().as_millis() as u64;
                attached.link.put(ToNode::End { silence_ms });
                attached.sending = Sending::Ending;
            }
            Sending::Ending => {
                assert!(!has_input, "requests behind the end would be lost");
                ready!(attached.link.poll_shutdown(context))?;
                attached.sending = Sending::Closed;
            }
            Sending::Open | Sending::Closed => return Poll::Ready(Ok(false)),
        }
        attached.link.poll_send(context).map_ok(|()| true)
    }

    fn check_timeouts(&mut self, attached: &mut Attached) -> Result<(), Detach> {
        let offset = self.bookmark.offset;
        let is_full = self.client.is_input_full() || !self.client.has_input_from(offset);
        attached.congestion = match attached.congestion {
            _ if !is_full => Congestion::Clear,
            Congestion::Full(before) | Congestion::Stuck(before) if before == offset => Congestion::Stuck(offset),
            _ => Congestion::Full(offset),
        };

        let now = Instant::now();
        self.check_reading(attached, now)?;
        // The silence of a link means nothing if it is not read, or if its leader is well: the link
        // may be dormant.
        let has_leader = matches!(self.leaders.borrow().of(&attached.leader.cluster), Leadership::Known(_));
        if self.flow(attached) != Flow::Open || has_leader && !attached.is_deposed {
            self.attempts.served_at = now;
        }

        // A leader that still answers discovery may just be busy with a long request.
        let silence = now - self.attempts.served_at;
        if attached.is_deposed && silence > SILENCE_MAX || silence > self.proxy.options.pause_max && !has_leader {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the node is silent").into());
        }
        Ok(())
    }
}
