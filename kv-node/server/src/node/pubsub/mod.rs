//! Pub/Sub, keyspace notifications and client-side caching: all messages that the node pushes to
//! its clients because of what it applies.

pub(crate) mod listeners;
pub mod notifications;
pub(crate) mod subscription_start;
pub(crate) mod subscriptions;
pub(crate) mod tracking;

use std::sync::Arc;

use self::listeners::Listeners;
use self::subscription_start::Timeline;
use crate::node::access::Access;
use crate::node::clients::connections::Connections;
use crate::node::replication::Replication;
use crate::node::replication::presence::Presence;

pub(crate) struct PubSub {
    replication: Arc<Replication>,
    access: Arc<Access>,
    connections: Arc<Connections>,
    presence: Presence,
    pub(crate) listeners: Listeners,
    pub(crate) timeline: Arc<Timeline>,
}

impl PubSub {
    pub(crate) fn new(
        replication: Arc<Replication>,
        access: Arc<Access>,
        connections: Arc<Connections>,
        presence: Presence,
    ) -> PubSub {
        let timeline = Arc::new(Timeline::new(Arc::clone(&replication)));
        PubSub { replication, access, connections, presence, listeners: Listeners::default(), timeline }
    }
}
