//! The numbers of clients, for `INFO`, the status page and the metrics.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

use super::connections::{Connections, is_subscriber};

/// What the clients of this node do.
#[derive(Default)]
pub(crate) struct Census {
    pub(crate) clients: Clients,
    /// The clients that are not blocked, but wait for the end of `CLIENT PAUSE`.
    pub(crate) paused: usize,
    pub(crate) tracking: usize,
    pub(crate) watching: usize,
    pub(crate) watched_keys: usize,
    pub(crate) unread_bytes_max: usize,
}

impl Census {
    pub(crate) fn of(connections: &Connections) -> Census {
        let mut census = Census::default();
        connections.for_each(|one| {
            let is_blocked = one.is_blocked();
            let watched_keys = one.activity.watched.load(Relaxed);
            census.clients.connected += 1;
            census.clients.blocked += usize::from(is_blocked);
            census.clients.subscribers += usize::from(is_subscriber(one));
            census.paused += usize::from(!is_blocked && one.activity.is_paused.load(Relaxed));
            census.tracking += usize::from(one.activity.redirect.load(Relaxed) >= 0);
            census.watching += usize::from(watched_keys > 0);
            census.watched_keys += watched_keys;
            census.unread_bytes_max = census.unread_bytes_max.max(one.activity.unread_bytes.load(Relaxed));
        });
        census
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clients {
    pub(crate) connected: usize,
    pub(crate) blocked: usize,
    pub(crate) subscribers: usize,
}

impl Clients {
    pub(crate) fn of(connections: &Connections) -> Clients {
        Census::of(connections).clients
    }

    pub(crate) fn sum<'a>(all: impl Iterator<Item = &'a Clients>) -> Clients {
        all.fold(Clients::default(), |sum, more| Clients {
            connected: sum.connected + more.connected,
            blocked: sum.blocked + more.blocked,
            subscribers: sum.subscribers + more.subscribers,
        })
    }
}
