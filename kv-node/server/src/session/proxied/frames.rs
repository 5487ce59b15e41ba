//! The input of a link: takes the client's bytes and the proxy's acknowledgments out of its frames.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use kv_node_proxy::frame::{INPUT_BYTES_MAX, Ports, ToNode};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::clients::attachment::Attachment;
use crate::clients::connections::Connection;
use crate::clients::tickets::ParkingTicket;

/// Most bytes of the body of a frame.
const FRAME_BYTES_MAX: usize = INPUT_BYTES_MAX + size_of::<u64>();
/// The least room for one read. An empty buffer of more than the second size is released.
const READ_BYTES_MIN: usize = 2 << 10;
const KEPT_BYTES_MAX: usize = 256 << 10;
/// How much input a proxy may send beyond what the session has asked for. The session has to buffer
/// that much to get to an acknowledgment.
pub(super) const WINDOW_BYTES: u64 = 1 << 20;

pub(in crate::session) struct Frames {
    connection: Arc<Connection>,
    attachment: Arc<Attachment>,
    received: BytesMut,
    /// The place in the client's input up to which requests have been decoded.
    pub(in crate::session) offset: u64,
    /// The end of the input that has arrived.
    received_until: u64,
    /// How many output frames the proxy has.
    acknowledged_count: u64,
    /// Whether the client's input has ended. The proxy will not resume it then.
    has_ended: bool,
    /// The tickets of pops, each with the number of frames that have its reply.
    tickets: Vec<(ParkingTicket, u64)>,
}

impl Frames {
    pub(in crate::session) fn new(connection: Arc<Connection>, attachment: Arc<Attachment>, offset: u64) -> Frames {
        let frames = Frames {
            connection,
            attachment,
            received: BytesMut::new(),
            offset,
            received_until: offset,
            acknowledged_count: 0,
            has_ended: false,
            tickets: Vec::new(),
        };
        frames.ask_for_more();
        frames
    }

    /// The session has decoded all whole requests that have arrived.
    pub(in crate::session) fn ask_for_more(&self) {
        self.attachment.input_limit.store(self.received_until + WINDOW_BYTES, Relaxed);
    }

    pub(super) fn received_until(&self) -> u64 {
        self.received_until
    }

    pub(in crate::session) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether no resumed link can lack the first so many output frames.
    pub(in crate::session) fn has_acknowledged(&self, count: u64) -> bool {
        self.acknowledged_count >= count || self.has_ended
    }

    /// Releases the buffer, unless it has a part of a frame.
    pub(in crate::session) fn shrink(&mut self) {
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
    }

    /// Whether a ticket waits for an acknowledgment.
    pub(in crate::session) fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }

    /// Confirms a ticket once the proxy has so many output frames.
    pub(in crate::session) fn confirm_at(&mut self, ticket: ParkingTicket, count: u64) {
        self.tickets.push((ticket, count));
    }

    /// Waits for more of the link, and appends the client's bytes in it to `input`. The end of the
    /// link is not that of the client: it ends the session at once, and the proxy resumes it.
    pub(in crate::session) fn poll_receive(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        input: &mut BytesMut,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if self.received.is_empty() && self.received.try_reclaim(KEPT_BYTES_MAX) {
            self.received = BytesMut::new();
        }
        self.received.reserve(READ_BYTES_MIN);

        let read = ready!(pin!(stream.read_buf(&mut self.received)).poll(context));
        if read.is_ok_and(|bytes| bytes > 0) && self.take_frames(input) {
            return Poll::Ready(());
        }
        self.connection.move_at_once();
        Poll::Pending
    }

    /// Returns whether the frames are valid.
    fn take_frames(&mut self, input: &mut BytesMut) -> bool {
        while !self.has_ended {
            let length = match ToNode::decode(&self.received, FRAME_BYTES_MAX) {
                Ok(None) => break,
                Ok(Some((ToNode::Input { acknowledged, bytes }, length))) => {
                    self.received_until += bytes.len() as u64;
                    if self.received_until > self.attachment.input_limit.load(Relaxed) {
                        return false;
                    }
                    input.extend_from_slice(bytes);
                    self.acknowledged_count = acknowledged;
                    length
                }
                Ok(Some((ToNode::End { silence_ms }, length))) => {
                    self.attachment.departure.note_close(Duration::from_millis(silence_ms));
                    self.has_ended = true;
                    length
                }
                Ok(Some((ToNode::Ports(ports), length))) => {
                    let Some((known, ports)) = self.attachment.ports.as_ref().zip(Ports::decode(ports).ok()) else {
                        return false;
                    };
                    known.replace(ports);
                    length
                }
                _ => return false,
            };
            self.received.advance(length);
        }

        for (ticket, _) in self.tickets.extract_if(.., |(_, count)| *count <= self.acknowledged_count) {
            ticket.confirm();
        }
        true
    }
}
