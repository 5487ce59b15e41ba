//! The standby in a second region. One voter stands in for the three of the first region.

use super::machine::{Site, Terminal};
use super::pages::Page;
use super::{WITH_PASSWORD, equip, home, wait_until_ready};
use crate::cluster::require;

const START_VOTER: &str = "kv-node serve --drop-in --id 1 --dir /var/lib/kv --listen 10.0.0.1:7001 \
                           --peer-listen 10.0.0.1:7101 --peers 1=10.0.0.1:7101";

/// Sends a request to the node of a machine, as soon as that node can serve clients.
fn ask(terminal: &mut Terminal<'_>, number: usize, request: &str) -> String {
    wait_until_ready(terminal, number);
    let command = format!("REDISCLI_AUTH=$(cat /etc/kv/password) redis-cli -h 10.0.0.{number} -p 7001 {request}");
    terminal.run(&command).trim().to_owned()
}

fn expect_only_node_4_is_a_learner(terminal: &mut Terminal<'_>) {
    let members = terminal.run("kv-node member list --addr 10.0.0.1:7001");
    let learners: Vec<&str> = members.lines().filter(|line| line.contains("learner")).collect();
    assert!(matches!(learners[..], [learner] if learner.contains("127.0.0.4:")), "{members}");
}

#[test]
fn a_standby_takes_over_and_hands_back() {
    require(&["bash", "redis-cli"]);
    let (home, mut page) = (home(), Page::read("standby.md"));
    let site = Site::new(home.path(), "regions");
    let [mut voter, mut standby] = [1, 4].map(|number| {
        equip(&site, number, "password of both regions");
        let mut terminal = Terminal::open(&site, number);
        terminal.run(WITH_PASSWORD);
        terminal
    });
    voter.run(START_VOTER);
    wait_until_ready(&mut voter, 1);

    standby.run(&page.next("Add the standby"));
    expect_only_node_4_is_a_learner(&mut voter);
    assert_eq!(ask(&mut voter, 1, "set greeting hello"), "OK");
    assert_eq!(ask(&mut standby, 4, "get greeting"), "hello");

    // The first region goes on without the standby, and cannot be replaced while it answers.
    standby.stop_nodes();
    assert_eq!(ask(&mut voter, 1, "set lock first nx"), "OK");
    let refusal = standby.run("kv-node recover apply --dir /var/lib/kv || true");
    assert!(refusal.contains("still reachable: 1."), "{refusal}");

    voter.kill_nodes();
    standby.run(&page.next("Fail over"));
    assert_eq!(ask(&mut standby, 4, "keys '*'"), "greeting", "the write that the standby has missed is lost");

    // This is why the first region must stay off.
    voter.run(START_VOTER);
    assert_eq!(ask(&mut standby, 4, "set shared second nx"), "OK");
    assert_eq!(ask(&mut voter, 1, "set shared first nx"), "OK", "both clusters grant the same lock");
    voter.kill_nodes();

    std::fs::remove_dir_all(site.home(1).join("data")).expect("removed");
    voter.run(&page.next("Return to the first region"));
    voter.run(&page.next("Return to the first region"));
    page.expect_end();
    assert_eq!(ask(&mut voter, 1, "mget greeting shared"), "hello\nsecond");
    expect_only_node_4_is_a_learner(&mut voter);
}
