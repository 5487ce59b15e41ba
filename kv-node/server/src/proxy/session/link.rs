//! The output of a link: keeps the token up to date, and puts it in front of the replies.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use kv_node_proxy::frame::{MessageLimit, Output, ToProxy};
use kv_node_resp::{Frame, Protocol};
use kv_store::{Index, Space};
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::place::Place;
use super::state::{self, Sent};
use super::token::Token;
use crate::clients::connections::Connection;
use crate::clients::mailbox::Mailbox;
use crate::clients::shard_positions::ShardPositions;
use crate::command::spec::{Flags, Handling, Request, Resuming};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options;
use crate::planted::{self, Mistake};
use crate::proxy::attachment::{Attachment, Ending, WaitingRequest};
use crate::proxy::batch::Replay;
use crate::session::input::Received;
use crate::session::invariants::invariant;
use crate::session::outbox::{Outbox, Reply};

/// An idle or blocked client gets a new token this often, so that its floor and position stay
/// recent, until its link is dormant.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A link becomes dormant after so many refreshes without a request.
const DORMANT_AFTER_COUNT: u8 = 5;
/// A dormant link still gets a frame this often. Only that shows whether its proxy is gone, and
/// keeps firewalls from dropping it.
const DORMANT_INTERVAL: Duration = Duration::from_secs(30);
/// About the most bytes of letters in one frame.
const LETTERS_BYTES: usize = 128 << 10;

/// What follows an output frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Following {
    Replies,
    /// Replies or nothing, and the proxy has to acknowledge the frame at once. The ticket of a pop
    /// waits for that, a change of the window, or the end of a grant.
    Awaited,
    Letters,
}

pub(crate) struct Link {
    node: Arc<Node>,
    connection: Arc<Connection>,
    attachment: Arc<Attachment>,
    place: Place,
    resumability: Resumability,
    listening: Listening,
    items: Sent,
    flow: Flow,
    refreshes: Refreshes,
}

/// Whether another leader could go on from the next frame.
struct Resumability {
    is_resumable: bool,
    /// Whether the open transaction has a request whose effects the next leader could not repeat.
    is_transaction_unresumable: bool,
    /// Whether the present batch may change settings of the connection.
    has_settings: bool,
}

/// Whose messages the client gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listening {
    No,
    OwnShard,
    AllShards,
}

/// What the frames so far have told the proxy.
#[derive(Default)]
struct Flow {
    input_limit: u64,
    message_limit: MessageLimit,
    /// How many frames have been put, and how many of them a write must wait for.
    frames_count: u64,
    awaited_count: u64,
}

struct Refreshes {
    ticks: Interval,
    /// How many were due since the last batch has begun.
    due_count: u8,
}

impl Resumability {
    /// Returns whether the client stops being resumable with a batch that begins in this way.
    fn begin_batch(&mut self, resuming: Resuming, is_queued: bool) -> bool {
        let has_settings = matches!(resuming, Resuming::Setting | Resuming::Never);
        self.has_settings = has_settings || self.is_transaction_unresumable;
        self.is_transaction_unresumable |= has_settings && is_queued;

        let is_unresumable = resuming == Resuming::Never || self.is_transaction_unresumable;
        is_unresumable && mem::take(&mut self.is_resumable)
    }

    /// Returns whether the batch may have changed settings.
    fn end_batch(&mut self, client: &Client) -> bool {
        self.is_transaction_unresumable &= client.transaction.is_some();
        self.is_resumable = !self.is_transaction_unresumable && state::is_complete(client);
        mem::take(&mut self.has_settings)
    }
}

impl Flow {
    /// Holds back all writes until the proxy has acknowledged the next frame.
    fn await_next_frame(&mut self) {
        self.awaited_count = self.frames_count + 1;
    }
}

impl Link {
    /// A link that begins with this token, at this offset of the input.
    pub(super) fn new(
        client: &mut Client,
        attachment: Arc<Attachment>,
        token: Token,
        offset: u64,
        holds_floor: bool,
    ) -> Link {
        let mut ticks = interval_at(Instant::now() + REFRESH_INTERVAL, REFRESH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        attachment.go_to(token.first);
        let mut items = Sent::new();
        items.set_shard_positions(attachment.intake().resumed_at().cloned().unwrap_or_default());

        let mut link = Link {
            node: Arc::clone(&client.node),
            connection: Arc::clone(&client.connection),
            attachment,
            place: Place::new(token, offset, holds_floor && !planted::is(Mistake::FloorPassesReceipt)),
            resumability: Resumability { is_resumable: true, is_transaction_unresumable: false, has_settings: true },
            listening: Listening::No,
            items,
            flow: Flow::default(),
            refreshes: Refreshes { ticks, due_count: 0 },
        };
        link.store_state(client);
        // The earlier leader may be about to lose the messages since the position of its token.
        link.renew_position();
        link
    }

    pub(crate) fn attachment(&self) -> &Arc<Attachment> {
        &self.attachment
    }

    pub(crate) fn offset(&self) -> u64 {
        self.place.offset()
    }

    pub(super) fn sent_limit(&self) -> u64 {
        self.flow.input_limit
    }

    pub(crate) fn is_resumable(&self) -> bool {
        self.resumability.is_resumable
    }

    pub(crate) fn is_batch_slow(&self) -> bool {
        self.refreshes.due_count > 0
    }

    /// The number of frames that have been put.
    pub(crate) fn frames_count(&self) -> u64 {
        self.flow.frames_count
    }

    /// The number of frames that the proxy must have before the next write.
    pub(crate) fn awaited_count(&self) -> u64 {
        let Flow { frames_count, awaited_count, .. } = self.flow;
        invariant(awaited_count <= frames_count, "a write would wait for a frame that was not sent");
        if planted::is(Mistake::WriteBeforeAcknowledgment) { 0 } else { awaited_count }
    }

    /// Prepares a batch. Returns whether it has to wait until the proxy has the earlier replies.
    pub(crate) fn begin_batch(
        &mut self,
        received: &Received,
        client: &Client,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    ) -> io::Result<bool> {
        let Some(first) = received.requests.first().map(|request| request.get()) else { return Ok(false) };
        let was_dormant = mem::take(&mut self.place.token.is_dormant);
        if was_dormant {
            self.raise_floor();
            self.refreshes.ticks.reset();
        }
        self.place.holds_floor = true;
        self.refreshes.due_count = 0;
        let resuming = match Resuming::of(first) {
            Resuming::Common if self.node.is_divided() => Resuming::Never,
            resuming => resuming,
        };
        let is_queued = client.transaction.is_some() && !first.has_handling(Handling::AT_ONCE);

        // The proxy must know that it cannot resume the client before the request has any effect.
        if self.resumability.begin_batch(resuming, is_queued) {
            self.flow.await_next_frame();
            self.put(outbox, [], Following::Replies)?;
            return Ok(true);
        }

        // Clients count on a subscription as soon as they have sent it, so neither it nor what they
        // usually send before it may wait.
        let only_reads =
            |request: Request<'_>| request.has_flag(Flags::READONLY) || request.has_handling(Handling::CHANGES_NOTHING);
        let may_write =
            resuming != Resuming::Setting && !received.requests.iter().all(|request| only_reads(request.get()));
        // A dormant token lets the next leader skip the search for executed writes.
        if may_write && was_dormant && !planted::is(Mistake::WriteOnDormantToken) {
            self.flow.await_next_frame();
            self.put(outbox, [], Following::Replies)?;
        }
        Ok(may_write)
    }

    /// The next frame has the replies to so many requests of the batch, and not to all. The other
    /// arguments are those of the [token](Token) behind them.
    pub(crate) fn answer_part(&mut self, count: usize, database: Space, is_refused: bool) {
        let answered = self.attachment.first_request() + count as u64;
        // A replay passes requests that an earlier link has answered.
        if answered > self.place.token.answered {
            self.place.answer_until(answered, database, is_refused);
        }
        self.flow.await_next_frame();
    }

    /// The next frame has the last replies of the batch.
    pub(crate) fn answer_all(&mut self, received: &Received, client: &mut Client, replay: &Replay) {
        let count = received.requests.len();
        invariant(received.ends.len() >= count, "a request would have no offset");
        let first = self.attachment.first_request();
        let next = first + count as u64;
        let batch_offset = self.place.batch_offset();
        let offset_of = |position: usize| position.checked_sub(1).map_or(batch_offset, |last| received.ends[last]);

        // An open transaction is replayed from its `MULTI`, which an earlier batch may have had.
        let restart = if client.transaction.is_some() { replay.opened_at() } else { Some(count) };
        if let Some(position) = restart {
            self.place.begin_at(first + position as u64, offset_of(position));
        }
        if next >= self.place.token.answered {
            let is_refused = client.transaction.as_ref().is_some_and(|open| open.is_refused);
            self.place.answer_until(next, client.database, is_refused);
        }
        self.place.end_batch_at(offset_of(count));
        self.place.has_stream_ids = false;
        self.place.holds_floor = replay.has_replies() && !planted::is(Mistake::FloorPassesReceipt);

        self.attachment.go_to(next);
        *self.attachment.wait() = WaitingRequest::default();
        self.flow.await_next_frame();
        self.store_state(client);
    }

    /// The next frame has the reply to a request that was too large, and ends at this offset.
    pub(crate) fn answer_oversized(&mut self, end_offset: u64, client: &mut Client) {
        self.place.end_batch_at(end_offset);
        self.flow.await_next_frame();
        match client.transaction {
            Some(_) => self.resumability.is_transaction_unresumable = true,
            // Such a request has no number.
            None => self.place.begin_at(self.place.token.first, end_offset),
        }
        self.store_state(client);
    }

    /// No link can go on from the next frames, until a batch has ended.
    pub(crate) fn forbid_resuming(&mut self) {
        self.resumability.is_resumable = false;
    }

    fn store_state(&mut self, client: &mut Client) {
        let has_settings = self.resumability.end_batch(client);
        self.listening = match &client.subscriptions {
            subscriptions if subscriptions.is_empty() => Listening::No,
            subscriptions if subscriptions.span_shards() => Listening::AllShards,
            _ => Listening::OwnShard,
        };
        if self.listening != Listening::AllShards {
            self.items.set_shard_positions(ShardPositions::new());
        }
        self.place.token.is_logged_in = !client.needs_auth;
        self.items.update(client, &self.attachment, has_settings);
        if !self.place.holds_floor {
            self.raise_floor();
        }
    }

    /// Call this after letters were taken. The proxy forgets a shard channel whose slot has left
    /// only together with the letter that tells its client so.
    pub(crate) fn store_lost_channels(&mut self, client: &mut Client) {
        if client.subscriptions.has_lost_channels() && !self.connection.mailbox.has_undelivered() {
            self.items.forget_lost_channels(client);
        }
    }

    fn raise_floor(&mut self) {
        self.place.token.floor = self.node.backend.replica().map_or(Index::ZERO, |replica| replica.summary().applied);
    }

    /// Moves a subscriber past the entries that had no message for it.
    fn renew_position(&mut self) {
        if self.listening != Listening::No {
            self.node.pubsub.catch_up_with_messages();
            self.move_positions_after(|_| {});
        }
    }

    /// Calls `take`. Returns whether no letters are left then, so that the positions have moved.
    fn move_positions_after(&mut self, take: impl FnOnce(&Mailbox)) -> bool {
        let take = || take(&self.connection.mailbox);
        let positions =
            self.node.pubsub.positions_after(&self.connection, self.listening == Listening::AllShards, take);
        let Some((position, shard_positions)) = positions else { return false };
        self.place.token.position = position;
        self.items.set_shard_positions(shard_positions);
        true
    }

    /// Takes the letters for the next frame, and whether they are all.
    pub(crate) fn take_letters(&mut self, protocol: Protocol) -> (Vec<Frame>, bool) {
        let mut letters = Vec::new();
        let are_all = self.move_positions_after(|mailbox| letters.extend(mailbox.take(protocol)));
        (letters, are_all)
    }

    /// Like [`take_letters`](Link::take_letters), but only a part of many. A proxy can resume the
    /// client during a frame only if it has room for all of it.
    pub(crate) fn take_some_letters(&mut self, protocol: Protocol) -> Vec<Frame> {
        let Some(part) = self.connection.mailbox.take_part(protocol, LETTERS_BYTES) else {
            return self.take_letters(protocol).0;
        };
        self.place.token.position = part.index;
        self.items.raise_shard_positions(&part.shard_indexes);
        part.frames
    }

    /// Ready when a frame without replies is due.
    pub(super) fn poll_refresh(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.place.has_stream_ids && self.place.holds_floor && !self.attachment.wait().stream_ids.is_empty() {
            self.place.has_stream_ids = true;
            return Poll::Ready(());
        }
        let needs_token = &self.attachment.needs_token;
        if needs_token.load(Relaxed) && needs_token.swap(false, Relaxed) {
            return Poll::Ready(());
        }
        ready!(self.refreshes.ticks.poll_tick(context));
        self.refreshes.due_count = self.refreshes.due_count.saturating_add(1);
        Poll::Ready(())
    }

    /// Puts such a frame.
    pub(super) fn refresh(
        &mut self,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
        following: Following,
    ) -> io::Result<()> {
        // All attempts of a blocked request so far were empty.
        if !self.place.holds_floor || self.connection.is_blocked() {
            self.raise_floor();
            self.renew_position();
        }

        if self.may_be_dormant() {
            self.place.token.is_dormant = true;
            self.refreshes.ticks.reset_after(DORMANT_INTERVAL);
        }
        self.put(outbox, [], following)
    }

    /// Puts a frame without replies, which the proxy must have before the session goes on.
    pub(super) fn put_awaited(&mut self, outbox: &mut Outbox<impl AsyncWrite + Unpin>) -> io::Result<()> {
        self.flow.await_next_frame();
        self.put(outbox, [], Following::Awaited)
    }

    /// Whether the client is idle, and none of its positions has to stay recent.
    fn may_be_dormant(&self) -> bool {
        let has_positions = self.place.holds_floor || self.listening != Listening::No || self.place.is_in_transaction();
        self.refreshes.due_count >= DORMANT_AFTER_COUNT && !has_positions
    }

    /// Puts one frame with letters, which a proxy may keep within their limit.
    pub(crate) fn put_letters(
        &mut self,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
        letters: Vec<Reply>,
    ) -> io::Result<()> {
        let options::MessageLimit { hard_bytes, soft_bytes, soft_s } = *self.node.options.message_limit.read();
        let limit = MessageLimit { hard_bytes, soft_bytes, soft_s };
        if mem::replace(&mut self.flow.message_limit, limit) != limit {
            outbox.put([encoded(&ToProxy::MessageLimit(limit))]).inspect_err(|_| _ = self.connection.move_at_once())?;
        }
        self.put(outbox, letters, Following::Letters)
    }

    /// Puts one frame with the token and these replies.
    pub(crate) fn put(
        &mut self,
        outbox: &mut Outbox<impl AsyncWrite + Unpin>,
        replies: impl IntoIterator<Item = Reply>,
        following: Following,
    ) -> io::Result<()> {
        let WaitingRequest { since, stream_ids } = self.attachment.wait().clone();
        self.place.token.waited_ms = since.map(|since| since.elapsed().as_millis() as u64);
        self.place.token.stream_ids = stream_ids;
        let (offset, token) = self.place.encode();

        self.flow.input_limit = self.attachment.input_limit.load(Relaxed);
        let changes = self.items.take_changes();
        let head = ToProxy::Output(Output {
            following_bytes: 0,
            offset,
            limit: self.flow.input_limit,
            is_resumable: self.resumability.is_resumable,
            wants_acknowledgment: following == Following::Awaited,
            has_only_messages: following == Following::Letters,
            token,
            changes: &changes,
        });
        self.flow.frames_count += 1;
        let put = outbox.put_behind(|out| head.encode(out), replies, Output::set_following_bytes);
        put.inspect_err(|_| _ = self.connection.move_at_once())
    }

    /// Puts the last frames. If the client `moves`, the proxy is to resume it. The proxy may be
    /// gone, so errors are ignored.
    pub(crate) fn end(&mut self, outbox: &mut Outbox<impl AsyncWrite + Unpin>, moves: bool) {
        if moves {
            self.attachment.end_with(Ending::Move);
        }
        // The other nodes may have restarted since a subscriber's previous token, and cannot tell
        // what was published before that.
        if moves && self.listening != Listening::No {
            let _ = self.refresh(outbox, Following::Replies);
        }

        let reason = match self.attachment.ending() {
            Some(Ending::Move) => None,
            Some(Ending::Unsure(uncertainty)) => Some(uncertainty.reason()),
            None => Some(""),
        };
        let _ = outbox.put(reason.map(|reason| encoded(&ToProxy::Close(reason))));
    }
}

fn encoded(frame: &ToProxy<'_>) -> Reply {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    Reply::unasked(Frame::Encoded(bytes.freeze()), Protocol::Resp2)
}
