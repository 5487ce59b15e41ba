//! Plain `READONLY` gives no stale reads to a client that may take its node for the primary.

use super::{ask, connect, roles, start};
use crate::cluster::{Cluster, SHORT_WRITE_TIMEOUT, eventually};

fn transfer_to(cluster: &Cluster, id: usize) {
    let output = cluster.run_tool(id, &["leader", "transfer", &id.to_string()]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_node_that_has_led_during_a_connection_gives_it_no_stale_reads() {
    let cluster = start(&[SHORT_WRITE_TIMEOUT]);
    let [leader, node, other] = roles(&cluster);
    let connect_with = |request: &str| {
        let mut client = connect(&cluster, node);
        assert_eq!(ask(&mut client, request), "+OK");
        client
    };

    let mut idle_meanwhile = connect_with("READONLY");
    let mut bounded = connect_with("READONLY 3600000");
    transfer_to(&cluster, node);
    let mut of_primary = connect_with("READONLY");
    let mut asking_later = connect_with("SET key old");
    assert_eq!(ask(&mut bounded, "GET key"), r#"$"old""#);
    transfer_to(&cluster, leader);
    eventually("it follows", || cluster.ask(node).filter(|status| status["role"] == "follower").ok_or("not yet"));
    assert_eq!(ask(&mut asking_later, "READONLY"), "+OK");
    let mut of_replica = connect_with("READONLY");

    cluster.cut(node, leader);
    cluster.cut(node, other);
    eventually("a write", || connect(&cluster, leader).expect_success("SET key new"));
    for client in [&mut of_replica, &mut bounded] {
        assert_eq!(ask(client, "GET key"), r#"$"old""#);
    }
    for client in [&mut idle_meanwhile, &mut of_primary, &mut asking_later] {
        let reply = ask(client, "GET key");
        assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    }
    of_primary.send(&["MULTI", "GET key", "EXEC", "EVAL_RO return(redis.call('get','key')) 0"].map(super::words));
    let replies = format!("{:?}", [(); 4].map(|()| of_primary.receive()));
    assert_eq!(replies.matches("CLUSTERDOWN").count(), 2, "{replies}");
}
