//! Clients of other machines, while a cluster has no password. The nodes run in a network namespace
//! of their own, in which this machine has one more address: to a node, clients that use it are on
//! another machine.

use std::path::Path;
use std::process::Command;

use crate::cluster::{kv_node, require};

/// Prints a line for each step, with what the client was told.
const SCRIPT: &str = r#"
    ip link set lo up && ip addr add 10.9.8.7/32 dev lo || exit 77
    dir=$(mktemp -d); trap 'kill $(jobs -p); wait; rm -rf "$dir"' EXIT
    start() {
        "$0" serve --id 1 --dir "$dir/$1" --listen 7411 --peer-listen 127.0.0.1:7511 --peers 1=127.0.0.1:7511 \
            --log-segment-bytes 65536 "${@:2}" 2>>"$dir/$1.log" &
        until "$0" health --addr 127.0.0.1:7411 >/dev/null 2>&1; do kill -0 $! || exit 1; sleep 0.05; done
    }
    stop() { kill -KILL $(jobs -p); wait; } 2>/dev/null
    here() { echo "$1: $(redis-cli -p 7411 "${@:2}" 2>&1 | head -n 1)"; }
    elsewhere() { echo "$1: $(redis-cli -h 10.9.8.7 -p 7411 "${@:2}" 2>&1 | head -n 1)"; }
    log() {
        for _ in $(seq 600); do grep -q "$2" "$dir/$1.log" && break; sleep 0.05; done
        echo "log of $1: $(grep -c "$2" "$dir/$1.log")"
    }

    start new
    log new 'is in protected mode and has no password: only local clients'
    elsewhere 'a new cluster' get greeting
    here 'on the machine' set greeting hello
    echo "status: $("$0" status --addr 10.9.8.7:7411 2>&1)"
    stop; start new
    elsewhere 'after a restart' get greeting
    here 'switched off' config set protected-mode no
    stop; start new
    elsewhere 'open' get greeting
    here 'switched on' config set protected-mode yes
    elsewhere 'closed again' get greeting
    here 'a password' acl setuser default resetpass '>secret'
    elsewhere 'with the password' -a secret --no-auth-warning get greeting
    stop

    start open --protected-mode no
    elsewhere 'founded open' set greeting hello
    "$0" backup --addr 10.9.8.7:7411 --to "$dir/backup" >/dev/null
    stop
    "$0" restore "$dir/backup" --dir "$dir/restored" >/dev/null; start restored
    elsewhere 'restored' get greeting
    stop
    "$0" recover apply --dir "$dir/open" >/dev/null; start open
    elsewhere 'recovered' get greeting
    stop

    tar -xzf "$1" -C "$dir"; start node
    elsewhere 'an older cluster' get greeting
    log node 'any machine that reaches the client port can change all data'
"#;

const REFUSED: &str = "DENIED this cluster is in protected mode";

#[test]
fn without_a_password_a_new_cluster_serves_only_its_own_machines() {
    require(&["redis-cli"]);
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/31b17bd/node.tar.gz");
    let mut command = Command::new("unshare");
    command.args(["-n", "bash", "-c", SCRIPT]).arg(kv_node()).arg(archive);
    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!text.is_empty(), "a network namespace needs root: {}", String::from_utf8_lossy(&output.stderr));
    let expected = [
        ("log of new", "1"),
        ("a new cluster", REFUSED),
        ("on the machine", "OK"),
        ("status", "kv-node: 10.9.8.7:7411 answered: DENIED "),
        ("after a restart", REFUSED),
        ("switched off", "OK"),
        ("open", "hello"),
        ("switched on", "OK"),
        ("closed again", REFUSED),
        ("a password", "OK"),
        ("with the password", "hello"),
        ("founded open", "OK"),
        ("restored", REFUSED),
        ("recovered", "hello"),
        ("an older cluster", "hello, world"),
        ("log of node", "1"),
    ];
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), expected.len(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    for (line, (step, told)) in lines.iter().zip(expected) {
        assert!(line.starts_with(&format!("{step}: {told}")), "{line:?} instead of {told:?} in\n{text}");
    }
}
