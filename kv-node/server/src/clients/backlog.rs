//! How long a new connection may have waited to be accepted. While the process is paused, the
//! kernel goes on taking connections and their requests.

use std::time::Instant;

use tokio::net::{TcpListener, UnixListener};
use tokio_util::either::Either;

use crate::replication::Replication;
use crate::replication::stalls::{Moment, STALL_TIME_MIN};
use crate::system::has_backlog;

pub(crate) type Listener = Either<TcpListener, UnixListener>;

pub(crate) struct Backlog {
    /// When it was last seen empty.
    empty_at: Instant,
}

impl Backlog {
    pub(crate) fn new() -> Backlog {
        Backlog { empty_at: Instant::now() }
    }

    /// Checks whether it is empty, unless it has just been.
    pub(crate) fn look(&mut self, listener: &Listener) {
        let now = Instant::now();
        let is_empty = || match listener {
            Either::Left(listener) => !has_backlog(listener),
            Either::Right(listener) => !has_backlog(listener),
        };
        if now > self.empty_at + STALL_TIME_MIN / 20 && is_empty() {
            self.empty_at = now;
        }
    }

    /// The time at which a connection that is accepted now counts as opened.
    pub(crate) fn opened_at(&self, replication: &Replication) -> Moment {
        let now = Instant::now();
        replication.end_stall_if_working(now);
        let may_be_old = now > self.empty_at + STALL_TIME_MIN;
        replication.stalls.moment(if may_be_old { self.empty_at } else { now })
    }
}
