//! The places for connections: those of `--max-clients`, and a few beyond it.
//!
//! A full node must stay usable for operators and proxies. But only the first request of a
//! connection shows who it is, so one beyond the limit gets a short time to send that.
//!
//! ```text
//! accepted --> client
//!     '------> overflow --a proxy's discovery, or a client that resumes--> reserve
//!                 |  '----a login and the status: answered
//!                 '-------any other request, or silence: refused
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::node::options::NodeOptions;

/// The error of Redis for a client beyond the limit.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";
/// How long a connection in the overflow may be silent.
pub(crate) const OVERFLOW_SILENCE_MAX: Duration = Duration::from_secs(1);

const OVERFLOW_COUNT_MAX: usize = 32;
/// The reserve has one place for so many of the clients, and at least as many as the overflow.
const CLIENTS_PER_RESERVED: usize = 10;

/// How many connections a node takes beyond this limit of clients, if it has the file descriptors.
pub fn places_beyond(clients_count_max: usize) -> usize {
    OVERFLOW_COUNT_MAX + (clients_count_max / CLIENTS_PER_RESERVED).max(OVERFLOW_COUNT_MAX)
}

pub(crate) struct Places {
    clients: Arc<Semaphore>,
    overflow: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

/// The place of one connection, until this is dropped.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
    pub(crate) kind: PlaceKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlaceKind {
    Client,
    Overflow,
    Reserve,
}

impl Places {
    pub(crate) fn new(options: &NodeOptions) -> Places {
        let beyond_count = places_beyond(options.clients_count_max).min(options.spare_files_count);
        let overflow_count = (beyond_count / 2).min(OVERFLOW_COUNT_MAX);
        let places = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Places {
            clients: places(options.clients_count_max),
            overflow: places(overflow_count),
            reserve: places(beyond_count - overflow_count),
        }
    }

    /// A place for a connection that has just been accepted.
    pub(crate) fn take(&self) -> Option<Place> {
        take_from(&self.clients, PlaceKind::Client).or_else(|| take_from(&self.overflow, PlaceKind::Overflow))
    }

    /// A lasting place for a proxy's connection in the overflow.
    pub(crate) fn take_reserved(&self) -> Option<Place> {
        take_from(&self.reserve, PlaceKind::Reserve)
    }
}

fn take_from(places: &Arc<Semaphore>, kind: PlaceKind) -> Option<Place> {
    Some(Place { _permit: Arc::clone(places).try_acquire_owned().ok()?, kind })
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[test]
    fn the_places_beyond_the_limit_follow_it_and_fit_the_spare_files() {
        for (clients_count_max, spare_files_count, expected) in
            [(20, usize::MAX, [20, 32, 32]), (1000, usize::MAX, [1000, 32, 100]), (1000, 8, [1000, 4, 4])]
        {
            let places = Places::new(&NodeOptions { clients_count_max, spare_files_count, ..NodeOptions::default() });
            let (overflow, clients): (Vec<_>, Vec<_>) =
                from_fn(|| places.take()).partition(|place| place.kind == PlaceKind::Overflow);
            let reserve: Vec<_> = from_fn(|| places.take_reserved()).collect();
            assert_eq!([clients.len(), overflow.len(), reserve.len()], expected);
        }
    }
}
