//! `--report-as-primary`: clients see a primary on every node, and operators the true roles.

use std::process::Command;

use serde_json::Value;

use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, Setup, eventually, free_port, http, kv_node, run_kv_node};

fn connect(address: &str) -> Connection {
    eventually("a connection", || Connection::open(address))
}

fn text(reply: &Reply) -> String {
    reply.text().unwrap_or_else(|| panic!("{reply:?} is no text"))
}

fn role_in_hello(hello: &Reply) -> String {
    let pair = hello.items().chunks(2).find(|pair| text(&pair[0]) == "role").expect("it has a role");
    text(&pair[1])
}

/// Expects the fields of a Redis primary without replicas, and none of those of a replica.
fn expect_primary_in_info(info: &Reply) {
    let info = text(info);
    let is_about_role = |line: &&str| {
        ["role:", "connected_slaves:", "slave", "master_host:", "master_link"].iter().any(|name| line.starts_with(name))
    };
    assert_eq!(info.lines().filter(is_about_role).collect::<Vec<_>>(), ["role:master", "connected_slaves:0"]);
}

/// Expects the same primary in the replies to `INFO`, `ROLE` and `HELLO`.
fn expect_primary(replies: &[Reply]) {
    let [info, role, hello] = replies else { panic!("{replies:?}") };
    expect_primary_in_info(info);
    let [name, offset, replicas] = role.items() else { panic!("{role:?}") };
    assert_eq!(text(name), "master");
    assert!(offset.integer() > Some(0) && replicas.items().is_empty(), "{role:?}");
    assert_eq!(role_in_hello(hello), "master");
}

#[test]
fn every_node_reports_as_primary_and_operators_see_the_true_roles() {
    let mut cluster = Cluster::prepare(Setup::default());
    let sentinel_ports = [(); 3].map(|()| free_port());
    let http_ports = [(); 3].map(|()| free_port());
    for id in 1..=3 {
        let sentinel = format!("--sentinel-listen=127.0.0.1:{}", sentinel_ports[id - 1]);
        let http = format!("--http=127.0.0.1:{}", http_ports[id - 1]);
        cluster.run_with(id, &["--report-as-primary", &sentinel, &http]);
    }
    let leader = cluster.leader();
    for id in 1..=3 {
        let mut client = connect(&cluster.address(id));
        expect_primary(&client.ask_all(&several("INFO; ROLE; HELLO")));
        // The last one runs on the leader.
        for first in ["GET a", "SET a 1", "EVAL return(redis.call('incr','n')) 0"] {
            let replies = client.ask_all(&several(&format!("MULTI; {first}; INFO replication; ROLE; HELLO; EXEC")));
            let (_, reports) = replies[5].items().split_first().unwrap_or_else(|| panic!("{replies:?}"));
            expect_primary(reports);
        }
        for command in ["EVAL", "EVAL_RO"] {
            expect_primary_in_info(&client.call(&[command, "return redis.call('info', 'replication')", "0"]));
        }

        let (raft_role, redis_role) = if id == leader { ("leader", "master") } else { ("follower", "replica") };
        assert!(text(&client.ask("INFO")).contains(&format!("raft_role:{raft_role}")));
        assert!(text(&client.ask("INFO raft")).contains(&format!("\nrole:{raft_role}")));
        assert_eq!(text(&client.ask("CLUSTER NODES")).contains("myself,master"), id == leader);
        let metrics = http::get(http_ports[id - 1], "/metrics").1;
        assert!(metrics.contains(&format!("\nkv_is_leader {}\n", u8::from(id == leader))), "{metrics}");
        let mut sentinel = connect(&format!("127.0.0.1:{}", sentinel_ports[id - 1]));
        assert_eq!(role_in_hello(&sentinel.ask("HELLO")), redis_role);
        assert_eq!(text(&sentinel.ask("ROLE").items()[0]), "sentinel");
        eventually("the address of the leader", || {
            let named = sentinel.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
            let address = format!("{named:?}");
            let port = cluster.address(leader).replace("127.0.0.1:", "");
            if address.contains(&port) { Ok(()) } else { Err(address) }
        });
    }
    eventually("the true roles in the status", || {
        let output = run_kv_node(&["status", "--json", "--addr", &cluster.address(leader % 3 + 1)]);
        let status: Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
        let has_role = |id: usize| status["nodes"][id - 1]["role"] == if id == leader { "leader" } else { "follower" };
        if (1..=3).all(has_role) { Ok(()) } else { Err(status.to_string()) }
    });

    // A new leader changes no role that clients see, so they need not read the roles again.
    let [mut client, mut listener] = [(); 2].map(|()| connect(&cluster.address(1)));
    listener.ask_all(&several("SUBSCRIBE __Booksleeve_MasterChanged; SUBSCRIBE +switch-master"));
    for _ in 0..2 {
        eventually("a transfer", || client.ask("SENTINEL FAILOVER mymaster").text().ok_or("refused"));
        assert_eq!(text(&listener.receive().items()[1]), "+switch-master");
    }
}

#[test]
fn drop_in_does_not_report_as_primary() {
    let cluster = Cluster::start_with(Setup { arguments: vec!["--drop-in".into()], ..Setup::default() });
    let mut follower = connect(&cluster.address(cluster.leader() % 3 + 1));
    assert_eq!(text(&follower.ask("ROLE").items()[0]), "slave");
}

#[test]
fn a_node_for_cluster_clients_refuses_to_report_as_primary() {
    let cluster = Cluster::prepare_one();
    let shard_peers = format!("--shard-peers=1=127.0.0.1:{}", free_port());
    for (options, named) in
        [(&["--shard=1", &shard_peers][..], "--shard"), (&["--follower-mode=redirect"], "--follower-mode redirect")]
    {
        let run = |command: &str, value: &str| {
            let mut node = Command::new(kv_node());
            node.arg(command).args(&cluster.arguments(1)[1..]).args(options).env("KV_REPORT_AS_PRIMARY", value);
            let output = node.output().expect("it runs");
            (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        };
        let refusal = format!("--report-as-primary cannot be used with {named}:");
        for command in ["doctor", "serve"] {
            let (has_succeeded, said) = run(command, "true");
            assert!(!has_succeeded && said.contains(&refusal), "{said}");
        }
        let (_, said) = run("doctor", "false");
        assert!(!said.contains("--report-as-primary"), "{said}");
    }
}
