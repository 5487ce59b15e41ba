//! Pub/Sub, keyspace notifications and client-side caching: all messages that the node pushes to
//! its clients because of what it applies.
//!
//! `PUBLISH` is an op that stores nothing. So a message needs a quorum and a sync, and takes space
//! in the log and in archives. Nodes exchange only the counts of their subscriptions, which can be
//! out of date while a node fails or returns.
//!
//! | instead | why not |
//! |---|---|
//! | send messages between nodes directly, as Redis Cluster does | Celery stores a result and publishes it in one transaction, and Bull publishes from scripts. Only the log makes that atomic, with one order and no gap at a failover |
//! | subscriptions in the replicated state | each connection would write, and a dead node's subscribers would have to be removed |
//! | messages in the history of watches | one large message would push out the events that watches resume from |

pub(crate) mod listeners;
pub(crate) mod notifications;
pub(crate) mod other_shards;
pub(crate) mod subscription_start;
pub(crate) mod subscriptions;
mod topology;
pub(crate) mod tracking;

use std::sync::Arc;

use tokio::sync::watch;

use self::listeners::Listeners;
use self::subscription_start::Timeline;
use crate::clients::connections::Connections;
use crate::clients::presence::Presence;
use crate::replication::Replication;
use crate::users::Access;

pub(crate) struct PubSub {
    pub(crate) replication: Arc<Replication>,
    access: Arc<Access>,
    connections: Arc<Connections>,
    presence: Presence,
    pub(crate) listeners: Listeners,
    pub(crate) timeline: Arc<Timeline>,
    /// The address in the newest announcement of the [`topology`].
    announced_primary: watch::Sender<Option<String>>,
}

impl PubSub {
    pub(crate) fn new(
        replication: Arc<Replication>,
        access: Arc<Access>,
        connections: Arc<Connections>,
        presence: Presence,
    ) -> PubSub {
        let timeline = Arc::new(Timeline::new(Arc::clone(&replication)));
        let listeners = Listeners::default();
        let announced_primary = watch::Sender::new(None);
        PubSub { replication, access, connections, presence, listeners, timeline, announced_primary }
    }
}
