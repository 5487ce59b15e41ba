//! `kv-node member` and `kv-node leader` change the nodes of a cluster while it serves clients.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::checker;
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

/// What `kv-node` prints. It must succeed.
fn kv_node(arguments: &[&str]) -> String {
    let output = run_kv_node(arguments);
    let (said, complained) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}: {complained}");
    said.into_owned()
}

/// The same for a transfer of leadership, which a busy machine may need to try again.
fn transfer(arguments: &[&str]) -> String {
    eventually("a transfer of leadership", || {
        let output = run_kv_node(&[&["leader", "transfer"], arguments].concat());
        let printed = if output.status.success() { output.stdout } else { output.stderr };
        let printed = String::from_utf8_lossy(&printed).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    })
}

/// Expects `kv-node` to fail, and to say this.
fn refused(arguments: &[&str], expected: &str) {
    let output = run_kv_node(arguments);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && complained.contains(expected), "{arguments:?}: {complained}");
}

fn set(cluster: &Cluster, through: usize, key: &str) {
    redis::cmd("SET").arg(key).arg("value").exec(&mut cluster.client(through)).expect("it is confirmed");
}

fn get(cluster: &Cluster, through: usize, key: &str) -> Option<String> {
    redis::cmd("GET").arg(key).query(&mut cluster.client(through)).expect("it is answered")
}

/// `ID=ADDR` of a running node.
fn node(cluster: &Cluster, id: usize) -> String {
    let status = cluster.ask(id).expect("it answers");
    format!("{id}={}", status["peer_addr"].as_str().expect("an address"))
}

/// Waits until a node knows that it is a `voter` or `learner`. The leader knows it first.
fn expect_member(cluster: &Cluster, id: usize, expected: &str) {
    eventually(&format!("node {id} is a {expected}"), || {
        let status = cluster.ask(id).ok_or("no answer")?;
        if status["member"] == expected { Ok(()) } else { Err(status["member"].to_string()) }
    });
}

/// A new node that knows only one other joins, and then the leader is removed. No write is lost.
#[test]
fn a_new_node_can_replace_the_leader() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let others: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
    set(&cluster, leader, "before");

    let new = cluster.join(others[0]);
    let said = kv_node(&["member", "add", &new, "--addr", &cluster.address(others[1])]);
    assert_eq!(said, "node 4 is a voter in the cluster\n");
    assert_eq!(get(&cluster, 4, "before").as_deref(), Some("value"));
    expect_member(&cluster, 4, "voter");

    kv_node(&["member", "remove", &leader.to_string(), "--addr", &cluster.address(4)]);
    cluster.stop(leader);
    // Two of three voters are a majority, and the new node is one of them.
    cluster.kill(others[0]);
    cluster.leader();
    set(&cluster, 4, "after");
    cluster.kill(4);
    cluster.run(4);
    cluster.leader();
    assert_eq!(get(&cluster, others[1], "after").as_deref(), Some("value"));
    assert_eq!(get(&cluster, 4, "after").as_deref(), Some("value"));
}

#[test]
fn invalid_changes_of_members_are_refused() {
    let cluster = Cluster::start();
    let address = cluster.address(1);
    refused(&["member", "add", "0=127.0.0.1:1", "--addr", &address], "is not a node id");
    refused(&["member", "remove", "0", "--addr", &address], "node ids start at 1");
    refused(&["member", "remove", "9", "--addr", &address], "never was: the members are 1, 2, 3");
    refused(&["member", "remove", "1", "--addr", "127.0.0.1:1"], "127.0.0.1:1");
    // A script may repeat a removal.
    let leader = cluster.leader();
    let other = (leader % 3 + 1).to_string();
    for _ in 0..2 {
        kv_node(&["member", "remove", &other, "--addr", &cluster.address(leader)]);
    }
}

#[test]
fn leadership_is_given_to_the_requested_node() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let (next, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let through = cluster.address(third);
    for _ in 0..2 {
        let said = transfer(&[&next.to_string(), "--addr", &through]);
        assert_eq!(said, format!("node {next} is the leader\n"));
    }
    let term = |cluster: &Cluster| cluster.ask(cluster.leader()).expect("it answers")["term"].as_u64();
    let before = term(&cluster);
    let said = transfer(&["--addr", &through]);
    assert!(said.ends_with(" is the leader\n"), "{said}");
    assert!(term(&cluster) > before, "another node was chosen");

    refused(&["leader", "transfer", "9", "--addr", &through], "node 9 is not a member: the members are 1, 2, 3");
    let learner = cluster.join(third);
    kv_node(&["member", "add", &learner, "--learner", "--addr", &through]);
    refused(&["leader", "transfer", "4", "--addr", &through], "node 4 is a learner and cannot become leader");
    let leader = cluster.leader();
    let paused = leader % 3 + 1;
    cluster.pause(paused);
    set(&cluster, leader, "without the paused node");
    let address = cluster.address(leader);
    refused(&["leader", "transfer", &paused.to_string(), "--addr", &address], "it has not caught up");
    set(&cluster, leader, "after the refusal");
}

#[test]
fn a_learner_becomes_a_voter_and_a_voter_a_learner() {
    let mut cluster = Cluster::start();
    let new = cluster.join(1);
    let through = cluster.address(1);
    kv_node(&["member", "add", &new, "--learner", "--addr", &through]);
    expect_member(&cluster, 4, "learner");
    kv_node(&["member", "add", &new, "--addr", &through]);
    expect_member(&cluster, 4, "voter");
    // The leader too: it hands over first.
    let leader = cluster.leader();
    let demoted = node(&cluster, leader);
    let said = kv_node(&["member", "add", &demoted, "--learner", "--addr", &through]);
    assert_eq!(said, format!("node {leader} is a learner in the cluster\n"));
    assert_ne!(cluster.leader(), leader);
    expect_member(&cluster, leader, "learner");
    set(&cluster, leader, "through the learner");
    kv_node(&["member", "add", &demoted, "--addr", &through]);
    expect_member(&cluster, leader, "voter");
}

/// Its clients are told which nodes go on, also if it was down when it was removed.
#[test]
fn a_removed_node_refuses_requests_and_names_the_others() {
    let mut cluster = Cluster::start_with(Setup::impatient());
    let leader = cluster.leader();
    let (removed, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let expect_refusal = |cluster: &Cluster| {
        let others = [leader, other].map(|id| cluster.address(id));
        eventually("a refusal that names the others", || {
            let answer = redis::cmd("SET").arg("key").arg("refused").exec(&mut cluster.client(removed));
            let error = answer.expect_err("a removed node confirms nothing").to_string();
            let is_clear =
                error.contains("was removed from its cluster") && others.iter().all(|one| error.contains(one));
            if is_clear { Ok(()) } else { Err(error) }
        });
        let status = cluster.ask(removed).expect("it answers");
        assert_eq!((&status["removed"], &status["member"]), (&Value::Bool(true), &Value::Null));
        let table = kv_node(&["status", "--addr", &cluster.address(removed)]);
        assert!(
            table.lines().any(|line| line.starts_with(&removed.to_string()) && line.contains("removed")),
            "{table}"
        );
    };
    kv_node(&["member", "remove", &removed.to_string(), "--addr", &cluster.address(leader)]);
    expect_refusal(&cluster);

    let again = node(&cluster, removed);
    kv_node(&["member", "add", &again, "--addr", &cluster.address(leader)]);
    eventually("the node to learn that it was added", || {
        let status = cluster.ask(removed).ok_or("no answer")?;
        if status["removed"] == false { Ok(()) } else { Err("not yet") }
    });
    set(&cluster, removed, "it is a member again");
    cluster.kill(removed);
    kv_node(&["member", "remove", &removed.to_string(), "--addr", &cluster.address(other)]);
    cluster.run(removed);
    expect_refusal(&cluster);
}

/// It hears no leader any more, so it names any other node, and that one names the leader.
#[test]
fn a_removed_node_sends_clients_of_a_redis_cluster_on() {
    let arguments = ["--follower-mode", "redirect"].map(str::to_owned).to_vec();
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let leader = cluster.leader();
    let removed = leader % 3 + 1;
    kv_node(&["member", "remove", &removed.to_string(), "--addr", &cluster.address(leader)]);
    eventually("it hears no leader", || {
        let status = cluster.ask(removed).ok_or("no answer")?;
        if status["removed"] == true && status["leader"].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
    let slots: redis::Value = redis::cmd("CLUSTER").arg("SLOTS").query(&mut cluster.client(removed)).expect("answered");
    let slots = format!("{slots:?}");
    for id in 1..=3 {
        let address = cluster.address(id);
        let (_, port) = address.split_once(':').expect("a port");
        // The number of the last slot can be a port too.
        let is_named = slots.replacen("int(16383)", "", 1).contains(&format!("int({port})"));
        assert_eq!(is_named, id != removed, "{slots}");
    }
    let mut client = cluster.client(removed);
    redis::cmd("READONLY").exec(&mut client).expect("accepted");
    for command in ["SET", "APPEND", "GETSET"] {
        let (mut address, mut hops) = (cluster.address(removed), 0);
        while let Err(error) = redis::Client::open(format!("redis://{address}/"))
            .and_then(|client| redis::cmd(command).arg("key").arg("value").exec(&mut client.get_connection()?))
        {
            address = error.redirect_node().unwrap_or_else(|| panic!("{address}: {error}")).0.to_owned();
            hops += 1;
            assert!(hops <= 2, "{error}");
        }
        assert_eq!(address, cluster.address(leader));
    }
    let error = redis::cmd("GET").arg("key").exec(&mut client).expect_err("it may be old for ever");
    assert!(error.redirect_node().is_some(), "{error}");
}

/// Three nodes become five, seven, and three again. The leader is among the removed ones.
#[test]
fn no_write_is_lost_while_a_cluster_grows_and_shrinks() {
    let mut cluster = Cluster::start();
    let (done, entry) = (AtomicBool::new(false), cluster.address(1));
    let checked = std::thread::scope(|scope| {
        let checker = scope.spawn(|| checker::write_until(&done, &entry));
        for known in 1..=4 {
            let new = cluster.join(known);
            kv_node(&["member", "add", &new, "--addr", &entry]);
        }
        (1..=7).for_each(|id| expect_member(&cluster, id, "voter"));
        // The client's node stays.
        transfer(&["5", "--addr", &entry]);
        for id in [2, 7, 5, 3] {
            kv_node(&["member", "remove", &id.to_string(), "--addr", &entry]);
            cluster.stop(id);
        }
        cluster.leader();
        done.store(true, Ordering::Relaxed);
        checker.join().expect("the checking client does not panic")
    });
    assert_eq!(checked.errors, Vec::<String>::new(), "the checking client got errors");
    assert!(!checked.confirmed.is_empty());
    for id in [1, 4, 6] {
        let missing = checker::missing(&mut cluster.client(id), &checked.confirmed);
        assert_eq!(missing, Vec::<u64>::new(), "confirmed writes are missing on node {id}");
    }
    cluster.expect_match();
}
