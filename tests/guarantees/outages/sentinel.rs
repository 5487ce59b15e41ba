//! The port on which a node is a Sentinel and nothing else.

use super::{ask, connect, roles};
use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{Cluster, Setup, eventually, free_port};

/// The values of a field of all instances in a reply.
fn fields(reply: &Reply, name: &str) -> Vec<String> {
    let value = |one: &Reply| one.items().chunks(2).find(|pair| pair[0].text().as_deref() == Some(name))?[1].text();
    reply.items().iter().filter_map(value).collect()
}

/// Skips messages until one of this channel has this text.
fn await_event(listener: &mut Connection, channel: &str, text: &str) {
    let texts = |message: Reply| message.items().iter().skip(2).filter_map(Reply::text).collect::<Vec<_>>();
    while !matches!(&texts(listener.receive())[..], [one, other] if one == channel && other.contains(text)) {}
}

#[test]
fn a_node_is_a_sentinel_on_its_sentinel_port() {
    let (mut cluster, ports) = (Cluster::prepare(Setup::default()), [(); 3].map(|()| free_port()));
    (1..=3).for_each(|id| cluster.run_with(id, &[&format!("--sentinel-listen=127.0.0.1:{}", ports[id - 1])]));
    cluster.leader();
    let [leader, me, other] = roles(&cluster);
    let open = || Connection::open(&format!("127.0.0.1:{}", ports[me - 1])).expect("it listens");
    let (mut sentinel, mut listener, mut application) = (open(), open(), connect(&cluster, me));

    let info = sentinel.ask("INFO").text().expect("text");
    let master = format!("name=mymaster,status=ok,address={},slaves=2,sentinels=3", cluster.address(leader));
    assert!(info.contains("redis_mode:sentinel") && info.contains(&master) && !info.contains("# Keyspace"), "{info}");
    assert!(ask(&mut sentinel, "HELLO").contains(r#"$"mode", $"sentinel""#));
    assert_eq!(ask(&mut sentinel, "ROLE"), r#"*[$"sentinel", *[$"mymaster"]]"#);
    for request in ["GET key", "PUBLISH +sdown forged", "EVAL return(1) 0", "MULTI", "CONFIG GET *"] {
        assert!(ask(&mut sentinel, request).starts_with("-ERR unknown command"), "{request}");
    }
    eventually("the other Sentinels", || {
        let mut listed = fields(&sentinel.ask("SENTINEL SENTINELS mymaster"), "port");
        listed.retain(|port| [leader, other].iter().any(|id| *port == ports[id - 1].to_string()));
        if listed.len() == 2 { Ok(()) } else { Err(format!("{listed:?}")) }
    });

    listener.ask("PSUBSCRIBE *");
    for forged in ["PUBLISH +switch-master forged", "EVAL return(redis.call('publish','+switch-master','forged')) 0"] {
        assert!(ask(&mut application, forged).contains("only the nodes themselves"));
    }
    assert_eq!(ask(&mut application, "PUBLISH news private"), ":0");

    cluster.pause(other);
    let replica = format!("slave {} ", cluster.address(other));
    await_event(&mut listener, "+sdown", &replica);
    let replicas = sentinel.ask("SENTINEL REPLICAS mymaster");
    let down_count = fields(&replicas, "flags").iter().filter(|flags| flags.contains("s_down")).count();
    assert!(down_count > 0 && fields(&replicas, "s-down-time").len() == down_count, "{replicas:?}");
    cluster.resume(other);
    await_event(&mut listener, "-sdown", &replica);

    application.ask("SUBSCRIBE +switch-master");
    let leader = cluster.leader();
    eventually("a failover", || sentinel.ask("SENTINEL FAILOVER mymaster").text().ok_or("refused"));
    let old = format!("mymaster {} ", cluster.address(leader).replace(':', " "));
    await_event(&mut listener, "+switch-master", &old);
    assert!(format!("{:?}", application.receive()).contains(&old));
}
