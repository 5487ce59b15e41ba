//! Clients that cache the roles of the nodes, as StackExchange.Redis does, hear of each change.

use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, Setup, eventually};

const CHANNEL: &str = "__Booksleeve_MasterChanged";

/// A subscriber of the library's configuration channel. It never reconnects.
pub(crate) struct RoleListener {
    subscriber: Connection,
    interactive: Connection,
    message_kind: u8,
}

impl RoleListener {
    /// One listener for each version of the protocol.
    pub(crate) fn pair(address: &str) -> [RoleListener; 2] {
        [(2, b'*'), (3, b'>')].map(|(protocol, message_kind)| {
            let [mut subscriber, interactive] = [(); 2].map(|()| Connection::open(address).expect("it listens"));
            subscriber.ask_all(&several(&format!("HELLO {protocol}; SUBSCRIBE {CHANNEL}")));
            RoleListener { subscriber, interactive, message_kind }
        })
    }

    fn receive(&mut self) -> String {
        let message = self.subscriber.receive();
        assert!(matches!(message, Reply::Many(kind, _) if kind == self.message_kind), "{message:?}");
        let mut texts: Vec<String> = message.items().iter().filter_map(Reply::text).collect();
        assert_eq!(texts[..2], ["message", CHANNEL]);
        texts.remove(2)
    }

    /// Reads the roles after each message, until one names a candidate that is the primary both in
    /// its own `INFO` and in the map of the listener's node.
    pub(crate) fn await_primary(&mut self, candidates: &[String]) {
        loop {
            let named = self.receive();
            if !candidates.contains(&named) {
                continue;
            }
            let map = self.interactive.ask("CLUSTER NODES").text().expect("text");
            let info = Connection::open(&named).expect("it listens").ask("INFO replication").text().expect("text");
            let is_in_map = map.lines().any(|line| line.contains(&format!(" {named}@")) && line.contains("master"));
            if is_in_map && info.contains("role:master") {
                return;
            }
        }
    }
}

/// Waits until the listeners on these nodes have heard of a successor of `old`.
fn await_successor(cluster: &Cluster, listeners: &mut [[RoleListener; 2]], ids: &[usize], old: usize) {
    let candidates = others(old).map(|id| cluster.address(id));
    for id in ids {
        for listener in &mut listeners[id - 1] {
            listener.await_primary(&candidates);
        }
    }
}

fn others(id: usize) -> [usize; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

#[test]
fn every_node_announces_the_primary_after_a_transfer_a_freeze_and_a_kill() {
    let arguments = ["--drop-in", "--hide-cluster=no"].map(String::from).into();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let mut listeners = [1, 2, 3].map(|id| RoleListener::pair(&cluster.address(id)));
    let [mut client, mut pattern] = [(); 2].map(|()| Connection::open(&cluster.address(1)).expect("it listens"));
    pattern.ask("PSUBSCRIBE *");

    let old = cluster.leader();
    eventually("a transfer", || client.ask("SENTINEL FAILOVER mymaster").text().ok_or("refused"));
    await_successor(&cluster, &mut listeners, &[1, 2, 3], old);

    // The library publishes there too. Patterns get only such messages.
    client.ask(&format!("PUBLISH {CHANNEL} *"));
    assert_eq!(pattern.receive().items()[3].text().as_deref(), Some("*"));
    while listeners[2][0].receive() != "*" {}

    let old = cluster.leader();
    cluster.pause(old);
    await_successor(&cluster, &mut listeners, &others(old), old);
    cluster.resume(old);
    await_successor(&cluster, &mut listeners, &[old], old);

    let old = cluster.leader();
    cluster.kill(old);
    await_successor(&cluster, &mut listeners, &others(old), old);
    // The library drops the first message if it is still waiting for the dead node.
    await_successor(&cluster, &mut listeners, &others(old), old);
}
