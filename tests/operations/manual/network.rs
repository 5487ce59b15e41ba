//! A workstation and six machines, as namespaces. Commands of the pages run there unchanged.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;

use super::home;
use super::machine::BLOCK_TIME_MAX;
use crate::cluster::{Timeouts, eventually, kv_node, say};

const MACHINES_COUNT: usize = 6;
pub(super) const REDIS_CLI: &str = "REDISCLI_AUTH=$(cat kv-setup/clients/password) \
                                    redis-cli --tls --cacert kv-setup/clients/authority.pem";

/// A network has up to nine nodes with TLS, and by their names, these tests start together.
/// More of them leave the nodes so little processor time that calls between shards time out.
const NETWORKS_COUNT_MAX: usize = 2;
static NETWORKS_COUNT: Mutex<usize> = Mutex::new(0);
static NETWORK_HAS_ENDED: Condvar = Condvar::new();

/// The right to run a network, or a test that is as heavy.
pub(super) struct Permit;

impl Permit {
    pub(super) fn acquire() -> Permit {
        let mut count = NETWORKS_COUNT.lock();
        NETWORK_HAS_ENDED.wait_while(&mut count, |count| *count == NETWORKS_COUNT_MAX);
        *count += 1;
        Permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *NETWORKS_COUNT.lock() -= 1;
        NETWORK_HAS_ENDED.notify_one();
    }
}

/// The machines of network.sh. Dropping it ends all their processes.
pub(super) struct Network {
    holder: Child,
    home: TempDir,
    _permit: Permit,
}

impl Network {
    pub(super) fn start() -> Network {
        let permit = Permit::acquire();
        let home = home();
        let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child", "bash"]);
        command.arg(repository.join("tests/operations/manual/network.sh"));
        command.arg(home.path()).arg(repository).arg(kv_node());
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare is installed");

        let mut network = Network { holder, home, _permit: permit };
        let mut line = String::new();
        BufReader::new(network.holder.stdout.take().expect("piped")).read_line(&mut line).expect("text");
        assert_eq!(line, "ready\n", "namespaces need root");
        network
    }

    /// Runs commands on the workstation until one fails, and returns what they print.
    pub(super) fn try_run(&self, commands: &str) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        for (option, name) in [("mount", "mnt"), ("net", "net"), ("pid", "pid_for_children")] {
            command.arg(format!("--{option}=/proc/{}/ns/{name}", self.holder.id()));
        }
        command.args(["timeout", &BLOCK_TIME_MAX.as_secs().to_string(), "bash", "-e", "-o", "pipefail", "-c"]);
        command.arg(format!(
            "exec 2>&1; PATH=/run/bin:/usr/local/bin:$PATH; cd /run/home/workstation\n\
             kv-node() {{ /run/checkout/target/release/kv-node \"$@\"; }}; export -f kv-node\n{commands}"
        ));
        // Small files and short times, so that the test need not wait.
        command.envs([("KV_LOG_SEGMENT_BYTES", "4mb"), ("KV_ARCHIVE_INTERVAL", "200ms"), ("SHELL", "/bin/bash")]);
        Timeouts::Long.apply(&mut command, 3);

        let output = command.stdin(Stdio::null()).output().expect("nsenter is installed");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }

    pub(super) fn run(&self, commands: &str) -> String {
        self.try_run(commands)
            .unwrap_or_else(|printed| panic!("a command fails in\n{commands}\nwhich prints\n{printed}"))
    }

    /// Runs commands on a machine until one fails.
    pub(super) fn try_on(&self, number: usize, commands: &str) -> Result<String, String> {
        self.try_run(&on(number, commands))
    }

    pub(super) fn on(&self, number: usize, commands: &str) -> String {
        self.run(&on(number, commands))
    }

    /// Repeats commands until they succeed, and print `expected`.
    pub(super) fn await_text(&self, commands: &str, expected: &str) -> String {
        eventually(commands, || {
            let printed = self.try_run(commands)?;
            if printed.contains(expected) { Ok(printed) } else { Err(printed) }
        })
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
        if std::thread::panicking() {
            for host in (1..=MACHINES_COUNT).map(host) {
                let files = std::fs::read_dir(self.home.path().join(&host).join("lib")).into_iter().flatten().flatten();
                for file in files.filter(|file| file.file_name().to_string_lossy().starts_with("journal")) {
                    let log = std::fs::read_to_string(file.path()).unwrap_or_default();
                    say(&format!("--- {} of {host}\n{log}", file.file_name().display()));
                }
            }
        }
    }
}

/// A command of kv-node on a machine, with only the configuration of its node.
pub(super) fn tool(host: &str, words: &str) -> String {
    format!("ssh {host} sudo -u kv kv-node {words} --config /etc/kv/kv-node.toml")
}

/// The commands in what `kv-node init` prints, from the paragraph that begins with `title`.
pub(super) fn commands_under(printed: &str, title: &str) -> String {
    let lines = printed.lines().skip_while(|line| !line.starts_with(title)).skip(1);
    lines.take_while(|line| line.starts_with("  ")).map(|line| format!("{}\n", line.trim())).collect()
}

pub(super) fn host(number: usize) -> String {
    format!("10.0.0.{number}")
}

/// What the workstation runs so that these commands run on a machine.
pub(super) fn on(number: usize, commands: &str) -> String {
    format!("ssh {} bash -e -o pipefail <<'ON_MACHINE'\n{commands}\nON_MACHINE\n", host(number))
}
