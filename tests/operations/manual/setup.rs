//! The four steps of docs/setup.md, word for word, on machines that are namespaces. The same
//! cluster then serves the page's later procedures, HAProxy, and each tool with `--config`.

use super::network::{Network, REDIS_CLI, commands_under, tool};
use super::pages::Page;
use crate::cluster::require;

/// The headings of the page's first blocks, which are run here. The rest sets a cluster up by hand.
pub(super) const OF_INIT: [&str; 9] = [
    "1. Install",
    "2. Generate the configuration",
    "3. Copy",
    "4. Start",
    "4. Start",
    "Connect",
    "Connect",
    "HAProxy and Prometheus",
    "Add a node",
];
const HOSTS: [&str; 4] = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
/// What the operator types for the memory limit, at first without a unit, then for the archive and
/// for the load balancer.
const ANSWERS: &str = r"64\n64mb\n/mnt/archive\n10.0.0.100\n";

#[test]
fn four_steps_set_up_a_cluster_that_is_ready_for_production() {
    require(&["ip", "nsenter", "setpriv", "script", "systemd-sysusers", "systemd-analyze", "haproxy", "curl"]);
    let network = Network::start();
    let mut page = Page::read("setup.md");

    let install = page.next("1. Install");
    for host in HOSTS {
        network.run(&format!("ssh {host} bash -e <<'END'\ncd /run/checkout\n{install}END"));
    }

    let init = page.next("2. Generate the configuration").trim_end().to_owned() + " --proxy 10.0.0.4";
    let printed = network.run(&format!("printf '{ANSWERS}' | script --quiet --return -c '{init}' /dev/null"));
    assert!(printed.contains("expected at least 1mb") && !printed.contains("warning"), "{printed}");

    network.run(&page.next("3. Copy"));
    network.run(&page.next("4. Start"));
    network.await_text(&page.next("4. Start"), "writes are archived");
    assert_eq!(network.run(&(page.next("Connect") + &page.next("Connect"))), "OK\nOK\n");

    the_machines_are_closed(&network);
    the_tools_need_only_the_configuration(&network);

    let [create_user, add] = ["HAProxy and Prometheus", "Add a node"].map(|heading| page.next(heading));
    haproxy_and_prometheus_reach_the_nodes(&network, &create_user, &printed);
    a_proxy_is_installed(&network, &printed);
    a_node_is_added(&network, &add);
    a_node_is_recovered_and_restored(&network);
}

fn the_machines_are_closed(network: &Network) {
    let files = network.run("ssh 10.0.0.1 'ls; stat -c \"%a %U:%G %n\" /etc/kv/*'");
    let names = ["clients-ca.pem", "cluster.key", "kv-node.toml", "password", "server.key", "server.pem"];
    assert_eq!(files, names.map(|name| format!("640 root:kv /etc/kv/{name}\n")).concat());

    let anonymous = "redis-cli --tls --cacert kv-setup/clients/authority.pem -h 10.0.0.2 -p 7001 get greeting";
    assert!(network.run(anonymous).contains("NOAUTH"));
    let plain =
        network.run("REDISCLI_AUTH=$(cat kv-setup/clients/password) redis-cli -h 10.0.0.2 -p 7001 ping || true");
    assert!(!plain.contains("PONG"), "{plain}");

    // systemd only remarks on a wrong setting, and succeeds.
    assert_eq!(network.run("ssh 10.0.0.1 systemd-analyze verify kv-node.service"), "");
    let unit_override = network.run("ssh 10.0.0.1 'cat /etc/systemd/system/kv-node.service.d/*'");
    assert!(unit_override.contains("ReadWritePaths=\"/var/lib/kv\" \"-/mnt/archive\"\n"), "{unit_override}");

    let install = |host| format!("ssh 10.0.0.1 sh /run/home/workstation/kv-setup/kv-node-{host}/install.sh");
    let refusal = network.try_run(&install("10.0.0.2")).expect_err("it is the folder of another node");
    assert!(refusal.contains("/etc/kv/kv-node.toml exists with other contents"), "{refusal}");
    network.run(&install("10.0.0.1"));

    let wrong_folder =
        "kv-node serve --dir /run/wrong --config /run/home/workstation/kv-setup/kv-node-10.0.0.2/kv-node.toml";
    let refusal = network.try_on(4, wrong_folder).expect_err("it is the folder of another machine");
    assert!(refusal.contains("the configuration of another machine"), "{refusal}");
}

#[test]
fn the_installer_gives_the_node_a_new_disk_but_no_directory_of_others() {
    require(&["ip", "nsenter", "setpriv", "systemd-sysusers"]);
    let network = Network::start();
    network.on(1, &format!("cd /run/checkout\n{}", Page::read("setup.md").next("1. Install")));
    network.run("kv-node init 10.0.0.1 --max-memory 64mb --archive /mnt/archive --data-dir /var/lib/disk");
    let install = "sh /run/home/workstation/kv-setup/kv-node-10.0.0.1/install.sh";

    network.on(1, "mkdir -p /var/lib/disk/lost+found; touch /var/lib/disk/other");
    let refusal = network.try_on(1, install).expect_err("the directory has a file of root");
    assert!(refusal.contains("nothing was installed: the user kv cannot write to /var/lib/disk"), "{refusal}");

    network.on(1, "rm /var/lib/disk/other; chmod 755 /mnt/archive");
    let refusal = network.try_on(1, install).expect_err("the archive belongs to root");
    assert!(refusal.contains("the user kv cannot write to /mnt/archive"), "{refusal}");

    network.on(1, &format!("chmod 777 /mnt/archive; {install}; systemctl start kv-node"));
    network.await_text(&tool("10.0.0.1", "health"), "can serve clients");
}

fn the_tools_need_only_the_configuration(network: &Network) {
    for (words, expected) in [
        ("status --check", "leader"),
        ("health", "can serve clients"),
        ("verify", "3 of 3 nodes hold the same state"),
        ("member list", "10.0.0.3:7101"),
        ("leader transfer", ""),
        ("upgrade", ""),
        ("rehash", ""),
        ("bench --requests 10 --clients 1 --keys 10", ""),
        ("backup --force --to /mnt/archive/backup", ""),
        ("backup inspect", "full copies"),
        ("backup verify", ""),
        ("backup log --key greeting", "greeting"),
        ("restore --prefix greeting --add-prefix old:", ""),
        ("reset-admin admin", "now has all permissions"),
    ] {
        network.await_text(&tool("10.0.0.2", words), expected);
    }
    let copy = network.run(&format!("{REDIS_CLI} -h 10.0.0.3 -p 7001 get old:greeting"));
    assert_eq!(copy, "hello\n");

    network.run("printf '*3\\r\\n$3\\r\\nSET\\r\\n$1\\r\\na\\r\\n$1\\r\\nb\\r\\n' >/run/one.aof");
    network.await_text(&tool("10.0.0.2", "import /run/one.aof --flush"), "");
    assert_eq!(network.run(&format!("{REDIS_CLI} -h 10.0.0.3 -p 7001 get a")), "b\n");
}

fn haproxy_and_prometheus_reach_the_nodes(network: &Network, create_user: &str, printed: &str) {
    network.run("haproxy -D -p /run/haproxy.pid -f kv-setup/haproxy/haproxy.cfg >/dev/null 2>&1");
    network.await_text("stat -c %U /proc/$(cat /run/haproxy.pid)/task", "haproxy");
    for host in &HOSTS[..3] {
        network
            .await_text(&format!("{REDIS_CLI} -h 10.0.0.100 -p 6379 kv.status"), &format!("\"addr\":\"{host}:7001\""));
    }

    assert_eq!(network.run(create_user), "OK\n");
    assert_eq!(network.run(&commands_under(printed, "Connect")), "PONG\nOK\nOK\n");
    let password = "$(cat kv-setup/prometheus/kv-password)";
    let curl = "curl --silent --noproxy '*' --cacert kv-setup/prometheus/kv-authority.pem";
    network.await_text(&format!("{curl} -u prometheus:{password} https://10.0.0.3:7201/metrics"), "kv_has_leader 1");
    let read =
        network.run(&format!("{REDIS_CLI} -h 10.0.0.1 -p 7001 --user prometheus --pass {password} get greeting"));
    assert!(read.contains("NOPERM"), "{read}");
}

fn a_proxy_is_installed(network: &Network, printed: &str) {
    network.run(&commands_under(printed, "With kv-node installed on each machine with an application"));
    let files = network.run("ssh 10.0.0.4 'ls; stat -c \"%a %U %n\" /etc/kv-node/proxy-password'");
    assert_eq!(files, "600 kv /etc/kv-node/proxy-password\n");

    network.await_text("curl --silent --noproxy '*' http://10.0.0.4:9101/metrics", "kv_proxy_ready 1");
    let read = "ssh 10.0.0.4 REDISCLI_AUTH=$(cat kv-setup/clients/password) redis-cli -h 127.0.0.1 get a";
    assert_eq!(network.run(read), "b\n");
    let log = network.run("ssh 10.0.0.4 cat /var/lib/journal-proxy");
    assert!(!log.contains("--password-file"), "its login works: {log}");
}

fn a_node_is_added(network: &Network, add: &str) {
    let printed = network.run(add);
    for title in ["With kv-node installed", "Start each node", "Add it to the cluster"] {
        network.run(&commands_under(&printed, title));
    }
    network.await_text(&tool("10.0.0.4", "verify"), "4 of 4 nodes hold the same state");
    network.await_text(&tool("10.0.0.4", "doctor --production"), "writes are archived");
}

fn a_node_is_recovered_and_restored(network: &Network) {
    network.run("ssh 10.0.0.4 systemctl stop kv-node");
    network.run(&tool("10.0.0.4", "recover plan"));
    let refusal = network.try_run(&tool("10.0.0.4", "recover apply")).expect_err("the others have a quorum");
    assert!(refusal.contains("still reachable: 1, 2, 3."), "only the key tells who they are: {refusal}");

    network.run("ssh 10.0.0.4 'rm -r /var/lib/kv/*'");
    network.await_text(&tool("10.0.0.4", "restore"), "sudo systemctl start kv-node");
}
