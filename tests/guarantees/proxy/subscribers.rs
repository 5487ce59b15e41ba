//! Subscribers on shards. `proxy/session/tests` in kv-server has the cases that close them.

use std::thread;
use std::time::Duration;

use super::{ask, receive};
use crate::cluster::resp::Connection;
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Proxy, Setup, eventually, free_shard_ports, loopback};

const MESSAGES_COUNT: usize = 100;

#[test]
fn a_subscriber_gets_each_message_of_another_shard_through_transfers_of_its_leader() {
    let mut shards = [Cluster::prepare(Setup::default()), Cluster::prepare_one()];
    for (shard, id) in [(0, 1), (0, 2), (0, 3), (1, 1)] {
        let [number, peers] = shard_arguments(&shards, shard);
        shards[shard].run_with(id, &[&number, &peers]);
    }
    await_all_slots(&shards);
    let [own, other] = &shards;
    let mut publisher = other.connect(1);

    // A node that has passed on a message has a position in the other shard's log.
    for id in 1..=3 {
        eventually("a message of the other shard", || {
            let mut probe = own.client(id);
            let mut probe = probe.as_pubsub();
            probe.subscribe("probe")?;
            probe.set_read_timeout(Some(Duration::from_secs(1)))?;
            ask(&mut publisher, "PUBLISH probe text");
            probe.get_message().map(drop)
        });
    }

    let first_port = free_shard_ports();
    let _proxy = Proxy::start(own, &[&format!("--shard-ports={first_port}"), "--max-pause=120s"]);
    let mut subscriber = eventually("the port of a shard", || Connection::open(&loopback(first_port).to_string()));
    ask(&mut subscriber, "SUBSCRIBE news");
    for round in 0..2 {
        let texts = || (0..MESSAGES_COUNT).map(|number| format!("<{round}:{number}>"));
        let next = (own.leader() % 3 + 1).to_string();
        thread::scope(|scope| {
            scope.spawn(|| texts().for_each(|text| drop(ask(&mut publisher, &format!("PUBLISH news {text}")))));
            eventually("the transfer", || {
                let reply = ask(&mut own.connect(own.leader()), &format!("KV.TRANSFERLEADER {next}"));
                if reply == format!(":{next}") { Ok(()) } else { Err(reply) }
            });
        });

        for text in texts() {
            let message = receive(&mut subscriber);
            assert!(message.contains(&text), "{message} is not {text}");
        }
    }
    assert!(ask(&mut subscriber, "PING").contains("pong"));
}
