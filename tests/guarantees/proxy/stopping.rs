//! A leader that stops keeps nobody waiting for as long as its slowest client.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::shards::start_shards;
use super::{ask, send, serving_node};
use crate::cluster::{Cluster, Proxy, Setup, eventually};

/// Stops a node while a client does not read its large reply, and runs `meanwhile`.
fn stop_beside_slow_client(cluster: &mut Cluster, id: usize, meanwhile: impl FnOnce(&Cluster)) {
    assert_eq!(ask(&mut cluster.connect(id), "SETRANGE {b}large 15000000 x"), ":15000001");
    let mut slow = TcpStream::connect(cluster.address(id)).expect("it listens");
    slow.write_all(b"GET {b}large\r\n").expect("sent");
    slow.read_exact(&mut [0]).expect("the reply begins");

    let mut operator = cluster.connect(id);
    send(&mut operator, "SHUTDOWN");
    cluster.await_line(id, "stopping");
    meanwhile(cluster);
    assert!(!cluster.log(id).contains("shutdown timeout"), "{}", cluster.log(id));

    drop(slow);
    assert!(cluster.wait(id).success());
}

mod timed {
    use super::*;

    #[test]
    fn the_next_leader_serves_before_the_slow_client_is_gone() {
        let mut cluster = Cluster::start_with(Setup::timed());
        let proxy = Proxy::start(&cluster, &[]);
        let mut client = proxy.connect();
        assert_eq!(ask(&mut client, "INCR counter"), ":1");

        let leader = cluster.leader();
        stop_beside_slow_client(&mut cluster, leader, |_| {
            eventually("another node", || if serving_node(&mut client) == leader { Err("not yet") } else { Ok(()) });
            assert_eq!(ask(&mut client, "INCR counter"), ":2");
        });
    }

    /// Otherwise its slots could stay frozen, with clients that wait for them.
    #[test]
    fn a_move_goes_on() {
        let [source, target] = &mut start_shards();
        target.pause(1);
        assert_eq!(ask(&mut source.connect(1), "KV.SHARD MOVE 1 2"), "+OK");
        stop_beside_slow_client(source, 1, |source| {
            target.resume(1);
            source.await_line(1, "handed over slots");
        });
    }
}
