//! What a refusal means for the requests that the client has sent behind it.
//!
//! | refusal | requests behind it |
//! |---|---|
//! | `CLUSTERDOWN`, `LOADING`, `TRYAGAIN` | writes are refused too |
//! | `CLUSTERDOWN`, `UNKNOWN`, if the node disconnects, and no write may have run | do not run: the connection closes first |
//! | the same, but a write of the pipeline may have run | writes are refused |
//! | none, because a wait was cut short | do not run: the connection closes first |
//! | any of these, `MOVED`, or `MISCONF` of one node, to a client that can resume | the same: its proxy sends them again |
//!
//! If the proxy has a port for each shard, its client gets `MOVED`, and the `TRYAGAIN` of a slot or
//! a search. Another leader would say the same, and the requests for other slots would wait
//! meanwhile.
//!
//! Clients send a whole pipeline again after an error of the first row, so none of it may be
//! written. They also do that after a lost connection, so a direct client is not disconnected once
//! a write of its pipeline may have run.

use kv_node_resp::{Code, Effect, Frame, Refusal};

use crate::command::spec::{Flags, Group, Request, Spec};
use crate::node::client::Client;

#[derive(Default)]
pub(crate) struct Fence {
    /// The first position at which writes are refused, and their reply.
    refusal: Option<(usize, Frame)>,
    /// The first position that gets no reply.
    pub(crate) closes_at: Option<usize>,
    /// Whether the client is behind a proxy that can resume it.
    is_resumable: bool,
    /// Whether a write of the pipeline may have run, as far as a refusal has made that matter.
    stays_open: bool,
}

const AFTER_UNKNOWN: Refusal =
    Refusal::new(Code::ClusterDown, "an earlier write of this pipeline was not acknowledged", Effect::NotWritten);

/// Whether a client that can resume tries another node, instead of getting this refusal.
pub(crate) fn moves_client(client: &Client, refusal: &Refusal) -> bool {
    match refusal.code {
        // A leader gives way to a node that has room, if there is one.
        Code::DiskFull => !client.node.backend.is_cluster_short_of_disk(),
        Code::Moved | Code::SlotMoving => client.proxy_ports.is_none(),
        Code::Closing | Code::Unknown => true,
        _ => refusal.is_retryable(),
    }
}

impl Fence {
    /// For a batch that continues a pipeline with this refusal, if any. `follows_writes` says that
    /// earlier batches of the pipeline may have written.
    pub(super) fn new(refusal: Option<Frame>, follows_writes: bool, is_resumable: bool) -> Fence {
        let stays_open = follows_writes || refusal.is_some();
        Fence { refusal: refusal.map(|refusal| (0, refusal)), closes_at: None, is_resumable, stays_open }
    }

    pub(super) fn is_open(&self) -> bool {
        self.refusal.is_none() && self.closes_at.is_none()
    }

    /// Whether the first so many replies say that the writes behind them are refused.
    pub(crate) fn refuses_writes_behind(&self, count: usize) -> bool {
        self.refusal.as_ref().is_some_and(|(first, _)| *first <= count)
    }

    /// The reply to the writes in the rest of the pipeline, if they are refused.
    pub(super) fn refusal(&self) -> Option<Frame> {
        self.refusal.as_ref().map(|(_, refusal)| refusal.clone())
    }

    /// The request at `position` has got this refusal. `may_have_written` tells whether any write
    /// of the batch may have run, or may still run.
    pub(super) fn see(
        &mut self,
        client: &Client,
        (position, request): (usize, Request<'_>),
        refusal: &Refusal,
        may_have_written: impl FnOnce() -> bool,
    ) {
        let Some(command) = request.command else { return };
        let would_disconnect = client.node.options.disconnects_when_unavailable
            && matches!(refusal.code, Code::ClusterDown | Code::Unknown)
            && refusal.effect != Effect::ReplyLost
            && uses_data(command);
        let closes = match refusal.code {
            Code::Closing => true,
            // Another shard has not answered a search.
            Code::TryAgain if command.group == Group::Search && client.proxy_ports.is_some() => false,
            _ if self.is_resumable => moves_client(client, refusal),
            _ if would_disconnect => {
                self.stays_open = self.stays_open || may_have_written();
                !self.stays_open
            }
            _ => false,
        };

        if closes {
            self.close_at(position);
        } else if refusal.is_retryable() {
            self.refuse_writes_behind(position, refusal.clone().with(Effect::NotWritten));
        } else if would_disconnect {
            // Without a fence, a later batch of this pipeline could close the connection.
            self.refuse_writes_behind(position, AFTER_UNKNOWN);
        }
    }

    fn refuse_writes_behind(&mut self, position: usize, refusal: Refusal) {
        if self.refusal.as_ref().is_none_or(|(first, _)| position < *first) {
            self.refusal = Some((position + 1, Frame::Refused(refusal)));
        }
    }

    /// Ends the link before this position, if the client can resume on another node.
    pub(super) fn move_at(&mut self, position: usize) {
        if self.is_resumable {
            self.close_at(position);
        }
    }

    pub(crate) fn close_at(&mut self, position: usize) {
        self.closes_at = Some(self.closes_at.map_or(position, |first| first.min(position)));
    }

    /// The reply to the request at `position`, if it must not run.
    pub(super) fn refusal_of(&self, position: usize, may_write: bool) -> Option<Frame> {
        if self.closes_at.is_some_and(|first| position >= first) {
            return Some(Frame::Null);
        }
        self.refusal.as_ref().filter(|(first, _)| may_write && position >= *first).map(|(_, refusal)| refusal.clone())
    }
}

/// Whether a command is on keys or messages, and not about the node or the connection.
pub(super) fn uses_data(command: &Spec) -> bool {
    command.flags.intersects(Flags::WRITE | Flags::READONLY)
        || command.may_write()
        || matches!(command.group, Group::Scripting | Group::Transactions)
}
