//! The standby in a second region, on the cluster of `kv-node init`.

use super::network::tool;
use super::pages::Page;
use super::production::Production;

fn expect_only_node_4_is_a_learner(cluster: &Production) {
    let members = cluster.run(&tool("10.0.0.1", "member list"));
    let learners: Vec<&str> = members.lines().filter(|line| line.contains("learner")).collect();
    assert!(matches!(learners[..], [learner] if learner.contains("10.0.0.4:")), "{members}");
}

fn control_first_region(cluster: &Production, action: &str) {
    for number in 1..=3 {
        cluster.on(number, &format!("systemctl {action} kv-node"));
    }
}

#[test]
fn a_standby_takes_over_and_hands_back() {
    let cluster = Production::start(6);
    let mut page = Page::read("standby.md");
    let [init_add, add_learner] = page.several("Add the standby");
    let fail_over = page.next("Fail over");
    let [set_aside, shrink] = page.several("Return to the first region");
    page.expect_end();

    cluster.start_new_node(&init_add, 4);
    cluster.on(1, &add_learner);
    expect_only_node_4_is_a_learner(&cluster);
    cluster.expect_well(4);

    // The first region goes on without the standby, and cannot be replaced while it answers.
    cluster.on(4, "systemctl stop kv-node");
    assert_eq!(cluster.ask(1, "set lock first nx"), "OK");
    let refusal = cluster.try_on(4, &fail_over).expect_err("the voters have a quorum");
    assert!(refusal.contains("still reachable: 1, 2, 3."), "{refusal}");

    cluster.archived_present(1, 1);
    control_first_region(&cluster, "kill");
    let refusal = cluster.try_on(4, &fail_over).expect_err("the archive has the write that the standby has missed");
    assert!(refusal.contains("restore the archive instead"), "{refusal}");
    let printed = cluster.on(4, &fail_over.replace("recover apply", "recover apply --ignore-archive"));
    cluster.await_ready(4);
    for number in [5, 6] {
        let add = cluster.start_new_node(&init_add, number);
        cluster.run(&add.replace("ssh -t 10.0.0.1", "ssh -t 10.0.0.4"));
    }
    cluster.let_clients_return(4, &printed);
    cluster.expect_well(4);
    assert_eq!(cluster.ask(4, "exists lock"), "0", "the write that the standby has missed is lost");
    assert_eq!(cluster.ask(4, "set shared second nx"), "OK");

    // This is why the first region must stay off.
    control_first_region(&cluster, "start");
    cluster.await_ready(1);
    assert_eq!(cluster.ask(1, "set shared first nx"), "OK", "both clusters grant the same lock");
    cluster.await_text(&format!("{} || true", tool("10.0.0.4", "health")), "belong to another cluster");
    control_first_region(&cluster, "kill");
    for number in 4..=6 {
        cluster.on(number, "systemctl restart kv-node");
    }

    for number in 1..=3 {
        cluster.on(number, &set_aside);
    }
    cluster.add_empty_nodes(4, &[1, 2, 3]);
    cluster.on(1, &shrink);
    for number in [5, 6] {
        cluster.on(number, "systemctl stop kv-node");
    }
    cluster.expect_well(1);
    assert_eq!(cluster.ask(1, "get shared"), "second");
    expect_only_node_4_is_a_learner(&cluster);
}
