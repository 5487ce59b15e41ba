//! The procedures of the manual are run as they stand there, against real nodes: the commands are
//! taken from the pages. Only addresses, directories and the time of a restore are changed.

mod applications;
mod books;
mod halted;
pub(crate) mod machine;
mod network;
pub(crate) mod pages;
mod production;
mod proxied_shards;
mod reader;
mod replacement;
mod runbooks;
mod setup;
mod shards;
mod standby;
mod timed;

use std::path::Path;

use machine::{Site, Terminal, for_machine};
use pages::Page;
use tempfile::TempDir;

use crate::cluster::{eventually, require};

/// Logs in like the first command under "Bootstrap a cluster", which every machine needs.
const WITH_PASSWORD: &str = "export KV_PASSWORD_FILE=/etc/kv/password";
const START_FOURTH: &str = "kv-node serve --drop-in --join --id 4 --dir /var/lib/kv --listen 10.0.0.4:7001 \
                            --peer-listen 10.0.0.4:7101 --peers 1=10.0.0.1:7101,4=10.0.0.4:7101 \
                            --cluster-key-file /etc/kv/cluster.key";

fn home() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory")
}

/// Gives a machine what its operator has copied there: the secrets of machine 1, and the example
/// of a file with settings.
fn equip(site: &Site, number: usize) {
    let settings = site.home(number).join("settings");
    std::fs::create_dir_all(&settings).expect("made");
    for name in ["password", "cluster.key"] {
        let secret = std::fs::read(site.home(1).join("settings").join(name)).expect("the page has made it");
        std::fs::write(settings.join(name), secret).expect("written");
    }
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/kv-node.toml");
    let example = std::fs::read_to_string(example).expect("the example is there");
    std::fs::write(settings.join("kv-node.toml"), site.here(number, &for_machine(number, &example))).expect("written");
}

/// Waits until a node can serve clients.
fn wait_until_ready(terminal: &mut Terminal<'_>, number: usize) {
    eventually("a node that can serve clients", || {
        let health = terminal.run(&format!("kv-node health --addr 10.0.0.{number}:7001 || true"));
        if health.contains("can serve clients") { Ok(()) } else { Err(health) }
    });
}

/// Sends a request to the node of machine 1, as the page has set the password.
fn ask(terminal: &mut Terminal<'_>, request: &str) -> String {
    let words = format!("REDISCLI_AUTH=$(cat /etc/kv/password) redis-cli -h 10.0.0.1 -p 7001 {request}");
    terminal.run(&words).trim().to_owned()
}

#[test]
fn a_cluster_is_set_up_by_hand_and_changes_its_members() {
    require(&["bash", "redis-cli", "openssl"]);
    let home = home();
    let site = &Site::new(home.path(), "first");
    let [mut setup, mut membership, mut configuration, mut monitoring] =
        ["setup.md", "membership.md", "configuration.md", "monitoring.md"].map(Page::read);
    for heading in setup::OF_INIT {
        setup.next(heading);
    }
    let mut one = Terminal::open(site, 1);
    let prepare = setup.next("Prepare the machines");
    assert!(prepare.contains("-m 640 -g kv /dev/stdin /etc/kv/password"), "the unit's user must read it: {prepare}");
    // The user of the tests stands in for both root and kv.
    one.run(&prepare.replace("sudo ", "").replace(" -o kv", "").replace(" -g kv", ""));
    (1..=4).for_each(|number| equip(site, number));
    let start = setup.next("Bootstrap a cluster");
    assert!(start.contains(WITH_PASSWORD), "{start}");
    let [mut two, mut three, mut four] = [2, 3, 4].map(|number| Terminal::open(site, number));
    one.run(&start);
    two.run(&for_machine(2, &start));
    three.run(&for_machine(3, &start));
    wait_until_ready(&mut one, 1);
    let printed = one.run(&setup.next("Try it"));
    assert!(printed.contains("leader") && printed.trim_end().ends_with("\nOK"), "{printed}");
    assert_eq!(ask(&mut one, "set shop:1 book"), "OK");

    one.stop_nodes();
    let printed = one.run(&configuration.next("Flags, environment variables and the configuration file"));
    assert!(printed.contains("password-file = "), "{printed}");
    wait_until_ready(&mut one, 1);
    let printed = one.run(&configuration.next("Connect with a node's file"));
    assert!(printed.contains("leader"), "{printed}");
    let findings = one.run(&setup.next("Check a machine"));
    assert!(findings.contains("this node is running (pid ") && !findings.contains("PROBLEM"), "{findings}");

    four.run(WITH_PASSWORD);
    four.run(START_FOURTH);
    one.run(&membership.next("Add, replace and remove a node").replace("sudo -u kv ", ""));
    two.stop_nodes();
    // A node names the removed one until it has applied the removal. That gives status 2.
    let verify = "kv-node verify --addr 10.0.0.1:7001";
    eventually("answers of all nodes", || {
        let verified = one.run(&format!("{verify} || echo status $?"));
        if verified.contains("status 2") { Err(verified) } else { Ok(()) }
    });
    let verified = one.run(verify);
    assert!(verified.contains("3 of 3 nodes hold the same state"), "{verified}");

    let load = monitoring.next("Load tests").replace("--duration 1m", "--duration 1s");
    // Node 2 was removed.
    one.run(&load.replace("10.0.0.2", "10.0.0.3"));
    for page in [setup, membership, configuration, monitoring] {
        page.expect_end();
    }
}

#[test]
fn the_other_pages_for_operators_have_no_commands() {
    for name in ["consistency.md", "upgrade.md"] {
        Page::read(name).expect_end();
    }
}

#[test]
fn the_procedures_of_security_work() {
    require(&["bash", "redis-cli", "openssl"]);
    let (home, mut page) = (home(), Page::read("security.md"));
    let site = Site::for_clusters(home.path(), "first");
    {
        let mut one = Terminal::open(&site, 1);
        one.run("kv-node cluster --nodes 1 --dir one");
        let printed = one.run(&page.next("Protected mode"));
        assert_eq!(printed.split_whitespace().collect::<Vec<_>>(), ["OK", "protected-mode", "no"]);
        one.run(&page.next("Users"));
        one.run(&page.next("Turn off the default user"));
        let shop = "REDISCLI_AUTH=$(cat shop.password) redis-cli -p 7001 --user shop";
        assert_eq!(one.run(&format!("{shop} ping")).trim(), "PONG");
        assert_eq!(one.run(&format!("{shop} set shop:1 book")).trim(), "OK");
        // The metrics need the same permission as INFO.
        assert!(include_str!("../../../deploy/prometheus/alerts.yml").contains("{username: prometheus,"));
        let info = one.run("REDISCLI_AUTH=$(cat prometheus.password) redis-cli -p 7001 --user prometheus info server");
        assert!(info.contains("redis_version:"), "{info}");
        let refused = one.run(
            "redis-cli -p 7001 get shop:1; REDISCLI_AUTH=$(cat shop.password) redis-cli -p 7001 --user shop get other",
        );
        assert!(refused.contains("NOAUTH") && refused.contains("NOPERM"), "{refused}");
    }
    let (mut one, mut other) = (Terminal::open(&site, 1), Terminal::open(&site, 1));
    let printed = one.run(&page.next("Set up TLS"));
    assert!(printed.contains("authority.pem"), "{printed}");
    let printed = other.run(&page.next("Set up TLS"));
    assert!(printed.starts_with("OK\n") && printed.contains("leader"), "{printed}");
    page.expect_end();
}
