//! The input of a link: takes the client's bytes and the proxy's acknowledgments out of its frames.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use kv_node_proxy::frame::{INPUT_BYTES_MAX, Ports, ToNode};
use tokio::io::AsyncRead;

use super::window::Window;
use crate::clients::connections::Connection;
use crate::clients::tickets::ParkingTicket;
use crate::node::client::Client;
use crate::proxy::attachment::Attachment;
use crate::proxy::attachment::loans::Loan;
use crate::session::reading::{poll_append, release_if_empty};

/// Most bytes of the body of a frame.
const FRAME_BYTES_MAX: usize = INPUT_BYTES_MAX + size_of::<u64>();
/// Most bytes of one read.
const READ_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Frames {
    connection: Arc<Connection>,
    attachment: Arc<Attachment>,
    received: BytesMut,
    /// The place in the client's input up to which requests have been decoded.
    pub(crate) offset: u64,
    window: Window,
    /// How many output frames the proxy has.
    acknowledged_count: u64,
    /// Whether the client's input has ended. The proxy will not resume it then.
    has_ended: bool,
    /// The tickets of pops, each with the number of frames that have its reply.
    tickets: Vec<(ParkingTicket, u64)>,
}

impl Frames {
    pub(crate) fn new(client: &Client, attachment: Arc<Attachment>, offset: u64) -> Frames {
        let window = Window::new(offset, Loan::new(&client.node.buffers.loans));
        attachment.input_limit.store(window.limit(), Relaxed);
        Frames {
            connection: Arc::clone(&client.connection),
            attachment,
            received: BytesMut::new(),
            offset,
            window,
            acknowledged_count: 0,
            has_ended: false,
            tickets: Vec::new(),
        }
    }

    /// The session has decoded all whole requests that have arrived, and has room for so many bytes
    /// of the next argument.
    pub(crate) fn ask_for_more(&mut self, awaited_bytes: usize) {
        self.change_window(|window| window.advance(awaited_bytes as u64));
    }

    pub(super) fn window(&self) -> &Window {
        &self.window
    }

    /// The next output frame has the new limit.
    pub(super) fn change_window<T>(&mut self, change: impl FnOnce(&mut Window) -> T) -> T {
        let result = change(&mut self.window);
        self.attachment.input_limit.store(self.window.limit(), Relaxed);
        result
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether no resumed link can lack the first so many output frames.
    pub(crate) fn has_acknowledged(&self, count: u64) -> bool {
        self.acknowledged_count >= count || self.has_ended
    }

    /// Whether a ticket waits for an acknowledgment.
    pub(crate) fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }

    /// Confirms a ticket once the proxy has so many output frames.
    pub(crate) fn confirm_at(&mut self, ticket: ParkingTicket, count: u64) {
        self.tickets.push((ticket, count));
    }

    /// Waits for more of the link, and appends the client's bytes in it to `input`. The end of the
    /// link is not that of the client: it ends the session at once, and the proxy resumes it.
    pub(crate) fn poll_receive(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        input: &mut BytesMut,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let read = ready!(poll_append::<READ_BYTES_MAX>(stream, &mut self.received, READ_BYTES_MAX, context));
        if read.is_ok_and(|bytes| bytes > 0) && self.take_frames(input) {
            return Poll::Ready(());
        }
        self.connection.move_at_once();
        Poll::Pending
    }

    /// Returns whether the frames are valid.
    fn take_frames(&mut self, input: &mut BytesMut) -> bool {
        let before = input.len();
        while !self.has_ended {
            let length = match ToNode::decode(&self.received, FRAME_BYTES_MAX) {
                Ok(None) => break,
                Ok(Some((ToNode::Input { acknowledged, bytes }, length))) => {
                    input.extend_from_slice(bytes);
                    self.acknowledged_count = acknowledged;
                    length
                }
                Ok(Some((ToNode::End { silence_ms }, length))) => {
                    self.attachment.departure.note_close(Duration::from_millis(silence_ms));
                    self.attachment.allowance.lock().note_close();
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

        release_if_empty(&mut self.received);

        for (ticket, _) in self.tickets.extract_if(.., |(_, count)| *count <= self.acknowledged_count) {
            ticket.confirm();
        }
        self.attachment.allowance.lock().note_acknowledgment(self.acknowledged_count);
        self.window.note_received((input.len() - before) as u64, self.acknowledged_count)
    }
}
