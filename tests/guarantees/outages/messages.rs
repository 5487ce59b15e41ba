//! Subscriptions and invalidations have their place in the log.

use std::time::Duration;

use super::{ask, connect, roles, start};
use crate::cluster::resp::{Connection, words};
use crate::cluster::{Cluster, eventually};

#[test]
fn a_restarted_node_delivers_no_old_messages() {
    const NEW: &str = r#"*[$"message", $"news", $"new"]"#;
    let mut cluster = start(&[]);
    let [leader, follower, _] = roles(&cluster);
    let publish = |cluster: &Cluster, id| connect(cluster, id).ask_all(&vec![words("PUBLISH news old"); 100]);
    publish(&cluster, leader);
    cluster.settle_on_disks();
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.run(follower);
    cluster.client(follower);
    // Nothing is applied without a quorum, so this subscription sees the whole log.
    let mut subscriber = connect(&cluster, follower);
    subscriber.ask("SUBSCRIBE news");
    (1..=3).filter(|id| *id != follower).for_each(|id| cluster.run(id));
    cluster.await_writes(leader);
    connect(&cluster, leader).ask("PUBLISH news new");
    assert_eq!(format!("{:?}", subscriber.receive()), NEW);

    // These are published while the node is cut off.
    let [leader, follower, other] = roles(&cluster);
    [leader, other].into_iter().for_each(|id| cluster.cut(id, follower));
    publish(&cluster, leader);
    // The manual allows a second.
    std::thread::sleep(Duration::from_secs(4));
    eventually("its election timeout", || {
        cluster.ask(follower).filter(|status| status["role"] != "follower").ok_or("not yet")
    });
    let mut subscriber = connect(&cluster, follower);
    subscriber.ask("SUBSCRIBE news");
    connect(&cluster, leader).ask("PUBLISH news new");
    [leader, other].into_iter().for_each(|id| cluster.heal(id, follower));
    assert_eq!(format!("{:?}", subscriber.receive()), NEW);
}

#[test]
fn a_subscription_on_a_follower_has_the_messages_between_its_requests() {
    let mut cluster = start(&[]);
    let [leader, follower, other] = roles(&cluster);
    // So every confirmed message is on the follower's disk.
    cluster.kill(other);
    let (mut publisher, mut subscriber) = (connect(&cluster, leader), connect(&cluster, follower));
    for round in 0..100 {
        publisher.ask("PUBLISH news before");
        assert_eq!(ask(&mut subscriber, "SUBSCRIBE news"), r#"*[$"subscribe", $"news", :1]"#);
        publisher.ask(&format!("PUBLISH news {round}"));
        assert_eq!(ask(&mut subscriber, "UNSUBSCRIBE"), format!(r#"*[$"message", $"news", $"{round}"]"#));
        assert_eq!(format!("{:?}", subscriber.receive()), r#"*[$"unsubscribe", $"news", :0]"#);
    }
}

/// Celery waits for one result after the other in this way.
#[test]
fn a_subscription_does_not_wait_behind_the_end_of_another() {
    let cluster = start(&[]);
    let [leader, follower, other] = roles(&cluster);
    let mut subscriber = connect(&cluster, follower);
    subscriber.ask("SUBSCRIBE old");
    [leader, other].into_iter().for_each(|id| cluster.cut(id, follower));
    subscriber.send(&[words("UNSUBSCRIBE old")]);
    assert_eq!(ask(&mut subscriber, "SUBSCRIBE new"), r#"*[$"unsubscribe", $"old", :0]"#);
    connect(&cluster, leader).ask("PUBLISH new result");
    [leader, other].into_iter().for_each(|id| cluster.heal(id, follower));
    subscriber.receive();
    assert_eq!(format!("{:?}", subscriber.receive()), r#"*[$"message", $"new", $"result"]"#);
}

#[test]
fn the_invalidation_of_a_clients_own_write_comes_with_the_reply() {
    let cluster = start(&[]);
    for id in &roles(&cluster)[..2] {
        let mut client = connect(&cluster, *id);
        // The read first: the node may not have applied the writes of the last client yet.
        client.ask_all(&[words("GET key"), words("HELLO 3"), words("CLIENT TRACKING ON")]);
        for write in ["INCR key", "EVAL return(redis.call('incr',KEYS[1])) 1 key"].repeat(20) {
            client.ask("GET key");
            assert!(client.ask(write).integer().is_some() && client.has_more(), "{write} on node {id}");
            assert_eq!(format!("{:?}", client.receive()), r#">[$"invalidate", *[$"key"]]"#);
        }
    }
}

#[test]
fn a_redirect_that_cannot_work_is_reported() {
    let cluster = start(&[]);
    let id_of = |connection: &mut Connection| connection.ask("CLIENT ID").integer().expect("an id");
    let [mut client, mut deaf, mut elsewhere] = [1, 1, 2].map(|id| connect(&cluster, id));
    let ids = [&mut client, &mut deaf, &mut elsewhere].map(id_of);
    assert_eq!(ids.map(|id| id % 1000), [1, 1, 2], "no id is valid on two nodes");
    client.ask("HELLO 3");
    assert!(client.ask(&format!("CLIENT TRACKING ON REDIRECT {}", ids[2])).is_error());
    assert_eq!(ask(&mut client, &format!("CLIENT TRACKING ON REDIRECT {}", ids[1])), "+OK");
    client.ask("GET key");
    elsewhere.ask("SET key 1");
    assert_eq!(format!("{:?}", client.receive()), format!(r#">[$"tracking-redir-broken", :{}]"#, ids[1]));
}
