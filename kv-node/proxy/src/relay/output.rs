//! Passes the frames of a link on to the client, within the limits of memory.
//!
//! The bytes behind an output frame take one of these ways:
//!
//! | they | and the client | so they are | and meanwhile the client can resume |
//! |---|---|---|---|
//! | have all arrived | | passed on | |
//! | fit into the buffers | | held until they have all arrived | yes |
//! | do not fit | has output to read | left in the link | yes |
//! | do not fit | has read all | streamed | no |
//!
//! The messages of a slow subscriber wait here if they can, and not on the leader. Its token then
//! stays recent, and the next leader need not have kept the messages of other channels since.

use std::mem;
use std::task::Context;
use std::time::Duration;

use tokio::time::Instant;

use super::pump::Attached;
use super::{Detach, End, Relay, client_is_gone, ended_by_node};
use crate::backlog::Content;
use crate::budget::SMALL_BYTES;
use crate::downstream::STANDSTILL_TIME_MAX;
use crate::frame::{Malformed, MessageLimit, Output, ToProxy};
use crate::link::FRAME_BYTES_MAX;
use crate::metrics::Cause;

/// What the output frames of a link have said so far.
#[derive(Default)]
pub(super) struct Arrivals {
    /// How many of them are whole.
    pub(super) frames_count: u64,
    /// Whether the node may be waiting for an acknowledgment.
    pub(super) must_acknowledge: bool,
    /// The node takes input up to this offset.
    pub(super) input_limit: u64,
    message_limit: MessageLimit,
    stage: Stage,
    while_full: Standstill,
    above_soft_limit: Standstill,
}

impl Arrivals {
    /// Returns the number of frames that the next input acknowledges.
    pub(super) fn acknowledge(&mut self) -> u64 {
        assert!(self.frames_count > 0, "a late attach would execute input");
        self.must_acknowledge = false;
        self.frames_count
    }
}

#[derive(Default)]
enum Stage {
    /// The link's next bytes are a frame.
    #[default]
    Between,
    /// The same, and that frame waits for room.
    Deferred(Content),
    /// The bytes behind this encoded frame are being held.
    Holding { frame: Vec<u8>, left_bytes: u64 },
    /// The token of a frame is kept, and its bytes are being passed on.
    Streaming { ending: Ending, left_bytes: u64 },
}

/// What is left to do when the client's output has all bytes of a frame.
#[derive(Clone, Copy)]
struct Ending {
    content: Content,
    is_resumable: bool,
    wants_acknowledgment: bool,
}

/// Whether the link is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Open,
    /// The client is behind. Further output waits on the node, which has limits for it.
    Paused,
    /// The client's replies exceed their limit, so its input is not read either.
    Full,
}

/// Since when a client has read nothing while a condition holds, and how much it had read by then.
#[derive(Default)]
struct Standstill(Option<(Instant, u64)>);

impl Standstill {
    fn has_lasted(&mut self, time: Duration, holds: bool, written_bytes: u64, now: Instant) -> bool {
        match self.0 {
            Some((since, then_bytes)) if holds && then_bytes == written_bytes => now - since > time,
            _ => {
                self.0 = holds.then_some((now, written_bytes));
                false
            }
        }
    }
}

fn content_of(output: &Output<'_>) -> Content {
    if output.has_only_messages { Content::Messages } else { Content::Replies }
}

fn slow_client(reason: &str) -> Detach {
    Detach::End(End::Failed(Cause::SlowClient, reason.to_owned()))
}

fn too_many_messages() -> Detach {
    slow_client("its unread messages exceed the leader's client-output-buffer-limit")
}

impl Relay<'_> {
    /// Takes the frames that have arrived, and sends the client as much as it accepts.
    pub(super) fn pass_output(&mut self, attached: &mut Attached, context: &mut Context<'_>) -> Result<(), Detach> {
        loop {
            while self.take_next(attached)? {}
            let is_sent = self.client.poll_send(context).map_err(client_is_gone)?.is_ready();
            // A frame is deferred only while the client has output to read.
            if !(is_sent && matches!(attached.arrivals.stage, Stage::Deferred(_))) {
                break;
            }
        }

        if self.has_messages_above(attached.arrivals.message_limit.hard_bytes) {
            return Err(too_many_messages());
        }
        Ok(())
    }

    /// A limit of 0 is none.
    fn has_messages_above(&self, limit_bytes: u64) -> bool {
        limit_bytes > 0 && self.client.output.bytes_of(Content::Messages) as u64 > limit_bytes
    }

    /// Takes a frame, or some bytes behind one. Returns whether there may be more to take.
    fn take_next(&mut self, attached: &mut Attached) -> Result<bool, Detach> {
        let Attached { link, arrivals, .. } = attached;
        let (Stage::Holding { left_bytes, .. } | Stage::Streaming { left_bytes, .. }) = &mut arrivals.stage else {
            return self.take_frame(attached);
        };
        let bytes = (*left_bytes).min(link.received().len() as u64) as usize;
        self.client.output.hold(&link.received()[..bytes]);
        link.take(bytes);
        *left_bytes -= bytes as u64;

        if *left_bytes > 0 {
            if let Stage::Streaming { ending, .. } = arrivals.stage {
                assert!(!self.bookmark.is_resumable, "a resume would skip the rest of this frame");
                self.client.output.release(ending.content);
            }
            return Ok(false);
        }
        let ending = match mem::take(&mut arrivals.stage) {
            Stage::Streaming { ending, .. } => ending,
            Stage::Holding { frame, .. } => match ToProxy::decode(&frame, FRAME_BYTES_MAX)? {
                Some((ToProxy::Output(output), _)) => self.keep_token(&output, arrivals)?,
                _ => unreachable!("it was decoded before"),
            },
            Stage::Between | Stage::Deferred(_) => unreachable!("it had bytes left"),
        };
        self.end_frame(ending, arrivals);
        Ok(true)
    }

    /// Takes the next frame, without the bytes behind it. Returns whether it could.
    fn take_frame(&mut self, attached: &mut Attached) -> Result<bool, Detach> {
        let Attached { link, arrivals, .. } = attached;
        let Some((frame, length)) = ToProxy::decode(link.received(), FRAME_BYTES_MAX)? else { return Ok(false) };
        let output = match frame {
            // A node that answers input which it has not got is malformed.
            ToProxy::Output(output) if output.offset <= self.client.sent_until() => output,
            ToProxy::MessageLimit(limit) => {
                arrivals.message_limit = limit;
                link.take(length);
                return Ok(true);
            }
            other => return Err(ended_by_node(&other).unwrap_or(Malformed.into())),
        };

        let left_bytes = output.following_bytes;
        let is_whole = (link.received().len() - length) as u64 >= left_bytes;
        if !is_whole && self.client.try_reserve(left_bytes, content_of(&output), link.memory_bytes() + length) {
            arrivals.stage = Stage::Holding { frame: link.received()[..length].to_vec(), left_bytes };
        } else if is_whole || self.client.output.is_empty() {
            arrivals.stage = Stage::Streaming { ending: self.keep_token(&output, arrivals)?, left_bytes };
        } else {
            arrivals.stage = Stage::Deferred(content_of(&output));
            return Ok(false);
        }
        link.take(length);
        Ok(true)
    }

    /// From now on the client cannot resume, until it has all bytes of this frame.
    fn keep_token(&mut self, output: &Output<'_>, arrivals: &mut Arrivals) -> Result<Ending, Malformed> {
        let now = Instant::now();
        self.bookmark.update(output, &self.proxy.values, now)?;
        self.bookmark.is_resumable = false;
        self.client.drop_until(output.offset);
        // The first frame comes with every attach, so it shows no progress.
        if arrivals.frames_count > 0 {
            self.attempts.note_answer(now);
        }

        arrivals.input_limit = output.limit;
        let Output { is_resumable, wants_acknowledgment, .. } = *output;
        Ok(Ending { content: content_of(output), is_resumable, wants_acknowledgment })
    }

    fn end_frame(&mut self, ending: Ending, arrivals: &mut Arrivals) {
        assert!(!self.bookmark.is_resumable, "the client would get a frame whose token was not kept");
        self.client.output.release(ending.content);
        self.bookmark.is_resumable = ending.is_resumable;
        arrivals.frames_count += 1;

        // The node runs no write until it knows of this frame. Later input tells it.
        let has_unanswered = self.bookmark.offset < self.client.sent_until();
        arrivals.must_acknowledge |= ending.wants_acknowledgment || has_unanswered;
    }

    pub(super) fn flow(&self, attached: &Attached) -> Flow {
        let client = &self.client;
        let awaits_reply = self.bookmark.offset < client.sent_until() || client.unsent_bytes() > 0;
        match attached.arrivals.stage {
            // Its memory is reserved.
            Stage::Holding { .. } => Flow::Open,
            _ if client.is_output_full(Content::Replies) => Flow::Full,
            Stage::Deferred(Content::Replies) if awaits_reply => Flow::Full,
            Stage::Deferred(_) => Flow::Paused,
            _ if client.is_output_full(Content::Messages) => Flow::Paused,
            // What follows is `KV.WATCH`, or the messages of a leader that does not mark them.
            _ if !awaits_reply && client.output.bytes_of(Content::Replies) > SMALL_BYTES => Flow::Paused,
            _ => Flow::Open,
        }
    }

    /// Ends the connection of a client that has read nothing for too long.
    pub(super) fn check_reading(&self, attached: &mut Attached, now: Instant) -> Result<(), Detach> {
        // A client that sends more before it reads would wait for ever.
        let flow = self.flow(attached);
        let is_full = flow == Flow::Full || flow == Flow::Paused && self.client.is_input_full();
        let written_bytes = self.client.output.written_bytes();
        let Arrivals { message_limit, while_full, above_soft_limit, .. } = &mut attached.arrivals;
        if while_full.has_lasted(STANDSTILL_TIME_MAX, is_full, written_bytes, now) {
            return Err(slow_client("it does not read its replies, which exceed the limit of the buffers"));
        }

        let is_high = self.has_messages_above(message_limit.soft_bytes);
        if above_soft_limit.has_lasted(Duration::from_secs(message_limit.soft_s), is_high, written_bytes, now) {
            return Err(too_many_messages());
        }
        Ok(())
    }
}
