//! Shards from `kv-node init`, by the steps that it prints, with an application behind a proxy.

use super::network::{Network, REDIS_CLI, commands_under, tool};
use super::pages::Page;
use super::production::Production;
use crate::cluster::{eventually, require};

/// The machine of the application and its proxy.
const APPLICATION: usize = 6;
const START_PROXIES: &str = "With kv-node installed on each machine with an application";
/// Counts through the proxy until the file `stop` appears. `-c` follows redirections.
const COUNT: &str = "export REDISCLI_AUTH=$(cat /run/home/workstation/kv-setup/clients/password)
    for ((sent = 2; ; sent += 2)); do
        printf 'incr {a}n\\nincr {b}n\\n'
        until sleep 0.02 && [ $(grep -vc '^-> ' counts) -ge $sent ]; do :; done
        [ ! -e stop ] || break
    done | redis-cli -c >>counts 2>&1
    touch stopped";

/// A client that keeps its connection to the proxy, unless it is redirected.
struct Counter<'a>(&'a Network);

impl Counter<'_> {
    fn start(network: &Network) -> Counter<'_> {
        network.await_text("curl --silent --noproxy '*' http://10.0.0.6:9101/readyz", "ok");
        network.on(APPLICATION, &format!("touch counts; ({COUNT}) </dev/null >/dev/null 2>&1 &"));
        let counter = Counter(network);
        counter.await_progress();
        counter
    }

    fn await_progress(&self) {
        let lines = "$(wc -l </run/home/10.0.0.6/user/counts)";
        self.0.run(&format!("before={lines}; until [ {lines} -gt $((before + 4)) ]; do sleep 0.02; done"));
    }

    /// Both counters must have got each number once. Returns the redirections.
    fn stop(self) -> Vec<String> {
        self.await_progress();
        let printed = self.0.on(APPLICATION, "touch stop; until [ -e stopped ]; do sleep 0.02; done; cat counts");
        let (redirections, replies): (Vec<&str>, _) = printed.lines().partition(|line| line.starts_with("-> "));
        let expected: Vec<String> = (2..replies.len() + 2).map(|number| (number / 2).to_string()).collect();
        assert_eq!(replies, expected);
        redirections.into_iter().map(str::to_owned).collect()
    }
}

/// Runs the commands of a numbered step that `init --add-shard` has printed.
fn run_step(network: &Network, printed: &str, number: usize) -> String {
    let commands = commands_under(printed, &format!("{number}. "));
    network.run(&commands.replace("shard rebalance", "shard rebalance --yes"))
}

/// A shard has no leader for a moment while it changes to its preferred one, and the doctor would
/// report that.
fn await_preferred_leader(network: &Network, shard: usize, machine: usize) {
    network.await_text(&format!("{REDIS_CLI} -h 10.0.0.{machine} -p 700{shard} kv.status"), r#""role":"leader""#);
}

#[test]
fn three_machines_run_a_node_of_each_shard() {
    require(&["ip", "nsenter", "setpriv", "systemd-sysusers", "systemd-analyze", "redis-cli", "curl"]);
    let network = Network::start();
    let install = format!("cd /run/checkout\n{}", Page::read("setup.md").next("1. Install"));
    for number in [1, 2, 3, APPLICATION] {
        network.on(number, &install);
    }
    let mut page = Page::read("sharding.md");
    page.next("Start");
    let init = page.next("Set up").trim_end().to_owned();
    let printed = network.run(&format!("{init} --max-memory 64mb --archive /mnt/archive --proxy 10.0.0.6"));
    assert!(!printed.contains("warning") && !printed.contains("haproxy"), "{printed}");

    for title in ["With kv-node installed on each machine,", "Start each node"] {
        network.run(&commands_under(&printed, title));
    }
    assert_eq!(network.on(1, "systemd-analyze verify kv-node@2.service"), "");
    for shard in 1..=3 {
        await_preferred_leader(&network, shard, shard);
    }
    let verdict = network.await_text(&commands_under(&printed, "Check the cluster"), "ready for production");
    assert!(verdict.contains("nodes 1, 2, 3 of shard 1 and nodes 4, 5, 6 of shard 2 and nodes 7, 8, 9"), "{verdict}");
    // A new user is not confirmed if another shard takes more than two seconds to answer.
    let replies = eventually("the new users are on all shards", || {
        let replies = network.run(&commands_under(&printed, "Connect"));
        if replies.contains("the change is made, but has not reached") { Err(replies) } else { Ok(replies) }
    });
    assert_eq!(replies, "PONG\nOK\nOK\n");
    network.run(&commands_under(&printed, START_PROXIES));

    let counter = Counter::start(&network);
    let on_shard = |words: &str| format!("sudo -u kv kv-node {words} --config /etc/kv/shard-2.toml");
    let saved = network.on(3, &on_shard("backup --to /mnt/backup/all"));
    assert!(saved.contains("complete: each is in one file"), "{saved}");

    assert!(network.run("kv-node init --renew").contains("3 in all"));

    let redirections = counter.stop();
    assert!(redirections.iter().all(|line| line.contains(" 127.0.0.1:638")), "{redirections:?}");
}

#[test]
fn an_unsharded_cluster_grows_and_shrinks_under_a_running_proxy() {
    let cluster = Production::start_with(6, "--proxy 10.0.0.6");
    cluster.run(&commands_under(&cluster.printed, "Connect"));
    cluster.run(&commands_under(&cluster.printed, START_PROXIES));

    let counter = Counter::start(&cluster);
    let printed = cluster.run("kv-node init --add-shard 10.0.0.1 10.0.0.2 10.0.0.3 --proxy 10.0.0.6");
    assert!(printed.contains("needs no restart"), "{printed}");
    for number in [1, 2, 3, 4, 6] {
        run_step(&cluster, &printed, number);
        counter.await_progress();
    }
    await_preferred_leader(&cluster, 2, 1);
    run_step(&cluster, &printed, 7);
    cluster.expect_well(1);

    cluster.run(&tool("10.0.0.1", "shard remove 2"));
    counter.await_progress();
    cluster.run(&tool("10.0.0.1", "shard disable"));
    for number in 1..=3 {
        cluster
            .on(number, "systemctl stop kv-node@2; sed -i '/^shard/d' /etc/kv/kv-node.toml; systemctl restart kv-node");
        cluster.await_ready(number);
    }

    let redirections = counter.stop();
    assert!(redirections.iter().any(|line| line.ends_with(" 127.0.0.1:6381")), "{redirections:?}");
    assert!(redirections.iter().all(|line| line.contains(" 127.0.0.1:638")), "{redirections:?}");
}
