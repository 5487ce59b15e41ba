//! The commands that `restore`, `recover` and `shard` advise are taken from their output, and run.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use super::Sharded;
use super::backups::run;
use crate::cluster::{Process, Timeouts, eventually, kv_node, loopback};

/// The sources of those commands' messages.
const SOURCES: [&str; 5] = [
    "kv-node/src/cli/recover",
    "kv-node/src/cli/recover.rs",
    "kv-node/src/cli/restore",
    "kv-node/src/cli/shard",
    "kv-node/server/src/shards",
];

/// The command that a text advises, with the arguments that it gives.
#[track_caller]
pub(crate) fn advised(command: &str, text: &str) -> String {
    let found = text.split_once(&format!("kv-node {command}")).or_else(|| text.split_once(&format!(" {command} --")));
    let (before, _) = found.unwrap_or_else(|| panic!("{command} is not advised in: {text}"));
    let (_, rest) =
        text[before.len()..].split(['\n', '`']).next().and_then(|line| line.split_once(command)).expect("it was found");

    let is_argument = |word: &&str| word.starts_with(|first: char| matches!(first, '-' | '/' | '0'..='9' | 'A'..='Z'));
    let arguments = rest.split_whitespace().take_while(is_argument).map(|word| word.trim_end_matches([',', '.']));
    [command].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}

impl Sharded {
    pub(super) fn peer_address(&self, shard: usize, node: usize) -> String {
        loopback(self.nodes[shard][node].peer_port).to_string()
    }

    /// Starts the first node of a shard with an advised command line, whose placeholders it fills
    /// in.
    pub(super) fn run_advised(&mut self, shard: usize, line: &str) {
        let own = self.peer_address(shard, 0);
        let all: Vec<String> =
            (0..self.nodes.len()).map(|one| format!("{}={}", one + 1, self.peer_address(one, 0))).collect();
        let line = line
            .replace("ALL_NODES", &format!("1={own}"))
            .replace("HOST:PORT", &own)
            .replace("NUMBER", &(shard + 1).to_string())
            .replace("ALL_SHARDS", &all.join(","));

        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, 1);
        command.args(line.split(' ')).args(["--listen", &self.address(shard, 0), "--peer-listen", &own]);
        let log = self.data_of(shard).with_extension("log");
        self.nodes[shard][0].process = Some(Process::start_logged(&mut command, &log));
    }
}

/// The code below a path, without comments, and with the lines of long strings joined.
fn code_in(path: &Path) -> String {
    if path.is_dir() {
        return path.read_dir().expect("readable").map(|entry| code_in(&entry.expect("readable").path())).collect();
    }
    let text = std::fs::read_to_string(path).expect("readable");
    text.lines().map(str::trim).filter(|line| !line.starts_with("//")).map(|line| line.trim_end_matches('\\')).collect()
}

#[test]
fn some_test_follows_each_advice() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let help = run("--help").expect("it has a help");
    let mut commands = BTreeSet::new();
    for rest in SOURCES.map(|source| code_in(&root.join(source))).concat().split("kv-node ").skip(1) {
        let words: Vec<&str> = rest.split(|letter: char| !letter.is_ascii_lowercase()).take(2).collect();
        if help.contains(&format!("\n  {} ", words[0])) {
            let has_subcommand = ["shard", "recover", "member"].contains(&words[0]);
            commands.insert(words[..1 + usize::from(has_subcommand)].join(" "));
        }
    }
    assert!(commands.contains("shard admit"), "{commands:?}");

    // These are advised only in the middle of an upgrade, whose tests run them.
    let of_upgrades = ["status", "upgrade"];
    let tests = ["tests/shards", "tests/operations/manual"].map(|folder| code_in(&root.join(folder))).concat();
    commands
        .retain(|command| !of_upgrades.contains(&&command[..]) && !tests.contains(&format!("advised(\"{command}\"")));
    assert!(commands.is_empty(), "no test follows the advice to run {commands:?}");
}

#[test]
fn the_advice_leads_from_an_unsharded_cluster_to_shards_and_back() {
    let mut cluster = Sharded::start_unsharded(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "SET a kept"), "+OK");
    cluster.run(0, 0);
    let refusal = cluster.expect_in_log(0, 0, "has the keys of an unsharded cluster");
    cluster.run_with(0, 0, &[]);
    eventually("the first shard", || cluster.try_command(&advised("shard enable", &refusal)));
    cluster.run(0, 0);
    cluster.run(1, 0);
    cluster.expect_soon(0, 0, "GET a", "kept");

    let refusal = cluster.try_command("shard move 1 --to 2").expect_err("it is not added");
    let added = cluster.command(&format!("{} 2={}", advised("shard add", &refusal), cluster.peer_address(1, 0)));
    let refusal = cluster.ask(0, 0, "KV.SHARD MOVE 1 2");
    cluster.command(&format!("{} 1 --to 2 --yes", advised("shard move", &refusal)));
    cluster.command(&advised("shard rebalance", &added));
    cluster.expect_soon(1, 0, "GET a", "kept");

    let [one, all, users, out] = ["one", "all", "users", "out"].map(|name| cluster.path(name));
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER ada"), "+OK");
    cluster.command(&format!("backup --shard 1 --to {one} --with-users=no"));
    let refusal = run(&format!("restore {one} --into {} --prefix=", cluster.address(0, 0))).expect_err("it is a part");
    cluster.command(&format!("{} --to {all}", advised("backup", &refusal)));
    let refusal = run(&format!("restore {one} --shard 1 --dir {out}")).expect_err("it has no users");
    cluster.command(&format!("{} {users} --shard 1 --to {one} --force", advised("backup", &refusal)));
    run(&format!("restore {one} --shard 1 --dir {out} --users-from {users}")).expect("it is restored");

    let refusal = cluster.try_command("shard disable").expect_err("there are two shards");
    cluster.command(&format!("{} 2", advised("shard remove", &refusal)));
    cluster.command("shard disable");
    assert_eq!(cluster.ask(0, 0, "GET a"), "kept");

    // A shard that was drained is no conflict, even while it runs.
    cluster.expect_soon(0, 0, "KV.STATUS", "shard_stranger");
    cluster.command("shard status --check");
}

#[test]
fn the_advice_of_recover_brings_a_shard_back() {
    let mut cluster = Sharded::start(&[1, 2]);
    assert_eq!(cluster.ask(1, 0, "SET a kept"), "+OK");
    cluster.kill(1, 0);
    cluster.kill(1, 1);

    let dir = cluster.path("1-0");
    let plan = run(&format!("recover plan --dir {dir}")).expect("a plan");
    let recovered = run(&format!("{} --dir {dir}", advised("recover apply", &plan))).expect("it is recovered");
    cluster.run_advised(1, &advised("serve", &recovered));
    cluster.expect_soon(1, 0, "GET a", "kept");

    std::fs::remove_dir_all(cluster.path("1-1")).expect("it is removed");
    let adding = recovered.lines().find(|line| line.contains("member add")).expect(&recovered);
    let mut options = cluster.shard_options(1, 2);
    options.extend(advised("serve", adding).split(' ').skip(1).map(str::to_owned));
    cluster.run_with(1, 1, &options);
    let add = format!("{} 2={}", advised("member add", adding), cluster.peer_address(1, 1));
    run(&format!("{add} --addr {}", cluster.address(1, 0))).expect("it is added");
    cluster.expect_soon(1, 1, "GET a", "kept");
    cluster.expect_order();
}
