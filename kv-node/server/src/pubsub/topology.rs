//! Tells clients that cache the roles of the nodes to read them again.
//!
//! StackExchange.Redis writes only to a node that it knows as a primary. Redis disconnects its
//! clients when its role changes, but a node keeps them. So it sends the message with which that
//! library itself announces a new primary. Each node sends it when its own replies have changed, so
//! the last message follows the last stale reply.

use std::future::pending;
use std::time::Duration;

use kv_node_resp::Frame;
use tokio::time::sleep;

use super::PubSub;
use super::subscriptions::Source;
use crate::clients::mailbox::Letter;
use crate::node::options::join_address;

/// The default configuration channel of StackExchange.Redis. Clients may publish to it too.
const CHANNEL: &str = "__Booksleeve_MasterChanged";

/// The seconds before each repetition of a message. The library drops a message while it checks its
/// servers. The loss of the old leader starts such a check, which waits up to 5 seconds by default.
const REPEAT_DELAYS_S: [u64; 4] = [1, 2, 3, 6];

impl PubSub {
    /// Makes the subscribers on this node read all roles and slots again, because of the primary at
    /// this address. Call it once this node's replies show the change.
    pub(crate) fn announce_primary(&self, host: &str, port: u16) {
        self.announced_primary.send_replace(Some(join_address(host, port)));
    }

    /// Sends and repeats the newest announcement, for ever.
    pub(super) async fn send_primaries(&self) {
        let mut announced = self.announced_primary.subscribe();
        loop {
            let address = announced.borrow_and_update().clone();
            let repeat = async {
                if let Some(address) = &address {
                    self.repeat_primary(address).await;
                }
                pending().await
            };
            tokio::select! {
                biased;
                _ = announced.changed() => {}
                () = repeat => {}
            }
        }
    }

    async fn repeat_primary(&self, address: &str) {
        let letter = Letter::new(["message", CHANNEL, address].map(Frame::text).into());
        // Patterns do not get it: a program that subscribes to `*` expects only its own messages.
        let send = || {
            for connection in self.listeners.lock().subscribers(Source::Log).of_channel(CHANNEL) {
                self.connections.post(connection, &letter);
            }
        };

        send();
        for delay_s in REPEAT_DELAYS_S {
            sleep(Duration::from_secs(delay_s)).await;
            send();
        }
    }
}
