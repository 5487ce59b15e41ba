//! The numbers of clients, for the status page and the metrics.

use serde::{Deserialize, Serialize};

use super::connections::{Connections, is_subscriber};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clients {
    pub(crate) connected: usize,
    pub(crate) blocked: usize,
    pub(crate) subscribers: usize,
}

impl Clients {
    pub(crate) fn of(connections: &Connections) -> Clients {
        let all = connections.all();
        let blocked = all.iter().filter(|one| one.is_blocked()).count();
        Clients { connected: all.len(), blocked, subscribers: all.iter().filter(|one| is_subscriber(one)).count() }
    }

    pub(crate) fn sum<'a>(all: impl Iterator<Item = &'a Clients>) -> Clients {
        all.fold(Clients::default(), |sum, more| Clients {
            connected: sum.connected + more.connected,
            blocked: sum.blocked + more.blocked,
            subscribers: sum.subscribers + more.subscribers,
        })
    }
}
