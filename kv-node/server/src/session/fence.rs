//! What a refusal means for the requests that the client has sent behind it.
//!
//! | reply | requests behind it |
//! |---|---|
//! | `CLUSTERDOWN`, `LOADING`, `TRYAGAIN` | writes are refused too |
//! | `CLUSTERDOWN`, `UNKNOWN`, if the node disconnects | do not run: the connection closes first |
//! | none, because a wait was cut short | the same |
//!
//! Clients send a whole pipeline again after an error of the first row, so none of it may be
//! written.

use kv_node_resp::Frame;

use super::outbox::Reply;
use crate::options::NodeOptions;
use crate::replication::errors::WAIT_CUT_SHORT;
use crate::spec::{Flags, Group, Request, Spec};

const NOTHING_DONE: &str = "; nothing was ";

#[derive(Default)]
pub(super) struct Fence {
    /// The first place at which writes are refused, and their reply.
    refusal: Option<(usize, Frame)>,
    /// The first place that gets no reply.
    pub(super) closes_at: Option<usize>,
}

impl Fence {
    /// For a batch that continues a pipeline with this refusal, if any.
    pub(super) fn new(refusal: Option<Frame>) -> Fence {
        Fence { refusal: refusal.map(|refusal| (0, refusal)), closes_at: None }
    }

    pub(super) fn is_open(&self) -> bool {
        self.refusal.is_none() && self.closes_at.is_none()
    }

    /// The reply to the writes in the rest of the pipeline, if they are refused.
    pub(super) fn take_refusal(&mut self) -> Option<Frame> {
        self.refusal.take().map(|(_, refusal)| refusal)
    }

    /// The request at `slot` has this reply.
    pub(super) fn see(&mut self, options: &NodeOptions, slot: usize, request: Request<'_>, reply: &Reply) {
        let (Some(code), Some(command)) = (reply.frame.error_code(), request.command) else { return };
        let text = text_of(&reply.frame);
        // A script can return any error, also after it has written.
        let is_of_node = text.contains(NOTHING_DONE) || text.starts_with("UNKNOWN not acknowledged");
        if command.group == Group::Scripting && reply.command.is_some() && !is_of_node {
            return;
        }
        let is_unavailable = matches!(code, b"CLUSTERDOWN" | b"UNKNOWN") && uses_data(command);
        if text == WAIT_CUT_SHORT || is_unavailable && options.disconnects_when_unavailable {
            self.close_at(slot);
        } else if matches!(code, b"CLUSTERDOWN" | b"LOADING" | b"TRYAGAIN")
            && self.refusal.as_ref().is_none_or(|(first, _)| slot < *first)
        {
            let reason = text.split(NOTHING_DONE).next().unwrap_or_default();
            self.refusal = Some((slot + 1, Frame::error(format!("{reason}{NOTHING_DONE}written"))));
        }
    }

    pub(super) fn close_at(&mut self, slot: usize) {
        self.closes_at = Some(self.closes_at.map_or(slot, |first| first.min(slot)));
    }

    /// The reply to the request at `slot`, if it must not run.
    pub(super) fn refusal_of(&self, slot: usize, may_write: bool) -> Option<Frame> {
        if self.closes_at.is_some_and(|first| slot >= first) {
            return Some(Frame::Null);
        }
        self.refusal.as_ref().filter(|(first, _)| may_write && slot >= *first).map(|(_, refusal)| refusal.clone())
    }
}

/// Whether a command is on keys or messages, and not about the node or the connection.
pub(super) fn uses_data(command: &Spec) -> bool {
    command.flags.intersects(Flags::WRITE | Flags::READONLY)
        || command.may_write()
        || matches!(command.group, Group::Scripting | Group::Transactions)
}

fn text_of(error: &Frame) -> String {
    match error {
        Frame::Error(text) => text.to_string(),
        Frame::Encoded(reply) => String::from_utf8_lossy(reply[1..].trim_ascii_end()).into_owned(),
        _ => String::new(),
    }
}
