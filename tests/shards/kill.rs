//! `CLIENT KILL USER` on several shards.

use super::{Sharded, shown};
use crate::cluster::resp::Connection;

#[test]
fn killing_a_user_reaches_all_shards_even_one_without_a_quorum() {
    let mut cluster = Sharded::start(&[1, 3]);
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER app on >secret +@all"), "+OK");
    let log_in = |cluster: &Sharded, (shard, node)| {
        let mut client = cluster.connect(shard, node);
        assert_eq!(shown(&mut client, "AUTH app secret"), "+OK");
        client
    };

    let clients: Vec<Connection> = cluster.all().into_iter().map(|node| log_in(&cluster, node)).collect();
    assert_eq!(cluster.ask(0, 0, "CLIENT KILL USER app"), ":4");
    assert!(clients.into_iter().all(|client| client.await_end() == 0));

    let last = log_in(&cluster, (1, 0));
    (1..3).for_each(|node| cluster.kill(1, node));
    let reply = cluster.ask(0, 0, "CLIENT KILL USER app");
    let parts = ["-ERR in shard 2, node 2 may have the client", "node 3 may have the client", "elsewhere: 1"];
    assert!(parts.iter().all(|part| reply.contains(part)), "{reply}");
    assert_eq!(last.await_end(), 0);

    cluster.kill(1, 0);
    let reply = cluster.ask(0, 0, "CLIENT KILL USER app");
    assert!(reply.starts_with("-ERR shard 2 may have the client, but does not answer"), "{reply}");
}
