//! The machine of a sharded cluster is replaced twice, by the steps that `kv-node init` prints. It
//! is the only one, so each time every address in every list becomes stale.
//! The machines have host names, and no file is edited.

use super::network::{Network, REDIS_CLI, commands_under};
use super::pages::Page;
use crate::cluster::{eventually, require};
use crate::shards::advice::advised;

/// The application's keys are on both shards, each with its own name as its value.
const KEYS: [&str; 2] = ["{a}", "{b}"];
const THROUGH_PROXY: &str = "ssh db6 REDISCLI_AUTH=$(cat kv-setup/clients/password) redis-cli -c -h 127.0.0.1";

/// A command of kv-node on a machine, with the configuration of one of its nodes.
fn tool(host: &str, shard: u64, words: &str) -> String {
    format!("ssh {host} sudo -u kv kv-node {words} --config /etc/kv/shard-{shard}.toml")
}

fn run_steps(network: &Network, printed: &str, titles: &[&str]) {
    for title in titles {
        let commands = commands_under(printed, title);
        assert!(!commands.is_empty(), "{title} is not in\n{printed}");
        network.run(&commands);
    }
}

fn start_cluster(network: &Network) {
    let install = format!("cd /run/checkout\n{}", Page::read("setup.md").next("1. Install"));
    for number in [1, 2, 3, 6] {
        network.on(number, &install);
    }
    let printed = network.run("kv-node init --shards 2 db1 --max-memory 64mb --archive /mnt/archive --proxy db6");
    run_steps(network, &printed, &["With kv-node installed on each machine,", "Start each node"]);
    network.await_text(&tool("db1", 1, "shard status --check"), "");

    network.await_text(&format!("{REDIS_CLI} -h 10.0.0.1 -p 7001 <kv-setup/proxy/create-user.redis"), "OK");
    run_steps(network, &printed, &["With kv-node installed on each machine with an application"]);
    for key in KEYS {
        network.await_text(&format!("{THROUGH_PROXY} set {key} {key}"), "OK");
    }
}

/// Starts the nodes of a new machine. Returns the command that makes them members.
fn prepare(network: &Network, old: &str, new: &str) -> String {
    let printed = network.run(&format!("kv-node init --replace {old} {new}"));
    run_steps(network, &printed, &["With kv-node installed", "Start each node"]);
    commands_under(&printed, "Replace the members")
}

fn turn_off(network: &Network, host: &str) {
    network.run(&format!("ssh {host} 'systemctl kill kv-node@1; systemctl kill kv-node@2'"));
}

fn expect_keys(network: &Network) {
    for key in KEYS {
        network.await_text(&format!("{THROUGH_PROXY} get {key}"), key);
    }
}

/// Waits until neither the doctor nor the status of a machine names a retired one.
fn expect_well(network: &Network, host: &str, retired: &[&str]) {
    eventually("a verdict without the retired machines", || {
        let checks = [tool(host, 1, "doctor"), tool(host, 1, "status --strict")];
        let printed = network.try_run(&checks.join("\n"))?;
        if retired.iter().any(|old| printed.contains(&format!("{old}:"))) { Err(printed) } else { Ok(()) }
    });
}

#[test]
fn shards_and_a_proxy_outlive_all_their_first_addresses() {
    require(&["ip", "nsenter", "setpriv", "systemd-sysusers", "redis-cli"]);
    let network = &Network::start();
    start_cluster(network);

    let refusal = network.try_run(&tool("db1", 1, "member replace db1 db2")).expect_err("db2 runs no node");
    assert!(refusal.contains("nothing was changed"), "{refusal}");
    network.await_text(&prepare(network, "db1", "db2"), "no member is at db1");
    expect_keys(network);
    turn_off(network, "db1");

    // Each shard is at another point at which the command can be interrupted.
    let replace = prepare(network, "db2", "db3");
    network.await_text(&tool("db2", 1, "member add 5=db3:7101"), "is a voter");
    network.await_text(&tool("db2", 2, "member add 6=db3:7102"), "is a voter");
    network.await_text(&tool("db3", 2, "member remove 4"), "was removed");
    let refusal = network.try_run(&tool("db3", 1, "member replace 10.0.0.2 db3")).expect_err("its name is db2");
    assert!(!refusal.contains("stop its nodes"), "{refusal}");
    network.await_text(&replace, "no member is at db2");
    network.await_text(&replace, "no member is at db2");
    expect_keys(network);
    turn_off(network, "db2");
    network.await_text(&format!("{REDIS_CLI} -h 10.0.0.3 -p 7001 kv.shard status"), r#""addresses":["db3:7102"]"#);

    turn_off(network, "db3");
    network.run("ssh db3 systemctl enable --now kv-node@1 kv-node@2");
    expect_keys(network);
    expect_well(network, "db3", &["db1", "db2"]);
    network.await_text(&tool("db3", 1, "doctor"), "proxies are connected from 10.0.0.6\n");

    let installed = network.run("ssh db6 sh /run/home/workstation/kv-setup/proxy/install.sh");
    assert!(installed.contains("The running proxy") && !installed.contains("enable --now"), "{installed}");
    network.run("ssh db6 systemctl restart kv-node-proxy");
    expect_keys(network);

    let removed = network.await_text(&tool("db3", 1, "shard remove 2"), "kv-node init --remove-shard 2");
    let (_, advice) = removed.split_once("run: ").expect("it advises a command");
    let printed = network.run(&format!("kv-node {}", advised("init", advice)));
    run_steps(network, &printed, &["Once kv-node shard remove", "With kv-node installed"]);
    network.run("! grep -rE ':7[01]02|kv-node@2' kv-setup/kv-node-* kv-setup/proxy /run/home/db3/etc/kv");
    expect_keys(network);
}
